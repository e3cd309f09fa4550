//! Remembers which blocks readers at other nodes need, so that a download outlasts an overwrite.
//!
//! Another node may not know of the overwrite yet, or may be passing the old block on to a client
//! range by range. A reader at this node needs no such help, because it guards its blocks.

use std::collections::BTreeMap;

use gossip_cdn_protocol::ContentHash;

use super::rows::EntryRow;
use crate::{Store, reading};

/// For how many seconds a block counts as being read after a request. As long as a client may
/// stall by default.
pub(crate) const GRACE: u64 = 30;
/// Most blocks that count as being read. A guess: a terabyte of downloads.
const MAX_BLOCKS: usize = 1 << 16;

/// The recent requests of peers. All times are the node's running time in seconds.
#[derive(Default)]
pub(crate) struct Readers {
    /// When each block was last asked for.
    blocks: BTreeMap<ContentHash, u64>,
    /// When any block was last asked for.
    last_request: Option<u64>,
}

impl Readers {
    /// Returns whether a peer has asked for any block within [`GRACE`].
    pub(crate) fn is_anyone_reading(&self) -> bool {
        self.last_request.is_some()
    }

    /// Returns whether a peer is reading a block of that entry.
    pub(super) fn is_being_read(&self, row: &EntryRow) -> bool {
        let mut blocks = row.entry.version.content.blocks();
        blocks.any(|block| self.blocks.contains_key(&block.hash))
    }

    /// Notes a request at `clock`, and counts its block as being read. At most [`MAX_BLOCKS`]
    /// blocks count.
    fn note_read(&mut self, hash: ContentHash, clock: u64) {
        self.last_request = Some(clock);
        if self.blocks.len() < MAX_BLOCKS || self.blocks.contains_key(&hash) {
            self.blocks.insert(hash, clock);
        }
    }

    /// Forgets the requests that are older than [`GRACE`].
    pub(super) fn expire(&mut self, clock: u64) {
        self.blocks.retain(|_, asked| clock <= *asked + GRACE);
        self.last_request.take_if(|asked| clock > *asked + GRACE);
    }
}

impl Store {
    /// Notes that a peer asks for a block. If the block is in the trash, it stays for further
    /// requests.
    pub fn on_peer_request(&self, hash: ContentHash) {
        let shared = &self.shared;
        shared.trash.readers.lock().last_request = Some(shared.trash.clock());
        let has_trash = !shared.usage.lock().trash.is_empty();
        if has_trash && reading(|| shared.view()?.is_in_trash(hash)) == Ok(true) {
            let clock = shared.trash.clock();
            shared.trash.readers.lock().note_read(hash, clock);
        }
    }

    /// Notes that a peer is going to ask for a block. The block stays for that even if its version
    /// is overwritten, unless the node needs the room or too many blocks are being read.
    pub fn on_announced_read(&self, hash: ContentHash) {
        let clock = self.shared.trash.clock();
        self.shared.trash.readers.lock().note_read(hash, clock);
    }
}
