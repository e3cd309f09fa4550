//! The disks that hold a node's block files, and the choice among them (proposal 0060).
//!
//! The data folder is always one of them. If the node has further disks, only those get new files,
//! and the files in the data folder move there. The database says on which disk each file is: its
//! [`Location`].
//!
//! 1. A new file goes to the disk that is least full, as a share of its size. If that disk fails or
//!    runs out of room meanwhile, another one is tried.
//! 2. The files of a disk that is offline are [suspects](crate::suspects). When it returns, they
//!    count again.
//! 3. Neither the store's writer nor a thread that serves HTTP ever waits for a further disk.
//!
//! | module | subject |
//! |---|---|
//! | [`disk`], `threads` | one disk: its state, and the threads that alone touch it |
//! | [`file`](mod@file), `direct` | open files, and files without their final name |
//! | [`shelves`] | where a disk keeps what |
//! | [`removal`] | the one function that unlinks block files |
//! | `marker`, `probe` | how a disk is recognised, and when it counts as offline or read-only |
//! | `setup` | the list of disks: the start, adding and removing |
//! | `upkeep` | the background work: noticing files that are gone, deleting strays, emptying a disk |

mod direct;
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
pub use self::setup::{DiskError, DiskSetting};
use crate::blocks::damage::Evidence;
use crate::{Shared, Store};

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
    /// damage spares it.
    pub(crate) serial: u64,
}

/// What the database lists on a further disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// Blocks.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The part of these bytes that is cache.
    pub cached_bytes: u64,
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
    serial: AtomicU64,
}

impl Disks {
    /// No further disk yet. The incarnation of the node keeps the serials of this run apart from
    /// earlier ones.
    pub(crate) fn new(incarnation: u64) -> Self {
        let (further, unmarked, changing, has_all_records) = Default::default();
        Self {
            further,
            unmarked,
            changing,
            has_all_records,
            serial: (incarnation << 40).into(),
        }
    }

    pub(crate) fn further(&self) -> Vec<Arc<Disk>> {
        self.further.read().clone()
    }

    /// Whether there is a further disk, in whatever state.
    pub(crate) fn has_further(&self) -> bool {
        !self.further.read().is_empty()
    }

    /// Whether the node has that further disk, in whatever state.
    pub(crate) fn knows(&self, id: DiskId) -> bool {
        self.further.read().iter().any(|disk| disk.id == id)
    }

    /// The location of a file that has just got its final name.
    pub(crate) fn locate(&self, disk: &Disk) -> Location {
        Location {
            disk: disk.id,
            serial: self.serial.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl Shared {
    /// The disk with that id, unless it is offline or unknown.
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

    /// What to note of a file whose disk is not online. It is gone only if the operator has removed
    /// that disk.
    pub(crate) fn evidence_of_absent_disk(&self, location: Location) -> Evidence {
        if self.disks.knows(location.disk) {
            Evidence::File(location, SuspectCause::Offline)
        } else {
            Evidence::NoFile(location)
        }
    }

    pub(crate) fn usage_of(&self, disk: &Disk) -> DiskUsage {
        self.usage
            .lock()
            .disks
            .get(&disk.id)
            .copied()
            .unwrap_or_default()
    }

    /// The further disks that take new files, each with its usage and the bytes that it can still
    /// take.
    pub(crate) fn writable_disks(&self) -> Vec<(Arc<Disk>, DiskUsage, u64)> {
        let measured = |disk: Arc<Disk>| {
            let usage = self.usage_of(&disk);
            let room = disk.room(usage);
            (disk, usage, room)
        };
        self.disks
            .further()
            .into_iter()
            .filter(|disk| disk.takes_files())
            .map(measured)
            .collect()
    }

    /// The best disk for a new file of so many bytes, among those that were not tried.
    fn choose_disk(&self, bytes: u64, tried: &[DiskId]) -> Option<Arc<Disk>> {
        if !self.disks.has_further() {
            return tried.is_empty().then(|| Arc::clone(&self.folder.disk));
        }
        let mut disks = self.writable_disks();
        disks.retain(|(disk, usage, room)| {
            !tried.contains(&disk.id) && room + usage.cached_bytes >= bytes
        });
        let rank = |(disk, usage, room): &(Arc<Disk>, DiskUsage, u64)| {
            let taken = u128::from(usage.bytes + disk.unlisted());
            // A slow disk may be about to hang.
            (
                disk.is_slow(),
                (taken << 32) / (taken + u128::from(*room)).max(1),
            )
        };
        disks.into_iter().min_by_key(rank).map(|(disk, ..)| disk)
    }

    /// The error for a file that no disk takes. With all disks offline, that is no lack of space,
    /// and may pass.
    fn lack_of_room(&self) -> io::Error {
        let disks = self.disks.further();
        let are_offline = !disks.is_empty()
            && !disks
                .iter()
                .any(|disk| disk.is_online() && !disk.is_read_only());
        if are_offline {
            io::Error::new(
                io::ErrorKind::ResourceBusy,
                "all disks are offline or read-only",
            )
        } else {
            io::ErrorKind::StorageFull.into()
        }
    }

    /// Writes a new file of about so many bytes with `work`, on one disk after the other until that
    /// succeeds. Adds each disk to `tried`. Fails with [`io::ErrorKind::StorageFull`] if none has
    /// room.
    pub(crate) fn on_any_disk<T>(
        &self,
        bytes: u64,
        tried: &mut Vec<DiskId>,
        work: impl Fn(&Arc<Disk>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut last = self.lack_of_room();
        while let Some(disk) = self.choose_disk(bytes, tried) {
            tried.push(disk.id);
            match work(&disk) {
                Ok(done) => return Ok(done),
                Err(error) => last = disk.blamed_for(error),
            }
        }
        Err(last)
    }
}

impl Store {
    /// The further disks, in the order of their paths. The data folder's `blocks` is among them
    /// if its files cannot be moved to these.
    pub fn disks(&self) -> Vec<DiskReport> {
        let Shared { disks, folder, .. } = &*self.shared;
        let unused = |path, state, reason| {
            let (usage, room, limit, is_inherited, is_on_root) = Default::default();
            DiskReport {
                path,
                state,
                reason: Some(reason),
                usage,
                room,
                limit,
                is_inherited,
                is_on_root,
            }
        };
        let mut reports = Vec::from_iter(
            disks
                .further()
                .iter()
                .map(|disk| disk.report(self.shared.usage_of(disk))),
        );
        let stuck = folder
            .disk
            .chores
            .lock()
            .stuck
            .clone()
            .filter(|_| !reports.is_empty());
        reports.extend(stuck.map(|why| unused(folder.disk.blocks(), DiskState::Emptying, why)));
        reports.extend(
            disks
                .unmarked
                .lock()
                .iter()
                .map(|(path, why)| unused(path.clone(), DiskState::Unmarked, why.clone())),
        );
        reports.sort_by(|one, other| one.path.cmp(&other.path));
        reports
    }

    /// Why [`Self::room_for`] has said no: [`io::ErrorKind::StorageFull`], or
    /// [`io::ErrorKind::ResourceBusy`] if all disks are offline.
    pub fn lack_of_room(&self) -> io::Error {
        self.shared.lack_of_room()
    }

    /// Notes that the node is complete, and has compared all records with a trusted node. From now
    /// on it deletes the inherited files that no record names.
    pub fn on_all_records(&self) {
        self.shared
            .disks
            .has_all_records
            .store(true, Ordering::Relaxed);
    }
}
