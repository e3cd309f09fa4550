//! Exchanges and the reconciliations that follow from them.

use std::time::Duration;

use rand::RngExt;

use crate::io::{CallFault, Misbehaviour, Outbox};
use crate::membership::allowance;
use crate::model::error::StoreFault;
use crate::model::ids::NodeId;
use crate::model::time::Now;
use crate::node::merging::Via;
use crate::node::{MAX_RECONCILED_AT_ONCE, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::{MAX_CALLS_AT_ONCE, ReconciliationStep, records_of};
use crate::wire::{Answer, Compared, Digest, FIRST_CELLS, MAX_RECORDS, RecordsAnswer, RecordsRequest};

/// How often a node without room on its disk compares its records with others'.
const WITHOUT_ROOM: Duration = Duration::from_secs(30);
/// After this time a reconciliation with a guest gives way to one with another owner's node.
const TURN: Duration = Duration::from_secs(2);

impl<S: Store> Node<S> {
    /// The digest with which this node opens an exchange.
    pub(super) fn digest(&self, now: Now) -> Digest {
        let occupied = self.snapshot.is_under_way() || self.reconciliation.is_occupied(now.instant) && self.lingering_guest(now).is_none();
        Digest {
            root: self.records.summary().root(),
            members: self.membership.fingerprint() ^ self.placement.fingerprint().map_or(0, u64::from),
            history: self.history.fingerprint(),
            occupied,
        }
    }

    /// A peer opens an exchange, and the answer says what differs. If the records differ and there is a place for the
    /// peer, it gets the first cells too. This node never refuses an exchange, because the exchange is a heartbeat too.
    pub(super) fn compare(&mut self, now: Now, peer: NodeId, theirs: Digest) -> Compared {
        let ours = self.digest(now);
        let members = (ours.members != theirs.members).then(|| self.membership.fingerprint());
        let history = self.history.head().filter(|_| ours.history != theirs.history);
        let (grants, layout) = (self.ledger_fingerprint(peer), members.and(self.placement.fingerprint()));
        if theirs.root == ours.root || is_planted(Bug::CountsCompared) && theirs.root.count == ours.root.count {
            self.served.close(self.membership.account(peer));
            return Compared { members, history, grants, layout, ..Compared::default() };
        }
        let (sketch, met) = (self.records.summary().sketch(), self.membership.has_met(peer));
        let number = self.rng.random();
        // A node that takes a snapshot gets all records from it, so it needs no cells.
        let wanted = !theirs.occupied && !self.snapshot.is_under_way();
        let opened = wanted && self.served.open((self.membership.account(peer), met), number, sketch, now.instant);
        let cells = if opened { sketch.cells().iter().take(FIRST_CELLS).copied().collect() } else { vec![] };
        Compared { members, history, grants, layout, root: Some(ours.root), sketch: opened.then_some(number), cells }
    }

    /// The answer to an exchange that this node opened.
    pub(super) fn on_compared(&mut self, now: Now, peer: NodeId, theirs: Compared, out: &mut Outbox) {
        self.exchanged.insert(peer);
        self.compare_histories(now, peer, theirs.history, out);
        let Some(target) = self.membership.target(peer) else { return };
        let equal = theirs.members.is_none_or(|members| members == self.membership.fingerprint());
        self.compare_members(now, &target, equal, out);
        if theirs.members.is_some() && theirs.layout != self.placement.fingerprint() {
            self.with_placement(now, out, |placement, cx| placement.send_layout(cx, peer));
        }
        if theirs.grants != self.ledger_fingerprint(peer) {
            self.send_ledger(peer, out);
        }
        let Some(root) = theirs.root.filter(|root| *root != self.records.summary().root()) else {
            self.counters.exchanges_equal += 1;
            return;
        };
        if self.lingering_guest(now).is_some_and(|guest| guest != self.membership.account(peer)) {
            self.end_reconciliation();
        }
        if self.rests_for_want_of_room(now) || self.prefers_snapshot(now, peer, &target, root, out) {
            return;
        }
        match theirs.sketch {
            Some(number) => {
                if self.reconciliation.gives_way(now.instant) {
                    self.end_reconciliation();
                }
                self.reconciliation.begin(target, root, (number, &theirs.cells), &self.records, now.instant, &mut self.counters);
            }
            None => self.counters.reconciliations_refused += u64::from(!self.reconciliation.is_occupied(now.instant)),
        }
    }

    /// The account of the guest with which this node reconciles, if it has had its [`TURN`].
    fn lingering_guest(&self, now: Now) -> Option<NodeId> {
        let peer = self.reconciliation.peer().filter(|peer| !self.membership.trusts(*peer))?;
        (self.reconciliation.age(now.instant) >= TURN).then(|| self.membership.account(peer))
    }

    /// Whether to skip comparing records because the disk is at its reserve. Once every [`WITHOUT_ROOM`] the node
    /// compares them all the same, because others may have deleted something.
    fn rests_for_want_of_room(&mut self, now: Now) -> bool {
        let is_full = !self.records.has_room_on_disk(0);
        if is_full && now.instant >= self.next_without_room {
            self.next_without_room = now.instant + WITHOUT_ROOM;
            return false;
        }
        is_full
    }

    /// A peer gives records and asks for others.
    pub(super) fn on_records(
        &mut self,
        now: Now,
        from: NodeId,
        request: RecordsRequest,
        out: &mut Outbox,
    ) -> Result<RecordsAnswer, StoreFault> {
        self.merge_records(now, from, request.give, Via::Given, out)?;
        if request.last {
            self.served.close(self.membership.account(from));
        }
        records_of(&request.ask, &self.records)
    }

    /// An answer to a step of a reconciliation.
    pub(super) fn on_step(
        &mut self,
        now: Now,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreFault> {
        let fits = if let Answer::Records(answer) = answer {
            let changed = self.merge_records(now, peer, answer.give.clone(), Via::Asked, out)?;
            if self.renounced.is_some() {
                return Ok(());
            }
            self.reconciliation.on_records(step, &answer, &changed, &self.records)?
        } else {
            self.reconciliation.on_told(step, answer, &self.records, &mut self.counters)?
        };
        if !fits {
            self.misbehaved(peer, Misbehaviour::Malformed, "its answer does not match the request".into(), out);
            self.end_reconciliation();
        }
        Ok(())
    }

    /// A step of a reconciliation brought no answer.
    pub(super) fn on_step_failed(&mut self, step: &ReconciliationStep, fault: &CallFault) {
        if self.reconciliation.is_current(step) {
            self.counters.reconciliations_refused += u64::from(*fault == CallFault::Busy);
            self.end_reconciliation();
        }
    }

    /// Makes the calls of the reconciliation under way that can be made now.
    pub(super) fn reconcile(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        // While the disk is behind, or a guest has cost much, this node would drop most records. It asks for them later.
        let keeps_up =
            !self.records.store().is_behind() && self.reconciliation.peer().is_none_or(|peer| self.debt(now, peer) < allowance::PAUSED);
        while keeps_up && self.after.len() <= MAX_RECONCILED_AT_ONCE && self.records.room() >= MAX_CALLS_AT_ONCE * MAX_RECORDS {
            let Some((target, request, step)) = self.reconciliation.next_call(&self.records, now.instant, &mut self.counters)? else {
                break;
            };
            let Some(peer) = target.id else { break };
            self.call(target, request, Purpose::Reconcile(peer, step), out);
        }
        if self.reconciliation.is_over() {
            self.counters.reconciliations_done += 1;
            self.end_reconciliation();
        }
        Ok(())
    }

    fn end_reconciliation(&mut self) {
        let peer: Vec<NodeId> = self.reconciliation.peer().into_iter().collect();
        for key in self.reconciliation.end() {
            self.push_fresh(key, &peer);
        }
    }
}
