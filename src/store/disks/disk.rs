//! One disk: whether it is online, how much room it has, and the only way to touch it.
//!
//! 1. Work on the data folder runs on the caller's thread. The data folder is never offline; its
//!    errors degrade the store instead.
//! 2. Work on a further disk runs on that disk's [`Threads`]. A caller waits only while the disk is
//!    online, and then gets [`io::ErrorKind::ResourceBusy`].
//! 3. The names of files change in the order of the calls. So a deletion that nobody waits for
//!    never hits a later file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_platform::file::Locked;
use parking_lot::Mutex;

use super::chores::Chores;
use super::threads::{self, Threads};
use super::{DiskId, DiskReport, DiskState, DiskUsage, marker};
use crate::database::health::is_full;
use crate::folder::faults::Faults;
use crate::{FileSystem, Reserve};

/// How many threads read and write the files of a disk. A guess: enough for the queue of a disk
/// that spins.
pub(super) const WORKERS: usize = 8;
/// A disk on which a job takes longer than this is probed, and gets new files only if no other one
/// has room.
const SLOW: Duration = Duration::from_secs(1);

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
    /// Reads and writes files.
    pub(super) bytes: Threads,
    /// Renames and deletes files, strictly in order.
    pub(super) names: Threads,
    pub(super) probes: Threads,
}

/// What is known of a further disk.
#[derive(Default)]
pub(super) struct Condition {
    /// Why it is offline.
    pub(super) offline_reason: Option<String>,
    /// Why it is read-only.
    pub(super) write_error: Option<String>,
    /// Whether the leftovers of earlier runs were removed since it came online.
    pub(super) is_prepared: bool,
    /// How often it has gone offline. Work that was queued before is not begun afterwards.
    outages: u64,
    /// Whether some work has failed since the last probe, so that the next must test the device.
    pub(super) needs_device_test: bool,
    /// Whether it has files of an earlier node, which the database does not know.
    pub(super) is_inherited: bool,
    /// Whether its marker has named another node at any time since the start.
    pub(super) was_inherited: bool,
    /// Whether an operator has said that the unknown files of an earlier node may be deleted.
    pub(super) is_taken_over: bool,
    /// Keeps other processes away while it is online.
    pub(super) lock: Option<Locked>,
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
    /// Returns the bytes of the file system that blocks may still use.
    fn free(&self) -> u64 {
        let kept_free = if self.is_shared {
            // The data folder on the same file system needs room for records too.
            self.file_system.unavailable_to_blocks()
        } else {
            self.file_system.reserve
        };
        self.file_system.free.saturating_sub(kept_free)
    }

    /// Returns how many more bytes the operator's limit allows.
    fn allowed(&self, usage: DiskUsage) -> u64 {
        match self.limit {
            Some(limit) => limit.saturating_sub(usage.bytes + self.unlisted),
            None => u64::MAX,
        }
    }
}

impl Disk {
    /// Creates the disk that stands for the data folder. It has no threads, and is always online.
    pub(crate) fn of_folder(dir: &Path, faults: Faults) -> Arc<Self> {
        Arc::new(Self {
            id: DiskId::FOLDER,
            path: dir.to_owned(),
            root: dir.to_owned(),
            faults,
            queues: None,
            reserve: Reserve::default(),
            condition: Mutex::default(),
            chores: Mutex::default(),
            next: AtomicU64::new(0),
        })
    }

    /// Creates a further disk, and starts its threads. It is offline until a probe has succeeded.
    pub(super) fn further(
        id: DiskId,
        path: PathBuf,
        limit: Option<u64>,
        reserve: Reserve,
    ) -> io::Result<Arc<Self>> {
        let queues = Queues {
            bytes: Threads::start(WORKERS)?,
            names: Threads::start(1)?,
            probes: Threads::start(1)?,
        };
        let condition = Condition {
            offline_reason: Some("it has not answered yet".to_owned()),
            limit,
            ..Condition::default()
        };
        let root = marker::root(&path, id);
        Ok(Arc::new(Self {
            id,
            path,
            root,
            faults: Faults::default(),
            queues: Some(queues),
            reserve,
            condition: Mutex::new(condition),
            chores: Mutex::default(),
            next: AtomicU64::new(0),
        }))
    }

    /// Returns whether it is not the data folder.
    pub(crate) fn is_further(&self) -> bool {
        self.queues.is_some()
    }

    /// Returns whether the caller's thread may make system calls on the disk.
    pub(crate) fn is_usable_from_this_thread(&self) -> bool {
        !self.is_further() || threads::is_on_disk_thread()
    }

    pub(crate) fn is_online(&self) -> bool {
        !self.is_further() || self.condition.lock().offline_reason.is_none()
    }

    /// Returns whether it is online, can be written, and is not being emptied.
    pub(crate) fn takes_files(&self) -> bool {
        let condition = self.condition.lock();
        condition.offline_reason.is_none()
            && condition.write_error.is_none()
            && condition.limit != Some(0)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.condition.lock().write_error.is_some()
    }

    /// Returns whether the operator wants its files moved to the other disks.
    pub(super) fn is_emptying(&self) -> bool {
        self.condition.lock().limit == Some(0)
    }

    pub(crate) fn is_taken_over(&self) -> bool {
        self.condition.lock().is_taken_over
    }

    /// Makes the next probe test the device itself.
    pub(crate) fn on_read_error(&self) {
        self.condition.lock().needs_device_test = true;
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.condition.lock().is_inherited
    }

    /// Returns whether it may have shards that only their labels identify.
    pub(crate) fn was_inherited(&self) -> bool {
        self.condition.lock().was_inherited
    }

    /// Returns whether it is online, and may have files that the database has yet to learn of.
    pub(crate) fn may_have_unlisted_files(&self) -> bool {
        let is_checked = self.chores.lock().is_checked;
        self.is_online() && (!is_checked || self.is_inherited())
    }

    /// Returns whether any job of a further disk has been unfinished for longer than [`SLOW`].
    pub(super) fn is_slow(&self) -> bool {
        let Some(queues) = &self.queues else {
            return false;
        };
        [&queues.bytes, &queues.names, &queues.probes]
            .iter()
            .any(|threads| threads.has_overdue_jobs(1, SLOW))
    }

    /// Returns how many reads and writes of a further disk are waiting or running.
    pub(super) fn backlog(&self) -> usize {
        self.queues
            .as_ref()
            .map_or(0, |queues| queues.bytes.backlog())
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Runs `work`, which reads or writes files, on a thread that may access the disk. Waits for
    /// the result.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_on(|queues| &queues.bytes, work)
    }

    /// Runs `work`, which changes or looks up the names of files, after all earlier such work.
    /// Waits for the result.
    pub(super) fn run_on_name_queue<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_on(|queues| &queues.names, work)
    }

    /// Queues `work`, which changes the names of files, and does not wait for it. The data folder
    /// runs it at once. An offline disk skips it, and is tidied up when it returns.
    pub(super) fn run_later(&self, work: impl FnOnce() + Send + 'static) {
        match &self.queues {
            None => work(),
            Some(queues) if self.is_online() => queues.names.queue(work),
            // The disk is offline.
            Some(_) => {}
        }
    }

    /// Runs `work` on the threads that `select_threads` picks, or on the caller's thread if that
    /// may access the disk. Waits for the result, but fails as soon as the disk has gone offline.
    fn run_on<T: Send + 'static>(
        self: &Arc<Self>,
        select_threads: fn(&Queues) -> &Threads,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let result = match &self.queues {
            Some(queues) if !self.is_usable_from_this_thread() => {
                self.queue_and_wait(select_threads(queues), work)?
            }
            Some(_) | None => work(),
        };
        if let Err(error) = &result {
            self.on_error(error);
        }
        result
    }

    /// Has `threads` run `work`, and returns its result. Fails if the disk is offline, or goes
    /// offline before the work has ended.
    fn queue_and_wait<T: Send + 'static>(
        self: &Arc<Self>,
        threads: &Threads,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let outages_before = self.outages()?;
        let disk = Arc::clone(self);
        // After an outage the caller gives up, so the work must not begin any more.
        let job = move || disk.has_stayed_online(outages_before).then(work);
        let result = threads.run_and_wait(job, |_| self.has_stayed_online(outages_before));
        if let Some(result) = result.flatten() {
            return Ok(result);
        }
        self.outages()?;
        Err(self.unavailable("it was offline"))
    }

    /// Returns whether the disk is online, and has had no more than `outages_before` outages.
    fn has_stayed_online(&self, outages_before: u64) -> bool {
        self.outages()
            .is_ok_and(|outages| outages == outages_before)
    }

    /// Returns how often the disk has gone offline. Fails while it is offline.
    fn outages(&self) -> io::Result<u64> {
        let condition = self.condition.lock();
        match &condition.offline_reason {
            Some(reason) => Err(self.unavailable(reason)),
            None => Ok(condition.outages),
        }
    }

    /// Returns the error for work that the disk cannot do at the moment.
    pub(super) fn unavailable(&self, why: impl std::fmt::Display) -> io::Error {
        io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("cannot use the disk {}: {why}", self.path.display()),
        )
    }

    /// Makes the next probe test the device, unless `error` only says that a file does not exist.
    pub(super) fn on_error(&self, error: &io::Error) {
        if error.kind() != io::ErrorKind::NotFound {
            self.condition.lock().needs_device_test = true;
        }
    }

    /// Converts the error of a failed write on this disk. A fault of a further disk becomes
    /// [`io::ErrorKind::ResourceBusy`], because another attempt may find a better disk.
    pub(crate) fn error_for_caller(&self, error: io::Error) -> io::Error {
        let is_full_or_offline = is_full(&error) || error.kind() == io::ErrorKind::ResourceBusy;
        if self.is_further() && !is_full_or_offline {
            self.unavailable(error)
        } else {
            error
        }
    }

    /// Takes a further disk offline, and releases its lock file. Returns whether it was online.
    pub(super) fn go_offline(&self, reason: String) -> bool {
        let mut condition = self.condition.lock();
        let was_online = condition.offline_reason.is_none();
        condition.offline_reason = Some(reason);
        condition.is_prepared = false;
        if was_online {
            condition.outages += 1;
        }

        // An open file would keep the operator from unmounting the disk. Closing it may hang, so a
        // thread of the disk does that.
        if let Some(lock_file) = condition.lock.take()
            && let Some(queues) = &self.queues
        {
            queues.names.queue(move || drop(lock_file));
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

    /// Returns the bytes that new files may take on a further disk. Files that are being written
    /// count with their full size.
    pub(crate) fn room(&self, usage: DiskUsage) -> u64 {
        let condition = self.condition.lock();
        let free = condition.free().saturating_sub(condition.unlisted);
        free.min(condition.allowed(usage))
    }

    /// Returns the bytes that new files may take once the pending deletions are done.
    pub(crate) fn room_soon(&self, usage: DiskUsage) -> u64 {
        let condition = self.condition.lock();
        (condition.free() + condition.freeing).min(condition.allowed(usage))
    }

    pub(super) fn unlisted(&self) -> u64 {
        self.condition.lock().unlisted
    }

    /// Reserves `more` bytes of the disk's limit for a file that the database does not list yet.
    /// Fails if the limit does not allow that, or if the file system has no room for the
    /// `next_write` bytes that are about to be written.
    pub(super) fn admit(&self, usage: DiskUsage, more: u64, next_write: u64) -> io::Result<()> {
        let mut condition = self.condition.lock();
        if condition.allowed(usage) < more || condition.free() < next_write {
            return Err(io::ErrorKind::StorageFull.into());
        }
        condition.unlisted += more;
        Ok(())
    }

    /// Describes a further disk for the operator.
    pub(super) fn report(&self, usage: DiskUsage) -> DiskReport {
        let room = if self.takes_files() {
            self.room(usage)
        } else {
            0
        };
        let move_error = self.chores.lock().last_error.clone();

        let condition = self.condition.lock();
        let is_emptying = condition.limit == Some(0);
        let (state, reason) = if condition.offline_reason.is_some() {
            (DiskState::Offline, condition.offline_reason.clone())
        } else if is_emptying {
            (DiskState::Emptying, move_error)
        } else if condition.write_error.is_some() {
            (DiskState::ReadOnly, condition.write_error.clone())
        } else {
            (DiskState::Online, None)
        };
        DiskReport {
            path: self.path.clone(),
            state,
            reason,
            usage,
            room,
            limit: condition.limit,
            is_inherited: condition.is_inherited,
            is_on_root: condition.is_on_root,
        }
    }
}
