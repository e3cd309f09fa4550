//! Finds out within seconds that a member for which a client waits has stopped answering this node.
//!
//! The failure detector is too slow for a client: it speaks for the whole network, and a node that
//! loses all its peers lengthens its timeouts. So a wait *watches* its members. This node pings a
//! watched member until it hears from it, and calls it **unresponsive** when [`MISSES`] pings in a
//! row have failed or were late. No client waits for an unresponsive member. Other nodes are not
//! told, and the member's state does not change.
//!
//! 1. Any message from a member ends its watch. So a member with a slow disk or a long transfer is
//!    not unresponsive, and neither is a distant one, whose late answers count too.
//! 2. Pings are counted, and not seconds. If this node itself stalls, that costs a member one ping
//!    at most.
//! 3. An unresponsive member is pinged until it is heard, starts again, or is no longer live.
//! 4. A member that is heard within [`FIRST_PAUSE`] is not pinged, so a write normally causes no
//!    further call.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Membership;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::schedule::Schedule;

/// How many pings in a row a member must miss. Together they take as long as a probe of the failure
/// detector.
const MISSES: u32 = 5;
/// The time from the start of a watch to its first ping. A guess: most round trips are shorter.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// A ping counts as missed if it has no answer after this time.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a ping that has failed sooner, as it does at a closed port.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The time between two pings of an unresponsive member. It grows with every [`MAX_WATCHED`]
/// watched members.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most members that one wait watches at a time. A ping that gets no answer occupies a connection
/// for seconds.
pub(crate) const MAX_WATCHED: usize = 32;

/// A ping to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ping {
    pub(crate) to: NodeId,
    /// How many pings the member has missed before this one.
    missed: u32,
}

impl Ping {
    /// Returns whether the member has just become unresponsive, so that clients stop waiting for
    /// it.
    pub(crate) fn ends_waits(self) -> bool {
        self.missed == MISSES
    }
}

/// The watched members, all of which are live.
#[derive(Debug, Default)]
pub(crate) struct Pings {
    /// The latest ping of each member that has got one.
    latest: BTreeMap<NodeId, Ping>,
    /// When each watched member is pinged next.
    next: Schedule<NodeId>,
}

impl Pings {
    fn watch(&mut self, id: NodeId, first_ping: Instant) {
        if !self.next.contains(id) {
            self.next.set(id, first_ping);
        }
    }

    /// Ends the watch of a member, because it has answered or no longer matters.
    pub(crate) fn end(&mut self, id: NodeId) {
        self.latest.remove(&id);
        self.next.remove(id);
    }

    /// Returns the next ping to send, if one is due, and schedules the ping after it. The member's
    /// previous ping counts as missed, because an answer would have ended the watch.
    pub(crate) fn due(&mut self, now: Instant) -> Option<Ping> {
        let to = self.next.pop_due(now)?;
        let missed = match self.latest.get(&to) {
            Some(previous) => previous.missed.saturating_add(1),
            None => 0,
        };
        let ping = Ping { to, missed };
        self.latest.insert(to, ping);

        let pause = if missed < MISSES {
            PING_TIMEOUT
        } else {
            self.recheck_interval()
        };
        self.next.set(to, now + pause);
        Some(ping)
    }

    /// Returns the time between two pings of an unresponsive member. It grows with the number of
    /// watched members, so that the total rate of these pings stays bounded.
    fn recheck_interval(&self) -> Duration {
        let batches = 1 + self.next.len() / MAX_WATCHED;
        RECHECK_INTERVAL * u32::try_from(batches).unwrap_or(u32::MAX)
    }

    /// Records that a ping has failed before its timeout, and brings the next ping forward. Does
    /// nothing if the ping counts as missed already, or if the member is unresponsive.
    pub(crate) fn on_failed(&mut self, ping: Ping, now: Instant) {
        if self.latest.get(&ping.to) == Some(&ping) && ping.missed < MISSES {
            self.next.set(ping.to, now + RETRY_PAUSE);
        }
    }

    fn is_unresponsive(&self, id: NodeId) -> bool {
        self.latest
            .get(&id)
            .is_some_and(|ping| ping.missed >= MISSES)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next.first()
    }
}

impl Membership {
    /// Begins to watch a live member, because a client waits for it. The member is pinged at once
    /// if the latest call to it has failed.
    pub(crate) fn watch(&mut self, id: NodeId, now: Instant) {
        if self.is_live(id) {
            let first_ping = if self.is_silent(id) {
                now
            } else {
                now + FIRST_PAUSE
            };
            self.pings.watch(id, first_ping);
        }
    }

    /// Returns whether a member is live, but has stopped answering this node.
    pub(crate) fn is_unresponsive(&self, id: NodeId) -> bool {
        self.pings.is_unresponsive(id)
    }

    /// Returns whether a message from the member has arrived within `time` before `now`.
    pub(crate) fn was_heard_within(&self, id: NodeId, time: Duration, now: Instant) -> bool {
        self.peers
            .get(&id)
            .and_then(|peer| peer.last_heard)
            .is_some_and(|heard| now.since(heard) < time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::{SECOND, knowing, member};
    use crate::model::member::MemberState;

    /// A list whose only other member is watched from the time 0 on.
    fn watching() -> (Membership, NodeId) {
        let other = member(2, 1, MemberState::Alive);
        let mut list = knowing(vec![other.clone()]);
        list.watch(other.id, Instant(0));
        (list, other.id)
    }

    /// Sends pings until the member is unresponsive, and returns that time. `is_refused`: each ping
    /// fails at once.
    fn ping_in_vain(list: &mut Membership, is_refused: bool) -> Instant {
        loop {
            let now = list.pings.deadline().expect("a member is watched");
            let ping = list.pings.due(now).expect("its time has come");
            assert_eq!(list.is_unresponsive(ping.to), ping.ends_waits());
            if is_refused {
                list.pings.on_failed(ping, now);
            }
            if ping.ends_waits() {
                return now;
            }
        }
    }

    #[test]
    fn a_closed_port_is_noticed_sooner_than_silence_and_both_are_pinged_every_second_afterwards() {
        for (is_refused, milliseconds) in [(true, 450), (false, 2700)] {
            let (mut list, _) = watching();
            let noticed = ping_in_vain(&mut list, is_refused);
            assert_eq!(noticed, Instant(milliseconds * 1000));
            assert_eq!(list.pings.deadline(), Some(noticed + RECHECK_INTERVAL));
        }
    }

    #[test]
    fn a_stall_of_this_node_costs_a_member_one_ping() {
        let (mut list, id) = watching();
        let first = list.pings.due(Instant(SECOND)).expect("its time has come");
        let late = Instant(60 * SECOND);
        assert!(list.pings.due(late).is_some());
        list.pings.on_failed(first, late);
        assert_eq!(list.pings.deadline(), Some(late + PING_TIMEOUT));
        assert!(!list.is_unresponsive(id));
    }

    #[test]
    fn a_message_a_new_incarnation_and_a_death_each_end_the_watch() {
        let endings: [fn(&mut Membership, NodeId, Instant); 3] = [
            |list, id, now| _ = list.on_heard(id, 1, now),
            |list, _, now| _ = list.merge(vec![member(2, 2, MemberState::Alive)], now),
            |list, _, now| _ = list.merge(vec![member(2, 1, MemberState::Dead)], now),
        ];
        for end in endings {
            let (mut list, id) = watching();
            let now = ping_in_vain(&mut list, false);
            end(&mut list, id, now);
            assert!(!list.is_unresponsive(id));
            assert_eq!(list.pings.deadline(), None);
        }
    }
}
