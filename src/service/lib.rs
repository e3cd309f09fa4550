//! The service layer: the logic that all APIs share, independent of any HTTP framework.
//!
//! An API parses a request, calls [`Service`], and formats the result or the [`Error`]. A rule that
//! two APIs need is written here, once. The store and the protocol core are private to this crate,
//! so that no API can bypass a rule.
//!
//! - [`auth`]: authentication and authorization.
//! - [`quota`]: limits on what a bucket may hold and a key may write.
//! - [`barriers`]: when a read must first bring the local store up to date.
//! - [`read`]: finding a version and its bytes.
//! - [`blobs`]: uploading, copying and deleting blobs.
//! - [`buckets`]: buckets and their settings.
//! - [`media`]: the media type of an upload.
//! - [`encryption`]: the keys of the owner, and what is encrypted with them.
//! - [`multipart`]: multipart uploads.
//! - [`jobs`]: background jobs, and which node runs each of them.
//! - [`sites`]: the records and host names of sites, and their releases.
//! - [`webhooks`]: the receivers of bucket events, and their queues.
//! - [`messages`]: sending, listing and following messages.
//! - [`pools`]: the limited resources that clients share.
//! - [`admin`]: what operators see and change, such as the status and the members; the consequences
//!   of changes, and the audit trail.
//! - [`network`]: queries about other nodes, replication and capacity, and recovery from a lost
//!   majority.
//! - [`health`]: whether the files of the network have their copies.
//! - [`trash`]: listing, restoring and erasing deleted and overwritten files.
//! - [`readiness`]: whether a node is fit to serve.
//! - [`shutdown`]: what a node waits for before it stops.
//! - [`backup`]: a consistent copy of the running node.

pub mod admin;
pub mod auth;
pub mod backup;
pub mod barriers;
pub mod blobs;
pub mod buckets;
pub mod encryption;
mod error;
pub mod health;
pub mod jobs;
pub mod media;
pub mod messages;
pub mod multipart;
pub mod network;
pub mod pools;
pub mod quota;
pub mod read;
pub mod readiness;
mod settings;
pub mod shutdown;
pub mod sites;
pub mod trash;
pub mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_blocks::Reader;
use gossip_cdn_protocol::{NodeId, Store as _, WallTime};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_runtime::peers::reports::Reports;
use gossip_cdn_runtime::peers::{Peers, own_key};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::Store;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::auth::AuthState;
use self::barriers::Barriers;
use self::blobs::Blobs;
use self::buckets::Buckets;
use self::encryption::Encryption;
pub use self::error::{Error, ErrorKind};
use self::health::{DataHealth, FileChecker};
use self::jobs::Assignments;
use self::multipart::MultipartUploads;
use self::pools::Pools;
use self::read::capture_times::CaptureTimes;
use self::readiness::Links;
pub use self::settings::Settings;
use self::shutdown::Shutdown;
use self::sites::SiteRecords;

/// The operations of a node. Each HTTP worker has its own instance; all instances share everything
/// but `peers` and `reader`.
pub struct Service {
    /// The records and blocks of this node.
    store: Store,
    /// The protocol core.
    driver: Handle,
    /// This worker's connections to other nodes.
    pub peers: Peers,
    /// Reads files from the local store, or from other nodes through `peers`.
    reader: Reader,
    /// The operator's settings.
    pub settings: Arc<Settings>,
    /// The read barriers.
    pub barriers: Barriers,
    /// The blob operations.
    pub blobs: Blobs,
    /// The buckets of this node's owner.
    pub buckets: Buckets,
    /// The data keys of this node's owner.
    pub encryption: Encryption,
    /// The host names of buckets, and what was parsed of their releases.
    pub sites: Arc<SiteRecords>,
    /// The multipart uploads.
    pub multipart: MultipartUploads,
    /// Counts the copies of all files.
    pub health: DataHealth,
    /// The caches and counters of authentication.
    pub auth: Arc<AuthState>,
    /// The limits on requests, buffered bodies, zip archives and event streams.
    pub pools: Pools,
    /// The steps before the node stops.
    pub shutdown: Shutdown,
    /// Has one permit, so that only one backup runs at a time.
    backups: Arc<Semaphore>,
    /// The status reports of other nodes.
    reports: Arc<Reports>,
    /// The state of the links to other nodes.
    links: Links,
    /// How this node fares with the jobs that one node does for all.
    assignments: Assignments,
    /// The cache of the times at which photos and videos were taken.
    capture_times: CaptureTimes,
    started: Instant,
}

impl Service {
    /// Returns the network's time, or the time on this node's clock if the network's time is
    /// unknown.
    pub fn now(&self) -> WallTime {
        self.driver.now()
    }

    /// Returns the network's time, or `None` if it is unknown. Only this time may make something
    /// expire.
    pub fn reached_time(&self) -> Option<WallTime> {
        self.driver.reached_time()
    }

    /// Returns whether the disk of the data folder has room outside its reserve.
    pub fn has_room(&self) -> bool {
        self.store.has_room(0)
    }

    /// Returns the time on this node's own clock if that is known to be more than a second off, and
    /// otherwise `None`.
    pub fn wrong_clock(&self) -> Option<WallTime> {
        let (network_time, local_time) = self.driver.network_time();
        let is_off = network_time.correct(local_time) != local_time;
        is_off.then_some(local_time.wall)
    }

    /// Creates the shared state, and returns a function that each worker calls on its own thread to
    /// get its instance. `tasks` finishes the writes of clients that have disconnected.
    pub fn factory(
        store: Store,
        driver: Handle,
        settings: Settings,
        tasks: Tasks,
    ) -> impl Fn() -> Self + Clone + Send {
        let blobs = Blobs::new(store.clone(), driver.clone(), tasks, &settings);
        let buckets = Buckets::new(store.clone(), blobs.clone(), settings.ignore_acls);
        let checker = FileChecker {
            store: store.clone(),
            driver: driver.clone(),
            blocks: blobs.blocks.clone(),
            owner: buckets.owner,
        };
        let health = DataHealth::new(checker);
        let multipart = MultipartUploads::new(store.clone(), blobs.clone(), buckets.clone());
        let auth = Arc::new(AuthState::new(settings.failed_logins));
        let pools = Pools::new(&settings);
        let settings = Arc::new(settings);
        let shutdown = Shutdown::new(store.clone(), &blobs, pools.clone());
        let backups = Arc::new(Semaphore::new(1));
        let sites = Arc::new(SiteRecords::new());
        let reports = Arc::new(Reports::default());
        let links = Links::default();
        let assignments = Assignments::default();
        let capture_times = CaptureTimes::default();
        let started = Instant::now();

        move || {
            // Connections cannot be shared between threads, so each worker has its own.
            let peers = Peers::new(&own_key(&store), driver.routes().clone());
            let reader = Reader::new(
                blobs.blocks.clone(),
                peers.clone(),
                settings.cluster.clone(),
            );
            Self {
                reader,
                peers,
                store: store.clone(),
                driver: driver.clone(),
                settings: Arc::clone(&settings),
                barriers: blobs.barriers.clone(),
                blobs: blobs.clone(),
                buckets: buckets.clone(),
                encryption: blobs.encryption.clone(),
                sites: Arc::clone(&sites),
                multipart: multipart.clone(),
                health: health.clone(),
                auth: Arc::clone(&auth),
                pools: pools.clone(),
                shutdown: shutdown.clone(),
                backups: Arc::clone(&backups),
                reports: Arc::clone(&reports),
                links: links.clone(),
                assignments: assignments.clone(),
                capture_times: capture_times.clone(),
                started,
            }
        }
    }

    /// Returns the id of this node. It changes if the node has to replace its key.
    pub fn id(&self) -> NodeId {
        self.store.identity().id
    }

    /// Returns how long this node has been serving.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}
