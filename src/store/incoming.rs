//! Receives large blocks from other nodes.
//!
//! 1. Bytes are verified against the block's Merkle tree in groups of 16 KiB ([`decoder`]). Only
//!    verified groups are written, counted and shown to readers, in that order.
//! 2. Verified bytes are kept, so another transfer can continue from them ([`arrivals`]). They do
//!    not survive a restart.
//! 3. A transfer asks one peer for one missing range after the other ([`progress`]), and then makes
//!    the block durable.
//! 4. One batch of bytes is verified and written on the blocking pool, while the next one arrives.
//!    No thread waits for the peer.

pub(super) mod arrivals;
pub(super) mod arriving;
pub(super) mod decoder;
mod progress;

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arrivals::Arrival;
use bao_tree::io::sync::ReadAt as _;
use bytes::Bytes;
use decoder::{Decoder, Groups, Stop};
use futures_util::future::try_join;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::placement::transfer::MEDIUM;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use tokio::time::{Instant, timeout_at};

use super::blocks::PutError;
use super::blocks::writer::{WriteMode, run_to_end};
use super::writer::queue::{BlockRow, Request};
use super::{INLINE_MAX, Shared, Store, Stripe};

/// After so many bytes, a transfer turns to a reader that waits elsewhere, and a throttled one
/// pauses.
const STRIDE: u64 = 4 << 20;
/// A batch is complete when it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A batch is also complete when it has this many chunks, so that tiny ones cannot fill the memory.
const BATCH_CHUNKS: usize = 1024;
/// How long a batch waits for further chunks, unless the block has readers. A guess: a reader that
/// comes meanwhile hardly notices it.
const BATCH_TIME: Duration = Duration::from_millis(100);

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

/// Why [`RangeRequest::receive`] ends without waiting for the next batch.
enum EarlyEnd {
    /// A reader needs other bytes more urgently.
    Yielded,
    Failed(ReceiveError),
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
    /// thread while it creates the block's file.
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
    pub fn set_holder(&self, holder: Option<NodeId>) {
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
    pub async fn until_over(&self) {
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

        let durable = run_to_end(async move {
            // After a failure the file may have its final name. The next transfer begins again.
            let result = self.make_durable().await;
            if result.is_err() {
                self.shared.arrivals.forget(self.arrival.hash);
            }
            *placed = result.is_ok();
            result
        });
        durable.await?
    }

    /// Gives the complete file its final name, or reads a small block for the database, and waits
    /// for the commit of its row.
    async fn make_durable(&self) -> Result<(), PutError> {
        let Self { shared, arrival } = self;
        let hash = arrival.hash;
        let size = arrival.size;
        let row = if size > INLINE_MAX as u64 {
            let nodes = arrival.tree.to_bytes();
            let placed = arrival.writer.place(shared, hash, size, nodes).await;
            // If a further disk has failed, the block counts as not received, because another
            // transfer may find a better disk.
            placed.map_err(|error| {
                if arrival.disk().is_further() {
                    PutError::Incomplete
                } else {
                    error.into()
                }
            })?
        } else {
            let file = arrival.writer.data.file.clone();
            let reading = shared.run_blocking(move |shared| {
                let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
                file.read_exact_at(0, &mut bytes)?;
                Ok(BlockRow::small(shared, hash, bytes.into()))
            });
            reading.await?
        };

        let row = BlockRow {
            is_cache: shared.space.is_for_cache(hash),
            ..row
        };
        let commit = shared.queue.ask(|reply| Request::Block(row, Some(reply)));
        Ok(commit.await?)
    }
}

/// One request of a transfer: the range of a block that it fetches, and the means to store it.
#[derive(Clone)]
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

    /// Takes a peer's answer to this request, in `chunks` of any length: the bytes of
    /// [`Self::range`] with their Merkle proof (Bao encoding). Verifies them, and writes them to
    /// the block's file. Ends early if a reader needs other bytes more urgently.
    pub async fn receive(&self, chunks: impl Stream<Item = Bytes>) -> Result<(), ReceiveError> {
        let mut chunks = pin!(chunks.fuse());
        let mut decoder = Decoder::new(self.arrival.hash, self.arrival.size, &self.range);
        let mut batch = self.next_batch(&mut chunks).await;
        loop {
            if batch.is_empty() {
                return Err(ReceiveError::Ended);
            }
            let request = self.clone();
            let job = spawn_blocking(move || {
                let stop = request.store(&mut decoder, batch)?;
                Ok((decoder, stop))
            });

            // Gather the next batch while this one is stored. If the request fails or yields to a
            // reader, the next batch is not needed. Both cases become errors, because `try_join`
            // returns at the first error. `Stop::Done` does not: the answer must be read to its
            // end, so that its connection can be used again.
            let storing = job.map(|joined| match joined {
                Ok(Ok((_, Stop::Declined))) => Err(EarlyEnd::Yielded),
                Ok(Ok(stored)) => Ok(stored),
                Ok(Err(error)) => Err(EarlyEnd::Failed(error)),
                Err(error) => Err(EarlyEnd::Failed(ReceiveError::Local(error.into()))),
            });
            match try_join(storing, self.next_batch(&mut chunks).map(Ok)).await {
                Ok(((same_decoder, stop), next_batch)) => {
                    if stop == Stop::Done {
                        break;
                    }
                    decoder = same_decoder;
                    batch = next_batch;
                }
                Err(EarlyEnd::Yielded) => break,
                Err(EarlyEnd::Failed(error)) => return Err(error),
            }
        }
        self.shared.traffic.lock().parts += 1;
        Ok(())
    }

    /// Gathers the chunks for one write. Returns an empty batch at the end of the stream.
    async fn next_batch(&self, chunks: &mut (impl Stream<Item = Bytes> + Unpin)) -> Vec<Bytes> {
        let Some(first) = chunks.next().await else {
            return Vec::new();
        };
        let deadline = Instant::now() + BATCH_TIME;
        let mut length = first.len();
        let mut batch = vec![first];
        while length < BATCH_BYTES && batch.len() < BATCH_CHUNKS {
            // A reader gets the bytes only once they are written. So if there is one, take only the
            // chunks that have arrived, and do not wait for a fuller batch.
            let next = if self.has_readers() {
                chunks.next().now_or_never()
            } else {
                timeout_at(deadline, chunks.next()).await.ok()
            };
            // Stop if no chunk has come in time, or if the stream has ended.
            let Some(chunk) = next.flatten() else {
                break;
            };
            length += chunk.len();
            batch.push(chunk);
        }
        batch
    }

    fn has_readers(&self) -> bool {
        self.arrival.readers.load(Ordering::Acquire) > 0
    }

    /// Verifies a stripe that overlaps [`Self::range`], and writes it to the block's file. Several
    /// threads may do so at once. Blocks the thread.
    pub fn receive_stripe(&self, stripe: Stripe) -> Result<(), ReceiveError> {
        let mut decoder = Decoder::new(self.arrival.hash, self.arrival.size, &stripe.range);
        let stop = self.store(&mut decoder, vec![stripe.encoded.into()])?;
        // A stripe comes in one piece, so no further bytes will follow.
        if stop == Stop::NeedsBytes {
            return Err(ReceiveError::Ended);
        }
        Ok(())
    }

    /// Passes `chunks` to the decoder, and writes the groups that it verifies. Fails at an item
    /// that does not match the hash; the groups before it are kept. Blocks the thread.
    fn store(&self, decoder: &mut Decoder, chunks: Vec<Bytes>) -> Result<Stop, ReceiveError> {
        let is_wanted = |offset| !self.should_yield_at(offset);
        let (groups, stop) = decoder.decode(chunks, &self.arrival.tree, is_wanted);
        if !groups.bytes.is_empty() {
            self.write(&groups)
                .map_err(|error| self.on_write_error(error))?;
            self.on_written(&groups);
        }
        if let Stop::Mismatch(length) = stop {
            self.shared.traffic.lock().wrong += length as u64;
            return Err(ReceiveError::WrongBytes);
        }
        Ok(stop)
    }

    /// Writes verified groups to the block's file. They bypass the page cache if the block is
    /// large, is to be kept, and has no readers.
    fn write(&self, groups: &Groups) -> io::Result<()> {
        let Self {
            shared, arrival, ..
        } = self;
        let is_large_kept_copy = arrival.size > MEDIUM && !shared.space.is_for_cache(arrival.hash);
        let mode = if is_large_kept_copy && !self.has_readers() {
            WriteMode::DirectAndShared
        } else {
            WriteMode::Cached
        };
        arrival
            .writer
            .write(shared, groups.start, &groups.bytes, mode)
    }

    /// Records groups as written: in the checksums, the progress and the traffic counts.
    fn on_written(&self, groups: &Groups) {
        let Groups { start, bytes } = groups;
        self.shared
            .checksums
            .learn(self.arrival.hash, *start, bytes);
        let length = bytes.len() as u64;
        let mut state = self.arrival.state();
        let before = state.progress.received();
        state.progress.insert(*start..start + length);
        // Another transfer may have brought some of these bytes already.
        let new = state.progress.received() - before;
        drop(state);

        let mut traffic = self.shared.traffic.lock();
        traffic.kept += new;
        traffic.redundant += length - new;
        drop(traffic);
        self.arrival.notify_progress();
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
        if !self.arrival.disk().is_further() {
            return ReceiveError::Local(error);
        }
        tracing::debug!(%error, "cannot write a block from another node");
        self.shared.arrivals.forget(self.arrival.hash);
        ReceiveError::DiskLost
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use gossip_cdn_protocol::{Content, Record, Store as _};
    use proptest::prelude::*;

    use super::super::Stalled;
    use super::super::fixture::{Fixture, at_once, blob, content, noise, write};
    use super::progress::{GROUP, MAX_REQUEST};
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
            part.receive(at_once(&sent)).await.unwrap();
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
        assert_matches!(
            part(&first)
                .receive(at_once(&short[..short.len() / 2]))
                .await,
            Err(ReceiveError::Ended)
        );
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
        assert!(node.files("tmp").is_empty());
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
            .receive(at_once(&encoded(&holder, hash, whole.range())))
            .await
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
        assert_matches!(
            part(&incoming).receive(at_once(&bad)).await,
            Err(ReceiveError::WrongBytes)
        );
        assert_eq!(incoming.received(), 5 * GROUP);
        assert_matches!(
            part(&incoming)
                .receive(at_once(&self::bytes(SIZE, 9)))
                .await,
            Err(ReceiveError::WrongBytes)
        );
        let rest = part(&incoming);
        assert_eq!(rest.range(), 5 * GROUP..SIZE);
        rest.receive(at_once(&encoded(&holder, hash, rest.range())))
            .await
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
                    .receive(at_once(&encoded(&holder, hash, 0..SIZE)))
                    .await
                    .is_err(),
                "{size}"
            );
            assert!(
                matches!(incoming.finish().await, Err(PutError::Incomplete)),
                "{size}"
            );
        }
        assert_matches!(
            begin(&node, hash, 0).finish().await,
            Err(PutError::Incomplete)
        );
        assert!(!node.store.holds(hash).unwrap());
        let incoming = begin(&node, hash, SIZE);
        assert!(
            node.store.incoming(hash, SIZE + 1).is_err(),
            "one size at a time"
        );
        drop(incoming);
        assert!(
            node.files("tmp").is_empty(),
            "a transfer that brought nothing leaves nothing"
        );
    }

    #[tokio::test]
    async fn a_restart_removes_the_bytes_of_an_unfinished_block() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        part(&begin(&node, hash, SIZE))
            .receive(at_once(&half(&holder, hash)))
            .await
            .unwrap_err();
        assert_eq!(node.files("tmp").len(), 1);
        let node = node.after_a_crash();
        assert!(node.files("tmp").is_empty());
        bring_all(&holder, &node, hash, SIZE).await;
        assert!(node.bytes(hash) == Some(bytes));
    }

    #[tokio::test]
    async fn bytes_are_stored_and_wrong_ones_are_found_while_the_holder_is_silent() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        let incoming = begin(&node, hash, SIZE);
        let mut sent = half(&holder, hash);
        let wrong = sent.len() - 2 * usize::try_from(GROUP).unwrap();
        sent[wrong] ^= 1;
        let chunks = at_once(&sent).chain(futures_util::stream::pending());
        let request = part(&incoming);
        let result = request.receive(chunks).await;
        assert_matches!(result, Err(ReceiveError::WrongBytes));
        assert_eq!(incoming.received(), 8 * GROUP);
    }

    #[tokio::test]
    async fn what_is_left_in_another_size_than_is_claimed_now_is_dropped() {
        let bytes = bytes(SIZE, 1);
        let hash = ContentHash::of(&bytes);
        let (holder, node) = two_nodes(&bytes).await;
        part(&begin(&node, hash, SIZE))
            .receive(at_once(&half(&holder, hash)))
            .await
            .unwrap_err();
        assert_eq!(begin(&node, hash, 2 * SIZE).received(), 0);
        let node = node.reopened();
        bring_all(&holder, &node, hash, SIZE).await;
        assert!(node.bytes(hash) == Some(bytes) && node.files("tmp").is_empty());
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
        assert!(fixture.files("tmp").is_empty());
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
                .receive(at_once(&short[..short.len() / 2]))
                .await
                .unwrap_err();
            incoming
        };
        let (mut reader, incoming) = futures_util::future::join(reader, transfer).await;
        assert_eq!(reader.size, SIZE);
        let verified = reader.wait_beyond(0).await.unwrap();
        assert_eq!(verified, incoming.received());
        assert!(bytes.starts_with(&read(&reader.file(), verified)));
        part(&incoming)
            .receive(at_once(&encoded(&holder, hash, verified..SIZE)))
            .await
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
            .receive(at_once(&short[..short.len() / 2]))
            .await
            .unwrap_err();
        crate::fixture::flip(incoming.arrival.writer.data.path(), 0);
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
                .receive(at_once(&encoded(&holder, hash, awaited.range())))
                .await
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
            .receive(at_once(&encoded(&holder, hash, first.range())))
            .await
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
        let start = Instant::now();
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
            .receive(at_once(&half(&holder, hash)))
            .await
            .unwrap_err();
        let mut reader = node.store.arriving(hash).unwrap();
        drop(incoming);
        assert!(node.store.arriving(hash).is_none(), "nobody is at it");
        assert_eq!(node.files("tmp").len(), 1);
        let deleted = write(
            &node.store.blob(blob(1)).unwrap().unwrap(),
            1,
            9,
            Content::Tombstone,
        );
        node.persist(&[(blob(1), &deleted)]).await;
        assert!(node.files("tmp").is_empty());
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
            .receive(at_once(&half(&holder, hash)))
            .await
            .unwrap_err();
        drop(reader);
        incoming.until_over().await;
        assert_matches!(incoming.next(), Next::Over);
        assert_matches!(incoming.finish().await, Err(PutError::Incomplete));
        assert!(node.files("tmp").is_empty());
    }

    #[tokio::test]
    async fn of_the_blocks_that_nobody_is_at_only_the_latest_stay() {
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
                .receive(at_once(&encoded[..encoded.len() - 1]))
                .await
                .unwrap_err();
            hashes.push(stored.hash);
        }
        assert_eq!(node.files("tmp").len(), arrivals::MAX_KEPT);
        for (n, hash) in hashes.into_iter().enumerate().rev() {
            let expected = if n < 3 { 0 } else { GROUP };
            assert_eq!(begin(&node, hash, size).received(), expected);
        }
    }

    #[tokio::test]
    async fn small_blocks_may_come_the_same_way() {
        for size in [0, 1, GROUP, GROUP + 1, INLINE_MAX as u64] {
            let bytes = bytes(size, 1);
            let (holder, node) = two_nodes(&bytes).await;
            bring_all(&holder, &node, ContentHash::of(&bytes), size).await;
            assert!(node.bytes(ContentHash::of(&bytes)) == Some(bytes), "{size}");
            assert!(node.files("blocks").is_empty() && node.files("tmp").is_empty());
        }
    }

    /// What may happen to one of several transfers.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        Begin,
        /// That many bytes of the next part arrive, the last one perhaps flipped. Then the holder
        /// dies.
        Bring(usize, bool),
        /// All transfers are given up.
        GiveUp,
    }

    fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
        let group = usize::try_from(GROUP).unwrap();
        let step = prop_oneof![
            Just(Step::Begin),
            (0..3 * group, any::<bool>()).prop_map(|(count, flipped)| Step::Bring(count, flipped)),
            (0..200 * group).prop_map(|count| Step::Bring(count, false)),
            Just(Step::GiveUp),
        ];
        proptest::collection::vec((0..4_usize, step), 1..20)
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(8))]

        /// However transfers begin, lie, die and are given up: every byte is kept once, no wrong
        /// byte is ever kept, and the block ends up whole.
        #[test]
        fn any_history_of_transfers_ends_with_the_block_and_each_byte_kept_once(steps in steps()) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let bytes = bytes(LARGE, 1);
                let hash = ContentHash::of(&bytes);
                let (holder, node) = two_nodes(&bytes).await;
                let mut transfers = Vec::new();
                for (which, step) in steps {
                    match step {
                        Step::Begin => transfers.push(begin(&node, hash, LARGE)),
                        Step::GiveUp => transfers.clear(),
                        Step::Bring(count, flipped) => {
                            let Some(Next::Fetch(part)) = transfers.get(which).map(Incoming::next) else { continue };
                            let mut sent = encoded(&holder, hash, part.range());
                            sent.truncate(count);
                            if let Some(byte) = sent.last_mut().filter(|_| flipped) {
                                *byte ^= 1;
                            }
                            let result = part.receive(at_once(&sent)).await;
                            assert!(!flipped || count == 0 || result.is_err());
                        }
                    }
                }
                transfers.clear();
                bring_all(&holder, &node, hash, LARGE).await;
                assert_eq!(node.store.traffic().kept, LARGE);
                assert!(node.bytes(hash) == Some(bytes));
            });
        }
    }
}
