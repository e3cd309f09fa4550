//! Prepares the data folder of a restored node, while no node runs in it.
//!
//! 1. Every block from a backup is checked against its hash. One that is absent or corrupt
//!    becomes missing, so the node fetches it from another node if it can.
//! 2. A restored folder has a new key. Its votes and its sequence numbers belong to the old one, so
//!    it does not matter that they are out of date.
//!
//! A crash leaves an incomplete folder. The caller keeps nodes from starting in it, and may repeat
//! all steps.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_protocol::{ContentHash, Member, NodeId};
use redb::{Durability, Error, ReadableDatabase as _, WriteTransaction};
use tokio::sync::mpsc;

use super::{blocks_only_in_trash, missing_blocks, predecessor, stored_blocks};
use crate::blocks::damage::{Evidence, Noted};
use crate::blocks::presence;
use crate::blocks::tree;
use crate::blocks::writer::BlockWriter;
use crate::database::Database;
use crate::disks::Location;
use crate::disks::disk::Disk;
use crate::folder::faults::Faults;
use crate::folder::{self, Folder, at, formats, secrets};
use crate::view::{Memtables, View};
use crate::writer::committer::Committer;
use crate::writer::queue::{BlockRow, Request};
use crate::{
    DiskSetting, INLINE_MAX, OpenError, Options, Shared, Store, catch_corruption, opening, tables,
};

/// Memory for the database's pages, in bytes.
const CACHE: usize = 64 << 20;
/// Most blocks in one commit. With the largest small blocks, they fit into half of the journal.
const BLOCKS_AT_ONCE: usize = 64;
/// Most rows of a dump that are inserted at once.
const ROWS_AT_ONCE: usize = 256;

/// Opens a block of a backup; `None` if the backup does not have it.
type Source<'a> = &'a dyn Fn(ContentHash) -> io::Result<Option<File>>;

/// A data folder that is being restored. It is locked until this value is dropped.
pub struct Restoration {
    store: Store,
    committer: Committer,
    _requests: mpsc::Receiver<Request>,
    fresh_key: [u8; 32],
    /// The entry of the old identity, unless the folder has it already.
    predecessor: Option<Member>,
}

/// The keys of a restored folder.
#[derive(Debug, Clone)]
pub struct NewKeys {
    /// The key of the new node. It must come from a secure random source.
    pub node: [u8; 32],
    /// See [`Options::folder_keys`].
    pub folder: FolderKeys,
    /// See [`Options::set_aside_keys_in`].
    pub set_aside_keys_in: Option<PathBuf>,
}

impl From<[u8; 32]> for NewKeys {
    /// Returns the keys of a folder that is not encrypted, with `node` as the key of the new node.
    fn from(node: [u8; 32]) -> Self {
        Self {
            node,
            folder: FolderKeys::default(),
            set_aside_keys_in: None,
        }
    }
}

/// A block that a dump lists.
#[derive(Clone, Copy)]
struct ListedBlock {
    hash: ContentHash,
    size: u64,
    /// Whether the old node stored the block. If not, the dump lists it as missing.
    was_stored: bool,
}

/// The state of a block's copy in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupCopy {
    Intact,
    Corrupt,
    Absent,
}

/// A large block that was copied out of the backup, and does not have its final name yet.
struct CopiedBlock {
    writer: BlockWriter,
    /// The nodes of its Merkle tree.
    nodes: Bytes,
}

/// What became of the blocks of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Imported {
    /// The blocks that are in the data folder now.
    pub blocks: u64,
    /// The blocks whose copy in the backup is corrupt, or is absent although the node had them.
    pub damaged: u64,
}

impl Restoration {
    /// Begins to restore a folder that is a copy of a data folder.
    pub fn of_copy(dir: &Path, keys: NewKeys) -> Result<Self, OpenError> {
        let cluster = folder::cluster_of(dir)?;
        let mut restoration = Self::open(dir, &cluster, keys)?;
        let store = &restoration.store;
        restoration.predecessor = in_database(dir, || {
            predecessor(&store.shared.view()?, &store.identity())
        })?;
        Ok(restoration)
    }

    /// Begins to restore a dump into `dir`, and copies the dump's blocks from `source`. The caller
    /// has checked the hash of the dump. Any database in the folder is replaced.
    ///
    /// The large blocks go to `disks`, or into `dir` if there are no disks. With `is_local`, the
    /// blocks that the old node did not store are left out.
    pub fn of_dump(
        dir: &Path,
        disks: &[DiskSetting],
        cluster: &str,
        keys: NewKeys,
        dump: impl BufRead,
        source: Source<'_>,
        is_local: bool,
    ) -> Result<(Self, Imported), OpenError> {
        let folder = Folder::open(dir, cluster, Faults::default())?;
        let listed = in_database(dir, || load_dump(&folder, &keys, dump, is_local))?;

        // Files for the data folder are copied now. The other blocks need an open store. They are
        // sorted into those that need only rows in the database, and those for further disks.
        let mut imported = Imported::default();
        let mut for_database = Vec::new();
        let mut for_disks = Vec::new();
        for block in listed {
            if block.size <= INLINE_MAX as u64 {
                for_database.push(block);
            } else if !disks.is_empty() {
                for_disks.push(block);
            } else {
                let copy = at(dir, copy_to_folder(&folder, block, source))?;
                imported.count(block, copy);
                // The dump has rows only for the blocks that the old node stored.
                if copy == BackupCopy::Intact && !block.was_stored {
                    for_database.push(block);
                }
            }
        }
        at(dir, folder.publish_database())?;
        drop(folder);

        // Opening the store marks the blocks whose files are absent as missing.
        let mut restoration = Self::open(dir, cluster, keys)?;
        for blocks in for_database.chunks(BLOCKS_AT_ONCE) {
            in_database(dir, || {
                restoration.import_into_database(blocks, source, &mut imported)
            })?;
        }

        at(
            dir,
            restoration.attach_disks(disks).map_err(io::Error::other),
        )?;
        for blocks in for_disks.chunks(BLOCKS_AT_ONCE) {
            in_database(dir, || {
                restoration.import_onto_disks(blocks, source, &mut imported)
            })?;
        }
        Ok((restoration, imported))
    }

    /// Opens the store without a writer thread. The restoration makes its commits itself.
    fn open(dir: &Path, cluster: &str, keys: NewKeys) -> Result<Self, OpenError> {
        let fresh_key = keys.node;
        let options = Options {
            cache_bytes: CACHE,
            folder_keys: keys.folder,
            set_aside_keys_in: keys.set_aside_keys_in,
            ..Options::small(cluster, fresh_key)
        };
        let (shared, _requests, committer) = opening::open(dir, options, Faults::default())?;
        Ok(Self {
            store: Store { shared },
            committer,
            _requests,
            fresh_key,
            predecessor: None,
        })
    }

    /// Commits the bytes of small blocks, and the rows of large blocks whose files are in place. A
    /// small block without an intact copy in the backup becomes missing.
    fn import_into_database(
        &mut self,
        blocks: &[ListedBlock],
        source: Source<'_>,
        imported: &mut Imported,
    ) -> Result<(), Error> {
        let shared = &self.store.shared;
        let mut batch = Vec::new();
        let mut lost = Noted::new();
        for &block in blocks {
            let ListedBlock { hash, size, .. } = block;
            if size > INLINE_MAX as u64 {
                let row = BlockRow::of_file(shared, hash, size, Location::default());
                batch.push(Request::Block(row, None));
                continue;
            }

            let Some(file) = source(hash)? else {
                imported.count(block, BackupCopy::Absent);
                lost.insert(hash, Evidence::Inline);
                continue;
            };
            let bytes = read_small(file)?;
            if ContentHash::of(&bytes) == hash {
                imported.count(block, BackupCopy::Intact);
                batch.push(Request::Block(BlockRow::small(shared, hash, bytes), None));
            } else {
                imported.count(block, BackupCopy::Corrupt);
                lost.insert(hash, Evidence::Inline);
            }
        }
        self.commit(batch, &lost)
    }

    /// Attaches the further disks to the store. Fails unless all of them can be used.
    fn attach_disks(&self, disks: &[DiskSetting]) -> Result<(), String> {
        self.store
            .attach_disks(disks)
            .map_err(|error| error.to_string())?;
        for disk in self.store.disks() {
            if let Some(reason) = disk.reason {
                return Err(format!("Disk {}: {reason}", disk.path.display()));
            }
        }
        Ok(())
    }

    /// Copies large blocks to the further disks, and commits their rows. A block whose file is on
    /// one of the disks already is not copied again.
    fn import_onto_disks(
        &mut self,
        blocks: &[ListedBlock],
        source: Source<'_>,
        imported: &mut Imported,
    ) -> Result<(), Error> {
        let shared = &self.store.shared;
        let mut batch = Vec::new();
        for &block in blocks {
            let mut row = adopt_from_any_disk(shared, block.hash);
            if row.is_none() {
                let Some(file) = source(block.hash)? else {
                    imported.count(block, BackupCopy::Absent);
                    continue;
                };
                row = copy_to_any_disk(shared, block, &file)?;
            }

            if let Some(row) = row {
                imported.count(block, BackupCopy::Intact);
                batch.push(Request::Block(row, None));
            } else {
                imported.count(block, BackupCopy::Corrupt);
            }
        }
        self.commit(batch, &Noted::new())
    }

    /// Makes one commit of `batch`, and of the reports that the blocks in `lost` are damaged.
    fn commit(&mut self, batch: Vec<Request>, lost: &Noted) -> Result<(), Error> {
        self.committer.write(batch, BTreeSet::new(), lost);
        match &self.committer.error {
            Some(error) => Err(io::Error::other(error.clone()).into()),
            None => Ok(()),
        }
    }

    /// Returns the store, for reading. Do not keep a clone of it.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Gives the folder its new key, notes that its data had `old_id`, and opens the store again.
    /// Unless `keeps_log`, it also deletes the log, so that the node is like one that has never
    /// belonged to a log.
    pub fn finish(self, old_id: NodeId, keeps_log: bool) -> Result<Store, OpenError> {
        let Self {
            store,
            mut committer,
            _requests,
            fresh_key,
            predecessor,
        } = self;
        let dir = store.shared.folder.dir.clone();
        let options = store.shared.options.clone();

        in_database(&dir, || {
            committer.checkpoint_all()?;
            let earlier: Option<Vec<NodeId>> = store.shared.view()?.meta(tables::FORMER_IDS)?;
            let mut former_ids = earlier.unwrap_or_default();
            former_ids.push(old_id);
            let former_ids = tables::to_json(&[], &former_ids)?;

            let transaction = store.shared.database.begin_write()?;
            {
                let mut meta = transaction.open_table(tables::META.definition)?;
                let stored = secrets::encode(&options.folder_keys, tables::SECRET, &fresh_key);
                meta.insert(tables::SECRET, stored.as_slice())?;
                meta.remove(tables::INCARNATION)?;
                meta.insert(tables::FORMER_IDS, former_ids.as_slice())?;
            }
            if let Some(member) = predecessor {
                let row = tables::to_json(&[], &member)?;
                transaction
                    .open_table(tables::MEMBERS.definition)?
                    .insert(member.id.0.as_bytes(), row.as_slice())?;
            }
            if !keeps_log {
                crate::log::remove_all(&transaction)?;
            }
            Ok(transaction.commit()?)
        })?;

        // The folder stays locked until these are dropped.
        drop((store, committer, _requests));
        let (store, _writer) = Store::open(&dir, options)?;
        Ok(store)
    }
}

impl Imported {
    /// Counts a block of the backup.
    fn count(&mut self, block: ListedBlock, copy: BackupCopy) {
        match copy {
            BackupCopy::Intact => self.blocks += 1,
            BackupCopy::Corrupt => self.damaged += 1,
            BackupCopy::Absent if block.was_stored => self.damaged += 1,
            // The backup need not have a block that the old node lacked.
            BackupCopy::Absent => {}
        }
    }
}

/// Runs `act`, which uses the database in `dir`, and converts its errors and panics.
fn in_database<T>(dir: &Path, act: impl FnOnce() -> Result<T, Error>) -> Result<T, OpenError> {
    catch_corruption(act).map_err(|error| {
        if let Error::Io(source) = error {
            return OpenError::Io {
                path: dir.to_owned(),
                source,
            };
        }
        OpenError::Database {
            dir: dir.to_owned(),
            reason: error.to_string(),
        }
    })
}

/// Creates the temporary database of `folder` from a dump, for the node with these `keys`.
/// Returns the blocks that the old node stored and, unless `is_local`, those that it lacked.
fn load_dump(
    folder: &Folder,
    keys: &NewKeys,
    mut dump: impl BufRead,
    is_local: bool,
) -> Result<Vec<ListedBlock>, Error> {
    folder.remove_database()?;
    let ballast = Arc::clone(&folder.ballast);
    let db = Database::new(CACHE, Arc::default(), Faults::default(), ballast)
        .open(&folder.temporary_database())?;
    opening::change(&db, Durability::Immediate, |transaction| {
        tables::make(transaction)?;
        insert_rows(&mut dump, &keys.folder, transaction)?;
        formats::convert_tables(transaction)?;
        let stored = secrets::encode(&keys.folder, tables::SECRET, &keys.node);
        transaction
            .open_table(tables::META.definition)?
            .insert(tables::SECRET, stored.as_slice())?;
        Ok(())
    })?;

    let view: View = Memtables::default().view(|| Ok(db.begin_read()?))?;
    let mut blocks = Vec::new();
    for (hash, size) in stored_blocks(&view)? {
        blocks.push(ListedBlock {
            hash,
            size,
            was_stored: true,
        });
    }
    if !is_local {
        for row in missing_blocks(&view)? {
            let (hash, size) = row?;
            blocks.push(ListedBlock {
                hash,
                size,
                was_stored: false,
            });
        }
    }
    forget_trash(&db, &view)?;
    Ok(blocks)
}

/// Makes the blocks that only the old node's trash needed into garbage, so that the opening of the
/// store removes their rows.
fn forget_trash(db: &redb::Database, view: &View) -> Result<(), Error> {
    opening::change(db, Durability::Immediate, |transaction| {
        let mut unreferenced = transaction.open_table(tables::UNREFERENCED.definition)?;
        for block in blocks_only_in_trash(view)? {
            let has_piece = view.copy(block)?.is_some() || !view.listed_shards(block)?.is_empty();
            if has_piece {
                unreferenced.insert(&block.0, ())?;
            }
        }
        let mut references = transaction.open_table(tables::TRASH_REFERENCES.definition)?;
        // Empty the table.
        Ok(references.retain(|_, _| false)?)
    })
}

/// Inserts all rows of a dump into their tables.
fn insert_rows(
    dump: &mut impl BufRead,
    keys: &FolderKeys,
    transaction: &WriteTransaction,
) -> Result<(), Error> {
    // A row begins with the number of its table. Consecutive rows of a table form a batch.
    while let Some(table) = peek(dump)? {
        let mut rows = Vec::new();
        while rows.len() < ROWS_AT_ONCE && peek(dump)? == Some(table) {
            dump.consume(1);
            let key = read_field(dump)?;
            let mut value = read_field(dump)?;
            if table == tables::META.number {
                value = secrets::encode(keys, &String::from_utf8_lossy(&key), &value).into();
            }
            rows.push((key, Some(value)));
        }
        tables::put(table, transaction, &mut rows.into_iter())?;
    }
    Ok(())
}

/// Returns the next byte without consuming it, or `None` at the end of the dump.
fn peek(dump: &mut impl BufRead) -> io::Result<Option<u8>> {
    Ok(dump.fill_buf()?.first().copied())
}

/// Reads a key or a value of a dump: a length of four bytes, and then that many bytes.
fn read_field(dump: &mut impl Read) -> io::Result<Bytes> {
    let mut prefix = [0; 4];
    dump.read_exact(&mut prefix)?;
    let length = u64::from(u32::from_be_bytes(prefix));

    let mut field = Vec::new();
    dump.take(length).read_to_end(&mut field)?;
    if field.len() as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(field.into())
}

fn read_small(file: File) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.take(INLINE_MAX as u64).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Copies a large block from the backup into the data folder, if the backup has an intact copy.
fn copy_to_folder(
    folder: &Folder,
    block: ListedBlock,
    source: Source<'_>,
) -> io::Result<BackupCopy> {
    let Some(file) = source(block.hash)? else {
        return Ok(BackupCopy::Absent);
    };
    let Some(copied) = copy_file(&folder.disk, block, &file)? else {
        return Ok(BackupCopy::Corrupt);
    };
    copied.writer.seal(block.hash, block.size, &copied.nodes)?;
    Ok(BackupCopy::Intact)
}

/// Returns the row for a file of the block that one of the further disks has already.
fn adopt_from_any_disk(shared: &Arc<Shared>, hash: ContentHash) -> Option<BlockRow> {
    for disk in shared.disks.further() {
        if let Ok(Some(row)) = presence::adopt_file(shared, &disk, hash) {
            return Some(row);
        }
    }
    None
}

/// Copies a large block from `file` to a disk that has room, and returns the row to commit. Returns
/// `None` if `file` is corrupt.
fn copy_to_any_disk(
    shared: &Arc<Shared>,
    block: ListedBlock,
    file: &File,
) -> io::Result<Option<BlockRow>> {
    shared.on_any_disk(block.size, &mut Vec::new(), |disk| {
        let Some(CopiedBlock { writer, nodes }) = copy_file(disk, block, file)? else {
            return Ok(None);
        };
        // The bytes are written already, but do not count against the disk's limit yet.
        writer.data.reserve(shared.usage_of(disk), block.size, 0)?;
        // No deletion is under way, because the restoration makes all commits itself.
        writer.seal(block.hash, block.size, &nodes)?;
        Ok(Some(writer.row(shared, block.hash, block.size)))
    })
}

/// Copies a large block from `source` into a temporary file on `disk`. Returns `None` if `source`
/// does not match the block's size and hash.
fn copy_file(
    disk: &Arc<Disk>,
    block: ListedBlock,
    source: &File,
) -> io::Result<Option<CopiedBlock>> {
    if source.metadata()?.len() != block.size {
        return Ok(None);
    }

    let writer = BlockWriter::create(disk)?;
    let write_chunk = |offset, chunk: &Bytes| writer.data.file.write(offset, chunk);
    let (hash, nodes) = tree::compute(source, block.size, write_chunk)?;
    Ok((hash == block.hash).then_some(CopiedBlock { writer, nodes }))
}
