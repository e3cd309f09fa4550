//! A body, or a run of its slices, on its way into the cache. Readers subscribe to such a *fill*,
//! and get its bytes as they arrive.
//!
//! 1. A fill keeps pace with its fastest reader. It holds the bytes in memory until that reader has
//!    them and their slice is on the disk, where slower readers find them.
//! 2. When the last reader has left, it ends with the slice that it has begun, unless little is
//!    left of it. It gets [`LINGER`] for that, however slow or silent the origin is.
//! 3. Readers see the last bytes only after everything is stored. So a client's next request finds
//!    the entry.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use gossip_cdn_server::pool::{Client, Permit, Pool};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::entries::Entries;
use crate::id::Id;
use crate::rules::conditions::{SLICE, slice_start};
use crate::status::CacheError;
use crate::upstream::Chunks;

/// How many bytes a fill that is stored reads ahead of its fastest reader.
const READ_AHEAD: u64 = 256 << 10;
/// A fill without readers goes on to its end if that is at most this many bytes away.
const SHORT_REST: u64 = 4 << 20;
/// How long a fill goes on without readers.
const LINGER: Duration = Duration::from_secs(3);
/// The memory in which fills assemble their slices, in bytes. Beyond a client's share of it, bodies
/// are only passed on.
const MAX_BUFFERED: usize = 96 << 20;

/// The fills of a node, by the ids of their bodies.
pub(crate) struct Fills {
    running: Mutex<HashMap<Id, Vec<Weak<Fill>>>>,
    memory: Pool,
}

/// One download of a range of a body.
pub(crate) struct Fill {
    /// The bytes that it downloads. The end is `u64::MAX` if it is unknown.
    range: Range<u64>,
    /// The position of the fastest reader.
    demand: AtomicU64,
    demand_rose: Notify,
    /// Each reader has a receiver.
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// Whether the response has begun, and has the right version.
    has_started: bool,
    /// The bytes in memory, by their positions.
    chunks: BTreeMap<u64, Bytes>,
    /// Readers may have the bytes before this position.
    available: u64,
    /// How the fill has ended; `None` while it runs.
    end: Option<Result<(), CacheError>>,
}

/// A reader's subscription to a fill.
pub(crate) struct Subscription {
    pub(crate) fill: Arc<Fill>,
    progress: watch::Receiver<Progress>,
}

/// What a fill has for a reader.
pub(crate) enum Next {
    Bytes(Bytes),
    /// The fill does not have these bytes in memory, or never had them.
    Absent,
    /// The fill has ended before these bytes.
    End(Result<(), CacheError>),
}

/// The writing side of a fill. Dropping it before [`Self::finish`] fails the fill.
pub(crate) struct FillWriter {
    fills: Arc<Fills>,
    pub(crate) fill: Arc<Fill>,
    body: Id,
    /// The memory for assembling slices; `None` if the slices are not stored.
    permit: Option<Permit>,
    /// The position after the last byte that has arrived.
    pub(crate) received: u64,
    /// Where the next slice to store begins.
    unstored: u64,
}

impl Fills {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::default(),
            memory: Pool::new(MAX_BUFFERED),
        })
    }

    /// Subscribes to a running fill of `body`, other than `except`, that can supply the start of
    /// `range`. If there is none, registers a new fill, and also returns its writer, which the
    /// caller must run.
    ///
    /// `is_stored` says whether the start of `range` is on the disk.
    pub(crate) fn join(
        self: &Arc<Self>,
        body: Id,
        range: Range<u64>,
        client: Client,
        except: Option<&Arc<Fill>>,
        is_stored: impl Fn() -> bool,
    ) -> (Subscription, Option<FillWriter>) {
        let mut running = self.running.lock();
        if let Some(fills) = running.get(&body) {
            for fill in fills.iter().filter_map(Weak::upgrade) {
                let is_excluded = except.is_some_and(|except| Arc::ptr_eq(except, &fill));
                if is_excluded || !fill.is_running_near(range.start) {
                    continue;
                }
                // The disk is checked last, because a fill stores a slice before it drops it from
                // memory.
                let is_in_memory = fill
                    .first_in_memory()
                    .is_some_and(|first| first <= range.start);
                if is_in_memory || is_stored() {
                    return (fill.subscribe(), None);
                }
            }
        }

        let writer = self.register(&mut running, body, range, client);
        (writer.fill.subscribe(), Some(writer))
    }

    /// Begins a fill for a response that has arrived.
    pub(crate) fn begin(
        self: &Arc<Self>,
        body: Id,
        range: Range<u64>,
        client: Client,
    ) -> FillWriter {
        self.register(&mut self.running.lock(), body, range, client)
    }

    /// Adds a new fill to `running`, and returns its writer. The fill stores its slices only if
    /// `client` can be charged the memory for that.
    ///
    /// A fill is a running download of `range` of a body, to which readers subscribe. A range that
    /// begins within a slice is stored from the next whole slice on.
    fn register(
        self: &Arc<Self>,
        running: &mut HashMap<Id, Vec<Weak<Fill>>>,
        body: Id,
        range: Range<u64>,
        client: Client,
    ) -> FillWriter {
        let start = range.start;
        let max_buffered = (range.end - start).min(SLICE + READ_AHEAD);
        let fill = Arc::new(Fill {
            range,
            demand: AtomicU64::new(start),
            demand_rose: Notify::new(),
            progress: watch::Sender::new(Progress {
                available: start,
                ..Progress::default()
            }),
        });
        running.entry(body).or_default().push(Arc::downgrade(&fill));

        let charge = usize::try_from(max_buffered).unwrap_or(usize::MAX);
        FillWriter {
            fills: Arc::clone(self),
            fill,
            body,
            permit: self.memory.take(client, charge),
            received: start,
            unstored: start.next_multiple_of(SLICE),
        }
    }
}

impl Fill {
    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription {
        Subscription {
            fill: Arc::clone(self),
            progress: self.progress.subscribe(),
        }
    }

    /// Runs `writing`, the work that writes this fill, but for no longer than [`LINGER`] after the
    /// last reader has left.
    pub(crate) async fn while_subscribed(
        &self,
        writing: impl Future<Output = Result<(), CacheError>>,
    ) -> Result<(), CacheError> {
        let abandoned = async {
            loop {
                // The channel is closed while it has no readers. A new one may subscribe during the
                // pause.
                self.progress.closed().await;
                sleep(LINGER).await;
                if self.progress.is_closed() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            end = writing => end,
            () = abandoned => Err(CacheError::Truncated),
        }
    }

    /// Returns the position after the last byte of this fill.
    pub(crate) fn end(&self) -> u64 {
        self.range.end
    }

    /// Returns the position of the first byte that the fill still has in memory, or of the next
    /// byte if it has none. Returns `None` if the fill has failed.
    pub(crate) fn first_in_memory(&self) -> Option<u64> {
        let progress = self.progress.borrow();
        if matches!(progress.end, Some(Err(_))) {
            return None;
        }
        let first_chunk = progress.chunks.keys().next().copied();
        Some(first_chunk.unwrap_or(progress.available))
    }

    /// Returns whether the fill is still running, includes `position`, and has less than two slices
    /// to go until there.
    fn is_running_near(&self, position: u64) -> bool {
        let progress = self.progress.borrow();
        progress.end.is_none()
            && self.range.contains(&position)
            && position < progress.available + 2 * SLICE
    }
}

impl Subscription {
    /// Returns whether the response has begun.
    pub(crate) fn has_started(&self) -> bool {
        self.progress.borrow().has_started
    }

    /// Waits until the response has begun. Returns the fill's error if it fails before that.
    pub(crate) async fn wait_for_start(&mut self) -> Result<(), CacheError> {
        let progress = self
            .progress
            .wait_for(|progress| progress.has_started || progress.end.is_some())
            .await
            .map_err(|_| CacheError::Truncated)?;
        match progress.end {
            Some(Err(error)) if !progress.has_started => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    /// Waits until the bytes at `position` have arrived, or the fill has ended.
    pub(crate) async fn read(&mut self, position: u64) -> Next {
        if !self.fill.range.contains(&position) {
            return Next::Absent;
        }
        // The writer pauses when it is too far ahead of the fastest reader.
        let previous_demand = self.fill.demand.fetch_max(position, Ordering::Relaxed);
        if position > previous_demand {
            self.fill.demand_rose.notify_one();
        }

        let arrival = self
            .progress
            .wait_for(|progress| position < progress.available || progress.end.is_some());
        let Ok(progress) = arrival.await else {
            return Next::End(Err(CacheError::Truncated));
        };
        if let Some(end) = progress.end
            && position >= progress.available
        {
            return Next::End(end);
        }
        match progress.bytes_at(position) {
            Some(bytes) => Next::Bytes(bytes),
            None => Next::Absent,
        }
    }
}

impl Progress {
    /// Returns the bytes from `position` to the end of their chunk, if they are in memory.
    fn bytes_at(&self, position: u64) -> Option<Bytes> {
        let (start, chunk) = self.chunks.range(..=position).next_back()?;
        let offset = usize::try_from(position - start).ok()?;
        (offset < chunk.len()).then(|| chunk.slice(offset..))
    }

    /// Drops the chunks that lie entirely before `position` from memory.
    fn drop_chunks_before(&mut self, position: u64) {
        while let Some((start, chunk)) = self.chunks.first_key_value() {
            if start + chunk.len() as u64 > position {
                break;
            }
            self.chunks.pop_first();
        }
    }
}

impl FillWriter {
    /// Reads the fill's range from `chunks`, a body whose first byte is at `position`. Passes the
    /// bytes to the readers, and stores each slice when it is complete.
    pub(crate) async fn receive(
        &mut self,
        entries: &Arc<Entries>,
        mut chunks: Chunks,
        mut position: u64,
    ) -> Result<(), CacheError> {
        self.fill
            .progress
            .send_modify(|progress| progress.has_started = true);
        let end = self.fill.range.end;
        // Where to stop if nobody reads. It is set when the last reader leaves, and reset when
        // another one comes.
        let mut stop_at = None;
        while self.received < end {
            self.publish();
            if self.has_readers() {
                stop_at = None;
            }
            let is_wanted_by_reader = self.wait_for_demand().await;
            if !is_wanted_by_reader {
                // Without readers, the download goes on a little, but only to store the bytes.
                let limit = *stop_at.get_or_insert(self.limit_without_readers(position));
                if !self.is_storing() || position >= limit {
                    return Err(CacheError::Truncated);
                }
            }

            let chunk = match chunks.next().await {
                Some(chunk) => chunk?,
                // A body of unknown length may end anywhere.
                None if end == u64::MAX => return Ok(()),
                None => return Err(CacheError::Truncated),
            };
            self.buffer(&chunk, position);
            position += chunk.len() as u64;
            while self.received >= self.unstored + SLICE {
                self.store_slice(entries).await;
            }
        }

        // A connection is reused only if its body was polled to the end.
        if position == end {
            chunks.next().now_or_never();
        }
        Ok(())
    }

    /// Keeps those bytes of a chunk at `position` that the fill still needs. An origin that ignores
    /// ranges also sends bytes before and after them.
    fn buffer(&mut self, chunk: &Bytes, position: u64) {
        let offset_of = |target: u64| {
            let offset = usize::try_from(target.saturating_sub(position)).unwrap_or(usize::MAX);
            offset.min(chunk.len())
        };
        let needed = chunk.slice(offset_of(self.received)..offset_of(self.fill.range.end));
        if needed.is_empty() {
            return;
        }

        let start = self.received;
        self.received += needed.len() as u64;
        // Returning false wakes no reader. They get these bytes when they are published.
        self.fill.progress.send_if_modified(|progress| {
            progress.chunks.insert(start, needed);
            false
        });
    }

    /// Stores what has arrived of the next slice, if this fill stores slices, and moves on to the
    /// following one. Call it only when that slice is complete, or is the last one of its body.
    pub(crate) async fn store_slice(&mut self, entries: &Arc<Entries>) {
        let has_unstored_bytes = self.unstored < self.received;
        if self.is_storing() && has_unstored_bytes {
            entries
                .save_slice(self.body, self.unstored, self.next_slice())
                .await;
        }
        self.unstored += SLICE;
    }

    /// Copies what has arrived of the next slice to store into one buffer.
    pub(crate) fn next_slice(&self) -> Vec<u8> {
        let progress = self.fill.progress.borrow();
        let length = self.received.saturating_sub(self.unstored).min(SLICE);
        let length = usize::try_from(length).unwrap_or_default();

        let mut slice = Vec::with_capacity(length);
        while slice.len() < length {
            let Some(mut chunk) = progress.bytes_at(self.unstored + slice.len() as u64) else {
                break;
            };
            chunk.truncate(length - slice.len());
            slice.extend_from_slice(&chunk);
        }
        slice
    }

    /// Returns whether the fill stores its slices, so that every byte is in memory or on the disk.
    pub(crate) fn is_storing(&self) -> bool {
        self.permit.is_some()
    }

    /// Publishes the remaining bytes to the readers, together with the result of the fill.
    pub(crate) fn finish(self, end: Result<(), CacheError>) {
        self.fill.progress.send_modify(|progress| {
            progress.available = self.received;
            progress.end = Some(end);
        });
    }

    /// Makes the bytes that have arrived available to the readers. Frees the chunks that the
    /// fastest reader has passed, unless they still have to be stored.
    fn publish(&self) {
        let fastest_reader = self.fill.demand.load(Ordering::Relaxed);
        let mut first_needed = fastest_reader;
        if self.is_storing() {
            first_needed = first_needed.min(self.unstored);
        }
        self.fill.progress.send_modify(|progress| {
            progress.available = self.received;
            progress.drop_chunks_before(first_needed);
        });
    }

    /// Waits until the fastest reader needs more bytes. Returns false if there are no readers.
    async fn wait_for_demand(&self) -> bool {
        // A fill that stores its slices has reserved memory to run ahead of its readers. Any other
        // continues only when a reader waits for the very next byte.
        let read_ahead = if self.is_storing() { READ_AHEAD } else { 1 };
        while self.has_readers() {
            if self.received < self.fill.demand.load(Ordering::Relaxed) + read_ahead {
                return true;
            }
            tokio::select! {
                () = self.fill.demand_rose.notified() => {}
                // The last reader has left.
                () = self.fill.progress.closed() => {}
            }
        }
        false
    }

    /// Returns where the download stops if its last reader leaves at `position`: at the end of the
    /// fill if that is near, and otherwise at the end of the current slice.
    fn limit_without_readers(&self, position: u64) -> u64 {
        let end = self.fill.range.end;
        if end.saturating_sub(position) <= SHORT_REST {
            end
        } else {
            slice_start(position) + SLICE
        }
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.fill.progress.receiver_count() > 0
    }
}

impl Drop for FillWriter {
    fn drop(&mut self) {
        // A fill that was not finished has failed.
        self.fill.progress.send_modify(|progress| {
            if progress.end.is_none() {
                progress.end = Some(Err(CacheError::Truncated));
            }
        });

        let mut running = self.fills.running.lock();
        if let Some(fills) = running.get_mut(&self.body) {
            fills.retain(|fill| fill.as_ptr() != Arc::as_ptr(&self.fill));
            if fills.is_empty() {
                running.remove(&self.body);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fill_that_has_passed_a_slice_is_joined_only_while_the_slice_is_stored() {
        let fills = Fills::new();
        let mut ahead = fills.begin(Id(1), 0..9 * SLICE, Client::Everybody);
        ahead.received = 3 * SLICE;
        ahead.publish();
        let is_joined = |slice: u64, is_stored| {
            fills
                .join(
                    Id(1),
                    slice * SLICE..9 * SLICE,
                    Client::Everybody,
                    None,
                    || is_stored,
                )
                .1
                .is_none()
        };
        assert_eq!(
            [is_joined(2, false), is_joined(2, true), is_joined(3, false)],
            [false, true, true]
        );
    }
}
