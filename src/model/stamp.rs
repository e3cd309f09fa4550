//! Stamps: the timestamps of a hybrid logical clock (HLC).
//!
//! See Kulkarni, Demirbas, Madappa, Avva, Leone, "Logical Physical Clocks" (OPODIS 2014). A stamp
//! is one integer with 48 bits of milliseconds and a 16-bit counter. The paper handles the two
//! parts separately. Here the integer is simply incremented, and a counter overflow carries into
//! the milliseconds, which preserves the order.
//!
//! 1. If a node creates a stamp after it has seen another stamp, the new stamp is greater,
//!    regardless of clock skew. Rules 2 and 3 are the only exceptions.
//! 2. A received stamp that is more than [`MAX_AHEAD`] in the future does not advance the node's
//!    clock. So one wrong clock cannot advance all clocks in the network. A write that replaces a
//!    version with such a stamp still gets a greater stamp.
//! 3. If the wall clock steps back by more than [`MAX_LEAD`], the stamps follow it, as after a
//!    restart.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::ids::{NameError, is_lower_hex};
use crate::text_serde;
use crate::time::WallTime;

/// How far ahead of the local clock a stamp may lie and still advance the node's hybrid clock.
/// Synchronised clocks differ by less. It is also so little that a wrong clock, or a liar, does no
/// harm by dating all new writes that far ahead.
pub const MAX_AHEAD: Duration = Duration::from_secs(10);

/// How far the hybrid clock may be ahead of the wall clock.
pub const MAX_LEAD: Duration = Duration::from_mins(1);

/// A point on a hybrid logical clock: milliseconds since 1970 in the upper 48 bits, a counter in
/// the lower 16.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Stamp(pub u64);

impl Stamp {
    /// The first stamp beyond the year 9999, which RFC 3339 cannot write; it and all later ones are
    /// malformed.
    pub const END: Self = Self(253_402_300_800_000 << 16);

    /// Returns the first stamp of a millisecond.
    pub fn at(wall: WallTime) -> Self {
        Self(wall.0.min(Self::END.0 >> 16) << 16)
    }

    /// Returns the wall-clock time in this stamp, without the counter.
    pub fn wall(self) -> WallTime {
        WallTime(self.0 >> 16)
    }

    /// Returns whether this stamp is more than [`MAX_AHEAD`] later than `wall`.
    pub fn is_far_ahead(self, wall: WallTime) -> bool {
        u128::from(self.wall().0) > u128::from(wall.0) + MAX_AHEAD.as_millis()
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Stamp {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || NameError::new(text, "a timestamp of 16 lower-case hexadecimal digits");
        if text.len() != 16 || !is_lower_hex(text) {
            return Err(invalid());
        }
        u64::from_str_radix(text, 16)
            .map(Self)
            .map_err(|_| invalid())
    }
}

text_serde!(Stamp);

/// The hybrid clock of a node: the greatest stamp it made or observed.
#[derive(Debug, Clone, Copy, Default)]
pub struct HybridClock {
    last: Stamp,
}

impl HybridClock {
    /// Returns a new stamp that is greater than `floor` and than all stamps that this clock has
    /// made or observed, and not earlier than `wall`.
    pub fn stamp(&mut self, wall: WallTime, floor: Stamp) -> Stamp {
        // If the wall clock has stepped far back, follow it, as after a restart.
        let lead = Duration::from_millis(self.last.wall().0.saturating_sub(wall.0));
        if lead > MAX_LEAD {
            self.last = Stamp::default();
        }

        let next = Stamp(self.last.0 + 1).max(Stamp::at(wall));
        if next > floor {
            self.last = next;
            return next;
        }

        // The caller's `floor` is ahead of this clock. The stamp must exceed it, but the clock
        // follows only if that is not far in the future.
        let above_floor = Stamp(floor.0 + 1);
        if !above_floor.is_far_ahead(wall) {
            self.last = above_floor;
        }
        above_floor
    }

    /// Advances this clock to a `stamp` from another node. Returns false, and leaves the clock
    /// unchanged, if the stamp is too far ahead of `wall`.
    pub fn observe(&mut self, wall: WallTime, stamp: Stamp) -> bool {
        if stamp.is_far_ahead(wall) {
            return false;
        }
        self.last = self.last.max(stamp);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_grow_though_the_clock_stands_still_or_steps_back() {
        let mut clock = HybridClock::default();
        let first = clock.stamp(WallTime(1000), Stamp::default());
        let second = clock.stamp(WallTime(1000), Stamp::default());
        let third = clock.stamp(WallTime(10), Stamp::default());
        assert!(first < second && second < third);
    }

    #[test]
    fn a_stamp_is_greater_than_its_floor_however_far_ahead() {
        let mut clock = HybridClock::default();
        let ahead = Stamp::at(WallTime(10_000_000_000));
        assert!(clock.stamp(WallTime(1000), ahead) > ahead);
        assert!(
            clock.stamp(WallTime(1000), Stamp::default()) < ahead,
            "the node's own clock was not dragged along"
        );
    }

    #[test]
    fn stamps_come_back_from_the_future_with_the_wall_clock() {
        let mut clock = HybridClock::default();
        clock.stamp(WallTime(10_000_000_000), Stamp::default());
        assert_eq!(
            clock.stamp(WallTime(1000), Stamp::default()),
            Stamp::at(WallTime(1000))
        );
    }

    #[test]
    fn a_stamp_far_ahead_is_not_followed() {
        let mut clock = HybridClock::default();
        assert!(!clock.observe(WallTime(0), Stamp::at(WallTime(10_001))));
        assert!(clock.observe(WallTime(0), Stamp::at(WallTime(10_000))));
        assert!(clock.stamp(WallTime(0), Stamp::default()) > Stamp::at(WallTime(10_000)));
    }
}
