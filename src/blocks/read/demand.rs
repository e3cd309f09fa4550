//! Remembers what clients have asked for of blocks that are not here, and decides when to fetch one
//! into the cache.
//!
//! Ranges of a large block are passed on from another node until they add up to a share of it. This
//! is the usual answer to the ski rental problem: rent until the rent paid is a fixed share of the
//! price. So a node moves at most `1 + SHARE` bytes for each byte that clients have asked for,
//! apart from the rounding of ranges to groups of 16 KiB.

use std::ops::Range;

use gossip_cdn_platform::memory_cache;
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::{Block, ContentHash};
use quick_cache::sync::Cache;

/// A block is fetched once clients have asked for `1 / SHARE` of its bytes.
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
        Self(memory_cache::new(REMEMBERED))
    }

    /// Counts a read of the plain bytes in `range`, and returns whether the whole block should be
    /// fetched now. In that case its count is reset.
    pub(crate) fn justifies_fetch(&self, segment: Segment, range: &Range<u64>) -> bool {
        let Block { hash, size } = segment.block;
        let earlier_bytes = self.0.remove(&hash).map_or(0, |(_, bytes)| bytes);
        let requested_bytes = earlier_bytes.saturating_add(range.end - range.start);

        // A large block is fetched once clients have asked for `1 / SHARE` of its bytes.
        if size <= ALWAYS_FETCHED || requested_bytes >= segment.plain.size / SHARE {
            return true;
        }
        self.0.insert(hash, requested_bytes);
        false
    }
}
