//! Writes the folder of a backup, whose layout is defined in [`gossip_cdn_schema::backup`].
//!
//! 1. A piece gets its name only after it was verified and synced.
//! 2. One run writes at a time, and nobody reads meanwhile.
//! 3. Only the owner can read the folder, because a backup has secret keys.
//! 4. A folder that holds anything else is never touched.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_model::{Block, ContentHash};
use gossip_cdn_platform::file::{Locked, replace};
use gossip_cdn_schema::backup::{Frame, LOCK, Manifest, PIECES, piece_path};

use super::generation::Index;
use super::writer::{Written, check_metadata};
use super::{random_name, to_json};
use crate::error::CommandError;
use crate::get::folder::TEMPORARY_PREFIX;

/// Most pieces that wait for their sync. Syncing many files in a row is much cheaper than syncing
/// each when it is written.
const MAX_STAGED: usize = 128;
/// Most bytes that wait for a sync. The node gives up on a client that does not read for long.
const MAX_UNSYNCED: u64 = 64 << 20;

/// The folder of a backup, locked until this value is dropped.
pub(super) struct BackupFolder {
    dir: PathBuf,
    _lock: Locked,
    /// The pieces of the new backup.
    needed: BTreeSet<ContentHash>,
    arriving: Option<ArrivingPiece>,
    /// The verified pieces in `tmp/`. Each file is named by its position here.
    staged: Vec<StagedPiece>,
    /// The bytes that were written since the last sync.
    unsynced_bytes: u64,
    /// The bytes that this run has written.
    copied: u64,
    /// How many pieces did not match their hashes.
    rejected: u64,
}

/// A private temporary folder, which is removed when this value is dropped.
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    /// Chooses a name in `parent`. The folder is created when it is first used.
    pub(super) fn new_in(parent: &Path) -> Result<Self, CommandError> {
        Ok(Self(
            parent.join(format!("{TEMPORARY_PREFIX}{}", random_name()?)),
        ))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If the folder stays, only this user can read it.
        fs::remove_dir_all(&self.0).ok();
    }
}

/// The piece that is being received: its temporary file, and the hash of its bytes so far.
struct ArrivingPiece {
    file: File,
    hasher: blake3::Hasher,
}

/// A verified piece that is still in its temporary file.
struct StagedPiece {
    file: File,
    hash: ContentHash,
}

impl BackupFolder {
    /// Opens and locks the folder. Creates it if necessary, but not its parent, which may be a disk
    /// that is not mounted.
    pub(super) fn open(dir: &Path) -> Result<Self, CommandError> {
        if let Some(parent) = dir.parent()
            && !parent.as_os_str().is_empty()
            && !parent.is_dir()
        {
            return Err(CommandError::Usage(format!(
                "the folder {} does not exist; mount its disk, or create it",
                parent.display()
            )));
        }
        let folder_error = |error| CommandError::of_file("use", dir, &error);
        create_private_dir(dir).map_err(folder_error)?;

        let is_backup = dir.join(LOCK).exists();
        if !is_backup {
            // The root of a new file system contains `lost+found`, and still counts as empty.
            let names = entry_names(dir).map_err(folder_error)?;
            if names.iter().any(|name| name != "lost+found") {
                return Err(CommandError::Usage(format!(
                    "{} is not empty, and is not a backup; choose another folder",
                    dir.display()
                )));
            }
            fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(folder_error)?;
        }

        let lock = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(dir.join(LOCK))
            .map_err(folder_error)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => CommandError::Failed(format!(
                "another backup or restore is using {}",
                dir.display()
            )),
            TryLockError::Error(error) => folder_error(error),
        })?;

        clear_tmp(dir).map_err(folder_error)?;
        create_private_dir(&dir.join(PIECES)).map_err(folder_error)?;
        Ok(Self {
            dir: dir.to_owned(),
            _lock: Locked(lock),
            needed: BTreeSet::new(),
            arriving: None,
            staged: Vec::new(),
            unsynced_bytes: 0,
            copied: 0,
            rejected: 0,
        })
    }

    /// Returns the stored pieces with these hashes, each with the present size of its file.
    pub(super) fn with_sizes(&self, hashes: BTreeSet<ContentHash>) -> Vec<Block> {
        let mut pieces = Vec::with_capacity(hashes.len());
        for hash in hashes {
            // A piece whose size cannot be read is left out, so the node sends it again.
            if let Ok(metadata) = fs::metadata(piece_path(&self.dir, hash)) {
                let size = metadata.len();
                pieces.push(Block { hash, size });
            }
        }
        pieces
    }

    /// Applies one frame of a backup stream to the folder.
    ///
    /// Each piece (a file that is named by its hash) arrives as `Data` frames, followed by a
    /// `Piece` frame with the hash. `Keep` lists the existing pieces that the new backup still
    /// needs.
    pub(super) fn write_frame(&mut self, frame: Frame) -> Result<(), CommandError> {
        let result = match frame {
            Frame::Data(bytes) => self.append(&bytes),
            Frame::Piece(hash) => self.end_piece(hash),
            Frame::Discard | Frame::Failed(_) | Frame::End(_) => {
                self.arriving = None;
                Ok(())
            }
            Frame::Keep(hashes) => {
                self.needed.extend(hashes);
                Ok(())
            }
        };
        result.map_err(|error| self.write_error(&error))
    }

    /// Adds bytes to the piece that is arriving.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut piece = self.take_arriving()?;
        piece.hasher.update(bytes);
        piece.file.write_all(bytes)?;
        self.copied += bytes.len() as u64;
        self.unsynced_bytes += bytes.len() as u64;

        // Sync now and then, because the node gives up on a client that stops reading for one long
        // sync.
        if self.unsynced_bytes >= MAX_UNSYNCED {
            for staged in &self.staged {
                staged.file.sync_data()?;
            }
            piece.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        self.arriving = Some(piece);
        Ok(())
    }

    /// Finishes the piece that is being received. If its bytes match `hash`, stages it: it stays in
    /// its temporary file until a whole batch is synced and renamed. Otherwise counts it as
    /// rejected.
    fn end_piece(&mut self, hash: ContentHash) -> io::Result<()> {
        let ArrivingPiece { file, hasher } = self.take_arriving()?;
        if hasher.finalize() == hash.0 {
            self.staged.push(StagedPiece { file, hash });
        } else {
            self.rejected += 1;
        }
        if self.staged.len() >= MAX_STAGED {
            self.sync_and_rename_staged()?;
        }
        Ok(())
    }

    /// Takes the temporary file and the hasher of the piece that is being received out of `self`.
    /// Creates them if this is the start of a piece.
    fn take_arriving(&mut self) -> io::Result<ArrivingPiece> {
        if let Some(piece) = self.arriving.take() {
            return Ok(piece);
        }
        Ok(ArrivingPiece {
            file: create_private_file(&self.temporary_path(self.staged.len()))?,
            hasher: blake3::Hasher::new(),
        })
    }

    /// Stores the verified pieces that are still in temporary files. Call it after the last frame.
    pub(super) fn store_staged(&mut self) -> Result<(), CommandError> {
        self.sync_and_rename_staged()
            .map_err(|error| self.write_error(&error))
    }

    /// Syncs the staged pieces, and moves them to their final paths. Must not be called in the
    /// middle of a piece, whose temporary file is named by the number of staged pieces.
    fn sync_and_rename_staged(&mut self) -> io::Result<()> {
        let staged = std::mem::take(&mut self.staged);
        for piece in &staged {
            piece.file.sync_data()?;
        }

        for (position, piece) in staged.into_iter().enumerate() {
            let path = piece_path(&self.dir, piece.hash);
            if let Some(parent) = path.parent() {
                create_private_dir(parent)?;
            }
            fs::rename(self.temporary_path(position), &path)?;
            self.needed.insert(piece.hash);
        }
        self.unsynced_bytes = 0;
        Ok(())
    }

    /// Makes all pieces and their names durable, and returns the contents of the new generation.
    pub(super) fn finish(&mut self, mut manifest: Manifest) -> Result<Written, CommandError> {
        self.store_staged()?;
        check_metadata(&manifest, &self.needed)?;
        self.sync_names()
            .and_then(|()| clear_tmp(&self.dir))
            .map_err(|error| self.write_error(&error))?;

        // A piece that did not match its hash is missing from the backup, like one that the node
        // could not read.
        manifest.unreadable += self.rejected;
        let index = Index {
            manifest,
            packs: Vec::new(),
        };
        Ok(Written {
            index: to_json(&index)?.into(),
            manifest: index.manifest,
            objects: std::mem::take(&mut self.needed),
            copied: self.copied,
        })
    }

    /// Syncs all folders of the pieces, so that the names of new pieces survive a crash.
    fn sync_names(&self) -> io::Result<()> {
        let pieces_dir = self.dir.join(PIECES);
        for subfolder in entry_names(&pieces_dir)? {
            sync_path(&pieces_dir.join(subfolder))?;
        }
        sync_path(&pieces_dir)?;
        sync_path(&self.dir)
    }

    fn temporary_path(&self, position: usize) -> PathBuf {
        self.dir.join("tmp").join(position.to_string())
    }

    fn write_error(&self, error: &io::Error) -> CommandError {
        CommandError::of_file("write to", &self.dir, error)
    }
}

/// Takes a shared lock on the backup at `dir`, so that no run changes it until the result is
/// dropped. Fails if a run is writing to it.
pub(super) fn lock_for_reading(dir: &Path) -> Result<Locked, CommandError> {
    let file = File::open(dir.join(LOCK)).map_err(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            CommandError::Usage(format!("{} is not a backup", dir.display()))
        } else {
            CommandError::of_file("read", dir, &error)
        }
    })?;
    // Other errors do not matter: read-only media may not support locks, and need none.
    if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
        return Err(CommandError::Usage(format!(
            "a backup is being written to {}; wait until it has ended",
            dir.display()
        )));
    }
    Ok(Locked(file))
}

/// Creates or replaces the file `path` in a subfolder of the backup at `dir`, atomically.
pub(super) fn write_durably(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let subfolder = path.parent().unwrap_or(dir);
    create_private_dir(subfolder)?;
    // The subfolder may be new, so its own name must become durable too.
    sync_path(subfolder.parent().unwrap_or(dir))?;
    replace(path, &dir.join("tmp/draft"), bytes).map(drop)
}

/// Returns the hashes of all pieces in the backup at `dir`. Ignores files that are not named by a
/// hash, or are in the wrong subfolder for their hash.
pub(super) fn list_pieces(dir: &Path) -> io::Result<BTreeSet<ContentHash>> {
    let pieces_dir = dir.join(PIECES);
    let mut hashes = BTreeSet::new();
    for subfolder_name in entry_names(&pieces_dir)? {
        let subfolder = pieces_dir.join(subfolder_name);
        if !subfolder.is_dir() {
            continue;
        }
        for file_name in entry_names(&subfolder)? {
            if let Ok(hash) = file_name.parse()
                && piece_path(dir, hash).starts_with(&subfolder)
            {
                hashes.insert(hash);
            }
        }
    }
    Ok(hashes)
}

/// Returns the size of a piece of the backup at `dir`, or `None` if it is unreadable or damaged.
pub(super) fn verify_piece(dir: &Path, hash: ContentHash) -> Option<u64> {
    let file = File::open(piece_path(dir, hash)).ok()?;
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file).ok()?;
    (hasher.finalize() == hash.0).then(|| hasher.count())
}

pub(super) fn entry_names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Removes all files from `tmp/` in the backup at `dir`. Creates that folder if it is missing.
fn clear_tmp(dir: &Path) -> io::Result<()> {
    let tmp = dir.join("tmp");
    create_private_dir(&tmp)?;
    for name in entry_names(&tmp)? {
        fs::remove_file(tmp.join(name))?;
    }
    Ok(())
}

pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates or truncates a file. A new file can be read only by its owner.
fn create_private_file(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

pub(super) fn sync_path(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
