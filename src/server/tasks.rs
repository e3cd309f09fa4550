//! Runs work in a background task, so that it finishes even if the client disconnects.
//!
//! A request handler cannot do such work itself, because it is cancelled when its connection is
//! reset.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns tasks that outlive the request that started them.
#[derive(Clone)]
pub struct Tasks(Arc<dyn Fn(Task) + Send + Sync>);

impl Tasks {
    /// Creates a spawner that passes all work to `spawn`, which must run it to its end.
    pub fn new(spawn: impl Fn(Task) + Send + Sync + 'static) -> Self {
        Self(Arc::new(spawn))
    }

    /// Runs `work` to its end. The receiver gives its result; it fails only if the process stops
    /// first.
    pub fn spawn<F>(&self, work: F) -> oneshot::Receiver<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        // The receiver may be gone; the work has to finish anyway.
        let task = work.map(|result| drop(sender.send(result)));
        (self.0)(Box::pin(task));
        receiver
    }
}
