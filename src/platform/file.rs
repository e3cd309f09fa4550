//! Replaces files atomically and durably, and asks the [`host`] about their disks.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::{host, threads};

/// What is about to be done to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It is opened or read.
    Read,
    /// It is created, written, resized or synced.
    Write,
}

/// The size of a file system, and how much of it this user can still fill, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Its size.
    pub size: u64,
    /// Its free space. That is 0 if no further file can be created.
    pub free: u64,
}

/// A value that changes when a folder is replaced, or gains or loses a subfolder.
pub type Fingerprint = [i128; 4];

/// A file that has been locked, and is unlocked when this is dropped.
///
/// Closing the file would not be enough. While another thread starts a child process, that process
/// has a copy of the descriptor, and would keep the lock for a moment.
#[derive(Debug)]
pub struct Locked(pub File);

impl Drop for Locked {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        self.0.unlock().ok();
    }
}

/// Fails if a test has made the disk of `path` fail. Call this before each access to a file.
pub fn before_access(path: &Path, access: Access) -> io::Result<()> {
    host::current().before_access(path, access)
}

/// Measures the file system that contains `path`.
pub fn space(path: &Path) -> io::Result<Space> {
    host::current().space(path)
}

/// Fills `buffer` from `offset` on if all those bytes are in the page cache, and returns whether it
/// did. Never waits for the disk.
pub fn fill_if_cached(file: &File, offset: u64, buffer: &mut [u8]) -> bool {
    host::current().fill_if_cached(file, offset, buffer)
}

/// Returns whether the host is a simulated machine, whose runs must not depend on the real file
/// system's times, devices, inode numbers or allocation.
fn is_simulated() -> bool {
    threads::processors().is_none()
}

/// Returns the fingerprint of a folder. On a simulated machine it is only the number of entries.
pub fn fingerprint(folder: &Path) -> io::Result<Fingerprint> {
    if is_simulated() {
        let entries = fs::read_dir(folder)?.count();
        return Ok([i128::try_from(entries).unwrap_or(i128::MAX), 0, 0, 0]);
    }
    let metadata = folder.metadata()?;
    Ok([
        metadata.ino().into(),
        metadata.nlink().into(),
        metadata.ctime().into(),
        metadata.ctime_nsec().into(),
    ])
}

/// Returns the bytes that a file takes on its disk. Its holes count only on a simulated machine.
pub fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = path.metadata()?;
    if is_simulated() {
        return Ok(metadata.len());
    }
    // The operating system counts in units of 512 bytes.
    Ok(metadata.blocks().saturating_mul(512))
}

/// Returns whether `path` is on the same file system as `folder`. On a simulated machine, that
/// holds only if it is inside `folder`, and nothing is on the root file system.
pub fn is_on_file_system_of(path: &Path, folder: &Path) -> io::Result<bool> {
    if is_simulated() {
        return Ok(folder != Path::new("/") && path.starts_with(folder));
    }
    Ok(path.metadata()?.dev() == folder.metadata()?.dev())
}

/// Replaces or creates `path` as a file with these bytes that only this user can read. Returns the
/// open file, positioned at its end. After a crash, `path` has its old or its new bytes.
///
/// The bytes are first written to `draft`, which must be on the same file system, and which nobody
/// else may be using. This function blocks. After an error, `path` has its old or its new bytes,
/// and the draft is removed.
pub fn replace(path: &Path, draft: &Path, bytes: &[u8]) -> io::Result<File> {
    before_access(path, Access::Write)?;
    // A draft that a crash has left may have other permissions.
    remove_if_present(draft)?;
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(draft)?;

    let written = file
        .write_all(bytes)
        .and_then(|()| publish(&file, draft, path));
    if let Err(error) = written {
        // The first error is the one to report.
        fs::remove_file(draft).ok();
        return Err(error);
    }
    Ok(file)
}

/// Removes a file. A missing file is not an error.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Syncs a file that was written at `draft`, renames it to `path`, and syncs the folder, which
/// makes that name durable.
pub fn publish(file: &File, draft: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(draft, path)?;
    // The parent of a bare file name is the empty path, which cannot be opened.
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_replaced_file_is_private_even_if_a_crash_has_left_a_public_draft() {
        let folder = tempfile::tempdir().unwrap();
        let [path, draft] = ["file", "draft"].map(|name| folder.path().join(name));
        for left in [&path, &draft] {
            fs::write(left, "older and longer").unwrap();
            fs::set_permissions(left, fs::Permissions::from_mode(0o644)).unwrap();
        }
        replace(&path, &draft, b"new")
            .unwrap()
            .write_all(b" and more")
            .unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new and more");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert!(!draft.exists());
    }

    #[test]
    fn a_failure_leaves_no_draft() {
        let folder = tempfile::tempdir().unwrap();
        let draft = folder.path().join("draft");
        assert!(replace(&folder.path().join("missing/file"), &draft, b"secret").is_err());
        assert!(!draft.exists());
    }
}
