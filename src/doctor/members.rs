//! The checks of membership: whether the node is in the right network, whether that network accepts
//! it, and whether the other members are running.

use std::collections::BTreeSet;

use gossip_cdn_client::client::printable;
use gossip_cdn_model::admission::NotAdmitted;
use gossip_cdn_model::member::UPGRADE_ADVICE;
use gossip_cdn_platform::url::BaseUrl;
use gossip_cdn_schema::members::MemberStatus::{Alive, Dead, Left, Suspect};
use gossip_cdn_schema::members::{MemberResponse, Members};
use gossip_cdn_schema::status::{RefusalReason, Standing, StatusResponse};

use super::Finding;

const CHECK: &str = "members";
/// The most silent members that one finding names.
const MAX_NAMED: usize = 5;
const CHECK_ABSENT_NODES: &str = "run `gossip-cdn doctor` on these machines; check that the nodes \
                                  are running and reachable at the addresses they advertise \
                                  (--advertise); use `gossip-cdn member forget ID` for nodes that \
                                  are permanently gone";
const REINVITE: &str = "run `gossip-cdn invite` on a node with the network secret, and restart \
                        this node with --join and the new invitation";
const SHARE_SECRET: &str = "run `gossip-cdn secret` on the machine of a node that has the network \
                            secret, and restart all your nodes with the settings that it prints";

/// Reports why the node is outside the network that it should be in. Returns `None` if it is
/// inside.
pub(super) fn check_exclusion(
    standing: &Standing,
    known: &Members,
    has_files: bool,
) -> Option<Finding> {
    // Anybody can pretend to call from another network, and the remedy for such calls is to move
    // the data folder aside. So suggest it only to a node that has no files to lose.
    if !has_files && let Some(finding) = check_second_network(standing, known) {
        return Some(finding);
    }
    check_rejection(standing, known).or_else(|| check_not_joined(standing, known))
}

/// Runs the checks of the other members, for a node that is inside its network.
pub(super) fn check(standing: &Standing, known: &Members) -> Vec<Finding> {
    let mut findings = vec![check_member_states(standing, known)];
    findings.extend(check_silent_members(known));
    findings.extend(check_shared_machine(known));
    findings.extend(check_shared_name(known));
    for (address, reason) in &standing.refusals {
        findings.extend(check_refusal(standing, known, address, reason));
    }
    findings.extend(check_foreign_callers(standing, known));
    findings.extend(check_secret(standing, known));
    findings.extend(check_set_aside_database(standing));
    findings
}

/// Warns if the node has changed its id since its start, because another node had the same one.
pub(super) fn check_copied_folder(status: &StatusResponse) -> Option<Finding> {
    // A node's id comes from its key, so each new key that it has taken is a change of its id.
    let id_changes = status.counters.get("keys_taken").copied().unwrap_or(0);
    if id_changes == 0 {
        return None;
    }
    let detail = "this node's data folder was copied or put back, so the node has taken a new id, \
                  and has kept its files";
    let remedy = "if the old id is dead in `gossip-cdn member ls`, run `gossip-cdn member forget \
                  ID`. Next time, give a new node an empty folder, or run `gossip-cdn restore \
                  --in-place` first. A restart ends this warning";
    Some(Finding::warning(CHECK, detail, remedy))
}

fn is_alone(known: &Members) -> bool {
    known.members.len() == 1
}

/// Joins untrusted texts with commas, for printing.
fn comma_list(items: &[String]) -> String {
    printable(&items.join(", "))
}

/// Reports a node that is alone while members of another network call it. This happens when a
/// founder loses its data folder and creates a new network, while the old members keep calling it.
fn check_second_network(standing: &Standing, known: &Members) -> Option<Finding> {
    if standing.foreign_callers.is_empty() || !is_alone(known) {
        return None;
    }
    let callers = comma_list(&standing.foreign_callers);
    let detail = format!(
        "this node has created a new network, but members of another network expect one of theirs \
         here: {callers}"
    );
    let remedy = "if they are yours, this node has lost its data folder. If its disk is only \
                  unmounted, mount it and restart the node. Otherwise stop the node, move the new \
                  data folder aside, and start it with the network secret and --peers: see \"If a \
                  node without peers loses its disk\" in docs/failures.md";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Warns if members of another network call a node that knows no other member, because it may have
/// lost its data folder and started a new network. Anybody can fake such calls, so this is only a
/// warning. For a node without files, `check_second_network` reports a fault instead.
fn check_foreign_callers(standing: &Standing, known: &Members) -> Option<Finding> {
    if standing.foreign_callers.is_empty() || !is_alone(known) {
        return None;
    }
    let callers = comma_list(&standing.foreign_callers);
    let detail =
        format!("nodes that claim to belong to another network have called this one: {callers}");
    let remedy = "nothing needs to be done if this node has all its files. If older files are \
                  missing, see \"If a node without peers loses its disk\" in docs/failures.md";
    Some(Finding::warning(CHECK, detail, remedy))
}

/// Reports a node that the whole network rejects, with the remedy for the reason that it was given.
fn check_rejection(standing: &Standing, known: &Members) -> Option<Finding> {
    let reason = standing.refused.as_ref()?;
    if !is_rejected_by_network(reason, standing, known) {
        return None;
    }

    let remedy = if reason.is(NotAdmitted::Expelled) {
        format!(
            "this node cannot rejoin with its data folder: move the folder aside. Unless the node \
             has the network secret, {REINVITE}"
        )
    } else if is_incompatible(reason) {
        "start this node with the release that `gossip-cdn member ls` shows at the other nodes"
            .to_owned()
    } else if reason.is(NotAdmitted::OldKey) {
        format!(
            "this data folder is an old copy: stop this node, run `gossip-cdn restore --in-place \
             --data DIR`, then {REINVITE}"
        )
    } else if standing.closed {
        format!(
            "{REINVITE}; it keeps its data. A node with the network secret needs the present one \
             instead"
        )
    } else {
        "give all nodes the same --cluster; to enter a closed network, start this node with --join"
            .to_owned()
    };
    let detail = format!(
        "other nodes reject this node, so its data is not replicated: {}",
        reason.0
    );
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Returns whether the `reason` for which another node has refused this one means that the whole
/// network rejects this node, and not only one address.
fn is_rejected_by_network(reason: &RefusalReason, standing: &Standing, known: &Members) -> bool {
    if reason.is(NotAdmitted::Expelled) {
        return true;
    }

    // A node with the owner key needs no invitation. If it knows no members, it has only called the
    // wrong address, unless the refusal blames its release, or an invitation that has ended or is
    // used up.
    let has_specific_cause =
        is_incompatible(reason) || reason.is(NotAdmitted::Ended) || reason.is(NotAdmitted::Used);
    if is_alone(known) && has_owner_key(known) && !has_specific_cause {
        return false;
    }

    // The network rejects this node if every live member does, or if it knows none.
    known
        .members
        .iter()
        .filter(|member| !member.is_self && member.state == Alive)
        .all(|member| standing.refusals.contains_key(&member.address))
}

/// Returns whether a refusal says that the two nodes run incompatible releases.
fn is_incompatible(reason: &RefusalReason) -> bool {
    reason.0.contains(UPGRADE_ADVICE)
}

fn has_owner_key(known: &Members) -> bool {
    known.own_entry().is_some_and(|entry| entry.has_owner_key)
}

/// Reports a node that has addresses at which to join a network, but has never met a member.
fn check_not_joined(standing: &Standing, known: &Members) -> Option<Finding> {
    if standing.entrances.is_empty() || !is_alone(known) {
        return None;
    }
    let detail = format!(
        "this node has not joined its network yet: no member has accepted it at {}",
        comma_list(&standing.entrances)
    );
    let otherwise = if has_owner_key(known) {
        "check --peers and the network secret"
    } else {
        REINVITE
    };
    let remedy = format!(
        "check that a member runs there. If it is behind NAT, run `gossip-cdn member introduce \
         {}` on its machine; otherwise {otherwise}",
        printable(&standing.address)
    );
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Reports that the node at `address` rejects this node. Returns `None` unless a current member has
/// that address.
fn check_refusal(
    standing: &Standing,
    known: &Members,
    address: &str,
    reason: &RefusalReason,
) -> Option<Finding> {
    // A node calls itself if it has taken over the address of a former member.
    if address == standing.address {
        return None;
    }
    let members_there: Vec<&MemberResponse> = known
        .current()
        .filter(|member| member.address == address)
        .collect();
    let alive_member = members_there.iter().find(|member| member.state == Alive);
    let member = alive_member.or(members_there.first())?;
    let id = printable(&member.id);
    let address = printable(address);

    if reason.is(NotAdmitted::Uninvited) {
        let detail = format!(
            "the node at {address} belongs to another network; the member {id} that was there may \
             have lost its data folder, or has a newer network secret than this node"
        );
        let remedy = format!(
            "run `gossip-cdn doctor` on that machine. If the secret was replaced, give this node \
             the new one; if that member's data is gone for good, run `gossip-cdn member forget \
             {id}` here"
        );
        return Some(Finding::fault(CHECK, detail, remedy));
    }
    let detail = format!("the node at {address} rejects this node: {}", reason.0);
    let remedy = "run `gossip-cdn doctor` on that machine; if it was offline when this node \
                  joined, run `gossip-cdn member introduce URL` there, with this node's URL";
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Checks that this node would rejoin its network after the loss of its disk, and that some member
/// has the network secret.
fn check_secret(standing: &Standing, known: &Members) -> Option<Finding> {
    // An open network has no owners, and a single node has nothing to rejoin.
    if known.own_entry()?.owner.is_none() || is_alone(known) {
        return None;
    }

    let has_own_peers = known
        .current()
        .any(|member| !member.is_self && known.is_own(member));
    // With an empty data folder, this node's settings would make it found a network instead of
    // joining its peers.
    if standing.founds_if_empty && has_own_peers {
        let detail = "if this node lost its disk, it would start a second, empty network";
        return Some(Finding::fault("peers", detail, SHARE_SECRET));
    }
    if known.key_holders() == 0 {
        let detail = "no member has the network secret, so nobody can add or expel nodes";
        let remedy = "start a node with GOSSIP_CDN_SECRET and --peers, or restore a backup of a \
                      node that had the secret";
        return Some(Finding::warning("secret", detail, remedy));
    }
    None
}

/// Warns if the node has set a damaged database aside.
fn check_set_aside_database(standing: &Standing) -> Option<Finding> {
    if standing.set_aside.is_empty() {
        return None;
    }
    let detail = format!(
        "this node has repaired itself, and has set its damaged database aside in {}",
        comma_list(&standing.set_aside)
    );
    let remedy = "check the disk, and remove that folder when no file is lost or at risk";
    Some(Finding::warning("repair", detail, remedy))
}

/// Counts the members by their state. Warns about an overused invitation, about an address that
/// several nodes share, or about a node without peers.
fn check_member_states(standing: &Standing, known: &Members) -> Finding {
    let members = &known.members;
    let [alive, suspect, dead, left] = [Alive, Suspect, Dead, Left].map(|state| {
        members
            .iter()
            .filter(|member| member.state == state)
            .count()
    });
    let counts = format!("{alive} alive, {suspect} suspect, {dead} dead, {left} left");

    let overbooked_ids: Vec<&str> = members
        .iter()
        .filter(|member| member.overbooked)
        .map(|member| member.id.as_str())
        .collect();
    if !overbooked_ids.is_empty() {
        let detail = format!(
            "{counts}; these nodes joined with an invitation that was used more often than \
             allowed: {}",
            overbooked_ids.join(", ")
        );
        let remedy = "if you do not recognise one of these nodes, remove it with `gossip-cdn \
                      member expel ID`";
        return Finding::warning(CHECK, detail, remedy);
    }

    if let Some(address) = shared_address(known) {
        let detail = format!("{counts}: several nodes advertise {address}");
        let remedy = "give each node its own address with --advertise: only one node is reachable \
                      at a shared address";
        return Finding::warning(CHECK, detail, remedy);
    }

    if alive + suspect + dead + left < 2 {
        let remedy = if standing.closed {
            "data is not replicated: to add nodes, run `gossip-cdn secret` with the names of their \
             machines"
        } else {
            "data is not replicated: start a second node with the same --bootstrap and --cluster"
        };
        return Finding::warning(CHECK, format!("{counts}: the node has no peers"), remedy);
    }
    Finding::fine(CHECK, counts)
}

/// Reports the members that have stopped answering without announcing that they leave.
fn check_silent_members(known: &Members) -> Option<Finding> {
    let silent: Vec<&MemberResponse> = known
        .members
        .iter()
        .filter(|member| matches!(member.state, Suspect | Dead))
        .collect();
    if silent.is_empty() {
        return None;
    }
    let names: Vec<String> = silent
        .iter()
        .take(MAX_NAMED)
        .map(|member| format!("{} at {}", member.id, member.address))
        .collect();
    let detail = format!("no answer from {}", comma_list(&names));

    // A suspicion may still be refuted, so only a dead member can be a fault.
    let is_own_dead = silent
        .iter()
        .any(|member| member.state == Dead && known.is_own(member));
    Some(Finding::of_others(
        CHECK,
        is_own_dead,
        detail,
        CHECK_ABSENT_NODES,
    ))
}

/// Returns an address that several running members advertise, if there is one.
fn shared_address(known: &Members) -> Option<&str> {
    let mut addresses = BTreeSet::new();
    for member in &known.members {
        // A dead member may have had the address before, and members behind NAT may have the same
        // address in different private networks.
        let is_running = matches!(member.state, Alive | Suspect);
        let is_behind_nat = !member.relays.is_empty();
        if !is_running || is_behind_nat {
            continue;
        }
        let is_duplicate = !addresses.insert(member.address.as_str());
        if is_duplicate {
            return Some(&member.address);
        }
    }
    None
}

/// Warns about members that run on one machine but are not in one zone, in a network that has other
/// machines too.
fn check_shared_machine(known: &Members) -> Option<Finding> {
    let live: Vec<&MemberResponse> = known
        .members
        .iter()
        .filter(|member| member.state == Alive && member.relays.is_empty())
        .collect();
    for member in &live {
        let host = host_of(member);
        let has_other_machines = live.iter().any(|other| host_of(other) != host);
        let has_neighbour_in_other_zone = live
            .iter()
            .filter(|other| other.id != member.id && host_of(other) == host)
            .any(|neighbour| neighbour.zone.is_none() || neighbour.zone != member.zone);
        if has_other_machines && has_neighbour_in_other_zone {
            let detail = format!(
                "several nodes run on {}, but are not in one zone, so that machine may have too \
                 many votes and copies",
                printable(&host)
            );
            let remedy = "restart these nodes with the same --zone";
            return Some(Finding::warning("zones", detail, remedy));
        }
    }
    None
}

/// Warns if two live members of one owner were given the same name. That happens when a backup is
/// restored with the settings of a node that is still running.
fn check_shared_name(known: &Members) -> Option<Finding> {
    let mut names = BTreeSet::new();
    for member in &known.members {
        if member.state == Alive
            && let Some(name) = &member.given_name
            && !names.insert((&member.owner, name))
        {
            let detail = format!(
                "several live nodes are named {}. If one was restored from a backup of the other, \
                 it is a full member, and changes made there are real",
                printable(name)
            );
            let remedy = "to remove one, run `gossip-cdn member drain` on it, stop it, and run \
                          `gossip-cdn member forget ID`; to keep both, give one another --name";
            return Some(Finding::warning(CHECK, detail, remedy));
        }
    }
    None
}

/// Returns the host in a member's address, without the scheme and the port.
fn host_of(member: &MemberResponse) -> String {
    match BaseUrl::of(&member.address) {
        Some(url) => url.host().to_owned(),
        None => member.address.clone(),
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::members::MemberStatus::{self, Forgotten};

    use super::*;
    use crate::Verdict;

    fn details(standing: &Standing, states: [MemberStatus; 3]) -> String {
        let member = |(state, address): (_, &str)| MemberResponse {
            state,
            address: address.into(),
            ..MemberResponse::default()
        };
        let known = Members {
            members: states
                .into_iter()
                .zip(["http://a", "http://b", "http://b"])
                .map(member)
                .collect(),
        };
        let findings = check_exclusion(standing, &known, true)
            .map_or_else(|| check(standing, &known), |finding| vec![finding]);
        let problems = Vec::from_iter(
            findings
                .into_iter()
                .filter(|finding| finding.verdict != Verdict::Fine),
        );
        assert!(!problems.is_empty() && problems.iter().all(|finding| finding.remedy.is_some()));
        problems.into_iter().map(|finding| finding.detail).collect()
    }

    #[test]
    fn nodes_that_advertise_one_address_are_told() {
        assert!(
            details(&Standing::default(), [Alive; 3]).ends_with("several nodes advertise http://b")
        );
        assert!(!details(&Standing::default(), [Alive, Dead, Alive]).contains("advertise"));
    }

    #[test]
    fn a_restored_node_beside_its_running_original_is_reported() {
        let warns = |original| {
            let member = |state| MemberResponse {
                state,
                given_name: Some("node1".into()),
                ..MemberResponse::default()
            };
            let members = vec![member(original), member(Alive)];
            check_shared_name(&Members { members }).is_some()
        };
        assert!(warns(Alive));
        assert!(!warns(Dead));
    }

    #[test]
    fn nodes_that_share_a_machine_need_one_zone() {
        let warns = |nodes: &[(&str, Option<&str>)]| {
            let member = |(address, zone): &(&str, Option<&str>)| MemberResponse {
                id: (*address).into(),
                address: format!("http://{address}"),
                zone: zone.map(Into::into),
                ..MemberResponse::default()
            };
            check_shared_machine(&Members {
                members: nodes.iter().map(member).collect(),
            })
            .is_some()
        };
        assert!(warns(&[("a:1", None), ("a:2", None), ("b:1", None)]));
        assert!(warns(&[
            ("[::2]:1", Some("x")),
            ("[::2]:2", Some("y")),
            ("[::3]:1", None)
        ]));
        assert!(!warns(&[
            ("a:1", Some("x")),
            ("a:2", Some("x")),
            ("b:1", None)
        ]));
        assert!(
            !warns(&[("a:1", None), ("a:2", None)]),
            "zones cannot help a network on one machine"
        );
    }

    #[test]
    fn a_dead_member_is_a_fault_only_for_its_owner() {
        let verdict = |state, owner: &str| {
            let own = MemberResponse {
                is_self: true,
                owner_number: Some("1".into()),
                ..MemberResponse::default()
            };
            let other = MemberResponse {
                state,
                owner_number: Some(owner.into()),
                ..MemberResponse::default()
            };
            check_silent_members(&Members {
                members: vec![own, other],
            })
            .map(|finding| finding.verdict)
        };
        let verdicts = [
            verdict(Dead, "1"),
            verdict(Dead, "2"),
            verdict(Suspect, "1"),
            verdict(Left, "1"),
        ];
        assert_eq!(
            verdicts,
            [
                Some(Verdict::Fault),
                Some(Verdict::Warning),
                Some(Verdict::Warning),
                None
            ]
        );
    }

    #[test]
    fn a_strangers_call_hides_no_check_of_a_node_that_has_files() {
        let known = Members {
            members: vec![MemberResponse {
                is_self: true,
                ..MemberResponse::default()
            }],
        };
        let standing = Standing {
            foreign_callers: vec!["http://a".into()],
            ..Standing::default()
        };
        assert!(
            check_exclusion(&standing, &known, false).is_some()
                && check_exclusion(&standing, &known, true).is_none()
        );
        assert!(
            check(&standing, &known)
                .iter()
                .any(|finding| finding.detail.contains("http://a"))
        );
    }

    #[test]
    fn a_refusal_among_members_that_answer_is_blamed_on_its_address_until_that_member_is_forgotten()
    {
        let why = RefusalReason("why".into());
        let standing = Standing {
            refused: Some(why.clone()),
            refusals: [("http://a".into(), why)].into(),
            ..Standing::default()
        };
        assert!(details(&standing, [Alive, Dead, Dead]).starts_with("other nodes reject"));
        assert!(
            details(&standing, [Alive, Alive, Dead])
                .ends_with("the node at http://a rejects this node: why")
        );
        assert!(!details(&standing, [Forgotten, Alive, Dead]).contains("reject"));
        let own = Standing {
            address: "http://a".into(),
            refused: None,
            ..standing
        };
        assert!(!details(&own, [Dead, Alive, Dead]).contains("reject"));
    }
}
