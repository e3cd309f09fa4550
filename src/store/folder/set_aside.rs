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
//!    suspect. It takes the shards after the import, and again when it has all records.
//! 4. After a crash, the move and the import go on at the next start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::join_all;
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::model::admission::NodeCredentials;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{ContentHash, Persist, Record, StoreError, WallTime};
use parking_lot::Mutex;
use redb::{Error, ReadableDatabase as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::sync_dir;
use crate::blocks::presence;
use crate::database::triage::MismatchCounter;
use crate::journal::{CAPACITY, Journal};
use crate::tables::{self, inline, rows};
use crate::view::memtable::Memtable;
use crate::view::{Memtables, View, read_rows};
use crate::{INLINE_MAX, Store, catch_corruption, opening, shards};

const PREFIX: &str = "damaged-";
/// The files and folders that are set aside, in order. Once the last is gone, the data folder
/// counts as new.
const MOVED: [&str; 6] = [
    "blocks",
    "partial",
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

/// Held while a file is adopted, so that no other transfer fetches it meanwhile.
static ADOPTING: Mutex<()> = Mutex::new(());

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
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
        .collect()
}

/// Lists a folder, and ignores all errors.
fn readable_entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

impl Store {
    /// Returns the folders with stores that were set aside.
    pub fn set_aside(&self) -> Vec<PathBuf> {
        folders(&self.shared.folder.dir)
    }

    /// Imports the intact data of each store that was set aside, and is not imported yet. The
    /// store's writer must be running, and the protocol core must not. Blocks the thread.
    pub fn import_set_aside(&self) -> Result<(), StoreError> {
        for folder in self.set_aside() {
            let marker = folder.join(NOT_IMPORTED);
            if !marker.exists() {
                continue;
            }
            let records = self.import(&folder)?;
            self.adopt_shards();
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
    /// number of records. That is 0 if the store cannot be opened, or belongs to another network.
    fn import(&self, folder: &Path) -> Result<usize, StoreError> {
        let mismatches = Arc::<MismatchCounter>::default();
        let Ok(database) = catch_corruption(|| mismatches.open(&folder.join("store.redb"))) else {
            return Ok(0);
        };
        let journaled =
            catch_corruption(|| self.read_journal(folder, &database)).unwrap_or_default();
        let old_view = || journaled.view(|| Ok(database.begin_read()?));

        let old_credentials: Option<NodeCredentials> =
            catch_corruption(|| old_view()?.meta(tables::CREDENTIALS)).unwrap_or_default();
        let old_network = old_credentials.map(|credentials| credentials.network.id);
        let network = self
            .identity()
            .node_credentials
            .map(|credentials| credentials.network.id);

        let mut imported = 0;
        if old_network == network {
            for partition in 0..=u8::MAX {
                imported += self.import_partition(old_view, &mismatches, partition)?;
            }
        }

        // redb may panic when it closes a damaged database.
        drop(catch_corruption(move || {
            drop(database);
            Ok(())
        }));
        Ok(imported)
    }

    /// Imports one partition of the records of a damaged store, unless a page of that partition is
    /// damaged. Returns the number of records.
    fn import_partition(
        &self,
        old_view: impl Fn() -> Result<View, Error>,
        mismatches: &MismatchCounter,
        partition: u8,
    ) -> Result<usize, StoreError> {
        let mismatches_before = mismatches.count();
        let read = catch_corruption(|| {
            let view = old_view()?;
            let records = rows::intact_records(&view, &self.shared.hasher, partition)?;
            Ok((records, view))
        });
        let Ok((records, view)) = read else {
            return Ok(0);
        };
        // The hash of a record does not cover all its fields, so only the checksums of the pages
        // can vouch for it.
        if mismatches.count() != mismatches_before {
            return Ok(0);
        }

        for batch in records.chunks(AT_ONCE) {
            self.import_records(batch)?;
            self.import_blocks(batch, &view);
        }
        Ok(records.len())
    }

    /// Searches the damaged stores that were set aside (moved out of the way) for shards of blocks
    /// that a record refers to by now, and moves those shards into this store. Blocks the thread.
    pub fn adopt_shards(&self) {
        for folder in self.set_aside() {
            for shelf in readable_entries(&folder.join("blocks")) {
                if self.shared.queue.is_closed() {
                    return;
                }
                for file in readable_entries(&shelf.path()) {
                    if let Ok(hash) = file.file_name().to_string_lossy().parse()
                        && self.list_as_shard(hash, &file.path()).unwrap_or(false)
                    {
                        self.adopt(hash);
                    }
                }
            }
        }
    }

    /// Lists the file at `path` in the database as a shard, if its label shows it to be a shard of
    /// a needed block. Returns whether it did.
    fn list_as_shard(&self, hash: ContentHash, path: &Path) -> io::Result<bool> {
        let file = File::open(path)?;
        shards::list_by_label(&self.shared, hash, &file, file.metadata()?.len())
    }

    /// Reads the rows that the damaged store in `folder` has only in its journal.
    fn read_journal(&self, folder: &Path, database: &redb::Database) -> Result<Memtables, Error> {
        let Some(key) = opening::journal_key(database)? else {
            return Ok(Memtables::default());
        };
        let first_sequence = tables::journaled(&database.begin_read()?)?;

        // Opening a journal changes it, so open a copy.
        let copy = self.shared.folder.disk.temporary()?;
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

    /// Merges records of a damaged store into this store, and waits until they are durable.
    fn import_records(&self, records: &[(RecordKey, Record)]) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for (key, old_record) in records {
            // An interrupted import may have stored the record already.
            let mut record = self.blob(key.blob)?.unwrap_or_default();
            for version in old_record.versions() {
                record.insert(version.clone());
            }
            changes.push(RecordChange {
                key: *key,
                state: self.shared.hasher.state(&record),
                record,
            });
        }

        let persist = Persist {
            records: changes,
            ..Persist::default()
        };
        let (reply, durable) = oneshot::channel();
        let room_in_queue = Handle::current().block_on(self.clone().room());
        room_in_queue.persist(persist, reply);
        durable
            .blocking_recv()
            .map_err(|_| StoreError("the store's writer has stopped".to_owned()))?
    }

    /// Takes the blocks of `records` from a damaged store: the small ones from `old_view`, and the
    /// large ones from its files. A block that is damaged or does not fit is fetched from other
    /// nodes later.
    fn import_blocks(&self, records: &[(RecordKey, Record)], old_view: &View) {
        let mut small_writes = Vec::new();
        for block in records.iter().flat_map(|(_, record)| record.blocks()) {
            if block.size > INLINE_MAX as u64 {
                self.adopt(block.hash);
            } else if let Ok(Some(bytes)) = catch_corruption(|| inline::get(old_view, block.hash)) {
                small_writes.push(self.put_verified(block.hash, bytes));
            }
        }
        // Errors are ignored, because those blocks merely stay missing.
        drop(Handle::current().block_on(join_all(small_writes)));
    }

    /// Looks for the file of a large block where the database may not list it, and makes it this
    /// node's copy. It searches the further disks that are not checked yet or come from an earlier
    /// node, and the folders of damaged stores that were set aside (moved out of the way).
    ///
    /// Returns whether the node stores the block now, or false if there is nowhere to look. Blocks
    /// the thread.
    pub fn adopt(&self, hash: ContentHash) -> bool {
        let folders = self.set_aside();
        let mut disks = self.shared.disks.further();
        disks.retain(|disk| disk.may_have_unlisted_files());
        if folders.is_empty() && disks.is_empty() {
            return false;
        }

        for disk in &disks {
            if let Err(error) = presence::adopt_and_commit(&self.shared, disk, hash) {
                tracing::debug!(%hash, %error, "cannot use a file that a disk already has");
            }
        }

        let _adopting = ADOPTING.lock();
        for folder in &folders {
            if let Err(error) = self.adopt_from(folder, hash) {
                tracing::warn!(%hash, %error, "cannot use a file that was set aside");
                self.shared.folder.disk.chores.lock().needs_check = true;
            }
        }
        self.shared.holds(hash) == Ok(true)
    }

    /// Moves the file of a block from a `folder` that was set aside into the data folder, unless
    /// that has such a file already. The file becomes this node's copy, or a suspect if it is
    /// damaged.
    fn adopt_from(&self, folder: &Path, hash: ContentHash) -> io::Result<()> {
        let disk = &self.shared.folder.disk;
        let target = disk.block(hash);
        let relative_path = target
            .strip_prefix(&self.shared.folder.dir)
            .unwrap_or(&target);
        let source = folder.join(relative_path);
        let may_move = source.exists() && matches!(target.try_exists(), Ok(false));
        if !may_move {
            return Ok(());
        }

        fs::rename(&source, &target)?;
        if let Err(error) = presence::adopt_and_commit(&self.shared, disk, hash) {
            presence::keep_as_suspect(&self.shared, disk, hash, error)?;
        }
        Ok(())
    }
}
