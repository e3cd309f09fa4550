//! The blob operations that every API shares: receive and publish payloads, restore, delete and open blobs. They do not
//! depend on HTTP.
//!
//! Payload bytes go directly between the API and the store. The core handles writes and fetches. Records are read and
//! listed from the store itself.
//!
//! | file | contents |
//! |---|---|
//! | [`put`] | receiving payloads, and the writes that publish them |
//! | [`write`] | conditions, deleting, restoring, making a write visible |
//! | [`open`], [`stream`], [`buffers`] | sending payloads that are here or arriving |

mod buffers;
mod open;
mod put;
mod stream;
mod write;

use std::io;
use std::sync::Arc;

use gossip_cdn_protocol::StoreFault;
use gossip_cdn_protocol::io::{NoHolder, WriteFault};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::Store;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;

pub use self::open::Opened;
pub use self::put::Arrived;
pub use self::write::{Condition, Copies};
use gossip_cdn_runtime::driver::Handle;

/// The blob operations of a node.
#[derive(Clone)]
pub struct Blobs {
    store: Store,
    driver: Handle,
    /// Finishes writes even if the client is gone.
    tasks: Tasks,
    limits: Limits,
    uploads: Arc<Semaphore>,
    /// The counters of the traffic.
    pub counts: Arc<Counts>,
}

/// Limits of uploads.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Largest payload, in bytes.
    pub max_blob: u64,
    /// Most payloads received at once.
    pub max_uploads: usize,
}

/// The traffic between clients and this node since its start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Payloads published.
    pub uploads: Counter,
    /// Their bytes.
    pub uploaded_bytes: Counter,
    /// Payloads opened.
    pub downloads: Counter,
    /// Of them, those that were not on this node yet.
    pub downloads_missed: Counter,
    /// Bytes of payloads sent; each API counts its own.
    pub downloaded_bytes: Counter,
}

/// Why a payload is not taken, published or opened.
#[derive(Debug)]
pub enum BlobFault {
    /// It has more than this many bytes.
    TooLarge(u64),
    /// The disk has no room left except the reserve.
    DiskFull,
    /// Too many uploads are running.
    TooManyUploads,
    /// The payload is not here, and there is no room to fetch it.
    NoRoom,
    /// No holder of the payload could be reached.
    NoHolder,
    /// The payload is only in the object store, which fails.
    VaultAway,
    /// The write was not done.
    Write(WriteFault),
    /// The write is durable here, but no other node has confirmed its copy.
    NoSecondCopy,
    /// This node is stopping.
    Stopped,
    /// The store fails.
    Store(StoreFault),
    /// The disk fails.
    Disk(io::Error),
}

impl Blobs {
    /// Makes the blob operations of a store, whose core is behind `driver`.
    pub fn new(store: Store, driver: Handle, tasks: Tasks, limits: Limits) -> Self {
        Self { store, driver, tasks, uploads: Arc::new(Semaphore::new(limits.max_uploads)), limits, counts: Arc::default() }
    }

    /// How many payloads are being received.
    pub fn uploads_running(&self) -> usize {
        self.limits.max_uploads.saturating_sub(self.uploads.available_permits())
    }
}

impl BlobFault {
    /// Converts an error of the disk. A full disk has a fault of its own.
    pub fn of_disk(error: io::Error) -> Self {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) { Self::DiskFull } else { Self::Disk(error) }
    }
}

impl From<WriteFault> for BlobFault {
    fn from(fault: WriteFault) -> Self {
        Self::Write(fault)
    }
}

impl From<StoreFault> for BlobFault {
    fn from(fault: StoreFault) -> Self {
        Self::Store(fault)
    }
}

impl From<NoHolder> for BlobFault {
    fn from(NoHolder: NoHolder) -> Self {
        Self::NoHolder
    }
}
