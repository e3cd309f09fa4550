//! The synchronous trait through which the protocol core reads from disk. The real store and the
//! simulator both implement it.
//!
//! Writes are not part of the trait. They are outputs ([`crate::io::Output::Persist`]) that
//! complete asynchronously, so the core never waits for a write.

pub mod memory;

use std::collections::BTreeMap;

use crate::log::disk::LogStore;
use crate::log::outcome::Pin;
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::grant::ledger::Ledger;
use crate::model::ids::{BlobId, ContentHash};
use crate::model::item::sketch::SketchHasher;
use crate::model::item::{Item, KeyHash, RecordKey, first_key};
use crate::model::layout::code::Piece;
use crate::model::layout::retention::{LocalCopy, LocalShard, Names, Space};
use crate::model::layout::{Layout, SuspectCause};
use crate::model::object::version_id::ObjectVersionId;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::record::floors::{Floor, Floors};
use crate::model::stamp::Stamp;
use crate::model::summary::Summary;
use crate::model::time::TimeMemory;

/// A block that a record names and this node does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// Its hash.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// A record that names it.
    pub key: RecordKey,
}

impl Missing {
    /// Describes a missing `block` that the record with that `key` names.
    pub fn new(block: Block, key: RecordKey) -> Self {
        Self {
            hash: block.hash,
            size: block.size,
            key,
        }
    }

    /// Returns the hash and the size of the block.
    pub fn block(&self) -> Block {
        Block {
            hash: self.hash,
            size: self.size,
        }
    }
}

/// The durable state of a node, as of the last commit.
pub trait Store {
    /// Returns the committed record with that key.
    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreError>;

    /// Returns the keys of the committed records with that hash. There is at most one, unless
    /// hashes collide.
    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError>;

    /// Returns at most `limit` committed items in the order of their keys, starting at `from`.
    /// Reads no record.
    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreError>;

    /// Counts all committed items into a summary.
    fn count(&self, hasher: &SketchHasher) -> Result<Summary, StoreError> {
        let mut summary = Summary::new(hasher.clone());
        for (_, item) in self.items(first_key(KeyHash(0)), usize::MAX)? {
            summary.add(item);
        }
        Ok(summary)
    }

    /// Returns committed records in the order of their keys, starting at `from`. Stops at `limit`
    /// records, or once it has read about `budget` bytes, but returns at least one record if there
    /// is one.
    fn records(
        &self,
        from: RecordKey,
        limit: usize,
        budget: usize,
    ) -> Result<Vec<(RecordKey, Record)>, StoreError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        for (key, _) in self.items(from, limit)? {
            if bytes >= budget && !records.is_empty() {
                break;
            }
            if let Some(record) = self.record(key)? {
                bytes += crate::model::record::record_size(&record);
                records.push((key, record));
            }
        }
        Ok(records)
    }

    /// The floors that were persisted last.
    fn floors(&self) -> Result<Floors, StoreError>;

    /// Returns at most `limit` committed tombstones that `floor` would remove, the oldest first.
    fn collectable(&self, floor: Floor, limit: usize) -> Result<Vec<(Stamp, BlobId)>, StoreError>;

    /// Whether all records were checked for damage since the start.
    fn is_verified(&self) -> bool {
        true
    }

    /// Whether the block is here durably.
    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError>;

    /// Whether a trusted peer is pushing a piece of the block to this node, so that a fetch would
    /// be wasted.
    fn is_being_pushed(&self, _hash: ContentHash) -> bool {
        false
    }

    /// Returns at most `limit` blocks that committed records name and this node lacks, in the order
    /// of their hashes, starting after `after`.
    fn missing(&self, after: Option<ContentHash>, limit: usize)
    -> Result<Vec<Missing>, StoreError>;

    /// Returns the keys of at most `limit` committed records that name a block, starting at `from`.
    fn referrers(
        &self,
        hash: ContentHash,
        from: KeyHash,
        limit: usize,
    ) -> Result<Vec<RecordKey>, StoreError>;

    /// The copy of a block, if it is here durably.
    fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, StoreError>;

    /// The shards of a block that are here durably.
    fn shards(&self, hash: ContentHash) -> Result<Vec<LocalShard>, StoreError>;

    /// The pieces of a block that are stored here, but do not count until they verify again.
    fn suspects(&self, _block: ContentHash) -> Result<BTreeMap<Piece, SuspectCause>, StoreError> {
        Ok(BTreeMap::new())
    }

    /// Whether the store knows every file on its disks. If not, it may have a piece of any block.
    fn knows_all_files(&self) -> bool {
        true
    }

    /// Whether a block is the file of a shard. A client may have uploaded the same bytes.
    fn is_shard(&self, hash: ContentHash) -> Result<bool, StoreError>;

    /// The committed names of a block; `None` if no live version names it.
    fn names(&self, hash: ContentHash) -> Result<Option<Names>, StoreError>;

    /// Returns at most `limit` blocks that committed records name, whether they are stored here or
    /// not, in the order of their hashes, starting after `after`.
    fn referenced(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError>;

    /// At most `limit` missing blocks whose kept copy or shard was damaged.
    fn damaged(&self, limit: usize) -> Result<Vec<ContentHash>, StoreError>;

    /// Returns at most `limit` blocks whose garbage collection is deferred, in the order of their
    /// hashes, starting after `after`.
    fn deferred(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError>;

    /// Returns whether the store waits for a block: its copy was damaged, some of its bytes have
    /// arrived, or the bytes of a replaced version stay until it arrives.
    fn awaits(&self, hash: ContentHash) -> Result<bool, StoreError>;

    /// Returns the total size of the live versions whose GUIDs name `guest`.
    fn published(&self, guest: OwnerId) -> u64;

    /// The space for blocks.
    fn space(&self) -> Space;

    /// The layout that was persisted last.
    fn layout(&self) -> Result<Layout, StoreError>;

    /// Bytes of all blocks here.
    fn block_bytes(&self) -> Result<u64, StoreError>;

    /// Returns whether the disk's reserve would still be free after writing that many records. If
    /// not, the node accepts only deletions from other nodes.
    fn has_room(&self, records: usize) -> bool;

    /// Whether the log has room. It may use a part of the reserve, so that a full network can read
    /// and delete.
    fn has_room_for_log(&self) -> bool;

    /// Whether the disk cannot keep up with the writes. If so, records from others wait for a later
    /// exchange, so that a client's write does not wait behind them. The pages of a newcomer's
    /// snapshot do not wait.
    fn is_behind(&self) -> bool;

    /// The ledger of access keys.
    fn ledger(&self) -> Result<Ledger, StoreError>;

    /// The memory of the time that was persisted last. Read once at a start.
    fn time_memory(&self) -> Result<TimeMemory, StoreError>;

    /// All committed pins. Read once at a start.
    fn pins(&self) -> Result<Vec<Pin>, StoreError>;

    /// Returns the ids of at most `limit` committed archived versions of an object that were
    /// written before the stamp `before`, the newest first.
    ///
    /// The default implementation reads all records.
    fn archived(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: &str,
        before: Stamp,
        limit: usize,
    ) -> Result<Vec<ObjectVersionId>, StoreError> {
        let records = self.records(first_key(KeyHash(0)), usize::MAX, usize::MAX)?;
        let mut versions = Vec::new();
        for (record_key, record) in &records {
            if record_key.blob.owner() == Some(owner)
                && let Some(version) = record.winner()
                && version.content.is_archived()
                && version.content.place() == Some((bucket, key))
                && version.written() < before
            {
                versions.push(version);
            }
        }

        versions.sort_by_key(|version| version.written());
        let newest = versions.iter().rev().take(limit);
        Ok(newest
            .filter_map(|version| version.content.version_id())
            .collect())
    }

    /// Whether a committed key of that bucket, other than its settings, is live or has an archived
    /// version.
    fn has_objects(&self, owner: OwnerId, bucket: &str) -> Result<bool, StoreError>;

    /// The log.
    fn log(&self) -> &dyn LogStore;
}
