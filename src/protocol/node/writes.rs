//! Connects [`Writes`], the state machines of ordered writes and read barriers, to the rest of the
//! node.
//!
//! 1. The versions of a slot enter the records in the same persist as its decision, and never
//!    earlier.
//! 2. No node starts a rumor of such a version, because the log brings it to everybody.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::calls::{ClientCall, PersistId};
use crate::io::{
    Barrier, Outbox, Output, Persist, RecordChange, Reply, Unavailable, Write, WriteError, Written,
};
use crate::log::disk::LogChange;
use crate::log::outcome::{Outcomes, PinChange, RequestId};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::layout::retention::KeepingChange;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::node::persists::WantedCopies;
use crate::node::sync::Via;
use crate::node::{AfterPersist, Node, Purpose, RecordUpdate};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::merged;
use crate::wire::{LastVote, LastVoteRequest, Submission, Submitted};
use crate::writes::{Context, Effect, Writes, consistency};

/// How long after its start a node waits to hear of other nodes, before it founds a log on its own.
pub(super) const DISCOVERY_WAIT: Duration = Duration::from_secs(2);

/// Which way a client's write takes.
#[derive(Debug, Clone, Copy)]
pub(super) enum WritePath {
    /// This node judges the write alone.
    Plain,
    /// The log orders the write. It fails unless the bucket `settings`, if given, are still live
    /// then.
    Ordered { settings: Option<BlobId> },
}

/// The change of one record by all outcomes in a persist.
struct DecidedChange {
    /// The node that has submitted the last of those outcomes' requests.
    requester: NodeId,
    /// The record before the first of those outcomes.
    old: Record,
    change: RecordChange,
}

/// Returns the outcomes of ordered writes that these changes of the log decide, each with its slot.
fn decided_outcomes(changes: &[LogChange]) -> impl Iterator<Item = (u64, &Outcomes)> {
    changes.iter().filter_map(|change| {
        if let LogChange::Decide(slot, batch, _) = change {
            Some((*slot, batch.outcomes()?))
        } else if let LogChange::Accept(slot, accepted) = change
            && is_planted(Bug::MergeAtAccept)
        {
            Some((*slot, accepted.batch.outcomes()?))
        } else {
            None
        }
    })
}

impl<S: Store> Node<S> {
    /// Whether every acknowledged write is in this node's store, because it is the only voter.
    /// Reads then need no [`crate::Command::Barrier`].
    pub fn needs_no_barrier(&self) -> bool {
        self.log.needs_no_barrier()
    }

    /// Returns the id that stands as the writer in the versions which this node's log decides.
    pub fn log_writer_id(&self) -> Option<NodeId> {
        self.log
            .founding()
            .map(|founding| founding.writer_id(self.network().map(|network| network.id)))
    }

    /// The request of a client that waits for an ordered write, for the simulator's checks.
    pub fn request_of(&self, call: ClientCall) -> Option<RequestId> {
        self.writes.request_of(call)
    }

    /// Runs one step of [`Writes`], and performs its effects.
    pub(super) fn with_writes<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Writes, &mut Context<'_, S>) -> T,
    ) -> T {
        let time = self.network_time();
        let Self {
            writes,
            membership: members,
            credentials,
            records,
            log,
            placement,
            transfers,
            clock,
            rng,
            counters,
            ..
        } = self;
        let mut cx = Context {
            now,
            time,
            members,
            credentials: credentials.as_ref(),
            records,
            log,
            placement,
            transfers,
            clock,
            rng,
            counters,
            effects: Vec::new(),
        };
        let result = step(writes, &mut cx);
        for effect in cx.effects {
            match effect {
                Effect::Call(target, request, peer, purpose) => {
                    self.call(target, request, Purpose::Write(peer, purpose), out)
                }
                Effect::Answer(call, answer) => self.send_answer(call, answer, out),
                Effect::FetchSlots(node) => self.with_log(now, out, |replica, world, out| {
                    replica.fetch_from(world, node, out)
                }),
                Effect::Collect(hashes) => self.delete_garbage(hashes, out),
                Effect::Written(call, written, count, timeout) => {
                    let copies = WantedCopies { count, timeout };
                    self.on_ordered_write_durable(now, call, written, copies, out);
                }
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Lets the store delete blocks whose garbage collection was deferred.
    fn delete_garbage(&mut self, hashes: Vec<ContentHash>, out: &mut Outbox) {
        let keeping = hashes
            .into_iter()
            .map(|hash| (hash, KeepingChange::Collect))
            .collect();
        let persist = Persist {
            keeping,
            ..Persist::default()
        };
        let persist_id = self.persist(persist, AfterPersist::default(), out);
        self.writes.on_ending_deferrals(persist_id);
    }

    /// Replies to the client of an ordered write that is decided and durable here, or lets the
    /// client wait for further copies.
    fn on_ordered_write_durable(
        &mut self,
        now: Now,
        call: ClientCall,
        mut written: Written,
        mut copies: WantedCopies,
        out: &mut Outbox,
    ) {
        self.counters.writes += 1;
        // A repeated request changes no record, so nothing else makes placement look at the bytes
        // that it has uploaded.
        if written.is_repeat
            && let Some(payload) = &written.payload
            && let Some(block) = payload.only_block()
        {
            self.placement.reconsider(block.hash, now.instant);
        }

        // `copies.count` is how many copies the client wants. Setting it to 1 makes `acknowledge`
        // reply at once.
        if copies.count <= written.copies || self.copies.is_full() {
            // The write has enough copies, or there is no room to wait for more.
            copies.count = 1;
        }
        if copies.count > 1 {
            // The wait counts the acks of all other nodes from the beginning.
            written.copies = 1;
        }
        self.acknowledge(now, call, written, copies, out);
    }

    /// Decides whether the log must order a write to `blob`, or this node can decide it alone (a
    /// *plain* write). For an ordered write, `settings` names the bucket's settings if they must
    /// exist.
    pub(super) fn path_of(&self, blob: BlobId, write: &Write) -> Result<WritePath, StoreError> {
        // Hidden records (uploads, their parts and system records) have no bucket settings. They
        // are ordered, unless their GUID marks them as belonging to a plain upload.
        if blob.is_of_plain_upload() {
            return Ok(WritePath::Plain);
        }
        if blob.is_hidden() {
            return Ok(WritePath::Ordered { settings: None });
        }

        let owner = self.membership.me().owner();
        let read_record = |blob| self.records.record(self.records.key(blob));
        if consistency::is_strong(owner, blob, write.bucket(), read_record)? {
            // A bucket's settings are stored under the empty object key. A write of the settings
            // themselves does not need them to exist.
            let settings = write
                .bucket()
                .map(|bucket| BlobId::of_key(owner, bucket, ""))
                .filter(|settings| *settings != blob);
            return Ok(WritePath::Ordered { settings });
        }

        let has_ordered_sources = write
            .sources
            .iter()
            .any(|source| !source.is_of_plain_upload());
        if has_ordered_sources || write.condition.needs_order() {
            Ok(WritePath::Ordered { settings: None })
        } else {
            Ok(WritePath::Plain)
        }
    }

    /// Lets a client's read wait until this node has applied the ordered writes that precede it (a
    /// read barrier). A node that is leaving refuses the read.
    pub(super) fn on_barrier(
        &mut self,
        now: Now,
        call: ClientCall,
        barrier: Barrier,
        out: &mut Outbox,
    ) {
        if self.leaving {
            let reply = Reply::Barrier(Err(Unavailable::Stopping));
            out.push(Output::Reply(call, reply));
            return;
        }
        self.with_writes(now, out, |writes, cx| writes.on_read(cx, call, barrier));
    }

    /// Answers a peer's barrier with the last slot that this node has voted for, and with its
    /// clock. There is no slot if the peer asks about another log.
    pub(super) fn on_last_vote(&self, request: LastVoteRequest) -> LastVote {
        let slot = if self.belongs_to_log(request.log) {
            self.log.last_vote()
        } else {
            None
        };
        LastVote {
            slot,
            time: self.clocks.own(),
        }
    }

    /// Queues the requests for ordered writes that a peer has sent to this node as the leader. An
    /// untrusted peer's requests are verified first.
    pub(super) fn on_submission(
        &mut self,
        now: Now,
        from: NodeId,
        mut submission: Submission,
        out: &mut Outbox,
    ) -> Submitted {
        if !self.membership.trusts(from) {
            let requests = std::mem::take(&mut submission.requests);
            submission.requests = requests
                .into_iter()
                .filter_map(|request| self.verify_request(now, from, request, out))
                .collect();
        }
        self.with_writes(now, out, |writes, cx| {
            writes.on_submission(cx, from, submission)
        })
    }

    /// Does the work that has become due for ordered writes and barriers. The leader proposes the
    /// next slot, and other nodes forward their requests to the leader.
    pub(super) fn order_writes(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        self.with_writes(now, out, Writes::advance)?;
        if self.writes.has_clients() && self.may_found_unasked(now) {
            self.log_clients.found_at(now.instant);
        }

        self.announce_writes(now, out);
        if self.writes.has_work(self.log.decided()) && self.log.is_open() {
            self.propose_next_slot(now, out)?;
        }
        self.with_writes(now, out, |writes, cx| writes.forward(cx));
        Ok(())
    }

    /// Judges the waiting requests as the leader, and proposes their outcomes for the next slot.
    fn propose_next_slot(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        // Slots that the current input has decided are not in the records yet, so the judge gets
        // them separately. The changes are moved out only to borrow them meanwhile.
        let changes = std::mem::take(&mut self.log_clients.changes);
        let unmerged: Vec<&Outcomes> = decided_outcomes(&changes)
            .map(|(_, outcomes)| outcomes)
            .collect();
        let proposal = self.with_writes(now, out, |writes, cx| writes.judge(cx, &unmerged));
        self.log_clients.changes = changes;

        match proposal? {
            Some(outcomes) => self.with_log(now, out, |replica, world, out| {
                replica.propose(world, outcomes, out)
            }),
            // There is nothing to propose, so the log may no longer have to wait for writes.
            None => self.announce_writes(now, out),
        }
        Ok(())
    }

    /// Tells the log whether there are writes to order, and whether the disk is too full to apply
    /// them.
    fn announce_writes(&mut self, now: Now, out: &mut Outbox) {
        let has_writes = self.writes.has_work(self.log.decided());
        // An only voter goes on with a full disk, because nobody else could order its deletes.
        let is_full = !self.log.is_only_voter() && !self.records.store().has_room_for_log();
        self.with_log(now, out, |replica, world, out| {
            replica.on_writes(world, has_writes, is_full, out)
        });
    }

    /// Returns whether this node may found a log on its own, because no bootstrap node will name a
    /// founder.
    fn may_found_unasked(&self, now: Now) -> bool {
        if !self.standalone || self.is_closed_network() || self.log.founding().is_some() {
            return false;
        }

        // An introduced address, or a bootstrap node that answers, may still lead to a log.
        let registrations = self.contacts.registrations();
        let is_registered = registrations.values().any(|result| *result == Some(true));
        if is_registered || !self.contacts.introduced().is_empty() {
            return false;
        }

        let met_count = self.membership.met_count();
        let can_discover_nodes = self.lan.is_some() || !registrations.is_empty();
        let has_just_started = now.instant < self.started + DISCOVERY_WAIT;
        if met_count == 0 && can_discover_nodes && has_just_started {
            return false;
        }

        // In a network of up to three nodes that have all met, every node votes from the beginning.
        // So if several of them found logs, at most one log finds a majority.
        met_count <= 2 && self.unforgotten_members().count() == met_count
    }

    /// Extends `persist` with the effects of the slots that it decides: the changed records, and
    /// the changed pins. A pin keeps a block until its ordered write is decided.
    pub(super) fn apply_outcomes(
        &mut self,
        now: Now,
        persist: &mut Persist,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let decided = self.merge_outcomes(now, persist.id, &persist.log, out)?;
        for DecidedChange {
            requester,
            old,
            change,
        } in decided.into_values()
        {
            let key = change.key;
            self.writes
                .on_record_changed(&self.log, key.blob, &old, &change.record, persist);
            self.placement.on_record_changed(persist.id, key, &old);
            if requester != self.id() {
                let new = change.record.clone();
                self.want_blocks(
                    now,
                    requester,
                    &[RecordUpdate { key, old, new }],
                    Via::Given,
                )?;
            }
            persist.records.push(change);
        }

        persist.pins = self.writes.flush_pins(persist.id);
        for change in persist.pins.clone() {
            if let PinChange::Remove(hash, request) = change {
                self.placement.reconsider(hash, now.instant);
                self.writes
                    .on_unpinned(&self.log, &self.records, request.blob, hash, persist)?;
            }
        }

        if !persist.records.is_empty() || !persist.pins.is_empty() {
            persist.may_wait = false;
        }
        Ok(())
    }

    /// Merges the versions of the slots that `log_changes` decide into the records in memory.
    /// Returns one change for each record, even if several outcomes have written it.
    fn merge_outcomes(
        &mut self,
        now: Now,
        persist_id: PersistId,
        log_changes: &[LogChange],
        out: &mut Outbox,
    ) -> Result<BTreeMap<RecordKey, DecidedChange>, StoreError> {
        // No other node has the decision of an only voter, so its versions must not be gossiped
        // before they are durable.
        let is_own_decision = self.log.voters().is_only(self.id());
        let log_id = self
            .log
            .founding()
            .map(|founding| founding.id)
            .unwrap_or_default();
        // A decision stands, so a record that is full drops its last sibling for the new version.
        let may_drop_siblings = true;

        let mut decided: BTreeMap<RecordKey, DecidedChange> = BTreeMap::new();
        for (slot, outcomes) in decided_outcomes(log_changes) {
            self.writes.on_decided(slot, outcomes, log_id);
            if is_planted(Bug::FullSkips) && !self.records.has_room_on_disk(0) {
                continue;
            }
            for (outcome, version) in outcomes.versions() {
                let key = self.records.key(outcome.request.blob);
                let before = self.records.record(key)?;
                let versions = Record::from(vec![version.clone()]);
                let Some(record) = merged(&before, versions, may_drop_siblings) else {
                    continue;
                };
                let state =
                    self.records
                        .put(key, &before, record.clone(), persist_id, is_own_decision);
                self.on_merged(now, key.blob, &before, &record, out);

                // If an earlier outcome has changed the same record, keep the state from before
                // that one.
                let old = match decided.remove(&key) {
                    Some(earlier) if !is_planted(Bug::FirstRemovalMissed) => earlier.old,
                    Some(_) | None => before,
                };
                let requester = outcome.requester;
                let change = RecordChange { key, record, state };
                decided.insert(
                    key,
                    DecidedChange {
                        requester,
                        old,
                        change,
                    },
                );
            }
        }
        Ok(decided)
    }

    /// Fails all ordered writes, barriers and recoveries for which clients wait.
    pub(super) fn stop_writes(&mut self, error: &WriteError, out: &mut Outbox) {
        // A sole voter decides writes without pinning their blocks. Only the upload then protects
        // the blocks from garbage collection, and only until the reply. So these replies wait until
        // the last persist is durable.
        if let Some(last_persist) = self.pending_persists.values_mut().next_back() {
            for call in self.writes.take_unpinned() {
                let reply = Reply::Write(Err(WriteError::Undecided));
                last_persist.replies.push((call, reply));
            }
        }
        self.writes.stop(error, out);
        self.interrupt_recovery(out);
    }
}
