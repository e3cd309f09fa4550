//! Gives readers a consistent snapshot of the store (multi-version concurrency control, MVCC). A
//! [`View`] merges the database tables with the memtables, which hold recent commits in memory.
//!
//! 1. A view never changes, whatever is committed later.
//! 2. A committed row is first in the active memtable. During a checkpoint, that memtable is frozen
//!    and copied into the tables. Afterwards the row is only in the tables. A view finds the row at
//!    each of these stages.
//! 3. Readers and commits never wait for each other.
//!
//! The size of the journal (the write-ahead log) bounds the size of the memtables. Drop a view
//! promptly: the database cannot reuse pages that a view can still see.

pub(super) mod memtable;
pub(crate) mod revisions;

use std::any::Any;
use std::array;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::{Bound, Deref, RangeBounds};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use gossip_cdn_protocol::Record;
use gossip_cdn_protocol::model::item::RecordKey;
use memtable::{Direction, Memtable};
use parking_lot::RwLock;
use redb::{
    Error, Key, OwnedAccessGuard, OwnedRange, ReadOnlyTable, ReadTransaction, StorageError, Value,
};

use super::tables::encoding::{self, RowReader, write_number};
use super::tables::{self, Row, StoreTable};

/// The committed rows that are not yet in the tables.
#[derive(Default)]
pub(super) struct Memtables {
    layers: RwLock<Layers>,
}

#[derive(Default)]
struct Layers {
    active: Arc<Memtable>,
    /// Rows that a checkpoint is writing to the tables. All of them are older than the active ones.
    frozen: Option<Frozen>,
    /// The number of the first commit that readers do not see yet.
    next: u64,
    /// Counts the open views: each view holds a clone.
    readers: Arc<()>,
}

#[derive(Clone)]
struct Frozen {
    rows: Arc<Memtable>,
    /// [`tables::JOURNALED`] has at least this value once the tables have these rows.
    until: u64,
}

impl Memtables {
    /// Creates the memtables from `rows` that the tables lack. The rows are from the commits before
    /// `next`.
    pub(super) fn of(rows: impl Into<Arc<Memtable>>, next: u64) -> Self {
        Self {
            layers: RwLock::new(Layers {
                active: rows.into(),
                frozen: None,
                next,
                readers: Arc::default(),
            }),
        }
    }

    /// Opens a snapshot of all visible commits. `begin_read` starts a read transaction of the
    /// database.
    pub(super) fn view(
        &self,
        begin_read: impl FnOnce() -> Result<ReadTransaction, Error>,
    ) -> Result<View, Error> {
        // Start the transaction under the lock, so that it has all rows that have left memory.
        let layers = self.layers.read();
        let transaction = begin_read()?;
        let active = Arc::clone(&layers.active);
        let frozen = layers.frozen.clone();
        let before = layers.next;
        let _reader = Arc::clone(&layers.readers);
        drop(layers);

        // The frozen memtable is needed only if its checkpoint is not in the transaction yet.
        let frozen = match frozen {
            Some(Frozen { rows, until }) if tables::journaled(&transaction)? < until => Some(rows),
            Some(_) | None => None,
        };
        Ok(View {
            active,
            frozen,
            before,
            transaction: Arc::new(transaction),
            open: array::from_fn(|_| OnceCell::new()),
            _reader,
        })
    }

    /// Returns a handle to the views that were opened since the last call. Its strong count is zero
    /// once all of them are dropped.
    pub(super) fn current_readers(&self) -> Weak<()> {
        Arc::downgrade(&self.write(|layers| std::mem::take(&mut layers.readers)))
    }

    /// Begins the commit with the number `commit`. Other views do not see its rows until it is
    /// [published](Self::publish).
    pub(super) fn change(
        &self,
        commit: u64,
        begin_read: impl FnOnce() -> Result<ReadTransaction, Error>,
    ) -> Result<Changes, Error> {
        let mut view = self.view(begin_read)?;
        // The commit sees its own rows.
        view.before = commit + 1;
        Ok(Changes {
            view,
            commit,
            body: Vec::new(),
        })
    }

    /// Makes the commits before `next` visible to new views.
    pub(super) fn publish(&self, next: u64) {
        self.write(|layers| layers.next = next);
    }

    /// Freezes the active memtable for a checkpoint, and returns it. After the checkpoint the
    /// tables have everything before `until`.
    pub(super) fn freeze(&self, until: u64) -> Arc<Memtable> {
        self.write(|layers| {
            let rows = std::mem::take(&mut layers.active);
            layers.frozen = Some(Frozen {
                rows: Arc::clone(&rows),
                until,
            });
            rows
        })
    }

    /// Drops the frozen memtable after its checkpoint.
    pub(super) fn drop_frozen(&self) {
        // This frees thousands of rows, after the lock is released.
        drop(self.write(|layers| layers.frozen.take()));
    }

    /// Replaces all rows in memory with those of `other`, after the database was reopened.
    pub(super) fn restart(&self, other: Self) {
        drop(self.write(|layers| std::mem::replace(layers, other.layers.into_inner())));
    }

    /// Calls `change` under the write lock. Its result is dropped outside the lock.
    fn write<T>(&self, change: impl FnOnce(&mut Layers) -> T) -> T {
        change(&mut self.layers.write())
    }
}

/// Everything that is committed, as of one moment.
pub(super) struct View {
    active: Arc<Memtable>,
    /// The memtable of a checkpoint that `transaction` does not have yet.
    frozen: Option<Arc<Memtable>>,
    /// The view sees the commits whose numbers are below this.
    before: u64,
    transaction: Arc<ReadTransaction>,
    /// The tables opened so far, by their numbers.
    open: [OnceCell<Box<dyn Any>>; tables::COUNT],
    _reader: Arc<()>,
}

/// The moment of a [`View`], in a form that threads can share.
pub(super) struct SharedView {
    active: Arc<Memtable>,
    frozen: Option<Arc<Memtable>>,
    before: u64,
    transaction: Arc<ReadTransaction>,
    reader: Arc<()>,
}

impl From<View> for SharedView {
    fn from(view: View) -> Self {
        Self {
            active: view.active,
            frozen: view.frozen,
            before: view.before,
            transaction: view.transaction,
            reader: view._reader,
        }
    }
}

impl SharedView {
    /// Returns a view of the same moment for this thread.
    pub(super) fn open(&self) -> View {
        View {
            active: Arc::clone(&self.active),
            frozen: self.frozen.clone(),
            before: self.before,
            transaction: Arc::clone(&self.transaction),
            open: array::from_fn(|_| OnceCell::new()),
            _reader: Arc::clone(&self.reader),
        }
    }
}

/// A key or a value, from the tables or from memory.
pub(super) enum Found<V: Value + 'static> {
    Stored(OwnedAccessGuard<V>),
    Recent(Bytes),
}

impl<V: Value + 'static> Found<V> {
    pub(super) fn value(&self) -> V::SelfType<'_> {
        match self {
            Self::Stored(row) => row.value(),
            Self::Recent(bytes) => V::from_bytes(bytes),
        }
    }
}

impl Found<&'static [u8]> {
    /// Returns the bytes. They are copied only if they come from the tables.
    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Stored(row) => Bytes::copy_from_slice(row.value()),
            Self::Recent(bytes) => bytes,
        }
    }
}

impl View {
    /// Returns a table of the database, without the rows that are only in memory. The view opens
    /// each table once.
    pub(super) fn stored<K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
    ) -> Result<&ReadOnlyTable<K, V>, Error> {
        let unknown = || Error::Corrupted("a read refers to an unknown database table".to_owned());
        let cell = self
            .open
            .get(usize::from(table.number))
            .ok_or_else(unknown)?;
        let open_table = match cell.get() {
            Some(open_table) => open_table,
            None => {
                let opened = self.transaction.open_table(table.definition)?;
                cell.get_or_init(|| Box::new(opened))
            }
        };
        open_table.downcast_ref().ok_or_else(unknown)
    }

    /// Returns the rows of a table that are only in memory. A value of `None` stands for a deleted
    /// row.
    pub(super) fn recent_rows(&self, table: u8) -> BTreeMap<Bytes, Option<Bytes>> {
        let mut rows = BTreeMap::new();
        // The active memtable comes last, so that its newer rows replace the frozen ones.
        for memtable in self.frozen.iter().chain([&self.active]) {
            rows.extend(memtable.range(
                table,
                Bound::Unbounded,
                Bound::Unbounded,
                self.before,
                Direction::Ascending,
            ));
        }
        rows
    }

    /// Searches the memtables for the newest row of `key`. Returns `None` if they have no such row,
    /// and `Some(None)` if the row was deleted.
    fn recent_value(&self, table: u8, key: &[u8]) -> Option<Option<Bytes>> {
        if let Some(value) = self.active.get(table, key, self.before) {
            return Some(value);
        }
        self.frozen.as_ref()?.get(table, key, self.before)
    }

    /// Returns the newest value of `key`, from a memtable or else from the tables.
    pub(super) fn get<K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
    ) -> Result<Option<Found<V>>, Error> {
        let recent = self.recent_value(table.number, K::as_bytes(&key).as_ref());
        match recent {
            Some(value) => Ok(value.map(Found::Recent)),
            None => Ok(self.stored(table)?.get_owned(key)?.map(Found::Stored)),
        }
    }

    /// Returns the value of `key` in a table of numbers.
    pub(super) fn number<K: Key>(
        &self,
        table: StoreTable<K, u64>,
        key: K::SelfType<'_>,
    ) -> Result<Option<u64>, Error> {
        Ok(self.get(table, key)?.map(|row| row.value()))
    }

    /// Returns whether `key` has a row.
    pub(super) fn has<K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
    ) -> Result<bool, Error> {
        Ok(self.get(table, key)?.is_some())
    }

    /// Returns the rows whose keys are in `keys`, in ascending order.
    pub(super) fn range<'key, K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
        keys: impl RangeBounds<K::SelfType<'key>>,
    ) -> Result<Rows<'_, K, V>, Error> {
        self.rows(table, keys, Direction::Ascending)
    }

    /// Returns the rows whose keys are in `keys`, in descending order.
    pub(super) fn range_back<'key, K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
        keys: impl RangeBounds<K::SelfType<'key>>,
    ) -> Result<Rows<'_, K, V>, Error> {
        self.rows(table, keys, Direction::Descending)
    }

    /// Returns the keys of a table from `first` to `last`, both included.
    pub(super) fn keys_between<const N: usize, V: Value>(
        &self,
        table: StoreTable<&'static [u8; N], V>,
        first: &[u8; N],
        last: &[u8; N],
    ) -> Result<Vec<[u8; N]>, Error> {
        let mut keys = Vec::new();
        for row in self.range(table, first..=last)? {
            let (key, _) = row?;
            keys.push(*key.value());
        }
        Ok(keys)
    }

    /// Opens the range `keys` in both memtables and in the database, and returns the iterator that
    /// merges the three.
    fn rows<'key, K: Key, V: Value>(
        &self,
        table: StoreTable<K, V>,
        keys: impl RangeBounds<K::SelfType<'key>>,
        direction: Direction,
    ) -> Result<Rows<'_, K, V>, Error> {
        // The memtables hold keys in their encoded form.
        let start = keys
            .start_bound()
            .map(|key| K::as_bytes(key).as_ref().to_vec());
        let end = keys
            .end_bound()
            .map(|key| K::as_bytes(key).as_ref().to_vec());
        let start = start.as_ref().map(Vec::as_slice);
        let end = end.as_ref().map(Vec::as_slice);

        let mut active = self
            .active
            .range(table.number, start, end, self.before, direction)
            .peekable();
        let mut frozen = match &self.frozen {
            Some(memtable) => memtable.range(table.number, start, end, self.before, direction),
            None => Box::new(std::iter::empty()),
        }
        .peekable();
        let has_recent = active.peek().is_some() || frozen.peek().is_some();
        let bounds = (keys.start_bound(), keys.end_bound());
        let stored = self.stored(table)?.range_owned(bounds)?;
        Ok(Rows {
            active,
            frozen,
            has_recent,
            stored,
            peeked: None,
            direction,
        })
    }

    /// Returns the record with this key.
    pub(super) fn record(&self, key: RecordKey) -> Result<Option<Record>, Error> {
        match self.get(tables::RECORDS, &tables::key_bytes(key))? {
            Some(row) => Ok(Some(encoding::record_of(row.value())?)),
            None => Ok(None),
        }
    }

    /// Returns the value that [`tables::META`] stores as JSON under `name`.
    pub(super) fn meta<T: serde::de::DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        match self.get(tables::META, name)? {
            Some(row) => Ok(Some(tables::from_json(row.value())?)),
            None => Ok(None),
        }
    }
}

/// The result of reading one row from the tables.
type StoredRow<K, V> = Result<(OwnedAccessGuard<K>, OwnedAccessGuard<V>), StorageError>;
type MemtableRows<'view> = Peekable<Box<dyn Iterator<Item = Row> + 'view>>;

/// The rows of a table in the order of their keys, merged from the two memtables and the database.
/// Of several rows with the same key, only the newest counts.
pub(super) struct Rows<'view, K: Key + 'static, V: Value + 'static> {
    active: MemtableRows<'view>,
    frozen: MemtableRows<'view>,
    /// Whether the memtables have any rows in the range.
    has_recent: bool,
    stored: OwnedRange<K, V>,
    /// A row that was read from the tables and not returned yet.
    peeked: Option<StoredRow<K, V>>,
    direction: Direction,
}

impl<K: Key + 'static, V: Value + 'static> Rows<'_, K, V> {
    /// Returns whether the iteration reaches `key` before `other`.
    fn comes_before(&self, key: &[u8], other: &[u8]) -> bool {
        let order = K::compare(key, other);
        match self.direction {
            Direction::Ascending => order.is_lt(),
            Direction::Descending => order.is_gt(),
        }
    }

    /// Returns the next key of either memtable, without advancing.
    fn peek_recent_key(&mut self) -> Option<Bytes> {
        if !self.has_recent {
            return None;
        }
        let active = self.active.peek().map(|(key, _)| key.clone());
        let frozen = self.frozen.peek().map(|(key, _)| key.clone());
        match (active, frozen) {
            (Some(active), Some(frozen)) if self.comes_before(&frozen, &active) => Some(frozen),
            (Some(active), _) => Some(active),
            (None, frozen) => frozen,
        }
    }

    /// Returns whether the next row of the tables comes before `recent_key`, the next key in
    /// memory. An error from the tables also comes first. A stored row with the same key is
    /// outdated, and is discarded.
    fn is_stored_first(&mut self, recent_key: &Bytes) -> bool {
        self.peeked = self.next_stored();
        let stored_key = match &self.peeked {
            Some(Ok((key, _))) => Bytes::copy_from_slice(K::as_bytes(&key.value()).as_ref()),
            Some(Err(_)) => return true,
            None => return false,
        };
        if stored_key == *recent_key {
            self.peeked = None;
            return false;
        }
        self.comes_before(&stored_key, recent_key)
    }

    /// Takes the next row of the tables.
    fn next_stored(&mut self) -> Option<StoredRow<K, V>> {
        if let Some(row) = self.peeked.take() {
            return Some(row);
        }
        match self.direction {
            Direction::Ascending => self.stored.next(),
            Direction::Descending => self.stored.next_back(),
        }
    }

    /// Advances both memtables past `key`, and returns its newest value. Returns `None` if the row
    /// was deleted.
    fn take_recent(&mut self, key: &Bytes) -> Option<Bytes> {
        let active = self.active.next_if(|(next_key, _)| next_key == key);
        let frozen = self.frozen.next_if(|(next_key, _)| next_key == key);
        let (_, value) = active.or(frozen)?;
        value
    }
}

impl<K: Key + 'static, V: Value + 'static> Iterator for Rows<'_, K, V> {
    type Item = Result<(Found<K>, Found<V>), Error>;

    /// Returns the next row from the memtables or from the tables, whichever has the earlier key.
    /// Skips deleted rows.
    fn next(&mut self) -> Option<Self::Item> {
        while let Some(key) = self.peek_recent_key() {
            if self.is_stored_first(&key) {
                break;
            }
            if let Some(value) = self.take_recent(&key) {
                return Some(Ok((Found::Recent(key), Found::Recent(value))));
            }
        }
        match self.next_stored()? {
            Ok((key, value)) => Some(Ok((Found::Stored(key), Found::Stored(value)))),
            Err(error) => Some(Err(error.into())),
        }
    }
}

/// A commit that is being prepared. Reads through it see its own changes at once. The changes are
/// also encoded for the journal.
pub(super) struct Changes {
    view: View,
    commit: u64,
    /// The changes so far, encoded for the journal.
    body: Vec<u8>,
}

impl Deref for Changes {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl Changes {
    /// Inserts a row, or replaces the one that is there.
    pub(super) fn insert<K: Key, V: Value>(
        &mut self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
    ) {
        let value = Bytes::copy_from_slice(V::as_bytes(&value).as_ref());
        self.set(table.number, K::as_bytes(&key).as_ref(), Some(value));
    }

    /// Inserts or replaces a row like [`Self::insert`], without copying the value into the
    /// memtable.
    pub(super) fn insert_bytes<K: Key>(
        &mut self,
        table: StoreTable<K, &'static [u8]>,
        key: K::SelfType<'_>,
        value: Bytes,
    ) {
        self.set(table.number, K::as_bytes(&key).as_ref(), Some(value));
    }

    /// Removes a row, if it is there.
    pub(super) fn remove<K: Key, V: Value>(
        &mut self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
    ) {
        self.set(table.number, K::as_bytes(&key).as_ref(), None);
    }

    /// Writes a row both to the body for the journal and to the memtable. A value of `None` deletes
    /// the row.
    fn set(&mut self, table: u8, key: &[u8], value: Option<Bytes>) {
        write_row(&mut self.body, table, key, value.as_deref());
        let key = Bytes::copy_from_slice(key);
        self.view.active.set(table, key, self.commit, value);
    }

    /// Returns the encoded changes for the journal. [`read_rows`] decodes them.
    pub(super) fn into_body(self) -> Vec<u8> {
        self.body
    }
}

/// Appends one row to the body of a journal record: the number of the table, the key and the value,
/// each of the last two preceded by its length. The value's length is stored plus 1, so that 0 can
/// mean a deleted row.
fn write_row(body: &mut Vec<u8>, table: u8, key: &[u8], value: Option<&[u8]>) {
    body.push(table);
    write_number(body, key.len() as u64);
    body.extend_from_slice(key);
    match value {
        Some(value) => {
            write_number(body, value.len() as u64 + 1);
            body.extend_from_slice(value);
        }
        None => write_number(body, 0),
    }
}

/// Decodes the rows in the `body` of a journal record (see [`write_row`]), and puts them into a
/// memtable under the number `commit`.
pub(super) fn read_rows(body: &[u8], rows: &Memtable, commit: u64) -> Result<(), Error> {
    let mut reader = RowReader(body);
    while !reader.is_empty() {
        let [table] = reader.array()?;
        let key_length = reader.number()?;
        let key = read_bytes(&mut reader, key_length)?;
        let value = match reader.number()? {
            0 => None,
            length_plus_one => Some(read_bytes(&mut reader, length_plus_one - 1)?),
        };
        rows.set(table, key, commit, value);
    }
    Ok(())
}

fn read_bytes(reader: &mut RowReader<'_>, length: u64) -> Result<Bytes, Error> {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    Ok(Bytes::copy_from_slice(reader.take(length)?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use gossip_cdn_protocol::{BlobId, Content, ContentHash, Store as _};
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase};

    use super::*;
    use crate::fixture::{Fixture, blob, content, noise, write};
    use crate::{INLINE_MAX, ListQuery, Order, Store, Which};

    /// A step of a test on one table.
    #[derive(Debug, Clone)]
    enum Deed {
        Set(u8, u8),
        Remove(u8),
        Commit,
        /// All rows begin to move into the tables.
        Leave,
        /// The tables have them.
        Put,
        /// Memory drops them.
        Left,
    }

    fn deed() -> impl Strategy<Value = Deed> {
        prop_oneof![
            4 => (0..9u8, any::<u8>()).prop_map(|(key, value)| Deed::Set(key, value)),
            3 => (0..9u8).prop_map(Deed::Remove),
            3 => Just(Deed::Commit),
            1 => Just(Deed::Leave),
            1 => Just(Deed::Put),
            1 => Just(Deed::Left),
        ]
    }

    /// Names of several lengths, in order.
    const KEYS: [&str; 9] = ["", "a", "aa", "ab", "b", "ba", "c", "cc", "d"];

    fn rows(
        view: &View,
        bounds: (Bound<&str>, Bound<&str>),
        is_backwards: bool,
    ) -> Vec<(String, Vec<u8>)> {
        let rows = if is_backwards {
            view.range_back(tables::META, bounds)
        } else {
            view.range(tables::META, bounds)
        };
        let own = |(key, value): (Found<&str>, Found<&[u8]>)| {
            (key.value().to_owned(), value.value().to_vec())
        };
        // The sequence of the journal is the only row that is in the tables alone.
        rows.unwrap()
            .map(|row| own(row.unwrap()))
            .filter(|(key, _)| key != tables::JOURNALED)
            .collect()
    }

    fn assert_is(view: &View, model: &BTreeMap<String, Vec<u8>>) {
        for key in KEYS {
            assert_eq!(
                view.get(tables::META, key)
                    .unwrap()
                    .map(|row| row.value().to_vec())
                    .as_ref(),
                model.get(key)
            );
        }
        for from in [
            Bound::Unbounded,
            Bound::Included("ab"),
            Bound::Excluded("ab"),
        ] {
            for to in [Bound::Unbounded, Bound::Included("c"), Bound::Excluded("c")] {
                let mut expected: Vec<_> = model
                    .range::<str, _>((from, to))
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect();
                assert_eq!(rows(view, (from, to), false), expected);
                expected.reverse();
                assert_eq!(rows(view, (from, to), true), expected);
            }
        }
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(400))]

        #[test]
        fn a_view_is_what_was_committed_when_it_began_wherever_the_rows_are(deeds in prop::collection::vec(deed(), 1..60)) {
            let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
            let begin = || Ok(database.begin_read()?);
            let transaction = database.begin_write().unwrap();
            tables::make(&transaction).unwrap();
            transaction.commit().unwrap();
            let recent = Memtables::default();
            let mut commit = 0;
            let mut model = BTreeMap::new();
            let mut views = Vec::new();
            let mut frozen = None;
            let mut is_put = false;
            let mut changes = recent.change(commit, begin).unwrap();
            let mut changed = model.clone();
            for deed in deeds {
                match deed {
                    Deed::Set(key, value) => {
                        let key = KEYS[usize::from(key)];
                        changes.insert(tables::META, key, &[value]);
                        changed.insert(key.to_owned(), vec![value]);
                    }
                    Deed::Remove(key) => {
                        changes.remove(tables::META, KEYS[usize::from(key)]);
                        changed.remove(KEYS[usize::from(key)]);
                    }
                    Deed::Commit => {
                        commit += 1;
                        recent.publish(commit);
                        model = changed.clone();
                        changes = recent.change(commit, begin).unwrap();
                    }
                    // Rows leave between two commits, and only one set at a time.
                    Deed::Leave if frozen.is_none() && model == changed => {
                        frozen = Some((recent.freeze(commit), commit));
                        changes = recent.change(commit, begin).unwrap();
                    }
                    Deed::Put if !is_put => {
                        let Some((rows, until)) = &frozen else { continue };
                        let transaction = database.begin_write().unwrap();
                        rows.put_into(&transaction).unwrap();
                        tables::note_journaled(&transaction, *until).unwrap();
                        transaction.commit().unwrap();
                        is_put = true;
                    }
                    Deed::Left if is_put => {
                        recent.drop_frozen();
                        (frozen, is_put) = (None, false);
                    }
                    Deed::Leave | Deed::Put | Deed::Left => {}
                }
                assert_is(&changes, &changed);
                views.push((recent.view(begin).unwrap(), model.clone()));
            }
            for (view, model) in views {
                assert_is(&view, &model);
            }
        }
    }

    #[test]
    fn rows_come_back_from_the_journal_and_other_bytes_are_an_error() {
        let mut body = Vec::new();
        let rows = Memtable::default();
        write_row(&mut body, tables::META.number, b"a", Some(b"1"));
        write_row(&mut body, tables::META.number, b"b", Some(b""));
        write_row(&mut body, tables::META.number, b"a", None);
        read_rows(&body, &rows, 7).unwrap();
        let found = [b"a", b"b", b"c"].map(|key| rows.get(tables::META.number, key, 8));
        assert_eq!(found, [Some(None), Some(Some(Bytes::new())), None]);
        assert!(
            (1..body.len())
                .filter(|end| read_rows(&body[..*end], &Memtable::default(), 7).is_ok())
                .count()
                == 2,
            "only between two rows"
        );
    }

    /// What happens to a blob.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        /// That many bytes, made from that seed, are uploaded here.
        Upload(usize, u8),
        /// A version arrives whose bytes are elsewhere.
        Heard(u8),
        Delete,
        /// The database takes everything.
        Settle,
    }

    fn step() -> impl Strategy<Value = (u128, Step)> {
        let uploaded = prop_oneof![Just(0), Just(100), Just(INLINE_MAX), Just(INLINE_MAX + 1)];
        let step = prop_oneof![
            4 => (uploaded, 0..4u8).prop_map(|(size, seed)| Step::Upload(size, seed)),
            2 => (0..4u8).prop_map(Step::Heard),
            2 => Just(Step::Delete),
            1 => Just(Step::Settle),
        ];
        (0..4u128, step)
    }

    async fn take(fixture: &Fixture, n: u128, step: Step) {
        let known = fixture.store.blob(blob(n)).unwrap().unwrap_or_default();
        match step {
            Step::Upload(size, seed) => {
                let bytes = noise(size, seed);
                let stored = fixture.upload(&bytes).await;
                let name = (seed % 2 == 0).then_some("name");
                fixture
                    .persist(&[(blob(n), &write(&known, 1, 5, content(&bytes, name)))])
                    .await;
                drop(stored);
            }
            Step::Heard(seed) => {
                fixture
                    .persist(&[(
                        blob(n),
                        &write(&known, 2, 5, content(&noise(100, seed), None)),
                    )])
                    .await
            }
            Step::Delete => {
                fixture
                    .persist(&[(blob(n), &write(&known, 3, 5, Content::Tombstone))])
                    .await
            }
            Step::Settle => fixture.fill_tables().await,
        }
        fixture.drain().await;
    }

    /// Everything that readers can ask for.
    fn seen(store: &Store) -> String {
        let records: Vec<_> = (0..4).map(|n| store.blob(blob(n)).unwrap()).collect();
        let blocks: Vec<_> = (0..4)
            .flat_map(|seed| {
                [0, 100, INLINE_MAX, INLINE_MAX + 1].map(|size| ContentHash::of(&noise(size, seed)))
            })
            .map(|hash| {
                (
                    store.holds(hash).unwrap(),
                    crate::fixture::bytes(store, hash).map(|bytes| ContentHash::of(&bytes)),
                )
            })
            .collect();
        let orders = [Order::Newest, Order::Name, Order::Id].map(|order| (Which::Live, order));
        let others = [Which::Deleted, Which::Conflicts].map(|which| (which, Order::Newest));
        let lists: Vec<_> = orders
            .into_iter()
            .chain(others)
            .map(|(which, order)| listed(store, which, order))
            .collect();
        let first = gossip_cdn_protocol::model::item::first_key(
            gossip_cdn_protocol::model::item::KeyHash(0),
        );
        let items = [1, 10].map(|limit| store.items(first, limit).unwrap());
        let pages = [(1, 1 << 20), (10, 1), (10, 1 << 20)]
            .map(|(limit, budget)| store.records(first, limit, budget).unwrap());
        let keys: Vec<_> = items[1]
            .iter()
            .map(|(key, _)| store.keys(key.hash).unwrap())
            .collect();
        let scanned = store.items(first, usize::MAX).unwrap();
        let hashes: Vec<_> = std::iter::successors(store.next_block(None).unwrap(), |last| {
            store.next_block(Some(*last)).unwrap()
        })
        .collect();
        let moments: Vec<_> = (0..4).map(|n| read_at_once(store, n)).collect();
        format!(
            "{records:?} {blocks:?} {lists:?} {items:?} {pages:?} {keys:?} {scanned:?} {hashes:?} \
             {moments:?} {:?} {:?}",
            store.usage(),
            // Leave out the record: the store returns any of those that name the block.
            store
                .missing(None, 10)
                .unwrap()
                .into_iter()
                .map(|missing| (missing.hash, missing.size))
                .collect::<Vec<_>>()
        )
    }

    /// A whole list, read in pages of two entries.
    fn listed(store: &Store, which: Which, order: Order) -> Vec<(BlobId, Record)> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = store
                .list(&ListQuery {
                    which,
                    order,
                    name: None,
                    after,
                    limit: 2,
                })
                .unwrap();
            all.extend(page.entries);
            after = page.next;
            if after.is_none() {
                return all;
            }
        }
    }

    /// A record, and the bytes of its winner as of the same moment.
    fn read_at_once(store: &Store, n: u128) -> Option<(Record, Option<u64>)> {
        let (record, read_view) = store.read_view(blob(n)).unwrap()?;
        let hash = record
            .winner()
            .and_then(|winner| winner.content.payload())
            .map(|payload| payload.hash);
        let size = hash
            .and_then(|hash| read_view.block(hash).unwrap())
            .map(|payload| payload.size());
        Some((record, size))
    }

    /// The rows that no reader asks for: the claims, and how many blocks are inline and
    /// unclaimed.
    fn claims(store: &Store) -> String {
        let view = store.shared.view().unwrap();
        let owners: Vec<_> = view
            .range(tables::REFERENCES, ..)
            .unwrap()
            .map(|row| {
                row.map(|(pair, live)| (*pair.value(), live.value()))
                    .unwrap()
            })
            .collect();
        let [inline, unowned] = [
            view.range(tables::INLINE, ..).unwrap().count(),
            view.range(tables::UNREFERENCED, ..).unwrap().count(),
        ];
        format!("{owners:?} {inline} {unowned}")
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(16))]

        #[test]
        fn after_a_crash_at_any_moment_readers_see_what_they_saw(steps in prop::collection::vec(step(), 1..12)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let fixture = Fixture::new();
                for (n, step) in steps {
                    take(&fixture, n, step).await;
                }
                let seen_before = seen(&fixture.store);
                let claimed = claims(&fixture.store);
                let crashed = fixture.after_a_crash();
                assert_eq!(crashed.files("blocks").len(), fixture.files("blocks").len());
                fixture.fill_tables().await;
                for store in [&fixture.store, &crashed.store] {
                    assert_eq!(seen(store), seen_before);
                    assert_eq!(claims(store), claimed, "wherever it is read from");
                }
            });
        }
    }
}
