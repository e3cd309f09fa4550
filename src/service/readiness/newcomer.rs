//! Keeps a node that has joined with an empty disk from showing clients an empty store.
//!
//! Until it has the records of a voter, it is not ready, and serves only its admin key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::Node;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::time::sleep;

use crate::Error;

/// How often the node looks whether it has the records.
const LOOK: Duration = Duration::from_millis(50);

/// Whether this node has yet to copy the records of its network. Clones share the answer.
#[derive(Debug, Clone, Default)]
pub struct Unfilled(Arc<AtomicBool>);

impl Unfilled {
    /// The state of a node that has joined with an empty disk.
    pub fn newcomer() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }

    /// Fails until the node has the records.
    pub fn check(&self) -> Result<(), Error> {
        if self.0.load(Ordering::Relaxed) { Err(Error::Unfilled) } else { Ok(()) }
    }

    /// Lifts the restrictions when the node has the records. Returns when it has also taken over from its predecessors.
    pub async fn settle_in(&self, driver: &Handle) {
        until(driver, Node::has_records_of_voter).await;
        self.0.store(false, Ordering::Relaxed);
        until(driver, |node| !node.is_taking_over()).await;
    }
}

async fn until(driver: &Handle, holds: fn(&Node<Store>) -> bool) {
    // The core does not answer while the store is being reopened.
    while driver.look(move |node, _| holds(node)).await.ok() != Some(true) {
        sleep(LOOK).await;
    }
}
