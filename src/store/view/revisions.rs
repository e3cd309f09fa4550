//! Tells a reader whether a record, or any record of a bucket, has changed since some moment,
//! without reading it.
//!
//! Records and buckets are spread over *stripes*, and each stripe has the number of the last commit
//! that changed one of them. A commit marks its stripes before it becomes visible, and is counted
//! afterwards. So a change is never missed, but one in the same stripe may be mistaken for it.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use gossip_cdn_protocol::{BlobId, Record};

use crate::{Generation, Store};

/// The number of stripes: a prime, so that all bits of a GUID choose one. At 100 writes a second,
/// each is marked about every 40 seconds.
const STRIPES: u16 = 4093;

/// A moment in the life of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revision {
    generation: Generation,
    commits: u64,
}

/// The stripes that a commit changes.
#[derive(Debug, Default)]
pub(crate) struct ChangedStripes(BTreeSet<usize>);

/// The last change of each stripe. Only the store's writer changes it.
#[derive(Debug)]
pub(crate) struct Revisions {
    /// The number of visible commits.
    commits: AtomicU64,
    stripes: Vec<AtomicU64>,
}

fn stripe_of(blob: BlobId) -> usize {
    usize::try_from(blob.0.as_u128() % u128::from(STRIPES)).unwrap_or(0)
}

impl ChangedStripes {
    /// Notes that the record of `blob` has changed from `old` to `new`. If it is in a bucket, notes
    /// that the bucket has changed too.
    pub(crate) fn on_record_changed(&mut self, blob: BlobId, old: Option<&Record>, new: &Record) {
        self.0.insert(stripe_of(blob));
        // If the new record does not name its bucket, the old one may.
        let place = new.place().or_else(|| old?.place());
        if let (Some((bucket, _key)), Some(owner)) = (place, blob.owner()) {
            // The record of its settings, which has the empty key, stands for the bucket.
            let settings = BlobId::of_key(owner, bucket, "");
            self.0.insert(stripe_of(settings));
        }
    }
}

impl Revisions {
    pub(crate) fn new() -> Self {
        Self {
            commits: AtomicU64::new(0),
            stripes: (0..STRIPES).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Marks the stripes of a commit that is about to become visible.
    pub(crate) fn before_commit(&self, changed: &ChangedStripes) {
        let next = self.commits.load(SeqCst) + 1;
        for stripe in &changed.0 {
            self.stripes[*stripe].store(next, SeqCst);
        }
    }

    /// Counts a commit that has become visible.
    pub(crate) fn after_commit(&self) {
        self.commits.fetch_add(1, SeqCst);
    }
}

impl Store {
    /// Returns the present moment, to ask later whether something has changed since. Call this
    /// before reading, so that a change during the read is noticed too.
    pub fn revision(&self) -> Revision {
        Revision {
            generation: self.generation(),
            commits: self.shared.revisions.commits.load(SeqCst),
        }
    }

    /// Returns true if the record of `blob` has certainly not changed after `since`. It may return
    /// false for an unchanged record too. For the settings of a bucket, a change of any of its
    /// objects counts as a change.
    pub fn is_unchanged(&self, blob: BlobId, since: Revision) -> bool {
        let last_change = self.shared.revisions.stripes[stripe_of(blob)].load(SeqCst);
        last_change <= since.commits && self.generation() == since.generation
    }
}
