//! Limits the total bandwidth of repairs, the background downloads that restore missing replicas.
//! This rate limit is called the repair rate.
//!
//! The limiter is a leaky bucket. A download requests one part of a file at a time. Before each
//! request, it waits until the bucket is empty and then adds the part's size to the bucket. So a
//! burst is at most one part, and no connection is held while a download waits.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A part may begin this much too early. Otherwise timers, which fire late, would lower the rate of
/// small parts.
const TOLERANCE: Duration = Duration::from_millis(10);

/// Bytes a second; `None` for full speed.
pub(super) type Rate = Option<NonZeroU64>;

/// The bucket of a node: the time at which it is empty.
pub(super) struct LeakyBucket(watch::Sender<Instant>);

impl LeakyBucket {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(Instant::now()))
    }

    pub(super) fn throttle(&self, rate: watch::Receiver<Rate>) -> Throttle {
        Throttle {
            empty_at: self.0.clone(),
            rate,
        }
    }
}

/// How one transfer uses the bucket. Without a rate it neither waits nor counts.
pub(super) struct Throttle {
    empty_at: watch::Sender<Instant>,
    rate: watch::Receiver<Rate>,
}

impl Throttle {
    pub(super) fn has_rate(&self) -> bool {
        self.rate.borrow().is_some()
    }

    /// Waits until the next part may begin.
    pub(super) async fn turn(&mut self) {
        let mut empty_at = self.empty_at.subscribe();
        loop {
            let at = *empty_at.borrow();
            if self.rate.borrow().is_none() || at <= Instant::now() + TOLERANCE {
                return;
            }
            tokio::select! {
                () = sleep_until(at) => {}
                Ok(()) = empty_at.changed() => {}
                Ok(()) = self.rate.changed() => {}
            }
        }
    }

    /// Fetches a part of that many bytes, and counts it. A part that fails does not count, because
    /// its size may be a lie.
    pub(super) async fn count<E>(
        &self,
        bytes: u64,
        part: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let Some(rate) = *self.rate.borrow() else {
            return part.await;
        };
        let worth = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        self.empty_at
            .send_modify(|at| *at = Instant::now().max(*at) + worth);
        part.await
            .inspect_err(|_| self.empty_at.send_modify(|at| *at -= worth))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_and_neither_failed_nor_hurried_parts_count() {
        let bucket = LeakyBucket::new();
        let start = Instant::now();
        let transfer = async |rate, result: Result<(), ()>| {
            let mut throttle = bucket.throttle(watch::channel(NonZeroU64::new(rate)).1);
            for _ in 0..5 {
                throttle.turn().await;
                assert_eq!(
                    throttle
                        .count(2000, tokio::time::sleep(TOLERANCE).map(|()| result))
                        .await,
                    result
                );
            }
            throttle.turn().await;
            start.elapsed().as_secs()
        };
        let (_, one, other, hurried) = tokio::join!(
            transfer(1000, Err(())),
            transfer(1000, Ok(())),
            transfer(1000, Ok(())),
            transfer(0, Ok(()))
        );
        assert_eq!((one.max(other), hurried), (20, 0));
    }
}
