//! Keeps track of the members whose protocol version does not work with this node's.
//!
//! 1. Such a member is absent, like one behind a partition: failure detection, voting and repair
//!    treat it so.
//! 2. Two such nodes refuse each other, so a refusal does not tell which of them is wrong. A node
//!    counts as refused by its network only if a majority of the trusted members is incompatible
//!    with it.

use crate::io::{Event, Outbox, Output};
use crate::model::ids::NodeId;
use crate::node::Node;
use crate::store::Store;
use crate::wire::Incompatible;

impl<S: Store> Node<S> {
    /// Notes that a member has answered with an incompatible protocol version. Reports that as an
    /// event, unless the version is already known.
    pub(super) fn on_incompatible(&mut self, peer: NodeId, error: Incompatible, out: &mut Outbox) {
        self.incompatible
            .retain(|id, _| self.membership.member(*id).is_some());
        let Some(member) = self.membership.member(peer) else {
            return;
        };
        let previous_version = self.incompatible.insert(peer, error.theirs);
        if previous_version != Some(error.theirs) {
            let event = Event::NotTaken(member.address.clone(), error.to_string());
            out.push(Output::Event(event));
        }
    }

    /// The incompatible members that are not forgotten, and their versions.
    pub(super) fn incompatible_members(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.incompatible
            .iter()
            .map(|(id, version)| (*id, *version))
            .filter(|(id, _)| self.is_unforgotten(*id))
    }

    /// Returns whether a majority of the trusted members is incompatible with this node. This node
    /// counts as one of those members.
    pub(super) fn is_outnumbered(&self) -> bool {
        let incompatible = self
            .incompatible_members()
            .filter(|(id, _)| self.membership.trusts(*id))
            .count();
        if incompatible == 0 {
            return false;
        }
        let trusted_others = self
            .unforgotten_members()
            .filter(|id| self.membership.trusts(*id))
            .count();
        2 * incompatible > trusted_others + 1
    }
}
