//! The bodies of the requests that change and explain sites, and of those for the host names of the
//! API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The host names of the APIs and the console.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HostsResponse {
    /// The names that all nodes have.
    pub declared: Vec<String>,
    /// The names in the configuration of this node.
    pub configured: Vec<String>,
    /// The undeclared names that clients have used with a valid key, each with the id of the first
    /// such key.
    pub used: BTreeMap<String, String>,
    /// Whether this node refuses undeclared names because of a site.
    pub restricted: bool,
}

/// A change of the host names of the APIs and the console.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HostsChange {
    /// The names to declare.
    pub add: Vec<String>,
    /// The names to give up, whether they are declared or only used.
    pub remove: Vec<String>,
}

/// How far a change of a site, or a release, has spread.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RolloutResponse {
    /// How many nodes serve it, including this one.
    pub confirmed: usize,
    /// The addresses of the live nodes that do not serve it yet.
    pub pending: Vec<String>,
    /// The addresses of the nodes that are down. They follow when they are back.
    pub absent: Vec<String>,
    /// The host names whose first page does not show the release, because a rule of the site
    /// answers it.
    pub hidden: Vec<String>,
}

/// A visitor's request that is to be explained.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainRequest {
    /// The URL, as visitors request it.
    pub url: String,
    /// The headers of the request, each as `Name: value`.
    #[serde(default)]
    pub headers: Vec<String>,
}

/// What a node would do with a `GET`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ExplainResponse {
    /// The site that has the host name.
    pub site: String,
    /// The rules that match, in their order, each with its settings.
    pub rules: Vec<String>,
    /// The restrictions that a visitor has to meet.
    pub access: Vec<String>,
    /// The guard that would refuse this request from the client's address, and why; or null.
    pub refusal: Option<String>,
    /// What answers the request.
    pub source: String,
    /// For an origin: how the request is sent, what the origin has answered now, and why that is or
    /// is not stored.
    pub caching: Vec<String>,
}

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
}
