//! The checks of membership: whether the node is in the right network, whether that network accepts it, and whether
//! the other members are running.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::admission::NotAdmitted;
use serde_json::Value;

use super::Finding;
use crate::error::CommandError;
use crate::owners::{BACK_UP, is_current, key_holders, own_entry};
use crate::screen::{entries, printable, text_of};

const CHECK: &str = "members";
const ABSENT: &str = "see `gossip-cdn members`; check that the nodes are running and reachable at the addresses they advertise \
                      (--advertise); use `gossip-cdn forget ID` for nodes that are permanently gone";
const REINVITE: &str = "run `gossip-cdn invite` on a node with the owner key, and restart this node with --join and the new invitation";

/// Why the node is outside the network that it should be in, if it is.
pub(super) fn exclusion(status: &Value, known: &Value) -> Option<Finding> {
    second_network(status, known).or_else(|| rejected(status, known)).or_else(|| not_joined(status, known))
}

/// The findings about the other members, for a node that is inside its network.
pub(super) fn check(status: Result<&Value, &CommandError>, known: Result<&Value, &CommandError>) -> Vec<Finding> {
    let status = status.unwrap_or(&Value::Null);
    match known {
        Ok(known) => {
            let others = refusing_addresses(status, known).chain(foreign_callers(status, known)).chain(owner_key(known));
            [states(status, known)].into_iter().chain(others).collect()
        }
        Err(error) => vec![Finding::fault(CHECK, error.to_string(), ABSENT)],
    }
}

fn is_alone(known: &Value) -> bool {
    entries(known, "members").count() == 1
}

fn list(status: &Value, field: &str) -> Option<String> {
    Some(printable(&Vec::from_iter(entries(status, field).filter_map(Value::as_str)).join(", "))).filter(|list| !list.is_empty())
}

/// A founder that has lost its data folder creates a new network, while the members of the old one keep calling it.
/// Anybody can make such a call, so it is a fault only at a node that has no files to lose by the advice.
fn second_network(status: &Value, known: &Value) -> Option<Finding> {
    let callers = list(status, "foreign_callers").filter(|_| is_alone(known) && status["blobs"] == 0)?;
    let detail = format!("this node has created a new network, but members of another network expect one of theirs here: {callers}");
    let remedy = "if they are yours, this node has lost its data folder. If its disk is only unmounted, mount it and restart the node. \
                  Otherwise stop the node, move the new data folder aside, and start it with `--join owner.key` (your key backup) \
                  and without --closed. Without a backup, see \"If the first node loses its disk\" in docs/running.md";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// The same calls at a node that has files.
fn foreign_callers(status: &Value, known: &Value) -> Option<Finding> {
    let callers = list(status, "foreign_callers").filter(|_| is_alone(known))?;
    let detail = format!("nodes that claim to belong to another network have called this one: {callers}");
    let remedy = "nothing needs to be done if this node has all its files. If older files are missing, see \"If the first node loses \
                  its disk\" in docs/running.md";
    Some(Finding::warning(CHECK, detail, remedy))
}

/// The whole network rejects this node.
fn rejected(status: &Value, known: &Value) -> Option<Finding> {
    let why = status["refused"].as_str()?;
    let is = |reason: NotAdmitted| why.contains(&reason.to_string());
    let is_expelled = is(NotAdmitted::Expelled);
    // A node with the owner key needs no invitation. It has only called the wrong address.
    let needs_address = is_alone(known) && has_owner_key(known) && ![NotAdmitted::Ended, NotAdmitted::Used].into_iter().any(is);
    let accepts =
        |member: &Value| member["self"] != true && member["state"] == "alive" && status["refusals"][text_of(member, "address")].is_null();
    if !is_expelled && (needs_address || entries(known, "members").any(accepts)) {
        return None;
    }
    let remedy = if is_expelled {
        format!("this node cannot rejoin with its data folder: move the folder aside, {REINVITE}")
    } else if is(NotAdmitted::OldKey) {
        format!("this data folder is an old copy: stop this node, run `gossip-cdn restore --in-place --data DIR`, then {REINVITE}")
    } else if status["closed"] == true {
        format!("{REINVITE}; it keeps its data. A node that joins by URL with the root key only needs a restart")
    } else {
        "give all nodes the same --cluster and the same version; to enter a closed network, start this node with --join".to_owned()
    };
    Some(Finding::fault(CHECK, format!("other nodes reject this node, so its data is not replicated: {why}"), remedy))
}

fn has_owner_key(known: &Value) -> bool {
    own_entry(known).is_some_and(|own| own["has_owner_key"] == true)
}

/// The node was invited, but has never met a member.
fn not_joined(status: &Value, known: &Value) -> Option<Finding> {
    let entrances = list(status, "entrances").filter(|_| is_alone(known))?;
    let otherwise = if has_owner_key(known) {
        format!(
            "give this node the address of a running member: curl -u \"$(cat DATA_FOLDER/admin-key)\" --json \
             '{{\"address\": \"http://MEMBER:7701\"}}' {}/members",
            text_of(status, "address")
        )
    } else {
        REINVITE.to_owned()
    };
    let detail = format!("this node has not joined its network yet: no member has accepted it at {entrances}");
    Some(Finding::fault(CHECK, detail, format!("check that a member runs there and is reachable from this machine; otherwise {otherwise}")))
}

/// Single addresses that reject this node, which says nothing about the rest of the network.
fn refusing_addresses<'a>(status: &'a Value, known: &'a Value) -> impl Iterator<Item = Finding> + 'a {
    status["refusals"].as_object().into_iter().flatten().filter_map(|(address, why)| {
        // A node calls itself if it has taken over the address of a former member.
        let at_address = entries(known, "members").filter(|member| member["address"] == **address && status["address"] != **address);
        let id = text_of(at_address.filter(|member| is_current(member)).min_by_key(|member| member["state"] != "alive")?, "id");
        let (address, why) = (printable(address), why.as_str()?);
        Some(if why.contains(&NotAdmitted::Uninvited.to_string()) {
            Finding::fault(
                CHECK,
                format!("the node at {address} belongs to another network; the member {id} that was there may have lost its data folder"),
                format!(
                    "run `gossip-cdn doctor` on that machine; if the member's data is gone for good, run `gossip-cdn forget {id}` here"
                ),
            )
        } else {
            Finding::fault(
                CHECK,
                format!("the node at {address} rejects this node: {why}"),
                "run `gossip-cdn doctor` on that machine; if it was offline when this node joined, give it this node's address with \
                 POST /members",
            )
        })
    })
}

/// Whether the network could still get new nodes after the loss of this one.
fn owner_key(known: &Value) -> Option<Finding> {
    // An open network has no owners, and a single node has nothing to rejoin.
    own_entry(known).filter(|own| own["owner"].is_string() && !is_alone(known))?;
    match key_holders(known) {
        0 => Some(Finding::warning(
            "owner key",
            "no member has the owner key, so nobody can invite or expel nodes",
            "restart one of your nodes with `--join owner.key` (the file from `gossip-cdn key backup`)",
        )),
        // The node cannot know whether a backup is kept.
        1 if has_owner_key(known) => Some(Finding::unknown("owner key", BACK_UP)),
        _ => None,
    }
}

fn states(status: &Value, known: &Value) -> Finding {
    let count = |state: &str| entries(known, "members").filter(|member| member["state"] == state).count();
    let detail = format!("{} alive, {} suspect, {} dead, {} left", count("alive"), count("suspect"), count("dead"), count("left"));
    let overbooked = entries(known, "members").filter(|member| member["overbooked"] == true);
    let overbooked: Vec<&str> = overbooked.filter_map(|member| member["id"].as_str()).collect();
    if !overbooked.is_empty() {
        let detail =
            format!("{detail}; these nodes joined with an invitation that was used more often than allowed: {}", overbooked.join(", "));
        Finding::warning(CHECK, detail, "if you do not recognise one of these nodes, remove it with `gossip-cdn expel ID`")
    } else if let Some(address) = shared_address(known) {
        let remedy = "give each node its own address with --advertise: only one node is reachable at a shared address";
        Finding::warning(CHECK, format!("{detail}: several nodes advertise {address}"), remedy)
    } else if count("suspect") + count("dead") > 0 {
        Finding::warning(CHECK, detail, ABSENT)
    } else if count("alive") + count("left") < 2 {
        let remedy = if status["closed"] == true {
            "data is not replicated: to add a node, run `gossip-cdn invite` on the node that created the network"
        } else {
            "data is not replicated: start a second node with the same --bootstrap and --cluster"
        };
        Finding::warning(CHECK, format!("{detail}: the node has no peers"), remedy)
    } else {
        Finding::fine(CHECK, detail)
    }
}

/// An address that several living nodes advertise. A dead one may have had it before.
fn shared_address(known: &Value) -> Option<&str> {
    let lives = |member: &&Value| member["state"] == "alive" || member["state"] == "suspect";
    let mut seen = BTreeSet::new();
    entries(known, "members").filter(lives).filter_map(|member| member["address"].as_str()).find(|address| !seen.insert(*address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn details(status: Value, states: [&str; 3]) -> String {
        let member = |(state, address)| json!({"state": state, "address": address});
        let known: Vec<Value> = states.into_iter().zip(["http://a", "http://b", "http://b"]).map(member).collect();
        let known = json!({"members": known});
        let findings = exclusion(&status, &known).map_or_else(|| check(Ok(&status), Ok(&known)), |finding| vec![finding]);
        assert!(findings.iter().all(|finding| finding.remedy.is_some()));
        findings.into_iter().map(|finding| finding.detail).collect()
    }

    #[test]
    fn nodes_that_advertise_one_address_are_told() {
        assert!(details(json!({}), ["alive"; 3]).ends_with("several nodes advertise http://b"));
        assert!(!details(json!({}), ["alive", "dead", "alive"]).contains("advertise"));
    }

    #[test]
    fn a_strangers_call_hides_no_check_of_a_node_that_has_files() {
        let known = json!({"members": [{"state": "alive", "self": true}]});
        let status = |blobs: u64| json!({"blobs": blobs, "foreign_callers": ["http://a"]});
        assert!(exclusion(&status(0), &known).is_some() && exclusion(&status(1), &known).is_none());
        assert!(check(Ok(&status(1)), Ok(&known)).iter().any(|finding| finding.detail.contains("http://a")));
    }

    #[test]
    fn a_refusal_among_members_that_answer_is_blamed_on_its_address_until_that_member_is_forgotten() {
        let status = || json!({"refused": "why", "refusals": {"http://a": "why"}});
        assert!(details(status(), ["alive", "dead", "dead"]).starts_with("other nodes reject"));
        assert!(details(status(), ["alive", "alive", "dead"]).ends_with("the node at http://a rejects this node: why"));
        assert!(!details(status(), ["forgotten", "alive", "dead"]).contains("reject"));
        let own = json!({"address": "http://a", "refusals": {"http://a": "why"}});
        assert!(!details(own, ["dead", "alive", "dead"]).contains("reject"));
    }
}
