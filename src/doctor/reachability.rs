//! The check of connections between members: whether the others can call the node, and whether it
//! can call them.

use std::collections::BTreeSet;

use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::status::{ReachabilityStatus, StatusResponse};

use super::Finding;

const CHECK: &str = "connections";

/// Checks the connections of a node that is inside its network. Returns no findings for a node that
/// is alone.
pub(super) fn check(status: &StatusResponse, known: &Members) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_incoming(status, known));
    findings.extend(check_outgoing(status));
    findings.extend(check_stalled_links(status));
    findings.extend(check_single_relay(known));
    findings
}

/// Reports a node behind NAT whose relays are all down. To such a node, other members behind NAT
/// seem to be lost although they are running.
pub(super) fn check_own_relays(known: &Members) -> Option<Finding> {
    let relay_ids = &known.own_entry()?.relays;
    let has_running_relay = known
        .members
        .iter()
        .filter(|member| relay_ids.contains(&member.id))
        .any(|relay| matches!(relay.state, MemberStatus::Alive | MemberStatus::Suspect));
    if relay_ids.is_empty() || has_running_relay {
        return None;
    }

    let relays = address_list(known, relay_ids);
    let detail = format!(
        "this node is behind NAT or a firewall, and its relays do not answer: {relays}. Other \
         hidden nodes may seem dead"
    );
    let remedy = "check this machine's connection, and start those nodes. If they are gone or \
                  have moved, run `gossip-cdn member introduce URL` on each hidden node, with the \
                  URL of a member that accepts connections (see docs/nat.md)";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Returns the addresses of the members with these ids, separated by commas. Skips unknown ids.
fn address_list<'a>(known: &Members, ids: impl IntoIterator<Item = &'a String>) -> String {
    let mut addresses = Vec::new();
    for id in ids {
        if let Some(member) = known.members.iter().find(|member| member.id == *id) {
            addresses.push(member.address.as_str());
        }
    }
    addresses.join(", ")
}

/// Reports whether and how the other members can connect to this node.
fn check_incoming(status: &StatusResponse, known: &Members) -> Option<Finding> {
    let address = &status.standing.address;
    let blocked = address_list(known, &status.blocked_callers);
    match status.reachability {
        ReachabilityStatus::Unreachable => {
            let detail = format!(
                "{blocked} cannot connect to this node at {address}, and no relay helps, so it \
                 accepts no writes and takes no vote"
            );
            Some(Finding::fault(CHECK, detail, firewall_remedy(status)))
        }
        ReachabilityStatus::Checking => {
            let detail = "the node is still finding out whether other members can connect to it";
            Some(Finding::unknown(CHECK, detail))
        }
        ReachabilityStatus::Relayed => {
            let relays = address_list(known, &known.own_entry()?.relays);
            let detail = format!(
                "this node is behind NAT or a firewall; members connect through a relay: {relays}"
            );
            Some(Finding::fine(CHECK, detail))
        }
        ReachabilityStatus::Direct if blocked.is_empty() => {
            let detail = format!("other members can connect to this node at {address}");
            Some(Finding::fine(CHECK, detail))
        }
        ReachabilityStatus::Direct => {
            let detail = format!(
                "{blocked} cannot connect to this node at {address}, although other members can"
            );
            Some(Finding::fault(CHECK, detail, firewall_remedy(status)))
        }
        ReachabilityStatus::Unknown => {
            let has_live_peer = known
                .members
                .iter()
                .any(|member| !member.is_self && member.state == MemberStatus::Alive);
            let detail = "no member has called this node since its start";
            has_live_peer.then(|| Finding::unknown(CHECK, detail))
        }
    }
}

/// Returns the remedy for a node to which some members cannot connect.
fn firewall_remedy(status: &StatusResponse) -> String {
    let open_port = "open this node's port in the firewall or forward it on the router, and set \
                     --advertise to the address that others must use";
    let alternative = if status.standing.closed {
        "otherwise check that a proxy or firewall in front of those members passes TLS on \
         unchanged, so that they can be relays"
    } else {
        "otherwise use a closed network, whose members relay for each other: see docs/nat.md"
    };
    format!("{open_port}; {alternative}")
}

/// Reports the members that call this node, but to which it cannot connect.
fn check_outgoing(status: &StatusResponse) -> Option<Finding> {
    let addresses = status.uncallable.join(", ");
    if addresses.is_empty() {
        return None;
    }
    let detail = format!(
        "this node cannot connect to {addresses}, although it gets calls from there; NAT, a \
         firewall or a wrong --advertise is in the way"
    );
    let remedy = "run `gossip-cdn doctor` on that machine";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Reports the members with which this node can exchange only small messages.
fn check_stalled_links(status: &StatusResponse) -> Option<Finding> {
    let addresses = status.stalled_links.join(", ");
    if addresses.is_empty() {
        return None;
    }
    let detail = format!(
        "small messages pass between this node and {addresses}, but large ones are dropped, so no \
         file gets through"
    );
    let remedy = "lower the MTU of the tunnel or interface between them, and let ICMP \"packet \
                  too big\" through the firewalls";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Warns if all members behind NAT depend on one relay, and no other member could replace it.
fn check_single_relay(known: &Members) -> Option<Finding> {
    // A member without relays accepts connections itself, and so could be a relay.
    let relay_ids: BTreeSet<&String> = known.current().flat_map(|member| &member.relays).collect();
    let directly_reachable = known
        .current()
        .filter(|member| member.relays.is_empty())
        .count();
    if relay_ids.len() != 1 || directly_reachable != 1 {
        return None;
    }

    let relay = address_list(known, relay_ids);
    let detail = format!(
        "only {relay} accepts connections from all members, so strong writes and new copies \
         depend on it"
    );
    let remedy =
        "add a second node that accepts connections, or forward the port of one that is behind NAT";
    Some(Finding::warning(CHECK, detail, remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_hidden_node_is_fine_unless_no_relay_helps_and_one_relay_is_a_risk() {
        let member = |id: &str, relays: Value| {
            json!({
                "id": id,
                "address": format!("http://{id}"),
                "self": id == "home",
                "relays": relays,
                "state": "alive",
                "incarnation": 1,
                "voter": true,
            })
        };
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
            check_own_relays(&serde_json::from_value(json!({"members": members})).unwrap())
                .is_some()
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
