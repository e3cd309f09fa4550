//! Writes and hashes downloaded bytes. An unfinished download is kept in a partial file
//! (`NAME.part`).
//!
//! 1. A partial file is locked, so only one download at a time writes it.
//! 2. A partial file that is longer than the blob cannot be resumed, so it is truncated to zero.
//! 3. The hash also covers the bytes that were already in the file, so a resumed download is
//!    verified as a whole.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_model::blocks::Extent;
use rustix::fs::OFlags;

use super::hasher::BlockHasher;
use crate::error::Error;

/// The file `NAME.part`, in which a download is kept until it is complete and verified.
#[derive(Debug)]
pub(super) struct PartialFile {
    pub(super) path: PathBuf,
    /// Locked while it is open.
    file: File,
}

impl PartialFile {
    /// Opens or creates the partial file of `target`, and locks it. Also returns a writer that
    /// appends to the file, and has already hashed the bytes in it.
    pub(super) fn open(
        target: &Path,
        wanted: &Extent,
    ) -> Result<(Self, HashingWriter<'static>), Error> {
        let path = target.with_added_extension("part");
        let cannot_write = |error: io::Error| Error::of_file("write", &path, &error);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            // Another user of the folder may have put a link there, to any file of ours.
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&path)
            .map_err(cannot_write)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Error::Failed(format!(
                    "another download is writing {}",
                    path.display()
                )));
            }
            // The file system has no locks. If two downloads disturb each other, the hash at the
            // end shows it.
            Err(TryLockError::Error(_)) => {}
        }

        // A file that is longer than the blob cannot be a prefix of it.
        if file.metadata().map_err(cannot_write)?.len() > wanted.size {
            file.set_len(0).map_err(cannot_write)?;
        }

        // Both handles share their offset, so reading to the end also positions the writer there.
        let output = file.try_clone().map_err(cannot_write)?;
        let mut writer = HashingWriter::new(Box::new(output), wanted);
        writer.position = read_into(&file, &mut writer.hasher)
            .map_err(|error| Error::of_file("read", &path, &error))?;
        Ok((Self { path, file }, writer))
    }

    /// Removes the file, whose bytes are of no further use.
    pub(super) fn remove(self) -> Result<(), Error> {
        std::fs::remove_file(&self.path)
            .map_err(|error| Error::of_file("remove", &self.path, &error))
    }

    /// Keeps the file for the next attempt, or removes it if it is empty.
    pub(super) fn keep_unless_empty(self) -> Result<(), Error> {
        match self.file.metadata() {
            Ok(metadata) if metadata.len() == 0 => self.remove(),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Syncs the file to disk, and then renames it to `target`.
    pub(super) fn rename_to(self, target: &Path) -> Result<(), Error> {
        let cannot_write = |error: io::Error| Error::of_file("write", target, &error);
        self.file.sync_all().map_err(cannot_write)?;
        replace(&self.path, target).map_err(cannot_write)
    }
}

/// Renames the file `new` to `target`. If that replaces a file, the new one gets the permissions of
/// the old one, so that a private file does not become readable for others.
pub fn replace(new: &Path, target: &Path) -> io::Result<()> {
    if let Ok(old) = target.symlink_metadata()
        && old.is_file()
    {
        std::fs::set_permissions(new, old.permissions())?;
    }
    std::fs::rename(new, target)
}

/// Returns the BLAKE3 hash of the file at `path`.
pub fn hash_of(path: &Path) -> Result<ContentHash, Error> {
    hash_with(path, BlockHasher::default())
}

/// Returns the hash that `hasher` computes for the file at `path`.
pub(super) fn hash_with(path: &Path, mut hasher: BlockHasher) -> Result<ContentHash, Error> {
    let cannot_read = |error: io::Error| Error::of_file("read", path, &error);
    let file = File::open(path).map_err(cannot_read)?;
    read_into(&file, &mut hasher).map_err(cannot_read)?;
    hasher.finish().map_err(cannot_read)
}

/// Hashes the rest of `file`, and returns the number of bytes read. The buffer is large because
/// BLAKE3 is fast only with large chunks.
fn read_into(file: &File, hasher: &mut BlockHasher) -> io::Result<u64> {
    io::copy(&mut io::BufReader::with_capacity(64 << 10, file), hasher)
}

/// Writes downloaded bytes to an output, and hashes them.
pub(super) struct HashingWriter<'a> {
    output: Box<dyn Write + 'a>,
    hasher: BlockHasher,
    /// The number of bytes in the output, including those of an earlier attempt.
    pub(super) position: u64,
}

impl<'a> HashingWriter<'a> {
    /// Creates a writer to `output` for a file with the blocks of `wanted`.
    pub(super) fn new(output: Box<dyn Write + 'a>, wanted: &Extent) -> Self {
        Self {
            output,
            hasher: BlockHasher::for_extent(wanted),
            position: 0,
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.output.write_all(bytes)?;
        self.hasher.write_all(bytes)?;
        self.position += bytes.len() as u64;
        Ok(())
    }

    /// Flushes the output, and returns the hash of all bytes.
    pub(super) fn finish(mut self) -> io::Result<ContentHash> {
        self.output.flush()?;
        self.hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(size: u64) -> Extent {
        gossip_cdn_model::Block {
            hash: ContentHash([0; 32]),
            size,
        }
        .into()
    }

    #[test]
    fn a_partial_file_is_resumed_at_its_end_unless_it_is_too_long() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("b.iso");
        for (length, resumed) in [(0, 0), (4, 4), (10, 10), (11, 0)] {
            std::fs::write(folder.path().join("b.iso.part"), vec![0; length]).unwrap();
            assert_eq!(
                PartialFile::open(&target, &file_of(10)).unwrap().1.position,
                resumed
            );
        }
    }

    #[test]
    fn a_resumed_download_is_hashed_as_a_whole() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let path = folder.path().join("x.part");
        std::fs::write(&path, "abc").unwrap();
        let (partial, mut writer) = PartialFile::open(&target, &file_of(7)).unwrap();
        writer.write(b"de").unwrap();
        writer.write(b"fg").unwrap();
        assert_eq!(writer.position, 7);
        assert_eq!(writer.finish().unwrap(), ContentHash::of(b"abcdefg"));
        partial.rename_to(&target).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"abcdefg");
        assert!(!path.exists());
        assert_eq!(hash_of(&target).unwrap(), ContentHash::of(b"abcdefg"));
    }

    #[test]
    fn only_a_partial_file_with_bytes_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let path = folder.path().join("x.part");
        PartialFile::open(&target, &file_of(6))
            .unwrap()
            .0
            .keep_unless_empty()
            .unwrap();
        assert!(!path.exists());
        std::fs::write(&path, "abc").unwrap();
        PartialFile::open(&target, &file_of(6))
            .unwrap()
            .0
            .keep_unless_empty()
            .unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"abc");
    }

    #[test]
    fn two_downloads_do_not_share_a_partial_file() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let first = PartialFile::open(&target, &file_of(6)).unwrap();
        assert!(
            PartialFile::open(&target, &file_of(6))
                .err()
                .unwrap()
                .to_string()
                .contains("another download")
        );
        drop(first);
        assert!(PartialFile::open(&target, &file_of(6)).is_ok());
    }

    #[test]
    fn a_full_disk_is_told() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        assert_eq!(
            HashingWriter::new(Box::new(Full), &file_of(1))
                .write(b"x")
                .unwrap_err()
                .kind(),
            io::ErrorKind::StorageFull
        );
    }
}
