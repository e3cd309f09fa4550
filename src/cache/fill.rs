//! A body, or a run of its slices, on its way into the cache. Readers follow it while it arrives.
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
use crate::rules::conditions::SLICE;
use crate::status::CacheError;
use crate::upstream::Chunks;

/// How many bytes a fill that is stored reads ahead of its fastest reader.
const READ_AHEAD: u64 = 256 << 10;
/// A fill without readers goes on to its end if that is at most this many bytes away.
const SHORT_REST: u64 = 4 << 20;
/// How long a fill goes on without readers.
const LINGER: Duration = Duration::from_secs(3);
/// The memory in which fills collect their slices, in bytes. Beyond a client's share of it, bodies
/// are only passed on.
const STORING: usize = 96 << 20;

/// The fills of a node, by the ids of their bodies.
pub(crate) struct Fills {
    running: Mutex<HashMap<Id, Vec<Weak<Fill>>>>,
    storing: Pool,
}

pub(crate) struct Fill {
    /// The bytes that it brings. The end is `u64::MAX` if it is unknown.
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
    is_open: bool,
    /// The bytes in memory, by their positions.
    chunks: BTreeMap<u64, Bytes>,
    /// Readers may have the bytes before this position.
    available: u64,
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
    /// It has ended before them.
    End(Result<(), CacheError>),
}

/// The duty to feed a fill. Dropping it before [`Self::finish`] fails the fill.
pub(crate) struct FillWriter {
    fills: Arc<Fills>,
    pub(crate) fill: Arc<Fill>,
    body: Id,
    /// `None` if the slices are not stored.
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
            storing: Pool::new(STORING),
        })
    }

    /// Follows a fill that is about to bring the first bytes of `range`, other than `except`. If
    /// there is none, begins one, which the caller has to feed. A fill that has passed these bytes
    /// counts only if `is_stored` finds them.
    pub(crate) fn join(
        self: &Arc<Self>,
        body: Id,
        range: Range<u64>,
        client: Client,
        except: Option<&Arc<Fill>>,
        is_stored: impl Fn() -> bool,
    ) -> (Subscription, Option<FillWriter>) {
        let is_near = |fill: &Arc<Fill>| {
            let progress = fill.progress.borrow();
            fill.range.contains(&range.start)
                && range.start < progress.available + 2 * SLICE
                && progress.end.is_none()
        };
        // The disk is asked last, because a fill stores a slice before it drops it from memory.
        let has_bytes = |fill: &Arc<Fill>| {
            fill.first_in_memory()
                .is_some_and(|first| first <= range.start)
                || is_stored()
        };
        let mut running = self.running.lock();
        let others = running
            .get(&body)
            .into_iter()
            .flatten()
            .filter_map(Weak::upgrade);
        match others
            .filter(|fill| except.is_none_or(|except| !Arc::ptr_eq(except, fill)))
            .filter(is_near)
            .find(has_bytes)
        {
            Some(fill) => (fill.subscribe(), None),
            None => {
                let writer = self.register(&mut running, body, range, client);
                (writer.fill.subscribe(), Some(writer))
            }
        }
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

    fn register(
        self: &Arc<Self>,
        running: &mut HashMap<Id, Vec<Weak<Fill>>>,
        body: Id,
        range: Range<u64>,
        client: Client,
    ) -> FillWriter {
        let most = usize::try_from((range.end - range.start).min(SLICE + READ_AHEAD))
            .unwrap_or(usize::MAX);
        let start = range.start;
        let progress = Progress {
            available: range.start,
            ..Progress::default()
        };
        let fill = Arc::new(Fill {
            range,
            demand: start.into(),
            demand_rose: Notify::new(),
            progress: watch::Sender::new(progress),
        });
        running.entry(body).or_default().push(Arc::downgrade(&fill));
        let permit = self.storing.take(client, most);
        FillWriter {
            fills: Arc::clone(self),
            fill,
            body,
            permit,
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

    /// Runs the work that feeds this fill, but for no longer than [`LINGER`] after its last reader
    /// has left.
    pub(crate) async fn while_subscribed(
        &self,
        feeding: impl Future<Output = Result<(), CacheError>>,
    ) -> Result<(), CacheError> {
        let abandoned = async {
            loop {
                self.progress.closed().await;
                sleep(LINGER).await;
                if self.progress.is_closed() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            end = feeding => end,
            () = abandoned => Err(CacheError::Truncated),
        }
    }

    /// The position after the last byte that it brings.
    pub(crate) fn end(&self) -> u64 {
        self.range.end
    }

    /// The position of its first byte in memory; `None` if it has failed.
    pub(crate) fn first_in_memory(&self) -> Option<u64> {
        let progress = self.progress.borrow();
        (!matches!(progress.end, Some(Err(_)))).then(|| {
            progress
                .chunks
                .keys()
                .next()
                .map_or(progress.available, |first| *first)
        })
    }
}

impl Subscription {
    /// Whether the response has begun.
    pub(crate) fn is_open(&self) -> bool {
        self.progress.borrow().is_open
    }

    /// Waits until the response has begun.
    pub(crate) async fn opened(&mut self) -> Result<(), CacheError> {
        let progress = self
            .progress
            .wait_for(|progress| progress.is_open || progress.end.is_some())
            .await;
        progress.map_or(Err(CacheError::Truncated), |progress| {
            progress.end.filter(|_| !progress.is_open).unwrap_or(Ok(()))
        })
    }

    /// Waits for the bytes at a position.
    pub(crate) async fn read(&mut self, position: u64) -> Next {
        if !self.fill.range.contains(&position) {
            return Next::Absent;
        }
        if self.fill.demand.fetch_max(position, Ordering::Relaxed) < position {
            self.fill.demand_rose.notify_one();
        }
        let Ok(progress) = self
            .progress
            .wait_for(|progress| position < progress.available || progress.end.is_some())
            .await
        else {
            return Next::End(Err(CacheError::Truncated));
        };
        match progress.end.filter(|_| position >= progress.available) {
            Some(end) => Next::End(end),
            None => progress
                .bytes_at(position)
                .map_or(Next::Absent, Next::Bytes),
        }
    }
}

impl Progress {
    fn bytes_at(&self, position: u64) -> Option<Bytes> {
        let (start, chunk) = self.chunks.range(..=position).next_back()?;
        usize::try_from(position - start)
            .ok()
            .filter(|offset| *offset < chunk.len())
            .map(|offset| chunk.slice(offset..))
    }
}

impl FillWriter {
    /// Receives the bytes of the fill from a body that begins at `position`, and stores the
    /// complete slices.
    pub(crate) async fn receive(
        &mut self,
        entries: &Arc<Entries>,
        mut chunks: Chunks,
        mut position: u64,
    ) -> Result<(), CacheError> {
        self.fill
            .progress
            .send_modify(|progress| progress.is_open = true);
        let end = self.fill.range.end;
        let mut limit = None;
        while self.received < end {
            self.publish();
            self.wait_for_readers(position, &mut limit).await?;
            let Some(chunk) = chunks.next().await.transpose()? else {
                return if end == u64::MAX {
                    Ok(())
                } else {
                    Err(CacheError::Truncated)
                };
            };
            // An origin that ignores ranges sends bytes before and after the wanted ones.
            let offset = |wanted: u64| {
                usize::try_from(wanted.saturating_sub(position))
                    .map_or(chunk.len(), |offset| offset.min(chunk.len()))
            };
            let wanted = chunk.slice(offset(self.received)..offset(end));
            position += chunk.len() as u64;
            let start = self.received;
            self.received += wanted.len() as u64;
            self.fill.progress.send_if_modified(|progress| {
                progress
                    .chunks
                    .extend(Some((start, wanted)).filter(|(_, wanted)| !wanted.is_empty()));
                false
            });
            while self.received >= self.unstored + SLICE {
                self.store_slice(entries).await;
            }
        }
        // Only a connection whose body was read to its end is used again.
        if position == end {
            chunks.next().now_or_never();
        }
        Ok(())
    }

    /// Stores what has arrived of the next slice. Call it only for a complete one, or for the last
    /// one of a body.
    pub(crate) async fn store_slice(&mut self, entries: &Arc<Entries>) {
        if self.permit.is_some() && self.unstored < self.received {
            entries
                .save_slice(self.body, self.unstored, self.next_slice())
                .await;
        }
        self.unstored += SLICE;
    }

    /// What has arrived of the next slice.
    pub(crate) fn next_slice(&self) -> Vec<u8> {
        let progress = self.fill.progress.borrow();
        let end = self.received.min(self.unstored + SLICE);
        let length = usize::try_from(end.saturating_sub(self.unstored)).unwrap_or_default();
        let mut slice = Vec::with_capacity(length);
        while let Some(chunk) = progress
            .bytes_at(self.unstored + slice.len() as u64)
            .filter(|_| slice.len() < length)
        {
            slice.extend_from_slice(&chunk[..chunk.len().min(length - slice.len())]);
        }
        slice
    }

    /// Whether it has kept every byte, in memory or on the disk.
    pub(crate) fn is_storing(&self) -> bool {
        self.permit.is_some()
    }

    /// Lets the readers have the rest, and tells them how the fill has ended.
    pub(crate) fn finish(self, end: Result<(), CacheError>) {
        self.fill.progress.send_modify(|progress| {
            (progress.available, progress.end) = (self.received, Some(end))
        });
    }

    /// Lets the readers have what has arrived, and drops what nobody needs from memory any more.
    fn publish(&self) {
        let needed = self
            .fill
            .demand
            .load(Ordering::Relaxed)
            .min(if self.is_storing() {
                self.unstored
            } else {
                u64::MAX
            });
        self.fill.progress.send_modify(|progress| {
            progress.available = self.received;
            while let Some(first) = progress
                .chunks
                .first_entry()
                .filter(|first| first.key() + first.get().len() as u64 <= needed)
            {
                first.remove();
            }
        });
    }

    /// Waits until a reader needs more. Without readers, fails when the body has reached `limit`,
    /// which it sets.
    async fn wait_for_readers(
        &self,
        position: u64,
        limit: &mut Option<u64>,
    ) -> Result<(), CacheError> {
        while self.has_readers() {
            *limit = None;
            if self.received
                < self.fill.demand.load(Ordering::Relaxed)
                    + if self.is_storing() { READ_AHEAD } else { 1 }
            {
                return Ok(());
            }
            tokio::select! {
                () = self.fill.demand_rose.notified() => {}
                () = self.fill.progress.closed() => {}
            }
        }
        let end = self.fill.range.end;
        let limit = *limit.get_or_insert(if end.saturating_sub(position) <= SHORT_REST {
            end
        } else {
            (position / SLICE + 1) * SLICE
        });
        if self.is_storing() && position < limit {
            Ok(())
        } else {
            Err(CacheError::Truncated)
        }
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.fill.progress.receiver_count() > 0
    }
}

impl Drop for FillWriter {
    fn drop(&mut self) {
        self.fill.progress.send_modify(|progress| {
            progress.end = progress.end.or(Some(Err(CacheError::Truncated)))
        });
        let mut running = self.fills.running.lock();
        running
            .entry(self.body)
            .and_modify(|all| all.retain(|fill| fill.as_ptr() != Arc::as_ptr(&self.fill)));
        if running.get(&self.body).is_some_and(Vec::is_empty) {
            running.remove(&self.body);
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
