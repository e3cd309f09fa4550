//! What the replica offers to ordered writes, and how far the node's records follow the log.
//!
//! A slot is **applied** when its decision is durable, because its versions are in the same commit.
//! A node is **complete** when its records cover every version of the slots that it has applied.
//!
//! 1. A node stops being complete when it skips deleted slots, joins a log whose founder had
//!    records, or removes a damaged record. It then catches up ([`crate::sync::catch_up`]).
//! 2. Until then it judges no write, passes no barrier, and seeks no vote.
//! 3. If it lacks versions of slots, it does not vote either. So a majority has the versions of
//!    every deleted slot.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{AfterPersist, Effect, Replica, World};
use crate::log::disk::{LogChange, Remembered};
use crate::log::epoch::Epoch;
use crate::log::ordered::{Accepted, Batch, MAX_AHEAD};
use crate::log::outcome::Outcomes;
use crate::log::tail::Tail;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// How long a rival counts after it was last met. A rival is a trusted node of another log that
/// takes precedence over this one.
const RIVAL_TTL: Duration = Duration::from_secs(120);
/// The maximum number of rivals that are remembered. One is enough to stop ordered requests.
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
    /// How often this node has skipped slots since startup.
    skips: u64,
    /// While a recovery is in progress, this node does not vote until this time.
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

    /// Records that `node` belongs to a log that takes precedence over this one.
    pub(super) fn on_rival(&mut self, node: NodeId, now: Instant) {
        if self.rivals.len() < MAX_RIVALS || self.rivals.contains_key(&node) {
            self.rivals.insert(node, now);
        }
    }
}

impl Replica {
    /// Returns the recent outcomes.
    pub fn tail(&self) -> &Tail {
        &self.tail
    }

    /// Returns the voters of the next slot. Unlike [`Self::epoch`], this does not wait for the
    /// disk.
    pub fn voters(&self) -> &Epoch {
        self.ordered.epoch()
    }

    /// Returns whether this node is the only voter, both in the latest epoch and in the one on its
    /// disk.
    pub fn is_only_voter(&self) -> bool {
        !self.joining && self.voters().is_only(self.me) && self.epoch().is_only(self.me)
    }

    /// Returns the last slot whose decision, with the versions that it writes, is durable here.
    pub fn applied(&self) -> u64 {
        if is_planted(Bug::AppliedBeforeDurable) {
            self.decided()
        } else {
            self.progress.applied
        }
    }

    /// Returns the batches that this node has accepted, and does not know to be decided.
    pub fn accepted_batches(&self) -> &BTreeMap<u64, Accepted> {
        self.ordered.accepted()
    }

    /// Returns the slot up to which the records may lack versions; `None` if this node is complete.
    pub fn lacks(&self) -> Option<u64> {
        self.progress.lacks
    }

    /// Returns whether this node belongs to a log, and its records cover all slots that it has
    /// applied.
    pub fn is_complete(&self) -> bool {
        self.founding.is_some() && !self.joining && self.progress.lacks.is_none()
    }

    /// Returns whether every acknowledged write is in this node's store, because it is the only
    /// voter.
    pub(crate) fn needs_no_barrier(&self) -> bool {
        self.is_only_voter() && self.is_complete() && !self.abstains() && !self.is_superseded()
    }

    /// Returns how often this node has skipped slots. If that changes, it may have missed an
    /// outcome.
    pub(crate) fn skips(&self) -> u64 {
        self.progress.skips
    }

    /// Returns whether a trusted node belongs to another log that takes precedence.
    pub fn is_superseded(&self) -> bool {
        !self.progress.rivals.is_empty()
    }

    /// Returns whether this node has stopped voting for a recovery.
    pub fn is_frozen(&self) -> bool {
        self.progress.frozen_until.is_some()
    }

    /// Returns whether this node refuses to vote: it may have forgotten a vote, it lacks versions
    /// of slots, or a recovery is in progress.
    pub(crate) fn abstains(&self) -> bool {
        // Slot 0 stands for the founder's earlier records, which a voter may lack.
        let lacks_slots = self.progress.lacks.is_some_and(|slot| slot > 0);
        self.is_silent() || lacks_slots || self.is_frozen()
    }

    /// Returns whether the disk is too full to apply slots.
    pub fn is_full(&self) -> bool {
        self.progress.is_full
    }

    /// Returns whether the disk is so far behind that further slots would only fill the memory.
    pub(super) fn is_disk_overloaded(&self) -> bool {
        self.decided() - self.progress.applied > MAX_AHEAD as u64
    }

    /// Returns whether this node has caught up with a majority of the voters, and a majority still
    /// seems alive.
    pub(super) fn is_active(&self) -> bool {
        self.is_synchronised() && self.progress.sees_majority
    }

    /// Returns whether this node could judge writes if it led.
    pub(crate) fn may_judge(&self) -> bool {
        let is_able = self.is_complete() && !self.abstains() && !self.progress.is_full;
        is_able && !self.is_superseded() && self.voters().voters.contains(&self.me)
    }

    /// Returns whether this node may propose outcomes now.
    pub(crate) fn is_open(&self) -> bool {
        self.may_judge() && self.ordered.is_open()
    }

    /// Returns this node's answer to a read barrier: the highest slot that it has accepted or
    /// decided. Returns `None` if it may have forgotten a vote, or is about to leave the log.
    pub(crate) fn last_vote(&self) -> Option<u64> {
        // A node is silent after a restart, until a quorum has confirmed that its disk is up to
        // date.
        if self.is_silent() && !is_planted(Bug::SilentVoterAnswers) {
            return None;
        }
        if self.is_frozen() || self.joining {
            return None;
        }
        // Accepted batches are kept only for slots after the last decided one.
        match self.ordered.accepted().last_key_value() {
            Some((slot, _)) if !is_planted(Bug::BarrierDecided) => Some(*slot),
            Some(_) | None => Some(self.decided()),
        }
    }

    /// Tells the replica whether ordered writes wait for the leader's decision, and whether the
    /// disk is too full to apply them. Also refreshes the other conditions under which this node
    /// may lead.
    pub(crate) fn on_writes(
        &mut self,
        world: &mut World<'_>,
        has_writes: bool,
        is_full: bool,
        out: &mut Vec<Effect>,
    ) {
        let now = world.now.instant;
        // Rivals are trusted nodes whose log takes precedence over this one.
        self.progress
            .rivals
            .retain(|_, met_at| now.since(*met_at) < RIVAL_TTL);
        self.progress.sees_majority = self.sees_majority_of(self.voters(), world.network);

        // A recovery freezes voting, but only for a limited time.
        let has_thawed = self.progress.frozen_until.is_some_and(|until| until <= now);
        if has_thawed {
            self.progress.frozen_until = None;
        }
        let has_fullness_changed = self.progress.is_full != is_full;
        self.progress.is_full = is_full;
        if has_thawed || has_fullness_changed {
            self.update_candidacy(world, out);
        }

        // `may_judge` says whether this node could decide the writes if it were the leader.
        let would_propose = has_writes && self.may_judge();
        let has_changed = self.ordered.set_has_writes(would_propose, now);
        if has_changed && !would_propose {
            // The leader may have kept the next slot open for the writes. Now messages can have it.
            self.advance(world, out);
        }
    }

    /// Proposes outcomes for the next slot. [`Self::is_open`] must be true.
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

    /// Schedules a catch-up with `node`, which may have decided slots that this node waits for.
    pub(crate) fn fetch_from(
        &mut self,
        world: &mut World<'_>,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        self.fetcher.on_ahead(node);
        self.advance(world, out);
    }

    /// Stops voting until the time `until`, because a recovery is in progress.
    pub(crate) fn freeze(&mut self, world: &mut World<'_>, until: Instant, out: &mut Vec<Effect>) {
        self.progress.frozen_until = Some(until);
        self.update_candidacy(world, out);
    }

    /// Persists that this node's records reflect all slots up to `slot`. This takes effect when the
    /// disk writes in flight are durable.
    pub(crate) fn on_caught_up(&mut self, slot: u64, out: &mut Vec<Effect>) {
        self.persist(
            vec![LogChange::CaughtUp(slot)],
            AfterPersist::CaughtUp(slot),
            out,
        );
    }

    /// Notes that the records durably cover all slots up to `slot`, which may let this node vote
    /// and lead again.
    pub(super) fn on_caught_up_durable(
        &mut self,
        world: &mut World<'_>,
        slot: u64,
        out: &mut Vec<Effect>,
    ) {
        self.progress.covered = self.progress.covered.max(slot);
        self.progress.lacks = self.progress.lacks.filter(|lacks| *lacks > slot);
        self.update_candidacy(world, out);
    }

    /// Allows this node to lead if it votes and its disk has room. Otherwise forbids that, and
    /// makes it step down.
    pub(super) fn update_candidacy(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let may_lead = !self.abstains() && !self.progress.is_full;
        self.ordered.set_may_lead(may_lead);
        if !may_lead {
            self.with_ordered(world, out, |ordered, now, _, out| {
                ordered.step_down(now, out)
            });
        }
    }

    /// Adds a decided slot to the tail if it holds outcomes, and deletes old slots that are no
    /// longer needed.
    pub(super) fn extend_tail(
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
        if let Some(last_removed) = self.tail.cut(slot, world.now.instant) {
            self.persist(
                vec![LogChange::Cut(last_removed)],
                AfterPersist::Nothing,
                out,
            );
        }
    }

    /// Handles this node's jump over the slots up to `slot`, which its peers have already deleted.
    /// Unless its records already reflect those slots, it now lacks their versions, and stops
    /// voting until it has caught up.
    pub(super) fn on_skipping(&mut self, world: &mut World<'_>, slot: u64, out: &mut Vec<Effect>) {
        self.forks.on_skipped(slot);
        self.delivery.on_decided(slot, Batch::default());
        self.progress.skips += 1;
        if slot > self.progress.covered {
            self.progress.lacks = self.progress.lacks.max(Some(slot));
            self.persist(vec![LogChange::Lack(slot)], AfterPersist::Nothing, out);
            self.update_candidacy(world, out);
        }
    }

    /// Notes that the disk has all slots up to `slot`.
    pub(super) fn mark_applied(&mut self, slot: u64) {
        self.forks.on_durable(slot);
        self.progress.applied = slot;
    }
}
