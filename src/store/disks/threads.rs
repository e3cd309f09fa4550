//! The threads of a further disk. A system call on a disk that hangs cannot be interrupted, so only
//! these make such calls, and whoever waits for them can give up.
//!
//! The jobs in a queue are bounded by the threads that wait for them, by the open files, and by the
//! limit on deletions. On a host without threads, each job runs in place as soon as it is queued.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use gossip_cdn_platform::threads::{Thread, processors};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A disk that needs longer than this for a small read or write hangs. A guess: a sleeping disk
/// spins up sooner.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });
/// How often a caller that waits for a job decides whether to give up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    static IS_OF_DISK: Cell<bool> = const { Cell::new(false) };
}

/// Threads that take jobs from one queue. They end when this is dropped and the queue is empty.
pub(super) struct Threads {
    /// `None` on a host without threads.
    queue: Option<mpsc::Sender<Job>>,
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
    Threads::start(1)?.run_with_timeout(work)
}

pub(super) fn timeout_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("it has not answered for {} seconds", HANG_TIMEOUT.as_secs()),
    )
}

/// Waits for the next job. The lock is released before the job runs.
#[expect(clippy::disallowed_methods, reason = "a thread takes its next job")]
fn next_job(jobs: &Mutex<mpsc::Receiver<Job>>) -> Option<Job> {
    jobs.lock().recv().ok()
}

/// Runs a job, which may make system calls on a disk.
fn run_job(job: impl FnOnce()) {
    let was_of_disk = IS_OF_DISK.replace(true);
    job();
    IS_OF_DISK.set(was_of_disk);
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
    /// queued. They are not from a shared pool, because one disk could take all its threads.
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let unfinished = Arc::default();
        if processors().is_none() {
            return Ok(Self {
                queue: None,
                unfinished,
            });
        }

        let (queue, jobs) = mpsc::channel::<Job>();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..count {
            let jobs = Arc::clone(&jobs);
            // Nobody joins the thread, because it may hang.
            Thread::start("disk", move || {
                while let Some(job) = next_job(&jobs) {
                    run_job(job);
                }
            })?;
        }
        Ok(Self {
            queue: Some(queue),
            unfinished,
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
        match &self.queue {
            // The threads keep receiving for as long as this sender exists.
            Some(queue) => drop(queue.send(Box::new(tracked_job))),
            None => run_job(tracked_job),
        }
    }

    /// Queues `work`, and blocks until it has ended. Gives up, and returns `None`, as soon as
    /// `keeps_waiting` returns false for the time that has passed.
    ///
    /// This is the only place where blocking work waits for another thread of a disk. On a host
    /// without threads, the result is there at once.
    #[expect(
        clippy::disallowed_methods,
        reason = "a system call on a disk that hangs can be given up only from another thread"
    )]
    pub(super) fn run_and_wait<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        keeps_waiting: impl Fn(Duration) -> bool,
    ) -> Option<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.queue(move || drop(sender.send(work())));

        let mut waited = Duration::ZERO;
        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return Some(result),
                Err(RecvTimeoutError::Timeout) => waited += POLL_INTERVAL,
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            if !keeps_waiting(waited) {
                return None;
            }
        }
    }

    /// Queues `work`, and stops waiting for it after [`HANG_TIMEOUT`].
    pub(super) fn run_with_timeout<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_and_wait(work, |waited| waited < HANG_TIMEOUT)
            .unwrap_or_else(|| Err(timeout_error()))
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
