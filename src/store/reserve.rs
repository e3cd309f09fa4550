//! Handles a full disk (ENOSPC) by keeping some space in reserve.
//!
//! Even a delete has to write to the disk. The reserve leaves space for deletes and for the node's own bookkeeping.
//! When only the reserve is left:
//!
//! 1. Uploads and messages are refused with status 507. Downloads and deletes still work.
//! 2. The node accepts no blob updates by gossip, except deletes of blobs that it already has. The log of ordered
//!    writes may use half of the reserve, because a node cannot skip a part of it.
//! 3. If a write fails anyway, the store is degraded (read-only). The runtime reopens it when space is available again.

use std::io;
use std::sync::atomic::Ordering;

use super::{Disk, Reserve, Shared};

/// With fewer bytes than this free beyond the reserve, the node takes nothing more that other nodes send. About what
/// one message brings.
const LEAST: u64 = 1 << 20;

/// About how many bytes a record takes in the tables at most: one with the longest names, and the pages that the commit
/// before still needs.
const RECORD: u64 = 16 << 10;

/// With fewer bytes than this free beyond the reserve, the tables take the journal's rows at once, so that the free
/// space of the disk counts them.
const NEAR: u64 = 64 << 20;

/// Most bytes that the tables take for one byte of the journal. A row changes a page of 4 KiB, and the old page stays
/// until a later commit.
const GROWTH: u64 = 10;

impl Shared {
    pub(super) fn disk(&self) -> io::Result<Disk> {
        let disk = rustix::fs::statvfs(&self.folder.dir)?;
        let reserve = match self.options.reserve {
            Reserve::Usual => (disk.f_blocks.saturating_mul(disk.f_frsize) / 20).min(1 << 30),
            Reserve::Bytes(bytes) => bytes,
        };
        // If no file can be created, no byte counts as free. Some file systems do not count files.
        let is_out_of_files = disk.f_files > 0 && disk.f_favail == 0;
        Ok(Disk {
            size: disk.f_blocks.saturating_mul(disk.f_frsize),
            free: if is_out_of_files { 0 } else { disk.f_bavail.saturating_mul(disk.f_frsize) },
            reserve,
        })
    }

    pub(super) fn room_for(&self, bytes: u64) -> io::Result<bool> {
        let Disk { free, reserve, .. } = self.disk()?;
        Ok(free >= bytes.saturating_add(reserve))
    }

    /// Fails with [`io::ErrorKind::StorageFull`] if there is no room for that many bytes.
    pub(super) fn require_room(&self, bytes: u64) -> io::Result<()> {
        if self.room_for(bytes)? { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    /// Whether a message and that many records would leave the reserve free.
    pub(super) fn has_room(&self, records: usize) -> bool {
        let has_room = self.spare() >= LEAST.saturating_add((records as u64).saturating_mul(RECORD));
        // Other programs may have filled the disk. The next commit removes cache.
        if !has_room && self.excess() > 0 {
            self.queue.wake();
        }
        has_room
    }

    /// Whether half of the reserve is still free.
    pub(super) fn has_room_for_log(&self) -> bool {
        self.spare_beyond(|reserve| reserve / 2) > 0
    }

    /// Whether the disk is nearly down to its reserve.
    pub(super) fn is_near_reserve(&self) -> bool {
        self.spare() < NEAR
    }

    fn spare(&self) -> u64 {
        self.spare_beyond(|reserve| reserve)
    }

    /// Bytes free beyond a part of the reserve, without those that the tables are about to take. Unlimited if there is
    /// no reserve or the disk cannot be asked: then a write fails when the disk is full.
    fn spare_beyond(&self, part: fn(u64) -> u64) -> u64 {
        let Some(disk) = self.disk().ok().filter(|disk| disk.reserve > 0) else { return u64::MAX };
        let owed = self.journal_backlog.load(Ordering::Relaxed).saturating_mul(GROWTH);
        disk.free.saturating_sub(part(disk.reserve)).saturating_sub(owed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Options, Reserve, Store};
    use crate::fixture::options;

    #[test]
    fn the_log_may_use_half_of_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let free = Store::open(dir.path(), options()).unwrap().0.disk().unwrap().free;
        for (reserve, has_room) in [(free / 2, [true, true]), (free / 2 * 3, [false, true]), (free * 3, [false, false])] {
            let (store, _writer) = Store::open(dir.path(), Options { reserve: Reserve::Bytes(reserve), ..options() }).unwrap();
            assert_eq!([store.shared.has_room(0), store.shared.has_room_for_log()], has_room, "{reserve} of {free}");
        }
    }

    #[test]
    fn records_to_be_written_count_unless_there_is_no_reserve() {
        let dir = tempfile::tempdir().unwrap();
        for (reserve, has_room) in [(0, [true, true]), (1, [true, false]), (u64::MAX, [false, false])] {
            let (store, _writer) = Store::open(dir.path(), Options { reserve: Reserve::Bytes(reserve), ..options() }).unwrap();
            assert_eq!([0, usize::MAX].map(|records| store.shared.has_room(records)), has_room, "{reserve}");
        }
    }
}
