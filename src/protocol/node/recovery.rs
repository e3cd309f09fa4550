//! Brings a node's records up to date when the log cannot, and recovers a network that has lost its
//! majority.
//!
//! A recovery has three steps. The node tells all live trusted members to stop voting, and learns
//! what they have accepted. It copies their records. Then it founds the next timeline, which the
//! others adopt when they meet it.
//!
//! 1. A slot that no survivor has applied may have been acknowledged by a lost node. So the node
//!    merges the accepted versions of such slots, from the batch with the greatest ballot, if the
//!    survivors can read their bytes from pinned pieces, or name them in a record.
//! 2. No node recovers by itself, because the lost majority may only be cut off. The one exception
//!    is a node that has no vote and knows no other node, such as a single node that was restored
//!    from a backup. It founds an unrelated log, which no other node will follow.
//! 3. Before it copies records, the node becomes complete up to the greatest floor of any complete
//!    survivor. If it cannot, it goes on, and warns that deleted objects may return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::seq::IteratorRandom;

use crate::calls::ClientCall;
use crate::io::{CallError, Event, Outbox, Output, RecoverError, Reply};
use crate::log::disk::Founding;
use crate::log::ordered::Accepted;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::layout::code::Piece;
use crate::model::layout::holdings::Holdings;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now};
use crate::model::version::Version;
use crate::node::membership::live_trusted_members;
use crate::node::sync::Via;
use crate::node::writes::DISCOVERY_WAIT;
use crate::node::{Acceptance, MAX_PERSISTS_FOR_SYNC, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::catch_up::{CatchUp, Progress};
use crate::sync::merge::Belief;
use crate::sync::records::Records;
use crate::wire::{Answer, Envelope, Freeze, Frozen, MAX_PINS, MAX_RECORDS, RecordEntry, Request};

/// How long a node does not vote after it was told of a recovery. A guess: longer than copying the
/// records takes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node waits before it tries another source.
const SOURCE_PAUSE: Duration = Duration::from_millis(100);
/// A recovery gives up after this many failed sources in a row. So does an only voter, which then
/// goes on with what it has.
const MAX_FAILURES: u32 = 8;
/// A recovery stops waiting for a survivor's slots after this many polls without a new slot. It
/// polls every [`SOURCE_PAUSE`].
const MAX_IDLE_POLLS: u32 = 50;

/// The catch-up and the recovery under way.
#[derive(Debug, Default)]
pub(super) struct Repair {
    catch_up: Option<CatchUp>,
    /// Identifies the catch-up that an answer belongs to.
    number: u64,
    /// How many attempts to catch up have failed in a row.
    failures: u32,
    /// When to try the next source, or to poll the log.
    next_at: Instant,
    /// The slot up to which the last catch-up has made this node complete. The log knows that only
    /// once it is durable.
    saving: Option<u64>,
    recovery: Option<Recovery>,
}

#[derive(Debug)]
struct Recovery {
    call: ClientCall,
    /// The members that have not answered yet.
    awaited: BTreeSet<NodeId>,
    survivors: BTreeMap<NodeId, Frozen>,
    /// The survivors whose records are not copied yet.
    uncopied: Vec<NodeId>,
    /// Set while this node catches up with the survivors' greatest floor.
    approach: Option<FloorApproach>,
    /// Whether the last step, the founding of the new log, has begun.
    is_founding: bool,
}

/// The progress of a recovery towards the survivors' greatest floor.
#[derive(Debug, Clone, Copy, Default)]
struct FloorApproach {
    /// The last slot that this node had decided at the last poll.
    decided: u64,
    /// How many polls in a row have found no new slot.
    idle_polls: u32,
}

/// The slots whose versions this node's records may lack.
#[derive(Debug, Clone, Copy)]
struct Gap {
    log: Founding,
    /// The source of a catch-up must have applied this slot.
    last_slot: u64,
}

impl<S: Store> Node<S> {
    /// Returns when to try the next call or source, or `None` if there is nothing to repair.
    pub(super) fn repair_deadline(&self) -> Option<Instant> {
        let needs_repair = self.log.lacks().is_some() || self.repair.recovery.is_some();
        needs_repair.then_some(self.repair.next_at)
    }

    /// Advances the catch-up that is under way. If there is none, advances the recovery, or begins
    /// a catch-up if this node needs one.
    pub(super) fn repair_records(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        let is_poll_due = self.repair.next_at <= now.instant;
        if is_poll_due {
            self.repair.next_at = now.instant + SOURCE_PAUSE;
            self.found_if_stranded(now, out);
        }

        if let Some(catch_up) = &mut self.repair.catch_up {
            let deleted = catch_up.take_deleted();
            self.drop_versions(now, deleted, out)?;
        }
        match self.repair.catch_up.as_ref().map(CatchUp::progress) {
            // A running catch-up only needs its next call, which is sent below.
            Some(Progress::Running) => {}
            Some(Progress::Done(slot)) => self.on_caught_up(now, slot, out),
            Some(Progress::Failed) => {
                self.repair.catch_up = None;
                self.repair.failures = self.repair.failures.saturating_add(1);
            }
            None if self.repair.recovery.is_some() => {
                self.advance_recovery(now, is_poll_due, out)?
            }
            None if is_poll_due => self.catch_up_if_needed(now, out),
            None => {}
        }

        self.send_catch_up_call(now, out);
        Ok(())
    }

    /// Makes the next call of the catch-up, if it is due and this node has room for the answer.
    fn send_catch_up_call(&mut self, now: Now, out: &mut Outbox) {
        let Some(catch_up) = &mut self.repair.catch_up else {
            return;
        };
        let is_disk_behind = self.pending_persists.len() > MAX_PERSISTS_FOR_SYNC
            || self.records.room() < MAX_RECORDS;
        // The catch-up also waits for a snapshot, which brings most of the records more cheaply.
        if is_disk_behind || self.sync.is_taking_snapshot() {
            return;
        }

        let peer = catch_up.cross_checker().unwrap_or(catch_up.source);
        let Some(request) = catch_up.next_call(now.instant) else {
            return;
        };
        match self.membership.target(peer) {
            Some(target) => {
                let purpose = Purpose::CatchUp(peer, self.repair.number);
                self.call(target, request, purpose, out);
            }
            None => catch_up.on_failed(false, now.instant),
        }
    }

    /// Begins a catch-up from `source`. With a `gap`, it fetches the versions of the slots that
    /// this node has missed. Without one, it only copies the source's records, as a recovery does.
    fn begin_catch_up(&mut self, source: NodeId, gap: Option<Gap>) {
        let needs = gap.map(|gap| (gap.log.id, gap.last_slot));
        let cross_checkers = self.cross_checkers_for(source);
        self.repair.number += 1;
        self.repair.catch_up = Some(CatchUp::new(source, needs, cross_checkers));
    }

    /// Returns the gap in this node's records, or `None` if it needs no catch-up now.
    fn gap_to_fill(&self) -> Option<Gap> {
        let log = self.log.founding()?;
        let last_slot = self.log.lacks()?;
        let is_already_filled = self.repair.saving.is_some_and(|slot| slot >= last_slot);
        if is_already_filled || self.log.is_joining() {
            return None;
        }
        Some(Gap { log, last_slot })
    }

    /// Begins a catch-up from a random member if this node's records lack versions of the log. If
    /// this node is the only voter and finds no usable source, it gives up and goes on with the
    /// records that it has.
    fn catch_up_if_needed(&mut self, now: Now, out: &mut Outbox) {
        let Some(gap) = self.gap_to_fill() else {
            return;
        };
        let source = self.pick_source();

        // A gap that ends at slot 0 stands for the records that the founder had before the log
        // began. They may still come from the founder, so this node does not give up on them,
        // unless it is the founder itself.
        let awaits_founder = gap.last_slot == 0 && gap.log.founder != self.id();
        let may_give_up = self.log.is_only_voter() && !awaits_founder;
        let is_hopeless = source.is_none() || self.repair.failures >= MAX_FAILURES;

        if may_give_up && is_hopeless {
            self.mark_records_as_doubted(now, out);
            self.on_caught_up(now, self.log.decided(), out);
        } else if let Some(source) = source {
            self.begin_catch_up(source, Some(gap));
        } else {
            self.repair.failures = self.repair.failures.saturating_add(1);
        }
    }

    /// Picks a random live, trusted member as the source of a catch-up. A voter is the likeliest to
    /// have all records, so two of three attempts prefer voters.
    fn pick_source(&mut self) -> Option<NodeId> {
        let prefers_voter = self.repair.failures % 3 < 2;
        let voters = &self.log.voters().voters;
        let voter = live_trusted_members(&self.membership)
            .filter(|id| prefers_voter && voters.contains(id))
            .choose(&mut self.rng);
        voter.or_else(|| live_trusted_members(&self.membership).choose(&mut self.rng))
    }

    /// Returns whether this node has repeatedly looked in vain for a node to catch up from.
    pub(super) fn has_no_source(&self) -> bool {
        let has_found_source = self
            .repair
            .catch_up
            .as_ref()
            .is_some_and(CatchUp::has_begun);
        self.log.lacks().is_some() && self.repair.failures >= MAX_FAILURES && !has_found_source
    }

    /// Ends the catch-up. If it has only copied a survivor's records, the recovery moves on to the
    /// next survivor. Otherwise tells the log that the records now cover all slots up to `slot`.
    fn on_caught_up(&mut self, now: Now, mut slot: u64, out: &mut Outbox) {
        self.repair.failures = 0;
        if let Some(catch_up) = self.repair.catch_up.take()
            && !catch_up.completes()
            && let Some(recovery) = &mut self.repair.recovery
        {
            recovery.uncopied.pop();
            return;
        }

        if is_planted(Bug::SlotAtEnd) {
            slot = slot.max(self.log.decided());
        }
        self.counters.catch_ups += 1;
        self.repair.saving = Some(slot);
        self.with_log(now, out, |replica, _, out| replica.on_caught_up(slot, out));
    }

    /// Handles an answer for the catch-up with that `number`, unless that catch-up has ended.
    pub(super) fn on_catch_up_answer(
        &mut self,
        now: Now,
        number: u64,
        answer: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if number != self.repair.number {
            return Ok(());
        }
        let Some(mut catch_up) = self.repair.catch_up.take() else {
            return Ok(());
        };
        self.continue_catch_up(now, &mut catch_up, answer, out)?;
        self.repair.catch_up = Some(catch_up);
        Ok(())
    }

    /// Handles a failed call of the catch-up with that `number`, unless that catch-up has ended.
    pub(super) fn on_catch_up_failed(&mut self, now: Now, number: u64, error: &CallError) {
        if number == self.repair.number
            && let Some(catch_up) = &mut self.repair.catch_up
        {
            let is_busy = *error == CallError::Busy;
            catch_up.on_failed(is_busy, now.instant);
        }
    }

    /// Ends the catch-up and the recovery, because this node has joined another log. The recovery
    /// has succeeded if that log is the one that it was founding.
    pub(super) fn on_log_replaced(&mut self, out: &mut Outbox) {
        if let Some(recovery) = self.repair.recovery.take() {
            let result = match self.log.founding() {
                Some(founding) if recovery.is_founding && founding.founder == self.id() => {
                    Ok(founding)
                }
                Some(_) | None => Err(RecoverError::Interrupted),
            };
            out.push(Output::Reply(recovery.call, Reply::Recover(result)));
        }
        self.reset_repair();
    }

    /// Abandons the catch-up and the recovery. Answers that are still on their way will be ignored.
    fn reset_repair(&mut self) {
        self.repair = Repair {
            number: self.repair.number + 1,
            ..Repair::default()
        };
    }

    /// Abandons the recovery, if one is under way, and tells its client so.
    pub(super) fn interrupt_recovery(&mut self, out: &mut Outbox) {
        if let Some(recovery) = self.repair.recovery.take() {
            let reply = Reply::Recover(Err(RecoverError::Interrupted));
            out.push(Output::Reply(recovery.call, reply));
        }
    }

    /// Begins a recovery at an operator's command, by telling all survivors to stop voting. The
    /// client gets its reply when the recovery ends.
    pub(super) fn on_recover(&mut self, now: Now, call: ClientCall, out: &mut Outbox) {
        if let Err(error) = self.check_may_recover() {
            out.push(Output::Reply(call, Reply::Recover(Err(error))));
            return;
        }

        let awaited = self.broadcast_freeze(now, self.freeze_message(), out);
        self.reset_repair();
        self.repair.recovery = Some(Recovery {
            call,
            awaited,
            survivors: BTreeMap::new(),
            uncopied: vec![],
            approach: Some(FloorApproach::default()),
            is_founding: false,
        });
    }

    /// Checks that this node may begin a recovery: it belongs to the network's founder, runs no
    /// other recovery, and is neither stopping nor switching logs.
    fn check_may_recover(&self) -> Result<(), RecoverError> {
        if self.membership.me().owner() != OwnerId::FOUNDER {
            Err(RecoverError::NotFounder)
        } else if self.repair.recovery.is_some() {
            Err(RecoverError::Busy)
        } else if self.is_stopping() || self.log.is_joining() {
            Err(RecoverError::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Returns the message that tells the nodes of this node's log to stop voting.
    fn freeze_message(&self) -> Freeze {
        let founding = self.log.founding();
        Freeze {
            ancestor: founding.map(|founding| founding.ancestor()),
            timeline: founding.map_or(0, |founding| founding.timeline()),
            is_over: false,
        }
    }

    /// Applies `freeze` to this node, and sends it to all live trusted members. Returns the members
    /// that it was sent to.
    fn broadcast_freeze(&mut self, now: Now, freeze: Freeze, out: &mut Outbox) -> BTreeSet<NodeId> {
        self.apply_freeze(now, freeze, out);

        let members: Vec<NodeId> = live_trusted_members(&self.membership).collect();
        let mut called = BTreeSet::new();
        for id in members {
            if let Some(target) = self.membership.target(id) {
                self.call(target, Request::Freeze(freeze), Purpose::Freeze(id), out);
                called.insert(id);
            }
        }
        called
    }

    /// Stops voting because a recovery begins, or votes again because it has failed. Does nothing
    /// if this node's log is unrelated to the recovered log, or is a later timeline of it.
    fn apply_freeze(&mut self, now: Now, freeze: Freeze, out: &mut Outbox) {
        let Some(ours) = self.log.founding() else {
            return;
        };
        if freeze.ancestor != Some(ours.ancestor()) || ours.timeline() > freeze.timeline {
            return;
        }
        let until = if freeze.is_over {
            now.instant
        } else {
            now.instant + FREEZE_TIMEOUT
        };
        self.with_log(now, out, |replica, world, out| {
            replica.freeze(world, until, out)
        });
    }

    /// Handles a peer's request to stop voting for a recovery, or to vote again because the
    /// recovery has failed. Returns this node's state, from which the recovery starts.
    pub(super) fn on_freeze(
        &mut self,
        now: Now,
        freeze: Freeze,
        out: &mut Outbox,
    ) -> Result<Frozen, StoreError> {
        self.apply_freeze(now, freeze, out);
        self.frozen_state()
    }

    /// Returns what a recovery must know of this node: the state of its log, and the pieces that it
    /// keeps although no record may name them.
    fn frozen_state(&self) -> Result<Frozen, StoreError> {
        // Blocks whose garbage collection is deferred are safe too. They fill the rest of the list.
        let deferred = self.records.store().deferred(None, 2 * MAX_PINS)?;
        let mut pinned = Vec::new();
        for hash in self.writes.pinned().into_iter().chain(deferred) {
            if self.records.holds(hash)? {
                pinned.push((hash, Piece::Whole));
            }
            for local in self.records.store().shards(hash)? {
                pinned.push((hash, Piece::Shard(local.shard)));
            }
        }
        pinned.truncate(2 * MAX_PINS);

        Ok(Frozen {
            founding: self.log.founding(),
            decided: self.log.decided(),
            accepted: self.log.accepted_batches().clone(),
            pinned,
            votes: self.votes,
            floor: self.records.floors().clock().greatest(),
            complete: self.completeness(),
        })
    }

    /// Handles a member's answer to the request to stop voting. A member that has answered is a
    /// survivor. If `state` is `None`, the call has failed, and the member counts as lost.
    pub(super) fn on_frozen(&mut self, member: NodeId, state: Option<Frozen>) {
        let Some(recovery) = &mut self.repair.recovery else {
            return;
        };
        let was_awaited = recovery.awaited.remove(&member);
        if was_awaited && let Some(state) = state {
            recovery.survivors.insert(member, state);
            recovery.uncopied.insert(0, member);
        }
    }

    /// Returns the survivor from which a recovery should catch up first, if any. Such a survivor
    /// lacks no versions, and has floors (timestamps up to which it has removed tombstones) that
    /// this node has not reached.
    fn survivor_ahead(&self, survivors: &BTreeMap<NodeId, Frozen>) -> Option<NodeId> {
        if is_planted(Bug::RecoveryBelowFloor) {
            return None;
        }
        let mut candidates = Vec::new();
        for (id, survivor) in survivors {
            let (Some(their_log), Some(complete)) = (survivor.founding, &survivor.complete) else {
                continue;
            };
            let is_ahead = match self.log.founding() {
                None => true,
                Some(our_log) if our_log != their_log => their_log.succeeds(&our_log),
                Some(_) => {
                    !self.log.is_complete() || complete.floors.slot > self.records.floors().slot
                }
            };
            if is_ahead && !complete.floors.stamps.is_empty() {
                candidates.push((their_log.timeline(), survivor.decided, *id));
            }
        }
        // The latest timeline wins, and within it the longest log.
        let (_, _, id) = candidates.into_iter().max()?;
        Some(id)
    }

    /// Catches up with the survivors that have removed more tombstones than this node (their
    /// *floor* is greater), so that the recovery brings no deleted object back.
    ///
    /// Returns `true` while the recovery has to wait for that, and `false` once no survivor is
    /// ahead or this node has given up for lack of progress.
    fn approach_floor(&mut self, now: Now, is_poll_due: bool, out: &mut Outbox) -> bool {
        let Some(recovery) = &self.repair.recovery else {
            return false;
        };
        let Some(mut approach) = recovery.approach else {
            return false;
        };
        if self.log.decided() > approach.decided {
            approach.idle_polls = 0;
        } else if is_poll_due {
            approach.idle_polls += 1;
        }
        approach.decided = self.log.decided();

        let gives_up =
            approach.idle_polls >= MAX_IDLE_POLLS || self.repair.failures >= MAX_FAILURES;
        let source = if gives_up {
            None
        } else {
            self.survivor_ahead(&recovery.survivors)
        };
        if let Some(recovery) = &mut self.repair.recovery {
            // Without a source, this phase of the recovery is over for good.
            recovery.approach = source.is_some().then_some(approach);
        }
        let Some(source) = source else {
            self.repair.failures = 0;
            return false;
        };

        if is_poll_due {
            // Fetch records if this node lacks some, and otherwise the next slots of the log.
            match self.gap_to_fill() {
                Some(gap) => self.begin_catch_up(source, Some(gap)),
                None => self.with_log(now, out, |replica, world, out| {
                    replica.fetch_from(world, source, out)
                }),
            }
        }
        true
    }

    /// Takes the next step of the recovery, while no catch-up is under way. In order, the recovery
    /// waits for the survivors' answers, reaches their floor, copies the records of each survivor,
    /// and founds the new log.
    fn advance_recovery(
        &mut self,
        now: Now,
        is_poll_due: bool,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Some(recovery) = &self.repair.recovery
            && !recovery.awaited.is_empty()
        {
            return Ok(());
        }
        // The floor is the timestamp up to which a survivor has removed tombstones.
        let is_below_floor = self.approach_floor(now, is_poll_due, out);
        let Some(recovery) = &mut self.repair.recovery else {
            return Ok(());
        };
        if is_below_floor || recovery.is_founding {
            return Ok(());
        }

        let Some(&source) = recovery.uncopied.last() else {
            recovery.is_founding = true;
            let survivors = std::mem::take(&mut recovery.survivors);
            return self.found_next_timeline(now, survivors, out);
        };
        if self.repair.failures < MAX_FAILURES {
            self.begin_catch_up(source, None);
            return Ok(());
        }

        // The recovery has failed, so the survivors may vote again.
        let reply = Reply::Recover(Err(RecoverError::Unreachable(source)));
        out.push(Output::Reply(recovery.call, reply));
        self.repair.recovery = None;
        let thaw = Freeze {
            is_over: true,
            ..self.freeze_message()
        };
        self.broadcast_freeze(now, thaw, out);
        Ok(())
    }

    /// Ends a recovery: merges the versions that the lost majority may have acknowledged, and
    /// founds a new log with the `survivors` that want a vote.
    ///
    /// The new log gets the next timeline, which is its number among the logs that recoveries have
    /// created from one ancestor.
    fn found_next_timeline(
        &mut self,
        now: Now,
        mut survivors: BTreeMap<NodeId, Frozen>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let own_state = self.frozen_state()?;
        let ancestor = own_state.founding.map(|founding| founding.ancestor());
        // Nodes of an unrelated log will not follow the new one.
        survivors.retain(|_, survivor| match survivor.founding {
            Some(founding) => Some(founding.ancestor()) == ancestor,
            None => true,
        });
        let voters: Vec<NodeId> = survivors
            .iter()
            .filter(|(_, survivor)| survivor.votes)
            .map(|(id, _)| *id)
            .collect();

        // The floor is the timestamp up to which tombstones were removed. The new log continues
        // this node's floor only if this node lacks no versions. A survivor's greater floor is
        // lost, which is reported.
        let kept_floor = if self.log.is_complete() {
            own_state.floor
        } else {
            Stamp::default()
        };
        survivors.insert(self.id(), own_state);
        if survivors
            .values()
            .any(|survivor| survivor.floor > kept_floor)
        {
            out.push(Output::Event(Event::FloorLost));
        }

        let entries = undecided_versions(&survivors, &self.records)?;
        self.merge_records(now, self.id(), entries, Via::CatchUp, Belief::Doubted, out)?;

        let replaced: Vec<Founding> = survivors
            .values()
            .filter_map(|survivor| survivor.founding)
            .collect();
        let next_timeline = replaced
            .iter()
            .map(|founding| founding.timeline().saturating_add(1))
            .max();
        let descent = ancestor.zip(next_timeline);
        self.with_log(now, out, |replica, world, out| {
            replica.found_replacement_log(world, descent, &replaced, &voters, out)
        });
        Ok(())
    }

    /// Founds a new, unrelated log if a client needs a log, and this node has no vote in its
    /// present log and no way to reach another node.
    fn found_if_stranded(&mut self, now: Now, out: &mut Outbox) {
        let is_stranded = crate::writes::is_stranded(&self.log, &self.membership)
            && self.contacts.introduced().is_empty()
            && !self.is_meeting_members();
        if !is_stranded || self.acceptance() != Acceptance::Accepted {
            return;
        }
        let is_log_needed = self.writes.has_clients() || self.log.pending().next().is_some();
        if is_log_needed && now.instant >= self.started + DISCOVERY_WAIT {
            self.with_log(now, out, |replica, world, out| {
                replica.found_replacement_log(world, None, &[], &[], out)
            });
        }
    }
}

/// Returns the versions that survivors have accepted for undecided slots, except those whose bytes
/// are lost. `records` must already include the records of all survivors.
fn undecided_versions(
    survivors: &BTreeMap<NodeId, Frozen>,
    records: &Records<impl Store>,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut pinned = BTreeMap::<ContentHash, Holdings>::new();
    for (id, survivor) in survivors {
        for &(hash, piece) in &survivor.pinned {
            pinned.entry(hash).or_default().0.insert((*id, piece));
        }
    }

    let mut recovered: BTreeMap<BlobId, Record> = BTreeMap::new();
    for accepted in undecided_batches(survivors) {
        let Some(outcomes) = accepted.batch.outcomes() else {
            continue;
        };
        for (outcome, version) in outcomes.versions() {
            if have_bytes_survived(version, &pinned, records)? {
                let record = recovered.entry(outcome.request.blob).or_default();
                record.insert(version.clone());
            }
        }
    }
    Ok(recovered
        .into_iter()
        .map(|(id, versions)| RecordEntry { id, versions })
        .collect())
}

/// Returns the batch with the greatest ballot for each slot that a survivor has accepted, but that
/// no survivor of the same log has decided.
fn undecided_batches(survivors: &BTreeMap<NodeId, Frozen>) -> Vec<&Accepted> {
    let mut batches: BTreeMap<(uuid::Uuid, u64), &Accepted> = BTreeMap::new();
    for survivor in survivors.values() {
        let Some(log) = survivor.founding else {
            continue;
        };
        let last_decided = survivors
            .values()
            .filter(|other| other.founding == Some(log))
            .map(|other| other.decided)
            .max()
            .unwrap_or(0);
        for (&slot, accepted) in &survivor.accepted {
            if slot <= last_decided && !is_planted(Bug::RecoveryMergesLostBatch) {
                continue;
            }
            let best = batches.entry((log.id, slot)).or_insert(accepted);
            if accepted.ballot > best.ballot {
                *best = accepted;
            }
        }
    }
    batches.into_values().collect()
}

/// Returns whether the survivors of a recovery can still read all blocks of an undecided version.
/// `pinned` has the pieces that they keep for undecided writes.
fn have_bytes_survived(
    version: &Version,
    pinned: &BTreeMap<ContentHash, Holdings>,
    records: &Records<impl Store>,
) -> Result<bool, StoreError> {
    // An archived version (an earlier version of an object) reuses blocks that the object already
    // had.
    if version.content.is_archived() {
        return Ok(true);
    }
    for block in version.content.blocks() {
        if pinned
            .get(&block.hash)
            .is_some_and(|pieces| pieces.copies() > 0)
        {
            continue;
        }
        // A write that copies an object, completes an upload or edits metadata pins nothing. It
        // reuses blocks that another record references.
        if !records.is_named(block.hash)? || is_planted(Bug::CopyNotRecovered) {
            return Ok(false);
        }
    }
    Ok(true)
}
