//! The storage engine of a node. Records, members, messages and small blocks are stored in one
//! embedded database (redb). Large blocks are content-addressed files next to it.
//!
//! ```text
//!  changes from the core ──> bounded queue ──> writer thread
//!                                               ├─> journal (write-ahead log), one fsync per batch
//!                                               └─> memtable ──checkpoint──> database tables
//!  uploads from clients ──┐
//!  transfers from peers ──┴──> block files, garbage-collected when no record refers to them
//!  readers ──────────────────> snapshots of the tables and the memtable, and open block files
//! ```
//!
//! 1. A write is acknowledged only after its commit is durable. Writes commit in the order in which
//!    they were queued.
//! 2. The record (metadata) of an upload never becomes durable before the blocks (content) that
//!    this store was given to keep.
//! 3. A block file is synced, then renamed to its final name, and only then added to the
//!    database.
//! 4. Readers see only committed state, and never wait for the writer.
//! 5. After a disk error the store is degraded: it serves reads but refuses writes until
//!    [`Store::reopen`] succeeds.
//!
//! The modules are:
//!
//! - `folder`: the layout of the data folder, its lock, its formats and their conversions; JSON
//!   with checksums; fault injection
//! - `disks`: the disks that hold block files: their choice, their threads and their state
//! - `opening`: startup and crash recovery
//! - `database`: the database file and its checksums, the read-only degraded mode, and the return
//!   of free pages to the disk
//! - `tables`: the schema: tables, record encoding, secondary indexes, row checksums
//! - `journal`: the write-ahead log
//! - `view`: snapshot reads (MVCC) over the tables and the memtables; whether a record has changed
//! - `writer`: the write queue, group commit, checkpoints, garbage collection, cache eviction
//! - `upload`: blocks from clients, and the pieces that nodes push to each other
//! - `incoming`: transfers of large blocks from peers
//! - `blocks`: the writer of block files, verified reads, Merkle trees, guards, the memory cache,
//!   and files that are gone
//! - `shards`: the shards of erasure-coded blocks: their format, and their computation
//! - `scrub`: the periodic check for bit rot
//! - `suspects`: pieces that failed a read or a check: how they are kept, read, checked again and
//!   repaired
//! - `trash`: deleted and overwritten versions that can still be restored
//! - `space`: the storage limit, and what happens when the disk is full
//! - `remote`: the remote tier: offloading block files to an object store
//! - `queries`: what the protocol core reads
//! - `log`: the log of messages and ordered writes, and its Paxos state
//! - `list`, `objects`: paginated listings of blobs, and of the keys in a bucket
//! - `backup`: snapshots for backups, and the data folder of a restored node
//! - [`set_aside`]: moving a damaged database out of the way, and taking from it what is intact

mod backup;
mod blocks;
mod database;
mod disks;
#[cfg(test)]
mod fixture;
mod folder;
mod incoming;
mod journal;
mod list;
mod log;
mod objects;
mod opening;
mod queries;
mod remote;
mod scrub;
mod shards;
mod space;
mod suspects;
mod tables;
mod trash;
mod upload;
mod view;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

pub use self::folder::set_aside;
pub use backup::{DumpCursor, Imported, Needed, NewKeys, Restoration, Snapshot};
use blocks::checksums::Checksums;
pub use blocks::damage::DamageCounts;
use blocks::damage::{Damages, Evidence, Noted};
pub use blocks::encoder::Encoder;
pub use blocks::file_reader::{FileReader, ReadError};
use blocks::guards::Guards;
pub use blocks::guards::{BlockGuard, Pause};
use blocks::hot::Hot;
pub use blocks::tree::{decode, groups};
pub use blocks::{BlockReader, PutError};
use bytes::Bytes;
use database::Database;
pub use database::health::Degraded;
pub use database::trim::Trimmer;
use disks::Disks;
pub use disks::{
    Addition, DiskError, DiskId, DiskReport, DiskSetting, DiskState, DiskUsage, Owner,
    owner_of_disks,
};
use folder::Folder;
use folder::faults::Faults;
pub use folder::secrets::EncryptedFolder;
pub use folder::{OpenError, checked_json, make_dir};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::admission::{
    Credentials, Enrolment, NodeCredentials, RoutineChange,
};
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_protocol::model::item::{ItemHasher, RecordKey};
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::model::trash::TrashPeriod;
use gossip_cdn_protocol::{
    BlobId, ContentHash, Member, NodeId, Payload, Persist, PublicKey, Record, StoreError,
};
use incoming::arrivals::Arrivals;
pub use incoming::arriving::{Arriving, Stalled};
pub use incoming::{Incoming, Next, RangeRequest, ReceiveError, TrafficCounts};
pub use list::{ListError, ListPage, ListQuery, Order, Which};
pub use log::{Log, LogSize, PAGE_BYTES};
pub use objects::bucket_usage::{
    BucketUsage, Destination, RECORD_OVERHEAD, record_cost, version_cost,
};
pub use objects::schedule::{ScheduledTask, Sighting, Subject};
pub use objects::versions::VersionPage;
pub use objects::{KeyPage, KeyQuery, ListedObject};
use parking_lot::Mutex;
use redb::Error;
pub use remote::{ObjectSource, Offloader, RemoteTier, RemoteTierError, RemoteUsage};
pub use scrub::{Pace, Scrub, ScrubState, Scrubber};
use serde::{Deserialize, Serialize};
pub use shards::striping::{Stripe, Striping};
pub use space::{Booking, HttpCache};
pub use suspects::Suspect;
use tokio::sync::watch;
pub use trash::TrashUsage;
pub use upload::{
    ExpectedPush, PushSource, Pushed, PushedBytes, Staged, Staging, Stored, Upload, pushed_length,
};
pub use view::revisions::Revision;
use view::revisions::Revisions;
use view::{Memtables, View};
pub use writer::Writer;
use writer::queue::{BlockRow, Queue, Request};
pub use writer::queue::{Reply, Room};

/// The size of the largest block that is stored inside the database, in bytes. Larger blocks are
/// files.
pub const INLINE_MAX: usize = 65_472;
// Peers ask in batches for exactly the blocks that are kept inside the database.
const _: () = assert!(INLINE_MAX as u64 == gossip_cdn_protocol::placement::transfer::SMALL);

/// A store that failed on a full disk is reopened once this many bytes are free, even if the
/// reserve is larger. A guess: a few commits of the greatest size.
const REOPEN_FREE_MAX: u64 = 64 << 20;
/// A store that failed on a full disk is not reopened with fewer free bytes than this, even if
/// there is no reserve.
const REOPEN_FREE_MIN: u64 = 1 << 20;

/// How much of the disk is kept free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reserve {
    /// 5 % of the disk or 1 GiB, whichever is less.
    #[default]
    Usual,
    /// This many bytes.
    Bytes(u64),
}

/// How a store is opened.
#[derive(Debug, Clone)]
pub struct Options {
    /// The cluster the folder belongs to.
    pub cluster: String,
    /// Memory for the database's pages, in bytes.
    pub cache_bytes: usize,
    /// Disk space that records and messages leave free. Blocks leave more: see
    /// [`FileSystem::headroom`].
    pub reserve: Reserve,
    /// The limit on the total size of all blocks, in bytes. If `None`, only the disk limits them.
    pub space: Option<u64>,
    /// How long files stay in the trash, unless their bucket or their owner says otherwise.
    pub trash: TrashPeriod,
    /// An Ed25519 seed from a secure random source, used if the folder is new or takes a new key.
    pub fresh_key: [u8; 32],
    /// Whether the node replaces its key. The old key signs the new one, so it keeps its id in its
    /// closed network.
    pub new_key: bool,
    /// How the node comes into a closed network, or which key of that network it trusts from now
    /// on.
    pub entry: Option<Enrolment>,
    /// The change of the network's key that keeps access keys, links and the node's own key.
    pub routine_change: Option<RoutineChange>,
    /// Whether to fail with [`OpenError::OpenNetwork`] if a node of an open network has used the
    /// folder.
    pub refuses_open_folder: bool,
    /// Whether to fail with [`OpenError::OpenFiles`] if such a folder has files.
    pub refuses_open_files: bool,
    /// The keys with which the keys in the database are encrypted.
    pub folder_keys: FolderKeys,
    /// The folder to which the keys are moved that `folder_keys` cannot open. With `None`, the
    /// opening fails with [`OpenError::WrongSecret`] instead.
    pub set_aside_keys_in: Option<std::path::PathBuf>,
}

impl Options {
    /// Returns options with a small cache, no reserve, no limit and no trash.
    pub fn small(cluster: &str, fresh_key: [u8; 32]) -> Self {
        Self {
            cluster: cluster.into(),
            cache_bytes: 1 << 20,
            reserve: Reserve::Bytes(0),
            space: None,
            trash: TrashPeriod::OFF,
            fresh_key,
            new_key: false,
            entry: None,
            routine_change: None,
            refuses_open_folder: false,
            refuses_open_files: false,
            folder_keys: FolderKeys::default(),
            set_aside_keys_in: None,
        }
    }
}

/// The identity of this node during one incarnation.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// Ed25519 seed of its present key.
    pub secret: [u8; 32],
    /// Its first Ed25519 public key.
    pub public: [u8; 32],
    /// The node id made from the public key.
    pub id: NodeId,
    /// The incarnation number, greater than every earlier one.
    pub incarnation: u64,
    /// Its place in a closed network; `None` in an open one.
    pub node_credentials: Option<NodeCredentials>,
}

impl Identity {
    /// Builds the identity of the node whose key has the seed `secret`. The node renews its
    /// `previous_credentials` if it has any, and otherwise gets credentials from `entry`.
    fn new(
        secret: [u8; 32],
        incarnation: u64,
        previous_credentials: Option<&NodeCredentials>,
        entry: Option<&Enrolment>,
    ) -> Self {
        let key = SecretKey::from(secret);
        let node_credentials = match previous_credentials {
            Some(previous) => Some(previous.renewed(&key, entry)),
            None => entry.and_then(|entry| entry.node_credentials(&key)),
        };
        // In a closed network the id comes from the node's first key, so it survives a new key.
        let PublicKey(public) = match &node_credentials {
            Some(credentials) => credentials.first,
            None => key.public(),
        };
        Self {
            secret,
            public,
            id: NodeId::from_public_key(&public),
            incarnation,
            node_credentials,
        }
    }

    /// Returns whether the node belongs to a closed network, and its admission is for its present
    /// identity.
    pub fn is_admitted(&self) -> bool {
        self.node_credentials
            .as_ref()
            .is_some_and(NodeCredentials::is_admitted)
    }

    /// Returns the owner of the node. All nodes of an open network belong to the founder.
    pub fn owner(&self) -> OwnerId {
        match &self.node_credentials {
            Some(credentials) => credentials.admission.owner(),
            None => OwnerId::FOUNDER,
        }
    }

    /// Returns what the core needs to sign for this node, or `None` in an open network.
    pub fn credentials(self) -> Option<Credentials> {
        Some(Credentials {
            node: self.node_credentials?,
            key: self.secret.into(),
            name: None,
        })
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("id", &self.id)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

/// How much is stored, as of the last commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Blobs that are not deleted.
    pub live_blobs: u64,
    /// Deleted blobs.
    pub tombstones: u64,
    /// Blobs with several live versions, deleted or not.
    pub conflicts: u64,
    /// Blocks that are stored on this node.
    pub blocks: u64,
    /// The total size of the stored blocks.
    pub block_bytes: u64,
    /// Missing blocks whose copy here was damaged.
    pub damaged: u64,
    /// The stored blocks that are cached copies, and may be evicted.
    pub cached: u64,
    /// The total size of the cached copies.
    pub cached_bytes: u64,
    /// Shards that this node keeps. They are among the blocks.
    pub shards: u64,
    /// Shards whose files are damaged or gone. They count again if their disk returns.
    pub lost_shards: u64,
    /// Pieces that stay on their disks, but do not count as here until they verify again.
    pub suspects: u64,
    /// What the trash holds.
    pub trash: TrashUsage,
    /// Deleted objects that a recovery has brought back.
    pub returned: u64,
    /// For each guest, the bytes of the live versions whose GUIDs name it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub published: BTreeMap<OwnerId, u64>,
    /// What is in the remote tier, if the folder has one. Those blocks count as here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteUsage>,
    /// What is on each further disk that has any block. Those blocks count as here too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<DiskId, DiskUsage>,
}

impl Usage {
    /// Returns the total size of the stored blocks, without those that only the trash needs.
    pub fn bytes_outside_trash(&self) -> u64 {
        self.block_bytes
            .saturating_sub(self.trash.bytes + self.trash.remote_bytes)
    }

    /// Returns whether there is anything to evict: cached copies, or spare files of offloaded
    /// blocks.
    fn has_evictable(&self) -> bool {
        self.cached > 0 || self.remote.is_some_and(|remote| remote.spare_bytes > 0)
    }
}

/// The size and the free space of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// The total size in bytes.
    pub size: u64,
    /// Bytes free, the reserve, the ballast and the headroom included.
    pub free: u64,
    /// Bytes that records and messages leave free.
    pub reserve: u64,
    /// Bytes above the reserve that blocks leave free for records and messages. Zero if there is no
    /// reserve.
    pub headroom: u64,
    /// Bytes of the reserve that a file holds, so that other programs cannot take them.
    pub ballast: u64,
}

/// A period in which no queued request is lost. It ends when the store fails and is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation(u64);

/// The state that all handles of a store share with its writer.
struct Shared {
    queue: Queue,
    guards: Guards,
    arrivals: Arrivals,
    traffic: Mutex<TrafficCounts>,
    checksums: Arc<Checksums>,
    damages: Damages,
    usage: Mutex<Usage>,
    /// Commits since the start.
    commits: AtomicU64,
    revisions: Revisions,
    identity: Mutex<Identity>,
    /// The committed rows that are not yet in the tables.
    recent: Memtables,
    /// The summary of the records, computed when the store was opened. `None` once it has been
    /// read, or a commit has changed something.
    counted: Mutex<Option<Summary>>,
    /// Whether all records were checked since the opening.
    is_verified: AtomicBool,
    hot: Hot,
    shard_hashes: shards::RecentHashes,
    computed_trees: suspects::unverified::ComputedTrees,
    buffers: Arc<upload::buffers::Buffers>,
    staged: upload::staged::StagedBlocks,
    expected_pushes: upload::pushed::ExpectedPushes,
    space: space::SpaceState,
    trash: trash::TrashState,
    remote: OnceLock<Arc<remote::RemoteLink>>,
    /// Bytes that are in the journal and not yet in the tables.
    journal_backlog: AtomicU64,
    /// An upper bound on the bytes by which the tables will grow when the backlog is checkpointed.
    owed: AtomicU64,
    /// Bytes that are reserved for writes to block files.
    reserved_bytes: AtomicU64,
    /// About how many bytes of the database small blocks have freed since the last trim, and not
    /// taken again.
    freed: AtomicU64,
    trimmer: Mutex<database::trim::TrimmerState>,
    /// Whether a background checkpoint is running.
    is_checkpointing: AtomicBool,
    /// How often the store was reopened since the start. Requests queued in one generation are not
    /// written in a later one.
    generations: AtomicU64,
    hasher: ItemHasher,
    options: Options,
    database: Database,
    disks: Disks,
    // Last: the folder stays locked until the database is closed.
    folder: Folder,
}

/// The store of a node. Clones are handles to the same store. The folder stays locked until all of
/// them and the [`Writer`] are dropped.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("dir", &self.shared.folder.dir)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Returns whether no store was ever opened in `dir`. A folder that cannot be read is not new.
    pub fn is_new(dir: &Path) -> bool {
        [folder::format_file_path(dir), folder::database_path(dir)]
            .iter()
            .all(|path| matches!(path.try_exists(), Ok(false)))
    }

    /// Returns whether a process has the store in `dir` open.
    pub fn is_in_use(dir: &Path) -> bool {
        folder::is_locked(dir)
    }

    /// Opens the store in `dir`, and creates it if necessary. Locks and checks the folder, durably
    /// raises the node's incarnation, and deletes the leftovers of a crash.
    pub fn open(dir: &Path, options: Options) -> Result<(Self, Writer), OpenError> {
        Self::open_with(dir, options, Faults::default())
    }

    /// Opens the store like [`Self::open`], and injects the disk faults that a test has planned.
    fn open_with(
        dir: &Path,
        options: Options,
        faults: Faults,
    ) -> Result<(Self, Writer), OpenError> {
        let (shared, requests, committer) = opening::open(dir, options, faults)?;
        let writer = Writer::new(Arc::clone(&shared), committer, requests);
        Ok((Self { shared }, writer))
    }

    /// Opens the store again, in a new generation, after everything queued before was answered.
    /// Reads fail meanwhile. The store counts as degraded until [`Self::recovered`].
    pub async fn reopen(&self) -> Result<(), StoreError> {
        self.shared.queue.ask(Request::Reopen).await
    }

    /// Marks a reopened store as healthy. The caller has read from it what it needs.
    pub fn recovered(&self) {
        self.shared.database.health.recover();
    }

    /// Returns why the store cannot write at the moment, or `None` if it can.
    pub fn degraded(&self) -> Option<Degraded> {
        self.shared.database.health.degraded()
    }

    /// Returns whether the disk has failed an operation on the database, or a page of it has failed
    /// its checksum and was not examined since.
    pub fn has_database_fault(&self) -> bool {
        let health = &self.shared.database.health;
        health.has_disk_error() || health.has_mismatch()
    }

    /// Turns the `reason` for a failure of the running database into an [`OpenError`], as if
    /// [`Self::open`] had met it. The error blames the disk if that has returned an error, and
    /// otherwise the content of the database.
    pub fn open_error(&self, reason: String) -> OpenError {
        let dir = self.shared.folder.dir.clone();
        if self.shared.database.health.has_disk_error() {
            OpenError::Disk { dir, reason }
        } else {
            OpenError::Database { dir, reason }
        }
    }

    /// Watches [`Self::degraded`].
    pub fn watch_degraded(&self) -> watch::Receiver<Option<Degraded>> {
        self.shared.database.health.watch()
    }

    /// Returns whether the store failed because the disk was full, and too little is free to reopen
    /// it. Unless some ballast is left to release, reopening needs as much as the reserve, but at
    /// least 1 MiB and at most 64 MiB.
    pub fn is_too_full(&self) -> bool {
        let ran_out_of_room = self.degraded().is_some_and(|degraded| degraded.no_room);
        if !ran_out_of_room {
            return false;
        }
        let Ok(disk) = self.file_system() else {
            return false;
        };
        disk.ballast == 0 && disk.free < disk.reserve.clamp(REOPEN_FREE_MIN, REOPEN_FREE_MAX)
    }

    /// Returns how often the store has failed since the start, and how often it was reopened.
    pub fn error_counts(&self) -> (u64, u64) {
        self.shared.database.health.counts()
    }

    /// Returns the present generation of the store. [`Self::reopen`] begins a new generation.
    pub fn generation(&self) -> Generation {
        self.shared.generation()
    }

    /// Returns the identity of this node. It changes with every opening, and when the node takes
    /// another key.
    pub fn identity(&self) -> Identity {
        self.shared.identity.lock().clone()
    }

    /// Replaces the node's key, after all queued requests. `secret` must be a secure random seed.
    /// The key is durable when this returns.
    pub async fn take_key(&self, secret: [u8; 32]) -> Result<(), StoreError> {
        self.shared
            .queue
            .ask(|reply| Request::Key(secret, reply))
            .await
    }

    /// Durably stores `value` as JSON, under `name` in [`tables::META`].
    async fn put_meta(&self, name: &'static str, value: &impl Serialize) -> Result<(), StoreError> {
        let json = tables::to_json(&[], value).map_err(|error| StoreError(error.to_string()))?;
        self.shared
            .queue
            .ask(|reply| Request::Meta(name, json, reply))
            .await
    }

    /// Returns the persisted members, in the order of their node ids.
    pub fn members(&self) -> Result<Vec<Member>, StoreError> {
        reading(|| self.shared.view()?.members())
    }

    /// Returns the addresses that were introduced by hand and have never answered.
    pub fn contacts(&self) -> Result<Vec<String>, StoreError> {
        reading(|| self.shared.view()?.meta(tables::CONTACTS)).map(Option::unwrap_or_default)
    }

    /// Returns the ids that the node's data had before it was restored, oldest first.
    pub fn former_ids(&self) -> Result<Vec<NodeId>, StoreError> {
        reading(|| self.shared.view()?.meta(tables::FORMER_IDS)).map(Option::unwrap_or_default)
    }

    /// Closes the store to further changes. The writer commits what is queued and ends.
    pub fn close(&self) {
        self.shared.queue.close();
        self.shared.database.marks.cancel();
    }

    /// Returns the key of a blob's record, whether the record exists or not.
    pub fn key(&self, blob: BlobId) -> RecordKey {
        self.shared.hasher.key(blob)
    }

    /// Returns the committed record of a blob.
    pub fn blob(&self, blob: BlobId) -> Result<Option<Record>, StoreError> {
        gossip_cdn_protocol::Store::record(self, self.key(blob))
    }

    /// Returns the committed record of a blob, and a snapshot for reading its blocks as of the same
    /// commit. Returns `None` if the blob has no record.
    pub fn read_view(&self, blob: BlobId) -> Result<Option<(Record, ReadView)>, StoreError> {
        reading(|| {
            let noted = self.shared.damages.noted();
            let view = self.shared.view()?;
            let Some(record) = view.record(self.key(blob))? else {
                return Ok(None);
            };
            let read_view = ReadView {
                shared: Arc::clone(&self.shared),
                noted,
                view,
            };
            Ok(Some((record, read_view)))
        })
    }

    /// Returns a page of blobs.
    pub fn list(&self, query: &ListQuery) -> Result<ListPage, ListError> {
        reading(|| Ok(list::page(&self.shared, query)))?
    }

    /// Opens a block for reading. Returns `None` if it is not here or its copy is damaged. A small
    /// block is verified at once, and a large block whenever its bytes are read.
    pub fn block(&self, hash: ContentHash) -> Result<Option<BlockReader>, StoreError> {
        blocks::open(&self.shared, None, hash)
    }

    /// Returns the verified bytes of a block if it is read so often that they are in memory.
    pub fn block_in_memory(&self, hash: ContentHash) -> Option<Bytes> {
        self.shared.read_from_memory(hash)
    }

    /// Verifies and stores a small block from a peer. The block is durable when this returns,
    /// unless nothing refers to it, pins it or guards it. Like an upload, this fails with
    /// [`io::ErrorKind::StorageFull`] if the disk has no room.
    pub async fn put_verified(&self, hash: ContentHash, bytes: Bytes) -> Result<(), PutError> {
        if bytes.len() > INLINE_MAX {
            return Err(PutError::TooLarge);
        }
        if ContentHash::of(&bytes) != hash {
            self.shared.traffic.lock().wrong += bytes.len() as u64;
            return Err(PutError::WrongBytes);
        }

        let size = bytes.len() as u64;
        let _guard = BlockGuard::new(&self.shared, hash);
        // Skip a block that is here already, unless garbage collection is deleting it (it is
        // condemned). Such a block is still visible until the commit that removes it.
        if !self.shared.guards.is_condemned(hash) && self.shared.holds(hash)? {
            self.shared.traffic.lock().redundant += size;
            return Ok(());
        }

        self.shared.require_room(size)?;
        let row = BlockRow {
            is_cache: self.shared.space.is_for_cache(hash),
            ..BlockRow::small(&self.shared, hash, bytes)
        };
        self.shared
            .queue
            .ask(|reply| Request::Block(row, Some(reply)))
            .await?;
        self.shared.traffic.lock().kept += size;
        Ok(())
    }

    /// Counts bytes received in a body that carries blocks.
    pub fn received(&self, bytes: usize) {
        self.shared.traffic.lock().received += bytes as u64;
    }

    /// Returns the counts of block bytes received from other nodes since the start.
    pub fn traffic(&self) -> TrafficCounts {
        *self.shared.traffic.lock()
    }

    /// Waits until all changes that are queued now are committed.
    pub async fn await_commit(&self) -> Result<(), StoreError> {
        self.shared.queue.ask(Request::Commit).await
    }

    /// Guards a block for a write that refers to it without bringing its bytes. If the block is
    /// here when this returns, it stays. Waits while garbage collection is deleting the block.
    pub async fn guard(&self, hash: ContentHash) -> BlockGuard {
        self.shared.guard(hash).await
    }

    /// Guards a block like [`Self::guard`], but allows its copy to be handed off and become cache.
    /// The copy is not evicted while it is guarded.
    pub async fn guard_as_cache(&self, hash: ContentHash) -> BlockGuard {
        self.guard(hash).await.into_cache_guard()
    }

    /// Guards a block for a reader that will open it later. This never waits, so a deletion that is
    /// under way still removes the block.
    pub fn guard_for_reader(&self, hash: ContentHash) -> BlockGuard {
        BlockGuard::new(&self.shared, hash)
    }

    /// Guards the blocks that `persist` pins durably. Hold the guards until `persist` is committed,
    /// because a transfer may bring the bytes before that. This never waits.
    pub fn guard_ahead(&self, persist: &Persist) -> Vec<BlockGuard> {
        persist
            .newly_pinned()
            .map(|hash| BlockGuard::new(&self.shared, hash))
            .collect()
    }

    /// Returns the size, the free space and the reserve of the data folder's file system.
    pub fn file_system(&self) -> io::Result<FileSystem> {
        self.shared.file_system()
    }

    /// Returns the counts of the damage found and repaired since the start.
    pub fn damage(&self) -> DamageCounts {
        DamageCounts {
            corrected_bits: self.shared.database.health.corrected_bits(),
            ..self.shared.damages.count(|counts| *counts)
        }
    }

    /// Returns the number of commits since the start. Each was synced to the disk.
    pub fn commits(&self) -> u64 {
        self.shared.commits.load(Ordering::Relaxed)
    }

    /// Returns how much is stored, as of the last commit.
    pub fn usage(&self) -> Usage {
        self.shared.usage.lock().clone()
    }
}

/// A snapshot for reading one blob. Drop it soon: until then the database cannot reuse its pages.
pub struct ReadView {
    shared: Arc<Shared>,
    /// Damaged blocks that the view may still show, although they no longer count as here.
    noted: Noted,
    view: View,
}

impl ReadView {
    /// Opens a block of the blob for a client, like [`Store::block`]. A block that is read often is
    /// served from memory.
    pub fn block(self, hash: ContentHash) -> Result<Option<BlockReader>, StoreError> {
        let Self {
            shared,
            noted,
            view,
        } = self;
        if let Some(bytes) = shared.read_from_memory(hash) {
            return Ok(Some(BlockReader::Inline(bytes)));
        }

        // The snapshot may still list a copy that is known to be damaged, so do not use it then.
        let snapshot = if noted.contains_key(&hash) {
            drop(view);
            None
        } else {
            Some(view)
        };
        let Some(reader) = blocks::open(&shared, snapshot, hash)? else {
            return Ok(None);
        };
        // If the block is read from the remote tier, ask for a local file of it.
        if let BlockReader::File(file) = &reader
            && let Some(object) = file.object()
        {
            object.recall();
        }
        shared.space.on_read(hash);
        Ok(Some(shared.hot.keep(hash, reader)))
    }
}

impl Shared {
    /// Notes that the copy of a block is damaged. Readers no longer find it, and the next commit
    /// makes it a suspect: a copy that stays for repair, but does not count.
    fn note_damage(&self, hash: ContentHash, evidence: Evidence) {
        if let Evidence::File(location, SuspectCause::ReadError) = evidence
            && let Some(disk) = self.online_disk(location.disk)
        {
            disk.on_read_error();
        }
        self.damages.note(hash, evidence);
        self.queue.wake();
    }

    /// Returns whether a block is stored here, and no damage of its copy has been reported.
    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        if self.damages.is_noted(hash) {
            return Ok(false);
        }
        reading(|| self.view()?.has(tables::BLOCKS, &hash.0))
    }

    /// Takes the small uploaded blocks that wait in memory for a record or a pin in `persist`. The
    /// caller writes them in the same commit, even if their uploads have ended by then.
    fn take_waiting(self: &Arc<Self>, persist: &Persist) -> Vec<BlockRow> {
        let referenced = persist
            .records
            .iter()
            .flat_map(|change| change.record.payloads())
            .filter_map(Payload::only_block)
            .map(|block| block.hash);

        let mut rows = Vec::new();
        for hash in referenced.chain(persist.newly_kept()) {
            if let Some(bytes) = self.guards.take_waiting(hash) {
                rows.push(BlockRow::small(self, hash, bytes));
            }
        }
        // A pin also stores a block that is only staged. A record does not, because this node may
        // not be a replica of that block.
        for hash in persist.newly_pinned() {
            let waiting = self.guards.take_waiting(hash);
            if let Some(bytes) = waiting.or_else(|| self.staged.read_small(hash)) {
                rows.push(BlockRow::small(self, hash, bytes));
            }
        }
        rows
    }

    /// Runs `work` as a blocking job, and waits for its result.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(self);
        spawn_blocking(move || work(&shared)).await?
    }

    /// Runs `read`, which uses the database, as a blocking job, and waits for its result.
    async fn run_reading<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Arc<Self>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(self);
        spawn_blocking(move || reading(|| read(&shared)))
            .await
            .map_err(|error| StoreError(error.to_string()))?
    }

    /// Returns a block from the memory cache, and counts the read. Returns `None` if it is not
    /// there, or was reported as damaged.
    fn read_from_memory(&self, hash: ContentHash) -> Option<Bytes> {
        let bytes = self
            .hot
            .get(hash)
            .filter(|_| !self.damages.is_noted(hash))?;
        self.space.on_read(hash);
        Some(bytes)
    }

    /// Returns a snapshot of everything that is committed.
    fn view(&self) -> Result<View, Error> {
        self.recent.view(|| self.database.begin_read())
    }

    fn generation(&self) -> Generation {
        Generation(self.generations.load(Ordering::Relaxed))
    }
}

/// Runs `read` like [`catch_corruption`], and converts its error into a [`StoreError`].
fn reading<T>(read: impl FnOnce() -> Result<T, Error>) -> Result<T, StoreError> {
    catch_corruption(read).map_err(store_error)
}

/// Runs an `operation` on the database. redb may panic on a damaged page, so this turns a panic
/// into [`Error::Corrupted`].
fn catch_corruption<T>(operation: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    match catch_unwind(AssertUnwindSafe(operation)) {
        Ok(result) => result,
        Err(_) => Err(Error::Corrupted("a database page is corrupt".to_owned())),
    }
}

/// Converts an error of redb.
fn store_error(error: Error) -> StoreError {
    StoreError(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use gossip_cdn_protocol::model::item::{KeyHash, first_key, next_key};
    use gossip_cdn_protocol::{Content, MemberState, PublicKey, Store as _};

    use super::fixture::{CLUSTER, Fixture, blob, content, noise, persist, write};
    use super::*;

    #[tokio::test]
    async fn a_scan_of_items_equals_the_records() {
        let fixture = Fixture::new();
        let hasher = ItemHasher::new(CLUSTER);
        let mut expected = Vec::new();
        for n in 0..50 {
            let mut record = write(&Record::default(), 1, 5 + n, content(&[1], Some("name")));
            if n % 3 == 0 {
                record = write(&record, 2, 100 + n, Content::Tombstone);
            }
            fixture.persist(&[(blob(u128::from(n)), &record)]).await;
            expected.push((
                hasher.key(blob(u128::from(n))),
                hasher.item(blob(u128::from(n)), &record),
            ));
        }
        expected.sort_unstable();
        let fixture = fixture.after_a_crash();
        for limit in [1, 7, 50, 51] {
            let mut found = Vec::new();
            let mut from = Some(first_key(KeyHash(0)));
            while let Some(start) = from {
                let page = fixture.store.items(start, limit).unwrap();
                from = page.last().and_then(|(key, _)| next_key(*key));
                found.extend(page);
            }
            assert_eq!(found, expected);
        }
        for (key, _) in &expected {
            assert_eq!(fixture.store.keys(key.hash).unwrap(), [*key]);
            assert_eq!(
                fixture.store.record(*key).unwrap(),
                fixture.store.blob(key.blob).unwrap()
            );
        }
        assert_eq!(fixture.store.keys(KeyHash(1)).unwrap(), []);
        assert_eq!(fixture.store.blob(blob(1000)).unwrap(), None);
    }

    #[tokio::test]
    async fn keys_whose_hashes_collide_are_all_found() {
        let fixture = Fixture::new();
        let record = write(&Record::default(), 1, 5, content(&[1], None));
        let mut change = persist(&[(blob(1), &record), (blob(2), &record)]);
        change
            .records
            .iter_mut()
            .for_each(|change| change.key.hash = KeyHash(7));
        let keys: Vec<RecordKey> = change.records.iter().map(|change| change.key).collect();
        fixture.store.persist(change).await.await.unwrap().unwrap();
        assert_eq!(fixture.store.keys(KeyHash(7)).unwrap(), keys);
    }

    #[tokio::test]
    async fn members_and_contacts_read_back_after_a_crash() {
        let fixture = Fixture::new();
        let member = |n: u8, incarnation| Member {
            id: NodeId::from_public_key(&[n; 32]),
            address: format!("http://127.0.0.1:{n}"),
            incarnation,
            state: MemberState::Alive,
            key: PublicKey([n; 32]),
            proof: None,
        };
        assert_eq!(fixture.store.contacts().unwrap(), Vec::<String>::new());
        let mut change = Persist {
            members: vec![member(1, 1), member(2, 1)],
            contacts: Some(vec!["http://a".into()]),
            ..persist(&[])
        };
        fixture
            .store
            .persist(change.clone())
            .await
            .await
            .unwrap()
            .unwrap();
        change.members = vec![member(2, 5)];
        change.contacts = None;
        fixture.store.persist(change).await.await.unwrap().unwrap();
        let fixture = fixture.after_a_crash();
        let mut expected = vec![member(1, 1), member(2, 5)];
        expected.sort_unstable_by_key(|member| member.id);
        assert_eq!(fixture.store.members().unwrap(), expected);
        assert_eq!(fixture.store.contacts().unwrap(), ["http://a"]);
    }

    #[tokio::test]
    async fn small_blocks_from_peers_leave_the_reserve_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(
            dir.path(),
            Options {
                reserve: Reserve::Bytes(u64::MAX / 2),
                ..fixture::options()
            },
        )
        .unwrap();
        let writer = fixture::start(writer);
        let refused = store
            .put_verified(ContentHash::of(b"right"), Bytes::from_static(b"right"))
            .await;
        assert_matches!(refused, Err(PutError::Local(error)) if error.kind() == io::ErrorKind::StorageFull);
        store.close();
        writer.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn small_blocks_from_peers_are_checked() {
        let fixture = Fixture::new();
        let record = write(&Record::default(), 1, 5, content(b"right", None));
        fixture.persist(&[(blob(1), &record)]).await;
        let hash = ContentHash::of(b"right");
        assert_matches!(
            fixture
                .store
                .put_verified(hash, Bytes::from_static(b"wrong"))
                .await,
            Err(PutError::WrongBytes)
        );
        let large = noise(INLINE_MAX + 1, 1);
        assert_matches!(
            fixture
                .store
                .put_verified(ContentHash::of(&large), large.into())
                .await,
            Err(PutError::TooLarge)
        );
        assert!(!fixture.store.holds(hash).unwrap());
        fixture
            .store
            .put_verified(hash, Bytes::from_static(b"right"))
            .await
            .unwrap();
        let fixture = fixture.after_a_crash();
        assert!(fixture.store.holds(hash).unwrap());
        assert_eq!(fixture.store.block_bytes(), Ok(5));
    }
}
