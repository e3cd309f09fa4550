//! Where a disk keeps its files.
//!
//! ```text
//! blocks/ab/   large blocks by the first byte of their hash: <hash>, and <hash>.obao (Merkle tree) above 1 MiB
//! partial/       partly transferred blocks: <hash>.<size>.<n>, each with its Merkle tree
//! tmp/           uploads in progress; emptied whenever the disk comes into use
//! ```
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
    /// Length of the whole block in bytes, as a record claimed.
    pub(crate) size: u64,
    path: PathBuf,
}

impl Disk {
    /// The path of a large block's file.
    pub(crate) fn block(&self, hash: ContentHash) -> PathBuf {
        self.shelf_dir(hash.0[0]).join(hash.to_string())
    }

    /// The path of a large block's tree.
    pub(crate) fn outboard(&self, hash: ContentHash) -> PathBuf {
        outboard_of(&self.block(hash))
    }

    /// The folder of large blocks.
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
                fs::remove_dir_all(path)
            } else {
                remove(&path)
            }?;
        }
        Ok(())
    }

    /// Creates all shelves at once, so that no upload has to make one durable. Call it where the
    /// disk is at hand.
    pub(crate) fn make_dirs(&self) -> io::Result<()> {
        make_all(
            &self.root,
            ["tmp", "partial", "blocks"].map(|name| self.root.join(name)),
        )?;
        make_all(
            &self.blocks(),
            (0..=u8::MAX).map(|byte| self.shelf_dir(byte)),
        )
    }

    /// Lists the subfolder of the blocks whose hashes begin with `byte`. One that is gone is
    /// empty.
    pub(crate) fn shelf(self: &Arc<Self>, byte: u8) -> io::Result<Shelf> {
        let dir = self.shelf_dir(byte);
        self.run(move || {
            let mut shelf = Shelf::default();
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(shelf),
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name();
                let name = name.to_str().unwrap_or_default();
                match name.strip_suffix(".obao") {
                    Some(stem) => shelf.trees.extend(stem.parse::<ContentHash>()),
                    None => shelf.files.extend(name.parse::<ContentHash>()),
                }
            }
            Ok(shelf)
        })
    }

    /// Opens a file of this disk for reading; `None` if the disk is there, and has no such file.
    pub(crate) fn open(self: &Arc<Self>, path: PathBuf) -> io::Result<Option<DiskFile>> {
        let disk = Arc::clone(self);
        self.run(move || match File::open(path) {
            Ok(file) => Ok(Some(DiskFile::new(&disk, file))),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) if disk.root.try_exists()? => Ok(None),
            Err(_) => Err(disk.unavailable("it is not mounted")),
        })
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
        self.run_in_order(|| Ok(()))
    }

    /// A free name in `tmp/`.
    pub(crate) fn free_temporary(&self) -> PathBuf {
        self.root.join("tmp").join(self.next_number().to_string())
    }

    /// A new file in `tmp/`.
    pub(crate) fn temporary(self: &Arc<Self>) -> io::Result<TempFile> {
        let disk = Arc::clone(self);
        let path = self.free_temporary();
        self.run(move || {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .open(&path)?;
            Ok(TempFile::new(path, DiskFile::new(&disk, file), false))
        })
    }

    /// Gives a block, and its tree if it has one, their final names. Both are durable when this
    /// returns.
    pub(crate) fn place(
        self: &Arc<Self>,
        hash: ContentHash,
        data: &TempFile,
        outboard: Option<&TempFile>,
    ) -> io::Result<()> {
        std::iter::once(data)
            .chain(outboard)
            .try_for_each(|temporary| temporary.file.sync())?;
        // Place the tree first, so that a block file never exists without its tree.
        outboard.map_or(Ok(()), |outboard| outboard.rename(self.outboard(hash)))?;
        data.rename(self.block(hash))?;
        self.sync_shelf(hash)
    }

    /// Makes a file durable that already has its final name, and gives it its tree if it has one.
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

    /// New files in `partial/` for a block and its tree. They outlive a crash and a drop, until
    /// they are discarded.
    pub(crate) fn partial(
        self: &Arc<Self>,
        hash: ContentHash,
        size: u64,
    ) -> io::Result<(TempFile, TempFile)> {
        let path = self
            .root
            .join("partial")
            .join(format!("{hash}.{size}.{}", self.next_number()));
        Partial {
            disk: Arc::clone(self),
            size,
            path,
        }
        .open()
    }

    /// Finds the unfinished blocks of earlier runs, one for each hash, and removes everything
    /// else in `partial/`. Later files get other names. Nothing else may use the disk meanwhile.
    pub(crate) fn find_partials(&self) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(self.root.join("partial"))?;
        let paths: BTreeSet<PathBuf> = entries
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<_>>()?;
        let mut left = BTreeMap::new();
        for path in paths
            .iter()
            .filter(|path| paths.contains(&outboard_of(path)))
        {
            if let Some((hash, _, number)) = partial_name(path) {
                self.skip_numbers_until(number);
                left.entry(hash).or_insert(path);
            }
        }
        let kept = BTreeSet::from_iter(
            left.values()
                .flat_map(|path| [(*path).clone(), outboard_of(path)]),
        );
        paths.difference(&kept).try_for_each(|path| remove(path))?;
        Ok(left.into_values().cloned().collect())
    }
}

impl Partial {
    /// Describes a file that [`Disk::find_partials`] has found.
    pub(crate) fn at(disk: &Arc<Disk>, path: PathBuf) -> Option<(ContentHash, Self)> {
        partial_name(&path).map(|(hash, size, _)| {
            (
                hash,
                Self {
                    disk: Arc::clone(disk),
                    size,
                    path,
                },
            )
        })
    }

    /// Describes the file of an unfinished block, so that it can be closed and opened again.
    pub(crate) fn of(size: u64, data: &TempFile) -> Self {
        Self {
            disk: Arc::clone(data.disk()),
            size,
            path: data.path.clone(),
        }
    }

    /// Opens the block's file and its tree, or creates them.
    pub(crate) fn open(&self) -> io::Result<(TempFile, TempFile)> {
        let Self { disk, path, .. } = self.clone();
        self.disk.run_in_order(move || {
            let open = |path: PathBuf| {
                let file = OpenOptions::new()
                    .read(true)
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(&path)?;
                io::Result::Ok(TempFile::new(path, DiskFile::new(&disk, file), true))
            };
            Ok((open(path.clone())?, open(outboard_of(&path))?))
        })
    }

    /// The bytes that its file takes in the data folder. The file has holes where parts are
    /// missing.
    pub(crate) fn allocated(&self) -> u64 {
        if self.disk.is_further() {
            0
        } else {
            fs::metadata(&self.path).map_or(0, |metadata| metadata.blocks().saturating_mul(512))
        }
    }

    /// Removes the block's file and its tree.
    pub(crate) fn remove(self) {
        let Self { disk, path, .. } = self;
        disk.run_later(move || {
            if let Err(error) = remove(&path).and_then(|()| remove(&outboard_of(&path))) {
                tracing::warn!(%error, "cannot remove the file of an abandoned transfer; the file will be removed at the next start");
            }
        });
    }
}

/// Creates those folders in `parent` that are missing, durably.
fn make_all(parent: &Path, dirs: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    let missing = Vec::from_iter(dirs.into_iter().filter(|dir| !dir.is_dir()));
    missing
        .iter()
        .try_for_each(|dir| DirBuilder::new().mode(0o700).create(dir))?;
    if missing.is_empty() {
        Ok(())
    } else {
        sync_dir(parent)
    }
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

/// The hash, the size and the number in the name of an unfinished block.
fn partial_name(path: &Path) -> Option<(ContentHash, u64, u64)> {
    let mut fields = path.file_name()?.to_str()?.split('.');
    let hash = fields.next()?;
    let size = fields.next()?;
    let number = fields.next()?;
    fields.next().is_none().then_some((
        hash.parse().ok()?,
        size.parse().ok()?,
        number.parse().ok()?,
    ))
}
