//! The initiator's side of set reconciliation: finds the records that differ, by choosing the next
//! request and decoding the answers. A sketch is an invertible Bloom lookup table, which is sent as
//! a sequence of cells. A partition is one of 256 ranges of the record set.
//!
//! 1. The search starts with the sketches of the whole sets. This node copies its own sketch when
//!    the peer's first cells arrive, and compares all further cells with that copy, so concurrent
//!    writes do not disturb the decoding.
//! 2. The sketch of a partition is computed on request and never extended. If it has too few cells
//!    to decode, a longer sketch is requested from scratch.
//! 3. Each request leads only to more detailed requests about the same range of the set. The most
//!    detailed request lists the digests of all records, and leads only to the next page of that
//!    list. So the search terminates.

use std::collections::{BTreeSet, VecDeque};

use super::MAX_CALLS_AT_ONCE;
use super::serving::{MAX_SCANNED, common_end, scan_all};
use crate::io::{Counters, PeerSketches, Scan};
use crate::model::error::StoreError;
use crate::model::item::sketch::{Cell, Decoder, MAX_CELLS, Progress, Side, Sketch, cells_for};
use crate::model::item::{Item, KeyHash};
use crate::model::summary::{PARTITIONS, Root, Summary};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{
    CellsRequest, FIRST_CELLS, ItemsAnswer, ItemsRequest, MAX_CELLS_SENT, MAX_ITEMS,
    PartitionsRequest, Request, SketchesRequest,
};

/// The minimum number of cells after the second call: enough for a good estimate, and to decode 150
/// differences.
const SECOND_CELLS: usize = 256;
/// If the estimate exceeds this many differences, the node stops asking for cells of the whole set
/// and turns to sketches of partitions. This is a quarter more than the whole sketch can decode,
/// because partitions cost half as much again for each difference, and estimates are imprecise.
const TOO_MANY: usize = 3500;
/// The size of a cell in a message, in bytes.
const CELL_BYTES: u64 = 26;
/// The size of an item in a message, in bytes.
const ITEM_BYTES: u64 = 16;

/// A request for information about the peer's set of records.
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
    /// Sketches of partitions, each of this many cells.
    Sketches { cells: usize },
    /// The items of partitions, from this key hash on.
    Items { from: u64 },
}

/// The state of the search for the records in which this node and a peer differ.
#[derive(Debug)]
pub(super) struct Finding {
    /// The number under which the peer keeps its sketch.
    number: u32,
    /// This node's own sketch, as it was when the first cells came; `None` when it is of no more
    /// use.
    our_sketch: Option<Sketch>,
    decoder: Decoder,
    /// The requests that have yet to be made.
    searches: VecDeque<Search>,
    /// The number of items in each partition, on the side that has more.
    sizes: Vec<u64>,
    has_given_up: bool,
}

/// The key hash of each item that only one side has, and that side.
type Differences = Vec<(KeyHash, Side)>;

impl Finding {
    /// Begins a search, and copies this node's sketch. The peer keeps its own under `number`.
    pub(super) fn new(theirs: Root, number: u32, ours: &Summary) -> Self {
        let surplus = i128::from(theirs.count) - i128::from(ours.root().count);
        Self {
            number,
            our_sketch: Some(ours.sketch().clone()),
            decoder: Decoder::new(ours.sketch().hasher().clone(), surplus),
            searches: VecDeque::new(),
            sizes: vec![],
            has_given_up: false,
        }
    }

    /// Replaces the copy of this node's sketch. No correct node does this; it is one of the bugs of
    /// [`crate::planted`].
    pub(super) fn copy_sketch_again(&mut self, ours: &Summary) {
        if self.our_sketch.is_some() {
            self.our_sketch = Some(ours.sketch().clone());
        }
    }

    /// Returns how many cells of the peer's whole set have arrived.
    pub(super) fn cells_received(&self) -> usize {
        self.decoder.length()
    }

    /// Returns whether no request is queued. An answer that is still in flight may queue more.
    pub(super) fn is_over(&self) -> bool {
        self.searches.is_empty()
    }

    /// Drops all queued requests, and queues no further ones.
    pub(super) fn give_up(&mut self) {
        self.has_given_up = true;
        self.searches.clear();
    }

    fn queue_search(&mut self, kind: SearchKind, partitions: Vec<u8>) {
        if !self.has_given_up {
            self.searches.push_back(Search { kind, partitions });
        }
    }

    /// Takes the next request from the queue. Combines it with the following requests of the same
    /// kind, as long as their partitions fit into one call.
    pub(super) fn next(&mut self) -> Option<Search> {
        let mut search = self.searches.pop_front()?;
        while let Some(following) = self.searches.front()
            && following.kind == search.kind
        {
            let mut combined = [search.partitions.as_slice(), &following.partitions].concat();
            if !self.fits_one_call(search.kind, &combined) {
                break;
            }
            self.searches.pop_front();
            combined.sort_unstable();
            search.partitions = combined;
        }
        Some(search)
    }

    /// Returns whether the peer can read these partitions at once, and fit its answer into one
    /// message.
    fn fits_one_call(&self, kind: SearchKind, partitions: &[u8]) -> bool {
        // The calls that may be in flight together should share the work.
        if partitions.len() > PARTITIONS / MAX_CALLS_AT_ONCE {
            return false;
        }
        let items: u64 = partitions
            .iter()
            .map(|partition| self.size(*partition))
            .sum();
        match kind {
            SearchKind::Sketches { cells } => {
                items <= MAX_SCANNED as u64 && partitions.len() * cells <= MAX_CELLS_SENT
            }
            SearchKind::Cells { .. } | SearchKind::Partitions | SearchKind::Items { .. } => {
                items <= MAX_ITEMS as u64
            }
        }
    }

    /// Returns the number of items in a partition, on the side that has more.
    fn size(&self, partition: u8) -> u64 {
        self.sizes.get(usize::from(partition)).copied().unwrap_or(0)
    }

    /// Builds the wire request for a search.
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
                from: (from > 0).then_some(from),
            }),
        }
    }

    /// Feeds the next cells of the peer's whole set to the decoder, and returns the differences if
    /// they decode. Otherwise returns none, and queues a request for more cells or for the
    /// partitions.
    pub(super) fn on_cells(&mut self, theirs: &[Cell], counters: &mut Counters) -> Differences {
        let Some(our_sketch) = &self.our_sketch else {
            return vec![];
        };
        let ours = our_sketch
            .cells()
            .get(self.decoder.length()..)
            .unwrap_or_default();
        match self.decoder.extend(theirs, ours) {
            Progress::Complete => {
                self.our_sketch = None;
                return decoded_differences(&self.decoder);
            }
            Progress::Contradiction => {
                counters.decode_failures += 1;
                self.fall_back_to_partitions(counters);
            }
            Progress::Incomplete => match self.next_cell_count() {
                Some(to) => self.queue_search(SearchKind::Cells { to }, vec![]),
                None => self.fall_back_to_partitions(counters),
            },
        }
        vec![]
    }

    /// Returns how many cells this node should have in total after the next call, or `None` if the
    /// difference is too large for the peer's sketch.
    fn next_cell_count(&self) -> Option<usize> {
        let received = self.decoder.length();
        let estimate = self.decoder.estimate();
        if received <= FIRST_CELLS {
            // The first estimate can be off by a quarter. If it is huge, only get a better one.
            // Otherwise three quarters of it are hardly ever too many cells.
            let count = if estimate > TOO_MANY {
                SECOND_CELLS
            } else {
                (estimate * 3 / 4).max(SECOND_CELLS)
            };
            return Some(count.min(MAX_CELLS));
        }
        if estimate > TOO_MANY || received >= MAX_CELLS {
            return None;
        }
        // Ask for at least an eighth more. If the cells for a good estimate did not decode, few are
        // missing.
        Some(cells_for(estimate).max(received * 9 / 8).min(MAX_CELLS))
    }

    /// Abandons the sketch of the whole set, and queues a request for the roots of the partitions.
    fn fall_back_to_partitions(&mut self, counters: &mut Counters) {
        counters.fallbacks += 1;
        self.our_sketch = None;
        self.queue_search(SearchKind::Partitions, vec![]);
    }

    /// Compares the roots of the peer's partitions with this node's, and queues a request for each
    /// partition that differs. The length of its sketch follows from the estimate for the whole
    /// set.
    pub(super) fn on_partitions(&mut self, theirs: &[Root], ours: &[Root; PARTITIONS]) {
        self.sizes = theirs
            .iter()
            .zip(ours)
            .map(|(theirs, ours)| theirs.count.max(ours.count))
            .collect();
        let differing: Vec<u8> = (0..=u8::MAX)
            .filter(|partition| {
                let index = usize::from(*partition);
                theirs.get(index) != ours.get(index)
            })
            .collect();

        // The keys are hashes, so differences fall on partitions at random. The mean plus two
        // standard deviations is enough for most partitions.
        let mean = self.decoder.estimate() / differing.len().max(1);
        let standard_deviation = mean.isqrt();
        let cells = cells_for(mean.saturating_add(2 * standard_deviation));
        for partition in differing {
            self.search_partition(partition, cells);
        }
    }

    /// Queues a request for a partition's sketch of `cells` cells. Requests the partition's items
    /// instead if those are no larger, or if the peer could not make the sketch.
    fn search_partition(&mut self, partition: u8, cells: usize) {
        let items = self.size(partition);
        let is_sketch_possible = cells <= MAX_CELLS && items <= MAX_SCANNED as u64;
        let sketch_bytes = CELL_BYTES * cells as u64;
        let list_bytes = ITEM_BYTES * items;
        let kind = if is_sketch_possible && sketch_bytes < list_bytes {
            SearchKind::Sketches { cells }
        } else {
            SearchKind::Items { from: 0 }
        };
        self.queue_search(kind, vec![partition]);
    }

    /// Decodes the peer's sketches of partitions, and returns the differences. Queues a new
    /// request for each partition that does not decode, or that the peer has left out.
    ///
    /// `our_cells` is the result of `scan`, which covers the same partitions as the peer's answer.
    pub(super) fn on_sketches(
        &mut self,
        scan: &Scan,
        answer: &PeerSketches,
        our_cells: &[Cell],
        counters: &mut Counters,
    ) -> Differences {
        let length = scan.length;
        let mut differences = vec![];
        let their_sketches = answer.cells.chunks_exact(length);
        let mut sketches = their_sketches.zip(our_cells.chunks_exact(length));
        for (index, &partition) in answer.requested.iter().enumerate() {
            let Some((theirs, ours)) = sketches.next() else {
                // The peer has reached its limit of items for one answer. If it did so in the first
                // partition, that partition is too large for a sketch.
                let kind = if index == 0 {
                    SearchKind::Items { from: 0 }
                } else {
                    SearchKind::Sketches { cells: length }
                };
                self.queue_search(kind, vec![partition]);
                continue;
            };

            let mut decoder = Decoder::new(scan.hasher.clone(), surplus(theirs, ours));
            match decoder.extend(theirs, ours) {
                Progress::Complete => differences.extend(decoded_differences(&decoder)),
                Progress::Incomplete => {
                    let longer = cells_for(decoder.estimate()).max(length * 3 / 2);
                    self.search_partition(partition, longer);
                }
                Progress::Contradiction => {
                    counters.decode_failures += 1;
                    self.queue_search(SearchKind::Items { from: 0 }, vec![partition]);
                }
            }
        }
        differences
    }

    /// Compares a page of the peer's items with the same page of this node's, and returns the
    /// differences. Queues a request for the next page, if there is one.
    pub(super) fn on_items<S: Store>(
        &mut self,
        partitions: &[u8],
        from: u64,
        their_page: &ItemsAnswer,
        records: &Records<S>,
        counters: &mut Counters,
    ) -> Result<Differences, StoreError> {
        counters.items_compared += their_page.items.len() as u64;
        let our_page = scan_all(partitions, KeyHash(from), records)?;
        let end = common_end(their_page, &our_page);

        // Request the next page only if this one has advanced, or it would be requested forever.
        if let Some(end) = end
            && end > from
        {
            let mut remaining = partitions.to_vec();
            remaining.retain(|partition| *partition >= KeyHash(end).partition());
            self.queue_search(SearchKind::Items { from: end }, remaining);
        }

        let is_in_page = |item: &Item| {
            let is_in_range = item.key.0 >= from && end.is_none_or(|end| item.key.0 < end);
            is_in_range && partitions.binary_search(&item.key.partition()).is_ok()
        };
        let theirs: BTreeSet<Item> = their_page
            .items
            .iter()
            .copied()
            .filter(is_in_page)
            .collect();
        let ours: BTreeSet<Item> = our_page.items.iter().copied().filter(is_in_page).collect();
        let only_theirs = theirs
            .difference(&ours)
            .map(|item| (item.key, Side::Theirs));
        let only_ours = ours.difference(&theirs).map(|item| (item.key, Side::Ours));
        Ok(only_theirs.chain(only_ours).collect())
    }
}

/// Returns the differences that a decoder has found.
fn decoded_differences(decoder: &Decoder) -> Differences {
    decoder
        .found()
        .map(|(bits, side)| (Item::from_bits(bits).key, side))
        .collect()
}

/// Returns how many more items the peer's sketch has than this node's. The first cell of a sketch
/// counts all items, and partitions are small enough for its 16 bits.
fn surplus(theirs: &[Cell], ours: &[Cell]) -> i128 {
    let count = |cells: &[Cell]| cells.first().map_or(0, |cell| cell.count);
    i128::from(count(theirs).wrapping_sub(count(ours)).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::sketch;
    use crate::model::item::sketch::SketchHasher;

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
