//! The initiator's side of set reconciliation: finds the records that differ, by choosing the next
//! request and decoding the answers. A sketch is an invertible Bloom lookup table, which is sent as
//! a sequence of cells. A partition is one of 256 parts of the record set.
//!
//! 1. The search starts with the sketches of the whole sets. This node copies its own sketch when
//!    the peer's first cells arrive, and compares all further cells with that copy, so concurrent
//!    writes do not disturb the decoding.
//! 2. The sketch of a partition is computed on request and never extended. If it has too few cells
//!    to decode, a longer sketch is requested from scratch.
//! 3. Each request leads only to more detailed requests about the same part of the set. The most
//!    detailed request lists the digests of all records, and leads only to the next page of that
//!    list. So the search terminates.

use std::collections::{BTreeSet, VecDeque};

use super::MAX_CALLS_AT_ONCE;
use super::serving::{MAX_SCANNED, scan_all, sketch_of};
use crate::io::Counters;
use crate::model::error::StoreError;
use crate::model::item::{Item, KeyHash};
use crate::model::summary::sketch::{Cell, Decoder, MAX_CELLS, Progress, Side, Sketch, cells_for};
use crate::model::summary::{PARTITIONS, Root, Summary};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{
    CellsRequest, FIRST_CELLS, ItemsAnswer, ItemsRequest, MAX_CELLS_SENT, MAX_ITEMS,
    PartitionsRequest, Request, SketchesRequest,
};

/// How many cells there are at least after a second call: enough for a good estimate, and for 150
/// differences.
const SECOND_CELLS: usize = 256;
/// If the estimate exceeds this many differences, the node stops asking for cells of the whole set
/// and turns to sketches of partitions. This is a quarter more than decode, because partitions cost
/// half as much again for each difference, and estimates err.
const TOO_MANY: usize = 3500;

/// A question about the difference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Search {
    pub(super) kind: SearchKind,
    /// The partitions that it is about, in ascending order; none if it is about the whole set.
    pub(super) partitions: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchKind {
    /// More cells of the whole set.
    Cells { to: usize },
    /// The roots of the partitions.
    Partitions,
    /// Sketches of partitions, of so many cells each.
    Sketches { cells: usize },
    /// The items of partitions from a key hash on.
    Items { from: u64 },
}

/// What is known of a difference, and what to ask next.
#[derive(Debug)]
pub(super) struct Finding {
    /// The number under which the peer keeps its sketch.
    number: u32,
    /// This node's own sketch, as it was when the first cells came; `None` when it is of no more
    /// use.
    frozen: Option<Sketch>,
    decoder: Decoder,
    searches: VecDeque<Search>,
    /// The larger of both sides' number of items in each partition.
    sizes: Vec<u64>,
    given_up: bool,
}

type Found = Vec<(KeyHash, Side)>;

impl Finding {
    pub(super) fn new(theirs: Root, number: u32, ours: &Summary) -> Self {
        let surplus = i128::from(theirs.count) - i128::from(ours.root().count);
        let decoder = Decoder::new(ours.sketch().hasher().clone(), surplus);
        let frozen = Some(ours.sketch().clone());
        Self {
            number,
            frozen,
            decoder,
            searches: VecDeque::new(),
            sizes: vec![],
            given_up: false,
        }
    }

    /// Freezes this node's own side anew. No correct node does this; it is one of the bugs of
    /// [`crate::planted`].
    pub(super) fn freeze_anew(&mut self, ours: &Summary) {
        self.frozen = self.frozen.take().map(|_| ours.sketch().clone());
    }

    /// How many cells of the whole set have come.
    pub(super) fn length(&self) -> usize {
        self.decoder.length()
    }

    /// Whether there is no further question, for now.
    pub(super) fn is_over(&self) -> bool {
        self.searches.is_empty()
    }

    /// Stops asking.
    pub(super) fn give_up(&mut self) {
        self.given_up = true;
        self.searches.clear();
    }

    fn search(&mut self, kind: SearchKind, partitions: Vec<u8>) {
        if !self.given_up {
            self.searches.push_back(Search { kind, partitions });
        }
    }

    /// The next question. Partitions with the same question are asked for together: as many as the
    /// peer can read at once and one answer can carry, but so few that the calls which may run side
    /// by side share the work.
    pub(super) fn next(&mut self) -> Option<Search> {
        let mut search = self.searches.pop_front()?;
        let (cells, most_read) = match search.kind {
            SearchKind::Sketches { cells } => (cells, MAX_SCANNED),
            SearchKind::Cells { .. } | SearchKind::Partitions | SearchKind::Items { .. } => {
                (0, MAX_ITEMS)
            }
        };
        while let Some(other) = self
            .searches
            .front()
            .filter(|other| other.kind == search.kind)
        {
            let mut partitions = [search.partitions.as_slice(), &other.partitions].concat();
            let read: u64 = partitions
                .iter()
                .map(|partition| self.size(*partition))
                .sum();
            let share = PARTITIONS / MAX_CALLS_AT_ONCE;
            if partitions.len() > share
                || read > most_read as u64
                || partitions.len() * cells > MAX_CELLS_SENT
            {
                break;
            }
            self.searches.pop_front();
            partitions.sort_unstable();
            search.partitions = partitions;
        }
        Some(search)
    }

    fn size(&self, partition: u8) -> u64 {
        self.sizes.get(usize::from(partition)).copied().unwrap_or(0)
    }

    /// The question as a call.
    pub(super) fn request(&self, search: &Search) -> Request {
        let partitions = search.partitions.clone();
        match search.kind {
            SearchKind::Cells { to } => Request::Cells(CellsRequest {
                sketch: self.number,
                from: self.decoder.length(),
                to,
            }),
            SearchKind::Partitions => Request::Partitions(PartitionsRequest {}),
            SearchKind::Sketches { cells } => {
                Request::Sketches(SketchesRequest { partitions, cells })
            }
            SearchKind::Items { from } => Request::Items(ItemsRequest {
                partitions,
                from: Some(from).filter(|from| *from > 0),
            }),
        }
    }

    /// The next cells of the peer's whole set have come.
    pub(super) fn on_cells(&mut self, theirs: &[Cell], counters: &mut Counters) -> Found {
        let Some(frozen) = &self.frozen else {
            return vec![];
        };
        let ours = frozen
            .cells()
            .get(self.decoder.length()..)
            .unwrap_or_default();
        match self.decoder.extend(theirs, ours) {
            Progress::Complete => {
                self.frozen = None;
                return keys(&self.decoder);
            }
            Progress::Contradiction => {
                counters.decode_failures += 1;
                self.fall_back(counters);
            }
            Progress::Incomplete => match self.more_cells() {
                Some(to) => self.search(SearchKind::Cells { to }, vec![]),
                None => self.fall_back(counters),
            },
        }
        vec![]
    }

    /// How many cells there should be after the next call; `None` if the difference is too large
    /// for those that the peer keeps.
    fn more_cells(&self) -> Option<usize> {
        let length = self.decoder.length();
        let estimate = self.decoder.estimate();
        if length <= FIRST_CELLS {
            // The first estimate errs by a quarter, so three quarters of it are hardly ever too
            // much.
            let to = if estimate > TOO_MANY {
                SECOND_CELLS
            } else {
                (estimate * 3 / 4).max(SECOND_CELLS)
            };
            return Some(to.min(MAX_CELLS));
        }
        // At least an eighth more: if the cells planned by a good estimate did not decode, few are
        // missing.
        let to = cells_for(estimate).max(length * 9 / 8).min(MAX_CELLS);
        (estimate <= TOO_MANY && length < MAX_CELLS).then_some(to)
    }

    fn fall_back(&mut self, counters: &mut Counters) {
        counters.fallbacks += 1;
        self.frozen = None;
        self.search(SearchKind::Partitions, vec![]);
    }

    /// The roots of the peer's partitions have come. Sketches of those that differ are asked for,
    /// with a length that follows from the estimate for the whole set.
    pub(super) fn on_partitions(&mut self, theirs: &[Root], ours: &[Root; PARTITIONS]) {
        self.sizes = theirs
            .iter()
            .zip(ours)
            .map(|(theirs, ours)| theirs.count.max(ours.count))
            .collect();
        let differ: Vec<u8> = (0..=u8::MAX)
            .filter(|n| theirs.get(usize::from(*n)) != ours.get(usize::from(*n)))
            .collect();
        // The keys are hashes, so differences fall on partitions at random. Two standard deviations
        // more than the mean fit most of them.
        let mean = self.decoder.estimate() / differ.len().max(1);
        let cells = cells_for(mean.saturating_add(2 * mean.isqrt()));
        for partition in differ {
            self.search_partition(partition, cells);
        }
    }

    /// Asks for a sketch of a partition, or for its items if they cost no more.
    fn search_partition(&mut self, partition: u8, cells: usize) {
        let size = self.size(partition);
        let of_cells = 26 * cells as u64;
        let of_items = 16 * size;
        let by_items = cells > MAX_CELLS || size > MAX_SCANNED as u64 || of_cells >= of_items;
        let kind = if by_items {
            SearchKind::Items { from: 0 }
        } else {
            SearchKind::Sketches { cells }
        };
        self.search(kind, vec![partition]);
    }

    /// Sketches of the first of those partitions have come.
    pub(super) fn on_sketches<S: Store>(
        &mut self,
        partitions: &[u8],
        length: usize,
        theirs: &[Cell],
        records: &Records<S>,
        counters: &mut Counters,
    ) -> Result<Found, StoreError> {
        let mut found = vec![];
        let mut sketches = theirs.chunks_exact(length);
        for (n, partition) in partitions.iter().enumerate() {
            let Some(theirs) = sketches.next() else {
                // The peer could not read this partition at once. If it is the first one, the peer
                // never can.
                let kind = if n == 0 {
                    SearchKind::Items { from: 0 }
                } else {
                    SearchKind::Sketches { cells: length }
                };
                self.search(kind, vec![*partition]);
                continue;
            };
            let ours = sketch_of(*partition, length, records)?;
            let mut decoder = Decoder::new(ours.hasher().clone(), surplus(theirs, ours.cells()));
            match decoder.extend(theirs, ours.cells()) {
                Progress::Complete => found.extend(keys(&decoder)),
                Progress::Incomplete => self.search_partition(
                    *partition,
                    cells_for(decoder.estimate()).max(length * 3 / 2),
                ),
                Progress::Contradiction => {
                    counters.decode_failures += 1;
                    self.search(SearchKind::Items { from: 0 }, vec![*partition]);
                }
            }
        }
        Ok(found)
    }

    /// A page of the items of partitions has come. It is compared with this node's own items, up to
    /// where both are known.
    pub(super) fn on_items<S: Store>(
        &mut self,
        partitions: &[u8],
        from: u64,
        answer: &ItemsAnswer,
        records: &Records<S>,
        counters: &mut Counters,
    ) -> Result<Found, StoreError> {
        counters.items_compared += answer.items.len() as u64;
        let ours = scan_all(partitions, KeyHash(from), records)?;
        let next = [answer.next, ours.next].into_iter().flatten().min();
        let in_page = |item: &&Item| {
            item.key.0 >= from
                && next.is_none_or(|next| item.key.0 < next)
                && partitions.binary_search(&item.key.partition()).is_ok()
        };
        let theirs: BTreeSet<Item> = answer.items.iter().filter(in_page).copied().collect();
        let ours: BTreeSet<Item> = ours.items.iter().filter(in_page).copied().collect();
        // A page that does not advance would be asked for again and again.
        if let Some(next) = next.filter(|next| *next > from) {
            let partitions = partitions
                .iter()
                .filter(|partition| **partition >= KeyHash(next).partition())
                .copied()
                .collect();
            self.search(SearchKind::Items { from: next }, partitions);
        }
        let lacking = theirs
            .difference(&ours)
            .map(|item| (item.key, Side::Theirs));
        Ok(lacking
            .chain(ours.difference(&theirs).map(|item| (item.key, Side::Ours)))
            .collect())
    }
}

fn keys(decoder: &Decoder) -> Found {
    decoder
        .found()
        .map(|(bits, side)| (Item::from_bits(bits).key, side))
        .collect()
}

/// How many more items the peer has. The first cell tells, because it holds all items; partitions
/// are small enough for its 16 bits.
fn surplus(theirs: &[Cell], ours: &[Cell]) -> i128 {
    let count = |cells: &[Cell]| cells.first().map_or(0, |cell| cell.count);
    i128::from(count(theirs).wrapping_sub(count(ours)).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::sketch;
    use crate::model::summary::sketch::SketchHasher;

    fn finding(sizes: u64) -> Finding {
        let summary = Summary::new(SketchHasher::new("test"));
        Finding {
            sizes: vec![sizes; PARTITIONS],
            ..Finding::new(Root { sum: 1, count: 60 }, 1, &summary)
        }
    }

    #[test]
    fn sketches_are_asked_for_together_within_what_one_answer_may_read_and_carry() {
        let groups = |sizes: u64, cells: usize| {
            let mut finding = finding(sizes);
            (0..=u8::MAX).for_each(|partition| finding.search_partition(partition, cells));
            let calls: Vec<usize> = std::iter::from_fn(|| finding.next())
                .inspect(|search| assert_eq!(search.kind, SearchKind::Sketches { cells }))
                .map(|search| search.partitions.len())
                .collect();
            assert_eq!(calls.iter().sum::<usize>(), PARTITIONS);
            (calls.len(), calls.into_iter().max().unwrap())
        };
        assert!(groups(4000, 350).1 <= 16, "of 65,536 items");
        assert!(groups(20_000, 4096).1 <= 8, "of 32,768 cells");
        assert!(
            groups(100, 10).0 >= MAX_CALLS_AT_ONCE,
            "several calls side by side"
        );
        assert!(groups(60_000, 10).1 == 1);
    }

    #[test]
    fn a_partition_whose_items_cost_no_more_is_not_sketched() {
        let mut finding = finding(100);
        finding.search_partition(3, 62);
        assert_eq!(
            finding.next(),
            Some(Search {
                kind: SearchKind::Items { from: 0 },
                partitions: vec![3]
            })
        );
        finding.search_partition(3, 61);
        assert_eq!(
            finding.next(),
            Some(Search {
                kind: SearchKind::Sketches { cells: 61 },
                partitions: vec![3]
            })
        );
    }

    #[test]
    fn cells_of_two_instants_are_counted_and_fall_back() {
        let mut finding = finding(0);
        let mut counters = Counters::default();
        let mut theirs = sketch(256, 0..60);
        assert_eq!(finding.on_cells(&theirs.cells()[..32], &mut counters), []);
        assert_eq!(
            finding.next().map(|search| search.kind),
            Some(SearchKind::Cells { to: 256 })
        );
        theirs.insert(60);
        assert_eq!(finding.on_cells(&theirs.cells()[32..], &mut counters), []);
        assert_eq!((counters.decode_failures, counters.fallbacks), (1, 1));
        assert_eq!(
            finding.next().map(|search| search.kind),
            Some(SearchKind::Partitions)
        );
    }

    #[test]
    fn what_is_given_up_is_not_taken_up_again() {
        let mut finding = finding(100_000);
        finding.search_partition(1, 50);
        finding.give_up();
        assert!(finding.is_over());
        finding.search_partition(1, 50);
        assert!(finding.is_over());
    }
}
