//! Applies a rate limit to TLS handshakes from unknown IP addresses, so that outsiders cannot
//! exhaust the CPU of a node in a closed network (denial of service).
//!
//! The limit is per address because the caller is identified only at the end of the handshake, when
//! most of the CPU time has already been spent.
//!
//! 1. Each address, or each /64 subnet of IPv6, may start [`MAX_HANDSHAKES`] handshakes per
//!    [`SPAN`]. Further connections are closed after their TLS hello.
//! 2. An address from which a member of the network has called is exempt. Otherwise an attacker
//!    behind the same NAT or proxy could use up the limit and lock the member out.
//! 3. Loopback addresses are exempt too, as are addresses from which the admin key was used. The
//!    command line makes a handshake for each command, and a script may run many.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_server::pool::subnet_of;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A guess: many times what a newcomer opens before its first call is answered.
const MAX_HANDSHAKES: u32 = 20;
const SPAN: Duration = Duration::from_secs(5);
/// Most addresses in each table. A full table is cleared.
const MAX_ADDRESSES: usize = 16_384;

/// Counts the handshakes of each address.
#[derive(Debug, Default)]
pub(super) struct Handshakes(Mutex<Callers>);

#[derive(Debug, Default)]
struct Callers {
    /// The addresses to which the limit does not apply.
    exempt: BTreeSet<IpAddr>,
    /// Handshakes of other addresses, counted from `since`.
    strangers: BTreeMap<IpAddr, u32>,
    since: Option<Instant>,
}

impl Handshakes {
    /// Counts a handshake from that address, and returns whether it is within the rate limit.
    pub(super) fn admit(&self, from: IpAddr) -> bool {
        let mut callers = self.0.lock();
        if from.to_canonical().is_loopback() || callers.exempt.contains(&from) {
            return true;
        }

        let is_span_over = callers.since.is_none_or(|since| since.elapsed() >= SPAN);
        let is_table_full = callers.strangers.len() >= MAX_ADDRESSES;
        if is_span_over || is_table_full {
            callers.strangers.clear();
            callers.since = Some(Instant::now());
        }

        let count = callers.strangers.entry(subnet_of(from)).or_default();
        *count = count.saturating_add(1);
        *count <= MAX_HANDSHAKES
    }

    /// Exempts an address from the rate limit, because a member or the operator has called from it.
    pub(super) fn exempt(&self, address: IpAddr) {
        let mut callers = self.0.lock();
        if callers.exempt.len() >= MAX_ADDRESSES {
            callers.exempt.clear();
        }
        callers.exempt.insert(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_address_has_its_own_limit_until_a_member_calls_from_it() {
        let handshakes = Handshakes::default();
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let admitted = |from| (0..100).filter(|_| handshakes.admit(from)).count();
        assert_eq!([admitted(one), admitted(other), admitted(one)], [20, 20, 0]);
        handshakes.exempt(other);
        assert_eq!([admitted(one), admitted(other)], [0, 100]);
        tokio::time::advance(SPAN).await;
        assert_eq!(
            [admitted(one), admitted(IpAddr::from([127, 0, 0, 1]))],
            [20, 100]
        );
    }
}
