//! The checks of the other nodes' disks: which have failed, and which are full.
//!
//! A node whose disk has failed has no room either. Deleting files would not help it, so that is
//! advised only for a node which has reported that its disks work.

use gossip_cdn_client::client::printable;
use gossip_cdn_schema::map::{Map, Report};
use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_schema::status::readiness::Unreadiness;

use super::Finding;
use super::storage::lacks_room;

/// Names each disk that another live node cannot use.
pub(super) fn check_failed(known: &Members, map: &Map) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in &known.members {
        if member.is_self || member.state != MemberStatus::Alive {
            continue;
        }
        let Some(node) = map.node(&member.id) else {
            continue;
        };
        let address = printable(&member.address);
        for (path, state) in &node.report.failed_disks {
            let detail = format!(
                "the disk {} of the node at {address} is {}",
                printable(path),
                state.name()
            );
            let remedy = format!(
                "mount, repair or replace that disk; `gossip-cdn doctor --node {address}` says why \
                 it is not in use, and how"
            );
            let is_own = known.is_own(member);
            findings.push(Finding::of_others("disk", is_own, detail, &remedy));
        }
    }
    findings
}

/// Reports the other live nodes that have no room for more copies, unless a failed disk explains
/// that.
pub(super) fn check_full(
    placement: &PlacementResponse,
    known: &Members,
    map: &Map,
) -> Option<Finding> {
    let mut addresses = Vec::new();
    let mut any_is_own = false;
    let mut have_all_reported = true;
    for node in &placement.nodes {
        let report = map.node(&node.id).map(|node| &node.report);
        if !node.live || !lacks_room(node.space, node.room) || report.is_some_and(has_failed_disk) {
            continue;
        }
        let mut peers = known.members.iter().filter(|member| !member.is_self);
        if let Some(member) = peers.find(|member| member.id == node.id) {
            addresses.push(member.address.as_str());
            any_is_own |= known.is_own(member);
            have_all_reported &= report.is_some_and(|report| report.reported.is_some());
        }
    }
    if addresses.is_empty() {
        return None;
    }

    let detail = format!(
        "these nodes have no room for copies: {}",
        addresses.join(", ")
    );
    let remedy = if have_all_reported {
        "delete blobs, give these nodes more space, or add a node; `gossip-cdn doctor --node URL` \
         shows what fills one"
    } else {
        "`gossip-cdn doctor --node URL` shows whether the disks of one are full or have failed"
    };
    Some(Finding::of_others("copies", any_is_own, detail, remedy))
}

/// Returns whether a node has reported a disk that it cannot use, that fails or that hangs.
fn has_failed_disk(report: &Report) -> bool {
    !report.failed_disks.is_empty()
        || matches!(
            report.unready,
            Some(Unreadiness::StoreFailed | Unreadiness::DiskHangs)
        )
}
