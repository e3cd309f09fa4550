//! Receives large blocks from other nodes, in downloads that can be resumed.
//!
//! 1. Bytes are verified against the block's Merkle tree in groups of 16 KiB. Only verified
//!    groups are written, counted and shown to readers.
//! 2. Verified bytes are kept, so another transfer can resume from them, even after a restart
//!    ([`arrivals`]).
//! 3. A transfer asks one peer for one missing range after the other ([`progress`]), and then makes
//!    the block durable.

pub(super) mod arrivals;
pub(super) mod arriving;
mod progress;
mod sink;

use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use arrivals::Arrival;
use bao_tree::BaoTree;
use bao_tree::io::outboard::PostOrderOutboard;
use bao_tree::io::sync::{DecodeResponseIter, OutboardMut, ReadAt as _};
use bao_tree::io::{BaoContentItem, DecodeError};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use progress::GROUP;
use sink::Sink;
use tokio::runtime::Handle;

use super::blocks::PutError;
use super::blocks::tree::{BAO_GROUP, TREE_NODE, TREELESS_MAX, chunks};
use super::writer::queue::{BlockRow, Request};
use super::{INLINE_MAX, Shared, Store, Stripe};

/// After so many bytes, a transfer turns to a reader that waits elsewhere, and a throttled one
/// pauses.
const STRIDE: u64 = 4 << 20;

/// Block bytes from other nodes, since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficCounts {
    /// Bytes of all bodies that carried blocks, with their framing and their proofs, whether they
    /// were kept or not.
    pub received: u64,
    /// Bytes of blocks that were verified and kept. `received / kept` is how many bytes one kept
    /// byte cost.
    pub kept: u64,
    /// Bytes of blocks that matched their hash, but were here already.
    pub redundant: u64,
    /// Bytes that did not match their hash.
    pub wrong: u64,
    /// Requests for ranges of large blocks that were completed.
    pub parts: u64,
    /// Bytes of blocks that an earlier run left, that were verified, and that were not fetched
    /// again.
    pub resumed: u64,
    /// Shards that were computed for this node, instead of being copied from another one.
    pub computed_shards: u64,
}

/// Why a requested range did not arrive whole. The bytes verified before stay.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The bytes do not match the hash: the holder misbehaves.
    #[error("the received data does not match the block's hash")]
    WrongBytes,
    /// The stream ended or broke.
    #[error("the transfer ended before all requested data was received")]
    Ended,
    /// One of several disks has failed. The next transfer begins again on another one.
    #[error("the disk that was receiving the block has failed")]
    DiskLost,
    /// The bytes cannot be written here.
    #[error("cannot write the block to disk: {0}")]
    Local(io::Error),
}

/// What a transfer does next.
#[derive(Debug)]
pub enum Next {
    /// It fetches this range.
    Fetch(RangeRequest),
    /// All bytes are here: call [`Incoming::finish`].
    Whole,
    /// The block arrived another way, or is no longer missing. [`Incoming::finish`] tells which.
    Over,
}

impl Store {
    /// Begins a transfer of a large block that continues where earlier ones stopped. Fails if the
    /// block is arriving in another size, or if there is no room for its missing bytes. Blocks the
    /// thread while it reads what an earlier run left of the block.
    pub fn incoming(&self, hash: ContentHash, size: u64) -> Result<Incoming, StoreError> {
        let arrival = self.shared.arrivals.join(&self.shared, hash, size)?;
        Ok(Incoming {
            shared: Arc::clone(&self.shared),
            arrival,
        })
    }
}

/// One transfer of a large block. When it is dropped, its verified bytes stay for later
/// transfers.
pub struct Incoming {
    shared: Arc<Shared>,
    arrival: Arc<Arrival>,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.shared.arrivals.leave(&self.arrival);
    }
}

impl Incoming {
    /// Sets the holder that this transfer reads from, so that readers can ask for it.
    pub fn comes_from(&self, holder: Option<NodeId>) {
        self.arrival.state().holder = holder;
    }

    /// Returns what this transfer does next.
    pub fn next(&self) -> Next {
        let state = self.arrival.state();
        match state.progress.next() {
            None => Next::Whole,
            Some(_) if self.arrival.is_unwanted(&state) => Next::Over,
            Some(range) => Next::Fetch(RangeRequest {
                shared: Arc::clone(&self.shared),
                arrival: Arc::clone(&self.arrival),
                range,
            }),
        }
    }

    /// Waits until the block is no longer missing, and has no readers.
    pub async fn pointless(&self) {
        let mut changed = self.arrival.changed.subscribe();
        // The sender is in the arrival, so it outlives this.
        while !self.is_over() && changed.changed().await.is_ok() {}
    }

    /// Returns whether the transfer can stop: the block is no longer missing, and has no readers.
    pub fn is_over(&self) -> bool {
        self.arrival.is_unwanted(&self.arrival.state())
    }

    /// Returns whether all bytes have arrived. An empty block has no group to verify, so its hash
    /// is compared here.
    fn is_complete(&self) -> bool {
        let Arrival { hash, size, .. } = &*self.arrival;
        self.arrival.state().progress.is_complete() && (*size > 0 || *hash == ContentHash::of(&[]))
    }

    /// Makes the complete block durable under its name, unless another transfer has done so.
    pub async fn finish(self) -> Result<(), PutError> {
        let mut placed = Arc::clone(&self.arrival.placed).lock_owned().await;
        if *placed {
            return Ok(());
        }
        if !self.is_complete() {
            let here = self.shared.holds(self.arrival.hash)?;
            return if here {
                Ok(())
            } else {
                Err(PutError::Incomplete)
            };
        }

        // This runs to its end on the blocking pool, so that a caller who gives up leaves nothing
        // half done.
        let durable = spawn_blocking(move || {
            // After a failure only one of the two files may have its final name. The next transfer
            // begins again.
            let result = self.make_durable();
            if result.is_err() {
                self.shared.arrivals.forget(self.arrival.hash);
            }
            *placed = result.is_ok();
            result
        });
        durable.await.map_err(io::Error::other)?
    }

    /// Gives the complete file its final name, or reads a small block for the database, and waits
    /// for the commit of its row.
    fn make_durable(&self) -> Result<(), PutError> {
        let Self {
            shared, arrival, ..
        } = self;
        let hash = arrival.hash;
        let size = arrival.size;
        let row = if size > INLINE_MAX as u64 {
            let placed = shared.place(
                hash,
                size,
                &arrival.data,
                Some(&arrival.outboard).filter(|_| size > TREELESS_MAX as u64),
            );
            // If a further disk has failed, the block counts as not received, because another
            // transfer may find a better disk.
            placed.map_err(|error| {
                if arrival.data.disk().is_further() {
                    PutError::Incomplete
                } else {
                    error.into()
                }
            })?
        } else {
            let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
            arrival.data.file.read_exact_at(0, &mut bytes)?;
            BlockRow::small(shared, hash, bytes.into())
        };

        let row = BlockRow {
            is_cache: shared.space.is_for_cache(hash),
            ..row
        };
        let commit = shared.queue.ask(|reply| Request::Block(row, Some(reply)));
        Ok(Handle::current().block_on(commit)?)
    }
}

/// One request of a transfer: the range of a block that it fetches, and the means to store it.
pub struct RangeRequest {
    shared: Arc<Shared>,
    arrival: Arc<Arrival>,
    range: Range<u64>,
}

impl std::fmt::Debug for RangeRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RangeRequest")
            .field("hash", &self.arrival.hash)
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}

impl RangeRequest {
    /// Returns the range to ask the holder for, in bytes.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Cuts the range down to its first 4 MiB, for a transfer that must not send long bursts.
    #[must_use]
    pub fn shortened(self) -> Self {
        Self {
            range: self.range.start..self.range.end.min(self.range.start + STRIDE),
            ..self
        }
    }

    /// Reads a peer's answer to this request: the bytes of [`Self::range`] with their Merkle proof
    /// (Bao encoding). Verifies them, and writes them to the block's file. Ends early if a reader
    /// needs other bytes more urgently. Blocks the thread.
    pub fn receive(&self, encoded: impl Read) -> Result<(), ReceiveError> {
        let mut sink = Sink::new(&self.shared, &self.arrival, self.range.start);
        let decoded = self.decode(&self.range, encoded, &mut sink);
        // The groups before a wrong or missing one are kept.
        sink.flush().map_err(|error| self.on_write_error(error))?;
        decoded?;
        self.shared.traffic.lock().parts += 1;
        Ok(())
    }

    /// Takes a stripe that overlaps [`Self::range`]. Several threads may do so at once. Blocks the
    /// thread.
    pub fn receive_stripe(&self, stripe: &Stripe) -> Result<(), ReceiveError> {
        let mut sink = Sink::new(&self.shared, &self.arrival, stripe.range.start);
        self.decode(&stripe.range, &stripe.encoded[..], &mut sink)?;
        sink.flush().map_err(|error| self.on_write_error(error))
    }

    /// Verifies the Bao encoding of `range`, and writes its tree nodes to the outboard and its
    /// groups to `sink`. Stops early if a reader needs other bytes.
    fn decode(
        &self,
        range: &Range<u64>,
        encoded: impl Read,
        sink: &mut Sink<'_>,
    ) -> Result<(), ReceiveError> {
        let Arrival {
            hash,
            size,
            outboard,
            ..
        } = &*self.arrival;
        let ranges = chunks(range);
        let tree = BaoTree::new(*size, BAO_GROUP);
        let mut outboard = PostOrderOutboard {
            root: hash.0.into(),
            tree,
            data: outboard.file.clone(),
        };

        for item in DecodeResponseIter::new(hash.0.into(), tree, encoded, &ranges) {
            let written = match item.map_err(|error| self.on_decode_error(&error))? {
                BaoContentItem::Parent(parent) => outboard.save(parent.node, &parent.pair),
                BaoContentItem::Leaf(leaf) if self.should_yield_at(leaf.offset) => break,
                BaoContentItem::Leaf(leaf) => sink.push(&leaf.data),
            };
            written.map_err(|error| self.on_write_error(error))?;
        }
        Ok(())
    }

    /// Returns whether to break off this request before `offset`, because all waiting readers need
    /// bytes that it will not deliver soon. This is checked once in each [`STRIDE`] of bytes.
    fn should_yield_at(&self, offset: u64) -> bool {
        let is_due =
            offset > self.range.start && (offset - self.range.start).is_multiple_of(STRIDE);
        is_due
            && self
                .arrival
                .state()
                .progress
                .is_awaited_only_outside(self.range.start..offset + STRIDE)
    }

    /// Converts the error of a write. If a further disk has failed, also forgets the partial block,
    /// so that the next transfer begins again on the disk that is best then.
    fn on_write_error(&self, error: io::Error) -> ReceiveError {
        if !self.arrival.data.disk().is_further() {
            return ReceiveError::Local(error);
        }
        tracing::debug!(%error, "cannot write a block from another node");
        self.shared.arrivals.forget(self.arrival.hash);
        ReceiveError::DiskLost
    }

    /// Converts an error of the Bao decoder, and counts the bytes that did not match their hash.
    fn on_decode_error(&self, error: &DecodeError) -> ReceiveError {
        let wrong = match error {
            DecodeError::ParentHashMismatch(_) => TREE_NODE as u64,
            DecodeError::LeafHashMismatch(_) => GROUP,
            DecodeError::ParentNotFound(_) | DecodeError::LeafNotFound(_) | DecodeError::Io(_) => {
                return ReceiveError::Ended;
            }
        };
        self.shared.traffic.lock().wrong += wrong;
        ReceiveError::WrongBytes
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use gossip_cdn_protocol::{Content, Record, Store as _};
    use proptest::prelude::*;

    use super::super::Stalled;
    use super::super::fixture::{Fixture, blob, content, noise, write};
    use super::progress::MAX_REQUEST;
    use super::*;

    fn read(file: &crate::FileReader, length: u64) -> Vec<u8> {
        crate::fixture::finish(file.read(0, usize::try_from(length).unwrap()))
            .unwrap()
            .to_vec()
    }

    impl Incoming {
        /// How many bytes are here, from all transfers.
        fn received(&self) -> u64 {
            self.arrival.state().progress.received()
        }
    }

    const SIZE: u64 = 20 * GROUP + 100;
    /// Size of a block with several parts.
    const LARGE: u64 = MAX_REQUEST + 5 * GROUP + 100;

    fn bytes(size: u64, seed: u8) -> Vec<u8> {
        noise(usize::try_from(size).unwrap(), seed)
    }

    /// A holder with a block, and a node that misses it.
    async fn two_nodes(bytes: &[u8]) -> (Fixture, Fixture) {
        let holder = Fixture::new();
        let node = Fixture::new();
        let record = write(&Record::default(), 1, 5, content(bytes, None));
        let stored = holder.upload(bytes).await;
        holder.persist(&[(blob(1), &record)]).await;
        node.persist(&[(blob(1), &record)]).await;
        drop(stored);
        (holder, node)
    }

    fn encoded(holder: &Fixture, hash: ContentHash, range: Range<u64>) -> Vec<u8> {
        let mut encoded = Vec::new();
        assert!(crate::fixture::finish(holder.store.encode(hash, range, &mut encoded)).unwrap());
        encoded
    }

    /// The first half of the encoding of a block of [`SIZE`], as if its holder died in the
    /// middle.
    fn half(holder: &Fixture, hash: ContentHash) -> Vec<u8> {
        let mut whole = encoded(holder, hash, 0..SIZE);
        whole.truncate(whole.len() / 2);
        whole
    }

    fn begin(node: &Fixture, hash: ContentHash, size: u64) -> Incoming {
        node.store.incoming(hash, size).unwrap()
    }

    fn part(incoming: &Incoming) -> RangeRequest {
        match incoming.next() {
            Next::Fetch(part) => part,
            next @ (Next::Whole | Next::Over) => panic!("no part but {next:?}"),
        }
    }

    /// Runs a transfer that brings everything that is left. Returns how many bytes were sent.
    async fn bring_all(holder: &Fixture, node: &Fixture, hash: ContentHash, size: u64) -> u64 {
        let incoming = begin(node, hash, size);
        let mut brought = 0;
        while let Next::Fetch(part) = incoming.next() {
            let sent = encoded(holder, hash, part.range());
            part.receive(&sent[..]).unwrap();
            brought += sent.len() as u64;
        }
        incoming.finish().await.unwrap();
        brought
    }

    #[tokio::test]
    async fn a_transfer_continues_where_a_short_one_has_stopped() {
        let bytes = bytes(LARGE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        assert_eq!(node.store.missing(None, 9).unwrap().len(), 1);
        let first = begin(&node, hash, LARGE);
        let short = encoded(&holder, hash, 0..MAX_REQUEST);
        assert_eq!(part(&first).range(), 0..MAX_REQUEST);
        assert!(matches!(
            part(&first).receive(&short[..short.len() / 2]),
            Err(ReceiveError::Ended)
        ));
        let here = first.received();
        drop(first);
        assert_eq!(
            part(&begin(&node, hash, LARGE)).range(),
            here..MAX_REQUEST,
            "what was verified is not asked for again"
        );
        bring_all(&holder, &node, hash, LARGE).await;
        assert!(node.bytes(hash) == Some(bytes));
        assert_eq!(node.store.missing(None, 9).unwrap(), []);
        assert!(node.files("partial").is_empty());
        let traffic = node.store.traffic();
        assert_eq!(
            (
                traffic.kept,
                traffic.redundant,
                traffic.wrong,
                traffic.parts
            ),
            (LARGE, 0, 0, 2)
        );

        // A node that received a block in parts is a holder like any other, also after a crash.
        let node = node.after_a_crash();
        for range in [0..LARGE, GROUP..2 * GROUP, MAX_REQUEST..LARGE] {
            assert!(encoded(&node, hash, range.clone()) == encoded(&holder, hash, range));
        }
    }

    #[tokio::test]
    async fn a_transfer_that_was_given_up_does_no_harm_to_the_next_one() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let late = begin(&node, hash, SIZE);
        let whole = part(&late);
        bring_all(&holder, &node, hash, SIZE).await;
        whole
            .receive(&encoded(&holder, hash, whole.range())[..])
            .unwrap();
        late.finish().await.unwrap();
        assert_eq!(
            (node.store.traffic().kept, node.store.traffic().redundant),
            (SIZE, SIZE)
        );
        assert!(node.bytes(hash) == Some(bytes));
    }

    #[tokio::test]
    async fn wrong_bytes_are_found_at_their_group_and_what_came_before_stays() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let good = encoded(&holder, hash, 0..SIZE);
        let at = usize::try_from(5 * GROUP).unwrap();
        let fifth = good
            .windows(64)
            .position(|window| *window == bytes[at..at + 64])
            .unwrap();
        let mut bad = good.clone();
        bad[fifth + 70] ^= 1;
        let incoming = begin(&node, hash, SIZE);
        assert!(matches!(
            part(&incoming).receive(&bad[..]),
            Err(ReceiveError::WrongBytes)
        ));
        assert_eq!(incoming.received(), 5 * GROUP);
        assert!(matches!(
            part(&incoming).receive(&self::bytes(SIZE, 9)[..]),
            Err(ReceiveError::WrongBytes)
        ));
        let rest = part(&incoming);
        assert_eq!(rest.range(), 5 * GROUP..SIZE);
        rest.receive(&encoded(&holder, hash, rest.range())[..])
            .unwrap();
        drop(rest);
        incoming.finish().await.unwrap();
        assert!(node.bytes(hash) == Some(bytes));
        assert_eq!(
            (node.store.traffic().kept, node.store.traffic().wrong),
            (SIZE, GROUP + 64)
        );
    }

    #[tokio::test]
    async fn a_wrong_size_is_wrong_bytes_and_an_unfinished_block_is_not_finished() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        for size in [1, SIZE - 1, SIZE + 1, 2 * SIZE] {
            let incoming = begin(&node, hash, size);
            assert!(
                part(&incoming)
                    .receive(&encoded(&holder, hash, 0..SIZE)[..])
                    .is_err(),
                "{size}"
            );
            assert!(
                matches!(incoming.finish().await, Err(PutError::Incomplete)),
                "{size}"
            );
        }
        assert!(matches!(
            begin(&node, hash, 0).finish().await,
            Err(PutError::Incomplete)
        ));
        assert!(!node.store.holds(hash).unwrap());
        let incoming = begin(&node, hash, SIZE);
        assert!(
            node.store.incoming(hash, SIZE + 1).is_err(),
            "one size at a time"
        );
        drop(incoming);
        assert!(
            node.files("partial").is_empty(),
            "a transfer that brought nothing leaves nothing"
        );
    }

    #[tokio::test]
    async fn after_a_crash_only_what_is_missing_or_was_spoilt_is_fetched() {
        let bytes = bytes(LARGE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, LARGE);
        part(&incoming)
            .receive(&encoded(&holder, hash, 0..MAX_REQUEST)[..])
            .unwrap();
        // The damaged group is found, whatever part of the tree was written.
        let crashed = node.after_a_crash();
        let files = crashed.files("partial");
        assert_eq!(files.len(), 2);
        let data = std::fs::OpenOptions::new()
            .write(true)
            .open(&files[0])
            .unwrap();
        data.write_all_at(&[0; 10], 3 * GROUP).unwrap();
        let sent = bring_all(&holder, &crashed, hash, LARGE).await;
        let missing = LARGE - MAX_REQUEST + GROUP;
        assert!((missing..missing + missing / 50).contains(&sent), "{sent}");
        let traffic = crashed.store.traffic();
        assert_eq!(
            (traffic.resumed, traffic.kept),
            (MAX_REQUEST - GROUP, missing)
        );
        assert!(crashed.bytes(hash) == Some(bytes));
        assert!(crashed.files("partial").is_empty());
    }

    #[tokio::test]
    async fn a_start_sweeps_what_came_of_blocks_that_nobody_misses() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let stranger = holder.upload(&self::bytes(SIZE, 2)).await;
        holder.drain().await;
        for hash in [hash, stranger.hash] {
            let incoming = begin(&node, hash, SIZE);
            part(&incoming)
                .receive(&half(&holder, hash)[..])
                .unwrap_err();
        }
        assert_eq!(node.files("partial").len(), 4);
        let node = node.reopened();
        assert_eq!(node.files("partial").len(), 2);
        let incoming = begin(&node, hash, SIZE);
        assert!(incoming.received() > SIZE / 3);
        drop(incoming);
        let deleted = write(
            &node.store.blob(blob(1)).unwrap().unwrap(),
            1,
            9,
            Content::Tombstone,
        );
        node.persist(&[(blob(1), &deleted)]).await;
        assert!(node.files("partial").is_empty());
    }

    #[tokio::test]
    async fn what_is_left_in_another_size_than_is_claimed_now_is_dropped() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        part(&begin(&node, hash, SIZE))
            .receive(&half(&holder, hash)[..])
            .unwrap_err();
        assert_eq!(begin(&node, hash, 2 * SIZE).received(), 0);
        let node = node.reopened();
        bring_all(&holder, &node, hash, SIZE).await;
        assert!(node.bytes(hash) == Some(bytes) && node.files("partial").is_empty());
    }

    #[tokio::test]
    async fn a_block_for_which_there_is_no_room_is_not_begun() {
        let fixture = Fixture::new();
        assert!(
            fixture
                .store
                .incoming(ContentHash([1; 32]), u64::MAX / 2)
                .is_err()
        );
        assert!(fixture.files("partial").is_empty());
    }

    #[tokio::test]
    async fn a_reader_follows_what_is_verified_and_reads_on_after_the_end() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        assert!(node.store.arriving(hash).is_none());
        let waiting = node.store.clone();
        let reader = async move { waiting.next_arriving(hash).await };
        let transfer = async {
            let short = encoded(&holder, hash, 0..SIZE);
            let incoming = begin(&node, hash, SIZE);
            part(&incoming)
                .receive(&short[..short.len() / 2])
                .unwrap_err();
            incoming
        };
        let (mut reader, incoming) = futures_util::future::join(reader, transfer).await;
        assert_eq!(reader.size, SIZE);
        let verified = reader.wait_beyond(0).await.unwrap();
        assert_eq!(verified, incoming.received());
        assert!(bytes.starts_with(&read(&reader.file(), verified)));
        part(&incoming)
            .receive(&encoded(&holder, hash, verified..SIZE)[..])
            .unwrap();
        assert_eq!(reader.wait_beyond(verified).await, Ok(SIZE));
        incoming.finish().await.unwrap();
        assert!(node.store.arriving(hash).is_none());
        assert_eq!(reader.wait_beyond(SIZE).await, Ok(SIZE));
        assert!(read(&reader.file(), SIZE) == bytes);
    }

    #[tokio::test]
    async fn a_bit_that_flips_after_its_arrival_reaches_no_reader_of_the_transfer() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, SIZE);
        let short = encoded(&holder, hash, 0..SIZE);
        part(&incoming)
            .receive(&short[..short.len() / 2])
            .unwrap_err();
        incoming.arrival.data.file.write(0, &[!bytes[0]]).unwrap();
        let file = node.store.arriving(hash).unwrap().file();
        assert!(
            matches!(file.read(0, 1).await, Err(crate::ReadError::Damaged))
                && file.read_if_cached(0, 1).is_none()
        );
        assert_eq!(file.read(GROUP, 1).await.unwrap()[0], bytes[16 << 10]);
    }

    #[tokio::test]
    async fn a_reader_of_the_end_is_served_before_the_middle_is_here() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, SIZE);
        let mut reader = node.store.arriving(hash).unwrap();
        let read = reader.wait_beyond(15 * GROUP + 5);
        let fetch = async {
            tokio::task::yield_now().await;
            let awaited = part(&incoming);
            assert_eq!(awaited.range(), 15 * GROUP..SIZE);
            awaited
                .receive(&encoded(&holder, hash, awaited.range())[..])
                .unwrap();
        };
        assert_eq!(futures_util::future::join(read, fetch).await.0, Ok(SIZE));
        assert_eq!(
            part(&incoming).range(),
            0..15 * GROUP,
            "and then the lowest again"
        );
    }

    #[tokio::test]
    async fn a_long_request_gives_way_to_a_reader_that_waits_far_from_it() {
        let bytes = bytes(LARGE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, LARGE);
        let first = part(&incoming);
        incoming
            .arrival
            .state()
            .progress
            .begin_wait(MAX_REQUEST - 1);
        first
            .receive(&encoded(&holder, hash, first.range())[..])
            .unwrap();
        assert_eq!(
            (incoming.received(), part(&incoming).range()),
            (STRIDE, MAX_REQUEST - GROUP..MAX_REQUEST)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_gives_up_when_nothing_comes_any_more() {
        let node = Fixture::new();
        let hash = ContentHash([1; 32]);
        let incoming = begin(&node, hash, SIZE);
        let start = tokio::time::Instant::now();
        assert_eq!(
            node.store.arriving(hash).unwrap().wait_beyond(0).await,
            Err(Stalled)
        );
        assert_eq!(start.elapsed().as_secs(), 30);
        drop(incoming);
    }

    #[tokio::test]
    async fn partial_bytes_go_when_nobody_misses_the_block_any_more_and_readers_are_told() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, SIZE);
        part(&incoming)
            .receive(&half(&holder, hash)[..])
            .unwrap_err();
        let mut reader = node.store.arriving(hash).unwrap();
        drop(incoming);
        assert!(node.store.arriving(hash).is_none(), "nobody is at it");
        assert_eq!(node.files("partial").len(), 2);
        let deleted = write(
            &node.store.blob(blob(1)).unwrap().unwrap(),
            1,
            9,
            Content::Tombstone,
        );
        node.persist(&[(blob(1), &deleted)]).await;
        assert!(node.files("partial").is_empty());
        let verified = reader.wait_beyond(0).await.unwrap();
        assert_eq!(reader.wait_beyond(verified).await, Err(Stalled));
        assert!(bytes.starts_with(&read(&reader.file(), verified)));
    }

    #[tokio::test]
    async fn a_block_that_nobody_misses_any_more_is_fetched_on_only_for_who_reads_it() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, SIZE);
        let reader = node.store.arriving(hash).unwrap();
        let deleted = write(
            &node.store.blob(blob(1)).unwrap().unwrap(),
            1,
            9,
            Content::Tombstone,
        );
        node.persist(&[(blob(1), &deleted)]).await;
        part(&incoming)
            .receive(&half(&holder, hash)[..])
            .unwrap_err();
        drop(reader);
        incoming.pointless().await;
        assert!(matches!(incoming.next(), Next::Over));
        assert!(matches!(incoming.finish().await, Err(PutError::Incomplete)));
        assert!(node.files("partial").is_empty());
    }

    #[tokio::test]
    async fn of_the_blocks_that_nobody_is_at_few_stay_open_and_all_stay() {
        let holder = Fixture::new();
        let node = Fixture::new();
        let size = 2 * GROUP;
        let mut hashes = Vec::new();
        for n in 0..arrivals::MAX_KEPT + 3 {
            let bytes = bytes(size, u8::try_from(n).unwrap());
            let stored = holder.upload(&bytes).await;
            let record = write(&Record::default(), 1, 5, content(&bytes, None));
            for store in [&holder, &node] {
                store.persist(&[(blob(n as u128), &record)]).await;
            }
            // One group of two arrives: the stream is cut before its end.
            let encoded = encoded(&holder, stored.hash, 0..size);
            let incoming = begin(&node, stored.hash, size);
            part(&incoming)
                .receive(&encoded[..encoded.len() - 1])
                .unwrap_err();
            hashes.push(stored.hash);
        }
        assert_eq!(node.files("partial").len(), 2 * hashes.len());
        for hash in hashes.into_iter().rev() {
            assert_eq!(begin(&node, hash, size).received(), GROUP);
        }
        assert_eq!(
            node.store.traffic().resumed,
            3 * GROUP,
            "three were closed, and read again"
        );
    }

    #[tokio::test]
    async fn small_blocks_may_come_the_same_way() {
        for size in [0, 1, GROUP, GROUP + 1, INLINE_MAX as u64] {
            let bytes = bytes(size, 1);
            let (holder, node) = two_nodes(&bytes).await;
            bring_all(&holder, &node, ContentHash::of(&bytes), size).await;
            assert!(node.bytes(ContentHash::of(&bytes)) == Some(bytes), "{size}");
            assert!(node.files("blocks").is_empty() && node.files("partial").is_empty());
        }
    }

    /// What may happen to one of several transfers.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        Begin,
        /// That many bytes of the next part arrive, the last one perhaps flipped. Then the holder
        /// dies.
        Bring(usize, bool),
        /// The node is closed and opened again.
        Restart,
    }

    fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
        let group = usize::try_from(GROUP).unwrap();
        let step = prop_oneof![
            Just(Step::Begin),
            (0..3 * group, any::<bool>()).prop_map(|(count, flipped)| Step::Bring(count, flipped)),
            (0..200 * group).prop_map(|count| Step::Bring(count, false)),
            Just(Step::Restart),
        ];
        proptest::collection::vec((0..4_usize, step), 1..20)
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(8))]

        /// However transfers begin, lie, die and are restarted: every byte is kept once, no wrong
        /// byte is ever kept, and the block ends up whole.
        #[test]
        fn any_history_of_transfers_ends_with_the_block_and_each_byte_kept_once(steps in steps()) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let bytes = bytes(LARGE, 1);
                let hash = ContentHash::of(&bytes);
                let (holder, mut node) = two_nodes(&bytes).await;
                let mut transfers = Vec::new();
                let mut kept = 0;
                for (which, step) in steps {
                    match step {
                        Step::Begin => transfers.push(begin(&node, hash, LARGE)),
                        Step::Restart => {
                            transfers.clear();
                            kept += node.store.traffic().kept;
                            node = node.reopened();
                        }
                        Step::Bring(count, flipped) => {
                            let Some(Next::Fetch(part)) = transfers.get(which).map(Incoming::next) else { continue };
                            let mut sent = encoded(&holder, hash, part.range());
                            sent.truncate(count);
                            if let Some(byte) = sent.last_mut().filter(|_| flipped) {
                                *byte ^= 1;
                            }
                            let result = part.receive(&sent[..]);
                            assert!(!flipped || count == 0 || result.is_err());
                        }
                    }
                }
                transfers.clear();
                bring_all(&holder, &node, hash, LARGE).await;
                assert_eq!(kept + node.store.traffic().kept, LARGE);
                assert!(node.bytes(hash) == Some(bytes));
            });
        }
    }
}
