//! The check for other open networks, which a node meets through a wrong or shared address.

use gossip_cdn_client::client::printable;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::HistoryResponse;

use super::Finding;

/// Returns a fault for a merge that has not happened, and one for each other network.
pub(super) fn check(history: &HistoryResponse) -> Vec<Finding> {
    let pending = history.pending_merge.as_deref().map(pending_merge);
    pending.into_iter().chain(others(history)).collect()
}

fn pending_merge(id: &str) -> Finding {
    Finding::fault(
        "network",
        format!("this node has `--merge-into {id}`, but has not joined that network"),
        "give it the --bootstrap of that network, or run `gossip-cdn member introduce URL` with \
         one of its nodes. Remove the flag if the id is wrong, or if this node has left that \
         network before",
    )
}

/// The remedy is the same at the nodes of both networks.
fn others(history: &HistoryResponse) -> Vec<Finding> {
    let Some(ours) = &history.ancestor else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for other in &history.other_networks {
        let detail = format!(
            "this node belongs to the network {ours}, and has met the network {}, which has {}, \
             at {}. Both go on serving, and exchange nothing",
            other.id,
            counted(other.nodes, "node"),
            printable(&other.address)
        );
        let (smaller, larger) = if other.larger {
            (ours, &other.id)
        } else {
            (&other.id, ours)
        };
        let remedy = format!(
            "if they are meant to be separate, give each its own --bootstrap or --lan address. To \
             merge their files for good, restart each node of the network {smaller} with \
             `--merge-into {larger}`, and with the --bootstrap of that other network"
        );
        findings.push(Finding::fault("network", detail, remedy));
    }
    findings
}
