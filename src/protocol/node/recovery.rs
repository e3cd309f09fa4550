//! Brings a node's records up to date when the log cannot, and recovers a network that has lost its
//! majority.
//!
//! A recovery has three steps. The node tells all live trusted members to stop voting, and learns
//! what they have accepted. It copies their records. Then it founds the next timeline, which the
//! others adopt when they meet it.
//!
//! 1. A slot that no survivor has applied may have been acknowledged by a lost node. So the node
//!    merges the accepted versions of such slots, from the batch with the greatest ballot, if a
//!    survivor keeps their bytes for a pin or names them in a record.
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
use crate::model::ids::{BlobId, NodeId};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now};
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
/// A recovery waits for a survivor's slots until none has come for so many times [`SOURCE_PAUSE`].
const MAX_IDLE_POLLS: u32 = 50;

/// The catch-up and the recovery under way.
#[derive(Debug, Default)]
pub(super) struct Repair {
    catch_up: Option<CatchUp>,
    /// Identifies the catch-up that an answer belongs to.
    number: u64,
    failures: u32,
    next_at: Instant,
    /// The end of a catch-up is on its way to the disk, for that slot.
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
    /// The last slot that this node has decided while it catches up with the survivors' floor, and
    /// how often it has looked since then. `None` when that step is over.
    approach: Option<(u64, u32)>,
    is_founding: bool,
}

impl<S: Store> Node<S> {
    /// When to try the next call or source. It is `None` while nothing is to be repaired.
    pub(super) fn repair_deadline(&self) -> Option<Instant> {
        (self.log.lacks().is_some() || self.repair.recovery.is_some())
            .then_some(self.repair.next_at)
    }

    /// Does what has become due for the catch-up and the recovery.
    pub(super) fn repair_records(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        let is_due = self.repair.next_at <= now.instant;
        if is_due {
            self.repair.next_at = now.instant + SOURCE_PAUSE;
            self.found_if_stranded(now, out);
        }
        if let Some(deleted) = self
            .repair
            .catch_up
            .as_mut()
            .map(CatchUp::take_deleted)
            .filter(|deleted| !deleted.is_empty())
        {
            self.drop_versions(now, deleted, out)?;
        }
        match self.repair.catch_up.as_ref().map(CatchUp::progress) {
            Some(Progress::Running) => {}
            Some(Progress::Done(slot)) => self.on_caught_up(now, slot, out),
            Some(Progress::Failed) => {
                (self.repair.catch_up, self.repair.failures) =
                    (None, self.repair.failures.saturating_add(1))
            }
            None if self.repair.recovery.is_some() => self.advance_recovery(now, is_due, out)?,
            None if is_due => self.choose_source(now, out),
            None => {}
        }
        // A snapshot brings most of the records more cheaply.
        let has_room = self.pending_persists.len() <= MAX_PERSISTS_FOR_SYNC
            && self.records.room() >= MAX_RECORDS
            && !self.sync.is_taking_snapshot();
        let Some(catch_up) = self.repair.catch_up.as_mut().filter(|_| has_room) else {
            return Ok(());
        };
        let peer = catch_up.witness().unwrap_or(catch_up.source);
        match (
            catch_up.next_call(now.instant),
            self.membership.target(peer),
        ) {
            (Some(request), Some(target)) => {
                let purpose = Purpose::CatchUp(peer, self.repair.number);
                self.call(target, request, purpose, out);
            }
            (Some(_), None) => catch_up.on_failed(false, now.instant),
            (None, _) => {}
        }
        Ok(())
    }

    fn begin_catch_up(&mut self, source: NodeId, needs: Option<(uuid::Uuid, u64)>) {
        self.repair.number += 1;
        self.repair.catch_up = Some(CatchUp::new(source, needs, self.cross_checkers_for(source)));
    }

    /// This node's log, and the slot that a source must have applied; `None` if it needs no
    /// catch-up now.
    fn gap_to_fill(&self) -> Option<(Founding, u64)> {
        let lacks = self.log.lacks().filter(|lacks| {
            self.repair.saving.is_none_or(|saving| saving < *lacks) && !self.log.is_joining()
        });
        self.log.founding().zip(lacks)
    }

    /// Begins a catch-up if this node needs one. A voter is the likeliest to be complete.
    fn choose_source(&mut self, now: Now, out: &mut Outbox) {
        let Some((founding, lacks)) = self.gap_to_fill() else {
            return;
        };
        let members = &self.membership;
        // The records of the founder may still come, but those that were damaged here perhaps
        // never.
        let may_give_up = self.log.is_only_voter() && (lacks > 0 || founding.founder == self.id());
        let live = || {
            members
                .others()
                .map(|(member, _)| member.id)
                .filter(|id| members.is_live(*id) && members.trusts(*id))
        };
        let is_likely =
            |id: &NodeId| self.log.voters().voters.contains(id) && self.repair.failures % 3 < 2;
        match live()
            .filter(is_likely)
            .choose(&mut self.rng)
            .or_else(|| live().choose(&mut self.rng))
        {
            source if may_give_up && (source.is_none() || self.repair.failures >= MAX_FAILURES) => {
                self.mark_records_as_doubted(now, out);
                self.on_caught_up(now, self.log.decided(), out);
            }
            Some(source) => self.begin_catch_up(source, Some((founding.id, lacks))),
            None => self.repair.failures = self.repair.failures.saturating_add(1),
        }
    }

    /// Whether this node has looked in vain for a node to catch up from.
    pub(super) fn has_no_source(&self) -> bool {
        self.log.lacks().is_some()
            && self.repair.failures >= MAX_FAILURES
            && !self
                .repair
                .catch_up
                .as_ref()
                .is_some_and(CatchUp::has_begun)
    }

    fn on_caught_up(&mut self, now: Now, slot: u64, out: &mut Outbox) {
        let completes = self
            .repair
            .catch_up
            .take()
            .is_none_or(|catch_up| catch_up.completes());
        self.repair.failures = 0;
        if let Some(recovery) = self.repair.recovery.as_mut().filter(|_| !completes) {
            recovery.uncopied.pop();
            return;
        }
        let slot = if is_planted(Bug::SlotAtEnd) {
            slot.max(self.log.decided())
        } else {
            slot
        };
        self.counters.catch_ups += 1;
        self.repair.saving = Some(slot);
        self.with_log(now, out, |replica, _, out| replica.on_caught_up(slot, out));
    }

    /// A call of a catch-up was answered.
    pub(super) fn on_catch_up_answer(
        &mut self,
        now: Now,
        number: u64,
        answer: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(mut catch_up) = self
            .repair
            .catch_up
            .take_if(|_| self.repair.number == number)
        else {
            return Ok(());
        };
        self.continue_catch_up(now, &mut catch_up, answer, out)?;
        self.repair.catch_up = Some(catch_up);
        Ok(())
    }

    /// A call of a catch-up brought no answer.
    pub(super) fn on_catch_up_failed(&mut self, now: Now, number: u64, error: &CallError) {
        if let Some(catch_up) = self
            .repair
            .catch_up
            .as_mut()
            .filter(|_| self.repair.number == number)
        {
            catch_up.on_failed(*error == CallError::Busy, now.instant);
        }
    }

    /// This node belongs to another log now.
    pub(super) fn on_log_replaced(&mut self, out: &mut Outbox) {
        let founding = self
            .log
            .founding()
            .filter(|founding| founding.founder == self.id());
        if let Some(Recovery {
            call, is_founding, ..
        }) = self.repair.recovery.take()
        {
            out.push(Output::Reply(
                call,
                Reply::Recover(
                    founding
                        .filter(|_| is_founding)
                        .ok_or(RecoverError::Interrupted),
                ),
            ));
        }
        self.repair = Repair {
            number: self.repair.number + 1,
            ..Repair::default()
        };
    }

    pub(super) fn interrupt_recovery(&mut self, out: &mut Outbox) {
        out.extend(self.repair.recovery.take().map(|recovery| {
            Output::Reply(
                recovery.call,
                Reply::Recover(Err(RecoverError::Interrupted)),
            )
        }));
    }

    pub(super) fn on_recover(&mut self, now: Now, call: ClientCall, out: &mut Outbox) {
        let error = if self.membership.me().owner() != OwnerId::FOUNDER {
            RecoverError::NotFounder
        } else if self.repair.recovery.is_some() {
            RecoverError::Busy
        } else if self.is_stopping() || self.log.is_joining() {
            RecoverError::Interrupted
        } else {
            let awaited = self.freeze_all(now, false, out);
            let recovery = Recovery {
                call,
                awaited,
                survivors: BTreeMap::new(),
                uncopied: vec![],
                approach: Some((0, 0)),
                is_founding: false,
            };
            self.repair = Repair {
                number: self.repair.number + 1,
                recovery: Some(recovery),
                ..Repair::default()
            };
            return;
        };
        out.push(Output::Reply(call, Reply::Recover(Err(error))));
    }

    /// Tells this node and all live trusted members to stop voting, or to vote again. Returns the
    /// members.
    fn freeze_all(&mut self, now: Now, is_over: bool, out: &mut Outbox) -> BTreeSet<NodeId> {
        let (ancestor, timeline) = self
            .log
            .founding()
            .map(|founding| (founding.ancestor(), founding.timeline()))
            .unzip();
        let freeze = Freeze {
            ancestor,
            timeline: timeline.unwrap_or(0),
            is_over,
        };
        self.apply_freeze(now, freeze, out);
        let others = self.membership.others().map(|(member, _)| member.id);
        let live = others.filter(|id| self.membership.is_live(*id) && self.membership.trusts(*id));
        let targets: BTreeMap<_, _> = live
            .filter_map(|id| Some((id, self.membership.target(id)?)))
            .collect();
        targets.iter().for_each(|(id, target)| {
            self.call(
                target.clone(),
                Request::Freeze(freeze),
                Purpose::Freeze(*id),
                out,
            )
        });
        targets.into_keys().collect()
    }

    fn apply_freeze(&mut self, now: Now, freeze: Freeze, out: &mut Outbox) {
        let ours = self
            .log
            .founding()
            .filter(|founding| Some(founding.ancestor()) == freeze.ancestor);
        if ours.is_some_and(|founding| founding.timeline() <= freeze.timeline) {
            let until = if freeze.is_over {
                now.instant
            } else {
                now.instant + FREEZE_TIMEOUT
            };
            self.with_log(now, out, |replica, world, out| {
                replica.freeze(world, until, out)
            });
        }
    }

    /// A node of the founder begins a recovery, or gives one up.
    pub(super) fn on_freeze(
        &mut self,
        now: Now,
        freeze: Freeze,
        out: &mut Outbox,
    ) -> Result<Frozen, StoreError> {
        self.apply_freeze(now, freeze, out);
        self.frozen_state()
    }

    fn frozen_state(&self) -> Result<Frozen, StoreError> {
        let mut pinned = Vec::new();
        for hash in self.writes.pinned() {
            pinned.extend(self.records.holds(hash)?.then_some(hash));
        }
        pinned.extend(
            self.records
                .store()
                .deferred(None, (2 * MAX_PINS).saturating_sub(pinned.len()))?,
        );
        let founding = self.log.founding();
        let decided = self.log.decided();
        let accepted = self.log.accepted_batches().clone();
        let floor = self.records.floors().clock().greatest();
        let complete = self.completeness();
        Ok(Frozen {
            founding,
            decided,
            accepted,
            pinned,
            votes: self.votes,
            floor,
            complete,
        })
    }

    /// A member has stopped voting. One that does not answer counts as lost.
    pub(super) fn on_frozen(&mut self, member: NodeId, frozen: Option<Frozen>) {
        let Some(recovery) = &mut self.repair.recovery else {
            return;
        };
        if let Some(frozen) = frozen.filter(|_| recovery.awaited.contains(&member)) {
            recovery.survivors.insert(member, frozen);
            recovery.uncopied.insert(0, member);
        }
        recovery.awaited.remove(&member);
    }

    /// The complete survivor with the greatest floor, unless this node is complete up to that.
    fn survivor_ahead(&self, survivors: &BTreeMap<NodeId, Frozen>) -> Option<NodeId> {
        let rank = |frozen: &Frozen| {
            let theirs = frozen.founding?;
            let floors = &frozen.complete.as_ref()?.floors;
            let is_ahead = match self.log.founding() {
                Some(ours) if ours == theirs => {
                    !self.log.is_complete() || floors.slot > self.records.floors().slot
                }
                ours => ours.is_none_or(|ours| theirs.succeeds(&ours)),
            };
            (is_ahead && !floors.stamps.is_empty()).then_some((theirs.timeline(), frozen.decided))
        };
        let ranked = survivors
            .iter()
            .filter_map(|(id, frozen)| Some((rank(frozen)?, *id)));
        ranked
            .max()
            .map(|(_, id)| id)
            .filter(|_| !is_planted(Bug::RecoveryBelowFloor))
    }

    /// Follows rule 3. Returns whether the recovery has to wait for that.
    fn approach_floor(&mut self, now: Now, is_due: bool, out: &mut Outbox) -> bool {
        let Some(Recovery {
            approach: Some((decided, looks)),
            survivors,
            ..
        }) = &self.repair.recovery
        else {
            return false;
        };
        let looks = if self.log.decided() > *decided {
            0
        } else {
            looks + u32::from(is_due)
        };
        let source = self
            .survivor_ahead(survivors)
            .filter(|_| looks < MAX_IDLE_POLLS && self.repair.failures < MAX_FAILURES);
        self.repair
            .recovery
            .iter_mut()
            .for_each(|recovery| recovery.approach = source.map(|_| (self.log.decided(), looks)));
        match (source, self.gap_to_fill()) {
            (None, _) => self.repair.failures = 0,
            (Some(_), _) if !is_due => {}
            (Some(source), None) => self.with_log(now, out, |replica, world, out| {
                replica.fetch_from(world, source, out)
            }),
            (Some(source), Some((founding, lacks))) => {
                self.begin_catch_up(source, Some((founding.id, lacks)))
            }
        }
        source.is_some()
    }

    /// Takes the next step of the recovery, while no catch-up is under way.
    fn advance_recovery(
        &mut self,
        now: Now,
        is_due: bool,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if self
            .repair
            .recovery
            .as_ref()
            .is_some_and(|recovery| !recovery.awaited.is_empty())
            || self.approach_floor(now, is_due, out)
        {
            return Ok(());
        }
        let Some(recovery) = self
            .repair
            .recovery
            .as_mut()
            .filter(|recovery| !recovery.is_founding)
        else {
            return Ok(());
        };
        if let Some(source) = recovery.uncopied.last().copied() {
            if self.repair.failures < MAX_FAILURES {
                self.begin_catch_up(source, None);
            } else {
                out.push(Output::Reply(
                    recovery.call,
                    Reply::Recover(Err(RecoverError::Unreachable(source))),
                ));
                self.repair.recovery = None;
                self.freeze_all(now, true, out);
            }
            return Ok(());
        }
        let mut survivors = std::mem::take(&mut recovery.survivors);
        recovery.is_founding = true;
        let own = self.frozen_state()?;
        let ancestor = own.founding.map(|founding| founding.ancestor());
        survivors.retain(|_, frozen| {
            frozen
                .founding
                .is_none_or(|founding| Some(founding.ancestor()) == ancestor)
        });
        let voters: Vec<NodeId> = survivors
            .iter()
            .filter(|(_, frozen)| frozen.votes)
            .map(|(id, _)| *id)
            .collect();
        let kept_floor = if self.log.is_complete() {
            own.floor
        } else {
            Stamp::default()
        };
        survivors.insert(self.id(), own);
        out.extend(
            survivors
                .values()
                .any(|frozen| frozen.floor > kept_floor)
                .then_some(Output::Event(Event::FloorLost)),
        );
        let timeline = survivors
            .values()
            .filter_map(|frozen| Some(frozen.founding?.timeline().saturating_add(1)))
            .max();
        let undecided = undecided_versions(&survivors, &self.records)?;
        self.merge_records(
            now,
            self.id(),
            undecided,
            Via::CatchUp,
            Belief::Doubted,
            out,
        )?;
        self.with_log(now, out, |replica, world, out| {
            replica.found_again(world, ancestor.zip(timeline), &voters, out)
        });
        Ok(())
    }

    /// Founds a new log if this node can never reach a voter of its present one, and a client needs
    /// one.
    fn found_if_stranded(&mut self, now: Now, out: &mut Outbox) {
        let is_stranded = crate::writes::is_stranded(&self.log, &self.membership)
            && self.contacts.introduced().is_empty();
        let is_needed = || self.writes.has_clients() || self.log.pending().next().is_some();
        if is_stranded
            && self.acceptance() == Acceptance::Accepted
            && is_needed()
            && now.instant >= self.started + DISCOVERY_WAIT
        {
            self.with_log(now, out, |replica, world, out| {
                replica.found_again(world, None, &[], out)
            });
        }
    }
}

/// The versions that the survivors have accepted for slots that none of them has applied, if one
/// has the bytes. `known` has the records of all survivors.
fn undecided_versions(
    survivors: &BTreeMap<NodeId, Frozen>,
    known: &Records<impl Store>,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut batches: BTreeMap<(uuid::Uuid, u64), &Accepted> = BTreeMap::new();
    for frozen in survivors.values() {
        let Some(founding) = frozen.founding else {
            continue;
        };
        let decided = survivors
            .values()
            .filter(|other| other.founding == frozen.founding)
            .map(|other| other.decided)
            .max()
            .unwrap_or(0);
        for (slot, accepted) in frozen
            .accepted
            .iter()
            .filter(|(slot, _)| **slot > decided || is_planted(Bug::RecoveryMergesLostBatch))
        {
            let best = batches.entry((founding.id, *slot)).or_insert(accepted);
            *best = if accepted.ballot > best.ballot {
                accepted
            } else {
                best
            };
        }
    }
    let pinned: BTreeSet<_> = survivors
        .values()
        .flat_map(|frozen| &frozen.pinned)
        .collect();
    let mut records: BTreeMap<BlobId, Record> = BTreeMap::new();
    for (outcome, version) in batches
        .values()
        .filter_map(|accepted| accepted.batch.outcomes())
        .flat_map(|outcomes| outcomes.versions())
    {
        let mut has_bytes = true;
        // An archived version takes over bytes that its key has held. So does a copy, a completion
        // or an annotation.
        for block in version
            .content
            .blocks()
            .filter(|block| !pinned.contains(&block.hash) && !version.content.is_archived())
        {
            has_bytes =
                has_bytes && known.is_named(block.hash)? && !is_planted(Bug::CopyNotRecovered);
        }
        if has_bytes {
            records
                .entry(outcome.request.blob)
                .or_default()
                .insert(version.clone());
        }
    }
    Ok(records
        .into_iter()
        .map(|(id, versions)| RecordEntry { id, versions })
        .collect())
}
