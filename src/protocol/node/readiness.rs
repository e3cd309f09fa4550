//! Tells whether a node is fit to serve clients: whether its network accepts it, and whether it has
//! compared its records with another node's since its start. The core only reports these facts; the
//! service layer acts on them.
//!
//! 1. A refusal by one member says nothing about this node while another member answers.
//! 2. The first reconciliation is awaited once. A node that has found itself alone does not wait
//!    again when a member appears, because a newcomer would otherwise take the only ready node out
//!    of service.
//! 3. An untrusted member can neither refuse this node, nor keep it waiting beyond
//!    [`STARTUP_WAIT`].

use std::collections::BTreeSet;
use std::time::Duration;

use crate::calls::PersistId;
use crate::model::ids::NodeId;
use crate::model::member::MemberState;
use crate::model::time::Now;
use crate::node::Node;
use crate::store::Store;

/// How long after its start a node waits for an answer from a member, before it serves what it has.
pub const STARTUP_WAIT: Duration = Duration::from_secs(10);

/// Whether the network accepts a node. An open network accepts every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acceptance {
    /// The node is a member, as far as it knows. It may be cut off.
    Accepted,
    /// The node has an invitation or the secret, but no member has answered it yet.
    Pending,
    /// The node was expelled, every member that it reaches refuses it, or most members have an
    /// incompatible version.
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// Whether this node knows that its network has other nodes, even while it knows none of them.
    expects_members: bool,
    /// The trusted members whose last response was a refusal of this node's admission.
    pub(super) refusers: BTreeSet<NodeId>,
    /// The last persist that the first reconciliation needs; `None` until that reconciliation has
    /// ended.
    reconciled: Option<PersistId>,
    /// Whether this node has taken the records of a trusted member since its start.
    has_compared_records: bool,
    /// The last persist that the first reconciliation with a voter needs; `None` until that has
    /// ended.
    reconciled_with_voter: Option<PersistId>,
    /// Whether it has taken the ledger of another node of its owner since its start.
    pub(super) has_compared_ledger: bool,
}

impl Readiness {
    pub(super) fn new(expects_members: bool) -> Self {
        Self {
            expects_members,
            ..Self::default()
        }
    }
}

impl<S: Store> Node<S> {
    /// Whether the network accepts this node.
    pub fn acceptance(&self) -> Acceptance {
        if !self.is_closed_network() {
            return Acceptance::Accepted;
        }
        let refusers = &self.readiness.refusers;
        let is_refused = refusers.iter().any(|id| self.is_unforgotten(*id))
            && self.answering_members().all(|id| refusers.contains(&id));
        // A node that is the only voter has recovered the network.
        let is_newcomer = self.readiness.expects_members
            && self.membership.others().next().is_none()
            && !self.log.is_only_voter();
        if self.expelled.is_some()
            || is_refused
            || self.is_outnumbered()
            || is_newcomer && self.refused.is_some()
        {
            Acceptance::Refused
        } else if is_newcomer {
            Acceptance::Pending
        } else {
            Acceptance::Accepted
        }
    }

    /// Whether this node knows other members, and has yet to store the records that it missed while
    /// it was down.
    pub fn awaits_reconciliation(&self) -> bool {
        match self.readiness.reconciled {
            Some(last) => !self.is_stored(last),
            None => self.has_other_members(),
        }
    }

    /// Whether a trusted member exists, and this node has not reconciled with one since its start.
    /// No timeout ends that.
    pub(super) fn awaits_trusted_member(&self) -> bool {
        let mut others = self
            .membership
            .others()
            .filter(|(member, _)| member.state != MemberState::Forgotten);
        self.awaits_reconciliation()
            || !self.readiness.has_compared_records
                && others.any(|(member, _)| self.membership.trusts(member.id))
    }

    /// Whether this node has stored all records of a voter since its start, or is the only voter. A
    /// node that began empty waits for this, because any other member may be just as empty.
    pub fn has_records_of_voter(&self) -> bool {
        self.readiness
            .reconciled_with_voter
            .is_some_and(|last| self.is_stored(last))
            || self.log.founding().is_some() && self.log.is_only_voter()
    }

    /// Whether this node is complete, and has stored all records of a voter and of a trusted member
    /// since its start. Unlike the other questions here, being alone never answers this one.
    pub fn has_all_records(&self) -> bool {
        let has_reconciled = self
            .readiness
            .reconciled_with_voter
            .is_some_and(|last| self.is_stored(last));
        has_reconciled
            && self.readiness.has_compared_records
            && self.log.is_synchronised()
            && self.log.is_complete()
    }

    /// Whether this node has compared its records and its ledger with those of another node since
    /// its start. It need not, if all members from which it would take them have failed to answer.
    pub fn has_compared_state(&self) -> bool {
        (self.readiness.has_compared_records
            || !self.alive_members().any(|id| self.membership.trusts(id)))
            && self.has_compared_ledger()
    }

    /// The same for the ledger alone.
    pub fn has_compared_ledger(&self) -> bool {
        self.readiness.has_compared_ledger
            || !self
                .alive_members()
                .any(|id| self.membership.shares_secrets(id))
    }

    fn alive_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership
            .others()
            .filter(|(member, _)| member.state == MemberState::Alive)
            .map(|(member, _)| member.id)
    }

    /// Whether this node knows another member that is not forgotten.
    pub fn has_other_members(&self) -> bool {
        self.membership
            .others()
            .any(|(member, _)| member.state != MemberState::Forgotten)
    }

    /// Whether no live member has been heard since the start.
    pub fn is_cut_off(&self) -> bool {
        self.answering_members().next().is_none()
    }

    /// How many clients have a durable write or message, and only wait for copies or for its
    /// delivery.
    pub fn waiting_clients(&self) -> usize {
        self.copies.count() + self.log_clients.awaiting_delivery()
    }

    pub(super) fn is_unforgotten(&self, id: NodeId) -> bool {
        self.membership
            .member(id)
            .is_some_and(|member| member.state != MemberState::Forgotten)
    }

    fn answering_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership
            .others()
            .filter(|(member, heard)| member.state.is_live() && heard.is_some())
            .map(|(member, _)| member.id)
    }

    fn hears_trusted_member(&self) -> bool {
        self.answering_members()
            .any(|id| self.membership.trusts(id))
    }

    /// This node has every record that `peer` had a moment ago. A guest counts only if no trusted
    /// member answers.
    pub(super) fn on_reconciled(&mut self, peer: NodeId) {
        self.end_backlog(peer);
        self.readiness.has_compared_records |= self.membership.trusts(peer);
        if self.log.founding().is_some() && self.log.epoch().voters.contains(&peer) {
            self.readiness.reconciled_with_voter = self
                .readiness
                .reconciled_with_voter
                .or(Some(self.last_persist()));
        }
        if self.readiness.reconciled.is_none()
            && (self.membership.trusts(peer) || !self.hears_trusted_member())
        {
            self.end_startup();
        }
    }

    /// Ends the wait for the first reconciliation if there is no trusted member to reconcile with.
    pub(super) fn end_startup_if_alone(&mut self, now: Now) {
        if self.readiness.reconciled.is_some() || self.acceptance() != Acceptance::Accepted {
            return;
        }
        let is_whole_network = self.log.founding().is_some() && !self.has_other_members();
        if is_whole_network
            || now.instant.since(self.started) >= STARTUP_WAIT && !self.hears_trusted_member()
        {
            self.end_startup();
        }
    }

    fn end_startup(&mut self) {
        self.readiness.reconciled = Some(self.last_persist());
    }

    fn last_persist(&self) -> PersistId {
        self.pending_persists
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    fn is_stored(&self, last: PersistId) -> bool {
        self.pending_persists
            .keys()
            .next()
            .is_none_or(|oldest| *oldest > last)
    }
}
