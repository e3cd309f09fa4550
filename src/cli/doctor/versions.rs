//! The checks of the releases and protocol versions that the members run.

use std::collections::BTreeMap;

use gossip_cdn_model::member::UPGRADE_ADVICE;
use gossip_cdn_schema::map::{Map, Report};
use gossip_cdn_schema::members::MemberStatus;
use gossip_cdn_schema::status::StatusResponse;

use super::Finding;

const CHECK: &str = "releases";

/// Names the members that the node cannot talk to, or else the releases of a network that has
/// several. `map` is the response of `/-/network`.
pub(super) fn check(status: &StatusResponse, map: &Map) -> Option<Finding> {
    incompatible(status, map).or_else(|| mixed(map))
}

/// Whether a voter is incompatible. It seems to be lost then, but the advice to recover would do
/// harm.
pub(super) fn has_incompatible_voter(status: &StatusResponse) -> bool {
    status
        .epoch
        .voters
        .iter()
        .any(|id| status.incompatible.contains_key(id))
}

fn incompatible(status: &StatusResponse, map: &Map) -> Option<Finding> {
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
    (!members.is_empty()).then(|| Finding::fault(CHECK, detail, remedy))
}

fn mixed(map: &Map) -> Option<Finding> {
    let mut counts = BTreeMap::<String, usize>::new();
    for node in map
        .nodes
        .iter()
        .filter(|node| node.member.state == MemberStatus::Alive)
    {
        if let Report {
            version,
            protocol: Some(protocol),
            ..
        } = &node.report
        {
            *counts
                .entry(format!(
                    "{} (protocol {protocol})",
                    version.as_deref().unwrap_or_default()
                ))
                .or_default() += 1;
        }
    }
    let releases: Vec<String> = counts
        .iter()
        .map(|(release, count)| format!("{count} with {release}"))
        .collect();
    let remedy = "finish the upgrade before you begin the next one; `gossip-cdn member ls` shows \
                  the release of each node";
    (releases.len() > 1).then(|| {
        Finding::warning(
            CHECK,
            format!("the nodes run different releases: {}", releases.join(", ")),
            remedy,
        )
    })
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
