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
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gossip_cdn_platform::file::Fingerprint;
use gossip_cdn_platform::threads::spawn;
use gossip_cdn_protocol::{ContentHash, StoreError};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::DiskId;
use super::disk::Disk;
use crate::blocks::tree::TREELESS_MAX;
use crate::blocks::writer::Appender;
use crate::blocks::{self, presence};
use crate::writer::queue::{BlockRow, Request};
use crate::{BlockReader, Shared, Store};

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
                    turns
                        .entry(disk.id)
                        .or_insert_with(|| start_turn(Arc::clone(shared), disk, sampled_byte));
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Starts the task that takes one turn for a disk.
fn start_turn(shared: Arc<Shared>, disk: Arc<Disk>, sampled_byte: u8) -> JoinHandle<()> {
    spawn(async move { take_turn(&shared, &disk, sampled_byte).await })
}

/// Does one round of background work for a disk. After an error, the disk's chores pause for
/// [`RETRY_DELAY`]. `sampled_byte` selects the file whose presence is tested.
async fn take_turn(shared: &Arc<Shared>, disk: &Arc<Disk>, sampled_byte: u8) {
    if !disk.is_further() {
        shared.probe_data_folder().await;
        shared.refill_ballast().await;
    }
    let retry_at = disk.chores.lock().retry_at;
    let are_chores_due = retry_at.is_none_or(|time| time <= Instant::now());

    let mut result = report_absent_disks(shared, disk).await;
    if result.is_ok() && are_chores_due && disk.is_online() {
        result = do_chores(shared, disk, sampled_byte).await;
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
async fn report_absent_disks(shared: &Arc<Shared>, disk: &Disk) -> Result<(), StoreError> {
    let known = Vec::from_iter(shared.disks.further().iter().map(|disk| disk.id));
    let disks_with_blocks = Vec::from_iter(shared.usage.lock().disks.keys().copied());
    for id in disks_with_blocks {
        let is_absent = if disk.is_further() {
            id == disk.id && !disk.is_online()
        } else {
            !known.contains(&id)
        };
        if is_absent {
            presence::report_absent_disk(shared, id).await?;
        }
    }
    Ok(())
}

/// Does the work that waits for an online disk: checks its files if necessary, deletes those that
/// the database does not list there, and moves its files away if it is being emptied.
async fn do_chores(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    sampled_byte: u8,
) -> Result<(), StoreError> {
    check_if_changed(shared, disk, sampled_byte).await?;
    delete_strays(shared, disk).await?;

    // The data folder is emptied whenever the node has further disks.
    let is_emptying = if disk.is_further() {
        disk.is_emptying()
    } else {
        shared.disks.has_further()
    };
    if !is_emptying {
        return Ok(());
    }
    let may_have_files = std::mem::take(&mut disk.chores.lock().may_have_files);
    if may_have_files && let Err(error) = move_all_files(shared, disk).await {
        disk.chores.lock().may_have_files = true;
        return Err(error);
    }
    Ok(())
}

/// Compares a disk with the database if that was requested, or if files seem to be gone.
/// `sampled_byte` selects the file whose presence is tested.
async fn check_if_changed(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    sampled_byte: u8,
) -> Result<(), StoreError> {
    // After an error the fingerprint stays removed, so the next turn checks again.
    let previous = disk.chores.lock().take_fingerprint();
    let fingerprint = match previous {
        Some(previous) if !seems_changed(shared, disk, previous, sampled_byte).await? => previous,
        Some(_) | None => check(shared, disk).await?,
    };

    let mut chores = disk.chores.lock();
    chores.fingerprint = Some(fingerprint);
    chores.is_checked = true;
    // A check that was requested meanwhile may find files that this one did not recognise.
    if !chores.needs_check {
        chores.are_files_known = true;
    }
    Ok(())
}

/// Returns whether files of a disk seem to be gone: its folder of blocks no longer has the
/// `previous` fingerprint, or a sample file in the data folder is absent. `sampled_byte` selects
/// that file.
async fn seems_changed(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    previous: Fingerprint,
    sampled_byte: u8,
) -> Result<bool, StoreError> {
    let disk = Arc::clone(disk);
    shared
        .run_reading(move |shared| {
            if presence::fingerprint(&disk).ok() != Some(previous) {
                return Ok(true);
            }
            Ok(!disk.is_further() && presence::is_sample_file_gone(shared, sampled_byte)?)
        })
        .await
}

/// Creates the missing folders of a disk, and compares its files with the database. Returns the
/// fingerprint that its folder of blocks had before the comparison.
async fn check(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<Fingerprint, StoreError> {
    let same_disk = Arc::clone(disk);
    let preparation = shared.run_blocking(move |_| {
        let disk = Arc::clone(&same_disk);
        same_disk.run(move || disk.make_dirs())?;
        presence::fingerprint(&same_disk)
    });
    let fingerprint = preparation.await;
    // Files that are gone must be reported even if their folder cannot be created again.
    presence::check(shared, disk).await?;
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

/// Has the writer delete the disk's strays: files that the database does not list there. The writer
/// puts those that are guarded back into the disk's chores.
pub(crate) async fn delete_strays(shared: &Shared, disk: &Disk) -> Result<(), StoreError> {
    let strays = Vec::from_iter(std::mem::take(&mut disk.chores.lock().strays));
    for hashes in strays.chunks(presence::AT_ONCE) {
        let deletion = shared
            .queue
            .ask(|reply| Request::Strays(disk.id, hashes.to_vec(), reply));
        deletion.await?;
    }
    Ok(())
}

/// Moves all files of a disk to the other disks. A file that cannot be moved does not hold up the
/// rest: the first such error is returned at the end. Trash that fits nowhere is given up.
async fn move_all_files(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<(), StoreError> {
    let mut result = Ok(());
    let mut is_only_room_lacking = true;
    for byte in 0..=u8::MAX {
        let listed = Arc::clone(disk);
        let shelf = shared.run_blocking(move |_| listed.shelf(byte)).await;
        for hash in shelf.map_err(to_store_error)? {
            let is_cancelled = disk.is_further() && !disk.is_emptying();
            if is_cancelled || shared.queue.is_closed() {
                disk.chores.lock().may_have_files = true;
                return Ok(());
            }

            let file = shared.run_reading(move |shared| shared.view()?.file(hash));
            if let Some((_, location)) = file.await?
                && location.disk == disk.id
            {
                if let Err(error) = copy_to_another_disk(shared, hash).await {
                    is_only_room_lacking &= error.kind() == io::ErrorKind::StorageFull;
                    result = result.and(Err(to_store_error(error)));
                }
                // The database now lists the copy, so the original is a stray (unlisted) file.
                delete_strays(shared, disk).await?;
            }
        }
    }

    if result.is_err() && is_only_room_lacking && may_give_up_trash(shared, disk) {
        shared.give_up_trash_on(disk.id).await?;
        if shared.usage_of(disk).files == 0 {
            return Ok(());
        }
    }
    result
}

/// Returns whether nothing but trash keeps a further disk from being empty, and no other disk is
/// out of order that might take it later.
fn may_give_up_trash(shared: &Shared, disk: &Disk) -> bool {
    let usage = shared.usage_of(disk);
    let mut others = shared.disks.further();
    others.retain(|other| other.id != disk.id && !other.is_emptying());
    disk.is_emptying()
        && usage.trashed_bytes == usage.bytes
        && !others.is_empty()
        && others.iter().all(|other| other.takes_files())
}

/// Copies the file of a block to the best disk, and commits its new location. Does nothing if the
/// block is gone, or if the store closes meanwhile.
async fn copy_to_another_disk(shared: &Arc<Shared>, hash: ContentHash) -> io::Result<()> {
    let opening = shared
        .run_blocking(move |shared| blocks::open_blocking(shared, hash).map_err(io::Error::other));
    let Some(BlockReader::File(original)) = opening.await? else {
        return Ok(());
    };
    let size = original.size();

    let mut copy = Appender::start(shared, size, Bytes::new());
    for offset in (0..size).step_by(TREELESS_MAX) {
        if shared.queue.is_closed() {
            return Ok(());
        }
        shared.make_room().await?;
        let remaining = usize::try_from(size - offset).unwrap_or(usize::MAX);
        let chunk = original
            .read(offset, remaining.min(TREELESS_MAX))
            .await
            .map_err(io::Error::other)?;
        copy.append(chunk).await?;
    }

    let row = copy.finish().await?;
    // The move must not change whether the block is cache. `is_cache` achieves that: such a row
    // never turns a kept copy into cache, while any other row would make a cached copy kept.
    let row = BlockRow {
        is_cache: true,
        ..row
    };
    let commit = shared.queue.ask(|reply| Request::Block(row, Some(reply)));
    commit.await.map_err(io::Error::other)
}
