//! Response types of `/-/placement`, which reports replication settings and storage usage.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The replication settings and storage usage, as seen by this node. A block is the content of a
/// blob.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PlacementResponse {
    /// The replication factor: the number of nodes that store each block, or `all`.
    pub copies: String,
    /// How long a node may be offline, in seconds, before its data is replicated to other nodes.
    pub away: u32,
    /// The erasure code for large blocks, such as `4+2`. Null if they have whole copies.
    pub code: Option<String>,
    /// Why the nodes can no longer hold that code. Null if they can.
    pub code_error: Option<String>,
    /// The code that would need the least space on these nodes, and survive as many losses as the
    /// copies do.
    pub cheapest_code: Option<String>,
    /// How many bytes of large files the whole network can hold, after compression. Null if
    /// `copies` is `all`.
    pub usable_space: Option<u64>,
    /// This node's storage capacity, in bytes.
    pub space: u64,
    /// The number of blocks that this node stores as replicas, excluding its cache.
    pub kept: u64,
    /// How many of those are shards.
    pub shards: u64,
    /// The total size of this node's replicas, in bytes.
    pub kept_bytes: u64,
    /// How long files stay in the trash unless their bucket says otherwise, such as `7d` or `off`.
    pub trash: String,
    /// The bytes that only this node's trash needs. They count as free space.
    pub trash_bytes: u64,
    /// The size of this node's cache, in bytes.
    pub cached_bytes: u64,
    /// The number of unfinished multipart uploads that only this node can complete: those that it
    /// began in eventual buckets.
    pub unfinished_uploads: usize,
    /// The size of all unfinished multipart uploads in the network, in bytes.
    pub unfinished_bytes: u64,
    /// During a drain: the number of blocks that were found damaged on this node, and that no
    /// live node has.
    pub damaged: usize,
    /// The number of under-replicated blocks that this node stores or should store. At most
    /// 16,384 are counted.
    pub short: usize,
    /// The number of blocks in the repair queue, waiting for a transfer or a replica check. At
    /// most 16,384 are counted.
    pub open: usize,
    /// Whether this node is still scanning its blocks. If so, `short` and `open` may increase.
    pub sweeping: bool,
    /// Whether this node is being drained, which moves its data to other nodes.
    pub draining: bool,
    /// Whether other members count on this node's vote. A drained node gives it up.
    #[serde(default)]
    pub votes: bool,
    /// The number of live members that can be reached only through this node, or through other
    /// relays that are being drained.
    #[serde(default)]
    pub relayed: usize,
    /// The highest replication factor that the network could support without this node.
    pub copies_elsewhere: usize,
    /// The nodes that store replicas. Empty if `copies` is `all`.
    pub nodes: Vec<CapacityResponse>,
    /// The object store of this node, if it has one.
    pub object_store: Option<ObjectStoreResponse>,
}

/// A node's usage of its external object store.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ObjectStoreResponse {
    /// The total size of the blocks in the object store, in bytes.
    pub bytes: u64,
    /// The bytes in the object store that are also cached on the local disk.
    pub cached_bytes: u64,
    /// The bytes on the local disk that are waiting to be uploaded to the object store.
    pub unsent_bytes: u64,
    /// The number of objects that are waiting to be deleted from the object store.
    pub undeleted: u64,
    /// Whether requests to the object store are failing. The error appears only in the node's log,
    /// because it may contain an access key.
    pub failing: bool,
}

/// The storage capacity of a node.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CapacityResponse {
    /// The node id.
    pub id: String,
    /// The node's base URL.
    pub address: String,
    /// The name of the node's owner, in a closed network.
    pub owner: Option<String>,
    /// The bytes that the owner's blobs use, counting all copies. Set only if the owner is a guest
    /// (an invited owner).
    pub owner_uses: Option<u64>,
    /// The node's zone (failure domain).
    pub zone: Option<String>,
    /// Whether the node's state is `alive` or `suspect`.
    pub live: bool,
    /// The node's storage capacity in bytes, or 0 while it is being drained.
    pub space: u64,
    /// A lower bound on the node's free space, in bytes. The actual free space is less than three
    /// times this value.
    pub room: u64,
}
