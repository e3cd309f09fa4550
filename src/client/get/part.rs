//! Writes and hashes downloaded bytes. An unfinished download is kept in a part file (`NAME.part`).
//!
//! 1. A part file is locked, so only one download at a time writes it.
//! 2. A part file that is longer than the blob cannot be resumed, so it is truncated to zero.
//! 3. The hash also covers the bytes that were already in the file, so a resumed download is
//!    verified as a whole.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_model::blocks::Extent;

use super::hasher::BlockHasher;
use crate::error::Error;

/// `NAME.part`.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) path: PathBuf,
    /// Locked while it is open.
    file: File,
}

impl Part {
    /// Opens or makes the part file of `target`, with a pipe that continues at its end.
    pub(super) fn open(target: &Path, wanted: &Extent) -> Result<(Self, Pipe<'static>), Error> {
        let path = target.with_added_extension("part");
        let doing = |error: io::Error| Error::of_file("write", &path, &error);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(doing)?;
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
        if file.metadata().map_err(doing)?.len() > wanted.size {
            file.set_len(0).map_err(doing)?;
        }
        let output = file.try_clone().map_err(doing)?;
        let mut pipe = Pipe::new(Box::new(output), wanted);
        pipe.taken = read_into(&file, &mut pipe.hasher)
            .map_err(|error| Error::of_file("read", &path, &error))?;
        Ok((Self { path, file }, pipe))
    }

    /// Removes the file, because its bytes are useless.
    pub(super) fn remove(self) -> Result<(), Error> {
        std::fs::remove_file(&self.path)
            .map_err(|error| Error::of_file("remove", &self.path, &error))
    }

    /// Leaves the file for the next attempt, unless it is empty.
    pub(super) fn leave(self) -> Result<(), Error> {
        match self.file.metadata() {
            Ok(metadata) if metadata.len() == 0 => self.remove(),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Renames the file to `target`, once its bytes are on the disk.
    pub(super) fn publish(self, target: &Path) -> Result<(), Error> {
        let published = self
            .file
            .sync_all()
            .and_then(|()| std::fs::rename(&self.path, target));
        published.map_err(|error| Error::of_file("write", target, &error))
    }
}

/// The hash of a file.
pub fn hash_of(path: &Path) -> Result<ContentHash, Error> {
    hash_by(path, BlockHasher::default())
}

pub(super) fn hash_by(path: &Path, mut hasher: BlockHasher) -> Result<ContentHash, Error> {
    let read = File::open(path).and_then(|file| read_into(&file, &mut hasher));
    read.and_then(|_| hasher.finish())
        .map_err(|error| Error::of_file("read", path, &error))
}

/// Hashes the rest of a file, and returns its length. BLAKE3 is fast only with large pieces.
fn read_into(file: &File, hasher: &mut BlockHasher) -> io::Result<u64> {
    io::copy(&mut io::BufReader::with_capacity(64 << 10, file), hasher)
}

/// Writes and hashes bytes.
pub(super) struct Pipe<'a> {
    output: Box<dyn Write + 'a>,
    hasher: BlockHasher,
    /// Bytes that went in, including those that were there before.
    pub(super) taken: u64,
}

impl<'a> Pipe<'a> {
    /// A pipe into `output`, for the bytes of that file.
    pub(super) fn new(output: Box<dyn Write + 'a>, wanted: &Extent) -> Self {
        Self {
            output,
            hasher: BlockHasher::like(wanted),
            taken: 0,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.output.write_all(bytes)?;
        self.hasher.write_all(bytes)?;
        self.taken += bytes.len() as u64;
        Ok(())
    }

    /// Writes everything that is left, and returns the hash of all bytes.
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
    fn a_part_is_resumed_at_its_end_unless_it_is_too_long() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("b.iso");
        for (length, resumed) in [(0, 0), (4, 4), (10, 10), (11, 0)] {
            std::fs::write(folder.path().join("b.iso.part"), vec![0; length]).unwrap();
            assert_eq!(Part::open(&target, &file_of(10)).unwrap().1.taken, resumed);
        }
    }

    #[test]
    fn a_resumed_download_is_hashed_as_a_whole() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let path = folder.path().join("x.part");
        std::fs::write(&path, "abc").unwrap();
        let (part, mut pipe) = Part::open(&target, &file_of(7)).unwrap();
        pipe.push(b"de").unwrap();
        pipe.push(b"fg").unwrap();
        assert_eq!(pipe.taken, 7);
        assert_eq!(pipe.finish().unwrap(), ContentHash::of(b"abcdefg"));
        part.publish(&target).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"abcdefg");
        assert!(!path.exists());
        assert_eq!(hash_of(&target).unwrap(), ContentHash::of(b"abcdefg"));
    }

    #[test]
    fn only_a_part_with_bytes_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let path = folder.path().join("x.part");
        Part::open(&target, &file_of(6)).unwrap().0.leave().unwrap();
        assert!(!path.exists());
        std::fs::write(&path, "abc").unwrap();
        Part::open(&target, &file_of(6)).unwrap().0.leave().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"abc");
    }

    #[test]
    fn two_downloads_do_not_share_a_part() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("x");
        let first = Part::open(&target, &file_of(6)).unwrap();
        assert!(
            Part::open(&target, &file_of(6))
                .err()
                .unwrap()
                .to_string()
                .contains("another download")
        );
        drop(first);
        assert!(Part::open(&target, &file_of(6)).is_ok());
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
            Pipe::new(Box::new(Full), &file_of(1))
                .push(b"x")
                .unwrap_err()
                .kind(),
            io::ErrorKind::StorageFull
        );
    }
}
