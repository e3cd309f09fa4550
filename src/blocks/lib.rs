//! Moves the bytes of files, block by block (proposal 0061). This crate knows nothing of buckets,
//! rights or quotas.
//!
//! ```text
//!  client ──> Receiver ──> block ──> part ──┐
//!                     └──> block ──> part ──┴──> one write takes the blocks over
//!  client <── Reader <── this disk, the cache, or another node, chosen again for each block
//! ```
//!
//! A part is a hidden record that keeps one block on several disks.
//!
//! | module | contents |
//! |---|---|
//! | `receiver` | cuts an upload into blocks while it arrives |
//! | `compression` | the format of compressed blocks |
//! | `parts` | writes blocks as parts, and removes those afterwards |
//! | `kept` | protects the blocks of a new file until its record is written |
//! | `local` | a block at this node that waits for its record |
//! | `room` | waits for room that other nodes or the remote tier are about to make |
//! | `copies` | counts the copies of files |
//! | `read` | opens and streams files |
//! | `suspects` | checks and rebuilds the pieces that have failed a read or a check |

mod compression;
mod copies;
mod kept;
mod local;
mod parts;
mod read;
mod receiver;
mod room;
mod suspects;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::stage::Stages;
use gossip_cdn_protocol::io::{NoHolder, WriteError};
use gossip_cdn_protocol::model::blocks::TooManyBlocks;
use gossip_cdn_protocol::model::encryption::KeyError;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::{BlobId, StoreError};
use gossip_cdn_runtime::driver::{Handle, Stopped};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_server::write_queue::Shed;
use gossip_cdn_store::Store;
use parking_lot::Mutex;

pub use self::copies::{CopiesOfFiles, FileCopies};
pub use self::kept::Kept;
pub use self::read::{File, Opened, Reader, SMALL_BLOCK};
pub use self::receiver::{Processing, Receiver};

/// The blocks of a node. Clones share everything.
#[derive(Clone)]
pub struct Blocks {
    store: Store,
    driver: Handle,
    /// Finishes the writes and the removal of parts, even if the client is gone.
    tasks: Tasks,
    /// The uploads whose parts a request of this process still needs: at most one for each request.
    running: Arc<Mutex<BTreeSet<UploadId>>>,
    demand: Arc<read::ReadDemand>,
    budgets: Arc<read::Budgets>,
    stages: Stages,
}

/// On how many nodes a write has to be durable, this one included, and how long to wait for the
/// others.
#[derive(Debug, Clone, Copy)]
pub struct Copies {
    /// At least 1.
    pub wanted: usize,
    /// After this time the write succeeds with fewer copies.
    pub timeout: Duration,
}

/// What the parts of an upload must know of the write that will take them over.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The blob to write; `None` for a new one.
    pub blob: Option<BlobId>,
    /// Whether the log will order the write.
    pub is_ordered: bool,
    /// The copies that the client waits for. With `None`, it waits for a second copy if a live node
    /// would keep one.
    pub copies: Option<Copies>,
}

/// Why blocks could not be read or written.
#[derive(Debug)]
pub enum Error {
    /// No holder of a block could be reached.
    NoHolder,
    /// A block is not here, and there is no room to fetch it.
    NoRoom,
    /// A block is only in the object store, which is failing.
    RemoteTierUnavailable,
    /// No other node took a block, although one would keep it.
    NoSecondCopy,
    /// The file would have too many blocks.
    TooManyBlocks,
    /// The disk is full, but the remote tier is emptying it.
    Offloading,
    /// The write queue has refused the upload.
    Shed(Shed),
    /// A part could not be written.
    Write(WriteError),
    /// The disk is full, or has failed.
    Disk(io::Error),
    /// The key for encrypting is missing.
    Key(KeyError),
    /// The store has failed.
    Store(StoreError),
    /// This node is stopping.
    Stopped,
}

impl Blocks {
    /// Creates the access to the blocks in `store`. `driver` reaches the protocol core of that
    /// store.
    pub fn new(store: Store, driver: Handle, tasks: Tasks) -> Self {
        Self {
            store,
            driver,
            tasks,
            running: Arc::default(),
            demand: Arc::new(read::ReadDemand::new()),
            stages: Stages::default(),
            budgets: Arc::default(),
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<NoHolder> for Error {
    fn from(_: NoHolder) -> Self {
        Self::NoHolder
    }
}

impl From<TooManyBlocks> for Error {
    fn from(_: TooManyBlocks) -> Self {
        Self::TooManyBlocks
    }
}
