//! Answers the queries that replica placement needs: which blocks (blob contents) this node
//! stores, and which blobs refer to them.

use std::ops::Bound;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::item::StateHash;
use gossip_cdn_protocol::model::layout::retention::{LocalCopy, Names};
use redb::Error;

use crate::INLINE_MAX;
use crate::disks::{DiskId, Location};
use crate::tables::{self, KeyBytes, encoding};
use crate::view::View;

impl View {
    pub(crate) fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, Error> {
        let Some(size) = self.get(tables::BLOCKS, &hash.0)? else {
            return Ok(None);
        };
        Ok(Some(LocalCopy {
            size: size.value(),
            is_kept: !self.has(tables::CACHE, &hash.0)?,
        }))
    }

    /// The size and the location of a block that is here and is not small. The remote tier may
    /// have taken its file.
    pub(crate) fn file(&self, hash: ContentHash) -> Result<Option<(u64, Location)>, Error> {
        let size = self
            .get(tables::BLOCKS, &hash.0)?
            .map(|row| row.value())
            .filter(|size| *size > INLINE_MAX as u64);
        size.map(|size| Ok((size, self.location(hash)?)))
            .transpose()
    }

    pub(crate) fn location(&self, hash: ContentHash) -> Result<Location, Error> {
        let row = self.get(tables::LOCATIONS, &hash.0)?.map(|row| row.value());
        Ok(row
            .map(|(disk, serial)| Location {
                disk: DiskId(disk),
                serial,
            })
            .unwrap_or_default())
    }

    /// Whether an undecided write has pinned a block.
    pub(crate) fn is_pinned(&self, hash: ContentHash) -> Result<bool, Error> {
        let (first, last) = tables::pins_of(hash);
        Ok(self
            .range(tables::PINS, &first..=&last)?
            .next()
            .transpose()?
            .is_some())
    }

    /// The records from `from` on in which a live version names a block.
    pub(crate) fn naming(
        &self,
        hash: ContentHash,
        from: KeyBytes,
    ) -> Result<impl Iterator<Item = Result<KeyBytes, Error>>, Error> {
        let claims = self.range(
            tables::OWNERS,
            &tables::owner_bytes(hash, &from)..=&tables::owners_of(hash).1,
        )?;
        Ok(claims.filter_map(|claim| {
            claim
                .map(|(key, is_live)| is_live.value().then(|| tables::owner_key(key.value())))
                .transpose()
        }))
    }

    pub(crate) fn names(&self, hash: ContentHash) -> Result<Option<Names>, Error> {
        self.naming(hash, [0; 24])?.try_fold(None, |names, key| {
            let key = key?;
            let Some(row) = self.get(tables::RECORDS, &key)? else {
                return Ok(names);
            };
            Ok(Some(Names::and(
                names,
                tables::key_of(&key),
                StateHash(encoding::state_of(row.value())?),
            )))
        })
    }

    /// Costs one seek for each block, however many records claim it.
    pub(crate) fn claimed(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, Error> {
        let mut page = Vec::new();
        while page.len() < limit {
            let last = page
                .last()
                .copied()
                .or(after)
                .map(|hash| tables::owners_of(hash).1);
            let start = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let Some((claim, _)) = self
                .range(tables::OWNERS, (start, Bound::Unbounded))?
                .next()
                .transpose()?
            else {
                break;
            };
            page.push(ContentHash(tables::halves::<32, 24>(claim.value()).0));
        }
        Ok(page)
    }

    pub(crate) fn awaits(&self, hash: ContentHash) -> Result<bool, Error> {
        for key in self.naming(hash, [0; 24])? {
            let (first, last) = tables::retained_until(&key?, hash);
            if self
                .range(tables::RETAINED, &first..=&last)?
                .next()
                .transpose()?
                .is_some()
            {
                return Ok(true);
            }
        }
        self.has(tables::DAMAGED, &hash.0)
    }
}
