//! The waits before a node stops, so that no request fails and no file leaves with the node.
//!
//! 1. The node fails `/readyz`, and goes on serving until its load balancers have had time to
//!    notice.
//! 2. It refuses new requests of clients, and finishes those in progress. Other nodes are still
//!    served.
//! 3. It asks other nodes to copy the files that only it keeps, and logs how many are left.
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
    last_probe: Arc<Mutex<Option<Instant>>>,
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
            last_probe: Arc::default(),
            has_begun: Arc::default(),
        }
    }

    /// Returns whether the node is about to stop.
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Records that the client at that address, which may be a load balancer, was told that this
    /// node is ready.
    pub fn on_ready(&self, address: IpAddr) {
        self.balancers.lock().on_check(address, Instant::now());
    }

    /// Records that a name server has probed this node.
    pub fn on_probe(&self) {
        *self.last_probe.lock() = Some(Instant::now());
    }

    /// Prepares the node to stop: waits for load balancers to notice, for running requests to
    /// finish, and for other nodes to copy the blocks that only this node has.
    ///
    /// `end_streams` ends the responses that never end by themselves. When `interrupted` completes,
    /// the remaining waits are skipped.
    pub async fn prepare(&self, end_streams: impl FnOnce(), interrupted: impl Future<Output = ()>) {
        let mut sole_copies =
            SoleCopies::new(self.store.clone(), self.driver.clone(), self.recent.clone());
        let steps = async {
            self.leave_balancers().await;

            self.pools.close();
            end_streams();
            let finished = timeout(REQUESTS_TIMEOUT, self.finish_requests()).await;
            if finished.is_err() {
                tracing::warn!(
                    requests = self.pools.requests_running(),
                    "some requests are still in progress, and may be cut off"
                );
            }

            if let Ok(Err(error)) = timeout(COPIES_TIMEOUT, sole_copies.replicate()).await {
                tracing::warn!(
                    "cannot check the copies of this node's files: {}",
                    error.message()
                );
            }
        };
        tokio::select! {
            () = steps => {}
            () = interrupted => {}
        }
        sole_copies.report();
    }

    /// Makes `/readyz` fail, and waits until the load balancers and name servers that check this
    /// node have had time to notice.
    async fn leave_balancers(&self) {
        self.has_begun.store(true, Ordering::Relaxed);

        let last_probe = *self.last_probe.lock();
        let has_name_server = last_probe.is_some_and(|probe| probe.elapsed() < NAME_SERVERS_WAIT);
        let min_wait = if has_name_server {
            NAME_SERVERS_WAIT
        } else {
            Duration::ZERO
        };
        let time_to_notice = self.balancers.lock().time_to_notice(Instant::now());
        let wait = time_to_notice.clamp(min_wait, BALANCERS_TIMEOUT);

        if !wait.is_zero() {
            tracing::info!(
                "failing /readyz for {wait:.1?}, so that load balancers notice; a second signal \
                 ends the wait"
            );
            sleep(wait).await;
        }
    }

    /// Waits for the requests in progress, except those whose write is durable and only waits for
    /// other nodes. The core answers those when it stops.
    async fn finish_requests(&self) {
        while let Ok(waiting_for_peers) = self.driver.look(|node, _| node.waiting_clients()).await {
            if self.pools.requests_running() <= waiting_for_peers {
                return;
            }
            sleep(POLL).await;
        }
    }
}
