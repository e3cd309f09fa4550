//! The periods in which traffic is kept, and which of them answer a question. Times are in seconds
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
    pub(crate) step: u64,
    /// The longest range that they answer.
    longest: u64,
    /// How long they are kept. This is longer, because the beginning of a range is rounded down.
    pub(crate) kept: u64,
}

/// The periods of the counts for graphs.
pub(crate) const SERIES: [Resolution; 2] = [
    Resolution {
        step: MINUTE,
        longest: DAY,
        kept: DAY + 2 * HOUR,
    },
    Resolution {
        step: HOUR,
        longest: 90 * DAY,
        kept: 92 * DAY,
    },
];

/// The periods of whole summaries. These are large, so there are fewer.
pub(crate) const SUMMARIES: [Resolution; 3] = [
    Resolution {
        step: MINUTE,
        longest: 2 * HOUR,
        kept: 2 * HOUR + 10 * MINUTE,
    },
    Resolution {
        step: HOUR,
        longest: 2 * DAY,
        kept: 2 * DAY + 2 * HOUR,
    },
    Resolution {
        step: DAY,
        longest: 90 * DAY,
        kept: 92 * DAY,
    },
];

/// The range of a question.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Window {
    /// Its beginning, which is a multiple of both steps.
    pub(crate) from: u64,
    /// The beginning of its last minute.
    pub(crate) last: u64,
    pub(crate) series_step: u64,
    pub(crate) summary_step: u64,
}

impl Window {
    /// A range that ends now, and is at least so long; `None` if nothing is kept for that long.
    pub(crate) fn ending(now: WallTime, length: Duration) -> Option<Self> {
        let step_among = |all: &[Resolution]| {
            Some(
                all.iter()
                    .find(|resolution| length.as_secs() <= resolution.longest)?
                    .step,
            )
        };
        let summary_step = step_among(&SUMMARIES)?;
        let from = start_of(
            (now.0 / 1000).saturating_sub(length.as_secs()),
            summary_step,
        );
        Some(Self {
            from,
            last: minute_of(now),
            series_step: step_among(&SERIES)?,
            summary_step,
        })
    }
}

/// The beginning of the period of that length around a time.
pub(crate) fn start_of(time: u64, step: u64) -> u64 {
    time - time % step.max(1)
}

pub(crate) fn minute_of(time: WallTime) -> u64 {
    start_of(time.0 / 1000, MINUTE)
}
