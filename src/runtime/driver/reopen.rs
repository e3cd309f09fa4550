//! Reopens the store after a disk error, and retries with exponential backoff until that succeeds.
//!
//! 1. The first attempt is immediate. The delay between further attempts grows up to [`LONGEST`].
//! 2. No attempt is made while the disk is too full.

use std::time::Duration;

use gossip_cdn_store::Store;
use tokio::time::Instant;

/// The pause before the second try. Later pauses double.
const SHORTEST: Duration = Duration::from_secs(1);
/// The longest pause. A guess: long enough for a disk that is being repaired, short enough for
/// waiting clients.
const LONGEST: Duration = Duration::from_secs(30);
/// If the store worked for so long, the next failure counts as a new one.
const WELL: Duration = Duration::from_secs(60);
/// How often to check a full disk for room.
const LOOK: Duration = Duration::from_millis(500);

/// The backoff between tries.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: Duration,
    tried: Option<Instant>,
}

impl Backoff {
    /// The pause before a try that begins now.
    pub(super) fn next(&mut self) -> Duration {
        let is_another = self
            .tried
            .is_none_or(|tried| tried.elapsed() > WELL + self.pause);
        self.pause = if is_another {
            Duration::ZERO
        } else {
            (self.pause * 2).clamp(SHORTEST, LONGEST)
        };
        self.tried = Some(Instant::now());
        self.pause
    }
}

/// Reopens the store, and retries until that succeeds. Nothing that was queued before is written.
pub(super) async fn reopen(store: Store, mut time_limit: Backoff) -> Backoff {
    loop {
        tokio::time::sleep(time_limit.next()).await;
        while store.is_too_full() {
            tokio::time::sleep(LOOK).await;
        }
        match store.reopen().await {
            Ok(()) => return time_limit,
            Err(fault) => tracing::debug!(%fault, "the store cannot be reopened yet"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pauses_grow_to_a_bound_and_begin_anew_after_a_while() {
        let mut time_limit = Backoff::default();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let pause = time_limit.next();
            pauses.push(pause.as_secs());
            tokio::time::advance(pause).await;
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30]);
        tokio::time::advance(WELL * 2).await;
        assert_eq!(time_limit.next(), Duration::ZERO);
    }
}
