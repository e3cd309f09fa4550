//! Manages the data folder, which holds all files of a node. This module locks the folder, checks its format version
//! and cluster name, and defines where each file is stored.
//!
//! ```text
//! DIR/store.json     the format file; it is checked before anything else is touched
//! DIR/lock           locked while the store is open
//! DIR/store.redb     the database: records, small payloads, members, messages, the node's private key
//! DIR/store.sums     a checksum for each block of the database
//! DIR/journal        the write-ahead log: commits that are not yet durable in store.redb
//! DIR/payloads/ab/   large payloads by the first byte of their hash: <hash>, and <hash>.obao (Merkle tree) above 1 MiB
//! DIR/partial/       partly transferred payloads: <hash>.<size>.<n>, each with its Merkle tree
//! DIR/uploads/       the parts of multipart uploads
//! DIR/acme/          TLS certificates obtained by ACME, with their keys; not managed by the store
//! DIR/cache/         the HTTP cache in front of origins, and its purges; not managed by the store
//! DIR/messages-*     the messages of logs that the node has left; not managed by the store
//! DIR/restored.json  present from a restore until the node has caught up; not managed by the store
//! DIR/joining.json   the key of a node that waits for its peers; not managed by the store
//! DIR/second-network.json  present if the node has met an older network with its secret; not managed by the store
//! DIR/damaged-*/     a damaged database, and the payload files that were not needed again
//! DIR/tmp/           uploads in progress; emptied at startup
//! ```
//!
//! 1. A folder of another cluster or of an unsupported format is refused before anything is written to it.
//! 2. Files get their final names atomically: fsync of the file, rename, fsync of the directory ([`Folder::place`]).
//! 3. A new database is created in `tmp/` and renamed when it is complete, so a crash during the first start is
//!    harmless.

pub mod checked_json;
mod direct;
pub(super) mod faults;
pub mod set_aside;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use faults::{Faults, Operation};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::MAX_SUCCESSORS;
use serde::{Deserialize, Serialize};

use crate::database::checked::sums_path;

/// The format that this release writes. Proposal 0045 says how to change it.
pub(super) const FORMAT: u32 = 13;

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
        "the data folder belongs to the cluster {found:?}, not to {wanted:?}; pass --cluster {found:?}, or choose another folder with --data"
    )]
    OtherCluster {
        /// The cluster it belongs to.
        found: String,
        /// The cluster asked for.
        wanted: String,
    },
    /// It belongs to a node of another closed network or owner than the invitation or the secret.
    #[error(
        "this data folder belongs to a different closed network or owner than the invitation or the secret does; use \
         those of its network, or choose another folder with --data"
    )]
    OtherNetwork,
    /// It belongs to an open network, and the options refuse such a folder.
    #[error("the data folder belongs to an open network")]
    OpenNetwork,
    /// It has blobs, and the invitation is for a node of a guest.
    #[error(
        "this data folder already contains blobs, but a node that joins with a guest invitation must start empty; \
         choose an empty folder with --data"
    )]
    NotEmpty,
    /// The node cannot replace its key.
    #[error(
        "--new-key works only for members of a closed network, and at most {MAX_SUCCESSORS} times per node; `gossip-cdn restore --in-place` gives this node a new identity and keeps its blobs"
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
    /// The database does not open.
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
    /// Numbers temporary files, so that no two share a name.
    next: AtomicU64,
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
        let lock = at(&path, OpenOptions::new().create(true).append(true).open(&path))?;
        match lock.try_lock() {
            Ok(()) => (),
            Err(TryLockError::WouldBlock) => return Err(OpenError::Locked { dir: dir.to_owned() }),
            Err(TryLockError::Error(source)) => return Err(OpenError::Io { path, source }),
        }
        // Check again: another process may have written a format file between the first check and the lock.
        let has_format_file = check(dir, cluster)?;
        let folder = Self { dir: dir.to_owned(), next: AtomicU64::new(0), faults, _lock: lock };
        at(dir, folder.empty_tmp())?;
        at(dir, folder.make_payload_dirs())?;
        at(dir, make_dir(&folder.dir.join("partial")))?;
        at(dir, make_dir(&folder.uploads()))?;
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
        fs::rename(sums_path(&self.temporary_database()), sums_path(&self.database()))?;
        fs::rename(self.temporary_database(), self.database())?;
        sync_dir(&self.dir)
    }

    /// Removes the database and the journal, so that a restore can begin again.
    pub(super) fn remove_database(&self) -> io::Result<()> {
        remove(&self.database()).and_then(|()| remove(&self.journal()))
    }

    /// The path of a large payload's file.
    pub(super) fn payload(&self, hash: ContentHash) -> PathBuf {
        self.payload_dir(hash).join(hash.to_string())
    }

    /// The path of a large payload's tree.
    pub(super) fn outboard(&self, hash: ContentHash) -> PathBuf {
        self.payload_dir(hash).join(format!("{hash}.obao"))
    }

    fn payload_dir(&self, hash: ContentHash) -> PathBuf {
        self.shelf_dir(hash.0[0])
    }

    fn shelf_dir(&self, byte: u8) -> PathBuf {
        self.payloads().join(format!("{byte:02x}"))
    }

    /// The folder of large payloads.
    pub(super) fn payloads(&self) -> PathBuf {
        self.dir.join("payloads")
    }

    /// Lists the subfolder of the payloads whose hashes begin with `byte`. One that is gone is empty.
    pub(super) fn shelf(&self, byte: u8) -> io::Result<Shelf> {
        let mut shelf = Shelf::default();
        let entries = match fs::read_dir(self.shelf_dir(byte)) {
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
    }

    /// The folder of multipart uploads.
    pub(super) fn uploads(&self) -> PathBuf {
        self.dir.join("uploads")
    }

    /// Removes a folder of it, durably. The folder goes to `tmp/` first, so that no late part can arrive in it.
    pub(super) fn remove_upload(&self, dir: &Path) -> io::Result<()> {
        let gone = self.free_temporary();
        fs::rename(dir, &gone)?;
        sync_dir(&self.uploads())?;
        fs::remove_dir_all(gone)
    }

    /// A new file in `tmp/`.
    pub(super) fn temporary(&self) -> io::Result<TempFile> {
        let path = self.free_temporary();
        let file = Arc::new(OpenOptions::new().read(true).write(true).create_new(true).open(&path)?);
        Ok(TempFile { path, file, stays: AtomicBool::new(false) })
    }

    /// A second name in `tmp/` for the file at `original`.
    pub(super) fn link(&self, original: &Path) -> io::Result<TempFile> {
        let (file, path) = (Arc::new(OpenOptions::new().write(true).open(original)?), self.free_temporary());
        fs::hard_link(original, &path)?;
        Ok(TempFile { path, file, stays: AtomicBool::new(false) })
    }

    fn free_temporary(&self) -> PathBuf {
        self.dir.join("tmp").join(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// New files in `partial/` for a payload and its tree. They outlive a crash and a drop, until they are discarded.
    pub(super) fn partial(&self, hash: ContentHash, size: u64) -> io::Result<(TempFile, TempFile)> {
        self.open_partial(&self.free_partial(hash, size))
    }

    /// A free name in `partial/`. Earlier runs began to count at the same number.
    fn free_partial(&self, hash: ContentHash, size: u64) -> Partial {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let path = self.dir.join("partial").join(format!("{hash}.{size}.{number}"));
            if !path.exists() {
                return Partial { size, path };
            }
        }
    }

    /// Turns a damaged payload into an unfinished one, so that its good parts need not be fetched again. Open readers
    /// can read on.
    pub(super) fn set_aside(&self, hash: ContentHash, size: u64) -> io::Result<Partial> {
        let partial = self.free_partial(hash, size);
        match fs::rename(self.outboard(hash), outboard_of(&partial.path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => drop(File::create(outboard_of(&partial.path))?),
            renamed => renamed?,
        }
        fs::rename(self.payload(hash), &partial.path)?;
        Ok(partial)
    }

    /// Opens files that [`Self::partials`] found, or creates them.
    pub(super) fn open_partial(&self, left: &Partial) -> io::Result<(TempFile, TempFile)> {
        let open = |path: PathBuf| {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
            Ok::<_, io::Error>(TempFile { path, file: Arc::new(file), stays: AtomicBool::new(true) })
        };
        Ok((open(left.path.clone())?, open(outboard_of(&left.path))?))
    }

    /// Finds the unfinished payloads of earlier runs for which `missing` returns true, one for each hash. Removes
    /// everything else in `partial/`.
    pub(super) fn partials<E: From<io::Error>>(
        &self,
        missing: impl Fn(ContentHash) -> Result<bool, E>,
    ) -> Result<BTreeMap<ContentHash, Partial>, E> {
        let mut left = BTreeMap::new();
        let entries = fs::read_dir(self.dir.join("partial"))?;
        let mut paths: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        paths.sort_unstable();
        for path in &paths {
            if let Some((hash, size)) = partial_name(path)
                && outboard_of(path).exists()
                && missing(hash)?
            {
                left.entry(hash).or_insert(Partial { size, path: path.clone() });
            }
        }
        for path in &paths {
            let kept = left.values().any(|partial| *path == partial.path || *path == outboard_of(&partial.path));
            if !kept {
                remove(path)?;
            }
        }
        Ok(left)
    }

    /// Writes bytes of a client's payload at `offset`.
    pub(super) fn write(&self, TempFile { file, .. }: &TempFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.inject(file, Operation::Write(offset, bytes))?;
        direct::write(file, offset, bytes)
    }

    /// Gives a payload, and its tree if it has one, their final names. Both are durable when this returns.
    pub(super) fn place(&self, hash: ContentHash, data: &TempFile, outboard: Option<&TempFile>) -> io::Result<()> {
        for TempFile { file, .. } in std::iter::once(data).chain(outboard) {
            self.faults.inject(file, Operation::Sync)?;
            file.sync_data()?;
        }
        // Place the tree first, so that a payload file never exists without its tree.
        if let Some(outboard) = outboard {
            outboard.place(&self.outboard(hash))?;
        }
        data.place(&self.payload(hash))?;
        sync_dir(&self.payload_dir(hash))
    }

    /// Makes a file durable that already has its final name, and gives it its tree if it has one.
    pub(super) fn adopt(&self, hash: ContentHash, data: &File, outboard: Option<&TempFile>) -> io::Result<()> {
        data.sync_data()?;
        if let Some(outboard) = outboard {
            outboard.file.sync_data()?;
            outboard.place(&self.outboard(hash))?;
        }
        sync_dir(&self.payload_dir(hash))
    }

    /// Removes a large payload. Open readers can read on.
    pub(super) fn remove(&self, hash: ContentHash) -> io::Result<()> {
        remove(&self.payload(hash))?;
        remove(&self.outboard(hash))
    }

    /// Removes the file of an offloaded payload. Its tree stays.
    pub(super) fn shed(&self, hash: ContentHash) -> io::Result<()> {
        remove(&self.payload(hash))
    }

    /// Removes the payload files for which `known` returns false.
    pub(super) fn sweep<E: From<io::Error>>(&self, known: impl Fn(ContentHash) -> Result<bool, E>) -> Result<(), E> {
        for byte in 0..=u8::MAX {
            let Shelf { files, trees } = self.shelf(byte)?;
            for hash in files.union(&trees) {
                if !known(*hash)? {
                    tracing::debug!(%hash, "removing a payload file that is not in the database");
                    self.remove(*hash)?;
                }
            }
        }
        Ok(())
    }

    /// Whether there is any payload file.
    pub(super) fn has_payloads(&self) -> io::Result<bool> {
        for shelf in fs::read_dir(self.payloads())? {
            if fs::read_dir(shelf?.path())?.next().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn empty_tmp(&self) -> io::Result<()> {
        let tmp = self.dir.join("tmp");
        make_dir(&tmp)?;
        for entry in fs::read_dir(&tmp)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { remove(&path) }?;
        }
        Ok(())
    }

    /// Creates all 256 folders at once, so that no upload has to make one durable.
    pub(super) fn make_payload_dirs(&self) -> io::Result<()> {
        let payloads = self.payloads();
        make_dir(&payloads)?;
        let mut made = false;
        for byte in 0..=u8::MAX {
            let path = self.shelf_dir(byte);
            if !path.is_dir() {
                fs::create_dir(&path)?;
                made = true;
            }
        }
        if made { sync_dir(&payloads) } else { Ok(()) }
    }

    fn write_format_file(&self, cluster: &str) -> io::Result<()> {
        let format_file = self.temporary()?;
        let json = serde_json::to_vec(&FormatFile { format: FORMAT, cluster: cluster.to_owned() })?;
        (&*format_file.file).write_all(&json)?;
        format_file.file.sync_data()?;
        format_file.place(&format_file_path(&self.dir))?;
        sync_dir(&self.dir)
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
    let format_file: FormatFile = at(&path, serde_json::from_slice(&json).map_err(io::Error::from))?;
    if format_file.format > FORMAT {
        return Err(OpenError::NewerFormat { dir: dir.to_owned(), found: format_file.format, ours: FORMAT });
    }
    if format_file.format < FORMAT {
        return Err(OpenError::OlderFormat { dir: dir.to_owned(), found: format_file.format });
    }
    if format_file.cluster != cluster {
        return Err(OpenError::OtherCluster { found: format_file.cluster, wanted: cluster.to_owned() });
    }
    Ok(true)
}

/// The cluster that an existing folder belongs to.
pub(super) fn cluster_of(dir: &Path) -> Result<String, OpenError> {
    let path = format_file_path(dir);
    at(&path, fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<FormatFile>(&json)?.cluster)))
}

pub(super) fn format_file_path(dir: &Path) -> PathBuf {
    dir.join("store.json")
}

pub(super) fn at<T>(path: &Path, result: io::Result<T>) -> Result<T, OpenError> {
    result.map_err(|source| OpenError::Io { path: path.to_owned(), source })
}

/// Creates a folder and its parents durably. Only the owner may enter it: it holds a private key.
pub(super) fn make_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    make_dir(parent)?;
    DirBuilder::new().mode(0o700).create(path)?;
    sync_dir(parent)
}

/// Frees a range of a file, which then reads as zeros.
#[cfg(target_os = "linux")]
pub(super) fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)?)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn punch_hole(_: &File, _: u64, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// What one subfolder of `payloads/` contains.
#[derive(Default)]
pub(super) struct Shelf {
    pub(super) files: BTreeSet<ContentHash>,
    pub(super) trees: BTreeSet<ContentHash>,
}

/// An unfinished payload in `partial/`.
#[derive(Debug, Clone)]
pub(super) struct Partial {
    /// Length of the whole payload in bytes, as a record claimed.
    pub(super) size: u64,
    path: PathBuf,
}

impl Partial {
    /// Describes the file of an unfinished payload, so that it can be closed and opened again.
    pub(super) fn of(size: u64, data: &TempFile) -> Self {
        Self { size, path: data.path.clone() }
    }

    /// The bytes that its file takes on the disk. The file has holes where parts are missing.
    pub(super) fn allocated(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |metadata| metadata.blocks().saturating_mul(512))
    }

    /// Removes the payload's file and its tree.
    pub(super) fn remove(&self) {
        if let Err(error) = remove(&self.path).and_then(|()| remove(&outboard_of(&self.path))) {
            tracing::warn!(%error, "cannot remove the file of an abandoned transfer; the file will be removed at the next start");
        }
    }
}

fn outboard_of(partial: &Path) -> PathBuf {
    partial.with_added_extension("obao")
}

fn partial_name(path: &Path) -> Option<(ContentHash, u64)> {
    let mut fields = path.file_name()?.to_str()?.split('.');
    let (hash, size, number) = (fields.next()?, fields.next()?, fields.next()?);
    number.parse::<u64>().ok()?;
    fields.next().is_none().then_some((hash.parse().ok()?, size.parse().ok()?))
}

/// A file without its final name. It is removed when dropped, unless it got that name or is meant to stay.
pub(super) struct TempFile {
    path: PathBuf,
    pub(super) file: Arc<File>,
    stays: AtomicBool,
}

impl TempFile {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the file durable under that name in that folder.
    pub(super) fn keep(&self, dir: &Path, name: &str) -> io::Result<()> {
        self.file.sync_data()?;
        self.place(&dir.join(name))?;
        sync_dir(dir)
    }

    fn place(&self, to: &Path) -> io::Result<()> {
        fs::rename(&self.path, to)?;
        self.stays.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Has the file removed when it is dropped.
    pub(super) fn discard(&self) {
        self.stays.store(false, Ordering::Relaxed);
    }

    /// Removes the name of the file. Open readers can read on.
    pub(super) fn unlink(&self) {
        if let Err(error) = remove(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a temporary file; it will be removed at the next start");
        }
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.stays.load(Ordering::Relaxed) {
            self.unlink();
        }
    }
}
