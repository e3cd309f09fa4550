//! Runs work on other threads, or in tasks of this thread if the [`host`] has no others.
//!
//! Blocking work computes, touches a disk, or looks up a host name ([`crate::net::resolve`]). It
//! must never wait for a channel, a socket or another task: on a host without threads, nothing else
//! runs until it has ended. Lookups are safe, because such a host answers them from memory.

#![expect(
    clippy::disallowed_methods,
    reason = "this is the place that starts threads and tasks"
)]

mod event_loop;

use std::io;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, LocalSet, spawn_local};

pub use self::event_loop::EventLoop;
use crate::host;

/// Returns how many threads can run at once, or `None` if the host has no threads.
pub fn processors() -> Option<usize> {
    host::current().processors()
}

/// Starts blocking work on the runtime's pool of threads. The work runs even if the result is
/// dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    // With the box, the runtime's code for a task is compiled once for each type of result.
    spawn_boxed(Box::new(work))
}

fn spawn_boxed<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    if processors().is_some() {
        return tokio::task::spawn_blocking(work);
    }
    spawn_local(async move {
        before_work().await;
        work()
    })
}

/// Starts a task on the current runtime. Unlike `actix_rt::spawn`, this also works in blocking
/// work.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    if processors().is_some() {
        tokio::spawn(task)
    } else {
        spawn_local(task)
    }
}

/// Runs `main` with a set of local tasks of its own. When `main` ends, the local tasks that it has
/// started are cancelled, and so are those that they have started.
pub async fn with_own_tasks(main: impl Future<Output = ()>) {
    let tasks = LocalSet::new();
    // A test must notice the panic of any task, so the set passes it on to the caller.
    #[cfg(tokio_unstable)]
    let mut tasks = tasks;
    #[cfg(tokio_unstable)]
    if host::is_simulated() {
        tasks.unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
    }
    tasks.run_until(main).await;
}

/// Lets other tasks run for the time that blocking work takes on a host without threads. A
/// [dedicated](spawn_dedicated) task calls this before each piece of such work.
pub async fn before_work() {
    if processors().is_some() {
        return;
    }
    let delay = host::current().work_delay();
    if delay.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(delay).await;
    }
}

/// Starts a task that has a thread to itself, and so may block. It cannot use timers or sockets.
/// After a panic, the channel closes without a result.
pub fn spawn_dedicated<T: Send + 'static>(
    name: &str,
    task: impl Future<Output = T> + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, receiver) = oneshot::channel();
    // Nobody has to wait for the result.
    let task = async move { drop(sender.send(task.await)) };
    if processors().is_none() {
        spawn_local(task);
        return Ok(receiver);
    }

    let builder = std::thread::Builder::new().name(name.to_owned());
    builder.spawn(
        move || match tokio::runtime::Builder::new_current_thread().build() {
            Ok(runtime) => runtime.block_on(task),
            Err(_) => drop(task),
        },
    )?;
    Ok(receiver)
}

/// Blocking work that runs beside other blocking work.
#[derive(Debug)]
pub struct Thread<T>(Progress<T>);

#[derive(Debug)]
enum Progress<T> {
    Running(std::thread::JoinHandle<T>),
    Ended(T),
}

impl<T: Send + 'static> Thread<T> {
    /// Starts `work` on a new thread. A host without threads runs it before this returns.
    pub fn start(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<Self> {
        if processors().is_none() {
            return Ok(Self(Progress::Ended(work())));
        }
        let builder = std::thread::Builder::new().name(name.to_owned());
        Ok(Self(Progress::Running(builder.spawn(work)?)))
    }

    /// Blocks until the work has ended. Returns its result, or `None` if it has panicked.
    pub fn join(self) -> Option<T> {
        match self.0 {
            Progress::Running(thread) => thread.join().ok(),
            Progress::Ended(result) => Some(result),
        }
    }
}
