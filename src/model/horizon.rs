//! The horizon: upper bounds on the counters and timestamps that a node accepts from peers.
//!
//! Nodes increment the numbers that they receive. A node refutes a suspicion with the next
//! incarnation number, a new Paxos leader uses the next ballot, and a write uses a later stamp
//! (hybrid logical clock timestamp). Without a bound, a peer could send the largest possible value,
//! and no node could ever override it.
//!
//! 1. A counter (such as an incarnation, ballot or sequence number) may not exceed the number of
//!    microseconds since 1970. Counters grow in steps of one, so no honest node reaches this bound.
//! 2. A stamp may be at most [`MAX_FUTURE`] in the future.
//! 3. The horizon advances with the clock. Whatever number a malicious peer sends, a greater one is
//!    valid a moment later.
//! 4. The sum of a few numbers within the horizon fits in 64 bits.
//!
//! Nodes with clock skew can disagree about the horizon, but only for numbers that no honest node
//! reaches.

use crate::stamp::Stamp;
use crate::time::WallTime;

/// How many milliseconds a stamp may lie in the future: a hundred years. Clocks that were never set
/// show 2099 or 2106 at worst, and their writes must reach the other nodes too.
pub const MAX_FUTURE: u64 = 100 * 365 * 86_400_000;
/// A counter value that is within every horizon, and that no honest node reaches. A node accepts no
/// greater value from another owner: if it forwarded such a value, nodes with slower clocks would
/// refuse its whole message.
pub const MAX_UNTRUSTED_COUNT: u64 = 1 << 48;
/// The start of 2026. A clock that shows an earlier time was never set.
const EARLIEST: WallTime = WallTime(1_767_225_600_000);

/// The greatest counter value and the greatest stamp that are valid at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Horizon {
    count: u64,
    stamp: Stamp,
}

/// A number that no node can have reached yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the counter value {0} is implausibly high")]
pub struct BeyondHorizon(pub u64);

impl Horizon {
    /// Returns the upper bounds on the counters and stamps to accept from peers, when the local
    /// clock shows `wall`. A counter may be at most the number of microseconds since 1970, and a
    /// stamp may lie at most `MAX_FUTURE` ahead.
    pub fn at(wall: WallTime) -> Self {
        let millis = wall.clamp(EARLIEST, Stamp::END.wall()).0;
        let micros = millis * 1000;
        Self {
            count: micros,
            stamp: Stamp::at(WallTime(millis + MAX_FUTURE)),
        }
    }

    /// Checks that counter values, such as incarnation or sequence numbers, are within this
    /// horizon.
    pub fn counts(self, numbers: impl IntoIterator<Item = u64>) -> Result<(), BeyondHorizon> {
        match numbers.into_iter().find(|number| *number > self.count) {
            Some(number) => Err(BeyondHorizon(number)),
            None => Ok(()),
        }
    }

    /// Returns whether `stamp` is within this horizon.
    pub fn reaches(self, stamp: Stamp) -> bool {
        stamp <= self.stamp && stamp < Stamp::END
    }

    /// Returns whether `stamp` is so far within this horizon that other nodes accept it too,
    /// whatever their clocks show.
    pub fn reaches_with_margin(self, stamp: Stamp) -> bool {
        stamp.wall().0 + MAX_FUTURE / 2 <= self.stamp.wall().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_always_a_greater_number_a_moment_later() {
        for wall in [EARLIEST, WallTime(1_900_000_000_000)] {
            let now = Horizon::at(wall);
            let later = Horizon::at(WallTime(wall.0 + 1));
            assert_eq!(now.counts([1, now.count]), Ok(()));
            assert_eq!(
                now.counts([1, now.count + 1]),
                Err(BeyondHorizon(now.count + 1))
            );
            assert_eq!(later.counts([now.count + 1]), Ok(()));
            assert!(
                now.reaches(now.stamp)
                    && !now.reaches(Stamp(now.stamp.0 + 1))
                    && later.reaches(Stamp(now.stamp.0 + 1))
            );
        }
    }

    #[test]
    fn a_clock_that_was_never_set_refuses_no_honest_number() {
        let unset = Horizon::at(WallTime(0));
        let set = WallTime(1_800_000_000_000);
        assert!(unset.reaches(Stamp::at(set)));
        assert_eq!(unset.counts([1 << 50]), Ok(()));
    }

    #[test]
    fn a_clock_at_the_end_of_time_overflows_nothing() {
        let last = Horizon::at(WallTime(u64::MAX));
        assert!(!last.reaches(Stamp::END) && last.count.checked_mul(64).is_some());
    }
}
