//! The disks that hold a node's block files, and the choice among them (proposal 0060).
//!
//! The data folder is always one of them. If the node has further disks, only those get new files,
//! and the files in the data folder move there. The database says on which disk each file is: its
//! [`Location`].
//!
//! 1. New files go to all disks. Each file draws its disk by lot, weighted by the disks' free space
//!    and their queues. If that disk fails or runs out of room meanwhile, another one is tried.
//! 2. The files of a disk that is offline are [suspects](crate::suspects). When it returns, they
//!    count again.
//! 3. Neither the store's writer nor a thread that serves HTTP ever waits for a further disk.
//!
//! The modules:
//!
//! - [`disk`], `threads`: one disk, its state, and the threads that alone touch it
//! - [`file`](mod@file), `direct`: open files, and files without their final name
//! - [`shelves`]: where a disk keeps what
//! - [`removal`]: the one function that unlinks block files
//! - `marker`, `probe`: how a disk is recognised, and when it counts as offline or read-only
//! - `setup`: the list of disks at the start, and adding and removing a disk
//! - `unlisted`: whether the disks may have files that the database has yet to learn of
//! - `upkeep`, `chores`: background work: noticing files that are gone, deleting strays, emptying a
//!   disk

mod chores;
pub(crate) mod crc;
pub(crate) mod direct;
pub(crate) mod disk;
pub(crate) mod file;
mod marker;
mod probe;
pub(crate) mod removal;
mod setup;
pub(crate) mod shelves;
#[cfg(test)]
mod tests;
mod threads;
mod unlisted;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use gossip_cdn_protocol::model::layout::SuspectCause;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use self::disk::Disk;
pub use self::marker::{Owner, owner_of_disks};
pub use self::setup::{Addition, DiskError, DiskSetting};
use crate::blocks::damage::Evidence;
use crate::{Shared, Store};

/// The step between two lots: 2^64 divided by the golden ratio. Its multiples scatter like random
/// numbers, but without streaks, so that even a few files go to all disks (Knuth, TAOCP 3, 6.4).
const LOT_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The random number that names a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskId(pub(crate) u64);

impl DiskId {
    /// The data folder.
    pub(crate) const FOLDER: Self = Self(0);
}

/// Where the file of a block is. A block from a backup has the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) disk: DiskId,
    /// Distinguishes the file from earlier ones of the same block, so that a late report of
    /// damage does not affect it.
    pub(crate) serial: u64,
}

/// What the database lists on a further disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The number of blocks.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How many of these bytes are cache.
    pub cached_bytes: u64,
    /// How many of these bytes only the trash needs.
    pub trashed_bytes: u64,
}

impl DiskUsage {
    /// Returns the bytes that give way to new files.
    pub(crate) fn reclaimable(self) -> u64 {
        self.cached_bytes + self.trashed_bytes
    }
}

/// The state of a further disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// It takes new files.
    Online,
    /// It takes none, and its files move to the other disks.
    Emptying,
    /// It cannot be written. Its files count, are served, and can be moved.
    ReadOnly,
    /// It is missing, fails or hangs. The node keeps trying it.
    Offline,
    /// The settings name it, but it has no marker that the node can accept. Nothing is written to
    /// it.
    Unmarked,
}

/// A further disk, as an operator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskReport {
    /// Its folder.
    pub path: PathBuf,
    /// Its state.
    pub state: DiskState,
    /// Why it is not in use, or why its files do not move.
    pub reason: Option<String>,
    /// What it holds.
    pub usage: DiskUsage,
    /// The bytes that it can still take.
    pub room: u64,
    /// Whether it has the files of an earlier node, which are not deleted yet.
    pub is_inherited: bool,
    /// The most bytes of blocks, if the operator has chosen a number.
    pub limit: Option<u64>,
    /// Whether it is on the root file system, and outside the data folder.
    pub is_on_root: bool,
}

impl DiskReport {
    /// Describes a folder that takes no files, for `reason`.
    fn of_unused(path: PathBuf, state: DiskState, reason: String) -> Self {
        Self {
            path,
            state,
            reason: Some(reason),
            usage: DiskUsage::default(),
            room: 0,
            is_inherited: false,
            limit: None,
            is_on_root: false,
        }
    }
}

/// The disks besides the data folder.
pub(crate) struct Disks {
    further: RwLock<Vec<Arc<Disk>>>,
    /// The disks of the settings that are not in use, each with the reason.
    unmarked: Mutex<BTreeMap<PathBuf, String>>,
    /// Held while the list changes.
    changing: Mutex<()>,
    /// Whether the node has all records of its network, so that it knows which inherited files are
    /// needed.
    has_all_records: AtomicBool,
    /// Whether records may still come that refer to the files of an earlier store.
    expects_records: AtomicBool,
    serial: AtomicU64,
    /// The lot that picks the disk of the next file, as a fraction of 2^64.
    next_lot: AtomicU64,
}

impl Disks {
    /// Creates an empty list of disks. `incarnation` is that of the node.
    pub(crate) fn new(incarnation: u64) -> Self {
        // With the incarnation in their high bits, the serials differ from those of earlier runs.
        let first_serial = incarnation << 40;
        Self {
            further: RwLock::default(),
            unmarked: Mutex::default(),
            changing: Mutex::default(),
            has_all_records: AtomicBool::new(false),
            expects_records: AtomicBool::new(true),
            serial: AtomicU64::new(first_serial),
            next_lot: AtomicU64::new(0),
        }
    }

    pub(crate) fn further(&self) -> Vec<Arc<Disk>> {
        self.further.read().clone()
    }

    /// Returns whether there is a further disk, in whatever state.
    pub(crate) fn has_further(&self) -> bool {
        !self.further.read().is_empty()
    }

    /// Returns whether the node has that further disk, in whatever state.
    pub(crate) fn knows(&self, id: DiskId) -> bool {
        self.further.read().iter().any(|disk| disk.id == id)
    }

    /// Returns a new, unique location for a file that has just got its final name on `disk`.
    pub(crate) fn locate(&self, disk: &Disk) -> Location {
        Location {
            disk: disk.id,
            serial: self.serial.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl Shared {
    /// Returns the disk with that id, unless it is offline or unknown.
    pub(crate) fn online_disk(&self, id: DiskId) -> Option<Arc<Disk>> {
        if id == DiskId::FOLDER {
            return Some(Arc::clone(&self.folder.disk));
        }
        self.disks
            .further
            .read()
            .iter()
            .find(|disk| disk.id == id && disk.is_online())
            .cloned()
    }

    /// Returns the damage to report for a file whose disk is not online. The file counts as gone
    /// only if the operator has removed that disk.
    pub(crate) fn evidence_of_absent_disk(&self, location: Location) -> Evidence {
        if self.disks.knows(location.disk) {
            Evidence::File(location, SuspectCause::Offline)
        } else {
            Evidence::NoFile(location)
        }
    }

    /// Returns what the database lists on a further disk.
    pub(crate) fn usage_of(&self, disk: &Disk) -> DiskUsage {
        self.usage
            .lock()
            .disks
            .get(&disk.id)
            .copied()
            .unwrap_or_default()
    }

    /// Lists the further disks that take new files, each with its usage and the bytes that it can
    /// still take.
    pub(crate) fn writable_disks(&self) -> Vec<(Arc<Disk>, DiskUsage, u64)> {
        let mut writable = Vec::new();
        for disk in self.disks.further() {
            if disk.takes_files() {
                let usage = self.usage_of(&disk);
                let room = disk.room(usage);
                writable.push((disk, usage, room));
            }
        }
        writable
    }

    /// Picks the disk for a new file of `bytes` bytes by lot, among those that have room and are
    /// not in `tried`. Without further disks, the only candidate is the data folder.
    fn choose_disk(&self, bytes: u64, tried: &[DiskId]) -> Option<Arc<Disk>> {
        if !self.disks.has_further() {
            // The data folder is tried once. Its room is checked when the file is written.
            return tried.is_empty().then(|| Arc::clone(&self.folder.disk));
        }

        let mut responsive = Vec::new();
        let mut slow = Vec::new();
        for (disk, usage, room) in self.writable_disks() {
            // Bytes that give way to a new file count as free.
            let free = room + usage.reclaimable();
            if free < bytes || tried.contains(&disk.id) {
                continue;
            }
            let capacity = room + usage.bytes + disk.unlisted();
            let weight = weight(capacity, free, disk.backlog());
            if disk.is_slow() {
                slow.push((disk, weight));
            } else {
                responsive.push((disk, weight));
            }
        }

        let lot = self.disks.next_lot.fetch_add(LOT_STEP, Ordering::Relaxed);
        // A slow disk may be about to hang, so it comes after all others.
        draw(responsive, lot).or_else(|| draw(slow, lot))
    }

    /// Returns the error for a file that no disk takes. If no disk works, the cause is not a lack
    /// of space, and the error may be temporary.
    fn lack_of_room(&self) -> io::Error {
        let disks = self.disks.further();
        let has_working_disk = disks
            .iter()
            .any(|disk| disk.is_online() && !disk.is_read_only());
        if disks.is_empty() || has_working_disk {
            io::ErrorKind::StorageFull.into()
        } else {
            io::Error::new(
                io::ErrorKind::ResourceBusy,
                "all disks are offline or read-only",
            )
        }
    }

    /// Calls `write`, which writes a new file of about `bytes` bytes, for one disk after the other
    /// until it succeeds. Skips the disks in `tried`, and adds each disk that it tries.
    ///
    /// Fails with the error of the last disk, or with [`io::ErrorKind::StorageFull`] if no disk has
    /// room.
    pub(crate) fn on_any_disk<T>(
        &self,
        bytes: u64,
        tried: &mut Vec<DiskId>,
        write: impl Fn(&Arc<Disk>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut last_error = self.lack_of_room();
        while let Some(disk) = self.choose_disk(bytes, tried) {
            tried.push(disk.id);
            match write(&disk) {
                Ok(value) => return Ok(value),
                Err(error) => last_error = disk.error_for_caller(error),
            }
        }
        Err(last_error)
    }
}

/// Returns a disk's weight in the choice for a new file, which is at least 1. The disk has `size`
/// bytes, of which `free` are available, and `backlog` reads and writes are queued for it.
///
/// Free space counts only up to a quarter of the size. Otherwise a new disk beside well filled ones
/// would get nearly all files, and the node would write at the speed of one disk.
fn weight(size: u64, free: u64, backlog: usize) -> u64 {
    let counted_space = free.min(size / 4);
    (counted_space / (1 + backlog as u64)).max(1)
}

/// Returns the candidate on which `lot` falls, if the range of `u64` is divided among the
/// `candidates` in proportion to their weights. Returns `None` if there are none.
fn draw<T>(candidates: Vec<(T, u64)>, lot: u64) -> Option<T> {
    let total = candidates
        .iter()
        .map(|(_, weight)| *weight)
        .fold(0, u64::saturating_add);
    // Scale the lot from the range of `u64` to `0..total`.
    let point = (u128::from(lot) * u128::from(total)) >> u64::BITS;

    let mut end = 0;
    for (candidate, weight) in candidates {
        end += u128::from(weight);
        if point < end {
            return Some(candidate);
        }
    }
    None
}

impl Store {
    /// Returns over how many disks the node spreads its block files, in whatever state they are.
    /// The data folder counts only if there is no further disk.
    pub fn disk_count(&self) -> u64 {
        self.shared.disks.further.read().len().max(1) as u64
    }

    /// Describes the further disks (those besides the data folder), in the order of their paths.
    /// The data folder's `blocks` is listed too if moving its files to them has failed, and so are
    /// configured paths that the node has not accepted as disks.
    pub fn disks(&self) -> Vec<DiskReport> {
        let shared = &self.shared;
        let mut reports = Vec::new();
        for disk in shared.disks.further() {
            reports.push(disk.report(shared.usage_of(&disk)));
        }

        let data_folder = &shared.folder.disk;
        let move_error = data_folder.chores.lock().last_error.clone();
        if let Some(reason) = move_error
            && !reports.is_empty()
        {
            reports.push(DiskReport::of_unused(
                data_folder.blocks(),
                DiskState::Emptying,
                reason,
            ));
        }
        for (path, reason) in shared.disks.unmarked.lock().iter() {
            reports.push(DiskReport::of_unused(
                path.clone(),
                DiskState::Unmarked,
                reason.clone(),
            ));
        }

        reports.sort_by(|one, other| one.path.cmp(&other.path));
        reports
    }

    /// Returns the error for a file that [`Self::room_for`] has refused:
    /// [`io::ErrorKind::StorageFull`], or [`io::ErrorKind::ResourceBusy`] if all disks are offline
    /// or read-only.
    pub fn lack_of_room(&self) -> io::Error {
        self.shared.lack_of_room()
    }

    /// Notes that the node has all records, and has compared them with a trusted node. From now on
    /// it deletes the files of an earlier node that no record refers to.
    pub fn on_all_records(&self) {
        self.shared
            .disks
            .has_all_records
            .store(true, Ordering::Relaxed);
    }
}
