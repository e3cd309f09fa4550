//! Merging the records of other nodes.

use std::collections::{BTreeMap, BTreeSet};

use crate::io::{Event, Outbox, Output};
use crate::model::error::StoreFault;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Content;
use crate::node::{After, Node};
use crate::placement::transfer::MAX_WANTS;
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};
use crate::sync::merge::{Present, merged};
use crate::wire::{RecordEntry, Rumors};

/// How records came here, which decides whether they are pushed on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Rumor,
    Given,
    Asked,
    Snapshot,
    /// A client waits for them, as for a write at this node.
    Shown,
}

impl<S: Store> Node<S> {
    pub(super) fn on_rumors(&mut self, now: Now, from: NodeId, rumors: Rumors, out: &mut Outbox) -> Result<(), StoreFault> {
        self.on_member_rumors(now, from, rumors.members, rumors.suspicions, out);
        self.merge_records(now, from, rumors.records, Via::Rumor, out)?;
        for receipt in rumors.receipts {
            let key = self.records.key(receipt.id);
            self.owed.owe(key, receipt, from);
            self.with_placement(now, out, |placement, cx| placement.keep_for_receipt(cx, from, key, receipt.version))?;
            self.unsettled.insert(key);
        }
        Ok(())
    }

    /// Merges records of another node; returns the keys of those that changed something.
    pub(super) fn merge_records(
        &mut self,
        now: Now,
        from: NodeId,
        entries: Vec<RecordEntry>,
        via: Via,
        out: &mut Outbox,
    ) -> Result<Vec<RecordKey>, StoreFault> {
        self.counters.records_received += entries.len() as u64;
        let entries: Vec<(RecordKey, RecordEntry)> = entries.into_iter().map(|entry| (self.records.key(entry.id), entry)).collect();
        let present = match via {
            Via::Snapshot => Present::scan(&entries, &self.records)?,
            Via::Rumor | Via::Given | Via::Asked | Via::Shown => Present::default(),
        };
        let is_urgent = via == Via::Snapshot || via == Via::Shown && self.membership.trusts(from);
        let is_behind = !is_urgent && self.records.store().is_behind();
        let (room, has_room) = (self.records.room(), !is_behind && self.records.has_room_on_disk(entries.len()));
        let mut changes: Vec<(RecordKey, Record, Record)> = Vec::with_capacity(entries.len().min(room));
        let mut met = BTreeSet::new();
        for (key, RecordEntry { id, versions }) in entries {
            // A record that comes twice in one message is merged once: the second merge would start from the state
            // before the first.
            if changes.len() == room || !met.insert(key) {
                continue;
            }
            let is_tombstone = versions.winner().is_some_and(|winner| winner.content == Content::Tombstone);
            if is_planted(Bug::ForgottenTombstone) && via != Via::Rumor && is_tombstone {
                continue;
            }
            // If the disk is at its reserve, or behind, this node accepts only deletions of blobs that it has.
            if !(has_room || is_tombstone) {
                continue;
            }
            let before = if present.lacks(key) { Record::default() } else { self.records.record(key)? };
            if !has_room && before.winner().is_none() {
                continue;
            }
            let versions = self.genuine(now, from, id, &before, versions, out);
            if self.is_evidence(id) && self.is_outwritten(now, &before, &versions) {
                return Ok(vec![]);
            }
            let ground = if is_planted(Bug::StaleRumor) && via == Via::Rumor { &Record::default() } else { &before };
            let Some(record) = merged(ground, versions, self.credentials.is_some() && id.owner() != Some(OwnerId::FOUNDER)) else {
                continue;
            };
            self.on_merged(now, id, &before, &record, out);
            changes.push((key, before, record));
        }
        let keys: Vec<RecordKey> = changes.iter().map(|(key, ..)| *key).collect();
        if changes.is_empty() {
            return Ok(keys);
        }
        self.want_payloads(now, from, &changes, via)?;
        self.persist_records(changes, false, After::default(), out);
        let few = keys.len() <= crate::sync::spread::MAX_PUSHED_ON;
        if via == Via::Rumor || via == Via::Given && few {
            for key in &keys {
                self.push_fresh(*key, &[from]);
            }
        }
        Ok(keys)
    }

    /// Follows the stamps of a record that has changed, and reports a new conflict.
    pub(super) fn on_merged(&mut self, now: Now, id: BlobId, before: &Record, record: &Record, out: &mut Outbox) {
        for version in record.versions() {
            if !self.clock.observe(now.wall, version.stamp) {
                self.counters.stamps_far_ahead += 1;
            }
        }
        if record.versions().len() > before.versions().len().max(1) {
            self.counters.conflicts += 1;
            out.push(Output::Event(Event::Conflict(id)));
        }
    }

    pub(super) fn want_payloads(
        &mut self,
        now: Now,
        from: NodeId,
        changes: &[(RecordKey, Record, Record)],
        via: Via,
    ) -> Result<(), StoreFault> {
        let mut uncounted = BTreeMap::<_, u64>::new();
        for (key, _, record) in changes {
            for version in record.versions() {
                let Content::Payload(payload) = &version.content else { continue };
                // This sum may be too large. The node looks again when the disk has counted these records.
                let more = uncounted.entry(key.blob.owner()).or_default();
                *more = more.saturating_add(payload.size);
                if self.placement.is_beyond_share(&self.membership, self.records.store(), *key, *more) {
                    continue;
                }
                // A newcomer takes its share by reviews, which know the holders and keep the repair rate.
                if via == Via::Snapshot && self.placement.copies().is_some()
                    || !self.placement.is_keeper(self.id(), payload.hash, payload.size)
                {
                    continue;
                }
                // A snapshot names more payloads than can be wanted at a time; the refill takes the others from the
                // disk.
                if via == Via::Snapshot && self.transfers.count() >= MAX_WANTS || self.records.holds(payload.hash)? {
                    continue;
                }
                let missing = Missing { hash: payload.hash, size: payload.size, key: *key };
                // The sender is asked first. If it does not have the bytes yet, the origin is asked next.
                self.transfers.want(missing, &[version.origin, from], None, now.instant);
            }
        }
        Ok(())
    }
}
