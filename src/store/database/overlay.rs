//! A copy-on-write overlay that opens the database without writing to its file: writes are kept in
//! memory.
//!
//! redb writes a flag and some bookkeeping whenever it opens a database. A full or failing disk
//! would refuse these writes, and the node could then not even serve reads. The overlay accepts the
//! writes instead. They can be discarded afterwards.
//!
//! 1. The underlying file never changes.
//! 2. After the overlay is closed, it no longer reads the file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::{Access, before_access};
use parking_lot::{Mutex, RwLock};
use redb::{BackendError, StorageBackend};

/// A file that is only read, with a layer of writes in memory above it.
#[derive(Debug)]
pub(crate) struct Overlay {
    path: PathBuf,
    below: RwLock<Option<File>>,
    above: Mutex<Above>,
}

#[derive(Debug)]
struct Above {
    length: u64,
    /// The writes with their offsets, the oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Overlay {
    /// Creates an overlay without writes above the file at `path`.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let above = Above {
            length: file.metadata()?.len(),
            writes: Vec::new(),
        };
        Ok(Self {
            path: path.to_owned(),
            below: RwLock::new(Some(file)),
            above: Mutex::new(above),
        })
    }

    /// Fills `out` from the underlying file. Bytes beyond the end of the file read as zeros.
    fn read_below(&self, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        let file = self.below.read();
        let file = file
            .as_ref()
            .ok_or_else(|| io::Error::other("the database is closed"))?;
        before_access(&self.path, Access::Read)?;
        while !out.is_empty() {
            let count = file.read_at(out, offset)?;
            if count == 0 {
                out.fill(0);
                return Ok(());
            }
            out = &mut out[count..];
            offset += count as u64;
        }
        Ok(())
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.above.lock().length)
    }

    /// Reads the file, and then applies the writes in memory to the result, the oldest first.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset + out.len() as u64 > self.above.lock().length {
            return Err(BackendError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        self.read_below(offset, out)?;
        for (write_offset, written) in &self.above.lock().writes {
            copy_overlap(written, *write_offset, out, offset);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.above.lock().length = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.above.lock().writes.push((offset, data.to_vec()));
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        *self.below.write() = None;
        Ok(())
    }
}

/// Copies those bytes of `source` into `target` that both have at the same offsets of the file.
fn copy_overlap(source: &[u8], source_offset: u64, target: &mut [u8], target_offset: u64) {
    let start = source_offset.max(target_offset);
    let source_start = usize::try_from(start - source_offset).unwrap_or(usize::MAX);
    let target_start = usize::try_from(start - target_offset).unwrap_or(usize::MAX);
    if let Some(source) = source.get(source_start..)
        && let Some(target) = target.get_mut(target_start..)
    {
        let length = source.len().min(target.len());
        target[..length].copy_from_slice(&source[..length]);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::*;

    const PAGE: usize = 4096;

    proptest! {
        #![proptest_config(crate::fixture::cases(200))]
        #[test]
        fn it_reads_as_a_file_that_was_written_and_the_file_below_stays(
            below in prop::collection::vec(any::<u8>(), 0..3 * PAGE),
            writes in prop::collection::vec((0..4 * PAGE, prop::collection::vec(any::<u8>(), 1..2 * PAGE)), 0..6),
        ) {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(&below).unwrap();
            let overlay = Overlay::open(file.path()).unwrap();
            let mut expected = below.clone();
            for (offset, data) in writes {
                expected.resize(expected.len().max(offset + data.len()), 0);
                expected[offset..offset + data.len()].copy_from_slice(&data);
                overlay.set_len(expected.len() as u64).unwrap();
                overlay.write(offset as u64, &data).unwrap();
            }
            let mut found = vec![1; expected.len()];
            overlay.read(0, &mut found).unwrap();
            prop_assert!(found == expected);
            let middle = expected.len() / 2;
            let mut found = vec![1; expected.len() - middle];
            overlay.read(middle as u64, &mut found).unwrap();
            prop_assert!(found == expected[middle..]);
            prop_assert!(overlay.read(1, &mut vec![0; expected.len()]).is_err(), "there is nothing behind the end");
            prop_assert!(std::fs::read(file.path()).unwrap() == below);
            overlay.close().unwrap();
            prop_assert!(expected.is_empty() || overlay.read(0, &mut [0]).is_err());
        }
    }
}
