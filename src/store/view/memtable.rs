//! The memtable holds recently committed rows in memory, until a checkpoint copies them into the
//! database tables. Until then, their only copy on disk is in the journal (the write-ahead log).
//!
//! As in LevelDB, it is a skip list in which each row carries its commit number, and the newest row
//! of a key sorts first. So a reader keeps a consistent snapshot while later commits are added, and
//! neither side takes a lock.
//!
//! 1. A reader sees the newest row of each key among the commits before its snapshot.
//! 2. A deletion is stored as a tombstone, because the tables may still have the row.

use std::cmp::Reverse;
use std::ops::Bound;
use std::{array, iter};

use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;
use redb::{Error, WriteTransaction};

use crate::tables::{self, Row};

/// The order in which a range of keys is read.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

/// A key of a table, and the commit that wrote its row. Rows sort by key, and then from the newest
/// commit to the oldest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct VersionedKey {
    /// The first bytes of the key, padded with zeros. Most comparisons end here, and need not read
    /// the key itself.
    prefix: [u8; 8],
    key: Bytes,
    commit: Reverse<u64>,
}

impl VersionedKey {
    /// Creates the key for the row that `commit` has written at `key`. Its `prefix` is the first 8
    /// bytes of `key`, padded with zeros.
    fn new(key: Bytes, commit: u64) -> Self {
        let mut prefix = [0; 8];
        let length = key.len().min(prefix.len());
        prefix[..length].copy_from_slice(&key[..length]);
        Self {
            prefix,
            key,
            commit: Reverse(commit),
        }
    }

    /// Returns the first position that a row of `key` can have.
    fn first_of(key: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(key), u64::MAX)
    }

    /// Returns the last position that a row of `key` can have.
    fn last_of(key: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(key), 0)
    }

    fn commit(&self) -> u64 {
        self.commit.0
    }
}

type RecentRows = SkipMap<VersionedKey, Option<Bytes>>;

/// Rows of many commits.
pub(crate) struct Memtable {
    /// Indexed by table number.
    tables: [RecentRows; tables::COUNT],
}

impl Default for Memtable {
    fn default() -> Self {
        Self {
            tables: array::from_fn(|_| RecentRows::new()),
        }
    }
}

impl Memtable {
    /// Sets a row. Without a value it is deleted.
    pub(crate) fn set(&self, table: u8, key: Bytes, commit: u64, value: Option<Bytes>) {
        if let Some(rows) = self.rows(table) {
            rows.insert(VersionedKey::new(key, commit), value);
        }
    }

    fn rows(&self, table: u8) -> Option<&RecentRows> {
        self.tables.get(usize::from(table))
    }

    /// Returns the newest value of `key` from the commits before `before`. The result is
    /// `Some(None)` if the row was deleted, and `None` if the memtable has no row for the key.
    pub(super) fn get(&self, table: u8, key: &[u8], before: u64) -> Option<Option<Bytes>> {
        let rows = self.rows(table).filter(|rows| !rows.is_empty())?;
        // Newer commits sort first, so this search skips exactly the rows that are too new.
        let last_visible_commit = before.checked_sub(1)?;
        let start = VersionedKey::new(Bytes::copy_from_slice(key), last_visible_commit);
        let row = rows.lower_bound(Bound::Included(&start))?;
        let has_same_key = row.key().key == start.key;
        has_same_key.then(|| row.value().clone())
    }

    /// Returns the newest row of each key between `start` and `end`, from the commits before
    /// `before`. Deleted rows are included.
    pub(super) fn range<'table>(
        &'table self,
        table: u8,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        before: u64,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = Row> + 'table> {
        let Some(rows) = self.rows(table).filter(|rows| !rows.is_empty()) else {
            return Box::new(iter::empty());
        };
        // A key can have rows from many commits. A bound includes or excludes all of them.
        let start = match start {
            Bound::Included(key) => Bound::Included(VersionedKey::first_of(key)),
            Bound::Excluded(key) => Bound::Excluded(VersionedKey::last_of(key)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let end = match end {
            Bound::Included(key) => Bound::Included(VersionedKey::last_of(key)),
            Bound::Excluded(key) => Bound::Excluded(VersionedKey::first_of(key)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let range = rows.range::<VersionedKey, _>((start, end));
        match direction {
            Direction::Ascending => Box::new(newest(range, before)),
            Direction::Descending => Box::new(newest(range.rev(), before)),
        }
    }

    /// Writes all rows into the tables. They go in the order of their keys, so that consecutive
    /// rows change the same pages.
    pub(crate) fn put_into(&self, transaction: &WriteTransaction) -> Result<(), Error> {
        for (number, mut rows) in self.tables() {
            tables::put(number, transaction, &mut rows)?;
        }
        Ok(())
    }

    /// Returns the number of each table that has rows here, with the newest row of each of its
    /// keys.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (u8, impl Iterator<Item = Row>)> {
        (0..)
            .zip(&self.tables)
            .filter(|(_, rows)| !rows.is_empty())
            .map(|(number, rows)| (number, newest(rows.iter(), u64::MAX)))
    }
}

/// Reduces `rows` to the newest row of each key from the commits before `before`. The `rows` may
/// come in ascending or descending order.
fn newest<'table>(
    rows: impl Iterator<Item = Entry<'table, VersionedKey, Option<Bytes>>>,
    before: u64,
) -> impl Iterator<Item = Row> {
    let mut visible = rows
        .filter(move |row| row.key().commit() < before)
        .peekable();
    iter::from_fn(move || {
        let mut newest = visible.next()?;
        let key = newest.key().key.clone();
        while let Some(row) = visible.next_if(|row| row.key().key == key) {
            if row.key().commit() > newest.key().commit() {
                newest = row;
            }
        }
        Some((key, newest.value().clone()))
    })
}
