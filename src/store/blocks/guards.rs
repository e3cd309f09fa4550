//! Pins: temporary references that protect a block (blob content) from garbage collection. For
//! example, an upload pins its block until a blob refers to it.
//!
//! A block is *condemned* while the garbage collector removes its row and unlinks its file.
//!
//! 1. A pinned block is never condemned.
//! 2. An upload or transfer of a condemned block waits until the old file is gone
//!    ([`Pins::wait_for_deletion`]). Files are named by their hash, so the pending unlink would
//!    otherwise delete the new file.
//! 3. If garbage collection skipped a block only because of a pin, the store's writer checks the
//!    block again when its last pin is dropped.
//! 4. The bytes of a small upload are held here, in memory, until a record or a stored pin refers
//!    to them. This puts the bytes and the reference into one commit. Without such a reference, the
//!    bytes are discarded when the last pin is dropped.
//! 5. During a [`Pause`], every block counts as pinned.
//! 6. A *cache pin* lets its block be handed off. It may last for months, and must not hold up a
//!    drain.
//!
//! Memory is bounded by the running uploads and transfers, and by [`MOST_WAITING`] and
//! [`WAITING_BYTES`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

use super::covered::Covered;
use crate::{Booking, Shared};

/// Most blocks that wait for their records. Further ones are queued at once. As many as the
/// writer's queue has places.
const MOST_WAITING: usize = 2048;
/// Most bytes of these blocks. A form keeps the bytes of its files until the form ends, however
/// slowly it arrives.
const WAITING_BYTES: usize = 16 << 20;

#[derive(Default)]
struct GuardState {
    /// How many pins a block has. Blocks without pins are absent.
    counts: BTreeMap<ContentHash, usize>,
    /// How many of those are cache pins.
    cache_counts: BTreeMap<ContentHash, usize>,
    /// Blocks that are being collected.
    condemned: BTreeSet<ContentHash>,
    /// Unclaimed blocks that are here only because they are pinned.
    skipped: BTreeSet<ContentHash>,
    /// Spared blocks whose last pin is gone. The writer looks at them next.
    released: BTreeSet<ContentHash>,
    /// The bytes of pinned blocks that are nowhere else yet.
    waiting: BTreeMap<ContentHash, Bytes>,
    /// Total length of the waiting bytes.
    waiting_bytes: usize,
    /// Unclaimed blocks that stay for readers at other nodes.
    covered: Covered,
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

/// Which blocks are pinned, and which are condemned.
#[derive(Default)]
pub(crate) struct Guards {
    state: Mutex<GuardState>,
    changed: Condvar,
}

impl Guards {
    /// Lets the bytes of a pinned block wait for a record that claims them. Gives them back if
    /// too many wait.
    pub(crate) fn await_record(&self, hash: ContentHash, bytes: Bytes) -> Result<(), Bytes> {
        let mut state = self.state.lock();
        if state.waiting.len() >= MOST_WAITING || state.waiting_bytes + bytes.len() > WAITING_BYTES
        {
            return Err(bytes);
        }
        // The same bytes may wait already.
        state.take_waiting(hash);
        state.waiting_bytes += bytes.len();
        state.waiting.insert(hash, bytes);
        Ok(())
    }

    /// Takes the bytes that waited for the record that is about to be written.
    pub(crate) fn take_waiting(&self, hash: ContentHash) -> Option<Bytes> {
        self.state.lock().take_waiting(hash)
    }

    /// The bytes that wait. They go on waiting, because the record of another upload may reach the
    /// queue first.
    pub(crate) fn peek_waiting(&self, hash: ContentHash) -> Option<Bytes> {
        self.state.lock().waiting.get(&hash).cloned()
    }

    /// Condemns a block that no record claims, unless it is pinned. Returns whether it did.
    pub(crate) fn condemn(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        let pinned = state.protects(hash);
        if pinned {
            state.skipped.insert(hash);
        } else {
            state.skipped.remove(&hash);
            state.condemned.insert(hash);
        }
        !pinned
    }

    /// Condemns the files of a block that has no row or loses it, unless it is pinned: then a
    /// good copy may be taking their names. Returns whether it did.
    pub(crate) fn condemn_files(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        let free = !state.protects(hash);
        if free {
            state.condemned.insert(hash);
        }
        free
    }

    pub(crate) fn is_guarded(&self, hash: ContentHash) -> bool {
        self.state.lock().counts.contains_key(&hash)
    }

    /// Whether the block has other pins than cache pins.
    pub(crate) fn forbids_handoff(&self, hash: ContentHash) -> bool {
        let state = self.state.lock();
        state.counts.get(&hash) > state.cache_counts.get(&hash)
    }

    pub(crate) fn is_condemned(&self, hash: ContentHash) -> bool {
        self.state.lock().condemned.contains(&hash)
    }

    /// Notes that a record claims the block.
    pub(crate) fn on_referenced(&self, hash: ContentHash) {
        let mut state = self.state.lock();
        state.skipped.remove(&hash);
        state.released.remove(&hash);
        state.covered.remove(hash);
    }

    /// Notes that the version of a block was overwritten.
    pub(crate) fn on_covered(&self, hash: ContentHash) {
        let mut state = self.state.lock();
        let displaced = state.covered.on_covered(hash, Instant::now());
        state.released.extend(displaced);
    }

    /// Notes a peer's request. Returns whether it is for a covered block.
    pub(crate) fn on_peer_request(&self, hash: ContentHash) -> bool {
        self.state.lock().covered.on_request(hash, Instant::now())
    }

    /// Whether an unclaimed block is to stay as cache. A pinned one is not, because a record may
    /// be about to name it.
    pub(crate) fn stays_as_cache(&self, hash: ContentHash) -> bool {
        let state = self.state.lock();
        state.covered.contains(hash) && !state.counts.contains_key(&hash)
    }

    /// Whether readers here or at other nodes may still need an unclaimed block. If so, the writer
    /// looks at it again later.
    pub(crate) fn is_still_read(&self, hash: ContentHash) -> bool {
        let mut state = self.state.lock();
        let is_guarded = state.protects(hash);
        state.skipped.extend(is_guarded.then_some(hash));
        is_guarded || state.covered.contains(hash)
    }

    /// Releases the covered blocks whose time is over. Returns whether the writer has any block
    /// to look at.
    pub(crate) fn expire_covered(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let expired = state.covered.take_expired(now);
        state.released.extend(expired);
        !state.released.is_empty()
    }

    /// Ends the garbage collection of these blocks, whether it succeeded or not.
    pub(crate) fn end_deletions(&self, hashes: &[ContentHash]) {
        let mut state = self.state.lock();
        for hash in hashes {
            state.condemned.remove(hash);
        }
        self.changed.notify_all();
    }

    /// Ends all collections.
    pub(crate) fn end_all_deletions(&self) {
        self.state.lock().condemned.clear();
        self.changed.notify_all();
    }

    /// Takes the unclaimed blocks whose last pin went since the last call.
    pub(crate) fn take_released(&self) -> BTreeSet<ContentHash> {
        std::mem::take(&mut self.state.lock().released)
    }

    /// Takes over all unclaimed blocks of a reopened store. The writer looks at those without
    /// pins next, and at the others when their pins are dropped.
    pub(crate) fn release_unguarded(&self, unclaimed: Vec<ContentHash>) {
        let mut state = self.state.lock();
        let (skipped, released) = unclaimed
            .into_iter()
            .partition(|hash| state.counts.contains_key(hash));
        (state.skipped, state.released) = (skipped, released);
    }

    /// Blocks while the block is being collected, at most for a commit and an unlink. The caller
    /// must have pinned it.
    pub(crate) fn wait_for_deletion(&self, hash: ContentHash) {
        let mut state = self.state.lock();
        while state.condemned.contains(&hash) {
            self.changed.wait(&mut state);
        }
    }
}

/// Keeps all blocks from being collected or evicted until it is dropped.
pub(crate) struct Pause<'a>(&'a Shared);

impl Shared {
    /// Begins a pause, and blocks until the collections under way have ended.
    pub(crate) fn pause_gc(&self) -> Pause<'_> {
        let mut state = self.guards.state.lock();
        state.pauses += 1;
        self.guards
            .changed
            .wait_while(&mut state, |state| !state.condemned.is_empty());
        Pause(self)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut state = self.0.guards.state.lock();
        let GuardState {
            pauses,
            skipped,
            released,
            counts,
            ..
        } = &mut *state;
        *pauses -= 1;
        released.extend(skipped.extract_if(.., |hash| !counts.contains_key(hash)));
        drop(state);
        self.0.queue.wake();
    }
}

/// Keeps a block from being collected until it is dropped.
pub struct BlockGuard {
    shared: Arc<Shared>,
    hash: ContentHash,
    is_cache_guard: bool,
    /// The space of an upload, until its row counts it.
    _booking: Option<Booking>,
}

impl BlockGuard {
    pub(crate) fn new(shared: &Arc<Shared>, hash: ContentHash) -> Self {
        *shared.guards.state.lock().counts.entry(hash).or_default() += 1;
        Self {
            shared: Arc::clone(shared),
            hash,
            is_cache_guard: false,
            _booking: None,
        }
    }

    /// Turns an ordinary pin into a cache pin.
    pub(crate) fn into_cache_guard(mut self) -> Self {
        *self
            .shared
            .guards
            .state
            .lock()
            .cache_counts
            .entry(self.hash)
            .or_default() += 1;
        self.is_cache_guard = true;
        self
    }

    pub(crate) fn with(mut self, booking: Booking) -> Self {
        self._booking = Some(booking);
        self
    }
}

impl Drop for BlockGuard {
    fn drop(&mut self) {
        let mut state = self.shared.guards.state.lock();
        if self.is_cache_guard
            && let Some(count @ 2..) = state.cache_counts.remove(&self.hash)
        {
            state.cache_counts.insert(self.hash, count - 1);
        }
        let Some(count) = state.counts.get_mut(&self.hash) else {
            return;
        };
        *count -= 1;
        if *count > 0 {
            return;
        }
        state.counts.remove(&self.hash);
        drop(state.take_waiting(self.hash));
        if state.skipped.remove(&self.hash) {
            state.released.insert(self.hash);
            drop(state);
            self.shared.queue.wake();
        }
    }
}

impl std::fmt::Debug for BlockGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlockGuard").field(&self.hash).finish()
    }
}

#[cfg(test)]
mod tests {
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
            file.read(0, bytes.len()).unwrap() == bytes,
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
                guards.await_record(hash(n), Bytes::from_static(b"x")),
                Ok(())
            );
        }
        let last = BlockGuard::new(&fixture.store.shared, hash(MOST_WAITING));
        assert!(
            guards
                .await_record(hash(MOST_WAITING), Bytes::from_static(b"y"))
                .is_err(),
            "there is no room"
        );
        let [one, other] = held.remove(0);
        drop(one);
        assert!(
            guards
                .await_record(hash(MOST_WAITING), Bytes::from_static(b"y"))
                .is_err(),
            "it is pinned still"
        );
        drop(other);
        assert_eq!(guards.take_waiting(hash(0)), None);
        assert_eq!(
            guards.await_record(hash(MOST_WAITING), Bytes::from_static(b"y")),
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
            guards.await_record(hash(0), bytes.clone()).is_ok()
                && guards.await_record(hash(1), bytes).is_ok()
        );
        assert!(
            guards
                .await_record(hash(2), Bytes::from_static(b"x"))
                .is_err(),
            "they are bytes enough"
        );
        assert!(guards.take_waiting(hash(0)).is_some());
        for _ in 0..2 {
            assert_eq!(
                guards.await_record(hash(2), Bytes::from_static(b"x")),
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
        std::thread::scope(|scope| {
            let placing = scope.spawn(|| guards.wait_for_deletion(hash));
            assert!(!placing.is_finished());
            guards.end_deletions(&[hash]);
            placing.join().unwrap();
        });
        assert!(
            !guards.condemn(hash),
            "pinned, it cannot be condemned again"
        );
        drop(guard);
    }
}
