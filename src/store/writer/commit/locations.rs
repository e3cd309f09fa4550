//! Keeps the [`Location`] of each block file, and the usage of each further disk.
//!
//! A block has one location. If it gets a file on another disk, the earlier file becomes a stray.
//! That is deleted in a later commit, when no write guards the block, because such a write
//! may be giving a new file the same name.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::disks::removal::{Reason, Removal};
use crate::disks::{DiskId, DiskUsage, Location};
use crate::{Shared, tables};

impl Batch<'_> {
    /// Notes where the new file of a block is. If it was here before, it must not be cache.
    pub(super) fn locate(
        &mut self,
        hash: ContentHash,
        size: u64,
        location: Location,
    ) -> Result<(), Error> {
        if let Some((_, old)) = self.rows.file(hash)? {
            self.unlocate(hash, size)?;
            self.outcome
                .strays
                .extend((old.disk != location.disk).then_some((old.disk, hash)));
        }
        self.outcome.filled.insert(location.disk);
        self.rows.insert(
            tables::LOCATIONS,
            &hash.0,
            (location.disk.0, location.serial),
        );
        self.count_on(location.disk, |usage| {
            (usage.files, usage.bytes) = (usage.files + 1, usage.bytes + size)
        });
        Ok(())
    }

    /// Forgets where the file of a block is.
    pub(super) fn unlocate(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let disk = self.disk_of(hash)?;
        self.rows.remove(tables::LOCATIONS, &hash.0);
        self.count_on(disk, |usage| {
            (usage.files, usage.bytes) = (
                usage.files.saturating_sub(1),
                usage.bytes.saturating_sub(size),
            )
        });
        Ok(())
    }

    /// The disk that has a block. A small one is in the data folder.
    pub(super) fn disk_of(&self, hash: ContentHash) -> Result<DiskId, Error> {
        if self.outcome.usage.disks.is_empty() {
            Ok(DiskId::FOLDER)
        } else {
            Ok(self.rows.location(hash)?.disk)
        }
    }

    pub(super) fn count_on(&mut self, disk: DiskId, change: impl FnOnce(&mut DiskUsage)) {
        if disk != DiskId::FOLDER {
            change(self.outcome.usage.disks.entry(disk).or_default());
            self.outcome.usage.disks.retain(|_, usage| usage.files > 0);
        }
    }

    /// Deletes those files on a disk that are still strays.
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
            let reason = match self.rows.file(hash)? {
                Some((_, location)) if shared.online_disk(location.disk).is_none() => {
                    // The block is about to be missing, and a check then finds this file.
                    online.chores.lock().needs_check = true;
                    continue;
                }
                Some((_, location)) if location.disk == disk => continue,
                Some(_) => Reason::Replaced,
                None if self.rows.lacks(hash)? || self.rows.is_pinned(hash)? => continue,
                None if online.is_taken_over() => Reason::GivenUp,
                None => Reason::Unnamed,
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
                self.outcome.strays.push((disk, hash));
            }
        }
        Ok(())
    }
}
