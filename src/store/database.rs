//! Opens the embedded database (redb), and reopens it after a disk error. Handles to the store stay
//! valid throughout.
//!
//! After an I/O error, redb refuses every operation, including reads. So until the file is
//! reopened, the store serves the last commit through a read-only [`Overlay`].
//!
//! 1. At most one database handle is open on the file. Opening a new handle ends all access through
//!    the previous handle.
//! 2. Every I/O error on the file is reported to [`Health`], which marks the store as degraded
//!    (read-only).
//! 3. Every page that is read from the file is verified ([`checked`]). After a mismatch,
//!    [`triage`] decides whether the database can be opened again.

pub(super) mod checked;
pub(super) mod health;
pub(super) mod overlay;
pub(super) mod triage;
pub(super) mod trim;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use checked::{Checked, sums_path};
use health::Health;
use overlay::Overlay;
use parking_lot::{Mutex, RwLock};
use redb::{
    BackendError, Builder, DatabaseError, Error, ReadTransaction, ReadableDatabase, StorageBackend,
    WriteTransaction,
};
use trim::Marks;

use super::folder::faults::{Faults, Operation};
use super::space::ballast::Ballast;

/// The database of a store, which can be closed and opened again.
pub(super) struct Database {
    /// `None` while the database is being opened, or if it cannot be opened.
    database: RwLock<Option<redb::Database>>,
    cache_bytes: usize,
    /// Held during a checkpoint, while the last commit may not be in the file yet.
    pub(super) checkpoint: Mutex<()>,
    pub(super) health: Arc<Health>,
    pub(super) marks: Marks,
    faults: Faults,
    ballast: Arc<Ballast>,
}

impl Database {
    /// Creates a handle that has no open database yet.
    pub(super) fn new(
        cache_bytes: usize,
        health: Arc<Health>,
        faults: Faults,
        ballast: Arc<Ballast>,
    ) -> Self {
        Self {
            database: RwLock::default(),
            cache_bytes,
            checkpoint: Mutex::default(),
            health,
            marks: Marks::default(),
            faults,
            ballast,
        }
    }

    /// Returns how many bytes of pages a commit may change, so that they all stay in the cache
    /// until it ends.
    pub(super) fn largest_commit(&self) -> usize {
        (self.cache_bytes / 4).max(1 << 20)
    }

    /// Begins to read the last commit.
    pub(super) fn begin_read(&self) -> Result<ReadTransaction, Error> {
        let database = self.database.read();
        Ok(database
            .as_ref()
            .ok_or(Error::DatabaseClosed)?
            .begin_read()?)
    }

    /// Begins a write transaction. There is only one at a time.
    pub(super) fn begin_write(&self) -> Result<WriteTransaction, Error> {
        let database = self.database.read();
        Ok(database
            .as_ref()
            .ok_or(Error::DatabaseClosed)?
            .begin_write()?)
    }

    /// Opens a database, and creates it if it does not exist. Readers and the writer use it only
    /// after [`Self::put`].
    pub(super) fn open(&self, path: &Path) -> Result<redb::Database, Error> {
        Ok(self.build(self.open_files(path)?)?)
    }

    /// Opens the file of a database and the file of its checksums, and creates them if they do not
    /// exist.
    fn open_files(&self, path: &Path) -> io::Result<Checked<DatabaseFile>> {
        let data = self.open_file(path, self.marks.clone(), self.faults.clone())?;
        // No trim punches holes into the checksums. Unit tests plan no faults there, because the
        // errors of both files are handled alike.
        let sums = self.open_file(&sums_path(path), Marks::default(), Faults::default())?;
        self.checked(data, sums)
    }

    fn open_file(&self, path: &Path, marks: Marks, faults: Faults) -> io::Result<DatabaseFile> {
        // Only the owner may read the database: it holds a private key.
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        Ok(DatabaseFile {
            path: path.to_owned(),
            file: RwLock::new(Some(file)),
            health: Arc::clone(&self.health),
            marks,
            faults,
            ballast: Arc::clone(&self.ballast),
        })
    }

    fn checked<B: StorageBackend>(&self, data: B, sums: B) -> io::Result<Checked<B>> {
        Checked::new(data, sums, Arc::<Health>::clone(&self.health))
    }

    fn build(&self, file: impl StorageBackend) -> Result<redb::Database, DatabaseError> {
        Builder::new()
            .set_cache_size(self.cache_bytes)
            .create_with_backend(file)
    }

    /// Makes this the database that is read and written from now on.
    pub(super) fn put(&self, database: redb::Database) {
        *self.database.write() = Some(database);
    }

    /// Closes the database. Reads fail from now on.
    pub(super) fn close(&self) {
        self.marks.cancel();
        *self.database.write() = None;
    }

    /// Replaces the open database by the last commit on disk, for reading only. If that fails, so
    /// do all reads until the store recovers.
    pub(super) fn open_read_only(&self, path: PathBuf) {
        self.marks.cancel();
        // Readers wait for this lock.
        let mut current = self.database.write();
        *current = None;
        match crate::catch_corruption(|| self.open_with_overlays(&path)) {
            Ok(database) => *current = Some(database),
            Err(error) => tracing::warn!(
                %error,
                "cannot reopen the failed database for reading; reads fail until the store \
                 recovers"
            ),
        }
    }

    /// Opens a database as it is on the disk, with all writes kept in memory.
    fn open_with_overlays(&self, path: &Path) -> Result<redb::Database, Error> {
        let data = uncached_overlay(path)?;
        let sums = uncached_overlay(&sums_path(path))?;
        let file = self.checked(data, sums)?;

        // The failed write may have torn the header, which is page 0. redb can still use it: it
        // picks the intact one of the two commits that the header names.
        // Even an empty read verifies the header's checksum. `accept` gives it a new one.
        let is_header_intact = file.read(0, &mut []).is_ok();
        if !is_header_intact {
            file.accept(0)?;
        }
        Ok(self.build(file)?)
    }
}

/// Opens a file below an [`Overlay`], after dropping its cached pages.
fn uncached_overlay(path: &Path) -> io::Result<Overlay> {
    drop_page_cache(&File::open(path)?);
    Overlay::open(path)
}

/// Drops the cached pages of a file, so that the next reads come from the disk. After a failed sync
/// the page cache may hold writes that never reached the disk.
pub(super) fn drop_page_cache(file: &File) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed) {
        tracing::debug!(%error, "cannot evict a file from the operating system's page cache");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// The file of a database, or of its checksums. The lock of the folder protects it.
#[derive(Debug)]
struct DatabaseFile {
    /// The path at which it was opened.
    path: PathBuf,
    /// `None` once it is closed. Closing waits for the operations under way.
    file: RwLock<Option<File>>,
    health: Arc<Health>,
    marks: Marks,
    faults: Faults,
    ballast: Arc<Ballast>,
}

impl DatabaseFile {
    /// Runs `act` on the file, and reports its error to [`Health`]. Fails if the file is closed.
    fn with_file<T>(&self, act: impl FnOnce(&File) -> io::Result<T>) -> Result<T, BackendError> {
        let file = self.file.read();
        let file = file
            .as_ref()
            .ok_or_else(|| io::Error::other("the database is closed"))?;
        Ok(act(file).inspect_err(|error| self.health.on_io_error(error))?)
    }

    /// Runs `act` through [`Self::with_file`], unless a test makes `operation` fail. A write or a
    /// resize that finds the disk full gets room from the ballast.
    fn perform(
        &self,
        operation: Operation<'_>,
        mut act: impl FnMut(&File) -> io::Result<()>,
    ) -> Result<(), BackendError> {
        self.with_file(|file| {
            self.faults.inject(&self.path, file, operation)?;
            match operation {
                Operation::Write(..) | Operation::Resize => {
                    self.ballast.write_with_room(|| act(file))
                }
                // A failed sync is never repeated: the system may have dropped the pages.
                Operation::Read | Operation::Sync => act(file),
            }
        })
    }
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.with_file(|file| Ok(file.metadata()?.len()))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.perform(Operation::Read, |file| file.read_exact_at(out, offset))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.perform(Operation::Resize, |file| file.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.perform(Operation::Sync, File::sync_data)
    }

    /// Writes to the file. Marks the pages first, so that a running trim punches no hole into them.
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.marks.mark(offset, data.len());
        self.perform(Operation::Write(offset, data), |file| {
            file.write_all_at(data, offset)
        })
    }

    fn close(&self) -> Result<(), BackendError> {
        *self.file.write() = None;
        Ok(())
    }
}
