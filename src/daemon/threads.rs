//! Runs the two threads without which a node cannot serve, the store's writer and the driver, and
//! notices when one of them ends.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_platform::threads::{EventLoop, spawn_dedicated};
use gossip_cdn_protocol::StoreError;
use gossip_cdn_runtime::driver::Driver;
use gossip_cdn_store::Degraded;
use tokio::sync::oneshot;

use crate::StartError;

/// Records whether the driver or the store's writer has ended, even by a panic.
#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    has_failed: Arc<AtomicBool>,
}

impl Health {
    /// Returns the reason why the node is not ready, if a thread has ended or the store is
    /// `degraded` to reads.
    pub(crate) fn check(&self, degraded: Option<Degraded>) -> Result<(), String> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err("The store of this node has failed; see its log.".into());
        }
        if let Some(Degraded { why, .. }) = degraded {
            return Err(format!(
                "The store cannot be written: {why}. Reads still work; the node retries until \
                 writes work again, without a restart."
            ));
        }
        Ok(())
    }

    /// Returns a guard for a thread that the node cannot do without. The thread drops the guard
    /// when it ends.
    pub(crate) fn guard(&self) -> HealthGuard {
        HealthGuard {
            has_failed: Arc::clone(&self.has_failed),
        }
    }
}

/// Marks the node's [`Health`] as failed when it is dropped.
#[derive(Debug)]
pub(crate) struct HealthGuard {
    has_failed: Arc<AtomicBool>,
}

impl Drop for HealthGuard {
    fn drop(&mut self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }
}

/// Receives the result of the store's writer. After a panic, the channel closes without one.
pub(crate) type RunningWriter = oneshot::Receiver<Result<(), StoreError>>;

/// Starts `run`, the task of the store's writer, on a thread of its own.
pub(crate) fn spawn_writer(
    run: impl Future<Output = Result<(), StoreError>> + Send + 'static,
    guard: HealthGuard,
) -> io::Result<RunningWriter> {
    spawn_dedicated("store-writer", async move {
        // Dropping the guard marks the node as failed. As a local variable, it is dropped before
        // the result's channel closes, even in a panic.
        let _guard = guard;
        let result = run.await;
        if let Err(error) = &result {
            tracing::error!("the store's writer thread has stopped: {error}");
        }
        result
    })
}

/// Builds a driver in `event_loop`, and runs it there. Returns as soon as the driver is
/// built, with a receiver that resolves when it has ended.
pub(crate) async fn spawn_driver(
    event_loop: &EventLoop,
    build: impl FnOnce() -> Result<Driver, StartError> + Send + 'static,
    guard: HealthGuard,
) -> Result<oneshot::Receiver<()>, StartError> {
    let (send_built, built) = oneshot::channel();
    let (send_ended, ended) = oneshot::channel();

    // Errors of `send` are ignored: a receiver is gone only if the node is stopping.
    let run = async move || {
        let driver = match build() {
            Ok(driver) => driver,
            Err(error) => {
                drop(send_built.send(Err(error)));
                return;
            }
        };
        drop(send_built.send(Ok(())));

        driver.run().await;
        drop(guard);
        send_ended.send(()).ok();
    };
    event_loop.spawn(run);

    if let Ok(Err(error)) = built.await {
        return Err(error);
    }
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_web::test]
    async fn a_fault_of_the_writer_is_told_and_a_panic_is_noticed() {
        let health = Health::default();
        let writer = spawn_writer(
            async { Err(StoreError("the disk is on fire".into())) },
            health.guard(),
        )
        .unwrap();
        assert_eq!(
            writer.await.unwrap(),
            Err(StoreError("the disk is on fire".into()))
        );
        assert!(health.check(None).is_err());
        let health = Health::default();
        let writer = spawn_writer(async { panic!("as a test of panics") }, health.guard()).unwrap();
        assert!(writer.await.is_err());
        assert!(health.check(None).is_err());
    }
}
