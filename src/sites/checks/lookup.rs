//! Looks up host names with the machine's resolver, which may hang.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::net;
use gossip_cdn_platform::threads::spawn_blocking;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a lookup may take. A resolver that works answers much sooner.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most lookups that run at a time. Each occupies a thread, and cannot be cancelled.
const MAX_RUNNING: usize = 16;

/// The lookups of a node's checks.
pub(super) struct Lookups(Arc<Semaphore>);

/// Why a lookup has brought no address.
pub(super) enum LookupError {
    /// The resolver has found no address, or has failed. Systems do not tell these apart reliably.
    Unresolved,
    Timeout,
}

impl Lookups {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_RUNNING)))
    }

    /// Returns the addresses of `host`, sorted. There is at least one.
    pub(super) async fn addresses_of(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        let authority = format!("{host}:0"); // The resolver needs a port, but any will do.
        let looking = async {
            let permit = Arc::clone(&self.0).acquire_owned().await.ok()?;
            let lookup = spawn_blocking(move || {
                // The permit lasts as long as the thread is busy, even after the timeout.
                let _permit = permit;
                net::resolve_blocking(&authority)
            });
            lookup.await.ok()?.ok()
        };
        let Ok(found) = timeout(TIMEOUT, looking).await else {
            return Err(LookupError::Timeout);
        };

        // A lookup that has failed counts as one without addresses.
        let found = found.unwrap_or_default();
        let mut addresses: Vec<IpAddr> = found.iter().map(SocketAddr::ip).collect();
        addresses.sort();
        addresses.dedup();
        if addresses.is_empty() {
            return Err(LookupError::Unresolved);
        }
        Ok(addresses)
    }
}
