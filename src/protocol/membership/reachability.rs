//! Finds out whether other members can connect to this node, and chooses relays if they cannot.
//!
//! A node behind NAT or a firewall opens connections, but accepts none. So a node asks the members
//! that it reaches to open a new connection to its advertised address (a **callback**, as in
//! libp2p's AutoNAT). A member that was asked is a **tester**. The testers whose callbacks fail
//! are the candidates for relays: this node reaches them, and they are on the other side of the
//! obstacle.
//!
//! 1. One failed callback proves little, so it is repeated at once. It is enough only if no member
//!    has ever called.
//! 2. A tester whose callback has failed is asked again, with backoff, for as long as it lives.
//!    Other members are asked once, and then one of them every [`CHECK_INTERVAL`], or sooner if the
//!    calls of other members stop. A member that reports a failed call to this node is asked at
//!    once.
//! 3. A relay keeps its place while it is down, unless another candidate can replace it. It loses
//!    its place if it lives, but this node can no longer connect to it, or if a callback shows that
//!    the obstacle is gone. A callback from a hidden neighbour shows nothing, because the
//!    neighbour may be behind the same router. A relay that is being drained is dropped as soon as
//!    there is one that will stay.
//! 4. Only a trusted tester can make this node count as unreachable. A guest can at most become
//!    one of its relays.
//! 5. The periodic work depends on [`MAX_TESTERS`], and not on the number of members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Membership;
use crate::calls::Target;
use crate::model::ids::NodeId;
use crate::model::member::{MAX_RELAYS, Member, MemberState, Reachability};
use crate::model::owner::OwnerId;
use crate::model::time::Instant;

/// The maximum number of members whose latest callback is remembered.
pub const MAX_TESTERS: usize = 16;
/// How often a node repeats the check if nothing suggests a change.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How soon a tester is asked again if its answer is missing or in doubt.
const RETRY: Duration = Duration::from_secs(6);
/// A tester counts as blocked when this many of its callbacks have failed in a row.
const BLOCKED_MISSES: u32 = 2;
/// After this many failed callbacks, which take a quarter of a minute, the obstacle counts as
/// lasting.
const LASTING_MISSES: u32 = 4;
/// A live tester is dropped when this many requests in a row have not reached it.
const MAX_SILENCES: u32 = 3;
/// After this many of its own exchanges without a call from any member, a node asks for a callback.
/// A node is called about as often as it calls, so this happens by chance in less than one of a
/// hundred exchanges.
const CHECK_AFTER: u32 = 5;
/// After this many exchanges without a call, a node whose callbacks fail counts as unreachable. It
/// has asked three members for a call by then.
const UNREACHABLE_AFTER: u32 = 8;
/// After this many exchanges without a call, a node tries other relays.
const OTHER_RELAYS_AFTER: u32 = 12;

/// A member that this node has asked for a callback.
#[derive(Debug, Default)]
struct Tester {
    /// How many of its callbacks have failed in a row. A direct call from it lowers this to
    /// [`BLOCKED_MISSES`].
    misses: u32,
    /// How many requests in a row it has not answered.
    silences: u32,
    /// Whether a request to it is in flight.
    is_asked: bool,
    /// When it is asked again, if its latest callback has failed.
    retry_at: Instant,
    /// When it was last a relay through which no call came.
    failed_as_relay: Option<Instant>,
}

impl Tester {
    /// Returns whether the tester is known to be unable to call this node.
    fn is_blocked(&self) -> bool {
        self.misses >= BLOCKED_MISSES
    }

    /// Returns whether this node could not even reach the tester to ask it.
    fn is_useless(&self) -> bool {
        self.silences > 0 && self.misses == 0 && !self.is_asked
    }

    /// Returns whether the tester is being asked, or will be asked again because its latest
    /// callback has failed.
    fn is_testing(&self) -> bool {
        self.is_asked || self.misses > 0
    }
}

/// The callbacks that this node has asked for, and the relays that follow from them.
#[derive(Debug)]
pub(crate) struct Callbacks {
    testers: BTreeMap<NodeId, Tester>,
    /// The relays that this node announces, or is about to; sorted.
    relays: Vec<NodeId>,
    /// The exchanges that this node has completed since a member last called it, or since it
    /// changed its relays.
    exchanges_without_call: u32,
    /// Whether any member has called since the start.
    was_called: bool,
    /// A trusted member that has reported a failed call since the last call arrived.
    complainant: Option<NodeId>,
    next_check: Instant,
}

impl Callbacks {
    /// Creates the state of a node that had these relays in its last run. They count as unable to
    /// call this node directly, until a callback from them shows otherwise.
    pub(crate) fn new(relays: Vec<NodeId>, now: Instant) -> Self {
        let mut testers = BTreeMap::new();
        for relay in &relays {
            let blocked = Tester {
                misses: BLOCKED_MISSES,
                ..Tester::default()
            };
            testers.insert(*relay, blocked);
        }
        Self {
            testers,
            relays,
            exchanges_without_call: 0,
            was_called: false,
            complainant: None,
            next_check: now + CHECK_INTERVAL,
        }
    }

    pub(crate) fn relays(&self) -> &[NodeId] {
        &self.relays
    }

    /// Records that a member has called this node, directly or through a relay.
    pub(crate) fn on_called(&mut self, by: NodeId, now: Instant) {
        // Without a relay the call was direct. Whatever blocked this member's callbacks may be
        // gone, so it is asked again soon. Until then, the obstacle does not count as lasting,
        // which would cost this node its vote.
        if self.relays.is_empty()
            && let Some(tester) = self.testers.get_mut(&by)
        {
            tester.misses = tester.misses.min(BLOCKED_MISSES);
            tester.retry_at = tester.retry_at.min(now + RETRY);
        }
        self.exchanges_without_call = 0;
        self.was_called = true;
        self.complainant = None;
    }

    /// Records that a member could not call this node, and makes the next check due.
    pub(crate) fn on_complaint(&mut self, by: NodeId, members: &Membership, now: Instant) {
        self.next_check = now;
        if members.trusts(by) {
            self.complainant = Some(by);
        }
    }

    /// Records that this node has completed an exchange with `peer`. Returns the member to ask for
    /// a callback now, if any.
    pub(crate) fn on_exchanged(
        &mut self,
        peer: NodeId,
        members: &Membership,
        now: Instant,
    ) -> Option<NodeId> {
        self.count_exchange(now);
        // Forget the testers that are down, except those that cannot call this node directly: they
        // may be its relays.
        self.testers.retain(|id, tester| {
            members.is_live(*id) || (tester.is_blocked() && members.is_listed(*id))
        });

        let chosen = if let Some(tester) = self.tester_to_retry(members, now) {
            tester
        } else {
            let candidate = self.candidate(peer, members);
            if !self.should_ask(candidate, members, now) || !self.make_room(candidate, members) {
                return None;
            }
            self.next_check = now + CHECK_INTERVAL;
            candidate
        };
        self.testers.entry(chosen).or_default().is_asked = true;
        Some(chosen)
    }

    /// Counts a gossip exchange that this node has begun. If no member has called this node for
    /// several exchanges, makes a check of its reachability due. If none has called for even
    /// longer, marks the current relays as failed.
    fn count_exchange(&mut self, now: Instant) {
        let exchanges = self.exchanges_without_call.saturating_add(1);
        self.exchanges_without_call = exchanges;
        if exchanges == CHECK_AFTER {
            self.next_check = now;
        }
        if exchanges.is_multiple_of(OTHER_RELAYS_AFTER) {
            for relay in &self.relays {
                if let Some(tester) = self.testers.get_mut(relay) {
                    tester.failed_as_relay = Some(now);
                }
            }
        }
    }

    /// Returns a live member to ask again to call this node back: its latest callback has failed,
    /// and its backoff has expired.
    fn tester_to_retry(&self, members: &Membership, now: Instant) -> Option<NodeId> {
        for (id, tester) in &self.testers {
            let awaits_retry = tester.misses > 0 && !tester.is_asked;
            if awaits_retry && tester.retry_at <= now && members.is_live(*id) {
                return Some(*id);
            }
        }
        None
    }

    /// Picks the member that could be asked for a callback after an exchange with `peer`.
    ///
    /// If the peer has relays, those make better testers, because they lead to the few reachable
    /// members of a large network. But the peer may be all that this node reaches, so it goes first
    /// if nobody has called yet, or if it has complained.
    fn candidate(&self, peer: NodeId, members: &Membership) -> NodeId {
        let is_untested = |id: &NodeId| !self.testers.contains_key(id) && members.is_live(*id);
        let is_urgent = !self.was_called || self.complainant == Some(peer);
        if is_urgent && is_untested(&peer) {
            return peer;
        }
        let Some(member) = members.member(peer) else {
            return peer;
        };
        let untested_relay = member.relays().iter().copied().find(is_untested);
        untested_relay.unwrap_or(peer)
    }

    /// Returns whether to ask a member for an ordinary call, which may use a relay. Otherwise a
    /// hidden node that happens not to be called for a while would consider itself unreachable.
    pub(crate) fn needs_call(&self) -> bool {
        let lacks_calls = self.exchanges_without_call >= CHECK_AFTER || !self.was_called;
        lacks_calls && (self.complainant.is_some() || self.has_blocked_tester())
    }

    fn has_blocked_tester(&self) -> bool {
        self.testers.values().any(Tester::is_blocked)
    }

    /// Returns whether to ask a member now to call this node back. A member that is not a tester
    /// yet is asked at once if there is room, or if it can replace a tester that this node could
    /// not reach. Any other member waits for the periodic check.
    fn should_ask(&self, id: NodeId, members: &Membership, now: Instant) -> bool {
        let is_check_due = self.next_check <= now;
        if let Some(tester) = self.testers.get(&id) {
            return is_check_due && !tester.is_testing();
        }
        let has_room = self.testers.len() < MAX_TESTERS;
        let can_replace_useless =
            !members.is_hidden(id) && self.testers.values().any(Tester::is_useless);
        has_room || can_replace_useless || is_check_due
    }

    /// Makes room for `id` among the testers, the members that are asked to call this node back.
    /// Drops the least useful one if necessary. Returns `false` if none can be dropped, because all
    /// are relays or are being asked.
    fn make_room(&mut self, id: NodeId, members: &Membership) -> bool {
        if self.testers.len() < MAX_TESTERS || self.testers.contains_key(&id) {
            return true;
        }
        let droppable = self
            .testers
            .iter()
            .filter(|(id, tester)| !tester.is_asked && !self.relays.contains(id));
        // Drop a tester that is down, or else one that this node could not reach, or else one that
        // is not known to be unable to call back. `false` sorts first.
        let least_useful = droppable.min_by_key(|(id, tester)| {
            (
                members.is_live(**id),
                !tester.is_useless(),
                tester.is_blocked(),
            )
        });
        let Some((&dropped, _)) = least_useful else {
            return false;
        };
        self.testers.remove(&dropped);
        true
    }

    /// Records that the callback of a tester (a member that was asked to call this node) has
    /// arrived. Earlier failures of other testers may then be out of date.
    pub(crate) fn on_success(&mut self, by: NodeId, members: &Membership, now: Instant) {
        let Some(tester) = self.testers.get_mut(&by) else {
            return;
        };
        let was_blocked = tester.is_blocked();
        *tester = Tester::default();

        if was_blocked {
            // The obstacle may be gone for the other testers too.
            for other in self.testers.values_mut() {
                other.retry_at = now;
            }
        } else if members.is_hidden(by) {
            // A member that needs relays itself may be behind the same router, so its success says
            // nothing about the other testers.
            return;
        }
        // Forget the results of the testers that are down, because they cannot correct them. They
        // are asked again when they return.
        self.testers.retain(|id, _| members.is_live(*id));
    }

    /// Records that a tester (a member that was asked to call this node back) could not reach this
    /// node. Returns `true` if the caller must ask it again at once, to confirm the failure.
    pub(crate) fn on_miss(&mut self, by: NodeId, now: Instant) -> bool {
        let knew_of_obstacle = self.has_blocked_tester();
        let Some(tester) = self.testers.get_mut(&by) else {
            return false;
        };
        tester.misses = tester.misses.saturating_add(1);
        if !self.was_called {
            // If no member has ever called, one failure needs no confirmation.
            tester.misses = tester.misses.max(BLOCKED_MISSES);
        }
        let backoff = Duration::from_secs(2_u64.saturating_pow(tester.misses));
        tester.retry_at = now + backoff.min(CHECK_INTERVAL);
        tester.silences = 0;

        if !tester.is_blocked() {
            tester.is_asked = true;
            return true;
        }
        tester.is_asked = false;
        if !knew_of_obstacle {
            // The obstacle is new, so earlier successes may be outdated.
            self.testers.retain(|_, other| other.is_testing());
        }
        false
    }

    /// Records that a tester (a member that was asked to call this node back) has not answered that
    /// request, or has answered that it `is_busy`. The tester is either dropped, or asked again
    /// later.
    pub(crate) fn on_no_answer(
        &mut self,
        by: NodeId,
        is_busy: bool,
        members: &Membership,
        now: Instant,
    ) {
        let Some(tester) = self.testers.get_mut(&by) else {
            return;
        };
        tester.is_asked = false;
        tester.retry_at = now + RETRY;

        // A tester that cannot call this node directly may be one of its relays, so it keeps its
        // place while it is down.
        let is_down = members
            .member(by)
            .is_some_and(|member| member.state != MemberState::Alive);
        if is_down && tester.is_blocked() {
            return;
        }

        // Dropping a busy tester without a result lets it be asked again soon, as a new one.
        let is_busy_without_result = is_busy && tester.misses == 0;
        if is_busy_without_result || tester.silences + 1 >= MAX_SILENCES {
            self.testers.remove(&by);
        } else if !is_busy {
            tester.silences += 1;
        }
    }

    /// Chooses the relays among the testers that cannot call back. Returns whether the relays have
    /// changed.
    pub(crate) fn choose_relays(&mut self, members: &Membership) -> bool {
        let mut candidates: Vec<_> = self
            .testers
            .iter()
            .filter(|(id, tester)| tester.is_blocked() && members.is_listed(**id))
            .collect();
        if candidates
            .iter()
            .any(|(id, _)| members.is_lasting_relay(**id))
        {
            candidates.retain(|(id, _)| !members.draining.contains(*id));
        }
        // In order of importance, prefer a member that is live, has not failed as a relay (or
        // longest ago), is not hidden, is trusted, and is a relay already.
        candidates.sort_by_key(|&(&id, tester)| {
            (
                !members.is_live(id),
                tester.failed_as_relay,
                members.is_hidden(id),
                !members.trusts(id),
                !self.relays.contains(&id),
            )
        });
        let mut chosen: Vec<NodeId> = candidates
            .into_iter()
            .take(MAX_RELAYS)
            .map(|(id, _)| *id)
            .collect();
        chosen.sort();

        if chosen == self.relays {
            return false;
        }
        self.relays = chosen;
        self.exchanges_without_call = 0;
        true
    }

    /// Returns the live members that cannot call this node at its address.
    pub(crate) fn blocked(&self, members: &Membership) -> BTreeSet<NodeId> {
        let mut blocked: BTreeSet<NodeId> = self
            .testers
            .iter()
            .filter(|(_, tester)| tester.is_blocked())
            .map(|(id, _)| *id)
            .collect();
        // A complaint counts only if no call has arrived for a long time.
        if self.exchanges_without_call >= UNREACHABLE_AFTER
            && let Some(complainant) = self.complainant
        {
            blocked.insert(complainant);
        }
        blocked.retain(|id| members.is_live(*id));
        blocked
    }

    /// Returns whether this node has no relays, although at least half of the live members have
    /// long been unable to call it. That happens only in an open network. Neighbours behind the
    /// same router may still call this node.
    pub(crate) fn is_lastingly_blocked(&self, members: &Membership) -> bool {
        let blocked = self
            .testers
            .iter()
            .filter(|(id, tester)| tester.misses >= LASTING_MISSES && members.is_live(**id))
            .count();
        self.relays.is_empty() && blocked > 0 && 2 * blocked >= members.live_count()
    }

    /// Returns whether and how other members can call this node.
    pub(crate) fn reachability(&self, members: &Membership) -> Reachability {
        let is_call_overdue = self.exchanges_without_call >= UNREACHABLE_AFTER;
        if is_call_overdue && self.blocked(members).iter().any(|id| members.trusts(*id)) {
            Reachability::Unreachable
        } else if self.was_called && self.relays.is_empty() {
            Reachability::Direct
        } else if self.was_called {
            Reachability::Relayed
        } else if !is_call_overdue && self.has_trusted_test(members) {
            Reachability::Checking
        } else {
            Reachability::Unknown
        }
    }

    /// Returns whether a trusted, live member from which this node has received a message is being
    /// asked to call this node back, or will be asked again.
    fn has_trusted_test(&self, members: &Membership) -> bool {
        self.testers.iter().any(|(&id, tester)| {
            tester.is_testing()
                && members.trusts(id)
                && members.is_live(id)
                && members.has_heard(id)
        })
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self) {
        assert!(
            self.testers.len() <= MAX_TESTERS,
            "the number of testers must not exceed MAX_TESTERS"
        );
        assert!(
            self.relays.len() <= MAX_RELAYS,
            "the number of relays must not exceed MAX_RELAYS"
        );
    }
}

impl Membership {
    /// Returns whether a member, which may be this node, needs a relay. Only relays of the founder
    /// or of the member's own owner count, because any guest can pretend that its callbacks fail.
    pub fn is_hidden(&self, id: NodeId) -> bool {
        let Some(member) = self.member(id) else {
            return false;
        };
        member
            .relays()
            .iter()
            .filter_map(|relay| self.owner_of(*relay))
            .any(|owner| owner == OwnerId::FOUNDER || owner == member.owner())
    }

    /// Returns whether another member can take over from a relay that is being drained: it is live,
    /// needs no relay itself, and is not being drained.
    pub(crate) fn is_lasting_relay(&self, id: NodeId) -> bool {
        self.is_live(id) && !self.is_hidden(id) && !self.draining.contains(&id)
    }

    /// Returns the relays through which to call a member, which may include this node. Relays that
    /// are suspect or down are left out, unless there are no others.
    pub fn relays_to(&self, member: &Member) -> Vec<Target> {
        let alive: Vec<Target> = self
            .listed_relays(member)
            .filter(|relay| relay.state == MemberState::Alive)
            .map(Member::target)
            .collect();
        if alive.is_empty() {
            self.listed_relays(member).map(Member::target).collect()
        } else {
            alive
        }
    }

    /// Returns the relays to which this node must keep connections.
    pub fn own_relays(&self) -> Vec<Target> {
        self.listed_relays(&self.me).map(Member::target).collect()
    }

    /// Returns the relays that a member announces, except itself and nodes that are unknown or
    /// forgotten.
    fn listed_relays<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a Member> {
        member
            .relays()
            .iter()
            .filter(|relay| **relay != member.id && self.is_listed(**relay))
            .filter_map(|relay| self.member(*relay))
    }

    /// Returns whether a node is a member that was neither forgotten nor expelled.
    fn is_listed(&self, id: NodeId) -> bool {
        self.member(id)
            .is_some_and(|member| member.state != MemberState::Forgotten)
    }

    /// Records whether a member has answered the latest call.
    pub(crate) fn on_call_ended(&mut self, id: NodeId, is_answered: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.is_silent = !is_answered;
        }
    }

    /// Returns whether the latest call to a member has failed.
    pub(crate) fn is_silent(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_silent)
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
    fn hidden_from(testers: std::ops::Range<u8>, members: &Membership) -> Callbacks {
        let mut callbacks = Callbacks::new(vec![], START);
        for tester in testers.map(id) {
            assert_eq!(callbacks.on_exchanged(tester, members, START), Some(tester));
            assert!(!callbacks.on_miss(tester, START));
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
            [MAX_TESTERS, 0, 1]
        );
    }
}
