//! The check of connections between members: whether the others can call the node, and whether it
//! can call them.

use std::collections::BTreeSet;

use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::status::{ReachabilityStatus, StatusResponse};

use super::Finding;

const CHECK: &str = "connections";

/// The findings for a node that is inside its network. A node that is alone has none.
pub(super) fn check(status: &StatusResponse, known: &Members) -> Vec<Finding> {
    [
        own(status, known),
        uncallable(status),
        stalled(status),
        single_relay(known),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The node is hidden, and none of its relays is running. Other hidden members then seem to be
/// lost, although they run.
pub(super) fn without_relay(known: &Members) -> Option<Finding> {
    let relays = &known.own_entry()?.relays;
    let is_up = |id: &String| {
        known.members.iter().any(|member| {
            member.id == *id && matches!(member.state, MemberStatus::Alive | MemberStatus::Suspect)
        })
    };
    (!relays.is_empty() && !relays.iter().any(is_up)).then(|| {
        let relays = addresses(known, relays.iter().map(String::as_str));
        let detail = format!(
            "this node is behind NAT or a firewall, and its relays do not answer: {relays}. Other \
             hidden nodes may seem dead"
        );
        let remedy = "check this machine's connection, and start those nodes. If they are gone or \
                      have moved, run `gossip-cdn member introduce URL` on each hidden node, with \
                      the URL of a member that accepts connections (see docs/nat.md)";
        Finding::fault(CHECK, detail, remedy)
    })
}

/// The addresses of the members with these ids.
fn addresses<'a>(known: &Members, ids: impl Iterator<Item = &'a str>) -> String {
    let address = |id: &str| {
        known
            .members
            .iter()
            .find(|member| member.id == id)
            .map(|member| member.address.as_str())
    };
    Vec::from_iter(ids.filter_map(address)).join(", ")
}

/// How the others connect to this node.
fn own(status: &StatusResponse, known: &Members) -> Option<Finding> {
    let address = &status.standing.address;
    let blocked = addresses(known, status.blocked_callers.iter().map(String::as_str));
    let open_up = "open this node's port in the firewall or forward it on the router, and set \
                   --advertise to the address that others must use";
    let otherwise = if status.standing.closed {
        "otherwise check that a proxy or firewall in front of those members passes TLS on \
         unchanged, so that they can be relays"
    } else {
        "otherwise use a closed network, whose members relay for each other: see docs/nat.md"
    };
    let remedy = format!("{open_up}; {otherwise}");
    Some(match status.reachability {
        ReachabilityStatus::Unreachable => {
            let detail = format!(
                "{blocked} cannot connect to this node at {address}, and no relay helps, so it \
                 accepts no writes and takes no vote"
            );
            Finding::fault(CHECK, detail, remedy)
        }
        ReachabilityStatus::Checking => Finding::unknown(
            CHECK,
            "the node is still finding out whether other members can connect to it",
        ),
        ReachabilityStatus::Relayed => {
            let me = known.own_entry()?;
            Finding::fine(
                CHECK,
                format!(
                    "this node is behind NAT or a firewall; members connect through a relay: {}",
                    addresses(known, me.relays.iter().map(String::as_str))
                ),
            )
        }
        ReachabilityStatus::Direct if blocked.is_empty() => Finding::fine(
            CHECK,
            format!("other members can connect to this node at {address}"),
        ),
        ReachabilityStatus::Direct => Finding::fault(
            CHECK,
            format!(
                "{blocked} cannot connect to this node at {address}, although other members can"
            ),
            remedy,
        ),
        ReachabilityStatus::Unknown
            if known
                .members
                .iter()
                .any(|member| !member.is_self && member.state == MemberStatus::Alive) =>
        {
            Finding::unknown(CHECK, "no member has called this node since its start")
        }
        ReachabilityStatus::Unknown => return None,
    })
}

/// Members that call this node, but that it cannot call.
fn uncallable(status: &StatusResponse) -> Option<Finding> {
    let addresses = Some(status.uncallable.join(", ")).filter(|addresses| !addresses.is_empty())?;
    let detail = format!(
        "this node cannot connect to {addresses}, although it gets calls from there; NAT, a \
         firewall or a wrong --advertise is in the way"
    );
    Some(Finding::fault(
        CHECK,
        detail,
        "run `gossip-cdn doctor` on that machine",
    ))
}

/// Members with which this node can exchange only small messages.
fn stalled(status: &StatusResponse) -> Option<Finding> {
    let addresses =
        Some(status.stalled_links.join(", ")).filter(|addresses| !addresses.is_empty())?;
    let detail = format!(
        "small messages pass between this node and {addresses}, but large ones are dropped, so no \
         file gets through"
    );
    let remedy = "lower the MTU of the tunnel or interface between them, and let ICMP \"packet \
                  too big\" through the firewalls";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Whether all hidden members depend on one node.
fn single_relay(known: &Members) -> Option<Finding> {
    let relays: BTreeSet<&str> = known
        .current()
        .flat_map(|member| &member.relays)
        .map(String::as_str)
        .collect();
    let reachable = known
        .current()
        .filter(|member| member.relays.is_empty())
        .count();
    (relays.len() == 1 && reachable == 1).then(|| {
        let only = addresses(known, relays.into_iter());
        let detail = format!(
            "only {only} accepts connections from all members, so strong writes and new copies \
             depend on it"
        );
        Finding::warning(
            CHECK,
            detail,
            "add a second node that accepts connections, or forward the port of one that is \
             behind NAT",
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_hidden_node_is_fine_unless_no_relay_helps_and_one_relay_is_a_risk() {
        let member = |id: &str, relays: Value| json!({"id": id, "address": format!("http://{id}"), "self": id == "home", "relays": relays, "state": "alive", "incarnation": 1, "voter": true});
        let verdicts = |reachability: ReachabilityStatus, members: &[Value]| {
            let status = StatusResponse {
                reachability,
                blocked_callers: vec!["a".into()],
                ..Default::default()
            };
            let findings = check(
                &status,
                &serde_json::from_value(json!({"members": members})).unwrap(),
            );
            assert!(
                findings
                    .iter()
                    .all(|finding| finding.detail.contains("http://a")),
                "{findings:?}"
            );
            Vec::from_iter(findings.into_iter().map(|finding| finding.verdict))
        };
        let members = [
            member("home", json!(["a"])),
            member("a", json!([])),
            member("b", json!([])),
        ];
        assert_eq!(
            verdicts(ReachabilityStatus::Relayed, &members),
            [Verdict::Fine]
        );
        assert_eq!(
            verdicts(ReachabilityStatus::Relayed, &members[..2]),
            [Verdict::Fine, Verdict::Warning]
        );
        let mut down = members.clone();
        down[1]["state"] = "dead".into();
        let is_stranded = |members: &[Value]| {
            without_relay(&serde_json::from_value(json!({"members": members})).unwrap()).is_some()
        };
        assert!(is_stranded(&down) && !is_stranded(&members));
        assert_eq!(
            [
                verdicts(ReachabilityStatus::Unreachable, &members),
                verdicts(ReachabilityStatus::Direct, &members)
            ],
            [[Verdict::Fault]; 2]
        );
    }
}
