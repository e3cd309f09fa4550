//! Manages the data folder, which holds all files of a node. This module locks the folder, checks
//! its format version and cluster name, and defines where each file is stored.
//!
//! ```text
//! DIR/store.json     the format file; it is checked before anything else is touched
//! DIR/lock           locked while the store is open
//! DIR/store.redb     the database: records, small blocks, members, messages, the node's private key
//! DIR/store.sums     a checksum for each block of the database
//! DIR/store.unchecked  present from a repair of the checksums until all records were checked
//! DIR/journal        the write-ahead log: commits that are not yet durable in store.redb
//! DIR/blocks/      large blocks, unless the node has further disks: see [`crate::disks::shelves`]
//! DIR/partial/       partly transferred blocks
//! DIR/disks.json     the further disks, if the node ever had any
//! DIR/acme/          TLS certificates obtained by ACME, with their keys; not managed by the store
//! DIR/cache/         the HTTP cache in front of origins, and its purges; not managed by the store
//! DIR/messages-*     the messages of logs that the node has left; not managed by the store
//! DIR/join-state.json  how far the node has joined, until it is a member; not managed by the store
//! DIR/damaged-*/     a damaged database, and the block files that were not needed again
//! DIR/tmp/           uploads in progress; emptied at startup
//! ```
//!
//! 1. A folder of another cluster or of an unsupported format is refused before anything is written
//!    to it.
//! 2. A new database is created in `tmp/` and renamed when it is complete, so a crash during the
//!    first start is harmless.

pub mod checked_json;
pub(super) mod faults;
pub mod set_aside;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use faults::Faults;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::MAX_SUCCESSORS;
use serde::{Deserialize, Serialize};

use crate::database::checked::sums_path;
use crate::disks::disk::Disk;
use crate::disks::removal::{Reason, Removal};
use crate::disks::shelves::{Shelf, remove};

/// The format that this release writes. Proposal 0045 says how to change it.
pub(super) const FORMAT: u32 = 22;
const FORMAT_FILE: &str = "store.json";

/// Why a store does not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("the data folder {} is in use by another node; stop that node, or choose another folder with --data", .dir.display())]
    Locked {
        /// The folder.
        dir: PathBuf,
    },
    /// A newer release wrote it.
    #[error("the data folder {} has format version {found}, but this release supports only versions up to {ours}; nothing was \
         changed. Start the newer release that wrote it. To go back to this release, restore a backup from before the upgrade, or \
         join the network again with an empty folder (--data)", .dir.display())]
    NewerFormat {
        /// The folder.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format this release reads.
        ours: u32,
    },
    /// Its format is from before the first release.
    #[error(
        "the data folder {} was written by a development build, in format {found}, which this release cannot read; nothing was \
         changed. Start a new network in an empty folder (--data), and copy the files from the old build through its API",
        .dir.display()
    )]
    OlderFormat {
        /// The folder.
        dir: PathBuf,
        /// Its format.
        found: u32,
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
    /// It belongs to an open network, and the options refuse such a folder.
    #[error("the data folder belongs to an open network")]
    OpenNetwork,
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
    #[error("cannot access {}: {source}; check its owner, its permissions and the free disk space, or choose another folder with --data", .path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The disk has failed to read or write the database, which says nothing about its content.
    #[error(
        "the disk has failed while the database in {} was being opened: {reason}. The data may well be intact, so keep the folder. \
         Check the disk and the permissions of the files, and start the node again",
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
        "cannot open the database in {}: {reason}; move the folder aside. Then run `gossip-cdn restore BACKUP --data DIR`, or start \
         with an empty folder, and the node will fetch the data from the other nodes (in a closed network, it needs \
         the secret and --peers, or --join and a new invitation)",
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
    /// Closing this file releases the lock.
    _lock: File,
}

impl Folder {
    /// Checks and locks the folder. Creates it, and whatever is missing in it.
    pub(super) fn claim(dir: &Path, cluster: &str, faults: Faults) -> Result<Self, OpenError> {
        check(dir, cluster)?;
        at(dir, make_dir(dir))?;
        let path = dir.join("lock");
        let lock = at(
            &path,
            OpenOptions::new().create(true).append(true).open(&path),
        )?;
        match lock.try_lock() {
            Ok(()) => (),
            Err(TryLockError::WouldBlock) => {
                return Err(OpenError::Locked {
                    dir: dir.to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(OpenError::Io { path, source }),
        }
        // Check again: another process may have written a format file between the first check and
        // the lock.
        let has_format_file = check(dir, cluster)?;
        let folder = Self {
            dir: dir.to_owned(),
            disk: Disk::of_folder(dir, faults.clone()),
            faults,
            _lock: lock,
        };
        at(dir, folder.disk.prepare())?;
        if !has_format_file {
            at(dir, folder.write_format_file(cluster))?;
        }
        Ok(folder)
    }

    /// The path of the database.
    pub(super) fn database(&self) -> PathBuf {
        self.dir.join("store.redb")
    }

    /// The path of the journal.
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

    /// Gives the database its name, durably.
    pub(super) fn publish_database(&self) -> io::Result<()> {
        fs::rename(
            sums_path(&self.temporary_database()),
            sums_path(&self.database()),
        )?;
        fs::rename(self.temporary_database(), self.database())?;
        sync_dir(&self.dir)
    }

    /// Removes the database and the journal, so that a restore can begin again.
    pub(super) fn remove_database(&self) -> io::Result<()> {
        remove(&self.database()).and_then(|()| remove(&self.journal()))
    }

    /// Removes the block files for which `known` returns false.
    pub(super) fn sweep<E: From<io::Error>>(
        &self,
        known: impl Fn(ContentHash) -> Result<bool, E>,
    ) -> Result<(), E> {
        for byte in 0..=u8::MAX {
            let Shelf { files, trees } = self.disk.shelf(byte)?;
            for hash in files.union(&trees) {
                if !known(*hash)? {
                    self.disk.remove(Removal {
                        hash: *hash,
                        size: None,
                        reason: Reason::Unnamed,
                    });
                }
            }
        }
        Ok(())
    }

    /// Whether there is any block file.
    pub(super) fn has_blocks(&self) -> io::Result<bool> {
        for shelf in fs::read_dir(self.disk.blocks())? {
            if fs::read_dir(shelf?.path())?.next().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn write_format_file(&self, cluster: &str) -> io::Result<()> {
        let format_file = self.disk.temporary()?;
        format_file.file.write(
            0,
            &serde_json::to_vec(&FormatFile {
                format: FORMAT,
                cluster: cluster.to_owned(),
            })?,
        )?;
        format_file.keep(&self.dir, FORMAT_FILE)
    }
}

/// Checks the format file. Returns whether there is one.
fn check(dir: &Path, cluster: &str) -> Result<bool, OpenError> {
    let path = format_file_path(dir);
    let json = match fs::read(&path) {
        Ok(json) => json,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(source) => return Err(OpenError::Io { path, source }),
    };
    let format_file: FormatFile = at(
        &path,
        serde_json::from_slice(&json).map_err(io::Error::from),
    )?;
    if format_file.format > FORMAT {
        return Err(OpenError::NewerFormat {
            dir: dir.to_owned(),
            found: format_file.format,
            ours: FORMAT,
        });
    }
    if format_file.format < FORMAT {
        return Err(OpenError::OlderFormat {
            dir: dir.to_owned(),
            found: format_file.format,
        });
    }
    if format_file.cluster != cluster {
        return Err(OpenError::OtherCluster {
            found: format_file.cluster,
            wanted: cluster.to_owned(),
        });
    }
    Ok(true)
}

/// The cluster that an existing folder belongs to.
pub(super) fn cluster_of(dir: &Path) -> Result<String, OpenError> {
    let path = format_file_path(dir);
    at(
        &path,
        fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<FormatFile>(&json)?.cluster)),
    )
}

pub(super) fn format_file_path(dir: &Path) -> PathBuf {
    dir.join(FORMAT_FILE)
}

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
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    make_dir(parent)?;
    DirBuilder::new().mode(0o700).create(path)?;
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
    File::open(path)?.sync_all()
}
