//! A store in memory, to run a core without a disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::model::error::StoreFault;
use crate::model::ids::ContentHash;
use crate::model::item::{Item, KeyHash, RecordKey, StateHash, first_key};
use crate::model::record::Record;
use crate::store::{Missing, Store};

/// A map of records, empty at first, with either no payload or every payload. A clone is the same store.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore {
    rows: Rc<RefCell<BTreeMap<RecordKey, (StateHash, Record)>>>,
    holds_all: bool,
}

impl MemoryStore {
    /// A store that has every payload it is asked for.
    pub fn with_every_payload() -> Self {
        Self { holds_all: true, ..Self::default() }
    }

    /// Inserts a record, or replaces the one with that key.
    pub fn put(&self, key: RecordKey, state: StateHash, record: Record) {
        self.rows.borrow_mut().insert(key, (state, record));
    }
}

impl Store for MemoryStore {
    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreFault> {
        Ok(self.rows.borrow().get(&key).map(|(_, record)| record.clone()))
    }

    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreFault> {
        Ok(self.rows.borrow().range(first_key(hash)..).map(|(key, _)| *key).take_while(|key| key.hash == hash).collect())
    }

    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreFault> {
        let item = |(key, (state, _)): (&RecordKey, &(StateHash, Record))| (*key, Item { key: key.hash, state: *state });
        Ok(self.rows.borrow().range(from..).take(limit).map(item).collect())
    }

    fn holds(&self, _: ContentHash) -> Result<bool, StoreFault> {
        Ok(self.holds_all)
    }

    fn missing(&self, _: Option<ContentHash>, _: usize) -> Result<Vec<Missing>, StoreFault> {
        Ok(vec![])
    }

    fn payload_bytes(&self) -> Result<u64, StoreFault> {
        Ok(0)
    }
}
