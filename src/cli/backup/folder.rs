//! Writes the folder of a backup, whose layout is defined in [`gossip_cdn_schema::backup`].
//!
//! 1. A piece gets its name only after it was verified and synced.
//! 2. The manifest is replaced atomically, after all its pieces are durable. Only then are the
//!    pieces of the previous backup removed. So the folder holds a complete backup at every moment
//!    after the first run.
//! 3. A run that lacks contents removes no block, and keeps the previous backup, which may have
//!    the last version of a file that was lost since.
//! 4. Only the owner can read the folder, because a backup has secret keys.
//! 5. A folder that holds anything else is never touched.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::file::{Locked, publish, replace};
use gossip_cdn_schema::backup::{Frame, LOCK, MANIFEST, Manifest, PIECES, PREVIOUS, piece_path};
use indicatif::ProgressBar;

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
    _lock: Locked,
    /// The manifest that the folder had before this run.
    last_manifest: Option<Manifest>,
    /// The pieces that were in the folder before this run, except those that were found damaged.
    pub(super) existing: BTreeSet<ContentHash>,
    /// The pieces of the new backup.
    needed: BTreeSet<ContentHash>,
    arriving: Option<ArrivingPiece>,
    /// The verified pieces in `tmp/`. Each file is named by its position here.
    staged: Vec<StagedPiece>,
    /// The bytes that were written since the last sync.
    unsynced_bytes: u64,
    /// The bytes that this run has written.
    pub(super) copied: u64,
    /// How many pieces did not match their hashes.
    pub(super) rejected: u64,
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

        let manifest_path = dir.join(MANIFEST);
        let last_manifest = Manifest::parse(fs::read(&manifest_path))
            .map_err(|error| CommandError::of_file("read", &manifest_path, &error))?;
        clear_tmp(dir).map_err(folder_error)?;
        let existing = list_pieces(dir).map_err(folder_error)?;
        Ok(Self {
            dir: dir.to_owned(),
            _lock: Locked(lock),
            last_manifest,
            existing,
            needed: BTreeSet::new(),
            arriving: None,
            staged: Vec::new(),
            unsynced_bytes: 0,
            copied: 0,
            rejected: 0,
        })
    }

    /// Fails if the folder holds the backup of a node other than `node`. This keeps a node that has
    /// lost its disk, and has started empty under a new id, from overwriting the backup.
    pub(super) fn check_node(&self, node: &str) -> Result<(), CommandError> {
        let Some(manifest) = &self.last_manifest else {
            return Ok(());
        };
        if manifest.node.to_string() == node {
            return Ok(());
        }
        Err(CommandError::Usage(format!(
            "{} holds a backup of {} (node {}) from {}, but this is node {node}; choose another \
             folder, or add --replace",
            self.dir.display(),
            printable(&manifest.name),
            manifest.node,
            printable(&manifest.time)
        )))
    }

    /// Checks the existing pieces against their hashes, and returns how many are damaged. Those no
    /// longer count as existing, so the node sends them again.
    pub(super) fn verify(&mut self, screen: &Screen) -> usize {
        let bar = screen.bar("verifying", None);
        let count_before = self.existing.len();
        self.existing.retain(|expected| {
            let path = piece_path(&self.dir, *expected);
            hash_file(&path, &bar).is_ok_and(|actual| actual == expected.0)
        });
        bar.finish_and_clear();
        count_before - self.existing.len()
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

    /// Completes the backup by writing its `manifest`. Then removes the pieces (files named by
    /// their hashes) that it does not need, unless the node could not read some files.
    pub(super) fn commit(&self, manifest: &Manifest) -> Result<(), CommandError> {
        if !self.needed.contains(&manifest.database) {
            return Err(CommandError::Failed(
                "the node's database was damaged on its way; run the command again".to_owned(),
            ));
        }
        self.replace_manifest(manifest)
            .map_err(|error| self.write_error(&error))
    }

    /// Replaces the manifest atomically, and then removes the pieces that are no longer needed.
    fn replace_manifest(&self, manifest: &Manifest) -> io::Result<()> {
        // The names of all pieces must be durable before the manifest refers to them.
        let pieces_dir = self.dir.join(PIECES);
        for subfolder in entry_names(&pieces_dir)? {
            sync_path(&pieces_dir.join(subfolder))?;
        }
        let draft_path = self.temporary_path(0);
        let mut draft = create_private_file(&draft_path)?;
        draft.write_all(&serde_json::to_vec_pretty(manifest)?)?;
        sync_path(&draft_path)?;
        sync_path(&pieces_dir)?;
        sync_path(&self.dir)?;

        // If the node could not read some files, the previous backup may still have them, so keep
        // it. Otherwise every piece that the new manifest does not need may go.
        let removable = if manifest.unreadable > 0 {
            self.keep_previous_backup()?
        } else {
            self.remove_previous_manifest()?;
            list_pieces(&self.dir)?
        };
        // Rename the draft over the old manifest.
        publish(&draft, &draft_path, &self.dir.join(MANIFEST))?;

        for hash in removable.difference(&self.needed) {
            fs::remove_file(piece_path(&self.dir, *hash))?;
        }
        clear_tmp(&self.dir)
    }

    /// Keeps the earlier backup restorable when the new one is incomplete: saves the last run's
    /// manifest as `PREVIOUS`, unless an older manifest is saved there already.
    ///
    /// Returns the pieces that may be removed: at most the last run's dump of the database, if no
    /// manifest will refer to it any more.
    fn keep_previous_backup(&self) -> io::Result<BTreeSet<ContentHash>> {
        let mut removable = BTreeSet::new();
        let Some(last) = &self.last_manifest else {
            return Ok(removable);
        };
        let path = self.dir.join(PREVIOUS);
        if let Some(older) = Manifest::parse(fs::read(&path))? {
            // The older manifest stays, so the last run's manifest is about to be lost.
            if last.database != older.database && self.existing.contains(&last.database) {
                removable.insert(last.database);
            }
        } else {
            // The first temporary file is the draft of the new manifest.
            let draft_path = self.temporary_path(1);
            replace(&path, &draft_path, &serde_json::to_vec_pretty(last)?)?;
        }
        Ok(removable)
    }

    /// Removes the manifest of the previous backup, if there is one.
    fn remove_previous_manifest(&self) -> io::Result<()> {
        match fs::remove_file(self.dir.join(PREVIOUS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn temporary_path(&self, position: usize) -> PathBuf {
        self.dir.join("tmp").join(position.to_string())
    }

    fn write_error(&self, error: &io::Error) -> CommandError {
        CommandError::of_file("write to", &self.dir, error)
    }
}

/// Returns the hashes of all pieces in the backup at `dir`. Ignores files that are not named by a
/// hash, or are in the wrong subfolder for their hash.
fn list_pieces(dir: &Path) -> io::Result<BTreeSet<ContentHash>> {
    let pieces_dir = dir.join(PIECES);
    create_private_dir(&pieces_dir)?;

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

/// Hashes a file, and advances `bar` by the bytes that are read.
fn hash_file(path: &Path, bar: &ProgressBar) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(bar.wrap_read(File::open(path)?))?;
    Ok(hasher.finalize())
}

fn entry_names(dir: &Path) -> io::Result<Vec<String>> {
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

fn create_private_dir(path: &Path) -> io::Result<()> {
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

fn sync_path(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
