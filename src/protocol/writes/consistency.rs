//! Decides whether a blob is in a strong bucket, where writes are ordered by the log and reads pass a barrier.
//!
//! 1. A bucket is strong unless this node's record of its settings says that it is eventual. So a bucket that the node
//!    has not heard of is strong.
//! 2. The mode also holds for a request that names a key by its GUID.
//! 3. Only the buckets of the node's own owner can be strong at that node, and only if the owner may vote. So a guest
//!    without a vote keeps working while the founder is away.

use crate::model::error::StoreError;
use crate::model::ids::BlobId;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::planted::{Bug, is_planted};

/// The entry of a bucket's settings that names its mode.
pub const CONSISTENCY: &str = "consistency";
/// The value of [`CONSISTENCY`] for an eventual bucket. A strong bucket has no such entry.
pub const EVENTUAL: &str = "eventual";
/// The entry of a bucket's settings that has its [`incarnation`]. The first bucket of a name has no such entry.
pub const INCARNATION: &str = "incarnation";

/// Distinguishes a bucket from others of the same name: the stamp of the tombstone over which it was created, or zero.
/// For a removed bucket, this is the value that the next one gets.
pub fn incarnation(settings: &Record) -> Stamp {
    let removal = settings.winner().filter(|winner| winner.content.payload().is_none()).map(|tombstone| tombstone.stamp);
    let noted = settings.payloads().filter_map(|payload| payload.object.as_ref()?.system_metadata.get(INCARNATION)?.parse().ok());
    removal.or_else(|| noted.max()).unwrap_or_default()
}

/// Whether a record of a bucket's settings makes it eventual. Among concurrent versions, strong wins.
pub fn is_eventual(settings: &Record) -> bool {
    let mode = |payload: &crate::Payload| payload.object.as_ref()?.system_metadata.get(CONSISTENCY).map(|mode| mode == EVENTUAL);
    match settings.winner() {
        None => is_planted(Bug::UnknownBucketEventual),
        Some(winner) => winner.content.payload().is_some() && settings.payloads().all(|payload| mode(payload) == Some(true)),
    }
}

/// Whether `blob` is a key of a strong bucket.
///
/// `voting_owner` is this node's owner, or `None` if that is a guest without a vote. `bucket` is the name of the
/// blob's bucket, if the request gives it. `record` reads this node's record of a blob, which is empty if there is none.
pub fn is_strong(
    voting_owner: Option<OwnerId>,
    blob: BlobId,
    bucket: Option<&str>,
    record: impl Fn(BlobId) -> Result<Record, StoreError>,
) -> Result<bool, StoreError> {
    let Some(owner) = blob.owner().filter(|owner| blob.is_of_key() && voting_owner == Some(*owner)) else { return Ok(false) };
    let settings = match bucket {
        Some(bucket) => Some(BlobId::of_key(owner, bucket, "")),
        None if is_planted(Bug::GuidBypassesMode) => return Ok(false),
        None => record(blob)?.payloads().find_map(|payload| Some(BlobId::of_key(owner, &payload.object.as_ref()?.bucket, ""))),
    };
    // The settings themselves are strong in every bucket.
    match settings.filter(|settings| *settings != blob) {
        Some(settings) => Ok(!is_eventual(&record(settings)?)),
        None => Ok(true),
    }
}
