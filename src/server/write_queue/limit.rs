//! The number of places, which follows the delay of writes.
//!
//! By Little's law, the delay at a saturated node is proportional to its load. So each decided
//! block gives an estimate of the load at which a write would take the target time. The limit is a
//! moving average of these estimates, like the gradient limit of Netflix's concurrency-limits.

use std::time::Duration;

/// The fewest places. A guess: enough for writes to share their commits.
pub(super) const FLOOR: u64 = 32;
/// A block takes one place, and a further one for so many bytes. They cost about as much processor
/// time as a write of 100 KiB.
const BYTES_PER_PLACE: u64 = 512 << 10;
/// The most places of one block, so that two always fit.
const MAX_PLACES: u64 = FLOOR / 2;
/// How long the write of a small block may take. Three round trips between continents fit.
const TARGET: Duration = Duration::from_millis(750);
/// The time that each further place adds to the target: its bytes at 16 MiB/s.
const TARGET_PER_PLACE: Duration = Duration::from_millis(30);
/// An estimate is at most this multiple of the load that was seen.
const MAX_GROWTH: u32 = 2;

/// Returns the places that a block of so many `bytes` takes.
pub(super) fn places_for(bytes: u64) -> u64 {
    MAX_PLACES.min(1 + bytes / BYTES_PER_PLACE)
}

/// What one decided block has shown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measurement {
    /// The places of the block.
    pub(super) places: u64,
    /// The places of all blocks when its write began.
    pub(super) load: u64,
    /// The time from then to its decision.
    pub(super) delay: Duration,
}

/// The number of places, with a fraction.
#[derive(Debug)]
pub(super) struct Limit {
    thousandths: u64,
}

impl Default for Limit {
    fn default() -> Self {
        Self {
            thousandths: FLOOR * 1000,
        }
    }
}

impl Limit {
    pub(super) fn places(&self) -> u64 {
        self.thousandths / 1000
    }

    /// Moves the limit towards the estimate of one block, by that block's share of all places.
    pub(super) fn update(&mut self, measurement: Measurement) {
        let Measurement {
            places,
            load,
            delay,
        } = measurement;
        // A larger block may take longer.
        let further_places = u32::try_from(places - 1).unwrap_or(u32::MAX);
        let target = TARGET + TARGET_PER_PLACE * further_places;
        // A shorter delay would make the estimate exceed `MAX_GROWTH` times the load.
        let delay = delay.max(target / MAX_GROWTH);
        // The load at which this write would have taken the target time, in thousandths.
        let estimate = u128::from(load) * 1000 * target.as_micros() / delay.as_micros();
        let estimate = u64::try_from(estimate).unwrap_or(self.thousandths);

        // A weighted average: the estimate counts for the block's places, and the old value for all
        // others. No block has more places than the limit.
        let limit = self.places();
        let average = (self.thousandths * (limit - places) + estimate * places) / limit;
        self.thousandths = average.max(FLOOR * 1000);
    }
}
