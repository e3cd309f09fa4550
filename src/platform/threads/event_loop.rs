//! An event loop with a thread of its own, for tasks that must not wait for those of other loops.

use std::io;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::{processors, with_own_tasks};

/// A handle of an event loop, whose tasks can use timers and sockets. On a host without threads,
/// the loop runs in a local task of the thread that has started it.
///
/// The loop ends when it is stopped, or when its last handle is dropped.
#[derive(Debug, Clone)]
pub struct EventLoop {
    /// The channel needs no bound, because each command becomes a task at once.
    commands: mpsc::UnboundedSender<Command>,
}

enum Command {
    Spawn(Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>),
    Stop,
}

impl EventLoop {
    /// Starts a loop on a new thread with that `name`.
    pub fn start(name: &str) -> io::Result<Self> {
        let (commands, receiver) = mpsc::unbounded_channel();
        if processors().is_none() {
            spawn_local(run(receiver));
            return Ok(Self { commands });
        }

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let builder = std::thread::Builder::new().name(name.to_owned());
        builder.spawn(move || runtime.block_on(run(receiver)))?;
        Ok(Self { commands })
    }

    /// Starts a task, unless the loop has ended. `make` runs in the loop, so the future need not be
    /// `Send`.
    pub fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) {
        // With the boxes, the runtime's code for a task is compiled only once.
        let command = Command::Spawn(Box::new(move || make().boxed_local()));
        self.commands.send(command).ok();
    }

    /// Asks the loop to end. That cancels its tasks, and all tasks that they have started.
    pub fn stop(&self) {
        self.commands.send(Command::Stop).ok();
    }
}

/// Starts the tasks that arrive, and runs them until the loop has to end.
async fn run(mut commands: mpsc::UnboundedReceiver<Command>) {
    let spawning = async {
        while let Some(Command::Spawn(make)) = commands.recv().await {
            spawn_local(async move { make().await });
        }
    };
    with_own_tasks(spawning).await;
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_stop_cancels_the_tasks_that_other_tasks_have_started() {
        let event_loop = EventLoop::start("test").unwrap();
        let (send_started, started) = oneshot::channel();
        let (held, released) = oneshot::channel::<()>();
        event_loop.spawn(async move || {
            spawn_local(async move {
                let _held = held;
                send_started.send(()).unwrap();
                std::future::pending::<()>().await;
            });
        });
        started.await.unwrap();
        event_loop.stop();
        assert!(released.await.is_err());
    }
}
