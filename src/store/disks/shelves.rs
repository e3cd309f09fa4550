//! Where a disk keeps its files.
//!
//! - `blocks/ab/` is a *shelf*: it has the large blocks whose hashes begin with the byte `ab`. Each
//!   is a file `<hash>`. Above 1 MiB, its [Merkle tree](crate::blocks::tree) follows its bytes.
//! - `tmp/` has uploads and transfers in progress. It is emptied whenever the disk comes into use.
//!
//! 1. Files get their final names atomically: fsync of the file, rename, fsync of the folder
//!    ([`Disk::place`]).
//! 2. Nothing here creates the folder that holds these two. So nothing lands on the mount point
//!    of a disk that is gone.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_cdn_platform::file::{Access, before_access};
use gossip_cdn_protocol::ContentHash;

use super::disk::Disk;
use super::file::{DiskFile, TempFile};
use crate::blocks::tree;
use crate::folder::faults::Operation;
use crate::folder::sync_dir;

impl Disk {
    /// Returns the path of a large block's file.
    pub(crate) fn block(&self, hash: ContentHash) -> PathBuf {
        self.shelf_dir(hash.0[0]).join(hash.to_string())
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
        let top_dirs = ["tmp", "blocks"].map(|name| self.root.join(name));
        create_missing_dirs(&self.root, top_dirs)?;
        let shelves = (0..=u8::MAX).map(|byte| self.shelf_dir(byte));
        create_missing_dirs(&self.blocks(), shelves)
    }

    /// Lists the files of the blocks whose hashes begin with `byte`. A subfolder that is
    /// gone counts as empty.
    pub(crate) fn shelf(self: &Arc<Self>, byte: u8) -> io::Result<BTreeSet<ContentHash>> {
        let dir = self.shelf_dir(byte);
        self.run(move || {
            before_access(&dir, Access::Read)?;
            let mut shelf = BTreeSet::new();
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(shelf),
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name();
                let name = name.to_str().unwrap_or_default();
                if let Ok(hash) = name.parse() {
                    shelf.insert(hash);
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

    /// Opens the file of a block of `size` bytes for reading and writing, and gives it the length
    /// that it should have.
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
            file.set_len(tree::file_length(size))?;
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
            Ok(TempFile::new(path, DiskFile::new(&disk, file)))
        })
    }

    /// Gives the complete file of a block its final name. It is durable when this returns.
    pub(crate) fn place(self: &Arc<Self>, hash: ContentHash, data: &TempFile) -> io::Result<()> {
        data.file.sync()?;
        data.rename(self.block(hash))?;
        self.sync_shelf(hash)
    }

    /// Makes `data` durable, the file of a block that already has its final name.
    pub(crate) fn adopt(self: &Arc<Self>, hash: ContentHash, data: &DiskFile) -> io::Result<()> {
        data.sync()?;
        self.sync_shelf(hash)
    }

    /// Syncs the folder that has the file of a block, so that the file's name is durable.
    fn sync_shelf(self: &Arc<Self>, hash: ContentHash) -> io::Result<()> {
        let disk = Arc::clone(self);
        self.run(move || {
            let ContentHash([first_byte, ..]) = hash;
            let path = disk.shelf_dir(first_byte);
            let shelf = File::open(&path)?;
            disk.faults.inject(&path, &shelf, Operation::Sync)?;
            shelf.sync_all()
        })
    }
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
