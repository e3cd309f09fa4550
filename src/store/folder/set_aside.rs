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

use crate::blocks::presence;
use crate::database::triage::MismatchCounter;
use crate::journal::{CAPACITY, Journal};
use crate::tables::{self, inline, rows};
use crate::view::memtable::Memtable;
use crate::view::{Memtables, View, read_rows};
use crate::{INLINE_MAX, Store, opening, shards, unless_damaged};

const PREFIX: &str = "damaged-";
/// What is set aside. Without the last, the data folder counts as new.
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
const UNREAD: &str = "not-imported";
/// Most records, and most small blocks, in one commit.
const AT_ONCE: usize = 64;

/// Held while a file is adopted, so that no other transfer fetches it meanwhile.
static ADOPTING: Mutex<()> = Mutex::new(());

/// Sets the store in a data folder aside. It must be closed. Returns the folder that has it now.
pub fn begin(dir: &Path, now: WallTime) -> io::Result<PathBuf> {
    let folder = dir.join(format!("{PREFIX}{}", now.0 / 1000));
    fs::create_dir(folder.with_extension(MOVING))?;
    File::open(dir)?.sync_all()?;
    resume(dir).map(|()| folder)
}

/// Ends a move that a crash has interrupted, if there is one.
pub fn resume(dir: &Path) -> io::Result<()> {
    for folder in folders(dir)
        .into_iter()
        .filter(|folder| folder.extension().is_some_and(|suffix| suffix == MOVING))
    {
        for name in MOVED {
            if dir.join(name).try_exists()? {
                fs::rename(dir.join(name), folder.join(name))?;
            }
        }
        File::create(folder.join(UNREAD))?;
        File::open(&folder)?.sync_all()?;
        fs::rename(&folder, folder.with_extension(""))?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// When a store was last set aside in that data folder, unless the operator has removed it.
pub fn last(dir: &Path) -> Option<WallTime> {
    let seconds = |folder: &PathBuf| {
        folder
            .file_stem()?
            .to_str()?
            .strip_prefix(PREFIX)?
            .parse::<u64>()
            .ok()
    };
    folders(dir)
        .iter()
        .filter_map(seconds)
        .max()
        .map(|seconds| WallTime(seconds.saturating_mul(1000)))
}

fn folders(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
        .collect()
}

impl Store {
    /// The folders with stores that were set aside.
    pub fn set_aside(&self) -> Vec<PathBuf> {
        folders(&self.shared.folder.dir)
    }

    /// Imports what was set aside and is not imported yet. The writer must run, and the core must
    /// not. Blocks.
    pub fn import_set_aside(&self) -> Result<(), StoreError> {
        for folder in self
            .set_aside()
            .into_iter()
            .filter(|folder| folder.join(UNREAD).exists())
        {
            let records = self.import(&folder)?;
            self.adopt_shards();
            tracing::info!(records, from = %folder.display(), "imported the intact records of the damaged database");
            fs::remove_file(folder.join(UNREAD)).map_err(|error| StoreError(error.to_string()))?;
        }
        Ok(())
    }

    fn import(&self, folder: &Path) -> Result<usize, StoreError> {
        let mismatches = Arc::<MismatchCounter>::default();
        let Ok(database) = unless_damaged(|| mismatches.open(&folder.join("store.redb"))) else {
            return Ok(0);
        };
        let recent = unless_damaged(|| self.journal_of(folder, &database)).unwrap_or_default();
        let theirs = unless_damaged(|| {
            recent
                .view(|| Ok(database.begin_read()?))?
                .meta::<NodeCredentials>(tables::CREDENTIALS)
        });
        let network = |credentials: Option<NodeCredentials>| {
            credentials.map(|credentials| credentials.network.id)
        };
        let is_of_this_network =
            network(theirs.ok().flatten()) == network(self.identity().node_credentials);
        let mut imported = 0;
        for partition in (0..=u8::MAX).filter(|_| is_of_this_network) {
            let before = mismatches.count();
            let read = unless_damaged(|| {
                let view = recent.view(|| Ok(database.begin_read()?))?;
                Ok((
                    rows::intact_records(&view, &self.shared.hasher, partition)?,
                    view,
                ))
            });
            // The hash of a record does not cover all its fields, so only the checksums of the
            // blocks can vouch for it.
            if let Some((records, view)) = read.ok().filter(|_| mismatches.count() == before) {
                records
                    .chunks(AT_ONCE)
                    .try_for_each(|records| self.import_records(records, &view))?;
                imported += records.len();
            }
        }
        // redb may panic when it closes a damaged database.
        let closed = unless_damaged(move || {
            drop(database);
            Ok(imported)
        });
        Ok(closed.unwrap_or(imported))
    }

    /// Takes those of the shards that were set aside whose blocks the records name by now. Blocks.
    pub fn adopt_shards(&self) {
        let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        let shelves = self
            .set_aside()
            .into_iter()
            .flat_map(|folder| entries(folder.join("blocks")));
        for entry in shelves
            .take_while(|_| !self.shared.queue.is_closed())
            .flat_map(|shelf| entries(shelf.path()))
        {
            let Ok(hash) = entry.file_name().to_string_lossy().parse() else {
                continue;
            };
            let list = |file: File| {
                shards::list_by_label(&self.shared, hash, &file, file.metadata()?.len())
            };
            if File::open(entry.path()).and_then(list).unwrap_or(false) {
                self.adopt(hash);
            }
        }
    }

    /// The rows that only the journal has. Opening a journal changes it, so this reads a copy.
    fn journal_of(&self, folder: &Path, database: &redb::Database) -> Result<Memtables, Error> {
        let Some(key) = opening::journal_key(database)? else {
            return Ok(Memtables::default());
        };
        let first = tables::journaled(&database.begin_read()?)?;
        let copy = self.shared.folder.disk.temporary()?;
        fs::copy(folder.join("journal"), copy.path())?;
        let (journal, bodies) =
            Journal::open(copy.path(), key, first, CAPACITY, Default::default())?;
        let rows = Memtable::default();
        (first..)
            .zip(bodies)
            .try_for_each(|(sequence, body)| read_rows(&body, &rows, sequence))?;
        Ok(Memtables::of(rows, journal.sequence()))
    }

    fn import_records(
        &self,
        records: &[(RecordKey, Record)],
        view: &View,
    ) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for (key, found) in records {
            // An interrupted import has stored some already.
            let mut record = self.blob(key.blob)?.unwrap_or_default();
            for version in found.versions() {
                record.insert(version.clone());
            }
            changes.push(RecordChange {
                key: *key,
                state: self.shared.hasher.state(&record),
                record,
            });
        }
        let (reply, durable) = oneshot::channel();
        Handle::current().block_on(self.clone().room()).persist(
            Persist {
                records: changes,
                ..Persist::default()
            },
            reply,
        );
        durable
            .blocking_recv()
            .map_err(|_| StoreError("the store's writer has stopped".to_owned()))??;
        let mut small = Vec::new();
        for block in records.iter().flat_map(|(_, record)| record.blocks()) {
            if block.size > INLINE_MAX as u64 {
                self.adopt(block.hash);
            } else if let Ok(Some(bytes)) = unless_damaged(|| inline::get(view, block.hash)) {
                small.push(self.put_verified(block.hash, bytes));
            }
        }
        // What is damaged or does not fit is fetched from other nodes later.
        drop(Handle::current().block_on(join_all(small)));
        Ok(())
    }

    /// Takes a large block from the files that were set aside, or from a further disk whose files
    /// the database may not list yet. Returns whether it has done so, or another caller has
    /// meanwhile. Blocks.
    pub fn adopt(&self, hash: ContentHash) -> bool {
        let folders = self.set_aside();
        let disks = self.shared.disks.further();
        let disks = Vec::from_iter(disks.iter().filter(|disk| disk.may_have_unlisted_files()));
        if folders.is_empty() && disks.is_empty() {
            return false;
        }
        for disk in disks {
            if let Err(error) = presence::restore(&self.shared, disk, hash) {
                tracing::debug!(%hash, %error, "cannot use a file that a disk already has");
            }
        }
        let _turn = ADOPTING.lock();
        let path = self.shared.folder.disk.block(hash);
        let within = path.strip_prefix(&self.shared.folder.dir).unwrap_or(&path);
        for found in folders
            .iter()
            .map(|folder| folder.join(within))
            .filter(|found| found.exists() && matches!(path.try_exists(), Ok(false)))
        {
            let disk = &self.shared.folder.disk;
            let taken = fs::rename(&found, &path).and_then(|()| {
                presence::restore(&self.shared, disk, hash)
                    .or_else(|error| presence::keep_as_suspect(&self.shared, disk, hash, error))
            });
            if let Err(error) = taken {
                tracing::warn!(%hash, %error, "cannot use a file that was set aside");
                disk.chores.lock().needs_check = true;
            }
        }
        self.shared.holds(hash) == Ok(true)
    }
}
