//! Signal handling: SIGINT (Ctrl-C), SIGTERM and SIGHUP (a closed terminal) all cause the same
//! graceful shutdown.

use std::future::Future;
use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Installs handlers for these signals now, and returns a future that completes at the first of
/// them. Call it on a tokio runtime, before the process reports that it is serving.
pub fn shutdown() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = hang_up.recv() => tracing::info!("received SIGHUP; shutting down"),
            _ = interrupt.recv() => tracing::info!("received SIGINT; shutting down"),
            _ = terminate.recv() => tracing::info!("received SIGTERM; shutting down"),
        }
    })
}
