//! Computes digests of a stream on the blocking pool, while the stream goes on.
//!
//! 1. The first 128 KiB are consumed in place, so a small body never changes threads.
//! 2. Later chunks wait in a queue, without a copy. A job takes all of them at once, and goes on
//!    until it finds the queue empty. So a fast stream rarely wakes a thread.
//! 3. The stream waits while a whole batch is queued. Batches get smaller when many stages are
//!    open.
//! 4. A stream that stalls keeps less than 256 KiB, because more would have started a job.

use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::threads::spawn_blocking;

/// How many leading bytes of a stream are consumed in place.
const IN_PLACE: usize = 128 << 10;
/// So many queued bytes start a job.
const START: usize = 256 << 10;
const MIN_BATCH: usize = 64 << 10;
const MAX_BATCH: usize = 1 << 20;
/// The bytes that the stages of a node hold together, unless their batches are [`MIN_BATCH`]. Each
/// has one batch in its queue, and one in its job.
const BUDGET: usize = 32 << 20;
/// A shorter chunk is copied, because it may keep a much larger buffer alive.
const MIN_SHARED: usize = 16 << 10;

/// Consecutive bytes, in the chunks in which they have arrived.
#[derive(Default)]
pub struct Chunks {
    shared: Vec<Bytes>,
    /// Copies of the short chunks that follow those.
    copied: Vec<u8>,
    size: usize,
}

impl Chunks {
    /// Appends a chunk. Only a short one is copied.
    pub fn push(&mut self, chunk: Bytes) {
        self.size += chunk.len();
        if chunk.len() < MIN_SHARED {
            self.copied.extend_from_slice(&chunk);
        } else {
            self.end_copies();
            self.shared.push(chunk);
        }
    }

    /// Turns the short chunks that were copied so far into one shared chunk.
    fn end_copies(&mut self) {
        if !self.copied.is_empty() {
            self.shared.push(take(&mut self.copied).into());
        }
    }

    /// Returns the number of bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Removes all chunks, and returns them in their order.
    pub fn take(&mut self) -> Vec<Bytes> {
        self.end_copies();
        self.size = 0;
        take(&mut self.shared)
    }
}

/// The stages of one node, which share a budget of memory. Clones belong to the same node.
#[derive(Clone, Default)]
pub struct Stages {
    /// The number of stages that have queued bytes, and are not dropped yet.
    count: Arc<AtomicUsize>,
}

impl Stages {
    /// Begins a stage that calls `consume` with `state` and all bytes of a stream, in their order.
    pub fn begin<S: Send + 'static>(&self, state: S, consume: fn(&mut S, &[u8])) -> Stage<S> {
        let shared = Shared {
            state: Some(state),
            queue: Chunks::default(),
            waiting: None,
        };
        Stage {
            stages: self.clone(),
            is_counted: false,
            consume,
            size: 0,
            shared: Arc::new(Mutex::new(shared)),
            job: None,
        }
    }

    /// Returns how many bytes each stage may queue now.
    fn batch_size(&self) -> usize {
        let count = self.count.load(Ordering::Relaxed).max(1);
        // Each stage holds two batches: one in its queue, and one in its job.
        (BUDGET / 2 / count).clamp(MIN_BATCH, MAX_BATCH)
    }
}

/// Passes the bytes of one stream to a function such as a hasher, mostly on the blocking pool.
/// After an error, it can only be dropped.
pub struct Stage<S> {
    stages: Stages,
    /// Whether `stages` counts it. That begins when it first queues a chunk.
    is_counted: bool,
    consume: fn(&mut S, &[u8]),
    /// The bytes so far.
    size: usize,
    shared: Arc<Mutex<Shared<S>>>,
    /// The latest job, which may have ended.
    job: Option<JoinHandle<()>>,
}

/// What a stage shares with its job.
struct Shared<S> {
    /// `None` while a job has it.
    state: Option<S>,
    queue: Chunks,
    /// Wakes the stream, if it waits for room in the queue.
    waiting: Option<Waker>,
}

impl<S: Send + 'static> Stage<S> {
    /// Waits until there is room for another chunk. Fails if a job has panicked or was cancelled.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        {
            let mut shared = self.shared.lock();
            if shared.queue.size() < self.stages.batch_size() {
                return Poll::Ready(Ok(()));
            }
            shared.waiting = Some(context.waker().clone());
        }
        // The queue is full, so make sure that a job runs. The job wakes this task when it takes
        // the queue. Polling the job reports its failure, or its end, which leaves the queue empty.
        self.flush();
        self.poll_job(context)
    }

    /// Consumes the next chunk at once while the stream is short, and otherwise queues it for a
    /// job. Call [`Self::poll_ready`] first.
    pub fn push(&mut self, chunk: &Bytes) {
        self.size = self.size.saturating_add(chunk.len());
        let mut shared = self.shared.lock();
        if self.size <= IN_PLACE
            && let Some(state) = &mut shared.state
        {
            (self.consume)(state, chunk);
            return;
        }

        // From its first queued chunk on, this stage shares the memory budget with the others.
        if !self.is_counted {
            self.is_counted = true;
            self.stages.count.fetch_add(1, Ordering::Relaxed);
        }
        shared.queue.push(chunk.clone());
        let is_worth_a_job = shared.queue.size() >= START;
        drop(shared);
        if is_worth_a_job {
            self.flush();
        }
    }

    /// Makes sure that a job will consume the queued chunks, however few they are.
    pub fn flush(&mut self) {
        let mut shared = self.shared.lock();
        if shared.queue.size() == 0 {
            return;
        }
        // If a job has the state, it is still running and will find the chunks.
        let Some(state) = shared.state.take() else {
            return;
        };
        drop(shared);

        let shared = Arc::clone(&self.shared);
        let consume = self.consume;
        self.job = Some(spawn_blocking(move || drain(&shared, state, consume)));
    }

    /// Waits until all chunks are consumed, and returns the state. Fails like [`Self::poll_ready`],
    /// and if the state was returned before.
    pub fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<io::Result<S>> {
        self.flush();
        ready!(self.poll_job(context))?;
        let state = self.shared.lock().state.take();
        Poll::Ready(state.ok_or_else(|| io::Error::other("this stage has ended before")))
    }

    /// Waits until no job is running.
    fn poll_job(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(job) = &mut self.job {
            let outcome = ready!(Pin::new(job).poll(context));
            self.job = None;
            outcome?;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S> Drop for Stage<S> {
    fn drop(&mut self) {
        if self.is_counted {
            self.stages.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Consumes batches until the queue is empty, and then gives `state` back. This function blocks.
fn drain<S>(shared: &Mutex<Shared<S>>, mut state: S, consume: fn(&mut S, &[u8])) {
    loop {
        let mut locked = shared.lock();
        let batch = locked.queue.take();
        if batch.is_empty() {
            locked.state = Some(state);
            return;
        }
        let waiting = locked.waiting.take();
        drop(locked);

        if let Some(waker) = waiting {
            waker.wake();
        }
        for chunk in batch {
            consume(&mut state, &chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn collecting(stages: &Stages) -> Stage<Vec<u8>> {
        stages.begin(Vec::new(), Vec::extend_from_slice)
    }

    #[tokio::test]
    async fn a_stage_sees_every_byte_once_and_in_order_and_queues_one_batch() {
        for size in [0, 5, IN_PLACE, IN_PLACE + 1, 5 * MAX_BATCH + 77] {
            let bytes: Bytes = (0..=250).cycle().take(size).collect();
            let mut stage = collecting(&Stages::default());
            let mut rest = bytes.clone();
            for length in [1, 100_000, 0, 7, MIN_SHARED].into_iter().cycle() {
                poll_fn(|context| stage.poll_ready(context)).await.unwrap();
                assert!(stage.shared.lock().queue.size() < MAX_BATCH);
                stage.push(&rest.split_to(length.min(rest.len())));
                if rest.is_empty() {
                    break;
                }
            }
            stage.flush();
            assert_eq!(stage.is_counted, size > IN_PLACE);
            let seen = poll_fn(|context| stage.poll_finish(context)).await.unwrap();
            assert!(seen == bytes, "{size}");
        }
    }

    #[tokio::test]
    async fn a_stalled_stream_keeps_no_large_chunk() {
        let chunk = Bytes::from(vec![7; START]);
        let mut stage = collecting(&Stages::default());
        stage.push(&chunk);
        poll_fn(|context| stage.poll_job(context)).await.unwrap();
        assert!(chunk.is_unique());
    }

    #[test]
    fn batches_are_smaller_while_many_large_streams_are_open() {
        let stages = Stages::default();
        let mut crowd: Vec<_> = (0..64).map(|_| collecting(&stages)).collect();
        assert_eq!(stages.batch_size(), MAX_BATCH);
        for stage in &mut crowd {
            stage.push(&Bytes::from(vec![7; IN_PLACE + 1]));
        }
        assert!(2 * crowd.len() * stages.batch_size() <= BUDGET);
        drop(crowd);
        assert_eq!(stages.batch_size(), MAX_BATCH);
    }

    #[tokio::test]
    async fn a_panic_of_the_job_fails_the_stream() {
        let mut stage = Stages::default().begin((), |_, _| panic!("on purpose"));
        stage.push(&Bytes::from(vec![7; START]));
        assert!(poll_fn(|context| stage.poll_finish(context)).await.is_err());
        assert!(poll_fn(|context| stage.poll_finish(context)).await.is_err());
    }
}
