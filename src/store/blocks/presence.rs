//! Notices block files that are gone, and files that have come back, without waiting for a reader
//! or a scrub.
//!
//! A check compares the names in a folder of blocks with the database, one subfolder (*shelf*) at
//! a time.
//!
//! 1. A block whose file is gone counts as damaged ([`super::damage`]). At a start, a small store
//!    notes that before the node serves anything.
//! 2. A running node checks again whenever [`crate::disks::upkeep`] sees a reason. It also looks
//!    for one file in the data folder each second, so it notices if most files are gone.
//! 3. The file of a missing block is never swept. If its bytes match its name, it counts as the
//!    node's copy again. So nothing is lost if the folder was only moved away for a while.
//! 4. A tree that is wrong or cut off is computed again from its file.
//! 5. A further disk has too many files to read them all when it returns. There a file of the right
//!    length counts again at once, and is verified when it is read, like any other. That does not
//!    hold for a file that has failed a read or a check before.

use std::io;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt as _;
use gossip_cdn_platform::file::{self, Fingerprint};
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;

use super::damage::{Evidence, SuspectRow};
use super::medium::cause_of;
use super::tree;
use crate::disks::disk::Disk;
use crate::disks::file::DiskFile;
use crate::disks::{DiskId, Location, upkeep};
use crate::view::View;
use crate::writer::queue::{BlockRow, Request};
use crate::{INLINE_MAX, Shared, reading, shards, tables};

/// Most rows that are read to find a block that has a file.
const SAMPLED: usize = 64;
/// Most blocks that one commit marks as damaged or deletes as strays.
pub(crate) const AT_ONCE: usize = 1024;

/// How a shelf differs from the database.
#[derive(Default)]
pub(crate) struct Differences {
    /// Blocks that should have a file, and have none.
    pub(crate) gone: Vec<(ContentHash, Evidence)>,
    /// Files of missing blocks.
    needed: Vec<ContentHash>,
    /// Files that the database does not list on this disk.
    strays: Vec<ContentHash>,
}

/// Compares one shelf (subfolder) of a disk with the database: that of the blocks whose hashes
/// begin with `byte`.
pub(crate) fn compare(shared: &Shared, disk: &Arc<Disk>, byte: u8) -> Result<Differences, Error> {
    let view = shared.view()?;
    let mut shelf = disk.shelf(byte)?;
    let has_other_disks = disk.is_further() || !shared.usage.lock().disks.is_empty();
    let mut differences = Differences::default();

    // Cross off the files that the database lists on this disk.
    let (first, last) = shelf_bounds(byte);
    for row in view.range(tables::BLOCKS, &first..=&last)? {
        let (key, value) = row?;
        let hash = ContentHash(*key.value());
        let size = value.value();
        if size <= INLINE_MAX as u64 {
            continue;
        }
        if has_other_disks && view.location(hash)?.disk != disk.id {
            continue;
        }

        if !shelf.remove(&hash)
            && let Some(evidence) = confirm_absence(&view, disk, hash)?
        {
            differences.gone.push((hash, evidence));
        }
    }

    // The database does not list the remaining files on this disk.
    for hash in shelf {
        if let Some(suspect) = view.suspect(hash)?
            && suspect.location.disk == disk.id
            && suspect.cause != SuspectCause::Offline
        {
            // A file that has failed a read or a check has its own schedule of checks.
            continue;
        }
        if view.lacks(hash)? {
            differences.needed.push(hash);
        } else {
            differences.strays.push(hash);
        }
    }
    Ok(differences)
}

/// Returns the lowest and the highest hash that begin with `byte`.
fn shelf_bounds(byte: u8) -> ([u8; 32], [u8; 32]) {
    let first = tables::join(&[byte], &[0; 31]);
    let last = tables::join(&[byte], &[u8::MAX; 31]);
    (first, last)
}

/// Examines a stored block whose file was not in the listing of `disk`. Returns the damage to
/// report, or `None` if the file exists after all or is not expected there.
fn confirm_absence(
    view: &View,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> Result<Option<Evidence>, Error> {
    let location = view.location(hash)?;
    if location.disk != disk.id || !is_local(view, hash)? {
        return Ok(None);
    }

    // A listing may also lack a file because the disk is unmounted, or has failed to read some of
    // the folder.
    match disk.open(disk.block(hash)) {
        Ok(Some(_)) => Ok(None),
        Ok(None) => Ok(Some(Evidence::NoFile(location))),
        Err(error) => match cause_of(&error) {
            Some(cause) => Ok(Some(Evidence::File(location, cause))),
            None => Err(error.into()),
        },
    }
}

/// Returns whether a large block should have a local file, which it does unless it is only in the
/// remote tier.
fn is_local(view: &View, hash: ContentHash) -> Result<bool, Error> {
    Ok(!view.has(tables::OFFLOADED, &hash.0)? || view.has(tables::SPARE, &hash.0)?)
}

/// Picks one block that should have a file in the data folder, and returns whether that file is
/// gone. The search for the block begins at the hashes that begin with `byte`, and wraps around.
pub(crate) fn is_sample_file_gone(shared: &Shared, byte: u8) -> Result<bool, Error> {
    let view = shared.view()?;
    let (first, _) = shelf_bounds(byte);
    let later_rows = view.range(tables::BLOCKS, &first..)?;
    let earlier_rows = view.range(tables::BLOCKS, ..&first)?;

    for row in later_rows.chain(earlier_rows).take(SAMPLED) {
        let (key, _size) = row?;
        let hash = ContentHash(*key.value());
        if let Some((_, location)) = view.file(hash)?
            && location.disk == DiskId::FOLDER
            && is_local(&view, hash)?
        {
            let exists = shared.folder.disk.block(hash).try_exists()?;
            return Ok(!exists);
        }
    }
    Ok(false)
}

/// Checks a file that `disk` already has under the name of a block, and returns the row that makes
/// it this node's copy. The caller queues the row. No deletion of the block may be under way, or
/// begin meanwhile. Blocks the thread.
///
/// Returns `None` if there is no such file. Fails with [`io::ErrorKind::InvalidData`] if the file
/// has the wrong bytes.
pub(crate) fn adopt_file(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> io::Result<Option<BlockRow>> {
    disk.await_deletions()?;
    let Some(file) = disk.open(disk.block(hash))? else {
        return Ok(None);
    };
    let length = file.length()?;

    let suspect = reading(|| shared.view()?.suspect(hash)).map_err(io::Error::other)?;
    let stated_size = reading(|| shared.view()?.size_of_missing(hash)).map_err(io::Error::other)?;
    let suspect_size = suspect.map(|suspect| suspect.size);
    let shard = reading(|| shared.view()?.shard_in_file(hash)).map_err(io::Error::other)?;
    let shard_size = shard.and_then(|(striping, _)| striping.shard_size());
    // The length of the file gives a wrong size if the tree is cut off, and a suspect's size may
    // come from such a length. So the sizes that a record and a shard's row state are tried too.
    let candidates = [
        suspect_size,
        stated_size,
        shard_size,
        tree::size_in_file(length),
    ];
    let sizes = possible_sizes(&candidates, length);

    // A further disk has too many files to hash them all when it returns. There the right length
    // suffices, unless the file has failed a read or a check before.
    // A file that is suspect only because this disk was offline has not failed.
    let has_never_failed = suspect.is_none_or(|suspect| {
        suspect.cause == SuspectCause::Offline && suspect.location.disk == disk.id
    });
    let may_skip_hashing = disk.is_further() && has_never_failed;
    let expected_size = suspect_size.or(stated_size);
    let has_right_length =
        |size: u64| expected_size == Some(size) && tree::file_length(size) == length;
    let size = match sizes[..] {
        [size] if may_skip_hashing && has_right_length(size) => size,
        _ => verify_and_sync(disk, hash, &sizes, &file)?,
    };

    let row = BlockRow::of_file(shared, hash, size, shared.disks.locate(disk));
    let is_cache = suspect.is_some_and(|suspect| suspect.is_cache);
    Ok(Some(BlockRow { is_cache, ..row }))
}

/// Returns the distinct `candidates` that can be the size of a block in a file of `length` bytes.
fn possible_sizes(candidates: &[Option<u64>], length: u64) -> Vec<u64> {
    let mut sizes = Vec::from_iter(candidates.iter().flatten().copied());
    // A smaller block has no file, and a larger one does not fit into this file.
    sizes.retain(|size| (INLINE_MAX as u64 + 1..=length).contains(size));
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

/// Finds the one of `sizes` at which the bytes of `file` match `hash`, and returns it. Also
/// corrects the file's length and its Merkle tree, and makes the file durable. Fails with
/// [`io::ErrorKind::InvalidData`] if no size matches.
fn verify_and_sync(
    disk: &Arc<Disk>,
    hash: ContentHash,
    sizes: &[u64],
    file: &DiskFile,
) -> io::Result<u64> {
    // The page cache may still hold what a faulty controller once returned.
    file.drop_page_cache()?;
    for &size in sizes {
        let (actual_hash, nodes) = tree::compute(file, size, |_offset, _chunk| Ok(()))?;
        if actual_hash != hash {
            continue;
        }

        let has_right_length = file.length()? == tree::file_length(size);
        let lacks_tree = tree::is_stored_for_size(size) && !has_tree(file, size, &nodes);
        if lacks_tree || !has_right_length {
            // Opening the file for repair gives it the right length.
            let writable = disk.open_for_repair(hash, size)?;
            if lacks_tree {
                writable.write(size, &nodes)?;
            }
            disk.adopt(hash, &writable)?;
        } else if !disk.is_read_only() {
            // The file is right, and only needs a sync.
            disk.adopt(hash, file)?;
        }
        return Ok(size);
    }
    Err(wrong_bytes())
}

fn wrong_bytes() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "its bytes do not match its name",
    )
}

/// Returns whether the Merkle tree in the file of a block of `size` bytes can be read, and equals
/// `nodes`.
fn has_tree(file: &DiskFile, size: u64, nodes: &[u8]) -> bool {
    let mut stored = vec![0; nodes.len()];
    file.read_exact_at(size, &mut stored).is_ok() && stored == nodes
}

/// Verifies a file that `disk` already has for the block `hash`, and returns the row that makes it
/// this node's copy; `None` if there is no such file. It runs [`adopt_file`] on the blocking pool,
/// and guards the block against deletion meanwhile.
pub(crate) async fn prepare_adoption(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> io::Result<Option<BlockRow>> {
    let guard = shared.guard(hash).await;
    let disk = Arc::clone(disk);
    let adoption = shared.run_blocking(move |shared| {
        // The job owns the guard, because it goes on if its caller gives up.
        let _guard = guard;
        adopt_file(shared, &disk, hash)
    });
    adoption.await
}

/// Makes a file on `disk` this node's copy of a block as in [`adopt_file`], and waits for the
/// commit. Does nothing if there is no such file.
pub(crate) async fn adopt_and_commit(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> io::Result<()> {
    let Some(row) = prepare_adoption(shared, disk, hash).await? else {
        return Ok(());
    };
    let commit = shared.queue.ask(|reply| Request::Block(row, Some(reply)));
    commit.await.map_err(io::Error::other)
}

/// Compares all files of a disk with the database of a running store. Reports the files that are
/// gone, deletes those that nothing needs, and adopts those of missing blocks. After an error, the
/// check must be repeated.
pub(crate) async fn check(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<(), StoreError> {
    let mut to_adopt = Vec::new();
    // An error that concerns only one file does not stop the check.
    let mut result = Ok(());

    for byte in 0..=u8::MAX {
        let compared = Arc::clone(disk);
        let comparison = shared.run_reading(move |shared| compare(shared, &compared, byte));
        let differences = comparison.await?;
        for gone in differences.gone.chunks(AT_ONCE) {
            report_damage(shared, gone).await?;
        }
        to_adopt.extend(differences.needed);

        // On the disk of an earlier node, an unknown file may be a shard.
        let mut strays = differences.strays;
        if disk.was_inherited() {
            for hash in std::mem::take(&mut strays) {
                match list_as_shard(shared, disk, hash).await {
                    Ok(true) => to_adopt.push(hash),
                    Ok(false) => strays.push(hash),
                    // The file stays until a later check can read its label.
                    Err(error) => result = Err(error),
                }
            }
        }
        // Delete the strays (unlisted files), except in two cases. An inherited disk keeps the
        // files of its earlier node. And a node without further disks has removed all strays at its
        // start, so an operator has copied this file here, and its record may still come.
        if shared.disks.has_further() && !disk.is_inherited() {
            disk.chores.lock().strays.extend(strays);
            upkeep::delete_strays(shared, disk).await?;
        }
    }

    for hash in to_adopt {
        if shared.queue.is_closed() || !disk.is_online() {
            break;
        }
        match prepare_adoption(shared, disk, hash).await {
            Ok(None) => {}
            Ok(Some(row)) => shared.queue.send(Request::Block(row, None)).await?,
            Err(error) => {
                let kept = keep_as_suspect(shared, disk, hash, error).await;
                result = result.and(kept);
            }
        }
    }
    wait_for_commit(shared).await?;
    result.map_err(|error| StoreError(error.to_string()))
}

/// Lists the file of a missing block as a suspect, a damaged copy that is kept for later checks,
/// after [`adopt_file`] has failed with `error`. Returns `error` if that is not the file's fault.
pub(crate) async fn keep_as_suspect(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
    error: io::Error,
) -> io::Result<()> {
    tracing::warn!(
        %hash,
        %error,
        "cannot use a file in the folder of blocks; it is kept, and will be checked again"
    );
    let Some(cause) = cause_of(&error) else {
        return Err(error);
    };
    let measured = Arc::clone(disk);
    let measure = shared.run_blocking(move |_| {
        let file = measured.open(measured.block(hash))?;
        file.map(|file| file.length()).transpose()
    });
    let Some(length) = measure.await? else {
        return Ok(());
    };

    let suspect = SuspectRow {
        size: tree::size_in_file(length).unwrap_or(length),
        location: shared.disks.locate(disk),
        object: None,
        // Never store the cause `Offline`, with which the file would later be accepted without
        // being verified.
        cause: cause.max(SuspectCause::ReadError),
        is_cache: false,
    };
    // A block this small is stored in the database, and never as a file.
    if suspect.size <= INLINE_MAX as u64 {
        return Ok(());
    }
    report_damage(shared, &[(hash, Evidence::Unlisted(suspect))])
        .await
        .map_err(io::Error::other)
}

/// Lists an unknown file in the database as a shard, if its label shows it to be a shard of a
/// needed block. Returns whether it did.
async fn list_as_shard(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> io::Result<bool> {
    let disk = Arc::clone(disk);
    shards::list_by_label(shared, hash, move || disk.open(disk.block(hash))).await
}

/// Reports all blocks on a disk that is offline or unknown, so that they no longer count as stored.
/// Stops early if the disk returns.
pub(crate) async fn report_absent_disk(
    shared: &Arc<Shared>,
    disk: DiskId,
) -> Result<(), StoreError> {
    for byte in 0..=u8::MAX {
        if shared.online_disk(disk).is_some() {
            break;
        }
        let reports = shared
            .run_reading(move |shared| reports_for_shelf(shared, disk, byte))
            .await?;
        for batch in reports.chunks(AT_ONCE) {
            report_damage(shared, batch).await?;
        }
    }
    Ok(())
}

/// Returns a report of damage for each block on the absent `disk` whose hash begins with `byte`.
fn reports_for_shelf(
    shared: &Shared,
    disk: DiskId,
    byte: u8,
) -> Result<Vec<(ContentHash, Evidence)>, Error> {
    let view = shared.view()?;
    let (first, last) = shelf_bounds(byte);
    let mut reports = Vec::new();
    for row in view.range(tables::LOCATIONS, &first..=&last)? {
        let (hash, location) = row?;
        let (id, serial) = location.value();
        if DiskId(id) == disk {
            let evidence = shared.evidence_of_absent_disk(Location { disk, serial });
            reports.push((ContentHash(*hash.value()), evidence));
        }
    }
    Ok(reports)
}

/// Reports damaged copies to the writer, and waits for the commit that handles them.
async fn report_damage(
    shared: &Shared,
    reports: &[(ContentHash, Evidence)],
) -> Result<(), StoreError> {
    for (hash, evidence) in reports {
        shared.note_damage(*hash, evidence.clone());
    }
    wait_for_commit(shared).await
}

async fn wait_for_commit(shared: &Shared) -> Result<(), StoreError> {
    shared.queue.ask(Request::Commit).await
}

/// Returns the fingerprint of a disk's folder of blocks. Blocks the thread.
pub(crate) fn fingerprint(disk: &Arc<Disk>) -> io::Result<Fingerprint> {
    let path = disk.blocks();
    disk.run(move || file::fingerprint(&path))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, copy_dir, noise, write};

    /// A store with a block in the database, one in a file, and one in a file with a tree.
    async fn filled() -> (Fixture, [Vec<u8>; 3]) {
        let fixture = Fixture::new();
        let all = [10, 100_000, tree::TREELESS_MAX + 5].map(|size| noise(size, 1));
        for (n, bytes) in (0..).zip(&all) {
            let _stored = fixture.upload(bytes).await;
            fixture
                .persist(&[(
                    blob(n),
                    &write(&Record::default(), 1, 5, content(bytes, None)),
                )])
                .await;
        }
        (fixture, all)
    }

    async fn run_check(fixture: &Fixture) {
        let shared = &fixture.store.shared;
        check(shared, &shared.folder.disk).await.unwrap();
    }

    fn held(fixture: &Fixture, all: &[Vec<u8>; 3]) -> [bool; 3] {
        all.each_ref()
            .map(|bytes| fixture.store.holds(ContentHash::of(bytes)).unwrap())
    }

    #[tokio::test]
    async fn files_that_are_gone_at_a_start_are_missing_until_they_come_back() {
        let (fixture, all) = filled().await;
        let away = tempfile::tempdir().unwrap();
        let folder = fixture.dir().join("blocks");
        copy_dir(&folder, away.path());
        std::fs::remove_dir_all(&folder).unwrap();
        let fixture = fixture.reopened();
        assert_eq!(held(&fixture, &all), [true, false, false]);
        assert_eq!(
            (
                fixture.store.usage().damaged,
                fixture.store.missing(None, 9).unwrap().len()
            ),
            (2, 2)
        );

        std::fs::remove_dir_all(&folder).unwrap();
        std::fs::rename(away.path(), &folder).unwrap();
        std::fs::write(
            fixture
                .store
                .shared
                .folder
                .disk
                .block(ContentHash::of(&all[1])),
            noise(100_000, 2),
        )
        .unwrap();
        let fixture = fixture.reopened();
        run_check(&fixture).await;
        assert_eq!(
            (held(&fixture, &all), fixture.store.usage().damaged),
            ([true, false, true], 1),
            "one came back with other bytes"
        );
        assert_eq!(
            fixture.store.usage().suspects,
            1,
            "some of those may be right"
        );
        assert!(fixture.reopened().bytes(ContentHash::of(&all[2])).as_ref() == Some(&all[2]));
    }

    #[tokio::test]
    async fn a_file_that_returns_with_a_cut_tree_and_fails_one_check_counts_after_the_next() {
        let (fixture, all) = filled().await;
        let hash = ContentHash::of(&all[2]);
        let path = fixture.store.shared.folder.disk.block(hash);
        std::fs::remove_file(&path).unwrap();
        run_check(&fixture).await;
        std::fs::write(&path, noise(all[2].len() + 3, 2)).unwrap();
        run_check(&fixture).await;

        std::fs::write(&path, [all[2].as_slice(), &[0; 3]].concat()).unwrap();
        let suspects = fixture.store.suspects_after(None, 9).unwrap();
        suspects[0].check().await.unwrap();
        assert!(fixture.bytes(hash).as_ref() == Some(&all[2]));
    }

    #[tokio::test]
    async fn a_sample_from_any_shelf_notices_that_all_files_are_gone() {
        let (fixture, all) = filled().await;
        let misses = || {
            Vec::from_iter(
                (0..=u8::MAX).map(|byte| is_sample_file_gone(&fixture.store.shared, byte).unwrap()),
            )
        };
        assert_eq!(misses(), [false; 256]);
        all[1..].iter().for_each(|bytes| {
            std::fs::remove_file(
                fixture
                    .store
                    .shared
                    .folder
                    .disk
                    .block(ContentHash::of(bytes)),
            )
            .unwrap()
        });
        assert_eq!(misses(), [true; 256]);
    }

    #[tokio::test]
    async fn a_running_store_gives_up_a_file_that_is_gone() {
        let (fixture, all) = filled().await;
        let folder = &fixture.store.shared.folder;
        let hashes = all.each_ref().map(|bytes| ContentHash::of(bytes));
        std::fs::remove_file(folder.disk.block(hashes[1])).unwrap();
        run_check(&fixture).await;
        assert_eq!(
            (held(&fixture, &all), fixture.store.usage().damaged),
            ([true, false, true], 1)
        );
        assert!(fixture.reopened().bytes(hashes[2]).as_ref() == Some(&all[2]));
    }
}
