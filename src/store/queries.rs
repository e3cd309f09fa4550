//! Implements [`gossip_cdn_protocol::Store`], the trait through which the protocol core reads from
//! the database.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::log::outcome::Pin;
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::model::item::sketch::SketchHasher;
use gossip_cdn_protocol::model::item::{Item, KeyHash, RecordKey, first_key};
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::{LocalCopy, LocalShard, Names, Space};
use gossip_cdn_protocol::model::layout::{Layout, SuspectCause};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::record::floors::{Floor, Floors};
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::model::time::TimeMemory;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, Record, Stamp, StoreError};
use redb::Error;
use uuid::Uuid;

use crate::tables::{self, StoreTable, encoding, rows};
use crate::view::View;
use crate::{KeyQuery, Store, journal, reading};

impl gossip_cdn_protocol::Store for Store {
    fn is_being_pushed(&self, hash: ContentHash) -> bool {
        self.shared.expected_pushes.contains(hash)
    }

    /// Returns all pins: the durable promises to keep a block until its ordered write is decided.
    fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let mut pins = Vec::new();
            for row in view.range(tables::PINS, ..)? {
                let (key, value) = row?;
                let (log, period) = value.value();
                pins.push(tables::pin_of(key.value(), log, period));
            }
            Ok(pins)
        })
    }

    fn has_objects(&self, owner: OwnerId, bucket: &str) -> Result<bool, StoreError> {
        let first_key = KeyQuery {
            limit: 1,
            ..KeyQuery::default()
        };
        let current = self.objects(owner, bucket, first_key)?.objects;
        if !current.is_empty() {
            return Ok(true);
        }
        let archived = self.archived_objects(owner, bucket, None, 1)?;
        Ok(!archived.is_empty())
    }

    fn archived(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: &str,
        before: Stamp,
        limit: usize,
    ) -> Result<Vec<ObjectVersionId>, StoreError> {
        Ok(self
            .archived_before(owner, bucket, key, before, limit)?
            .iter()
            .map(|version| version.id)
            .collect())
    }

    fn time_memory(&self) -> Result<TimeMemory, StoreError> {
        reading(|| self.shared.view()?.meta(tables::TIME)).map(Option::unwrap_or_default)
    }

    fn ledger(&self) -> Result<Ledger, StoreError> {
        let options = &self.shared.options;
        reading(|| self.shared.view()?.secret_json(options, tables::LEDGER))
    }

    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        reading(|| self.shared.view()?.record(key))
    }

    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        let (first, last) = tables::record_bounds(hash, hash);
        let keys = reading(|| {
            self.shared
                .view()?
                .keys_between(tables::RECORDS, &first, &last)
        })?;
        Ok(keys.iter().map(tables::key_of).collect())
    }

    /// Returns the key hash and the state hash, which peers compare, of at most `limit` records
    /// from `from` on.
    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let from = tables::key_bytes(from);
        reading(|| {
            let view = self.shared.view()?;
            let mut items = Vec::new();
            for row in view.range(tables::RECORDS, &from..)?.take(limit) {
                let (key, value) = row?;
                let item = rows::item(key.value(), value.value())?;
                items.push((tables::key_of(key.value()), item));
            }
            Ok(items)
        })
    }

    /// Returns the summary of all records. Reads the records only if no summary is at hand.
    fn count(&self, hasher: &SketchHasher) -> Result<Summary, StoreError> {
        let summary_from_opening = self.shared.counted.lock().take();
        if let Some(summary) = summary_from_opening {
            return Ok(summary);
        }
        reading(|| {
            if let Some(summary) = tables::summary::kept(&self.shared.view()?, hasher)? {
                return Ok(summary);
            }

            let checked = rows::check(|| self.shared.view(), &self.shared.hasher)?;
            if !checked.damaged.is_empty() {
                // This error makes the runtime reopen the store, which removes the damaged rows and
                // notes their loss.
                return Err(Error::Corrupted("a stored record is corrupt".to_owned()));
            }
            Ok(checked.summary)
        })
    }

    /// Returns at most `limit` records from `from` on. Stops once their rows add up to `budget`
    /// bytes.
    fn records(
        &self,
        from: RecordKey,
        limit: usize,
        budget: usize,
    ) -> Result<Vec<(RecordKey, Record)>, StoreError> {
        let from = tables::key_bytes(from);
        reading(|| {
            let view = self.shared.view()?;
            let mut records = Vec::new();
            let mut bytes = 0;
            for row in view.range(tables::RECORDS, &from..)?.take(limit) {
                let (key, row) = row?;
                records.push((
                    tables::key_of(key.value()),
                    encoding::record_of(row.value())?,
                ));
                bytes += row.value().len();
                if bytes >= budget {
                    break;
                }
            }
            Ok(records)
        })
    }

    fn floors(&self) -> Result<Floors, StoreError> {
        reading(|| self.shared.view()?.meta(tables::FLOORS)).map(Option::unwrap_or_default)
    }

    /// Returns at most `limit` tombstones that garbage collection may remove, the oldest first. A
    /// `floor` names a log, and the timestamp up to which that log's tombstones may go.
    fn collectable(&self, floor: Floor, limit: usize) -> Result<Vec<(Stamp, BlobId)>, StoreError> {
        let lowest_floor = Floor {
            stamp: Stamp(0),
            ..floor
        };
        let first = tables::collectable_bytes(lowest_floor, BlobId(Uuid::nil()));
        let last = tables::collectable_bytes(floor, BlobId(Uuid::max()));
        reading(|| {
            let view = self.shared.view()?;
            let mut tombstones = Vec::new();
            for row in view.range(tables::COLLECTABLE, &first..=&last)?.take(limit) {
                let (key, _) = row?;
                tombstones.push(tables::collectable_of(key.value()));
            }
            Ok(tombstones)
        })
    }

    fn is_verified(&self) -> bool {
        self.shared.is_verified.load(Ordering::Relaxed)
    }

    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        self.shared.holds(hash)
    }

    /// Returns at most `limit` blocks that live versions refer to and this node lacks, after
    /// `after` in the order of their hashes.
    fn missing(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<Missing>, StoreError> {
        let start = after
            .as_ref()
            .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
        reading(|| {
            let view = self.shared.view()?;
            let mut missing = Vec::new();
            for row in view
                .range(tables::MISSING, (start, Bound::Unbounded))?
                .take(limit)
            {
                let (hash, row) = row?;
                let (size, key) = row.value();
                missing.push(Missing {
                    hash: ContentHash(*hash.value()),
                    size,
                    key: tables::key_of(key),
                });
            }
            Ok(missing)
        })
    }

    /// Returns the keys of at most `limit` records in which a live version refers to the block,
    /// from `from` on.
    fn referrers(
        &self,
        hash: ContentHash,
        from: KeyHash,
        limit: usize,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let from = tables::key_bytes(first_key(from));
        reading(|| {
            self.shared
                .view()?
                .naming(hash, from)?
                .take(limit)
                .map(|key| Ok(tables::key_of(&key?)))
                .collect()
        })
    }

    /// Returns this node's copy of a block, or `None` if it has none or the copy was reported as
    /// damaged. A copy that only the trash needs is returned with `is_kept` set to false.
    fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, StoreError> {
        if self.shared.damages.is_noted(hash) {
            return Ok(None);
        }
        reading(|| {
            let view = self.shared.view()?;
            let Some(mut copy) = view.copy(hash)? else {
                return Ok(None);
            };
            if view.has(tables::TRASHED, &hash.0)? {
                copy.is_kept = false;
            }
            Ok(Some(copy))
        })
    }

    /// Returns this node's shards of a block, except those whose damage has been reported.
    fn shards(&self, hash: ContentHash) -> Result<Vec<LocalShard>, StoreError> {
        if self.shared.usage.lock().shards == 0 {
            return Ok(Vec::new());
        }
        let mut shards = reading(|| self.shared.view()?.shards(hash))?;
        shards.retain(|local| !self.shared.damages.is_noted(local.file.hash));
        Ok(shards)
    }

    fn suspects(&self, block: ContentHash) -> Result<BTreeMap<Piece, SuspectCause>, StoreError> {
        reading(|| self.shared.suspect_pieces(block))
    }

    fn knows_all_files(&self) -> bool {
        !self.may_have_unlisted_files()
    }

    fn is_shard(&self, hash: ContentHash) -> Result<bool, StoreError> {
        reading(|| self.shared.view()?.has(tables::SHARD_FILES, &hash.0))
    }

    fn names(&self, hash: ContentHash) -> Result<Option<Names>, StoreError> {
        reading(|| self.shared.view()?.names(hash))
    }

    fn referenced(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        reading(|| self.shared.view()?.referenced(after, limit))
    }

    fn damaged(&self, limit: usize) -> Result<Vec<ContentHash>, StoreError> {
        reading(|| hashes_after(&self.shared.view()?, tables::DAMAGED, None, limit))
    }

    /// Returns at most `limit` blocks whose garbage collection is deferred, after `after` in the
    /// order of their hashes.
    fn deferred(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        reading(|| hashes_after(&self.shared.view()?, tables::DEFERRED, after, limit))
    }

    fn awaits(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.shared.arrivals.has_begun(hash) || reading(|| self.shared.view()?.awaits(hash))?)
    }

    /// Returns the total size of the live versions that belong to `guest`.
    fn published(&self, guest: OwnerId) -> u64 {
        self.shared
            .usage
            .lock()
            .published
            .get(&guest)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the node's space for blocks. Bytes that the remote tier is about to take count as
    /// room.
    fn space(&self) -> Space {
        let mut space = self.shared.space();
        space.room = space.room.saturating_add(self.offloading().unwrap_or(0));
        space
    }

    fn layout(&self) -> Result<Layout, StoreError> {
        Ok(reading(|| self.shared.view()?.meta(tables::LAYOUT))?.unwrap_or_default())
    }

    fn block_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.usage().bytes_outside_trash())
    }

    fn has_room(&self, records: usize) -> bool {
        self.shared.has_room(records)
    }

    fn has_room_for_log(&self) -> bool {
        self.shared.has_room_for_log()
    }

    /// Returns whether the writer's queue or the running checkpoint lags so far that a client's
    /// write might soon wait.
    fn is_behind(&self) -> bool {
        let shared = &self.shared;
        if shared.queue.is_behind() {
            return true;
        }
        shared.is_checkpointing.load(Ordering::Relaxed)
            && shared.journal_backlog.load(Ordering::Relaxed) > journal::BEHIND
    }

    fn log(&self) -> &dyn gossip_cdn_protocol::log::disk::LogStore {
        self
    }
}

/// Returns at most `limit` hashes from a set of blocks, in order, beginning after `after`.
fn hashes_after(
    view: &View,
    table: StoreTable<&'static [u8; 32], ()>,
    after: Option<ContentHash>,
    limit: usize,
) -> Result<Vec<ContentHash>, Error> {
    let start = match &after {
        Some(hash) => Bound::Excluded(&hash.0),
        None => Bound::Unbounded,
    };
    let mut hashes = Vec::new();
    for row in view.range(table, (start, Bound::Unbounded))?.take(limit) {
        let (hash, _) = row?;
        hashes.push(ContentHash(*hash.value()));
    }
    Ok(hashes)
}
