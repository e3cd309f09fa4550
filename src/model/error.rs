//! Why an operation fails: the local store has failed, or a write is rejected.

use serde::{Deserialize, Serialize};

use crate::ids::ContentHash;
use crate::version::VersionId;

/// The store failed. The core stops, and the runtime opens the store again and builds a new core.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the store failed: {0}")]
pub struct StoreError(pub String);

/// Why the state of a blob or its bucket forbids a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// A precondition does not hold. This is the hash of the winner's payload, if it has one.
    Unexpected(Option<ContentHash>),
    /// The blob to delete or restore was never written.
    Unknown,
    /// The blob to delete is deleted already, by that version.
    Deleted(VersionId),
    /// The version to restore is not live, or is a tombstone.
    NoSuchVersion,
    /// [`crate::condition::Precondition::AbsentOrSame`] does not hold.
    Exists,
    /// The bucket has no live settings.
    NoBucket,
    /// [`crate::condition::Precondition::BucketIsEmpty`] does not hold.
    BucketNotEmpty,
    /// The disks of a majority of the voters are at their reserve.
    NoRoom,
    /// A version of this blob has the last stamp before the year 10000, so no write can follow it.
    StampsExhausted,
    /// So many nodes wrote this blob that its record would exceed [`crate::record::MAX_BYTES`].
    ClockTooLong,
    /// A retention or a legal hold protects the version.
    Locked,
    /// The GUID is that of an archived version, which only an edit of its key may change.
    Archived,
    /// The object's tags would exceed [`crate::object::MAX_HEADERS`].
    MetadataTooLarge,
    /// The write takes its blocks from other records, but those records no longer have them.
    SourceGone,
}
