//! Wire messages for finding, reading and checking the shards of a block. They do not pass through the protocol core.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Code, Piece, Shard};

/// Most stripes in one request.
pub const MAX_STRIPES: u64 = 16;

/// What a node can send of one block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Whether it has all of it, kept or as cache.
    pub is_whole: bool,
    /// Its shards, each with the hashes of all shards of that code. A shard that was found on a disk has none.
    pub shards: BTreeMap<Shard, Vec<ContentHash>>,
}

/// Asks for what a shard has of some stripes. A node without that shard computes it from its whole copy. Answered by
/// bytes, not JSON.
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

/// Asks a node to compute the hashes of all shards of a block. It fetches the block first, if necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HashesRequest {
    /// The node that is asked. Another one at its address refuses, or it could count as two witnesses.
    pub witness: NodeId,
    /// The block.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// The code.
    pub code: Code,
}

impl Inventory {
    /// Its pieces, as many as a node may report.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> {
        let shards = self.shards.keys().copied().map(Piece::Shard).take(super::MAX_REPORTED_SHARDS);
        self.is_whole.then_some(Piece::Whole).into_iter().chain(shards)
    }
}
