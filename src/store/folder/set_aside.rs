//! Moves a damaged database out of the way, so that the node can join its network again, and takes
//! from it what is intact.
//!
//! The database, the journal and all block files go into `damaged-<seconds since 1970>/`. The
//! data folder then counts as new.
//!
//! 1. Nothing that was set aside is deleted. An operator removes the folder.
//! 2. The new store imports the records and small blocks whose checksums hold, but no votes,
//!    members or keys. It imports nothing unless the old one shows that it was in the same network.
//! 3. It takes a large block out of that folder as soon as it needs it; a damaged one as a
//!    suspect. It searches that folder after the import, and again when it has all records.
//! 4. After a crash, the move and the import go on at the next start.
//! 5. The import skips what is damaged, but fails if the disk returns an error, which may pass. The
//!    node does not run before the import has ended, so that old records never arrive late.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use gossip_cdn_platform::threads::spawn;
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::model::admission::NodeCredentials;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{ContentHash, Persist, Record, StoreError, WallTime};
use parking_lot::Mutex;
use redb::{Error, ReadableDatabase as _};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::sync_dir;
use crate::blocks::presence;
use crate::database::health::is_disk_error;
use crate::database::triage::MismatchCounter;
use crate::disks::disk::Disk;
use crate::journal::{CAPACITY, Journal};
use crate::tables::{self, inline, rows};
use crate::view::memtable::Memtable;
use crate::view::{Memtables, View, read_rows};
use crate::{INLINE_MAX, Shared, Store, catch_corruption, opening, shards};

const PREFIX: &str = "damaged-";
/// The files and folders that are set aside, in order. Once the last is gone, the data folder
/// counts as new.
const MOVED: [&str; 5] = [
    "blocks",
    "journal",
    "store.sums",
    "store.redb",
    "store.json",
];
/// The suffix of a folder while files are moved into it.
const MOVING: &str = "moving";
/// A folder has this file until its records are imported.
const NOT_IMPORTED: &str = "not-imported";
/// Most records, and most small blocks, in one commit.
const AT_ONCE: usize = 64;

/// Sets the store in the data folder `dir` aside, and returns the folder that has it now. The store
/// must be closed.
pub fn begin(dir: &Path, now: WallTime) -> io::Result<PathBuf> {
    let seconds = now.0 / 1000;
    let folder = dir.join(format!("{PREFIX}{seconds}"));
    // Once this folder is durable, the move goes on even after a crash.
    fs::create_dir(folder.with_extension(MOVING))?;
    sync_dir(dir)?;
    resume(dir)?;
    Ok(folder)
}

/// Completes the setting aside of a store, if that has begun. A crash may have interrupted it.
pub fn resume(dir: &Path) -> io::Result<()> {
    for folder in folders(dir) {
        let is_unfinished = folder.extension().is_some_and(|suffix| suffix == MOVING);
        if !is_unfinished {
            continue;
        }

        for name in MOVED {
            if dir.join(name).try_exists()? {
                fs::rename(dir.join(name), folder.join(name))?;
            }
        }
        File::create(folder.join(NOT_IMPORTED))?;
        sync_dir(&folder)?;

        // Removing the suffix marks the move as complete.
        fs::rename(&folder, folder.with_extension(""))?;
        sync_dir(dir)?;
    }
    Ok(())
}

/// Returns when a store was last set aside in the data folder `dir`. Folders that the operator has
/// removed do not count.
pub fn last(dir: &Path) -> Option<WallTime> {
    let seconds = folders(dir)
        .iter()
        .filter_map(|folder| seconds_in_name(folder))
        .max()?;
    Some(WallTime(seconds.saturating_mul(1000)))
}

/// Returns the time in the name of a folder that was set aside, in seconds since 1970.
fn seconds_in_name(folder: &Path) -> Option<u64> {
    let name = folder.file_stem()?.to_str()?;
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Lists the folders in `dir` that hold stores which were set aside.
fn folders(dir: &Path) -> Vec<PathBuf> {
    readable_entries(dir)
        .into_iter()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
        .collect()
}

/// Lists a folder in the order of its names, and ignores all errors.
fn readable_entries(dir: &Path) -> Vec<fs::DirEntry> {
    let mut entries = Vec::from_iter(fs::read_dir(dir).into_iter().flatten().flatten());
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    entries
}

/// Lists the subfolders of `blocks` in a `folder` that was set aside.
fn shelves(folder: &Path) -> Vec<PathBuf> {
    let entries = readable_entries(&folder.join("blocks"));
    entries.iter().map(fs::DirEntry::path).collect()
}

/// Lists the block files in a subfolder of `blocks`, each with the hash that is its name.
fn block_files(shelf: &Path) -> Vec<(ContentHash, PathBuf)> {
    let mut files = Vec::new();
    for entry in readable_entries(shelf) {
        if let Ok(hash) = entry.file_name().to_string_lossy().parse() {
            files.push((hash, entry.path()));
        }
    }
    files
}

/// Runs a `read` of a damaged store. Returns `None` if what it reads is damaged or absent. Fails
/// only with an error of the disk, after which another attempt may succeed.
fn salvage<T>(read: impl FnOnce() -> Result<T, Error>) -> Result<Option<T>, Error> {
    match catch_corruption(read) {
        Ok(value) => Ok(Some(value)),
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if is_disk_error(&error) => Err(error),
        Err(_) => Ok(None),
    }
}

/// A damaged store that was set aside, open for reading. All its functions block.
struct DamagedStore {
    database_path: PathBuf,
    /// Is `None` while the database is closed.
    database: Mutex<Option<redb::Database>>,
    /// The rows that are only in its journal.
    journaled: Memtables,
    mismatches: Arc<MismatchCounter>,
}

impl DamagedStore {
    /// Opens the store in `folder`. Returns `None` if it is too damaged, or if it belongs to
    /// another network than this node.
    fn open(shared: &Shared, folder: &Path) -> Result<Option<Self>, Error> {
        let mut store = Self {
            database_path: folder.join("store.redb"),
            database: Mutex::new(None),
            journaled: Memtables::default(),
            mismatches: Arc::default(),
        };
        store.reopen()?;
        let journaled = store.read_database(|database| read_journal(shared, folder, database))?;
        store.journaled = journaled.unwrap_or_default();

        let reading = store.read(|view| view.meta::<NodeCredentials>(tables::CREDENTIALS));
        // `None` means that the row is damaged. A store without credentials gives `Some(None)`.
        let Some(old_credentials) = reading? else {
            return Ok(None);
        };
        let old_network = old_credentials.map(|credentials| credentials.network.id);
        let credentials = shared.identity.lock().node_credentials.clone();
        let network = credentials.map(|credentials| credentials.network.id);
        Ok((old_network == network).then_some(store))
    }

    /// Closes the database, and opens it again unless it is too damaged.
    fn reopen(&self) -> Result<(), Error> {
        self.close();
        *self.database.lock() = salvage(|| self.mismatches.open(&self.database_path))?;
        Ok(())
    }

    /// Closes the database, and ignores any failure.
    fn close(&self) {
        // redb may panic when it closes a damaged database.
        let database = self.database.lock().take();
        drop(catch_corruption(move || {
            drop(database);
            Ok(())
        }));
    }

    /// Runs a `read` of the database. Returns `None` if what it reads is damaged, or if the
    /// database could not be opened.
    fn read_database<T>(
        &self,
        read: impl FnOnce(&redb::Database) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let value = match &*self.database.lock() {
            Some(database) => salvage(|| read(database))?,
            None => return Ok(None),
        };
        if value.is_none() {
            // After one page that it could not read, redb refuses to read any other.
            self.reopen()?;
        }
        Ok(value)
    }

    /// Runs a `read` of the database and the journal. Returns `None` if what it reads is damaged.
    fn read<T>(&self, read: impl FnOnce(&View) -> Result<T, Error>) -> Result<Option<T>, Error> {
        self.read_database(|database| read(&self.journaled.view(|| Ok(database.begin_read()?))?))
    }

    /// Returns the intact records of a partition, or none if a page of that partition is damaged.
    fn records(&self, shared: &Shared, partition: u8) -> Result<Vec<(RecordKey, Record)>, Error> {
        let mismatches_before = self.mismatches.count();
        let records = self.read(|view| rows::intact_records(view, &shared.hasher, partition))?;
        // The hash of a record does not cover all its fields, so only the checksums of the pages
        // can vouch for it.
        if self.mismatches.count() != mismatches_before {
            return Ok(Vec::new());
        }
        Ok(records.unwrap_or_default())
    }

    /// Returns the bytes of those small blocks that can be read. They are not verified.
    fn small_blocks(&self, hashes: Vec<ContentHash>) -> Result<Vec<(ContentHash, Bytes)>, Error> {
        let mut blocks = Vec::new();
        for hash in hashes {
            if let Some(bytes) = self.read(|view| inline::get(view, hash))?.flatten() {
                blocks.push((hash, bytes));
            }
        }
        Ok(blocks)
    }
}

impl Drop for DamagedStore {
    fn drop(&mut self) {
        self.close();
    }
}

/// Reads the rows that the damaged store in `folder` has only in its journal.
fn read_journal(
    shared: &Shared,
    folder: &Path,
    database: &redb::Database,
) -> Result<Memtables, Error> {
    let Some(key) = opening::journal_key(database)? else {
        return Ok(Memtables::default());
    };
    let first_sequence = tables::journaled(&database.begin_read()?)?;

    // Opening a journal changes it, so open a copy.
    let copy = shared.folder.disk.temporary()?;
    fs::copy(folder.join("journal"), copy.path())?;
    let (journal, bodies) = Journal::open(
        copy.path(),
        key,
        first_sequence,
        CAPACITY,
        Default::default(),
    )?;

    let rows = Memtable::default();
    for (sequence, body) in (first_sequence..).zip(bodies) {
        read_rows(&body, &rows, sequence)?;
    }
    Ok(Memtables::of(rows, journal.sequence()))
}

/// Returns the change that merges `records` of a damaged store into this store. Blocks the thread.
fn merge(shared: &Shared, records: Vec<(RecordKey, Record)>) -> Result<Persist, Error> {
    let view = shared.view()?;
    let mut changes = Vec::new();
    for (key, old_record) in records {
        // An interrupted import may have stored the record already.
        let mut record = view.record(key)?.unwrap_or_default();
        for version in old_record.versions() {
            record.insert(version.clone());
        }
        changes.push(RecordChange {
            key,
            state: shared.hasher.state(&record),
            record,
        });
    }
    Ok(Persist {
        records: changes,
        ..Persist::default()
    })
}

impl Store {
    /// Returns the folders with stores that were set aside.
    pub fn set_aside(&self) -> Vec<PathBuf> {
        folders(&self.shared.folder.dir)
    }

    /// Imports the intact data of each store that was set aside, and is not imported yet. The
    /// store's writer must be running, and the protocol core must not. After an error, the next
    /// call repeats the import.
    pub async fn import_set_aside(&self) -> Result<(), StoreError> {
        for folder in self.set_aside() {
            let marker = folder.join(NOT_IMPORTED);
            if !marker.exists() {
                continue;
            }
            let records = self.import(&folder).await.map_err(|error| {
                StoreError(format!(
                    "cannot import the damaged database in {}: {error}; to start without the rest \
                     of it, remove {}",
                    folder.display(),
                    marker.display()
                ))
            })?;
            self.adopt_set_aside().await;
            tracing::info!(
                records,
                from = %folder.display(),
                "imported the intact records of the damaged database"
            );
            fs::remove_file(marker).map_err(|error| StoreError(error.to_string()))?;
        }
        Ok(())
    }

    /// Imports the intact records of the damaged store in `folder`, with their blocks. Returns the
    /// number of records. That is 0 if the store is too damaged, or belongs to another network.
    async fn import(&self, folder: &Path) -> Result<usize, StoreError> {
        let shared = &self.shared;
        let folder = folder.to_owned();
        let opening = shared.run_reading(move |shared| DamagedStore::open(shared, &folder));
        let Some(damaged) = opening.await? else {
            return Ok(0);
        };
        let damaged = Arc::new(damaged);

        let mut imported = 0;
        for partition in 0..=u8::MAX {
            let source = Arc::clone(&damaged);
            let listing = shared.run_reading(move |shared| source.records(shared, partition));
            let records = listing.await?;
            for batch in records.chunks(AT_ONCE) {
                self.import_records(batch.to_vec()).await?;
                self.import_blocks(batch, Arc::clone(&damaged)).await?;
            }
            imported += records.len();
        }
        Ok(imported)
    }

    /// Merges records of a damaged store into this store, and waits until they are durable.
    async fn import_records(&self, records: Vec<(RecordKey, Record)>) -> Result<(), StoreError> {
        let persist = self
            .shared
            .run_reading(move |shared| merge(shared, records))
            .await?;
        let (reply, durable) = oneshot::channel();
        self.clone().room().await.persist(persist, reply);
        durable
            .await
            .map_err(|_| StoreError("the store's writer has stopped".to_owned()))?
    }

    /// Takes the blocks of `records` from a damaged store: the small ones from its database, and
    /// the large ones from its files. A block that is damaged or does not fit is fetched from other
    /// nodes later.
    async fn import_blocks(
        &self,
        records: &[(RecordKey, Record)],
        damaged: Arc<DamagedStore>,
    ) -> Result<(), StoreError> {
        let mut small = Vec::new();
        for (_, record) in records {
            for block in record.blocks() {
                if block.size > INLINE_MAX as u64 {
                    self.adopt(block.hash).await;
                } else {
                    small.push(block.hash);
                }
            }
        }

        let blocks = self
            .shared
            .run_reading(move |_| damaged.small_blocks(small));
        let mut writes = Vec::new();
        for (hash, bytes) in blocks.await? {
            writes.push(self.put_verified(hash, bytes));
        }
        // Errors are ignored, because those blocks merely stay missing.
        drop(join_all(writes).await);
        Ok(())
    }

    /// Searches the damaged stores that were set aside (moved out of the way) for the copies and
    /// shards of blocks that a record refers to by now, and moves those files into this store.
    pub(crate) async fn adopt_set_aside(&self) {
        let shared = &self.shared;
        let listing = shared.run_blocking(|shared| {
            let folders = folders(&shared.folder.dir);
            Ok(Vec::from_iter(
                folders.iter().flat_map(|folder| shelves(folder)),
            ))
        });
        for shelf in listing.await.unwrap_or_default() {
            if shared.queue.is_closed() {
                return;
            }
            let files = shared.run_blocking(move |_| Ok(block_files(&shelf)));
            for (hash, path) in files.await.unwrap_or_default() {
                let disk = Arc::clone(&shared.folder.disk);
                let lookup = shared.run_reading(move |shared| shared.view()?.lacks(hash));
                let is_needed = lookup.await.unwrap_or(false)
                    || shards::list_by_label(shared, hash, move || disk.open(path))
                        .await
                        .unwrap_or(false);
                if is_needed {
                    self.adopt(hash).await;
                }
            }
        }
    }

    /// Looks for the file of a large block where the database may not list it, and makes it this
    /// node's copy. It searches the further disks that are not checked yet or come from an earlier
    /// node, and the folders of damaged stores that were set aside (moved out of the way).
    ///
    /// Returns whether the node stores the block now, or false if there is nowhere to look.
    pub async fn adopt(&self, hash: ContentHash) -> bool {
        let shared = &self.shared;
        let listing = shared.run_blocking(|shared| Ok(folders(&shared.folder.dir)));
        let folders = listing.await.unwrap_or_default();
        let mut disks = shared.disks.further();
        disks.retain(|disk| disk.may_have_unlisted_files());
        if folders.is_empty() && disks.is_empty() {
            return false;
        }

        let adoption = start_adoption(Arc::clone(shared), hash, disks, folders);
        adoption.await.is_ok() && shared.holds(hash) == Ok(true)
    }
}

/// Starts a task that adopts the file of a block from `disks`, or from `folders` that were set
/// aside. It goes on if its caller gives up, so that no file is moved without being listed.
fn start_adoption(
    shared: Arc<Shared>,
    hash: ContentHash,
    disks: Vec<Arc<Disk>>,
    folders: Vec<PathBuf>,
) -> JoinHandle<()> {
    spawn(async move {
        for disk in &disks {
            if let Err(error) = presence::adopt_and_commit(&shared, disk, hash).await {
                tracing::debug!(%hash, %error, "cannot use a file that a disk already has");
            }
        }

        let _adopting = shared.folder.adopting.lock().await;
        for folder in folders {
            if let Err(error) = adopt_from(&shared, folder, hash).await {
                tracing::warn!(%hash, %error, "cannot use a file that was set aside");
                shared.folder.disk.chores.lock().needs_check = true;
            }
        }
    })
}

/// Moves the file of a block from a `folder` that was set aside into the data folder, unless that
/// has such a file already. The file becomes this node's copy, or a suspect if it is damaged.
async fn adopt_from(shared: &Arc<Shared>, folder: PathBuf, hash: ContentHash) -> io::Result<()> {
    // A deletion that is under way must end first, or it would unlink the moved file.
    let guard = shared.guard(hash).await;
    let moving = shared.run_blocking(move |shared| {
        let target = shared.folder.disk.block(hash);
        let relative_path = target.strip_prefix(&shared.folder.dir).unwrap_or(&target);
        let source = folder.join(relative_path);
        let may_move = source.exists() && matches!(target.try_exists(), Ok(false));
        if may_move {
            fs::rename(&source, &target)?;
        }
        Ok(may_move)
    });
    if !moving.await? {
        return Ok(());
    }

    let disk = &shared.folder.disk;
    let adopted = presence::adopt_and_commit(shared, disk, hash).await;
    drop(guard);
    if let Err(error) = adopted {
        presence::keep_as_suspect(shared, disk, hash, error).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;
    use crate::disks::direct::PAGE;
    use crate::fixture::{Fixture, blob, content, copy_dir, noise, options, write};

    #[tokio::test]
    async fn a_file_that_was_set_aside_is_taken_when_its_record_has_come_from_another_node() {
        let bytes = noise(100_000, 1);
        let record = write(&Record::default(), 1, 5, content(&bytes, None));
        let old = Fixture::new();
        let _stored = old.upload(&bytes).await;
        let new = Fixture::new();
        let folder = new.dir().join("damaged-1/blocks");
        fs::create_dir_all(&folder).unwrap();
        copy_dir(&old.dir().join("blocks"), &folder);

        new.persist(&[(blob(1), &record)]).await;
        assert_eq!(new.bytes(ContentHash::of(&bytes)), None);
        new.store.search_inherited_files().await;
        assert_eq!(new.bytes(ContentHash::of(&bytes)), Some(bytes));
    }

    #[tokio::test]
    async fn an_import_that_meets_an_error_of_the_disk_is_repeated() {
        let old = Fixture::new();
        let _stored = old.upload(b"small").await;
        let record = write(&Record::default(), 1, 5, content(b"small", None));
        old.persist(&[(blob(1), &record)]).await;

        for name in ["journal", "store.sums", "store.redb"] {
            let new = Fixture::new();
            let folder = new.dir().join("damaged-1");
            fs::create_dir(&folder).unwrap();
            copy_dir(old.dir(), &folder);
            let marker = folder.join(NOT_IMPORTED);
            File::create(&marker).unwrap();

            // The operating system refuses to open a link to itself.
            let file = folder.join(name);
            let hidden = folder.join("hidden");
            fs::rename(&file, &hidden).unwrap();
            std::os::unix::fs::symlink(&file, &file).unwrap();
            assert!(new.store.import_set_aside().await.is_err(), "{name}");
            assert!(marker.exists(), "{name}");

            fs::rename(&hidden, &file).unwrap();
            new.store.import_set_aside().await.unwrap();
            assert!(!marker.exists(), "{name}");
            assert_eq!(new.store.usage().live_blobs, 1, "{name}");
            assert_eq!(new.bytes(ContentHash::of(b"small")).unwrap(), b"small");
        }
    }

    #[tokio::test]
    async fn a_destroyed_page_does_not_cost_the_records_of_later_partitions() {
        const NAME: &str = "The Name on the Destroyed Page";
        let mut old = Fixture::new();
        let mut blobs = Vec::from_iter((0..200).map(blob));
        blobs.sort_by_cached_key(|blob| old.store.shared.hasher.key(*blob).hash);
        let _stored = old.upload(b"small").await;
        let first = write(&Record::default(), 1, 5, content(b"small", Some(NAME)));
        let other = write(&Record::default(), 1, 5, content(b"small", None));
        let mut records = Vec::from_iter(blobs.iter().map(|blob| (*blob, &other)));
        records[0].1 = &first;
        old.persist(&records).await;
        let checkpoint = old.store.shared.queue.ask(crate::Request::Checkpoint);
        checkpoint.await.unwrap();
        old.stop().unwrap();

        let new = Fixture::new();
        let folder = new.dir().join("damaged-1");
        fs::create_dir(&folder).unwrap();
        copy_dir(old.dir(), &folder);
        // The copy is that of a crash, after which redb reads every page.
        drop(Store::open(&folder, options()).unwrap());
        File::create(folder.join(NOT_IMPORTED)).unwrap();
        let path = folder.join("store.redb");
        let file = File::options().write(true).open(&path).unwrap();
        for (number, page) in fs::read(&path).unwrap().chunks(PAGE).enumerate() {
            if String::from_utf8_lossy(page).contains(NAME) {
                file.write_all_at(&[0; PAGE], (number * PAGE) as u64)
                    .unwrap();
            }
        }

        new.store.import_set_aside().await.unwrap();
        assert_eq!(new.store.blob(blobs[0]).unwrap(), None);
        for blob in &blobs[100..] {
            assert_eq!(new.store.blob(*blob).unwrap().as_ref(), Some(&other));
        }
        assert_eq!(new.bytes(ContentHash::of(b"small")).unwrap(), b"small");
    }
}
