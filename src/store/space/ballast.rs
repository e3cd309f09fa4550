//! The *ballast*: a file that holds a part of the reserve, so that other programs cannot take it.
//! It shrinks when the database finds the disk full, and grows again when there is room.
//!
//! 1. Its bytes count as free space, so no threshold of the [reserve](super::reserve) depends on
//!    whether it exists.
//! 2. It shrinks only after a write has failed, and by little more than that write needs. A program
//!    that goes on filling the disk therefore gets little of it.
//! 3. It grows only by what is free beyond its full size, so it never takes back what it has just
//!    released.
//! 4. It has no content. An operator may delete it at any time, and it is not kept open.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_platform::file::allocated_bytes;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::database::health::is_full;

/// The largest ballast in bytes. A guess: enough for tens of thousands of deletes, and little
/// enough for a laptop that runs several nodes.
const MAX_SIZE: u64 = 64 << 20;
/// How many bytes are released at a time for a write that has found the disk full.
const STEP: u64 = 64 << 10;

/// Returns the full size of the ballast for a reserve of that many bytes.
pub(crate) fn full_size(reserve: u64) -> u64 {
    reserve.min(MAX_SIZE)
}

/// The ballast of a data folder.
#[derive(Debug)]
pub(crate) struct Ballast {
    path: PathBuf,
    /// The length of the file in bytes; 0 if there is none.
    held: AtomicU64,
    /// Held while that length changes.
    resizing: Mutex<()>,
}

impl Ballast {
    /// Finds the ballast of the locked data folder `dir`. Creates none.
    pub(crate) fn open(dir: &Path) -> Self {
        let path = dir.join("reserve");
        let ballast = Self {
            held: length_of(&path).into(),
            path,
            resizing: Mutex::default(),
        };
        // A copy of the folder may have a sparse file, which holds no room.
        if allocated_bytes(&ballast.path).is_ok_and(|allocated| allocated < ballast.held()) {
            ballast.release(u64::MAX);
        }
        ballast
    }

    /// Returns how many bytes it holds.
    pub(crate) fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Calls `write` again and again, with some more bytes released each time, while it fails
    /// because the disk is full. Returns its last result.
    pub(crate) fn write_with_room(
        &self,
        mut write: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            match write() {
                Err(error) if is_full(&error) && self.release(STEP) => {}
                result => return result,
            }
        }
    }

    /// Gives up to `bytes` back to the file system. Returns whether it has released any.
    pub(crate) fn release(&self, bytes: u64) -> bool {
        let _resizing = self.resizing.lock();
        let before = length_of(&self.path);
        let after = before.saturating_sub(bytes);
        let is_released = before > 0 && self.file().and_then(|file| file.set_len(after)).is_ok();
        // A file that cannot shrink is of no use, so it must not count as free space.
        let held = if is_released { after } else { 0 };
        self.held.store(held, Ordering::Relaxed);
        is_released
    }

    /// Brings the file as near to `size` bytes as a disk with `free` bytes allows. Blocks.
    pub(crate) fn resize(&self, size: u64, free: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let before = length_of(&self.path);
        self.held.store(before, Ordering::Relaxed);
        let after = size.min(before + free.saturating_sub(size));
        if after == before {
            return Ok(());
        }

        let file = self.file()?;
        if after < before {
            file.set_len(after)?;
        } else if let Err(error) = self.allocate(&file, before..after) {
            file.set_len(before)?;
            return Err(error);
        }
        self.held.store(after, Ordering::Relaxed);
        Ok(())
    }

    fn file(&self) -> io::Result<File> {
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.path)
    }

    /// Makes a range at the end of the file occupy the disk.
    fn allocate(&self, file: &File, range: Range<u64>) -> io::Result<()> {
        let length = range.end - range.start;
        match fallocate(file, FallocateFlags::empty(), range.start, length) {
            Ok(()) if allocated_bytes(&self.path)? >= range.end => Ok(()),
            // ZFS reports success, but allocates nothing.
            Ok(()) | Err(Errno::OPNOTSUPP) => write_noise(file, range),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the length of a file, or 0 if it cannot be found out.
fn length_of(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// Fills a range of a file with bytes that no file system can compress.
fn write_noise(file: &File, range: Range<u64>) -> io::Result<()> {
    let mut noise = blake3::Hasher::new().finalize_xof();
    noise.set_position(range.start);
    let mut offset = range.start;
    while offset < range.end {
        let length = STEP.min(range.end - offset);
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        noise.fill(&mut bytes);
        file.write_all_at(&bytes, offset)?;
        offset += length;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 16 * STEP;

    fn full(dir: &Path) -> Ballast {
        let ballast = Ballast::open(dir);
        ballast.resize(SIZE, 2 * SIZE).unwrap();
        assert_eq!(allocated_bytes(&ballast.path).unwrap(), SIZE);
        ballast
    }

    #[test]
    fn a_write_gets_only_the_room_that_it_needs_and_fails_when_none_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = full(dir.path());
        let needing = |bytes| {
            ballast.write_with_room(|| {
                if SIZE - length_of(&ballast.path) < bytes {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                Ok(())
            })
        };
        needing(STEP + 1).unwrap();
        let broken = ballast.write_with_room(|| Err(io::Error::other("not a full disk")));
        assert!(broken.is_err());
        assert_eq!(Ballast::open(dir.path()).held(), SIZE - 2 * STEP);
        assert!(is_full(&needing(SIZE + 1).unwrap_err()));
        assert_eq!(ballast.held(), 0);
    }

    #[test]
    fn it_grows_only_by_what_is_free_beyond_its_size_and_follows_a_smaller_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::open(dir.path());
        for (size, free, held) in [
            (SIZE, SIZE, 0),
            (SIZE, SIZE + STEP, STEP),
            (SIZE, 9 * SIZE, SIZE),
            (STEP, 0, STEP),
        ] {
            ballast.resize(size, free).unwrap();
            assert_eq!([ballast.held(), length_of(&ballast.path)], [held; 2]);
        }
    }

    #[test]
    fn a_file_that_is_deleted_or_sparse_holds_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = full(dir.path());
        std::fs::remove_file(&ballast.path).unwrap();
        assert!(!ballast.release(STEP));
        assert_eq!(ballast.held(), 0);
        ballast.file().unwrap().set_len(SIZE).unwrap();
        assert_eq!(Ballast::open(dir.path()).held(), 0);
        full(dir.path());
    }

    #[test]
    fn noise_occupies_the_disk_where_nothing_can_be_allocated() {
        let dir = tempfile::tempdir().unwrap();
        let file = Ballast::open(dir.path()).file().unwrap();
        write_noise(&file, 0..STEP + 1).unwrap();
        assert_eq!(Ballast::open(dir.path()).held(), STEP + 1);
    }
}
