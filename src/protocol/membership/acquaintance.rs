//! Separates verified members from members that this node has only heard about.
//!
//! Any node can send a member list, and one message can name ten thousand members that do not
//! exist. Such entries must not fill the disk or crowd out the real peers.
//!
//! 1. A member is **verified** (`met` in the code) once it has answered a call at its current
//!    address. Until then it is **unverified** (a `stranger`).
//! 2. Only verified members are stored on disk, so members loaded at startup count as verified.
//! 3. A node normally picks verified members as peers. However, half of the gossip exchanges go to
//!    unverified members, and a selection of several peers includes one of them. So the members
//!    that really exist are soon verified.
//! 4. If the member list is full, a new member replaces an unverified one. A verified member is
//!    never evicted.

use std::collections::BTreeSet;
use std::ops::Bound;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::live::Live;
use crate::model::ids::NodeId;

#[derive(Debug, Default)]
pub(super) struct Acquaintance {
    /// The live members among those met.
    met: Live,
    /// The live members among the strangers.
    unmet: Live,
    strangers: BTreeSet<NodeId>,
}

impl Acquaintance {
    pub(super) fn has_met(&self, id: NodeId) -> bool {
        !self.strangers.contains(&id)
    }

    /// The live members among those met.
    pub(super) fn met(&self) -> &Live {
        &self.met
    }

    /// A member is new or has moved.
    pub(super) fn on_stranger(&mut self, id: NodeId) {
        if self.strangers.insert(id) && self.met.contains(id) {
            self.met.remove(id);
            self.unmet.insert(id);
        }
    }

    /// A member answered; returns whether it was a stranger until now.
    pub(super) fn on_met(&mut self, id: NodeId) -> bool {
        let was_stranger = self.strangers.remove(&id);
        if self.unmet.contains(id) {
            self.unmet.remove(id);
            self.met.insert(id);
        }
        was_stranger
    }

    /// A member is believed live, or not.
    pub(super) fn on_state(&mut self, id: NodeId, live: bool) {
        let list = if self.has_met(id) {
            &mut self.met
        } else {
            &mut self.unmet
        };
        if live {
            list.insert(id)
        } else {
            list.remove(id)
        }
    }

    /// A member is no longer in the list.
    pub(super) fn remove(&mut self, id: NodeId) {
        self.on_state(id, false);
        self.strangers.remove(&id);
    }

    /// The member to exchange with next.
    pub(super) fn next(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        let lists = if rng.random() {
            [&self.met, &self.unmet]
        } else {
            [&self.unmet, &self.met]
        };
        lists
            .into_iter()
            .find_map(|list| list.draw(1, &[], rng).pop())
    }

    /// Up to `count` different live members in random order, none of `except`.
    pub(super) fn draw(
        &self,
        count: usize,
        except: &[NodeId],
        rng: &mut ChaCha8Rng,
    ) -> Vec<NodeId> {
        let mut drawn = self.met.draw(count, except, rng);
        let strangers = if drawn.is_empty() {
            count
        } else {
            1.min(count - drawn.len())
        };
        drawn.extend(self.unmet.draw(strangers, except, rng));
        drawn
    }

    /// The stranger that makes way for that newcomer. It is as good as a random one, because ids
    /// are hashes.
    pub(super) fn makes_way(&self, newcomer: NodeId) -> Option<NodeId> {
        let next = self
            .strangers
            .range((Bound::Excluded(newcomer), Bound::Unbounded))
            .next();
        next.or_else(|| self.strangers.first()).copied()
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self, live: usize) {
        self.met.check();
        self.unmet.check();
        assert_eq!(
            self.met.len() + self.unmet.len(),
            live,
            "every live member must be listed as either verified or unverified"
        );
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::model::fixture::node;

    fn knowing(met: u8, strangers: u8) -> Acquaintance {
        let mut acquaintance = Acquaintance::default();
        for n in 0..met + strangers {
            acquaintance.on_stranger(node(n));
            acquaintance.on_state(node(n), true);
        }
        (0..met).for_each(|n| assert!(acquaintance.on_met(node(n))));
        acquaintance.check(usize::from(met + strangers));
        acquaintance
    }

    #[test]
    fn however_many_strangers_there_are_most_of_what_is_said_is_said_to_the_met() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let acquaintance = knowing(3, 200);
        let is_met = |id: &NodeId| acquaintance.has_met(*id);
        for _ in 0..100 {
            let drawn = acquaintance.draw(4, &[], &mut rng);
            assert_eq!(
                (drawn.len(), drawn.iter().filter(|id| is_met(id)).count()),
                (4, 3)
            );
        }
        let exchanges = (0..1000)
            .filter_map(|_| acquaintance.next(&mut rng))
            .filter(is_met)
            .count();
        assert!((400..600).contains(&exchanges), "{exchanges}");
    }

    #[test]
    fn who_has_met_nobody_talks_to_strangers() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let acquaintance = knowing(0, 9);
        assert_eq!(acquaintance.draw(4, &[node(1)], &mut rng).len(), 4);
        assert!(acquaintance.next(&mut rng).is_some());
        assert_eq!(Acquaintance::default().next(&mut rng), None);
    }

    #[test]
    fn who_moves_is_a_stranger_until_it_answers() {
        let mut acquaintance = knowing(2, 1);
        acquaintance.on_stranger(node(1));
        assert_eq!(
            (acquaintance.has_met(node(0)), acquaintance.has_met(node(1))),
            (true, false)
        );
        assert!(acquaintance.on_met(node(1)) && !acquaintance.on_met(node(1)));
        acquaintance.check(3);
    }

    #[test]
    fn a_stranger_makes_way_and_nobody_else() {
        let mut acquaintance = knowing(2, 2);
        for _ in 0..2 {
            let gone = acquaintance
                .makes_way(node(9))
                .expect("there are strangers");
            assert!(!acquaintance.has_met(gone));
            acquaintance.remove(gone);
        }
        assert_eq!(acquaintance.makes_way(node(9)), None);
        acquaintance.check(2);
    }
}
