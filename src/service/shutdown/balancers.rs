//! Recognizes load balancers by their regular health checks, and estimates how long they need to
//! notice a failing one.
//!
//! A node that no balancer checks stops without delay, and the wait needs no setting. Anybody can
//! imitate a balancer, which only makes a stop some seconds slower.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The node waits for this many intervals between checks. HAProxy and Kubernetes need three failed
/// checks by default.
const INTERVALS: u32 = 4;
/// Fewer checks than this may come from a person or a script.
const MIN_CHECKS: usize = 3;
/// How many checks of one address are remembered.
const MAX_CHECKS: usize = 9;
/// The maximum number of addresses that are remembered.
const MAX_ADDRESSES: usize = 256;
/// An address is forgotten after this time without a check, if another one needs its place.
const MEMORY: Duration = Duration::from_mins(1);

/// The times of the last successful checks from each address, oldest first.
#[derive(Debug, Default)]
pub(super) struct Balancers(BTreeMap<IpAddr, VecDeque<Instant>>);

impl Balancers {
    /// Records a successful health check from `address`. A new address is ignored if too many
    /// others have checked recently.
    pub(super) fn on_check(&mut self, address: IpAddr, now: Instant) {
        if !self.0.contains_key(&address) {
            self.0
                .retain(|_, checks| checks.back().is_some_and(|last| now - *last < MEMORY));
            // A flood of checks from other addresses must not displace the real balancer.
            if self.0.len() == MAX_ADDRESSES {
                return;
            }
        }
        let checks = self.0.entry(address).or_default();
        if checks.len() == MAX_CHECKS {
            checks.pop_front();
        }
        checks.push_back(now);
    }

    /// Returns how long `/readyz` has to fail from now on, until the slowest balancer has taken
    /// this node out.
    pub(super) fn time_to_notice(&self, now: Instant) -> Duration {
        let longest_interval = self
            .0
            .values()
            .filter_map(|checks| interval_of(checks, now))
            .max()
            .unwrap_or_default();
        longest_interval * INTERVALS
    }
}

/// Returns the median time between the checks, which a stray request does not change. Returns
/// `None` if there are too few checks, or if they have stopped.
fn interval_of(checks: &VecDeque<Instant>, now: Instant) -> Option<Duration> {
    if checks.len() < MIN_CHECKS {
        return None;
    }
    let mut gaps: Vec<Duration> = checks
        .iter()
        .zip(checks.iter().skip(1))
        .map(|(earlier, later)| *later - *earlier)
        .collect();
    gaps.sort_unstable();
    let median = gaps[gaps.len() / 2];

    let silence = now - *checks.back()?;
    (silence <= median * 2).then_some(median)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// The wait in milliseconds at `now`, after checks from these addresses at these times.
    fn wait(checks: impl IntoIterator<Item = (u32, u64)>, now: u64) -> u128 {
        let mut balancers = Balancers::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        checks.into_iter().for_each(|(address, millis)| {
            balancers.on_check(Ipv4Addr::from_bits(address).into(), at(millis))
        });
        balancers.time_to_notice(at(now)).as_millis()
    }

    #[test]
    fn a_node_waits_only_for_checks_that_are_regular_and_go_on() {
        let regular = [(1, 0), (1, 2000), (1, 4000)];
        assert_eq!(
            [
                wait(regular, 5000),
                wait(regular, 9000),
                wait([(1, 0), (1, 2000)], 2000),
                wait([], 0)
            ],
            [8000, 0, 0, 0]
        );
    }

    #[test]
    fn other_clients_do_not_shorten_the_wait() {
        assert_eq!(
            wait([0, 2000, 4000, 4100, 6000, 8000].map(|at| (1, at)), 9000),
            8000
        );
        let crowd =
            (2..1000).flat_map(|address| [(address, 2001), (address, 2002), (address, 2003)]);
        assert_eq!(
            wait(
                [(1, 0), (1, 2000)]
                    .into_iter()
                    .chain(crowd)
                    .chain([(1, 4000)]),
                4000
            ),
            8000
        );
    }
}
