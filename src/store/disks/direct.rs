//! Direct I/O: writes that bypass the page cache (`O_DIRECT`).
//!
//! A block file is written once, and is not read until it is durable. Writing it through the page
//! cache would use memory and take four times the CPU time (`proposals/0017-bytes.md`).
//!
//! 1. If the file system refuses a direct write, the bytes go through the page cache. The file's
//!    content is the same.
//! 2. Direct writes are not durable until the file is synced with fsync.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::blocks::writer::aligned::AlignedBuffer;

/// The address, offset and length of a direct write are multiples of this, in bytes. It is enough
/// for every device.
pub(crate) const PAGE: usize = 4096;

/// Writes `bytes` at `offset`. Whole pages bypass the page cache, and the rest goes through it.
pub(super) fn write(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let (pages, rest) = bytes.split_at(bytes.len() / PAGE * PAGE);

    // Direct I/O needs an aligned address, so pages at any other address are copied first.
    let mut copy;
    let mut aligned = pages;
    if pages.as_ptr().align_offset(PAGE) != 0 {
        copy = AlignedBuffer::with_capacity(pages.len());
        copy.extend_from_slice(pages);
        aligned = copy.as_ref();
    }

    let direct_write = set_direct(file, true).and_then(|()| file.write_all_at(aligned, offset));
    set_direct(file, false)?;
    if direct_write.is_err() {
        // The file system may not support direct I/O.
        file.write_all_at(pages, offset)?;
    }
    file.write_all_at(rest, offset + pages.len() as u64)
}

/// Sets whether writes to an open file go around the cache.
#[cfg(target_os = "linux")]
pub(super) fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = rustix::fs::fcntl_getfl(file)?;
    flags.set(rustix::fs::OFlags::DIRECT, is_direct);
    Ok(rustix::fs::fcntl_setfl(file, flags)?)
}

/// Refuses to turn on direct I/O, which is used only on Linux.
#[cfg(not(target_os = "linux"))]
pub(super) fn set_direct(_: &File, is_direct: bool) -> io::Result<()> {
    if is_direct {
        Err(io::ErrorKind::Unsupported.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::noise;

    /// Tests the folder for temporary files, and `/dev/shm`, where many systems refuse direct
    /// writes.
    #[test]
    fn a_file_holds_what_was_written_whatever_the_way() {
        let folders = [std::env::temp_dir(), "/dev/shm".into()];
        for folder in folders.into_iter().filter(|folder| folder.is_dir()) {
            for pieces in [
                &[1][..],
                &[PAGE],
                &[3 * PAGE, 2 * PAGE + 5],
                &[2 * PAGE, 0, 4 * PAGE, 1],
                &[5, PAGE, 7],
            ] {
                let file = tempfile::NamedTempFile::new_in(&folder).unwrap();
                let mut expected = Vec::new();
                for (n, length) in (0..).zip(pieces) {
                    let bytes = noise(*length, n);
                    write(file.as_file(), expected.len() as u64, &bytes).unwrap();
                    expected.extend(bytes);
                }
                assert!(
                    std::fs::read(file.path()).unwrap() == expected,
                    "{pieces:?}"
                );
            }
        }
    }
}
