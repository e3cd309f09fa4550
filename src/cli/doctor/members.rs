//! The checks of membership: whether the node is in the right network, whether that network accepts
//! it, and whether the other members are running.

use std::collections::BTreeSet;

use gossip_cdn_model::admission::NotAdmitted;
use gossip_cdn_model::member::UPGRADE_ADVICE;
use gossip_cdn_schema::members::MemberStatus::{Alive, Dead, Expelled, Left, Suspect};
use gossip_cdn_schema::members::{MemberResponse, Members};
use gossip_cdn_schema::status::Standing;

use super::Finding;
use crate::screen::printable;

const CHECK: &str = "members";
/// Most silent members that are named.
const MAX_NAMED: usize = 5;
const ABSENT: &str = "run `gossip-cdn doctor` on these machines; check that the nodes are running \
                      and reachable at the addresses they advertise (--advertise); use \
                      `gossip-cdn member forget ID` for nodes that are permanently gone";
const REINVITE: &str = "run `gossip-cdn invite` on a node with the network secret, and restart \
                        this node with --join and the new invitation";
const EQUAL: &str = "run `gossip-cdn secret` on the machine of a node that has the network \
                     secret, and restart all your nodes with the settings that it prints";

/// Why the node is outside the network that it should be in, if it is.
pub(super) fn exclusion(standing: &Standing, known: &Members, has_files: bool) -> Option<Finding> {
    second_network(standing, known)
        .filter(|_| !has_files)
        .or_else(|| rejected(standing, known))
        .or_else(|| not_joined(standing, known))
}

/// The findings about the other members, for a node that is inside its network.
pub(super) fn check(standing: &Standing, known: &Members) -> Vec<Finding> {
    let others = refusing_addresses(standing, known)
        .chain(foreign_callers(standing, known))
        .chain(secret(standing, known));
    let others = others
        .chain(exposed_secret(known))
        .chain(old_secret(standing, known))
        .chain(set_aside(standing));
    [states(standing, known)]
        .into_iter()
        .chain(silent(known))
        .chain(shared_machine(known))
        .chain(others)
        .collect()
}

fn is_alone(known: &Members) -> bool {
    known.members.len() == 1
}

fn list(addresses: &[String]) -> Option<String> {
    (!addresses.is_empty()).then(|| printable(&addresses.join(", ")))
}

/// A founder that has lost its data folder creates a new network, while the members of the old one
/// keep calling it. Anybody can make such a call, so it is a fault only at a node that has no files
/// to lose by the advice.
fn second_network(standing: &Standing, known: &Members) -> Option<Finding> {
    let callers = list(&standing.foreign_callers).filter(|_| is_alone(known))?;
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

/// The same calls at a node that has files.
fn foreign_callers(standing: &Standing, known: &Members) -> Option<Finding> {
    let callers = list(&standing.foreign_callers).filter(|_| is_alone(known))?;
    let detail =
        format!("nodes that claim to belong to another network have called this one: {callers}");
    let remedy = "nothing needs to be done if this node has all its files. If older files are \
                  missing, see \"If a node without peers loses its disk\" in docs/failures.md";
    Some(Finding::warning(CHECK, detail, remedy))
}

/// The whole network rejects this node.
fn rejected(standing: &Standing, known: &Members) -> Option<Finding> {
    let why = standing.refused.as_ref()?;
    let is = |reason| why.is(reason);
    let is_expelled = is(NotAdmitted::Expelled);
    let is_incompatible = why.0.contains(UPGRADE_ADVICE);
    // A node with the owner key needs no invitation. It has only called the wrong address.
    let needs_address = !is_incompatible
        && is_alone(known)
        && has_owner_key(known)
        && ![NotAdmitted::Ended, NotAdmitted::Used].into_iter().any(is);
    let accepts = |member: &MemberResponse| {
        !member.is_self && member.state == Alive && !standing.refusals.contains_key(&member.address)
    };
    if !is_expelled && (needs_address || known.members.iter().any(accepts)) {
        return None;
    }
    let remedy = if is_expelled {
        format!(
            "this node cannot rejoin with its data folder: move the folder aside. Unless the node \
             has the network secret, {REINVITE}"
        )
    } else if is_incompatible {
        "start this node with the release that `gossip-cdn member ls` shows at the other nodes"
            .to_owned()
    } else if is(NotAdmitted::OldKey) {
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
    Some(Finding::fault(
        CHECK,
        format!(
            "other nodes reject this node, so its data is not replicated: {}",
            why.0
        ),
        remedy,
    ))
}

fn has_owner_key(known: &Members) -> bool {
    known.own_entry().is_some_and(|own| own.has_owner_key)
}

/// The node was invited, but has never met a member.
fn not_joined(standing: &Standing, known: &Members) -> Option<Finding> {
    let entrances = list(&standing.entrances).filter(|_| is_alone(known))?;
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
    let detail = format!(
        "this node has not joined its network yet: no member has accepted it at {entrances}"
    );
    Some(Finding::fault(CHECK, detail, remedy))
}

/// Single addresses that reject this node, which says nothing about the rest of the network.
fn refusing_addresses<'a>(
    standing: &'a Standing,
    known: &'a Members,
) -> impl Iterator<Item = Finding> + 'a {
    standing.refusals.iter().filter_map(|(address, why)| {
        // A node calls itself if it has taken over the address of a former member.
        let at_address = known
            .current()
            .filter(|member| member.address == *address && standing.address != *address);
        let id = printable(&at_address.min_by_key(|member| member.state != Alive)?.id);
        let address = printable(address);
        Some(if why.is(NotAdmitted::Uninvited) {
            Finding::fault(
                CHECK,
                format!(
                    "the node at {address} belongs to another network; the member {id} that was \
                     there may have lost its data folder, or has a newer network secret than this \
                     node"
                ),
                format!(
                    "run `gossip-cdn doctor` on that machine. If the secret was replaced, give \
                     this node the new one; if that member's data is gone for good, run \
                     `gossip-cdn member forget {id}` here"
                ),
            )
        } else {
            Finding::fault(
                CHECK,
                format!("the node at {address} rejects this node: {}", why.0),
                "run `gossip-cdn doctor` on that machine; if it was offline when this node \
                 joined, run `gossip-cdn member introduce URL` there, with this node's URL",
            )
        })
    })
}

/// Whether this node would come back after the loss of its disk, and whether any node could join.
fn secret(standing: &Standing, known: &Members) -> Option<Finding> {
    // An open network has no owners, and a single node has nothing to rejoin.
    known
        .own_entry()
        .filter(|own| own.owner.is_some() && !is_alone(known))?;
    if standing.founds_if_empty
        && known
            .current()
            .any(|member| !member.is_self && known.is_own(member))
    {
        return Some(Finding::fault(
            "peers",
            "if this node lost its disk, it would start a second, empty network",
            EQUAL,
        ));
    }
    let remedy = "start a node with GOSSIP_CDN_SECRET and --peers, or restore a backup of a node \
                  that had the secret";
    (known.key_holders() == 0).then(|| {
        Finding::warning(
            "secret",
            "no member has the network secret, so nobody can add or expel nodes",
            remedy,
        )
    })
}

/// An expulsion does not take the secret from the machine.
fn exposed_secret(known: &Members) -> Option<Finding> {
    let knows_it = |member: &&MemberResponse| {
        member.state == Expelled && member.has_owner_key && !member.outdated && known.is_own(member)
    };
    let nodes = list(&Vec::from_iter(
        known
            .members
            .iter()
            .filter(knows_it)
            .map(|member| member.id.clone()),
    ))?;
    let detail = format!(
        "the machines of these expelled nodes have the network secret, and can add nodes: {nodes}"
    );
    Some(Finding::warning(
        "secret",
        detail,
        "replace the secret: see \"If a machine is stolen\" in docs/failures.md",
    ))
}

/// A change of the secret protects nothing until the old one is removed.
fn old_secret(standing: &Standing, known: &Members) -> Option<Finding> {
    let outdated = Vec::from_iter(
        known
            .current()
            .filter(|member| member.outdated)
            .map(|member| member.address.clone()),
    );
    let (waiting, remedy) = match list(&outdated) {
        Some(nodes) => (
            format!("these lack the new one: {nodes}"),
            "restart these nodes with the new secret, or with a new invitation",
        ),
        None => (
            "all members have the new one".to_owned(),
            "restart your nodes one at a time without GOSSIP_CDN_OLD_SECRET",
        ),
    };
    standing.has_old_secret.then(|| {
        Finding::warning(
            "secret",
            format!("the old network secret still counts; {waiting}"),
            remedy,
        )
    })
}

fn set_aside(standing: &Standing) -> Option<Finding> {
    let detail = format!(
        "this node has repaired itself, and has set its damaged database aside in {}",
        list(&standing.set_aside)?
    );
    Some(Finding::warning(
        "repair",
        detail,
        "check the disk, and remove that folder when no file is lost or at risk",
    ))
}

fn states(standing: &Standing, known: &Members) -> Finding {
    let count = |state| {
        known
            .members
            .iter()
            .filter(|member| member.state == state)
            .count()
    };
    let detail = format!(
        "{} alive, {} suspect, {} dead, {} left",
        count(Alive),
        count(Suspect),
        count(Dead),
        count(Left)
    );
    let overbooked = Vec::from_iter(
        known
            .members
            .iter()
            .filter(|member| member.overbooked)
            .map(|member| member.id.as_str()),
    );
    if !overbooked.is_empty() {
        let detail = format!(
            "{detail}; these nodes joined with an invitation that was used more often than \
             allowed: {}",
            overbooked.join(", ")
        );
        Finding::warning(
            CHECK,
            detail,
            "if you do not recognise one of these nodes, remove it with `gossip-cdn member expel \
             ID`",
        )
    } else if let Some(address) = shared_address(known) {
        let remedy = "give each node its own address with --advertise: only one node is reachable \
                      at a shared address";
        Finding::warning(
            CHECK,
            format!("{detail}: several nodes advertise {address}"),
            remedy,
        )
    } else if [Alive, Suspect, Dead, Left]
        .map(count)
        .iter()
        .sum::<usize>()
        < 2
    {
        let remedy = if standing.closed {
            "data is not replicated: to add nodes, run `gossip-cdn secret` with the names of their \
             machines"
        } else {
            "data is not replicated: start a second node with the same --bootstrap and --cluster"
        };
        Finding::warning(CHECK, format!("{detail}: the node has no peers"), remedy)
    } else {
        Finding::fine(CHECK, detail)
    }
}

/// The members that have stopped answering without saying that they leave. A suspicion may still be
/// refuted.
fn silent(known: &Members) -> Option<Finding> {
    let silent = Vec::from_iter(
        known
            .members
            .iter()
            .filter(|member| matches!(member.state, Suspect | Dead)),
    );
    let named =
        list(&Vec::from_iter(silent.iter().take(MAX_NAMED).map(
            |member| format!("{} at {}", member.id, member.address),
        )))?;
    let is_own_dead = silent
        .iter()
        .any(|member| member.state == Dead && known.is_own(member));
    Some(Finding::of_others(
        CHECK,
        is_own_dead,
        format!("no answer from {named}"),
        ABSENT,
    ))
}

/// An address that several living nodes advertise. A dead one may have had it before, and hidden
/// ones may be in different homes.
fn shared_address(known: &Members) -> Option<&str> {
    let lives = |member: &&MemberResponse| {
        matches!(member.state, Alive | Suspect) && member.relays.is_empty()
    };
    let mut seen = BTreeSet::new();
    known
        .members
        .iter()
        .filter(lives)
        .map(|member| member.address.as_str())
        .find(|address| !seen.insert(*address))
}

/// Live members that have the same host but not the same zone, in a network that has other machines
/// too.
fn shared_machine(known: &Members) -> Option<Finding> {
    let live = Vec::from_iter(
        known
            .members
            .iter()
            .filter(|member| member.state == Alive && member.relays.is_empty()),
    );
    let (host, _) =
        live.iter()
            .map(|member| (host_of(member), member))
            .find(|(host, member)| {
                let is_apart = |other: &&MemberResponse| {
                    other.id != member.id && (other.zone.is_none() || other.zone != member.zone)
                };
                let neighbours =
                    Vec::from_iter(live.iter().copied().filter(|other| host_of(other) == *host));
                neighbours.len() < live.len() && neighbours.iter().any(is_apart)
            })?;
    Some(Finding::warning(
        "zones",
        format!(
            "several nodes run on {}, but are not in one zone, so that machine may have too many \
             votes and copies",
            printable(host)
        ),
        "restart these nodes with the same --zone",
    ))
}

fn host_of(member: &MemberResponse) -> &str {
    let authority = member
        .address
        .split_once("://")
        .map_or(member.address.as_str(), |(_, authority)| authority);
    authority
        .rsplit_once(':')
        .filter(|(_, port)| !port.ends_with(']'))
        .map_or(authority, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::members::MemberStatus::{self, Forgotten};
    use gossip_cdn_schema::status::RefusalReason;

    use super::*;
    use crate::doctor::Verdict;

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
        let findings = exclusion(standing, &known, true)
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
    fn nodes_that_share_a_machine_need_one_zone() {
        let warns = |nodes: &[(&str, Option<&str>)]| {
            let member = |(address, zone): &(&str, Option<&str>)| MemberResponse {
                id: (*address).into(),
                address: format!("http://{address}"),
                zone: zone.map(Into::into),
                ..MemberResponse::default()
            };
            shared_machine(&Members {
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
            silent(&Members {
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
            exclusion(&standing, &known, false).is_some()
                && exclusion(&standing, &known, true).is_none()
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
