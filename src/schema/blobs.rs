//! The JSON of blobs: their descriptions, versions and holders.

use std::collections::BTreeMap;

use gossip_cdn_protocol::{BlobId, Payload, Stamp, VersionId, WallTime};
use serde::Serialize;
use utoipa::ToSchema;

use crate::headers::entity_tag;
use crate::links::link_of;
use crate::time::rfc3339;

/// The description of a blob.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct BlobResponse {
    /// Its GUID.
    pub id: String,
    /// Its link at this node.
    pub url: String,
    /// Its winner.
    version: String,
    /// The winner's entity tag. A deleted blob has none, and no fields about its bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// Bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// Media type.
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    /// File name, if it has one.
    file_name: Option<String>,
    /// Its bucket, if it is an object.
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<String>,
    /// Its key there. The empty key holds the settings of the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// BLAKE3 of the bytes, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    blake3: Option<String>,
    /// SHA-256 of the bytes, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    sha256: Option<String>,
    /// When that version was written.
    pub created: String,
    /// True if the blob is deleted, else absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    /// True if the blob has concurrent versions, else absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    conflict: bool,
    /// On how many nodes it is known to be durable; only if the request has `?copies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
}

/// A page of blobs.
#[derive(Debug, Serialize, ToSchema)]
pub struct Page {
    /// The blobs.
    pub blobs: Vec<BlobResponse>,
    /// The cursor of the next page; null at the end.
    pub next: Option<String>,
}

/// The live versions of a blob.
#[derive(Debug, Serialize, ToSchema)]
pub struct Versions {
    /// The blob.
    pub id: String,
    /// Its link at this node.
    pub url: String,
    /// The winner.
    pub winner: String,
    /// Why it won.
    pub reason: String,
    /// All of them, the winner first.
    pub versions: Vec<LiveVersion>,
}

/// One version.
#[derive(Debug, Serialize, ToSchema)]
pub struct LiveVersion {
    /// Its name.
    pub version: String,
    /// Its vector clock: for each node id, the stamp of that node's last write that the writer had seen.
    pub clock: BTreeMap<String, String>,
    /// When it was written, on the hybrid clock of its origin, in hexadecimal.
    pub stamp: String,
    /// The same, as a time.
    pub created: String,
    /// The node that wrote it. The origin of a conditional write is the history, and begins with ffffffff.
    pub origin: String,
    /// Whether it is a tombstone; then the rest is null.
    pub deleted: bool,
    /// Bytes.
    pub size: Option<u64>,
    /// Entity tag.
    pub etag: Option<String>,
    /// Media type.
    pub media_type: Option<String>,
    /// File name.
    pub file_name: Option<String>,
    /// Its bucket, if it is an object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// Its key there. The empty key holds the settings of the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// BLAKE3 of the bytes, in hexadecimal.
    pub blake3: Option<String>,
    /// SHA-256 of the bytes, in hexadecimal.
    pub sha256: Option<String>,
}

/// The nodes that hold the winner's payload durably.
#[derive(Debug, Serialize, ToSchema)]
pub struct HoldersResponse {
    /// The blob.
    pub id: String,
    /// Its winner.
    pub version: String,
    /// The nodes that confirmed that they hold it.
    pub holders: Vec<Holder>,
    /// How many members were asked.
    pub asked: usize,
    /// How many live members there are, this one included.
    pub members: usize,
    /// How many of them should keep it. Further holders have it in their cache, or are about to hand it off.
    pub wanted: usize,
}

/// A node that holds a payload.
#[derive(Debug, Serialize, ToSchema)]
pub struct Holder {
    /// Its id.
    pub id: String,
    /// Its base URL.
    pub address: String,
}

impl BlobResponse {
    /// Describes one version of a blob. `origin` is the base of its link, and `now` the latest date that it shows.
    pub fn new(origin: &str, blob: BlobId, version: VersionId, payload: Option<&Payload>, now: WallTime) -> Self {
        Self {
            id: blob.to_string(),
            url: link_of(origin, blob, payload),
            version: version.to_string(),
            etag: payload.map(|payload| entity_tag(&payload.hash)),
            size: payload.map(|payload| payload.size),
            media_type: payload.map(|payload| payload.media_type.clone()),
            file_name: payload.and_then(|payload| payload.file_name.clone()),
            bucket: payload.and_then(|payload| Some(payload.object.as_ref()?.bucket.clone())),
            key: payload.and_then(|payload| Some(payload.object.as_ref()?.key.clone())),
            blake3: payload.map(|payload| payload.hash.to_string()),
            sha256: payload.map(|payload| payload.sha256.to_string()),
            created: written(version.stamp, now),
            deleted: payload.is_none(),
            conflict: false,
            copies: None,
        }
    }

    /// Sets whether it has concurrent versions.
    pub fn conflict(self, conflict: bool) -> Self {
        Self { conflict, ..self }
    }

    /// Its file name or key, or else its id.
    pub fn name(&self) -> &str {
        self.file_name.as_ref().or(self.key.as_ref()).unwrap_or(&self.id)
    }
}

/// When a version was written, in the format of RFC 3339. Never later than now, even if the clock of another node is
/// ahead.
pub fn written(stamp: Stamp, now: WallTime) -> String {
    rfc3339(stamp.wall().min(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_was_written_in_the_future() {
        let at = |now| written(Stamp::at(WallTime(784_111_777_500)), WallTime(now));
        assert_eq!(at(784_111_778_000), "1994-11-06T08:49:37.500Z");
        assert_eq!(at(784_111_777_000), "1994-11-06T08:49:37.000Z");
    }

    #[test]
    fn times_are_rfc_3339_to_the_end_of_the_calendar() {
        assert_eq!(rfc3339(WallTime(784_111_777_500)), "1994-11-06T08:49:37.500Z");
        assert_eq!(rfc3339(WallTime(u64::MAX)), "9999-12-31T23:59:59.999Z");
    }
}
