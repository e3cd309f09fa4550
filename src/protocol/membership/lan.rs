//! LAN discovery: with heartbeats, nodes on one network segment find each other without a bootstrap
//! node, and detect failures quickly.
//!
//! Every [`INTERVAL`] a node sends one small datagram, the heartbeat, to its segment. It contains
//! an ordinary membership claim: the sender's address, incarnation number and state. This module
//! tracks which neighbours are sending heartbeats and which have stopped.
//!
//! 1. If a member's heartbeats stop for `HEARTBEAT_TIMEOUT`, this node **doubts** the member.
//!    Unlike a SWIM suspicion, a doubt is not gossiped. The node calls the member immediately, and
//!    spreads a suspicion only if that probe fails.
//! 2. A doubt ends with any message from the member, or when the failure detector reaches a
//!    verdict. A member that answers calls but sends no heartbeats is doubted once, and monitored
//!    again from its next heartbeat.
//! 3. If this node's own heartbeat is late, it resets the timers of all neighbours instead of
//!    doubting them. As Lifeguard observes, a slow member tends to accuse healthy ones (Dadgar,
//!    Phillips, Currey, DSN-W 2018).
//! 4. At most [`MAX_NEIGHBOURS`] neighbours are monitored. Heartbeats from further nodes still
//!    count as signs of life for known members. However, they do not introduce new members, and
//!    this node does not notice when they stop.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Time between two heartbeats.
pub const INTERVAL: Duration = Duration::from_millis(100);
/// How long a neighbour may be silent. Four heartbeats in a row may be lost. The fifth would be due
/// 20 ms later, so the node notices silence within half a second, delays of timers included.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(480);
/// If this node's own heartbeat is later than this, this node is slow, and others may not be silent
/// at all.
const LATE: Duration = Duration::from_millis(200);
/// Most neighbours watched: the stated size is 50 nodes on a segment, plus some room.
pub const MAX_NEIGHBOURS: usize = 64;

/// A node whose heartbeats are heard.
#[derive(Debug, Clone, Copy)]
struct Neighbour {
    last_heartbeat: Instant,
    /// Whether its heartbeats have stopped for [`HEARTBEAT_TIMEOUT`], without any other message
    /// since.
    is_silent: bool,
}

/// The work that [`Lan::on_deadline`] asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LanDue {
    /// Whether this node must send its heartbeat.
    pub beat: bool,
    /// The members that have just fallen silent. The node must call them at once.
    pub silent: Vec<NodeId>,
}

/// The nodes heard on the local network.
#[derive(Debug)]
pub struct Lan {
    /// [`MAX_NEIGHBOURS`] at most.
    neighbours: BTreeMap<NodeId, Neighbour>,
    next_beat: Instant,
}

impl Lan {
    /// Starts without neighbours. The first heartbeat is due at once.
    pub fn new(now: Instant) -> Self {
        Self {
            neighbours: BTreeMap::new(),
            next_beat: now,
        }
    }

    /// Returns whether one more neighbour can be monitored.
    pub fn has_room(&self) -> bool {
        self.neighbours.len() < MAX_NEIGHBOURS
    }

    /// Records a heartbeat. Begins to monitor its sender, if there is room.
    pub fn on_heartbeat(&mut self, id: NodeId, now: Instant) {
        if self.has_room() || self.neighbours.contains_key(&id) {
            let neighbour = Neighbour {
                last_heartbeat: now,
                is_silent: false,
            };
            self.neighbours.insert(id, neighbour);
        }
    }

    /// Ends the doubt about a node, because a message other than a heartbeat has arrived from it.
    pub fn on_sign_of_life(&mut self, id: NodeId) {
        if self.is_doubted(id) {
            self.neighbours.remove(&id);
        }
    }

    /// Returns whether a node's heartbeats have stopped, and nothing has shown yet whether it is
    /// alive.
    pub fn is_doubted(&self, id: NodeId) -> bool {
        self.neighbours
            .get(&id)
            .is_some_and(|neighbour| neighbour.is_silent)
    }

    /// Returns whether this node's heartbeat is due, and which neighbours have just fallen silent.
    /// A silent neighbour that does not pass `is_alive` is dropped instead of being reported.
    pub fn on_deadline(&mut self, now: Instant, is_alive: impl Fn(NodeId) -> bool) -> LanDue {
        let beat = now >= self.next_beat;
        if beat {
            self.schedule_next_beat(now);
        }

        let mut silent = Vec::new();
        for (id, neighbour) in &mut self.neighbours {
            if !neighbour.is_silent && neighbour.last_heartbeat + HEARTBEAT_TIMEOUT <= now {
                neighbour.is_silent = true;
                if is_alive(*id) {
                    silent.push(*id);
                }
            }
        }
        self.neighbours
            .retain(|id, neighbour| !neighbour.is_silent || is_alive(*id));
        LanDue { beat, silent }
    }

    /// Schedules this node's next heartbeat. If the current one is late, this node may have missed
    /// those of its neighbours, so their timeouts start again.
    fn schedule_next_beat(&mut self, now: Instant) {
        if now.since(self.next_beat) > LATE {
            for neighbour in self.neighbours.values_mut() {
                neighbour.last_heartbeat = now;
            }
            self.next_beat = now + INTERVAL;
        } else {
            self.next_beat = self.next_beat + INTERVAL;
        }
    }

    /// Returns the next time at which [`Self::on_deadline`] has work.
    pub fn deadline(&self) -> Instant {
        let mut deadline = self.next_beat;
        for neighbour in self.neighbours.values() {
            if !neighbour.is_silent {
                deadline = deadline.min(neighbour.last_heartbeat + HEARTBEAT_TIMEOUT);
            }
        }
        deadline
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(
            self.neighbours.len() <= MAX_NEIGHBOURS,
            "the number of neighbours must not exceed MAX_NEIGHBOURS"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_public_key(&[n; 32])
    }

    fn at(millis: u64) -> Instant {
        Instant(millis * 1000)
    }

    /// Plays the ticks of a node that is never late, until `until`; returns when each neighbour was
    /// found silent.
    fn silences(lan: &mut Lan, from: u64, until: u64) -> Vec<(u64, NodeId)> {
        let mut found = Vec::new();
        for millis in (from..=until).step_by(10) {
            found.extend(
                lan.on_deadline(at(millis), |_| true)
                    .silent
                    .into_iter()
                    .map(|id| (millis, id)),
            );
        }
        found
    }

    #[test]
    fn a_heartbeat_is_due_ten_times_a_second() {
        let mut lan = Lan::new(at(5));
        let beats = (0..1000)
            .filter(|millis| lan.on_deadline(at(*millis), |_| true).beat)
            .count();
        assert_eq!(beats, 10);
    }

    #[test]
    fn who_falls_silent_is_doubted_once_within_half_a_second() {
        let mut lan = Lan::new(at(0));
        lan.on_heartbeat(id(1), at(0));
        assert_eq!(silences(&mut lan, 0, 3000), [(480, id(1))]);
        assert!(lan.is_doubted(id(1)));
    }

    #[test]
    fn four_lost_heartbeats_raise_no_doubt() {
        let mut lan = Lan::new(at(0));
        for beat in (0..5000).step_by(470) {
            lan.on_heartbeat(id(1), at(beat));
            assert!(silences(&mut lan, beat, beat + 460).is_empty());
        }
    }

    #[test]
    fn any_sign_of_life_ends_a_doubt_and_only_a_heartbeat_begins_the_watch_again() {
        let mut lan = Lan::new(at(0));
        for sign in 0..2 {
            let start = sign * 10_000;
            lan.on_deadline(at(start), |_| true);
            lan.on_heartbeat(id(1), at(start));
            assert_eq!(silences(&mut lan, start, start + 1000).len(), 1);
            if sign == 0 {
                lan.on_sign_of_life(id(1))
            } else {
                lan.on_heartbeat(id(1), at(start + 1000))
            }
            assert!(!lan.is_doubted(id(1)));
            assert_eq!(
                silences(&mut lan, start + 1000, start + 5000).len(),
                usize::from(sign == 1)
            );
        }
    }

    #[test]
    fn who_said_goodbye_or_is_judged_already_is_not_doubted() {
        let mut lan = Lan::new(at(0));
        lan.on_heartbeat(id(1), at(0));
        for millis in (0..1000).step_by(10) {
            assert!(lan.on_deadline(at(millis), |_| false).silent.is_empty());
        }
        lan.on_heartbeat(id(1), at(1000));
        assert_eq!(silences(&mut lan, 1000, 2000).len(), 1);
        lan.on_deadline(at(2010), |_| false);
        assert!(!lan.is_doubted(id(1)), "membership has judged");
    }

    #[test]
    fn who_was_late_itself_doubts_nobody() {
        let mut lan = Lan::new(at(0));
        lan.on_deadline(at(0), |_| true);
        lan.on_heartbeat(id(1), at(0));
        assert!(
            lan.on_deadline(at(60_000), |_| true).silent.is_empty(),
            "stopped for a minute"
        );
        assert_eq!(silences(&mut lan, 60_010, 61_000), [(60_480, id(1))]);
    }

    #[test]
    fn beyond_the_bound_nobody_more_is_watched() {
        let mut lan = Lan::new(at(0));
        (0..=u8::MAX).for_each(|n| lan.on_heartbeat(id(n), at(0)));
        lan.check();
        assert!(!lan.has_room());
        assert_eq!(silences(&mut lan, 0, 1000).len(), MAX_NEIGHBOURS);
    }
}
