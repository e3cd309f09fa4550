//! Handles a full disk (ENOSPC): as the free space shrinks, the least important writes stop first.
//!
//! 1. Blocks leave the reserve free, and above it the *headroom*. When no more is free, uploads
//!    are refused with status 507 and no copies are fetched, but the node still learns of every
//!    write in its network.
//! 2. Records and messages may use the headroom. When only the reserve is left, messages are
//!    refused too, and the node accepts no blob updates by gossip, except deletes of blobs that it
//!    already has.
//! 3. The log of ordered writes may use half of the reserve, because a node cannot skip a part of
//!    it. The other half is for deletes and for the node's own bookkeeping.
//! 4. If a write fails anyway, the store is degraded (read-only). The runtime reopens it when space
//!    is available again.
//!
//! Bytes that are on their way to the disk count as written. All this is about the data folder; a
//! further disk only leaves its reserve free.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disks::file::TempFile;
use crate::{FileSystem, Reserve, Shared};

/// With fewer bytes than this free beyond the reserve, the node takes nothing more that other nodes
/// send. About what one message brings.
const LEAST: u64 = 1 << 20;

/// About how many bytes a record takes in the tables at most: one with the longest names, and the
/// pages that the commit before still needs.
const RECORD: u64 = 16 << 10;

/// With fewer bytes than this free for blocks, the tables take the journal's rows at once, so
/// that the free space of the disk counts them.
const NEAR: u64 = 64 << 20;

/// Most bytes that the tables take for one byte of the journal. A row changes a page of 4 KiB, and
/// the old page stays until a later commit.
const GROWTH: u64 = 10;

/// The same for one byte of a small block. Short ones share pages, which may be half empty.
const BLOCK_GROWTH: u64 = 2;

/// The headroom on a disk of that size: 5 %, but at least twice what the tail of the log takes, and
/// at most what about a million records take. A tiny disk gives a quarter.
fn headroom(size: u64) -> u64 {
    (size / 20).clamp(128 << 20, 1 << 30).min(size / 4)
}

/// Most bytes that the tables take for `bytes` of the journal, of which `blocks` are the content
/// of small blocks.
pub(crate) fn growth(bytes: u64, blocks: u64) -> u64 {
    bytes.saturating_sub(blocks) * GROWTH + blocks * BLOCK_GROWTH
}

impl FileSystem {
    pub(crate) fn of(path: &Path, reserve: Reserve) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let size = disk.f_blocks.saturating_mul(disk.f_frsize);
        let reserve = match reserve {
            Reserve::Usual => (size / 20).min(1 << 30),
            Reserve::Bytes(bytes) => bytes,
        };
        // If no file can be created, no byte counts as free. Some file systems do not count files.
        let is_out_of_files = disk.f_files > 0 && disk.f_favail == 0;
        let free = if is_out_of_files {
            0
        } else {
            disk.f_bavail.saturating_mul(disk.f_frsize)
        };
        Ok(Self {
            size,
            free,
            reserve,
            headroom: if reserve > 0 { headroom(size) } else { 0 },
        })
    }

    /// The bytes that blocks leave free.
    pub(crate) fn closed_to_blocks(self) -> u64 {
        self.reserve.saturating_add(self.headroom)
    }
}

/// Room on the disk for bytes of a block file. Drop it when they are written.
#[must_use]
pub(crate) struct Claim<'shared> {
    claimed: &'shared AtomicU64,
    bytes: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claimed.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

impl Shared {
    /// The file system of the data folder.
    pub(crate) fn file_system(&self) -> io::Result<FileSystem> {
        FileSystem::of(&self.folder.dir, self.options.reserve)
    }

    /// Whether that many bytes of blocks would leave the reserve and the headroom free.
    pub(crate) fn room_for(&self, bytes: u64) -> io::Result<bool> {
        // Read these first: a byte that reaches the disk meanwhile then counts twice, instead of
        // not at all.
        let queued = self.queue.weight() as u64 * BLOCK_GROWTH;
        let coming =
            self.claimed.load(Ordering::SeqCst) + queued + self.owed.load(Ordering::Relaxed);
        let disk = self.file_system()?;
        let kept_free = if disk.reserve > 0 {
            disk.closed_to_blocks().saturating_add(coming)
        } else {
            0
        };
        Ok(disk.free >= bytes.saturating_add(kept_free))
    }

    /// Fails with [`io::ErrorKind::StorageFull`] if there is no room for that many bytes of
    /// blocks.
    pub(crate) fn require_room(&self, bytes: u64) -> io::Result<()> {
        if self.room_for(bytes)? {
            Ok(())
        } else {
            Err(io::ErrorKind::StorageFull.into())
        }
    }

    /// The same for a block that is about to be written to a file. No other writer counts on the
    /// same room.
    pub(crate) fn claim_room(&self, bytes: u64) -> io::Result<Claim<'_>> {
        self.claimed.fetch_add(bytes, Ordering::SeqCst);
        let claim = Claim {
            claimed: &self.claimed,
            bytes,
        };
        self.require_room(0).map(|()| claim)
    }

    /// The same for a file on any disk, which is to have `length` bytes, and gets `written` of them
    /// now.
    pub(crate) fn claim_room_in(
        &self,
        file: &TempFile,
        length: u64,
        written: u64,
    ) -> io::Result<Claim<'_>> {
        if !file.disk().is_further() {
            return self.claim_room(written);
        }
        file.grow(self.usage_of(file.disk()), length, written)
            .map(|()| Claim {
                claimed: &self.claimed,
                bytes: 0,
            })
    }

    /// Whether a message and that many records would leave the reserve free.
    pub(crate) fn has_room(&self, records: usize) -> bool {
        let has_room = self.spare_beyond(|disk| disk.reserve)
            >= LEAST.saturating_add((records as u64).saturating_mul(RECORD));
        // Other programs may have filled the disk. The next commit removes cache.
        if !has_room && self.excess() > 0 {
            self.queue.wake();
        }
        has_room
    }

    /// Whether half of the reserve is still free.
    pub(crate) fn has_room_for_log(&self) -> bool {
        self.spare_beyond(|disk| disk.reserve / 2) > 0
    }

    /// Whether the disk has little or no room for blocks.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.spare_beyond(FileSystem::closed_to_blocks) < NEAR
    }

    /// Bytes free beyond a part of the disk, without those that the tables are about to take.
    /// Unlimited if there is no reserve or the disk cannot be asked: then a write fails when the
    /// disk is full.
    fn spare_beyond(&self, part: fn(FileSystem) -> u64) -> u64 {
        let Some(disk) = self.file_system().ok().filter(|disk| disk.reserve > 0) else {
            return u64::MAX;
        };
        disk.free
            .saturating_sub(part(disk))
            .saturating_sub(self.owed.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture::options;
    use crate::{Options, Reserve, Store};

    #[test]
    fn the_log_may_use_half_of_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let free = Store::open(dir.path(), options())
            .unwrap()
            .0
            .file_system()
            .unwrap()
            .free;
        for (reserve, has_room) in [
            (free / 2, [true, true]),
            (free / 2 * 3, [false, true]),
            (free * 3, [false, false]),
        ] {
            let (store, _writer) = Store::open(
                dir.path(),
                Options {
                    reserve: Reserve::Bytes(reserve),
                    ..options()
                },
            )
            .unwrap();
            assert_eq!(
                [store.shared.has_room(0), store.shared.has_room_for_log()],
                has_room,
                "{reserve} of {free}"
            );
        }
    }

    #[test]
    fn two_writers_do_not_count_on_the_same_room() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _writer) = Store::open(
            dir.path(),
            Options {
                reserve: Reserve::Bytes(1),
                ..options()
            },
        )
        .unwrap();
        let most = store.shared.space().room / 3 * 2;
        let first = store.shared.claim_room(most).unwrap();
        assert!(store.shared.claim_room(most).is_err());
        drop(first);
        assert!(store.shared.claim_room(most).is_ok());
    }

    #[test]
    fn records_to_be_written_count_unless_there_is_no_reserve() {
        let dir = tempfile::tempdir().unwrap();
        for (reserve, has_room) in [
            (0, [true, true]),
            (1, [true, false]),
            (u64::MAX, [false, false]),
        ] {
            let (store, _writer) = Store::open(
                dir.path(),
                Options {
                    reserve: Reserve::Bytes(reserve),
                    ..options()
                },
            )
            .unwrap();
            assert_eq!(
                [0, usize::MAX].map(|records| store.shared.has_room(records)),
                has_room,
                "{reserve}"
            );
        }
    }
}
