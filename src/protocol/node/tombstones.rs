//! Keeps this node's floors, and removes the tombstones below them (proposal 0070).
//!
//! 1. A floor rises in the persist that decides its slot, or when a catch-up adopts the floors of
//!    its source. Either way this node has passed that slot, so the log brings no version below the
//!    floor afterwards.
//! 2. A live version below the floor is taken only from a trusted node that is complete up to that
//!    floor ([`Belief`]).
//! 3. The complete nodes of a log have its founder's floors for all earlier logs. An incomplete
//!    founder has none.
//! 4. Nodes remove tombstones at their own pace. A reconciliation waits for that, because it would
//!    read all records to find so many differences, and hold up the writes meanwhile.

use std::time::Duration;

use crate::calls::PersistId;
use crate::io::{Outbox, Output, Persist};
use crate::log::disk::LogChange;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::Record;
use crate::model::record::floors::{Floor, Floors};
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now};
use crate::model::vector_clock::VectorClock;
use crate::model::version::Version;
use crate::node::{AfterPersist, Node};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::Belief;
use crate::wire::Completeness;

/// Most tombstones that one persist removes.
const MAX_REMOVED_AT_ONCE: usize = 512;
/// How often to look for tombstones that have arrived below the floor.
const INTERVAL: Duration = Duration::from_secs(1);
/// Up to so many differences are cheap to find, even beside those of writes that are on their way.
const FEW: u64 = 1024;
/// A slow peer may still be removing the same tombstones so long after this node.
const PEER_LAG: Duration = Duration::from_secs(30);
/// A node compares its records at least so often, because they may differ for another reason too.
const LONGEST_WAIT: Duration = Duration::from_mins(1);

/// When to remove the next tombstones.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The last persist that has removed some.
    persist: Option<PersistId>,
    /// When that persist began.
    last_at: Option<Instant>,
    next_at: Instant,
}

impl Removal {
    /// Rule 4, for a peer that has `gap` records more or fewer than this node.
    pub(super) fn explains(&self, gap: u64, last_compared: Instant, now: Instant) -> bool {
        gap > FEW
            && self.last_at.is_some_and(|at| now.since(at) < PEER_LAG)
            && now.since(last_compared) < LONGEST_WAIT
    }
}

impl<S: Store> Node<S> {
    /// What this node says of its records in an answer; `None` unless it is complete up to its
    /// floors.
    pub(super) fn completeness(&self) -> Option<Completeness> {
        let floors = self.records.floors();
        let slot = self.log.applied();
        let is_complete =
            (self.log.is_complete() || is_planted(Bug::IncompleteVouches)) && slot >= floors.slot;
        let log = self.log.founding().filter(|_| is_complete)?.id;
        Some(Completeness {
            log,
            slot,
            floors: floors.clone(),
            verified: self.records.store().is_verified(),
        })
    }

    /// Whether a node that says this has applied every tombstone that this one may have collected.
    pub(super) fn is_up_to_floor(&self, theirs: &Completeness) -> bool {
        let log = self.log.founding().filter(|_| !self.log.is_joining());
        log.is_some_and(|log| log.id == theirs.log)
            && theirs.floors.slot >= self.records.floors().slot
    }

    /// A clock of the writes that this node has seen, even if they have left no record.
    pub(super) fn seen_below_floors(&self) -> VectorClock {
        if self.log.is_complete() {
            self.records.floors().clock()
        } else {
            VectorClock::default()
        }
    }

    /// Rule 2, for an answer of that peer.
    pub(super) fn belief_in(&self, peer: NodeId, theirs: Option<&Completeness>) -> Belief {
        if self.membership.trusts(peer) && theirs.is_some_and(|theirs| self.is_up_to_floor(theirs))
        {
            Belief::All
        } else {
            Belief::None
        }
    }

    /// Adds to a persist the floors that follow from its changes of the log.
    pub(super) fn follow_floors(&mut self, persist: &mut Persist) {
        let mut floors = self.records.floors().clone();
        for change in &persist.log {
            if let LogChange::Decide(slot, batch, _) = change
                && let Some(floor) = batch.outcomes().and_then(|outcomes| outcomes.floor)
            {
                floors.raise(*slot, floor);
                self.removal.next_at = Instant(0);
            } else if let LogChange::Join(founding) = change {
                let was_complete = self.log.founding().is_some() && self.log.lacks().is_none();
                // A node that joins keeps its floors until its catch-up replaces them.
                let keeps_floors =
                    !founding.began_empty && (was_complete || founding.founder != self.id());
                floors = if keeps_floors {
                    Floors { slot: 0, ..floors }
                } else {
                    Floors::default()
                };
            }
        }
        self.records.set_floors(floors, persist);
    }

    /// Replaces the floors outside the log.
    pub(super) fn persist_floors(&mut self, floors: Floors, out: &mut Outbox) {
        let mut persist = Persist::default();
        self.records.set_floors(floors, &mut persist);
        if persist.floors.is_some() {
            self.removal.next_at = Instant(0);
            self.persist(persist, AfterPersist::default(), out);
        }
    }

    /// This node is about to count as complete, although another one may have a live version that
    /// it lacks.
    pub(super) fn mark_records_as_doubted(&mut self, now: Now, out: &mut Outbox) {
        if self.membership.others().next().is_some() && !is_planted(Bug::GiverUpVouches) {
            let floors = self.records.floors().clone();
            let doubted = Stamp::at(now.wall)
                .max(self.log.tail().greatest_stamp())
                .max(floors.clock().greatest())
                .max(floors.doubted);
            self.persist_floors(Floors { doubted, ..floors }, out);
        }
    }

    /// Removes the next tombstones below the floors, once the disk has the last removal.
    pub(super) fn remove_tombstones(
        &mut self,
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if now.instant < self.removal.next_at
            || self
                .removal
                .persist
                .is_some_and(|persist| self.pending_persists.contains_key(&persist))
        {
            return Ok(());
        }
        let floors = self.records.floors();
        let store = self.records.store();
        let mut changes = Vec::new();
        for (&log, &stamp) in floors.stamps.iter().filter(|_| store.has_room_for_log()) {
            for (_, blob) in store.collectable(
                Floor { log, stamp },
                MAX_REMOVED_AT_ONCE.min(self.records.room()) - changes.len(),
            )? {
                let key = self.records.key(blob);
                let record = self.records.record(key)?;
                changes.extend(
                    floors
                        .collect(&record)
                        .then_some((key, record, Record::default())),
                );
            }
        }
        if changes.is_empty() {
            self.removal.next_at = now.instant + INTERVAL;
            return Ok(());
        }
        self.counters.tombstones_collected += changes.len() as u64;
        let persist = self.change_records(changes, false, AfterPersist::default());
        (self.removal.persist, self.removal.last_at) = (Some(persist.id), Some(now.instant));
        out.push(Output::Persist(persist));
        Ok(())
    }

    /// Drops versions whose tombstones were collected before this node saw them, as many as there
    /// is room for.
    pub(super) fn drop_versions(
        &mut self,
        now: Now,
        deleted: Vec<(RecordKey, Vec<Version>)>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for (key, versions) in deleted.into_iter().take(self.records.room()) {
            let before = self.records.record(key)?;
            let rest = Record::from(Vec::from_iter(
                before
                    .versions()
                    .iter()
                    .filter(|held| !versions.contains(held))
                    .cloned(),
            ));
            changes.extend((rest != before).then_some((key, before, rest)));
        }
        if !changes.is_empty() {
            let persist = self.change_records(changes, false, AfterPersist::default());
            out.push(Output::Persist(Persist {
                dropped_at: Some(now.wall),
                ..persist
            }));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_postpones_only_large_reconciliations_and_not_for_ever() {
        let start = Instant(0);
        let now = Instant(0) + LONGEST_WAIT;
        let removal = Removal {
            last_at: Some(now),
            ..Removal::default()
        };
        assert!(removal.explains(FEW + 1, now, now));
        assert!(!removal.explains(FEW, now, now));
        assert!(!removal.explains(FEW + 1, start, now));
        assert!(!removal.explains(FEW + 1, now, now + PEER_LAG));
        assert!(!Removal::default().explains(FEW + 1, start, start));
    }
}
