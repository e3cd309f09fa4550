//! Remembers what clients have asked for of blocks that are not here, and decides when to fetch one
//! into the cache.
//!
//! 1. A block is passed on from other nodes until clients have asked for more bytes than it has. So
//!    its first read writes nothing, even if it comes in several ranges, and its second read fills
//!    the cache. This is the usual answer to the ski rental problem: rent until the rent paid
//!    equals the price.
//! 2. A read is counted when it begins, and those that follow a fetch join it. So a crowd of
//!    readers moves a block twice: for the first of them, and for the cache.
//! 3. Memory is bounded. The next read of a block that was forgotten counts as its first.

use std::ops::Range;
use std::time::Duration;

use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::blocks::Segment;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A block of at most so many bytes has no Merkle tree on disk. A holder reads all of it for any
/// range, so any read counts as one of the whole block.
pub const SMALL_BLOCK: u64 = 1 << 20;
/// A read is substantial if it asks for `1 / SHARE` of its block.
const SHARE: u64 = 8;
/// Most blocks that are remembered. Each takes about 100 bytes.
const REMEMBERED: usize = 64 << 10;
/// For how long readers join a fetch. A block that is missing after that was probably evicted, and
/// has to earn its place again. A guess: as long as a holder may be silent.
const JOINING: Duration = Duration::from_secs(10);

/// What is known of the readers of a missing block.
#[derive(Clone, Copy)]
enum Demand {
    /// They have asked for so many plain bytes.
    Asked(u64),
    /// The block has been wanted for the cache since that time.
    Wanted(Instant),
}

/// The demand for each missing block. The lock makes a lookup and its update one step.
pub(crate) struct ReadDemand(Mutex<Cache<ContentHash, Demand>>);

impl ReadDemand {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(memory_cache::new(REMEMBERED)))
    }

    /// Counts a read of the plain bytes in `range`, and returns whether the whole block should be
    /// fetched.
    pub(super) fn on_read(&self, segment: Segment, range: &Range<u64>) -> bool {
        let blocks = self.0.lock();
        let demand = after_read(blocks.get(&segment.block.hash), segment, range);
        blocks.insert(segment.block.hash, demand);
        matches!(demand, Demand::Wanted(_))
    }

    /// Returns what [`Self::on_read`] would return, without counting the read.
    pub(super) fn would_fetch(&self, segment: Segment, range: &Range<u64>) -> bool {
        let earlier = self.0.lock().get(&segment.block.hash);
        matches!(after_read(earlier, segment, range), Demand::Wanted(_))
    }

    /// Lets the next readers of a block fetch it, however little was asked for so far.
    pub(super) fn on_wanted(&self, hash: ContentHash) {
        self.0.lock().insert(hash, Demand::Wanted(Instant::now()));
    }
}

/// Returns whether a read asks for so much of a block that fetching all of it wastes little.
pub(super) fn is_substantial(segment: Segment, range: &Range<u64>) -> bool {
    counted_bytes(segment, range) >= segment.plain.size / SHARE
}

/// Returns how many plain bytes a read of `range` counts for. Any read of a small block counts as
/// the whole block, because its holder reads all of it anyway.
fn counted_bytes(segment: Segment, range: &Range<u64>) -> u64 {
    if segment.block.size <= SMALL_BLOCK {
        // The reads of an empty block have to count too.
        segment.plain.size.max(1)
    } else {
        range.end - range.start
    }
}

/// Returns the demand for a block after a read of `range`, given its `earlier` demand. The block
/// becomes wanted once the reads add up to more bytes than it has.
fn after_read(earlier: Option<Demand>, segment: Segment, range: &Range<u64>) -> Demand {
    let earlier_bytes = match earlier {
        // A fetch has begun recently, and this read joins it.
        Some(Demand::Wanted(since)) if since.elapsed() < JOINING => return Demand::Wanted(since),
        Some(Demand::Asked(bytes)) => bytes,
        // A block that is missing long after its fetch was probably evicted, so its count starts
        // again.
        Some(Demand::Wanted(_)) | None => 0,
    };
    let bytes = earlier_bytes.saturating_add(counted_bytes(segment, range));
    if bytes > segment.plain.size {
        Demand::Wanted(Instant::now())
    } else {
        Demand::Asked(bytes)
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::Block;

    use super::*;

    const LARGE: u64 = 16 << 20;

    fn segment(number: usize, size: u64) -> Segment {
        let hash = ContentHash::of(&number.to_be_bytes());
        Block { hash, size }.into()
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_read_fetches_and_later_ones_join_it_for_a_while() {
        for size in [100, LARGE] {
            let demand = ReadDemand::new();
            let block = segment(1, size);
            let all = 0..size;
            assert!(!demand.would_fetch(block, &all));
            assert!(!demand.on_read(block, &all));
            assert!(demand.would_fetch(block, &all));
            for _ in 0..5 {
                assert!(demand.on_read(block, &all));
            }
            tokio::time::sleep(JOINING).await;
            assert!(!demand.on_read(block, &all));
        }
    }

    #[test]
    fn one_pass_in_several_ranges_is_one_read() {
        let demand = ReadDemand::new();
        let block = segment(1, LARGE);
        assert!(!demand.on_read(block, &(0..LARGE / 2)));
        assert!(!demand.on_read(block, &(LARGE / 2..LARGE)));
        assert!(demand.on_read(block, &(0..1)));
    }

    #[test]
    fn memory_is_bounded() {
        let demand = ReadDemand::new();
        for number in 0..2 * REMEMBERED {
            demand.on_read(segment(number, 1), &(0..1));
        }
        assert!(demand.0.lock().len() <= REMEMBERED);
    }
}
