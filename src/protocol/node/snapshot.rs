//! Snapshots that this node takes.

use crate::io::{CallFault, Misbehaviour, Outbox};
use crate::model::calls::Target;
use crate::model::error::StoreFault;
use crate::model::ids::NodeId;
use crate::model::summary::Root;
use crate::model::time::Now;
use crate::node::merging::Via;
use crate::node::{MAX_RECONCILED_AT_ONCE, Node, Purpose};
use crate::store::Store;
use crate::sync::records::MAX_PENDING;
use crate::sync::snapshot::{MAX_SOURCES, Question, may_take};
use crate::wire::{Answer, SNAPSHOT_PAGE, SnapshotAnswer, SnapshotRequest};

/// How much of the overlay the pages of a snapshot may fill. The rest is left to clients' writes and to rumors.
const SHARE: usize = MAX_PENDING / 4 * 3;

impl<S: Store> Node<S> {
    /// Whether a snapshot, and not a reconciliation, is the way to catch up with a peer whose root differs. If so, the
    /// snapshot begins, or the peer joins it.
    pub(super) fn prefers_snapshot(&mut self, now: Now, peer: NodeId, target: &Target, theirs: Root, out: &mut Outbox) -> bool {
        // A guest could keep a newcomer waiting.
        if !self.membership.trusts(peer) {
            return self.snapshot.is_under_way();
        }
        if self.snapshot.is_under_way() {
            self.snapshot.join(target.clone(), theirs.count);
            return true;
        }
        let reconciles = self.reconciliation.peer().is_some();
        let begins = !reconciles
            && may_take(self.records.summary().root(), theirs)
            && self.snapshot.begin(target.clone(), theirs.count, now.instant);
        if begins {
            // Other peers are asked at once whether they have as much, instead of one a second.
            for other in self.membership.pick_some(MAX_SOURCES - 1, &[peer], &mut self.rng) {
                self.begin_exchange(now, other, out);
            }
        }
        begins
    }

    /// Asks for the pages that there is room for, and ends the snapshot when it is complete.
    pub(super) fn take_snapshot(&mut self, now: Now, out: &mut Outbox) {
        if !self.snapshot.is_under_way() {
            return;
        }
        loop {
            let persisting = self.after.len() > MAX_RECONCILED_AT_ONCE;
            let room = if persisting { 0 } else { SHARE.saturating_sub(self.records.taken()) };
            let Some((target, question)) = self.snapshot.next(now.instant, room) else { break };
            self.records.reserve(self.snapshot.reserved());
            let Some(peer) = target.id else { continue };
            self.call(target, question.request(), Purpose::Snapshot(peer, question), out);
        }
        // The exchange leads to an ordinary reconciliation, in both directions.
        if let Some(giver) = self.snapshot.end(now.instant) {
            self.counters.snapshots += 1;
            self.begin_exchange(now, giver, out);
        }
        self.records.reserve(self.snapshot.reserved());
    }

    /// Handles an answer. If its snapshot has ended meanwhile, the answer changes nothing.
    pub(super) fn on_snapshot(
        &mut self,
        now: Now,
        peer: NodeId,
        asked: Question,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreFault> {
        if self.snapshot.asked(peer) != Some(asked) {
            return Ok(());
        }
        match (asked, answer) {
            (Question::Partitions, Answer::Partitions(answer)) => {
                let equal = self.snapshot.on_partitions(peer, &answer.roots, self.records.summary());
                self.counters.snapshot_partitions_skipped += equal;
            }
            (Question::Page(stretch), Answer::Snapshot(answer)) if self.advances(&stretch, &answer) => {
                self.counters.snapshot_pages += 1;
                self.counters.snapshot_records += answer.give.len() as u64;
                // The room reserved for this page is released here, and its records take it at once.
                self.records.reserve(self.snapshot.reserved() - SNAPSHOT_PAGE);
                let changed = self.merge_records(now, peer, answer.give, Via::Snapshot, out)?;
                self.snapshot.on_page(peer, answer.next, changed.len(), now.instant);
            }
            (Question::Partitions | Question::Page(_), _) => {
                self.misbehaved(peer, Misbehaviour::Malformed, "its answer does not continue the snapshot".into(), out);
                self.snapshot.on_failed(peer, false, now.instant);
            }
        }
        Ok(())
    }

    pub(super) fn on_no_snapshot(&mut self, now: Now, peer: NodeId, asked: Question, fault: &CallFault) {
        if self.snapshot.asked(peer) == Some(asked) {
            self.snapshot.on_failed(peer, *fault == CallFault::Busy, now.instant);
        }
    }

    /// Whether a page ends within its stretch and leaves a shorter rest of it.
    fn advances(&self, asked: &SnapshotRequest, answer: &SnapshotAnswer) -> bool {
        let Some(next) = answer.next.map(|next| self.records.key(next)) else { return true };
        let farther = asked.after.is_none_or(|after| self.records.key(after) < next);
        farther && (asked.first..=asked.last).contains(&next.hash.partition())
    }
}
