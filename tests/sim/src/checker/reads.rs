//! Checks that reads in strong buckets are linearizable, and that a node has the slots that it
//! claims to have.
//!
//! The slots give the order of the writes, so no search is needed. A slot is **visible** once any
//! disk has applied it or any read has shown it. A write is answered only after its slot is
//! visible.
//!
//! 1. A read of one or several keys shows the state after one slot, and not after an earlier slot
//!    than the last that was visible when the read began.
//! 2. A read covers the records that the founder of the log had.
//! 3. A disk that has applied a slot, and is not marked as incomplete, covers all versions up to
//!    that slot.
//!
//! Each log has its own order, because nothing is promised across a recovery.

use std::collections::BTreeMap;

use gossip_cdn_protocol::{BlobId, NodeId, Record, Version};

use super::Checker;
use super::ordered::Log;

/// The last visible slot of each log, by the writer of its versions.
pub(crate) type Visible = BTreeMap<NodeId, u64>;

impl Log {
    /// The version of a blob after that slot.
    fn version_at(&self, blob: BlobId, slot: u64) -> Option<&Version> {
        let versions = self.versions.get(&blob)?;
        versions[..versions.partition_point(|(of, _)| *of <= slot)]
            .last()
            .map(|(_, version)| version)
    }
}

impl Checker {
    /// What a read that begins now must show.
    pub(crate) fn visible(&self) -> &Visible {
        &self.visible
    }

    pub(crate) fn on_visible(&mut self, log_id: NodeId, slot: u64) {
        let visible = self.visible.entry(log_id).or_default();
        *visible = slot.max(*visible);
    }

    /// A node of that log shows these records to a read that began when `began` was visible.
    pub(crate) fn on_read(
        &mut self,
        host: usize,
        log_id: NodeId,
        began: &Visible,
        records: &[(BlobId, Record)],
    ) {
        if !self.has_derived_versions {
            match self.place_read(log_id, began.get(&log_id).copied().unwrap_or(0), records) {
                Ok(slot) => self.on_visible(log_id, slot),
                Err(what) => self.fail(format!("a read at n{host} {what}")),
            }
        }
    }

    /// The first slot after which a read could show these records.
    fn place_read(
        &self,
        log_id: NodeId,
        visible: u64,
        records: &[(BlobId, Record)],
    ) -> Result<u64, String> {
        let Some(log) = self.orders.logs.get(&log_id) else {
            return Ok(0);
        };
        let mut certain = Vec::new();
        for (blob, record) in records {
            let least = log.version_at(*blob, visible);
            let base = log.base.get(blob).into_iter().flat_map(Record::versions);
            if let Some(missed) = base
                .chain(least)
                .find(|version| !self.is_covered(*blob, record, version))
            {
                return Err(format!(
                    "is stale: it misses {} of {blob}, although slot {visible} was visible",
                    missed.id()
                ));
            }
            let own = record
                .versions()
                .iter()
                .find(|version| version.writer == log_id)
                .or(least);
            let later = log
                .versions
                .get(blob)
                .into_iter()
                .flatten()
                .filter(|(slot, _)| *slot > visible)
                .map(|(_, version)| version);
            let mut possible = later
                .filter(|version| self.gc.has_collected(version))
                .map(Some)
                .chain([own]);
            certain.extend(
                possible
                    .all(|own| self.is_certain(log_id, *blob, own))
                    .then_some((*blob, record)),
            );
        }
        let shows = |record: &Record, version: Option<&Version>| {
            record.winner() == version
                || !record.is_live()
                    && version.is_some_and(|version| self.gc.has_collected(version))
        };
        let changes = certain
            .iter()
            .filter_map(|(blob, _)| log.versions.get(blob))
            .flatten()
            .map(|(slot, _)| *slot);
        let slots = changes.filter(|slot| *slot > visible).chain([visible]);
        let first = slots
            .filter(|slot| {
                certain
                    .iter()
                    .all(|(blob, record)| shows(record, log.version_at(*blob, *slot)))
            })
            .min();
        first.ok_or_else(|| format!("shows a state that never was since slot {visible}"))
    }

    /// Whether a record covers that version, or no disk does any more.
    fn is_covered(&self, blob: BlobId, record: &Record, version: &Version) -> bool {
        record.covers(version)
            || self.is_collected_from(blob, record, version)
            || self.memory.is_lost(blob, version.id())
    }

    /// A complete disk has applied that slot.
    pub(crate) fn on_applied<'a>(
        &mut self,
        host: usize,
        log_id: NodeId,
        slot: u64,
        record: impl Fn(BlobId) -> &'a Record,
    ) {
        let Some(log) = self.orders.logs.get(&log_id) else {
            return;
        };
        let mut versions = log
            .versions
            .keys()
            .filter_map(|blob| Some((*blob, log.version_at(*blob, slot)?)));
        if let Some((blob, version)) =
            versions.find(|(blob, version)| !self.is_covered(*blob, record(*blob), version))
        {
            self.fail(format!(
                "n{host} has applied slot {slot}, and lacks {} of {blob}",
                version.id()
            ));
        }
    }
}
