//! The trust model: defines which information a node accepts from a peer without a signature.
//!
//! In a closed network, every node belongs to an owner. The founder is the owner who created the
//! network, and all other owners are guests. Only the founder's nodes vote in the consensus on the
//! log.
//!
//! | the peer belongs to | accepted without a signature |
//! |---|---|
//! | this node's owner, or the founder | everything: it is **trusted** |
//! | another guest | the state of that guest's nodes |
//!
//! Everything else requires a signature. In an open network every node is trusted.

use uuid::Uuid;

use super::Membership;
use crate::model::admission::Proof;
use crate::model::ids::NodeId;
use crate::model::member::Member;
use crate::model::owner::OwnerId;

impl Membership {
    /// Returns whether the network is closed, so that every member has a proof of its admission.
    pub(super) fn is_closed(&self) -> bool {
        self.me.proof.is_some()
    }

    /// Returns the owner of a member, or `None` if the node is expelled or unknown. In an open
    /// network, every node belongs to the founder.
    pub fn owner_of(&self, id: NodeId) -> Option<OwnerId> {
        if !self.is_closed() {
            return Some(OwnerId::FOUNDER);
        }
        self.member(id)
            .filter(|member| !member.is_expelled())
            .map(Member::owner)
    }

    /// Returns whether a node is a member with the same owner as this node.
    pub fn is_own(&self, id: NodeId) -> bool {
        self.owner_of(id) == Some(self.me.owner())
    }

    /// Returns whether a member was admitted only by the network's old key, which is being
    /// replaced.
    pub fn is_outdated(&self, id: NodeId) -> bool {
        self.member(id)
            .is_some_and(|member| member.authority() != self.me.authority())
    }

    /// Returns whether this node may exchange its owner's secrets with a member.
    pub fn shares_secrets(&self, id: NodeId) -> bool {
        self.is_closed() && self.is_own(id) && !self.is_outdated(id)
    }

    /// Returns whether a claim admits an outdated member again. Such a claim replaces any claim
    /// that was made under the old key.
    pub(crate) fn readmits(&self, claim: &Member) -> bool {
        self.is_outdated(claim.id) && claim.authority() == self.me.authority()
    }

    /// Returns whether a live member, which may be this node, has taken the place of `member`. This
    /// visits all members.
    pub fn is_replaced(&self, member: &Member) -> bool {
        // The claims of an open network are not signed, so an address counts once it has answered.
        let is_proven = |id| self.is_closed() || id == self.me.id || self.has_met(id);
        self.nodes_of(member.owner())
            .any(|other| other.state.is_live() && other.has_place_of(member) && is_proven(other.id))
    }

    /// Returns whether this node accepts information from a member without a signature.
    pub fn trusts(&self, id: NodeId) -> bool {
        self.speaks_for(id, OwnerId::FOUNDER)
    }

    /// Returns whether this node believes what the member `id` reports about the nodes of `owner`.
    pub(crate) fn speaks_for(&self, id: NodeId, owner: OwnerId) -> bool {
        self.owner_of(id)
            .is_some_and(|speaker| [OwnerId::FOUNDER, self.me.owner(), owner].contains(&speaker))
    }

    /// Returns the id under which a node's sessions and acks are counted.
    ///
    /// A trusted node is counted under its own id. All nodes of another owner share one id, which
    /// is made from the owner's, so that a guest gains nothing by running more nodes.
    pub(crate) fn account(&self, id: NodeId) -> NodeId {
        if self.trusts(id) {
            return id;
        }
        let Some(member) = self.member(id) else {
            return id;
        };
        NodeId(Uuid::from_u128(member.owner().0.into()))
    }

    /// Returns the member that has or had a key. The key is given as the id that is made from it.
    pub fn caller(&self, key: NodeId) -> Option<&Member> {
        self.member(self.rotated.get(&key).copied().unwrap_or(key))
    }

    /// Returns all keys that [`Self::caller`] may know, each as the id that is made from it.
    pub(crate) fn caller_keys(&self) -> impl Iterator<Item = NodeId> {
        let first_keys = self.peers.keys().chain([&self.me.id]);
        first_keys.chain(self.rotated.keys()).copied()
    }

    /// Returns all members of an owner, including expelled members and this node. This visits all
    /// members.
    pub(crate) fn nodes_of(&self, owner: OwnerId) -> impl Iterator<Item = &Member> {
        self.others()
            .map(|(member, _)| member)
            .chain([&self.me])
            .filter(move |member| member.owner() == owner)
    }

    /// Returns the proofs of admission of all members of an owner.
    pub(crate) fn proofs_of(&self, owner: OwnerId) -> Vec<&Proof> {
        self.nodes_of(owner)
            .filter_map(|member| member.proof.as_deref())
            .collect()
    }
}
