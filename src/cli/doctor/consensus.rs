//! The checks of the consensus that strong buckets, conditional writes and messages depend on.

use gossip_cdn_schema::members::MemberStatus::{Alive, Expelled, Forgotten, Suspect};
use gossip_cdn_schema::members::{MemberResponse, Members};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::{EpochResponse, ForkResponse, StatusResponse};

use super::Finding;

const CHECK: &str = "consensus";
/// Up to so many nodes create a history by themselves.
const SELF_FOUNDING: usize = 3;

/// Whether the node belongs to the right history, and a majority of its voters is running.
/// `misses_majority` says that the node has just called them in vain.
pub(super) fn history(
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
        return without_history(&detail, members);
    }
    let forks: Vec<String> = history.forks.iter().map(fork).collect();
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
    majority(&detail, status, members, misses_majority)
}

/// Warns if there are two voters, because neither may fail.
pub(super) fn two_voters(epoch: &EpochResponse, members: &Members) -> Option<Finding> {
    let has_third = members
        .current()
        .filter(|member| member.state == Alive && members.is_own(member))
        .count()
        > 2;
    let remedy = if has_third {
        "wait a minute if the third node has just joined. If it runs with --no-vote, restart it \
         without that flag, or add another node"
    } else {
        "add a third node, or use `gossip-cdn bucket consistency BUCKET eventual` for buckets that \
         must work without the other node; if one of the two is lost for good, run `gossip-cdn \
         data recover` on the other"
    };
    let detail = "two nodes vote, so strong buckets and conditional writes fail while either has \
                  crashed or is cut off";
    (epoch.voters.len() == 2).then(|| Finding::warning("voters", detail, remedy))
}

fn without_history(detail: &str, members: &Members) -> Finding {
    let detail = format!("{detail}: the node belongs to no history");
    if members.current().count() > SELF_FOUNDING {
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

fn majority(
    detail: &str,
    status: &StatusResponse,
    members: &Members,
    misses_majority: bool,
) -> Finding {
    let StatusResponse { epoch, history, .. } = status;
    let votes = |member: &MemberResponse| epoch.voters.contains(&member.id);
    let count = |state| {
        members
            .members
            .iter()
            .filter(|member| member.state == state && votes(member))
            .count()
    };
    let all = epoch.voters.len();
    let alive = count(Alive);
    let suspect = count(Suspect);
    let detail = format!("{detail}; {alive} of {all} voters alive");
    // A node that hears nobody is slow to declare the others dead.
    if alive + suspect <= all / 2 || alive <= all / 2 && misses_majority {
        let remedy = "restart the voting nodes that are down; if they are running, this node is \
                      cut off from them, so check the network and the firewalls. Until a majority \
                      answers, strong buckets and conditional writes fail, and messages stay \
                      pending. If their disks are lost, run `gossip-cdn data recover` on one of \
                      the remaining nodes";
        Finding::fault(CHECK, detail, remedy)
    } else if history.full {
        let detail = format!(
            "{detail}; the node's disk is too full to apply new writes, so strong buckets fail \
             here"
        );
        Finding::fault(CHECK, detail, super::storage::FREE_DISK)
    } else if history.no_source {
        let detail = format!(
            "{detail}; the node must catch up, but no live node has all writes, so strong buckets \
             fail here"
        );
        Finding::fault(
            CHECK,
            detail,
            "start the nodes that are down; if their disks are lost, run `gossip-cdn data recover`",
        )
    } else if alive <= all / 2 {
        Finding::unknown(
            CHECK,
            format!("{detail}, {suspect} suspected of being down: check again in half a minute"),
        )
    } else if history.catching_up {
        let detail = format!(
            "{detail}; the node is catching up, and does not vote or serve strong buckets yet"
        );
        Finding::warning(
            CHECK,
            detail,
            "wait; if this does not end, check that the node can reach the other voters",
        )
    } else if let Some(other) = history.apart.first() {
        let remedy = "messages are not delivered between the two histories: run `gossip-cdn \
                      message adopt ID` on the nodes of one history to move them to the other";
        Finding::warning(
            CHECK,
            format!("{detail}; the node recently discovered nodes with another history, {other}"),
            remedy,
        )
    } else if !status.synchronised {
        Finding::unknown(
            CHECK,
            format!("{detail}; the node is fetching the writes and messages that it missed"),
        )
    } else if alive < all && alive <= all / 2 + 1 {
        let remedy = if alive + count(Forgotten) + count(Expelled) == all {
            "wait: a node that was removed loses its vote after it has been offline for a minute"
        } else {
            "start the voters that are down. If one is permanently gone, run `gossip-cdn member \
             forget ID` so that it can be replaced"
        };
        Finding::warning(
            CHECK,
            format!("{detail}: if one more voter stops, strong buckets and messages stop too"),
            remedy,
        )
    } else {
        Finding::fine(CHECK, detail)
    }
}

/// What the status knows about a fork, in words.
fn fork(fork: &ForkResponse) -> String {
    let slot = fork
        .slot
        .map_or_else(|| "a slot".to_owned(), |slot| format!("slot {slot}"));
    let ballot = fork.ballot.zip(fork.coordinator.as_ref());
    let ballot = ballot
        .map(|(round, node)| {
            format!(" (this node's messages came from coordinator {node}, in ballot {round})")
        })
        .unwrap_or_default();
    format!(
        "node {} and this node have different messages in {slot}{ballot}",
        fork.node
    )
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::members::MemberStatus::{self, Dead};
    use gossip_cdn_schema::status::HistoryResponse;

    use super::*;
    use crate::doctor::Verdict;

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
            history(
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
                coordinator: Some("c".into()),
            },
            ForkResponse {
                node: "b".into(),
                ..Default::default()
            },
        ];
        let finding = history(&status, &Members::default(), false);
        let said = "node a and this node have different messages in slot 7 (this node's messages \
                    came from coordinator c, in ballot 2); node b and this node have different \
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
            history(&status, &members, false)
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
                history(&status, &members, false)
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
            history(&status, &members(count), false)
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
            two_voters(&status(&vec!["a"; count]).epoch, &Members::default()).is_some()
        };
        assert_eq!([1, 2, 3].map(warns), [false, true, false]);
    }

    #[test]
    fn a_third_node_is_not_asked_for_if_it_has_just_joined() {
        for (state, remedy) in [(Alive, "wait"), (Dead, "add a third node")] {
            let mut members = members(&[("a", Alive), ("b", Alive), ("c", state)]);
            members.members[0].is_self = true;
            let finding = two_voters(&status(&["a", "b"]).epoch, &members).unwrap();
            assert!(finding.remedy.unwrap().starts_with(remedy), "{state:?}");
        }
    }
}
