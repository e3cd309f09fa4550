//! The failure detector's suspicion timeout. A suspected member is declared dead unless it refutes
//! the suspicion within this time. The timeout shrinks with each further node that suspects the
//! member too (a confirmation).
//!
//! The formula is from Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More
//! Accurate Failure Detection" (arXiv 1707.00788, section IV-B). C is the number of confirmations
//! received, and K the number expected:
//!
//! ```text
//! SuspicionTimeout = max(Min, Max - (Max - Min) * log(C + 1) / log(K + 1))
//! ```
//!
//! Min is `SHORTEST_SUSPICION` (5 s), Max is `LONGEST_SUSPICION` (12 s), and K is at most
//! `CONFIRMATIONS` (3).
//!
//! 1. Each node's suspicion counts only once, however often it is received.
//! 2. If no other node could confirm, as in a network of two, the minimum timeout applies.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Min: the timeout when all expected confirmations have arrived.
pub const SHORTEST_SUSPICION: Duration = Duration::from_secs(5);
/// Max: the timeout without any confirmation.
pub const LONGEST_SUSPICION: Duration = Duration::from_secs(12);
/// The greatest K: how many confirmations are expected at most.
pub const CONFIRMATIONS: usize = 3;

/// log(C + 1) / log(K + 1) in thousandths, by K and C. A table, because a logarithm may differ
/// between platforms in its last bits.
const SHRINKAGE: [[u32; CONFIRMATIONS + 1]; CONFIRMATIONS + 1] = [
    [1000, 1000, 1000, 1000],
    [0, 1000, 1000, 1000],
    [0, 631, 1000, 1000],
    [0, 500, 792, 1000],
];

/// The timer of a suspicion.
#[derive(Debug, Clone)]
pub(super) struct Suspected {
    since: Instant,
    /// The nodes that suspect the member: the first one, and up to [`CONFIRMATIONS`] more.
    accusers: BTreeSet<NodeId>,
    /// K for this suspicion.
    expected_confirmations: usize,
    /// The local health multiplier, which extends the timeout.
    multiplier: u32,
}

impl Suspected {
    /// Starts the timer of a suspicion. `live_members` includes this node and the suspect.
    pub(super) fn new(accuser: NodeId, live_members: usize, multiplier: u32, now: Instant) -> Self {
        // Neither the suspect nor the first accuser can confirm the suspicion.
        let possible_confirmations = live_members.saturating_sub(2);
        Self {
            since: now,
            accusers: BTreeSet::from([accuser]),
            expected_confirmations: possible_confirmations.min(CONFIRMATIONS),
            multiplier,
        }
    }

    /// Records that another node suspects the member too. Returns `false` if that node has been
    /// counted before, or if there are enough confirmations already.
    pub(super) fn confirm(&mut self, accuser: NodeId) -> bool {
        self.accusers.len() <= CONFIRMATIONS && self.accusers.insert(accuser)
    }

    /// Returns one of the nodes that suspect the member.
    pub(super) fn any_accuser(&self) -> Option<NodeId> {
        self.accusers.first().copied()
    }

    /// Returns when the suspect is declared dead. The timeout shrinks from [`LONGEST_SUSPICION`] to
    /// [`SHORTEST_SUSPICION`] as confirmations arrive.
    pub(super) fn ends(&self) -> Instant {
        let confirmations = self.accusers.len().saturating_sub(1).min(CONFIRMATIONS);
        let thousandths = SHRINKAGE[self.expected_confirmations][confirmations];
        let reduction = (LONGEST_SUSPICION - SHORTEST_SUSPICION) * thousandths / 1000;
        self.since + (LONGEST_SUSPICION - reduction) * self.multiplier
    }

    /// Makes the suspicion end no sooner than `until`.
    pub(super) fn prolong(&mut self, until: Instant) {
        let extension = until.since(self.ends());
        self.since = self.since + extension;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    const SECOND: u64 = 1_000_000;

    fn ends(live: usize, confirmations: u8) -> u64 {
        let mut suspected = Suspected::new(node(0), live, 1, Instant(0));
        (1..=confirmations).for_each(|n| assert_eq!(suspected.confirm(node(n)), n <= 3));
        suspected.ends().0
    }

    #[test]
    fn the_time_shrinks_with_the_logarithm_of_confirmations() {
        assert_eq!(
            [0, 1, 2, 3, 4].map(|n| ends(1000, n) / SECOND),
            [12, 8, 6, 5, 5]
        );
        let log = |n: usize| f64::from(u32::try_from(n + 1).unwrap()).ln();
        for (wanted, row) in SHRINKAGE.iter().enumerate().skip(1) {
            for (counted, shrinkage) in row.iter().enumerate().take(wanted + 1) {
                assert!(
                    (f64::from(*shrinkage) / 1000.0 - log(counted) / log(wanted)).abs() < 0.001
                );
            }
        }
    }

    #[test]
    fn the_same_word_twice_is_no_confirmation() {
        let mut suspected = Suspected::new(node(0), 1000, 1, Instant(0));
        assert!(!suspected.confirm(node(0)));
        assert!(suspected.confirm(node(1)) && !suspected.confirm(node(1)));
    }

    #[test]
    fn where_few_could_confirm_few_are_waited_for() {
        assert_eq!(ends(2, 0), 5 * SECOND, "nobody else is there");
        assert_eq!((ends(3, 0), ends(3, 1)), (12 * SECOND, 5 * SECOND));
    }

    #[test]
    fn the_local_health_multiplier_extends_the_timeout() {
        assert_eq!(
            Suspected::new(node(0), 1000, 8, Instant(0)).ends().0,
            96 * SECOND
        );
    }
}
