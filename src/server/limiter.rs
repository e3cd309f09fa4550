//! Limits the rate of each address, by the generic cell rate algorithm (ITU-T I.371), which is a
//! token bucket.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pool::subnet_of;

/// The most addresses that are remembered: about 3 MiB. Beyond that all are forgotten, which locks
/// nobody out.
const MAX_ADDRESSES: usize = 65_536;

/// Lets each address have `count` events at once, and then `count` more in each `period`.
#[derive(Debug)]
pub struct Limiter {
    period: Duration,
    /// The period divided by the count.
    interval: Duration,
    /// When the bucket of each address is full again.
    full_at: Mutex<HashMap<IpAddr, Instant>>,
}

impl Limiter {
    /// Creates a limiter for `count` events in each `period`. `count` must be at least 1.
    pub fn new(count: u32, period: Duration) -> Self {
        Self {
            period,
            interval: period / count,
            full_at: Mutex::default(),
        }
    }

    /// Counts an event for `address`. If the address has used up its rate, fails with the time
    /// until its next event is allowed.
    ///
    /// This is a token bucket for each address, stored as the time at which it is full again.
    pub fn take(&self, address: IpAddr) -> Result<(), Duration> {
        let now = Instant::now();
        let mut buckets = self.full_at.lock();
        if buckets.len() >= MAX_ADDRESSES {
            // A full bucket needs no entry. If that frees too little, all addresses are forgotten.
            buckets.retain(|_, full_at| *full_at > now);
            if buckets.len() > MAX_ADDRESSES / 2 {
                buckets.clear();
            }
        }

        // Each event delays the time at which the bucket is full by one interval. An empty bucket
        // takes one period to fill, so that time can never be further away.
        let full_at = buckets.entry(subnet_of(address)).or_insert(now);
        let full_after_event = now.max(*full_at) + self.interval;
        let latest_allowed = now + self.period;
        if full_after_event > latest_allowed {
            return Err(full_after_event - latest_allowed);
        }
        *full_at = full_after_event;
        Ok(())
    }

    /// Takes back an event of `address` that has turned out not to count.
    pub fn refund(&self, address: IpAddr) {
        if let Some(full_at) = self.full_at.lock().get_mut(&subnet_of(address)) {
            *full_at -= self.interval;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_gets_its_burst_and_then_its_rate_whatever_others_do() {
        let limiter = Limiter::new(4, Duration::from_secs(2));
        let granted = |address: &str| {
            (0..9)
                .filter(|_| limiter.take(address.parse().unwrap()).is_ok())
                .count()
        };
        assert_eq!(
            ["2001:db8::1", "2001:db8::2", "192.0.2.1"].map(granted),
            [4, 0, 4]
        );
        assert_eq!(
            limiter.take([192, 0, 2, 1].into()),
            Err(Duration::from_millis(500))
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(granted("192.0.2.1"), 2);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(granted("192.0.2.1"), 4);
    }
}
