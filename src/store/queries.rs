//! Implements [`gossip_cdn_protocol::Store`], the trait through which the protocol core reads from
//! the database.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::log::outcome::Pin;
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::model::item::{Item, KeyHash, RecordKey, first_key};
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::{LocalCopy, LocalShard, Names, Space};
use gossip_cdn_protocol::model::layout::{Layout, SuspectCause};
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::record::floors::{Floor, Floors};
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::model::summary::sketch::SketchHasher;
use gossip_cdn_protocol::model::time::TimeMemory;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, Record, Stamp, StoreError};
use redb::Error;
use uuid::Uuid;

use crate::tables::rows::{self, Checked};
use crate::tables::{self, encoding};
use crate::view::Found;
use crate::{KeyQuery, Shared, Store, journal, reading};

impl gossip_cdn_protocol::Store for Store {
    fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            view.range(tables::PINS, ..)?
                .map(|row| row.map(|(key, row)| tables::pin_of(key.value(), row.value())))
                .collect()
        })
    }

    fn has_objects(&self, owner: OwnerId, bucket: &str) -> Result<bool, StoreError> {
        Ok(!self
            .objects(
                owner,
                bucket,
                KeyQuery {
                    limit: 1,
                    ..KeyQuery::default()
                },
            )?
            .objects
            .is_empty()
            || !self.archived_objects(owner, bucket, None, 1)?.is_empty())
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
        reading(|| self.shared.view()?.meta(tables::LEDGER)).map(Option::unwrap_or_default)
    }

    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        reading(|| self.shared.view()?.record(key))
    }

    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        let end = |blob| {
            tables::key_bytes(RecordKey {
                hash,
                blob: BlobId(blob),
            })
        };
        let first = end(Uuid::nil());
        let last = end(Uuid::max());
        reading(|| {
            let view = self.shared.view()?;
            let rows = view.range(tables::RECORDS, &first..=&last)?;
            rows.map(|row| Ok(tables::key_of(row?.0.value()))).collect()
        })
    }

    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let from = tables::key_bytes(from);
        reading(|| {
            let view = self.shared.view()?;
            let found = view.range(tables::RECORDS, &from..)?;
            let item = |(key, row): (Found<&[u8; 24]>, Found<&[u8]>)| {
                Ok((
                    tables::key_of(key.value()),
                    rows::item(key.value(), row.value())?,
                ))
            };
            found.take(limit).map(|row| row.and_then(item)).collect()
        })
    }

    fn count(&self, hasher: &SketchHasher) -> Result<Summary, StoreError> {
        // The opening counted all records already: do not read them twice.
        let counted = self.shared.counted.lock().take();
        let look = || {
            if let Some(summary) = tables::summary::kept(&self.shared.view()?, hasher)? {
                return Ok(summary);
            }

            let Checked {
                damaged, summary, ..
            } = rows::check(|| self.shared.view(), &self.shared.hasher)?;
            // The error makes the runtime reopen the store, which removes these rows and notes
            // their loss.
            if damaged.is_empty() {
                Ok(summary)
            } else {
                Err(Error::Corrupted("a stored record is corrupt".to_owned()))
            }
        };
        counted.map_or_else(|| reading(look), Ok)
    }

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

    fn collectable(&self, floor: Floor, limit: usize) -> Result<Vec<(Stamp, BlobId)>, StoreError> {
        let first = tables::collectable_bytes(
            Floor {
                stamp: Stamp(0),
                ..floor
            },
            BlobId(Uuid::nil()),
        );
        let last = tables::collectable_bytes(floor, BlobId(Uuid::max()));
        reading(|| {
            let view = self.shared.view()?;
            view.range(tables::COLLECTABLE, &first..=&last)?
                .take(limit)
                .map(|row| Ok(tables::collectable_of(row?.0.value())))
                .collect()
        })
    }

    fn is_verified(&self) -> bool {
        self.shared.is_verified.load(Ordering::Relaxed)
    }

    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        self.shared.holds(hash)
    }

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

    fn claimants(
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

    fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, StoreError> {
        if self.shared.damages.is_noted(hash) {
            Ok(None)
        } else {
            reading(|| self.shared.view()?.copy(hash))
        }
    }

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

    fn is_shard(&self, hash: ContentHash) -> Result<bool, StoreError> {
        reading(|| self.shared.view()?.has(tables::SHARD_FILES, &hash.0))
    }

    fn names(&self, hash: ContentHash) -> Result<Option<Names>, StoreError> {
        reading(|| self.shared.view()?.names(hash))
    }

    fn claimed(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        reading(|| self.shared.view()?.claimed(after, limit))
    }

    fn damaged(&self, limit: usize) -> Result<Vec<ContentHash>, StoreError> {
        reading(|| {
            self.shared
                .view()?
                .range(tables::DAMAGED, ..)?
                .take(limit)
                .map(|row| Ok(ContentHash(*row?.0.value())))
                .collect()
        })
    }

    fn deferred(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        let start = after
            .as_ref()
            .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
        reading(|| {
            let view = self.shared.view()?;
            view.range(tables::DEFERRED, (start, Bound::Unbounded))?
                .take(limit)
                .map(|row| Ok(ContentHash(*row?.0.value())))
                .collect()
        })
    }

    fn awaits(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.shared.arrivals.has_begun(hash) || reading(|| self.shared.view()?.awaits(hash))?)
    }

    fn published(&self, guest: OwnerId) -> u64 {
        self.shared
            .usage
            .lock()
            .published
            .get(&guest)
            .copied()
            .unwrap_or(0)
    }

    fn space(&self) -> Space {
        let space = self.shared.space();
        Space {
            room: space.room.saturating_add(self.offloading().unwrap_or(0)),
            ..space
        }
    }

    fn layout(&self) -> Result<Layout, StoreError> {
        Ok(reading(|| self.shared.view()?.meta(tables::LAYOUT))?.unwrap_or_default())
    }

    fn block_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.usage().block_bytes)
    }

    fn has_room(&self, records: usize) -> bool {
        self.shared.has_room(records)
    }

    fn has_room_for_log(&self) -> bool {
        self.shared.has_room_for_log()
    }

    fn is_behind(&self) -> bool {
        let Shared {
            queue,
            is_checkpointing,
            journal_backlog,
            ..
        } = &*self.shared;
        queue.is_behind()
            || is_checkpointing.load(Ordering::Relaxed)
                && journal_backlog.load(Ordering::Relaxed) > journal::BEHIND
    }

    fn log(&self) -> &dyn gossip_cdn_protocol::log::disk::LogStore {
        self
    }
}
