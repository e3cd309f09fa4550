//! Limits the responses over UDP to each network, so that forged queries cannot make the server
//! flood it (response rate limiting; Vixie and Schryver, ISC-TN-2012-1).
//!
//! 1. Every query counts, also one that is not answered. So a flood gets no whole response for as
//!    long as it lasts.
//! 2. Beyond the limit, most queries get a truncated response, which is no larger than they are. A
//!    real resolver then asks over TCP, whose sender cannot be forged. The others get none, so a
//!    flood gets back less than it sends.
//! 3. The table has a fixed size, and forgets nothing early. Networks that share a slot share its
//!    limit.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_platform::address::network_of;

/// How many responses a second a network gets by default, as from NSD.
pub const DEFAULT_RATE: u32 = 200;
/// A response counts once for each started unit of this many bytes.
const UNIT: usize = 160;
/// The size of the table of networks.
const SLOTS: u16 = u16::MAX;
/// A network may use up its allowance for this time at once.
const BURST: Duration = Duration::from_millis(500);
/// A flood is forgotten after this time.
const MAX_DEBT: Duration = Duration::from_secs(5);
/// One in this many queries beyond the limit gets no response. With more, resolvers would take the
/// server for dead.
const DROP_ONE_IN: u32 = 5;

/// What to do with a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Send,
    Truncate,
    Drop,
}

/// A leaky bucket for each network, in which responses are measured in time.
pub(crate) struct Limiter {
    /// What a small response costs; zero if there is no limit.
    cost: Duration,
    /// For each slot, the time until which its allowance is spent.
    spent_until: Vec<Duration>,
    hasher: RandomState,
}

impl Limiter {
    /// Creates a limiter that allows each network `rate` responses a second, or any number if
    /// `rate` is 0.
    pub(crate) fn new(rate: u32) -> Self {
        let cost = Duration::from_secs(1).checked_div(rate).unwrap_or_default();
        Self {
            cost,
            spent_until: vec![Duration::ZERO; SLOTS.into()],
            hasher: RandomState::new(),
        }
    }

    /// Charges a response of `bytes` bytes to the receiver's network, and decides whether it is
    /// sent. `now` is the time since any fixed start.
    pub(crate) fn judge(&mut self, receiver: IpAddr, bytes: usize, now: Duration) -> Verdict {
        let slot = self.hasher.hash_one(network_of(receiver)) % u64::from(SLOTS);
        let spent_until = &mut self.spent_until[usize::try_from(slot).unwrap_or_default()];

        // The debt is how far the network is ahead of its rate. Even a dropped response adds to it.
        let debt = spent_until.saturating_sub(now);
        let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX);
        let new_debt = (debt + self.cost * units).min(MAX_DEBT);
        *spent_until = now + new_debt;

        if debt < BURST {
            Verdict::Send
        } else if rand::random_ratio(1, DROP_ONE_IN) {
            Verdict::Drop
        } else {
            Verdict::Truncate
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 2,000 responses to one network are sent.
    fn sent(limiter: &mut Limiter, bytes: usize, start: u64, pause: u64) -> usize {
        let times = (0..2000)
            .map(|number| Duration::from_secs(start) + Duration::from_millis(number * pause));
        times
            .zip((0..=255).cycle())
            .filter(|(now, host)| {
                limiter.judge([192, 0, 2, *host].into(), bytes, *now) == Verdict::Send
            })
            .count()
    }

    #[test]
    fn a_flood_gets_only_its_first_responses_and_is_then_forgotten() {
        let mut limiter = Limiter::new(DEFAULT_RATE);
        assert_eq!(sent(&mut limiter, 100, 0, 1), 125);
        assert_eq!(sent(&mut limiter, 100, 7, 5), 2000);
        assert_eq!(sent(&mut limiter, 1200, 20, 5), 15);
        assert_eq!(sent(&mut Limiter::new(0), 1200, 0, 0), 2000);
    }
}
