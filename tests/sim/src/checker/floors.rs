//! Checks the garbage collection of tombstones. A tombstone counts as **collected** once its log
//! has chosen a floor above it.
//!
//! 1. A log decides no version at or below its floor.
//! 2. A node may lose a version without having one that covers it only if a collected tombstone
//!    covers it.
//! 3. **Deleted stays deleted**: no complete node shows a version that a collected tombstone
//!    covers, and in the end no node has one. That is not promised if a recovery has lost the
//!    floor, or a node has given up its catch-up.
//! 4. In the end, no node has a tombstone that its floors remove.

use std::collections::BTreeMap;

use gossip_cdn_protocol::log::outcome::Outcomes;
use gossip_cdn_protocol::model::record::floors::{Floor, Floors};
use gossip_cdn_protocol::{BlobId, NodeId, Record, Stamp, Version, VersionId};

use super::Checker;

#[derive(Debug, Default)]
pub(super) struct GarbageCollection {
    /// The greatest floor that each log has chosen.
    chosen: BTreeMap<NodeId, Stamp>,
    /// The greatest floor of each log, including the floors that an only voter has decided, and
    /// that a crash may still undo.
    decided: BTreeMap<NodeId, Stamp>,
    /// The greatest stamp that a node doubts because it has given up its catch-up.
    doubted: Stamp,
}

impl GarbageCollection {
    pub(super) fn on_decided(&mut self, outcomes: &Outcomes) {
        if let Some(Floor { log, stamp }) = outcomes.floor {
            let floor = self.decided.entry(log).or_default();
            *floor = stamp.max(*floor);
        }
    }

    pub(super) fn has_collected(&self, version: &Version) -> bool {
        let is_below = self
            .decided
            .get(&version.writer)
            .is_some_and(|floor| version.stamp <= *floor);
        is_below && version.content.is_tombstone() && version.clock.iter().len() == 1
    }
}

impl Checker {
    /// Checks rule 1 for a slot that is chosen.
    pub(super) fn check_floor(&mut self, log: NodeId, slot: u64, outcomes: &Outcomes) {
        let floor = self.gc.chosen.get(&log).copied();
        let is_above = outcomes
            .versions()
            .all(|(_, version)| Some(version.stamp) > floor);
        self.require(is_above, || {
            format!("slot {slot} has a version below the floor")
        });
        self.gc.chosen.extend(
            outcomes
                .floor
                .map(|new| (log, new.stamp.max(floor.unwrap_or_default()))),
        );
        self.gc.on_decided(outcomes);
    }

    /// A node asks its disk to keep these floors.
    pub(crate) fn on_floors(&mut self, host: usize, floors: &Floors) {
        self.gc.doubted = self.gc.doubted.max(floors.doubted);
        let are_real = floors
            .stamps
            .iter()
            .all(|(log, stamp)| self.gc.decided.get(log) >= Some(stamp));
        self.require(are_real, || {
            format!("n{host} has a floor that no log has decided")
        });
    }

    /// The collected tombstones that are that version, or cover it.
    fn graves(&self, blob: BlobId, id: VersionId) -> impl Iterator<Item = &Version> {
        let versions = self
            .made
            .get(&blob)
            .filter(|_| self.gc.decided.contains_key(&id.writer))
            .into_iter()
            .flatten();
        let covering = versions.filter(move |(own, _)| {
            **own == id || own.writer == id.writer && self.covers(blob, **own, id)
        });
        covering
            .map(|(_, made)| &made.version)
            .filter(|version| self.gc.has_collected(version))
    }

    /// Whether a node may lack that version because of a floor. A recovery may have merged a
    /// version that its log has never decided, and that log's floor passes it too.
    pub(super) fn is_collected(&self, blob: BlobId, id: VersionId) -> bool {
        let is_passed = self
            .gc
            .decided
            .get(&id.writer)
            .is_some_and(|floor| id.stamp <= *floor);
        is_passed && (self.graves(blob, id).next().is_some() || self.is_only_salvaged(blob, id))
    }

    /// Whether a record is what remains after that version was deleted and its tombstone collected.
    pub(super) fn is_collected_from(
        &self,
        blob: BlobId,
        record: &Record,
        version: &Version,
    ) -> bool {
        let mut older = record
            .versions()
            .iter()
            .filter(|held| !held.content.is_tombstone() && version.dominates(held));
        self.is_collected(blob, version.id()) && older.all(|held| held.stamp <= self.gc.doubted)
    }

    /// Whether rule 3 allows a node with these floors to have a version that was deleted.
    pub(super) fn may_return(&self, blob: BlobId, version: &Version, floors: &Floors) -> bool {
        let is_excused = version.stamp <= self.gc.doubted
            || version.content.is_tombstone()
            || self.is_doubted(version.writer);
        let graves = Vec::from_iter(self.graves(blob, version.id()));
        !graves.is_empty()
            && (is_excused || !graves.iter().any(|tombstone| floors.are_above(tombstone)))
    }

    /// Whether a node may show an older version although this one is the log's last.
    pub(super) fn may_be_undone(&self, last: &Version) -> bool {
        self.gc.doubted > Stamp::default() && self.gc.has_collected(last)
    }
}
