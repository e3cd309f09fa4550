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

/// Which members are verified.
#[derive(Debug, Default)]
pub(super) struct Acquaintance {
    /// The verified members that are live.
    met: Live,
    /// The unverified members that are live.
    unmet: Live,
    /// All unverified members, live or not.
    strangers: BTreeSet<NodeId>,
}

impl Acquaintance {
    pub(super) fn has_met(&self, id: NodeId) -> bool {
        !self.strangers.contains(&id)
    }

    /// Returns the verified members that are live.
    pub(super) fn met(&self) -> &Live {
        &self.met
    }

    /// Marks a member as unverified, because it is new or has a new address. It stays so until it
    /// answers a call at that address.
    pub(super) fn on_stranger(&mut self, id: NodeId) {
        // `met` and `unmet` hold only the live members, so a member that is down is in neither.
        if self.strangers.insert(id) && self.met.contains(id) {
            self.met.remove(id);
            self.unmet.insert(id);
        }
    }

    /// Marks a member as verified, because it has answered a call. Returns whether it was
    /// unverified until now.
    pub(super) fn on_met(&mut self, id: NodeId) -> bool {
        let was_stranger = self.strangers.remove(&id);
        if self.unmet.contains(id) {
            self.unmet.remove(id);
            self.met.insert(id);
        }
        was_stranger
    }

    /// Records whether a member is live. Only live members are picked as peers.
    pub(super) fn on_state(&mut self, id: NodeId, is_live: bool) {
        let list = if self.has_met(id) {
            &mut self.met
        } else {
            &mut self.unmet
        };
        if is_live {
            list.insert(id);
        } else {
            list.remove(id);
        }
    }

    /// Removes a member that has been evicted from the member list.
    pub(super) fn remove(&mut self, id: NodeId) {
        self.on_state(id, false);
        self.strangers.remove(&id);
    }

    /// Picks a random live member for the next exchange. If there are both verified and unverified
    /// members, each kind is picked half of the time.
    pub(super) fn next(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        let (preferred, fallback) = if rng.random() {
            (&self.met, &self.unmet)
        } else {
            (&self.unmet, &self.met)
        };
        preferred.draw_one(rng).or_else(|| fallback.draw_one(rng))
    }

    /// Picks up to `count` different live members at random, none of which is in `except`.
    ///
    /// Verified members come first. If they are too few, one unverified member is added. Only if
    /// there is no verified member at all are more unverified ones picked.
    pub(super) fn draw(
        &self,
        count: usize,
        except: &[NodeId],
        rng: &mut ChaCha8Rng,
    ) -> Vec<NodeId> {
        let mut picked = self.met.draw(count, except, rng);
        let missing = count - picked.len();
        let unverified = if picked.is_empty() {
            missing
        } else {
            missing.min(1)
        };
        picked.extend(self.unmet.draw(unverified, except, rng));
        picked
    }

    /// Picks the unverified member to evict for `newcomer`: the one with the next greater id,
    /// wrapping around. That is as good as a random choice, because ids are hashes.
    pub(super) fn stranger_to_evict(&self, newcomer: NodeId) -> Option<NodeId> {
        let next = self
            .strangers
            .range((Bound::Excluded(newcomer), Bound::Unbounded))
            .next();
        next.or_else(|| self.strangers.first()).copied()
    }

    /// Asserts the invariants. `live` is the number of live members.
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
                .stranger_to_evict(node(9))
                .expect("there are strangers");
            assert!(!acquaintance.has_met(gone));
            acquaintance.remove(gone);
        }
        assert_eq!(acquaintance.stranger_to_evict(node(9)), None);
        acquaintance.check(2);
    }
}
