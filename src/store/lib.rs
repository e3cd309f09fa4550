//! The storage engine of a node. Records, members, messages and small blocks are stored in one
//! embedded database (redb). Large blocks are content-addressed files next to it. To the store,
//! each block of a file is a block.
//!
//! ```text
//!  changes from the core ──> bounded queue ──> writer thread ──> journal (write-ahead log), one fsync per batch
//!                                                            └─> memtable ──checkpoint──> database tables
//!  uploads from clients ──┐
//!  transfers from peers ──┴──> block files, garbage-collected when no record refers to them
//!  readers ──────────────────> snapshots of the tables and the memtable, and open block files
//! ```
//!
//! 1. A write is acknowledged only after its commit is durable. Writes commit in the order in which
//!    they were queued.
//! 2. The record (metadata) of an upload never becomes durable before the uploaded block
//!    (content).
//! 3. A block file is synced, then renamed to its final name, and only then added to the
//!    database.
//! 4. Readers see only committed state, and never wait for the writer.
//! 5. After a disk error the store is degraded: it serves reads but refuses writes until
//!    [`Store::reopen`] succeeds.
//!
//! | module | subject |
//! |---|---|
//! | `folder` | the layout of the data folder, its lock and its format file; JSON with checksums; fault injection |
//! | `disks` | the disks that hold block files: their choice, their threads and their state |
//! | `opening` | startup and crash recovery |
//! | `database` | the database file and its checksums, the read-only degraded mode, and the return of free pages to the disk |
//! | `tables` | the schema: tables, record encoding, secondary indexes, row checksums |
//! | `journal` | the write-ahead log |
//! | `view` | snapshot reads (MVCC) over the tables and the memtables |
//! | `writer` | the write queue, group commit, checkpoints, garbage collection, cache eviction |
//! | `upload` | blocks from clients |
//! | `incoming` | resumable transfers of large blocks from peers |
//! | `blocks` | verified reads, Merkle trees, guards, the memory cache, and files that are gone |
//! | `shards` | the shards of erasure-coded blocks: their format, and their computation |
//! | `scrub` | the periodic check for bit rot |
//! | `suspects` | pieces that failed a read or a check: how they are kept, read, checked again and repaired |
//! | `space` | the storage limit, and what happens when the disk is full |
//! | `remote` | the remote tier: offloading block files to an object store |
//! | `queries` | what the protocol core reads |
//! | `log` | the log of messages and ordered writes, and its Paxos state |
//! | `list`, `objects` | paginated listings of blobs, and of the keys in a bucket |
//! | `bucket_usage` | the number of objects and bytes in each bucket |
//! | `backup` | snapshots for backups, and the data folder of a restored node |
//! | [`set_aside`] | moving a damaged database out of the way, and taking from it what is intact |

mod backup;
mod blocks;
mod bucket_usage;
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
pub use backup::{Imported, Needed, Restoration, Snapshot};
use blocks::checksums::Checksums;
pub use blocks::damage::DamageCounts;
use blocks::damage::{Damages, Evidence, Noted};
pub use blocks::file_reader::{FileReader, ReadError, fill_if_cached};
pub use blocks::guards::BlockGuard;
use blocks::guards::Guards;
use blocks::hot::Hot;
pub use blocks::tree::{decode, groups};
pub use blocks::{BlockReader, Encoder, PutError};
pub use bucket_usage::{BucketUsage, Destination, RECORD_OVERHEAD, record_cost, version_cost};
use bytes::Bytes;
use database::Database;
pub use database::health::Degraded;
pub use database::trim::Trimmer;
use disks::Disks;
pub use disks::{
    DiskError, DiskId, DiskReport, DiskSetting, DiskState, DiskUsage, Owner, owner_of_disks,
};
use folder::Folder;
use folder::faults::Faults;
pub use folder::{OpenError, checked_json, make_dir};
use gossip_cdn_protocol::log::outcome::PinChange;
use gossip_cdn_protocol::model::admission::{Credentials, Enrolment, NodeCredentials};
use gossip_cdn_protocol::model::item::{ItemHasher, RecordKey};
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::{
    BlobId, ContentHash, Member, NodeId, Payload, Persist, PublicKey, Record, StoreError,
};
use incoming::arrivals::Arrivals;
pub use incoming::arriving::{Arriving, Stalled};
pub use incoming::{Incoming, Next, RangeRequest, ReceiveError, TrafficCounts};
pub use list::{ListError, ListPage, ListQuery, Order, Which};
pub use log::{Log, LogSize, PAGE_BYTES};
pub use objects::schedule::{ScheduledTask, Sighting, Subject};
pub use objects::versions::VersionPage;
pub use objects::{KeyPage, KeyQuery, ListedObject};
use parking_lot::Mutex;
use redb::Error;
pub use remote::{Offloader, RemoteTier, RemoteTierError, RemoteUsage};
pub use scrub::{Pace, Scrub, ScrubState, Scrubber};
use serde::{Deserialize, Serialize};
pub use shards::striping::{Stripe, Striping};
pub use space::{Booking, HttpCache};
pub use suspects::Suspect;
use tokio::sync::{Semaphore, watch};
pub use upload::{Observer, Stored, Upload};
use view::{Memtables, View};
pub use writer::Writer;
use writer::queue::{BlockRow, Queue, Request};
pub use writer::queue::{Reply, Room};

/// Largest block kept inside the database, in bytes. Larger ones are files.
pub const INLINE_MAX: usize = 65_472;
// Peers ask in batches for exactly the blocks that are kept inside the database.
const _: () = assert!(INLINE_MAX as u64 == gossip_cdn_protocol::placement::transfer::SMALL);

/// A store that failed on a full disk is reopened once this many bytes are free, even if the
/// reserve is larger. A guess: a few commits of the greatest size.
const ENOUGH: u64 = 64 << 20;
/// That store is not reopened with fewer bytes free than this, even if there is no reserve.
const LEAST: u64 = 1 << 20;

/// How much of the disk is kept free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reserve {
    /// 5 % of the disk or 1 GiB, whichever is less.
    #[default]
    Usual,
    /// That many bytes.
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
    /// Most bytes of blocks; if `None`, only the disk limits them.
    pub space: Option<u64>,
    /// An Ed25519 seed from a secure random source, used if the folder is new or takes a new key.
    pub fresh_key: [u8; 32],
    /// Whether the node replaces its key. The old key signs the new one, so it keeps its id in its
    /// closed network.
    pub new_key: bool,
    /// How the node comes into a closed network, or which key of that network it trusts from now
    /// on.
    pub entry: Option<Enrolment>,
    /// Whether to fail with [`OpenError::OpenNetwork`] if a node of an open network has used the
    /// folder.
    pub refuses_open_folder: bool,
}

impl Options {
    /// A store with a small cache, no reserve and no limit.
    pub fn small(cluster: &str, fresh_key: [u8; 32]) -> Self {
        Self {
            cluster: cluster.into(),
            cache_bytes: 1 << 20,
            reserve: Reserve::Bytes(0),
            space: None,
            fresh_key,
            new_key: false,
            entry: None,
            refuses_open_folder: false,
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
    /// The identity of the node with that key and incarnation. `node_credentials` are those that it
    /// had before.
    fn new(
        secret: [u8; 32],
        incarnation: u64,
        node_credentials: Option<&NodeCredentials>,
        entry: Option<&Enrolment>,
    ) -> Self {
        let key = SecretKey::from(secret);
        let node_credentials = node_credentials
            .map(|node_credentials| node_credentials.renewed(&key, entry))
            .or_else(|| entry?.node_credentials(&key));
        let PublicKey(public) = node_credentials
            .as_ref()
            .map_or(key.public(), |node_credentials| node_credentials.first);
        Self {
            secret,
            public,
            id: NodeId::from_public_key(&public),
            incarnation,
            node_credentials,
        }
    }

    /// Whether the node belongs to a closed network, and its admission is for its present identity.
    pub fn is_admitted(&self) -> bool {
        self.node_credentials
            .as_ref()
            .is_some_and(NodeCredentials::is_admitted)
    }

    /// The owner of the node. All nodes of an open network belong to the founder.
    pub fn owner(&self) -> OwnerId {
        self.node_credentials
            .as_ref()
            .map_or(OwnerId::FOUNDER, |credentials| {
                credentials.admission.owner()
            })
    }

    /// What the core needs to sign; `None` in an open network.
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
    /// Blocks here.
    pub blocks: u64,
    /// Bytes of these blocks.
    pub block_bytes: u64,
    /// Missing blocks whose copy here was damaged.
    pub damaged: u64,
    /// The blocks here that are cache.
    pub cached: u64,
    /// Bytes of these blocks.
    pub cached_bytes: u64,
    /// Shards that this node keeps. They are among the blocks.
    pub shards: u64,
    /// Shards whose files are damaged or gone. They count again if their disk returns.
    pub lost_shards: u64,
    /// Pieces that stay on their disks, but do not count as here until they verify again.
    #[serde(default)]
    pub suspects: u64,
    /// Objects that a catch-up has dropped, and that can still be salvaged.
    pub dropped: u64,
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
    /// Whether anything can make way: cache, or spare files.
    fn has_evictable(&self) -> bool {
        self.cached > 0 || self.remote.is_some_and(|remote| remote.spare_bytes > 0)
    }
}

/// The size and the free space of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// All its bytes.
    pub size: u64,
    /// Bytes free, the reserve and the headroom included.
    pub free: u64,
    /// Bytes that records and messages leave free.
    pub reserve: u64,
    /// Bytes above the reserve that blocks leave free for records and messages. None if there is
    /// no reserve.
    pub headroom: u64,
}

/// A period in which no queued request is lost. It ends when the store fails and is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation(u64);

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
    identity: Mutex<Identity>,
    recent: Memtables,
    /// The summary of the records, counted at the opening. `None` once it was read or a batch wrote
    /// something.
    counted: Mutex<Option<Summary>>,
    /// Whether all records were checked since the opening.
    is_verified: AtomicBool,
    hot: Hot,
    shard_hashes: shards::RecentHashes,
    computed_trees: suspects::unverified::ComputedTrees,
    /// The memory for the buffers of uploads, in bytes.
    buffer_budget: Arc<Semaphore>,
    space: space::SpaceState,
    remote: OnceLock<Arc<remote::RemoteLink>>,
    /// Bytes that the journal has and the tables do not.
    journal_backlog: AtomicU64,
    /// Most bytes by which the tables grow when they take the backlog.
    owed: AtomicU64,
    /// Bytes that are about to be written to block files.
    claimed: AtomicU64,
    /// About how many bytes of the database small blocks have freed since the last trim, and not
    /// taken again.
    freed: AtomicU64,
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
    /// Whether no store was ever opened in that folder. A folder that cannot be read is not new.
    pub fn is_new(dir: &Path) -> bool {
        matches!(folder::format_file_path(dir).try_exists(), Ok(false))
    }

    /// Opens the folder and creates what is missing. Locks and checks it, raises the incarnation
    /// durably, and sweeps what a crash left.
    pub fn open(dir: &Path, options: Options) -> Result<(Self, Writer), OpenError> {
        Self::open_with(dir, options, Faults::default())
    }

    /// The same, on a disk that may fail as a test plans it.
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

    /// Why the store cannot write at the moment; `None` if it can.
    pub fn degraded(&self) -> Option<Degraded> {
        self.shared.database.health.degraded()
    }

    /// Watches [`Self::degraded`].
    pub fn watch_degraded(&self) -> watch::Receiver<Option<Degraded>> {
        self.shared.database.health.watch()
    }

    /// Whether the store failed because the disk was full, and too little is free to reopen it. It
    /// needs as much as the reserve, but at least 1 MiB and at most 64 MiB.
    pub fn is_too_full(&self) -> bool {
        let wanted = |disk: FileSystem| disk.reserve.clamp(LEAST, ENOUGH);
        self.degraded().is_some_and(|degraded| degraded.no_room)
            && self
                .file_system()
                .is_ok_and(|disk| disk.free < wanted(disk))
    }

    /// How often the store failed since the start, and how often it was opened again.
    pub fn error_counts(&self) -> (u64, u64) {
        self.shared.database.health.counts()
    }

    /// The present generation of the store. [`Self::reopen`] begins a new one.
    pub fn generation(&self) -> Generation {
        self.shared.generation()
    }

    /// The identity of this node. It changes with every opening, and when the node takes another
    /// key.
    pub fn identity(&self) -> Identity {
        self.shared.identity.lock().clone()
    }

    /// Takes another key, made from a secure random seed, after everything queued. The key is
    /// durable when this returns.
    pub async fn take_key(&self, secret: [u8; 32]) -> Result<(), StoreError> {
        self.shared
            .queue
            .ask(|reply| Request::Key(secret, reply))
            .await
    }

    async fn put_meta(&self, name: &'static str, value: &impl Serialize) -> Result<(), StoreError> {
        let json = tables::to_json(&[], value).map_err(|error| StoreError(error.to_string()))?;
        self.shared
            .queue
            .ask(|reply| Request::Meta(name, json, reply))
            .await
    }

    /// The persisted members, in the order of their node ids.
    pub fn members(&self) -> Result<Vec<Member>, StoreError> {
        reading(|| {
            self.shared
                .view()?
                .range(tables::MEMBERS, ..)?
                .map(|row| tables::from_json(row?.1.value()))
                .collect()
        })
    }

    /// The addresses that were introduced by hand and never answered.
    pub fn contacts(&self) -> Result<Vec<String>, StoreError> {
        reading(|| self.shared.view()?.meta(tables::CONTACTS)).map(Option::unwrap_or_default)
    }

    /// Closes the store to further changes. The writer commits what is queued and ends.
    pub fn close(&self) {
        self.shared.queue.close();
        self.shared.database.marks.cancel();
    }

    /// The key of a blob's record, whether the record exists or not.
    pub fn key(&self, blob: BlobId) -> RecordKey {
        self.shared.hasher.key(blob)
    }

    /// The committed record of a blob.
    pub fn blob(&self, blob: BlobId) -> Result<Option<Record>, StoreError> {
        gossip_cdn_protocol::Store::record(self, self.key(blob))
    }

    /// The committed record of a blob, and a view of its blocks as of the same commit.
    pub fn read_view(&self, blob: BlobId) -> Result<Option<(Record, ReadView)>, StoreError> {
        reading(|| {
            let noted = self.shared.damages.noted();
            let view = self.shared.view()?;
            let record = view.record(self.key(blob))?;
            Ok(record.map(|record| {
                (
                    record,
                    ReadView {
                        shared: Arc::clone(&self.shared),
                        noted,
                        view,
                    },
                )
            }))
        })
    }

    /// A page of blobs.
    pub fn list(&self, query: &ListQuery) -> Result<ListPage, ListError> {
        reading(|| Ok(list::page(&self.shared, query)))?
    }

    /// A block; `None` if it is not here or its copy is damaged. A small block is verified at
    /// once, and a large one whenever its bytes are read.
    pub fn block(&self, hash: ContentHash) -> Result<Option<BlockReader>, StoreError> {
        blocks::open(&self.shared, None, hash)
    }

    /// Takes a small block from a peer. It is durable when this returns, unless nothing names or
    /// pins it. Like an upload, it fails with [`io::ErrorKind::StorageFull`] if the disk has no
    /// room for it.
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
        // A condemned block is still visible until the commit that removes it.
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

    /// Block bytes received from other nodes since the start.
    pub fn traffic(&self) -> TrafficCounts {
        *self.shared.traffic.lock()
    }

    /// Guards a block for a write that names it without bringing its bytes. If it is here
    /// afterwards, it stays. Blocks while it is being removed.
    pub fn guard(&self, hash: ContentHash) -> BlockGuard {
        let guard = BlockGuard::new(&self.shared, hash);
        self.shared.guards.wait_for_deletion(hash);
        guard
    }

    /// The same, but the copy may become cache. It is not evicted.
    pub fn pin_as_cache(&self, hash: ContentHash) -> BlockGuard {
        self.guard(hash).into_cache_guard()
    }

    /// Guards a block for a reader who will open it later. Never blocks, so a garbage collection
    /// under way still removes it.
    pub fn pin_for_reader(&self, hash: ContentHash) -> BlockGuard {
        BlockGuard::new(&self.shared, hash)
    }

    /// Guards the blocks that `persist` pins durably. Hold the result until the persist
    /// is committed, because a transfer may bring the bytes before that. Never blocks.
    pub fn pin_ahead(&self, persist: &Persist) -> Vec<BlockGuard> {
        newly_pinned(persist)
            .map(|hash| BlockGuard::new(&self.shared, hash))
            .collect()
    }

    /// How much of the data folder's file system is free, and how much of that is the reserve.
    pub fn file_system(&self) -> io::Result<FileSystem> {
        self.shared.file_system()
    }

    /// Counts of the damage found and repaired since the start.
    pub fn damage(&self) -> DamageCounts {
        DamageCounts {
            corrected_bits: self.shared.database.health.corrected_bits(),
            ..self.shared.damages.count(|counts| *counts)
        }
    }

    /// How many commits were made since the start. Each is synced to the disk.
    pub fn commits(&self) -> u64 {
        self.shared.commits.load(Ordering::Relaxed)
    }

    /// How much is stored.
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
    /// A block of the blob for a client, like [`Store::block`]. A block that is read often
    /// comes from memory.
    pub fn block(self, hash: ContentHash) -> Result<Option<BlockReader>, StoreError> {
        let Self {
            shared,
            noted,
            view,
        } = self;
        if let Some(bytes) = shared
            .hot
            .get(hash)
            .filter(|_| !shared.damages.is_noted(hash))
        {
            shared.space.on_read(hash);
            return Ok(Some(BlockReader::Inline(bytes)));
        }
        let reader = blocks::open(
            &shared,
            Some(view).filter(|_| !noted.contains_key(&hash)),
            hash,
        )?;
        if let Some(BlockReader::File(file)) = &reader
            && let Some(object) = file.object()
        {
            object.recall();
        }
        let Some(reader) = reader else {
            return Ok(None);
        };
        shared.space.on_read(hash);
        Ok(Some(shared.hot.keep(hash, reader)))
    }
}

impl Shared {
    /// Notes that the copy of a block is damaged. The block is no longer here for readers, and
    /// the next commit makes it a suspect.
    fn note_damage(&self, hash: ContentHash, evidence: Evidence) {
        if let Evidence::File(location, SuspectCause::ReadError) = evidence
            && let Some(disk) = self.online_disk(location.disk)
        {
            disk.on_read_error();
        }
        self.damages.note(hash, evidence);
        self.queue.wake();
    }

    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        if self.damages.is_noted(hash) {
            return Ok(false);
        }
        reading(|| self.view()?.has(tables::BLOCKS, &hash.0))
    }

    /// Takes the blocks that waited for these records or pins. From now on they are written with
    /// them, even if their guards are dropped.
    fn take_waiting(self: &Arc<Self>, persist: &Persist) -> Vec<BlockRow> {
        let blocks = persist
            .records
            .iter()
            .flat_map(|change| change.record.payloads())
            .filter_map(Payload::only_block);
        let rows = blocks
            .map(|block| block.hash)
            .chain(newly_pinned(persist))
            .filter_map(|hash| Some(BlockRow::small(self, hash, self.guards.take_waiting(hash)?)));
        rows.collect()
    }

    /// Everything that is committed, as of now.
    fn view(&self) -> Result<View, Error> {
        self.recent.view(|| self.database.begin_read())
    }

    fn generation(&self) -> Generation {
        Generation(self.generations.load(Ordering::Relaxed))
    }
}

fn newly_pinned(persist: &Persist) -> impl Iterator<Item = ContentHash> {
    persist.pins.iter().filter_map(|change| {
        if let PinChange::Add(pin) = change {
            Some(pin.hash)
        } else {
            None
        }
    })
}

/// Reads the database. redb may panic on a damaged page, and that becomes an error like any other.
fn reading<T>(read: impl FnOnce() -> Result<T, Error>) -> Result<T, StoreError> {
    unless_damaged(read).map_err(store_error)
}

/// The same, with an error of redb.
fn unless_damaged<T>(act: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let damaged = |_| Err(Error::Corrupted("a database page is corrupt".to_owned()));
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(damaged)
}

/// Converts an error of redb.
fn store_error(error: Error) -> StoreError {
    StoreError(error.to_string())
}

#[cfg(test)]
mod tests {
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
        assert!(
            matches!(refused, Err(PutError::Local(error)) if error.kind() == io::ErrorKind::StorageFull)
        );
        store.close();
        writer.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn small_blocks_from_peers_are_checked() {
        let fixture = Fixture::new();
        let record = write(&Record::default(), 1, 5, content(b"right", None));
        fixture.persist(&[(blob(1), &record)]).await;
        let hash = ContentHash::of(b"right");
        assert!(matches!(
            fixture
                .store
                .put_verified(hash, Bytes::from_static(b"wrong"))
                .await,
            Err(PutError::WrongBytes)
        ));
        let large = noise(INLINE_MAX + 1, 1);
        assert!(matches!(
            fixture
                .store
                .put_verified(ContentHash::of(&large), large.into())
                .await,
            Err(PutError::TooLarge)
        ));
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
