//! Merges claims about other members into the list, and keeps each member in the lists and
//! schedules that belong to its state.

use super::comparison::hash_of;
use super::retry::INITIAL_BACKOFF;
use super::{MAX_MEMBERS, Membership, Peer};
use crate::io::ForgetError;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState};
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// What a merge of claims changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Members that are new or whose claim was replaced. They must be persisted and gossiped.
    pub changed: Vec<Member>,
    /// The number of suspects that have proved to be alive with a greater incarnation.
    pub cleared: usize,
    /// This node's next incarnation, if a claim about this node was wrong and must be refuted.
    pub refute: Option<u64>,
}

impl Membership {
    /// Returns the claim about a member in the form in which this node sends it to others. A
    /// suspect appears as alive, because suspicions are sent separately.
    pub fn claim(&self, id: NodeId) -> Option<Member> {
        self.member(id).cloned().map(without_suspicion)
    }

    /// Merges the claims that another node has sent. Its suspicions go to [`Self::doubt`] instead.
    pub fn merge(&mut self, claims: Vec<Member>, now: Instant) -> Merged {
        let mut merged = Merged::default();
        for claim in claims {
            self.merge_one(claim, now, &mut merged);
        }
        merged
    }

    /// Merges one claim, and adds to `merged` what it changed.
    pub(crate) fn merge_one(&mut self, mut claim: Member, now: Instant, merged: &mut Merged) {
        if claim.id == self.me.id {
            if let Some(incarnation) = self.refute(&claim) {
                merged.refute = Some(incarnation);
            }
            return;
        }
        if is_planted(Bug::RaisedByAnother) && claim.state == MemberState::Dead {
            claim.incarnation += 1;
            claim.state = MemberState::Alive;
        }

        let was_suspect = self.deaths.contains(claim.id);
        if let Some(accepted) = self.accept_claim(claim, now) {
            if was_suspect && accepted.state.is_live() {
                merged.cleared += 1;
            }
            merged.changed.push(accepted);
        }
    }

    /// Stores a claim about another member, and returns the claim as it was stored. Returns `None`
    /// if the claim is outdated, or if the list has no room for a new member.
    pub(super) fn accept_claim(&mut self, claim: Member, now: Instant) -> Option<Member> {
        let claim = without_suspicion(claim);
        if let Some(peer) = self.peers.get(&claim.id) {
            let is_newer = claim.overrides(&peer.member) || self.readmits(&claim);
            if !is_newer {
                return None;
            }
            if claim.address != peer.member.address {
                self.acquaintance.on_stranger(claim.id);
            }
        } else {
            if self.peers.len() >= MAX_MEMBERS {
                let evicted = self.acquaintance.stranger_to_evict(claim.id)?;
                self.remove_member(evicted);
            }
            self.acquaintance.on_stranger(claim.id);
        }
        self.store_claim(claim.clone(), now);
        Some(claim)
    }

    /// Removes all members that have never answered this node.
    pub(crate) fn remove_strangers(&mut self) {
        let ids = self.peers.keys().copied();
        let strangers: Vec<NodeId> = ids.filter(|id| !self.has_met(*id)).collect();
        for id in strangers {
            self.remove_member(id);
        }
    }

    /// Removes a member as if this node had never heard of it.
    fn remove_member(&mut self, id: NodeId) {
        let Some(peer) = self.peers.remove(&id) else {
            return;
        };
        self.on_claim_changed(peer.hash, 0);
        self.live.remove(id);
        self.trusted.remove(id);
        self.acquaintance.remove(id);
        self.absent.remove(id);
        self.deaths.remove(id);
        self.suspect_calls.remove(id);
        self.recent.remove(id);
        self.pings.end(id);
    }

    /// Replaces the claim about a member unconditionally, and ends any suspicion of the member.
    fn store_claim(&mut self, claim: Member, now: Instant) {
        let id = claim.id;
        if claim.key_id() != id {
            self.rotated.insert(claim.key_id(), id);
        }
        let old_hash = self.peers.get(&id).map(|peer| peer.hash);
        let new_hash = hash_of(&self.hasher, &claim);
        self.on_claim_changed(old_hash.unwrap_or(0), new_hash);

        let peer = self
            .peers
            .entry(id)
            .or_insert_with(|| Peer::new(claim.clone(), new_hash));
        // A member that has moved or restarted is worth calling again.
        if claim.address != peer.member.address || claim.incarnation != peer.member.incarnation {
            peer.address_taken = false;
        }
        if !claim.state.is_live() || claim.incarnation > peer.member.incarnation {
            self.pings.end(id);
        }
        peer.member = claim;
        peer.hash = new_hash;
        peer.suspicion = None;

        self.update_lists(id, now);
        if old_hash != Some(new_hash) {
            self.record_change(id, now);
        }
    }

    /// Moves a member that is not suspect into the lists and schedules of its state.
    fn update_lists(&mut self, id: NodeId, now: Instant) {
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        let state = peer.member.state;
        self.deaths.remove(id);
        self.suspect_calls.remove(id);
        self.absent.remove(id);
        self.acquaintance.on_state(id, state.is_live());

        if state.is_live() {
            self.live.insert(id);
            if self.is_closed() && self.trusts(id) {
                self.trusted.insert(id);
            }
        } else {
            self.trusted.remove(id);
            self.live.remove(id);
            if state != MemberState::Forgotten && !peer.address_taken {
                self.absent
                    .enter(id, peer.last_heard, now + INITIAL_BACKOFF);
            }
        }
    }

    /// Changes the state in the claim about a member. Returns the new claim, or `None` if the
    /// member is unknown.
    pub(super) fn set_state(
        &mut self,
        id: NodeId,
        state: MemberState,
        now: Instant,
    ) -> Option<Member> {
        let mut claim = self.peers.get(&id)?.member.clone();
        claim.state = state;
        self.store_claim(claim.clone(), now);
        Some(claim)
    }

    /// Records that another node has answered at a member's address, and stops calling the member.
    /// A live member is declared dead, and its new claim is returned.
    pub fn on_address_taken(&mut self, id: NodeId, now: Instant) -> Option<Member> {
        let peer = self.peers.get_mut(&id)?;
        peer.address_taken = true;
        self.revision += 1;
        self.absent.remove(id);
        if peer.member.state.is_live() {
            self.set_state(id, MemberState::Dead, now)
        } else {
            None
        }
    }

    /// Marks a member as forgotten, because an operator says that it will not come back. Returns
    /// the member's new claim. Forgetting a member twice is not an error.
    pub fn forget(&mut self, id: NodeId, now: Instant) -> Result<Member, ForgetError> {
        if id == self.me.id {
            return Err(ForgetError::Myself);
        }
        let is_guest = self.me.charter().is_some();
        let has_other_owner = self
            .member(id)
            .is_some_and(|member| member.owner() != self.me.owner());
        if is_guest && has_other_owner {
            return Err(ForgetError::OtherOwner);
        }
        if self.is_live(id) {
            return Err(ForgetError::Live);
        }
        self.set_state(id, MemberState::Forgotten, now)
            .ok_or(ForgetError::Unknown)
    }
}

/// Turns the claim that a member is suspect into the claim that it is alive.
fn without_suspicion(mut claim: Member) -> Member {
    if claim.state == MemberState::Suspect {
        claim.state = MemberState::Alive;
    }
    claim
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::*;
    use crate::membership::tests::{SECOND, alone, knowing, member};

    #[test]
    fn only_the_dead_and_gone_are_forgotten_and_untried_until_they_come_back() {
        let others = vec![
            member(2, 1, MemberState::Alive),
            member(3, 1, MemberState::Dead),
            member(4, 1, MemberState::Left),
        ];
        let mut list = knowing(others.clone());
        assert_eq!(
            list.forget(list.me().id, Instant(0)),
            Err(ForgetError::Myself)
        );
        assert_eq!(
            list.forget(member(9, 1, MemberState::Dead).id, Instant(0)),
            Err(ForgetError::Unknown)
        );
        assert_eq!(
            list.forget(others[0].id, Instant(0)),
            Err(ForgetError::Live)
        );
        for other in &others[1..] {
            assert_eq!(
                list.forget(other.id, Instant(0)).map(|member| member.state),
                Ok(MemberState::Forgotten)
            );
            assert!(
                list.forget(other.id, Instant(0)).is_ok(),
                "once more does no harm"
            );
        }
        list.check();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        assert_eq!(
            (
                list.due_absent(Instant(1000 * SECOND), &mut rng),
                list.live_count(),
                list.list().len()
            ),
            (None, 1, 4)
        );
        list.merge(vec![others[1].clone()], Instant(0));
        assert!(
            !list.is_live(others[1].id),
            "an older list does not bring it back"
        );
        list.merge(vec![member(3, 2, MemberState::Alive)], Instant(0));
        assert!(list.is_live(others[1].id), "a new run does");
        list.check();
    }

    #[test]
    fn an_address_that_answers_with_another_id_is_struck_until_the_member_moves() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.on_address_taken(other.id, Instant(0));
        assert_eq!(
            list.due_absent(Instant(1000 * SECOND), &mut ChaCha8Rng::seed_from_u64(1)),
            None
        );
        list.merge(
            vec![Member {
                address: "http://127.0.0.1:99".into(),
                ..member(2, 2, MemberState::Alive)
            }],
            Instant(0),
        );
        assert!(list.is_live(other.id));
    }
}
