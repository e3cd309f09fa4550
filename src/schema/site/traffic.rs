//! Response types of `GET /-/traffic`: the statistics of all nodes of an owner.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What requests are counted for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// The sum of all others.
    All,
    /// The blobs outside buckets.
    Blobs,
    /// A bucket, at the nodes' own names.
    Bucket(String),
    /// A site, at any of its host names.
    Site(String),
}

impl Subject {
    /// Returns the name of the site or the bucket, if the subject is one.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::All | Self::Blobs => None,
            Self::Bucket(name) | Self::Site(name) => Some(name),
        }
    }

    /// Returns the name of the variant, in lowercase.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Blobs => "blobs",
            Self::Bucket(_) => "bucket",
            Self::Site(_) => "site",
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())?;
        if let Some(name) = self.name() {
            write!(f, " {name}")?;
        }
        Ok(())
    }
}

/// The traffic of one subject from some time until now.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TrafficResponse {
    /// `all`, `site NAME` or `bucket NAME`.
    pub subject: String,
    /// The beginning of the range, in RFC 3339. It is rounded down to a minute, an hour or a day.
    pub from: String,
    /// The nodes whose counts are included, with their requests.
    pub nodes: Vec<Ranked>,
    /// The nodes whose counts are missing.
    pub missing: Vec<String>,
    /// The sums over the range.
    pub totals: Counts,
    /// The length of each period in `series`, in seconds.
    pub step_seconds: u64,
    /// The counts in consecutive periods. The last one has not ended.
    pub series: Vec<Counts>,
    /// The requests by their HTTP status.
    pub statuses: BTreeMap<u16, u64>,
    /// The requests by the cache's result: `hit`, `stale`, `revalidated`, `miss`, `bypass` or
    /// `error`.
    pub results: BTreeMap<String, u64>,
    /// Why requests were misses, the most frequent reason first.
    pub reasons: Vec<ReasonResponse>,
    /// How long the origins took until the headers of their responses, or null if none has
    /// answered.
    pub origin_latency: Option<Latency>,
    /// For each server of the origins, the nodes that find it down now.
    pub origins: BTreeMap<String, Vec<String>>,
    /// The most frequent `paths`, `missed_paths`, `referrers` and `networks` of a site or a bucket;
    /// for `all`, the busiest `subjects`. `refusals` has the guards that have refused requests.
    pub top: BTreeMap<String, Vec<Ranked>>,
    /// How many lines are missing from the access log.
    pub dropped_log_lines: u64,
    /// Why nodes cannot write the access log at present.
    pub log_errors: Vec<String>,
}

/// The traffic in some period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Counts {
    /// The requests whose responses have ended.
    pub requests: u64,
    /// The bytes that were sent of their bodies.
    pub bytes: u64,
    /// The requests whose content the node had.
    pub hits: u64,
    /// The requests for which it had to ask an origin or another node.
    pub misses: u64,
    /// The responses with a status from 500 on.
    pub errors: u64,
    /// The responses of origins.
    pub origin_responses: u64,
    /// The sum of their latencies, in microseconds.
    pub origin_micros: u64,
}

/// An entry of a list, with its number of requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ranked {
    /// A path, a host, a network, a subject or a node.
    pub name: String,
    /// It had at least so many requests,
    pub requests: u64,
    /// and at most so many more.
    pub uncertainty: u64,
}

/// A reason for misses.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReasonResponse {
    /// Its name, such as `set-cookie` or `query:fbclid`.
    pub name: String,
    /// How many misses had it.
    pub requests: u64,
    /// What it means.
    pub meaning: String,
    /// What to do, or null if nothing helps or it is rare.
    pub advice: Option<String>,
}

/// Percentiles in milliseconds, rounded up by at most a quarter.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Latency {
    /// The median.
    pub median_ms: u64,
    /// The 95th percentile.
    pub p95_ms: u64,
}
