//! Single requests, as access logs and `GET /-/tail/{bucket}` have them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use gossip_cdn_model::owner::access_log::AccessLog;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A request whose response has ended. It has no credential, and no value of a query parameter.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RequestLine {
    /// When the response ended, in RFC 3339.
    pub time: String,
    /// The name of the node.
    pub node: String,
    /// The client's address.
    #[schema(value_type = String)]
    pub client: IpAddr,
    /// The id of the client's key, or `link:` and that of its link's creator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The method.
    pub method: String,
    /// The host name.
    pub host: String,
    /// The path, with the names of the query parameters.
    pub path: String,
    /// Such as `HTTP/1.1`.
    pub protocol: String,
    /// The status.
    pub status: u16,
    /// The bytes that were sent of the body.
    pub bytes: u64,
    /// The time until the headers of the response, in microseconds.
    pub micros: u64,
    /// The cache's result, or null.
    pub cache: Option<String>,
    /// The reason for a miss, or null.
    pub reason: Option<String>,
    /// The host name in `Referer`, or null.
    pub referrer: Option<String>,
    /// `User-Agent`, or null.
    pub user_agent: Option<String>,
}

/// Which requests to follow. They must match all values that are given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TailQuery {
    /// Follow the bucket even if it has a site.
    pub bucket: bool,
    /// A status such as `404`, or a class such as `5xx`.
    pub status: Option<String>,
    /// A method.
    pub method: Option<String>,
    /// The beginning of the path.
    pub path: Option<String>,
    /// A result of the cache, or the reason for a miss. `miss` matches all requests that have a
    /// reason.
    pub cache: Option<String>,
    /// An address, or a range such as `10.1.0.0/16`.
    pub client: Option<String>,
    /// The `next` of the previous response. Without it, the nodes begin to collect requests.
    pub after: Option<String>,
}

/// The requests since the previous response.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TailResponse {
    /// The requests, the oldest first.
    pub requests: Vec<RequestLine>,
    /// How many more there were, because they came faster than they were read.
    pub skipped: u64,
    /// The nodes whose requests are missing.
    pub missing: Vec<String>,
    /// Send this as `after` within 15 seconds.
    pub next: String,
}

/// The access logs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessLogsResponse {
    /// By the names of their sites and buckets, each with `to`, `format` and `days`.
    #[schema(value_type = Object)]
    pub access_logs: BTreeMap<String, AccessLog>,
}
