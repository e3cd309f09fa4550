//! The background work on the disks. Each disk takes its own turns, so a slow one delays no other.
//!
//! 1. The blocks on a disk that is offline or unknown no longer count as here.
//! 2. A disk is compared with the database ([`presence`]) when it comes online, when its folder of
//!    blocks has changed, and when a reader has missed a file.
//! 3. A **stray** is a file that the database does not list on its disk, and that no record waits
//!    for. Strays are deleted, except for the unknown files on an inherited disk.
//! 4. The files of a disk that is being emptied are copied to the others, and then are strays. The
//!    data folder is emptied whenever the node has further disks.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::{ContentHash, StoreError};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::DiskId;
use super::disk::Disk;
use super::shelves::Partial;
use crate::blocks::tree::TREELESS_MAX;
use crate::blocks::{self, presence};
use crate::upload::spill::Spill;
use crate::writer::queue::{BlockRow, Request};
use crate::{BlockReader, Shared, Store, reading, tables};

/// The pause between two turns of a disk.
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 1000 });
/// The pause after a turn that has failed.
const AGAIN: Duration = Duration::from_secs(30);

/// The work that waits for a disk's next turn.
pub(crate) struct Chores {
    /// Whether it has to be compared with the database.
    pub(crate) needs_check: bool,
    /// Whether it was compared since it came online.
    pub(crate) is_checked: bool,
    /// What its folder of blocks looked like then.
    fingerprint: Option<presence::Fingerprint>,
    /// The unfinished transfers that it had when it came online.
    partials: Vec<PathBuf>,
    /// Files that have become strays. Bounded by the writes of one turn, and by the pins.
    pub(crate) strays: BTreeSet<ContentHash>,
    /// Whether it may have files, if it is to be emptied.
    pub(crate) has_files: bool,
    /// Why its last turn has failed.
    pub(super) stuck: Option<String>,
    retry_at: Option<Instant>,
}

impl Default for Chores {
    fn default() -> Self {
        Self::after_outage(Vec::new())
    }
}

impl Chores {
    pub(super) fn after_outage(partials: Vec<PathBuf>) -> Self {
        let (fingerprint, strays, stuck, retry_at) = Default::default();
        Self {
            needs_check: true,
            is_checked: false,
            fingerprint,
            partials,
            strays,
            has_files: true,
            stuck,
            retry_at,
        }
    }
}

impl Store {
    /// Probes the disks, and keeps their files and the database in step. Runs until its runtime
    /// ends.
    pub async fn watch_disks(self) {
        let shared = &self.shared;
        let mut turns = std::collections::BTreeMap::new();
        for byte in (0..=u8::MAX).cycle() {
            turns.retain(|_, turn: &mut tokio::task::JoinHandle<()>| !turn.is_finished());
            for disk in shared
                .disks
                .further()
                .into_iter()
                .chain([Arc::clone(&shared.folder.disk)])
            {
                if !disk.takes_files() {
                    shared.arrivals.forget_on(&disk);
                }
                disk.supervise(shared.user());
                if self.degraded().is_none() {
                    let shared = Arc::clone(shared);
                    turns
                        .entry(disk.id)
                        .or_insert_with(|| spawn_blocking(move || take_turn(&shared, &disk, byte)));
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// `byte` names the shelf from which a sample is taken.
fn take_turn(shared: &Arc<Shared>, disk: &Arc<Disk>, byte: u8) {
    if !disk.is_further() {
        shared.probe_data_folder();
    }
    let is_due = disk
        .chores
        .lock()
        .retry_at
        .is_none_or(|at| at <= Instant::now());
    let result = give_up_absent(shared, disk).and_then(|()| match is_due && disk.is_online() {
        true => tend(shared, disk, byte).map(|()| disk.chores.lock().stuck = None),
        false => Ok(()),
    });
    // A disk that has gone offline has said why.
    if let Some(error) = result
        .err()
        .filter(|_| disk.is_online() && !shared.queue.is_closed())
    {
        tracing::warn!(disk = %disk.path.display(), %error, "cannot check or move the block files of a disk; trying again later");
        let mut chores = disk.chores.lock();
        (chores.stuck, chores.retry_at) = (Some(error.to_string()), Some(Instant::now() + AGAIN));
    }
}

/// Makes the blocks of this disk missing if it is offline. The data folder does that for the
/// disks that are unknown.
fn give_up_absent(shared: &Arc<Shared>, disk: &Disk) -> Result<(), StoreError> {
    let known = Vec::from_iter(shared.disks.further().iter().map(|disk| disk.id));
    let is_absent = |id: &DiskId| {
        if disk.is_further() {
            *id == disk.id && !disk.is_online()
        } else {
            !known.contains(id)
        }
    };
    let absent = Vec::from_iter(shared.usage.lock().disks.keys().copied().filter(is_absent));
    absent
        .into_iter()
        .try_for_each(|id| presence::give_up_disk(shared, id))
}

fn tend(shared: &Arc<Shared>, disk: &Arc<Disk>, byte: u8) -> Result<(), StoreError> {
    let partials = std::mem::take(&mut disk.chores.lock().partials);
    reading(|| keep_partials(shared, disk, partials))?;
    let (needs_check, checked) = {
        let mut chores = disk.chores.lock();
        chores.is_checked &= !chores.needs_check;
        (
            std::mem::take(&mut chores.needs_check),
            chores.fingerprint.take(),
        )
    };
    let is_unchanged =
        !needs_check && checked.is_some() && presence::fingerprint(disk).ok() == checked;
    let fingerprint = match is_unchanged
        && (disk.is_further() || !reading(|| presence::misses_sample(shared, byte))?)
    {
        true => checked,
        false => {
            // The files are gone even if their folder cannot be created again.
            let made = Arc::clone(disk);
            let prepared = Arc::clone(disk);
            let fingerprint = disk
                .run(move || made.make_dirs())
                .and_then(|()| presence::fingerprint(&prepared));
            presence::check(shared, disk)?;
            Some(fingerprint.map_err(failed)?)
        }
    };
    let mut chores = disk.chores.lock();
    (chores.fingerprint, chores.is_checked) = (fingerprint, true);
    drop(chores);
    delete_strays(shared, disk)?;
    let is_emptied = if disk.is_further() {
        disk.is_emptying()
    } else {
        shared.disks.has_further()
    };
    if is_emptied && std::mem::take(&mut disk.chores.lock().has_files) {
        empty(shared, disk).inspect_err(|_| disk.chores.lock().has_files = true)?;
    }
    Ok(())
}

fn failed(error: io::Error) -> StoreError {
    StoreError(if error.kind() == io::ErrorKind::StorageFull {
        "no other disk has room".to_owned()
    } else {
        error.to_string()
    })
}

/// Lets later transfers continue those unfinished blocks that are still wanted, and removes the
/// others.
pub(crate) fn keep_partials(
    shared: &Shared,
    disk: &Arc<Disk>,
    paths: Vec<PathBuf>,
) -> Result<(), redb::Error> {
    let view = shared.view()?;
    for (hash, partial) in paths.into_iter().filter_map(|path| Partial::at(disk, path)) {
        if view.has(tables::MISSING, &hash.0)? || view.is_pinned(hash)? {
            shared.arrivals.keep(hash, partial)
        } else {
            partial.remove()
        }
    }
    Ok(())
}

/// Has the writer delete the files that have become strays. It gives back those that are pinned.
pub(crate) fn delete_strays(shared: &Shared, disk: &Disk) -> Result<(), StoreError> {
    let strays = Vec::from_iter(std::mem::take(&mut disk.chores.lock().strays));
    for hashes in strays.chunks(presence::AT_ONCE) {
        Handle::current().block_on(
            shared
                .queue
                .ask(|reply| Request::Strays(disk.id, hashes.to_vec(), reply)),
        )?;
    }
    Ok(())
}

/// Moves all files of a disk to the others. One that cannot be moved does not hold up the rest.
fn empty(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<(), StoreError> {
    let mut result = Ok(());
    for byte in 0..=u8::MAX {
        for hash in disk.shelf(byte).map_err(failed)?.files {
            if shared.queue.is_closed() || disk.is_further() && !disk.is_emptying() {
                disk.chores.lock().has_files = true;
                return Ok(());
            }
            if reading(|| shared.view()?.file(hash))?
                .is_some_and(|(_, location)| location.disk == disk.id)
            {
                result = result.and(copy_to_another_disk(shared, hash).map_err(failed));
                delete_strays(shared, disk)?;
            }
        }
    }
    result
}

fn copy_to_another_disk(shared: &Arc<Shared>, hash: ContentHash) -> io::Result<()> {
    let Some(BlockReader::File(file)) = blocks::open_now(shared, hash).map_err(io::Error::other)?
    else {
        return Ok(());
    };
    let mut spill = Spill::new(shared, file.size())?;
    for offset in (0..file.size()).step_by(TREELESS_MAX) {
        if shared.queue.is_closed() {
            return Ok(());
        }
        Handle::current().block_on(shared.make_room())?;
        let length = usize::try_from(file.size() - offset)
            .map_or(TREELESS_MAX, |rest| rest.min(TREELESS_MAX));
        spill = spill.absorb(
            shared,
            &file.read(offset, length).map_err(io::Error::other)?,
        )?;
    }
    // As cache, a kept copy stays kept, and a cached one stays cache.
    let row = BlockRow {
        is_cache: true,
        ..spill.place(shared)?
    };
    Handle::current()
        .block_on(shared.queue.ask(|reply| Request::Block(row, Some(reply))))
        .map_err(io::Error::other)
}
