//! Open files on a [`Disk`]. Each system call, including the one that closes a file, runs on a
//! thread that may access that disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bao_tree::io::sync::ReadAt;
use bytes::Bytes;
use gossip_cdn_platform::file::{Access, before_access, fill_if_cached};

use super::disk::Disk;
use super::shelves::remove;
use super::{DiskUsage, direct, threads};
use crate::folder::faults::Operation;
use crate::folder::sync_dir;

/// An open file. Clones share it.
#[derive(Clone)]
pub(crate) struct DiskFile(Arc<Open>);

struct Open {
    disk: Arc<Disk>,
    /// Is `None` only while this value is being dropped.
    file: Option<File>,
}

/// A file without its final name. It is removed when dropped, unless it got that name.
pub(crate) struct TempFile {
    pub(super) path: PathBuf,
    pub(crate) file: DiskFile,
    /// Whether the file has got its final name.
    is_renamed: AtomicBool,
    pub(crate) unlisted: Arc<Unlisted>,
}

/// The bytes of a file that count against the limit of a further disk until this is dropped. Keep
/// it until the database lists the file.
pub(crate) struct Unlisted {
    disk: Arc<Disk>,
    bytes: AtomicU64,
}

impl DiskFile {
    pub(super) fn new(disk: &Arc<Disk>, file: File) -> Self {
        Self(Arc::new(Open {
            disk: Arc::clone(disk),
            file: Some(file),
        }))
    }

    pub(crate) fn disk(&self) -> &Arc<Disk> {
        &self.0.disk
    }

    fn file(&self) -> &File {
        self.0
            .file
            .as_ref()
            .expect("a file is open until it is dropped")
    }

    /// Runs `work` with the file, on a thread that may access its disk, and waits for the result.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Disk, &File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        self.disk().run(move || work(this.disk(), this.file()))
    }

    /// Writes through the page cache, and updates the disk's free space.
    pub(crate) fn write(&self, offset: u64, bytes: &Bytes) -> io::Result<()> {
        self.write_with(offset, bytes, |file, offset, bytes| {
            file.write_all_at(bytes, offset)
        })
    }

    /// Writes bytes that will not be read soon with direct I/O, and updates the disk's free space.
    pub(crate) fn write_around_cache(&self, offset: u64, bytes: &Bytes) -> io::Result<()> {
        self.write_with(offset, bytes, direct::write)
    }

    /// Writes `bytes` at `offset` with the function `write`, on a thread that may access the disk.
    /// Then updates what is known of the disk's free space.
    fn write_with(
        &self,
        offset: u64,
        bytes: &Bytes,
        write: fn(&File, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let bytes = bytes.clone();
        self.run(move |disk, file| {
            disk.faults
                .inject(&disk.root, file, Operation::Write(offset, &bytes))?;
            write(file, offset, &bytes)?;
            disk.measure()
        })
    }

    /// Makes the bytes of the file durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.run(|disk, file| {
            disk.faults.inject(&disk.root, file, Operation::Sync)?;
            file.sync_data()
        })
    }

    /// Makes the next reads come from the disk itself.
    pub(crate) fn drop_page_cache(&self) -> io::Result<()> {
        self.run(|_, file| {
            crate::database::drop_page_cache(file);
            Ok(())
        })
    }

    pub(crate) fn length(&self) -> io::Result<u64> {
        self.run(|_, file| Ok(file.metadata()?.len()))
    }

    /// See [`fill_if_cached`]. This never waits for the disk.
    pub(crate) fn fill_if_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        self.disk().is_online() && fill_if_cached(self.file(), offset, buffer)
    }

    /// Reads `length` bytes at `offset` even if the disk is offline, with a timeout. A disk that
    /// was unmounted, or that hangs only in writes, can still supply them.
    pub(crate) fn read_even_if_offline(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let this = self.clone();
        threads::run_with_timeout(move || {
            // A direct write that hangs has left the file in direct mode.
            direct::set_direct(this.file(), false)?;
            before_access(&this.disk().root, Access::Read)?;
            let mut bytes = vec![0; length];
            FileExt::read_exact_at(this.file(), &mut bytes, offset)?;
            Ok(bytes)
        })
    }
}

/// Reads from a `file` of `disk`. Call it on a thread that may access that disk.
fn read_from(disk: &Disk, file: &File, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
    disk.faults.inject(&disk.root, file, Operation::Read)?;
    FileExt::read_at(file, buffer, position)
}

impl ReadAt for DiskFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if self.disk().is_usable_from_this_thread() {
            return read_from(self.disk(), self.file(), position, buffer);
        }

        // Another thread cannot borrow `buffer`, so it reads into a buffer of its own.
        let mut bytes = vec![0; buffer.len()];
        let bytes = self.run(move |disk, file| {
            let count = read_from(disk, file, position, &mut bytes)?;
            bytes.truncate(count);
            Ok(bytes)
        })?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

impl Drop for Open {
    /// Closes the file. That may hang on a further disk, so there a thread of the disk does it.
    fn drop(&mut self) {
        if let Some(file) = self.file.take()
            && let Some(queues) = &self.disk.queues
        {
            queues.bytes.queue(move || drop(file));
        }
    }
}

impl TempFile {
    /// Wraps the open `file` at `path`. The file is removed when it is dropped.
    pub(super) fn new(path: PathBuf, file: DiskFile) -> Self {
        let unlisted = Arc::new(Unlisted {
            disk: Arc::clone(file.disk()),
            bytes: 0.into(),
        });
        Self {
            path,
            file,
            is_renamed: false.into(),
            unlisted,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn disk(&self) -> &Arc<Disk> {
        self.file.disk()
    }

    /// Opens a second handle to the file, for writing.
    pub(crate) fn reopen(&self) -> io::Result<DiskFile> {
        let disk = Arc::clone(self.disk());
        let path = self.path.clone();
        self.disk().run(move || {
            let file = File::options().write(true).open(path)?;
            Ok(DiskFile::new(&disk, file))
        })
    }

    /// Reserves room on a further disk for the file to grow to `length` bytes, of which
    /// `next_write` are about to be written. Fails with [`io::ErrorKind::StorageFull`].
    pub(crate) fn reserve(&self, usage: DiskUsage, length: u64, next_write: u64) -> io::Result<()> {
        let reserved = self.unlisted.bytes.load(Ordering::Relaxed);
        let more = length.saturating_sub(reserved);
        self.disk().admit(usage, more, next_write)?;
        self.unlisted.bytes.fetch_add(more, Ordering::Relaxed);
        Ok(())
    }

    /// Syncs the file, and durably renames it to `name` in `dir`, which is on the same disk.
    pub(crate) fn keep(&self, dir: &Path, name: &str) -> io::Result<()> {
        self.file.sync()?;
        self.rename(dir.join(name))?;
        let dir = dir.to_owned();
        self.disk().run(move || sync_dir(&dir))
    }

    /// Renames the file. From then on it is not removed when it is dropped.
    pub(super) fn rename(&self, to: PathBuf) -> io::Result<()> {
        let from = self.path.clone();
        self.disk()
            .run_on_name_queue(move || std::fs::rename(from, to))?;
        self.is_renamed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Deletes the file without waiting for a further disk. Readers that have it open can continue.
    pub(crate) fn unlink(&self) {
        let path = self.path.clone();
        self.disk().run_later(move || {
            if let Err(error) = remove(&path) {
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    "cannot remove a temporary file; it will be removed at the next start"
                );
            }
        });
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.is_renamed.load(Ordering::Relaxed) {
            self.unlink();
        }
    }
}

impl Drop for Unlisted {
    fn drop(&mut self) {
        self.disk.condition.lock().unlisted -= *self.bytes.get_mut();
    }
}
