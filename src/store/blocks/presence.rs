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
//! 4. A tree that is gone is computed again from its file.
//! 5. A further disk has too many files to read them all when it returns. There a file of the right
//!    length counts again at once, and is verified when it is read, like any other. That does not
//!    hold for a file that has failed a read or a check before.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt as _;
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;
use tokio::runtime::Handle;

use super::damage::{Evidence, Noted};
use super::guards::BlockGuard;
use super::medium::cause_of;
use super::tree::{self, TREELESS_MAX};
use crate::disks::disk::Disk;
use crate::disks::{DiskId, Location, upkeep};
use crate::suspects::SuspectRow;
use crate::view::View;
use crate::writer::queue::{BlockRow, Request};
use crate::{INLINE_MAX, Shared, reading, shards, tables};

/// Most rows that are read to find a block that has a file.
const SAMPLED: usize = 64;
/// Most blocks that one commit gives up.
pub(crate) const AT_ONCE: usize = 1024;

/// A value that changes when a folder of blocks is replaced or loses a shelf.
pub(crate) type Fingerprint = [i128; 4];

/// How a shelf differs from the database.
#[derive(Default)]
pub(crate) struct Differences {
    /// Blocks that should have a file, and have none.
    pub(crate) gone: Vec<(ContentHash, Evidence)>,
    /// Files of missing blocks, and files without their tree.
    incomplete: Vec<ContentHash>,
    /// Files and trees that the database does not list on this disk.
    strays: Vec<ContentHash>,
}

/// Compares the shelf of the hashes that begin with `byte`.
pub(crate) fn compare(shared: &Shared, disk: &Arc<Disk>, byte: u8) -> Result<Differences, Error> {
    let view = shared.view()?;
    let mut shelf = disk.shelf(byte)?;
    let has_other_disks = disk.is_further() || !shared.usage.lock().disks.is_empty();
    let [first, last] = [0, u8::MAX].map(|rest| tables::join::<32>(&[byte], &[rest; 31]));
    let mut found = Differences::default();
    for row in view.range(tables::BLOCKS, &first..=&last)? {
        let (hash, size) = row.map(|(hash, size)| (ContentHash(*hash.value()), size.value()))?;
        if size <= INLINE_MAX as u64 || has_other_disks && view.location(hash)?.disk != disk.id {
            continue;
        }
        let has_tree = shelf.trees.remove(&hash);
        if shelf.files.remove(&hash) {
            found
                .incomplete
                .extend((size > TREELESS_MAX as u64 && !has_tree).then_some(hash));
        } else if let Some(location) =
            Some(view.location(hash)?).filter(|location| location.disk == disk.id)
            && is_local(&view, hash)?
        {
            // A listing may lack a file because the disk is unmounted, or has failed to read a part
            // of the folder.
            match disk.open(disk.block(hash)) {
                Ok(Some(_)) => {}
                Ok(None) => found.gone.push((hash, Evidence::NoFile(location))),
                Err(error) => found.gone.push((
                    hash,
                    Evidence::File(location, cause_of(&error).ok_or(error)?),
                )),
            }
        }
    }
    for &hash in shelf.files.union(&shelf.trees) {
        if view.suspect(hash)?.is_some_and(|suspect| {
            suspect.location.disk == disk.id && suspect.cause != SuspectCause::Offline
        }) {
            // It has its own schedule of checks.
            continue;
        }
        let is_wanted = shelf.files.contains(&hash) && view.lacks(hash)?;
        if is_wanted {
            found.incomplete.push(hash)
        } else {
            found.strays.push(hash)
        }
    }
    Ok(found)
}

/// Whether a large block should have a file: it is not only in the remote tier.
fn is_local(view: &View, hash: ContentHash) -> Result<bool, Error> {
    Ok(!view.has(tables::OFFLOADED, &hash.0)? || view.has(tables::SPARE, &hash.0)?)
}

/// Whether the file of one of the first blocks from that shelf on is gone from the data folder.
pub(crate) fn misses_sample(shared: &Shared, byte: u8) -> Result<bool, Error> {
    let view = shared.view()?;
    let first = tables::join::<32>(&[byte], &[0; 31]);
    for row in view
        .range(tables::BLOCKS, &first..)?
        .chain(view.range(tables::BLOCKS, ..&first)?)
        .take(SAMPLED)
    {
        let hash = ContentHash(*row?.0.value());
        if view
            .file(hash)?
            .is_some_and(|(_, location)| location.disk == DiskId::FOLDER)
            && is_local(&view, hash)?
        {
            return Ok(!shared.folder.disk.block(hash).try_exists()?);
        }
    }
    Ok(false)
}

/// Makes a file that the disk has the node's copy of its block, if it is that block. Writes its
/// tree if necessary. Returns `None` if there is no such file, and fails with
/// [`io::ErrorKind::InvalidData`] if it has other bytes. The caller queues the row. Blocks.
pub(crate) fn recognise(
    shared: &Arc<Shared>,
    disk: &Arc<Disk>,
    hash: ContentHash,
) -> io::Result<Option<BlockRow>> {
    let _guard = BlockGuard::new(shared, hash);
    shared.guards.wait_for_deletion(hash);
    disk.await_deletions()?;
    let Some(file) = disk.open(disk.block(hash))? else {
        return Ok(None);
    };
    let size = file.length()?;
    let needs_tree = size > TREELESS_MAX as u64;
    let wrong = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "its bytes do not match its name",
        )
    };
    if size <= INLINE_MAX as u64 {
        return Err(wrong());
    }
    let suspect = reading(|| shared.view()?.suspect(hash)).map_err(io::Error::other)?;
    let trusted_size = match suspect {
        Some(suspect) => (suspect.cause == SuspectCause::Offline
            && suspect.location.disk == disk.id)
            .then_some(suspect.size),
        None => reading(|| {
            Ok(shared
                .view()?
                .get(tables::MISSING, &hash.0)?
                .map(|row| row.value().0))
        })
        .map_err(io::Error::other)?,
    };
    let is_trusted = disk.is_further()
        && trusted_size == Some(size)
        && (!needs_tree || disk.open(disk.outboard(hash))?.is_some());
    if !is_trusted {
        // The page cache may still hold what a faulty controller once returned.
        file.drop_page_cache()?;
        let (found, outboard) = tree::compute(&file, size)?;
        if found != hash {
            return Err(wrong());
        }
        if needs_tree && !has_tree(disk, hash, &outboard) {
            let tree = disk.temporary()?;
            tree.file.write(0, &outboard)?;
            disk.adopt(hash, &file, Some(&tree))?;
        } else if !disk.is_read_only() {
            disk.adopt(hash, &file, None)?;
        }
    }
    let is_cache = suspect.is_some_and(|suspect| suspect.is_cache);
    Ok(Some(BlockRow {
        is_cache,
        ..BlockRow::of_file(shared, hash, size, shared.disks.locate(disk))
    }))
}

/// Whether the disk has exactly this tree for a block, and can read it.
fn has_tree(disk: &Arc<Disk>, hash: ContentHash, outboard: &[u8]) -> bool {
    let Ok(Some(file)) = disk.open(disk.outboard(hash)) else {
        return false;
    };
    let mut stored = vec![0; outboard.len()];
    file.read_exact_at(0, &mut stored).is_ok() && stored == outboard
}

/// Makes a file the node's copy as in [`recognise`], and waits for the commit.
pub(crate) fn restore(shared: &Arc<Shared>, disk: &Arc<Disk>, hash: ContentHash) -> io::Result<()> {
    let Some(row) = recognise(shared, disk, hash)? else {
        return Ok(());
    };
    Handle::current()
        .block_on(shared.queue.ask(|reply| Request::Block(row, Some(reply))))
        .map_err(io::Error::other)
}

/// Checks all shelves of a disk of a running store. After an error, the check must be repeated.
/// Blocks.
pub(crate) fn check(shared: &Arc<Shared>, disk: &Arc<Disk>) -> Result<(), StoreError> {
    let mut incomplete = Vec::new();
    let mut result = Ok(());
    for byte in 0..=u8::MAX {
        let mut differences = reading(|| compare(shared, disk, byte))?;
        differences
            .gone
            .chunks(AT_ONCE)
            .try_for_each(|gone| give_up(shared, gone.iter().cloned().collect()))?;
        incomplete.extend(differences.incomplete);
        if disk.was_inherited() {
            for hash in std::mem::take(&mut differences.strays) {
                match list_as_shard(shared, disk, hash) {
                    Ok(true) => incomplete.push(hash),
                    Ok(false) => differences.strays.push(hash),
                    // It may be a shard, so it stays until a later check can read its label.
                    Err(error) => result = Err(error),
                }
            }
        }
        // Otherwise the start has removed them, and a file that an operator copies here may wait
        // for its record.
        if shared.disks.has_further() && !disk.is_inherited() {
            disk.chores.lock().strays.extend(differences.strays);
            upkeep::delete_strays(shared, disk)?;
        }
    }
    for hash in incomplete
        .into_iter()
        .take_while(|_| !shared.queue.is_closed() && disk.is_online())
    {
        match recognise(shared, disk, hash) {
            Ok(None) => {}
            Ok(Some(row)) => {
                Handle::current().block_on(shared.queue.send(Request::Block(row, None)))?
            }
            Err(error) => result = result.and(keep_as_suspect(shared, disk, hash, error)),
        }
    }
    Handle::current().block_on(shared.queue.ask(Request::Evict))?;
    result.map_err(|error| StoreError(error.to_string()))
}

/// Makes the file of a missing block a suspect, after [`recognise`] has failed with that error.
/// Blocks.
pub(crate) fn keep_as_suspect(
    shared: &Shared,
    disk: &Arc<Disk>,
    hash: ContentHash,
    error: io::Error,
) -> io::Result<()> {
    tracing::warn!(%hash, %error, "cannot use a file in the folder of blocks; it is kept, and will be checked again");
    let cause = cause_of(&error).ok_or(error)?.max(SuspectCause::ReadError);
    let Some(file) = disk.open(disk.block(hash))? else {
        return Ok(());
    };
    let suspect = SuspectRow {
        size: file.length()?,
        location: shared.disks.locate(disk),
        object: None,
        cause,
        is_cache: false,
    };
    if suspect.size <= INLINE_MAX as u64 {
        return Ok(());
    }
    give_up(shared, Noted::from([(hash, Evidence::Unlisted(suspect))])).map_err(io::Error::other)
}

fn list_as_shard(shared: &Arc<Shared>, disk: &Arc<Disk>, hash: ContentHash) -> io::Result<bool> {
    disk.open(disk.block(hash))?.map_or(Ok(false), |file| {
        shards::list_by_label(shared, hash, &file, file.length()?)
    })
}

/// Stops counting the blocks on an absent disk, unless it returns meanwhile. Blocks.
pub(crate) fn give_up_disk(shared: &Shared, disk: DiskId) -> Result<(), StoreError> {
    for byte in (0..=u8::MAX).take_while(|_| shared.online_disk(disk).is_none()) {
        let [first, last] = [0, u8::MAX].map(|rest| tables::join::<32>(&[byte], &[rest; 31]));
        let mut gone = Vec::new();
        reading(|| {
            for row in shared.view()?.range(tables::LOCATIONS, &first..=&last)? {
                let (hash, (id, serial)) =
                    row.map(|(hash, location)| (ContentHash(*hash.value()), location.value()))?;
                gone.extend((id == disk.0).then_some((
                    hash,
                    shared.evidence_of_absent_disk(Location { disk, serial }),
                )));
            }
            Ok(())
        })?;
        gone.chunks(AT_ONCE)
            .try_for_each(|gone| give_up(shared, gone.iter().cloned().collect()))?;
    }
    Ok(())
}

fn give_up(shared: &Shared, gone: Noted) -> Result<(), StoreError> {
    gone.into_iter()
        .for_each(|(hash, evidence)| shared.note_damage(hash, evidence));
    Handle::current().block_on(shared.queue.ask(Request::Evict))
}

pub(crate) fn fingerprint(disk: &Arc<Disk>) -> io::Result<Fingerprint> {
    let path = disk.blocks();
    let folder = disk.run(move || path.metadata())?;
    Ok([
        folder.ino().into(),
        folder.nlink().into(),
        folder.ctime().into(),
        folder.ctime_nsec().into(),
    ])
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, copy_dir, noise, write};

    /// A store with a block in the database, one in a file, and one in a file with a tree.
    async fn filled() -> (Fixture, [Vec<u8>; 3]) {
        let fixture = Fixture::new();
        let all = [10, 100_000, TREELESS_MAX + 5].map(|size| noise(size, 1));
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
        let shared = Arc::clone(&fixture.store.shared);
        tokio::task::spawn_blocking(move || check(&shared, &shared.folder.disk))
            .await
            .unwrap()
            .unwrap();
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
    async fn a_sample_from_any_shelf_notices_that_all_files_are_gone() {
        let (fixture, all) = filled().await;
        let misses = || {
            Vec::from_iter(
                (0..=u8::MAX).map(|byte| misses_sample(&fixture.store.shared, byte).unwrap()),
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
    async fn a_running_store_gives_up_a_file_that_is_gone_and_computes_a_tree_again() {
        let (fixture, all) = filled().await;
        let folder = &fixture.store.shared.folder;
        let hashes = all.each_ref().map(|bytes| ContentHash::of(bytes));
        std::fs::remove_file(folder.disk.block(hashes[1])).unwrap();
        std::fs::remove_file(folder.disk.outboard(hashes[2])).unwrap();
        run_check(&fixture).await;
        assert_eq!(
            (held(&fixture, &all), fixture.store.usage().damaged),
            ([true, false, true], 1)
        );
        assert!(fixture.reopened().bytes(hashes[2]).as_ref() == Some(&all[2]));
    }
}
