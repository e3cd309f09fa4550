//! Tracks partly downloaded blocks, so that an interrupted download can resume, even after a
//! restart.
//!
//! 1. Each block has one [`Arrival`], shared by all its transfers and readers, so concurrent
//!    requests use the same download (request coalescing).
//! 2. Verified bytes stay in `partial/` as long as the node still needs the block. The files are
//!    open while a transfer uses them. Without a transfer, they stay open only for the [`MAX_KEPT`]
//!    most recently used blocks. A transfer that received nothing leaves no files.
//! 3. Partial files from before a restart are verified again. This happens when a transfer first
//!    needs them, so the verification does not slow down startup.
//! 4. Partial files are deleted when the block arrives in another way, such as an upload of the
//!    same bytes, or is no longer needed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::arriving::Arriving;
use super::progress::Progress;
use crate::blocks::tree::Tree;
use crate::disks::disk::Disk;
use crate::disks::file::TempFile;
use crate::disks::shelves::Partial;
use crate::{Shared, Store};

/// Most unfinished blocks whose files stay open without a transfer. A guess: far below the number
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
    pub(crate) data: TempFile,
    pub(crate) outboard: TempFile,
    pub(crate) changed: watch::Sender<ArrivalChanges>,
    pub(crate) readers: AtomicUsize,
    /// Whether the block is durable under its name.
    pub(crate) placed: Arc<tokio::sync::Mutex<bool>>,
    state: Mutex<ArrivalState>,
}

impl Arrival {
    /// Creates the arrival of a block, of which `data` has the verified ranges `here`.
    fn new(
        hash: ContentHash,
        size: u64,
        data: TempFile,
        outboard: TempFile,
        here: Vec<Range<u64>>,
    ) -> Self {
        let state = ArrivalState {
            progress: Progress::new(size, here),
            holder: None,
            transfers: 0,
            over: false,
            last_used: 0,
        };
        let changed = watch::Sender::default();
        let readers = AtomicUsize::new(0);
        Self {
            hash,
            size,
            data,
            outboard,
            changed,
            readers,
            placed: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// Creates the files of a block on the best disk.
    fn begin(shared: &Shared, hash: ContentHash, size: u64) -> std::io::Result<Self> {
        let (data, outboard) =
            shared.on_any_disk(size, &mut Vec::new(), |disk| disk.partial(hash, size))?;
        Ok(Self::new(hash, size, data, outboard, Vec::new()))
    }

    /// Opens the files that an earlier transfer left, and finds the bytes that match the hash.
    fn resume(left: &Partial, hash: ContentHash, size: u64) -> std::io::Result<Self> {
        let (data, outboard) = left.open()?;
        let tree = Tree {
            hash,
            size,
            outboard: &outboard.file,
        };
        let verified = tree.verified(&data.file, data.file.length()?)?;
        Ok(Self::new(hash, size, data, outboard, verified))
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

    /// Removes the files of the partial block. While transfers are still running for its readers,
    /// the files are only marked for removal.
    fn discard(&self, state: &ArrivalState) {
        for file in [&self.data, &self.outboard] {
            file.discard();
            if state.transfers == 0 {
                file.unlink();
            }
        }
    }
}

#[derive(Default)]
struct Known {
    arriving: BTreeMap<ContentHash, Arc<Arrival>>,
    /// Blocks whose bytes are in `partial/`, without open files.
    left: BTreeMap<ContentHash, Partial>,
}

/// All arrivals. Bounded by the transfers under way, by [`MAX_KEPT`] and by the missing blocks.
#[derive(Default)]
pub(crate) struct Arrivals {
    known: Mutex<Known>,
    /// Held while bytes that an earlier run left are read. This happens for one block at a time,
    /// to spare the disk.
    resuming: Mutex<()>,
    /// Counts the transfers that began. Readers that wait for one look again when it changes.
    begun: watch::Sender<u64>,
}

impl Arrivals {
    /// Returns whether a transfer of that block has begun, in this run or an earlier one.
    pub(crate) fn has_begun(&self, hash: ContentHash) -> bool {
        let known = self.known.lock();
        known.arriving.contains_key(&hash) || known.left.contains_key(&hash)
    }

    /// Returns how many bytes of the block earlier transfers have put into the data folder.
    pub(crate) fn allocated(&self, hash: ContentHash) -> u64 {
        let known = self.known.lock();
        let open = known
            .arriving
            .get(&hash)
            .map(|arrival| Partial::of(arrival.size, &arrival.data));
        let partial = open.or_else(|| known.left.get(&hash).cloned());
        drop(known);
        partial.map_or(0, |partial| partial.allocated())
    }

    /// Begins a transfer of a block, and returns the `Arrival` (the partly received files) that it
    /// writes to. That is the open arrival if there is one, else one that resumes the files of an
    /// earlier transfer, else a new one. Blocks the thread while it verifies earlier files.
    pub(crate) fn join(
        &self,
        shared: &Shared,
        hash: ContentHash,
        size: u64,
    ) -> Result<Arc<Arrival>, StoreError> {
        let no_room = |error: std::io::Error| {
            StoreError(format!("not enough space for block {hash}: {error}"))
        };
        if let Some(arrival) = self.join_known(hash, size)? {
            return Ok(arrival);
        }

        // Only one block is resumed at a time, to spare the disk. Another transfer may open this
        // block during the wait for that lock, so look again afterwards.
        let _one_at_a_time;
        let mut resumed = None;
        if self.known.lock().left.contains_key(&hash) {
            _one_at_a_time = self.resuming.lock();
            if let Some(arrival) = self.join_known(hash, size)? {
                return Ok(arrival);
            }
            resumed = self.resume(hash, size);
        }
        let received = resumed
            .as_ref()
            .map_or(0, |arrival| arrival.state().progress.received());
        let is_resumed = resumed.is_some();

        // This may wait for a disk, so it comes before the lock.
        let mine = resumed
            .map_or_else(|| Arrival::begin(shared, hash, size), Ok)
            .map_err(no_room)?;
        let admitted = match mine.data.disk() {
            disk if disk.is_further() => mine.data.grow(shared.usage_of(disk), size, 0),
            _ => shared.require_room(size - received),
        };

        let mut known = self.known.lock();
        // Another transfer may have been faster, and the block may no longer be missing.
        let faster = known
            .arriving
            .get(&hash)
            .filter(|arrival| arrival.size == size)
            .map(Arc::clone);
        // Without room, only the bytes that an earlier run left in the data folder stay.
        let stays_without_room = is_resumed && !mine.data.disk().is_further();
        if faster.is_some() || (admitted.is_err() && !stays_without_room) {
            mine.discard(&mine.state());
            if let Some(left) = known.left.remove(&hash) {
                left.remove();
            }
        }
        let fresh = match faster {
            Some(arrival) => arrival,
            None => {
                admitted.map_err(no_room)?;
                if is_resumed && known.left.remove(&hash).is_none() {
                    return Err(StoreError(format!("block {hash} is no longer needed")));
                }
                shared.traffic.lock().resumed += received;
                Arc::new(mine)
            }
        };

        fresh.state().transfers += 1;
        known.arriving.insert(hash, Arc::clone(&fresh));
        drop(known);
        self.notify_begun();
        Ok(fresh)
    }

    /// Adds a transfer to the block's `Arrival` (its partly received files), if that is open and
    /// expects `size` bytes. Returns `None` if there is no such arrival.
    ///
    /// Partial files for another size are removed, because one of the block's records states a
    /// false size. Fails if a transfer is using those files.
    fn join_known(&self, hash: ContentHash, size: u64) -> Result<Option<Arc<Arrival>>, StoreError> {
        let mut known = self.known.lock();
        if known.left.get(&hash).is_some_and(|left| left.size != size)
            && let Some(left) = known.left.remove(&hash)
        {
            left.remove();
        }

        let Some(arrival) = known.arriving.get(&hash).map(Arc::clone) else {
            return Ok(None);
        };
        let mut state = arrival.state();
        if arrival.size == size {
            state.transfers += 1;
            drop(state);
            drop(known);
            self.notify_begun();
            return Ok(Some(arrival));
        }

        if state.transfers > 0 {
            return Err(StoreError(format!(
                "another transfer of block {hash} is running and expects a different size"
            )));
        }
        arrival.discard(&state);
        drop(state);
        known.arriving.remove(&hash);
        Ok(None)
    }

    /// Wakes the readers that wait for a transfer to begin.
    fn notify_begun(&self) {
        self.begun
            .send_modify(|begun| *begun = begun.wrapping_add(1));
    }

    /// Continues with the files that an earlier transfer left. Returns `None` if there are none, or
    /// if they cannot be read.
    fn resume(&self, hash: ContentHash, size: u64) -> Option<Arrival> {
        let left = self.known.lock().left.get(&hash).cloned()?;
        match Arrival::resume(&left, hash, size) {
            Ok(arrival) => Some(arrival),
            Err(error) => {
                tracing::warn!(
                    %hash,
                    %error,
                    "cannot resume a partial download; restarting it from the beginning"
                );
                None
            }
        }
    }

    /// Ends one transfer of an `arrival`, the partly received block that all its transfers share.
    /// After the last transfer, the files stay for a later one, unless they are empty or the block
    /// is no longer needed.
    pub(crate) fn leave(&self, arrival: &Arc<Arrival>) {
        let mut known = self.known.lock();
        let mut state = arrival.state();
        state.transfers -= 1;
        state.last_used = *self.begun.borrow();
        let is_idle = state.transfers == 0;
        let is_abandoned = is_idle && state.progress.received() == 0;
        if is_abandoned {
            // The next transfer begins another arrival. Readers of this one look for that.
            state.over = true;
        }
        if is_idle && state.over {
            arrival.discard(&state);
        }
        drop(state);
        arrival.notify_change();

        // Another arrival of the block may have taken the place of this one.
        let is_listed = known
            .arriving
            .get(&arrival.hash)
            .is_some_and(|listed| Arc::ptr_eq(listed, arrival));
        if is_abandoned && is_listed {
            known.arriving.remove(&arrival.hash);
        }
        if is_idle {
            known.close_surplus();
        }
    }

    /// Forgets a block that is here now or no longer missing. Its transfers go on while it has
    /// readers.
    pub(crate) fn forget(&self, hash: ContentHash) {
        let mut known = self.known.lock();
        let arrival = known.arriving.remove(&hash);
        let left = known.left.remove(&hash);
        drop(known);
        if let Some(arrival) = arrival {
            let mut state = arrival.state();
            state.over = true;
            arrival.discard(&state);
            drop(state);
            arrival.notify_change();
        }
        if let Some(left) = left {
            left.remove();
        }
    }

    /// Forgets the unfinished blocks on a disk, so that their next transfers choose another one.
    pub(crate) fn forget_on(&self, disk: &Disk) {
        let known = self.known.lock();
        let mut hashes = Vec::new();
        for (hash, arrival) in &known.arriving {
            if arrival.data.disk().id == disk.id {
                hashes.push(*hash);
            }
        }
        for (hash, left) in &known.left {
            if left.disk.id == disk.id {
                hashes.push(*hash);
            }
        }
        drop(known);

        for hash in hashes {
            self.forget(hash);
        }
    }

    /// Keeps the files of an unfinished block for its next transfer. Removes them instead if the
    /// block is arriving already.
    pub(crate) fn keep(&self, hash: ContentHash, left: Partial) {
        let mut known = self.known.lock();
        let surplus = if known.arriving.contains_key(&hash) {
            Some(left)
        } else {
            known.left.insert(hash, left)
        };
        drop(known);
        if let Some(surplus) = surplus {
            surplus.remove();
        }
    }
}

impl Store {
    /// Returns a reader of a large block, if a transfer of it is under way.
    pub(crate) fn arriving(&self, hash: ContentHash) -> Option<Arriving> {
        let known = self.shared.arrivals.known.lock();
        let arrival = known
            .arriving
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

impl Known {
    /// If too many blocks without transfers are open, closes the files of the one whose last
    /// transfer ended first.
    fn close_surplus(&mut self) {
        let idle = || {
            self.arriving
                .values()
                .filter(|arrival| arrival.state().transfers == 0)
        };
        if idle().count() <= MAX_KEPT {
            return;
        }
        let oldest = idle()
            .min_by_key(|arrival| arrival.state().last_used)
            .map(|arrival| arrival.hash);
        if let Some(arrival) = oldest.and_then(|hash| self.arriving.remove(&hash)) {
            self.left
                .insert(arrival.hash, Partial::of(arrival.size, &arrival.data));
        }
    }
}
