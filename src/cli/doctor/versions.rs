//! The checks of the releases and protocol versions that the members run.

use std::collections::BTreeMap;

use gossip_cdn_model::member::UPGRADE_ADVICE;
use serde_json::Value;

use super::Finding;
use crate::screen::{entries, text_of};

const CHECK: &str = "releases";

/// Names the members that the node cannot talk to, or else the releases of a network that has several. `map` is the
/// response of `/network`.
pub(super) fn check(status: &Value, map: &Value) -> Option<Finding> {
    incompatible(status, map).or_else(|| mixed(map))
}

/// Whether a voter is incompatible. It seems to be lost then, but the advice to recover would do harm.
pub(super) fn has_incompatible_voter(status: &Value) -> bool {
    entries(&status["epoch"], "voters").filter_map(Value::as_str).any(|id| !status["incompatible"][id].is_null())
}

fn incompatible(status: &Value, map: &Value) -> Option<Finding> {
    let describe = |(id, version): (&String, &Value)| {
        let member = entries(map, "nodes").find(|node| node["id"] == **id).unwrap_or(&Value::Null);
        format!("{id} at {} uses version {version}", text_of(member, "address"))
    };
    let members: Vec<String> = status["incompatible"].as_object().filter(|members| !members.is_empty())?.iter().map(describe).collect();
    let detail =
        format!("this node uses protocol version {}, and cannot talk to these members: {}", status["protocol"], members.join("; "));
    let remedy = format!("a release was skipped: put the previous binary back, or upgrade the nodes that are behind; {UPGRADE_ADVICE}");
    Some(Finding::fault(CHECK, detail, remedy))
}

fn mixed(map: &Value) -> Option<Finding> {
    let mut counts = BTreeMap::<String, usize>::new();
    for node in entries(map, "nodes").filter(|node| node["state"] == "alive" && node["protocol"].is_u64()) {
        *counts.entry(format!("{} (protocol {})", text_of(node, "version"), node["protocol"])).or_default() += 1;
    }
    let releases: Vec<String> = counts.iter().map(|(release, count)| format!("{count} with {release}")).collect();
    let remedy = "finish the upgrade before you begin the next one; `gossip-cdn member ls` shows the release of each node";
    (releases.len() > 1).then(|| Finding::warning(CHECK, format!("the nodes run different releases: {}", releases.join(", ")), remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_network_is_mixed_only_if_running_members_report_different_releases() {
        let node = |state: &str, version: &str, protocol: u32| json!({"state": state, "version": version, "protocol": protocol});
        let detail = |third: Value| {
            let map = json!({"nodes": [node("alive", "0.1.0", 3), node("alive", "0.1.0", 3), third]});
            check(&json!({"incompatible": {}}), &map).map(|finding| finding.detail)
        };
        let expected = "the nodes run different releases: 2 with 0.1.0 (protocol 3), 1 with 0.2.0 (protocol 4)";
        assert_eq!(detail(node("alive", "0.2.0", 4)).as_deref(), Some(expected));
        assert_eq!([detail(node("dead", "0.2.0", 4)), detail(json!({"state": "alive"}))], [None, None]);
    }

    #[test]
    fn only_an_incompatible_voter_explains_a_lost_majority() {
        let status = |id: &str| json!({"epoch": {"voters": ["a", "b"]}, "incompatible": {id: 5}});
        assert!(has_incompatible_voter(&status("b")) && !has_incompatible_voter(&status("c")));
    }
}
