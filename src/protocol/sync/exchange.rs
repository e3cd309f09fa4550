//! Times the exchanges, and runs what follows if one shows that the records differ: a
//! reconciliation or a snapshot.
//!
//! 1. While this node takes a snapshot, it begins no reconciliation, and serves none.
//! 2. Only trusted peers give a snapshot, and a reconciliation with a guest gives way after
//!    [`GUEST_TURN`].

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::reconciliation::{
    MAX_CALLS_AT_ONCE, PeerSketch, ReconciliationStep, SearchAnswer, Served,
};
use super::records::{MAX_PENDING, Records};
use super::snapshot::{MAX_SOURCES, Question, is_far_behind};
use super::{Context, Effect, RecordSync, SyncPurpose};
use crate::calls::Target;
use crate::io::{Counters, Output, PeerSketches, Refusal, Scan};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::item::sketch::Cell;
use crate::model::summary::Root;
use crate::model::time::Instant;
use crate::store::Store;
use crate::wire::{
    Answer, CellsAnswer, CellsRequest, Compared, FIRST_CELLS, MAX_RECORDS, RecordsAnswer,
    SNAPSHOT_PAGE, SnapshotAnswer, SnapshotRequest,
};

/// Time between two exchanges that a node begins, jittered by a tenth.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// A node whose disk is full finds the same differences again and again. So it rests between two
/// comparisons, this long for each difference.
const REST_PER_DIFFERENCE: Duration = Duration::from_millis(20);
/// The longest rest of a node whose disk is full.
const MAX_REST: Duration = Duration::from_secs(30);
/// After this time a reconciliation with a guest gives way to one with another owner's node.
const GUEST_TURN: Duration = Duration::from_secs(2);
/// How much of the overlay the pages of a snapshot may fill. The rest is left to clients' writes
/// and to rumors.
const SNAPSHOT_SHARE: usize = MAX_PENDING / 4 * 3;

/// A comparison of records that began while this node's disk was full.
#[derive(Debug, Clone, Copy)]
pub(super) struct FullDiskComparison {
    began: Instant,
    /// The counter of differences found, at that time.
    differences_before: u64,
}

impl RecordSync {
    /// Returns when the next exchange is due.
    pub(crate) fn next_exchange(&self) -> Instant {
        self.next_exchange
    }

    /// Returns when this node last compared a peer's root with its own.
    pub(crate) fn last_compared(&self) -> Instant {
        self.last_compared
    }

    /// Makes an exchange due at once.
    pub(crate) fn hurry_exchange(&mut self, now: Instant) {
        self.next_exchange = now;
    }

    /// Schedules the next exchange. If it is urgent, it comes after a tenth of the usual interval.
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

    /// Records that a peer has answered an exchange.
    pub(crate) fn on_exchanged(&mut self, peer: NodeId) {
        self.exchanged.insert(peer);
    }

    /// Returns the peers that have answered an exchange since this method was last called.
    pub(crate) fn take_exchanged(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.exchanged)
    }

    pub(crate) fn is_taking_snapshot(&self) -> bool {
        self.snapshot.is_under_way()
    }

    /// Returns the peer of the reconciliation that this node has initiated, if one is under way.
    pub(crate) fn reconciling_with(&self) -> Option<NodeId> {
        self.reconciliation.peer()
    }

    /// Returns whether this node cannot begin a reconciliation now, and so has no use for a peer's
    /// cells.
    pub(crate) fn is_occupied(&self, members: &Membership, now: Instant) -> bool {
        if self.snapshot.is_under_way() {
            return true;
        }
        self.reconciliation.is_occupied(now) && self.overdue_guest(members, now).is_none()
    }

    /// Returns the account of the guest with which this node is reconciling, if that has lasted for
    /// [`GUEST_TURN`] or longer.
    fn overdue_guest(&self, members: &Membership, now: Instant) -> Option<NodeId> {
        let peer = self.reconciliation.peer()?;
        if members.trusts(peer) || self.reconciliation.age(now) < GUEST_TURN {
            return None;
        }
        Some(members.account(peer))
    }

    /// Opens a session for a peer whose records differ, and keeps a copy of this node's sketch in
    /// it. Returns the number of that copy and its first cells.
    ///
    /// Returns `None` if the peer is occupied, if this node is taking a snapshot, or if all
    /// sessions are in use.
    pub(crate) fn open_session(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        is_peer_occupied: bool,
    ) -> Option<(u32, Vec<Cell>)> {
        let number = cx.rng.random();
        if is_peer_occupied || self.snapshot.is_under_way() {
            return None;
        }
        let sketch = cx.records.summary().sketch();
        let account = cx.members.account(peer);
        let is_verified = cx.members.has_met(peer);
        if !self
            .served
            .open(account, is_verified, number, sketch, cx.now)
        {
            return None;
        }
        let first_cells = sketch.cells().iter().take(FIRST_CELLS).copied().collect();
        Some((number, first_cells))
    }

    /// Gives a peer a session for a request that reads many records, or keeps its session alive.
    /// Refuses the request if all sessions are in use.
    pub(crate) fn enter_session(
        &mut self,
        members: &Membership,
        peer: NodeId,
        now: Instant,
    ) -> Result<(), Refusal> {
        self.served
            .enter(members.account(peer), members.has_met(peer), now)
    }

    /// Answers a peer's request for more cells of the sketch in its session.
    pub(crate) fn on_cells(
        &mut self,
        members: &Membership,
        peer: NodeId,
        asked: &CellsRequest,
        now: Instant,
    ) -> Result<CellsAnswer, Refusal> {
        self.served.cells(members.account(peer), asked, now)
    }

    /// Ends a peer's session, so that another peer can have it.
    pub(crate) fn close_session(&mut self, members: &Membership, peer: NodeId) {
        self.served.close(members.account(peer));
    }

    /// Handles a peer's answer to an exchange. If the peer's records differ, begins a snapshot or a
    /// reconciliation.
    pub(crate) fn on_compared(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        target: Target,
        theirs: &Compared,
    ) {
        self.last_compared = cx.now;
        // The peer leaves its root out if it equals the one that this node has sent.
        let our_root = cx.records.summary().root();
        let their_root = theirs.root.unwrap_or(our_root);
        if their_root == our_root {
            cx.counters.exchanges_equal += 1;
            cx.effects.push(Effect::Reconciled(peer));
            return;
        }

        // A reconciliation with a guest that has lasted too long ends in favour of any node of
        // another owner.
        if let Some(guest) = self.overdue_guest(cx.members, cx.now)
            && guest != cx.members.account(peer)
        {
            self.end_reconciliation(cx);
        }

        // A snapshot takes the place of a reconciliation. A node whose disk is full could not store
        // one, so it only reconciles, at a limited rate.
        let should_reconcile = if cx.records.has_room_on_disk(0) {
            !self.try_snapshot(cx, peer, &target, their_root)
        } else {
            self.admit_full_disk_comparison(cx)
        };
        if !should_reconcile {
            return;
        }

        // Without the peer's sketch there is no reconciliation. The peer has refused one, unless
        // this node was too busy to ask for it.
        let Some(number) = theirs.sketch else {
            if !self.reconciliation.is_occupied(cx.now) {
                cx.counters.reconciliations_refused += 1;
            }
            return;
        };
        if self.reconciliation.gives_way(cx.now) {
            self.end_reconciliation(cx);
        }
        let sketch = PeerSketch {
            root: their_root,
            number,
            first_cells: &theirs.cells,
        };
        self.reconciliation
            .begin(target, sketch, cx.records, cx.now, cx.counters);
    }

    /// Returns whether a node whose disk is full may compare its records now, and if so, records
    /// the comparison.
    ///
    /// Such a node must still compare, because others may have deleted something or made it
    /// private. But it finds the same differences each time, so it rests in proportion to their
    /// number.
    fn admit_full_disk_comparison(&mut self, cx: &Context<'_, impl Store>) -> bool {
        if let Some(previous) = self.last_with_full_disk {
            let differences = cx.counters.differences_found - previous.differences_before;
            let rest = REST_PER_DIFFERENCE
                .saturating_mul(u32::try_from(differences).unwrap_or(u32::MAX))
                .min(MAX_REST);
            if cx.now < previous.began + rest || self.reconciliation.is_occupied(cx.now) {
                return false;
            }
        }
        self.last_with_full_disk = Some(FullDiskComparison {
            began: cx.now,
            differences_before: cx.counters.differences_found,
        });
        true
    }

    /// Makes the next calls of the reconciliation under way, if this node `may_ask` and has room
    /// for the answers. Ends the reconciliation when it is over.
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        may_ask: bool,
    ) -> Result<(), StoreError> {
        while may_ask && cx.records.room() >= MAX_CALLS_AT_ONCE * MAX_RECORDS {
            let call = self
                .reconciliation
                .next_call(cx.records, cx.now, cx.counters)?;
            let Some((target, request, step)) = call else {
                break;
            };
            let Some(peer) = target.id else { break };
            let purpose = SyncPurpose::Reconcile(step);
            cx.effects
                .push(Effect::Call(target, request, peer, purpose));
        }

        if self.reconciliation.is_over() {
            cx.counters.reconciliations_done += 1;
            if let Some(peer) = self.reconciliation.peer() {
                cx.effects.push(Effect::Reconciled(peer));
            }
            self.end_reconciliation(cx);
        }
        Ok(())
    }

    /// Handles a peer's answer with cells, roots or items, from which the reconciliation finds the
    /// records that differ.
    pub(crate) fn on_search_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: Answer,
    ) -> Result<(), StoreError> {
        let reconciliation = &mut self.reconciliation;
        match reconciliation.on_search_answer(step, answer, cx.records, cx.counters)? {
            SearchAnswer::Taken => {}
            SearchAnswer::AwaitsScan(scan) => cx.effects.push(Effect::Output(Output::Scan(scan))),
            SearchAnswer::Mismatch => self.on_mismatch(cx, peer),
        }
        Ok(())
    }

    /// Continues the reconciliation with `ours`, the sketches that `scan` has computed for a peer's
    /// answer.
    pub(crate) fn on_scanned(
        &mut self,
        scan: &Scan,
        theirs: &PeerSketches,
        ours: &[Cell],
        counters: &mut Counters,
    ) {
        self.reconciliation.on_scanned(scan, theirs, ours, counters);
    }

    /// Returns the sessions and the scans of the peers that reconcile with this node.
    pub(crate) fn served(&mut self) -> &mut Served {
        &mut self.served
    }

    /// Continues the reconciliation after the node has merged the records in a peer's answer.
    /// `changed` holds the keys of the records that the merge has changed.
    pub(crate) fn on_records_merged(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: &RecordsAnswer,
        changed: &[RecordKey],
    ) -> Result<(), StoreError> {
        let matches_request = self
            .reconciliation
            .on_records(step, answer, changed, cx.records)?;
        if !matches_request {
            self.on_mismatch(cx, peer);
        }
        Ok(())
    }

    /// Ends the reconciliation, and reports that the answer of the peer does not match the request.
    fn on_mismatch(&mut self, cx: &mut Context<'_, impl Store>, peer: NodeId) {
        cx.effects.push(Effect::Malformed(
            peer,
            "the response does not match the request",
        ));
        self.end_reconciliation(cx);
    }

    /// Ends the reconciliation under way. If it has changed only a few records, gossips them to
    /// other peers.
    pub(super) fn end_reconciliation(&mut self, cx: &mut Context<'_, impl Store>) {
        let peer = self.reconciliation.peer();
        for key in self.reconciliation.end() {
            self.push_fresh(cx, key, peer.as_slice());
        }
    }

    /// Begins a snapshot if this node lacks many of a peer's records, or offers the peer as a
    /// further source to the snapshot under way. Returns whether a snapshot is under way
    /// afterwards.
    fn try_snapshot(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        target: &Target,
        theirs: Root,
    ) -> bool {
        // A guest is never a source, because it could keep a new node waiting.
        if !cx.members.trusts(peer) {
            return self.snapshot.is_under_way();
        }
        if self.snapshot.is_under_way() {
            self.snapshot.join(target.clone(), theirs.count);
            return true;
        }

        let is_reconciling = self.reconciliation.peer().is_some();
        if is_reconciling || !is_far_behind(cx.records.summary().root(), theirs) {
            return false;
        }
        if !self.snapshot.begin(target.clone(), theirs.count, cx.now) {
            return false;
        }
        // Look for further sources at once, instead of with one exchange per second.
        for other in cx.members.pick_some(MAX_SOURCES - 1, &[peer], cx.rng) {
            cx.effects.push(Effect::Exchange(other));
        }
        true
    }

    /// Requests as many pages of the snapshot under way as there is room for, or none unless this
    /// node `may_ask`. Ends the snapshot when it is complete or has stalled.
    pub(crate) fn take_snapshot(&mut self, cx: &mut Context<'_, impl Store>, may_ask: bool) {
        if !self.snapshot.is_under_way() {
            return;
        }
        loop {
            let room = if may_ask {
                SNAPSHOT_SHARE.saturating_sub(cx.records.taken())
            } else {
                0
            };
            let Some((target, question)) = self.snapshot.next(cx.now, room) else {
                break;
            };
            cx.records.reserve(self.snapshot.reserved());
            let Some(peer) = target.id else { continue };
            let purpose = SyncPurpose::Snapshot(question);
            cx.effects
                .push(Effect::Call(target, question.request(), peer, purpose));
        }

        if let Some(source) = self.snapshot.end(cx.now) {
            cx.counters.snapshots += 1;
            // The exchange leads to an ordinary reconciliation, in both directions.
            cx.effects.push(Effect::Exchange(source));
        }
        cx.records.reserve(self.snapshot.reserved());
    }

    /// Handles an answer to a request of the snapshot, unless that snapshot has ended meanwhile. If
    /// the answer is a page of records, returns it. The node must then merge the page and call
    /// [`Self::on_page_merged`].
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
                let ours = cx.records.summary();
                let equal_partitions = self.snapshot.on_partitions(peer, &answer.roots, ours);
                cx.counters.snapshot_partitions_skipped += equal_partitions;
                None
            }
            (Question::Page(range), Answer::Snapshot(page))
                if advances(cx.records, &range, &page) =>
            {
                cx.counters.snapshot_pages += 1;
                cx.counters.snapshot_records += page.give.len() as u64;
                // Release the room that was reserved for this page, so that the caller can merge
                // its records.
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

    /// Records that a page of the snapshot has been merged, and has changed `changed` records. If
    /// the page's range goes on, `next` is the last record that the page covers.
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

/// Returns whether a page makes progress: it either finishes the requested range, or ends at a
/// later key within that range.
fn advances(records: &Records<impl Store>, range: &SnapshotRequest, page: &SnapshotAnswer) -> bool {
    let Some(last_blob) = page.next else {
        return true;
    };
    let end = records.key(last_blob);
    let is_after_start = range.after.is_none_or(|after| records.key(after) < end);
    let is_in_range = (range.first..=range.last).contains(&end.hash.partition());
    is_after_start && is_in_range
}
