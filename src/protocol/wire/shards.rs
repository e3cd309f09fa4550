//! Wire messages for finding, reading and checking the shards of a block. They do not pass through
//! the protocol core.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Code, Piece, Shard};

/// Most stripes in one request.
pub const MAX_STRIPES: u64 = 16;

/// What a node can send of one block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Whether it has a whole copy, kept or cached.
    pub is_whole: bool,
    /// Its shards, each with the hashes of all shards of that code.
    pub shards: BTreeMap<Shard, ShardHashes>,
    /// Its suspect pieces, which only an [`UnverifiedRequest`] reads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub suspects: BTreeSet<Piece>,
}

/// The hashes of all shards of one code of a block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHashes {
    /// The hashes, by the index of the shard. A shard that was found on a disk has none.
    pub hashes: Vec<ContentHash>,
    /// The node that has computed them during the upload, if no second node has confirmed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_witness: Option<NodeId>,
}

impl ShardHashes {
    /// Describes hashes on which two nodes agree.
    pub fn confirmed(hashes: Vec<ContentHash>) -> Self {
        Self {
            hashes,
            only_witness: None,
        }
    }
}

/// Asks for the bytes that a piece has of one stripe, whether they are intact or not. Answered by
/// bytes, which the caller verifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnverifiedRequest {
    /// The block.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// The piece.
    pub piece: Piece,
    /// The number of the stripe.
    pub stripe: u64,
}

/// Asks for the bytes that a shard has of some stripes. A node without that shard computes it from
/// its whole copy. Answered by bytes, not JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StripesRequest {
    /// The block.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// The shard.
    pub shard: Shard,
    /// The numbers of at most [`MAX_STRIPES`] stripes.
    pub stripes: Range<u64>,
}

/// Asks a node to compute the hashes of all shards of a block. It fetches the block first, if
/// necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HashesRequest {
    /// The node that is asked. Another one at its address refuses, or it could count as two
    /// witnesses.
    pub witness: NodeId,
    /// The block.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// The code.
    pub code: Code,
}

impl Inventory {
    /// Returns the pieces in the inventory: the whole copy, if any, and as many shards as a node
    /// may report.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> {
        let whole = self.is_whole.then_some(Piece::Whole);
        let shards = self.shards.keys().take(super::MAX_REPORTED_SHARDS);
        whole.into_iter().chain(shards.copied().map(Piece::Shard))
    }
}
