//! The threads of a further disk. A system call on a disk that hangs cannot be interrupted, so only
//! these make such calls, and whoever waits for them can give up.
//!
//! The jobs in a queue are bounded by the threads that wait for them, by the open files, and by the
//! limit on deletions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A disk that needs longer than this for a small read or write hangs. A guess: a sleeping disk
/// spins up sooner.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    static IS_OF_DISK: Cell<bool> = const { Cell::new(false) };
}

/// Threads that take jobs from one queue. They end when this is dropped and the queue is empty.
pub(super) struct Threads {
    queue: mpsc::Sender<Job>,
    unfinished: Arc<Mutex<Unfinished>>,
}

/// When each job that has not ended was queued, by its number.
#[derive(Default)]
struct Unfinished {
    since: BTreeMap<u64, Instant>,
    next: u64,
}

/// Returns whether the caller runs on a thread of a disk.
pub(super) fn is_on_disk_thread() -> bool {
    IS_OF_DISK.get()
}

/// Runs `work` on a thread of its own, and stops waiting for it after [`HANG_TIMEOUT`].
pub(super) fn run_with_timeout<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = mpsc::sync_channel(1);
    Threads::start(1)?.queue(move || drop(sender.send(work())));
    receiver
        .recv_timeout(HANG_TIMEOUT)
        .unwrap_or_else(|_| Err(timeout_error()))
}

pub(super) fn timeout_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("it has not answered for {} seconds", HANG_TIMEOUT.as_secs()),
    )
}

/// Waits for the next job. The lock is released before the job runs.
fn next_job(jobs: &Mutex<mpsc::Receiver<Job>>) -> Option<Job> {
    jobs.lock().recv().ok()
}

impl Unfinished {
    /// Notes that a job is being queued, and returns its number.
    fn add(&mut self) -> u64 {
        self.next += 1;
        self.since.insert(self.next, Instant::now());
        self.next
    }
}

impl Threads {
    /// Starts `count` threads. With one thread, the jobs run in the order in which they were
    /// queued.
    #[expect(
        clippy::disallowed_methods,
        reason = "a shared pool would let one disk take all its threads"
    )]
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let (queue, jobs) = mpsc::channel::<Job>();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..count {
            let jobs = Arc::clone(&jobs);
            std::thread::Builder::new()
                .name("disk".into())
                .spawn(move || {
                    IS_OF_DISK.set(true);
                    while let Some(job) = next_job(&jobs) {
                        job();
                    }
                })?;
        }
        Ok(Self {
            queue,
            unfinished: Arc::default(),
        })
    }

    /// Queues a job, which counts as unfinished until it has run.
    pub(super) fn queue(&self, job: impl FnOnce() + Send + 'static) {
        let unfinished = Arc::clone(&self.unfinished);
        let number = unfinished.lock().add();
        let tracked_job = move || {
            job();
            unfinished.lock().since.remove(&number);
        };
        // The threads keep receiving for as long as this sender exists.
        drop(self.queue.send(Box::new(tracked_job)));
    }

    /// Returns how many jobs have not ended.
    pub(super) fn backlog(&self) -> usize {
        self.unfinished.lock().since.len()
    }

    /// Returns whether at least `count` jobs have been waiting or running for longer than `limit`.
    pub(super) fn has_overdue_jobs(&self, count: usize, limit: Duration) -> bool {
        // The jobs are sorted from the oldest to the newest.
        let queued_at = self
            .unfinished
            .lock()
            .since
            .values()
            .nth(count - 1)
            .copied();
        queued_at.is_some_and(|queued_at| queued_at.elapsed() > limit)
    }
}
