//! Manages the data folder, which holds all files of a node. This module locks the folder, checks
//! its format version and cluster name, and defines where each file is stored.
//!
//! ```text
//! store.json       the format file; it is checked before anything else is touched
//! lock             locked while the store is open
//! store.redb       the database: records, small blocks, members, messages, the node's private key
//! encryption.json  which secret opens the keys in the database, if they are encrypted
//! store.sums       a checksum for each page of the database
//! store.unchecked  present from a repair of the checksums until all records were checked
//! journal          the write-ahead log: commits that are not yet durable in store.redb
//! reserve          holds room for the database on a full disk: see `space::ballast`
//! blocks/          large blocks, unless the node has further disks: see `disks::shelves`
//! disks.json       the further disks, if the node ever had any
//! damaged-*/       a damaged database, and the block files that were not needed again
//! tmp/             uploads and transfers in progress; emptied at startup
//! ```
//!
//! Other crates keep these in the folder:
//!
//! ```text
//! acme/            TLS certificates obtained by ACME, with their keys
//! addresses.json   the last known addresses of the members that have host names
//! openness         whether the operator has let an open node listen beyond loopback
//! old-keys-*/      encrypted keys whose secret the node no longer has
//! cache/           the HTTP cache in front of origins, and its purges
//! messages-*       the messages of logs that the node has left
//! join-state.json  how far the node has joined its network
//! ```
//!
//! 1. A folder of another cluster or of an unsupported format is refused before anything is written
//!    to it. One of an earlier release is converted ([`formats`]).
//! 2. A new database is created in `tmp/` and renamed when it is complete, so a crash during the
//!    first start is harmless.

pub mod checked_json;
pub(super) mod faults;
pub(super) mod formats;
pub(crate) mod new_secret;
pub(super) mod secrets;
pub mod set_aside;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use faults::Faults;
use gossip_cdn_platform::file::{Access, Locked, before_access};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::MAX_SUCCESSORS;
use serde::{Deserialize, Serialize};

use crate::database::checked::sums_path;
use crate::disks::disk::Disk;
use crate::disks::removal::{Reason, Removal};
use crate::disks::shelves::remove;
use crate::space::ballast::Ballast;

const FORMAT_FILE: &str = "store.json";
const LOCK_FILE: &str = "lock";

/// Why a store does not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error(
        "the data folder {} is in use by another node; stop that node, or choose another folder \
         with --data",
        .dir.display()
    )]
    Locked {
        /// The folder.
        dir: PathBuf,
    },
    /// It has a format that this release does not know.
    #[error(
        "the data folder {} has format version {found}, which this release cannot read (its own is \
         {ours}); nothing was changed. If a newer release wrote it, start that one. To go back to \
         this release, restore a backup from before the upgrade, or join the network again with \
         an empty folder (--data)",
        .dir.display()
    )]
    OtherFormat {
        /// The folder.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// The format that this release writes.
        ours: u32,
    },
    /// A step of its conversion has failed, although the disk and its checksums show no fault.
    #[error(
        "cannot convert the data folder {} from format version {found}: {reason}; its data was not \
         changed. Start the previous release again, and report this as a bug",
        .dir.display()
    )]
    Conversion {
        /// The folder.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// The error of the step.
        reason: String,
    },
    /// It belongs to a node of another cluster.
    #[error(
        "the data folder belongs to the cluster {found:?}, not to {wanted:?}; pass --cluster \
         {found:?}, or choose another folder with --data"
    )]
    OtherCluster {
        /// The cluster it belongs to.
        found: String,
        /// The cluster asked for.
        wanted: String,
    },
    /// It belongs to a node of another closed network or owner than the invitation or the secret.
    #[error(
        "this data folder belongs to a different closed network or owner than the invitation or \
         the secret does; use those of its network, or choose another folder with --data"
    )]
    OtherNetwork,
    /// It belongs to a guest who has another secret than the one beside the invitation.
    #[error(
        "this guest has joined with another secret, and cannot replace it; nothing was changed. \
         Remove GOSSIP_CDN_SECRET, or set it to what `gossip-cdn secret` prints at this node"
    )]
    OtherGuestSecret,
    /// It would get a new secret, and the options call another change of the secret routine.
    #[error(
        "GOSSIP_CDN_KEEP_KEYS is for another change of the network secret than the one that this \
         node would make; nothing was changed. To keep access keys and shared links, use all the \
         settings from one run of `gossip-cdn secret --rotate`. After a theft, or if this node has \
         missed an earlier change, remove GOSSIP_CDN_KEEP_KEYS"
    )]
    OtherChange,
    /// Its ledger has no room for what a routine change of the secret must note.
    #[error(
        "there are too many access keys to keep them under a new network secret; nothing was \
         changed. Start this node with its previous settings, and revoke the keys that you no \
         longer need"
    )]
    TooManyKeys,
    /// Its keys are encrypted with a secret that the options lack.
    #[error(
        "the keys in the data folder {} are encrypted with a network secret that is not in the \
         settings; nothing was changed. Set GOSSIP_CDN_SECRET to that secret or, if you have \
         replaced it, GOSSIP_CDN_OLD_SECRET. If it is lost, `gossip-cdn restore --in-place \
         --without-keys` recovers the files that are not encrypted",
        .dir.display()
    )]
    WrongSecret {
        /// The folder.
        dir: PathBuf,
        /// Whose folder it is.
        folder: secrets::EncryptedFolder,
    },
    /// It belongs to an open network, and the options refuse such a folder.
    #[error("the data folder belongs to an open network")]
    OpenNetwork,
    /// It has files from an open network, and the options refuse such a folder.
    #[error("the data folder has files from an open network")]
    OpenFiles,
    /// It has blobs, and the invitation is for a node of a guest.
    #[error(
        "this data folder already contains blobs, but a node that joins with a guest invitation \
         must start empty; choose an empty folder with --data"
    )]
    NotEmpty,
    /// The node cannot replace its key.
    #[error(
        "--new-key works only for members of a closed network, and at most {MAX_SUCCESSORS} times \
         per node; `gossip-cdn restore --in-place` gives this node a new identity and keeps its \
         blobs"
    )]
    NoSuccessor,
    /// A file or folder cannot be made, read or written.
    #[error(
        "cannot access {}: {source}; check its owner, its permissions and the free disk space, or \
         choose another folder with --data",
        .path.display()
    )]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The disk has failed to read or write the database, which says nothing about its content.
    #[error(
        "the disk has failed while the database in {} was being opened: {reason}. The data may \
         well be intact, so keep the folder. Check the disk and the permissions of the files, and \
         start the node again",
        .dir.display()
    )]
    Disk {
        /// The folder.
        dir: PathBuf,
        /// The error of the disk.
        reason: String,
    },
    /// The database is damaged.
    #[error(
        "cannot open the database in {}: {reason}; move the folder aside. Then run `gossip-cdn \
         restore BACKUP --data DIR`, or start with an empty folder, and the node will fetch the \
         data from the other nodes (in a closed network, it needs the secret and --peers, or \
         --join and a new invitation)",
        .dir.display()
    )]
    Database {
        /// The folder.
        dir: PathBuf,
        /// Why it does not open.
        reason: String,
    },
}

/// The content of the format file.
#[derive(Debug, Serialize, Deserialize)]
struct FormatFile {
    format: u32,
    #[serde(default)]
    cluster: String,
}

/// A data folder, locked until this value is dropped.
pub(super) struct Folder {
    pub(super) dir: PathBuf,
    /// The folder as a place for block files.
    pub(super) disk: Arc<Disk>,
    pub(super) faults: Faults,
    pub(super) ballast: Arc<Ballast>,
    /// Whether it had a store that was [set aside](set_aside) when it was opened.
    pub(super) has_set_aside: bool,
    /// Held while a file that was [set aside](set_aside) is adopted, so that no other transfer
    /// fetches it meanwhile.
    adopting: tokio::sync::Mutex<()>,
    /// Closing this file releases the lock.
    _lock: Locked,
}

impl Folder {
    /// Checks the format and the cluster of the folder, and locks it. Creates the folder, and
    /// whatever is missing in it.
    pub(super) fn open(dir: &Path, cluster: &str, faults: Faults) -> Result<Self, OpenError> {
        check_format_file(dir, cluster)?;
        at(dir, make_dir(dir))?;
        let lock = lock_folder(dir)?;
        // Check again: another process may have written a format file between the first check and
        // the lock.
        let has_format_file = check_format_file(dir, cluster)?.is_some();

        let folder = Self {
            dir: dir.to_owned(),
            disk: Disk::of_folder(dir, faults.clone()),
            faults,
            ballast: Arc::new(Ballast::open(dir)),
            has_set_aside: set_aside::last(dir).is_some(),
            adopting: tokio::sync::Mutex::default(),
            _lock: lock,
        };
        at(dir, folder.disk.prepare())?;
        if !has_format_file {
            at(dir, folder.write_format_file(cluster))?;
        }
        Ok(folder)
    }

    /// Returns the path of the database.
    pub(super) fn database(&self) -> PathBuf {
        database_path(&self.dir)
    }

    /// Returns the path of the journal.
    pub(super) fn journal(&self) -> PathBuf {
        self.dir.join("journal")
    }

    /// Makes the file names in the folder durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        sync_dir(&self.dir)
    }

    /// Where a new database is created before it gets its name.
    pub(super) fn temporary_database(&self) -> PathBuf {
        self.dir.join("tmp").join("store.redb")
    }

    /// Durably renames the temporary database and its checksums to their final names.
    pub(super) fn publish_database(&self) -> io::Result<()> {
        let from = self.temporary_database();
        let to = self.database();
        fs::rename(sums_path(&from), sums_path(&to))?;
        fs::rename(from, to)?;
        sync_dir(&self.dir)
    }

    /// Removes the database and the journal, so that a restore can begin again.
    pub(super) fn remove_database(&self) -> io::Result<()> {
        remove(&self.database()).and_then(|()| remove(&self.journal()))
    }

    /// Removes the files of the blocks for which `is_needed` returns false.
    pub(super) fn sweep<E: From<io::Error>>(
        &self,
        is_needed: impl Fn(ContentHash) -> Result<bool, E>,
    ) -> Result<(), E> {
        for byte in 0..=u8::MAX {
            for hash in self.disk.shelf(byte)? {
                if !is_needed(hash)? {
                    self.disk.remove(Removal {
                        hash,
                        size: None,
                        reason: Reason::Unnamed,
                    });
                }
            }
        }
        Ok(())
    }

    /// Returns whether the folder has any block file.
    pub(super) fn has_blocks(&self) -> io::Result<bool> {
        for shelf in fs::read_dir(self.disk.blocks())? {
            if fs::read_dir(shelf?.path())?.next().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the format file name the current format, unless it does already.
    fn update_format_file(&self, cluster: &str) -> Result<(), OpenError> {
        if check_format_file(&self.dir, cluster)? == Some(formats::current()) {
            return Ok(());
        }
        at(&self.dir, self.write_format_file(cluster))
    }

    fn write_format_file(&self, cluster: &str) -> io::Result<()> {
        let content = FormatFile {
            format: formats::current(),
            cluster: cluster.to_owned(),
        };
        let draft = self.disk.temporary()?;
        draft.file.write(0, &serde_json::to_vec(&content)?.into())?;
        draft.keep(&self.dir, FORMAT_FILE)
    }
}

/// Fails if the format file in `dir` names an unknown format or another cluster. Returns its
/// format, or `None` if there is no format file.
fn check_format_file(dir: &Path, cluster: &str) -> Result<Option<u32>, OpenError> {
    let path = format_file_path(dir);
    let json = match fs::read(&path) {
        Ok(json) => json,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(OpenError::Io { path, source }),
    };
    let format_file: FormatFile = at(
        &path,
        serde_json::from_slice(&json).map_err(io::Error::from),
    )?;
    check_format(dir, format_file.format)?;
    if format_file.cluster != cluster {
        return Err(OpenError::OtherCluster {
            found: format_file.cluster,
            wanted: cluster.to_owned(),
        });
    }
    Ok(Some(format_file.format))
}

/// Fails unless this release can open the folder `dir`, which has the format `found`.
fn check_format(dir: &Path, found: u32) -> Result<(), OpenError> {
    if formats::of_folders().contains(&found) {
        return Ok(());
    }
    Err(OpenError::OtherFormat {
        dir: dir.to_owned(),
        found,
        ours: formats::current(),
    })
}

/// Locks a data folder against other processes until the returned file is closed.
fn lock_folder(dir: &Path) -> Result<Locked, OpenError> {
    let path = dir.join(LOCK_FILE);
    let file = at(
        &path,
        OpenOptions::new().create(true).append(true).open(&path),
    )?;
    match file.try_lock() {
        Ok(()) => Ok(Locked(file)),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked {
            dir: dir.to_owned(),
        }),
        Err(TryLockError::Error(source)) => Err(OpenError::Io { path, source }),
    }
}

/// Returns whether a process holds the lock of the folder.
pub(super) fn is_locked(dir: &Path) -> bool {
    let Ok(file) = File::open(dir.join(LOCK_FILE)) else {
        return false;
    };
    match file.try_lock() {
        Ok(()) => {
            drop(Locked(file));
            false
        }
        Err(error) => matches!(error, TryLockError::WouldBlock),
    }
}

/// Returns the cluster that an existing folder belongs to.
pub(super) fn cluster_of(dir: &Path) -> Result<String, OpenError> {
    let path = format_file_path(dir);
    let json = at(&path, fs::read(&path))?;
    let format_file: FormatFile = at(
        &path,
        serde_json::from_slice(&json).map_err(io::Error::from),
    )?;
    Ok(format_file.cluster)
}

pub(super) fn database_path(dir: &Path) -> PathBuf {
    dir.join("store.redb")
}

pub(super) fn format_file_path(dir: &Path) -> PathBuf {
    dir.join(FORMAT_FILE)
}

/// Converts the error of an operation on `path` into an [`OpenError`] that names the path.
pub(super) fn at<T>(path: &Path, result: io::Result<T>) -> Result<T, OpenError> {
    result.map_err(|source| OpenError::Io {
        path: path.to_owned(),
        source,
    })
}

/// Creates a folder and its parents durably. Only the owner may enter it: it holds a private key.
pub fn make_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    // The parent of a relative path with one component is empty.
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    make_dir(parent)?;
    // With `recursive`, it is no error if another node has just created the same folder.
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_dir(parent)
}

/// Frees a range of a file, which then reads as zeros.
#[cfg(target_os = "linux")]
pub(super) fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    Ok(fallocate(
        file,
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        offset,
        length,
    )?)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn punch_hole(_: &File, _: u64, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    before_access(path, Access::Write)?;
    File::open(path)?.sync_all()
}
