//! Keeps the rows and the counters of the [trash](crate::trash).
//!
//! 1. No piece of a block is garbage-collected while an entry has that block.
//! 2. After each commit, such a piece is marked as trashed exactly if it is no cache, and nothing
//!    else refers to its block.

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::trash::TrashEntry;
use redb::Error;

use super::Batch;
use crate::disks::DiskId;
use crate::tables;
use crate::trash::rows::{EntryKey, EntryRow, metadata_size, name_key};

impl Batch<'_> {
    /// Adds an entry that `expires` at that running time. A listed one replaces any earlier entry
    /// of the same upload.
    pub(super) fn add_entry(
        &mut self,
        entry: TrashEntry,
        is_listed: bool,
        expires: u64,
    ) -> Result<(), Error> {
        if is_listed && let Some(earlier) = self.rows.entry_of(entry.blob, &entry.version)? {
            self.remove_entry(&earlier)?;
        }
        let metadata_size = metadata_size(&entry.version);
        let usage = &mut self.outcome.usage.trash;
        let row = EntryRow {
            is_listed,
            serial: usage.serial,
            expires,
            metadata_size,
            weight: self.rows.weight_of(&entry.version, metadata_size)?,
            entry,
        };
        usage.serial += 1;
        usage.clock = self.trash.clock();
        usage.metadata += metadata_size;
        usage.update_weight(row.queue(), |weight| weight.saturating_add(row.weight));

        self.rows
            .insert_bytes(tables::TRASH, &row.key(), row.encode().into());
        self.rows
            .insert(tables::TRASH_EXPIRIES, &row.expiry_key(), ());
        if let Some(key) = tables::sizes::trash_key(&row) {
            self.rows.insert(tables::TRASH_SIZES, &key, ());
        }
        if is_listed {
            usage.entries += 1;
            usage.dropped += u64::from(row.entry.removed.is_none());
            let name = name_key(row.entry.blob, &row.entry.version);
            self.rows.insert(tables::TRASH_NAMES, &name, &row.key());
        }
        for block in row.blocks() {
            let entries = self.rows.number(tables::TRASH_REFERENCES, &block.0)?;
            self.rows
                .insert(tables::TRASH_REFERENCES, &block.0, entries.unwrap_or(0) + 1);
        }
        Ok(())
    }

    /// Removes those of these entries that still exist, and saves the clock of the trash. If an
    /// entry is removed early, to make room, that is noted, so that a restore can warn of it.
    pub(crate) fn remove_entries(&mut self, keys: &[EntryKey]) -> Result<(), Error> {
        self.outcome.usage.trash.clock = self.trash.clock();
        for key in keys {
            let Some(row) = self.rows.entry(key)? else {
                continue;
            };
            self.remove_entry(&row)?;
            let usage = &mut self.outcome.usage.trash;
            let has_expired = row.expires <= usage.clock;
            let was_emptied = self.trash.emptyings.covers(&row.entry, row.serial);
            if row.is_listed && !has_expired && !was_emptied {
                usage.on_pushed_out(row.entry.blob.owner(), row.entry.time());
            }
        }
        Ok(())
    }

    /// Removes an entry. The blocks that no other entry has become candidates for garbage
    /// collection.
    pub(super) fn remove_entry(&mut self, row: &EntryRow) -> Result<(), Error> {
        self.outcome.removed_bytes += row.metadata_size;
        let usage = &mut self.outcome.usage.trash;
        usage.metadata -= row.metadata_size;
        usage.update_weight(row.queue(), |weight| weight.saturating_sub(row.weight));

        self.rows.remove(tables::TRASH, &row.key());
        self.rows.remove(tables::TRASH_EXPIRIES, &row.expiry_key());
        if let Some(key) = tables::sizes::trash_key(row) {
            self.rows.remove(tables::TRASH_SIZES, &key);
        }
        if row.is_listed {
            usage.entries -= 1;
            usage.dropped -= u64::from(row.entry.removed.is_none());
            let name = name_key(row.entry.blob, &row.entry.version);
            self.rows.remove(tables::TRASH_NAMES, &name);
        }
        for block in row.blocks() {
            let entries = self.rows.number(tables::TRASH_REFERENCES, &block.0)?;
            let entries = entries.unwrap_or(0);
            if entries > 1 {
                self.rows
                    .insert(tables::TRASH_REFERENCES, &block.0, entries - 1);
            } else {
                // This was the block's last entry. Its pieces are unmarked first, because
                // `unmark_trashed_pieces` ignores a block that has no row in `TRASH_REFERENCES`.
                self.unmark_trashed_pieces(block)?;
                self.rows.remove(tables::TRASH_REFERENCES, &block.0);
                self.candidates.insert(block);
            }
        }
        Ok(())
    }

    /// Takes the blocks that are in the trash off the list of candidates for garbage collection. If
    /// nothing but the trash refers to such a block, marks its pieces as trashed.
    pub(super) fn keep_trash_from_collection(&mut self) -> Result<(), Error> {
        if self.outcome.usage.trash.is_empty() {
            return Ok(());
        }
        for candidate in self.candidates.clone() {
            // Entries name blocks, so a shard is judged by its block.
            let block = self.block_of_shard(candidate)?.unwrap_or(candidate);
            if !self.rows.is_in_trash(block)? {
                continue;
            }
            self.candidates.remove(&candidate);
            if self.references(block)?.are_durable() {
                continue;
            }
            // Only the trash needs the block. So it is no garbage, and its damage needs no repair.
            if self.rows.has(tables::UNREFERENCED, &block.0)? {
                self.rows.remove(tables::UNREFERENCED, &block.0);
            }
            if self.outcome.usage.damaged > 0 {
                self.forget_damage(block)?;
            }
            for (piece, hash) in self.pieces_of(block)? {
                let is_shard = piece != Piece::Whole;
                self.mark_trashed(hash, is_shard)?;
            }
        }
        Ok(())
    }

    /// Removes the mark "trashed" from all pieces of a block, so that they count as kept again. The
    /// block's entries stay.
    pub(super) fn unmark_trashed_pieces(&mut self, block: ContentHash) -> Result<(), Error> {
        if self.outcome.usage.trash.pieces > 0 && self.rows.is_in_trash(block)? {
            for (_, hash) in self.pieces_of(block)? {
                self.unmark_trashed(hash)?;
            }
        }
        Ok(())
    }

    /// Lists the pieces that this node may have of a block, each with its hash.
    fn pieces_of(&self, block: ContentHash) -> Result<Vec<(Piece, ContentHash)>, Error> {
        if self.lists_shards() {
            Ok(Vec::from_iter(self.rows.possible_pieces(block)?))
        } else {
            // A node without any shards saves the lookup.
            Ok(vec![(Piece::Whole, block)])
        }
    }

    /// Marks a kept piece as trashed, and counts it in the usage of the trash. A piece in the
    /// remote tier stays there, and one on a disk is no longer due to be sent there. Does nothing
    /// if the piece is absent, is only cached, or is trashed already.
    fn mark_trashed(&mut self, hash: ContentHash, is_shard: bool) -> Result<(), Error> {
        let Some(copy) = self.rows.copy(hash)? else {
            return Ok(());
        };
        if !copy.is_kept || self.rows.has(tables::TRASHED, &hash.0)? {
            return Ok(());
        }
        let size = copy.size;
        let is_offloaded =
            self.outcome.usage.remote.is_some() && self.rows.has(tables::OFFLOADED, &hash.0)?;
        // In the row, `None` in place of a disk stands for the remote tier.
        let disk = if is_offloaded {
            self.outcome.usage.trash.remote_bytes += size;
            None
        } else {
            let disk = self.disk_of(hash)?;
            self.withdraw_from_remote(hash, size)?;
            self.outcome.usage.trash.bytes += size;
            self.update_disk_usage(disk, |usage| usage.trashed_bytes += size);
            Some(disk.0)
        };
        self.outcome.usage.trash.pieces += 1;
        self.outcome.usage.trash.shards += u64::from(is_shard);
        self.rows
            .insert(tables::TRASHED, &hash.0, (size, disk, is_shard));
        Ok(())
    }

    /// Undoes [`Self::mark_trashed`], because the piece is needed again, moves or is gone. Does
    /// nothing if the piece is not trashed.
    pub(super) fn unmark_trashed(&mut self, hash: ContentHash) -> Result<(), Error> {
        let usage = &mut self.outcome.usage.trash;
        if usage.pieces == 0 {
            return Ok(());
        }
        let Some(row) = self.rows.get(tables::TRASHED, &hash.0)? else {
            return Ok(());
        };
        let (size, disk, is_shard) = row.value();
        usage.pieces -= 1;
        usage.shards -= u64::from(is_shard);
        if let Some(disk) = disk {
            usage.bytes -= size;
            self.update_disk_usage(DiskId(disk), |usage| {
                usage.trashed_bytes = usage.trashed_bytes.saturating_sub(size)
            });
        } else {
            // A piece without a disk is in the remote tier.
            usage.remote_bytes -= size;
        }
        self.rows.remove(tables::TRASHED, &hash.0);
        // The piece may be due for the remote tier again.
        self.newly_kept.push(hash);
        Ok(())
    }
}
