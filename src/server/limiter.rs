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

/// Lets each address have `count` events at once, and then so many in each `period`.
#[derive(Debug)]
pub struct Limiter {
    period: Duration,
    /// The period divided by the count.
    interval: Duration,
    /// When the bucket of each address is full again.
    full_at: Mutex<HashMap<IpAddr, Instant>>,
}

impl Limiter {
    /// `count` must be at least 1.
    pub fn new(count: u32, period: Duration) -> Self {
        Self {
            period,
            interval: period / count,
            full_at: Mutex::default(),
        }
    }

    /// Counts an event, or tells how long the address has to wait for its next one.
    pub fn take(&self, address: IpAddr) -> Result<(), Duration> {
        let now = Instant::now();
        let mut all = self.full_at.lock();
        if all.len() >= MAX_ADDRESSES {
            all.retain(|_, full_at| *full_at > now);
            if all.len() > MAX_ADDRESSES / 2 {
                all.clear();
            }
        }
        let full_at = all.entry(subnet_of(address)).or_insert(now);
        let next = now.max(*full_at) + self.interval;
        if next > now + self.period {
            return Err(next - (now + self.period));
        }
        *full_at = next;
        Ok(())
    }

    /// Takes back an event that has turned out not to count.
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
