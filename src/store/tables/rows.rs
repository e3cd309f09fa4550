//! Uses checksums to detect corrupt records (blob metadata) in the database, and removes those
//! records.
//!
//! A row starts with a hash of the record's versions, and its key starts with a hash of the blob's
//! GUID. These hashes serve as checksums. They cover everything except the SHA-256 digest of the
//! payload.
//!
//! At startup, all rows are checked. That happens before anything is served, unless the database is
//! large and has shown no damage ([`super::summary`]).
//!
//! 1. A corrupt row is removed and left out of the summary, so anti-entropy restores the record
//!    from a peer. The record's blocks stay on disk, so they need not be fetched again. The node
//!    counts as incomplete until it has caught up ([`crate::log::mark_incomplete`]).
//! 2. The indexes are then rebuilt from the remaining rows. They are also rebuilt if they differ
//!    from the records ([`super::digest`]).
//! 3. The check runs on several threads. Each record is checked by exactly one of them, so their
//!    combined summary equals the summary of a single pass.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::panic::resume_unwind;
use std::thread;

use gossip_cdn_platform::threads::processors;
use gossip_cdn_protocol::Record;
use gossip_cdn_protocol::model::item::{Item, ItemHasher, KeyHash, RecordKey, StateHash, next_key};
use gossip_cdn_protocol::model::summary::Summary;
use redb::{Database, Durability, Error, ReadableDatabase, WriteTransaction};

use super::digest::Digest;
use super::{encoding, summary};
use crate::blocks::guards::Guards;
use crate::tables::{self, KeyBytes, ReferenceBytes, RetainedBytes};
use crate::trash::TrashState;
use crate::view::{Memtables, View};
use crate::writer::commit::Batch;
use crate::{Usage, catch_corruption, opening};

/// Most threads that check rows. A guess: more would wait for the same disk. They end
/// before the check returns.
const MOST_THREADS: u8 = 8;
/// How many records are processed before the rows that follow from them are written.
const AT_ONCE: usize = 10_000;

/// Decodes the row of a record, and verifies both of its checksums. Returns `None` if the row is
/// damaged.
fn decode_intact(hasher: &ItemHasher, key: &KeyBytes, row: &[u8]) -> Option<Record> {
    let record = encoding::record_of(row).ok()?;
    if record == Record::default() {
        // A record without versions is never stored.
        return None;
    }
    let key = tables::key_of(key);
    let stored_state = encoding::state_of(row).ok()?;
    let is_intact = key == hasher.key(key.blob) && stored_state == hasher.state(&record).0;
    is_intact.then_some(record)
}

/// The result of a check of all rows.
pub(crate) struct Checked {
    /// The keys of the damaged rows.
    pub(crate) damaged: Vec<KeyBytes>,
    /// The summary of the intact rows.
    pub(crate) summary: Summary,
    /// The digest that the indexes should have for the intact rows.
    implied: Digest,
}

impl Checked {
    pub(crate) fn new(hasher: &ItemHasher) -> Self {
        Self {
            damaged: Vec::new(),
            summary: Summary::new(hasher.sketch().clone()),
            implied: Digest::default(),
        }
    }

    /// Adds the result for other rows.
    pub(crate) fn join(&mut self, other: Self) {
        self.damaged.extend(other.damaged);
        self.summary.join(&other.summary);
        self.implied.join(other.implied);
    }

    /// Returns whether the stored indexes and the stored summary match the rows that were checked.
    /// A corrupt page of the database counts as a mismatch.
    pub(crate) fn matches_indexes(&self, view: &View) -> Result<bool, Error> {
        let compared = catch_corruption(|| {
            let digest = Digest::of_indexes(view)?;
            let summary = summary::kept(view, self.summary.sketch().hasher())?;
            let summary_matches = summary.is_none_or(|stored| stored == self.summary);
            Ok(digest == self.implied && summary_matches)
        });
        if let Err(Error::Corrupted(_)) = compared {
            return Ok(false);
        }
        compared
    }
}

/// Checks the rows of all records, with one thread for each processor. Each thread calls `view` for
/// a snapshot of its own.
pub(crate) fn check(
    view: impl Fn() -> Result<View, Error> + Sync,
    hasher: &ItemHasher,
) -> Result<Checked, Error> {
    let Some(processors) = processors() else {
        return check_partitions(&view()?, hasher, 0..=u8::MAX);
    };
    let thread_count = u8::try_from(processors)
        .unwrap_or(u8::MAX)
        .min(MOST_THREADS);
    thread::scope(|scope| {
        let threads: Vec<_> = shares(thread_count)
            .map(|share| scope.spawn(|| check_partitions(&view()?, hasher, share)))
            .collect();

        let mut checked = Checked::new(hasher);
        for thread in threads {
            let result = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            checked.join(result?);
        }
        Ok(checked)
    })
}

/// Divides the 256 partitions into `count` consecutive ranges of nearly equal length.
fn shares(count: u8) -> impl Iterator<Item = RangeInclusive<u8>> {
    const PARTITIONS: u16 = 256;
    let count = u16::from(count.max(1));
    (0..count).map(move |share| {
        let first = PARTITIONS * share / count;
        let last = PARTITIONS * (share + 1) / count - 1;
        u8::try_from(first).unwrap_or(u8::MAX)..=u8::try_from(last).unwrap_or(u8::MAX)
    })
}

/// Checks the rows of the records in these partitions.
pub(crate) fn check_partitions(
    view: &View,
    hasher: &ItemHasher,
    partitions: RangeInclusive<u8>,
) -> Result<Checked, Error> {
    let (first, last) = bounds(&partitions);
    let mut checked = Checked::new(hasher);
    for row in view.range(tables::RECORDS, &first..=&last)? {
        let (key, value) = row?;
        if let Some(record) = decode_intact(hasher, key.value(), value.value()) {
            checked.summary.add(item(key.value(), value.value())?);
            checked.implied.add_record(key.value(), &record);
        } else {
            checked.damaged.push(*key.value());
        }
    }
    Ok(checked)
}

/// Returns the records of one partition whose rows are intact.
pub(crate) fn intact_records(
    view: &View,
    hasher: &ItemHasher,
    partition: u8,
) -> Result<Vec<(RecordKey, Record)>, Error> {
    let mut records = Vec::new();
    let (first, last) = bounds(&(partition..=partition));
    for row in view.range(tables::RECORDS, &first..=&last)? {
        let (key, value) = row?;
        if let Some(record) = decode_intact(hasher, key.value(), value.value()) {
            records.push((tables::key_of(key.value()), record));
        }
    }
    Ok(records)
}

/// Returns the least and the greatest record key in these partitions.
fn bounds(partitions: &RangeInclusive<u8>) -> (KeyBytes, KeyBytes) {
    let first = KeyHash::first_of(*partitions.start());
    let last = KeyHash::last_of(*partitions.end());
    tables::record_bounds(first, last)
}

/// Returns the key hash and the state hash of a record's row, which peers compare.
pub(crate) fn item(key: &KeyBytes, row: &[u8]) -> Result<Item, Error> {
    Ok(Item {
        key: tables::key_of(key).hash,
        state: StateHash(encoding::state_of(row)?),
    })
}

/// Removes the `damaged` records with all their references, and everything that
/// [`rebuild_derived_rows`] rebuilds. The blocks of these records stay.
pub(crate) fn drop_damaged(
    transaction: &WriteTransaction,
    damaged: &[KeyBytes],
) -> Result<(), Error> {
    remove_records(transaction, damaged)?;
    clear_derived_tables(transaction)
}

/// Removes the `damaged` records, and the rows by which they retain blocks. Also removes the
/// references of all live versions, because [`rebuild_derived_rows`] adds those again.
fn remove_records(transaction: &WriteTransaction, damaged: &[KeyBytes]) -> Result<(), Error> {
    let mut records = transaction.open_table(tables::RECORDS.definition)?;
    for key in damaged {
        records.remove(key)?;
    }

    let damaged: BTreeSet<&KeyBytes> = damaged.iter().collect();
    let mut references = transaction.open_table(tables::REFERENCES.definition)?;
    references.retain(|reference: &ReferenceBytes, is_live| {
        let is_of_damaged_record = damaged.contains(&tables::referrer_key(reference));
        !is_live && !is_of_damaged_record
    })?;
    let mut retained = transaction.open_table(tables::RETAINED.definition)?;
    retained.retain(|key: &RetainedBytes, ()| {
        let (record, _hashes) = tables::halves::<24, 64>(key);
        !damaged.contains(&record)
    })?;
    let mut versions = transaction.open_table(tables::RETAINED_VERSIONS.definition)?;
    versions.retain(|key: &[u8; 56], _| {
        let (record, _hash) = tables::halves::<24, 32>(key);
        !damaged.contains(&record)
    })?;
    Ok(())
}

/// Empties the indexes and the other tables that are derived from the records.
fn clear_derived_tables(transaction: &WriteTransaction) -> Result<(), Error> {
    for table in [tables::NEWEST, tables::TOMBSTONES, tables::CONFLICTS] {
        transaction.delete_table(table.definition)?;
    }
    transaction.delete_table(tables::NAMES.definition)?;
    transaction.delete_table(tables::IDS.definition)?;
    transaction.delete_table(tables::OBJECTS.definition)?;
    transaction.delete_table(tables::ARCHIVE.definition)?;
    transaction.delete_table(tables::UNFINISHED.definition)?;
    transaction.delete_table(tables::EVENTS.definition)?;
    transaction.delete_table(tables::LINKS.definition)?;
    transaction.delete_table(tables::AUDIT.definition)?;
    transaction.delete_table(tables::ENCRYPTED_SIZES.definition)?;
    transaction.delete_table(tables::COLLECTABLE.definition)?;
    transaction.delete_table(tables::SUMMARY.definition)?;
    transaction.delete_table(tables::BUCKET_USAGE.definition)?;
    transaction.delete_table(tables::MISSING.definition)?;
    transaction.delete_table(tables::DAMAGED.definition)?;
    tables::make(transaction)
}

/// Rebuilds what is derived from the records: the indexes, the counters, the references and the
/// missing blocks. Returns the new counters.
///
/// Its commits are not durable. The caller's next durable commit brings them to the disk.
pub(crate) fn rebuild_derived_rows(
    database: &Database,
    hasher: &ItemHasher,
) -> Result<Usage, Error> {
    let begin_read = || Ok(database.begin_read()?);
    let stored: Usage = Memtables::default()
        .view(begin_read)?
        .meta(tables::USAGE)?
        .unwrap_or_default();
    // Keep the counters that do not follow from the records, and count the others from zero.
    let mut usage = Usage {
        blocks: stored.blocks,
        block_bytes: stored.block_bytes,
        cached: stored.cached,
        cached_bytes: stored.cached_bytes,
        shards: stored.shards,
        lost_shards: stored.lost_shards,
        suspects: stored.suspects,
        remote: stored.remote,
        disks: stored.disks,
        trash: stored.trash,
        returned: stored.returned,
        ..Usage::default()
    };

    // Treat the records as new, one page of them in each commit.
    let guards = Guards::default();
    let trash = TrashState::default();
    // The first page begins at the least possible key.
    let mut next_start = Some([0; 24]);
    while let Some(start) = next_start {
        let memtables = Memtables::default();
        let view = memtables.view(begin_read)?;
        let page = records_from(&view, &start)?;

        let rows = memtables.change(0, begin_read)?;
        // This batch writes no secret value, so it needs no real keys.
        let keys = Default::default();
        let mut batch = Batch::new(rows, &guards, hasher, &trash, &keys, usage, BTreeSet::new());
        for (key, record) in &page {
            batch.update_derived_rows(key, None, record)?;
        }
        let (outcome, _journal_rows) = batch.finish()?;
        usage = outcome.usage;
        opening::change(database, Durability::None, |transaction| {
            memtables.freeze(0).put_into(transaction)
        })?;

        next_start = match page.last() {
            Some((last, _)) if page.len() == AT_ONCE => {
                next_key(tables::key_of(last)).map(tables::key_bytes)
            }
            Some(_) | None => None,
        };
    }
    Ok(usage)
}

/// Reads at most [`AT_ONCE`] records, from the key `start` on.
fn records_from(view: &View, start: &KeyBytes) -> Result<Vec<(KeyBytes, Record)>, Error> {
    let mut records = Vec::new();
    for row in view.range(tables::RECORDS, start..)?.take(AT_ONCE) {
        let (key, value) = row?;
        records.push((*key.value(), encoding::record_of(value.value())?));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore as _};
    use gossip_cdn_protocol::{Content, ContentHash, Persist, Record, Store as _};
    use rand::rngs::ChaCha8Rng;
    use rand::{RngExt, SeedableRng};
    use uuid::Uuid;

    use super::*;
    use crate::fixture::{CLUSTER, Fixture, blob, content, copy_dir, node, noise, options, write};
    use crate::{ListQuery, Order, Store, Which};

    #[test]
    fn every_partition_is_in_one_share_however_many_there_are() {
        for count in 0..=MOST_THREADS {
            let partitions: Vec<u8> = shares(count).flatten().collect();
            assert_eq!(partitions, Vec::from_iter(0..=u8::MAX));
        }
    }

    #[tokio::test]
    async fn what_is_counted_at_start_is_what_the_records_add_up_to() {
        let fixture = Fixture::new();
        let hasher = ItemHasher::new(CLUSTER);
        let mut expected = Summary::new(hasher.sketch().clone());
        for n in 0..1000 {
            let record = write(&Record::default(), 1, 5 + n, content(&[1], None));
            expected.add(hasher.item(blob(n.into()), &record));
            fixture.persist(&[(blob(n.into()), &record)]).await;
        }
        let fixture = fixture.after_a_crash();
        // The first summary is the one counted at the opening, the second comes from another pass.
        for _ in 0..2 {
            assert_eq!(fixture.store.count(hasher.sketch()), Ok(expected.clone()));
        }
    }

    fn bytes(n: u8) -> Vec<u8> {
        noise(50 + usize::from(n) * 40, n)
    }

    /// A store of 20 blobs. Every fourth one is deleted.
    async fn blobs() -> (Fixture, Vec<Record>) {
        let fixture = Fixture::new();
        let mut records = Vec::new();
        for n in 0..20u8 {
            let stored = fixture.upload(&bytes(n)).await;
            let mut record = write(
                &Record::default(),
                1,
                5 + u64::from(n),
                content(&bytes(n), Some("name")),
            );
            if n % 4 == 3 {
                record = write(&record, 2, 100 + u64::from(n), Content::Tombstone);
            }
            fixture.persist(&[(blob(n.into()), &record)]).await;
            drop(stored);
            records.push(record);
        }
        fixture.fill_tables().await;
        (fixture, records)
    }

    fn key(n: u128) -> KeyBytes {
        tables::key_bytes(ItemHasher::new(CLUSTER).key(blob(n)))
    }

    /// Replaces the row of a record with other bytes.
    fn spoil(
        fixture: &Fixture,
        n: u128,
        spoil: impl FnOnce(KeyBytes, Vec<u8>) -> (KeyBytes, Vec<u8>),
    ) {
        let transaction = fixture.store.shared.database.begin_write().unwrap();
        let mut records = transaction.open_table(tables::RECORDS.definition).unwrap();
        let row = records
            .remove(&key(n))
            .unwrap()
            .map(|row| row.value().to_vec())
            .unwrap();
        let (key, row) = spoil(key(n), row);
        records.insert(&key, row.as_slice()).unwrap();
        drop(records);
        transaction.commit().unwrap();
    }

    fn list(store: &Store, which: Which) -> Vec<u128> {
        let page = store
            .list(&ListQuery {
                which,
                order: Order::Newest,
                limit: 99,
                ..ListQuery::default()
            })
            .unwrap();
        page.entries
            .into_iter()
            .map(|(blob, _)| blob.0.as_u128())
            .collect()
    }

    #[tokio::test]
    async fn a_damaged_row_goes_and_the_record_is_as_it_was_when_it_is_heard_again() {
        let (fixture, records) = blobs().await;
        let usage = fixture.store.usage();
        spoil(&fixture, 1, |key, _| {
            (key, b"nothing that could be read".to_vec())
        });
        let fixture = fixture.reopened();
        assert_eq!(fixture.store.damage().records, 1);
        assert_eq!(fixture.store.blob(blob(1)).unwrap(), None);
        let hasher = ItemHasher::new(CLUSTER);
        assert_eq!(
            fixture.store.count(hasher.sketch()).unwrap().root().count,
            19,
            "what peers compare lacks it"
        );
        assert!(
            !list(&fixture.store, Which::Live).contains(&1)
                && fixture.store.usage().live_blobs == usage.live_blobs - 1
        );
        assert_eq!(
            fixture.bytes(ContentHash::of(&bytes(1))),
            Some(bytes(1)),
            "its bytes stay"
        );
        fixture.persist(&[(blob(1), &records[1])]).await;
        assert!(list(&fixture.store, Which::Live).contains(&1));
        assert_eq!(fixture.store.usage(), usage);
        // The record claims its block again, and releases it when the blob is deleted.
        fixture
            .persist(&[(blob(1), &write(&records[1], 1, 500, Content::Tombstone))])
            .await;
        fixture.drain().await;
        assert_eq!(fixture.bytes(ContentHash::of(&bytes(1))), None);
    }

    #[tokio::test]
    async fn the_removal_of_a_damaged_row_marks_the_records_as_incomplete_for_good() {
        let (fixture, _) = blobs().await;
        let founding = Founding {
            id: Uuid::from_u128(1),
            founder: node(1),
            others: [None; 2],
            descent: None,
            began_empty: true,
            time: gossip_cdn_protocol::WallTime(0),
        };
        let log = vec![LogChange::Join(founding), LogChange::Skip(7)];
        fixture
            .store
            .persist(Persist {
                log,
                ..Persist::default()
            })
            .await
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            fixture.after_a_crash().store.remembered().unwrap().lacks,
            None
        );
        spoil(&fixture, 1, |key, _| {
            (key, b"nothing that could be read".to_vec())
        });
        assert!(
            fixture
                .store
                .count(ItemHasher::new(CLUSTER).sketch())
                .is_err(),
            "no core starts without the record"
        );
        assert_eq!(
            fixture
                .after_a_crash()
                .after_a_crash()
                .store
                .remembered()
                .unwrap()
                .lacks,
            Some(7)
        );
        fixture.store.reopen().await.unwrap();
        assert_eq!(fixture.store.remembered().unwrap().lacks, Some(7));
    }

    /// Every row of the tables that a start does not change.
    fn all_rows(store: &Store) -> Vec<(u8, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let mut add = |table, key: &[u8], value: &[u8]| {
            rows.push((table, key.to_vec(), value.to_vec()));
            Ok(())
        };
        tables::visit(
            &store.shared.view().unwrap(),
            &[tables::META.number],
            &mut add,
        )
        .unwrap();
        rows
    }

    #[tokio::test]
    async fn a_bit_flipped_anywhere_in_the_database_changes_no_row() {
        let (mut fixture, _) = blobs().await;
        fixture.stop().unwrap();
        let expected = all_rows(&fixture.store);
        let dir = tempfile::tempdir().unwrap();
        copy_dir(fixture.dir(), dir.path());
        let files = ["store.redb", "store.sums", "journal"].map(|name| dir.path().join(name));
        let intact = files.each_ref().map(|file| std::fs::read(file).unwrap());
        // This leaves out the free pages, which are empty or hold the filler of `fill_tables`.
        let used: Vec<usize> = (0..intact[0].len())
            .filter(|at| !matches!(intact[0][*at], 0 | b'a'))
            .collect();
        let mut rng = ChaCha8Rng::seed_from_u64(18);
        let mut corrected = 0;
        for _ in 0..48 {
            let mut spoilt = intact.clone();
            spoilt[0][used[rng.random_range(0..used.len())]] ^= 1 << rng.random_range(0..8);
            for (file, bytes) in files.iter().zip(spoilt) {
                std::fs::write(file, bytes).unwrap();
            }
            let (store, _writer) = Store::open(dir.path(), options()).unwrap();
            assert!(all_rows(&store) == expected);
            corrected += store.damage().corrected_bits;
        }
        assert!(corrected > 12, "only {corrected} bits were in use");
    }
}
