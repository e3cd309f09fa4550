//! The switch with which the demo cuts a node off from all other nodes. Nothing else turns it off.
//!
//! While a node is cut off, its connections to other nodes and to bootstrap nodes fail, and it
//! answers no call of another node. Its clients still reach it. The protocol core is not told, so
//! it has to notice the partition itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a node can exchange messages with other nodes. Clones share the switch.
#[derive(Debug, Clone, Default)]
pub struct Uplink {
    is_cut: Arc<AtomicBool>,
}

impl Uplink {
    /// Cuts the node off, or connects it again.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }

    /// Whether the node is cut off.
    pub fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::Relaxed)
    }
}
