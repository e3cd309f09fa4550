//! Signal handling: SIGINT (Ctrl-C), SIGTERM and SIGHUP (a closed terminal) all cause the same
//! graceful shutdown.

use std::future::Future;
use std::io;

use gossip_cdn_platform::host;

/// Installs handlers for these signals now, and returns a future that completes at the first of
/// them. Call it on a tokio runtime, before the process reports that it is serving.
pub fn shutdown() -> io::Result<impl Future<Output = ()>> {
    let signal = host::current().stop_signal()?;
    Ok(async move {
        let name = signal.await;
        tracing::info!("received {name}; shutting down");
    })
}
