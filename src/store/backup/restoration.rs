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
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::{ContentHash, Member};
use redb::{Durability, Error, ReadableDatabase as _};
use tokio::sync::mpsc;

use super::{missing, predecessor, present};
use crate::blocks::damage::{Evidence, Noted};
use crate::blocks::presence;
use crate::blocks::tree::{TREELESS_MAX, TreeFile};
use crate::database::Database;
use crate::disks::disk::Disk;
use crate::disks::file::TempFile;
use crate::folder::faults::Faults;
use crate::folder::{self, Folder, at};
use crate::view::{Memtables, View};
use crate::writer::committer::Committer;
use crate::writer::queue::{BlockRow, Request};
use crate::{DiskSetting, INLINE_MAX, OpenError, Options, Store, opening, tables, unless_damaged};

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

/// What became of the blocks of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Imported {
    /// Those that are in the data folder now.
    pub blocks: u64,
    /// Those whose copy in the backup is corrupt, or is absent although the node had them.
    pub damaged: u64,
}

impl Restoration {
    /// Begins with a folder that is a copy of a data folder. `fresh_key` comes from a secure random
    /// source.
    pub fn of_copy(dir: &Path, fresh_key: [u8; 32]) -> Result<Self, OpenError> {
        let mut restoration = Self::open(dir, &folder::cluster_of(dir)?, fresh_key)?;
        let Store { shared } = &restoration.store;
        restoration.predecessor = in_database(dir, || {
            predecessor(&shared.view()?, &restoration.store.identity())
        })?;
        Ok(restoration)
    }

    /// Begins with a dump, whose hash the caller has checked, and copies its blocks. With
    /// `is_local`, it leaves out those that the old node did not have. Any database in the folder
    /// is replaced. The large blocks go to `disks`, if there are any.
    pub fn of_dump(
        (dir, disks): (&Path, &[DiskSetting]),
        cluster: &str,
        fresh_key: [u8; 32],
        dump: impl BufRead,
        source: Source<'_>,
        is_local: bool,
    ) -> Result<(Self, Imported), OpenError> {
        let folder = Folder::claim(dir, cluster, Faults::default())?;
        let listed = in_database(dir, || load(&folder, fresh_key, dump, is_local))?;
        let mut imported = Imported::default();
        let mut for_database = Vec::new();
        let mut for_disks = Vec::new();
        for (hash, size, was_here) in listed {
            if size <= INLINE_MAX as u64 {
                for_database.push((hash, size, was_here));
                continue;
            } else if !disks.is_empty() {
                for_disks.push((hash, size, was_here));
                continue;
            }
            let place = |(data, tree): (TempFile, Option<TempFile>)| {
                folder.disk.place(hash, &data, tree.as_ref()).map(|()| true)
            };
            let copy = |file| copy_file(&folder.disk, hash, size, &file)?.map_or(Ok(false), place);
            let is_intact = at(
                dir,
                source(hash).and_then(|file| file.map(copy).transpose()),
            )?;
            if imported.count(is_intact, was_here) && !was_here {
                for_database.push((hash, size, was_here));
            }
        }
        at(dir, folder.publish_database())?;
        drop(folder);
        // The opening notices the files that are absent.
        let mut restoration = Self::open(dir, cluster, fresh_key)?;
        for blocks in for_database.chunks(BLOCKS_AT_ONCE) {
            in_database(dir, || restoration.commit(blocks, source, &mut imported))?;
        }
        restoration.attach(disks).map_err(|error| OpenError::Io {
            path: dir.to_owned(),
            source: io::Error::other(error),
        })?;
        for blocks in for_disks.chunks(BLOCKS_AT_ONCE) {
            in_database(dir, || {
                restoration.commit_on_disks(blocks, source, &mut imported)
            })?;
        }
        Ok((restoration, imported))
    }

    fn open(dir: &Path, cluster: &str, fresh_key: [u8; 32]) -> Result<Self, OpenError> {
        let options = Options {
            cache_bytes: CACHE,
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

    /// Stores small blocks, and the rows of large ones whose files are in place.
    fn commit(
        &mut self,
        blocks: &[(ContentHash, u64, bool)],
        source: Source<'_>,
        imported: &mut Imported,
    ) -> Result<(), Error> {
        let mut batch = Vec::new();
        let mut lost = Noted::new();
        for &(hash, size, was_here) in blocks {
            let inline = if size <= INLINE_MAX as u64 {
                source(hash)?.map(read_small).transpose()?
            } else {
                None
            };
            let is_intact = inline.as_ref().map(|bytes| ContentHash::of(bytes) == hash);
            if size > INLINE_MAX as u64 || imported.count(is_intact, was_here) {
                let size = inline.as_ref().map_or(size, |bytes| bytes.len() as u64);
                let row = BlockRow {
                    inline,
                    ..BlockRow::of_file(&self.store.shared, hash, size, Default::default())
                };
                batch.push(Request::Block(row, None));
            } else {
                lost.insert(hash, Evidence::Inline);
            }
        }
        self.write(batch, &lost)
    }

    /// Fails unless all disks can be used.
    fn attach(&self, disks: &[DiskSetting]) -> Result<(), String> {
        self.store
            .attach_disks(disks)
            .map_err(|error| error.to_string())?;
        let unusable = self
            .store
            .disks()
            .into_iter()
            .find_map(|disk| Some(format!("Disk {}: {}", disk.path.display(), disk.reason?)));
        unusable.map_or(Ok(()), Err)
    }

    /// Stores large blocks on the further disks. One that a disk has already is not copied.
    fn commit_on_disks(
        &mut self,
        blocks: &[(ContentHash, u64, bool)],
        source: Source<'_>,
        imported: &mut Imported,
    ) -> Result<(), Error> {
        let shared = &self.store.shared;
        let mut batch = Vec::new();
        for &(hash, size, was_here) in blocks {
            let copy = |file: File| {
                shared.on_any_disk(size, &mut Vec::new(), |disk| {
                    let Some((data, tree)) = copy_file(disk, hash, size, &file)? else {
                        return Ok(None);
                    };
                    data.grow(shared.usage_of(disk), size, 0)?;
                    shared.place(hash, size, &data, tree.as_ref()).map(Some)
                })
            };
            let found = shared
                .disks
                .further()
                .iter()
                .find_map(|disk| presence::recognise(shared, disk, hash).ok()?);
            let row = if found.is_some() {
                Some(found)
            } else {
                source(hash)?.map(copy).transpose()?
            };
            imported.count(row.as_ref().map(Option::is_some), was_here);
            batch.extend(row.flatten().map(|row| Request::Block(row, None)));
        }
        self.write(batch, &Noted::new())
    }

    fn write(&mut self, batch: Vec<Request>, lost: &Noted) -> Result<(), Error> {
        self.committer.write(batch, BTreeSet::new(), lost);
        self.committer
            .error
            .clone()
            .map_or(Ok(()), |error| Err(io::Error::other(error).into()))
    }

    /// The store, for reading. Do not keep a clone of it.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Gives the folder its new key, and opens it again. Unless `keeps_log`, the node no longer
    /// belongs to any log, and has never left one.
    pub fn finish(self, keeps_log: bool) -> Result<Store, OpenError> {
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
            let transaction = store.shared.database.begin_write()?;
            {
                let mut meta = transaction.open_table(tables::META.definition)?;
                meta.insert(tables::SECRET, &fresh_key[..])?;
                meta.remove(tables::INCARNATION)?;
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
        drop((store, committer, _requests));
        Ok(Store::open(&dir, options)?.0)
    }
}

impl Imported {
    /// Counts a block; `is_intact` is `None` if the backup does not have it. Returns whether it
    /// can be used.
    fn count(&mut self, is_intact: Option<bool>, was_here: bool) -> bool {
        self.blocks += u64::from(is_intact == Some(true));
        self.damaged += u64::from(is_intact.map_or(was_here, |is_intact| !is_intact));
        is_intact == Some(true)
    }
}

fn in_database<T>(dir: &Path, act: impl FnOnce() -> Result<T, Error>) -> Result<T, OpenError> {
    unless_damaged(act).map_err(|error| {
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

/// Creates a database without a name from a dump. Returns its blocks, each with its size and
/// whether the old node had it.
fn load(
    folder: &Folder,
    key: [u8; 32],
    mut dump: impl BufRead,
    is_local: bool,
) -> Result<Vec<(ContentHash, u64, bool)>, Error> {
    folder.remove_database()?;
    let db = Database::new(CACHE, Arc::default(), Faults::default())
        .open(&folder.temporary_database())?;
    opening::change(&db, Durability::Immediate, |transaction| {
        tables::make(transaction)?;
        while let Some(&table) = dump.fill_buf()?.first() {
            let mut rows = Vec::new();
            while rows.len() < ROWS_AT_ONCE && dump.fill_buf()?.first() == Some(&table) {
                dump.consume(1);
                rows.push((read_field(&mut dump)?, Some(read_field(&mut dump)?)));
            }
            tables::put(table, transaction, &mut rows.into_iter())?;
        }
        transaction
            .open_table(tables::META.definition)?
            .insert(tables::SECRET, &key[..])?;
        Ok(())
    })?;
    let view: View = Memtables::default().view(|| Ok(db.begin_read()?))?;
    let own = present(&view)?.map(|row| row.map(|(hash, size)| (hash, size, true)));
    let others = missing(&view)?
        .filter(|_| !is_local)
        .map(|row| row.map(|(hash, size)| (hash, size, false)));
    own.chain(others).collect()
}

fn read_field(dump: &mut impl Read) -> io::Result<Bytes> {
    let mut length = [0; 4];
    let mut field = Vec::new();
    dump.read_exact(&mut length)?;
    let length = u64::from(u32::from_be_bytes(length));
    if dump.take(length).read_to_end(&mut field)? as u64 == length {
        Ok(field.into())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

fn read_small(file: File) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.take(INLINE_MAX as u64).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Copies a large block into a temporary file, with its tree if it needs one. `None` if the file
/// is not that block.
fn copy_file(
    disk: &Arc<Disk>,
    hash: ContentHash,
    size: u64,
    source: &File,
) -> io::Result<Option<(TempFile, Option<TempFile>)>> {
    if source.metadata()?.len() != size {
        return Ok(None);
    }
    let data = disk.temporary()?;
    let (found, outboard) = TreeFile::of(source, size, disk.temporary()?, |offset, block| {
        data.file.write(offset, block)
    })?;
    Ok((found == hash).then(|| (data, (size > TREELESS_MAX as u64).then_some(outboard))))
}
