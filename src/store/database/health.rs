//! Tracks whether the store is healthy or degraded (read-only after a disk error), and why.
//!
//! Only the first error is recorded and logged. Later errors are ignored until the store has
//! recovered.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::Error;
use tokio::sync::watch;

use super::checked::Observer;

/// Why the store cannot write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Degraded {
    /// The error that the disk reported.
    pub why: String,
    /// Whether the disk was full.
    pub no_room: bool,
}

impl Degraded {
    pub(crate) fn of_io(error: &io::Error) -> Self {
        Self {
            why: error.to_string(),
            no_room: is_full(error),
        }
    }

    pub(crate) fn of(error: &Error) -> Self {
        let no_room = matches!(error, Error::Io(error) if is_full(error));
        Self {
            why: error.to_string(),
            no_room,
        }
    }
}

/// Returns whether an error comes from the operating system, and not from a check of the bytes.
pub(crate) fn is_disk_error(error: &Error) -> bool {
    matches!(error, Error::Io(error) if error.raw_os_error().is_some())
}

/// Returns whether an error means that the disk or the quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// The health of a store.
#[derive(Debug, Default)]
pub(crate) struct Health {
    degraded: watch::Sender<Option<Degraded>>,
    /// Errors since the start.
    errors: AtomicU64,
    reopenings: AtomicU64,
    /// Flipped bits that were corrected in the database since the start.
    corrected_bits: AtomicU64,
    /// Whether a page of the database has failed its checksum since the last triage.
    has_mismatch: AtomicBool,
    /// Whether the operating system has failed an operation on the database since the start.
    has_disk_error: AtomicBool,
}

impl Observer for Health {
    fn on_corrected(&self) {
        tracing::error!(
            "corrected a flipped bit in the database; check the disk that holds the data folder"
        );
        self.corrected_bits.fetch_add(1, Ordering::Relaxed);
    }

    /// Fails the read, degrades the store, and makes its reopening begin with a triage.
    fn on_mismatch(&self, page: u64, _: &[u8]) -> io::Result<()> {
        let error = io::Error::new(
            io::ErrorKind::InvalidData,
            format!("page {page} of the database does not match its checksum"),
        );
        self.has_mismatch.store(true, Ordering::Release);
        self.degrade(Degraded::of_io(&error));
        Err(error)
    }
}

impl Health {
    /// Degrades the store, because an operation on the file of the database has failed.
    pub(super) fn on_io_error(&self, error: &io::Error) {
        if error.raw_os_error().is_some() {
            self.has_disk_error.store(true, Ordering::Relaxed);
        }
        self.degrade(Degraded::of_io(error));
    }

    /// Returns whether the disk may have caused that error. redb can report a page that it could
    /// not read as corrupt.
    pub(crate) fn blames_disk_for(&self, error: &Error) -> bool {
        is_disk_error(error) || self.has_disk_error()
    }

    /// Returns whether the operating system has failed an operation on the database.
    pub(crate) fn has_disk_error(&self) -> bool {
        self.has_disk_error.load(Ordering::Relaxed)
    }

    /// Marks the store as degraded (read-only), and logs why. Does nothing if it is degraded
    /// already.
    pub(crate) fn degrade(&self, degraded: Degraded) {
        self.degraded.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(
                "the store is degraded to read-only: {}; the node will try to reopen the store",
                degraded.why
            );
            self.errors.fetch_add(1, Ordering::Relaxed);
            *current = Some(degraded);
            true
        });
    }

    /// Marks the store as healthy: it can write again.
    pub(crate) fn recover(&self) {
        if self.degraded.send_replace(None).is_some() {
            tracing::info!("the store has recovered and accepts writes again");
        }
    }

    /// Marks the store as healthy without logging it, because the store is not in use yet.
    pub(crate) fn recover_silently(&self) {
        self.degraded.send_replace(None);
    }

    /// Counts a reopening.
    pub(crate) fn note_reopening(&self) {
        self.reopenings.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<Degraded>> {
        self.degraded.subscribe()
    }

    pub(crate) fn degraded(&self) -> Option<Degraded> {
        self.degraded.borrow().clone()
    }

    pub(crate) fn corrected_bits(&self) -> u64 {
        self.corrected_bits.load(Ordering::Relaxed)
    }

    /// Returns whether the database needs a triage before it is opened again.
    pub(crate) fn has_mismatch(&self) -> bool {
        self.has_mismatch.load(Ordering::Acquire)
    }

    pub(super) fn clear_mismatch(&self) {
        self.has_mismatch.store(false, Ordering::Release);
    }

    /// Returns how often the store has failed, and how often it was reopened.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (
            self.errors.load(Ordering::Relaxed),
            self.reopenings.load(Ordering::Relaxed),
        )
    }
}
