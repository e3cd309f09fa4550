//! Guards: references in memory that protect a block from garbage collection. For example, an
//! upload guards its block until a record refers to it. Unlike the pin of an ordered write, a guard
//! does not survive a restart.
//!
//! A block is *condemned* while garbage collection removes its row and unlinks its file.
//!
//! 1. A guarded block is never condemned.
//! 2. An upload or transfer of a condemned block waits until the old file is gone
//!    ([`Guards::wait_for_deletion`]). Files are named by their hash, so the pending unlink would
//!    otherwise delete the new file.
//! 3. If garbage collection skipped a block only because of a guard, the store's writer checks the
//!    block again when its last guard is dropped.
//! 4. The bytes of a small upload wait here, in memory, until a record or a pin refers to them.
//!    This puts the bytes and the reference into one commit. Without such a reference, the bytes
//!    are discarded when the last guard is dropped.
//! 5. During a [`Pause`], every block counts as guarded.
//! 6. A *cache guard* lets its block be handed off. It may last for months, and must not hold up a
//!    drain.
//!
//! Memory is bounded by the running uploads and transfers, and by [`MOST_WAITING`] and
//! [`WAITING_BYTES`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Booking, Shared, Store};

/// Most blocks that wait for their records. Further ones are queued at once. As many as the
/// writer's queue has places.
const MOST_WAITING: usize = 2048;
/// Most bytes of these blocks. A form keeps the bytes of its files until the form ends, however
/// slowly it arrives.
const WAITING_BYTES: usize = 16 << 20;

#[derive(Default)]
struct GuardState {
    /// How many guards each block has. Blocks without guards are absent.
    counts: BTreeMap<ContentHash, usize>,
    /// How many of those are cache guards.
    cache_counts: BTreeMap<ContentHash, usize>,
    /// Blocks that garbage collection is deleting.
    condemned: BTreeSet<ContentHash>,
    /// Unreferenced blocks that garbage collection has skipped because they are guarded.
    skipped: BTreeSet<ContentHash>,
    /// Unreferenced blocks that nothing protects any more. The writer checks them next.
    released: BTreeSet<ContentHash>,
    /// The bytes of small uploads that wait for their records, and are not stored yet.
    waiting: BTreeMap<ContentHash, Bytes>,
    /// Total length of the waiting bytes.
    waiting_bytes: usize,
    /// How many [`Pause`]s there are.
    pauses: usize,
}

impl GuardState {
    fn protects(&self, hash: ContentHash) -> bool {
        self.pauses > 0 || self.counts.contains_key(&hash)
    }

    fn take_waiting(&mut self, hash: ContentHash) -> Option<Bytes> {
        let bytes = self.waiting.remove(&hash)?;
        self.waiting_bytes -= bytes.len();
        Some(bytes)
    }
}

/// Which blocks are guarded, and which are condemned.
#[derive(Default)]
pub(crate) struct Guards {
    state: Mutex<GuardState>,
    /// Wakes the tasks that wait for the end of a deletion.
    deletion_ended: Notify,
}

impl Guards {
    /// Keeps the bytes of a guarded block in memory until a record refers to them. If too many
    /// blocks or bytes are waiting already, returns the bytes as the error.
    pub(crate) fn keep_for_record(&self, hash: ContentHash, bytes: Bytes) -> Result<(), Bytes> {
        let mut state = self.state.lock();
        let has_room = state.waiting.len() < MOST_WAITING
            && state.waiting_bytes + bytes.len() <= WAITING_BYTES;
        if !has_room {
            return Err(bytes);
        }

        // Another upload of the same bytes may be waiting already.
        state.take_waiting(hash);
        state.waiting_bytes += bytes.len();
        state.waiting.insert(hash, bytes);
        Ok(())
    }

    /// Takes the bytes that waited for the record that is about to be written.
    pub(crate) fn take_waiting(&self, hash: ContentHash) -> Option<Bytes> {
        self.state.lock().take_waiting(hash)
    }

    /// Returns the bytes that wait for their record, but leaves them waiting, because the record of
    /// another upload may reach the queue first.
    pub(crate) fn peek_waiting(&self, hash: ContentHash) -> Option<Bytes> {
        self.state.lock().waiting.get(&hash).cloned()
    }

    /// Marks an unreferenced block as being deleted, and returns true. If the block is guarded,
    /// returns false instead, and has the writer check it again after its last guard is dropped.
    pub(crate) fn condemn(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        if state.protects(hash) {
            state.skipped.insert(hash);
            return false;
        }
        state.skipped.remove(&hash);
        state.condemned.insert(hash);
        true
    }

    /// Marks the files of a block as being deleted, and returns true. Returns false instead if the
    /// block is guarded, because a good copy may be about to take the names of those files.
    pub(crate) fn condemn_files(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        if state.protects(hash) {
            return false;
        }
        state.condemned.insert(hash);
        true
    }

    /// Returns whether a guard or a pause keeps the block from being deleted now.
    pub(crate) fn protects(&self, hash: ContentHash) -> bool {
        self.state.lock().protects(hash)
    }

    pub(crate) fn is_guarded(&self, hash: ContentHash) -> bool {
        self.state.lock().counts.contains_key(&hash)
    }

    /// Returns whether the block has a guard that is not a cache guard.
    ///
    /// A guard protects a block that is in use. Any guard but a cache guard also keeps the node
    /// from giving up its copy to other nodes (a handoff).
    pub(crate) fn forbids_handoff(&self, hash: ContentHash) -> bool {
        let state = self.state.lock();
        let all_guards = state.counts.get(&hash).copied().unwrap_or(0);
        let cache_guards = state.cache_counts.get(&hash).copied().unwrap_or(0);
        all_guards > cache_guards
    }

    pub(crate) fn is_condemned(&self, hash: ContentHash) -> bool {
        self.state.lock().condemned.contains(&hash)
    }

    /// Notes that a record refers to the block, and takes it off all lists of blocks that wait for
    /// garbage collection.
    pub(crate) fn on_referenced(&self, hash: ContentHash) {
        let mut state = self.state.lock();
        state.skipped.remove(&hash);
        state.released.remove(&hash);
    }

    /// Returns whether readers may still need an unreferenced block. If so, the writer checks
    /// the block again later.
    pub(crate) fn is_still_read(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        if state.protects(hash) {
            state.skipped.insert(hash);
            return true;
        }
        false
    }

    /// Marks these blocks as no longer being deleted, whether the deletion succeeded or not, and
    /// wakes the tasks that wait for that.
    pub(crate) fn end_deletions(&self, hashes: &[ContentHash]) {
        let mut state = self.state.lock();
        for hash in hashes {
            state.condemned.remove(hash);
        }
        drop(state);
        self.deletion_ended.notify_waiters();
    }

    /// Marks all blocks as no longer being deleted.
    pub(crate) fn end_all_deletions(&self) {
        self.state.lock().condemned.clear();
        self.deletion_ended.notify_waiters();
    }

    /// Takes the unreferenced blocks that have lost their protection since the last call.
    pub(crate) fn take_released(&self) -> BTreeSet<ContentHash> {
        std::mem::take(&mut self.state.lock().released)
    }

    /// Schedules the garbage collection of all unreferenced blocks of a reopened store. The writer
    /// checks those without guards next, and the others when their guards are dropped.
    pub(crate) fn release_unguarded(&self, unreferenced: Vec<ContentHash>) {
        let mut state = self.state.lock();
        let (guarded, unguarded) = unreferenced
            .into_iter()
            .partition(|hash| state.counts.contains_key(hash));
        state.skipped = guarded;
        state.released = unguarded;
    }

    /// Waits while garbage collection is deleting the block, at most for a commit and an unlink.
    /// The caller must hold a guard of the block, so that no new deletion begins.
    pub(crate) async fn wait_for_deletion(&self, hash: ContentHash) {
        self.wait_until(|state| !state.condemned.contains(&hash))
            .await;
    }

    /// Waits until `is_done` returns true. It is called again after each deletion.
    async fn wait_until(&self, is_done: impl Fn(&GuardState) -> bool) {
        loop {
            // This also notices a deletion that ends between the test and the wait.
            let deletion_ended = self.deletion_ended.notified();
            if is_done(&self.state.lock()) {
                return;
            }
            deletion_ended.await;
        }
    }
}

/// Protects all blocks from garbage collection and eviction until it is dropped.
pub struct Pause(Arc<Shared>);

impl Shared {
    /// Guards a block, and waits for a deletion of it that is under way. From then on, a file with
    /// the block's name stays for as long as the guard lives.
    pub(crate) async fn guard(self: &Arc<Self>, hash: ContentHash) -> BlockGuard {
        let guard = BlockGuard::new(self, hash);
        self.guards.wait_for_deletion(hash).await;
        guard
    }
}

impl Store {
    /// Pauses garbage collection, and waits until the deletions under way have ended.
    pub async fn pause_gc(&self) -> Pause {
        let guards = &self.shared.guards;
        guards.state.lock().pauses += 1;
        // A caller that gives up drops this value, which ends the pause.
        let pause = Pause(Arc::clone(&self.shared));
        guards.wait_until(|state| state.condemned.is_empty()).await;
        pause
    }
}

impl Drop for Pause {
    /// Ends the pause, and has the writer check the blocks that only the pause has protected.
    fn drop(&mut self) {
        let Self(shared) = self;
        let mut state = shared.guards.state.lock();
        state.pauses -= 1;
        let GuardState {
            skipped,
            released,
            counts,
            ..
        } = &mut *state;
        let unguarded = skipped.extract_if(.., |hash| !counts.contains_key(hash));
        released.extend(unguarded);
        drop(state);
        shared.queue.wake();
    }
}

/// Protects a block from garbage collection until it is dropped.
pub struct BlockGuard {
    shared: Arc<Shared>,
    hash: ContentHash,
    is_cache_guard: bool,
    /// The space of an upload, until its row counts it.
    _booking: Option<Booking>,
}

impl BlockGuard {
    /// Protects a block from garbage collection. A deletion that has already begun continues.
    pub(crate) fn new(shared: &Arc<Shared>, hash: ContentHash) -> Self {
        *shared.guards.state.lock().counts.entry(hash).or_default() += 1;
        Self {
            shared: Arc::clone(shared),
            hash,
            is_cache_guard: false,
            _booking: None,
        }
    }

    /// Turns an ordinary guard into a cache guard, which does not prevent a handoff of the block.
    pub(crate) fn into_cache_guard(mut self) -> Self {
        let mut state = self.shared.guards.state.lock();
        *state.cache_counts.entry(self.hash).or_default() += 1;
        drop(state);
        self.is_cache_guard = true;
        self
    }

    /// Keeps the space of an upload booked for as long as this guard lives.
    pub(crate) fn with(mut self, booking: Booking) -> Self {
        self._booking = Some(booking);
        self
    }
}

impl Drop for BlockGuard {
    /// Releases the guard. After the last one, garbage collection may delete the block.
    fn drop(&mut self) {
        let mut state = self.shared.guards.state.lock();
        if self.is_cache_guard {
            decrement(&mut state.cache_counts, self.hash);
        }
        let was_last_guard = decrement(&mut state.counts, self.hash);
        if !was_last_guard {
            return;
        }

        // No record has taken the bytes of a small upload, so they are discarded.
        drop(state.take_waiting(self.hash));
        // If garbage collection has skipped the block, the writer must check it again.
        if state.skipped.remove(&self.hash) {
            state.released.insert(self.hash);
            drop(state);
            self.shared.queue.wake();
        }
    }
}

/// Lowers the count of a block by one. Removes the count and returns true if it has reached zero.
fn decrement(counts: &mut BTreeMap<ContentHash, usize>, hash: ContentHash) -> bool {
    let Some(count) = counts.get_mut(&hash) else {
        return false;
    };
    *count -= 1;
    if *count > 0 {
        return false;
    }
    counts.remove(&hash);
    true
}

impl std::fmt::Debug for BlockGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlockGuard").field(&self.hash).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use gossip_cdn_protocol::{Content, Record};

    use super::*;
    use crate::BlockReader;
    use crate::fixture::{Fixture, blob, content, noise, write};

    #[tokio::test]
    async fn nothing_is_collected_while_it_is_pinned_and_a_running_reader_goes_on() {
        let fixture = Fixture::new();
        let bytes = noise(300_000, 1);
        let stored = fixture.upload(&bytes).await;
        let first = write(&Record::default(), 1, 5, content(&bytes, None));
        fixture.persist(&[(blob(1), &first)]).await;
        fixture
            .persist(&[(blob(1), &write(&first, 1, 6, Content::Tombstone))])
            .await;
        fixture.drain().await;
        let Some(BlockReader::File(file)) = fixture.store.block(stored.hash).unwrap() else {
            panic!("it is pinned")
        };
        let hash = stored.hash;
        drop(stored);
        fixture.drain().await;
        assert!(fixture.bytes(hash).is_none() && fixture.files("blocks").is_empty());
        assert!(
            file.read(0, bytes.len()).await.unwrap() == bytes,
            "who has it open reads on"
        );
    }

    #[tokio::test]
    async fn a_block_pinned_again_before_its_collection_is_spared() {
        let fixture = Fixture::new();
        let bytes = noise(100_000, 1);
        let stored = fixture.upload(&bytes).await;
        let again = BlockGuard::new(&fixture.store.shared, stored.hash);
        let hash = stored.hash;
        drop(stored);
        fixture.drain().await;
        assert!(fixture.bytes(hash).is_some());
        let record = write(&Record::default(), 1, 5, content(&bytes, None));
        fixture.persist(&[(blob(1), &record)]).await;
        drop(again);
        fixture.drain().await;
        assert!(fixture.bytes(hash).is_some(), "and a record claims it now");
    }

    #[tokio::test]
    async fn what_waits_for_its_record_is_gone_with_its_last_pin_and_is_bounded() {
        let fixture = Fixture::new();
        let guards = &fixture.store.shared.guards;
        let hash = |n: usize| ContentHash::of(&n.to_le_bytes());
        let mut held = Vec::new();
        for n in 0..MOST_WAITING {
            held.push([
                BlockGuard::new(&fixture.store.shared, hash(n)),
                BlockGuard::new(&fixture.store.shared, hash(n)),
            ]);
            assert_eq!(
                guards.keep_for_record(hash(n), Bytes::from_static(b"x")),
                Ok(())
            );
        }
        let last = BlockGuard::new(&fixture.store.shared, hash(MOST_WAITING));
        assert!(
            guards
                .keep_for_record(hash(MOST_WAITING), Bytes::from_static(b"y"))
                .is_err(),
            "there is no room"
        );
        let [one, other] = held.remove(0);
        drop(one);
        assert!(
            guards
                .keep_for_record(hash(MOST_WAITING), Bytes::from_static(b"y"))
                .is_err(),
            "it is pinned still"
        );
        drop(other);
        assert_eq!(guards.take_waiting(hash(0)), None);
        assert_eq!(
            guards.keep_for_record(hash(MOST_WAITING), Bytes::from_static(b"y")),
            Ok(())
        );
        assert_eq!(guards.take_waiting(hash(1)).as_deref(), Some(&b"x"[..]));
        assert_eq!(guards.take_waiting(hash(1)), None, "it is taken once");
        drop((held, last));
        let bytes = Bytes::from(vec![7; WAITING_BYTES / 2]);
        let _guards: Vec<BlockGuard> = (0..3)
            .map(|n| BlockGuard::new(&fixture.store.shared, hash(n)))
            .collect();
        assert!(
            guards.keep_for_record(hash(0), bytes.clone()).is_ok()
                && guards.keep_for_record(hash(1), bytes).is_ok()
        );
        assert!(
            guards
                .keep_for_record(hash(2), Bytes::from_static(b"x"))
                .is_err(),
            "they are bytes enough"
        );
        assert!(guards.take_waiting(hash(0)).is_some());
        for _ in 0..2 {
            assert_eq!(
                guards.keep_for_record(hash(2), Bytes::from_static(b"x")),
                Ok(()),
                "the same bytes count once"
            );
        }
        assert_eq!(guards.state.lock().waiting_bytes, WAITING_BYTES / 2 + 1);
    }

    #[tokio::test]
    async fn no_file_is_placed_under_a_name_that_is_being_unlinked() {
        let fixture = Fixture::new();
        let guards = &fixture.store.shared.guards;
        let hash = ContentHash::of(b"x");
        assert!(guards.condemn(hash));
        let guard = BlockGuard::new(&fixture.store.shared, hash);
        let mut placing = std::pin::pin!(guards.wait_for_deletion(hash));
        assert!(placing.as_mut().now_or_never().is_none());
        guards.end_deletions(&[hash]);
        placing.await;
        assert!(
            !guards.condemn(hash),
            "pinned, it cannot be condemned again"
        );
        drop(guard);
    }
}
