//! Connects [`RecordSync`] to the rest of the node: exchanges, set reconciliation, snapshots,
//! rumors and read-after-write.
//!
//! About once a second the node starts an **exchange** with a random peer, in which the two compare
//! digests of their state. If the records differ, a reconciliation or a snapshot follows. Received
//! records are merged by [`Node::merge_records`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::calls::{ClientCall, PeerCall};
use crate::io::{Event, Misbehaviour, Outbox, Output};
use crate::membership::allowance;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Content;
use crate::model::version::vector_clock::VectorClock;
use crate::node::{AfterPersist, END_OF_TIME, MAX_PERSISTS_FOR_SYNC, Node, Purpose, RecordUpdate};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::{Belief, Present, merged, precedes_heir};
use crate::sync::reconciliation::{BUSY, ReconciliationStep, records_of};
use crate::sync::rumors::MAX_PUSHED_ON;
use crate::sync::snapshot::Question;
use crate::sync::{Context, Effect, RecordSync};
use crate::wire::{
    Answer, Compared, Digest, RecordEntry, RecordsAnswer, RecordsRequest, Request, Rumors, Show,
    Taken,
};

/// The log counts as active for this long after it has applied a slot of ordered writes.
const ACTIVE_PERIOD: Duration = Duration::from_millis(250);
/// While the log is active, this node reconciles only this often. That repairs the plain writes
/// which rumors have missed.
const LONGEST_SKIP: Duration = Duration::from_secs(5);

/// How records have reached this node. That decides how urgent they are, and whether they are
/// gossiped on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Rumor,
    /// A peer has sent them in its own reconciliation.
    Given,
    /// This node has asked for them in a reconciliation.
    Requested,
    Snapshot,
    /// A client of a peer waits until they are readable here.
    Shown,
    /// This node needs them to follow the log, so they may use the disk space that is reserved for
    /// the log.
    CatchUp,
}

/// Whether the disk can store the records of one message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskState {
    Ready,
    /// It cannot keep up with the writes, and the records are not urgent.
    Behind,
    /// It is down to its reserve.
    Full,
}

/// The conditions under which all records of one message are merged.
struct MergeContext {
    from: NodeId,
    via: Via,
    belief: Belief,
    /// The writer of the versions that this node's log decides.
    log_writer: Option<NodeId>,
    /// Whether to skip ordered versions that the log has not brought yet.
    waits_for_log: bool,
    /// See [`Node::seen_below_floors`].
    seen_below_floors: VectorClock,
}

impl<S: Store> Node<S> {
    /// Runs one step of [`RecordSync`], and performs its effects.
    pub(super) fn with_sync<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut RecordSync, &mut Context<'_, S>) -> T,
    ) -> T {
        let Self {
            sync,
            membership: members,
            records,
            counters,
            rng,
            ..
        } = self;
        let mut cx = Context {
            now: now.instant,
            members,
            records,
            counters,
            rng,
            effects: Vec::new(),
        };
        let result = step(sync, &mut cx);
        for effect in cx.effects {
            match effect {
                Effect::Call(target, request, peer, purpose) => {
                    self.call(target, request, Purpose::Sync(peer, purpose), out)
                }
                Effect::Exchange(peer) => self.begin_exchange(now, peer, out),
                Effect::Reconciled(peer) => self.on_reconciled(peer),
                Effect::Malformed(peer, details) => {
                    self.report_misbehaviour(peer, Misbehaviour::Malformed, details.into(), out)
                }
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Returns the digest of this node's state, which an exchange compares.
    pub(super) fn digest(&self, now: Now) -> Digest {
        // The member list and the layout share one field of the digest.
        let layout = self.placement.fingerprint().map_or(0, u64::from);
        Digest {
            root: self.records.summary().root(),
            members: self.membership.fingerprint() ^ layout,
            log: self.log.fingerprint(),
            occupied: self.sync.is_occupied(&self.membership, now.instant),
            visit: None,
        }
    }

    /// Compares a peer's digest with this node's, and answers with the parts that differ. This node
    /// never refuses an exchange, because the exchange is also a probe.
    pub(super) fn on_exchange(
        &mut self,
        now: Now,
        peer: NodeId,
        theirs: &Digest,
        out: &mut Outbox,
    ) -> Compared {
        let ours = self.digest(now);
        let mut answer = Compared {
            grants: self.ledger_fingerprint(peer),
            unreached: self.membership.is_silent(peer),
            time: self.clocks.own(),
            ..Compared::default()
        };
        if ours.members != theirs.members {
            // That field of the digest covers the layout too, so either may differ.
            answer.members = Some(self.membership.fingerprint());
            answer.layout = self.placement.fingerprint();
        }
        if ours.log != theirs.log {
            answer.log = self.log.head();
        }

        let are_records_equal = theirs.root == ours.root
            || (is_planted(Bug::CountsCompared) && theirs.root.count == ours.root.count);
        if are_records_equal {
            self.sync.close_session(&self.membership, peer);
            self.on_reconciled(peer);
            return answer;
        }

        answer.root = Some(ours.root);
        // If a session is free, the answer already carries the first cells for the reconciliation.
        let session = self.with_sync(now, out, |sync, cx| {
            sync.open_session(cx, peer, theirs.occupied)
        });
        if let Some((sketch, cells)) = session {
            answer.sketch = Some(sketch);
            answer.cells = cells;
        }
        answer
    }

    /// Handles the answer to an exchange that this node has opened, and begins to repair each part
    /// that differs: the log, the members, the layout, the ledger and the records.
    pub(super) fn on_exchange_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        theirs: Compared,
        out: &mut Outbox,
    ) {
        self.sync.on_exchanged(peer);
        self.clocks.on_reading(peer, theirs.time);
        if let Some(root) = theirs.root {
            self.notice_backlog(peer, root);
        }
        self.check_reachability(now, peer, theirs.unreached, out);
        // Tell the pins if the peer is in this node's log. Its answer has the head of its log only
        // if that differs from this node's.
        let founding = self.log.founding();
        let is_same_log = theirs
            .log
            .is_none_or(|head| Some(head.founding) == founding);
        // The pins then wait for the end of a reconciliation with the peer. One that is under way
        // must not count, because it may have begun before the peer joined this log.
        if is_same_log && self.sync.reconciling_with() != Some(peer) {
            self.writes.on_follower(peer, now.instant);
        }
        self.compare_logs(now, peer, theirs.log, out);

        let Some(target) = self.membership.target(peer) else {
            return;
        };
        // The answer has the fingerprints of the members and of the layout only if one of them
        // differs.
        if theirs
            .members
            .is_some_and(|members| members != self.membership.fingerprint())
        {
            self.reconcile_members(now, peer, target.clone(), out);
        } else {
            self.membership.on_agreed();
        }
        if theirs.members.is_some() && theirs.layout != self.placement.fingerprint() {
            self.with_placement(now, out, |placement, cx| placement.send_layout(cx, peer));
        }

        // `grants` is the fingerprint of the peer's ledger of access keys.
        if theirs.grants != self.ledger_fingerprint(peer) {
            self.send_ledger(peer, out);
        } else if self.membership.shares_secrets(peer) {
            self.readiness.has_compared_ledger = true;
        }

        let will_converge_anyway = self.differs_by_recent_slots(now, &theirs)
            || self.differs_by_removed_tombstones(now, &theirs);
        if !will_converge_anyway {
            self.with_sync(now, out, |sync, cx| {
                sync.on_compared(cx, peer, target, &theirs)
            });
        }
    }

    /// Returns whether to skip a reconciliation, because the peer's records probably differ only by
    /// ordered writes that the log is about to deliver.
    fn differs_by_recent_slots(&self, now: Now, theirs: &Compared) -> bool {
        // The answer has the head of the peer's log only if that differs from this node's.
        let Some(their_head) = theirs.log else {
            return false;
        };
        let is_same_log = self.log.founding() == Some(their_head.founding);
        let last_applied = self.log.tail().last_applied();
        let is_log_active = last_applied.is_some_and(|at| now.instant.since(at) < ACTIVE_PERIOD);
        let has_reconciled_recently = now.instant.since(self.sync.last_compared()) < LONGEST_SKIP;

        is_same_log
            && is_log_active
            && has_reconciled_recently
            && self.log.is_complete()
            && self.has_records_of_voter()
    }

    /// Returns whether to skip a reconciliation, because the peer's records probably differ by
    /// tombstones that both nodes are removing.
    fn differs_by_removed_tombstones(&self, now: Now, theirs: &Compared) -> bool {
        let Some(their_root) = theirs.root else {
            return false;
        };
        let gap = their_root
            .count
            .abs_diff(self.records.summary().root().count);
        let last_compared = self.sync.last_compared();
        self.has_records_of_voter() && self.removal.explains(gap, last_compared, now.instant)
    }

    /// Merges the records that a peer sends in its reconciliation, and answers with those that it
    /// asks for.
    pub(super) fn on_records(
        &mut self,
        now: Now,
        from: NodeId,
        request: RecordsRequest,
        out: &mut Outbox,
    ) -> Result<RecordsAnswer, StoreError> {
        self.merge_records(now, from, request.give, Via::Given, Belief::None, out)?;
        if request.last {
            self.sync.close_session(&self.membership, from);
        }
        Ok(RecordsAnswer {
            complete: self.completeness(),
            ..records_of(&request.ask, &self.records)?
        })
    }

    /// Handles the answer to a step of a reconciliation. It either continues the search for
    /// differences, or brings records to merge.
    pub(super) fn on_reconciliation_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Answer::Records(records) = answer else {
            return self.with_sync(now, out, |sync, cx| {
                sync.on_search_answer(cx, peer, step, answer)
            });
        };

        let belief = self.belief_in(peer, records.complete.as_ref());
        let entries = records.give.clone();
        let changed = self.merge_records(now, peer, entries, Via::Requested, belief, out)?;
        if self.has_renounced_key() {
            return Ok(());
        }
        self.with_sync(now, out, |sync, cx| {
            sync.on_records_merged(cx, peer, step, &records, &changed)
        })
    }

    /// Makes the next calls of the snapshot and of the reconciliation, if this node could store the
    /// records that they bring.
    pub(super) fn request_records(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        let may_persist = self.pending_persists.len() <= MAX_PERSISTS_FOR_SYNC;
        self.with_sync(now, out, |sync, cx| sync.take_snapshot(cx, may_persist));

        // While the disk is behind, or the peer is a guest that has used up much of its allowance,
        // this node would drop most records. It asks for them later.
        let is_behind = self.records.store().is_behind();
        let is_peer_in_debt = self
            .sync
            .reconciling_with()
            .is_some_and(|peer| self.debt(now, peer) >= allowance::PAUSE_THRESHOLD);
        let may_ask = may_persist && !is_behind && !is_peer_in_debt;
        self.with_sync(now, out, |sync, cx| sync.reconcile(cx, may_ask))
    }

    /// Handles an answer in a snapshot transfer, and merges its records if it is a page of them.
    pub(super) fn on_snapshot_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        question: Question,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let page = self.with_sync(now, out, |sync, cx| {
            sync.on_snapshot_answer(cx, peer, question, answer)
        });
        let Some(page) = page else {
            return Ok(());
        };
        let belief = self.belief_in(peer, page.complete.as_ref());
        let changed = self.merge_records(now, peer, page.give, Via::Snapshot, belief, out)?;
        self.sync
            .on_page_merged(peer, page.next, changed.len(), now.instant);
        Ok(())
    }

    /// Merges the claims, suspicions and records that a peer has gossiped, and notes the acks that
    /// it asks for.
    pub(super) fn on_rumors(
        &mut self,
        now: Now,
        from: NodeId,
        rumors: Rumors,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.on_member_rumors(now, from, rumors.members, rumors.suspicions, out);
        self.merge_records(now, from, rumors.records, Via::Rumor, Belief::None, out)?;
        for ack in rumors.acks {
            let key = self.records.key(ack.id);
            // The peer wants an ack once the version and its block are durable here. That may be
            // the case already, so the record is also marked for a check.
            self.owed.owe(key, ack, from);
            self.with_placement(now, out, |placement, cx| {
                placement.keep_for_ack(cx, from, key, ack)
            })?;
            self.owed.reconsider([key]);
        }
        Ok(())
    }

    /// Merges a peer's records into this node's, persists the changes, and queues the fetches of
    /// their blocks. Returns the keys of the records that have changed.
    ///
    /// A record that this node cannot accept now is skipped. Anti-entropy brings it again.
    pub(super) fn merge_records(
        &mut self,
        now: Now,
        from: NodeId,
        entries: Vec<RecordEntry>,
        via: Via,
        belief: Belief,
        out: &mut Outbox,
    ) -> Result<Vec<RecordKey>, StoreError> {
        self.counters.records_received += entries.len() as u64;
        let entries: Vec<(RecordKey, RecordEntry)> = entries
            .into_iter()
            .map(|entry| (self.records.key(entry.id), entry))
            .collect();
        // Most records of a snapshot are new here, so one scan saves a lookup for each of them.
        let present = if via == Via::Snapshot {
            Present::scan(&entries, &self.records)?
        } else {
            Present::default()
        };
        let disk = self.disk_state(from, via, entries.len());
        let room = self.records.room();
        let context = self.merge_context(now, from, via, belief);

        let mut updates = Vec::with_capacity(entries.len().min(room));
        let mut seen_keys = BTreeSet::new();
        for (key, RecordEntry { id, versions }) in entries {
            // A record that comes twice in one message is merged once: the second merge would start
            // from the state before the first.
            if updates.len() == room || !seen_keys.insert(key) {
                continue;
            }
            let is_tombstone = versions
                .winner()
                .is_some_and(|winner| winner.content == Content::Tombstone);
            if is_planted(Bug::ForgottenTombstone) && via != Via::Rumor && is_tombstone {
                continue;
            }

            // Unless the disk is ready, this node accepts only deletions of blobs that it has.
            if disk != DiskState::Ready && !is_tombstone {
                if disk == DiskState::Full {
                    self.skip_for_full_disk(now, &context, key, versions, out)?;
                }
                continue;
            }
            let old = if present.lacks(key) {
                Record::default()
            } else {
                self.records.record(key)?
            };
            if disk != DiskState::Ready && old.winner().is_none() {
                continue;
            }

            let versions = self.credible_versions(now, &context, id, &old, versions, out);
            if self.can_reveal_duplicate_key(id)
                && self.renounce_if_record_conflicts(now, &old, &versions)
            {
                return Ok(vec![]);
            }
            if let Some(new) = self.merge_versions(&context, id, &old, versions)? {
                self.on_merged(now, id, &old, &new, out);
                updates.push(RecordUpdate { key, old, new });
            }
        }
        self.store_merged(now, &context, updates, out)
    }

    /// Returns whether the disk can store `count` records from a peer.
    ///
    /// If the disk merely lags behind its writes, it still accepts urgent records: those of a
    /// snapshot or a catch-up, and those for which a trusted peer's client waits.
    fn disk_state(&self, from: NodeId, via: Via, count: usize) -> DiskState {
        let is_urgent = match via {
            Via::Snapshot | Via::CatchUp => true,
            Via::Shown => self.membership.trusts(from),
            Via::Rumor | Via::Given | Via::Requested => false,
        };
        let is_behind = !is_urgent && self.records.store().is_behind();
        let has_room = if via == Via::CatchUp {
            self.records.store().has_room_for_log()
        } else {
            self.records.has_room_on_disk(count)
        };

        if !has_room {
            DiskState::Full
        } else if is_behind {
            DiskState::Behind
        } else {
            DiskState::Ready
        }
    }

    /// Determines the conditions for merging the records of one message.
    fn merge_context(&self, now: Now, from: NodeId, via: Via, belief: Belief) -> MergeContext {
        // A listing or a garbage collection must see the state after exactly one slot of the log.
        // It restarts whenever gossip brings a version ahead of that version's slot, so steady
        // writes would starve it. While one is under way, such versions are therefore left for the
        // log to deliver.
        let needs_order = via != Via::CatchUp && self.writes.needs_order(now.instant);
        // A node that cannot apply the log would wait in vain, and keep serving deleted objects.
        let follows_log = self.log.is_complete() && !self.log.is_full();
        MergeContext {
            from,
            via,
            belief,
            log_writer: self.log_writer_id(),
            waits_for_log: needs_order && follows_log,
            seen_below_floors: self.seen_below_floors(),
        }
    }

    /// Handles versions that do not fit on the disk. If they take access to a stored record away,
    /// the node remembers that.
    fn skip_for_full_disk(
        &mut self,
        now: Now,
        context: &MergeContext,
        key: RecordKey,
        versions: Record,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let stored = self.records.record(key)?;
        if !stored.is_live() {
            return Ok(());
        }
        let versions = self.credible_versions(now, context, key.blob, &stored, versions, out);
        self.note_unstored_versions(key.blob, &stored, &versions)
    }

    /// Returns those of a peer's versions of a blob that this node may merge. Leaves out the ones
    /// that fail verification, and old ones that may have been deleted by a tombstone which is now
    /// removed.
    fn credible_versions(
        &mut self,
        now: Now,
        context: &MergeContext,
        blob: BlobId,
        ours: &Record,
        theirs: Record,
        out: &mut Outbox,
    ) -> Record {
        let believed = context.belief.filter(self.records.floors(), ours, theirs);
        self.verify_versions(now, context.from, blob, ours, believed, out)
    }

    /// Merges a peer's credible versions into the `old` record. Returns the new record, or `None`
    /// if nothing changes or the versions have come too early.
    fn merge_versions(
        &mut self,
        context: &MergeContext,
        blob: BlobId,
        old: &Record,
        versions: Record,
    ) -> Result<Option<Record>, StoreError> {
        // A part of an upload may be removed only after its heir has arrived, the record that has
        // taken over its blocks. Otherwise those blocks would be deleted.
        if precedes_heir(&self.records, &context.seen_below_floors, old, &versions)? {
            return Ok(None);
        }

        // Gossip may bring the version of an ordered write before this node's log has delivered it.
        let is_ahead_of_log = versions
            .versions()
            .iter()
            .any(|version| context.log_writer == Some(version.writer) && !old.covers(version));
        if is_ahead_of_log && !is_planted(Bug::ListAhead) {
            if context.waits_for_log {
                return Ok(None);
            }
            self.counters.early_versions += 1;
        }

        let guests_can_write = self.is_closed_network() && blob.owner() != Some(OwnerId::FOUNDER);
        if is_planted(Bug::StaleRumor) && context.via == Via::Rumor {
            return Ok(merged(&Record::default(), versions, guests_can_write));
        }
        Ok(merged(old, versions, guests_can_write))
    }

    /// Persists merged records, queues the fetches of their blocks, and gossips them if they are
    /// probably new to other nodes too. Returns their keys.
    fn store_merged(
        &mut self,
        now: Now,
        context: &MergeContext,
        updates: Vec<RecordUpdate>,
        out: &mut Outbox,
    ) -> Result<Vec<RecordKey>, StoreError> {
        if updates.is_empty() {
            return Ok(vec![]);
        }
        let keys: Vec<RecordKey> = updates.iter().map(|update| update.key).collect();
        self.want_blocks(now, context.from, &updates, context.via)?;
        let persist = self.change_records(updates, AfterPersist::default());
        out.push(Output::Persist(persist));

        let should_gossip = match context.via {
            Via::Rumor => true,
            // A peer has sent these unasked in its reconciliation. Only a small set is treated as
            // news.
            Via::Given => keys.len() <= MAX_PUSHED_ON,
            Via::Requested | Via::Snapshot | Via::Shown | Via::CatchUp => false,
        };
        if should_gossip {
            for key in &keys {
                self.with_sync(now, out, |sync, cx| {
                    sync.push_fresh(cx, *key, &[context.from])
                });
            }
        }
        Ok(keys)
    }

    /// Advances the hybrid clock past the stamps of a record that has changed, and reports a
    /// conflict if the record has gained a concurrent version.
    pub(super) fn on_merged(
        &mut self,
        now: Now,
        blob: BlobId,
        old: &Record,
        new: &Record,
        out: &mut Outbox,
    ) {
        for version in new.versions() {
            let is_plausible = self.clock.observe(now.wall, version.stamp);
            if !is_plausible {
                self.counters.stamps_far_ahead += 1;
            }
        }

        let count = new.versions().len();
        if count > 1 && count > old.versions().len() {
            self.counters.conflicts += 1;
            out.push(Output::Event(Event::Conflict(blob)));
        }
    }

    /// Lets a client wait until the live trusted members serve this node's record of `blob`
    /// (read-after-write). A node that is leaving replies at once.
    pub(super) fn on_make_visible(
        &mut self,
        now: Now,
        call: ClientCall,
        blob: BlobId,
        out: &mut Outbox,
    ) {
        let key = self.records.key(blob);
        self.sync
            .on_make_visible(&mut self.membership, call, key, now.instant, out);
        if self.leaving {
            self.sync.end_client_waits(END_OF_TIME, out);
        }
    }

    /// Merges records that a peer's client wants to be readable everywhere. The peer gets its
    /// answer when the store has them, or is refused as busy if it cannot wait for that.
    pub(super) fn on_show(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        show: Show,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let awaited: BTreeMap<RecordKey, Record> = show
            .records
            .iter()
            .map(|entry| (self.records.key(entry.id), entry.versions.clone()))
            .collect();
        self.merge_records(now, from, show.records, Via::Shown, Belief::None, out)?;
        if self.has_renounced_key() {
            // `on_request` refuses the call.
            return Ok(());
        }

        let account = self.membership.account(from);
        let keys: Vec<RecordKey> = awaited.keys().copied().collect();
        let can_store = !self.leaving && self.records.has_room_on_disk(0);
        let is_waiting = can_store && self.sync.await_pushed(call, account, awaited, now.instant);
        if !is_waiting {
            out.push(Output::Answer(call, Err(BUSY)));
            return Ok(());
        }
        // The store may have the records already.
        self.answer_visibility_waits(&keys, out)
    }

    /// Looks the records with these keys up in the store, and answers the peers that have waited
    /// until they are readable here.
    pub(super) fn answer_visibility_waits(
        &mut self,
        keys: &[RecordKey],
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.sync.check_pushed(self.records.store(), keys)?;
        if self.has_renounced_key() {
            return Ok(());
        }
        for call in self.sync.take_covered_calls() {
            self.send_answer(call, Answer::Taken(Taken {}), out);
        }
        Ok(())
    }

    /// Begins the periodic exchange with a random member, if it is due.
    pub(super) fn begin_due_exchanges(&mut self, now: Now, out: &mut Outbox) {
        if now.instant < self.sync.next_exchange() {
            return;
        }
        let is_about_to_found = self.log_clients.is_about_to_found();
        self.sync
            .schedule_exchange(now.instant, is_about_to_found, &mut self.rng);

        if is_about_to_found {
            // The founder of a log wants to meet two other voters. It has met at most one so far,
            // so calling two different members reaches at least one new one.
            for peer in self.membership.pick_some(2, &[], &mut self.rng) {
                self.begin_exchange(now, peer, out);
            }
        } else if let Some(peer) = self.membership.pick(&mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    /// Sends this node's digest to `peer`, which also probes the peer.
    pub(super) fn begin_exchange(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(peer) else {
            return;
        };
        self.on_probe_begun(now, peer);
        self.counters.exchanges += 1;

        if self.is_closed_network() && !self.membership.has_met(peer) {
            // The peer may not know this node yet, and would then refuse the exchange.
            self.send_admission(target, peer, out);
        } else {
            let request = Request::Exchange(self.digest(now));
            self.call(target, request, Purpose::Exchange(peer), out);
        }
    }
}
