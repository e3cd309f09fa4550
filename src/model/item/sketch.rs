//! A rateless invertible Bloom lookup table (IBLT), here called a sketch. Two nodes compare
//! sketches to find the difference between their sets, at a cost proportional to that difference.
//!
//! A sketch is a sequence of cells (the paper's coded symbols). The items of the set are 16-byte
//! digests of records.
//!
//! The construction is from Yang, Gilad, Alizadeh, "Practical Rateless Set Reconciliation" (SIGCOMM
//! 2024). An item belongs to cell `i` with probability 1 / (1 + i/2) (section 4.2, alpha = 0.5), so
//! it is in about 2 ln n of the first n cells. Cells are sums, so subtracting the cells of one set
//! from those of another leaves only the items that differ. Decoding is by peeling: a cell with one
//! remaining item reveals that item, and removing it from its other cells reveals more. Large
//! differences need about 1.35 cells per item, and a prefix that is too short can be extended.
//!
//! A node maintains the first [`MAX_CELLS`] cells incrementally. They take 128 KiB for a set of any
//! size, and adding or removing an item updates about 16 of them.
//!
//! 1. A sketch depends only on the set, not on the order of insertions and removals.
//! 2. If each side's cells describe its set at one point in time, and [`Decoder`] reports that
//!    decoding is complete, the result is exactly the difference, unless 64-bit checksums collide.
//! 3. Even for malicious input, decoding yields at most as many items as there are cells, and uses
//!    memory proportional to the number of cells.
//! 4. Only integer arithmetic is used, so every platform maps an item to the same cells.
//!
//! An item's checksum and cells come from one BLAKE3 hash, keyed by the cluster name. The paper
//! uses SipHash with a secret key. Our key is not secret, so we need a hash for which collisions
//! can only be found by brute force. Measured: the hash takes 100 ns of the 190 ns of an insert, so
//! a million items take 0.2 s.

use std::collections::BTreeSet;

use crate::ids::first_eight;

/// Cells of a sketch. They reveal differences of up to about 2800 items. A guess at what is worth
/// keeping in memory for ever.
pub const MAX_CELLS: usize = 4096;
/// -1 modulo 2^16, as the count of a cell.
const MINUS_ONE: u16 = u16::MAX;

/// The checksum of an item, and where its cells are.
#[derive(Debug, Clone, Copy)]
struct Tag {
    check: u64,
    indexes: CellIndexes,
}

/// Hashes items for the sketches of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SketchHasher {
    key: [u8; 32],
}

impl SketchHasher {
    /// Creates the hasher for the cluster with the name `cluster`.
    pub fn new(cluster: &str) -> Self {
        Self {
            key: blake3::derive_key(
                "gossip-cdn v1 sketch: checksum and cells of an item",
                cluster.as_bytes(),
            ),
        }
    }

    /// Derives the checksum and the cells of `item` from one keyed hash. Its first eight bytes are
    /// the checksum, and the next eight seed the choice of cells.
    fn tag(&self, item: u128) -> Tag {
        let hash = blake3::keyed_hash(&self.key, &item.to_be_bytes());
        let seed = u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[8 + index]));
        Tag {
            check: first_eight(&hash),
            indexes: CellIndexes {
                state: seed,
                next: 0,
            },
        }
    }
}

/// The endless, ascending sequence of the indexes of an item's cells.
#[derive(Debug, Clone, Copy)]
struct CellIndexes {
    state: u64,
    next: usize,
}

impl CellIndexes {
    /// Returns the next index and advances the sequence, unless that index is `end` or greater.
    fn next_below(&mut self, end: usize) -> Option<usize> {
        let index = self.next;
        if index >= end {
            return None;
        }
        let gap = gap_after(index, self.next_random());
        self.next = index.saturating_add(gap);
        Some(index)
    }

    /// Returns the next number of the generator SplitMix64 (Steele, Lea, Flood, OOPSLA 2014).
    fn next_random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// Turns a uniform `random` number into the distance from an item's cell at `index` to its next
/// cell.
///
/// For a uniform r between 0 and 1, the gap after cell i is ceil((i + 3/2) (1/sqrt(r) - 1))
/// (section 4.2 of the paper). With s = sqrt(r), that is ceil((2i + 3) (1 - s) / 2s).
fn gap_after(index: usize, random: u64) -> usize {
    /// The number 1 in the fixed-point format of s.
    const ONE: u64 = 1 << 32;

    // The larger of two uniform numbers is distributed like the square root of one such number, so
    // no root is taken.
    let s = (random >> 32).max(random & 0xffff_ffff) + 1;
    // The numerator is below 2^14 times 2^32, so it cannot overflow.
    let numerator = (2 * index as u64 + 3) * (ONE - s);
    let gap = numerator.div_ceil(2 * s).max(1);
    usize::try_from(gap).unwrap_or(usize::MAX)
}

/// One cell: the sum of the items in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cell {
    /// The XOR of the items.
    pub items: u128,
    /// The XOR of the items' checksums.
    pub checks: u64,
    /// How many items, modulo 2^16.
    pub count: u16,
}

impl Cell {
    /// Adds `count` items, modulo 2^16. `items` and `checks` are the XORs of these items and of
    /// their checksums.
    fn add(&mut self, items: u128, checks: u64, count: u16) {
        self.items ^= items;
        self.checks ^= checks;
        self.count = self.count.wrapping_add(count);
    }

    /// Subtracts `other` from this cell. Items that are in both cancel out.
    fn minus(self, other: Self) -> Self {
        Self {
            items: self.items ^ other.items,
            checks: self.checks ^ other.checks,
            count: self.count.wrapping_sub(other.count),
        }
    }
}

/// The first cells of a set of items.
#[derive(Clone, PartialEq, Eq)]
pub struct Sketch {
    hasher: SketchHasher,
    cells: Vec<Cell>,
}

impl std::fmt::Debug for Sketch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sketch")
            .field("cells", &self.cells.len())
            .finish_non_exhaustive()
    }
}

impl Sketch {
    /// Creates the sketch of the empty set, with `length` cells but at most [`MAX_CELLS`].
    pub fn new(hasher: SketchHasher, length: usize) -> Self {
        Self {
            hasher,
            cells: vec![Cell::default(); length.min(MAX_CELLS)],
        }
    }

    /// Returns the sketch that has these cells.
    pub fn of(hasher: SketchHasher, cells: Vec<Cell>) -> Self {
        Self { hasher, cells }
    }

    /// Adds an item.
    pub fn insert(&mut self, item: u128) {
        self.apply(item, 1);
    }

    /// Removes an item that is in the set.
    pub fn remove(&mut self, item: u128) {
        self.apply(item, MINUS_ONE);
    }

    /// Adds `item` to each of its cells `count` times, where `count` is 1 or [`MINUS_ONE`].
    fn apply(&mut self, item: u128, count: u16) {
        let Tag { check, mut indexes } = self.hasher.tag(item);
        while let Some(index) = indexes.next_below(self.cells.len()) {
            self.cells[index].add(item, check, count);
        }
    }

    /// Adds all items of another sketch of the same length. None of them may be in this one.
    pub fn join(&mut self, other: &Self) {
        for (cell, more) in self.cells.iter_mut().zip(&other.cells) {
            cell.add(more.items, more.checks, more.count);
        }
    }

    /// Returns the hasher of this sketch's items.
    pub fn hasher(&self) -> &SketchHasher {
        &self.hasher
    }

    /// Returns the cells.
    pub fn cells(&self) -> &[Cell] {
        &self.cells
    }
}

/// Which of the two sets has a found item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The item is only in the peer's set.
    Theirs,
    /// The item is only in this node's set.
    Ours,
}

/// How far a decoding has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The whole difference is found.
    Complete,
    /// More cells are needed.
    Incomplete,
    /// The cells are inconsistent, for example because a set changed while its cells were read.
    Contradiction,
}

#[derive(Debug)]
struct DecodedItem {
    item: u128,
    side: Side,
    check: u64,
    /// The item's cells from which it has not been removed yet, because they have not arrived.
    indexes: CellIndexes,
}

/// Finds the difference of two sets from their cells, which arrive in batches.
#[derive(Debug)]
pub struct Decoder {
    hasher: SketchHasher,
    /// How many more items the peer has, by both sides' count.
    surplus: i128,
    cells: Vec<Cell>,
    found: Vec<DecodedItem>,
    seen: BTreeSet<u128>,
    /// Cells that may hold a single item.
    candidates: Vec<usize>,
    contradiction: bool,
    /// The sum of the estimates of the difference's size, one from each cell but the first.
    estimates: u128,
}

impl Decoder {
    /// Creates a decoder without cells. `surplus` is how many more items the peer has than this
    /// node, and may be negative.
    pub fn new(hasher: SketchHasher, surplus: i128) -> Self {
        Self {
            hasher,
            surplus,
            cells: vec![],
            found: vec![],
            seen: BTreeSet::new(),
            candidates: vec![],
            contradiction: false,
            estimates: 0,
        }
    }

    /// Returns how many cells the decoder has received.
    pub fn length(&self) -> usize {
        self.cells.len()
    }

    /// Returns the items that were decoded so far. When the decoding is complete, they are the
    /// whole difference.
    pub fn found(&self) -> impl Iterator<Item = (u128, Side)> {
        self.found.iter().map(|found| (found.item, found.side))
    }

    /// Adds the next cells of both sets, which start at the index [`Self::length`], and decodes as
    /// many items as possible.
    pub fn extend(&mut self, theirs: &[Cell], ours: &[Cell]) -> Progress {
        let first_new = self.cells.len();
        for (their_cell, our_cell) in theirs.iter().zip(ours) {
            self.cells.push(their_cell.minus(*our_cell));
            self.estimate_from(self.cells.len() - 1);
        }

        // The new cells still contain the items that were decoded earlier.
        for position in 0..self.found.len() {
            self.remove_from_cells(position);
        }

        self.candidates.extend(first_new..self.cells.len());
        if !self.contradiction {
            self.peel();
        }
        self.progress()
    }

    /// Decodes the item of each cell that contains exactly one. Removing that item from its other
    /// cells may leave more such cells. Stops at a contradiction.
    fn peel(&mut self) {
        while let Some(candidate) = self.candidates.pop() {
            let cell = self.cells[candidate];
            let side = match cell.count {
                1 => Side::Theirs,
                MINUS_ONE => Side::Ours,
                _ => continue,
            };
            // Several items of both sides can add up to such a count too, but then the checksum is
            // wrong.
            let item = cell.items;
            let Tag { check, indexes } = self.hasher.tag(item);
            if check != cell.checks {
                continue;
            }

            // Consistent cells yield at most one item for each cell, and no item twice.
            if self.found.len() == self.cells.len() || !self.seen.insert(item) {
                self.contradiction = true;
                return;
            }
            self.found.push(DecodedItem {
                item,
                side,
                check,
                indexes,
            });
            self.remove_from_cells(self.found.len() - 1);
        }
    }

    /// Removes the decoded item `self.found[position]` from the cells that still contain it. Cells
    /// that may now contain a single item become candidates for peeling.
    fn remove_from_cells(&mut self, position: usize) {
        let decoded = &mut self.found[position];
        // The cells count the peer's items as 1, and this node's as -1.
        let opposite_count = match decoded.side {
            Side::Theirs => MINUS_ONE,
            Side::Ours => 1,
        };
        while let Some(index) = decoded.indexes.next_below(self.cells.len()) {
            let cell = &mut self.cells[index];
            cell.add(decoded.item, decoded.check, opposite_count);
            if matches!(cell.count, 1 | MINUS_ONE) {
                self.candidates.push(index);
            }
        }
    }

    /// Returns how far the decoding has come with the cells so far.
    fn progress(&self) -> Progress {
        if self.contradiction {
            return Progress::Contradiction;
        }
        // Every item is in the first cell. So items remain until that cell is empty, and then all
        // other cells must be empty too.
        let empty = Cell::default();
        if self.cells.first() != Some(&empty) {
            Progress::Incomplete
        } else if self.cells.iter().all(|cell| *cell == empty) {
            Progress::Complete
        } else {
            Progress::Contradiction
        }
    }

    /// Estimates the size d of the difference from the count of the cell at `index`, and adds the
    /// result to `self.estimates`.
    ///
    /// Each differing item is in the cell with some probability p. So the cell's count has the mean
    /// `surplus` p, and the variance d p (1 - p). The estimate is therefore (count - mean)^2 / (p
    /// (1 - p)).
    fn estimate_from(&mut self, index: usize) {
        // All items are in the first cell, so its count has no variance.
        let i = match u32::try_from(index) {
            Ok(0) | Err(_) => return,
            Ok(i) => i128::from(i),
        };

        // Because gaps are whole numbers, p is exactly 8(i + 1) / (2i + 3)^2. The paper's
        // approximation 1 / (1 + i/2) would distort the early cells of one-sided differences.
        let p_numerator = 8 * (i + 1);
        let p_denominator = (2 * i + 3) * (2 * i + 3);

        // To stay in integers, the count and the mean are multiplied by the denominator.
        let count = p_denominator * i128::from(self.cells[index].count);
        let mean = p_numerator * self.surplus;

        // Counts wrap around at 2^16, so the true deviation is the residue that is nearest to zero.
        let modulus = p_denominator << 16;
        let residue = (count - mean).rem_euclid(modulus);
        let deviation = residue.min(modulus - residue);

        let estimate = deviation * deviation / (p_numerator * (p_denominator - p_numerator));
        self.estimates += estimate.unsigned_abs();
    }

    /// Estimates the number of items in the difference. With k cells, the relative error is below
    /// sqrt(2/k) in two of three cases, however large the difference is.
    pub fn estimate(&self) -> usize {
        // The first cell gives no estimate.
        let estimate_count = self.cells.len().saturating_sub(1).max(1);
        let mean = self.estimates / estimate_count as u128;
        // The sets differ by at least the difference of their sizes.
        let estimate = mean.max(self.surplus.unsigned_abs());
        usize::try_from(estimate).unwrap_or(usize::MAX)
    }
}

/// Returns how many cells are likely to be enough for so many differences. Sets with 12 differences
/// decode in 32 cells in 97 of 100 cases, and large numbers need 1.35 cells for each difference
/// (section 5 of the paper). The form in between is fitted to measurements; the test
/// `most_differences_decode_in_the_cells_planned` checks it.
pub fn cells_for(differences: usize) -> usize {
    differences.saturating_mul(7) / 5 + 2 * differences.isqrt() + 9
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::rngs::ChaCha8Rng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::fixture::sketch;

    fn decoder(surplus: i128) -> Decoder {
        Decoder::new(SketchHasher::new("test"), surplus)
    }

    fn surplus(theirs: usize, ours: usize) -> i128 {
        i128::try_from(theirs).unwrap() - i128::try_from(ours).unwrap()
    }

    /// Random items: `common` ones in both sets, and `theirs` and `ours` in one set only.
    fn sets(
        rng: &mut ChaCha8Rng,
        common: usize,
        theirs: usize,
        ours: usize,
    ) -> (Vec<u128>, Vec<u128>) {
        let shared: Vec<u128> = (0..common).map(|_| rng.random()).collect();
        let mut side =
            |count: usize| [shared.clone(), (0..count).map(|_| rng.random()).collect()].concat();
        (side(theirs), side(ours))
    }

    fn decodes(rng: &mut ChaCha8Rng, differences: usize, cells: usize) -> bool {
        let theirs = rng.random_range(0..=differences);
        let (theirs, ours) = sets(rng, 0, theirs, differences - theirs);
        let mut decoder = decoder(surplus(theirs.len(), ours.len()));
        decoder.extend(sketch(cells, theirs).cells(), sketch(cells, ours).cells())
            == Progress::Complete
    }

    proptest! {
        #[test]
        fn what_is_decoded_is_the_symmetric_difference(
            common in prop::collection::btree_set(any::<u128>(), 0..60),
            theirs in prop::collection::btree_set(any::<u128>(), 0..60),
            ours in prop::collection::btree_set(any::<u128>(), 0..60),
            step in 1..300usize,
        ) {
            let both = |side: &BTreeSet<u128>| side.union(&common).copied().collect::<BTreeSet<u128>>();
            let theirs = both(&theirs);
            let ours = both(&ours);
            let a = sketch(1024, theirs.iter().copied());
            let b = sketch(1024, ours.iter().copied());
            let mut decoder = decoder(surplus(theirs.len(), ours.len()));
            let mut progress = Progress::Incomplete;
            while progress == Progress::Incomplete {
                let cells = decoder.length()..(decoder.length() + step).min(1024);
                prop_assert!(!cells.is_empty(), "1024 cells are not enough for 120 differences");
                progress = decoder.extend(&a.cells()[cells.clone()], &b.cells()[cells]);
            }
            prop_assert_eq!(progress, Progress::Complete);
            let found = |side: Side| decoder.found().filter(move |found| found.1 == side).map(|found| found.0).collect::<BTreeSet<u128>>();
            prop_assert_eq!(found(Side::Theirs), theirs.difference(&ours).copied().collect());
            prop_assert_eq!(found(Side::Ours), ours.difference(&theirs).copied().collect());
        }

        #[test]
        fn order_and_detours_leave_no_trace(items in prop::collection::btree_set(any::<u128>(), 0..40), passing in any::<u128>()) {
            prop_assume!(!items.contains(&passing));
            let straight = sketch(256, items.iter().copied());
            let mut other = sketch(256, [passing]);
            items.iter().rev().for_each(|item| other.insert(*item));
            other.remove(passing);
            prop_assert_eq!(straight, other);
        }

        #[test]
        fn hostile_cells_end_after_as_many_items_as_cells(
            cells in prop::collection::vec((any::<u128>(), any::<u64>(), prop_oneof![Just(0), Just(1), Just(u16::MAX), any::<u16>()]), 1..200),
            pure in prop::collection::vec((any::<u128>(), any::<bool>()), 0..200),
            surplus in any::<i64>(),
            step in 1..64usize,
        ) {
            let mut cells: Vec<Cell> = cells.into_iter().map(|(items, checks, count)| Cell { items, checks, count }).collect();
            // Cells that pass for single items, wherever they are.
            for (cell, (item, positive)) in cells.iter_mut().zip(pure) {
                let check = SketchHasher::new("test").tag(item).check;
                *cell = Cell { items: item, checks: check, count: if positive { 1 } else { u16::MAX } };
            }
            let zeros = vec![Cell::default(); cells.len()];
            let mut decoder = decoder(surplus.into());
            for (theirs, ours) in cells.chunks(step).zip(zeros.chunks(step)) {
                decoder.extend(theirs, ours);
                prop_assert!(decoder.found().count() <= decoder.length());
            }
            decoder.estimate();
        }
    }

    #[test]
    fn cells_of_another_cluster_tell_nothing_of_its_items() {
        let mut other = Sketch::new(SketchHasher::new("other"), 32);
        other.insert(1);
        other.insert(2);
        let mut decoder = decoder(0);
        assert_ne!(
            decoder.extend(other.cells(), sketch(32, [1, 3]).cells()),
            Progress::Complete
        );
        assert!(decoder.found().all(|(_, side)| side == Side::Ours));
    }

    #[test]
    fn cells_of_two_instants_are_a_contradiction() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let mut caught = 0;
        for _ in 0..100 {
            let (theirs, ours) = sets(rng, 50, 30, 30);
            let before = sketch(1024, theirs);
            let mut after = Sketch::new(SketchHasher::new("test"), 1024);
            after.clone_from(&before);
            after.insert(rng.random());
            let ours = sketch(1024, ours);
            let mut decoder = decoder(0);
            decoder.extend(&before.cells()[..32], &ours.cells()[..32]);
            caught += usize::from(
                decoder.extend(&after.cells()[32..], &ours.cells()[32..])
                    == Progress::Contradiction,
            );
        }
        assert_eq!(caught, 100);
    }

    #[test]
    fn an_item_is_in_about_sixteen_cells_and_in_the_first() {
        let items = 2000;
        let places: usize = (0..items)
            .map(|item| {
                let mut places = SketchHasher::new("test").tag(item).indexes;
                assert_eq!(places.next_below(MAX_CELLS), Some(0));
                1 + std::iter::from_fn(|| places.next_below(MAX_CELLS)).count()
            })
            .sum();
        let mean = places * 100 / usize::try_from(items).unwrap();
        assert!((1500..1660).contains(&mean), "{mean} hundredths");
    }

    #[test]
    fn a_cell_holds_the_share_of_items_that_the_paper_says() {
        let sketch = sketch(1000, 0..20_000);
        for place in [1, 2, 8, 30, 98, 398] {
            // 20,000 rho, within five standard deviations.
            let expected = 40_000 / (place + 2);
            let found = usize::from(sketch.cells()[place].count);
            assert!(
                found.abs_diff(expected) <= 5 * expected.isqrt(),
                "cell {place}: {found} instead of {expected}"
            );
        }
    }

    #[test]
    fn twelve_differences_decode_in_32_cells_in_97_of_100_cases() {
        let rng = &mut ChaCha8Rng::seed_from_u64(2);
        let decoded = (0..2000).filter(|n| decodes(rng, n % 12 + 1, 32)).count();
        assert!(decoded >= 1940, "{decoded} of 2000");
    }

    #[test]
    fn most_differences_decode_in_the_cells_planned() {
        let rng = &mut ChaCha8Rng::seed_from_u64(3);
        for (differences, runs) in [(20, 200), (100, 200), (200, 100), (600, 60), (2800, 20)] {
            let decoded = (0..runs)
                .filter(|_| decodes(rng, differences, cells_for(differences)))
                .count();
            assert!(
                decoded * 100 >= runs * 90,
                "{decoded} of {runs} with {differences} differences"
            );
        }
        assert!(cells_for(2800) <= MAX_CELLS);
    }

    #[test]
    fn the_size_of_a_difference_is_estimated_however_large() {
        let rng = &mut ChaCha8Rng::seed_from_u64(4);
        for (theirs, ours) in [(50, 50), (500, 100), (3000, 3000), (60_000, 10)] {
            let (a, b) = sets(rng, 100, theirs, ours);
            let mut decoder = decoder(surplus(theirs, ours));
            decoder.extend(sketch(256, a).cells(), sketch(256, b).cells());
            let estimate = decoder.estimate();
            let truth = theirs + ours;
            assert!(
                estimate.abs_diff(truth) * 3 < truth,
                "{estimate} instead of {truth}"
            );
        }
    }
}
