//! Writes the folder of a backup, whose layout is defined in [`gossip_cdn_schema::backup`].
//!
//! 1. A piece gets its name only after it was verified and synced.
//! 2. The manifest is replaced atomically, after all its pieces are durable. Only then are the
//!    pieces of the previous backup removed. So the folder holds a complete backup at every moment
//!    after the first run.
//! 3. A run that lacks contents removes no payload, and keeps the backup before it. That may have
//!    the last version of a file that was lost since.
//! 4. Only the owner can read the folder, because a backup has secret keys.
//! 5. A folder that holds anything else is never touched.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::file::{publish, replace};
use gossip_cdn_schema::backup::{Frame, LOCK, MANIFEST, Manifest, PIECES, PREVIOUS, piece_path};

use crate::error::CommandError;
use crate::screen::{Screen, printable};

/// Most pieces that wait for their sync. Syncing many files in a row is much cheaper than syncing
/// each when it is written.
const MAX_STAGED: usize = 128;
/// Most bytes that wait for a sync. The node gives up on a client that does not read for long.
const MAX_UNSYNCED: u64 = 64 << 20;

/// The folder of a backup, locked until this value is dropped.
pub(super) struct BackupFolder {
    dir: PathBuf,
    _lock: File,
    previous: Option<Manifest>,
    /// The pieces that were in the folder before this run, except those that were found damaged.
    pub(super) held: BTreeSet<ContentHash>,
    /// The pieces of the new backup.
    needed: BTreeSet<ContentHash>,
    arriving: Option<(File, blake3::Hasher)>,
    /// The verified pieces in `tmp/`. Each file is named by its position here.
    staged: Vec<(File, ContentHash)>,
    unsynced: u64,
    /// The bytes that this run has written.
    pub(super) copied: u64,
    /// How many pieces did not match their hashes.
    pub(super) rejected: u64,
}

impl BackupFolder {
    /// Opens and locks the folder. Creates it if necessary, but not its parent, which may be a disk
    /// that is not mounted.
    pub(super) fn open(dir: &Path) -> Result<Self, CommandError> {
        let failed = |error| CommandError::of_file("use", dir, &error);
        if let Some(parent) = dir
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty() && !parent.is_dir())
        {
            return Err(CommandError::Usage(format!(
                "the folder {} does not exist; mount its disk, or create it",
                parent.display()
            )));
        }
        make_dir(dir).map_err(failed)?;
        if !dir.join(LOCK).exists() {
            // A new file system has this folder.
            if names(dir)
                .map_err(failed)?
                .iter()
                .any(|name| name != "lost+found")
            {
                return Err(CommandError::Usage(format!(
                    "{} is not empty, and is not a backup; choose another folder",
                    dir.display()
                )));
            }
            fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(failed)?;
        }
        let lock = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(dir.join(LOCK))
            .map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => CommandError::Failed(format!(
                "another backup or restore is using {}",
                dir.display()
            )),
            TryLockError::Error(error) => failed(error),
        })?;
        let manifest = dir.join(MANIFEST);
        let previous = Manifest::parse(fs::read(&manifest))
            .map_err(|error| CommandError::of_file("read", &manifest, &error))?;
        let held = empty_tmp(dir).and_then(|()| pieces(dir)).map_err(failed)?;
        let (needed, arriving, staged) = Default::default();
        Ok(Self {
            dir: dir.to_owned(),
            _lock: lock,
            previous,
            held,
            needed,
            arriving,
            staged,
            unsynced: 0,
            copied: 0,
            rejected: 0,
        })
    }

    /// Fails if the folder has the backup of another node. That may be a node that has lost its
    /// disk and started empty.
    pub(super) fn check_node(&self, node: &str) -> Result<(), CommandError> {
        let Some(other) = self
            .previous
            .as_ref()
            .filter(|previous| previous.node.to_string() != node)
        else {
            return Ok(());
        };
        Err(CommandError::Usage(format!(
            "{} holds a backup of {} (node {}) from {}, but this is node {node}; choose another \
             folder, or add --replace",
            self.dir.display(),
            printable(&other.name),
            other.node,
            printable(&other.time)
        )))
    }

    /// Reads all pieces. Returns how many are damaged; those will be asked for again.
    pub(super) fn verify(&mut self, screen: &Screen) -> usize {
        let bar = screen.bar("verifying", None);
        let before = self.held.len();
        let hash_of = |path| {
            Ok::<_, io::Error>(
                blake3::Hasher::new()
                    .update_reader(bar.wrap_read(File::open(path)?))?
                    .finalize(),
            )
        };
        self.held.retain(|hash| {
            hash_of(piece_path(&self.dir, *hash)).is_ok_and(|found| found == hash.0)
        });
        bar.finish_and_clear();
        before - self.held.len()
    }

    /// Stores a frame of the node's response.
    pub(super) fn take(&mut self, frame: Frame) -> Result<(), CommandError> {
        match frame {
            Frame::Data(bytes) => self.append(&bytes)?,
            Frame::Piece(hash) => self.end_piece(hash)?,
            Frame::Discard | Frame::Failed(_) | Frame::End(_) => self.arriving = None,
            Frame::Keep(hashes) => self.needed.extend(hashes),
        }
        Ok(())
    }

    /// Adds bytes to the piece that is arriving.
    fn append(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        let (mut file, mut hasher) = self.take_arriving()?;
        hasher.update(bytes);
        file.write_all(bytes)
            .map_err(|error| self.unwritable(&error))?;
        (self.copied, self.unsynced) = (
            self.copied + bytes.len() as u64,
            self.unsynced + bytes.len() as u64,
        );
        if self.unsynced >= MAX_UNSYNCED {
            let mut files = self.staged.iter().map(|(file, _)| file).chain([&file]);
            files
                .try_for_each(File::sync_data)
                .map_err(|error| self.unwritable(&error))?;
            self.unsynced = 0;
        }
        self.arriving = Some((file, hasher));
        Ok(())
    }

    /// Ends the piece that is arriving. It is dropped if it does not have that hash.
    fn end_piece(&mut self, hash: ContentHash) -> Result<(), CommandError> {
        let (file, hasher) = self.take_arriving()?;
        if hasher.finalize() == hash.0 {
            self.staged.push((file, hash));
        } else {
            self.rejected += 1;
        }
        if self.staged.len() >= MAX_STAGED {
            self.store_staged()
        } else {
            Ok(())
        }
    }

    fn take_arriving(&mut self) -> Result<(File, blake3::Hasher), CommandError> {
        let arriving = self.arriving.take();
        let begin =
            || create(&self.temporary(self.staged.len())).map(|file| (file, blake3::Hasher::new()));
        arriving
            .map_or_else(begin, Ok)
            .map_err(|error| self.unwritable(&error))
    }

    /// Syncs the verified pieces, and gives them their names. Call it only between two pieces, or
    /// after the last one.
    pub(super) fn store_staged(&mut self) -> Result<(), CommandError> {
        let staged = std::mem::take(&mut self.staged);
        staged
            .iter()
            .try_for_each(|(file, _)| file.sync_data())
            .map_err(|error| self.unwritable(&error))?;
        for (position, (_, hash)) in staged.into_iter().enumerate() {
            let path = piece_path(&self.dir, hash);
            let placed = path
                .parent()
                .map_or(Ok(()), make_dir)
                .and_then(|()| fs::rename(self.temporary(position), &path));
            placed.map_err(|error| self.unwritable(&error))?;
            self.needed.insert(hash);
        }
        self.unsynced = 0;
        Ok(())
    }

    /// Makes the stored pieces the folder's backup. Unless it lacks contents, removes all others.
    pub(super) fn commit(&self, manifest: &Manifest) -> Result<(), CommandError> {
        if !self.needed.contains(&manifest.database) {
            return Err(CommandError::Failed(
                "the node's database was damaged on its way; run the command again".to_owned(),
            ));
        }
        let commit = || {
            let shelves = self.dir.join(PIECES);
            let draft = self.temporary(0);
            names(&shelves)?
                .iter()
                .try_for_each(|shelf| sync(&shelves.join(shelf)))?;
            let mut file = create(&draft)?;
            file.write_all(&serde_json::to_vec_pretty(manifest)?)?;
            [&draft, &shelves, &self.dir]
                .into_iter()
                .try_for_each(|path| sync(path))?;
            let obsolete = if manifest.unreadable > 0 {
                self.keep_previous()?
            } else {
                self.drop_previous()?
            };
            publish(&file, &draft, &self.dir.join(MANIFEST))?;
            obsolete
                .difference(&self.needed)
                .try_for_each(|hash| fs::remove_file(piece_path(&self.dir, *hash)))?;
            empty_tmp(&self.dir)
        };
        commit().map_err(|error| self.unwritable(&error))
    }

    /// Keeps the present manifest, unless an earlier one is kept. Returns the dump that no manifest
    /// will name any more.
    fn keep_previous(&self) -> io::Result<BTreeSet<ContentHash>> {
        let (Some(present), path, draft) =
            (&self.previous, self.dir.join(PREVIOUS), self.temporary(1))
        else {
            return Ok(BTreeSet::new());
        };
        if let Some(kept) = Manifest::parse(fs::read(&path))? {
            return Ok(Some(present.database)
                .filter(|dump| *dump != kept.database && self.held.contains(dump))
                .into_iter()
                .collect());
        }
        replace(&path, &draft, &serde_json::to_vec_pretty(present)?).map(|_| BTreeSet::new())
    }

    /// Removes the kept manifest, if there is one. Returns all pieces.
    fn drop_previous(&self) -> io::Result<BTreeSet<ContentHash>> {
        match fs::remove_file(self.dir.join(PREVIOUS)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => pieces(&self.dir),
        }
    }

    fn temporary(&self, position: usize) -> PathBuf {
        self.dir.join("tmp").join(position.to_string())
    }

    fn unwritable(&self, error: &io::Error) -> CommandError {
        CommandError::of_file("write to", &self.dir, error)
    }
}

/// The hashes of all pieces in the folder.
fn pieces(dir: &Path) -> io::Result<BTreeSet<ContentHash>> {
    let shelves = dir.join(PIECES);
    let mut hashes = BTreeSet::new();
    make_dir(&shelves)?;
    for shelf in names(&shelves)?
        .iter()
        .map(|name| shelves.join(name))
        .filter(|shelf| shelf.is_dir())
    {
        let named = names(&shelf)?
            .into_iter()
            .filter_map(|name| name.parse().ok());
        hashes.extend(named.filter(|hash| piece_path(dir, *hash).starts_with(&shelf)));
    }
    Ok(hashes)
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn empty_tmp(dir: &Path) -> io::Result<()> {
    let tmp = dir.join("tmp");
    make_dir(&tmp)?;
    names(&tmp)?
        .iter()
        .try_for_each(|name| fs::remove_file(tmp.join(name)))
}

fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
