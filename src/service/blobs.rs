//! The blob operations that all APIs share: upload, copy, restore and delete.
//!
//! Bytes go between the API and the store through [`gossip_cdn_blocks`]. The protocol core is
//! involved only to create a new version, or to fetch a missing block from a peer. Records (the
//! metadata of blobs) are read and listed directly from the store.
//!
//! | file | contents |
//! |---|---|
//! | `put` | uploads |
//! | `write` | the options of a write, deletes, restores, and waiting for replication |
//! | `recent` | the latest uploads that may have only one copy |
//! | `names` | the names by which a repeated request takes effect only once |
//! | `in_transit` | waiting for a record that is on its way here |
//! | `old` | keeping the blobs of an open network public after it was locked |
//! | `queries` | lists of blobs, and the nodes that have their copies |

mod in_transit;
mod names;
mod old;
mod put;
mod queries;
mod recent;
mod write;

use std::sync::Arc;

use gossip_cdn_blocks::Blocks;
pub use gossip_cdn_blocks::{Copies, Kept, Opened, Target};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_server::pool::Pool;
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_server::write_queue::{QueueStatus, WriteQueue};
use gossip_cdn_store::Store;
use prometheus_client::metrics::counter::Counter;

pub use self::put::{Arrived, Shape};
pub(crate) use self::recent::RecentUploads;
pub use self::write::WriteOptions;
use crate::Settings;
use crate::admin::audit::Trail;
use crate::auth::Authorizer;
use crate::barriers::Barriers;
use crate::encryption::Encryption;
use crate::quota::Quotas;

/// The blob operations of a node.
#[derive(Clone)]
pub struct Blobs {
    pub(crate) store: Store,
    pub(crate) driver: Handle,
    /// Runs writes to their end even if the client disconnects.
    pub(crate) tasks: Tasks,
    limits: Limits,
    /// The slots of the uploads that `queue` has admitted.
    pub(crate) uploads: Pool,
    queue: WriteQueue,
    pub(crate) authorizer: Authorizer,
    pub(crate) barriers: Barriers,
    pub(crate) encryption: Encryption,
    pub(crate) trail: Trail,
    undecided: names::UndecidedRequests,
    pub(crate) recent: RecentUploads,
    pub(crate) blocks: Blocks,
    /// The quotas that writes are checked against.
    pub quotas: Quotas,
    /// The counters of the traffic.
    pub counts: Arc<Counts>,
}

/// Limits of uploads.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum size of a payload, in bytes.
    pub max_blob: u64,
    /// The maximum number of concurrent uploads.
    pub max_uploads: usize,
}

/// The traffic between clients and this node since its start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Uploads that were admitted, whatever became of them.
    pub admitted: Counter,
    /// Uploads that were published.
    pub uploads: Counter,
    /// The bytes of the published uploads.
    pub uploaded_bytes: Counter,
    /// Downloads that have begun.
    pub downloads: Counter,
    /// Downloads whose bytes were not on this node yet.
    pub downloads_missed: Counter,
    /// The bytes sent in downloads; each API counts its own.
    pub downloaded_bytes: Counter,
    /// Blobs and versions that this node has deleted because they expired.
    pub expired: Counter,
    /// Blobs and versions that this node has examined to see whether they have expired.
    pub expiry_reads: Counter,
}

impl Blobs {
    /// Creates the blob operations for a store, and for the protocol core behind `driver`.
    pub fn new(store: Store, driver: Handle, tasks: Tasks, settings: &Settings) -> Self {
        let limits = settings.limits;
        let barriers = Barriers::new(store.clone(), driver.clone());
        let uploads = Pool::new(limits.max_uploads);
        Self {
            quotas: Quotas::new(store.clone(), driver.clone(), barriers.clone()),
            blocks: Blocks::new(store.clone(), driver.clone(), tasks.clone()),
            encryption: Encryption::new(store.clone(), driver.clone()),
            authorizer: Authorizer::new(store.clone(), driver.clone()),
            trail: Trail::new(settings),
            barriers,
            store,
            driver,
            tasks,
            queue: WriteQueue::new(uploads.clone()),
            uploads,
            limits,
            undecided: Default::default(),
            recent: RecentUploads::default(),
            counts: Arc::default(),
        }
    }

    /// Counts a download in the metrics, and returns `opened` unchanged.
    pub(crate) fn count(&self, opened: Opened) -> Opened {
        self.counts.downloads.inc();
        if !opened.is_hit {
            self.counts.downloads_missed.inc();
        }
        opened
    }

    /// Returns how many uploads have been admitted, and have not ended.
    pub fn uploads_running(&self) -> usize {
        self.uploads.used()
    }

    /// Returns the state of the queue in which uploads wait for their turn.
    pub fn queue_status(&self) -> QueueStatus {
        self.queue.status()
    }
}
