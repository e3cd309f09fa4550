//! Limits the total bandwidth of repairs, the background downloads that restore missing replicas.
//! This rate limit is called the repair rate.
//!
//! The limiter is a leaky bucket. A download requests one chunk of a file at a time. Before each
//! request, it waits until the bucket is empty and then adds the chunk's size to the bucket. So a
//! burst is at most one chunk for each thread, and no connection is held while a download waits.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A chunk may begin this much too early. Otherwise timers, which fire late, would lower the rate
/// of small chunks.
const TOLERANCE: Duration = Duration::from_millis(10);

/// Bytes a second; `None` for full speed.
pub(super) type Rate = Option<NonZeroU64>;

/// The bucket of a node: the time at which it is empty. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct LeakyBucket(watch::Sender<Instant>);

impl LeakyBucket {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(Instant::now()))
    }

    /// Returns the throttle for one transfer, which follows the changes of `rate`.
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

    /// Waits until the bucket is empty, so that the next chunk may be requested. Returns early if
    /// the transfer's rate limit is lifted.
    pub(super) async fn wait_for_turn(&mut self) {
        let mut bucket = self.empty_at.subscribe();
        loop {
            let empty_at = *bucket.borrow();
            if !self.has_rate() || empty_at <= Instant::now() + TOLERANCE {
                return;
            }
            tokio::select! {
                () = sleep_until(empty_at) => {}
                Ok(()) = bucket.changed() => {}
                Ok(()) = self.rate.changed() => {}
            }
        }
    }

    /// Charges so many `bytes` to the leaky bucket that limits the rate of transfers, and runs
    /// their `download`. If the download fails, the charge is refunded, because a dishonest record
    /// may have overstated the size.
    pub(super) async fn count<E>(
        &self,
        bytes: u64,
        download: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let Some(rate) = *self.rate.borrow() else {
            return download.await;
        };
        let drain_time = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        self.empty_at
            .send_modify(|empty_at| *empty_at = Instant::now().max(*empty_at) + drain_time);

        let result = download.await;
        if result.is_err() {
            self.empty_at
                .send_modify(|empty_at| *empty_at -= drain_time);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_and_neither_failed_nor_hurried_chunks_count() {
        let bucket = LeakyBucket::new();
        let start = Instant::now();
        let transfer = async |rate, result: Result<(), ()>| {
            let mut throttle = bucket.throttle(watch::channel(NonZeroU64::new(rate)).1);
            for _ in 0..5 {
                throttle.wait_for_turn().await;
                assert_eq!(
                    throttle
                        .count(2000, tokio::time::sleep(TOLERANCE).map(|()| result))
                        .await,
                    result
                );
            }
            throttle.wait_for_turn().await;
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
