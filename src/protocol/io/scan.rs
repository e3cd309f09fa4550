//! The sketches of partitions, for which a reconciliation reads all their records.
//!
//! That takes seconds with a million records, during which the core could order no write. So the
//! runtime performs each [`Scan`] on another thread, and returns its cells as an input.
//!
//! A scan sees only durable records. One that is still being written may therefore seem to differ,
//! which costs one needless request, or is left to the next reconciliation.

use crate::calls::PeerCall;
use crate::model::error::StoreError;
use crate::model::item::sketch::{Cell, Sketch, SketchHasher};
use crate::model::item::{KeyHash, first_key, next_key};
use crate::store::Store;

/// How many items a scan takes from the store at a time.
pub(crate) const SCAN_PAGE: usize = 1024;

/// A request to compute the sketches of some partitions.
#[derive(Debug, Clone, PartialEq)]
pub struct Scan {
    pub(crate) partitions: Vec<u8>,
    /// The number of cells in each sketch.
    pub(crate) length: usize,
    pub(crate) hasher: SketchHasher,
    pub(crate) purpose: ScanPurpose,
}

/// What the core does with the cells of a scan.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ScanPurpose {
    /// It answers a peer's call.
    Answer(PeerCall),
    /// It compares them with a peer's.
    Compare(PeerSketches),
}

/// A peer's answer to a request for the sketches of partitions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PeerSketches {
    /// The number of the reconciliation that has asked.
    pub(crate) session: u64,
    /// The partitions that it has asked for. The answer may cover only the first ones.
    pub(crate) requested: Vec<u8>,
    pub(crate) cells: Vec<Cell>,
}

impl Scan {
    /// Returns the cells of all sketches, in the order of their partitions. This function blocks.
    pub fn run(&self, store: &impl Store) -> Result<Vec<Cell>, StoreError> {
        let mut cells = Vec::with_capacity(self.partitions.len() * self.length);
        for &partition in &self.partitions {
            cells.extend(self.sketch_of(partition, store)?.cells());
        }
        Ok(cells)
    }

    /// Computes the sketch of one partition, whose items it reads page by page.
    fn sketch_of(&self, partition: u8, store: &impl Store) -> Result<Sketch, StoreError> {
        let mut sketch = Sketch::new(self.hasher.clone(), self.length);
        let mut cursor = Some(first_key(KeyHash::first_of(partition)));
        while let Some(start) = cursor {
            let page = store.items(start, SCAN_PAGE)?;
            // Only a full page can be followed by another one.
            cursor = page.get(SCAN_PAGE - 1).and_then(|(key, _)| next_key(*key));
            for (_, item) in page {
                // Items are sorted by partition, so this one is past the end.
                if item.key.partition() != partition {
                    return Ok(sketch);
                }
                sketch.insert(item.bits());
            }
        }
        Ok(sketch)
    }
}
