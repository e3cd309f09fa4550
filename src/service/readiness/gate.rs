//! Two tools for the start of a node: a gate that refuses requests until it is opened, and a wait
//! for a state of the core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::{Node, Now};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::time::sleep;

use crate::Error;

/// How often [`until`] asks the core.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Refuses requests while it is closed. The default is open. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    is_open: Arc<AtomicBool>,
    /// Creates the error while the gate is closed; `None` for a gate that was never closed.
    refusal: Option<fn() -> Error>,
}

impl Gate {
    /// Creates a gate that refuses with this error until it is opened.
    pub fn closed(refusal: fn() -> Error) -> Self {
        Self {
            is_open: Arc::default(),
            refusal: Some(refusal),
        }
    }

    /// Fails while the gate is closed.
    pub fn check(&self) -> Result<(), Error> {
        match self.refusal {
            Some(refusal) if !self.is_open.load(Ordering::Relaxed) => Err(refusal()),
            Some(_) | None => Ok(()),
        }
    }

    /// Opens the gate for good.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }
}

/// Polls the core until `condition` is true of its state.
pub(crate) async fn until(
    driver: &Handle,
    condition: impl Fn(&Node<Store>, Now) -> bool + Copy + Send + 'static,
) {
    loop {
        // An error only means that the store is being reopened, so keep polling.
        let answer = driver.look(move |node, now| condition(node, now)).await;
        if answer.unwrap_or(false) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
