//! Lifeguard's local health multiplier: an overloaded node waits longer before it suspects others.
//!
//! A slow node misses answers, and would wrongly suspect healthy members. So each node keeps a
//! score of its own problems: a saturating counter from 0 (healthy) to 7 (Lifeguard, section IV-A,
//! "Local Health Aware Probe"). The failure detector's timeouts are multiplied by the score plus
//! one. In the table, helpers are the members that this node asked to probe indirectly.
//!
//! | event | change |
//! |---|---|
//! | a probe was answered | -1 |
//! | a probe was not answered, and none of the helpers answered either | +1 |
//! | this node had to refute a suspicion or its death | +1 |
//! | a timer fired late | +1 |

use std::time::Duration;

/// The greatest multiplier.
pub(crate) const GREATEST_MULTIPLIER: u32 = 8;
/// A timer that fires more than this late is a sign of overload. A guess: far more than a busy
/// executor takes.
pub(crate) const LATE: Duration = Duration::from_millis(250);

/// The health of this node itself.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LocalHealth {
    /// 0 when healthy, [`GREATEST_MULTIPLIER`] - 1 at worst.
    strain: u32,
}

impl LocalHealth {
    pub(crate) fn on_strain(&mut self) {
        self.strain = (self.strain + 1).min(GREATEST_MULTIPLIER - 1);
    }

    pub(crate) fn on_success(&mut self) {
        self.strain = self.strain.saturating_sub(1);
    }

    /// Returns the factor for timeouts, from 1 to [`GREATEST_MULTIPLIER`].
    pub(crate) fn multiplier(self) -> u32 {
        self.strain + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_from_1_to_8_and_back() {
        let mut health = LocalHealth::default();
        assert_eq!(health.multiplier(), 1);
        (0..20).for_each(|_| health.on_strain());
        assert_eq!(health.multiplier(), 8);
        (0..20).for_each(|_| health.on_success());
        assert_eq!(health.multiplier(), 1);
    }
}
