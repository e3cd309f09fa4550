//! The background work on the disks. Each disk takes its own turns, so a slow one delays no other.
//!
//! 1. The blocks on a disk that is offline or unknown no longer count as here.
//! 2. A disk is compared with the database ([`presence`]) when it comes online, when its folder of
//!    blocks has changed, and when a reader has missed a file.
//! 3. A **stray** is a file that the database does not list on its disk, and that no record waits
//!    for. Strays are deleted, except for the unknown files on an inherited disk.
//! 4. The files of a disk that is being emptied are copied to the others, and then are strays. The
//!    data folder is emptied whenever the node has further disks.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::{ContentHash, StoreError};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::DiskId;
use super::disk::Disk;
use super::shelves::Partial;
use super::spill::Spill;
use crate::blocks::tree::TREELESS_MAX;
use crate::blocks::{self, presence};
use crate::writer::queue::{BlockRow, Request};
use crate::{BlockReader, Shared, Store, reading, tables};

/// The pause between two turns of a disk.
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 1000 });
/// The pause after a turn that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);

impl Store {
    /// Probes the disks each second, and keeps their files and the database in step. Runs until its
    /// runtime ends.
    pub async fn watch_disks(self) {
        let shared = &self.shared;
        // Each disk has at most one turn of background work running.
        let mut turns: BTreeMap<DiskId, JoinHandle<()>> = BTreeMap::new();
        for sampled_byte in (0..=u8::MAX).cycle() {
            turns.retain(|_, turn| !turn.is_finished());

            let mut disks = shared.disks.further();
            disks.push(Arc::clone(&shared.folder.disk));
            for disk in disks {
                if !disk.takes_files() {
                    // Its unfinished transfers begin again on another disk.
                    shared.arrivals.forget_on(&disk);
                }
                disk.start_probe(shared.probe_context());
                if self.degraded().is_none() {
                    let shared = Arc::clone(shared);
                    turns.entry(disk.id).or_insert_with(|| {
                        spawn_blocking(move || take_turn(&shared, &disk, sampled_byte))
                    });
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Does one round of background work for a disk. After an error, the disk's chores pause for
/// [`RETRY_DELAY`]. `sampled_byte` selects the file whose presence is tested.
fn take_turn(shared: &Arc<Shared>, disk: &Arc<Disk>, sampled_byte: u8) {
    if !disk.is_further() {
        shared.probe_data_folder();
    }
    let retry_at = disk.chores.lock().retry_at;
    let are_chores_due = retry_at.is_none_or(|time| time <= Instant::now());

    let mut result = report_absent_disks(shared, disk);
    if result.is_ok() && are_chores_due && disk.is_online() {
        result = do_chores(shared, disk, sampled_byte);
        if result.is_ok() {
            disk.chores.lock().last_error = None;
        }
    }

    // A disk that has gone offline has logged why, and a closed store fails all work.
    if let Err(error) = result
        && disk.is_online()
        && !shared.queue.is_closed()
    {
        tracing::warn!(
            disk = %disk.path.display(),
            %error,
            "cannot check or move the block files of a disk; trying again later"
        );
        let mut chores = disk.chores.lock();
        chores.last_error = Some(error.to_string());
        chores.retry_at = Some(Instant::now() + RETRY_DELAY);
    }
}

/// Reports the blocks on absent disks, so that they no longer count as stored. This is part of the
/// background work for `disk`: a further disk reports its own blocks if it is offline, and the data
/// folder reports those on disks that the node no longer has.
fn report_absent_disks(shared: &Shared, disk: &Disk) -> Result<(), StoreError> {
    let known = Vec::from_iter(shared.disks.further().iter().map(|disk| disk.id));
    let disks_with_blocks = Vec::from_iter(shared.usage.lock().disks.keys().copied());
    for id in disks_with_blocks {
        let is_absent = if disk.is_further() {
            id == disk.id && !disk.is_online()
        } else {
            !known.contains(&id)
        };
        if is_absent {
            presence::report_absent_disk(shared, id)?;
        }
    }
    Ok(())
}

/// Does the work that waits for an online disk: checks its files if necessary, deletes those that
/// the database does not list there, and moves its files away if it is being emptied.
fn do_chores(shared: &Arc<Shared>, disk: &Arc<Disk>, sampled_byte: u8) -> Result<(), StoreError> {
    let partials = std::mem::take(&mut disk.chores.lock().partials);
    reading(|| keep_partials(shared, disk, partials))?;
    check_if_changed(shared, disk, sampled_byte)?;
    delete_strays(shared, disk)?;

    // The data folder is emptied whenever the node has further disks.
    let is_emptying = if disk.is_further() {
        disk.is_emptying()
    } else {
        shared.disks.has_further()
    };
    if !is_emptying {
        return Ok(());
    }
    let has_files = std::mem::take(&mut disk.chores.lock().has_files);
    if has_files && let Err(error) = move_all_files(shared, disk) {
        disk.chores.lock().has_files = true;
        return Err(error);
    }
    Ok(())
}

/// Compares a disk with the database if that was requested, or if files seem to be gone.
///
/// Files seem to be gone if the fingerprint (some metadata of the folder of blocks) has changed, or
/// if a sample file in the data folder is absent. `sampled_byte` selects that file.
fn check_if_changed(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    sampled_byte: u8,
) -> Result<(), StoreError> {
    // After an error the fingerprint stays removed, so the next turn checks again.
    let mut chores = disk.chores.lock();
    let is_requested = std::mem::take(&mut chores.needs_check);
    let mut fingerprint = chores.fingerprint.take();
    if is_requested {
        chores.is_checked = false;
    }
    drop(chores);

    let mut needs_check =
        is_requested || fingerprint.is_none() || presence::fingerprint(disk).ok() != fingerprint;
    if !needs_check && !disk.is_further() {
        needs_check = reading(|| presence::is_sample_file_gone(shared, sampled_byte))?;
    }
    if needs_check {
        fingerprint = Some(check(shared, disk)?);
    }

    let mut chores = disk.chores.lock();
    chores.fingerprint = fingerprint;
    chores.is_checked = true;
    Ok(())
}

/// Creates the missing folders of a disk, and compares its files with the database. Returns the
/// fingerprint that its folder of blocks had before the comparison.
fn check(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<presence::Fingerprint, StoreError> {
    let same_disk = Arc::clone(disk);
    let fingerprint = disk
        .run(move || same_disk.make_dirs())
        .and_then(|()| presence::fingerprint(disk));
    // Files that are gone must be reported even if their folder cannot be created again.
    presence::check(shared, disk)?;
    fingerprint.map_err(to_store_error)
}

/// Converts an error of a check or a move into a reason for the operator.
fn to_store_error(error: io::Error) -> StoreError {
    if error.kind() == io::ErrorKind::StorageFull {
        StoreError("no other disk has room".to_owned())
    } else {
        StoreError(error.to_string())
    }
}

/// Goes through `paths`, the files of partly received blocks. Registers those whose blocks are
/// still missing or pinned, so that later transfers resume them, and removes the others.
pub(crate) fn keep_partials(
    shared: &Shared,
    disk: &Arc<Disk>,
    paths: Vec<PathBuf>,
) -> Result<(), redb::Error> {
    let view = shared.view()?;
    for (hash, partial) in paths.into_iter().filter_map(|path| Partial::at(disk, path)) {
        if view.has(tables::MISSING, &hash.0)? || view.is_pinned(hash)? {
            shared.arrivals.keep(hash, partial);
        } else {
            partial.remove();
        }
    }
    Ok(())
}

/// Has the writer delete the disk's strays: files that the database does not list there. The writer
/// puts those that are guarded back into the disk's chores.
pub(crate) fn delete_strays(shared: &Shared, disk: &Disk) -> Result<(), StoreError> {
    let strays = Vec::from_iter(std::mem::take(&mut disk.chores.lock().strays));
    for hashes in strays.chunks(presence::AT_ONCE) {
        let deletion = shared
            .queue
            .ask(|reply| Request::Strays(disk.id, hashes.to_vec(), reply));
        Handle::current().block_on(deletion)?;
    }
    Ok(())
}

/// Moves all files of a disk to the other disks. A file that cannot be moved does not hold up the
/// rest: the first such error is returned at the end.
fn move_all_files(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<(), StoreError> {
    let mut result = Ok(());
    for byte in 0..=u8::MAX {
        for hash in disk.shelf(byte).map_err(to_store_error)?.files {
            let is_cancelled = disk.is_further() && !disk.is_emptying();
            if is_cancelled || shared.queue.is_closed() {
                disk.chores.lock().has_files = true;
                return Ok(());
            }

            if let Some((_, location)) = reading(|| shared.view()?.file(hash))?
                && location.disk == disk.id
            {
                let copied = copy_to_another_disk(shared, hash).map_err(to_store_error);
                result = result.and(copied);
                // The database now lists the copy, so the original is a stray (unlisted) file.
                delete_strays(shared, disk)?;
            }
        }
    }
    result
}

/// Copies the file of a block to the best disk, and commits its new location. Does nothing if the
/// block is gone, or if the store closes meanwhile.
fn copy_to_another_disk(shared: &Arc<Shared>, hash: ContentHash) -> io::Result<()> {
    let block = blocks::open_blocking(shared, hash).map_err(io::Error::other)?;
    let Some(BlockReader::File(original)) = block else {
        return Ok(());
    };

    let mut copy = Spill::new(shared, original.size())?;
    for offset in (0..original.size()).step_by(TREELESS_MAX) {
        if shared.queue.is_closed() {
            return Ok(());
        }
        Handle::current().block_on(shared.make_room())?;
        let remaining = usize::try_from(original.size() - offset).unwrap_or(usize::MAX);
        let chunk = original
            .read(offset, remaining.min(TREELESS_MAX))
            .map_err(io::Error::other)?;
        copy = copy.absorb(shared, &chunk)?;
    }

    // The move must not change whether the block is cache. `is_cache` achieves that: such a row
    // never turns a kept copy into cache, while any other row would make a cached copy kept.
    let row = BlockRow {
        is_cache: true,
        ..copy.place(shared)?
    };
    let commit = shared.queue.ask(|reply| Request::Block(row, Some(reply)));
    Handle::current().block_on(commit).map_err(io::Error::other)
}
