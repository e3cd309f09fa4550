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
use crate::model::record::Record;
use crate::model::record::floors::Floors;
use crate::model::summary::Summary;
use crate::model::version::Version;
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
    own: bool,
}

impl Pending {
    fn is_removal(&self) -> bool {
        self.record.winner().is_none()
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

    /// The committed state below the overlay.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// The summary that exchanges compare.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The floors, persisted or not.
    pub fn floors(&self) -> &Floors {
        &self.floors
    }

    /// Replaces the floors as part of that persist.
    pub(crate) fn set_floors(&mut self, floors: Floors, persist: &mut Persist) {
        if floors != self.floors {
            persist.floors = Some(floors.clone());
            self.floors = floors;
        }
    }

    /// The key of the record of `blob`.
    pub fn key(&self, blob: BlobId) -> RecordKey {
        self.hasher.key(blob)
    }

    /// How many records the overlay holds, with those that room is reserved for.
    pub fn taken(&self) -> usize {
        self.pending.len() + self.reserved
    }

    /// How many more changes fit for now.
    pub fn room(&self) -> usize {
        MAX_PENDING.saturating_sub(self.taken())
    }

    /// Reserves room for so many records. This replaces the previous reservation.
    pub fn reserve(&mut self, records: usize) {
        self.reserved = records;
    }

    /// Whether the disk has room for so many records from others, behind those that wait for it
    /// already.
    pub fn has_room_on_disk(&self, records: usize) -> bool {
        self.store.has_room(self.pending.len() + records)
    }

    /// The record of that key, persisted or not; empty if the blob was never written.
    pub fn record(&self, key: RecordKey) -> Result<Record, StoreError> {
        match self.pending.get(&key) {
            Some(pending) if !is_planted(Bug::LostUpdate) => Ok(pending.record.clone()),
            Some(_) | None => Ok(self.store.record(key)?.unwrap_or_default()),
        }
    }

    /// The record of that key if it may leave this node.
    pub fn shareable(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        match self.pending.get(&key) {
            Some(pending) if pending.own && !is_planted(Bug::LeavesEarly) => Ok(None),
            Some(pending) => Ok((!pending.is_removal()).then(|| pending.record.clone())),
            None => self.store.record(key),
        }
    }

    /// The keys of the records with that hash, persisted or not.
    pub fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        let mut keys = self.store.keys(hash)?;
        keys.extend(
            self.pending
                .range(first_key(hash)..)
                .map(|(key, _)| *key)
                .take_while(|key| key.hash == hash),
        );
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| !self.pending.get(key).is_some_and(Pending::is_removal));
        Ok(keys)
    }

    /// At most `limit` items from `from` on, in the order of their keys, persisted or not.
    pub fn items(
        &self,
        from: RecordKey,
        limit: usize,
    ) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let mut items = Vec::new();
        let mut next = Some(from);
        // A short list means that there are no more, so a page that has lost items to removals is
        // filled up.
        while let Some(from) = next.filter(|_| items.len() < limit) {
            let mut page: BTreeMap<RecordKey, Item> =
                self.store.items(from, limit)?.into_iter().collect();
            // After a full page the store may hold more items, so the overlay must not run ahead of
            // its last one.
            let end = if page.len() < limit {
                None
            } else {
                page.last_key_value().map(|(key, _)| *key)
            };
            for (key, pending) in self
                .pending
                .range(from..)
                .take_while(|(key, _)| end.is_none_or(|end| **key <= end))
            {
                _ = if pending.is_removal() {
                    page.remove(key)
                } else {
                    page.insert(
                        *key,
                        Item {
                            key: key.hash,
                            state: pending.state,
                        },
                    )
                };
            }
            items.extend(page);
            next = end.and_then(next_key);
        }
        items.truncate(limit);
        Ok(items)
    }

    /// The records from `from` on to the end of partition `last` that may leave this node. Stops at
    /// `limit` records or at about `budget` bytes.
    pub fn page(
        &self,
        from: RecordKey,
        last: u8,
        limit: usize,
        budget: usize,
    ) -> Result<Page, StoreError> {
        let committed = self.store.records(from, limit, budget)?;
        // The store may hold more records after the last one of this page.
        let end = committed.last().map(|(key, _)| *key);
        let mut all: BTreeMap<RecordKey, Option<Record>> = committed
            .into_iter()
            .map(|(key, record)| (key, Some(record)))
            .collect();
        for (key, pending) in self
            .pending
            .range(from..)
            .take_while(|(key, _)| end.is_none_or(|end| **key <= end))
        {
            all.insert(
                *key,
                (!pending.own && !pending.is_removal()).then(|| pending.record.clone()),
            );
        }
        let mut records = Vec::with_capacity(all.len());
        let mut bytes = 0;
        let mut seen = None;
        for (key, record) in all {
            if key.hash.partition() > last {
                return Ok(Page {
                    records,
                    next: None,
                });
            }
            let size = record.as_ref().map_or(0, crate::model::record::record_size);
            if records.len() == limit || bytes + size > budget && !records.is_empty() {
                return Ok(Page {
                    records,
                    next: seen,
                });
            }
            bytes += size;
            seen = Some(key);
            records.extend(record.map(|record| (key, record)));
        }
        Ok(Page {
            records,
            next: seen.filter(|_| end.is_some()),
        })
    }

    /// Whether the block is here durably.
    pub fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        self.store.holds(hash)
    }

    /// The writer of a live version that names the block; `None` if none names it any more.
    pub(crate) fn writer_of(&self, missing: &Missing) -> Result<Option<NodeId>, StoreError> {
        let record = self.record(missing.key)?;
        let naming = |version: &&Version| {
            version
                .content
                .blocks()
                .any(|block| block.hash == missing.hash)
        };
        Ok(record
            .versions()
            .iter()
            .find(naming)
            .map(|version| version.writer))
    }

    /// Whether a live version names the block, in the store or in the overlay.
    pub(crate) fn is_named(&self, hash: ContentHash) -> Result<bool, StoreError> {
        let mut pending = self
            .pending
            .values()
            .flat_map(|pending| pending.record.blocks());
        Ok(!self.store.claimants(hash, KeyHash(0), 1)?.is_empty()
            || pending.any(|block| block.hash == hash))
    }

    /// The block that an ack stands for, if it stands for one.
    pub(crate) fn promised_block(&self, ack: Ack) -> Result<Option<Missing>, StoreError> {
        let key = self.key(ack.id);
        let block = self
            .record(key)?
            .version_or_successor(ack.version)
            .and_then(|version| ack.block_of(version));
        Ok(block.map(|block| Missing::new(block, key)))
    }

    /// Whether the block is here durably, and is not cache.
    pub(crate) fn keeps(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.store.copy(hash)?.is_some_and(|copy| copy.is_kept))
    }

    /// What this node keeps of a block.
    pub(crate) fn pieces(&self, hash: ContentHash) -> Result<Vec<Piece>, StoreError> {
        let shards = self
            .store
            .shards(hash)?
            .into_iter()
            .map(|local| Piece::Shard(local.shard));
        Ok(self
            .keeps(hash)?
            .then_some(Piece::Whole)
            .into_iter()
            .chain(shards)
            .collect())
    }

    /// Replaces the record `before` of `key` as part of the persist `persist_id`. `own`: the record
    /// holds a new version of this node's own. Returns the hash of `after`.
    pub fn put(
        &mut self,
        key: RecordKey,
        before: &Record,
        after: Record,
        persist_id: PersistId,
        own: bool,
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
        let own = own || self.pending.get(&key).is_some_and(|pending| pending.own);
        self.pending.insert(
            key,
            Pending {
                record: after,
                state,
                persist_id,
                own,
            },
        );
        state
    }

    /// The persist `persist_id` is on disk: its keys are read from the store again, unless a later
    /// persist carries them too.
    pub fn on_persisted(&mut self, persist_id: PersistId, keys: &[RecordKey]) {
        for key in keys {
            if self
                .pending
                .get(key)
                .is_some_and(|pending| pending.persist_id == persist_id)
            {
                self.pending.remove(key);
            }
        }
    }

    /// The last persist that carries this node's own change of that record, if it waits for the
    /// disk.
    pub fn own_change(&self, key: RecordKey) -> Option<PersistId> {
        self.pending
            .get(&key)
            .filter(|pending| pending.own)
            .map(|pending| pending.persist_id)
    }

    /// Whether a change of that record waits for the disk.
    pub fn is_pending(&self, key: RecordKey) -> bool {
        self.pending.contains_key(&key)
    }
}
