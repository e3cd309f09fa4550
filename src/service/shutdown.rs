//! The waits before a node stops, so that no request fails and no file leaves with the node.
//!
//! 1. The node fails `/readyz`, and goes on serving until its load balancers have had time to
//!    notice.
//! 2. It refuses new requests of clients, and finishes those in progress. Other nodes are still
//!    served.
//! 3. It has the files that no other node keeps copied, and logs how many are left.
//!
//! Each wait is bounded. Together they take at most 42 s, which leaves the rest of the shutdown
//! enough of the 60 s that the files in `deploy/` allow.

mod balancers;
mod sole_copies;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::balancers::Balancers;
use self::sole_copies::SoleCopies;
pub(crate) use self::sole_copies::describe_block;
use crate::blobs::{Blobs, RecentUploads};
use crate::pools::Pools;

/// Longest wait for load balancers.
const BALANCERS_TIMEOUT: Duration = Duration::from_secs(12);
/// The wait for name servers: four rounds of their probes.
const NAME_SERVERS_WAIT: Duration = Duration::from_secs(8);
/// Longest wait for requests in progress.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for copies.
const COPIES_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a wait checks whether it is over.
const POLL: Duration = Duration::from_millis(20);

/// The steps before a node stops. Clones share their state.
#[derive(Clone)]
pub struct Shutdown {
    store: Store,
    driver: Handle,
    pools: Pools,
    recent: RecentUploads,
    balancers: Arc<Mutex<Balancers>>,
    /// When a name server last probed this node.
    probed: Arc<Mutex<Option<Instant>>>,
    has_begun: Arc<AtomicBool>,
}

impl fmt::Debug for Shutdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shutdown")
            .field("has_begun", &self.has_begun)
            .finish_non_exhaustive()
    }
}

impl Shutdown {
    pub(crate) fn new(store: Store, blobs: &Blobs, pools: Pools) -> Self {
        let driver = blobs.driver.clone();
        let recent = blobs.recent.clone();
        Self {
            store,
            driver,
            pools,
            recent,
            balancers: Arc::default(),
            probed: Arc::default(),
            has_begun: Arc::default(),
        }
    }

    /// Whether the node is about to stop.
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Notes that the client at that address was told that this node is ready.
    pub fn on_ready(&self, address: IpAddr) {
        self.balancers.lock().on_check(address, Instant::now());
    }

    /// Notes that a name server has probed this node.
    pub fn on_probe(&self) {
        *self.probed.lock() = Some(Instant::now());
    }

    /// Runs the three steps. `end_streams` ends the responses that never end by themselves. When
    /// `interrupted` completes, the node waits no longer.
    pub async fn prepare(&self, end_streams: impl FnOnce(), interrupted: impl Future<Output = ()>) {
        let mut sole =
            SoleCopies::new(self.store.clone(), self.driver.clone(), self.recent.clone());
        let steps = async {
            self.leave_balancers().await;
            self.pools.close();
            end_streams();
            if timeout(REQUESTS_TIMEOUT, self.finish_requests())
                .await
                .is_err()
            {
                tracing::warn!(
                    requests = self.pools.requests_running(),
                    "some requests are still in progress, and may be cut off"
                );
            }
            if let Ok(Err(error)) = timeout(COPIES_TIMEOUT, sole.replicate()).await {
                tracing::warn!(
                    "cannot check the copies of this node's files: {}",
                    error.describe().2
                );
            }
        };
        tokio::select! {
            () = steps => {}
            () = interrupted => {}
        }
        sole.report();
    }

    async fn leave_balancers(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
        let is_probed = self
            .probed
            .lock()
            .is_some_and(|probed| probed.elapsed() < NAME_SERVERS_WAIT);
        let least = if is_probed {
            NAME_SERVERS_WAIT
        } else {
            Duration::ZERO
        };
        let wait = self
            .balancers
            .lock()
            .time_to_notice(Instant::now())
            .clamp(least, BALANCERS_TIMEOUT);
        if !wait.is_zero() {
            tracing::info!(
                "failing /readyz for {wait:.1?}, so that load balancers notice; a second signal \
                 ends the wait"
            );
            sleep(wait).await;
        }
    }

    /// Does not wait for clients that only wait for other nodes. They get their response when the
    /// core concludes.
    async fn finish_requests(&self) {
        while self
            .driver
            .look(|node, _| node.waiting_clients())
            .await
            .is_ok_and(|waiting| self.pools.requests_running() > waiting)
        {
            sleep(POLL).await;
        }
    }
}
