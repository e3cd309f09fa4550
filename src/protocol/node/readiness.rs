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
    /// Returns whether the network accepts this node.
    pub fn acceptance(&self) -> Acceptance {
        if !self.is_closed_network() {
            return Acceptance::Accepted;
        }
        if self.expelled.is_some() || self.is_refused_by_all() || self.is_outnumbered() {
            return Acceptance::Refused;
        }

        // A node that is the only voter has recovered the network, and so waits for no other
        // member.
        let awaits_first_member = self.readiness.expects_members
            && self.membership.others().next().is_none()
            && !self.log.is_only_voter();
        if !awaits_first_member {
            Acceptance::Accepted
        } else if self.refused.is_some() {
            Acceptance::Refused
        } else {
            Acceptance::Pending
        }
    }

    /// Returns whether a trusted member refuses this node, and no member that answers accepts it.
    fn is_refused_by_all(&self) -> bool {
        let refusers = &self.readiness.refusers;
        refusers.iter().any(|id| self.is_unforgotten(*id))
            && self.answering_members().all(|id| refusers.contains(&id))
    }

    /// Whether this node knows other members, and has yet to store the records that it missed while
    /// it was down.
    pub fn awaits_reconciliation(&self) -> bool {
        match self.readiness.reconciled {
            // The first reconciliation is over, and `last` is the newest persist at that moment.
            Some(last) => !self.is_stored(last),
            None => self.has_other_members(),
        }
    }

    /// Returns whether this node still waits for its first reconciliation, or knows a trusted
    /// member and has not reconciled with any. No timeout ends the second wait.
    pub(super) fn awaits_trusted_member(&self) -> bool {
        if self.awaits_reconciliation() {
            return true;
        }
        !self.readiness.has_compared_records
            && self
                .unforgotten_members()
                .any(|id| self.membership.trusts(id))
    }

    /// Returns whether this node has stored all records of a voter since its start, or is the only
    /// voter. A node that began empty waits for this, because any other member may be just as
    /// empty.
    pub fn has_records_of_voter(&self) -> bool {
        self.has_reconciled_with_voter()
            || (self.log.founding().is_some() && self.log.is_only_voter())
    }

    /// Returns whether a reconciliation with a voter has ended, and its records are durable.
    fn has_reconciled_with_voter(&self) -> bool {
        self.readiness
            .reconciled_with_voter
            .is_some_and(|last| self.is_stored(last))
    }

    /// Returns whether this node has caught up with the log, lacks none of its versions, and has
    /// stored all records of a voter and of a trusted member since its start. A node that has been
    /// alone since its start returns `false`.
    pub fn has_all_records(&self) -> bool {
        self.has_reconciled_with_voter()
            && self.readiness.has_compared_records
            && self.log.is_synchronised()
            && self.log.is_complete()
    }

    /// Returns whether this node has compared its records and its ledger with those of another node
    /// since its start. A comparison also counts as done if no suitable member is alive.
    pub fn has_compared_state(&self) -> bool {
        let are_records_compared = self.readiness.has_compared_records
            || !self.alive_members().any(|id| self.membership.trusts(id));
        are_records_compared && self.has_compared_ledger()
    }

    /// Returns whether this node's ledger of access keys can be considered up to date: since its
    /// start, it has compared the ledger with another node of its owner, or no such node is alive.
    pub fn has_compared_ledger(&self) -> bool {
        self.readiness.has_compared_ledger
            || !self
                .alive_members()
                .any(|id| self.membership.shares_secrets(id))
    }

    /// Returns the other members that are neither suspect nor down.
    fn alive_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership
            .others()
            .filter(|(member, _)| member.state == MemberState::Alive)
            .map(|(member, _)| member.id)
    }

    /// Returns the other members that were neither forgotten nor expelled, even if they are down.
    pub(super) fn unforgotten_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership
            .others()
            .filter(|(member, _)| member.state != MemberState::Forgotten)
            .map(|(member, _)| member.id)
    }

    /// Returns whether this node knows another member that is not forgotten.
    pub fn has_other_members(&self) -> bool {
        self.unforgotten_members().next().is_some()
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

    /// Returns whether `id` is a member that was neither forgotten nor expelled, even if it is
    /// down.
    pub(super) fn is_unforgotten(&self, id: NodeId) -> bool {
        self.membership
            .member(id)
            .is_some_and(|member| member.state != MemberState::Forgotten)
    }

    /// Returns the other live members from which this node has heard since its start.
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

    /// Notes that this node has every record that `peer` had a moment ago. The first such
    /// reconciliation ends the startup. One with a guest does so only if no trusted member answers.
    pub(super) fn on_reconciled(&mut self, peer: NodeId) {
        self.end_backlog(peer);
        self.writes.on_reconciled(peer);

        let is_trusted = self.membership.trusts(peer);
        if is_trusted {
            self.readiness.has_compared_records = true;
        }
        let is_voter = self.log.founding().is_some() && self.log.epoch().voters.contains(&peer);
        if is_voter && self.readiness.reconciled_with_voter.is_none() {
            self.readiness.reconciled_with_voter = Some(self.last_persist());
        }
        if self.readiness.reconciled.is_none() && (is_trusted || !self.hears_trusted_member()) {
            self.end_startup();
        }
    }

    /// Ends the wait for the first reconciliation if there is no trusted member to reconcile with.
    pub(super) fn end_startup_if_alone(&mut self, now: Now) {
        if self.readiness.reconciled.is_some() || self.acceptance() != Acceptance::Accepted {
            return;
        }
        let is_whole_network = self.log.founding().is_some() && !self.has_other_members();
        let has_waited_in_vain =
            now.instant.since(self.started) >= STARTUP_WAIT && !self.hears_trusted_member();
        if is_whole_network || has_waited_in_vain {
            self.end_startup();
        }
    }

    fn end_startup(&mut self) {
        self.readiness.reconciled = Some(self.last_persist());
    }

    /// Returns the newest persist that is not durable yet, or an id before all others if there is
    /// none.
    fn last_persist(&self) -> PersistId {
        self.pending_persists
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether all persists up to `last` are durable.
    fn is_stored(&self, last: PersistId) -> bool {
        self.pending_persists
            .keys()
            .next()
            .is_none_or(|oldest| *oldest > last)
    }
}
