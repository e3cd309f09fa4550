//! Response types of `GET /-/sites`, which lists the host names that a node serves, with their recent traffic.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// For how many minutes a node keeps the traffic of a site.
pub const MINUTES: usize = 60;

/// The sites and the cached web servers of a node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SitesResponse {
    /// One entry for each host name, sorted by name.
    pub sites: Vec<SiteResponse>,
}

/// A host name, and what the node serves under it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SiteResponse {
    /// The host name. One that starts with `*.` stands for the previews of a site.
    pub name: String,
    /// The site that has it.
    pub site: String,
    /// The host name to which it redirects, if it does.
    pub redirects_to: Option<String>,
    /// The bucket that is served, or null if the first page comes from an origin.
    pub bucket: Option<String>,
    /// The base URL of the site's first origin, or null if it has none.
    pub origin: Option<String>,
    /// The traffic at this node in each of the last 60 minutes. The last entry is the present minute.
    pub minutes: Vec<Minute>,
}

/// The traffic of a site in one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Minute {
    /// All requests.
    pub requests: u64,
    /// The requests whose content the node had.
    pub hits: u64,
    /// The requests for which it had to ask the origin or another node.
    pub misses: u64,
    /// The bytes in the bodies of the responses.
    pub bytes: u64,
}
