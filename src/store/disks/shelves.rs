//! Where a disk keeps its files.
//!
//! - `blocks/ab/` is a *shelf*: it has the large blocks whose hashes begin with the byte `ab`. Each
//!   is a file `<hash>`. Above 1 MiB, its Merkle tree (*outboard*) is in `<hash>.obao`.
//! - `partial/` has partly transferred blocks, as `<hash>.<size>.<n>`, each with its Merkle tree.
//! - `tmp/` has uploads in progress. It is emptied whenever the disk comes into use.
//!
//! 1. Files get their final names atomically: fsync of the file, rename, fsync of the folder
//!    ([`Disk::place`]).
//! 2. Nothing here creates the folder that holds these three. So nothing lands on the mount point
//!    of a disk that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_cdn_platform::file::{Access, before_access};
use gossip_cdn_protocol::ContentHash;

use super::disk::Disk;
use super::file::{DiskFile, TempFile};
use crate::folder::sync_dir;

/// What one subfolder of `blocks/` contains.
#[derive(Default)]
pub(crate) struct Shelf {
    pub(crate) files: BTreeSet<ContentHash>,
    pub(crate) trees: BTreeSet<ContentHash>,
}

/// An unfinished block in `partial/`.
#[derive(Clone)]
pub(crate) struct Partial {
    pub(crate) disk: Arc<Disk>,
    /// Length of the whole block in bytes, as a record states it.
    pub(crate) size: u64,
    path: PathBuf,
}

impl Disk {
    /// Returns the path of a large block's file.
    pub(crate) fn block(&self, hash: ContentHash) -> PathBuf {
        self.shelf_dir(hash.0[0]).join(hash.to_string())
    }

    /// Returns the path of a large block's tree.
    pub(crate) fn outboard(&self, hash: ContentHash) -> PathBuf {
        outboard_of(&self.block(hash))
    }

    /// Returns the folder of large blocks.
    pub(crate) fn blocks(&self) -> PathBuf {
        self.root.join("blocks")
    }

    fn shelf_dir(&self, byte: u8) -> PathBuf {
        self.blocks().join(format!("{byte:02x}"))
    }

    /// Creates the folders that are missing, and empties `tmp/`. Nothing else may use the disk
    /// meanwhile.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.make_dirs()?;
        for entry in fs::read_dir(self.root.join("tmp"))? {
            let path = entry?.path();
            if path.is_dir() {
                fs::remove_dir_all(path)?;
            } else {
                remove(&path)?;
            }
        }
        Ok(())
    }

    /// Creates all missing folders, including the 256 subfolders of `blocks/`, so that no upload
    /// has to make one durable. Call it on a thread that may access the disk.
    pub(crate) fn make_dirs(&self) -> io::Result<()> {
        let top_dirs = ["tmp", "partial", "blocks"].map(|name| self.root.join(name));
        create_missing_dirs(&self.root, top_dirs)?;
        let shelves = (0..=u8::MAX).map(|byte| self.shelf_dir(byte));
        create_missing_dirs(&self.blocks(), shelves)
    }

    /// Lists the files and trees of the blocks whose hashes begin with `byte`. A subfolder that is
    /// gone counts as empty.
    pub(crate) fn shelf(self: &Arc<Self>, byte: u8) -> io::Result<Shelf> {
        let dir = self.shelf_dir(byte);
        self.run(move || {
            before_access(&dir, Access::Read)?;
            let mut shelf = Shelf::default();
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(shelf),
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name();
                let name = name.to_str().unwrap_or_default();
                if let Some(stem) = name.strip_suffix(".obao") {
                    if let Ok(hash) = stem.parse() {
                        shelf.trees.insert(hash);
                    }
                } else if let Ok(hash) = name.parse() {
                    shelf.files.insert(hash);
                }
            }
            Ok(shelf)
        })
    }

    /// Opens a file of this disk for reading. Returns `None` only if the disk is mounted, and has
    /// no such file.
    pub(crate) fn open(self: &Arc<Self>, path: PathBuf) -> io::Result<Option<DiskFile>> {
        let disk = Arc::clone(self);
        self.run(
            move || match before_access(&path, Access::Read).and_then(|()| File::open(path)) {
                Ok(file) => Ok(Some(DiskFile::new(&disk, file))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let is_mounted = disk.root.try_exists()?;
                    if is_mounted {
                        Ok(None)
                    } else {
                        Err(disk.unavailable("it is not mounted"))
                    }
                }
                Err(error) => Err(error),
            },
        )
    }

    /// Opens the file of a suspect for reading and writing, and gives it the length that it should
    /// have.
    pub(crate) fn open_for_repair(
        self: &Arc<Self>,
        hash: ContentHash,
        size: u64,
    ) -> io::Result<DiskFile> {
        let disk = Arc::clone(self);
        self.run(move || {
            before_access(&disk.root, Access::Write)?;
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .open(disk.block(hash))?;
            file.set_len(size)?;
            Ok(DiskFile::new(&disk, file))
        })
    }

    /// Waits for the deletions that were queued so far.
    pub(crate) fn await_deletions(self: &Arc<Self>) -> io::Result<()> {
        self.run_on_name_queue(|| Ok(()))
    }

    /// A free name in `tmp/`.
    pub(crate) fn free_temporary(&self) -> PathBuf {
        self.root.join("tmp").join(self.next_number().to_string())
    }

    /// Creates a file in `tmp/`, which is removed when it is dropped.
    pub(crate) fn temporary(self: &Arc<Self>) -> io::Result<TempFile> {
        let disk = Arc::clone(self);
        let path = self.free_temporary();
        self.run(move || {
            before_access(&path, Access::Write)?;
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .open(&path)?;
            Ok(TempFile::new(path, DiskFile::new(&disk, file), false))
        })
    }

    /// Gives the file of a block, and its Merkle tree (`outboard`) if it has one, their final
    /// names. Both are durable when this returns.
    pub(crate) fn place(
        self: &Arc<Self>,
        hash: ContentHash,
        data: &TempFile,
        outboard: Option<&TempFile>,
    ) -> io::Result<()> {
        data.file.sync()?;
        // Place the tree first, so that a block file never exists without its tree.
        if let Some(outboard) = outboard {
            outboard.file.sync()?;
            outboard.rename(self.outboard(hash))?;
        }
        data.rename(self.block(hash))?;
        self.sync_shelf(hash)
    }

    /// Syncs `data`, the file of a block that already has its final name. If `outboard` is given,
    /// it durably becomes the block's Merkle tree.
    pub(crate) fn adopt(
        self: &Arc<Self>,
        hash: ContentHash,
        data: &DiskFile,
        outboard: Option<&TempFile>,
    ) -> io::Result<()> {
        data.sync()?;
        if let Some(outboard) = outboard {
            outboard.file.sync()?;
            outboard.rename(self.outboard(hash))?;
        }
        self.sync_shelf(hash)
    }

    fn sync_shelf(self: &Arc<Self>, hash: ContentHash) -> io::Result<()> {
        let dir = self.shelf_dir(hash.0[0]);
        self.run(move || sync_dir(&dir))
    }

    /// Creates files in `partial/` for a block and for its tree, and returns them in that order.
    /// They survive a crash and a drop, until they are discarded.
    pub(crate) fn partial(
        self: &Arc<Self>,
        hash: ContentHash,
        size: u64,
    ) -> io::Result<(TempFile, TempFile)> {
        let name = format!("{hash}.{size}.{}", self.next_number());
        let partial = Partial {
            disk: Arc::clone(self),
            size,
            path: self.root.join("partial").join(name),
        };
        partial.open()
    }

    /// Returns the files of the unfinished blocks of earlier runs, one for each hash, and removes
    /// everything else in `partial/`. Nothing else may use the disk meanwhile.
    pub(crate) fn find_partials(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = BTreeSet::new();
        for entry in fs::read_dir(self.root.join("partial"))? {
            paths.insert(entry?.path());
        }

        // A file is of use only together with its tree.
        let mut resumable = BTreeMap::new();
        for path in &paths {
            if paths.contains(&outboard_of(path))
                && let Some(name) = PartialName::parse(path)
            {
                // Later files must get other names.
                self.skip_numbers_until(name.number);
                resumable.entry(name.hash).or_insert_with(|| path.clone());
            }
        }

        for path in resumable.values() {
            paths.remove(path);
            paths.remove(&outboard_of(path));
        }
        for useless in &paths {
            remove(useless)?;
        }
        Ok(resumable.into_values().collect())
    }
}

impl Partial {
    /// Returns the hash and the description of a file that [`Disk::find_partials`] has found.
    pub(crate) fn at(disk: &Arc<Disk>, path: PathBuf) -> Option<(ContentHash, Self)> {
        let PartialName { hash, size, .. } = PartialName::parse(&path)?;
        let disk = Arc::clone(disk);
        Some((hash, Self { disk, size, path }))
    }

    /// Describes the file of an unfinished block, so that it can be closed and opened again.
    pub(crate) fn of(size: u64, data: &TempFile) -> Self {
        Self {
            disk: Arc::clone(data.disk()),
            size,
            path: data.path.clone(),
        }
    }

    /// Opens or creates the block's file and its tree, and returns them in that order.
    pub(crate) fn open(&self) -> io::Result<(TempFile, TempFile)> {
        let Self { disk, path, .. } = self.clone();
        self.disk.run_on_name_queue(move || {
            let outboard_path = outboard_of(&path);
            let data = open_partial_file(&disk, path)?;
            let outboard = open_partial_file(&disk, outboard_path)?;
            Ok((data, outboard))
        })
    }

    /// Returns the bytes that the block's file takes in the data folder, which is 0 if it is on a
    /// further disk. The file has holes where bytes are missing.
    pub(crate) fn allocated(&self) -> u64 {
        if self.disk.is_further() {
            return 0;
        }
        // The operating system counts in units of 512 bytes.
        fs::metadata(&self.path).map_or(0, |metadata| metadata.blocks().saturating_mul(512))
    }

    /// Removes the block's file and its tree.
    pub(crate) fn remove(self) {
        let Self { disk, path, .. } = self;
        disk.run_later(move || {
            if let Err(error) = remove(&path).and_then(|()| remove(&outboard_of(&path))) {
                tracing::warn!(
                    %error,
                    "cannot remove the file of an abandoned transfer; the file will be removed at \
                         the next start"
                );
            }
        });
    }
}

/// Opens or creates a file in `partial/`. It stays on the disk when it is dropped.
fn open_partial_file(disk: &Arc<Disk>, path: PathBuf) -> io::Result<TempFile> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)?;
    Ok(TempFile::new(path, DiskFile::new(disk, file), true))
}

/// Durably creates those of `dirs` that are missing. All of them are in `parent`.
fn create_missing_dirs(parent: &Path, dirs: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    let missing = Vec::from_iter(dirs.into_iter().filter(|dir| !dir.is_dir()));
    if missing.is_empty() {
        return Ok(());
    }
    before_access(parent, Access::Write)?;
    for dir in missing {
        DirBuilder::new().mode(0o700).create(dir)?;
    }
    sync_dir(parent)
}

/// Removes a file, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn outboard_of(file: &Path) -> PathBuf {
    file.with_added_extension("obao")
}

/// The name of a file in `partial/`: `<hash>.<size>.<number>`.
struct PartialName {
    hash: ContentHash,
    size: u64,
    number: u64,
}

impl PartialName {
    /// Parses the last component of `path`. Returns `None` if that has another form.
    fn parse(path: &Path) -> Option<Self> {
        let mut fields = path.file_name()?.to_str()?.split('.');
        let hash = fields.next()?.parse().ok()?;
        let size = fields.next()?.parse().ok()?;
        let number = fields.next()?.parse().ok()?;
        if fields.next().is_some() {
            return None;
        }
        Some(Self { hash, size, number })
    }
}
