//! Keeps track of the members whose protocol version does not work with this node's.
//!
//! 1. Such a member is absent, like one behind a partition: failure detection, voting and repair
//!    treat it so.
//! 2. Two such nodes refuse each other, so a refusal does not tell which of them is wrong. A node
//!    counts as refused by its network only if a majority of the trusted members is incompatible
//!    with it.

use crate::io::{Event, Outbox, Output};
use crate::model::ids::NodeId;
use crate::model::member::MemberState;
use crate::node::Node;
use crate::store::Store;
use crate::wire::Incompatible;

impl<S: Store> Node<S> {
    /// A call to that member has shown its version.
    pub(super) fn on_incompatible(&mut self, peer: NodeId, error: Incompatible, out: &mut Outbox) {
        self.incompatible
            .retain(|id, _| self.membership.member(*id).is_some());
        if let Some(member) = self.membership.member(peer)
            && self.incompatible.insert(peer, error.theirs) != Some(error.theirs)
        {
            out.push(Output::Event(Event::NotTaken(
                member.address.clone(),
                error.to_string(),
            )));
        }
    }

    /// The incompatible members that are not forgotten, and their versions.
    pub(super) fn incompatible_members(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.incompatible
            .iter()
            .map(|(id, version)| (*id, *version))
            .filter(|(id, _)| self.is_unforgotten(*id))
    }

    /// Whether most trusted members, counting this node, are incompatible with it.
    pub(super) fn is_outnumbered(&self) -> bool {
        let against = self
            .incompatible_members()
            .filter(|(id, _)| self.membership.trusts(*id))
            .count();
        let others = self
            .membership
            .others()
            .filter(|(member, _)| member.state != MemberState::Forgotten);
        against > 0
            && 2 * against
                > 1 + others
                    .filter(|(member, _)| self.membership.trusts(member.id))
                    .count()
    }
}
