//! Maintains this node's own claim, and refutes wrong claims about it.
//!
//! A new incarnation takes two steps. The node first chooses the number, and its caller persists
//! it. Only then does [`Membership::raise`] put it into the claim that other nodes see.

use super::Membership;
use super::comparison::hash_of;
use crate::model::admission::Credentials;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState};
use crate::planted::{Bug, is_planted};

impl Membership {
    /// Chooses an incarnation that overrides a wrong claim about this node. Returns `None` if the
    /// claim needs no refutation.
    pub(super) fn refute(&mut self, claim: &Member) -> Option<u64> {
        if !self.denies(claim) {
            return None;
        }
        self.chosen_incarnation = self.chosen_incarnation.max(claim.incarnation);
        if !is_planted(Bug::RefutationNotRaised) {
            self.chosen_incarnation += 1;
        }
        Some(self.chosen_incarnation)
    }

    /// Returns whether a claim about this node must be refuted. A claim about an earlier
    /// incarnation is harmless, even if the next incarnation is still being written to the disk.
    pub(crate) fn denies(&self, claim: &Member) -> bool {
        let latest = self.me.incarnation.max(self.chosen_incarnation);
        let is_wrong = claim.state > self.me.state || claim.address != self.me.address;
        claim.incarnation > latest || (claim.incarnation == latest && is_wrong)
    }

    /// Chooses a new incarnation, for a change of this node's claim.
    pub(crate) fn next_incarnation(&mut self) -> u64 {
        self.chosen_incarnation += 1;
        self.chosen_incarnation
    }

    /// Raises the incarnation in this node's claim. The new number must be durable already.
    pub fn raise(&mut self, incarnation: u64) {
        if incarnation > self.me.incarnation {
            self.set_own_claim(Member {
                incarnation,
                ..self.me.clone()
            });
        }
    }

    /// Signs this node's claim, with its current incarnation and these relays.
    pub(crate) fn sign(&mut self, credentials: &Credentials, relays: Vec<NodeId>) {
        self.set_own_claim(credentials.sign_claim_with(self.me.clone(), relays));
    }

    /// Marks this node as having left, because it is about to stop.
    pub fn leave(&mut self) {
        self.set_own_claim(Member {
            state: MemberState::Left,
            ..self.me.clone()
        });
    }

    /// Replaces this node's claim about itself, and updates the fingerprint of the member list.
    fn set_own_claim(&mut self, claim: Member) {
        let old_hash = hash_of(&self.hasher, &self.me);
        let new_hash = hash_of(&self.hasher, &claim);
        self.me = claim;
        self.on_claim_changed(old_hash, new_hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::{alone, member};
    use crate::membership::{Doubt, Merged};
    use crate::model::member::Suspicion;
    use crate::model::time::Instant;

    #[test]
    fn a_claim_of_my_death_is_refuted_by_a_greater_incarnation() {
        let mut list = alone();
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Alive)], Instant(0)),
            Merged::default()
        );
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Suspect)], Instant(0))
                .refute,
            Some(2)
        );
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Dead)], Instant(0))
                .refute,
            None,
            "refuted already, on its way to the disk"
        );
        assert_eq!(
            list.merge(vec![member(1, 7, MemberState::Alive)], Instant(0))
                .refute,
            Some(8)
        );
        assert_eq!(
            list.merge(vec![member(1, 5, MemberState::Dead)], Instant(0))
                .refute,
            None,
            "the disk is never asked for a smaller one"
        );
        assert_eq!(list.me().incarnation, 1, "told only after it is on disk");
        list.raise(8);
        assert_eq!(list.me().incarnation, 8);
    }

    #[test]
    fn a_claim_that_i_am_elsewhere_is_refuted() {
        let mut list = alone();
        let moved = Member {
            address: "http://127.0.0.1:99".into(),
            ..member(1, 1, MemberState::Alive)
        };
        assert_eq!(list.merge(vec![moved], Instant(0)).refute, Some(2));
    }

    #[test]
    fn a_suspicion_of_myself_is_refuted() {
        let mut list = alone();
        let suspicion = Suspicion {
            id: list.me().id,
            incarnation: 1,
            by: member(2, 1, MemberState::Alive).id,
        };
        assert_eq!(list.doubt(suspicion, Instant(0)), Doubt::Mine(Some(2)));
        assert_eq!(
            list.doubt(suspicion, Instant(0)),
            Doubt::Mine(None),
            "it is being refuted"
        );
        list.raise(2);
        assert_eq!(
            list.doubt(suspicion, Instant(0)),
            Doubt::Mine(None),
            "it is outdated"
        );
    }
}
