//! An in-memory store, for tests that run a core without a disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use crate::log::disk::LogStore;
use crate::log::memory::MemoryLog;
use crate::log::outcome::Pin;
use crate::model::error::StoreError;
use crate::model::grant::ledger::Ledger;
use crate::model::ids::{BlobId, ContentHash};
use crate::model::item::{Item, KeyHash, RecordKey, StateHash, first_key};
use crate::model::layout::Layout;
use crate::model::layout::retention::{LocalCopy, LocalShard, Names, Space};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::record::floors::{Floor, Floors};
use crate::model::stamp::Stamp;
use crate::model::time::TimeMemory;
use crate::store::{Missing, Store};

/// A store that consists of a map of records, which its clones share. It holds either no block or
/// every block, always has room, and has no layout, access keys or log.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore {
    rows: Rc<RefCell<BTreeMap<RecordKey, (StateHash, Record)>>>,
    holds_all: bool,
    /// Sorted by hash.
    missing: Vec<Missing>,
}

impl MemoryStore {
    /// A store that has every block it is asked for.
    pub fn with_every_block() -> Self {
        Self {
            holds_all: true,
            ..Self::default()
        }
    }

    /// A store that reports these blocks as missing. They must be sorted by hash.
    pub fn with_missing(missing: Vec<Missing>) -> Self {
        Self {
            missing,
            ..Self::default()
        }
    }

    /// Inserts a record, or replaces the one with that key.
    pub fn put(&self, key: RecordKey, state: StateHash, record: Record) {
        self.rows.borrow_mut().insert(key, (state, record));
    }
}

impl Store for MemoryStore {
    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        Ok(self
            .rows
            .borrow()
            .get(&key)
            .map(|(_, record)| record.clone()))
    }

    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        Ok(self
            .rows
            .borrow()
            .range(first_key(hash)..)
            .map(|(key, _)| *key)
            .take_while(|key| key.hash == hash)
            .collect())
    }

    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let mut items = Vec::new();
        for (key, (state, _)) in self.rows.borrow().range(from..).take(limit) {
            let item = Item {
                key: key.hash,
                state: *state,
            };
            items.push((*key, item));
        }
        Ok(items)
    }

    fn floors(&self) -> Result<Floors, StoreError> {
        Ok(Floors::default())
    }

    fn collectable(
        &self,
        _floor: Floor,
        _limit: usize,
    ) -> Result<Vec<(Stamp, BlobId)>, StoreError> {
        Ok(vec![])
    }

    fn holds(&self, _: ContentHash) -> Result<bool, StoreError> {
        Ok(self.holds_all)
    }

    fn missing(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<Missing>, StoreError> {
        Ok(self
            .missing
            .iter()
            .filter(|missing| after.is_none_or(|after| missing.hash > after))
            .take(limit)
            .cloned()
            .collect())
    }

    fn block_bytes(&self) -> Result<u64, StoreError> {
        Ok(0)
    }

    fn referrers(
        &self,
        _hash: ContentHash,
        _from: KeyHash,
        _limit: usize,
    ) -> Result<Vec<RecordKey>, StoreError> {
        Ok(Vec::new())
    }

    fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, StoreError> {
        Ok(self.holds(hash)?.then_some(LocalCopy {
            size: 0,
            is_kept: true,
        }))
    }

    fn shards(&self, _hash: ContentHash) -> Result<Vec<LocalShard>, StoreError> {
        Ok(vec![])
    }

    fn is_shard(&self, _hash: ContentHash) -> Result<bool, StoreError> {
        Ok(false)
    }

    fn names(&self, _hash: ContentHash) -> Result<Option<Names>, StoreError> {
        Ok(None)
    }

    fn referenced(
        &self,
        _after: Option<ContentHash>,
        _limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        Ok(vec![])
    }

    fn damaged(&self, _limit: usize) -> Result<Vec<ContentHash>, StoreError> {
        Ok(vec![])
    }

    fn deferred(
        &self,
        _after: Option<ContentHash>,
        _limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        Ok(vec![])
    }

    fn awaits(&self, _hash: ContentHash) -> Result<bool, StoreError> {
        Ok(false)
    }

    fn published(&self, _guest: OwnerId) -> u64 {
        0
    }

    fn space(&self) -> Space {
        Space::default()
    }

    fn layout(&self) -> Result<Layout, StoreError> {
        Ok(Layout::default())
    }

    fn has_room(&self, _records: usize) -> bool {
        true
    }

    fn is_behind(&self) -> bool {
        false
    }

    fn time_memory(&self) -> Result<TimeMemory, StoreError> {
        Ok(TimeMemory::default())
    }

    fn ledger(&self) -> Result<Ledger, StoreError> {
        Ok(Ledger::default())
    }

    fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        Ok(vec![])
    }

    fn has_objects(&self, owner: OwnerId, bucket: &str) -> Result<bool, StoreError> {
        for (record_key, (_, record)) in self.rows.borrow().iter() {
            // The settings of a bucket have the empty key, and are not an object.
            if record_key.blob.owner() == Some(owner)
                && let Some(winner) = record.winner()
                && let Some((object_bucket, object_key)) = winner.content.place()
                && object_bucket == bucket
                && !object_key.is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_room_for_log(&self) -> bool {
        true
    }

    fn log(&self) -> &dyn LogStore {
        static NONE: LazyLock<MemoryLog> = LazyLock::new(MemoryLog::default);
        &*NONE
    }
}
