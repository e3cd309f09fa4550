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

/// A key of a table, and the commit that wrote its row.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowPlace {
    /// The first bytes of the key. Most comparisons end here, and need not read the key itself.
    beginning: [u8; 8],
    key: Bytes,
    commit: Reverse<u64>,
}

impl RowPlace {
    fn new(key: Bytes, commit: u64) -> Self {
        let mut beginning = [0; 8];
        beginning
            .iter_mut()
            .zip(&key)
            .for_each(|(place, byte)| *place = *byte);
        Self {
            beginning,
            key,
            commit: Reverse(commit),
        }
    }
}

type RecentRows = SkipMap<RowPlace, Option<Bytes>>;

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
            rows.insert(RowPlace::new(key, commit), value);
        }
    }

    fn rows(&self, table: u8) -> Option<&RecentRows> {
        self.tables.get(usize::from(table))
    }

    /// The newest row of a key from the commits before `before`. `None`: there is none in memory,
    /// so the tables decide.
    pub(super) fn get(&self, table: u8, key: &[u8], before: u64) -> Option<Option<Bytes>> {
        let rows = self.rows(table).filter(|rows| !rows.is_empty())?;
        let place = RowPlace::new(Bytes::copy_from_slice(key), before.checked_sub(1)?);
        let found = rows.lower_bound(Bound::Included(&place))?;
        (found.key().key == place.key).then(|| found.value().clone())
    }

    /// The rows of a table between two keys, as of the commits before `before`.
    pub(super) fn range<'table>(
        &'table self,
        table: u8,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        before: u64,
        is_backwards: bool,
    ) -> Box<dyn Iterator<Item = Row> + 'table> {
        let Some(rows) = self.rows(table).filter(|rows| !rows.is_empty()) else {
            return Box::new(iter::empty());
        };
        let place = |key: &[u8], commit| RowPlace::new(Bytes::copy_from_slice(key), commit);
        let first = u64::MAX;
        let last = 0;
        let from = match from {
            Bound::Included(key) => Bound::Included(place(key, first)),
            Bound::Excluded(key) => Bound::Excluded(place(key, last)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let to = match to {
            Bound::Included(key) => Bound::Included(place(key, last)),
            Bound::Excluded(key) => Bound::Excluded(place(key, first)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let rows = rows.range::<RowPlace, _>((from, to));
        if is_backwards {
            Box::new(newest(rows.rev(), before))
        } else {
            Box::new(newest(rows, before))
        }
    }

    /// Puts all rows into the tables, in the order of their keys, so that thousands of rows share
    /// the pages visited.
    pub(crate) fn put_into(&self, transaction: &WriteTransaction) -> Result<(), Error> {
        self.tables()
            .try_for_each(|(number, mut rows)| tables::put(number, transaction, &mut rows))
    }

    /// The newest rows of each table that has any, with the number of the table.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (u8, impl Iterator<Item = Row>)> {
        (0..)
            .zip(&self.tables)
            .filter(|(_, rows)| !rows.is_empty())
            .map(|(number, rows)| (number, newest(rows.iter(), u64::MAX)))
    }
}

/// The newest row of each key from the commits before `before`. `rows` may come in either order.
fn newest<'table>(
    rows: impl Iterator<Item = Entry<'table, RowPlace, Option<Bytes>>>,
    before: u64,
) -> impl Iterator<Item = Row> {
    let mut rows = rows.peekable();
    iter::from_fn(move || {
        loop {
            let first = rows.next()?;
            let key = first.key().key.clone();
            let mut newest = Some(first).filter(|row| row.key().commit.0 < before);
            while let Some(row) = rows.next_if(|row| row.key().key == key) {
                let commit = row.key().commit.0;
                if commit < before
                    && newest
                        .as_ref()
                        .is_none_or(|newest| newest.key().commit.0 < commit)
                {
                    newest = Some(row);
                }
            }
            if let Some(newest) = newest {
                return Some((key, newest.value().clone()));
            }
        }
    })
}
