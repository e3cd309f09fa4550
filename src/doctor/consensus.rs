//! The checks of the consensus that strong buckets, conditional writes and messages depend on.

use gossip_cdn_schema::members::MemberStatus::{Alive, Expelled, Forgotten, Suspect};
use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::{EpochResponse, ForkResponse, StatusResponse};

use super::Finding;

const CHECK: &str = "consensus";
/// The largest network that creates a history by itself.
const MAX_SELF_FOUNDING_NODES: usize = 3;

/// Checks that the node belongs to the right history (replicated log), and that a majority of its
/// voters is running. `misses_majority` says that the node has just failed to reach a majority.
pub(super) fn check_history(
    status: &StatusResponse,
    members: &Members,
    misses_majority: bool,
) -> Finding {
    let history = &status.history;
    let detail = format!(
        "{} delivered, {} pending",
        counted(history.messages, "message"),
        history.pending
    );
    if status.epoch.history.is_none() {
        return report_missing_history(&detail, members);
    }

    let forks: Vec<String> = history.forks.iter().map(describe_fork).collect();
    if !forks.is_empty() {
        let remedy = "a node violated the protocol, or a voter's folder was put back without \
                      `gossip-cdn restore`. Do not rely on the order of messages and writes from \
                      that log position on; see \"When the history has forked\" in \
                      docs/failures.md";
        return Finding::fault(
            CHECK,
            format!("{detail}; the history has forked: {}", forks.join("; ")),
            remedy,
        );
    }
    if history.superseded {
        let others = history.apart.join(", ");
        let detail =
            format!("{detail}; other nodes use another history, which takes precedence: {others}");
        let remedy = "strong buckets and conditional writes fail here: run `gossip-cdn message \
                      adopt ID` on this node";
        return Finding::fault(CHECK, detail, remedy);
    }
    check_voters(&detail, status, members, misses_majority)
}

/// Warns if there are exactly two voters, because a majority then needs both.
pub(super) fn check_two_voters(epoch: &EpochResponse, members: &Members) -> Option<Finding> {
    if epoch.voters.len() != 2 {
        return None;
    }
    let own_live_nodes = members
        .current()
        .filter(|member| member.state == Alive && members.is_own(member))
        .count();
    let remedy = if own_live_nodes > 2 {
        "wait a minute if the third node has just joined. If it runs with --no-vote, restart it \
         without that flag, or add another node"
    } else {
        "add a third node, or use `gossip-cdn bucket consistency BUCKET eventual` for buckets that \
         must work without the other node; if one of the two is lost for good, run `gossip-cdn \
         data recover` on the other"
    };
    let detail = "two nodes vote, so strong buckets and conditional writes fail while either has \
                  crashed or is cut off";
    Some(Finding::warning("voters", detail, remedy))
}

/// Returns the finding for a node that has joined no history, which is the operator's word for the
/// replicated log. This is only a warning in a network that is small enough to create a log by
/// itself.
fn report_missing_history(detail: &str, members: &Members) -> Finding {
    let detail = format!("{detail}: the node belongs to no history");
    if members.current().count() > MAX_SELF_FOUNDING_NODES {
        let remedy = "strong buckets and conditional writes fail, and messages stay pending. A \
                      new node joins the history of the others within seconds; if no node has \
                      one, run `gossip-cdn data recover` on one node";
        return Finding::fault(CHECK, detail, remedy);
    }
    let remedy = "messages stay pending until the node joins a history. A network of up to three \
                  running nodes creates one at the first request for a bucket; to create one now, \
                  start one node with --found";
    Finding::warning(CHECK, detail, remedy)
}

/// Checks that enough voters are alive, and that this node keeps up with the log. Returns the most
/// serious finding, whose text begins with `summary`.
fn check_voters(
    summary: &str,
    status: &StatusResponse,
    members: &Members,
    misses_majority: bool,
) -> Finding {
    let StatusResponse { epoch, history, .. } = status;
    let voters = epoch.voters.len();
    let majority = voters / 2 + 1;
    let alive = count_voters(epoch, members, Alive);
    let suspect = count_voters(epoch, members, Suspect);
    let detail = format!("{summary}; {alive} of {voters} voters alive");

    // A node that hears from nobody is slow to declare the others dead. So suspected voters count
    // as down if the node has just failed to reach a majority.
    let possibly_alive = if misses_majority {
        alive
    } else {
        alive + suspect
    };
    if possibly_alive < majority {
        let remedy = "restart the voting nodes that are down; if they are running, this node is \
                      cut off from them, so check the network and the firewalls. Until a majority \
                      answers, strong buckets and conditional writes fail, and messages stay \
                      pending. If their disks are lost, run `gossip-cdn data recover` on one of \
                      the remaining nodes";
        return Finding::fault(CHECK, detail, remedy);
    }
    if history.full {
        let detail = format!(
            "{detail}; the node's disk is too full to apply new writes, so strong buckets fail \
             here"
        );
        return Finding::fault(CHECK, detail, super::storage::FREE_DISK);
    }
    if history.no_source {
        let detail = format!(
            "{detail}; the node must catch up, but no live node has all writes, so strong buckets \
             fail here"
        );
        let remedy =
            "start the nodes that are down; if their disks are lost, run `gossip-cdn data recover`";
        return Finding::fault(CHECK, detail, remedy);
    }

    if alive < majority {
        let detail =
            format!("{detail}, {suspect} suspected of being down: check again in half a minute");
        return Finding::unknown(CHECK, detail);
    }
    if history.catching_up {
        let detail = format!(
            "{detail}; the node is catching up, and does not vote or serve strong buckets yet"
        );
        let remedy = "wait; if this does not end, check that the node can reach the other voters";
        return Finding::warning(CHECK, detail, remedy);
    }
    // The history of another network has a check of its own.
    if let Some(other) = history.apart.first()
        && history.other_networks.is_empty()
    {
        let detail =
            format!("{detail}; the node recently discovered nodes with another history, {other}");
        let remedy = "messages are not delivered between the two histories: run `gossip-cdn \
                      message adopt ID` on the nodes of one history to move them to the other";
        return Finding::warning(CHECK, detail, remedy);
    }
    if !status.synchronised {
        let detail =
            format!("{detail}; the node is fetching the writes and messages that it missed");
        return Finding::unknown(CHECK, detail);
    }

    if alive == majority && alive < voters {
        let removed =
            count_voters(epoch, members, Forgotten) + count_voters(epoch, members, Expelled);
        let remedy = if alive + removed == voters {
            "wait: a node that was removed loses its vote after it has been offline for a minute"
        } else {
            "start the voters that are down. If one is permanently gone, run `gossip-cdn member \
             forget ID` so that it can be replaced"
        };
        let detail =
            format!("{detail}: if one more voter stops, strong buckets and messages stop too");
        return Finding::warning(CHECK, detail, remedy);
    }
    Finding::fine(CHECK, detail)
}

/// Counts the voters of `epoch` that are in this state.
fn count_voters(epoch: &EpochResponse, members: &Members, state: MemberStatus) -> usize {
    members
        .members
        .iter()
        .filter(|member| member.state == state && epoch.voters.contains(&member.id))
        .count()
}

/// Describes the slot at which this node's replicated log differs from that of another node.
fn describe_fork(fork: &ForkResponse) -> String {
    let slot = match fork.slot {
        Some(slot) => format!("slot {slot}"),
        None => "a slot".to_owned(),
    };
    let mut text = format!(
        "node {} and this node have different messages in {slot}",
        fork.node
    );
    if let (Some(round), Some(node)) = (fork.ballot, &fork.leader) {
        text += &format!(" (this node's messages came from leader {node}, in ballot {round})");
    }
    text
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::members::MemberResponse;
    use gossip_cdn_schema::members::MemberStatus::Dead;
    use gossip_cdn_schema::status::HistoryResponse;

    use super::*;
    use crate::Verdict;

    fn members(states: &[(&str, MemberStatus)]) -> Members {
        let member = |&(id, state): &(&str, _)| MemberResponse {
            id: id.into(),
            state,
            ..MemberResponse::default()
        };
        Members {
            members: states.iter().map(member).collect(),
        }
    }

    /// The status of a node that is up to date in a history with these voters. Without voters, it
    /// has no history.
    fn status(voters: &[&str]) -> StatusResponse {
        let history = (!voters.is_empty()).then(|| "h".to_owned());
        let epoch = EpochResponse {
            history,
            voters: voters.iter().map(|&voter| voter.to_owned()).collect(),
            ..Default::default()
        };
        StatusResponse {
            epoch,
            synchronised: true,
            ..Default::default()
        }
    }

    #[test]
    fn suspected_voters_are_a_fault_if_no_majority_answers() {
        let status = status(&["a", "b", "c"]);
        let verdict = |state, misses_majority| {
            check_history(
                &status,
                &members(&[("a", Alive), ("b", state)]),
                misses_majority,
            )
            .verdict
        };
        assert_eq!(
            [
                verdict(Suspect, true),
                verdict(Suspect, false),
                verdict(Alive, true)
            ],
            [Verdict::Fault, Verdict::Unknown, Verdict::Warning]
        );
    }

    #[test]
    fn a_fork_is_a_fault_that_names_node_slot_and_ballot() {
        let mut status = status(&["a"]);
        status.history.forks = vec![
            ForkResponse {
                node: "a".into(),
                slot: Some(7),
                ballot: Some(2),
                leader: Some("c".into()),
            },
            ForkResponse {
                node: "b".into(),
                ..Default::default()
            },
        ];
        let finding = check_history(&status, &Members::default(), false);
        let said = "node a and this node have different messages in slot 7 (this node's messages \
                    came from leader c, in ballot 2); node b and this node have different \
                    messages in a slot";
        assert!(
            finding.verdict == Verdict::Fault && finding.detail.ends_with(said),
            "{finding:?}"
        );
    }

    #[test]
    fn messages_that_wait_for_something_are_told() {
        let [a, b, c, d] = ["a", "b", "c", "d"];
        let members = members(&[(a, Alive), (b, Alive), (c, Dead), (d, Suspect)]);
        let judged = |voters: &[&str], apart: &[&str], synchronised: bool| {
            let mut status = StatusResponse {
                synchronised,
                ..status(voters)
            };
            status.history.apart = apart.iter().map(|&id| id.to_owned()).collect();
            check_history(&status, &members, false)
        };
        for (finding, verdict) in [
            (judged(&[a, b], &[], true), Verdict::Fine),
            (judged(&[a, b, c], &[], true), Verdict::Warning),
            (judged(&[a, b, c], &[], false), Verdict::Unknown),
            (judged(&[a, b], &["g"], true), Verdict::Warning),
            (judged(&[a, c], &["g"], true), Verdict::Fault),
            (judged(&[a, d], &["g"], true), Verdict::Unknown),
            (judged(&[a, c, d], &["g"], true), Verdict::Unknown),
            (judged(&[c, d], &[], true), Verdict::Fault),
            (judged(&[], &[], false), Verdict::Fault),
        ] {
            assert_eq!(finding.verdict, verdict, "{finding:?}");
            assert_eq!(
                finding.remedy.is_some(),
                matches!(verdict, Verdict::Warning | Verdict::Fault),
                "{finding:?}"
            );
        }
    }

    #[test]
    fn a_voter_that_is_forgotten_already_only_needs_time() {
        let status = status(&["a", "b", "c"]);
        for (state, remedy) in [
            (Dead, "start the voters"),
            (Forgotten, "wait"),
            (Expelled, "wait"),
        ] {
            let members = members(&[("a", Alive), ("b", Alive), ("c", state)]);
            assert!(
                check_history(&status, &members, false)
                    .remedy
                    .unwrap()
                    .starts_with(remedy),
                "{state:?}"
            );
        }
    }

    #[test]
    fn each_state_that_stops_strong_buckets_names_its_remedy() {
        let members = |count: usize| members(&vec![("a", Alive); count]);
        let judged = |voters: &[&str], flag: &str, count| {
            let mut status = status(voters);
            status.history = HistoryResponse {
                apart: vec!["g".into()],
                superseded: flag == "superseded",
                catching_up: flag == "catching_up",
                no_source: flag == "no_source",
                full: flag == "full",
                ..Default::default()
            };
            check_history(&status, &members(count), false)
        };
        for (finding, verdict, remedy) in [
            (judged(&[], "", 3), Verdict::Warning, "--found"),
            (
                judged(&[], "", 4),
                Verdict::Fault,
                "gossip-cdn data recover",
            ),
            (
                judged(&["a", "b", "c"], "", 1),
                Verdict::Fault,
                "gossip-cdn data recover",
            ),
            (
                judged(&["a", "b", "c"], "superseded", 1),
                Verdict::Fault,
                "gossip-cdn message adopt",
            ),
            (judged(&["a"], "catching_up", 1), Verdict::Warning, "wait"),
            (
                judged(&["a"], "no_source", 1),
                Verdict::Fault,
                "gossip-cdn data recover",
            ),
            (judged(&["a"], "full", 1), Verdict::Fault, "larger disk"),
        ] {
            assert!(
                finding.verdict == verdict
                    && finding
                        .remedy
                        .as_ref()
                        .is_some_and(|said| said.contains(remedy)),
                "{finding:?}"
            );
        }
    }

    #[test]
    fn only_two_voters_are_a_warning() {
        let warns = |count: usize| {
            check_two_voters(&status(&vec!["a"; count]).epoch, &Members::default()).is_some()
        };
        assert_eq!([1, 2, 3].map(warns), [false, true, false]);
    }

    #[test]
    fn a_third_node_is_not_asked_for_if_it_has_just_joined() {
        for (state, remedy) in [(Alive, "wait"), (Dead, "add a third node")] {
            let mut members = members(&[("a", Alive), ("b", Alive), ("c", state)]);
            members.members[0].is_self = true;
            let finding = check_two_voters(&status(&["a", "b"]).epoch, &members).unwrap();
            assert!(finding.remedy.unwrap().starts_with(remedy), "{state:?}");
        }
    }
}
