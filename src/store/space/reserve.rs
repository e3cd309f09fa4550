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
//! 4. Other programs cannot take the part of the reserve that the [`ballast`] holds. While there is
//!    one, the log may use all of the reserve except half of the ballast's size.
//! 5. If a write fails anyway, the store is degraded (read-only). The runtime reopens it when space
//!    is available again.
//!
//! Bytes that are on their way to the disk count as written. All this is about the data folder; a
//! further disk only leaves its reserve free.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_platform::file::{Space, space};
use gossip_cdn_platform::host;

use super::ballast;
use crate::disks::file::TempFile;
use crate::{FileSystem, Reserve, Shared};

/// With fewer bytes than this free beyond the reserve, the node accepts nothing more from other
/// nodes. It is about the size of one message.
const MIN_FREE: u64 = 1 << 20;

/// An estimate of the most bytes that a record takes in the tables: a record with the longest
/// names, plus the pages that the previous commit still needs.
const RECORD_BYTES: u64 = 16 << 10;

/// With fewer bytes than this free for blocks, the journal is checkpointed at once, so that the
/// disk's free space accounts for its rows.
const NEARLY_FULL: u64 = 64 << 20;

/// The most bytes by which the tables grow for one byte of the journal. A row changes a page of 4
/// KiB, and the old page stays until a later commit.
const GROWTH: u64 = 10;

/// The most bytes by which the tables grow for one byte of a small block. Short blocks share pages,
/// which may be half empty.
const BLOCK_GROWTH: u64 = 2;

/// Returns the headroom for a disk of `size` bytes: 5 %, but at least twice what the tail of the
/// log takes, and at most what about a million records take. A tiny disk gives a quarter.
fn headroom(size: u64) -> u64 {
    (size / 20).clamp(128 << 20, 1 << 30).min(size / 4)
}

/// Returns the most bytes by which the tables grow for `bytes` of the journal, of which `blocks`
/// bytes are the content of small blocks.
pub(crate) fn growth(bytes: u64, blocks: u64) -> u64 {
    bytes.saturating_sub(blocks) * GROWTH + blocks * BLOCK_GROWTH
}

impl FileSystem {
    /// Measures the file system that contains `path`.
    pub(crate) fn of(path: &Path, reserve: Reserve) -> io::Result<Self> {
        let Space { size, free } = space(path)?;
        let reserve = match reserve {
            // 5% of the disk, but at most 1 GiB.
            Reserve::Usual => (size / 20).min(1 << 30),
            Reserve::Bytes(bytes) => bytes,
        };
        Ok(Self {
            size,
            free,
            reserve,
            headroom: if reserve > 0 { headroom(size) } else { 0 },
            ballast: 0,
        })
    }

    /// Returns the bytes that blocks must leave free: the reserve and the headroom.
    pub(crate) fn unavailable_to_blocks(self) -> u64 {
        self.reserve.saturating_add(self.headroom)
    }

    /// Returns the bytes that the log must leave free.
    fn unavailable_to_log(self) -> u64 {
        if self.ballast > 0 {
            ballast::full_size(self.reserve) / 2
        } else {
            self.reserve / 2
        }
    }
}

/// Disk space that is reserved for a write to a block file. Drop it when the bytes are written.
#[must_use]
pub(crate) struct Reservation<'shared> {
    reserved_bytes: &'shared AtomicU64,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.reserved_bytes.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

impl Shared {
    /// The file system of the data folder. The ballast counts as free.
    pub(crate) fn file_system(&self) -> io::Result<FileSystem> {
        let disk = FileSystem::of(&self.folder.dir, self.options.reserve)?;
        let ballast = self.folder.ballast.held();
        Ok(FileSystem {
            free: disk.free.saturating_add(ballast),
            ballast,
            ..disk
        })
    }

    /// Creates the ballast, or gives it back what it has released, as far as there is room.
    pub(crate) async fn refill_ballast(self: &Arc<Self>) {
        // A simulated disk has the free space that its test sets, whatever its files hold.
        if host::is_simulated() {
            return;
        }
        let refill = self.run_blocking(|shared| {
            let disk = FileSystem::of(&shared.folder.dir, shared.options.reserve)?;
            let size = ballast::full_size(disk.reserve);
            shared.folder.ballast.resize(size, disk.free)
        });
        if let Err(error) = refill.await {
            tracing::debug!(%error, "cannot hold the reserve as a file");
        }
    }

    /// Returns whether `bytes` more of blocks would leave the reserve and the headroom free. Bytes
    /// on their way to the disk count as written. Without a reserve, only the free space counts.
    pub(crate) fn room_for(&self, bytes: u64) -> io::Result<bool> {
        // Read these before the free space: a byte that reaches the disk meanwhile then counts
        // twice, instead of not at all.
        let queued = self.queue.weight() as u64 * BLOCK_GROWTH;
        let reserved = self.reserved_bytes.load(Ordering::SeqCst);
        let table_growth = self.owed.load(Ordering::Relaxed);

        let disk = self.file_system()?;
        if disk.reserve == 0 {
            return Ok(disk.free >= bytes);
        }
        let unavailable = disk
            .unavailable_to_blocks()
            .saturating_add(reserved + queued + table_growth);
        Ok(disk.free >= bytes.saturating_add(unavailable))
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

    /// Reserves `bytes` in the data folder for a write to a block file, so that no other writer
    /// counts on the same room. Fails with [`io::ErrorKind::StorageFull`] if there is no room.
    pub(crate) fn reserve_room(&self, bytes: u64) -> io::Result<Reservation<'_>> {
        // Reserve first and check afterwards, so that concurrent callers see each other's bytes.
        self.reserved_bytes.fetch_add(bytes, Ordering::SeqCst);
        let reservation = Reservation {
            reserved_bytes: &self.reserved_bytes,
            bytes,
        };
        self.require_room(0)?;
        Ok(reservation)
    }

    /// Reserves room for writing `written` more bytes to `file`, on whichever disk it is. The file
    /// is to have `length` bytes in all.
    pub(crate) fn reserve_room_in(
        &self,
        file: &TempFile,
        length: u64,
        written: u64,
    ) -> io::Result<Reservation<'_>> {
        if !file.disk().is_further() {
            return self.reserve_room(written);
        }
        // A further disk keeps its own account, so nothing is reserved in the data folder.
        file.reserve(self.usage_of(file.disk()), length, written)?;
        Ok(Reservation {
            reserved_bytes: &self.reserved_bytes,
            bytes: 0,
        })
    }

    /// Returns whether a message and this many `records` would leave the reserve free. If not,
    /// wakes the writer to evict any excess of cache.
    pub(crate) fn has_room(&self, records: usize) -> bool {
        let record_bytes = (records as u64).saturating_mul(RECORD_BYTES);
        let has_room =
            self.free_beyond(|disk| disk.reserve) >= MIN_FREE.saturating_add(record_bytes);
        // Other programs may have filled the disk. The next commit evicts cache.
        if !has_room && self.excess() > 0 {
            self.queue.wake();
        }
        has_room
    }

    /// Returns whether the log has not used up its part of the reserve.
    pub(crate) fn has_room_for_log(&self) -> bool {
        self.free_beyond(FileSystem::unavailable_to_log) > 0
    }

    /// Returns whether the disk has little or no room for blocks.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.free_beyond(FileSystem::unavailable_to_blocks) < NEARLY_FULL
    }

    /// Returns how many bytes are free beyond the disk's `threshold`, minus those by which the
    /// tables are about to grow.
    ///
    /// The result is unlimited if there is no reserve or the disk cannot be measured. Writes then
    /// go on until the disk is full.
    fn free_beyond(&self, threshold: fn(FileSystem) -> u64) -> u64 {
        let disk = match self.file_system() {
            Ok(disk) if disk.reserve > 0 => disk,
            Ok(_) | Err(_) => return u64::MAX,
        };
        let table_growth = self.owed.load(Ordering::Relaxed);
        disk.free
            .saturating_sub(threshold(disk))
            .saturating_sub(table_growth)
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
        let first = store.shared.reserve_room(most).unwrap();
        assert!(store.shared.reserve_room(most).is_err());
        drop(first);
        assert!(store.shared.reserve_room(most).is_ok());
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
