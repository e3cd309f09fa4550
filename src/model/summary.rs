//! Hashes that summarise all of a node's records. Anti-entropy compares the summaries of two nodes
//! to detect and locate differences.
//!
//! The summary has three parts, all updated incrementally. The root is a hash of the whole set, and
//! shows whether two sets differ. The [`Sketch`], an invertible Bloom lookup table, identifies up
//! to about 2800 differences. For larger differences, the set is split into 256 partitions by the
//! hash of the GUID. Each partition has its own root, like one level of a Merkle tree.
//!
//! 1. After any sequence of insertions and removals, the summary equals one computed from scratch.
//!    It consists of order-independent sums, so an update never scans the set.
//! 2. Equal roots mean equal sets, unless two 128-bit sums of keyed hashes collide.
//!
//! A summary takes 140 KiB for a set of any size, and an update takes 0.2 microseconds.

use std::fmt;
use std::str::FromStr;

use crate::ids::NameError;
use crate::item::Item;
use crate::item::sketch::{MAX_CELLS, Sketch, SketchHasher};
use crate::planted::{Bug, is_planted};
use crate::text_serde;

/// The number of partitions into which the records are divided.
pub const PARTITIONS: usize = 256;

/// The sum of a set's items modulo 2^128, and their count.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Root {
    /// Sum of the items modulo 2^128.
    pub sum: u128,
    /// Number of the items.
    pub count: u64,
}

impl Root {
    fn add(&mut self, item: Item) {
        self.sum = self.sum.wrapping_add(item.bits());
        self.count += 1;
    }

    fn join(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.count += other.count;
    }

    fn remove(&mut self, item: Item) {
        debug_assert!(
            self.count > 0,
            "an item cannot be removed from an empty set"
        );
        self.sum = self.sum.wrapping_sub(item.bits());
        self.count = self.count.saturating_sub(1);
    }
}

impl fmt::Display for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}.{}", self.sum, self.count)
    }
}

impl FromStr for Root {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || {
            NameError::new(
                text,
                "a root hash of the form <32 hexadecimal digits>.<count>",
            )
        };
        let (sum, count) = text.split_once('.').ok_or_else(invalid)?;
        if sum.len() != 32 {
            return Err(invalid());
        }
        Ok(Self {
            sum: u128::from_str_radix(sum, 16).map_err(|_| invalid())?,
            count: count.parse().map_err(|_| invalid())?,
        })
    }
}

text_serde!(Root);

/// Root, sketch and partitions of a set, maintained with every change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    partitions: Box<[Root; PARTITIONS]>,
    total: Root,
    sketch: Sketch,
}

impl Summary {
    /// Creates the summary of the empty set, for items of the cluster of `hasher`.
    pub fn new(hasher: SketchHasher) -> Self {
        let sketch = Sketch::new(hasher, MAX_CELLS);
        Self {
            partitions: Box::new([Root::default(); PARTITIONS]),
            total: Root::default(),
            sketch,
        }
    }

    /// Assembles a summary from the roots of its partitions and its sketch.
    pub fn of(partitions: Box<[Root; PARTITIONS]>, sketch: Sketch) -> Self {
        let mut total = Root::default();
        for root in partitions.iter() {
            total.join(*root);
        }
        Self {
            partitions,
            total,
            sketch,
        }
    }

    /// Adds an item.
    pub fn add(&mut self, item: Item) {
        self.sketch.insert(item.bits());
        self.partitions[usize::from(item.key.partition())].add(item);
        self.total.add(item);
    }

    /// Removes an item.
    pub fn remove(&mut self, item: Item) {
        if !is_planted(Bug::SketchNotUpdated) {
            self.sketch.remove(item.bits());
        }
        self.partitions[usize::from(item.key.partition())].remove(item);
        self.total.remove(item);
    }

    /// Adds all items of another set. No item may be in both.
    pub fn join(&mut self, other: &Self) {
        self.sketch.join(&other.sketch);
        for (ours, theirs) in self.partitions.iter_mut().zip(other.partitions.iter()) {
            ours.join(*theirs);
        }
        self.total.join(other.total);
    }

    /// Returns the root of the whole set.
    pub fn root(&self) -> Root {
        self.total
    }

    /// Returns the sketch of the whole set.
    pub fn sketch(&self) -> &Sketch {
        &self.sketch
    }

    /// Returns the roots of the partitions, in order.
    pub fn partitions(&self) -> &[Root; PARTITIONS] {
        &self.partitions
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::item::{KeyHash, StateHash};

    proptest! {
        #[test]
        fn a_maintained_summary_equals_one_counted_afresh(keys in prop::collection::vec((any::<u64>(), any::<u64>()), 0..40), removed in 0..40usize) {
            let items: Vec<Item> = keys.iter().map(|&(key, state)| Item { key: KeyHash(key), state: StateHash(state) }).collect();
            let removed = removed.min(items.len());
            let mut maintained = Summary::new(SketchHasher::new("test"));
            items.iter().for_each(|item| maintained.add(*item));
            items[..removed].iter().for_each(|item| maintained.remove(*item));
            let mut afresh = Summary::new(SketchHasher::new("test"));
            items[removed..].iter().rev().for_each(|item| afresh.add(*item));
            prop_assert_eq!(&maintained, &afresh);
            prop_assert_eq!(maintained.root().to_string().parse(), Ok(afresh.root()));
            let mut joined = Summary::new(SketchHasher::new("test"));
            for share in items[removed..].chunks(3) {
                let mut summary = Summary::new(SketchHasher::new("test"));
                share.iter().for_each(|item| summary.add(*item));
                joined.join(&summary);
            }
            prop_assert_eq!(&joined, &afresh);
        }
    }
}
