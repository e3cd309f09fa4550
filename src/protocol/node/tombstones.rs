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
use crate::log::disk::{Founding, LogChange};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::Record;
use crate::model::record::floors::{Floor, Floors};
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now};
use crate::model::version::Version;
use crate::model::version::vector_clock::VectorClock;
use crate::node::{AfterPersist, Node, RecordUpdate};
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
    /// Returns whether a recent removal of tombstones explains why a peer has `gap` records more or
    /// fewer than this node. The reconciliation is then postponed, but for at most [`LONGEST_WAIT`]
    /// after `last_compared`.
    pub(super) fn explains(&self, gap: u64, last_compared: Instant, now: Instant) -> bool {
        gap > FEW
            && self.last_at.is_some_and(|at| now.since(at) < PEER_LAG)
            && now.since(last_compared) < LONGEST_WAIT
    }
}

impl<S: Store> Node<S> {
    /// Returns this node's assurance to peers that its records reflect every slot of the log that
    /// it has applied. Returns `None` if it lacks versions of such slots, or has not yet applied
    /// the slot that set its floors (the timestamps up to which tombstones are removed).
    pub(super) fn completeness(&self) -> Option<Completeness> {
        let log = self.log.founding()?.id;
        let floors = self.records.floors();
        let slot = self.log.applied();
        let is_complete = self.log.is_complete() || is_planted(Bug::IncompleteVouches);
        if !is_complete || slot < floors.slot {
            return None;
        }
        Some(Completeness {
            log,
            slot,
            floors: floors.clone(),
            verified: self.records.store().is_verified(),
        })
    }

    /// Returns whether a peer with that completeness has applied every tombstone that this node may
    /// have removed.
    pub(super) fn is_up_to_floor(&self, theirs: &Completeness) -> bool {
        !self.log.is_joining()
            && self.belongs_to_log(theirs.log)
            && theirs.floors.slot >= self.records.floors().slot
    }

    /// Returns a vector clock that covers the ordered writes whose tombstones may have been
    /// removed: those up to the floors. Returns an empty clock if this node lacks versions of the
    /// log, and so may not have seen all those writes.
    pub(super) fn seen_below_floors(&self) -> VectorClock {
        if self.log.is_complete() {
            self.records.floors().clock()
        } else {
            VectorClock::default()
        }
    }

    /// Decides whether to accept a peer's versions that are older than this node's floor, the
    /// timestamp up to which it removes tombstones.
    ///
    /// Such a version may have been deleted without leaving a trace here. So it is accepted only
    /// from a trusted peer whose report `theirs` shows that it has applied all those tombstones.
    pub(super) fn belief_in(&self, peer: NodeId, theirs: Option<&Completeness>) -> Belief {
        let is_up_to_floor = theirs.is_some_and(|theirs| self.is_up_to_floor(theirs));
        if is_up_to_floor && self.membership.trusts(peer) {
            Belief::All
        } else {
            Belief::None
        }
    }

    /// Adds to a persist the floors that follow from its changes of the log.
    ///
    /// A floor is the timestamp up to which a log's tombstones are removed.
    pub(super) fn follow_floors(&mut self, persist: &mut Persist) {
        let mut floors = self.records.floors().clone();
        for change in &persist.log {
            if let LogChange::Decide(slot, batch, _) = change
                && let Some(floor) = batch.outcomes().and_then(|outcomes| outcomes.floor)
            {
                floors.raise(*slot, floor);
                // Begin to remove the tombstones below the new floor at once.
                self.removal.next_at = Instant(0);
            } else if let LogChange::Join(founding) = change {
                floors = self.floors_after_joining(founding, floors);
            }
        }
        self.records.set_floors(floors, persist);
    }

    /// Returns the floors (the timestamps up to which tombstones are removed) that this node has
    /// after joining the log `joined`. It either resets them, or keeps them until its catch-up
    /// replaces them.
    fn floors_after_joining(&self, joined: &Founding, floors: Floors) -> Floors {
        let was_complete = self.log.founding().is_some() && self.log.lacks().is_none();
        // A founder that lacks versions cannot vouch that they were deleted.
        let is_incomplete_founder = joined.founder == self.id() && !was_complete;
        if joined.began_empty || is_incomplete_founder {
            Floors::default()
        } else {
            // No slot of the new log has raised a floor yet.
            Floors { slot: 0, ..floors }
        }
    }

    /// Replaces the floors (the timestamps up to which tombstones are removed), and persists them
    /// if they have changed. This is for changes that do not come from the log.
    pub(super) fn persist_floors(&mut self, floors: Floors, out: &mut Outbox) {
        let mut persist = Persist::default();
        self.records.set_floors(floors, &mut persist);
        if persist.floors.is_some() {
            // Make the next removal of tombstones due at once.
            self.removal.next_at = Instant(0);
            self.persist(persist, AfterPersist::default(), out);
        }
    }

    /// Records that this node may lack versions written before now, because it gives up its
    /// catch-up. Other nodes then do not conclude that a version was deleted just because this node
    /// lacks it.
    ///
    /// The mark is stored with the floors, the timestamps up to which tombstones are removed.
    pub(super) fn mark_records_as_doubted(&mut self, now: Now, out: &mut Outbox) {
        let is_alone = self.membership.others().next().is_none();
        if is_alone || is_planted(Bug::GiverUpVouches) {
            return;
        }
        let floors = self.records.floors().clone();
        // Stamps may be ahead of the clock, so the mark is also above every stamp that is known
        // here.
        let doubted = Stamp::at(now.wall)
            .max(self.log.tail().greatest_stamp())
            .max(floors.clock().greatest())
            .max(floors.doubted);
        self.persist_floors(Floors { doubted, ..floors }, out);
    }

    /// Removes the next batch of tombstones below the floors, once the previous batch is durable.
    ///
    /// A floor is the timestamp up to which a log's tombstones are removed.
    pub(super) fn remove_tombstones(
        &mut self,
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let is_previous_pending = self
            .removal
            .persist
            .is_some_and(|persist| self.pending_persists.contains_key(&persist));
        if now.instant < self.removal.next_at || is_previous_pending {
            return Ok(());
        }

        let removals = self.next_tombstone_removals()?;
        if removals.is_empty() {
            self.removal.next_at = now.instant + INTERVAL;
            return Ok(());
        }
        self.counters.tombstones_collected += removals.len() as u64;
        let persist = self.change_records(removals, AfterPersist::default());
        self.removal.persist = Some(persist.id);
        self.removal.last_at = Some(now.instant);
        out.push(Output::Persist(persist));
        Ok(())
    }

    /// Returns the updates that remove the next tombstones below the floors, as many as there is
    /// room for.
    ///
    /// A floor is the timestamp up to which a log's tombstones are removed.
    fn next_tombstone_removals(&self) -> Result<Vec<RecordUpdate>, StoreError> {
        let floors = self.records.floors();
        let store = self.records.store();
        let limit = MAX_REMOVED_AT_ONCE.min(self.records.room());

        let mut removals = Vec::new();
        for (&log, &stamp) in &floors.stamps {
            if !store.has_room_for_log() {
                break;
            }
            for (_, blob) in store.collectable(Floor { log, stamp }, limit - removals.len())? {
                // The store does not know of a newer version that is still on its way to the disk.
                let key = self.records.key(blob);
                let old = self.records.record(key)?;
                if floors.collect(&old) {
                    removals.push(RecordUpdate {
                        key,
                        old,
                        new: Record::default(),
                    });
                }
            }
        }
        Ok(removals)
    }

    /// Drops versions that were deleted, and whose tombstones other nodes have removed before this
    /// node saw them. Changes only as many records as there is room for.
    pub(super) fn drop_versions(
        &mut self,
        now: Now,
        deleted: Vec<(RecordKey, Vec<Version>)>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let mut updates = Vec::new();
        for (key, deleted_versions) in deleted.into_iter().take(self.records.room()) {
            let old = self.records.record(key)?;
            let mut remaining = old.versions().to_vec();
            remaining.retain(|version| !deleted_versions.contains(version));
            let new = Record::from(remaining);
            if new != old {
                updates.push(RecordUpdate { key, old, new });
            }
        }

        if !updates.is_empty() {
            let mut persist = self.change_records(updates, AfterPersist::default());
            persist.dropped_at = Some(now.wall);
            out.push(Output::Persist(persist));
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
