//! Decides whether a blob is in a strong bucket, where writes are ordered by the log and reads pass
//! a barrier.
//!
//! 1. A bucket is strong unless this node's record of its settings says that it is eventual. So a
//!    bucket that the node has not heard of is strong.
//! 2. The mode also holds for a request that names a key by its GUID.
//! 3. Only the founder's buckets can be strong, and only at the founder's nodes. So a guest keeps
//!    working while the founder is away.

use crate::model::bucket::BucketSettings;
use crate::model::error::StoreError;
use crate::model::ids::BlobId;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::planted::{Bug, is_planted};

/// Whether a record of a bucket's settings makes it eventual.
pub fn is_eventual(settings: &Record) -> bool {
    BucketSettings::is_eventual(settings)
        || settings.winner().is_none() && is_planted(Bug::UnknownBucketEventual)
}

/// Whether `blob` is a key of a strong bucket.
///
/// `owner` is this node's owner. `bucket` is the name of the blob's bucket, if the request gives
/// it. `record` reads this node's record of a blob, which is empty if there is none.
pub fn is_strong(
    owner: OwnerId,
    blob: BlobId,
    bucket: Option<&str>,
    record: impl Fn(BlobId) -> Result<Record, StoreError>,
) -> Result<bool, StoreError> {
    if owner != OwnerId::FOUNDER || blob.owner() != Some(owner) || !blob.is_of_key() {
        return Ok(false);
    }
    let settings = match bucket {
        Some(bucket) => Some(BlobId::of_key(owner, bucket, "")),
        None if is_planted(Bug::GuidBypassesMode) => return Ok(false),
        None => record(blob)?
            .place()
            .map(|(bucket, _)| BlobId::of_key(owner, bucket, "")),
    };
    // The settings themselves are strong in every bucket.
    match settings.filter(|settings| *settings != blob) {
        Some(settings) => Ok(!is_eventual(&record(settings)?)),
        None => Ok(true),
    }
}
