//! Who belongs to a closed network, and which claims about its members a node takes. In an open network every node
//! belongs, and no claim is signed.

use crate::io::Outbox;
use crate::membership::allowance;
use crate::model::admission::{MAX_NODES_OF_GUEST, NotAdmitted, Scope};
use crate::model::calls::Target;
use crate::model::horizon::MODEST;
use crate::model::ids::{NodeId, PublicKey};
use crate::model::member::{Member, MemberState};
use crate::model::time::Now;
use crate::node::{Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{Answer, Envelope, MembersRequest, Request};

/// Where claims come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Informant {
    /// A node that has shown its key.
    Node(NodeId),
    /// An address to which an operator has just introduced this node.
    Introduced,
    /// A bootstrap node, or any other address.
    Unknown,
}

impl<S: Store> Node<S> {
    /// The key of the network, if it is closed.
    pub fn network(&self) -> Option<PublicKey> {
        self.credentials.as_ref().map(|credentials| credentials.papers.network)
    }

    /// The member that has this key now. A key is named by the id made from it.
    pub fn member_with(&self, key: NodeId) -> Result<NodeId, NotAdmitted> {
        match self.membership.caller(key) {
            _ if self.credentials.is_none() => Ok(key),
            None => Err(NotAdmitted::Uninvited),
            Some(member) if member.is_expelled() => Err(NotAdmitted::Expelled),
            Some(member) if member.key_id() != key => Err(NotAdmitted::OldKey),
            Some(member) => Ok(member.id),
        }
    }

    /// Whether the node with that key is a member.
    pub fn admits(&self, key: NodeId) -> bool {
        self.member_with(key).is_ok()
    }

    /// The id of a request's sender, if this node listens to it: to every member, and to a newcomer or a new key that
    /// shows its claim in an exchange of members.
    pub(super) fn hears(&self, now: Now, request: &Envelope<Request>) -> Result<NodeId, NotAdmitted> {
        // Others may not know it yet.
        if self.expelled.is_some() {
            return Err(NotAdmitted::Outside);
        }
        let known = self.member_with(request.sender);
        // A newcomer sends its own claim alone. So a stranger costs the check of one claim.
        let (Err(NotAdmitted::Uninvited), Request::Members(MembersRequest { members, .. })) = (known, &request.body) else { return known };
        let [own] = &members[..] else { return known };
        if own.key_id() != request.sender || own.incarnation > MODEST || !self.is_proven(own) {
            return known;
        }
        match self.membership.member(own.id) {
            held if own.is_expelled() || held.is_some_and(Member::is_expelled) => Err(NotAdmitted::Expelled),
            Some(_) => Ok(own.id),
            None => self.lets_in(now, Informant::Unknown, own).map(|()| own.id),
        }
    }

    /// Whether an answer may come from this network: it names a member as its sender, or has a valid claim of its sender.
    pub(super) fn is_from_inside(&self, answer: &Envelope<Answer>) -> bool {
        match (self.membership.member(answer.sender), &answer.body) {
            _ if self.credentials.is_none() => true,
            (Some(member), _) => !member.is_expelled(),
            (None, Answer::Members(list)) => {
                list.members.iter().find(|claim| claim.id == answer.sender).is_some_and(|own| self.is_proven(own))
            }
            (None, _) => false,
        }
    }

    /// Shows this node's admission to a member of the closed network, and takes its list of members.
    pub(super) fn show_admission(&mut self, target: Target, member: NodeId, out: &mut Outbox) {
        let request = Request::Members(MembersRequest { members: vec![self.membership.me().clone()], full: true });
        self.call(target, request, Purpose::Admission(member), out);
    }

    /// What this node believes of a claim; `None` if nothing, or nothing new.
    pub(super) fn credit(&mut self, now: Now, from: Informant, mut claim: Member) -> Option<Member> {
        if self.credentials.is_none() {
            return claim.proof.is_none().then_some(claim);
        }
        let is_mine = claim.id == self.id();
        if !is_mine {
            claim.state = self.believed_state(from, &claim);
        }
        let held = self.membership.member(claim.id);
        // A claim about this node may show a twin, even if it is older than this node's own.
        let is_news = held.is_none_or(|held| if is_mine { claim != *held } else { claim.overrides(held) });
        let is_welcome = held.is_some() || self.lets_in(now, from, &claim).is_ok();
        if !is_news || !is_welcome || claim.incarnation > MODEST {
            return None;
        }
        if let Informant::Node(from) = from {
            if self.debt(now, from) >= allowance::REFUSED {
                return None;
            }
            let accuses = is_mine && claim.incarnation == self.membership.me().incarnation && self.membership.denies(&claim);
            self.charge(now, from, if accuses { allowance::REFUTATION } else { allowance::CLAIM });
        }
        (self.is_proven(&claim) || is_planted(Bug::ClaimUnchecked)).then_some(claim)
    }

    /// The state in a claim is not signed. If the informant's word does not count, this node finds out for itself.
    fn believed_state(&self, from: Informant, claim: &Member) -> MemberState {
        let is_dead_here = |held: &Member| held.state == MemberState::Dead && held.incarnation == claim.incarnation;
        let has_left = claim.state == MemberState::Left && self.membership.member(claim.id).is_some_and(is_dead_here);
        if claim.is_expelled() {
            MemberState::Forgotten
        } else if self.vouches_for(from, claim) || has_left || is_planted(Bug::SlanderBelieved) {
            claim.state
        } else {
            MemberState::Alive
        }
    }

    fn vouches_for(&self, from: Informant, claim: &Member) -> bool {
        matches!(from, Informant::Node(from) if self.membership.speaks_for(from, claim.owner()))
    }

    fn is_entrance(&self, node: NodeId) -> bool {
        self.credentials.iter().flat_map(|credentials| &credentials.papers.entrances).any(|entrance| entrance.is(node))
    }

    fn is_proven(&self, claim: &Member) -> bool {
        self.network().is_some_and(|network| claim.is_proven(network, self.membership.member(claim.id)))
    }

    /// Whether a node that is no member yet may become one now, if the signatures of its claim hold.
    fn lets_in(&self, now: Now, from: Informant, claim: &Member) -> Result<(), NotAdmitted> {
        let proof = claim.proof.as_ref().ok_or(NotAdmitted::Uninvited)?;
        let is_lost =
            || !self.membership.others().any(|(member, _)| self.membership.trusts(member.id) && self.membership.has_met(member.id));
        let is_believed = match from {
            // An owner that has lost all its nodes learns of them from the guest through which it enters.
            Informant::Node(from) => self.membership.trusts(from) || self.is_entrance(from) && is_lost(),
            Informant::Introduced => true,
            Informant::Unknown => false,
        };
        if is_believed || self.is_entrance(claim.id) {
            return Ok(());
        }
        let known = self.membership.proofs_of(claim.owner());
        if claim.charter().is_some() && known.len() >= MAX_NODES_OF_GUEST {
            Err(NotAdmitted::TooMany)
        } else if proof.expelled() == Some(Scope::Owner) || self.vouches_for(from, claim) {
            Ok(())
        } else {
            proof.admission.joins(now.wall, &known)
        }
    }
}
