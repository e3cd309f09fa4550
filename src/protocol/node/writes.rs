//! Connects [`Writes`], the state machines of ordered writes and read barriers, to the rest of the
//! node.
//!
//! 1. The versions of a slot enter the records in the same persist as its decision, and never
//!    earlier.
//! 2. No node starts a rumor of such a version, because the log brings it to everybody.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::calls::{ClientCall, PeerCall, TransferId};
use crate::io::{
    Barrier, Outbox, Output, Persist, RecordChange, Refusal, Reply, Unavailable, Write, WriteError,
};
use crate::log::disk::LogChange;
use crate::log::outcome::{Outcomes, PinChange, RequestId};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::layout::retention::KeepingChange;
use crate::model::member::MemberState;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Payload;
use crate::node::sync::Via;
use crate::node::{AfterPersist, Node, Purpose, WantedCopies};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::merged;
use crate::sync::reconciliation::BUSY;
use crate::wire::{LastVote, LastVoteRequest, PinRequest, Submission, Submitted};
use crate::writes::{Context, Effect, Writes, consistency};

/// How long after its start a node that has met no other one listens, before it founds a log
/// unasked.
pub(super) const DISCOVERY_WAIT: Duration = Duration::from_secs(2);

/// The slots of outcomes that these changes decide.
fn decided_outcomes(changes: &[LogChange]) -> impl Iterator<Item = (u64, &Outcomes)> {
    changes.iter().filter_map(|change| {
        if let LogChange::Accept(slot, accepted) = change
            && is_planted(Bug::MergeAtAccept)
        {
            return Some((*slot, accepted.batch.outcomes()?));
        }
        if let LogChange::Decide(slot, batch, _) = change {
            Some((*slot, batch.outcomes()?))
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

    /// The writer of the versions that this node's log decides.
    pub fn log_writer_id(&self) -> Option<NodeId> {
        self.log
            .founding()
            .map(|founding| founding.writer_id(self.network().map(|network| network.id)))
    }

    /// The request of a client that waits for an ordered write, for the simulator's checks.
    pub fn request_of(&self, call: ClientCall) -> Option<RequestId> {
        self.writes.request_of(call)
    }

    /// Whether a transfer brings the bytes of a peer's ordered write, for the simulator's checks.
    pub fn is_pinning(&self, transfer: TransferId) -> bool {
        self.writes.is_fetching(transfer)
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
        let credentials = credentials.as_ref();
        let mut cx = Context {
            now,
            time,
            members,
            credentials,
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
                Effect::Call(target, request, peer, asked) => {
                    self.call(target, request, Purpose::Write(peer, asked), out)
                }
                Effect::Answer(call, answer) => {
                    out.push(Output::Answer(call, Ok(self.envelope(answer))))
                }
                Effect::FetchSlots(node) => self.with_log(now, out, |replica, world, out| {
                    replica.fetch_from(world, node, out)
                }),
                Effect::Collect(hashes) => {
                    let keeping = hashes
                        .into_iter()
                        .map(|hash| (hash, KeepingChange::Collect))
                        .collect();
                    let persist_id = self.persist(
                        Persist {
                            keeping,
                            ..Persist::default()
                        },
                        AfterPersist::default(),
                        out,
                    );
                    self.writes.on_collecting(persist_id);
                }
                Effect::Written(call, mut written, copies, timeout) => {
                    self.counters.writes += 1;
                    if let Some(block) = written
                        .payload
                        .as_ref()
                        .and_then(Payload::only_block)
                        .filter(|_| written.is_repeat)
                    {
                        self.placement.reconsider(block.hash, now.instant);
                    }
                    let wanted = if copies <= written.copies || self.copies.is_full() {
                        1
                    } else {
                        copies
                    };
                    if wanted > 1 {
                        // The acks are counted from the beginning.
                        written.copies = 1;
                    }
                    self.acknowledge(now, call, written, WantedCopies { wanted, timeout }, out);
                }
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Whether the log must order a write and, if so, which settings must be live for it.
    pub(super) fn path_of(
        &self,
        blob: BlobId,
        write: &Write,
    ) -> Result<Option<Option<BlobId>>, StoreError> {
        if blob.is_hidden() {
            return Ok((!blob.is_of_plain_upload()).then_some(None));
        }
        let me = self.membership.me();
        let record = |blob| self.records.record(self.records.key(blob));
        let is_strong = consistency::is_strong(me.owner(), blob, write.bucket(), record)?;
        let settings = write
            .bucket()
            .map(|bucket| BlobId::of_key(me.owner(), bucket, ""))
            .filter(|settings| is_strong && *settings != blob);
        let has_ordered_sources = !write.sources.is_empty() && !write.has_plain_sources();
        Ok((is_strong || has_ordered_sources || write.condition.needs_order()).then_some(settings))
    }

    pub(super) fn on_barrier(
        &mut self,
        now: Now,
        call: ClientCall,
        barrier: Barrier,
        out: &mut Outbox,
    ) {
        if self.leaving {
            return out.push(Output::Reply(
                call,
                Reply::Barrier(Err(Unavailable::Stopping)),
            ));
        }
        self.with_writes(now, out, |writes, cx| writes.on_read(cx, call, barrier));
    }

    pub(super) fn on_last_vote(&self, asked: LastVoteRequest) -> LastVote {
        let is_ours = self
            .log
            .founding()
            .is_some_and(|founding| founding.id == asked.log);
        LastVote {
            slot: self.log.last_vote().filter(|_| is_ours),
            time: self.clocks.own(),
        }
    }

    /// A peer asks for pins. Returns a refusal, or `None` if the answer goes out as an output of
    /// its own.
    pub(super) fn on_pin(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        asked: PinRequest,
        out: &mut Outbox,
    ) -> Result<Option<Refusal>, StoreError> {
        if self.is_stopping() {
            return Ok(Some(BUSY));
        }
        self.with_writes(now, out, |writes, cx| {
            writes.on_pin_request(cx, from, call, asked)
        })
        .map(|()| None)
    }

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

    /// Does what has become due for ordered writes and barriers.
    pub(super) fn order_writes(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        self.with_writes(now, out, Writes::advance)?;
        if self.writes.has_clients() && self.may_found_unasked(now) {
            self.log_clients.found_at(now.instant);
        }
        self.announce_writes(now, out);
        if self.writes.has_work(self.log.decided()) && self.log.is_open() {
            let changes = std::mem::take(&mut self.log_clients.changes);
            let unmerged: Vec<&Outcomes> = decided_outcomes(&changes)
                .map(|(_, outcomes)| outcomes)
                .collect();
            let judged = self.with_writes(now, out, |writes, cx| writes.judge(cx, &unmerged));
            self.log_clients.changes = changes;
            match judged? {
                Some(outcomes) => self.with_log(now, out, |replica, world, out| {
                    replica.propose(world, outcomes, out)
                }),
                None => self.announce_writes(now, out),
            }
        }
        self.with_writes(now, out, |writes, cx| writes.forward(cx));
        Ok(())
    }

    /// Tells the log whether there are writes to order.
    fn announce_writes(&mut self, now: Now, out: &mut Outbox) {
        let has_writes = self.writes.has_work(self.log.decided());
        // An only voter goes on with a full disk, because nobody else could order its deletes.
        let is_full = !self.log.is_only_voter() && !self.records.store().has_room_for_log();
        self.with_log(now, out, |replica, world, out| {
            replica.on_writes(world, has_writes, is_full, out)
        });
    }

    /// Whether to found a log because no bootstrap node will name a founder. Up to three nodes all
    /// vote from the beginning, so at most one of their logs finds a majority.
    fn may_found_unasked(&self, now: Now) -> bool {
        if !self.standalone || self.is_closed_network() || self.log.founding().is_some() {
            return false;
        }
        let met = self.membership.met_count();
        let registrations = self.contacts.registrations();
        let may_hear_of_others = self.lan.is_some() || !registrations.is_empty();
        self.contacts.introduced().is_empty()
            && registrations
                .values()
                .all(|registered| *registered != Some(true))
            && (met > 0 || !may_hear_of_others || now.instant >= self.started + DISCOVERY_WAIT)
            && met <= 2
            && self
                .membership
                .others()
                .filter(|(member, _)| member.state != MemberState::Forgotten)
                .count()
                == met
    }

    /// Adds the versions of the slots that a persist decides to it, and the changes of the pins.
    pub(super) fn apply_outcomes(
        &mut self,
        now: Now,
        persist: &mut Persist,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // Until it is durable, nobody but this node has the decision of an only voter.
        let is_own = self.log.voters().is_only(self.id());
        let log = self
            .log
            .founding()
            .map(|founding| founding.id)
            .unwrap_or_default();
        let mut changed = BTreeMap::new();
        for (slot, outcomes) in decided_outcomes(&persist.log) {
            self.writes.on_decided(slot, outcomes, log);
            let is_skipped = is_planted(Bug::FullSkips) && !self.records.has_room_on_disk(0);
            for (outcome, version) in outcomes.versions().filter(|_| !is_skipped) {
                let key = self.records.key(outcome.request.blob);
                let before = self.records.record(key)?;
                // A decision stands, so a full record drops its last sibling for it.
                let Some(record) = merged(&before, Record::from(vec![version.clone()]), true)
                else {
                    continue;
                };
                let state = self
                    .records
                    .put(key, &before, record.clone(), persist.id, is_own);
                self.on_merged(now, key.blob, &before, &record, out);
                // A persist has one change for each record, so that begins before the first of its
                // outcomes.
                let first = changed
                    .remove(&key)
                    .filter(|_| !is_planted(Bug::FirstRemovalMissed))
                    .map(|(_, first, _)| first);
                changed.insert(
                    key,
                    (
                        outcome.requester,
                        first.unwrap_or(before),
                        RecordChange { key, record, state },
                    ),
                );
            }
        }
        for (requester, before, change) in changed.into_values() {
            self.writes.on_record_changed(
                &self.log,
                (change.key.blob, &before, &change.record),
                persist,
            );
            self.placement
                .on_record_changed(persist.id, change.key, &before);
            if requester != self.id() {
                self.want_blocks(
                    now,
                    requester,
                    &[(change.key, before, change.record.clone())],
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
                    .on_unpinned(&self.log, &self.records, (request.blob, hash), persist)?;
            }
        }
        persist.may_wait &= persist.records.is_empty() && persist.pins.is_empty();
        Ok(())
    }

    /// Answers everybody who waits for an ordered write, a barrier or a recovery.
    pub(super) fn stop_writes(&mut self, error: &WriteError, out: &mut Outbox) {
        // An upload keeps its bytes only until the reply, so a write without a pin must reach the
        // disk first.
        if let Some(last) = self.pending_persists.values_mut().next_back() {
            last.replies.extend(
                self.writes
                    .take_unpinned()
                    .map(|call| (call, Reply::Write(Err(WriteError::Undecided)))),
            );
        }
        self.writes.stop(error, out);
        self.interrupt_recovery(out);
    }
}
