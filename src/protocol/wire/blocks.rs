//! Wire messages for replicating blocks (file contents): acknowledging a write, asking whether a
//! peer has a block, and downloading it.

use serde::{Deserialize, Serialize};

use super::{BodyError, MAX_ACKS, Rules, at_most};
use crate::model::blocks::Block;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, ContentHash};
use crate::model::version::{Version, VersionId};

/// An acknowledgement that a node has stored a version of a blob durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// The blob.
    pub id: BlobId,
    /// The version.
    pub version: VersionId,
    /// The block that the ack promises besides the record. Without this, it promises the block of a
    /// version that has only one. The blocks of other versions were acknowledged with their parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block: Option<ContentHash>,
}

impl Ack {
    /// Creates the ack that a write waits for.
    pub fn of(id: BlobId, version: VersionId) -> Self {
        Self {
            id,
            version,
            block: None,
        }
    }

    /// Returns the block of `version` that the sender of this ack promises to have stored: the
    /// version's only block, or else the one that the ack names. `version` is the acknowledged
    /// version, or a live version that has replaced it.
    pub fn block_of(&self, version: &Version) -> Option<Block> {
        let payload = version.content.payload()?;
        if let Some(block) = payload.only_block() {
            return Some(block);
        }
        let hash = self.block?;
        payload.blocks().find(|block| block.hash == hash)
    }
}

/// A batch of acks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acks {
    /// The versions that the sender holds durably.
    #[serde(rename = "receipts")]
    pub acks: Vec<Ack>,
}

/// Asks whether the receiver holds a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    /// The block.
    pub hash: ContentHash,
    /// The record of a file that has several blocks. The question is then about the receiver's
    /// share of those blocks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub list: Option<BlobId>,
}

/// The answer to [`Holds`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldsAnswer {
    /// Whether the sender holds the block durably.
    pub holds: bool,
}

/// Asks a holder for a range of one block, encoded with its hash tree. Answered by bytes, not
/// JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRequest {
    /// The block.
    pub hash: ContentHash,
    /// Where to begin, in bytes: a multiple of 16 KiB, the unit of verification.
    pub offset: u64,
    /// Where to end: a multiple of 16 KiB too, or the end of the block.
    pub end: u64,
}

/// Asks a holder for several small blocks. The answer has a frame for each, in the order asked:
/// the length (4 bytes, big-endian; all ones if the holder lacks the block), then the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlocksRequest {
    /// The blocks, at most [`crate::placement::transfer::MAX_BATCH`].
    pub hashes: Vec<ContentHash>,
}

impl Rules for Acks {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.acks.len(), MAX_ACKS)
    }
}

impl Rules for Holds {}

impl Rules for HoldsAnswer {}
