//! Reads a payload at other nodes from start to end, with several chunks in flight, so that the distance to those nodes
//! does not limit the rate (read-ahead).
//!
//! 1. A reader always has one chunk in flight. Further ones share [`BUDGET`] with all other readers.
//! 2. The number of chunks in flight grows while they arrive quickly, and is halved when one is slow (AIMD, as in TCP).
//!    So on a narrow link no chunk runs into its timeout behind the others.
//! 3. Chunks are fetched by tasks of their own. A client that stalls therefore holds no connection to another node.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::RemotePayload;

/// Bytes that are requested at once.
const CHUNK: u64 = 1 << 20;
/// Most chunks of one reader in flight. It is twice what Linux lets one TCP connection have by default.
const MAX_WINDOW: usize = 8;
/// A chunk that takes longer is slow: a tenth of its timeout.
const SLOW: Duration = Duration::from_secs(1);

/// The chunks that all readers may have in flight besides their first. They use half of what one holder sends at once.
static BUDGET: Semaphore = Semaphore::const_new(16);

/// A reader of a payload at other nodes. Use it on a thread with a local task set.
pub struct RemoteReader {
    payload: RemotePayload,
    /// The offset and the bytes of the chunk that was read at the opening, until it is returned.
    first: Option<(u64, Bytes)>,
    /// The chunks after the last one that was returned, in order.
    ahead: VecDeque<Chunk>,
    /// How many chunks may be in flight.
    window: usize,
}

struct Chunk {
    end: u64,
    /// Gives the bytes, and how long they took.
    task: AbortOnDropHandle<io::Result<(Bytes, Duration)>>,
    _permit: Option<SemaphorePermit<'static>>,
}

/// A clone has no chunks in flight, so it can read another range.
impl Clone for RemoteReader {
    fn clone(&self) -> Self {
        Self { payload: self.payload.clone(), first: self.first.clone(), ahead: VecDeque::new(), window: self.window }
    }
}

impl RemoteReader {
    /// Reads the first chunk of a range. Fails if no holder sends it.
    pub async fn open(payload: RemotePayload, range: &Range<u64>) -> io::Result<Self> {
        let began = Instant::now();
        let first = payload.read(range.start..range.end.min(range.start + CHUNK)).await?;
        let window = if began.elapsed() < SLOW { MAX_WINDOW / 2 } else { 1 };
        Ok(Self { payload, first: Some((range.start, first)), ahead: VecDeque::new(), window })
    }

    /// The same, but it begins at once, before its result is awaited.
    pub fn open_ahead(payload: RemotePayload, range: Range<u64>) -> impl Future<Output = io::Result<Self>> {
        let task = spawn(async move { Self::open(payload, &range).await });
        async { task.await? }
    }

    /// The first bytes of `rest`, which is not empty. The next call must be for the bytes of `rest` after those.
    pub async fn next(&mut self, rest: Range<u64>) -> io::Result<Bytes> {
        let fits = |(offset, bytes): &(u64, Bytes)| *offset == rest.start && (1..=rest.end - rest.start).contains(&(bytes.len() as u64));
        if let Some((_, first)) = self.first.take().filter(fits) {
            return Ok(first);
        }
        self.request_more(&rest);
        let chunk = self.ahead.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
        let (bytes, took) = chunk.task.await??;
        self.window = if took < SLOW { MAX_WINDOW.min(self.window + 1) } else { self.window.div_ceil(2) };
        Ok(bytes)
    }

    fn request_more(&mut self, rest: &Range<u64>) {
        let mut start = self.ahead.back().map_or(rest.start, |last| last.end);
        while start < rest.end && self.ahead.len() < self.window {
            let Ok(_permit) = (!self.ahead.is_empty()).then(|| BUDGET.try_acquire()).transpose() else { return };
            let (payload, end) = (self.payload.clone(), rest.end.min(start + CHUNK));
            let task = spawn(async move {
                let began = Instant::now();
                payload.read(start..end).await.map(|bytes| (bytes, began.elapsed()))
            });
            self.ahead.push_back(Chunk { end, task, _permit });
            start = end;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the task ends when its handle is dropped")]
fn spawn<T: 'static>(work: impl Future<Output = T> + 'static) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::task::spawn_local(work))
}
