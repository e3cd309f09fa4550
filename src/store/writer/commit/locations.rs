//! Keeps the [`Location`] of each payload file, and the usage of each further disk.
//!
//! A payload has one location. If it gets a file on another disk, the earlier file becomes a stray. That is deleted in
//! a later commit, when no write has pinned the payload, because such a write may be giving a new file the same name.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::disks::{DiskId, DiskUsage, Location};
use crate::{Shared, tables};

/// A file that is to be deleted after the commit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deletion {
    pub(crate) hash: ContentHash,
    pub(crate) disk: DiskId,
    /// In bytes; 0 if it is not known.
    pub(crate) size: u64,
}

impl Batch<'_> {
    /// Notes where the new file of a payload is. If it was here before, it must not be cache.
    pub(super) fn locate(&mut self, hash: ContentHash, size: u64, location: Location) -> Result<(), Error> {
        if let Some((_, old)) = self.rows.file(hash)? {
            self.unlocate(hash, size)?;
            self.outcome.strays.extend((old.disk != location.disk).then_some((old.disk, hash)));
        }
        self.outcome.filled.insert(location.disk);
        self.rows.insert(tables::LOCATIONS, &hash.0, (location.disk.0, location.serial));
        self.count_on(location.disk, |usage| (usage.files, usage.bytes) = (usage.files + 1, usage.bytes + size));
        Ok(())
    }

    /// Forgets where the file of a payload is.
    pub(super) fn unlocate(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let disk = self.disk_of(hash)?;
        self.rows.remove(tables::LOCATIONS, &hash.0);
        self.count_on(disk, |usage| (usage.files, usage.bytes) = (usage.files.saturating_sub(1), usage.bytes.saturating_sub(size)));
        Ok(())
    }

    /// The disk that has a payload. A small one is in the data folder.
    pub(super) fn disk_of(&self, hash: ContentHash) -> Result<DiskId, Error> {
        if self.outcome.usage.disks.is_empty() { Ok(DiskId::FOLDER) } else { Ok(self.rows.location(hash)?.disk) }
    }

    pub(super) fn count_on(&mut self, disk: DiskId, change: impl FnOnce(&mut DiskUsage)) {
        if disk != DiskId::FOLDER {
            change(self.outcome.usage.disks.entry(disk).or_default());
            self.outcome.usage.disks.retain(|_, usage| usage.files > 0);
        }
    }

    /// Has the file of a condemned payload deleted, if it has one. Call it before its rows go.
    pub(super) fn delete_file(&mut self, hash: ContentHash) -> Result<(), Error> {
        let file = self.rows.file(hash)?;
        self.outcome.files.extend(file.map(|(size, location)| Deletion { hash, disk: location.disk, size }));
        Ok(())
    }

    /// Deletes those files on a disk that are still strays.
    pub(crate) fn delete_strays(&mut self, disk: DiskId, hashes: &[ContentHash], shared: &Shared) -> Result<(), Error> {
        for &hash in hashes {
            let is_needed = match self.rows.file(hash)? {
                Some((_, location)) if shared.online_disk(location.disk).is_none() => {
                    // The payload is about to be missing, and a check then finds this file.
                    shared.online_disk(disk).inspect(|disk| disk.chores.lock().needs_check = true);
                    true
                }
                Some((_, location)) => location.disk == disk,
                None => self.rows.lacks(hash)? || self.rows.is_pinned(hash)?,
            };
            if is_needed {
                continue;
            }
            if self.pins.condemn_files(hash) {
                self.outcome.collected.push(hash);
                self.outcome.files.push(Deletion { hash, disk, size: 0 });
            } else {
                self.outcome.strays.push((disk, hash));
            }
        }
        Ok(())
    }
}
