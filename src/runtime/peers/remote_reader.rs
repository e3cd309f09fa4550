//! Reads a block at other nodes from start to end, with several chunks in flight, so that the
//! distance to those nodes does not limit the rate (read-ahead).
//!
//! 1. A reader always has one chunk in flight. Further ones share a [`ReadAheadBudget`] with all
//!    other readers.
//! 2. The bytes in flight grow while chunks arrive quickly, and are halved when one is slow (AIMD,
//!    as in TCP). So on a narrow link no chunk runs into its timeout.
//! 3. Chunks are fetched by tasks of their own, and are dropped if the client does not take them in
//!    time. A client that stalls therefore holds neither a connection to another node nor a share
//!    of the budget.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gossip_cdn_store::Stripe;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::RemoteBlock;

/// Most bytes that are requested at once.
const CHUNK: u64 = 1 << 20;
/// The first chunk of a range that needs several. The head of the client's answer waits for it.
const FIRST_CHUNK: u64 = 128 << 10;
/// Fewest bytes of one reader in flight.
const MIN_WINDOW: u64 = 64 << 10;
/// Most bytes of one reader in flight. It is twice what Linux lets one TCP connection have by
/// default.
const MAX_WINDOW: u64 = 8 * CHUNK;
/// A chunk that takes longer is slow: a tenth of its timeout.
const SLOW: Duration = Duration::from_secs(1);
/// How long a chunk that has arrived waits for its client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The chunks that all readers of a node may have in flight besides their first. Clones share it.
#[derive(Clone)]
pub struct ReadAheadBudget(Arc<Semaphore>);

impl Default for ReadAheadBudget {
    fn default() -> Self {
        // This is half of what one holder sends at once.
        Self(Arc::new(Semaphore::new(16)))
    }
}

/// A reader of a block at other nodes. Use it on a thread with a local task set.
pub struct RemoteReader {
    block: RemoteBlock,
    /// The parts of one chunk that have arrived, and are not returned yet.
    parts: VecDeque<Bytes>,
    /// Where the first of those parts begins in the block.
    offset: u64,
    /// The chunks after that one, in order.
    ahead: VecDeque<Chunk>,
    /// How many bytes may be in flight.
    window: u64,
    /// The limit of the window. It shrinks whenever the client is too slow for what was read ahead.
    max_window: u64,
}

/// A chunk that has been requested.
struct Chunk {
    end: u64,
    /// Dropping this tells the task that the client is ready for the bytes.
    ready_signal: oneshot::Sender<()>,
    /// Fetches the chunk. Returns `None` if the client was not ready for it in time.
    task: AbortOnDropHandle<Option<Fetched>>,
}

/// The result of the request for a chunk.
struct Fetched {
    parts: io::Result<Vec<Bytes>>,
    /// How long the request took.
    duration: Duration,
}

/// A clone has no chunks in flight, so it can read another range.
impl Clone for RemoteReader {
    fn clone(&self) -> Self {
        Self {
            block: self.block.clone(),
            parts: self.parts.clone(),
            ahead: VecDeque::new(),
            ..*self
        }
    }
}

impl RemoteReader {
    /// Opens a reader, and reads the first chunk of `range`. Fails if no holder sends it.
    pub async fn open(block: RemoteBlock, range: &Range<u64>) -> io::Result<Self> {
        // A longer range begins with a small chunk, because the client's response waits for it.
        let fits_in_one_chunk = range.end - range.start <= CHUNK;
        let end = if fits_in_one_chunk {
            range.end
        } else {
            end_of_chunk(range.start, FIRST_CHUNK)
        };
        let began = Instant::now();
        let parts = block.read_parts(range.start..end).await?;

        // The window is how many bytes are requested ahead of the client.
        let window = if began.elapsed() < SLOW {
            2 * CHUNK
        } else {
            MIN_WINDOW
        };
        Ok(Self {
            block,
            parts: parts.into(),
            offset: range.start,
            ahead: VecDeque::new(),
            window,
            max_window: MAX_WINDOW,
        })
    }

    /// Opens a reader in a background task, which starts before the returned future is awaited.
    pub fn open_ahead(
        block: RemoteBlock,
        range: Range<u64>,
    ) -> impl Future<Output = io::Result<Self>> {
        let task = spawn(async move { Self::open(block, &range).await });
        async { task.await? }
    }

    /// Returns the next bytes of `rest`, the range that is still to be read, which must not be
    /// empty. In the next call, `rest` must begin where these bytes end.
    pub async fn next(&mut self, rest: Range<u64>) -> io::Result<Bytes> {
        loop {
            if let Some(bytes) = self.take_part(&rest) {
                return Ok(bytes);
            }
            self.request_more(&rest);
            let chunk = self.ahead.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
            // Closing this channel tells the chunk's task to hand over its bytes.
            drop(chunk.ready_signal);
            if let Some(fetched) = chunk.task.await? {
                self.adjust_window(fetched.duration);
                self.parts = fetched.parts?.into();
                self.offset = rest.start;
                continue;
            }

            // The chunk was dropped because the client is slow. Start again with less read-ahead.
            self.ahead.clear();
            self.max_window = CHUNK.max(self.max_window / 4);
            self.window = self.window.min(self.max_window);
        }
    }

    /// Takes the next part that has arrived, if it is the beginning of `rest`, the range that
    /// remains to be read. A part that does not fit means that the reader was opened for another
    /// range, so all parts are then dropped.
    fn take_part(&mut self, rest: &Range<u64>) -> Option<Bytes> {
        let bytes = self.parts.pop_front()?;
        let end = self.offset + bytes.len() as u64;
        if bytes.is_empty() || self.offset != rest.start || end > rest.end {
            self.parts.clear();
            return None;
        }
        self.offset = end;
        Some(bytes)
    }

    /// Grows the window after a chunk that took a short `duration`, and halves it after a slow one.
    fn adjust_window(&mut self, duration: Duration) {
        let window = if duration < SLOW {
            // A small window doubles, and a large one grows by one chunk.
            self.window + self.window.min(CHUNK)
        } else {
            self.window / 2
        };
        self.window = window.clamp(MIN_WINDOW, self.max_window);
    }

    /// Requests further chunks of `rest`, until the window is full or the budget is used up.
    fn request_more(&mut self, rest: &Range<u64>) {
        let chunk_size = self.window.min(CHUNK);
        let mut start = self.ahead.back().map_or(rest.start, |last| last.end);
        loop {
            let end = rest.end.min(end_of_chunk(start, chunk_size));
            let is_all_requested = start == end;
            if is_all_requested || end - rest.start > self.window {
                return;
            }

            // The first chunk in flight needs no permit, so every reader makes progress.
            let permit = if self.ahead.is_empty() {
                None
            } else if let Ok(permit) = Arc::clone(&self.block.read_ahead.0).try_acquire_owned() {
                Some(permit)
            } else {
                return;
            };
            self.ahead
                .push_back(Chunk::request(self.block.clone(), start..end, permit));
            start = end;
        }
    }
}

impl Chunk {
    /// Starts a task that fetches `range`, and then keeps the bytes for at most [`CLIENT_TIMEOUT`].
    /// The task holds `permit` until it ends.
    fn request(
        block: RemoteBlock,
        range: Range<u64>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let end = range.end;
        let (ready_signal, client_is_ready) = oneshot::channel();
        let task = spawn(async move {
            let _permit = permit;
            let began = Instant::now();
            let parts = block.read_parts(range).await;
            let duration = began.elapsed();

            // The reader closes the channel when its client is ready for this chunk. If that takes
            // too long, the bytes are dropped to free their memory.
            let is_in_time = timeout(CLIENT_TIMEOUT, client_is_ready).await.is_ok();
            is_in_time.then_some(Fetched { parts, duration })
        });
        Self {
            end,
            ready_signal,
            task,
        }
    }
}

/// Returns the end of the chunk that begins at `start` and has at most `size` bytes. The end is
/// rounded down to the boundary of a stripe, unless the chunk would then be empty. A stripe that
/// two chunks share would be fetched twice.
fn end_of_chunk(start: u64, size: u64) -> u64 {
    let end = start + size;
    // The number of the stripe in which the byte at `end` lies.
    let stripe_at_end = Stripe::covering(&(end..end)).start;
    let boundary = Stripe::start_of(stripe_at_end);
    if boundary > start { boundary } else { end }
}

/// Runs `work` as a task on this thread, until it ends or the returned handle is dropped.
#[expect(
    clippy::disallowed_methods,
    reason = "the task ends when its handle is dropped"
)]
pub(super) fn spawn<T: 'static>(work: impl Future<Output = T> + 'static) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::task::spawn_local(work))
}
