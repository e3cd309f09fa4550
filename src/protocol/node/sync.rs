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
use crate::model::time::{Instant, Now};
use crate::model::version::Content;
use crate::node::{AfterPersist, MAX_PERSISTS_FOR_SYNC, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::{Belief, Present, merged, precedes_heir};
use crate::sync::reconciliation::{BUSY, ReconciliationStep, records_of};
use crate::sync::snapshot::Question;
use crate::sync::{Context, Effect, RecordSync};
use crate::wire::{
    Answer, Compared, Digest, RecordEntry, RecordsAnswer, RecordsRequest, Request, Rumors, Show,
    Taken,
};

/// A log counts as moving for so long after a slot of ordered writes.
const MOVING: Duration = Duration::from_millis(250);
/// While it moves, this node reconciles only so often. That repairs the plain writes which rumors
/// have missed.
const LONGEST_SKIP: Duration = Duration::from_secs(5);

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
                Effect::Call(target, request, peer, asked) => {
                    self.call(target, request, Purpose::Sync(peer, asked), out)
                }
                Effect::Exchange(peer) => self.begin_exchange(now, peer, out),
                Effect::Reconciled(peer) => self.on_reconciled(peer),
                Effect::Malformed(peer, why) => {
                    self.report_misbehaviour(peer, Misbehaviour::Malformed, why.into(), out)
                }
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// The digest with which this node opens an exchange.
    pub(super) fn digest(&self, now: Now) -> Digest {
        Digest {
            root: self.records.summary().root(),
            members: self.membership.fingerprint()
                ^ self.placement.fingerprint().map_or(0, u64::from),
            log: self.log.fingerprint(),
            occupied: self.sync.is_occupied(&self.membership, now.instant),
        }
    }

    /// A peer opens an exchange, and the answer says what differs. If the records differ and there
    /// is a place for the peer, it gets the first cells too. This node never refuses an exchange,
    /// because the exchange is a heartbeat too.
    pub(super) fn answer_exchange(
        &mut self,
        now: Now,
        peer: NodeId,
        theirs: Digest,
        out: &mut Outbox,
    ) -> Compared {
        let ours = self.digest(now);
        let members = (ours.members != theirs.members).then(|| self.membership.fingerprint());
        let log = self.log.head().filter(|_| ours.log != theirs.log);
        let grants = self.ledger_fingerprint(peer);
        let layout = members.and(self.placement.fingerprint());
        let unreached = self.membership.is_silent(peer);
        let time = Some(self.clocks.own());
        if theirs.root == ours.root
            || is_planted(Bug::CountsCompared) && theirs.root.count == ours.root.count
        {
            self.sync.close_session(&self.membership, peer);
            self.on_reconciled(peer);
            return Compared {
                members,
                log,
                grants,
                layout,
                unreached,
                time,
                ..Compared::default()
            };
        }
        let (sketch, cells) = self
            .with_sync(now, out, |sync, cx| {
                sync.open_session(cx, peer, theirs.occupied)
            })
            .unzip();
        Compared {
            members,
            log,
            grants,
            layout,
            unreached,
            time,
            root: Some(ours.root),
            sketch,
            cells: cells.unwrap_or_default(),
        }
    }

    /// The answer to an exchange that this node opened.
    pub(super) fn on_exchange_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        theirs: Compared,
        out: &mut Outbox,
    ) {
        self.sync.on_exchanged(peer);
        if let Some(time) = theirs.time {
            self.clocks.on_reading(peer, time);
        }
        if let Some(root) = theirs.root {
            self.notice_backlog(peer, root);
        }
        self.check_reachability(now, peer, theirs.unreached, out);
        self.compare_logs(now, peer, theirs.log, out);
        let Some(target) = self.membership.target(peer) else {
            return;
        };
        let equal = theirs
            .members
            .is_none_or(|members| members == self.membership.fingerprint());
        self.compare_members(now, &target, equal, out);
        if theirs.members.is_some() && theirs.layout != self.placement.fingerprint() {
            self.with_placement(now, out, |placement, cx| placement.send_layout(cx, peer));
        }
        if theirs.grants != self.ledger_fingerprint(peer) {
            self.send_ledger(peer, out);
        } else {
            self.readiness.has_compared_ledger |= self.membership.shares_secrets(peer);
        }
        if !self.differs_by_recent_slots(now, &theirs)
            && !self.differs_by_removed_tombstones(now, &theirs)
        {
            self.with_sync(now, out, |sync, cx| {
                sync.on_compared(cx, peer, target, &theirs)
            });
        }
    }

    /// Whether to skip a reconciliation, because the records probably differ only in slots that are
    /// on their way.
    fn differs_by_recent_slots(&self, now: Now, theirs: &Compared) -> bool {
        let is_at_other_slot = theirs
            .log
            .is_some_and(|head| Some(head.founding) == self.log.founding());
        let is_moving = self.log.is_complete()
            && self
                .log
                .tail()
                .last_applied()
                .is_some_and(|at| now.instant.since(at) < MOVING);
        is_at_other_slot
            && is_moving
            && self.has_records_of_voter()
            && now.instant.since(self.sync.last_compared()) < LONGEST_SKIP
    }

    /// Whether to skip a reconciliation, because the records probably differ in tombstones that are
    /// being removed.
    fn differs_by_removed_tombstones(&self, now: Now, theirs: &Compared) -> bool {
        let gap = theirs.root.map_or(0, |root| {
            root.count.abs_diff(self.records.summary().root().count)
        });
        self.has_records_of_voter()
            && self
                .removal
                .explains(gap, self.sync.last_compared(), now.instant)
    }

    /// A peer gives records and asks for others.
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

    /// An answer to a step of a reconciliation.
    pub(super) fn on_reconciliation_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        step: &ReconciliationStep,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Answer::Records(answer) = answer else {
            return self.with_sync(now, out, |sync, cx| {
                sync.on_search_answer(cx, peer, step, answer)
            });
        };
        let belief = self.belief_in(peer, answer.complete.as_ref());
        let changed =
            self.merge_records(now, peer, answer.give.clone(), Via::Requested, belief, out)?;
        if self.has_renounced_key() {
            return Ok(());
        }
        self.with_sync(now, out, |sync, cx| {
            sync.on_records_merged(cx, peer, step, &answer, &changed)
        })
    }

    /// Makes the calls of the snapshot and of the reconciliation that can be made now.
    pub(super) fn request_records(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        let may_persist = self.pending_persists.len() <= MAX_PERSISTS_FOR_SYNC;
        self.with_sync(now, out, |sync, cx| sync.take_snapshot(cx, may_persist));
        // While the disk is behind, or a guest has cost much, this node would drop most records. It
        // asks for them later.
        let keeps_up = !self.records.store().is_behind()
            && self
                .sync
                .reconciling_with()
                .is_none_or(|peer| self.debt(now, peer) < allowance::PAUSE_THRESHOLD);
        let may_ask = keeps_up && self.pending_persists.len() <= MAX_PERSISTS_FOR_SYNC;
        self.with_sync(now, out, |sync, cx| sync.reconcile(cx, may_ask))
    }

    /// An answer to a question of a snapshot.
    pub(super) fn on_snapshot_answer(
        &mut self,
        now: Now,
        peer: NodeId,
        asked: Question,
        answer: Answer,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Some(page) = self.with_sync(now, out, |sync, cx| {
            sync.on_snapshot_answer(cx, peer, asked, answer)
        }) {
            let belief = self.belief_in(peer, page.complete.as_ref());
            let changed = self.merge_records(now, peer, page.give, Via::Snapshot, belief, out)?;
            self.sync
                .on_page_merged(peer, page.next, changed.len(), now.instant);
        }
        Ok(())
    }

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
            self.owed.owe(key, ack, from);
            self.with_placement(now, out, |placement, cx| {
                placement.keep_for_ack(cx, from, key, ack)
            })?;
            self.owed.reconsider([key]);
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
        belief: Belief,
        out: &mut Outbox,
    ) -> Result<Vec<RecordKey>, StoreError> {
        self.counters.records_received += entries.len() as u64;
        let entries: Vec<(RecordKey, RecordEntry)> = entries
            .into_iter()
            .map(|entry| (self.records.key(entry.id), entry))
            .collect();
        let present = match via {
            Via::Snapshot => Present::scan(&entries, &self.records)?,
            Via::Rumor | Via::Given | Via::Requested | Via::Shown | Via::CatchUp => {
                Present::default()
            }
        };
        let is_urgent = matches!(via, Via::Snapshot | Via::CatchUp)
            || via == Via::Shown && self.membership.trusts(from);
        let is_behind = !is_urgent && self.records.store().is_behind();
        let has_room = if via == Via::CatchUp {
            self.records.store().has_room_for_log()
        } else {
            self.records.has_room_on_disk(entries.len())
        };
        let is_full = !has_room;
        let room = self.records.room();
        let has_room = has_room && !is_behind;
        let log = self.log_writer_id();
        // A list must show the state after one slot. So it begins again if versions come before
        // their slots, and steady writes would starve it. The same holds for the collection of
        // blocks. A node without room for the log would wait in vain, and would go on serving
        // what has been deleted.
        let waits_for_log = via != Via::CatchUp
            && self.log.is_complete()
            && !self.log.is_full()
            && self.writes.needs_order(now.instant);
        let mut changes: Vec<(RecordKey, Record, Record)> =
            Vec::with_capacity(entries.len().min(room));
        let mut met = BTreeSet::new();
        let collected = self.seen_below_floors();
        for (key, RecordEntry { id, versions }) in entries {
            // A record that comes twice in one message is merged once: the second merge would start
            // from the state before the first.
            if changes.len() == room || !met.insert(key) {
                continue;
            }
            let is_tombstone = versions
                .winner()
                .is_some_and(|winner| winner.content == Content::Tombstone);
            if is_planted(Bug::ForgottenTombstone) && via != Via::Rumor && is_tombstone {
                continue;
            }
            // If the disk is at its reserve, or behind, this node accepts only deletions of blobs
            // that it has.
            if !(has_room || is_tombstone) {
                let stored = if is_full {
                    self.records.record(key)?
                } else {
                    Record::default()
                };
                if stored.is_live() {
                    let versions = self.verify_versions(
                        now,
                        from,
                        id,
                        &stored,
                        belief.filter(self.records.floors(), &stored, versions),
                        out,
                    );
                    self.note_unstored_versions(id, &stored, &versions)?;
                }
                continue;
            }
            let before = if present.lacks(key) {
                Record::default()
            } else {
                self.records.record(key)?
            };
            if !has_room && before.winner().is_none() {
                continue;
            }
            let versions = self.verify_versions(
                now,
                from,
                id,
                &before,
                belief.filter(self.records.floors(), &before, versions),
                out,
            );
            if self.can_reveal_duplicate_key(id)
                && self.renounce_if_record_conflicts(now, &before, &versions)
            {
                return Ok(vec![]);
            }
            if precedes_heir(&self.records, &collected, &before, &versions)? {
                continue;
            }
            let is_early = versions
                .versions()
                .iter()
                .any(|version| Some(version.writer) == log && !before.covers(version));
            if is_early && !is_planted(Bug::ListAhead) {
                if waits_for_log {
                    continue;
                }
                self.counters.early_versions += 1;
            }
            let ground = if is_planted(Bug::StaleRumor) && via == Via::Rumor {
                &Record::default()
            } else {
                &before
            };
            let Some(record) = merged(
                ground,
                versions,
                self.is_closed_network() && id.owner() != Some(OwnerId::FOUNDER),
            ) else {
                continue;
            };
            self.on_merged(now, id, &before, &record, out);
            changes.push((key, before, record));
        }
        let keys: Vec<RecordKey> = changes.iter().map(|(key, ..)| *key).collect();
        if changes.is_empty() {
            return Ok(keys);
        }
        self.want_blocks(now, from, &changes, via)?;
        self.persist_records(changes, false, AfterPersist::default(), out);
        let few = keys.len() <= crate::sync::rumors::MAX_PUSHED_ON;
        if via == Via::Rumor || via == Via::Given && few {
            for key in &keys {
                self.with_sync(now, out, |sync, cx| sync.push_fresh(cx, *key, &[from]));
            }
        }
        Ok(keys)
    }

    /// Follows the stamps of a record that has changed, and reports a new conflict.
    pub(super) fn on_merged(
        &mut self,
        now: Now,
        id: BlobId,
        before: &Record,
        record: &Record,
        out: &mut Outbox,
    ) {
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

    pub(super) fn on_make_visible(
        &mut self,
        now: Now,
        call: ClientCall,
        blob: BlobId,
        out: &mut Outbox,
    ) {
        self.sync.on_make_visible(
            &mut self.membership,
            call,
            self.records.key(blob),
            now.instant,
            out,
        );
        if self.leaving {
            self.sync.end_client_waits(Instant(u64::MAX), out);
        }
    }

    pub(super) fn on_show(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        show: Show,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let lacking: BTreeMap<_, _> = show
            .records
            .iter()
            .map(|entry| (self.records.key(entry.id), entry.versions.clone()))
            .collect();
        self.merge_records(now, from, show.records, Via::Shown, Belief::None, out)?;
        if self.has_renounced_key() {
            // The caller of this function refuses the call.
            return Ok(());
        }
        let account = self.membership.account(from);
        let keys: Vec<RecordKey> = lacking.keys().copied().collect();
        if self.leaving
            || !self.records.has_room_on_disk(0)
            || !self.sync.await_shown(call, account, lacking, now.instant)
        {
            out.push(Output::Answer(call, Err(BUSY)));
            return Ok(());
        }
        self.answer_visibility_waits(&keys, out)
    }

    /// Looks these records up in the store, and answers the calls that lack nothing any more.
    pub(super) fn answer_visibility_waits(
        &mut self,
        keys: &[RecordKey],
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.sync.check_shown(self.records.store(), keys)?;
        if !self.has_renounced_key() {
            for call in self.sync.take_covered_calls() {
                out.push(Output::Answer(
                    call,
                    Ok(self.envelope(Answer::Taken(Taken {}))),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn begin_due_exchanges(&mut self, now: Now, out: &mut Outbox) {
        if now.instant < self.sync.next_exchange() {
            return;
        }
        self.sync
            .schedule_exchange(now.instant, self.log_clients.wants_company(), &mut self.rng);
        if self.log_clients.wants_company() {
            // As long as fewer than two are met, one of these is a stranger.
            self.membership
                .pick_some(2, &[], &mut self.rng)
                .into_iter()
                .for_each(|peer| self.begin_exchange(now, peer, out));
        } else if let Some(peer) = self.membership.pick(&mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    pub(super) fn begin_exchange(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(peer) else {
            return;
        };
        self.on_probe_begun(now, peer);
        self.counters.exchanges += 1;
        if self.is_closed_network() && !self.membership.has_met(peer) {
            return self.send_admission(target, peer, out);
        }
        let request = Request::Exchange(self.digest(now));
        self.call(target, request, Purpose::Exchange(peer), out);
    }
}
