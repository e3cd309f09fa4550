//! Keeps the references from records to blocks, and the list of missing blocks.
//!
//! A record refers to a block in one of two ways:
//!
//! 1. A live version *names* the block.
//! 2. The record *retains* the block of a covered (overwritten) version. Each row of
//!    [`tables::RETAINED`] says what such a block waits for: the arrival of a block of the new
//!    version, or an event that has a token in the place of a hash, such as [`archive_token`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use gossip_cdn_protocol::model::layout::retention::{self, References, Wait};
use gossip_cdn_protocol::model::object::archive;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::{BlobId, ContentHash, Record, Version};
use redb::Error;

use super::Batch;
use crate::tables::{self, KeyBytes, RetainedBytes, encoding, retained};

/// A record that refers to a block.
struct Referrer {
    key: KeyBytes,
    /// Whether a live version names the block. If not, the record only retains it.
    is_live: bool,
}

impl Batch<'_> {
    /// Updates the references of the record at `key`, which has changed from `old` to `new`.
    pub(super) fn update_references(
        &mut self,
        key: &KeyBytes,
        old: &Record,
        new: &Record,
    ) -> Result<(), Error> {
        let old_blocks = named_blocks(old);
        let new_blocks = named_blocks(new);
        for (&hash, &size) in &new_blocks {
            if !old_blocks.contains_key(&hash) {
                self.add_live_reference(key, hash, size)?;
            }
        }
        // The blocks of an overwritten version may have to be retained for a while. Decide that
        // before the old references end, because retained blocks keep theirs.
        for covered in retention::removed_versions(old, new) {
            if let Some(awaited) = self.awaited_by(key, covered, new)? {
                self.retain(key, covered, awaited)?;
            }
        }
        for &hash in old_blocks.keys() {
            if !new_blocks.contains_key(&hash) {
                self.end_live_reference(key, hash)?;
            }
        }
        Ok(())
    }

    /// Notes that a live version of the record at `key` now names a block. The block becomes
    /// missing if it is not here.
    fn add_live_reference(
        &mut self,
        key: &KeyBytes,
        hash: ContentHash,
        size: u64,
    ) -> Result<(), Error> {
        let is_live = true;
        self.rows.insert(
            tables::REFERENCES,
            &tables::reference_key(hash, key),
            is_live,
        );
        if self.has_piece(hash)? {
            // Whatever is stored of the block is no longer garbage.
            self.candidates.remove(&hash);
            if self.rows.has(tables::UNREFERENCED, &hash.0)? {
                self.rows.remove(tables::UNREFERENCED, &hash.0);
            }
            self.guards.on_referenced(hash);
            self.unmark_trashed_pieces(hash)?;
        }
        if !self.is_here(hash)? && !self.rows.has(tables::MISSING, &hash.0)? {
            self.rows.insert(tables::MISSING, &hash.0, (size, key));
        }
        Ok(())
    }

    /// Notes that no live version of the record at `key` names a block any more. The reference
    /// stays if the record retains the block.
    fn end_live_reference(&mut self, key: &KeyBytes, hash: ContentHash) -> Result<(), Error> {
        // The record no longer needs this block, so the blocks of its overwritten versions must not
        // wait for it to arrive.
        self.release(key, hash)?;
        let is_live = false;
        self.rows.insert(
            tables::REFERENCES,
            &tables::reference_key(hash, key),
            is_live,
        );
        self.remove_reference_if_unused(key, hash)?;
        self.update_missing(hash)
    }

    /// Removes the reference from the record at `key` to a block, unless a live version lists the
    /// block, or the record retains it for an overwritten version. Several versions of one record
    /// may share a block.
    fn remove_reference_if_unused(
        &mut self,
        key: &KeyBytes,
        hash: ContentHash,
    ) -> Result<(), Error> {
        let reference = tables::reference_key(hash, key);
        let is_live = self
            .rows
            .get(tables::REFERENCES, &reference)?
            .is_some_and(|is_live| is_live.value());
        if is_live || self.is_retained(key, hash)? {
            return Ok(());
        }

        self.rows.remove(tables::REFERENCES, &reference);
        self.candidates.insert(hash);
        Ok(())
    }

    /// Updates a block's row in [`tables::MISSING`] after a record has stopped naming the block.
    /// The row moves to another record that names it. If there is none, the block is no longer
    /// missing.
    fn update_missing(&mut self, hash: ContentHash) -> Result<(), Error> {
        if !self.rows.has(tables::MISSING, &hash.0)? {
            return Ok(());
        }
        if let Some(key) = self.live_referrer(hash)? {
            return self.mark_missing(hash, &key);
        }
        self.rows.remove(tables::MISSING, &hash.0);
        self.stop_awaiting(hash)?;
        self.forget_damage(hash)?;
        Ok(())
    }

    /// Lists a block as missing, with the size that the record at `key` gives for it.
    pub(super) fn mark_missing(&mut self, hash: ContentHash, key: &KeyBytes) -> Result<(), Error> {
        let record = self.record_at(key)?;
        let block = record.blocks().find(|block| block.hash == hash);
        let size = block.map_or(0, |block| block.size);
        self.rows.insert(tables::MISSING, &hash.0, (size, key));
        Ok(())
    }

    /// Reads the record at `key`. The record is empty if it has no row.
    fn record_at(&self, key: &KeyBytes) -> Result<Record, Error> {
        match self.rows.get(tables::RECORDS, key)? {
            Some(row) => encoding::record_of(row.value()),
            None => Ok(Record::default()),
        }
    }

    /// Returns the records that refer to a block.
    fn referrers(&self, hash: ContentHash) -> Result<Vec<Referrer>, Error> {
        let (first, last) = tables::reference_bounds(hash);
        let mut referrers = Vec::new();
        for row in self.rows.range(tables::REFERENCES, &first..=&last)? {
            let (reference, is_live) = row?;
            referrers.push(Referrer {
                key: tables::referrer_key(reference.value()),
                is_live: is_live.value(),
            });
        }
        Ok(referrers)
    }

    /// Returns the key of the first record in which a live version names a block.
    pub(super) fn live_referrer(&self, hash: ContentHash) -> Result<Option<KeyBytes>, Error> {
        let referrers = self.referrers(hash)?;
        let live = referrers.iter().find(|referrer| referrer.is_live);
        Ok(live.map(|referrer| referrer.key))
    }

    /// Returns whether an undecided write has pinned a block. The file of a listed shard also
    /// counts as pinned.
    pub(super) fn is_pinned(&self, hash: ContentHash) -> Result<bool, Error> {
        Ok(self.rows.is_pinned(hash)? || self.block_of_shard(hash)?.is_some())
    }

    /// Returns everything that protects a block from garbage collection, apart from the trash.
    pub(super) fn references(&self, hash: ContentHash) -> Result<References, Error> {
        let mut references = self.rows.references(hash)?;
        // The file of a shard must stay for as long as the shard is listed, so it counts as pinned.
        references.is_pinned |= self.block_of_shard(hash)?.is_some();
        references.is_in_use = self.guards.is_guarded(hash);
        Ok(references)
    }

    /// Returns what must arrive before the blocks of the overwritten version `covered` may be
    /// deleted: the hash of a block, or a token that stands for the record which archives that
    /// version. Returns `None` if they may be deleted now.
    ///
    /// `new` is the record at `key`, which no longer has the version `covered`.
    fn awaited_by(
        &self,
        key: &KeyBytes,
        covered: &Version,
        new: &Record,
    ) -> Result<Option<ContentHash>, Error> {
        let blob = tables::key_of(key).blob;
        let record_of = |blob| self.rows.record(self.hasher.key(blob));
        let has_block = |hash| self.is_here(hash);
        Ok(
            match retention::wait(blob, covered, new, record_of, has_block)? {
                Some(Wait::Archive(archived)) => Some(archive_token(archived)),
                Some(Wait::Block(hash)) => Some(hash),
                None => None,
            },
        )
    }

    /// Makes the record at `key` retain the stored blocks of the overwritten version `covered`,
    /// which protects them from garbage collection until `awaited` has arrived. `awaited` is the
    /// hash of a block of the new version, or a token that stands for another event.
    fn retain(
        &mut self,
        key: &KeyBytes,
        covered: &Version,
        awaited: ContentHash,
    ) -> Result<(), Error> {
        let outline = retained::outline_of(covered);

        for block in BTreeSet::from_iter(covered.content.blocks()) {
            // Older blocks that waited for this block now wait for `awaited` too. This holds even
            // if another live version names this block, because that version may later be covered
            // by one whose bytes are here.
            let mut to_retain = self.blocks_waiting_for(key, block.hash)?;
            if self.has_piece(block.hash)? {
                to_retain.push(block.hash);
                self.store_retained_version(key, block.hash, &outline)?;
            }
            for hash in to_retain {
                let row = tables::retained_bytes(key, awaited, hash);
                self.rows.insert(tables::RETAINED, &row, ());
            }
        }
        Ok(())
    }

    /// Returns the overwritten version for whose sake the record at `key` retains a block.
    fn retained_version(
        &self,
        key: &KeyBytes,
        hash: ContentHash,
    ) -> Result<Option<Version>, Error> {
        let row = self
            .rows
            .get(tables::RETAINED_VERSIONS, &retained::key_of(key, hash))?;
        Ok(row.and_then(|row| retained::version_of(row.value())))
    }

    /// Stores the overwritten `version` for whose sake the record at `key` retains a block.
    ///
    /// If several overwritten versions share the block, the latest replaces the others. But a null
    /// version (one without a version id) is replaced only by another null version, because
    /// [`retention::still_waits`] needs it.
    fn store_retained_version(
        &mut self,
        key: &KeyBytes,
        hash: ContentHash,
        version: &Version,
    ) -> Result<(), Error> {
        if !is_null_version(version)
            && let Some(stored) = self.retained_version(key, hash)?
            && is_null_version(&stored)
        {
            return Ok(());
        }
        self.rows.insert_bytes(
            tables::RETAINED_VERSIONS,
            &retained::key_of(key, hash),
            retained::row_of(version).into(),
        );
        Ok(())
    }

    /// Returns the blocks that the record at `key` retains until `awaited` has arrived.
    fn blocks_waiting_for(
        &self,
        key: &KeyBytes,
        awaited: ContentHash,
    ) -> Result<Vec<ContentHash>, Error> {
        let (first, last) = tables::retained_until_bounds(key, awaited);
        let rows = self.rows.keys_between(tables::RETAINED, &first, &last)?;
        Ok(rows.iter().map(tables::retained_hash).collect())
    }

    fn is_retained(&self, key: &KeyBytes, hash: ContentHash) -> Result<bool, Error> {
        Ok(!self.rows_retaining(key, hash)?.is_empty())
    }

    /// Returns the keys of the rows by which the record at `key` retains a block of an overwritten
    /// version. There is one row for each arrival that the block waits for.
    ///
    /// The record's rows are grouped by what they wait for, so this looks for the block once in
    /// each group.
    fn rows_retaining(
        &self,
        key: &KeyBytes,
        hash: ContentHash,
    ) -> Result<Vec<RetainedBytes>, Error> {
        let (first, last) = tables::retained_bounds(key);
        let mut rows = Vec::new();
        let mut start = Bound::Included(first);
        loop {
            let remaining = (start.as_ref(), Bound::Included(&last));
            let Some(first_of_group) = self.rows.range(tables::RETAINED, remaining)?.next() else {
                return Ok(rows);
            };
            let (first_key, _) = first_of_group?;
            let awaited = tables::awaited_hash(first_key.value());

            let row = tables::retained_bytes(key, awaited, hash);
            if self.rows.has(tables::RETAINED, &row)? {
                rows.push(row);
            }
            let (_, end_of_group) = tables::retained_until_bounds(key, awaited);
            start = Bound::Excluded(end_of_group);
        }
    }

    /// Makes all records release the blocks of overwritten versions that they have retained until
    /// the block `awaited` arrives.
    pub(super) fn release_in_all_records(&mut self, awaited: ContentHash) -> Result<(), Error> {
        for referrer in self.referrers(awaited)? {
            self.release(&referrer.key, awaited)?;
        }
        Ok(())
    }

    /// Releases the blocks of overwritten versions that the record at `key` has protected from
    /// garbage collection until `awaited` arrives.
    pub(super) fn release(&mut self, key: &KeyBytes, awaited: ContentHash) -> Result<(), Error> {
        for hash in self.blocks_waiting_for(key, awaited)? {
            self.release_block(key, awaited, hash)?;
        }
        Ok(())
    }

    /// Notes that the block `hash`, which the record at `key` retains for an overwritten version,
    /// no longer waits for `awaited`. The record goes on retaining the block if that also waits for
    /// something else.
    fn release_block(
        &mut self,
        key: &KeyBytes,
        awaited: ContentHash,
        hash: ContentHash,
    ) -> Result<(), Error> {
        self.rows.remove(
            tables::RETAINED,
            &tables::retained_bytes(key, awaited, hash),
        );
        if !self.is_retained(key, hash)? {
            let covered = self.retained_version(key, hash)?;
            self.rows
                .remove(tables::RETAINED_VERSIONS, &retained::key_of(key, hash));
            if let Some(covered) = covered {
                self.on_successor_arrived(tables::key_of(key).blob, &covered)?;
            }
        }
        self.remove_reference_if_unused(key, hash)
    }

    /// If the `record` of `blob` is the archived form of an object's overwritten version, releases
    /// that version's blocks in the object's own record. That record has retained them, to protect
    /// them from garbage collection until this one arrives.
    pub(super) fn release_if_archived(
        &mut self,
        blob: BlobId,
        record: &Record,
    ) -> Result<(), Error> {
        let Some((object, _)) = archive::key_of(record) else {
            return Ok(());
        };
        let object_key = tables::key_bytes(self.hasher.key(object));
        let token = archive_token(blob);
        for hash in self.blocks_waiting_for(&object_key, token)? {
            let covered = self.retained_version(&object_key, hash)?;
            // The record may have arrived in a state from before the overwrite.
            let still_waits =
                covered.is_some_and(|covered| retention::still_waits(&covered, blob, record));
            if !still_waits {
                self.release_block(&object_key, token, hash)?;
            }
        }
        self.release_archived_loser(&object_key, blob, record)
    }

    /// Handles an object's null version (the one without a version id) that has lost a conflict. If
    /// the `record` of `blob` archives that version, the object's record at `object_key` stops
    /// retaining its blocks.
    ///
    /// This needs a step of its own: the blocks wait for the archived record with the null id, but
    /// a loser is archived under an id made from its stamp.
    fn release_archived_loser(
        &mut self,
        object_key: &KeyBytes,
        blob: BlobId,
        record: &Record,
    ) -> Result<(), Error> {
        let (Some(owner), Some((bucket, name))) = (blob.owner(), record.place()) else {
            return Ok(());
        };
        let null_record = BlobId::of_archived(owner, bucket, name, ObjectVersionId::Null);
        let token = archive_token(null_record);
        for hash in self.blocks_waiting_for(object_key, token)? {
            if let Some(covered) = self.retained_version(object_key, hash)?
                && retention::archived_as_loser(blob, &covered) == Some(blob)
            {
                self.release_block(object_key, token, hash)?;
            }
        }
        Ok(())
    }

    /// Handles the loss of a block's copy: records that retain the block for an overwritten version
    /// stop doing so, because nothing is left to protect.
    ///
    /// If a shard or a damaged copy of the block remains, the references stay, and the block only
    /// becomes a candidate for garbage collection.
    pub(super) fn stop_retaining_if_gone(&mut self, hash: ContentHash) -> Result<(), Error> {
        if self.has_piece(hash)? {
            self.candidates.insert(hash);
            return Ok(());
        }
        for Referrer { key, is_live } in self.referrers(hash)? {
            for row in self.rows_retaining(&key, hash)? {
                self.rows.remove(tables::RETAINED, &row);
                self.rows
                    .remove(tables::RETAINED_VERSIONS, &retained::key_of(&key, hash));
            }
            if !is_live {
                self.rows
                    .remove(tables::REFERENCES, &tables::reference_key(hash, &key));
            }
        }
        Ok(())
    }
}

/// Returns the token that stands for an archived record in [`tables::RETAINED`], in the place of an
/// awaited block's hash.
pub(super) fn archive_token(archived: BlobId) -> ContentHash {
    ContentHash(blake3::derive_key(
        "gossip-cdn 2026 an awaited archived record",
        archived.0.as_bytes(),
    ))
}

/// Returns the blocks that the live versions of a record name, with their sizes.
pub(super) fn named_blocks(record: &Record) -> BTreeMap<ContentHash, u64> {
    record
        .blocks()
        .map(|block| (block.hash, block.size))
        .collect()
}

fn is_null_version(version: &Version) -> bool {
    version.content.version_id() == Some(ObjectVersionId::Null)
}
