//! Remembers what clients have asked for of blocks that are not here, and decides when to fetch one
//! into the cache.
//!
//! Ranges of a large block are passed on from another node until they add up to a share of it. This
//! is the usual answer to the ski rental problem: rent until the rent paid is a fixed share of the
//! price. So a node moves at most `1 + SHARE` bytes for each byte that clients have asked for,
//! apart from the rounding of ranges to groups of 16 KiB.

use std::ops::Range;

use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::{Block, ContentHash};
use quick_cache::sync::Cache;

/// A block is fetched once clients have asked for this fraction of its bytes.
const SHARE: u64 = 8;
/// A block of at most so many bytes is fetched for any read. It has no Merkle tree on disk, so a
/// holder would read all of it for any range.
pub const ALWAYS_FETCHED: u64 = 1 << 20;
/// Most blocks that are remembered.
const REMEMBERED: usize = 4096;

/// How many bytes clients have asked for of each missing block.
pub(crate) struct ReadDemand(Cache<ContentHash, u64>);

impl ReadDemand {
    pub(crate) fn new() -> Self {
        Self(Cache::new(REMEMBERED))
    }

    /// Counts a read of plain bytes. Returns whether the block should be fetched now; its count
    /// then begins again.
    pub(crate) fn justifies_fetch(
        &self,
        Segment {
            block: Block { hash, size },
            plain,
        }: Segment,
        range: &Range<u64>,
    ) -> bool {
        let asked = self
            .0
            .remove(&hash)
            .map_or(0, |(_, earlier)| earlier)
            .saturating_add(range.end - range.start);
        let is_justified = size <= ALWAYS_FETCHED || asked >= plain.size / SHARE;
        if !is_justified {
            self.0.insert(hash, asked);
        }
        is_justified
    }
}
