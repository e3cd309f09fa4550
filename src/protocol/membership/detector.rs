//! The verdicts of the failure detector: when a member becomes suspect, when the suspicion ends,
//! and when the member is declared dead.
//!
//! [`super::probing`] decides when a probe has failed, and [`super::suspicion`] how long a
//! suspicion lasts.

use std::time::Duration;

use super::Membership;
use super::suspicion::{SHORTEST_SUSPICION, Suspected};
use crate::calls::Target;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState, Suspicion};
use crate::model::time::Instant;

/// How often this node calls a suspect that has failed one of its own probes.
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a member that is believed dead, but still sends messages, is notified of that.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The effect of a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// No effect: the suspicion is known or outdated, or its member is dead or unknown.
    Known,
    /// The member is suspect from now on.
    Raised,
    /// The member was suspect before, and has less time now.
    Confirmed,
    /// The suspicion is about this node. Holds the incarnation that refutes it, if one is needed.
    Mine(Option<u64>),
}

/// The effect of a message from a member.
#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    /// The caller has nothing to do.
    Usual,
    /// The member was suspect, and counts as alive again. Unless it has a newer incarnation
    /// already, this holds the suspicion. The caller sends that to the member, which then refutes
    /// it at all nodes.
    Recovered(Option<Suspicion>),
    /// The member is believed dead, left or forgotten. The caller sends it that claim, so that it
    /// raises its incarnation.
    Mistaken,
}

impl Membership {
    /// Records a message from a member as a sign of life, unless it is from an earlier incarnation.
    ///
    /// A suspect counts as alive again at once. A member that was declared dead stays dead until it
    /// raises its incarnation.
    pub fn on_heard(&mut self, id: NodeId, incarnation: u64, now: Instant) -> Heard {
        let Some(peer) = self.peers.get_mut(&id) else {
            return Heard::Usual;
        };
        if incarnation < peer.member.incarnation {
            return Heard::Usual;
        }

        peer.last_heard = Some(now);
        if peer.address_taken {
            peer.address_taken = false;
            self.revision += 1;
        }
        self.pings.end(id);

        // The member must be told that it is suspected or thought dead, unless its greater
        // incarnation shows that it has refuted that already.
        let needs_refutation = incarnation == peer.member.incarnation;
        match peer.member.state {
            MemberState::Alive => Heard::Usual,
            MemberState::Suspect => {
                let accuser = peer.suspicion.as_ref().and_then(Suspected::any_accuser);
                let suspicion = Suspicion {
                    id,
                    incarnation: peer.member.incarnation,
                    by: accuser.unwrap_or(self.me.id),
                };
                self.set_state(id, MemberState::Alive, now);
                Heard::Recovered(needs_refutation.then_some(suspicion))
            }
            MemberState::Dead | MemberState::Left | MemberState::Forgotten => {
                if peer.member.state != MemberState::Forgotten {
                    // Resets the backoff, so that the member is called soon.
                    self.absent.enter(id, Some(now), now);
                }
                let was_just_notified = peer
                    .notified
                    .is_some_and(|at| now.since(at) < NOTICE_INTERVAL);
                if !needs_refutation || was_just_notified {
                    return Heard::Usual;
                }
                peer.notified = Some(now);
                Heard::Mistaken
            }
        }
    }

    /// Returns whether a member is live, and has not failed a probe of this node. Only calls to
    /// such a member count as probes.
    pub fn is_responsive(&self, id: NodeId) -> bool {
        self.live.contains(id) && !self.suspect_calls.contains(id)
    }

    /// Suspects a member, because it has failed a probe of this node. Returns the suspicion to
    /// gossip and its effect, or `None` if the member is not live.
    pub fn suspect(&mut self, id: NodeId, now: Instant) -> Option<(Suspicion, Doubt)> {
        let member = &self.peers.get(&id)?.member;
        if !member.state.is_live() {
            return None;
        }
        let suspicion = Suspicion {
            id,
            incarnation: member.incarnation,
            by: self.me.id,
        };
        let doubt = self.count_suspicion(suspicion, now);
        self.suspect_calls.set(id, now);
        Some((suspicion, doubt))
    }

    /// Applies a suspicion that another node has sent, and returns its effect.
    pub fn doubt(&mut self, suspicion: Suspicion, now: Instant) -> Doubt {
        if suspicion.id == self.me.id {
            let claim = Member {
                incarnation: suspicion.incarnation,
                state: MemberState::Suspect,
                ..self.me.clone()
            };
            return Doubt::Mine(self.refute(&claim));
        }
        // Gossip has brought back this node's own suspicion, which may have ended since.
        if suspicion.by == self.me.id {
            return Doubt::Known;
        }
        self.count_suspicion(suspicion, now)
    }

    /// Makes a member suspect, or counts a confirmation if it is suspect already. Schedules the
    /// member's death accordingly.
    fn count_suspicion(&mut self, suspicion: Suspicion, now: Instant) -> Doubt {
        let Some(peer) = self.peers.get_mut(&suspicion.id) else {
            return Doubt::Known;
        };
        if !peer.member.state.is_live() || peer.member.incarnation != suspicion.incarnation {
            return Doubt::Known;
        }

        let doubt = if let Some(suspected) = &mut peer.suspicion {
            if !suspected.confirm(suspicion.by) {
                return Doubt::Known;
            }
            self.deaths.set(suspicion.id, suspected.ends());
            Doubt::Confirmed
        } else {
            let live_members = self.live.len() + 1;
            let suspected =
                Suspected::new(suspicion.by, live_members, self.health.multiplier(), now);
            self.deaths.set(suspicion.id, suspected.ends());
            peer.suspicion = Some(suspected);
            Doubt::Raised
        };
        peer.member.state = MemberState::Suspect;
        self.revision += 1;
        doubt
    }

    /// Returns the suspects to call now, each with the suspicion to send it. A member that has
    /// failed a probe of this node is called every second, until it answers or is declared dead.
    pub fn due_suspects(&mut self, now: Instant) -> Vec<(Target, Suspicion)> {
        let mut calls = Vec::new();
        while let Some(id) = self.suspect_calls.pop_due(now) {
            self.suspect_calls.set(id, now + CALL_INTERVAL);
            if let Some(target) = self.target(id)
                && let Some(suspicion) = self.suspicion(id)
            {
                calls.push((target, suspicion));
            }
        }
        calls
    }

    /// Returns the suspicion of a member, if it is suspect. The suspicion names this node as the
    /// accuser if the member has failed this node's own probe, and otherwise any accuser.
    pub fn suspicion(&self, id: NodeId) -> Option<Suspicion> {
        let peer = self.peers.get(&id)?;
        let accuser = if self.suspect_calls.contains(id) {
            self.me.id
        } else {
            peer.suspicion.as_ref()?.any_accuser()?
        };
        Some(Suspicion {
            id,
            incarnation: peer.member.incarnation,
            by: accuser,
        })
    }

    /// Records that this node has stalled for a while. It may have missed refutations, so every
    /// suspect gets a new chance to answer before it is declared dead.
    pub fn on_late(&mut self, now: Instant) {
        self.health.on_strain();
        let suspects: Vec<NodeId> = self.deaths.keys().collect();
        for id in suspects {
            if let Some(peer) = self.peers.get_mut(&id)
                && let Some(suspected) = &mut peer.suspicion
            {
                suspected.prolong(now + SHORTEST_SUSPICION);
                self.deaths.set(id, suspected.ends());
            }
        }
    }

    /// Returns the factor, from 1 to 8, by which this node extends its timeouts because it is slow
    /// itself.
    pub fn timeout_multiplier(&self) -> u32 {
        self.health.multiplier()
    }

    /// Declares dead the suspects whose suspicion has timed out, and returns their new claims.
    pub fn on_deadline(&mut self, now: Instant) -> Vec<Member> {
        let mut dead = Vec::new();
        while let Some(id) = self.deaths.pop_due(now) {
            if let Some(claim) = self.set_state(id, MemberState::Dead, now) {
                dead.push(claim);
            }
        }
        dead
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::*;
    use crate::membership::tests::{SECOND, alone, knowing, member};

    #[test]
    fn a_member_that_does_not_answer_is_suspect_then_dead_and_tried_for_ever() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        assert_eq!(
            list.suspect(other.id, Instant(0)).map(|(_, doubt)| doubt),
            Some(Doubt::Raised)
        );
        assert!(list.is_live(other.id), "a suspect is still exchanged with");
        list.check();
        assert!(list.on_deadline(Instant(4 * SECOND)).is_empty());
        assert_eq!(
            list.on_deadline(Instant(5 * SECOND)).len(),
            1,
            "nobody else could confirm it"
        );
        assert!(!list.is_live(other.id));
        list.check();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        assert!(
            (5..20).all(|second| list
                .due_absent(Instant(second * SECOND), &mut rng)
                .is_some()),
            "every second while it is alone"
        );
        list.merge(vec![member(3, 1, MemberState::Alive)], Instant(20 * SECOND));
        let tries = (20..1000)
            .filter(|second| {
                list.due_absent(Instant(second * SECOND), &mut rng)
                    .is_some()
            })
            .count();
        assert!(
            (20..45).contains(&tries),
            "{tries} tries: growing pauses up to 45 s, but never an end"
        );
    }

    #[test]
    fn a_suspect_that_is_heard_is_trusted_again_and_told_and_the_dead_must_raise_their_incarnation()
    {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        let (suspicion, _) = list.suspect(other.id, Instant(0)).expect("it is known");
        assert_eq!(
            list.on_heard(other.id, 1, Instant(1)),
            Heard::Recovered(Some(suspicion))
        );
        assert!(list.on_deadline(Instant(100 * SECOND)).is_empty());
        list.merge(vec![member(2, 1, MemberState::Dead)], Instant(0));
        assert_eq!(list.on_heard(other.id, 1, Instant(SECOND)), Heard::Mistaken);
        assert_eq!(
            list.on_heard(other.id, 1, Instant(SECOND + 1)),
            Heard::Usual,
            "told once a second is enough"
        );
        assert!(!list.is_live(other.id));
        list.merge(vec![member(2, 2, MemberState::Alive)], Instant(0));
        assert!(list.is_live(other.id));
    }

    #[test]
    fn others_suspicions_count_each_once_and_shorten_the_time() {
        let mut list = knowing((2..=10).map(|n| member(n, 1, MemberState::Alive)).collect());
        let suspect = member(2, 1, MemberState::Alive).id;
        let by = |n: u8, incarnation| Suspicion {
            id: suspect,
            incarnation,
            by: member(n, 1, MemberState::Alive).id,
        };
        assert_eq!(
            list.doubt(by(3, 0), Instant(0)),
            Doubt::Known,
            "an earlier run is not meant"
        );
        assert_eq!(list.doubt(by(3, 1), Instant(0)), Doubt::Raised);
        assert_eq!(list.doubt(by(3, 1), Instant(0)), Doubt::Known);
        assert_eq!(list.deaths.first(), Some(Instant(12 * SECOND)));
        assert!(
            list.due_suspects(Instant(0)).is_empty(),
            "who only heard of it does not call"
        );
        assert_eq!(
            [4, 5, 6, 7].map(|n| list.doubt(by(n, 1), Instant(SECOND))),
            [
                Doubt::Confirmed,
                Doubt::Confirmed,
                Doubt::Confirmed,
                Doubt::Known
            ]
        );
        assert_eq!(list.deaths.first(), Some(Instant(5 * SECOND)));
        assert_eq!(
            list.doubt(
                Suspicion {
                    by: list.me().id,
                    ..by(3, 1)
                },
                Instant(0)
            ),
            Doubt::Known,
            "an echo"
        );
        list.check();
        let refuted = list.merge(vec![member(2, 2, MemberState::Alive)], Instant(SECOND));
        assert_eq!((refuted.changed.len(), refuted.cleared), (1, 1));
        assert_eq!(
            list.doubt(by(8, 1), Instant(SECOND)),
            Doubt::Known,
            "a greater incarnation refutes it"
        );
        list.check();
    }

    #[test]
    fn who_slept_buries_nobody_before_they_had_a_chance() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.suspect(other.id, Instant(0));
        list.on_late(Instant(3600 * SECOND));
        assert_eq!(list.timeout_multiplier(), 2);
        assert!(list.on_deadline(Instant(3604 * SECOND)).is_empty());
        assert_eq!(list.on_deadline(Instant(3605 * SECOND)).len(), 1);
    }

    #[test]
    fn a_suspect_is_called_every_second_by_who_suspects_it_itself() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.suspect(other.id, Instant(0));
        let calls: usize = (0..50)
            .map(|tenth| list.due_suspects(Instant(tenth * SECOND / 10)).len())
            .sum();
        assert_eq!(calls, 5);
        list.on_heard(other.id, 1, Instant(5 * SECOND));
        assert!(list.due_suspects(Instant(9 * SECOND)).is_empty());
    }
}
