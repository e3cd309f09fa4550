//! Finds out whether other members can connect to this node, and chooses relays if they cannot.
//!
//! A node behind NAT or a firewall opens connections, but accepts none. So a node asks the members
//! that it reaches to open a new connection to its advertised address (a **callback**, as in
//! libp2p's AutoNAT). A member that was asked is a **witness**. The witnesses whose callbacks fail
//! are the candidates for relays: this node reaches them, and they are on the other side of the
//! obstacle.
//!
//! 1. One failed callback proves little, so it is repeated at once. It is enough only if no member
//!    has ever called.
//! 2. A witness whose callback has failed is asked again, with backoff, for as long as it lives.
//!    Other members are asked once, and then one of them every [`CHECK_INTERVAL`], or sooner if the
//!    calls of other members stop. A member that reports a failed call to this node is asked at
//!    once.
//! 3. A relay keeps its place while it is down, unless another candidate can replace it. It loses
//!    its place if it lives, but this node can no longer connect to it, or if a callback shows that
//!    the obstacle is gone. That of a hidden neighbour, which may be behind the same router, shows
//!    nothing.
//! 4. Only a trusted witness can make this node count as unreachable. A guest can at most become
//!    one of its relays.
//! 5. The periodic work depends on [`MAX_WITNESSES`], and not on the number of members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Membership;
use crate::calls::Target;
use crate::model::ids::NodeId;
use crate::model::member::{MAX_RELAYS, Member, MemberState, Reachability};
use crate::model::owner::OwnerId;
use crate::model::time::Instant;

/// The most members whose last callback is remembered.
pub const MAX_WITNESSES: usize = 16;
/// How often a node repeats the check if nothing suggests a change.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How soon a witness is asked again if its answer is missing or in doubt.
const RETRY: Duration = Duration::from_secs(6);
/// So many callbacks of one witness must fail in a row.
const CONFIRMED: u32 = 2;
/// After so many, which take a quarter of a minute, the obstacle is taken to be lasting.
const LASTING: u32 = 4;
/// A live witness is dropped when so many requests in a row have not reached it.
const MAX_SILENCES: u32 = 3;
/// After so many of its own exchanges without a call from any member, a node asks for a callback. A
/// node is called about as often as it calls, so this happens by chance in less than one of a
/// hundred exchanges.
const QUIET: u32 = 5;
/// After so many, a node whose callbacks fail counts as unreachable. It has asked three members for
/// a call by then.
const UNREACHABLE_AFTER: u32 = 8;
/// After so many, it tries other relays.
const OTHER_RELAYS_AFTER: u32 = 12;

#[derive(Debug, Default)]
struct Witness {
    /// How many of its callbacks have failed in a row.
    misses: u32,
    /// How many requests in a row it has not answered.
    silences: u32,
    /// Whether its answer is awaited.
    is_asked: bool,
    /// When it is asked again, if its last callback has failed.
    due: Instant,
    /// When it was last a relay through which no call came.
    failed_as_relay: Option<Instant>,
}

impl Witness {
    fn is_blocked(&self) -> bool {
        self.misses >= CONFIRMED
    }

    /// Whether this node could not even ask it.
    fn is_useless(&self) -> bool {
        self.silences > 0 && self.misses == 0 && !self.is_asked
    }
}

/// The callbacks that this node has asked for, and the relays that follow from them.
#[derive(Debug)]
pub(crate) struct Callbacks {
    witnesses: BTreeMap<NodeId, Witness>,
    /// The relays that this node announces, or is about to; sorted.
    relays: Vec<NodeId>,
    /// Exchanges that this node has completed since a member last called it, or since it changed
    /// its relays.
    uncalled: u32,
    /// Whether any member has called since the start.
    was_called: bool,
    /// A trusted member that has reported a failed call since the last call arrived.
    complainant: Option<NodeId>,
    next_check: Instant,
}

impl Callbacks {
    /// For a node that had these relays in its last run.
    pub(crate) fn new(relays: Vec<NodeId>, now: Instant) -> Self {
        let witnesses = relays
            .iter()
            .map(|relay| {
                (
                    *relay,
                    Witness {
                        misses: CONFIRMED,
                        ..Witness::default()
                    },
                )
            })
            .collect();
        Self {
            witnesses,
            relays,
            uncalled: 0,
            was_called: false,
            complainant: None,
            next_check: now + CHECK_INTERVAL,
        }
    }

    pub(crate) fn relays(&self) -> &[NodeId] {
        &self.relays
    }

    /// A member has called this node, in whatever way.
    pub(crate) fn on_called(&mut self, by: NodeId, now: Instant) {
        // Without a relay the call was direct, so the obstacle may be gone.
        if let Some(witness) = self
            .witnesses
            .get_mut(&by)
            .filter(|_| self.relays.is_empty())
        {
            witness.due = witness.due.min(now + RETRY);
        }
        (self.uncalled, self.was_called, self.complainant) = (0, true, None);
    }

    /// A member reports that its last call to this node has failed, so the next check is due.
    pub(crate) fn on_complaint(&mut self, by: NodeId, members: &Membership, now: Instant) {
        self.next_check = now;
        self.complainant = Some(by)
            .filter(|by| members.trusts(*by))
            .or(self.complainant);
    }

    /// This node has completed an exchange with `peer`. Returns the member to ask for a callback
    /// now, if any.
    pub(crate) fn on_exchanged(
        &mut self,
        peer: NodeId,
        members: &Membership,
        now: Instant,
    ) -> Option<NodeId> {
        self.uncalled = self.uncalled.saturating_add(1);
        if self.uncalled == QUIET {
            self.next_check = now;
        }
        if self.uncalled.is_multiple_of(OTHER_RELAYS_AFTER) {
            let relays = self
                .witnesses
                .iter_mut()
                .filter(|(id, _)| self.relays.contains(id));
            relays.for_each(|(_, witness)| witness.failed_as_relay = Some(now));
        }
        self.witnesses.retain(|id, witness| {
            members.is_live(*id) || witness.is_blocked() && members.is_listed(*id)
        });
        let is_overdue = |id: NodeId, witness: &Witness| {
            witness.misses > 0 && !witness.is_asked && witness.due <= now && members.is_live(id)
        };
        let overdue = self
            .witnesses
            .iter()
            .find(|(id, witness)| is_overdue(**id, witness))
            .map(|(id, _)| *id);
        let chosen = overdue.or_else(|| {
            let candidate = self.candidate(peer, members);
            (self.is_due(candidate, members, now) && self.make_room(candidate, members))
                .then_some(candidate)
        })?;
        if overdue.is_none() {
            self.next_check = now + CHECK_INTERVAL;
        }
        self.witnesses.entry(chosen).or_default().is_asked = true;
        Some(chosen)
    }

    /// The peer, or one of its relays. Those are better witnesses, and lead to the few reachable
    /// members of a large network. But the peer may be hidden only from others, and may be all that
    /// this node reaches.
    fn candidate(&self, peer: NodeId, members: &Membership) -> NodeId {
        let is_new = |id: &NodeId| !self.witnesses.contains_key(id) && members.is_live(*id);
        let is_urgent = !self.was_called || self.complainant == Some(peer);
        let relays = members.member(peer).map_or(&[][..], Member::relays);
        is_urgent
            .then_some(peer)
            .iter()
            .chain(relays)
            .copied()
            .find(is_new)
            .unwrap_or(peer)
    }

    /// Whether to ask a member for an ordinary call. Otherwise a hidden node that happens not to be
    /// called for a while would take itself for unreachable.
    pub(crate) fn needs_call(&self) -> bool {
        (self.uncalled >= QUIET || !self.was_called)
            && (self.complainant.is_some() || self.witnesses.values().any(Witness::is_blocked))
    }

    fn is_due(&self, id: NodeId, members: &Membership, now: Instant) -> bool {
        match self.witnesses.get(&id) {
            Some(witness) if witness.is_asked || witness.misses > 0 => false,
            None if self.witnesses.len() < MAX_WITNESSES => true,
            None if !members.is_hidden(id) && self.witnesses.values().any(Witness::is_useless) => {
                true
            }
            Some(_) | None => self.next_check <= now,
        }
    }

    /// Returns whether there is room for that witness, after dropping the least useful one if
    /// necessary.
    fn make_room(&mut self, id: NodeId, members: &Membership) -> bool {
        if self.witnesses.len() < MAX_WITNESSES || self.witnesses.contains_key(&id) {
            return true;
        }
        let spare = self
            .witnesses
            .iter()
            .filter(|(id, witness)| !witness.is_asked && !self.relays.contains(id));
        let dropped = spare
            .min_by_key(|(id, witness)| {
                (
                    members.is_live(**id),
                    !witness.is_useless(),
                    witness.is_blocked(),
                )
            })
            .map(|(id, _)| *id);
        dropped.is_some_and(|id| self.witnesses.remove(&id).is_some())
    }

    /// A witness has called this node back.
    pub(crate) fn on_success(&mut self, by: NodeId, members: &Membership, now: Instant) {
        let Some(witness) = self.witnesses.get_mut(&by) else {
            return;
        };
        if std::mem::take(witness).is_blocked() {
            self.witnesses
                .values_mut()
                .for_each(|other| other.due = now);
        } else if members.is_hidden(by) {
            return;
        }
        // A witness that is down cannot take its word back. It is asked again when it returns.
        self.witnesses.retain(|id, _| members.is_live(*id));
    }

    /// A witness could not call this node back. Returns whether to ask it again at once.
    pub(crate) fn on_miss(&mut self, by: NodeId, now: Instant) -> bool {
        let is_first_obstacle = !self.witnesses.values().any(Witness::is_blocked);
        let Some(witness) = self.witnesses.get_mut(&by) else {
            return false;
        };
        witness.misses =
            witness
                .misses
                .saturating_add(1)
                .max(if self.was_called { 1 } else { CONFIRMED });
        witness.due =
            now + Duration::from_secs(2_u64.saturating_pow(witness.misses)).min(CHECK_INTERVAL);
        (witness.is_asked, witness.silences) = (!witness.is_blocked(), 0);
        let is_repeated = witness.is_asked;
        if is_first_obstacle && !is_repeated {
            // Earlier successes may be outdated.
            self.witnesses
                .retain(|_, other| other.misses > 0 || other.is_asked);
        }
        is_repeated
    }

    /// A witness has not answered. `is_busy` says that it is worth asking again soon.
    pub(crate) fn on_no_answer(
        &mut self,
        by: NodeId,
        is_busy: bool,
        members: &Membership,
        now: Instant,
    ) {
        let is_down = members
            .member(by)
            .is_some_and(|member| member.state != MemberState::Alive);
        match self.witnesses.get_mut(&by) {
            Some(witness) if is_down && witness.is_blocked() => {
                (witness.is_asked, witness.due) = (false, now + RETRY)
            }
            Some(witness)
                if is_busy && witness.misses == 0 || witness.silences + 1 >= MAX_SILENCES =>
            {
                drop(self.witnesses.remove(&by))
            }
            Some(witness) => {
                witness.silences += u32::from(!is_busy);
                (witness.is_asked, witness.due) = (false, now + RETRY);
            }
            None => {}
        }
    }

    /// Chooses the relays among the witnesses that cannot call back. Returns whether they have
    /// changed.
    pub(crate) fn choose_relays(&mut self, members: &Membership) -> bool {
        let mut blocked: Vec<_> = self
            .witnesses
            .iter()
            .filter(|(id, witness)| witness.is_blocked() && members.is_listed(**id))
            .collect();
        blocked.sort_by_key(|&(&id, witness)| {
            (
                !members.is_live(id),
                witness.failed_as_relay,
                members.is_hidden(id),
                !members.trusts(id),
                !self.relays.contains(&id),
            )
        });
        let mut chosen: Vec<NodeId> = blocked
            .into_iter()
            .take(MAX_RELAYS)
            .map(|(id, _)| *id)
            .collect();
        chosen.sort();
        let has_changed = chosen != self.relays;
        if has_changed {
            (self.relays, self.uncalled) = (chosen, 0);
        }
        has_changed
    }

    /// The live members that cannot call this node at its address.
    pub(crate) fn blocked(&self, members: &Membership) -> BTreeSet<NodeId> {
        let witnesses = self
            .witnesses
            .iter()
            .filter(|(_, witness)| witness.is_blocked())
            .map(|(id, _)| *id);
        let complainant = self
            .complainant
            .filter(|_| self.uncalled >= UNREACHABLE_AFTER);
        witnesses
            .chain(complainant)
            .filter(|id| members.is_live(*id))
            .collect()
    }

    /// Whether this node has no relays, although half of the live members or more have long been
    /// unable to call it. That happens only in an open network. Its neighbours behind the same
    /// router may still call it.
    pub(crate) fn is_lastingly_blocked(&self, members: &Membership) -> bool {
        let blocked = self
            .witnesses
            .iter()
            .filter(|(id, witness)| witness.misses >= LASTING && members.is_live(**id))
            .count();
        self.relays.is_empty() && blocked > 0 && 2 * blocked >= members.live_count()
    }

    pub(crate) fn reachability(&self, members: &Membership) -> Reachability {
        let is_open = |(id, witness): (&NodeId, &Witness)| {
            (witness.is_asked || witness.misses > 0) && members.trusts(*id) && members.is_live(*id)
        };
        if self.uncalled >= UNREACHABLE_AFTER
            && self.blocked(members).iter().any(|id| members.trusts(*id))
        {
            Reachability::Unreachable
        } else if self.was_called {
            if self.relays.is_empty() {
                Reachability::Direct
            } else {
                Reachability::Relayed
            }
        } else if self.uncalled < UNREACHABLE_AFTER
            && self
                .witnesses
                .iter()
                .any(|entry| is_open(entry) && members.was_heard(*entry.0))
        {
            Reachability::Checking
        } else {
            Reachability::Unknown
        }
    }

    /// Asserts what must hold at all times.
    pub(crate) fn check(&self) {
        assert!(
            self.witnesses.len() <= MAX_WITNESSES,
            "the number of witnesses must not exceed MAX_WITNESSES"
        );
        assert!(
            self.relays.len() <= MAX_RELAYS,
            "the number of relays must not exceed MAX_RELAYS"
        );
    }
}

impl Membership {
    /// Whether a member, or this node, needs a relay. A relay of another guest does not count,
    /// because any guest can claim that its callbacks fail.
    pub fn is_hidden(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| {
            let is_trusted = |owner| [OwnerId::FOUNDER, member.owner()].contains(&owner);
            member
                .relays()
                .iter()
                .any(|relay| self.owner_of(*relay).is_some_and(is_trusted))
        })
    }

    /// The relays through which to call a member, which may include this node. Those that are
    /// suspect or down are left out, unless there are no others.
    pub fn relays_to(&self, member: &Member) -> Vec<Target> {
        let listed = || self.listed_relays(member);
        let best = listed()
            .map(|relay| relay.state != MemberState::Alive)
            .min();
        listed()
            .filter(|relay| Some(relay.state != MemberState::Alive) == best)
            .map(Member::target)
            .collect()
    }

    /// The relays to which this node must keep connections.
    pub fn own_relays(&self) -> Vec<Target> {
        self.listed_relays(&self.me).map(Member::target).collect()
    }

    fn listed_relays<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a Member> {
        member
            .relays()
            .iter()
            .filter(|relay| **relay != member.id && self.is_listed(**relay))
            .filter_map(|relay| self.member(*relay))
    }

    /// Whether a node is a member that was neither forgotten nor expelled.
    fn is_listed(&self, id: NodeId) -> bool {
        self.member(id)
            .is_some_and(|member| member.state != MemberState::Forgotten)
    }

    /// Notes whether a member has answered the latest call.
    pub(crate) fn on_call_ended(&mut self, id: NodeId, is_answered: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.is_silent = !is_answered;
        }
    }

    /// Whether the latest call to a member has failed.
    pub(crate) fn is_silent(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_silent)
    }

    fn was_heard(&self, id: NodeId) -> bool {
        self.peers
            .get(&id)
            .is_some_and(|peer| peer.last_heard.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{knowing, member};
    use super::*;

    const START: Instant = Instant(0);

    fn id(number: u8) -> NodeId {
        member(number, 1, MemberState::Alive).id
    }

    fn network(others: std::ops::Range<u8>) -> Membership {
        let mut members = knowing(
            others
                .clone()
                .map(|number| member(number, 1, MemberState::Alive))
                .collect(),
        );
        others.for_each(|number| _ = members.on_heard(id(number), 1, START));
        members
    }

    /// A node that has never been called, and that none of these members can call back.
    fn hidden_from(witnesses: std::ops::Range<u8>, members: &Membership) -> Callbacks {
        let mut callbacks = Callbacks::new(vec![], START);
        for witness in witnesses.map(id) {
            assert_eq!(
                callbacks.on_exchanged(witness, members, START),
                Some(witness)
            );
            assert!(!callbacks.on_miss(witness, START));
            callbacks.choose_relays(members);
        }
        callbacks
    }

    #[test]
    fn a_node_that_has_been_called_believes_only_the_second_miss() {
        let members = network(2..3);
        let mut callbacks = Callbacks::new(vec![], START);
        callbacks.on_called(id(2), START);
        callbacks.on_exchanged(id(2), &members, START);
        assert!(callbacks.on_miss(id(2), START) && !callbacks.choose_relays(&members));
        assert!(!callbacks.on_miss(id(2), START) && callbacks.choose_relays(&members));
        assert_eq!(
            (callbacks.relays(), callbacks.reachability(&members)),
            (&[id(2)][..], Reachability::Relayed)
        );
    }

    #[test]
    fn a_relay_that_is_down_keeps_its_place_unless_another_can_take_it() {
        let mut members = network(2..5);
        let mut callbacks = hidden_from(2..5, &members);
        assert!(!callbacks.relays().contains(&id(4)), "the first two stay");
        members.merge(vec![member(2, 1, MemberState::Dead)], START);
        assert!(callbacks.choose_relays(&members) && !callbacks.relays().contains(&id(2)));
        members.merge(vec![member(3, 1, MemberState::Dead)], START);
        assert!(!callbacks.choose_relays(&members));
    }

    #[test]
    fn a_silent_relay_loses_its_place_only_if_it_is_known_to_live() {
        for is_suspect in [true, false] {
            let mut members = network(2..3);
            let mut callbacks = hidden_from(2..3, &members);
            if is_suspect {
                members.suspect(id(2), START).unwrap();
            }
            (0..MAX_SILENCES).for_each(|_| callbacks.on_no_answer(id(2), false, &members, START));
            assert_eq!(callbacks.choose_relays(&members), !is_suspect);
        }
    }

    #[test]
    fn a_node_that_nobody_calls_is_unreachable_and_then_tries_other_relays() {
        let members = network(2..5);
        let mut callbacks = hidden_from(2..5, &members);
        assert_eq!(callbacks.reachability(&members), Reachability::Checking);
        (1..OTHER_RELAYS_AFTER).for_each(|_| _ = callbacks.on_exchanged(id(2), &members, START));
        assert_eq!(callbacks.reachability(&members), Reachability::Unreachable);
        assert!(callbacks.choose_relays(&members) && callbacks.relays().contains(&id(4)));
        callbacks.on_called(id(2), START);
        assert_eq!(callbacks.reachability(&members), Reachability::Relayed);
    }

    #[test]
    fn a_large_network_is_asked_a_bounded_number_of_times() {
        let members = network(2..102);
        let mut callbacks = Callbacks::new(vec![], START);
        let mut asked_at = |now| {
            let ask = |peer: &NodeId| {
                let asked = callbacks.on_exchanged(*peer, &members, now);
                asked.inspect(|by| callbacks.on_success(*by, &members, now));
                callbacks.on_called(id(2), START);
                callbacks.check();
                asked.is_some()
            };
            (2..102).map(id).filter(ask).count()
        };
        assert_eq!(
            [
                asked_at(START),
                asked_at(START),
                asked_at(START + CHECK_INTERVAL)
            ],
            [MAX_WITNESSES, 0, 1]
        );
    }
}
