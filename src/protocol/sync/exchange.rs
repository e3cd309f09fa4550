//! Times the exchanges, and runs what follows if one shows that the records differ: a
//! reconciliation or a snapshot.
//!
//! 1. While this node takes a snapshot, it begins no reconciliation, and serves none.
//! 2. Only trusted peers give a snapshot, and a reconciliation with a guest gives way after
//!    [`TURN`].

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::reconciliation::{MAX_CALLS_AT_ONCE, ReconciliationStep};
use super::records::{MAX_PENDING, Records};
use super::snapshot::{MAX_SOURCES, Question, may_take};
use super::{Context, Effect, RecordSync, SyncPurpose};
use crate::calls::Target;
use crate::io::Refusal;
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::summary::Root;
use crate::model::summary::sketch::Cell;
use crate::model::time::Instant;
use crate::store::Store;
use crate::wire::{
    Answer, CellsAnswer, CellsRequest, Compared, FIRST_CELLS, MAX_RECORDS, RecordsAnswer,
    SNAPSHOT_PAGE, SnapshotAnswer, SnapshotRequest,
};

/// Time between two exchanges that a node begins, jittered by a tenth.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// A node without room on its disk finds the same differences again and again. It rests so long for
/// each of them.
const REST_PER_DIFFERENCE: Duration = Duration::from_millis(20);
/// Its longest rest.
const WITHOUT_ROOM: Duration = Duration::from_secs(30);
/// After this time a reconciliation with a guest gives way to one with another owner's node.
const TURN: Duration = Duration::from_secs(2);
/// How much of the overlay the pages of a snapshot may fill. The rest is left to clients' writes
/// and to rumors.
const SHARE: usize = MAX_PENDING / 4 * 3;

impl RecordSync {
    /// When the next exchange is due.
    pub(crate) fn next_exchange(&self) -> Instant {
        self.next_exchange
    }

    /// When this node last compared a peer's root with its own.
    pub(crate) fn last_compared(&self) -> Instant {
        self.last_compared
    }

    /// Makes an exchange due at once.
    pub(crate) fn hurry_exchange(&mut self, now: Instant) {
        self.next_exchange = now;
    }

    /// Sets the time of the next exchange, which comes ten times as soon if it is urgent.
    pub(crate) fn schedule_exchange(
        &mut self,
        now: Instant,
        is_urgent: bool,
        rng: &mut ChaCha8Rng,
    ) {
        // From 0.9 to 1.1 of the interval, so that nodes started together do not stay in step.
        let thousandths = rng.random_range(900..1100_u32);
        let interval = if is_urgent {
            EXCHANGE_INTERVAL / 10
        } else {
            EXCHANGE_INTERVAL
        };
        self.next_exchange = now + interval * thousandths / 1000;
    }

    /// A peer has answered an exchange.
    pub(crate) fn on_exchanged(&mut self, peer: NodeId) {
        self.exchanged.insert(peer);
    }

    /// The peers that have answered an exchange since the last call.
    pub(crate) fn take_exchanged(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.exchanged)
    }

    pub(crate) fn is_taking_snapshot(&self) -> bool {
        self.snapshot.is_under_way()
    }

    /// The peer of the reconciliation that this node runs.
    pub(crate) fn reconciling_with(&self) -> Option<NodeId> {
        self.reconciliation.peer()
    }

    /// Whether this node has no use for a peer's cells now.
    pub(crate) fn is_occupied(&self, members: &Membership, now: Instant) -> bool {
        self.snapshot.is_under_way()
            || self.reconciliation.is_occupied(now) && self.lingering_guest(members, now).is_none()
    }

    /// The account of the guest with which this node reconciles, if it has had its [`TURN`].
    fn lingering_guest(&self, members: &Membership, now: Instant) -> Option<NodeId> {
        let peer = self
            .reconciliation
            .peer()
            .filter(|peer| !members.trusts(*peer))?;
        (self.reconciliation.age(now) >= TURN).then(|| members.account(peer))
    }

    /// A peer with other records has opened an exchange. If it has use for cells and there is a
    /// place for it, returns the number of the sketch that is kept for it, and the first cells.
    pub(crate) fn open_session(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        is_occupied: bool,
    ) -> Option<(u32, Vec<Cell>)> {
        let number = cx.rng.random();
        // A node that takes a snapshot gets all records from it, so it needs no cells.
        if is_occupied || self.snapshot.is_under_way() {
            return None;
        }
        let sketch = cx.records.summary().sketch();
        let is_open = self.served.open(
            (cx.members.account(peer), cx.members.has_met(peer)),
            number,
            sketch,
            cx.now,
        );
        is_open.then(|| {
            (
                number,
                sketch.cells().iter().take(FIRST_CELLS).copied().collect(),
            )
        })
    }

    /// Gives a peer a place for a request that reads many records, or keeps its place.
    pub(crate) fn enter_session(
        &mut self,
        members: &Membership,
        peer: NodeId,
        now: Instant,
    ) -> Result<(), Refusal> {
        self.served
            .enter((members.account(peer), members.has_met(peer)), now)
    }

    /// More cells of the sketch that is kept for a peer.
    pub(crate) fn on_cells(
        &mut self,
        members: &Membership,
        peer: NodeId,
        asked: &CellsRequest,
        now: Instant,
    ) -> Result<CellsAnswer, Refusal> {
        self.served.cells(members.account(peer), asked, now)
    }

    /// A peer needs its place no longer.
    pub(crate) fn close_session(&mut self, members: &Membership, peer: NodeId) {
        self.served.close(members.account(peer));
    }

    /// A peer has answered an exchange. Begins a reconciliation or a snapshot if its records
    /// differ.
    pub(crate) fn on_compared(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        target: Target,
        theirs: &Compared,
    ) {
        self.last_compared = cx.now;
        let Some(root) = theirs
            .root
            .filter(|root| *root != cx.records.summary().root())
        else {
            cx.counters.exchanges_equal += 1;
            cx.effects.push(Effect::Reconciled(peer));
            return;
        };
        if self
            .lingering_guest(cx.members, cx.now)
            .is_some_and(|guest| guest != cx.members.account(peer))
        {
            self.end_reconciliation(cx);
        }
        // A node without room could store no snapshot.
        let is_full = !cx.records.has_room_on_disk(0);
        let skips = if is_full {
            self.rests_for_want_of_room(cx)
        } else {
            self.prefers_snapshot(cx, peer, &target, root)
        };
        if skips {
            return;
        }
        let Some(number) = theirs.sketch else {
            cx.counters.reconciliations_refused +=
                u64::from(!self.reconciliation.is_occupied(cx.now));
            return;
        };
        if self.reconciliation.gives_way(cx.now) {
            self.end_reconciliation(cx);
        }
        self.reconciliation.begin(
            target,
            root,
            (number, &theirs.cells),
            cx.records,
            cx.now,
            cx.counters,
        );
    }

    /// Whether a node whose disk is at its reserve skips this comparison. It must still compare its
    /// records, because others may have deleted something, or made it private.
    fn rests_for_want_of_room(&mut self, cx: &Context<'_, impl Store>) -> bool {
        if let Some((began, found_before)) = self.last_without_room {
            let found =
                u32::try_from(cx.counters.differences_found - found_before).unwrap_or(u32::MAX);
            let rest = REST_PER_DIFFERENCE.saturating_mul(found).min(WITHOUT_ROOM);
            if cx.now < began + rest || self.reconciliation.is_occupied(cx.now) {
                return true;
            }
        }
        self.last_without_room = Some((cx.now, cx.counters.differences_found));
        false
    }

    /// Makes the calls of the reconciliation under way, if this node `may_ask`, and ends it when it
    /// is over.
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        may_ask: bool,
    ) -> Result<(), StoreError> {
        while may_ask && cx.records.room() >= MAX_CALLS_AT_ONCE * MAX_RECORDS {
            let Some((target, request, step)) =
                self.reconciliation
                    .next_call(cx.records, cx.now, cx.counters)?
            else {
                break;
            };
            let Some(peer) = target.id else { break };
            cx.effects.push(Effect::Call(
                target,
                request,
                peer,
                SyncPurpose::Reconcile(step),
            ));
        }
        if self.reconciliation.is_over() {
            cx.counters.reconciliations_done += 1;
            cx.effects
                .extend(self.reconciliation.peer().map(Effect::Reconciled));
            self.end_reconciliation(cx);
        }
        Ok(())
    }

    /// A peer has answered a question about its set of records.
    pub(crate) fn on_search_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: Answer,
    ) -> Result<(), StoreError> {
        if !self
            .reconciliation
            .on_search_answer(step, answer, cx.records, cx.counters)?
        {
            self.on_mismatch(cx, peer);
        }
        Ok(())
    }

    /// A peer has given records, and merging them has changed the records of `changed`.
    pub(crate) fn on_records_merged(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: &RecordsAnswer,
        changed: &[RecordKey],
    ) -> Result<(), StoreError> {
        if !self
            .reconciliation
            .on_records(step, answer, changed, cx.records)?
        {
            self.on_mismatch(cx, peer);
        }
        Ok(())
    }

    fn on_mismatch(&mut self, cx: &mut Context<'_, impl Store>, peer: NodeId) {
        cx.effects.push(Effect::Malformed(
            peer,
            "the response does not match the request",
        ));
        self.end_reconciliation(cx);
    }

    pub(super) fn end_reconciliation(&mut self, cx: &mut Context<'_, impl Store>) {
        let peer = self.reconciliation.peer();
        for key in self.reconciliation.end() {
            self.push_fresh(cx, key, peer.as_slice());
        }
    }

    /// Whether a snapshot, and not a reconciliation, is the way to catch up with a peer whose root
    /// differs. If so, the snapshot begins, or the peer joins it.
    fn prefers_snapshot(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        target: &Target,
        theirs: Root,
    ) -> bool {
        // A guest could keep a newcomer waiting.
        if !cx.members.trusts(peer) {
            return self.snapshot.is_under_way();
        }
        if self.snapshot.is_under_way() {
            self.snapshot.join(target.clone(), theirs.count);
            return true;
        }
        let begins = self.reconciliation.peer().is_none()
            && may_take(cx.records.summary().root(), theirs)
            && self.snapshot.begin(target.clone(), theirs.count, cx.now);
        if begins {
            // Other peers are asked at once whether they have as much, instead of one a second.
            let others = cx.members.pick_some(MAX_SOURCES - 1, &[peer], cx.rng);
            cx.effects.extend(others.into_iter().map(Effect::Exchange));
        }
        begins
    }

    /// Asks for the pages that there is room for, if this node `may_ask`, and ends the snapshot
    /// when it is complete.
    pub(crate) fn take_snapshot(&mut self, cx: &mut Context<'_, impl Store>, may_ask: bool) {
        if !self.snapshot.is_under_way() {
            return;
        }
        loop {
            let room = if may_ask {
                SHARE.saturating_sub(cx.records.taken())
            } else {
                0
            };
            let Some((target, question)) = self.snapshot.next(cx.now, room) else {
                break;
            };
            cx.records.reserve(self.snapshot.reserved());
            let Some(peer) = target.id else { continue };
            cx.effects.push(Effect::Call(
                target,
                question.request(),
                peer,
                SyncPurpose::Snapshot(question),
            ));
        }
        // The exchange leads to an ordinary reconciliation, in both directions.
        if let Some(giver) = self.snapshot.end(cx.now) {
            cx.counters.snapshots += 1;
            cx.effects.push(Effect::Exchange(giver));
        }
        cx.records.reserve(self.snapshot.reserved());
    }

    /// Handles an answer, unless its snapshot has ended meanwhile. If the answer is a page, the
    /// node must merge it and call [`Self::on_page_merged`].
    pub(crate) fn on_snapshot_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        asked: Question,
        answer: Answer,
    ) -> Option<SnapshotAnswer> {
        if self.snapshot.asked(peer) != Some(asked) {
            return None;
        }
        match (asked, answer) {
            (Question::Partitions, Answer::Partitions(answer)) => {
                cx.counters.snapshot_partitions_skipped +=
                    self.snapshot
                        .on_partitions(peer, &answer.roots, cx.records.summary());
                None
            }
            (Question::Page(range), Answer::Snapshot(page))
                if advances(cx.records, &range, &page) =>
            {
                cx.counters.snapshot_pages += 1;
                cx.counters.snapshot_records += page.give.len() as u64;
                // The room reserved for this page is released here, and its records take it at
                // once.
                cx.records.reserve(self.snapshot.reserved() - SNAPSHOT_PAGE);
                Some(page)
            }
            (Question::Partitions | Question::Page(_), _) => {
                cx.effects.push(Effect::Malformed(
                    peer,
                    "the response is not the next page of the requested snapshot",
                ));
                self.snapshot.on_failed(peer, false, cx.now);
                None
            }
        }
    }

    /// A page has changed so many records. `next` is the last record that it covers, if its range
    /// goes on.
    pub(crate) fn on_page_merged(
        &mut self,
        peer: NodeId,
        next: Option<BlobId>,
        changed: usize,
        now: Instant,
    ) {
        self.snapshot.on_page(peer, next, changed, now);
    }
}

/// Whether a page ends within its range and leaves a shorter rest of it.
fn advances(
    records: &Records<impl Store>,
    asked: &SnapshotRequest,
    answer: &SnapshotAnswer,
) -> bool {
    let Some(next) = answer.next.map(|next| records.key(next)) else {
        return true;
    };
    let farther = asked.after.is_none_or(|after| records.key(after) < next);
    farther && (asked.first..=asked.last).contains(&next.hash.partition())
}
