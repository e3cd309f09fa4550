//! Keeps a node that has joined with an empty disk from showing clients an empty store.
//!
//! Until it has the records of a voter, it is not ready, and serves only its admin key.

use gossip_cdn_runtime::driver::Handle;

use super::gate::{Gate, until};

/// Opens the gate when the node has the records. Returns when it has also taken over from its
/// predecessors.
pub async fn settle_in(gate: &Gate, driver: &Handle) {
    until(driver, |node, _| node.has_records_of_voter()).await;
    gate.open();
    until(driver, |node, _| !node.is_taking_over()).await;
}
