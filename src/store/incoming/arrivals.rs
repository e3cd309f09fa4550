//! Tracks partly downloaded blocks, so that an interrupted download can continue from another peer.
//!
//! 1. Each block has one [`Arrival`], shared by all its transfers and readers, so concurrent
//!    requests use the same download (request coalescing).
//! 2. Without a transfer, the verified bytes stay only for the [`MAX_KEPT`] most recently used
//!    blocks. A transfer that received nothing leaves no file.
//! 3. The file is deleted when the block arrives in another way, such as an upload of the same
//!    bytes, or is no longer needed. It is in `tmp/`, so a restart deletes it too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::arriving::Arriving;
use super::decoder::ReceivedTree;
use super::progress::Progress;
use crate::blocks::writer::BlockWriter;
use crate::disks::disk::Disk;
use crate::{Shared, Store};

/// Most unfinished blocks that are kept without a transfer. A guess: far below the number
/// of files that a process may open.
pub(crate) const MAX_KEPT: usize = 64;

/// Counts the changes of an arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ArrivalChanges {
    /// Groups that arrived.
    pub(crate) groups: u64,
    /// Transfers and readers that ended.
    pub(crate) others: u64,
}

pub(crate) struct ArrivalState {
    pub(crate) progress: Progress,
    /// The holder of the latest transfer.
    pub(crate) holder: Option<NodeId>,
    /// Number of transfers under way. There is a second one only while one that the core has given
    /// up is ending.
    pub(crate) transfers: usize,
    /// Set when the block is here or no longer missing, or when all transfers ended without a
    /// byte. Readers may go on.
    pub(crate) over: bool,
    /// How many transfers of any block had begun when the last one of this block ended.
    last_used: u64,
}

/// The bytes of one block so far.
pub(crate) struct Arrival {
    pub(crate) hash: ContentHash,
    pub(crate) size: u64,
    pub(crate) writer: Arc<BlockWriter>,
    pub(crate) tree: ReceivedTree,
    pub(crate) changed: watch::Sender<ArrivalChanges>,
    pub(crate) readers: AtomicUsize,
    /// Whether the block is durable under its name.
    pub(crate) placed: Arc<tokio::sync::Mutex<bool>>,
    state: Mutex<ArrivalState>,
}

impl Arrival {
    /// Creates the arrival of a block, with an empty file and no transfer yet. Fails if there is no
    /// room for the block.
    fn begin(shared: &Shared, hash: ContentHash, size: u64) -> std::io::Result<Self> {
        let mut tried = Vec::new();
        let writer = shared.on_any_disk(size, &mut tried, BlockWriter::create)?;
        let disk = writer.data.disk();
        if disk.is_further() {
            // Reserve the whole block on that disk, although nothing is written yet.
            let next_write = 0;
            writer
                .data
                .reserve(shared.usage_of(disk), size, next_write)?;
        } else {
            shared.require_room(size)?;
        }

        let state = ArrivalState {
            progress: Progress::new(size),
            holder: None,
            transfers: 0,
            over: false,
            last_used: 0,
        };
        Ok(Self {
            hash,
            size,
            writer: Arc::new(writer),
            tree: ReceivedTree::default(),
            changed: watch::Sender::default(),
            readers: AtomicUsize::new(0),
            placed: Arc::default(),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn disk(&self) -> &Arc<Disk> {
        self.writer.data.disk()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ArrivalState> {
        self.state.lock()
    }

    /// Reports that a group arrived.
    pub(crate) fn notify_progress(&self) {
        self.changed
            .send_modify(|changes| changes.groups = changes.groups.wrapping_add(1));
    }

    /// Reports another change that transfers or readers may wait for.
    pub(crate) fn notify_change(&self) {
        self.changed
            .send_modify(|changes| changes.others = changes.others.wrapping_add(1));
    }

    /// Returns whether the block is no longer missing, and has no readers.
    pub(crate) fn is_unwanted(&self, state: &ArrivalState) -> bool {
        state.over && self.readers.load(Ordering::Acquire) == 0
    }

    /// Marks this arrival as over, so that no further transfer joins it. Removes its file now,
    /// unless transfers are still running for its readers. The file then goes when those have
    /// ended.
    fn discard(&self) {
        let mut state = self.state();
        state.over = true;
        if state.transfers == 0 {
            self.writer.data.unlink();
        }
        drop(state);
        self.notify_change();
    }
}

/// The arrivals by the hashes of their blocks.
type Known = BTreeMap<ContentHash, Arc<Arrival>>;

/// All arrivals. Bounded by the transfers under way, and by [`MAX_KEPT`].
#[derive(Default)]
pub(crate) struct Arrivals {
    known: Mutex<Known>,
    /// Counts the transfers that began. Readers that wait for one look again when it changes.
    begun: watch::Sender<u64>,
}

impl Arrivals {
    /// Returns whether a transfer of that block is under way, or has left some bytes.
    pub(crate) fn has_begun(&self, hash: ContentHash) -> bool {
        self.known.lock().contains_key(&hash)
    }

    /// Returns how many bytes of the block earlier transfers have put into the data folder.
    pub(crate) fn received_into_folder(&self, hash: ContentHash) -> u64 {
        match self.known.lock().get(&hash) {
            Some(arrival) if !arrival.disk().is_further() => arrival.state().progress.received(),
            Some(_) | None => 0,
        }
    }

    /// Begins a transfer of a block, and returns the `Arrival` (the partly received file) that it
    /// writes to: that of earlier transfers, or else a new one. Blocks the thread.
    pub(crate) fn join(
        &self,
        shared: &Shared,
        hash: ContentHash,
        size: u64,
    ) -> Result<Arc<Arrival>, StoreError> {
        let earlier = join_known(&mut self.known.lock(), hash, size)?;
        let arrival = match earlier {
            Some(arrival) => arrival,
            None => self.join_new(shared, hash, size)?,
        };
        self.notify_begun();
        Ok(arrival)
    }

    /// Creates the arrival of a block, and adds a transfer to it.
    fn join_new(
        &self,
        shared: &Shared,
        hash: ContentHash,
        size: u64,
    ) -> Result<Arc<Arrival>, StoreError> {
        // This may wait for a disk, so it comes before the lock.
        let arrival = Arrival::begin(shared, hash, size)
            .map_err(|error| StoreError(format!("cannot store block {hash}: {error}")))?;

        let mut known = self.known.lock();
        // Another transfer may have been faster.
        if let Some(faster) = join_known(&mut known, hash, size)? {
            return Ok(faster);
        }
        arrival.state().transfers += 1;
        let arrival = Arc::new(arrival);
        known.insert(hash, Arc::clone(&arrival));
        Ok(arrival)
    }

    /// Wakes the readers that wait for a transfer to begin.
    fn notify_begun(&self) {
        self.begun
            .send_modify(|begun| *begun = begun.wrapping_add(1));
    }

    /// Ends one transfer of an `arrival`, the partly received block that all its transfers share.
    /// After the last transfer, the file stays for a later one, unless it is empty or the block is
    /// no longer needed.
    pub(crate) fn leave(&self, arrival: &Arc<Arrival>) {
        let mut known = self.known.lock();
        let mut state = arrival.state();
        state.transfers -= 1;
        state.last_used = *self.begun.borrow();
        let is_idle = state.transfers == 0;
        let is_abandoned = is_idle && state.progress.received() == 0;
        let is_over = state.over;
        drop(state);
        // The next transfer of an abandoned block begins another arrival. Readers look for that.
        if is_abandoned || is_over {
            arrival.discard();
        } else {
            arrival.notify_change();
        }

        // Another arrival of the block may have taken the place of this one.
        let is_listed = known
            .get(&arrival.hash)
            .is_some_and(|listed| Arc::ptr_eq(listed, arrival));
        if is_abandoned && is_listed {
            known.remove(&arrival.hash);
        }
        if is_idle {
            discard_surplus(&mut known);
        }
    }

    /// Forgets a block that is here now or no longer missing. Its transfers go on while it has
    /// readers.
    pub(crate) fn forget(&self, hash: ContentHash) {
        let arrival = self.known.lock().remove(&hash);
        if let Some(arrival) = arrival {
            arrival.discard();
        }
    }

    /// Forgets the unfinished blocks on a disk, so that their next transfers choose another one.
    pub(crate) fn forget_on(&self, disk: &Disk) {
        let mut known = self.known.lock();
        for (_, arrival) in known.extract_if(.., |_, arrival| arrival.disk().id == disk.id) {
            arrival.discard();
        }
    }
}

/// Adds a transfer to the block's `Arrival` (its partly received file), if it has one that expects
/// `size` bytes.
///
/// An arrival of another size is discarded, because one of the block's records states a false size.
/// Fails if a transfer is using that arrival.
fn join_known(
    known: &mut Known,
    hash: ContentHash,
    size: u64,
) -> Result<Option<Arc<Arrival>>, StoreError> {
    let Some(arrival) = known.get(&hash) else {
        return Ok(None);
    };
    if arrival.size == size {
        arrival.state().transfers += 1;
        return Ok(Some(Arc::clone(arrival)));
    }

    if arrival.state().transfers > 0 {
        return Err(StoreError(format!(
            "another transfer of block {hash} is running and expects a different size"
        )));
    }
    arrival.discard();
    known.remove(&hash);
    Ok(None)
}

/// If too many blocks have no transfer, discards the one whose last transfer ended first.
fn discard_surplus(known: &mut Known) {
    let idle = || {
        known
            .values()
            .filter(|arrival| arrival.state().transfers == 0)
    };
    if idle().count() <= MAX_KEPT {
        return;
    }
    let oldest = idle()
        .min_by_key(|arrival| arrival.state().last_used)
        .map(|arrival| arrival.hash);
    if let Some(arrival) = oldest.and_then(|hash| known.remove(&hash)) {
        arrival.discard();
    }
}

impl Store {
    /// Returns a reader of a large block, if a transfer of it is under way.
    pub(crate) fn arriving(&self, hash: ContentHash) -> Option<Arriving> {
        let known = self.shared.arrivals.known.lock();
        let arrival = known
            .get(&hash)
            .filter(|arrival| arrival.state().transfers > 0)?;
        Some(Arriving::new(
            Arc::clone(arrival),
            Arc::clone(&self.shared.checksums),
        ))
    }

    /// Returns whether a transfer of the block is under way.
    pub fn is_arriving(&self, hash: ContentHash) -> bool {
        self.arriving(hash).is_some()
    }

    /// Waits until a transfer of the block is under way, and returns a reader. Waits for ever if
    /// none begins.
    pub async fn next_arriving(&self, hash: ContentHash) -> Arriving {
        let mut begun = self.shared.arrivals.begun.subscribe();
        loop {
            begun.mark_unchanged();
            if let Some(reader) = self.arriving(hash) {
                return reader;
            }
            if begun.changed().await.is_err() {
                // The store holds the sender, so it lives as long as this.
                std::future::pending::<()>().await;
            }
        }
    }
}
