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

/// Returns whether the record of a bucket's settings makes the bucket eventual.
pub fn is_eventual(settings: &Record) -> bool {
    if is_planted(Bug::UnknownBucketEventual) && settings.winner().is_none() {
        return true;
    }
    BucketSettings::is_eventual(settings)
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
    let is_founders_key = blob.owner() == Some(OwnerId::FOUNDER) && blob.is_of_key();
    if owner != OwnerId::FOUNDER || !is_founders_key {
        return Ok(false);
    }

    let settings_id = match bucket {
        Some(bucket) => BlobId::of_key(owner, bucket, ""),
        None if is_planted(Bug::GuidBypassesMode) => return Ok(false),
        None => match record(blob)?.place() {
            Some((bucket, _)) => BlobId::of_key(owner, bucket, ""),
            // An unknown bucket is strong.
            None => return Ok(true),
        },
    };
    // The settings themselves are strong in every bucket.
    if blob == settings_id {
        return Ok(true);
    }
    Ok(!is_eventual(&record(settings_id)?))
}
