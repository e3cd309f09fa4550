//! The checks of the consensus that strong buckets, conditional writes and messages depend on.

use serde_json::Value;

use super::Finding;
use crate::error::CommandError;
use crate::owners::is_current;
use crate::screen::entries;

const CHECK: &str = "consensus";
/// Up to so many nodes create a history by themselves.
const SELF_FOUNDING: usize = 3;

/// Whether the node belongs to the right history, and a majority of its voters is running.
pub(super) fn history(status: Result<&Value, &CommandError>, members: Result<&Value, &CommandError>) -> Finding {
    let (Ok(status), Ok(members)) = (status, members) else {
        return Finding::unknown(CHECK, "cannot read the node's status or member list");
    };
    let history = &status["history"];
    let (Some(delivered), Some(pending)) = (history["messages"].as_u64(), history["pending"].as_u64()) else {
        return Finding::unknown(CHECK, "the node does not report its history");
    };
    let detail = format!("{delivered} messages delivered, {pending} pending");
    if status["epoch"]["history"].is_null() {
        return without_history(&detail, members);
    }
    let forks: Vec<String> = entries(history, "forks").map(fork).collect();
    if !forks.is_empty() {
        let remedy = "a node violated the protocol, or a voter's folder was put back without `gossip-cdn restore`. Do not rely on \
            the order of messages and writes from that log position on; see \"When the history has forked\" in docs/running.md";
        return Finding::fault(CHECK, format!("{detail}; the history has forked: {}", forks.join("; ")), remedy);
    }
    if history["superseded"] == true {
        let others = Vec::from_iter(entries(history, "apart").filter_map(Value::as_str)).join(", ");
        let detail = format!("{detail}; other nodes use another history, which takes precedence: {others}");
        let remedy = "strong buckets and conditional writes fail here: run `gossip-cdn adopt-history ID` on this node";
        return Finding::fault(CHECK, detail, remedy);
    }
    majority(&detail, status, members)
}

/// Warns if there are two voters, because neither may fail.
pub(super) fn two_voters(status: &Value) -> Option<Finding> {
    let remedy = "add a third node, or use `gossip-cdn bucket consistency BUCKET eventual` for buckets that must work without the other \
                  node; if one of the two is lost for good, run `gossip-cdn recover` on the other";
    let detail = "two nodes vote, so strong buckets and conditional writes fail while either has crashed or is cut off";
    (entries(&status["epoch"], "voters").count() == 2).then(|| Finding::warning("voters", detail, remedy))
}

fn without_history(detail: &str, members: &Value) -> Finding {
    let detail = format!("{detail}: the node belongs to no history");
    let is_member = |member: &&Value| is_current(member);
    if entries(members, "members").filter(is_member).count() > SELF_FOUNDING {
        let remedy = "strong buckets and conditional writes fail, and messages stay pending. A new node joins the history of the others \
            within seconds; if no node has one, run `gossip-cdn recover` on one node";
        return Finding::fault(CHECK, detail, remedy);
    }
    let remedy = "messages stay pending until the node joins a history. A network of up to three running nodes creates one at the \
        first request for a bucket; to create one now, start one node with --found";
    Finding::warning(CHECK, detail, remedy)
}

fn majority(detail: &str, status: &Value, members: &Value) -> Finding {
    let (epoch, history) = (&status["epoch"], &status["history"]);
    let votes = |member: &Value| entries(epoch, "voters").any(|voter| *voter == member["id"]);
    let count = |state: &str| entries(members, "members").filter(|member| member["state"] == state && votes(member)).count();
    let (all, alive, suspect) = (entries(epoch, "voters").count(), count("alive"), count("suspect"));
    let detail = format!("{detail}; {alive} of {all} voters alive");
    if alive + suspect <= all / 2 {
        let remedy = "restart the voting nodes that are down: until a majority is running, strong buckets and conditional writes fail, \
            and messages stay pending. If their disks are lost, run `gossip-cdn recover` on one of the remaining nodes";
        Finding::fault(CHECK, detail, remedy)
    } else if history["full"] == true {
        let detail = format!("{detail}; the node's disk is too full to apply new writes, so strong buckets fail here");
        Finding::fault(CHECK, detail, "delete blobs, or give the data folder a larger disk")
    } else if history["no_source"] == true {
        let detail = format!("{detail}; the node must catch up, but no live node has all writes, so strong buckets fail here");
        Finding::fault(CHECK, detail, "start the nodes that are down; if their disks are lost, run `gossip-cdn recover`")
    } else if alive <= all / 2 {
        Finding::unknown(CHECK, format!("{detail}, {suspect} suspected of being down: check again in half a minute"))
    } else if history["catching_up"] == true {
        let detail = format!("{detail}; the node is catching up, and does not vote or serve strong buckets yet");
        Finding::warning(CHECK, detail, "wait; if this does not end, check that the node can reach the other voters")
    } else if let Some(other) = entries(history, "apart").next().and_then(Value::as_str) {
        let remedy = "messages are not delivered between the two histories: run `gossip-cdn adopt-history ID` on the nodes of one \
            history to move them to the other";
        Finding::warning(CHECK, format!("{detail}; the node recently discovered nodes with another history, {other}"), remedy)
    } else if status["synchronised"] == false {
        Finding::unknown(CHECK, format!("{detail}; the node is fetching the writes and messages that it missed"))
    } else if alive < all && alive <= all / 2 + 1 {
        let remedy = if alive + count("forgotten") + count("expelled") == all {
            "wait: a node that was removed loses its vote after it has been offline for a minute"
        } else {
            "start the voters that are down. If one is permanently gone, run `gossip-cdn forget ID` so that it can be replaced"
        };
        Finding::warning(CHECK, format!("{detail}: if one more voter stops, strong buckets and messages stop too"), remedy)
    } else {
        Finding::fine(CHECK, detail)
    }
}

/// What the status knows about a fork, in words.
fn fork(fork: &Value) -> String {
    let slot = fork["slot"].as_u64().map_or_else(|| "a slot".to_owned(), |slot| format!("slot {slot}"));
    let ballot = fork["ballot"].as_u64().zip(fork["coordinator"].as_str());
    let ballot =
        ballot.map(|(round, node)| format!(" (this node's messages came from coordinator {node}, in ballot {round})")).unwrap_or_default();
    format!("node {} and this node have different messages in {slot}{ballot}", fork["node"].as_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn a_fork_is_a_fault_that_names_node_slot_and_ballot() {
        let forks = json!([{"node": "a", "slot": 7, "ballot": 2, "coordinator": "c"}, {"node": "b", "slot": null}]);
        let status = json!({"epoch": {"history": "h"}, "history": {"messages": 7, "pending": 0, "forks": forks}});
        let finding = history(Ok(&status), Ok(&json!({})));
        let said = "node a and this node have different messages in slot 7 (this node's messages came from coordinator c, in ballot 2); \
             node b and this node have different messages in a slot";
        assert!(finding.verdict == Verdict::Fault && finding.detail.ends_with(said), "{finding:?}");
    }

    #[test]
    fn messages_that_wait_for_something_are_told() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|number| uuid::Builder::from_custom_bytes([number; 16]).into_uuid());
        let member = |id, state| json!({"id": id, "state": state, "address": "http://a", "incarnation": 1});
        let members = json!({"members": [member(a, "alive"), member(b, "alive"), member(c, "dead"), member(d, "suspect")]});
        let judged = |id: Value, voters: &[uuid::Uuid], apart: &[&str], synchronised: bool| {
            let status = json!({
                "epoch": {"history": id, "voters": voters},
                "history": {"messages": 7, "pending": 2, "apart": apart},
                "synchronised": synchronised,
            });
            history(Ok(&status), Ok(&members))
        };
        for (finding, verdict) in [
            (judged(json!("h"), &[a, b], &[], true), Verdict::Fine),
            (judged(json!("h"), &[a, b, c], &[], true), Verdict::Warning),
            (judged(json!("h"), &[a, b, c], &[], false), Verdict::Unknown),
            (judged(json!("h"), &[a, b], &["g"], true), Verdict::Warning),
            (judged(json!("h"), &[a, c], &["g"], true), Verdict::Fault),
            (judged(json!("h"), &[a, d], &["g"], true), Verdict::Unknown),
            (judged(json!("h"), &[a, c, d], &["g"], true), Verdict::Unknown),
            (judged(json!("h"), &[c, d], &[], true), Verdict::Fault),
            (judged(Value::Null, &[], &[], false), Verdict::Fault),
            (history(Ok(&json!({})), Ok(&members)), Verdict::Unknown),
        ] {
            assert_eq!(finding.verdict, verdict, "{finding:?}");
            assert_eq!(finding.remedy.is_some(), matches!(verdict, Verdict::Warning | Verdict::Fault), "{finding:?}");
        }
    }

    #[test]
    fn a_voter_that_is_forgotten_already_only_needs_time() {
        let status = json!({"epoch": {"history": "h", "voters": ["a", "b", "c"]}, "history": {"messages": 0, "pending": 0}});
        for (state, remedy) in [("dead", "start the voters"), ("forgotten", "wait"), ("expelled", "wait")] {
            let members = json!({"members": [{"id": "a", "state": "alive"}, {"id": "b", "state": "alive"}, {"id": "c", "state": state}]});
            assert!(history(Ok(&status), Ok(&members)).remedy.unwrap().starts_with(remedy), "{state}");
        }
    }

    #[test]
    fn each_state_that_stops_strong_buckets_names_its_remedy() {
        let members = |count: usize| json!({"members": vec![json!({"id": "a", "state": "alive"}); count]});
        let judged = |id: Value, voters: &[&str], flag: &str, count| {
            let status = json!({
                "epoch": {"history": id, "voters": voters},
                "history": {"messages": 0, "pending": 0, "apart": ["g"], flag: true},
            });
            history(Ok(&status), Ok(&members(count)))
        };
        for (finding, verdict, remedy) in [
            (judged(Value::Null, &[], "", 3), Verdict::Warning, "--found"),
            (judged(Value::Null, &[], "", 4), Verdict::Fault, "gossip-cdn recover"),
            (judged(json!("h"), &["a", "b", "c"], "", 1), Verdict::Fault, "gossip-cdn recover"),
            (judged(json!("h"), &["a", "b", "c"], "superseded", 1), Verdict::Fault, "gossip-cdn adopt-history"),
            (judged(json!("h"), &["a"], "catching_up", 1), Verdict::Warning, "wait"),
            (judged(json!("h"), &["a"], "no_source", 1), Verdict::Fault, "gossip-cdn recover"),
            (judged(json!("h"), &["a"], "full", 1), Verdict::Fault, "larger disk"),
        ] {
            assert!(finding.verdict == verdict && finding.remedy.as_ref().is_some_and(|said| said.contains(remedy)), "{finding:?}");
        }
    }

    #[test]
    fn only_two_voters_are_a_warning() {
        let warns = |count: usize| two_voters(&json!({"epoch": {"voters": vec!["a"; count]}})).is_some();
        assert_eq!([1, 2, 3].map(warns), [false, true, false]);
    }
}
