//! Simulates the staged blocks of uploads, which a host can push and store until its client has
//! the answer.
//!
//! 1. The block of an ordered write is only staged, unless the host knows no live peer. Any other
//!    block is stored at once.
//! 2. The core asks for the large pieces that the host has to keep. A small block is stored by the
//!    commit of its pin.
//! 3. If the core needs the block stored, the host stores it and passes the write in again.
//! 4. A host checks the shards that it computes. With a faulty encoder it therefore has none.

use std::collections::BTreeMap;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{FetchError, PieceToStore, Reply, Write, WriteError};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::placement::transfer::SMALL;
use gossip_cdn_protocol::{ContentHash, Input, Persist, Store as _};

use crate::client::ClientRequest;
use crate::disk::{Bytes, Queued};
use crate::plant::Plant;
use crate::world::{Event, World};

/// The uploads of one process.
#[derive(Debug, Default)]
pub(in crate::world) struct Staging {
    blocks: BTreeMap<ContentHash, StagedBlock>,
    /// The block that each waiting client has brought.
    uploads: BTreeMap<ClientCall, ContentHash>,
    /// The writes that were passed in with [`Write::is_staged`], and may have to be repeated.
    staged_writes: BTreeMap<ClientCall, ClientRequest>,
}

/// A block that one or more uploads have brought.
#[derive(Debug)]
struct StagedBlock {
    bytes: Bytes,
    /// Whether the whole block was stored.
    is_stored: bool,
    /// Whether it has a guard on the disk, because some piece was stored.
    is_guarded: bool,
}

impl Staging {
    /// Returns the bytes of a staged block.
    pub(super) fn bytes(&self, hash: ContentHash) -> Option<Bytes> {
        self.blocks.get(&hash).map(|block| block.bytes)
    }

    /// Returns whether `write` brings a block that is staged and not stored.
    fn is_only_staged(&self, write: &Write) -> bool {
        let Change::Put(payload) = &write.change else {
            return false;
        };
        payload
            .only_block()
            .and_then(|block| self.blocks.get(&block.hash))
            .is_some_and(|block| !block.is_stored)
    }

    /// Returns the small staged blocks that `persist` pins.
    pub(super) fn pinned_by(&self, persist: &Persist) -> Vec<Bytes> {
        persist
            .newly_pinned()
            .filter_map(|hash| self.bytes(hash))
            .filter(|bytes| bytes.size <= SMALL)
            .collect()
    }
}

impl World {
    /// Stages the block that a client brings, if any, and tells its write whether that is stored.
    pub(super) fn stage_upload(
        &mut self,
        number: usize,
        call: ClientCall,
        wish: &mut ClientRequest,
    ) {
        let host = &mut self.hosts[number];
        if let Some(bytes) = wish.bytes {
            let hash = bytes.hash();
            host.staging.uploads.insert(call, hash);
            host.staging.blocks.entry(hash).or_insert(StagedBlock {
                bytes,
                is_stored: false,
                is_guarded: false,
            });
            let has_peers = host
                .core
                .as_ref()
                .is_some_and(|core| core.membership().live_count() > 0);
            if !has_peers || (wish.is_plain() && !wish.seems_ordered) {
                self.store_staged(number, hash);
            }
        }

        let staging = &mut self.hosts[number].staging;
        wish.write.is_staged = staging.is_only_staged(&wish.write);
        if wish.write.is_staged {
            staging.staged_writes.insert(call, wish.clone());
        }
    }

    /// Protects what a host stores of a staged block, until its uploads have ended.
    fn guard_staged(&mut self, number: usize, hash: ContentHash) {
        let host = &mut self.hosts[number];
        if let Some(block) = host.staging.blocks.get_mut(&hash)
            && !std::mem::replace(&mut block.is_guarded, true)
        {
            host.disk.guard(hash);
        }
    }

    /// Stores a whole staged block, unless that has been done.
    fn store_staged(&mut self, number: usize, hash: ContentHash) {
        self.guard_staged(number, hash);
        let host = &mut self.hosts[number];
        if let Some(block) = host.staging.blocks.get_mut(&hash)
            && !std::mem::replace(&mut block.is_stored, true)
        {
            host.disk.queue_block(hash, block.bytes, None);
            self.sync(number);
        }
    }

    /// Returns the bytes that the shards of a staged block come from, or `None` if the host finds
    /// that they are wrong.
    pub(super) fn encode(&self, number: usize, bytes: Bytes) -> Option<Bytes> {
        let source = self.seen_by_encoder(number, bytes);
        let is_unchecked = self.settings.plant == Some(Plant::EncoderUnchecked);
        (source == bytes || is_unchecked).then_some(source)
    }

    /// Stores a piece of a staged block for the core. That takes about as long as an fsync.
    pub(super) fn store_piece(&mut self, number: usize, wanted: PieceToStore) {
        let hash = wanted.block.hash;
        let result = self.try_store_piece(number, hash, wanted.piece);
        let stored = Input::Fetched(wanted.transfer, vec![(hash, result)]);
        let generation = self.hosts[number].this_generation();
        let at = self.now + self.fsync(number);
        self.at(at, Event::Input(generation, Box::new(stored)));
    }

    fn try_store_piece(
        &mut self,
        number: usize,
        hash: ContentHash,
        piece: Piece,
    ) -> Result<(), FetchError> {
        let host = &self.hosts[number];
        let Some(block) = host.staging.blocks.get(&hash) else {
            return Ok(());
        };
        if host.full && !block.is_stored {
            return Err(FetchError::Local);
        }
        let Piece::Shard(shard) = piece else {
            self.store_staged(number, hash);
            return Ok(());
        };
        let source = self.encode(number, block.bytes).ok_or(FetchError::Local)?;
        let witness = host.id;
        self.guard_staged(number, hash);
        self.keep_pushed_shard(number, hash, shard, source, witness);
        Ok(())
    }

    /// If the core has refused a write only because its block is not stored, stores that and lets
    /// the write begin again. Returns whether it has.
    pub(super) fn retry_stored(&mut self, number: usize, call: ClientCall, reply: &Reply) -> bool {
        let Some(mut wish) = self.hosts[number].staging.staged_writes.remove(&call) else {
            return false;
        };
        let Reply::Write(Err(WriteError::NotHere(hash))) = reply else {
            return false;
        };
        self.note(
            Some(number),
            format_args!("stores the block of c{}", call.0),
        );
        self.check_promise(number, call, reply);
        self.store_staged(number, *hash);
        wish.write.is_staged = false;
        let generation = self.hosts[number].this_generation();
        self.at(self.now, Event::Rewrite(generation, call, Box::new(wish)));
        true
    }

    /// Ends the upload of a client that gets its `reply`.
    pub(super) fn end_upload(&mut self, number: usize, call: ClientCall, reply: &Reply) {
        let Some(hash) = self.hosts[number].staging.uploads.remove(&call) else {
            return;
        };
        let is_repeat = matches!(reply, Reply::Write(Ok(written)) if written.is_repeat);
        if is_repeat {
            self.store_staged(number, hash);
        }
        if is_repeat || !matches!(reply, Reply::Write(Ok(_))) {
            self.reconsider_later(number, hash);
        }

        let host = &mut self.hosts[number];
        if host.staging.uploads.values().any(|other| *other == hash) {
            return;
        }
        let block = host.staging.blocks.remove(&hash);
        if block.is_some_and(|block| block.is_guarded) {
            host.disk.unguard(hash);
        }
        self.limit_pushes_of(number, hash);
    }

    /// Makes the core look at a block that may have been stored without a write, if a record names
    /// it.
    pub(super) fn reconsider_later(&mut self, number: usize, hash: ContentHash) {
        let disk = &mut self.hosts[number].disk;
        if disk.view().names(hash) != Ok(None) {
            disk.queue(Queued::Reconsider(hash));
            self.sync(number);
        }
    }
}
