//! Lets a new node take over from the members that it replaces: its **predecessors**.
//!
//! A predecessor is a member whose name or address this node has
//! ([`Member::has_place_of`](crate::model::member::Member::has_place_of)), or the node from whose
//! backup it was restored.
//!
//! 1. Only a new node has predecessors. So nodes that swap their addresses retire nobody.
//! 2. It forgets a predecessor as soon as that counts as dead. The vote then moves and the copies
//!    are rebuilt at once. This is no ban: a predecessor that starts again is a member like any
//!    other.
//! 3. It is not ready until it has taken over from those whose name or address it has, so that
//!    whoever replaces one node after the other leaves a majority.

use std::time::Duration;

use crate::Reachability;
use crate::io::Outbox;
use crate::model::ids::NodeId;
use crate::model::member::MemberState;
use crate::model::time::Now;
use crate::node::Node;
use crate::store::Store;

/// After this time, a node serves although it has not taken over. A large node needs hours for its
/// copies.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Replacement {
    /// The fingerprint of the members among which the predecessors were found.
    members: Option<u64>,
    /// The predecessors whose name or address this node has.
    in_same_place: Vec<NodeId>,
    /// The predecessors from whose data this node was restored.
    old_ids: Vec<NodeId>,
    has_taken_over: bool,
}

impl Replacement {
    pub(super) fn new(old_ids: Vec<NodeId>) -> Self {
        Self {
            old_ids,
            ..Self::default()
        }
    }
}

impl<S: Store> Node<S> {
    /// Whether this node replaces a member, and still waits for its vote or its copies.
    pub fn is_taking_over(&self) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| {
            !replacement.has_taken_over && self.unheard(&replacement.in_same_place).next().is_some()
        })
    }

    /// Whether this node has looked for its predecessors, and has nothing left to do about them.
    pub fn has_replaced_predecessors(&self) -> bool {
        self.replacement.as_ref().is_none_or(|replacement| {
            replacement.members.is_some()
                && !self.is_taking_over()
                && self.are_retired(&replacement.old_ids)
        })
    }

    /// Those of the predecessors that this node has not heard. One that answers is still running,
    /// and stays a member.
    fn unheard<'a>(&'a self, predecessors: &'a [NodeId]) -> impl Iterator<Item = NodeId> + 'a {
        predecessors
            .iter()
            .copied()
            .filter(|id| !self.membership.has_heard(*id))
    }

    fn are_retired(&self, predecessors: &[NodeId]) -> bool {
        self.unheard(predecessors)
            .all(|id| !self.is_unforgotten(id))
    }

    pub(super) fn retire_predecessors(&mut self, now: Now, out: &mut Outbox) {
        let Some(mut replacement) = self.replacement.take() else {
            return;
        };
        if replacement.members.replace(self.membership.fingerprint()) != replacement.members {
            let others = self.membership.others().map(|(member, _)| member);
            replacement.in_same_place = others
                .filter(|member| self.membership.me().has_place_of(member))
                .map(|member| member.id)
                .collect();
        }
        let mut predecessors = Vec::from_iter(self.unheard(&replacement.old_ids));
        // Until then this node may turn out to be hidden itself, so its address proves nothing.
        if !matches!(
            self.reachability(),
            Reachability::Unknown | Reachability::Checking
        ) {
            predecessors.extend(self.unheard(&replacement.in_same_place));
        }
        for id in predecessors {
            self.retire_if_gone(now, id, out);
        }
        if !replacement.has_taken_over && !replacement.in_same_place.is_empty() {
            replacement.has_taken_over = now.instant.since(self.started) >= TAKEOVER_TIMEOUT
                || self.has_vote_and_copies(&replacement);
        }
        self.replacement = Some(replacement);
    }

    fn retire_if_gone(&mut self, now: Now, id: NodeId, out: &mut Outbox) {
        if self
            .membership
            .member(id)
            .is_some_and(|member| matches!(member.state, MemberState::Dead | MemberState::Left))
            && let Ok(member) = self.membership.forget(id, now.instant)
        {
            self.sync.rumors().spread_member(id, None);
            self.persist_members(vec![member], None, out);
        }
    }

    fn has_vote_and_copies(&self, replacement: &Replacement) -> bool {
        let predecessors = &replacement.in_same_place;
        if !self.has_records_of_voter() || !self.are_retired(predecessors) {
            return false;
        }
        if self.membership.me().may_vote()
            && self
                .log
                .awaits_new_voters(self.unheard(predecessors), &self.membership)
        {
            return false;
        }
        let placement = self.placement.status();
        self.transfers.count() == 0 && placement.open == 0 && !placement.is_sweeping
    }
}
