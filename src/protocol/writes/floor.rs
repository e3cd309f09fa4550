//! Decides when the leader raises the floor of its log, and how far (proposal 0070).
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
    due: Option<Floor>,
    check_at: Instant,
}

impl NextFloor {
    /// Asks for a slot if the floor should rise.
    pub(super) fn advance(
        &mut self,
        cx: &Context<'_, impl Store>,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        if cx.now.instant < self.check_at {
            return Ok(());
        }
        let age = cx.log.tail().retention().tombstones;
        (self.due, self.check_at) = (None, cx.now.instant + age.clamp(MIN_INTERVAL, INTERVAL));
        let Some((log, now)) = cx
            .log_writer_id()
            .zip(cx.time.reached(cx.now))
            .filter(|_| cx.log.may_judge())
        else {
            return Ok(());
        };
        let stamp = Stamp::at(WallTime(
            now.0
                .saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        ));
        let old = cx
            .records
            .store()
            .collectable(Floor { log, stamp }, MAX_STEP)?;
        if old.len() == MAX_STEP {
            self.check_at = cx.now.instant + MIN_INTERVAL;
        }
        if old
            .first()
            .is_some_and(|(oldest, _)| *oldest > cx.records.floors().of(log))
        {
            self.due = old.last().map(|(stamp, _)| Floor { log, stamp: *stamp });
            queue.want_slot(cx, cx.log.decided() + 1, true);
        }
        Ok(())
    }

    /// The floor for the slot that this node is about to propose.
    pub(super) fn take(&mut self, cx: &Context<'_, impl Store>) -> Option<Floor> {
        let is_new = |floor: &Floor| {
            Some(floor.log) == cx.log_writer_id() && floor.stamp > cx.records.floors().of(floor.log)
        };
        self.due
            .take()
            .filter(|floor| is_new(floor) && cx.log.may_judge())
    }
}
