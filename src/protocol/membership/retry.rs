//! Exponential backoff with jitter for calls to a node that does not answer. The node is retried
//! forever.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::model::time::Instant;

/// Longest pause between two tries of the same dead member, and of an introduced address.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(45);
/// First pause between two tries.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// The next try, and how long the pause after it is.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retry {
    pub(super) at: Instant,
    pub(super) pause: Duration,
}

impl Retry {
    /// Schedules the first try for `at`.
    pub(super) fn starting(at: Instant) -> Self {
        Self {
            at,
            pause: INITIAL_BACKOFF,
        }
    }

    /// Schedules the next try after the current pause, and doubles the pause. A random jitter of up
    /// to a fifth keeps the tries of different nodes from staying in step.
    pub(super) fn back_off(&mut self, now: Instant, rng: &mut ChaCha8Rng) {
        self.at = now + self.pause * rng.random_range(800..=1000_u32) / 1000;
        self.pause = (self.pause * 2).min(MAX_BACKOFF);
    }
}
