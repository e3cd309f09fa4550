//! The blob operations that all APIs share: upload, restore, delete and open.
//!
//! Payload bytes go directly between the API and the store. The protocol core is involved only to create a new version,
//! or to fetch a missing payload from a peer. Records (the metadata of blobs) are read and listed directly from the
//! store.
//!
//! | file | contents |
//! |---|---|
//! | `put` | uploads |
//! | `write` | the options of a write, deletes, restores, and waiting for replication |
//! | `recent` | the latest uploads that may have only one copy |
//! | `names` | the names by which a repeated request takes effect only once |
//! | `news` | waiting for a record that is on its way here |
//! | `open`, `stream` | downloads, from the local store or from a peer |
//! | `queries` | lists of blobs, and the nodes that have their copies |
//! | `demand` | when ranges of a payload justify fetching all of it |

mod demand;
mod names;
mod news;
mod open;
mod put;
mod queries;
mod recent;
mod stream;
mod write;

use std::sync::Arc;

use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_server::pool::Pool;
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::Store;
use prometheus_client::metrics::counter::Counter;

pub(crate) use self::demand::ALWAYS_FETCHED;
pub use self::open::Opened;
pub use self::put::Arrived;
pub(crate) use self::recent::RecentUploads;
pub use self::write::{Copies, WriteOptions};
use crate::barriers::Barriers;
use crate::quota::Quotas;

/// The blob operations of a node.
#[derive(Clone)]
pub struct Blobs {
    store: Store,
    pub(crate) driver: Handle,
    /// Finishes writes even if the client is gone.
    pub(crate) tasks: Tasks,
    limits: Limits,
    pub(crate) uploads: Pool,
    pub(crate) barriers: Barriers,
    undecided: names::UndecidedRequests,
    pub(crate) recent: RecentUploads,
    pub(crate) demand: Arc<demand::ReadDemand>,
    /// The quotas that writes are checked against.
    pub quotas: Quotas,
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
    /// Uploads that were admitted, whatever became of them.
    pub admitted: Counter,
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
    /// Blobs and versions that this node has deleted because they expired.
    pub expired: Counter,
    /// Blobs and versions that it has examined for that.
    pub expiry_reads: Counter,
}

impl Blobs {
    /// Makes the blob operations of a store, whose core is behind `driver`.
    pub fn new(store: Store, driver: Handle, tasks: Tasks, limits: Limits) -> Self {
        let barriers = Barriers::new(store.clone(), driver.clone());
        Self {
            quotas: Quotas::new(store.clone(), driver.clone(), barriers.clone()),
            barriers,
            store,
            driver,
            tasks,
            uploads: Pool::new(limits.max_uploads),
            limits,
            undecided: Default::default(),
            recent: RecentUploads::default(),
            demand: Arc::new(demand::ReadDemand::new()),
            counts: Arc::default(),
        }
    }

    /// How many payloads are being received.
    pub fn uploads_running(&self) -> usize {
        self.uploads.used()
    }
}
