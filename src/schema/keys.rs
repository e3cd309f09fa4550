//! Builds and parses the URL paths of objects in buckets, for the native HTTP API.
//!
//! Each owner (a party that runs nodes in a closed network) has its own namespace of buckets. An
//! open network has a single namespace.
//!
//! | path | bucket |
//! |---|---|
//! | `/BUCKET/KEY` | a bucket of this node's owner, unless it is named `blobs` or `gossip` |
//! | `/-/buckets/BUCKET/KEY` | any bucket of this node's owner |
//! | `/~OWNER/BUCKET/KEY` | a bucket of the given owner |

use gossip_cdn_model::object::is_bucket_name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that stand unescaped in a segment of a path (RFC 3986 section 2.3).
pub const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The routes that have all paths below their name. Neither this list nor the next grows: new
/// routes begin with `/-/`.
const ROUTE_TREES: [&str; 2] = ["blobs", "gossip"];
/// The routes that have one path each. The paths below them lead into the bucket of that name.
const EXACT_ROUTES: [&str; 4] = ["/healthz", "/metrics", "/openapi.json", "/readyz"];
/// The name below which a node answers some paths of MinIO, such as its health checks.
const MINIO: &str = "minio";
/// The characters of a key that a path escapes.
const ESCAPED: &AsciiSet = &SEGMENT.remove(b'/');

/// Splits a path into the owner's name, the bucket and the percent-encoded key. The owner is `None`
/// unless the path names one. Returns `None` if the path leads into no bucket.
pub fn split(path: &str) -> Option<(Option<&str>, &str, &str)> {
    if let Some(rest) = path.strip_prefix("/-/buckets/") {
        let (bucket, key) = rest.split_once('/')?;
        return Some((None, bucket, key));
    }
    if EXACT_ROUTES.contains(&path) {
        return None;
    }

    let after_tilde = ["/~", "/%7E", "/%7e"]
        .iter()
        .find_map(|tilde| path.strip_prefix(tilde));
    let (owner, bucket_and_key) = match after_tilde {
        Some(after_tilde) => {
            let (owner, rest) = after_tilde.split_once('/')?;
            (Some(owner), rest)
        }
        None => (None, path.strip_prefix('/')?),
    };
    let (bucket, key) = bucket_and_key
        .split_once('/')
        .unwrap_or((bucket_and_key, ""));
    let is_route = owner.is_none() && ROUTE_TREES.contains(&bucket);
    if is_route || !is_bucket_name(bucket) {
        return None;
    }
    Some((owner, bucket, key))
}

/// Returns whether `/BUCKET/KEY` leads to the object for every key. Only such a bucket may be
/// public, because programs build the URLs of public objects in that form.
pub fn has_plain_urls(bucket: &str) -> bool {
    !ROUTE_TREES.contains(&bucket) && bucket != MINIO
}

/// Returns whether `key` names a folder: it is empty or ends in a slash.
pub fn is_folder(key: &str) -> bool {
    key.is_empty() || key.ends_with('/')
}

/// Returns the last segment of a key.
pub fn base_name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// Percent-encodes a key for a path.
pub fn escaped(key: &str) -> String {
    utf8_percent_encode(key, ESCAPED).to_string()
}

/// Returns the shortest URL path of an object at the nodes of its owner.
pub fn path_of(bucket: &str, key: &str) -> String {
    let prefix = if has_plain_urls(bucket) {
        ""
    } else {
        "/-/buckets"
    };
    format!("{prefix}/{bucket}/{}", escaped(key))
}
