//! Keeps the rows that tie shards to their blocks ([`crate::shards`]).
//!
//! 1. The file of a listed shard counts as pinned. So it is neither garbage-collected nor cache,
//!    even if a record names the same bytes.
//! 2. The shards of a block stay for as long as a whole copy would, and are then no longer listed.
//! 3. The loss of a shard marks its block as damaged, so that a repair round looks at it.

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::Shard;
use redb::Error;

use super::Batch;
use crate::shards::{ShardRow, key_of};
use crate::tables;

impl Batch<'_> {
    /// Lists a file as this node's shard of a block. If a file is listed as that shard already,
    /// does nothing unless [`ShardRow::replaces`] is set.
    pub(crate) fn list_shard(&mut self, row: &ShardRow) -> Result<(), Error> {
        let ShardRow {
            block, shard, file, ..
        } = *row;
        if !row.replaces && self.rows.has(tables::SHARDS, &key_of(block, shard))? {
            return Ok(());
        }
        self.unlist_shard(block, shard)?;
        let mut hashes = Vec::from_iter(row.hashes.hashes.iter().flat_map(|hash| hash.0));
        if let Some(witness) = row.hashes.only_witness {
            hashes.extend(witness.0.as_bytes());
        }
        self.rows
            .insert(tables::SHARDS, &key_of(block, shard), &file.0);
        self.rows
            .insert(tables::SHARD_FILES, &file.0, (&block.0, hashes.as_slice()));
        // The last record that named the block may have been deleted meanwhile.
        self.candidates.insert(block);

        // The shard counts as lost until its file is found to be here.
        self.outcome.usage.lost_shards += 1;
        if self.is_here(file)? {
            self.unmark_cache(file)?;
            self.rows.remove(tables::UNREFERENCED, &file.0);
            self.guards.on_referenced(file);
            self.on_shard_found(file)?;
        }
        Ok(())
    }

    /// Removes a shard from this node's list. Its file becomes a candidate for garbage collection.
    pub(super) fn unlist_shard(&mut self, block: ContentHash, shard: Shard) -> Result<(), Error> {
        let key = key_of(block, shard);
        let Some(row) = self.rows.get(tables::SHARDS, &key)? else {
            return Ok(());
        };
        let file = ContentHash(*row.value());
        self.unmark_trashed(file)?;
        self.rows.remove(tables::SHARDS, &key);
        self.rows.remove(tables::SHARD_FILES, &file.0);
        let count = if self.is_here(file)? {
            &mut self.outcome.usage.shards
        } else {
            &mut self.outcome.usage.lost_shards
        };
        *count = count.saturating_sub(1);
        self.candidates.insert(file);
        Ok(())
    }

    /// If the `file` that has arrived is a listed shard, counts that shard as present, and its
    /// block as no longer damaged.
    pub(super) fn on_shard_found(&mut self, file: ContentHash) -> Result<(), Error> {
        let Some(block) = self.block_of_shard(file)? else {
            return Ok(());
        };
        self.outcome.usage.shards += 1;
        self.outcome.usage.lost_shards = self.outcome.usage.lost_shards.saturating_sub(1);
        if self.forget_damage(block)? {
            self.outcome.replaced += 1;
        }
        Ok(())
    }

    /// If the lost `file` is a listed shard, counts that shard as lost. Marks its block as damaged
    /// if it is still needed, so that it is repaired.
    pub(super) fn on_shard_lost(&mut self, file: ContentHash) -> Result<(), Error> {
        let Some(block) = self.block_of_shard(file)? else {
            return Ok(());
        };
        self.outcome.usage.shards = self.outcome.usage.shards.saturating_sub(1);
        self.outcome.usage.lost_shards += 1;
        let is_named_by_live_version = self.rows.names(block)?.is_some();
        if is_named_by_live_version {
            self.note_damage(block)?;
        }
        Ok(())
    }

    /// Returns the block of which `file` is a listed shard, or `None` if `file` is no shard.
    pub(super) fn block_of_shard(&self, file: ContentHash) -> Result<Option<ContentHash>, Error> {
        if !self.lists_shards() {
            return Ok(None);
        }
        let Some(row) = self.rows.get(tables::SHARD_FILES, &file.0)? else {
            return Ok(None);
        };
        let (block, _shard_hashes) = row.value();
        Ok(Some(ContentHash(*block)))
    }

    /// Returns whether this node has any piece of a block: a whole copy, a suspect copy, or a
    /// listed shard.
    pub(super) fn has_piece(&self, block: ContentHash) -> Result<bool, Error> {
        if self.is_here(block)? || self.suspect(block)?.is_some() {
            return Ok(true);
        }
        Ok(self.lists_shards() && !self.rows.listed_shards(block)?.is_empty())
    }

    /// Returns whether this node lists any shard, present or lost.
    pub(super) fn lists_shards(&self) -> bool {
        self.outcome.usage.shards + self.outcome.usage.lost_shards > 0
    }

    /// Unlists the shards of each candidate for garbage collection that nothing refers to any more,
    /// so that their files are deleted.
    ///
    /// A block is a candidate if this commit may have removed its last reference.
    pub(super) fn unlist_garbage_shards(&mut self) -> Result<(), Error> {
        if !self.lists_shards() {
            return Ok(());
        }
        for block in self.candidates.clone() {
            let shards = self.rows.listed_shards(block)?;
            if shards.is_empty() || self.references(block)?.are_durable() {
                continue;
            }
            self.forget_damage(block)?;
            if self.guards.is_still_read(block) {
                // The shards stay until the readers are done, or until the next start.
                self.rows.insert(tables::UNREFERENCED, &block.0, ());
                continue;
            }
            self.rows.remove(tables::UNREFERENCED, &block.0);
            for (shard, _) in shards {
                self.unlist_shard(block, shard)?;
            }
        }
        Ok(())
    }
}
