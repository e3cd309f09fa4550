//! Reads a block at other nodes from start to end, with several chunks in flight, so that the
//! distance to those nodes does not limit the rate (read-ahead).
//!
//! 1. A reader always has one chunk in flight. Further ones share [`BUDGET`] with all other
//!    readers.
//! 2. The bytes in flight grow while chunks arrive quickly, and are halved when one is slow (AIMD,
//!    as in TCP). So on a narrow link no chunk runs into its timeout.
//! 3. Chunks are fetched by tasks of their own, and are dropped if the client does not take them in
//!    time. A client that stalls therefore holds neither a connection to another node nor a share
//!    of the budget.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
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
const MAX_UNCLAIMED: Duration = Duration::from_secs(2);

/// The chunks that all readers may have in flight besides their first. They use half of what one
/// holder sends at once.
static BUDGET: Semaphore = Semaphore::const_new(16);

/// A reader of a block at other nodes. Use it on a thread with a local task set.
pub struct RemoteReader {
    block: RemoteBlock,
    /// The offset and the bytes of the chunk that was read at the opening, until it is returned.
    first: Option<(u64, Bytes)>,
    /// The chunks after the last one that was returned, in order.
    ahead: VecDeque<Chunk>,
    /// How many bytes may be in flight.
    window: u64,
    /// The limit of the window. It shrinks whenever the client is too slow for what was read ahead.
    max_window: u64,
}

struct Chunk {
    end: u64,
    /// Dropping this tells the task that the client is ready for the bytes.
    claim: oneshot::Sender<()>,
    /// Gives the bytes, and how long they took; `None` if they were not claimed in time.
    task: AbortOnDropHandle<Option<(io::Result<Bytes>, Duration)>>,
}

/// A clone has no chunks in flight, so it can read another range.
impl Clone for RemoteReader {
    fn clone(&self) -> Self {
        Self {
            block: self.block.clone(),
            first: self.first.clone(),
            ahead: VecDeque::new(),
            ..*self
        }
    }
}

impl RemoteReader {
    /// Reads the first chunk of a range. Fails if no holder sends it.
    pub async fn open(block: RemoteBlock, range: &Range<u64>) -> io::Result<Self> {
        let end = if range.end - range.start <= CHUNK {
            range.end
        } else {
            range.start + FIRST_CHUNK
        };
        let began = Instant::now();
        let first = block.read(range.start..end).await?;
        let window = if began.elapsed() < SLOW {
            2 * CHUNK
        } else {
            MIN_WINDOW
        };
        Ok(Self {
            block,
            first: Some((range.start, first)),
            ahead: VecDeque::new(),
            window,
            max_window: MAX_WINDOW,
        })
    }

    /// The same, but it begins at once, before its result is awaited.
    pub fn open_ahead(
        block: RemoteBlock,
        range: Range<u64>,
    ) -> impl Future<Output = io::Result<Self>> {
        let task = spawn(async move { Self::open(block, &range).await });
        async { task.await? }
    }

    /// The first bytes of `rest`, which is not empty. The next call must be for the bytes of `rest`
    /// after those.
    pub async fn next(&mut self, rest: Range<u64>) -> io::Result<Bytes> {
        let fits = |(offset, bytes): &(u64, Bytes)| {
            *offset == rest.start && (1..=rest.end - rest.start).contains(&(bytes.len() as u64))
        };
        if let Some((_, first)) = self.first.take().filter(fits) {
            return Ok(first);
        }
        loop {
            self.request_more(&rest);
            let Chunk { claim, task, .. } =
                self.ahead.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
            drop(claim);
            if let Some((bytes, took)) = task.await? {
                let window = if took < SLOW {
                    self.window + self.window.min(CHUNK)
                } else {
                    self.window / 2
                };
                self.window = window.clamp(MIN_WINDOW, self.max_window);
                return bytes;
            }
            self.ahead.clear();
            self.max_window = CHUNK.max(self.max_window / 4);
            self.window = self.window.min(self.max_window);
        }
    }

    fn request_more(&mut self, rest: &Range<u64>) {
        let mut start = self.ahead.back().map_or(rest.start, |last| last.end);
        loop {
            let end = rest.end.min(start + self.window.min(CHUNK));
            if start == end || end - rest.start > self.window {
                return;
            }
            let Ok(permit) = (!self.ahead.is_empty())
                .then(|| BUDGET.try_acquire())
                .transpose()
            else {
                return;
            };
            let block = self.block.clone();
            let (claim, claimed) = oneshot::channel();
            let task = spawn(async move {
                let _permit = permit;
                let began = Instant::now();
                let fetched = (block.read(start..end).await, began.elapsed());
                timeout(MAX_UNCLAIMED, claimed)
                    .await
                    .is_ok()
                    .then_some(fetched)
            });
            self.ahead.push_back(Chunk { end, claim, task });
            start = end;
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the task ends when its handle is dropped"
)]
pub(super) fn spawn<T: 'static>(work: impl Future<Output = T> + 'static) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::task::spawn_local(work))
}
