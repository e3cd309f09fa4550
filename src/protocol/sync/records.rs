//! Gives the protocol core access to the blobs' metadata records. It combines the records on disk
//! with an in-memory write buffer (the overlay) of changes that are not durable yet.
//!
//! 1. A read by the core sees every change made on this node, durable or not.
//! 2. The summary (the hashes that anti-entropy compares) always describes the set including the
//!    overlay.
//! 3. A record that contains a version written by this node is not sent to peers until that version
//!    is durable.
//!
//! The overlay holds at most [`MAX_PENDING`] records. When it is full the node applies
//! backpressure: it refuses clients' writes as busy, and leaves peers' records for a later
//! exchange.

use std::collections::BTreeMap;

use crate::calls::PersistId;
use crate::io::Persist;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::item::{Item, ItemHasher, KeyHash, RecordKey, StateHash, first_key, next_key};
use crate::model::layout::code::Piece;
use crate::model::record::floors::Floors;
use crate::model::record::{Record, record_size};
use crate::model::summary::Summary;
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};
use crate::wire::Ack;

/// Most records whose persisting is under way at once: two full batches of the node's writer, one
/// being committed and one behind it. The keys of a batch are scattered over the indexes, so in a
/// larger batch more of them share a page that is written. With still more records, a client's
/// write would wait long.
pub const MAX_PENDING: usize = 32_768;

#[derive(Debug)]
struct Pending {
    /// Empty if the record is being removed.
    record: Record,
    state: StateHash,
    /// The last persist that carries this record.
    persist_id: PersistId,
    /// Whether a version of this node's own is among the unpersisted changes.
    has_own_write: bool,
}

impl Pending {
    fn is_removal(&self) -> bool {
        self.record.winner().is_none()
    }

    /// Returns the record, unless it is being removed or must not be sent to peers yet.
    fn shareable_record(&self) -> Option<Record> {
        if self.has_own_write || self.is_removal() {
            return None;
        }
        Some(self.record.clone())
    }
}

/// The record set of a node.
#[derive(Debug)]
pub struct Records<S> {
    store: S,
    hasher: ItemHasher,
    pending: BTreeMap<RecordKey, Pending>,
    /// Room in the overlay that is reserved for records under way.
    reserved: usize,
    summary: Summary,
    floors: Floors,
}

/// Records in the order of their keys.
#[derive(Debug)]
pub struct Page {
    /// The records.
    pub records: Vec<(RecordKey, Record)>,
    /// The last key looked at, if more records may follow it.
    pub next: Option<RecordKey>,
}

impl<S: Store> Records<S> {
    /// Opens the record set of a store. Counts its items once.
    pub fn open(store: S, hasher: ItemHasher) -> Result<Self, StoreError> {
        let summary = store.count(hasher.sketch())?;
        Ok(Self {
            floors: store.floors()?,
            store,
            hasher,
            pending: BTreeMap::new(),
            reserved: 0,
            summary,
        })
    }

    /// Returns the store, which has the committed records without the overlay.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the summary that exchanges compare.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the current floors, durable or not.
    pub fn floors(&self) -> &Floors {
        &self.floors
    }

    /// Replaces the floors (the stamps up to which garbage collection removes each log's
    /// tombstones), and adds the change to `persist`.
    pub(crate) fn set_floors(&mut self, floors: Floors, persist: &mut Persist) {
        if floors != self.floors {
            persist.floors = Some(floors.clone());
            self.floors = floors;
        }
    }

    /// Returns the key of the record of `blob`.
    pub fn key(&self, blob: BlobId) -> RecordKey {
        self.hasher.key(blob)
    }

    /// Returns how many records the overlay holds or has reserved room for.
    pub fn taken(&self) -> usize {
        self.pending.len() + self.reserved
    }

    /// Returns how many more records fit into the overlay.
    pub fn room(&self) -> usize {
        MAX_PENDING.saturating_sub(self.taken())
    }

    /// Reserves room in the overlay for this many records, in place of the previous reservation.
    pub fn reserve(&mut self, records: usize) {
        self.reserved = records;
    }

    /// Returns whether the disk has room for this many records from peers, besides those in the
    /// overlay.
    pub fn has_room_on_disk(&self, records: usize) -> bool {
        self.store.has_room(self.pending.len() + records)
    }

    /// Returns the record of a key, durable or not. It is empty if the blob was never written.
    pub fn record(&self, key: RecordKey) -> Result<Record, StoreError> {
        match self.pending.get(&key) {
            Some(pending) if !is_planted(Bug::LostUpdate) => Ok(pending.record.clone()),
            Some(_) | None => Ok(self.store.record(key)?.unwrap_or_default()),
        }
    }

    /// Returns the record of a key for sending to a peer. Returns `None` if there is no such
    /// record, or if it has a write by this node that is not durable yet.
    pub fn shareable(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        match self.pending.get(&key) {
            Some(pending) if is_planted(Bug::LeavesEarly) && !pending.is_removal() => {
                Ok(Some(pending.record.clone()))
            }
            Some(pending) => Ok(pending.shareable_record()),
            None => self.store.record(key),
        }
    }

    /// Returns the sorted keys of the records with a key hash, durable or not.
    pub fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        let mut keys = self.store.keys(hash)?;
        for (key, pending) in self.pending.range(first_key(hash)..) {
            if key.hash != hash {
                break;
            }
            if pending.is_removal() {
                keys.retain(|other| other != key);
            } else {
                keys.push(*key);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Returns the overlay's entries from `from` up to and including `end`, or without an upper
    /// bound if `end` is `None`.
    fn pending_between(
        &self,
        from: RecordKey,
        end: Option<RecordKey>,
    ) -> impl Iterator<Item = (&RecordKey, &Pending)> {
        self.pending
            .range(from..)
            .take_while(move |(key, _)| end.is_none_or(|end| **key <= end))
    }

    /// Returns the first `limit` items from `from` on, in the order of their keys, durable or not.
    /// A shorter list means that there are no more.
    pub fn items(
        &self,
        from: RecordKey,
        limit: usize,
    ) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let mut items = Vec::new();
        let mut cursor = Some(from);
        // Removals in the overlay shorten a page of the store, so several pages may be needed.
        while items.len() < limit
            && let Some(start) = cursor
        {
            let mut page: BTreeMap<RecordKey, Item> =
                self.store.items(start, limit)?.into_iter().collect();
            // After a full page the store may hold more items, so the overlay applies only up to
            // the last key of the page.
            let end = if page.len() < limit {
                None
            } else {
                page.last_key_value().map(|(key, _)| *key)
            };
            for (key, pending) in self.pending_between(start, end) {
                if pending.is_removal() {
                    page.remove(key);
                } else {
                    let item = Item {
                        key: key.hash,
                        state: pending.state,
                    };
                    page.insert(*key, item);
                }
            }
            items.extend(page);
            cursor = end.and_then(next_key);
        }
        items.truncate(limit);
        Ok(items)
    }

    /// Returns the records that may be sent to peers, from `from` to the end of `last_partition`.
    /// Stops at `limit` records or at about `budget` bytes.
    pub fn page(
        &self,
        from: RecordKey,
        last_partition: u8,
        limit: usize,
        budget: usize,
    ) -> Result<Page, StoreError> {
        let committed = self.store.records(from, limit, budget)?;
        // The store may hold more records, so the overlay applies only up to the last one read.
        let last_committed = committed.last().map(|(key, _)| *key);
        // `None` stands for a record that is skipped.
        let mut candidates: BTreeMap<RecordKey, Option<Record>> = committed
            .into_iter()
            .map(|(key, record)| (key, Some(record)))
            .collect();
        for (key, pending) in self.pending_between(from, last_committed) {
            candidates.insert(*key, pending.shareable_record());
        }

        let mut page = Page {
            records: Vec::with_capacity(candidates.len()),
            next: None,
        };
        let mut bytes = 0;
        for (key, record) in candidates {
            if key.hash.partition() > last_partition {
                page.next = None;
                return Ok(page);
            }
            bytes += record.as_ref().map_or(0, record_size);
            // The first record is included even if it exceeds the budget by itself.
            let is_over_budget = bytes > budget && !page.records.is_empty();
            if page.records.len() == limit || is_over_budget {
                return Ok(page);
            }
            page.next = Some(key);
            if let Some(record) = record {
                page.records.push((key, record));
            }
        }

        // If the store had no more records, the loop has seen the whole rest of the overlay.
        if last_committed.is_none() {
            page.next = None;
        }
        Ok(page)
    }

    /// Returns whether this node has a durable copy of the block.
    pub fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        self.store.holds(hash)
    }

    /// Returns the writer of a live version that refers to the missing block, or `None` if its
    /// record no longer has such a version.
    pub(crate) fn writer_of(&self, missing: &Missing) -> Result<Option<NodeId>, StoreError> {
        let record = self.record(missing.key)?;
        for version in record.versions() {
            if version
                .content
                .blocks()
                .any(|block| block.hash == missing.hash)
            {
                return Ok(Some(version.writer));
            }
        }
        Ok(None)
    }

    /// Returns whether a live version refers to the block, in the store or in the overlay.
    pub(crate) fn is_named(&self, hash: ContentHash) -> Result<bool, StoreError> {
        let first_committed = self.store.referrers(hash, KeyHash(0), 1)?;
        if !first_committed.is_empty() {
            return Ok(true);
        }
        let mut pending_blocks = self
            .pending
            .values()
            .flat_map(|pending| pending.record.blocks());
        Ok(pending_blocks.any(|block| block.hash == hash))
    }

    /// Returns the block that this node must have before it may send an ack, or `None` if the ack
    /// needs no block or its version is unknown here.
    pub(crate) fn promised_block(&self, ack: Ack) -> Result<Option<Missing>, StoreError> {
        let key = self.key(ack.id);
        let record = self.record(key)?;
        let Some(version) = record.version_or_successor(ack.version) else {
            return Ok(None);
        };
        Ok(ack.block_of(version).map(|block| Missing::new(block, key)))
    }

    /// Returns whether this node has a durable copy of the block that is not merely cached.
    pub(crate) fn keeps(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.store.copy(hash)?.is_some_and(|copy| copy.is_kept))
    }

    /// Returns the pieces of a block that this node keeps: the whole copy, if any, and its shards.
    pub(crate) fn pieces(&self, hash: ContentHash) -> Result<Vec<Piece>, StoreError> {
        let shards = self.store.shards(hash)?;
        let mut pieces = Vec::new();
        if self.keeps(hash)? {
            pieces.push(Piece::Whole);
        }
        pieces.extend(shards.into_iter().map(|local| Piece::Shard(local.shard)));
        Ok(pieces)
    }

    /// Replaces the record `before` with `after` in the overlay and in the summary, and returns the
    /// hash of `after`. The change stays in the overlay until `persist_id` is durable.
    ///
    /// `is_own_write` says that `after` has a new version that this node has written.
    pub fn put(
        &mut self,
        key: RecordKey,
        before: &Record,
        after: Record,
        persist_id: PersistId,
        is_own_write: bool,
    ) -> StateHash {
        if before.winner().is_some() {
            self.summary.remove(Item {
                key: key.hash,
                state: self.hasher.state(before),
            });
        }
        let state = self.hasher.state(&after);
        if after.winner().is_some() {
            self.summary.add(Item {
                key: key.hash,
                state,
            });
        }

        let pending = Pending {
            record: after,
            state,
            persist_id,
            has_own_write: is_own_write || self.own_change(key).is_some(),
        };
        self.pending.insert(key, pending);
        state
    }

    /// Removes the records of a persist from the overlay, because they are durable now. A record
    /// that a later persist has changed again stays.
    pub fn on_persisted(&mut self, persist_id: PersistId, keys: &[RecordKey]) {
        for key in keys {
            if let Some(pending) = self.pending.get(key)
                && pending.persist_id == persist_id
            {
                self.pending.remove(key);
            }
        }
    }

    /// Returns the latest persist that carries a record, if the record has a write by this node
    /// that is not durable yet.
    pub fn own_change(&self, key: RecordKey) -> Option<PersistId> {
        self.pending
            .get(&key)
            .filter(|pending| pending.has_own_write)
            .map(|pending| pending.persist_id)
    }

    /// Returns whether a record has a change that is not durable yet.
    pub fn is_pending(&self, key: RecordKey) -> bool {
        self.pending.contains_key(&key)
    }
}
