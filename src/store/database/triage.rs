//! Decides whether a database can be used although some of its pages do not match their checksums
//! ([`super::checked`]).
//!
//! 1. If the checksums of redb's own tree all match, only ours are wrong. They may be damaged or
//!    absent, or another program may have opened the file. They are computed again.
//! 2. Damage is also accepted if it is confined to leaves of [`SELF_CHECKING`] tables. The opening
//!    then removes the damaged records and rebuilds the indexes, and a damaged small block is
//!    fetched again when it is read.
//! 3. Any other damage is refused, and nothing is changed. The node may have lost a vote or a
//!    revocation.
//!
//! A triage reads the whole database.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_protocol::model::item::ItemHasher;
use parking_lot::Mutex;
use redb::{Builder, Error, ReadableDatabase as _, StorageBackend as _};

use super::Database;
use super::checked::{Checked, Observer, PAGE, sums_path};
use super::health::is_disk_error;
use super::overlay::Overlay;
use crate::catch_corruption;
use crate::tables::{self, rows};
use crate::view::Memtables;

/// The tables whose rows have a hash of their own, or are compared with the records after a triage.
const SELF_CHECKING: [u8; 15] = [
    tables::RECORDS.number,
    tables::RETAINED_VERSIONS.number,
    tables::INLINE.number,
    tables::SLICES.number,
    tables::NEWEST.number,
    tables::NAMES.number,
    tables::IDS.number,
    tables::TOMBSTONES.number,
    tables::CONFLICTS.number,
    tables::OBJECTS.number,
    tables::ARCHIVE.number,
    tables::BUCKET_USAGE.number,
    tables::COLLECTABLE.number,
    tables::SUMMARY.number,
    tables::ENCRYPTED_SIZES.number,
];
/// The first byte of a leaf in redb's file format. Only the other nodes point to further nodes.
const LEAF: u8 = 1;

/// Most damaged pages that are accepted. A guess: a disk with more is failing as a whole.
const MAX_MISMATCHES: usize = 1024;

/// Notes the pages of leaves that fail their checksums, and lets the reader go on.
#[derive(Debug, Default)]
struct Mismatches(Mutex<BTreeSet<u64>>);

impl Observer for Mismatches {
    // The correction stays in the overlay. The store counts it when it reads that page.
    fn on_corrected(&self) {}

    /// Notes a damaged page of a leaf. Fails the read if the page belongs to an inner node, or if
    /// there are too many damaged pages.
    fn on_mismatch(&self, page: u64, node: &[u8]) -> io::Result<()> {
        let mut pages = self.0.lock();
        let is_leaf = node.first() == Some(&LEAF);
        if !is_leaf || pages.len() == MAX_MISMATCHES {
            return Err(io::Error::other(
                "the disk has damaged the structure of the database",
            ));
        }
        pages.insert(page);
        Ok(())
    }
}

impl Mismatches {
    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Returns the path of a marker file beside `database`. While it exists, damaged pages may match
/// their checksums, because a triage has accepted them.
pub(crate) fn unchecked_path(database: &Path) -> PathBuf {
    database.with_extension("unchecked")
}

impl Database {
    /// Gives new checksums to the pages that do not match theirs, or fails if the database is too
    /// damaged to be used. The database must be closed.
    pub(crate) fn triage(&self, path: &Path, hasher: &ItemHasher) -> Result<(), Error> {
        // This creates the file of checksums if there is none.
        let file = self.open_files(path)?;
        let is_intact = match catch_corruption(|| is_tree_intact(path)) {
            Ok(is_intact) => is_intact,
            Err(error) if is_disk_error(&error) => return Err(error),
            Err(_) => false,
        };

        // `is_intact` is the verdict of redb's own checksums, which are separate from ours.
        if is_intact {
            // Only our checksums are wrong.
            for page in 0..file.len()? / PAGE as u64 {
                file.accept(page)?;
            }
        } else {
            let damaged_pages = catch_corruption(|| find_damaged_pages(path, hasher))?;
            // The new checksums hide the damage. So first make sure that the records are checked at
            // the next start, even after a crash.
            File::create(unchecked_path(path))?;
            if let Some(dir) = path.parent() {
                crate::folder::sync_dir(dir)?;
            }
            for page in damaged_pages {
                file.accept(page)?;
            }
        }
        file.sync_data()?;
        self.health.clear_mismatch();
        Ok(())
    }
}

/// Counts the reads of leaves that fail their checksums, and lets the reader go on.
#[derive(Debug, Default)]
pub(crate) struct MismatchCounter(AtomicU64);

impl Observer for MismatchCounter {
    fn on_corrected(&self) {}

    fn on_mismatch(&self, page: u64, node: &[u8]) -> io::Result<()> {
        self.0.fetch_add(1, Ordering::Relaxed);
        // Only a damaged leaf can be read.
        Mismatches::default().on_mismatch(page, node)
    }
}

impl MismatchCounter {
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Opens a damaged database without changing its files.
    pub(crate) fn open(self: &Arc<Self>, path: &Path) -> Result<redb::Database, Error> {
        open_observed(path, Arc::<Self>::clone(self))
    }
}

/// Opens a database without changing its files, and reports its damaged pages to `observer`.
fn open_observed(path: &Path, observer: Arc<dyn Observer>) -> Result<redb::Database, Error> {
    let data = Overlay::open(path)?;
    let sums = Overlay::open(&sums_path(path))?;
    // Without a cache, every access to a page is observed.
    Ok(Builder::new()
        .set_cache_size(0)
        .create_with_backend(Checked::new(data, sums, observer)?)?)
}

/// Returns whether all nodes of the database match the checksums that redb keeps in their parents.
/// Our own checksums are ignored, because an outdated one could make an intact page look like one
/// with a flipped bit.
fn is_tree_intact(path: &Path) -> Result<bool, Error> {
    let file = Overlay::open(path)?;
    if file.len()? == 0 {
        return Ok(false);
    }
    let mut database = Builder::new()
        .set_cache_size(1 << 20)
        .create_with_backend(file)?;
    Ok(database.check_integrity()?)
}

/// Reads all tables, and returns the numbers of the damaged pages. Fails if one of them has rows
/// that cannot be checked by other means. Changes no file.
fn find_damaged_pages(path: &Path, hasher: &ItemHasher) -> Result<BTreeSet<u64>, Error> {
    let mismatches = Arc::<Mismatches>::default();
    let database = open_observed(path, Arc::<Mismatches>::clone(&mismatches))?;
    let view = Memtables::default().view(|| Ok(database.begin_read()?))?;
    // Reading a table adds its damaged pages to `mismatches`.
    let read_tables_except = |skipped: &[u8]| tables::visit(&view, skipped, &mut |_, _, _| Ok(()));

    // Damage is fatal in the tables whose rows have no checks of their own.
    read_tables_except(&SELF_CHECKING)?;
    if !mismatches.is_empty() {
        return Err(corrupt("the node's log, settings or list of blocks"));
    }

    // If a page of the records is damaged but every record matches its hash, the damage cannot be
    // located. It may be in the SHA-256 of a record's content, which that hash does not cover.
    let records = rows::check_partitions(&view, hasher, 0..=u8::MAX)?;
    if records.damaged.is_empty() && !mismatches.is_empty() {
        return Err(corrupt("a record"));
    }

    read_tables_except(&[])?;
    // redb has found damage. If it is in no table, it is in redb's own structures.
    if mismatches.is_empty() {
        return Err(corrupt("the structure of the database"));
    }
    Ok(mismatches.0.lock().clone())
}

fn corrupt(what: &str) -> Error {
    Error::Corrupted(format!("the disk has damaged {what}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use gossip_cdn_protocol::{Content, ContentHash, Persist, Record};
    use tempfile::TempDir;

    use crate::fixture::{Fixture, blob, content, copy_dir, noise, write};
    use crate::{DamageCounts, ListQuery, OpenError};

    const CONTACT: &str = "http://a-contact.example";
    const SHA256: [u8; 32] = *b"thirty-two bytes of a SHA-256 ..";
    const FILE_NAME: &str = "The Name of the File";

    fn bytes() -> Vec<u8> {
        noise(500, 1)
    }

    fn record() -> Record {
        let mut content = content(&bytes(), Some(FILE_NAME));
        if let Content::Payload(payload) = &mut content {
            payload.sha256 = Some(gossip_cdn_protocol::Sha256Digest(SHA256));
        }
        write(&Record::default(), 1, 5, content)
    }

    /// The folder of a closed store with one blob and one contact, all in its tables.
    async fn folder() -> TempDir {
        let mut fixture = Fixture::new();
        let _stored = fixture.upload(&bytes()).await;
        fixture.persist(&[(blob(1), &record())]).await;
        let contacts = Persist {
            contacts: Some(vec![CONTACT.to_owned()]),
            ..Persist::default()
        };
        fixture
            .store
            .persist(contacts)
            .await
            .await
            .unwrap()
            .unwrap();
        fixture
            .store
            .shared
            .queue
            .ask(crate::Request::Checkpoint)
            .await
            .unwrap();
        fixture.stop().unwrap();
        let copy = tempfile::tempdir().unwrap();
        copy_dir(fixture.dir(), copy.path());
        // The copy is that of a crash, after which redb reads more than usual.
        drop(crate::Store::open(copy.path(), crate::fixture::options()).unwrap());
        copy
    }

    /// Overwrites four bytes in the middle of each place where the database has `text`.
    fn garble(dir: &std::path::Path, text: &[u8]) {
        let path = dir.join("store.redb");
        let all = std::fs::read(&path).unwrap();
        let places: Vec<_> = (0..all.len())
            .filter(|at| all[*at] == text[0] && all[*at..].starts_with(text))
            .collect();
        assert!(!places.is_empty());
        for at in places {
            std::fs::File::options()
                .write(true)
                .open(&path)
                .unwrap()
                .write_all_at(b"####", (at + text.len() / 2) as u64)
                .unwrap();
        }
    }

    #[tokio::test]
    async fn checksums_that_are_absent_damaged_or_out_of_date_are_computed_again() {
        let spoils: [fn(&std::path::Path); 3] = [
            |dir| std::fs::remove_file(dir.join("store.sums")).unwrap(),
            |dir| std::fs::write(dir.join("store.sums"), noise(1 << 16, 1)).unwrap(),
            |dir| drop(redb::Database::open(dir.join("store.redb")).unwrap()),
        ];
        for spoil in spoils {
            let dir = folder().await;
            spoil(dir.path());
            let fixture = Fixture::at(dir).unwrap();
            assert_eq!(fixture.store.blob(blob(1)).unwrap(), Some(record()));
            assert_eq!(fixture.bytes(ContentHash::of(&bytes())), Some(bytes()));
            assert_eq!(
                (fixture.store.degraded(), fixture.store.damage()),
                (None, DamageCounts::default())
            );
        }
    }

    #[tokio::test]
    async fn a_garbled_record_is_removed_and_a_garbled_index_is_rebuilt() {
        let dir = folder().await;
        garble(dir.path(), FILE_NAME.as_bytes());
        let fixture = Fixture::at(dir).unwrap();
        assert_eq!(
            (
                fixture.store.blob(blob(1)).unwrap(),
                fixture.store.damage().records
            ),
            (None, 1)
        );
        let dir = folder().await;
        garble(dir.path(), FILE_NAME.to_lowercase().as_bytes());
        let fixture = Fixture::at(dir).unwrap();
        assert_eq!(fixture.store.damage().indexes, 1);
        assert_eq!(
            fixture
                .store
                .list(&ListQuery {
                    limit: 9,
                    ..ListQuery::default()
                })
                .unwrap()
                .entries
                .len(),
            1
        );
    }

    #[tokio::test]
    async fn a_garbled_small_block_degrades_an_open_store_and_is_missing_once_that_is_reopened() {
        let fixture = Fixture::at(folder().await).unwrap();
        garble(fixture.dir(), &bytes());
        // This empties the database's cache, and so meets the damage.
        assert!(fixture.store.reopen().await.is_err() && fixture.store.degraded().is_some());
        fixture.store.reopen().await.unwrap();
        assert_eq!(fixture.bytes(ContentHash::of(&bytes())), None);
        fixture.drain().await;
        assert_eq!(
            (
                fixture.store.usage().damaged,
                fixture.store.blob(blob(1)).unwrap()
            ),
            (1, Some(record()))
        );
    }

    #[tokio::test]
    async fn damage_that_no_other_check_would_find_is_refused_at_every_start() {
        for text in [CONTACT.as_bytes(), &SHA256] {
            let dir = folder().await;
            garble(dir.path(), text);
            for _ in 0..2 {
                let refusal = crate::Store::open(dir.path(), crate::fixture::options())
                    .err()
                    .unwrap();
                assert!(
                    matches!(&refusal, OpenError::Database { reason, .. } if reason.contains("the disk has damaged")),
                    "{refusal}"
                );
            }
        }
    }
}
