//! The repair queue: schedules the checks for blocks (file contents) that may have too few or too
//! many copies.
//!
//! 1. A block stays in the queue until a repair round finds nothing to do for it. Retries use
//!    exponential backoff.
//! 2. When the layout (the replication settings and the nodes' capacities) changes, a sweep checks
//!    all blocks, one page at a time.
//! 3. The queue holds at most [`MAX_QUEUED`] blocks. A later sweep finds those that did not fit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::model::ids::ContentHash;
use crate::model::time::Instant;
use crate::schedule::Schedule;

/// Most blocks in the queue. They take some megabytes.
const MAX_QUEUED: usize = 16_384;
/// The pause before a first repair round. A guess: by then the replicas have a small upload.
const INITIAL_BACKOFF: Duration = Duration::from_millis(400);
/// The pause doubles at most this many times.
const DOUBLINGS: u32 = 5;
/// How soon a sweep looks for blocks that did not fit.
const AFTER_OVERFLOW: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    /// All queued blocks, each with the number of repair rounds that have checked it.
    attempts: BTreeMap<ContentHash, u32>,
    /// The queued blocks that are not in the current repair round.
    due: Schedule<ContentHash>,
    /// The queued blocks that had too few copies at their last repair round.
    under_replicated: BTreeSet<ContentHash>,
    /// The blocks that are queued only because they are new.
    new: BTreeSet<ContentHash>,
    /// The sweep under way continues after this block.
    sweep_cursor: Option<ContentHash>,
    next_sweep: Option<Instant>,
}

impl RepairQueue {
    /// Schedules a block for a repair round after a short pause, and resets its backoff.
    pub(super) fn check_soon(&mut self, hash: ContentHash, now: Instant) {
        let mut at = now + INITIAL_BACKOFF;
        // Frequent writes of the same bytes must not postpone their repair round.
        if let Some(scheduled) = self.due.remove(hash) {
            at = at.min(scheduled);
        }
        self.enqueue(hash, 0, at);
    }

    /// Schedules a block that a write has just brought, like [`Self::check_soon`]. Also marks it as
    /// new for [`Self::take_new`], unless it was queued for another reason already.
    pub(super) fn check_new(&mut self, hash: ContentHash, now: Instant) {
        let was_queued = self.attempts.contains_key(&hash);
        let has_other_reason = was_queued && !self.new.contains(&hash);
        self.check_soon(hash, now);
        // The queue may have been full.
        let is_queued = self.attempts.contains_key(&hash);
        if is_queued && !has_other_reason {
            self.new.insert(hash);
        }
    }

    /// Returns whether a block was queued only because it is new, and forgets that.
    pub(super) fn take_new(&mut self, hash: ContentHash) -> bool {
        self.new.remove(&hash)
    }

    /// Schedules a block for the next repair round, and resets its backoff.
    pub(super) fn check_now(&mut self, hash: ContentHash, now: Instant) {
        self.enqueue(hash, 0, now);
    }

    /// Queues a block. If it is queued already, its backoff stays as it is.
    pub(super) fn ensure_queued(&mut self, hash: ContentHash, now: Instant) {
        self.new.remove(&hash);
        if !self.attempts.contains_key(&hash) {
            self.check_soon(hash, now);
        }
    }

    /// Schedules another check of a block for which a repair round has left something to do. The
    /// pause grows with each attempt.
    pub(super) fn back_off(
        &mut self,
        hash: ContentHash,
        is_under_replicated: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) {
        let attempts = self.attempts(hash);
        let backoff = INITIAL_BACKOFF * 2_u32.pow(attempts.min(DOUBLINGS));
        // The jitter keeps two nodes from refusing each other's handoffs again and again.
        let percent: u32 = rng.random_range(100..200);
        let pause = backoff * percent / 100;

        let is_queued = self.enqueue(hash, attempts.saturating_add(1), now + pause);
        if is_queued && is_under_replicated {
            self.under_replicated.insert(hash);
        } else {
            self.under_replicated.remove(&hash);
        }
    }

    /// Schedules a block for the time `at`. If the queue is full, schedules a sweep instead, and
    /// returns false.
    fn enqueue(&mut self, hash: ContentHash, attempts: u32, at: Instant) -> bool {
        self.new.remove(&hash);
        let fits = self.attempts.len() < MAX_QUEUED || self.attempts.contains_key(&hash);
        if fits {
            self.attempts.insert(hash, attempts);
            self.due.set(hash, at);
        } else {
            self.next_sweep.get_or_insert(at + AFTER_OVERFLOW);
        }
        fits
    }

    /// Removes a block for which a repair round has found nothing to do, unless the block was
    /// scheduled again during the round.
    pub(super) fn finish(&mut self, hash: ContentHash) {
        self.under_replicated.remove(&hash);
        if !self.due.contains(hash) {
            self.attempts.remove(&hash);
        }
    }

    /// Returns how many repair rounds have checked a block, or 0 if the block is not queued.
    pub(super) fn attempts(&self, hash: ContentHash) -> u32 {
        self.attempts.get(&hash).copied().unwrap_or(0)
    }

    /// Takes at most `limit` blocks that are due. The caller passes each one to [`Self::finish`] or
    /// to [`Self::back_off`].
    pub(super) fn take_due(&mut self, now: Instant, limit: usize) -> BTreeSet<ContentHash> {
        std::iter::from_fn(|| self.due.pop_due(now))
            .take(limit)
            .collect()
    }

    /// Requests a sweep of all blocks. A sweep that is under way ends first.
    pub(super) fn request_sweep(&mut self, now: Instant) {
        self.next_sweep = Some(now);
    }

    /// Takes the next page of a sweep, if a sweep is under way or due. `read_page` gets the last
    /// block of the previous page, and returns at most `limit` blocks that follow it.
    pub(super) fn take_sweep_page<E>(
        &mut self,
        now: Instant,
        limit: usize,
        read_page: impl FnOnce(Option<ContentHash>) -> Result<Vec<ContentHash>, E>,
    ) -> Result<Vec<ContentHash>, E> {
        if self.sweep_cursor.is_none() {
            let is_due = self.next_sweep.is_some_and(|at| at <= now);
            if !is_due {
                return Ok(vec![]);
            }
            self.next_sweep = None;
        }

        let page = read_page(self.sweep_cursor)?;
        let is_full_page = page.len() == limit;
        self.sweep_cursor = if is_full_page {
            page.last().copied()
        } else {
            None
        };
        for hash in &page {
            self.due.remove(*hash);
            self.new.remove(hash);
        }
        Ok(page)
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.sweep_cursor.is_some() || self.next_sweep.is_some()
    }

    pub(super) fn queued_count(&self) -> usize {
        self.attempts.len()
    }

    pub(super) fn under_replicated_count(&self) -> usize {
        self.under_replicated.len()
    }

    /// Returns when the next repair round is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.sweep_cursor.is_some() {
            // A sweep that is under way continues at once.
            return Some(Instant(0));
        }
        let deadlines = [self.next_sweep, self.due.first()];
        deadlines.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_note_does_not_postpone_a_repair() {
        let mut repair_queue = RepairQueue::default();
        let hash = ContentHash::of(b"a");
        repair_queue.check_soon(hash, Instant(0));
        repair_queue.check_soon(hash, Instant(0) + INITIAL_BACKOFF / 2);
        assert_eq!(
            repair_queue.take_due(Instant(0) + INITIAL_BACKOFF, 1),
            [hash].into()
        );
    }
}
