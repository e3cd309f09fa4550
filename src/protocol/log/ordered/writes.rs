//! The parts of Paxos that only ordered writes need: proposing outcomes, and skipping slots that
//! others have deleted.

use std::collections::BTreeMap;

use super::{Accepted, AfterOrdered, Batch, Entry, LogChange, Ordered, OrderedEffect, Phase};
use crate::log::epoch::Epoch;
use crate::log::outcome::Outcomes;
use crate::model::time::Instant;

impl Ordered {
    /// Returns the voters of the next slot.
    pub fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    /// Returns the batches that this node has accepted, and does not know to be decided.
    pub fn accepted(&self) -> &BTreeMap<u64, Accepted> {
        &self.accepted
    }

    /// Sets whether the caller has outcomes to propose. If it has, this node tries to lead when no
    /// other node does. Returns whether the value has changed.
    pub fn set_has_writes(&mut self, has_writes: bool, now: Instant) -> bool {
        if has_writes {
            self.on_new_work(now);
        }
        let has_changed = self.has_writes != has_writes;
        self.has_writes = has_writes;
        has_changed
    }

    /// Returns whether this node may propose a new batch for the next slot: it is the idle leader
    /// of the current epoch, and no voter has reported a batch for that slot.
    pub fn is_open(&self) -> bool {
        let Some(leader) = &self.leader else {
            return false;
        };
        let is_reported = leader.reported.contains_key(&(self.decided + 1));
        leader.phase == Phase::Steady && leader.epoch == self.epoch.number && !is_reported
    }

    /// Proposes outcomes for the next slot, which must be open ([`Self::is_open`]).
    ///
    /// A sole voter is a majority, so it decides the slot at once and saves a write to the disk.
    /// Until that decision is durable, the caller must not reveal the new versions.
    pub fn propose_outcomes(
        &mut self,
        now: Instant,
        outcomes: Outcomes,
        out: &mut Vec<OrderedEffect>,
    ) {
        debug_assert!(self.is_open(), "outcomes must be judged for an open slot");
        let batch = Batch::of(vec![Entry::Outcomes(outcomes)]);
        if self.epoch.is_only(self.me) {
            self.record_decision(self.decided + 1, batch, out)
        } else {
            self.propose(now, batch, out)
        }
    }

    /// Skips the slots up to `last`, which are decided and held outcomes that peers have deleted.
    /// Abandons this node's ballot, if it has one.
    pub fn skip(&mut self, now: Instant, last: u64, out: &mut Vec<OrderedEffect>) {
        self.roll_back(now, out);
        self.decided = last;
        self.accepted.retain(|slot, _| *slot > last);
        self.persist(LogChange::Skip(last), AfterOrdered::Skipped(last), out);
        out.push(OrderedEffect::Skipping(last));
        self.decide_committed(now, out);
    }

    /// Stops leading, so that a voter that is able to judge writes takes over.
    pub fn step_down(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        self.roll_back(now, out);
    }
}
