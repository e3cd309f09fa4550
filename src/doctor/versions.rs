//! The checks of the releases and protocol versions that the members run.

use std::collections::BTreeMap;

use gossip_cdn_model::member::UPGRADE_ADVICE;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::MemberStatus;
use gossip_cdn_schema::status::StatusResponse;

use super::Finding;

const CHECK: &str = "releases";

/// Reports the members that the node cannot talk to. If there are none, warns about a network that
/// runs several releases. `map` is the response of `/-/network`.
pub(super) fn check(status: &StatusResponse, map: &Map) -> Option<Finding> {
    check_incompatible_members(status, map).or_else(|| check_mixed_releases(map))
}

/// Returns whether some voter uses a protocol version that this node cannot talk to.
pub(super) fn has_incompatible_voter(status: &StatusResponse) -> bool {
    status
        .epoch
        .voters
        .iter()
        .any(|id| status.incompatible.contains_key(id))
}

/// Reports the members whose protocol version this node cannot talk to.
fn check_incompatible_members(status: &StatusResponse, map: &Map) -> Option<Finding> {
    if status.incompatible.is_empty() {
        return None;
    }
    let mut members = Vec::new();
    for (id, version) in &status.incompatible {
        let address = map
            .node(id)
            .map_or("an unknown address", |node| &node.member.address);
        members.push(format!("{id} at {address} uses version {version}"));
    }
    let detail = format!(
        "this node uses protocol version {}, and cannot talk to these members: {}",
        status.protocol,
        members.join("; ")
    );
    let remedy = format!(
        "a release was skipped: put the previous binary back, or upgrade the nodes that are \
         behind; {UPGRADE_ADVICE}"
    );
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Warns if the live members run different releases.
fn check_mixed_releases(map: &Map) -> Option<Finding> {
    let mut nodes_per_release = BTreeMap::<String, usize>::new();
    for node in &map.nodes {
        if node.member.state == MemberStatus::Alive
            && let Some(protocol) = node.report.protocol
        {
            let version = node.report.version.as_deref().unwrap_or_default();
            let release = format!("{version} (protocol {protocol})");
            *nodes_per_release.entry(release).or_default() += 1;
        }
    }
    if nodes_per_release.len() <= 1 {
        return None;
    }

    let releases: Vec<String> = nodes_per_release
        .iter()
        .map(|(release, count)| format!("{count} with {release}"))
        .collect();
    let detail = format!("the nodes run different releases: {}", releases.join(", "));
    let remedy = "finish the upgrade before you begin the next one; `gossip-cdn member ls` shows \
                  the release of each node";
    Some(Finding::warning(CHECK, detail, remedy))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::map::NodeView;

    use super::*;

    fn node(state: MemberStatus, version: &str, protocol: u32) -> NodeView {
        let mut node = NodeView::default();
        node.member.state = state;
        node.report.version = Some(version.to_owned());
        node.report.protocol = Some(protocol);
        node
    }

    #[test]
    fn a_network_is_mixed_only_if_running_members_report_different_releases() {
        let detail = |third: NodeView| {
            let nodes = vec![
                node(MemberStatus::Alive, "0.1.0", 3),
                node(MemberStatus::Alive, "0.1.0", 3),
                third,
            ];
            check(
                &StatusResponse::default(),
                &Map {
                    nodes,
                    ..Map::default()
                },
            )
            .map(|finding| finding.detail)
        };
        let expected = "the nodes run different releases: 2 with 0.1.0 (protocol 3), 1 with 0.2.0 \
                        (protocol 4)";
        assert_eq!(
            detail(node(MemberStatus::Alive, "0.2.0", 4)).as_deref(),
            Some(expected)
        );
        assert_eq!(
            [
                detail(node(MemberStatus::Dead, "0.2.0", 4)),
                detail(NodeView::default())
            ],
            [None, None]
        );
    }

    #[test]
    fn only_an_incompatible_voter_explains_a_lost_majority() {
        let status = |id: &str| {
            let mut status = StatusResponse {
                incompatible: [(id.to_owned(), 5)].into(),
                ..Default::default()
            };
            status.epoch.voters = vec!["a".into(), "b".into()];
            status
        };
        assert!(has_incompatible_voter(&status("b")) && !has_incompatible_voter(&status("c")));
    }
}
