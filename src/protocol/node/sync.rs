//! Connects anti-entropy to the rest of the node: exchanges, set reconciliation, snapshots, rumors and
//! read-after-write.
//!
//! About once a second the node starts an **exchange** with a random peer, in which the two compare digests of their
//! state. If the records differ, a reconciliation or a snapshot follows. Received records are merged by
//! [`Node::merge_records`].
//!
//! For read-after-write consistency, a node pushes a new record to the members and waits for their answers:
//!
//! 1. Reads and listings see only what is committed to the store. So a member answers only when its store has every
//!    pushed version, or a version that supersedes it.
//! 2. A node waits only for members that it trusts, which are the nodes of its own owner and of the network's founder.
//!    Otherwise another owner could slow down all writes at this node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::RngExt;

use crate::calls::{ClientCall, PeerCall, Target};
use crate::io::{CallError, Event, Misbehaviour, Outbox, Output};
use crate::membership::allowance;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::record::{Record, record_size};
use crate::model::summary::Root;
use crate::model::time::{Instant, Now};
use crate::model::version::Content;
use crate::node::{After, EXCHANGE_INTERVAL, MAX_RECONCILED_AT_ONCE, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::{Present, merged};
use crate::sync::reconciliation::{BUSY, MAX_CALLS_AT_ONCE, ReconciliationStep, fill, records_of};
use crate::sync::records::MAX_PENDING;
use crate::sync::rumors::FAN_OUT;
use crate::sync::snapshot::{MAX_SOURCES, Question, may_take};
use crate::sync::visibility::VISIBILITY_TIMEOUT;
use crate::wire::{
    Answer, Compared, Digest, FIRST_CELLS, MAX_RECORDS, RECORDS_BUDGET, RecordEntry, RecordsAnswer, RecordsRequest, Request, Rumors,
    SNAPSHOT_PAGE, Show, SnapshotAnswer, SnapshotRequest, Taken,
};

/// How often a node without room on its disk compares its records with others'.
const WITHOUT_ROOM: Duration = Duration::from_secs(30);
/// After this time a reconciliation with a guest gives way to one with another owner's node.
const TURN: Duration = Duration::from_secs(2);
/// How much of the overlay the pages of a snapshot may fill. The rest is left to clients' writes and to rumors.
const SHARE: usize = MAX_PENDING / 4 * 3;
/// Most members to which a node shows a record.
const MAX_MEMBERS: usize = 32;
/// Most calls of others that wait here. Each member makes one at a time.
const MAX_CALLS: usize = 2 * MAX_MEMBERS;
/// Most of these calls from one node, or from all nodes of a guest.
const MAX_CALLS_OF_ONE: usize = 4;

/// How records came here, which decides whether they are pushed on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Rumor,
    Given,
    Requested,
    Snapshot,
    /// A client waits for them, as for a write at this node.
    Shown,
    /// This node needs them to follow the log, so they may use the room of the log.
    CatchUp,
}

/// A peer's call that waits for this node's disk.
#[derive(Debug)]
pub(super) struct VisibilityWait {
    call: PeerCall,
    account: NodeId,
    pub(super) until: Instant,
    /// The records that the store does not cover yet.
    lacking: BTreeMap<RecordKey, Record>,
}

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
        let unreached = self.membership.is_silent(peer);
        if theirs.root == ours.root || is_planted(Bug::CountsCompared) && theirs.root.count == ours.root.count {
            self.served.close(self.membership.account(peer));
            self.on_reconciled(peer);
            return Compared { members, history, grants, layout, unreached, ..Compared::default() };
        }
        let (sketch, met) = (self.records.summary().sketch(), self.membership.has_met(peer));
        let number = self.rng.random();
        // A node that takes a snapshot gets all records from it, so it needs no cells.
        let wanted = !theirs.occupied && !self.snapshot.is_under_way();
        let opened = wanted && self.served.open((self.membership.account(peer), met), number, sketch, now.instant);
        let cells = if opened { sketch.cells().iter().take(FIRST_CELLS).copied().collect() } else { vec![] };
        Compared { members, history, grants, layout, unreached, root: Some(ours.root), sketch: opened.then_some(number), cells }
    }

    /// The answer to an exchange that this node opened.
    pub(super) fn on_compared(&mut self, now: Now, peer: NodeId, theirs: Compared, out: &mut Outbox) {
        self.exchanged.insert(peer);
        self.check_reachability(now, peer, theirs.unreached, out);
        self.compare_histories(now, peer, theirs.history, out);
        let Some(target) = self.membership.target(peer) else { return };
        let equal = theirs.members.is_none_or(|members| members == self.membership.fingerprint());
        self.compare_members(now, &target, equal, out);
        if theirs.members.is_some() && theirs.layout != self.placement.fingerprint() {
            self.with_placement(now, out, |placement, cx| placement.send_layout(cx, peer));
        }
        if theirs.grants != self.ledger_fingerprint(peer) {
            self.send_ledger(peer, out);
        } else {
            self.readiness.has_compared_ledger |= self.is_own(peer);
        }
        let Some(root) = theirs.root.filter(|root| *root != self.records.summary().root()) else {
            self.counters.exchanges_equal += 1;
            self.on_reconciled(peer);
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
    ) -> Result<RecordsAnswer, StoreError> {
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
    ) -> Result<(), StoreError> {
        let fits = if let Answer::Records(answer) = answer {
            let changed = self.merge_records(now, peer, answer.give.clone(), Via::Requested, out)?;
            if self.renounced.is_some() {
                return Ok(());
            }
            self.reconciliation.on_records(step, &answer, &changed, &self.records)?
        } else {
            self.reconciliation.on_told(step, answer, &self.records, &mut self.counters)?
        };
        if !fits {
            self.misbehaved(peer, Misbehaviour::Malformed, "the response does not match the request".into(), out);
            self.end_reconciliation();
        }
        Ok(())
    }

    /// A step of a reconciliation brought no answer.
    pub(super) fn on_step_failed(&mut self, step: &ReconciliationStep, error: &CallError) {
        if self.reconciliation.is_current(step) {
            self.counters.reconciliations_refused += u64::from(*error == CallError::Busy);
            self.end_reconciliation();
        }
    }

    /// Makes the calls of the reconciliation under way that can be made now.
    pub(super) fn reconcile(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        // While the disk is behind, or a guest has cost much, this node would drop most records. It asks for them
        // later.
        let keeps_up = !self.records.store().is_behind()
            && self.reconciliation.peer().is_none_or(|peer| self.debt(now, peer) < allowance::PAUSE_THRESHOLD);
        while keeps_up && self.after.len() <= MAX_RECONCILED_AT_ONCE && self.records.room() >= MAX_CALLS_AT_ONCE * MAX_RECORDS {
            let Some((target, request, step)) = self.reconciliation.next_call(&self.records, now.instant, &mut self.counters)? else {
                break;
            };
            let Some(peer) = target.id else { break };
            self.call(target, request, Purpose::Reconcile(peer, step), out);
        }
        if self.reconciliation.is_over() {
            self.counters.reconciliations_done += 1;
            if let Some(peer) = self.reconciliation.peer() {
                self.on_reconciled(peer);
            }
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

    /// Whether a snapshot, and not a reconciliation, is the way to catch up with a peer whose root differs. If so, the
    /// snapshot begins, or the peer joins it.
    fn prefers_snapshot(&mut self, now: Now, peer: NodeId, target: &Target, theirs: Root, out: &mut Outbox) -> bool {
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
    ) -> Result<(), StoreError> {
        if self.snapshot.asked(peer) != Some(asked) {
            return Ok(());
        }
        match (asked, answer) {
            (Question::Partitions, Answer::Partitions(answer)) => {
                let equal = self.snapshot.on_partitions(peer, &answer.roots, self.records.summary());
                self.counters.snapshot_partitions_skipped += equal;
            }
            (Question::Page(range), Answer::Snapshot(answer)) if self.advances(&range, &answer) => {
                self.counters.snapshot_pages += 1;
                self.counters.snapshot_records += answer.give.len() as u64;
                // The room reserved for this page is released here, and its records take it at once.
                self.records.reserve(self.snapshot.reserved() - SNAPSHOT_PAGE);
                let changed = self.merge_records(now, peer, answer.give, Via::Snapshot, out)?;
                self.snapshot.on_page(peer, answer.next, changed.len(), now.instant);
            }
            (Question::Partitions | Question::Page(_), _) => {
                self.misbehaved(peer, Misbehaviour::Malformed, "the response is not the next page of the requested snapshot".into(), out);
                self.snapshot.on_failed(peer, false, now.instant);
            }
        }
        Ok(())
    }

    pub(super) fn on_no_snapshot(&mut self, now: Now, peer: NodeId, asked: Question, error: &CallError) {
        if self.snapshot.asked(peer) == Some(asked) {
            self.snapshot.on_failed(peer, *error == CallError::Busy, now.instant);
        }
    }

    /// Whether a page ends within its range and leaves a shorter rest of it.
    fn advances(&self, asked: &SnapshotRequest, answer: &SnapshotAnswer) -> bool {
        let Some(next) = answer.next.map(|next| self.records.key(next)) else { return true };
        let farther = asked.after.is_none_or(|after| self.records.key(after) < next);
        farther && (asked.first..=asked.last).contains(&next.hash.partition())
    }

    pub(super) fn on_rumors(&mut self, now: Now, from: NodeId, rumors: Rumors, out: &mut Outbox) -> Result<(), StoreError> {
        self.on_member_rumors(now, from, rumors.members, rumors.suspicions, out);
        self.merge_records(now, from, rumors.records, Via::Rumor, out)?;
        for ack in rumors.acks {
            let key = self.records.key(ack.id);
            self.owed.owe(key, ack, from);
            self.with_placement(now, out, |placement, cx| placement.keep_for_ack(cx, from, key, ack.version))?;
            self.acks_due.insert(key);
        }
        Ok(())
    }

    /// Merges records of another node; returns the keys of those that changed something.
    pub(super) fn merge_records(
        &mut self,
        now: Now,
        from: NodeId,
        entries: Vec<RecordEntry>,
        via: Via,
        out: &mut Outbox,
    ) -> Result<Vec<RecordKey>, StoreError> {
        self.counters.records_received += entries.len() as u64;
        let entries: Vec<(RecordKey, RecordEntry)> = entries.into_iter().map(|entry| (self.records.key(entry.id), entry)).collect();
        let present = match via {
            Via::Snapshot => Present::scan(&entries, &self.records)?,
            Via::Rumor | Via::Given | Via::Requested | Via::Shown | Via::CatchUp => Present::default(),
        };
        let is_urgent = matches!(via, Via::Snapshot | Via::CatchUp) || via == Via::Shown && self.membership.trusts(from);
        let is_behind = !is_urgent && self.records.store().is_behind();
        let has_room =
            if via == Via::CatchUp { self.records.store().has_room_for_log() } else { self.records.has_room_on_disk(entries.len()) };
        let (room, has_room, history) = (self.records.room(), has_room && !is_behind, self.history_origin());
        // A list must show the state after one slot. So it begins again if versions come before their slots, and
        // steady writes would starve it.
        let waits_for_log = via != Via::CatchUp && self.history.is_complete() && self.writes.is_listing(now.instant);
        let mut changes: Vec<(RecordKey, Record, Record)> = Vec::with_capacity(entries.len().min(room));
        let mut met = BTreeSet::new();
        for (key, RecordEntry { id, versions }) in entries {
            // A record that comes twice in one message is merged once: the second merge would start from the state
            // before the first.
            if changes.len() == room || !met.insert(key) {
                continue;
            }
            let is_tombstone = versions.winner().is_some_and(|winner| winner.content == Content::Tombstone);
            if is_planted(Bug::ForgottenTombstone) && via != Via::Rumor && is_tombstone {
                continue;
            }
            // If the disk is at its reserve, or behind, this node accepts only deletions of blobs that it has.
            if !(has_room || is_tombstone) {
                continue;
            }
            let before = if present.lacks(key) { Record::default() } else { self.records.record(key)? };
            if !has_room && before.winner().is_none() {
                continue;
            }
            let versions = self.genuine(now, from, id, &before, versions, out);
            if self.is_evidence(id) && self.is_outwritten(now, &before, &versions) {
                return Ok(vec![]);
            }
            let is_early = versions.versions().iter().any(|version| Some(version.origin) == history && !before.covers(version));
            if is_early && !is_planted(Bug::ListAhead) {
                if waits_for_log {
                    continue;
                }
                self.counters.early_versions += 1;
            }
            let ground = if is_planted(Bug::StaleRumor) && via == Via::Rumor { &Record::default() } else { &before };
            let Some(record) = merged(ground, versions, self.credentials.is_some() && id.owner() != Some(OwnerId::FOUNDER)) else {
                continue;
            };
            self.on_merged(now, id, &before, &record, out);
            changes.push((key, before, record));
        }
        let keys: Vec<RecordKey> = changes.iter().map(|(key, ..)| *key).collect();
        if changes.is_empty() {
            return Ok(keys);
        }
        self.want_payloads(now, from, &changes, via)?;
        self.persist_records(changes, false, After::default(), out);
        let few = keys.len() <= crate::sync::rumors::MAX_PUSHED_ON;
        if via == Via::Rumor || via == Via::Given && few {
            for key in &keys {
                self.push_fresh(*key, &[from]);
            }
        }
        Ok(keys)
    }

    /// Follows the stamps of a record that has changed, and reports a new conflict.
    pub(super) fn on_merged(&mut self, now: Now, id: BlobId, before: &Record, record: &Record, out: &mut Outbox) {
        for version in record.versions() {
            if !self.clock.observe(now.wall, version.stamp) {
                self.counters.stamps_far_ahead += 1;
            }
        }
        if record.versions().len() > before.versions().len().max(1) {
            self.counters.conflicts += 1;
            out.push(Output::Event(Event::Conflict(id)));
        }
    }

    pub(super) fn on_make_visible(&mut self, now: Now, call: ClientCall, blob: BlobId, out: &mut Outbox) {
        let others = self.membership.others().map(|(member, _)| member.id);
        let mut live = others.filter(|id| self.membership.is_live(*id) && self.membership.trusts(*id));
        let members: Vec<NodeId> = live.by_ref().take(MAX_MEMBERS).collect();
        self.visibility.wait(call, self.records.key(blob), &members, live.next().is_none(), now.instant, out);
        if self.leaving {
            self.visibility.on_deadline(Instant(u64::MAX), out);
        }
    }

    /// Calls the members for which clients wait.
    pub(super) fn push_for_visibility(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        self.end_visibility_waits(now.instant, out);
        for member in self.visibility.ready() {
            let (mut records, mut bytes) = (Vec::new(), 0);
            while records.len() < MAX_RECORDS
                && bytes < RECORDS_BUDGET
                && let Some(key) = self.visibility.take(member)
            {
                // The store has every write that was acknowledged, and none that must not leave yet.
                let Some(versions) = self.records.store().record(key)? else { continue };
                bytes += record_size(&versions);
                records.push(RecordEntry { id: key.blob, versions });
            }
            match self.membership.target(member) {
                Some(target) => self.call(target, Request::Show(Show { records }), Purpose::Show(member), out),
                None => self.visibility.on_ended(member, false, out),
            }
        }
        Ok(())
    }

    /// Ends the waits of clients and peers that are over by then.
    pub(super) fn end_visibility_waits(&mut self, now: Instant, out: &mut Outbox) {
        self.visibility.on_deadline(now, out);
        out.extend(self.visibility_waits.extract_if(.., |wait| wait.until <= now).map(|wait| Output::Answer(wait.call, Err(BUSY))));
    }

    pub(super) fn on_show(&mut self, now: Now, from: NodeId, call: PeerCall, show: Show, out: &mut Outbox) -> Result<(), StoreError> {
        let lacking: BTreeMap<_, _> = show.records.iter().map(|entry| (self.records.key(entry.id), entry.versions.clone())).collect();
        self.merge_records(now, from, show.records, Via::Shown, out)?;
        if self.renounced.is_some() {
            // The caller of this function refuses the call.
            return Ok(());
        }
        let account = self.membership.account(from);
        let is_full = self.visibility_waits.len() >= MAX_CALLS
            || self.visibility_waits.iter().filter(|wait| wait.account == account).count() >= MAX_CALLS_OF_ONE;
        if is_full || self.leaving || !self.records.has_room_on_disk(0) {
            out.push(Output::Answer(call, Err(BUSY)));
            return Ok(());
        }
        let keys: Vec<RecordKey> = lacking.keys().copied().collect();
        self.visibility_waits.push(VisibilityWait { call, account, until: now.instant + VISIBILITY_TIMEOUT, lacking });
        self.answer_visibility_waits(&keys, out)
    }

    /// Looks these records up in the store, and answers the calls that lack nothing any more.
    pub(super) fn answer_visibility_waits(&mut self, keys: &[RecordKey], out: &mut Outbox) -> Result<(), StoreError> {
        for wait in &mut self.visibility_waits {
            for key in keys {
                let Some(shown) = wait.lacking.get(key) else { continue };
                let stored = self.records.store().record(*key)?.unwrap_or_default();
                if shown.versions().iter().all(|version| stored.covers(version)) || is_planted(Bug::VisibleEarly) {
                    wait.lacking.remove(key);
                }
            }
        }
        let is_done = |wait: &mut VisibilityWait| wait.lacking.is_empty() && self.renounced.is_none();
        for wait in self.visibility_waits.extract_if(.., is_done).collect::<Vec<_>>() {
            out.push(Output::Answer(wait.call, Ok(self.envelope(Answer::Taken(Taken {})))));
        }
        Ok(())
    }

    pub(super) fn exchange(&mut self, now: Now, out: &mut Outbox) {
        if now.instant < self.next_exchange {
            return;
        }
        // From 0.9 to 1.1 of the interval, so that nodes started together do not stay in step.
        let thousandths = self.rng.random_range(900..1100_u32);
        let interval = if self.history_clients.wants_company() { EXCHANGE_INTERVAL / 10 } else { EXCHANGE_INTERVAL };
        self.next_exchange = now.instant + interval * thousandths / 1000;
        if self.history_clients.wants_company() {
            // As long as fewer than two are met, one of these is a stranger.
            self.membership.pick_some(2, &[], &mut self.rng).into_iter().for_each(|peer| self.begin_exchange(now, peer, out));
        } else if let Some(peer) = self.membership.pick(&mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    pub(super) fn begin_exchange(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(peer) else { return };
        self.on_probe_begun(now, peer);
        self.counters.exchanges += 1;
        if self.credentials.is_some() && !self.membership.has_met(peer) {
            return self.show_admission(target, peer, out);
        }
        let request = Request::Exchange(self.digest(now));
        self.call(target, request, Purpose::Exchange(peer), out);
    }

    /// Pushes a fresh record to a few random live peers, but not to those it came from.
    pub(super) fn push_fresh(&mut self, key: RecordKey, except: &[NodeId]) {
        let origins = self.records.record(key).map(|record| record.versions().iter().map(|version| version.origin).collect::<Vec<_>>());
        let mut except = except.to_vec();
        except.extend(origins.unwrap_or_default());
        for peer in self.membership.pick_some(FAN_OUT, &except, &mut self.rng) {
            self.rumor_queues.push(peer, key, None);
        }
    }

    pub(super) fn send_rumors(&mut self, out: &mut Outbox) -> Result<(), StoreError> {
        for peer in self.rumor_queues.ready() {
            let Some(target) = self.membership.target(peer) else {
                self.rumor_queues.on_ended(peer, false);
                continue;
            };
            let batch = self.rumor_queues.take(peer, MAX_RECORDS);
            let mut keys: VecDeque<RecordKey> = batch.keys.into();
            let records = fill(&mut keys, &self.records)?;
            // Records that wait for the disk are pushed again once it has them. The rest goes with the next call.
            let (acks, later) = batch.acks.into_iter().partition(|ack| records.iter().any(|entry| entry.id == ack.id));
            self.rumor_queues.put_back(peer, keys, Vec::from_iter::<Vec<_>>(later));
            let members: Vec<Member> = batch.members.iter().filter_map(|id| self.membership.claim(*id)).collect();
            let suspicions = batch.suspicions;
            if records.is_empty() && members.is_empty() && suspicions.is_empty() {
                self.rumor_queues.on_ended(peer, true);
                continue;
            }
            self.call(target, Request::Rumors(Rumors { records, acks, members, suspicions }), Purpose::Rumors(peer), out);
        }
        Ok(())
    }
}
