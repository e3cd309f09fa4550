//! What the replica offers to ordered writes, and how far the node's records follow the log.
//!
//! A slot is **applied** when its decision is durable, because its versions are in the same commit.
//! A node is **complete** when its records cover every version of the slots that it has applied.
//!
//! 1. A node stops being complete when it passes over deleted slots, joins a log whose founder had
//!    records, or removes a damaged record. It then catches up ([`crate::sync::catch_up`]).
//! 2. Until then it judges no write, passes no barrier, and seeks no vote.
//! 3. If it lacks versions of slots, it does not vote either. So a majority has the versions of
//!    every deleted slot.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Effect, Replica, Then, World};
use crate::log::disk::{LogChange, Remembered};
use crate::log::epoch::Epoch;
use crate::log::ordered::{Accepted, Batch, MAX_AHEAD};
use crate::log::outcome::Outcomes;
use crate::log::tail::Tail;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// For how long a node of a log that takes precedence counts after it was last met.
const RIVALRY: Duration = Duration::from_secs(120);
/// Most such nodes that are remembered. One is enough to stop ordered requests.
const MAX_RIVALS: usize = 16;

/// How far the records follow the log, and what keeps this node from taking part in it.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The last slot applied.
    applied: u64,
    /// See [`Remembered::lacks`].
    lacks: Option<u64>,
    /// The records cover all slots up to this one, even those that are not decided here yet.
    covered: u64,
    /// How often this node has passed over slots since its start.
    skips: u64,
    /// A recovery is under way, so this node does not vote until then.
    frozen_until: Option<Instant>,
    /// Whether the disk is too full to apply slots.
    is_full: bool,
    /// Whether a majority of the voters is not known to be dead.
    sees_majority: bool,
    /// The trusted nodes whose log takes precedence over this one, and when each was last met.
    pub(super) rivals: BTreeMap<NodeId, Instant>,
}

impl Progress {
    pub(super) fn new(remembered: &Remembered) -> Self {
        Self {
            applied: remembered.decided,
            lacks: remembered.lacks,
            ..Self::default()
        }
    }

    pub(super) fn on_rival(&mut self, node: NodeId, now: Instant) {
        if self.rivals.len() < MAX_RIVALS || self.rivals.contains_key(&node) {
            self.rivals.insert(node, now);
        }
    }
}

impl Replica {
    /// The recent outcomes.
    pub fn tail(&self) -> &Tail {
        &self.tail
    }

    /// The voters of the next slot. Unlike [`Self::epoch`], this does not wait for the disk.
    pub fn voters(&self) -> &Epoch {
        self.ordered.epoch()
    }

    /// Whether this node is the only voter, durably.
    pub fn is_only_voter(&self) -> bool {
        !self.joining && self.voters().is_only(self.me) && self.epoch().is_only(self.me)
    }

    /// The last slot applied.
    pub fn applied(&self) -> u64 {
        if is_planted(Bug::AppliedBeforeDurable) {
            self.decided()
        } else {
            self.progress.applied
        }
    }

    /// The batches that this node has accepted, and does not know to be decided.
    pub fn accepted_batches(&self) -> &BTreeMap<u64, Accepted> {
        self.ordered.accepted()
    }

    /// The slot up to which the records may lack versions; `None` if this node is complete.
    pub fn lacks(&self) -> Option<u64> {
        self.progress.lacks
    }

    /// Whether this node belongs to a log, and its records cover all slots that it has applied.
    pub fn is_complete(&self) -> bool {
        self.founding.is_some() && !self.joining && self.progress.lacks.is_none()
    }

    /// Whether every acknowledged write is in this node's store, because it is the only voter.
    pub(crate) fn needs_no_barrier(&self) -> bool {
        self.is_only_voter() && self.is_complete() && !self.abstains() && !self.is_superseded()
    }

    /// How often this node has passed over slots. If that changes, it may have missed an outcome.
    pub(crate) fn skips(&self) -> u64 {
        self.progress.skips
    }

    /// Whether a trusted node belongs to another log that takes precedence.
    pub fn is_superseded(&self) -> bool {
        !self.progress.rivals.is_empty()
    }

    /// Whether this node has stopped voting for a recovery.
    pub fn is_frozen(&self) -> bool {
        self.progress.frozen_until.is_some()
    }

    /// Whether this node refuses to vote: it may have forgotten a vote, it lacks versions, or a
    /// recovery is under way.
    pub(crate) fn abstains(&self) -> bool {
        self.is_silent() || self.progress.lacks.is_some_and(|slot| slot > 0) || self.is_frozen()
    }

    /// Whether the disk is too full to apply slots.
    pub fn is_full(&self) -> bool {
        self.progress.is_full
    }

    /// Whether the disk is so far behind that further slots would only fill the memory.
    pub(super) fn is_swamped(&self) -> bool {
        self.decided() - self.progress.applied > MAX_AHEAD as u64
    }

    /// Whether this node has reached a majority of the voters, and they still seem alive.
    pub(super) fn is_active(&self) -> bool {
        self.is_synchronised() && self.progress.sees_majority
    }

    /// Whether this node could judge writes if it led.
    pub(crate) fn may_judge(&self) -> bool {
        let is_able = self.is_complete() && !self.abstains() && !self.progress.is_full;
        is_able && !self.is_superseded() && self.voters().voters.contains(&self.me)
    }

    /// Whether this node may propose outcomes now.
    pub(crate) fn is_open(&self) -> bool {
        self.may_judge() && self.ordered.is_open()
    }

    /// What this node answers to a barrier: the greatest slot that it has accepted or decided.
    /// `None` if it may have forgotten a vote, or is about to leave the log.
    pub(crate) fn last_vote(&self) -> Option<u64> {
        let is_sure = (!self.is_silent() || is_planted(Bug::SilentVoterAnswers))
            && self.progress.frozen_until.is_none()
            && !self.joining;
        let accepted = self
            .ordered
            .accepted()
            .keys()
            .next_back()
            .filter(|_| !is_planted(Bug::BarrierDecided));
        is_sure.then(|| accepted.copied().unwrap_or(self.decided()))
    }

    /// Tells the replica whether writes wait to be judged, and whether the disk is too full to
    /// apply them.
    pub(crate) fn on_writes(
        &mut self,
        world: &mut World<'_>,
        has_writes: bool,
        is_full: bool,
        out: &mut Vec<Effect>,
    ) {
        let now = world.now.instant;
        self.progress
            .rivals
            .retain(|_, met| now.since(*met) < RIVALRY);
        self.progress.sees_majority = self.sees_majority_of(self.voters(), world.network);
        let has_thawed = self
            .progress
            .frozen_until
            .take_if(|until| *until <= now)
            .is_some();
        if std::mem::replace(&mut self.progress.is_full, is_full) != is_full || has_thawed {
            self.update_candidacy(world, out);
        }
        let has_writes = has_writes && self.may_judge();
        if self.ordered.set_has_writes(has_writes, now) && !has_writes {
            // Messages may have waited for their turn.
            self.advance(world, out);
        }
    }

    /// Proposes outcomes for the next slot, which must be open.
    pub(crate) fn propose(
        &mut self,
        world: &mut World<'_>,
        outcomes: Outcomes,
        out: &mut Vec<Effect>,
    ) {
        self.with_ordered(world, out, |ordered, now, _, out| {
            ordered.propose_outcomes(now, outcomes, out)
        });
        self.advance(world, out);
    }

    /// That node may have decided slots that this one waits for.
    pub(crate) fn fetch_from(
        &mut self,
        world: &mut World<'_>,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        self.asking.on_ahead(node);
        self.advance(world, out);
    }

    /// Stops voting until then, because a recovery is under way.
    pub(crate) fn freeze(&mut self, world: &mut World<'_>, until: Instant, out: &mut Vec<Effect>) {
        self.progress.frozen_until = Some(until);
        self.update_candidacy(world, out);
    }

    /// The records cover all slots up to that one, as soon as the persists under way are durable.
    pub(crate) fn on_caught_up(&mut self, slot: u64, out: &mut Vec<Effect>) {
        self.persist(vec![LogChange::CaughtUp(slot)], Then::CaughtUp(slot), out);
    }

    /// The end of a catch-up is durable.
    pub(super) fn on_complete(&mut self, world: &mut World<'_>, slot: u64, out: &mut Vec<Effect>) {
        self.progress.covered = self.progress.covered.max(slot);
        self.progress.lacks = self.progress.lacks.filter(|lacks| *lacks > slot);
        self.update_candidacy(world, out);
    }

    /// Lets this node lead exactly if it is able to.
    pub(super) fn update_candidacy(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let is_unable = self.abstains() || self.progress.is_full;
        self.ordered.set_silent(is_unable);
        if is_unable {
            self.with_ordered(world, out, |ordered, now, _, out| {
                ordered.step_down(now, out)
            });
        }
    }

    /// The next slot is decided.
    pub(super) fn on_reached(
        &mut self,
        world: &World<'_>,
        slot: u64,
        batch: &Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(outcomes) = batch.outcomes() else {
            return;
        };
        self.tail.add(slot, outcomes, world.now.instant);
        if let Some(last) = self.tail.cut(slot, world.now.instant) {
            self.persist(vec![LogChange::Cut(last)], Then::Forgotten, out);
        }
    }

    /// The slots up to that one are passed over.
    pub(super) fn on_skipping(&mut self, world: &mut World<'_>, slot: u64, out: &mut Vec<Effect>) {
        self.forks.on_skipped(slot);
        self.delivery.on_decided(slot, Batch::default());
        self.progress.skips += 1;
        if slot > self.progress.covered {
            self.progress.lacks = self.progress.lacks.max(Some(slot));
            self.persist(vec![LogChange::Lack(slot)], Then::Forgotten, out);
            self.update_candidacy(world, out);
        }
    }

    /// The disk has all slots up to that one.
    pub(super) fn on_durable(&mut self, slot: u64) {
        self.forks.on_durable(slot);
        self.progress.applied = slot;
    }
}
