//! Response types of the blob API.

pub mod conflicts;

use std::collections::BTreeMap;

use gossip_cdn_model::{BlobId, Payload, Record, Version, VersionId, WallTime};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::headers::etag_of;
use crate::health::Safety;
use crate::links::link_of;
use crate::time::rfc3339;

/// The metadata of a blob.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BlobResponse {
    /// The blob's GUID.
    pub id: String,
    /// The blob's URL on this node.
    pub url: String,
    /// The id of the current version.
    pub version: String,
    /// The ETag of the current version. For a deleted blob, this and the other content fields are
    /// absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The size in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The media type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// The file name, or null if the blob has none.
    pub file_name: Option<String>,
    /// The bucket's name, if the blob is an object in a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The object's key. The object with the empty key stores the bucket's settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The BLAKE3 hash of the content, in hexadecimal. A file that an S3 client has uploaded in
    /// several blocks has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blake3: Option<String>,
    /// The SHA-256 hash of the content, in hexadecimal. A file that an S3 client has uploaded has
    /// none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// When the current version was written.
    pub created: String,
    /// True if the blob is deleted; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// True if the blob has concurrent versions; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub conflict: bool,
    /// True if everybody may read this blob even on a locked node; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// True if the blob is encrypted; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// When `url` expires. Present only if `url` is a shared link, as it is after the upload of a
    /// private blob.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// The number of nodes known to store the blob durably. Present only if the request has
    /// `?copies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
    /// The state of its copies. Present only in the list of the files that lack some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Safety>,
}

/// A page of blobs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Page {
    /// The blobs.
    pub blobs: Vec<BlobResponse>,
    /// The cursor for the next page, or null on the last page.
    pub next: Option<String>,
}

/// The current version of a blob and any versions that conflict with it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Versions {
    /// The blob's GUID.
    pub id: String,
    /// The blob's URL on this node.
    pub url: String,
    /// The id of the current version, which is the one that downloads return.
    pub winner: String,
    /// An explanation of why that version is the current one.
    pub reason: String,
    /// The name of each node in the vector clocks, by its id. A node without a unique name appears
    /// with its address. A client that may not list the members gets only ids.
    #[serde(default)]
    pub names: BTreeMap<String, String>,
    /// Whether `url` opens without a key.
    pub public: bool,
    /// The object's own ACL, `private` or `public-read`. Absent if its bucket alone decides who may
    /// read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acl: Option<String>,
    /// The versions, starting with the current one.
    pub versions: Vec<LiveVersion>,
}

/// A version of a blob that no later write has replaced.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LiveVersion {
    /// The version id.
    pub version: String,
    /// The vector clock. It maps each node id to the timestamp of that node's latest write that
    /// this version includes.
    pub clock: BTreeMap<String, String>,
    /// The hybrid logical clock timestamp of the write, in hexadecimal.
    pub stamp: String,
    /// When the version was written.
    pub created: String,
    /// The id of the node that wrote the version. Conditional writes and writes to strong buckets
    /// have a special id that starts with `fffffff`.
    pub writer: String,
    /// Whether the version is a deletion marker. If so, the content fields are null.
    pub deleted: bool,
    /// The size in bytes.
    pub size: Option<u64>,
    /// The ETag.
    pub etag: Option<String>,
    /// The media type.
    pub media_type: Option<String>,
    /// The file name.
    pub file_name: Option<String>,
    /// The bucket's name, if the blob is an object in a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The object's key. The object with the empty key stores the bucket's settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The BLAKE3 hash of the content, in hexadecimal. A file that an S3 client has uploaded in
    /// several blocks has none.
    pub blake3: Option<String>,
    /// The SHA-256 hash of the content, in hexadecimal. A file that an S3 client has uploaded has
    /// none.
    pub sha256: Option<String>,
    /// The blocks of the content in their order, if it has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocks: Vec<BlockResponse>,
    /// True if the version is encrypted; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
}

/// One block of a file, as clients read it: without compression.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BlockResponse {
    /// The BLAKE3 hash of its bytes, in hexadecimal.
    pub blake3: String,
    /// Its size in bytes.
    pub size: u64,
}

/// The nodes that durably store the current version of a blob.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HoldersResponse {
    /// The blob's GUID.
    pub id: String,
    /// The id of the current version.
    pub version: String,
    /// The nodes that confirmed that they store the content, or their share of its blocks.
    pub holders: Vec<Holder>,
    /// The number of nodes that were queried.
    pub asked: usize,
    /// The number of live members, including this node.
    pub members: usize,
    /// The target number of copies. Any additional copies are cached, or are being moved to other
    /// nodes.
    pub wanted: usize,
}

/// A node that stores a blob's content.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Holder {
    /// The node id.
    pub id: String,
    /// The node's base URL.
    pub address: String,
}

impl BlobResponse {
    /// Describes one version of a blob. `payload` is `None` if the version is a deletion. The
    /// blob's URL begins with `base_url`, and a date after `now` is shown as `now`.
    pub fn new(
        base_url: &str,
        blob: BlobId,
        version: VersionId,
        payload: Option<&Payload>,
        now: WallTime,
    ) -> Self {
        let object = payload.and_then(Payload::object);
        Self {
            id: blob.to_string(),
            url: link_of(base_url, blob, payload),
            version: version.to_string(),
            etag: payload.map(etag_of),
            size: payload.map(|payload| payload.size),
            media_type: payload.map(|payload| payload.media_type.clone()),
            file_name: payload.and_then(Payload::file_name).map(str::to_owned),
            bucket: object.map(|object| object.bucket.clone()),
            key: object.map(|object| object.key.clone()),
            blake3: payload
                .and_then(Payload::blake3)
                .map(|hash| hash.to_string()),
            sha256: payload
                .and_then(|payload| payload.sha256)
                .map(|hash| hash.to_string()),
            created: written(version.stamp.wall(), now),
            deleted: payload.is_none(),
            conflict: false,
            public: payload.is_some_and(|payload| payload.is_public_blob()),
            encrypted: payload.is_some_and(Payload::is_encrypted),
            until: None,
            copies: None,
            state: None,
        }
    }

    /// Describes a version with any kind of content. Unlike [`Self::new`], this does not report the
    /// settings of a bucket or a delete marker as deleted, although they have no payload.
    pub fn of_version(base_url: &str, blob: BlobId, version: &Version, now: WallTime) -> Self {
        let place = version.content.place();
        Self {
            bucket: place.map(|(bucket, _)| bucket.to_owned()),
            key: place.map(|(_, key)| key.to_owned()),
            created: written(version.date().time, now),
            deleted: version.content.is_tombstone(),
            ..Self::new(base_url, blob, version.id(), version.content.payload(), now)
        }
    }

    /// Describes the current version of a blob. Returns `None` only for an empty record, which is
    /// never stored.
    pub fn of_record(base_url: &str, blob: BlobId, record: &Record, now: WallTime) -> Option<Self> {
        let winner = record.winner()?;
        let has_conflict = record.versions().len() > 1;
        Some(Self::of_version(base_url, blob, winner, now).conflict(has_conflict))
    }

    /// Sets whether the blob has concurrent versions.
    pub fn conflict(self, conflict: bool) -> Self {
        Self { conflict, ..self }
    }

    /// Returns the blob's file name, or else its key, or else its id.
    pub fn name(&self) -> &str {
        self.file_name
            .as_ref()
            .or(self.key.as_ref())
            .unwrap_or(&self.id)
    }
}

impl LiveVersion {
    /// Describes a live version of `blob`. A date after `now` is shown as `now`.
    pub fn new(blob: BlobId, live: &Version, now: WallTime) -> Self {
        let BlobResponse {
            version,
            created,
            deleted,
            size,
            etag,
            media_type,
            file_name,
            bucket,
            key,
            blake3,
            sha256,
            encrypted,
            ..
        } = BlobResponse::of_version("", blob, live, now);
        let clock = live
            .clock
            .iter()
            .map(|(node, stamp)| (node.to_string(), stamp.to_string()))
            .collect();
        Self {
            version,
            clock,
            stamp: live.stamp.to_string(),
            created,
            writer: live.writer.to_string(),
            deleted,
            size,
            etag,
            media_type,
            file_name,
            bucket,
            key,
            blake3,
            sha256,
            encrypted,
            blocks: live.content.payload().map(list_blocks).unwrap_or_default(),
        }
    }
}

/// Lists the uncompressed blocks of a payload. The list is empty for a payload of a single block.
fn list_blocks(payload: &Payload) -> Vec<BlockResponse> {
    if payload.only_block().is_some() {
        return Vec::new();
    }
    let segments = payload.list.as_slice().iter();
    segments
        .map(|segment| BlockResponse {
            blake3: segment.plain.hash.to_string(),
            size: segment.plain.size,
        })
        .collect()
}

/// Formats the date of a version in RFC 3339. The result is never later than `now`, even if the
/// clock of another node is ahead.
pub fn written(date: WallTime, now: WallTime) -> String {
    rfc3339(date.min(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_was_written_in_the_future() {
        let at = |now| written(WallTime(784_111_777_500), WallTime(now));
        assert_eq!(at(784_111_778_000), "1994-11-06T08:49:37.500Z");
        assert_eq!(at(784_111_777_000), "1994-11-06T08:49:37.000Z");
    }

    #[test]
    fn times_are_rfc_3339_to_the_end_of_the_calendar() {
        assert_eq!(
            rfc3339(WallTime(784_111_777_500)),
            "1994-11-06T08:49:37.500Z"
        );
        assert_eq!(rfc3339(WallTime(u64::MAX)), "9999-12-31T23:59:59.999Z");
    }
}
