//! Uses checksums to detect corrupt records (blob metadata) in the database, and removes those
//! records.
//!
//! A row starts with a hash of the record's versions, and its key starts with a hash of the blob's
//! GUID. These hashes serve as checksums. They cover everything except the SHA-256 digest of the
//! block.
//!
//! At startup, all rows are checked. That happens before anything is served, unless the database is
//! large and has shown no damage ([`super::summary`]).
//!
//! 1. A corrupt row is removed and left out of the summary, so anti-entropy restores the record
//!    from a peer. The record's blocks stay on disk, so they need not be fetched again. The node
//!    counts as incomplete until it has caught up ([`crate::log::mark_incomplete`]).
//! 2. The indexes are then rebuilt from the remaining rows. So they are if they differ from the
//!    records ([`super::digest`]).
//! 3. The check runs on several threads. Each record is checked by exactly one of them, so their
//!    combined summary equals the summary of a single pass.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::ops::RangeInclusive;
use std::panic::resume_unwind;
use std::thread;

use gossip_cdn_protocol::model::item::{Item, ItemHasher, KeyHash, RecordKey, StateHash};
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::{BlobId, Record};
use redb::{Database, Durability, Error, ReadableDatabase, WriteTransaction};
use uuid::Uuid;

use super::digest::Digest;
use super::{encoding, summary};
use crate::blocks::guards::Guards;
use crate::tables::{self, KeyBytes, OwnerBytes, RetainedBytes};
use crate::view::{Memtables, View};
use crate::writer::commit::Batch;
use crate::{Usage, opening, unless_damaged};

/// Most threads that check rows. A guess: more would wait for the same disk. Only these threads and
/// that of [`crate::writer::checkpoint`] are not created by the node's `app` module. They end
/// before the check returns.
const MOST_THREADS: u8 = 8;
/// How many records are processed before the rows that follow from them are written.
const AT_ONCE: usize = 10_000;

/// The record in a row, unless the row is damaged.
fn intact(hasher: &ItemHasher, key: &KeyBytes, row: &[u8]) -> Option<Record> {
    let key = tables::key_of(key);
    let record = encoding::record_of(row)
        .ok()
        .filter(|record| *record != Record::default())?;
    (key == hasher.key(key.blob) && encoding::state_of(row).ok() == Some(hasher.state(&record).0))
        .then_some(record)
}

/// The result of a check of all rows.
pub(crate) struct Checked {
    pub(crate) damaged: Vec<KeyBytes>,
    /// The summary of the other rows.
    pub(crate) summary: Summary,
    /// What the indexes should hold for them.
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
    pub(crate) fn join(
        &mut self,
        Self {
            damaged,
            summary,
            implied,
        }: Self,
    ) {
        self.damaged.extend(damaged);
        self.summary.join(&summary);
        self.implied.join(implied);
    }

    /// Whether the indexes and the summary match the rows that were checked. A corrupt page does
    /// not.
    pub(crate) fn matches_indexes(&self, view: &View) -> Result<bool, Error> {
        match unless_damaged(|| {
            Ok((
                Digest::of_indexes(view)?,
                summary::kept(view, self.summary.sketch().hasher())?,
            ))
        }) {
            Err(Error::Corrupted(_)) => Ok(false),
            stored => stored.map(|(digest, summary)| {
                digest == self.implied && summary.is_none_or(|kept| kept == self.summary)
            }),
        }
    }
}

/// Checks all rows. The partitions are divided between the processors. Each thread has a view of
/// its own.
pub(crate) fn check(
    view: impl Fn() -> Result<View, Error> + Sync,
    hasher: &ItemHasher,
) -> Result<Checked, Error> {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = u8::try_from(processors)
        .unwrap_or(u8::MAX)
        .min(MOST_THREADS);
    thread::scope(|scope| {
        let looking: Vec<_> = shares(threads)
            .map(|share| scope.spawn(|| check_share(&view()?, hasher, share)))
            .collect();
        looking
            .into_iter()
            .try_fold(Checked::new(hasher), |mut all, share| {
                all.join(share.join().unwrap_or_else(|panic| resume_unwind(panic))?);
                Ok(all)
            })
    })
}

/// Divides the partitions evenly.
fn shares(count: u8) -> impl Iterator<Item = RangeInclusive<u8>> {
    let count = u16::from(count.max(1));
    let all = u16::from(u8::MAX) + 1;
    let start = move |share: u16| all * share / count;
    let place = |partition: u16| u8::try_from(partition).unwrap_or(u8::MAX);
    (0..count).map(move |share| place(start(share))..=place(start(share + 1) - 1))
}

/// Checks the rows of some partitions.
pub(crate) fn check_share(
    view: &View,
    hasher: &ItemHasher,
    partitions: RangeInclusive<u8>,
) -> Result<Checked, Error> {
    let (first, last) = bounds(&partitions);
    let mut checked = Checked::new(hasher);
    for row in view.range(tables::RECORDS, &first..=&last)? {
        let (key, value) = row?;
        if let Some(record) = intact(hasher, key.value(), value.value()) {
            checked.summary.add(item(key.value(), value.value())?);
            checked.implied.add_record(key.value(), &record);
        } else {
            checked.damaged.push(*key.value());
        }
    }
    Ok(checked)
}

/// The records of one partition whose rows are intact.
pub(crate) fn intact_records(
    view: &View,
    hasher: &ItemHasher,
    partition: u8,
) -> Result<Vec<(RecordKey, Record)>, Error> {
    let mut records = Vec::new();
    let (first, last) = bounds(&(partition..=partition));
    for row in view.range(tables::RECORDS, &first..=&last)? {
        let (key, value) = row?;
        records.extend(
            intact(hasher, key.value(), value.value())
                .map(|record| (tables::key_of(key.value()), record)),
        );
    }
    Ok(records)
}

/// The first and the last key that these partitions can have.
fn bounds(partitions: &RangeInclusive<u8>) -> (KeyBytes, KeyBytes) {
    let end = |hash, blob| {
        tables::key_bytes(RecordKey {
            hash,
            blob: BlobId(blob),
        })
    };
    (
        end(KeyHash::first_of(*partitions.start()), Uuid::nil()),
        end(KeyHash::last_of(*partitions.end()), Uuid::max()),
    )
}

/// The part of a row that peers compare.
pub(crate) fn item(key: &KeyBytes, row: &[u8]) -> Result<Item, Error> {
    Ok(Item {
        key: tables::key_of(key).hash,
        state: StateHash(encoding::state_of(row)?),
    })
}

/// Removes these rows, the claims of their records, and everything that [`remake`] rebuilds. The
/// blocks that the records named stay.
pub(crate) fn drop_damaged(
    transaction: &WriteTransaction,
    damaged: &[KeyBytes],
) -> Result<(), Error> {
    let lost: BTreeSet<&KeyBytes> = damaged.iter().collect();
    {
        let mut records = transaction.open_table(tables::RECORDS.definition)?;
        for key in damaged {
            records.remove(key)?;
        }
        let mut owners = transaction.open_table(tables::OWNERS.definition)?;
        owners.retain(|pair: &OwnerBytes, is_live| {
            !is_live && !lost.contains(&tables::owner_key(pair))
        })?;
        let mut retained = transaction.open_table(tables::RETAINED.definition)?;
        retained.retain(|row: &RetainedBytes, ()| {
            !row.first_chunk::<24>()
                .is_some_and(|key| lost.contains(key))
        })?;
        let mut versions = transaction.open_table(tables::RETAINED_VERSIONS.definition)?;
        versions.retain(|row: &[u8; 56], _| !lost.contains(&tables::halves::<24, 32>(row).0))?;
    }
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
    transaction.delete_table(tables::COLLECTABLE.definition)?;
    transaction.delete_table(tables::SUMMARY.definition)?;
    transaction.delete_table(tables::BUCKET_USAGE.definition)?;
    transaction.delete_table(tables::MISSING.definition)?;
    transaction.delete_table(tables::DAMAGED.definition)?;
    tables::make(transaction)
}

/// Rebuilds what follows from all records: indexes, counters, and which blocks are missing. The
/// next durable commit brings it to the disk.
pub(crate) fn remake(database: &Database, hasher: &ItemHasher) -> Result<Usage, Error> {
    let begin = || Ok(database.begin_read()?);
    let known: Usage = Memtables::default()
        .view(begin)?
        .meta(tables::USAGE)?
        .unwrap_or_default();
    let mut usage = Usage {
        blocks: known.blocks,
        block_bytes: known.block_bytes,
        cached: known.cached,
        cached_bytes: known.cached_bytes,
        shards: known.shards,
        lost_shards: known.lost_shards,
        suspects: known.suspects,
        remote: known.remote,
        disks: known.disks,
        dropped: known.dropped,
        ..Usage::default()
    };
    let guards = Guards::default();
    let mut from = Some([0; 24]);
    while let Some(start) = from {
        let recent = Memtables::default();
        let page = recent.view(begin)?;
        let page = page.range(tables::RECORDS, &start..)?.take(AT_ONCE);
        let page: Vec<_> = page
            .map(|row| {
                row.and_then(|(key, row)| Ok((*key.value(), encoding::record_of(row.value())?)))
            })
            .collect::<Result<_, Error>>()?;
        let mut batch = Batch::new(
            recent.change(0, begin)?,
            (&guards, hasher),
            usage,
            BTreeSet::new(),
        );
        page.iter()
            .try_for_each(|(key, record)| batch.follow(key, None, record))?;
        usage = batch.finish()?.0.usage;
        opening::change(database, Durability::None, |transaction| {
            recent.freeze(0).put_into(transaction)
        })?;
        let last = page
            .last()
            .map(|(key, _)| tables::key_of(key))
            .filter(|_| page.len() == AT_ONCE);
        from = last
            .and_then(gossip_cdn_protocol::model::item::next_key)
            .map(tables::key_bytes);
    }
    Ok(usage)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore as _};
    use gossip_cdn_protocol::{Content, ContentHash, Persist, Record, Store as _};
    use rand::rngs::ChaCha8Rng;
    use rand::{RngExt, SeedableRng};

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
