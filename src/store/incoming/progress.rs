//! Tracks which bytes of a block have arrived, and chooses the range to request next.
//!
//! 1. No byte that has arrived is requested again.
//! 2. Bytes that a reader waits for are requested first, and the others in ascending order.

use std::collections::BTreeMap;
use std::ops::Range;

use gossip_cdn_protocol::model::blocks::BLOCK_SIZE;

use crate::blocks::tree;

/// The unit of verification, in bytes.
pub(super) const GROUP: u64 = tree::GROUP as u64;
/// Most bytes of one request, so an ordinary block takes one. Requests end at multiples of this.
pub(super) const MAX_REQUEST: u64 = BLOCK_SIZE;

/// How far one block has come.
#[derive(Debug)]
pub(crate) struct Progress {
    size: u64,
    /// The ranges that are here, from start to end. They never touch.
    here: BTreeMap<u64, u64>,
    /// The offset for which each reader waits, the earliest reader first.
    awaited: Vec<u64>,
}

impl Progress {
    /// Creates the progress of a block of `size` bytes, of which nothing has arrived.
    pub(super) fn new(size: u64) -> Self {
        Self {
            size,
            here: BTreeMap::new(),
            awaited: Vec::new(),
        }
    }

    /// Returns the next range to fetch: the first gap at or after the offset of a waiting reader,
    /// or else the first gap of the block. Returns `None` if nothing is missing.
    pub(super) fn next(&self) -> Option<Range<u64>> {
        self.awaited
            .iter()
            // Offset 0 comes last, as the fallback.
            .chain([&0])
            .find_map(|offset| self.gap_from(*offset))
    }

    /// Returns the first range of missing bytes, searching from the start of the 16 KiB group that
    /// contains `offset`. Returns `None` if nothing is missing from there on.
    fn gap_from(&self, offset: u64) -> Option<Range<u64>> {
        let start = self.readable(offset - offset % GROUP);
        let next_here = self
            .here
            .range(start..)
            .next()
            .map_or(self.size, |(start, _)| *start);
        // A request never crosses a multiple of `MAX_REQUEST`.
        let next_boundary = (start - start % MAX_REQUEST).saturating_add(MAX_REQUEST);
        let end = next_here.min(next_boundary);
        (start < end).then_some(start..end)
    }

    /// Notes that a reader waits for the bytes at `offset`.
    pub(super) fn begin_wait(&mut self, offset: u64) {
        self.awaited.push(offset);
    }

    /// Notes that a reader no longer waits for the bytes at `offset`.
    pub(super) fn end_wait(&mut self, offset: u64) {
        if let Some(place) = self.awaited.iter().position(|awaited| *awaited == offset) {
            self.awaited.remove(place);
        }
    }

    /// Returns whether readers are waiting, and none of them for bytes in `range`.
    pub(super) fn is_awaited_only_outside(&self, range: Range<u64>) -> bool {
        !self.awaited.is_empty() && !self.awaited.iter().any(|offset| range.contains(offset))
    }

    /// Notes that the verified bytes in `range` have been written.
    pub(super) fn insert(&mut self, mut range: Range<u64>) {
        // Join the range that begins before this one, if they touch.
        if let Some((start, end)) = self
            .here
            .range(..=range.start)
            .next_back()
            .filter(|(_, end)| **end >= range.start)
        {
            range = *start..range.end.max(*end);
        }
        // Absorb the ranges that begin within it, or at its end.
        while let Some((start, end)) = self
            .here
            .range(range.start..=range.end)
            .next()
            .map(|(start, end)| (*start, *end))
        {
            self.here.remove(&start);
            range.end = range.end.max(end);
        }
        self.here.insert(range.start, range.end);
    }

    /// Returns the offset of the first byte at or after `offset` that has not arrived. All bytes
    /// from `offset` up to there can be read.
    pub(super) fn readable(&self, offset: u64) -> u64 {
        self.here
            .range(..=offset)
            .next_back()
            .map_or(offset, |(_, end)| offset.max(*end))
    }

    /// Returns how many bytes are here.
    pub(super) fn received(&self) -> u64 {
        self.here.iter().map(|(start, end)| end - start).sum()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.readable(0) >= self.size
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZE: u64 = 3 * MAX_REQUEST + 100;

    #[test]
    fn what_a_reader_waits_for_comes_first_and_then_the_lowest_gap() {
        let mut progress = Progress::new(SIZE);
        progress.insert(0..GROUP);
        progress.insert(5 * GROUP..6 * GROUP);
        progress.begin_wait(2 * MAX_REQUEST + GROUP + 1);
        assert_eq!(
            progress.next(),
            Some(2 * MAX_REQUEST + GROUP..3 * MAX_REQUEST)
        );
        progress.end_wait(2 * MAX_REQUEST + GROUP + 1);
        assert_eq!(progress.next(), Some(GROUP..5 * GROUP));
    }

    proptest! {
        #[test]
        fn each_byte_is_requested_once_however_transfers_break_off_and_readers_jump(
            size in 1..SIZE,
            steps in proptest::collection::vec((proptest::option::of(0..SIZE), 1..2000_u64), 0..50),
        ) {
            let mut progress = Progress::new(size);
            let mut taken = 0;
            for (reader, groups) in steps.into_iter().chain(std::iter::repeat((None, MAX_REQUEST))) {
                reader.inspect(|offset| progress.begin_wait(*offset));
                let Some(part) = progress.next() else { break };
                prop_assert!(part.start % GROUP == 0 && part.end <= size.min(part.start + MAX_REQUEST));
                let end = part.end.min(part.start + groups * GROUP);
                progress.insert(part.start..end);
                taken += end - part.start;
                prop_assert_eq!(taken, progress.received());
                reader.inspect(|offset| progress.end_wait(*offset));
            }
            prop_assert!(progress.is_complete() && taken == size);
        }
    }
}
