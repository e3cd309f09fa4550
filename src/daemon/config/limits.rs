//! The numeric settings of a node, with their defaults and their allowed ranges.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use gossip_cdn_protocol::log::epoch::MAX_VOTERS;
use gossip_cdn_schema::size::Size;
use gossip_cdn_server::timeout::{CLIENT_IDLE, ClientTimeout};
use gossip_cdn_store::Reserve;

use super::{ConfigError, NodeArgs, NodeConfig};
use crate::open_files;

/// Default limit of a blob's size: 64 GiB.
const MAX_BLOB: Size = Size(64 << 30);
/// Up to 1 PiB. A guess; it keeps sums of sizes far from overflowing.
const MAX_BLOB_RANGE: RangeInclusive<Size> = Size(1)..=Size(1 << 50);

/// Default limit of concurrent uploads.
pub(super) const MAX_UPLOADS: usize = 256;
/// Each upload uses a connection and perhaps an open file. With more of them, the process runs out
/// of descriptors first.
const MAX_UPLOADS_RANGE: RangeInclusive<usize> = 1..=10_000;

/// Default limit of a locked node's connections. Half of them may be idle, which takes roughly 100
/// MiB.
const MAX_CONNECTIONS: usize = 8192;
const MAX_CONNECTIONS_RANGE: RangeInclusive<usize> = 16..=(1 << 24);

/// Default memory for the database's pages: enough for the upper levels of its trees at a million
/// records.
const CACHE: Size = Size(64 << 20);
const CACHE_RANGE: RangeInclusive<Size> = Size(1 << 20)..=Size(1 << 40);

const WORKERS_RANGE: RangeInclusive<usize> = 1..=256;
/// In seconds.
const CLIENT_IDLE_RANGE: RangeInclusive<u64> = 1..=3600;

/// Returns `value` if it is in `range`, and otherwise an error that names `flag`.
pub(super) fn within<T: PartialOrd + Display>(
    flag: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<T, ConfigError> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (min, max) = range.into_inner();
    Err(ConfigError(format!(
        "{flag} is {value} but must be between {min} and {max}: change it"
    )))
}

pub(super) fn voters(args: &NodeArgs) -> Result<usize, ConfigError> {
    let voters = args.voters.unwrap_or(MAX_VOTERS);
    within("--voters", voters, 1..=MAX_VOTERS)
}

pub(super) fn max_blob(args: &NodeArgs) -> Result<u64, ConfigError> {
    let size = args.max_blob.unwrap_or(MAX_BLOB);
    Ok(within("--max-blob", size, MAX_BLOB_RANGE)?.0)
}

pub(super) fn max_uploads(args: &NodeArgs) -> Result<usize, ConfigError> {
    let uploads = args.max_uploads.unwrap_or(MAX_UPLOADS);
    within("--max-uploads", uploads, MAX_UPLOADS_RANGE)
}

pub(super) fn max_connections(args: &NodeArgs) -> Result<Option<usize>, ConfigError> {
    args.max_connections
        .map(|connections| within("--max-connections", connections, MAX_CONNECTIONS_RANGE))
        .transpose()
}

pub(super) fn workers(args: &NodeArgs) -> Result<Option<usize>, ConfigError> {
    args.workers
        .map(|workers| within("--workers", workers, WORKERS_RANGE))
        .transpose()
}

/// Returns the value of `--cache` in bytes.
pub(super) fn cache_bytes(args: &NodeArgs) -> Result<usize, ConfigError> {
    let size = within("--cache", args.cache.unwrap_or(CACHE), CACHE_RANGE)?;
    usize::try_from(size.0).map_err(|_| {
        ConfigError("--cache exceeds this machine's address space: use a smaller value".into())
    })
}

/// Returns the timeout of `--client-idle`. A client that is slower than `min_rate` counts as idle.
pub(super) fn client_timeout(args: &NodeArgs, min_rate: u64) -> Result<ClientTimeout, ConfigError> {
    let seconds = args.client_idle.unwrap_or(CLIENT_IDLE.as_secs());
    Ok(ClientTimeout {
        idle: Duration::from_secs(within("--client-idle", seconds, CLIENT_IDLE_RANGE)?),
        rate: min_rate,
    })
}

/// Returns how much disk space the node keeps free.
pub(super) fn reserve(args: &NodeArgs) -> Reserve {
    match args.reserve {
        Some(size) => Reserve::Bytes(size.0),
        None => Reserve::Usual,
    }
}

impl NodeConfig {
    /// Returns the limit of requests in progress, which is half of the limit of connections.
    /// Without `--max-connections`, there is a limit only if the node `is_locked` (requires access
    /// keys).
    pub(crate) fn max_requests(&self, is_locked: bool) -> Option<usize> {
        match self.max_connections {
            Some(connections) => Some(connections / 2),
            None if is_locked => Some(default_max_connections() / 2),
            None => None,
        }
    }
}

/// Returns the default limit of connections. It leaves half of the file descriptors for the files
/// that connections read and write.
fn default_max_connections() -> usize {
    let Some(open_files) = open_files::limit() else {
        return MAX_CONNECTIONS;
    };
    let half = usize::try_from(open_files / 2).unwrap_or(usize::MAX);
    half.clamp(*MAX_CONNECTIONS_RANGE.start(), MAX_CONNECTIONS)
}
