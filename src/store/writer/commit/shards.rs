//! Keeps the rows that tie shards to their blocks ([`crate::shards`]).
//!
//! 1. The file of a listed shard counts as pinned. So it is neither collected nor cache, even if a
//!    record names the same bytes.
//! 2. The shards of a block stay for as long as a whole copy would, and are then no longer listed.
//! 3. The loss of a shard marks its block as damaged, so that a repair round looks at it.

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::Shard;
use redb::Error;

use super::Batch;
use crate::shards::{ShardRow, key_of};
use crate::tables;

impl Batch<'_> {
    pub(crate) fn list_shard(
        &mut self,
        &ShardRow {
            block,
            shard,
            file,
            ref hashes,
        }: &ShardRow,
    ) -> Result<(), Error> {
        self.unlist_shard(block, shard)?;
        let hashes = Vec::from_iter(hashes.iter().flat_map(|hash| hash.0));
        self.rows
            .insert(tables::SHARDS, &key_of(block, shard), &file.0);
        self.rows
            .insert(tables::SHARD_FILES, &file.0, (&block.0, hashes.as_slice()));
        self.outcome.usage.lost_shards += 1;
        // The last record that named the block may have gone meanwhile.
        self.candidates.insert(block);
        if self.is_here(file)? {
            self.unmark_cache(file)?;
            self.rows.remove(tables::UNOWNED, &file.0);
            self.guards.on_referenced(file);
            self.on_shard_found(file)?;
        }
        Ok(())
    }

    /// Gives up a shard. Its file is collected, unless something else refers to it.
    pub(super) fn unlist_shard(&mut self, block: ContentHash, shard: Shard) -> Result<(), Error> {
        let Some(file) = self
            .rows
            .get(tables::SHARDS, &key_of(block, shard))?
            .map(|row| ContentHash(*row.value()))
        else {
            return Ok(());
        };
        self.rows.remove(tables::SHARDS, &key_of(block, shard));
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

    /// A block has arrived, which may be a listed shard.
    pub(super) fn on_shard_found(&mut self, file: ContentHash) -> Result<(), Error> {
        let Some(block) = self.block_of_shard(file)? else {
            return Ok(());
        };
        self.outcome.usage.shards += 1;
        self.outcome.usage.lost_shards = self.outcome.usage.lost_shards.saturating_sub(1);
        self.outcome.replaced += u64::from(self.forget_damage(block)?);
        Ok(())
    }

    /// A block is lost, which may be a listed shard.
    pub(super) fn on_shard_lost(&mut self, file: ContentHash) -> Result<(), Error> {
        let Some(block) = self.block_of_shard(file)? else {
            return Ok(());
        };
        self.outcome.usage.shards = self.outcome.usage.shards.saturating_sub(1);
        self.outcome.usage.lost_shards += 1;
        if self.rows.names(block)?.is_some() {
            self.note_damage(block)
        } else {
            Ok(())
        }
    }

    /// The block of which a block is a listed shard.
    pub(super) fn block_of_shard(&self, file: ContentHash) -> Result<Option<ContentHash>, Error> {
        if !self.lists_shards() {
            return Ok(None);
        }
        Ok(self
            .rows
            .get(tables::SHARD_FILES, &file.0)?
            .map(|row| ContentHash(*row.value().0)))
    }

    /// Whether a whole copy of a block is here or is a suspect, or a shard is listed.
    pub(super) fn has_piece(&self, block: ContentHash) -> Result<bool, Error> {
        Ok(self.is_here(block)?
            || self.suspect(block)?.is_some()
            || self.lists_shards() && !self.rows.listed_shards(block)?.is_empty())
    }

    fn lists_shards(&self) -> bool {
        self.outcome.usage.shards + self.outcome.usage.lost_shards > 0
    }

    /// Gives up the shards of those candidates that nothing refers to any more.
    pub(super) fn collect_shards(&mut self) -> Result<(), Error> {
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
                self.rows.insert(tables::UNOWNED, &block.0, ());
                continue;
            }
            self.rows.remove(tables::UNOWNED, &block.0);
            for (shard, _) in shards {
                self.unlist_shard(block, shard)?;
            }
        }
        Ok(())
    }
}
