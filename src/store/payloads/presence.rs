//! Notices payload files that are gone, and files that have come back, without waiting for a reader or a scrub.
//!
//! A check compares the names in the folder of payloads with the database, one subfolder (*shelf*) at a time.
//!
//! 1. A payload whose file is gone counts as damaged ([`super::damage`]). At a start this is stored before the node
//!    serves anything.
//! 2. A running node checks again when the folder has changed, or when a reader has missed a file. It also looks for
//!    one file each second, so it notices if most files are gone.
//! 3. The file of a missing payload is never swept. If its bytes match its name, it counts as the node's copy again. So
//!    nothing is lost if the folder was only moved away for a while.
//! 4. A tree that is gone is computed again from its file.

use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::damage::Evidence;
use super::pins::Pin;
use super::tree::{TREELESS_MAX, TreeHasher};
use crate::view::View;
use crate::writer::queue::{PayloadRow, Request};
use crate::{INLINE_MAX, Shared, Store, reading, tables};

/// How often a running node looks whether the folder has changed.
const LOOK: Duration = Duration::from_secs(1);
/// The pause after a check that failed.
const AGAIN: Duration = Duration::from_secs(30);
/// Most rows that are read to find a payload that has a file.
const SAMPLED: usize = 64;
/// Most payloads that one commit gives up.
pub(crate) const AT_ONCE: usize = 1024;

/// How a shelf differs from the database.
#[derive(Default)]
pub(crate) struct Differences {
    /// Payloads that should have a file, and have none.
    pub(crate) gone: Vec<ContentHash>,
    /// Files of missing payloads, and files without their tree.
    incomplete: Vec<ContentHash>,
}

/// Compares the shelf of the hashes that begin with `byte`.
pub(crate) fn compare(shared: &Shared, byte: u8) -> Result<Differences, Error> {
    let (view, shelf) = (shared.view()?, shared.folder.shelf(byte)?);
    let [first, last] = [0, u8::MAX].map(|rest| tables::join::<32>(&[byte], &[rest; 31]));
    let mut found = Differences::default();
    for row in view.range(tables::PAYLOADS, &first..=&last)? {
        let (hash, size) = row.map(|(hash, size)| (ContentHash(*hash.value()), size.value()))?;
        if size <= INLINE_MAX as u64 {
            continue;
        }
        if shelf.files.contains(&hash) {
            found.incomplete.extend((size > TREELESS_MAX as u64 && !shelf.trees.contains(&hash)).then_some(hash));
        } else if is_local(&view, hash)? {
            found.gone.push(hash);
        }
    }
    for hash in shelf.files {
        found.incomplete.extend(view.has(tables::MISSING, &hash.0)?.then_some(hash));
    }
    Ok(found)
}

/// Whether a large payload should have a file: it is not only in the remote tier.
fn is_local(view: &View, hash: ContentHash) -> Result<bool, Error> {
    Ok(!view.has(tables::OFFLOADED, &hash.0)? || view.has(tables::SPARE, &hash.0)?)
}

/// Whether the file of one of the first payloads from that shelf on is gone.
fn misses_sample(shared: &Shared, byte: u8) -> Result<bool, Error> {
    let (view, first) = (shared.view()?, tables::join::<32>(&[byte], &[0; 31]));
    for row in view.range(tables::PAYLOADS, &first..)?.chain(view.range(tables::PAYLOADS, ..&first)?).take(SAMPLED) {
        let (hash, size) = row.map(|(hash, size)| (ContentHash(*hash.value()), size.value()))?;
        if size > INLINE_MAX as u64 && is_local(&view, hash)? {
            return Ok(!shared.folder.payload(hash).try_exists()?);
        }
    }
    Ok(false)
}

/// Reads a file. If its bytes match its name, writes its tree and stores its row. Blocks.
pub(crate) fn restore(shared: &Arc<Shared>, hash: ContentHash) -> io::Result<()> {
    let _pin = Pin::new(shared, hash);
    shared.pins.wait_until_spared(hash);
    let (file, outboard) = (File::open(shared.folder.payload(hash))?, shared.folder.temporary()?);
    let (mut tree, mut block, mut size) = (TreeHasher::new(BufWriter::new(&*outboard.file)), Vec::new(), 0);
    while (&file).take(TREELESS_MAX as u64).read_to_end(&mut block)? > 0 {
        if shared.queue.is_closed() {
            return Ok(());
        }
        tree.update(&block)?;
        size += block.len() as u64;
        block.clear();
    }
    let (found, mut writer) = tree.finish()?;
    writer.flush()?;
    if found != hash || size <= INLINE_MAX as u64 {
        return Err(io::Error::other("its bytes do not match its name"));
    }
    shared.folder.adopt(hash, &file, Some(&outboard).filter(|_| size > TREELESS_MAX as u64))?;
    let row = PayloadRow { hash, size, inline: None, is_cache: false, _pin: Pin::new(shared, hash) };
    Handle::current().block_on(shared.queue.ask(|reply| Request::Payload(row, Some(reply)))).map_err(io::Error::other)
}

/// Checks all shelves of a running store. Blocks.
fn check(shared: &Arc<Shared>) -> Result<(), StoreError> {
    let mut incomplete = Vec::new();
    for byte in 0..=u8::MAX {
        let differences = reading(|| compare(shared, byte))?;
        for hashes in differences.gone.chunks(AT_ONCE) {
            hashes.iter().for_each(|hash| shared.note_damage(*hash, Evidence::NoFile));
            Handle::current().block_on(shared.queue.ask(Request::Evict))?;
        }
        incomplete.extend(differences.incomplete);
    }
    for hash in incomplete.into_iter().take_while(|_| !shared.queue.is_closed()) {
        if let Err(error) = restore(shared, hash) {
            tracing::warn!(%hash, %error, "cannot use a file in the folder of payloads");
        }
    }
    Ok(())
}

/// A value that changes when the folder is replaced or loses a shelf.
fn fingerprint(shared: &Shared) -> io::Result<[i128; 4]> {
    let folder = shared.folder.payloads().metadata()?;
    Ok([folder.ino().into(), folder.nlink().into(), folder.ctime().into(), folder.ctime_nsec().into()])
}

impl Store {
    /// Checks the payload files now, and again whenever there is a reason to. Runs until its runtime ends.
    pub async fn watch_payload_files(self) {
        let mut checked = None;
        for byte in (0..=u8::MAX).cycle() {
            let shared = Arc::clone(&self.shared);
            let look = move || {
                let was_missed = shared.damages.take_missed_file() || reading(|| misses_sample(&shared, byte))?;
                if !was_missed && checked.is_some() && fingerprint(&shared).ok() == checked {
                    return Ok(checked);
                }
                // The files are gone even if the folder cannot be created again.
                let made = shared.folder.make_payload_dirs().and_then(|()| fingerprint(&shared));
                check(&shared)?;
                made.map(Some).map_err(|error| StoreError(error.to_string()))
            };
            if self.degraded().is_none() {
                checked = match spawn_blocking(look).await.unwrap_or_else(|error| Err(StoreError(error.to_string()))) {
                    Ok(checked) => checked,
                    Err(error) => {
                        tracing::warn!(%error, "cannot check the folder of payloads; trying again later");
                        tokio::time::sleep(AGAIN).await;
                        None
                    }
                };
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, copy_dir, noise, write};

    /// A store with a payload in the database, one in a file, and one in a file with a tree.
    async fn filled() -> (Fixture, [Vec<u8>; 3]) {
        let (fixture, all) = (Fixture::new(), [10, 100_000, TREELESS_MAX + 5].map(|size| noise(size, 1)));
        for (n, bytes) in (0..).zip(&all) {
            let _stored = fixture.upload(bytes).await;
            fixture.persist(&[(blob(n), &write(&Record::default(), 1, 5, content(bytes, None)))]).await;
        }
        (fixture, all)
    }

    async fn run_check(fixture: &Fixture) {
        let shared = Arc::clone(&fixture.store.shared);
        spawn_blocking(move || check(&shared)).await.unwrap().unwrap();
    }

    fn held(fixture: &Fixture, all: &[Vec<u8>; 3]) -> [bool; 3] {
        all.each_ref().map(|bytes| fixture.store.holds(ContentHash::of(bytes)).unwrap())
    }

    #[tokio::test]
    async fn files_that_are_gone_at_a_start_are_missing_until_they_come_back() {
        let ((fixture, all), away) = (filled().await, tempfile::tempdir().unwrap());
        let folder = fixture.dir().join("payloads");
        copy_dir(&folder, away.path());
        std::fs::remove_dir_all(&folder).unwrap();
        let fixture = fixture.reopened();
        assert_eq!(held(&fixture, &all), [true, false, false]);
        assert_eq!((fixture.store.usage().damaged, fixture.store.missing(None, 9).unwrap().len()), (2, 2));

        std::fs::remove_dir_all(&folder).unwrap();
        std::fs::rename(away.path(), &folder).unwrap();
        std::fs::write(fixture.store.shared.folder.payload(ContentHash::of(&all[1])), noise(100_000, 2)).unwrap();
        let fixture = fixture.reopened();
        run_check(&fixture).await;
        assert_eq!((held(&fixture, &all), fixture.store.usage().damaged), ([true, false, true], 1), "one came back with other bytes");
        assert!(fixture.reopened().bytes(ContentHash::of(&all[2])).as_ref() == Some(&all[2]));
    }

    #[tokio::test]
    async fn a_sample_from_any_shelf_notices_that_all_files_are_gone() {
        let (fixture, all) = filled().await;
        let misses = || Vec::from_iter((0..=u8::MAX).map(|byte| misses_sample(&fixture.store.shared, byte).unwrap()));
        assert_eq!(misses(), [false; 256]);
        all[1..].iter().for_each(|bytes| std::fs::remove_file(fixture.store.shared.folder.payload(ContentHash::of(bytes))).unwrap());
        assert_eq!(misses(), [true; 256]);
    }

    #[tokio::test]
    async fn a_running_store_gives_up_a_file_that_is_gone_and_computes_a_tree_again() {
        let (fixture, all) = filled().await;
        let (folder, hashes) = (&fixture.store.shared.folder, all.each_ref().map(|bytes| ContentHash::of(bytes)));
        std::fs::remove_file(folder.payload(hashes[1])).unwrap();
        std::fs::remove_file(folder.outboard(hashes[2])).unwrap();
        run_check(&fixture).await;
        assert_eq!((held(&fixture, &all), fixture.store.usage().damaged), ([true, false, true], 1));
        assert!(fixture.reopened().bytes(hashes[2]).as_ref() == Some(&all[2]));
    }
}
