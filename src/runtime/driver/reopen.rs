//! Reopens the store after a disk error, and retries with exponential backoff until that succeeds.
//!
//! 1. The first attempt is immediate. The delay between further attempts grows up to
//!    [`LONGEST_PAUSE`].
//! 2. No attempt is made while the disk is too full.

use std::time::Duration;

use gossip_cdn_store::Store;
use tokio::time::Instant;

/// The pause before the second try. Later pauses double.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause. A guess: long enough for a disk that is being repaired, short enough for
/// waiting clients.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// If the store worked for so long, the next failure counts as a new one.
const RESET_AFTER: Duration = Duration::from_secs(60);
/// How often to check a full disk for room.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The backoff between tries.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: Duration,
    /// When the pause before the latest attempt began.
    last_attempt: Option<Instant>,
}

impl Backoff {
    /// Returns the pause before the next attempt. There is none before the first attempt, or if the
    /// store has worked for [`RESET_AFTER`] since the last one.
    pub(super) fn next(&mut self) -> Duration {
        let is_new_incident = match self.last_attempt {
            Some(last_attempt) => last_attempt.elapsed() > self.pause + RESET_AFTER,
            None => true,
        };
        self.pause = if is_new_incident {
            Duration::ZERO
        } else {
            (self.pause * 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
        };
        self.last_attempt = Some(Instant::now());
        self.pause
    }
}

/// Reopens the store, and retries until that succeeds. Writes that were queued before are dropped.
/// Returns `backoff`, so that the pauses keep growing if the store soon fails again.
pub(super) async fn reopen(store: Store, mut backoff: Backoff) -> Backoff {
    loop {
        tokio::time::sleep(backoff.next()).await;
        while store.is_too_full() {
            tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
        }
        match store.reopen().await {
            Ok(()) => return backoff,
            Err(fault) => tracing::debug!(%fault, "the store cannot be reopened yet"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pauses_grow_to_a_bound_and_begin_anew_after_a_while() {
        let mut backoff = Backoff::default();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let pause = backoff.next();
            pauses.push(pause.as_secs());
            tokio::time::advance(pause).await;
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30]);
        tokio::time::advance(RESET_AFTER * 2).await;
        assert_eq!(backoff.next(), Duration::ZERO);
    }
}
