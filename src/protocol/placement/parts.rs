//! Splits the download of a large payload into parts, so that several holders (peers that have the payload) can send it
//! in parallel. This module tracks which bytes have arrived and which are in flight, and chooses what to request next.
//! A transfer is the download from one holder.
//!
//! All transfers of one payload share one [`Parts`]. The runtime owns it, because only the runtime sees the bytes. The
//! code lives in the core so that the real node and the simulator divide the work by the same rules.
//!
//! 1. No byte is requested by two transfers at once, and no byte that has arrived is requested again.
//! 2. Bytes that a reader is waiting for are requested first. The other bytes are requested in ascending order, which
//!    suits streaming readers.
//! 3. When a transfer ends early, the rest of its part becomes available to other transfers.
//! 4. Transfers steal work from each other, so no reader waits for the slowest holder. When all bytes are assigned, an
//!    idle transfer takes over a [stalled](STALL) part or half of a [slow](SLOW) part. A stalled part is taken over
//!    earlier if a reader is waiting for it. Only bytes already in flight can arrive twice.
//! 5. Bytes count as arrived only in complete groups of 16 KiB, as soon as each group is verified against the hash
//!    tree.
//!
//! BitTorrent requests the rarest pieces first ("Incentives Build Robustness in BitTorrent", section 2.4.2), which
//! helps when peers have partial files. Here a holder has the whole payload, and readers want its beginning.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::calls::Sequence;
use crate::model::time::Instant;
use crate::placement::transfer::PARALLEL_FROM;

/// The unit of verification, in bytes: a group of the hash tree.
pub const GROUP: u64 = 16 << 10;
/// How many bytes one holder is asked for at a time; parts begin at multiples of it. A guess: small enough that a
/// holder which dies or slows down keeps little from others, large enough that its proof (0.4 %) and a round trip weigh
/// little.
pub const PART: u64 = 4 << 20;
/// A part may be taken over if nothing of it has come for so long. A guess: longer than a lost packet's repair, shorter
/// than the 10 s after which its holder is given up.
pub const STALL: Duration = Duration::from_secs(3);
/// A part that would take longer than this, at its pace so far, is shared with a holder that has nothing else to do.
pub const SLOW: Duration = Duration::from_secs(2);
/// When a part is split, each half has at least so many bytes.
const LEAST_HALF: u64 = 16 * GROUP;

/// A part that is being fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(u64);

/// A reader that waits for certain bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReaderId(u64);

#[derive(Debug)]
struct Lease {
    /// The next byte expected; the bytes before it are here.
    at: u64,
    end: u64,
    brought: u64,
    begun: Instant,
    /// When the last group came.
    last: Instant,
}

/// The parts of one payload.
#[derive(Debug)]
pub struct Parts {
    size: u64,
    /// The ranges that are here, from start to end; they never touch. One more than there are gaps: a few for each
    /// transfer.
    here: BTreeMap<u64, u64>,
    /// At most one for each transfer.
    leases: BTreeMap<LeaseId, Lease>,
    /// At most one for each reader.
    readers: BTreeMap<ReaderId, u64>,
    ids: Sequence,
}

impl Parts {
    /// For a payload of `size` bytes, of which nothing is here.
    pub fn new(size: u64) -> Self {
        Self { size, here: BTreeMap::new(), leases: BTreeMap::new(), readers: BTreeMap::new(), ids: Sequence::default() }
    }

    /// For a payload of which some ranges are here already: whole groups, and the last.
    pub fn resume(size: u64, here: impl IntoIterator<Item = Range<u64>>) -> Self {
        let mut parts = Self::new(size);
        here.into_iter().for_each(|range| parts.insert(range));
        parts
    }

    /// The next part to fetch; `None` if everything is here or on its way, for now.
    pub fn next(&mut self, now: Instant) -> Option<(LeaseId, Range<u64>)> {
        let awaited = self.readers.values().copied().collect::<Vec<_>>();
        let awaited = awaited.into_iter().find_map(|at| self.take_stalled(now, Some(at)).or_else(|| self.free(at)));
        let range = awaited.or_else(|| self.free(0)).or_else(|| self.take_stalled(now, None)).or_else(|| self.split(now))?;
        let id = LeaseId(self.ids.next());
        self.leases.insert(id, Lease { at: range.start, end: range.end, brought: 0, begun: now, last: now });
        Some((id, range))
    }

    /// The first part from `offset` on that is neither here nor on its way.
    fn free(&self, offset: u64) -> Option<Range<u64>> {
        let mut at = offset - offset % GROUP;
        loop {
            let end = self.readable(at);
            let taken = self.leases.values().find(|lease| lease.at <= end && end < lease.end).map(|lease| lease.end);
            match taken {
                Some(beyond) => at = beyond,
                None if end == at => break,
                None => at = end,
            }
        }
        let part = if self.size < PARALLEL_FROM { self.size } else { (at - at % PART).saturating_add(PART) };
        let here = self.here.range(at..).next().map_or(self.size, |(start, _)| *start);
        let taken = self.leases.values().map(|lease| lease.at).filter(|other| *other >= at).min().unwrap_or(self.size);
        let end = part.min(here).min(taken).min(self.size);
        (at < end).then_some(at..end)
    }

    /// Takes over what is left of a stalled part, and ends its lease. If `within` is given, the part must contain that
    /// byte.
    fn take_stalled(&mut self, now: Instant, within: Option<u64>) -> Option<Range<u64>> {
        let wanted = |lease: &Lease| within.is_none_or(|at| lease.at <= at && at < lease.end) && now.since(lease.last) >= STALL;
        let (id, range) = self.leases.iter().find(|(_, lease)| wanted(lease)).map(|(id, lease)| (*id, lease.at..lease.end))?;
        self.leases.remove(&id);
        Some(range)
    }

    /// Takes the upper half of what is left of the part that will take longest, if that is long.
    fn split(&mut self, now: Instant) -> Option<Range<u64>> {
        let left = |lease: &Lease| {
            let (took, brought) = (u64::try_from(now.since(lease.begun).as_micros()).unwrap_or(u64::MAX), lease.brought);
            Duration::from_micros(took.saturating_mul((lease.end - lease.at) / GROUP) / (brought / GROUP).max(1))
        };
        let splittable = |lease: &&mut Lease| lease.brought >= GROUP && lease.end - lease.at >= 2 * LEAST_HALF && left(lease) > SLOW;
        let lease = self.leases.values_mut().filter(splittable).max_by_key(|lease| left(lease))?;
        let half = (lease.end - lease.at) / 2;
        let middle = lease.at + (half - half % GROUP);
        Some(middle..std::mem::replace(&mut lease.end, middle))
    }

    /// One or more verified groups of a part have arrived, in order. Returns false if the caller must not keep them,
    /// because this transfer is no longer asked for these bytes.
    pub fn arrived(&mut self, id: LeaseId, range: Range<u64>, now: Instant) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return false };
        if range.start != lease.at || range.end > lease.end || range.is_empty() {
            return false;
        }
        lease.at = range.end;
        lease.brought += range.end - range.start;
        lease.last = now;
        self.insert(range);
        true
    }

    /// Where the next bytes of a part are expected; `None` if it is complete or was taken over.
    pub fn expects(&self, id: LeaseId) -> Option<u64> {
        self.leases.get(&id).filter(|lease| lease.at < lease.end).map(|lease| lease.at)
    }

    /// Whether that transfer is still the one to bring the rest of its part, if any is left.
    pub fn holds(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Ends the lease of a part, whether the part is complete or not.
    pub fn end(&mut self, id: LeaseId) {
        self.leases.remove(&id);
    }

    /// A reader waits for the bytes at `offset`.
    pub fn prioritize(&mut self, offset: u64) -> ReaderId {
        let id = ReaderId(self.ids.next());
        self.readers.insert(id, offset);
        id
    }

    /// The reader no longer waits.
    pub fn release_reader(&mut self, reader: ReaderId) {
        self.readers.remove(&reader);
    }

    fn insert(&mut self, range: Range<u64>) {
        let mut merged = range;
        if let Some((start, end)) = self.here.range(..=merged.start).next_back().map(|(start, end)| (*start, *end))
            && end >= merged.start
        {
            merged = start..end.max(merged.end);
        }
        while let Some((start, end)) = self.here.range(merged.start..=merged.end).next().map(|(start, end)| (*start, *end)) {
            self.here.remove(&start);
            merged.end = merged.end.max(end);
        }
        self.here.insert(merged.start, merged.end);
    }

    /// The end of the bytes that are here from `offset` on without a gap; `offset` itself if the byte there is not
    /// here.
    pub fn readable(&self, offset: u64) -> u64 {
        let before = self.here.range(..=offset).next_back();
        before.map_or(offset, |(_, end)| offset.max(*end))
    }

    /// How many bytes are here.
    pub fn received(&self) -> u64 {
        self.here.iter().map(|(start, end)| end - start).sum()
    }

    /// Whether all bytes are here.
    pub fn is_complete(&self) -> bool {
        self.readable(0) >= self.size
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use proptest::prelude::*;

    use super::*;

    impl Parts {
        /// Asserts what must hold at all times.
        fn check(&self) {
            let mut beyond = None;
            for (start, end) in &self.here {
                assert!(start < end && *end <= self.size && beyond.is_none_or(|beyond| beyond < *start), "byte ranges must be disjoint");
                beyond = Some(*end);
            }
            let mut leased: Vec<(u64, u64)> =
                self.leases.values().map(|lease| (lease.at, lease.end)).filter(|(at, end)| at < end).collect();
            leased.sort_unstable();
            assert!(leased.windows(2).all(|pair| pair[0].1 <= pair[1].0), "no byte may be requested from two peers at once");
            for (at, end) in leased {
                assert!(self.here.iter().all(|(start, beyond)| *beyond <= at || end <= *start), "received bytes must not be requested");
            }
        }
    }

    const SIZE: u64 = 5 * PART + 100;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    fn all_next(parts: &mut Parts, now: Instant) -> Vec<(LeaseId, Range<u64>)> {
        std::iter::from_fn(|| parts.next(now)).collect()
    }

    #[test]
    fn parts_are_handed_out_once_the_lowest_first_and_what_is_left_undone_goes_back() {
        let mut parts = Parts::new(SIZE);
        let given = all_next(&mut parts, at(0));
        let expected: Vec<_> = (0..6).map(|n| n * PART..((n + 1) * PART).min(SIZE)).collect();
        assert_eq!(given.iter().map(|(_, range)| range.clone()).collect::<Vec<_>>(), expected);
        assert!(parts.arrived(given[1].0, PART..PART + GROUP, at(0)));
        parts.end(given[1].0);
        let again: Vec<u64> = all_next(&mut parts, at(0)).iter().flat_map(|(_, range)| [range.start, range.end]).collect();
        assert_eq!(again, [PART + GROUP, 2 * PART]);
        parts.check();
    }

    #[test]
    fn a_payload_that_one_holder_brings_is_asked_for_in_one_piece() {
        let mut parts = Parts::resume(PARALLEL_FROM - 1, once(0..GROUP));
        assert_eq!(parts.next(at(0)).map(|(_, range)| range), Some(GROUP..PARALLEL_FROM - 1));
        assert_eq!(parts.next(at(0)), None);
    }

    #[test]
    fn a_part_that_stalls_is_taken_over_only_when_nothing_else_is_left_and_its_bytes_are_refused_then() {
        let mut parts = Parts::new(SIZE);
        let (slow, _) = parts.next(at(0)).unwrap();
        let others = all_next(&mut parts, at(2));
        assert_eq!(others.len(), 5, "not before the others, and not before it has stalled");
        for (id, range) in others {
            assert!(parts.arrived(id, range, at(4)));
        }
        let (_, range) = parts.next(at(4)).unwrap();
        assert_eq!(range, 0..PART);
        assert!(!parts.arrived(slow, 0..GROUP, at(4)));
        assert_eq!(parts.expects(slow), None);
        parts.check();
    }

    #[test]
    fn a_reader_does_not_wait_for_a_stalled_holder_until_everything_else_is_here() {
        let mut parts = Parts::new(SIZE);
        parts.next(at(0)).unwrap();
        let reader = parts.prioritize(5);
        assert_eq!(parts.next(at(2)).unwrap().1, PART..2 * PART);
        assert_eq!(parts.next(at(3)).unwrap().1, 0..PART, "the part it waits for has stalled");
        parts.release_reader(reader);
        parts.prioritize(4 * PART + GROUP + 1);
        assert_eq!(parts.next(at(3)).unwrap().1, 4 * PART + GROUP..5 * PART, "what a reader waits for comes first");
        parts.check();
    }

    #[test]
    fn of_a_slow_part_the_upper_half_goes_to_who_has_nothing_else_to_do() {
        let mut parts = Parts::resume(SIZE, once(PART..SIZE));
        let (slow, _) = parts.next(at(0)).unwrap();
        assert_eq!(parts.next(at(1)), None, "nothing is known of its pace");
        assert!(parts.arrived(slow, 0..PART / 4, at(1)));
        assert_eq!(parts.next(at(1)).unwrap().1, PART / 4 + PART * 3 / 8..PART);
        assert!(!parts.arrived(slow, PART / 4..PART, at(1)), "beyond its half");
        assert!(parts.arrived(slow, PART / 4..PART / 4 + PART * 3 / 8, at(1)));
        assert_eq!(parts.expects(slow), None);
        parts.check();
    }

    #[test]
    fn a_fast_part_is_left_alone() {
        let mut parts = Parts::resume(SIZE, once(PART..SIZE));
        let (fast, _) = parts.next(at(0)).unwrap();
        assert!(parts.arrived(fast, 0..PART / 2, at(1)));
        assert_eq!(parts.next(at(1)), None);
    }

    proptest! {
        /// Transfers ask, bring some groups or none, give up, stall; readers wait for bytes. Each byte is taken once,
        /// and in the end all are here.
        #[test]
        fn each_byte_is_taken_once_however_transfers_come_and_go(
            size in 1..SIZE,
            kept in proptest::collection::vec(0_u64..SIZE / GROUP, 0..6),
            steps in proptest::collection::vec((0..6_u8, 0..8_usize, 1..300_u64), 0..300),
        ) {
            let group = |start: u64| start..(start + GROUP).min(size);
            let resumed: Vec<_> = kept.iter().map(|n| group(n * GROUP)).filter(|range| range.start < size).collect();
            let mut parts = Parts::resume(size, resumed);
            let mut taken = parts.received();
            let (mut leases, mut now, mut readers) = (Vec::new(), Instant(0), Vec::new());
            for (step, which, amount) in steps {
                now = Instant(now.0 + amount * 10_000);
                match (step, leases.get(which).copied()) {
                    (0, _) => leases.extend(parts.next(now).map(|(id, _)| id)),
                    (1, Some(id)) => { parts.end(id); leases.retain(|lease| *lease != id) }
                    (2, _) => readers.push(parts.prioritize(amount * 70_000)),
                    (3, _) => readers.pop().into_iter().for_each(|reader| parts.release_reader(reader)),
                    (_, Some(id)) => for _ in 0..amount {
                        let Some(start) = parts.expects(id) else { break };
                        prop_assert!(parts.arrived(id, group(start), now));
                        taken += group(start).end - start;
                    },
                    (_, None) => {}
                }
                parts.check();
                prop_assert_eq!(taken, parts.received());
            }
            leases.into_iter().for_each(|id| parts.end(id));
            while let Some((id, range)) = parts.next(now) {
                taken += range.end - range.start;
                prop_assert!(parts.arrived(id, range, now));
                parts.end(id);
            }
            prop_assert!(parts.is_complete());
            prop_assert_eq!(taken, size);
        }
    }
}
