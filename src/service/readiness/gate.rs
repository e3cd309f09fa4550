//! A restriction that a node starts with, and that is lifted for good. Also the wait for a state of
//! the core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::{Node, Now};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::time::sleep;

use crate::Error;

/// How often the core is asked.
const LOOK: Duration = Duration::from_millis(50);

/// Refuses requests while it is closed. The default is open. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    is_open: Arc<AtomicBool>,
    refusal: Option<fn() -> Error>,
}

impl Gate {
    /// A gate that refuses with this error until it is opened.
    pub fn closed(refusal: fn() -> Error) -> Self {
        Self {
            is_open: Arc::default(),
            refusal: Some(refusal),
        }
    }

    /// Fails while the gate is closed.
    pub fn check(&self) -> Result<(), Error> {
        self.refusal
            .filter(|_| !self.is_open.load(Ordering::Relaxed))
            .map_or(Ok(()), |refusal| Err(refusal()))
    }

    /// Lifts the restriction.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }
}

/// Returns when the core has a state for which `holds` is true.
pub(crate) async fn until(
    driver: &Handle,
    holds: impl Fn(&Node<Store>, Now) -> bool + Copy + Send + 'static,
) {
    // The core does not answer while the store is being reopened.
    while driver.look(move |node, now| holds(node, now)).await.ok() != Some(true) {
        sleep(LOOK).await;
    }
}
