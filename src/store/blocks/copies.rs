//! Answers the queries that replica placement needs: which blocks this node
//! stores, and which blobs refer to them.

use std::ops::Bound;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::item::StateHash;
use gossip_cdn_protocol::model::layout::retention::{LocalCopy, Names, References};
use redb::Error;

use crate::INLINE_MAX;
use crate::disks::{DiskId, Location};
use crate::tables::{self, KeyBytes, encoding};
use crate::view::View;

/// The lowest possible key of a record.
const FIRST_KEY: KeyBytes = [0; 24];

impl View {
    /// Describes this node's copy of a block, if it has one.
    pub(crate) fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, Error> {
        let Some(size) = self.get(tables::BLOCKS, &hash.0)? else {
            return Ok(None);
        };
        Ok(Some(LocalCopy {
            size: size.value(),
            is_kept: !self.has(tables::CACHE, &hash.0)?,
        }))
    }

    /// Returns the size and the location of a block's file. Returns `None` if this node does not
    /// store the block, or stores it in the database. The file itself may have moved to the remote
    /// tier.
    pub(crate) fn file(&self, hash: ContentHash) -> Result<Option<(u64, Location)>, Error> {
        let Some(row) = self.get(tables::BLOCKS, &hash.0)? else {
            return Ok(None);
        };
        let size = row.value();
        if size <= INLINE_MAX as u64 {
            return Ok(None);
        }
        Ok(Some((size, self.location(hash)?)))
    }

    /// Returns the location of a block's file. Without a row, the file is in the data folder.
    pub(crate) fn location(&self, hash: ContentHash) -> Result<Location, Error> {
        let Some(row) = self.get(tables::LOCATIONS, &hash.0)? else {
            return Ok(Location::default());
        };
        let (disk, serial) = row.value();
        Ok(Location {
            disk: DiskId(disk),
            serial,
        })
    }

    /// Returns the size that a record states for a missing block, or `None` if the block is not
    /// missing.
    pub(crate) fn size_of_missing(&self, hash: ContentHash) -> Result<Option<u64>, Error> {
        let Some(row) = self.get(tables::MISSING, &hash.0)? else {
            return Ok(None);
        };
        let (size, _record) = row.value();
        Ok(Some(size))
    }

    /// Returns whether records, pins or a deferral refer to a block. `is_in_use` is always false,
    /// because the database does not know of running uploads and transfers.
    pub(crate) fn references(&self, hash: ContentHash) -> Result<References, Error> {
        let (first, last) = tables::reference_bounds(hash);
        let mut referrers = self.range(tables::REFERENCES, &first..=&last)?;
        Ok(References {
            is_used_by_record: referrers.next().transpose()?.is_some(),
            is_pinned: self.is_pinned(hash)?,
            is_deferred: self.has(tables::DEFERRED, &hash.0)?,
            is_in_use: false,
        })
    }

    /// Returns whether an undecided write has pinned a block.
    pub(crate) fn is_pinned(&self, hash: ContentHash) -> Result<bool, Error> {
        let (first, last) = tables::pin_bounds(hash);
        let mut pins = self.range(tables::PINS, &first..=&last)?;
        Ok(pins.next().transpose()?.is_some())
    }

    /// Lists the keys of the records in which a live version refers to the block, beginning at the
    /// key `from`.
    pub(crate) fn naming(
        &self,
        hash: ContentHash,
        from: KeyBytes,
    ) -> Result<impl Iterator<Item = Result<KeyBytes, Error>>, Error> {
        let first = tables::reference_key(hash, &from);
        let (_, last) = tables::reference_bounds(hash);
        let references = self.range(tables::REFERENCES, &first..=&last)?;
        Ok(references.filter_map(|row| match row {
            Ok((key, is_live)) if is_live.value() => Some(Ok(tables::referrer_key(key.value()))),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        }))
    }

    /// Returns a digest of the records in which a live version refers to the block, or `None` if
    /// there is no such record.
    pub(crate) fn names(&self, hash: ContentHash) -> Result<Option<Names>, Error> {
        let mut digest = None;
        for key in self.naming(hash, FIRST_KEY)? {
            let key = key?;
            if let Some(row) = self.get(tables::RECORDS, &key)? {
                let state = StateHash(encoding::state_of(row.value())?);
                digest = Some(Names::and(digest, tables::key_of(&key), state));
            }
        }
        Ok(digest)
    }

    /// Lists at most `limit` blocks that records refer to, in the order of their hashes, beginning
    /// after the hash `after`. Costs one seek for each block, however many records refer to it.
    pub(crate) fn referenced(
        &self,
        mut after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, Error> {
        let mut page = Vec::new();
        while page.len() < limit {
            let Some(hash) = self.next_referenced_block(after)? else {
                break;
            };
            page.push(hash);
            after = Some(hash);
        }
        Ok(page)
    }

    /// Returns the block with the lowest hash above `after` that a record refers to.
    fn next_referenced_block(
        &self,
        after: Option<ContentHash>,
    ) -> Result<Option<ContentHash>, Error> {
        // A key in this table is the hash of a block, followed by the key of a record.
        let last_skipped_key = after.map(|hash| {
            let (_first, last) = tables::reference_bounds(hash);
            last
        });
        let start = last_skipped_key
            .as_ref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let mut references = self.range(tables::REFERENCES, (start, Bound::Unbounded))?;
        let Some(row) = references.next() else {
            return Ok(None);
        };
        let (key, _is_live) = row?;
        let (hash, _record) = tables::halves::<32, 24>(key.value());
        Ok(Some(ContentHash(hash)))
    }

    /// Returns whether the store is waiting for a block: either a record retains the bytes of an
    /// overwritten version until this block arrives, or this node's copy was damaged.
    pub(crate) fn awaits(&self, hash: ContentHash) -> Result<bool, Error> {
        for key in self.naming(hash, FIRST_KEY)? {
            let (first, last) = tables::retained_until_bounds(&key?, hash);
            let mut retained = self.range(tables::RETAINED, &first..=&last)?;
            if retained.next().transpose()?.is_some() {
                return Ok(true);
            }
        }
        self.has(tables::DAMAGED, &hash.0)
    }
}
