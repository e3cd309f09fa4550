//! The periods in which traffic is kept, and which of them a report uses. Times are in seconds
//! since 1970.

use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use serde::{Deserialize, Serialize};

const MINUTE: u64 = 60;
pub(crate) const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Periods of one length.
#[derive(Clone, Copy)]
pub(crate) struct Resolution {
    /// The length of one period.
    pub(crate) step: u64,
    /// The longest window for which these periods are used.
    max_window: u64,
    /// How long a period is kept. This exceeds `max_window`, because the start of a window is
    /// rounded down.
    pub(crate) retention: u64,
}

/// The periods of the counts for graphs.
pub(crate) const SERIES: [Resolution; 2] = [
    Resolution {
        step: MINUTE,
        max_window: DAY,
        retention: DAY + 2 * HOUR,
    },
    Resolution {
        step: HOUR,
        max_window: 90 * DAY,
        retention: 92 * DAY,
    },
];

/// The periods of whole summaries. These are large, so there are fewer.
pub(crate) const SUMMARIES: [Resolution; 3] = [
    Resolution {
        step: MINUTE,
        max_window: 2 * HOUR,
        retention: 2 * HOUR + 10 * MINUTE,
    },
    Resolution {
        step: HOUR,
        max_window: 2 * DAY,
        retention: 2 * DAY + 2 * HOUR,
    },
    Resolution {
        step: DAY,
        max_window: 90 * DAY,
        retention: 92 * DAY,
    },
];

/// The time range that a report covers, and the lengths of the periods from which it is made.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Window {
    /// The start of the window, which is a multiple of both steps.
    pub(crate) from: u64,
    /// The start of the window's last minute.
    pub(crate) last: u64,
    pub(crate) series_step: u64,
    pub(crate) summary_step: u64,
}

impl Window {
    /// Returns a window that ends at `now` and covers at least `length`, or `None` if statistics
    /// are not kept for that long.
    pub(crate) fn ending(now: WallTime, length: Duration) -> Option<Self> {
        let seconds = length.as_secs();
        let series_step = finest_step(&SERIES, seconds)?;
        let summary_step = finest_step(&SUMMARIES, seconds)?;
        let exact_start = seconds_of(now).saturating_sub(seconds);
        Some(Self {
            from: start_of(exact_start, summary_step),
            last: minute_of(now),
            series_step,
            summary_step,
        })
    }
}

/// Returns the shortest step among `resolutions` that can cover a window of `seconds`.
fn finest_step(resolutions: &[Resolution], seconds: u64) -> Option<u64> {
    let resolution = resolutions
        .iter()
        .find(|resolution| seconds <= resolution.max_window)?;
    Some(resolution.step)
}

/// Rounds `time` down to the start of its period of length `step`.
pub(crate) fn start_of(time: u64, step: u64) -> u64 {
    time - time % step.max(1)
}

/// Returns the start of the minute that contains `time`.
pub(crate) fn minute_of(time: WallTime) -> u64 {
    start_of(seconds_of(time), MINUTE)
}

/// Converts `time` to whole seconds since 1970.
pub(crate) fn seconds_of(time: WallTime) -> u64 {
    time.0 / 1000
}
