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

use super::Membership;
use crate::calls::Target;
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

/// The calls to one address in the current window.
#[derive(Debug)]
struct CallCount {
    first_call: Instant,
    calls: u64,
}

/// The rate limiter for calls to unverified addresses.
#[derive(Debug, Default)]
pub(super) struct Unproven {
    counts: BTreeMap<String, CallCount>,
    window_start: Instant,
    now: Instant,
}

impl Unproven {
    /// Advances the clock, and resets all counts if the window has ended.
    fn pass(&mut self, now: Instant) {
        self.now = now;
        if now.since(self.window_start) >= WINDOW {
            self.counts.clear();
            self.window_start = now;
        }
    }

    /// Counts a call to an address and returns `true`, unless the call would exceed a limit.
    fn admits(&mut self, address: &str) -> bool {
        if self.counts.len() >= MAX_ADDRESSES && !self.counts.contains_key(address) {
            return false;
        }
        let count = self.counts.entry(address.to_owned()).or_insert(CallCount {
            first_call: self.now,
            calls: 0,
        });
        // An address may get a burst of calls, and one more for each interval since the first call.
        let intervals = self.now.since(count.first_call).as_secs() / CALL_INTERVAL.as_secs();
        if count.calls >= MAX_BURST + intervals {
            return false;
        }
        count.calls += 1;
        true
    }
}

impl Membership {
    /// Returns whether this node may call `target` now. Calls to a verified address are always
    /// allowed. Other calls are counted, and limited. Callbacks and visits have their own limit.
    pub fn may_call(&mut self, target: &Target, has_own_limit: bool) -> bool {
        if self.is_verified_address(target) {
            return true;
        }
        let member = target.id.and_then(|id| self.member(id));
        let has_relays = member.is_some_and(|member| !member.relays().is_empty());
        // Each route to an address has its own limit. The first direct calls to a member behind a
        // NAT fail, and that must delay neither its callback nor the calls through its relays.
        let route = if has_own_limit {
            "own "
        } else if has_relays {
            "relayed "
        } else {
            ""
        };
        self.unproven.admits(&format!("{route}{}", target.address))
    }

    /// Returns whether the target's member has answered at the target's address, or is trusted and
    /// has signed that address.
    fn is_verified_address(&self, target: &Target) -> bool {
        let Some(id) = target.id else {
            return false;
        };
        let Some(peer) = self.peers.get(&id) else {
            return false;
        };
        peer.member.address == target.address && (self.has_met(id) || self.trusted.contains(id))
    }

    /// Advances the clock by which [`Self::may_call`] limits calls.
    pub fn pass(&mut self, now: Instant) {
        self.unproven.pass(now);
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
