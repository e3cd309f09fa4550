//! Limits calls to unverified addresses, to prevent amplification attacks.
//!
//! A node calls every member that it hears of, and asks other nodes to probe that member too.
//! Without a limit, one forged membership message could make the whole network flood a victim's
//! address. An address becomes verified when the expected member answers at it, or when a trusted
//! member signs it as its own address.
//!
//! 1. An unverified address may receive a burst of [`MAX_BURST`] calls, and then one call per
//!    [`CALL_INTERVAL`]. The limit applies to the address, regardless of which peer requests the
//!    call or which node id it names. Calls never stop completely, so a node that starts late or
//!    returns is still found soon.
//! 2. At most [`MAX_ADDRESSES`] different unverified addresses are called per `WINDOW` (one
//!    minute). At the end of each `WINDOW`, the counts of both limits are reset.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::time::Instant;

/// The time over which addresses are counted.
const WINDOW: Duration = Duration::from_secs(60);
/// Most calls to one address at once. More than one, because some of the first calls to a newcomer
/// may get lost.
const MAX_BURST: u64 = 3;
/// The time between two further calls to one address.
const CALL_INTERVAL: Duration = Duration::from_secs(5);
/// Most different addresses. If more nodes than this start a network at once, it takes some minutes
/// until all have met.
const MAX_ADDRESSES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Unproven {
    /// For each address, when it was called first, and how often since then.
    calls: BTreeMap<String, (Instant, u64)>,
    since: Instant,
    now: Instant,
}

impl Unproven {
    /// Time has passed.
    pub(super) fn pass(&mut self, now: Instant) {
        self.now = now;
        if now.since(self.since) >= WINDOW {
            self.calls.clear();
            self.since = now;
        }
    }

    /// Whether one more call may go there. If so, the call is counted.
    pub(super) fn admits(&mut self, address: &str) -> bool {
        if self.calls.len() >= MAX_ADDRESSES && !self.calls.contains_key(address) {
            return false;
        }
        let (first, calls) = self
            .calls
            .entry(address.to_owned())
            .or_insert((self.now, 0));
        let admitted =
            *calls < MAX_BURST + self.now.since(*first).as_secs() / CALL_INTERVAL.as_secs();
        *calls += u64::from(admitted);
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_called_a_few_times_a_minute_until_somebody_answers() {
        let mut unproven = Unproven::default();
        let admitted = |unproven: &mut Unproven, address: &str| {
            (0..100).filter(|_| unproven.admits(address)).count()
        };
        assert_eq!(
            (
                admitted(&mut unproven, "http://a"),
                admitted(&mut unproven, "http://b")
            ),
            (3, 3)
        );
        unproven.pass(Instant(4_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 0);
        unproven.pass(Instant(5_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 1);
        unproven.pass(Instant(60_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 3);
        let others = (0..10_000)
            .filter(|n| unproven.admits(&format!("http://{n}")))
            .count();
        assert_eq!(others, MAX_ADDRESSES - 1);
    }
}
