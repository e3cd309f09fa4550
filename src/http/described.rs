//! The description of a blob in JSON.

use gossip_cdn_protocol::{BlobId, Payload, Stamp, VersionId, WallTime};
use gossip_cdn_schema::time::rfc3339;
use serde::Serialize;
use utoipa::ToSchema;

use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::links::link_of;

/// The description of a blob.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(super) struct Described {
    /// Its GUID.
    pub(super) id: String,
    /// Its link at this node.
    pub(super) url: String,
    /// Its winner.
    version: String,
    /// The winner's entity tag. A deleted blob has none, and no fields about its bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// Bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) size: Option<u64>,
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
    pub(super) created: String,
    /// True if the blob is deleted, else absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    /// True if the blob has concurrent versions, else absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    conflict: bool,
    /// On how many nodes it is known to be durable; only if the request has `?copies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copies: Option<usize>,
}

impl Described {
    /// Describes one version of a blob. `origin` is the base of its link, and `now` the latest date that it shows.
    pub(super) fn new(origin: &str, blob: BlobId, version: VersionId, payload: Option<&Payload>, now: WallTime) -> Self {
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
    pub(super) fn conflict(self, conflict: bool) -> Self {
        Self { conflict, ..self }
    }

    /// Its file name or key, or else its id.
    pub(super) fn name(&self) -> &str {
        self.file_name.as_ref().or(self.key.as_ref()).unwrap_or(&self.id)
    }
}

/// When a version was written, in the format of RFC 3339. Never later than now, even if the clock of another node is
/// ahead.
pub(super) fn written(stamp: Stamp, now: WallTime) -> String {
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
