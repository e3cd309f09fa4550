//! The id of an upload in parts. Its records are in [`crate::blocks::upload`].

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

use crate::ids::{NameError, NodeId};
use crate::text_serde;
use crate::time::WallTime;

/// The bit of an upload id's last byte that marks an ordered upload.
const ORDERED: u8 = 1;

/// The name of an upload: `<GUID>.<node>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId {
    /// A UUID of version 7, so that uploads sort by their beginning. Its last bit is set if the
    /// upload is ordered.
    pub uuid: Uuid,
    /// The node where it began.
    pub node: NodeId,
}

impl UploadId {
    /// Creates the id of an upload that begins at `node` at the time `now`.
    ///
    /// `is_ordered` says whether the log decides the upload's writes. It is stored as a bit of the
    /// id.
    pub fn new(node: NodeId, is_ordered: bool, now: WallTime, mut random: [u8; 10]) -> Self {
        // The last random byte becomes the last byte of the UUID.
        if is_ordered {
            random[9] |= ORDERED;
        } else {
            random[9] &= !ORDERED;
        }
        let uuid = uuid::Builder::from_unix_timestamp_millis(now.0, &random).into_uuid();
        Self { uuid, node }
    }

    /// Returns whether the log orders the records of this upload.
    pub fn is_ordered(self) -> bool {
        self.uuid.as_bytes()[15] & ORDERED != 0
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.uuid, self.node)
    }
}

impl FromStr for UploadId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || NameError::new(text, "the id of an upload");
        let (uuid, node) = text.split_once('.').ok_or_else(invalid)?;
        Ok(Self {
            uuid: uuid.parse().map_err(|_| invalid())?,
            node: node.parse().map_err(|_| invalid())?,
        })
    }
}

text_serde!(UploadId);
