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
    /// The owner of a member; `None` for an expelled node, and for a stranger to a closed network.
    pub fn owner_of(&self, id: NodeId) -> Option<OwnerId> {
        if self.me.proof.is_none() {
            return Some(OwnerId::FOUNDER);
        }
        self.member(id)
            .filter(|member| !member.is_expelled())
            .map(Member::owner)
    }

    /// Whether that node is a member that has the same owner as this one.
    pub fn is_own(&self, id: NodeId) -> bool {
        self.owner_of(id) == Some(self.me.owner())
    }

    /// Whether that member was admitted only by the network's old key, which is being replaced.
    pub fn is_outdated(&self, id: NodeId) -> bool {
        self.member(id)
            .is_some_and(|member| member.authority() != self.me.authority())
    }

    /// Whether this node may tell that one the secrets of its owner, and take them from it.
    pub fn shares_secrets(&self, id: NodeId) -> bool {
        self.me.proof.is_some() && self.is_own(id) && !self.is_outdated(id)
    }

    /// Whether that claim admits an outdated member again. It then replaces whatever was said under
    /// the old key.
    pub(crate) fn readmits(&self, claim: &Member) -> bool {
        self.is_outdated(claim.id) && claim.authority() == self.me.authority()
    }

    /// Whether a live member, which may be this node, has the place of that one. This passes over
    /// all members.
    pub fn is_replaced(&self, member: &Member) -> bool {
        self.nodes_of(member.owner())
            .any(|other| other.state.is_live() && other.has_place_of(member))
    }

    /// Whether this node takes from that one what it cannot check.
    pub fn trusts(&self, id: NodeId) -> bool {
        self.speaks_for(id, OwnerId::FOUNDER)
    }

    /// Whether this node believes what that one says of the nodes of `owner`.
    pub(crate) fn speaks_for(&self, id: NodeId, owner: OwnerId) -> bool {
        self.owner_of(id)
            .is_some_and(|of| [OwnerId::FOUNDER, self.me.owner(), owner].contains(&of))
    }

    /// The name under which a node takes places and gives acks. A trusted node has its own. All
    /// nodes of another owner share one, which is no node's id, so that more nodes buy a guest
    /// nothing.
    pub(crate) fn account(&self, id: NodeId) -> NodeId {
        if self.trusts(id) {
            id
        } else {
            self.member(id).map_or(id, |member| {
                NodeId(Uuid::from_u128(member.owner().0.into()))
            })
        }
    }

    /// The member that calls with that key, or once did. A key is named by the id made from it.
    pub fn caller(&self, key: NodeId) -> Option<&Member> {
        self.member(self.rotated.get(&key).copied().unwrap_or(key))
    }

    /// All keys that [`Self::caller`] may know, each named by the id made from it.
    pub(crate) fn caller_keys(&self) -> impl Iterator<Item = NodeId> {
        let first_keys = self.peers.keys().chain([&self.me.id]);
        first_keys.chain(self.rotated.keys()).copied()
    }

    /// All members of an owner, the expelled and this node included. This passes over all members.
    pub(crate) fn nodes_of(&self, owner: OwnerId) -> impl Iterator<Item = &Member> {
        self.others()
            .map(|(member, _)| member)
            .chain([&self.me])
            .filter(move |member| member.owner() == owner)
    }

    /// The proofs of [`Self::nodes_of`].
    pub(crate) fn proofs_of(&self, owner: OwnerId) -> Vec<&Proof> {
        self.nodes_of(owner)
            .filter_map(|member| member.proof.as_deref())
            .collect()
    }
}
