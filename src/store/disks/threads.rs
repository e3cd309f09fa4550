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
pub(super) const HANG: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });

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

/// Whether the caller runs on a thread of a disk.
pub(super) fn is_on_disk_thread() -> bool {
    IS_OF_DISK.get()
}

/// Runs `work` on a thread of its own, and gives up after [`HANG`].
pub(super) fn unless_hanging<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = mpsc::sync_channel(1);
    Threads::start(1)?.queue(move || drop(done.send(work())));
    result.recv_timeout(HANG).unwrap_or_else(|_| Err(hanging()))
}

pub(super) fn hanging() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("it has not answered for {} seconds", HANG.as_secs()),
    )
}

impl Threads {
    /// With one thread, the jobs run in the order in which they were queued.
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
                    std::iter::from_fn(|| jobs.lock().recv().ok()).for_each(|job| job());
                })?;
        }
        Ok(Self {
            queue,
            unfinished: Arc::default(),
        })
    }

    pub(super) fn queue(&self, job: impl FnOnce() + Send + 'static) {
        let unfinished = Arc::clone(&self.unfinished);
        let number = {
            let Unfinished { since, next } = &mut *unfinished.lock();
            *next += 1;
            since.insert(*next, Instant::now());
            *next
        };
        let job = move || {
            job();
            unfinished.lock().since.remove(&number);
        };
        // The threads end only after this sender.
        drop(self.queue.send(Box::new(job)));
    }

    /// How many jobs have not ended.
    pub(super) fn backlog(&self) -> usize {
        self.unfinished.lock().since.len()
    }

    /// For how long at least so many of them have been waiting or running.
    pub(super) fn delay(&self, jobs: usize) -> Duration {
        self.unfinished
            .lock()
            .since
            .values()
            .nth(jobs - 1)
            .map(Instant::elapsed)
            .unwrap_or_default()
    }
}
