//! Copies of the state of the core and the store, from which an API makes the metrics and the
//! console's first page.

use gossip_cdn_protocol::Store as _;
use gossip_cdn_protocol::io::{MemberView, Status};
use gossip_cdn_protocol::model::layout::PlacementStatus;
use gossip_cdn_store::{
    DamageCounts, FileSystem, ListPage, ListQuery, Order, Store, TrafficCounts, Usage,
};

use crate::{Error, Service};

/// The state and the counters of a node. The fields are read one after the other, not atomically.
#[derive(Debug)]
pub struct NodeSnapshot {
    /// The status of the core.
    pub status: Status,
    /// The state of placement.
    pub placement: PlacementStatus,
    /// The members, this node included.
    pub members: Vec<MemberView>,
    /// The store.
    pub store: StoreSnapshot,
}

/// The state of a store, and its counters since the node started.
#[derive(Debug)]
pub struct StoreSnapshot {
    /// How many blobs, blocks and bytes the store holds.
    pub usage: Usage,
    /// The bytes that the node offers to the network.
    pub space: u64,
    /// The file system of the data folder; `None` if it cannot be queried.
    pub disk: Option<FileSystem>,
    /// The damage that the store has found and repaired.
    pub damage: DamageCounts,
    /// The block bytes that came from other nodes.
    pub traffic: TrafficCounts,
    /// The number of commits.
    pub commits: u64,
    /// How often a disk error has made the store fail.
    pub failures: u64,
    /// How often the store was reopened after a failure.
    pub reopenings: u64,
    /// Whether the store cannot be written at the moment.
    pub is_degraded: bool,
    /// Whether requests to its remote tier are failing.
    pub is_remote_tier_failing: bool,
}

/// The summary of a node on the console's first page.
pub struct Overview {
    /// The status of the core.
    pub status: Status,
    /// The members, this node included.
    pub members: Vec<MemberView>,
    /// How many blobs exist.
    pub blobs: u64,
    /// The newest blobs.
    pub newest: ListPage,
}

impl Service {
    /// Reads the current state and counters of this node.
    pub async fn snapshot(&self) -> Result<NodeSnapshot, Error> {
        Ok(NodeSnapshot {
            status: self.driver.status().await?,
            placement: self.driver.placement().await?,
            members: self.driver.members().await?,
            store: StoreSnapshot::of(&self.store),
        })
    }

    /// Returns a summary of this node, with at most `limit` of the newest blobs.
    pub async fn overview(&self, limit: usize) -> Result<Overview, Error> {
        Ok(Overview {
            status: self.driver.status().await?,
            members: self.driver.members().await?,
            blobs: self.store.usage().live_blobs,
            newest: self.list_blobs(&ListQuery {
                order: Order::Newest,
                limit,
                ..ListQuery::default()
            })?,
        })
    }
}

impl StoreSnapshot {
    /// Reads the current state and counters of a store.
    fn of(store: &Store) -> Self {
        let (failures, reopenings) = store.error_counts();
        Self {
            usage: store.usage(),
            space: store.space().given,
            disk: store.file_system().ok(),
            damage: store.damage(),
            traffic: store.traffic(),
            commits: store.commits(),
            failures,
            reopenings,
            is_degraded: store.degraded().is_some(),
            is_remote_tier_failing: store.remote_error().is_some(),
        }
    }
}
