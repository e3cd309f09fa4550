//! Keeps the [`Location`] of each block file, and the usage of each further disk.
//!
//! A block has one location. If it gets a file on another disk, the earlier file becomes a stray.
//! A stray is deleted in a later commit, when no write guards the block, because such a write
//! may be giving a new file the same name.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::disks::removal::{Reason, Removal};
use crate::disks::{DiskId, DiskUsage, Location};
use crate::{Shared, tables};

impl Batch<'_> {
    /// Stores the location of a block's new file. An earlier file on another disk becomes a stray.
    ///
    /// The block must not be marked as cache, because its cached bytes would stay counted on the
    /// old disk.
    pub(super) fn set_location(
        &mut self,
        hash: ContentHash,
        size: u64,
        location: Location,
    ) -> Result<(), Error> {
        if let Some((_, old_location)) = self.rows.file(hash)? {
            self.remove_location(hash, size)?;
            if old_location.disk != location.disk {
                self.outcome.strays.push((old_location.disk, hash));
            }
        }
        self.outcome.filled.insert(location.disk);
        self.rows.insert(
            tables::LOCATIONS,
            &hash.0,
            (location.disk.0, location.serial),
        );
        self.update_disk_usage(location.disk, |usage| {
            usage.files += 1;
            usage.bytes += size;
        });
        Ok(())
    }

    /// Removes the location of a block's file, and subtracts the file from the usage of its disk.
    pub(super) fn remove_location(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let disk = self.disk_of(hash)?;
        self.rows.remove(tables::LOCATIONS, &hash.0);
        self.update_disk_usage(disk, |usage| {
            usage.files = usage.files.saturating_sub(1);
            usage.bytes = usage.bytes.saturating_sub(size);
        });
        Ok(())
    }

    /// Returns the disk that has a block. A small block is in the data folder, and so is every
    /// block while no further disk has any.
    pub(super) fn disk_of(&self, hash: ContentHash) -> Result<DiskId, Error> {
        if self.outcome.usage.disks.is_empty() {
            Ok(DiskId::FOLDER)
        } else {
            Ok(self.rows.location(hash)?.disk)
        }
    }

    /// Applies `change` to the usage counters of `disk`, and removes them if the disk has no files
    /// left. Does nothing for the data folder, because only further disks have such counters.
    pub(super) fn update_disk_usage(&mut self, disk: DiskId, change: impl FnOnce(&mut DiskUsage)) {
        if disk != DiskId::FOLDER {
            change(self.outcome.usage.disks.entry(disk).or_default());
            self.outcome.usage.disks.retain(|_, usage| usage.files > 0);
        }
    }

    /// Deletes the files of these blocks from `disk`, if they are still strays: files that the
    /// database does not list on that disk, and that nothing needs.
    pub(crate) fn delete_strays(
        &mut self,
        disk: DiskId,
        hashes: &[ContentHash],
        shared: &Shared,
    ) -> Result<(), Error> {
        let Some(online) = shared.online_disk(disk) else {
            return Ok(());
        };
        for &hash in hashes {
            let reason = if let Some((_, listed)) = self.rows.file(hash)? {
                if shared.online_disk(listed.disk).is_none() {
                    // The listed file is on an offline disk, so the block is about to be missing. A
                    // check of this disk then finds this file.
                    online.chores.lock().needs_check = true;
                    continue;
                }
                if listed.disk == disk {
                    // The database lists this very file.
                    continue;
                }
                // Another disk has the block's file.
                Reason::Replaced
            } else if self.rows.lacks(hash)? || self.rows.is_pinned(hash)? {
                // The node needs this block, and has no other copy of it.
                continue;
            } else if online.is_taken_over() {
                // The operator has allowed deleting the unknown files of an earlier node.
                Reason::GivenUp
            } else {
                // No record refers to the block.
                Reason::Unnamed
            };

            if self.guards.condemn_files(hash) {
                self.remove_bytes(
                    disk,
                    Removal {
                        hash,
                        size: None,
                        reason,
                    },
                )?;
            } else {
                // A write guards the block, and may be giving a new file this name. Try again
                // later.
                self.outcome.strays.push((disk, hash));
            }
        }
        Ok(())
    }
}
