//! Threads of a test, with the interface of [`std::thread`]. In a world, they take turns.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::turns::{self, block_on};

/// Waits for `duration`.
pub fn sleep(duration: Duration) {
    if crate::is_virtual() {
        block_on(tokio::time::sleep(duration));
    } else {
        std::thread::sleep(duration);
    }
}

/// Says whether the work of a thread has ended, even by a panic.
#[derive(Debug, Clone)]
struct Ending(Arc<Semaphore>);

impl Ending {
    fn has_come(&self) -> bool {
        self.0.is_closed()
    }

    /// Lets the world run until the work has ended. Outside a world, joining the thread waits.
    fn wait(&self) {
        if crate::is_virtual() {
            drop(block_on(self.0.acquire()));
        }
    }
}

/// Wraps the work of a new thread, so that it runs in the world of the calling thread, if any.
fn prepare<T>(work: impl FnOnce() -> T + Send) -> (impl FnOnce() -> T + Send, Ending) {
    let invitation = turns::world().map(|world| {
        // A server's thread may be idle for the whole test, and nobody would notice its panic. If
        // the test waits for this thread, the limit of the first thread applies.
        let (proxy, invitation) = turns::invite(&world, Duration::MAX);
        world.submit(move || drop(tokio::task::spawn_local(proxy)));
        invitation
    });
    let ending = Ending(Arc::new(Semaphore::new(0)));
    let own_ending = ending.clone();
    let run = move || {
        let _member = invitation.map(turns::Invitation::accept);
        let result = catch_unwind(AssertUnwindSafe(work));
        own_ending.0.close();
        result.unwrap_or_else(|panic| resume_unwind(panic))
    };
    (run, ending)
}

/// Starts a thread. If its world ends first, the thread unwinds.
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let (run, ending) = prepare(work);
    JoinHandle {
        thread: std::thread::spawn(run),
        ending,
    }
}

/// A thread that [`spawn`] has started.
#[derive(Debug)]
pub struct JoinHandle<T> {
    thread: std::thread::JoinHandle<T>,
    ending: Ending,
}

impl<T> JoinHandle<T> {
    /// Waits until the thread has ended, and returns its result or its panic.
    pub fn join(self) -> std::thread::Result<T> {
        self.ending.wait();
        self.thread.join()
    }

    /// Returns whether its work has ended.
    pub fn is_finished(&self) -> bool {
        self.ending.has_come()
    }
}

/// Calls `work`, which may start threads that borrow, and waits for all of them.
pub fn scope<'env, T>(work: impl for<'scope> FnOnce(&Scope<'scope, 'env>) -> T) -> T {
    std::thread::scope(|threads| {
        let scope = Scope {
            threads,
            endings: Mutex::default(),
        };
        let result = catch_unwind(AssertUnwindSafe(|| work(&scope)));
        let output = result.unwrap_or_else(|panic| {
            // The standard library now waits for the threads, so this one must give up its turn.
            turns::leave();
            resume_unwind(panic)
        });
        for ending in scope.endings.into_inner() {
            ending.wait();
        }
        output
    })
}

/// Starts the threads of a [`scope`].
#[derive(Debug)]
pub struct Scope<'scope, 'env> {
    threads: &'scope std::thread::Scope<'scope, 'env>,
    endings: Mutex<Vec<Ending>>,
}

impl<'scope> Scope<'scope, '_> {
    /// Starts a thread that ends before the scope does.
    pub fn spawn<T: Send + 'scope>(
        &self,
        work: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        let (run, ending) = prepare(work);
        self.endings.lock().push(ending.clone());
        ScopedJoinHandle {
            thread: self.threads.spawn(run),
            ending,
        }
    }
}

/// A thread that [`Scope::spawn`] has started.
#[derive(Debug)]
pub struct ScopedJoinHandle<'scope, T> {
    thread: std::thread::ScopedJoinHandle<'scope, T>,
    ending: Ending,
}

impl<T> ScopedJoinHandle<'_, T> {
    /// Waits until the thread has ended, and returns its result or its panic.
    pub fn join(self) -> std::thread::Result<T> {
        self.ending.wait();
        self.thread.join()
    }

    /// Returns whether its work has ended.
    pub fn is_finished(&self) -> bool {
        self.ending.has_come()
    }
}
