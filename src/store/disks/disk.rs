//! One disk: whether it is online, how much room it has, and the only way to touch it.
//!
//! 1. Work on the data folder runs on the caller's thread. The data folder is never offline; its
//!    errors degrade the store instead.
//! 2. Work on a further disk runs on that disk's [`Threads`]. A caller waits only while the disk is
//!    online, and then gets [`io::ErrorKind::ResourceBusy`].
//! 3. The names of files change in the order of the calls. So a deletion that nobody waits for
//!    never hits a later file.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;

use super::threads::{self, Threads};
use super::upkeep::Chores;
use super::{DiskId, DiskReport, DiskState, DiskUsage, marker};
use crate::folder::faults::Faults;
use crate::{FileSystem, Reserve};

/// How many threads read and write the files of a disk. A guess: enough for the queue of a disk
/// that spins.
pub(super) const WORKERS: usize = 8;
/// A disk on which a job takes longer than this is probed, and gets new files only if no other one
/// has room.
const SLOW: Duration = Duration::from_secs(1);
/// How often a caller that waits looks whether the disk has gone offline.
const LOOK: Duration = Duration::from_millis(100);

/// A place for block files.
pub(crate) struct Disk {
    pub(crate) id: DiskId,
    /// The folder that the operator has named.
    pub(super) path: PathBuf,
    /// The folder that holds the files.
    pub(super) root: PathBuf,
    pub(super) faults: Faults,
    /// `None` for the data folder.
    pub(super) queues: Option<Queues>,
    pub(super) reserve: Reserve,
    pub(super) condition: Mutex<Condition>,
    pub(crate) chores: Mutex<Chores>,
    /// Numbers temporary files, so that no two share a name.
    next: AtomicU64,
}

/// The threads of a further disk.
pub(super) struct Queues {
    pub(super) bytes: Threads,
    pub(super) names: Threads,
    pub(super) probes: Threads,
}

/// What is known of a further disk.
#[derive(Default)]
pub(super) struct Condition {
    /// Why it is offline.
    pub(super) trouble: Option<String>,
    /// Why it is read-only.
    pub(super) write_error: Option<String>,
    /// Whether the leftovers of earlier runs were removed since it came online.
    pub(super) is_prepared: bool,
    /// How often it has gone offline. Work that was queued before is not begun afterwards.
    outages: u64,
    /// Whether some work has failed since the last probe.
    pub(super) is_doubted: bool,
    pub(super) is_inherited: bool,
    /// Whether its marker has named another node at any time since the start.
    pub(super) was_inherited: bool,
    /// Whether an operator has said that the unknown files of an earlier node may be deleted.
    pub(super) is_taken_over: bool,
    /// Keeps other processes away while it is online.
    pub(super) lock: Option<File>,
    /// The most bytes of blocks, if the operator has chosen a number.
    pub(super) limit: Option<u64>,
    /// Its file system, as of the last write or probe.
    pub(super) file_system: FileSystem,
    /// Whether the data folder is on the same file system, and needs its headroom.
    pub(super) is_shared: bool,
    /// Whether it is on the root file system, as a mount point is whose disk is not mounted.
    pub(super) is_on_root: bool,
    /// Bytes of files that the database does not list yet.
    pub(super) unlisted: u64,
    /// Bytes of files that wait to be deleted.
    pub(super) freeing: u64,
}

impl Condition {
    /// The bytes of the file system that blocks may still use.
    fn free(&self) -> u64 {
        let FileSystem { free, reserve, .. } = self.file_system;
        free.saturating_sub(if self.is_shared {
            self.file_system.closed_to_blocks()
        } else {
            reserve
        })
    }

    /// The bytes that the limit still allows.
    fn allowed(&self, usage: DiskUsage) -> u64 {
        self.limit.map_or(u64::MAX, |limit| {
            limit.saturating_sub(usage.bytes + self.unlisted)
        })
    }
}

impl Disk {
    pub(crate) fn of_folder(dir: &Path, faults: Faults) -> Arc<Self> {
        let path = dir.to_owned();
        let root = dir.to_owned();
        let reserve = Reserve::default();
        let (condition, chores, next) = Default::default();
        Arc::new(Self {
            id: DiskId::FOLDER,
            path,
            root,
            faults,
            queues: None,
            reserve,
            condition,
            chores,
            next,
        })
    }

    /// A further disk. It is offline until a probe has succeeded.
    pub(super) fn further(
        id: DiskId,
        path: PathBuf,
        limit: Option<u64>,
        reserve: Reserve,
    ) -> io::Result<Arc<Self>> {
        let queues = Some(Queues {
            bytes: Threads::start(WORKERS)?,
            names: Threads::start(1)?,
            probes: Threads::start(1)?,
        });
        let condition = Condition {
            trouble: Some("it has not answered yet".to_owned()),
            limit,
            ..Condition::default()
        }
        .into();
        let root = marker::root(&path, id);
        let (faults, chores, next) = Default::default();
        Ok(Arc::new(Self {
            id,
            path,
            root,
            faults,
            queues,
            reserve,
            condition,
            chores,
            next,
        }))
    }

    /// Whether it is not the data folder.
    pub(crate) fn is_further(&self) -> bool {
        self.queues.is_some()
    }

    /// Whether the caller's thread may make system calls on it.
    pub(crate) fn is_at_hand(&self) -> bool {
        !self.is_further() || threads::is_on_disk_thread()
    }

    pub(crate) fn is_online(&self) -> bool {
        !self.is_further() || self.condition.lock().trouble.is_none()
    }

    /// Whether it is online, can be written, and is not being emptied.
    pub(crate) fn takes_files(&self) -> bool {
        let condition = self.condition.lock();
        condition.trouble.is_none() && condition.write_error.is_none() && condition.limit != Some(0)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.condition.lock().write_error.is_some()
    }

    /// Whether the operator wants its files moved to the other disks.
    pub(super) fn is_emptying(&self) -> bool {
        self.condition.lock().limit == Some(0)
    }

    pub(crate) fn is_taken_over(&self) -> bool {
        self.condition.lock().is_taken_over
    }

    /// Makes the next probe test the device itself.
    pub(crate) fn on_read_error(&self) {
        self.condition.lock().is_doubted = true;
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.condition.lock().is_inherited
    }

    /// Whether it may have shards that only their labels identify.
    pub(crate) fn was_inherited(&self) -> bool {
        self.condition.lock().was_inherited
    }

    /// Whether it is online, and may have files that the database has yet to learn of.
    pub(crate) fn may_have_unlisted_files(&self) -> bool {
        let is_checked = self.chores.lock().is_checked;
        self.is_online() && (!is_checked || self.is_inherited())
    }

    pub(super) fn is_slow(&self) -> bool {
        self.queues.as_ref().is_some_and(|queues| {
            [&queues.bytes, &queues.names, &queues.probes]
                .iter()
                .any(|of| of.delay(1) > SLOW)
        })
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn skip_numbers_until(&self, number: u64) {
        self.next
            .fetch_max(number.saturating_add(1), Ordering::Relaxed);
    }

    /// Reads or writes, and waits for the result.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_on(|queues| &queues.bytes, work)
    }

    /// Changes or looks up the names of files, after all earlier changes, and waits for the result.
    pub(super) fn run_in_order<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_on(|queues| &queues.names, work)
    }

    /// The same without waiting. An offline disk skips the work, and is tidied when it returns.
    pub(super) fn run_later(&self, work: impl FnOnce() + Send + 'static) {
        match &self.queues {
            None => work(),
            Some(queues) if self.is_online() => queues.names.queue(work),
            Some(_) => {}
        }
    }

    fn run_on<T: Send + 'static>(
        self: &Arc<Self>,
        which: fn(&Queues) -> &Threads,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Some(queues) = self.queues.as_ref().filter(|_| !self.is_at_hand()) else {
            return work().inspect_err(|error| self.doubt(error));
        };
        let disk = Arc::clone(self);
        let outages = self.outages()?;
        let (done, result) = mpsc::sync_channel(1);
        which(queues).queue(move || {
            if disk.outages().is_ok_and(|now| now == outages) {
                drop(done.send(work()));
            }
        });
        loop {
            match result.recv_timeout(LOOK) {
                Ok(result) => return result.inspect_err(|error| self.doubt(error)),
                Err(RecvTimeoutError::Timeout) if self.outages()? == outages => {}
                Err(_) => return Err(self.unavailable("it was offline")),
            }
        }
    }

    /// How often it has gone offline. Fails while it is offline.
    fn outages(&self) -> io::Result<u64> {
        let condition = self.condition.lock();
        condition
            .trouble
            .as_ref()
            .map_or(Ok(condition.outages), |trouble| {
                Err(self.unavailable(trouble))
            })
    }

    pub(super) fn unavailable(&self, why: impl std::fmt::Display) -> io::Error {
        io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("cannot use the disk {}: {why}", self.path.display()),
        )
    }

    pub(super) fn doubt(&self, error: &io::Error) {
        self.condition.lock().is_doubted |= error.kind() != io::ErrorKind::NotFound;
    }

    /// The error for a caller whose file could not be written here. Another attempt may find a
    /// better disk.
    pub(crate) fn blamed_for(&self, error: io::Error) -> io::Error {
        let is_plain = matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::ResourceBusy
        );
        if is_plain || !self.is_further() {
            error
        } else {
            self.unavailable(error)
        }
    }

    /// Makes a further disk offline. Returns whether it was online.
    pub(super) fn go_offline(&self, why: String) -> bool {
        let mut condition = self.condition.lock();
        let was_online = condition.trouble.replace(why).is_none();
        condition.is_prepared = false;
        condition.outages += u64::from(was_online);
        // An open file would keep the operator from unmounting it.
        if let Some((queues, lock)) = self.queues.as_ref().zip(condition.lock.take()) {
            queues.names.queue(move || drop(lock));
        }
        was_online
    }

    /// Asks the file system of a further disk for its free space. Call it on a thread of the disk.
    pub(super) fn measure(&self) -> io::Result<()> {
        if self.is_further() {
            let file_system = FileSystem::of(&self.root, self.reserve)?;
            self.condition.lock().file_system = file_system;
        }
        Ok(())
    }

    /// The bytes that new files may take on a further disk. Files that are being written count with
    /// their full size.
    pub(crate) fn room(&self, usage: DiskUsage) -> u64 {
        let condition = self.condition.lock();
        condition
            .free()
            .saturating_sub(condition.unlisted)
            .min(condition.allowed(usage))
    }

    /// The same, once the files that wait to be deleted are gone.
    pub(crate) fn room_soon(&self, usage: DiskUsage) -> u64 {
        let condition = self.condition.lock();
        (condition.free() + condition.freeing).min(condition.allowed(usage))
    }

    pub(super) fn unlisted(&self) -> u64 {
        self.condition.lock().unlisted
    }

    /// Counts `more` bytes as unlisted, if the limit allows them and the file system has room for
    /// `written` bytes.
    pub(super) fn admit(&self, usage: DiskUsage, more: u64, written: u64) -> io::Result<()> {
        let mut condition = self.condition.lock();
        if condition.allowed(usage) < more || condition.free() < written {
            return Err(io::ErrorKind::StorageFull.into());
        }
        condition.unlisted += more;
        Ok(())
    }

    pub(super) fn report(&self, usage: DiskUsage) -> DiskReport {
        let room = if self.takes_files() {
            self.room(usage)
        } else {
            0
        };
        let stuck = self.chores.lock().stuck.clone();
        let condition = self.condition.lock();
        let (state, reason) = match (&condition.trouble, condition.limit) {
            (Some(trouble), _) => (DiskState::Offline, Some(trouble.clone())),
            (None, Some(0)) => (DiskState::Emptying, stuck),
            (None, _) if condition.write_error.is_some() => {
                (DiskState::ReadOnly, condition.write_error.clone())
            }
            (None, _) => (DiskState::Online, None),
        };
        let Condition {
            limit,
            is_inherited,
            is_on_root,
            ..
        } = *condition;
        DiskReport {
            path: self.path.clone(),
            state,
            reason,
            usage,
            room,
            limit,
            is_inherited,
            is_on_root,
        }
    }
}
