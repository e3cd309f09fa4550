//! Wire messages for the initial sync, in which a new node copies a peer's metadata records in bulk
//! (a snapshot).

use serde::{Deserialize, Serialize};

use super::{BodyError, Completeness, RecordEntry, Rules, SNAPSHOT_PAGE, validate_entries};
use crate::model::horizon::Horizon;
use crate::model::ids::BlobId;

/// Asks for the records of some partitions, in the order of their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// The first partition.
    pub first: u8,
    /// The last partition.
    pub last: u8,
    /// Continue after the record of this GUID; absent at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<BlobId>,
}

/// A page of records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// At most [`SNAPSHOT_PAGE`].
    pub give: Vec<RecordEntry>,
    /// The last record looked at; the next page continues after it. Absent at the end of the last
    /// partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<BlobId>,
    /// Present if the sender is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Completeness>,
}

impl Rules for SnapshotRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        if self.first <= self.last {
            Ok(())
        } else {
            Err(BodyError::Unordered)
        }
    }
}

impl Rules for SnapshotAnswer {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        self.complete.validate(horizon)?;
        validate_entries(&self.give, SNAPSHOT_PAGE, horizon)
    }
}
