//! The JSON of `/-/placement`.

use serde::Serialize;
use utoipa::ToSchema;

/// Placement as this node sees it.
#[derive(Debug, Serialize, ToSchema)]
pub struct PlacementResponse {
    /// How many nodes keep each payload: a number, or `all`.
    pub copies: String,
    /// After so many seconds other nodes take over from one that is dead or has left.
    pub away: u32,
    /// Bytes that this node gives to payloads.
    pub space: u64,
    /// Payloads that it keeps.
    pub kept: u64,
    /// Their bytes.
    pub kept_bytes: u64,
    /// Bytes of its cache.
    pub cached_bytes: u64,
    /// Payloads that it keeps or should keep, and that have too few copies on live nodes; at most 16,384 are counted.
    pub short: usize,
    /// Payloads that it will fetch, hand off, or count again; likewise.
    pub open: usize,
    /// Whether it is going through all payloads, so that both numbers may still grow.
    pub sweeping: bool,
    /// Whether it is being drained.
    pub draining: bool,
    /// The most copies that the other nodes could keep without this one.
    pub copies_elsewhere: usize,
    /// The nodes that keep payloads; none while `copies` is `all`.
    pub nodes: Vec<CapacityResponse>,
    /// The object store of this node, if it has one.
    pub object_store: Option<ObjectStoreResponse>,
}

/// What a node has in its object store.
#[derive(Debug, Serialize, ToSchema)]
pub struct ObjectStoreResponse {
    /// Bytes of the payloads there.
    pub bytes: u64,
    /// Those of them that are on the disk too.
    pub cached_bytes: u64,
    /// Bytes that wait on the disk to be sent.
    pub unsent_bytes: u64,
    /// Objects that wait to be deleted.
    pub undeleted: u64,
    /// Whether requests to it fail. Only the node's log says why, because the reason may quote an access key.
    pub failing: bool,
}

/// What a node gives.
#[derive(Debug, Serialize, ToSchema)]
pub struct CapacityResponse {
    /// Its id.
    pub id: String,
    /// Its base URL.
    pub address: String,
    /// Its owner, in a closed network.
    pub owner: Option<String>,
    /// If that is a guest: the bytes of the guest's blobs, copies counted.
    pub owner_uses: Option<u64>,
    /// Its zone.
    pub zone: Option<String>,
    /// Whether it is alive or suspect.
    pub live: bool,
    /// Bytes that it gives; 0 while it is drained.
    pub space: u64,
    /// It has room for at least so many bytes, and for less than three times as many.
    pub room: u64,
}
