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
    /// The fingerprint of the member list in which the predecessors were last searched; `None`
    /// before the first search.
    searched_members: Option<u64>,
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
    /// Returns whether this node replaces a member, and still waits for that member's vote or
    /// copies.
    pub fn is_taking_over(&self) -> bool {
        let Some(replacement) = &self.replacement else {
            return false;
        };
        let has_predecessor = self.unheard(&replacement.in_same_place).next().is_some();
        !replacement.has_taken_over && (has_predecessor || self.has_unknown_voter())
    }

    /// Returns whether this new node has yet to find the network of a bootstrap node that its
    /// operator has named. Until then, it cannot tell whether it replaces a member.
    pub fn is_seeking_network(&self) -> bool {
        self.replacement.is_some()
            && !self.networks.is_bootstrap_default
            && !self.is_closed_network()
            && self.log.founding().is_none()
            && self.membership.met_count() == 0
    }

    /// Returns whether a voter is missing from the member list. It may be a predecessor.
    fn has_unknown_voter(&self) -> bool {
        let mut voters = self.log.epoch().voters.iter();
        voters.any(|voter| self.membership.member(*voter).is_none())
    }

    /// Returns whether this node has finished replacing its predecessors: the members whose name or
    /// address it has, or from whose backup it was restored. Only a new node has any.
    pub fn has_replaced_predecessors(&self) -> bool {
        let Some(replacement) = &self.replacement else {
            return true;
        };
        replacement.searched_members.is_some()
            && !self.is_taking_over()
            && self.are_retired(&replacement.old_ids)
    }

    /// Returns those of the predecessors from which this node has not heard. A predecessor that
    /// answers is still running, and stays a member.
    fn unheard<'a>(&'a self, predecessors: &'a [NodeId]) -> impl Iterator<Item = NodeId> + 'a {
        predecessors
            .iter()
            .copied()
            .filter(|id| !self.membership.has_heard(*id))
    }

    /// Returns whether each of the predecessors is either forgotten or still running.
    fn are_retired(&self, predecessors: &[NodeId]) -> bool {
        self.unheard(predecessors)
            .all(|id| !self.is_unforgotten(id))
    }

    /// Finds the members that this new node replaces, forgets those that are down, and notes when
    /// the node has taken over from them.
    pub(super) fn retire_predecessors(&mut self, now: Now, out: &mut Outbox) {
        let Some(mut replacement) = self.replacement.take() else {
            return;
        };
        // Whenever the member list has changed, search it for members with this node's name or
        // address.
        let fingerprint = Some(self.membership.fingerprint());
        if replacement.searched_members != fingerprint {
            replacement.searched_members = fingerprint;
            replacement.in_same_place = self
                .membership
                .others()
                .filter(|(member, _)| self.membership.me().has_place_of(member))
                .map(|(member, _)| member.id)
                .collect();
        }

        // `old_ids` are the nodes from whose backup this one was restored. A member from which this
        // node has heard is still running, and stays.
        let mut predecessors: Vec<NodeId> = self.unheard(&replacement.old_ids).collect();
        // Until a member has called it, this node may turn out to be behind NAT, where having the
        // same address proves nothing.
        if self.reachability().is_called() {
            predecessors.extend(self.unheard(&replacement.in_same_place));
        }
        for id in predecessors {
            self.retire_if_gone(now, id, out);
        }

        if !replacement.has_taken_over {
            let has_timed_out = now.instant.since(self.started) >= TAKEOVER_TIMEOUT;
            let predecessors = &replacement.in_same_place;
            replacement.has_taken_over = has_timed_out
                || (!predecessors.is_empty() && self.has_taken_over_from(predecessors));
        }
        self.replacement = Some(replacement);
    }

    /// Forgets a predecessor (a member that this node replaces) if it is dead or has left, and
    /// gossips that.
    fn retire_if_gone(&mut self, now: Now, id: NodeId, out: &mut Outbox) {
        let state = self.membership.member(id).map(|member| member.state);
        if matches!(state, Some(MemberState::Dead | MemberState::Left))
            && let Ok(member) = self.membership.forget(id, now.instant)
        {
            self.announce_forgotten(member, None, out);
        }
    }

    /// Returns whether this node has fully replaced the members `predecessors`: it has all records,
    /// they are retired, their votes have moved, and no block remains to be fetched or repaired.
    fn has_taken_over_from(&self, predecessors: &[NodeId]) -> bool {
        if !self.has_records_of_voter()
            || self.has_unknown_voter()
            || !self.are_retired(predecessors)
        {
            return false;
        }
        let retired = self.unheard(predecessors);
        if self.membership.me().may_vote() && self.log.awaits_new_voters(retired, &self.membership)
        {
            return false;
        }
        let placement = self.placement.status();
        self.transfers.count() == 0 && placement.open == 0 && !placement.is_sweeping
    }
}
