//! Decides when the leader raises the floor of its log, and how far (proposal 0070). The floor is a
//! stamp below which all nodes delete the log's tombstones.
//!
//! 1. A new floor is the stamp of a decided tombstone that is old enough by the network's time. So
//!    one wrong clock cannot move it, and an idle log without tombstones gets no slots.
//! 2. A step passes at most [`MAX_STEP`] tombstones, and the next one waits until they are gone
//!    here.
//! 3. Every voter looks for such tombstones, because an idle log may have no leader.

use std::time::Duration;

use super::Context;
use super::queue::Queue;
use crate::model::error::StoreError;
use crate::model::record::floors::Floor;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, WallTime};
use crate::store::Store;

/// Most tombstones that one step passes, apart from those with equal stamps.
const MAX_STEP: usize = 16_384;
/// The usual time between two steps, unless tombstones are kept for less than that.
const INTERVAL: Duration = Duration::from_mins(1);
/// The least time between two steps. A catch-up pauses while its two nodes have different floors.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// The next floor. It needs no timer of its own, because a node has an exchange every second.
#[derive(Debug, Default)]
pub(super) struct NextFloor {
    /// The floor to propose with the next slot.
    proposal: Option<Floor>,
    check_at: Instant,
}

impl NextFloor {
    /// Periodically looks for tombstones that are old enough to delete. If there are any, asks for
    /// a slot that raises the floor over them.
    ///
    /// A floor is the stamp up to which garbage collection removes a log's tombstones.
    pub(super) fn advance(
        &mut self,
        cx: &Context<'_, impl Store>,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        if cx.now.instant < self.check_at {
            return Ok(());
        }
        let retention = cx.log.tail().retention().tombstones;
        self.proposal = None;
        self.check_at = cx.now.instant + retention.clamp(MIN_INTERVAL, INTERVAL);

        // Only a voter that is fit to decide writes as the leader plans a floor.
        if !cx.log.may_judge() {
            return Ok(());
        }
        let Some(log) = cx.log_writer_id() else {
            return Ok(());
        };
        let Some(network_time) = cx.time.reached(cx.now) else {
            return Ok(());
        };

        let retention_millis = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let cutoff = WallTime(network_time.0.saturating_sub(retention_millis));
        let highest_floor = Floor {
            log,
            stamp: Stamp::at(cutoff),
        };
        let tombstones = cx.records.store().collectable(highest_floor, MAX_STEP)?;
        if tombstones.len() == MAX_STEP {
            self.check_at = cx.now.instant + MIN_INTERVAL;
        }

        // The next step waits until the tombstones below the present floor are gone.
        if let Some(&(oldest, _)) = tombstones.first()
            && let Some(&(newest, _)) = tombstones.last()
            && oldest > cx.records.floors().of(log)
        {
            self.proposal = Some(Floor { log, stamp: newest });
            queue.request_next_slot(cx);
        }
        Ok(())
    }

    /// Takes the planned floor (the stamp up to which tombstones are removed) for the slot that
    /// this node is about to propose. Returns `None` if none is planned, if it is out of date, or
    /// if this node is not fit to decide writes as the leader.
    pub(super) fn take(&mut self, cx: &Context<'_, impl Store>) -> Option<Floor> {
        let floor = self.proposal.take()?;
        let is_of_this_log = cx.log_writer_id() == Some(floor.log);
        let is_higher = floor.stamp > cx.records.floors().of(floor.log);
        (is_of_this_log && is_higher && cx.log.may_judge()).then_some(floor)
    }
}
