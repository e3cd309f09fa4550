//! The repair queue: schedules the checks for blocks (file contents) that may have too few or too
//! many replicas.
//!
//! 1. A block stays in the queue until a repair round finds nothing to do for it. Retries use
//!    exponential backoff.
//! 2. When the layout (the replication settings and the nodes' capacities) changes, a sweep checks
//!    all blocks, one page at a time.
//! 3. The queue holds at most [`MAX_LISTED`] blocks. A later sweep finds those that did not fit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::model::ids::ContentHash;
use crate::model::time::Instant;
use crate::schedule::Schedule;

/// Most blocks listed: some megabytes.
const MAX_LISTED: usize = 16_384;
/// The pause before a first repair round. A guess: by then the replicas have a small upload.
const INITIAL_BACKOFF: Duration = Duration::from_millis(400);
/// The pause doubles so often.
const DOUBLINGS: u32 = 5;
/// How soon a sweep looks for blocks that did not fit.
const AFTER_OVERFLOW: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    /// How often each listed block was checked for repair.
    attempts: BTreeMap<ContentHash, u32>,
    /// The listed blocks that are not being repaired.
    due: Schedule<ContentHash>,
    /// The listed blocks that had too few copies at their last repair round.
    short: BTreeSet<ContentHash>,
    /// The sweep under way continues after this block.
    behind: Option<ContentHash>,
    next_sweep: Option<Instant>,
}

impl RepairQueue {
    /// Something has happened to a block, so it is checked for repair soon.
    pub(super) fn note(&mut self, hash: ContentHash, now: Instant) {
        // Frequent writes of the same bytes must not postpone their repair round.
        let soon = now + INITIAL_BACKOFF;
        let at = self.due.remove(hash).map_or(soon, |due| due.min(soon));
        self.list(hash, 0, at);
    }

    /// The same without a pause.
    pub(super) fn hurry(&mut self, hash: ContentHash, now: Instant) {
        self.list(hash, 0, now);
    }

    /// Lists a block, unless it is listed.
    pub(super) fn include(&mut self, hash: ContentHash, now: Instant) {
        if !self.attempts.contains_key(&hash) {
            self.note(hash, now);
        }
    }

    /// A repair round has left something to do. The pause is random, so that two nodes do not keep
    /// refusing each other.
    pub(super) fn put_off(
        &mut self,
        hash: ContentHash,
        is_short: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) {
        let attempts = self.attempts(hash).unwrap_or(0);
        let pause =
            INITIAL_BACKOFF * (1 << attempts.min(DOUBLINGS)) * rng.random_range(100..200) / 100;
        if self.list(hash, attempts.saturating_add(1), now + pause) && is_short {
            self.short.insert(hash);
        } else {
            self.short.remove(&hash);
        }
    }

    fn list(&mut self, hash: ContentHash, attempts: u32, at: Instant) -> bool {
        let fits = self.attempts.len() < MAX_LISTED || self.attempts.contains_key(&hash);
        if fits {
            self.attempts.insert(hash, attempts);
            self.due.set(hash, at);
        } else {
            self.next_sweep.get_or_insert(at + AFTER_OVERFLOW);
        }
        fits
    }

    /// A repair round has found nothing to do. If the block was noted meanwhile, it stays listed.
    pub(super) fn finish(&mut self, hash: ContentHash) {
        self.short.remove(&hash);
        if !self.due.contains(hash) {
            self.attempts.remove(&hash);
        }
    }

    /// How often a block was checked for repair; `None` if it is not listed.
    pub(super) fn attempts(&self, hash: ContentHash) -> Option<u32> {
        self.attempts.get(&hash).copied()
    }

    /// Takes blocks that are due. The caller finishes each one or puts it off.
    pub(super) fn take_due(&mut self, now: Instant, most: usize) -> BTreeSet<ContentHash> {
        std::iter::from_fn(|| self.due.pop_due(now))
            .take(most)
            .collect()
    }

    /// Asks for a sweep. One that is under way ends first.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.next_sweep = Some(now);
    }

    /// Takes the next page of a sweep, if one is due. `read` gets the block after which the page
    /// begins.
    pub(super) fn take_page<E>(
        &mut self,
        now: Instant,
        most: usize,
        read: impl FnOnce(Option<ContentHash>) -> Result<Vec<ContentHash>, E>,
    ) -> Result<Vec<ContentHash>, E> {
        if self.behind.is_none() && self.next_sweep.take_if(|at| *at <= now).is_none() {
            return Ok(vec![]);
        }
        let page = read(self.behind)?;
        self.behind = page.last().copied().filter(|_| page.len() == most);
        page.iter().for_each(|hash| _ = self.due.remove(*hash));
        Ok(page)
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.behind.is_some() || self.next_sweep.is_some()
    }

    /// How many blocks are listed, and how many of them have too few copies.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.attempts.len(), self.short.len())
    }

    /// When the next repair round is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        [
            self.behind.map(|_| Instant(0)),
            self.next_sweep,
            self.due.first(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_note_does_not_postpone_a_repair() {
        let mut repair_queue = RepairQueue::default();
        let hash = ContentHash::of(b"a");
        repair_queue.note(hash, Instant(0));
        repair_queue.note(hash, Instant(0) + INITIAL_BACKOFF / 2);
        assert_eq!(
            repair_queue.take_due(Instant(0) + INITIAL_BACKOFF, 1),
            [hash].into()
        );
    }
}
