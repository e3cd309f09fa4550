//! Response types of the HTTP cache: its counters in `GET /-/status`, and `POST /-/purges`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the HTTP cache of a node holds, and what it has done since the node started.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CacheResponse {
    /// The bytes on the disk.
    pub bytes: u64,
    /// The number of cached URLs, plus that of the slices of large bodies.
    pub items: usize,
    /// The origins of all sites, by `SITE/ORIGIN`.
    pub origins: BTreeMap<String, OriginResponse>,
}

/// The health and the counters of one origin.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OriginResponse {
    /// The first domain of its site.
    pub domain: String,
    /// Its base URLs, in the order in which they are used.
    pub urls: Vec<String>,
    /// Those of them that are down, as seen from this node.
    pub down: Vec<String>,
    /// The zone whose nodes are meant to fetch for all others, or null.
    pub shield: Option<String>,
    /// The requests of clients, by their result: `hit`, `stale`, `revalidated`, `miss`, `bypass` or
    /// `error`.
    pub requests: BTreeMap<String, u64>,
    /// The share of those requests that this node answered from its own cache without asking, from
    /// 0 to 1.
    pub hit_rate: f64,
    /// The requests that this node sent to the origin, for clients and for other nodes.
    pub origin_requests: u64,
    /// The bytes in the bodies of the origin's responses.
    pub origin_bytes: u64,
}

/// The result of a purge. It is in force at the node that answers.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PurgeResponse {
    /// How many nodes have the purge on their disks, including this one.
    pub confirmed: usize,
    /// The addresses of the nodes that did not confirm it. They learn of it when they reach another
    /// node again.
    pub unconfirmed: Vec<String>,
}
