//! Monotonic and wall-clock time. The core never reads a clock: the current time is passed in with
//! every input.

use std::collections::BTreeSet;
use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// A clock that is within so many milliseconds of the network's time is used as it is. It is then
/// as exact as a measurement over the network, and runs more evenly.
pub const TOLERANCE: u64 = 1000;

/// A point on the monotonic clock of one process: microseconds since an arbitrary start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the time since `earlier`; zero if `earlier` lies ahead.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(micros))
    }
}

/// Milliseconds since 1970 by the wall clock, which may be wrong and may jump. Timers do not use
/// it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct WallTime(pub u64);

/// The current time on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// For timers.
    pub instant: Instant,
    /// For stamps, and for the horizon.
    pub wall: WallTime,
}

impl Now {
    /// Returns the wall time at an earlier or later `moment`, counted from this wall time on the
    /// monotonic clock. So changes of the wall clock in between do not matter.
    pub fn wall_at(self, moment: Instant) -> WallTime {
        let ago = self.instant.0.saturating_sub(moment.0) / 1000;
        let ahead = moment.0.saturating_sub(self.instant.0) / 1000;
        WallTime(self.wall.0.saturating_sub(ago).saturating_add(ahead))
    }
}

/// What a node knows of the time of its network (proposal 0057).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NetworkTime {
    /// The node is the only voter, or has no log. Its own clock counts.
    #[default]
    Own,
    /// The voters have a time, but there is a reason not to rely on it.
    Doubted(Doubt),
    /// The clocks of a majority of the voters agree, and had reached this time at this instant.
    Agreed(Now),
    /// The node waits for the clocks of the voters, for two seconds at most. This is the last time
    /// that they agreed on.
    Measuring(Option<Now>),
    /// No majority of the voters is known to agree.
    Unknown,
}

/// Why a node does not rely on the time of its voters. Every doubt ends when the clocks agree
/// again, or when the operator confirms the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// The clock of a node without peers has jumped by less than a day. This doubt also ends after
    /// an hour.
    SmallJump,
    /// The time has jumped, and no second clock has confirmed it.
    Jump,
    /// Clocks have disagreed, and no majority of those clocks is known to show this time.
    Dispute,
}

/// What a node keeps on disk about the time, so that a restart ends no doubt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeMemory {
    /// The time of the voters when this was stored, even if it was in doubt.
    pub last_seen: Option<WallTime>,
    /// The sum of the jumps that nobody has confirmed, in milliseconds. It is negative if the time
    /// went back.
    pub jump: i64,
    /// The nodes whose clocks counted while clocks disagreed. It is empty if there is no dispute.
    pub parties: BTreeSet<NodeId>,
}

impl NetworkTime {
    /// Returns the time by which a lock may end or an object may expire, when the node's own clocks
    /// show `own`. Returns `None` if no time can be relied on.
    pub fn reached(self, own: Now) -> Option<WallTime> {
        match self {
            Self::Own => Some(own.wall),
            Self::Agreed(agreed) => Some(agreed.wall_at(own.instant)),
            Self::Doubted(_) | Self::Measuring(_) | Self::Unknown => None,
        }
    }

    /// Returns the best estimate of the time, when the node's own clocks show `own`. That is the
    /// voters' last agreed time, advanced to the present, unless the node's wall clock is within
    /// [`TOLERANCE`] of it. Without an agreed time, returns `own`.
    pub fn correct(self, own: Now) -> Now {
        let (Self::Agreed(agreed) | Self::Measuring(Some(agreed))) = self else {
            return own;
        };
        let network_wall = agreed.wall_at(own.instant);
        let is_own_clock_right = network_wall.0.abs_diff(own.wall.0) <= TOLERANCE;
        if is_own_clock_right || is_planted(Bug::OwnClockTrusted) {
            return own;
        }
        Now {
            wall: network_wall,
            ..own
        }
    }

    /// Returns whether the time is reliable enough to begin the retention period of an object lock.
    /// That includes a time that is doubted only because the clock has jumped: a network with a
    /// single voter has no other clock to compare it with.
    pub fn may_begin_retention(self) -> bool {
        matches!(
            self,
            Self::Own | Self::Doubted(Doubt::SmallJump | Doubt::Jump) | Self::Agreed(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_keeps_its_distance_when_the_clock_on_the_wall_is_set() {
        let moment = Instant(2_000_000);
        let now = |wall| Now {
            instant: Instant(5_000_000),
            wall: WallTime(wall),
        };
        assert_eq!(
            (now(9_000).wall_at(moment), now(1_009_000).wall_at(moment)),
            (WallTime(6_000), WallTime(1_006_000))
        );
        assert_eq!(now(1_000).wall_at(moment), WallTime(0));
        assert_eq!(now(9_000).wall_at(Instant(6_000_000)), WallTime(10_000));
    }
}
