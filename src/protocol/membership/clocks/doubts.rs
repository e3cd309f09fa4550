//! Decides whether the time of the voters may be relied on, after a jump or after a dispute among
//! clocks.
//!
//! 1. While clocks disagree, the nodes whose clocks count are *parties* to a dispute. A node stays
//!    a party when it loses its vote, and a time needs a majority of the parties. So losing a voter
//!    never settles a dispute.
//! 2. A time that has jumped is in doubt until a majority of at least two clocks shows it, or until
//!    it jumps back.
//! 3. A node without peers accepts jumps that add up to less than a day, when it has run for
//!    [`PAUSE`] after the last.
//! 4. A node cannot tell downtime from a jump. At a start, a gap of a day or more counts as a jump,
//!    and so does a time that has gone back.
//! 5. The parties and the jump are kept on disk. The operator's confirmation clears both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::AGREEMENT;
use crate::model::ids::NodeId;
use crate::model::object::lock::DAY;
use crate::model::time::{Doubt, Instant, Now, TimeMemory, WallTime};
use crate::planted::{Bug, is_planted};

/// How long a node without peers doubts its clock after a small jump.
const PAUSE: Duration = Duration::from_hours(1);
/// The time on disk is renewed when it is this many milliseconds old.
const RENEWAL: u64 = 3_600_000;
/// Most parties to a dispute: several times the most voters.
const MAX_PARTIES: usize = 32;

/// The clocks of the nodes whose time counts.
pub(super) struct Poll {
    /// What each node's clock shows; `None` for a node without a reading.
    pub(super) clocks: BTreeMap<NodeId, Option<WallTime>>,
}

impl Poll {
    fn readings(&self) -> impl Iterator<Item = WallTime> {
        self.clocks.values().flatten().copied()
    }

    /// Returns whether a majority of the nodes agrees with `time`. A node without a reading does
    /// not agree.
    pub(super) fn supports(&self, time: WallTime) -> bool {
        let agreeing = self
            .readings()
            .filter(|reading| reading.0.abs_diff(time.0) <= AGREEMENT);
        agreeing.count() > self.clocks.len() / 2
    }

    /// Returns whether any two clocks differ by more than [`AGREEMENT`].
    fn has_disagreement(&self) -> bool {
        let (Some(earliest), Some(latest)) = (self.readings().min(), self.readings().max()) else {
            return false;
        };
        latest.0 - earliest.0 > AGREEMENT
    }
}

/// A node's reasons to doubt the time.
#[derive(Debug)]
pub(crate) struct Doubts {
    memory: TimeMemory,
    /// The memory that was last given to the disk.
    stored: TimeMemory,
    /// When `memory.last_seen` was the time; `None` if that was before the start.
    seen_at: Option<Instant>,
    /// The last jump or the start, whichever came later.
    steady_since: Instant,
}

impl Doubts {
    pub(super) fn new(memory: TimeMemory, now: Instant) -> Self {
        Self {
            stored: memory.clone(),
            memory,
            seen_at: None,
            steady_since: now,
        }
    }

    pub(crate) fn parties(&self) -> &BTreeSet<NodeId> {
        &self.memory.parties
    }

    /// Remembers the polled nodes as parties to a dispute about the time, if their clocks disagree.
    /// Later polls include these nodes until the dispute is resolved.
    pub(super) fn notice_dispute(&mut self, poll: &Poll) {
        if !poll.has_disagreement() {
            return;
        }
        for node in poll.clocks.keys() {
            if self.memory.parties.len() < MAX_PARTIES {
                self.memory.parties.insert(*node);
            }
        }
    }

    /// Returns the reason to doubt the voters' `time`, or `None` if it can be relied on. Also
    /// forgets a dispute or a jump that is resolved. `poll` must include the parties to the
    /// dispute.
    pub(super) fn judge(&mut self, time: Now, poll: &Poll, has_peers: bool) -> Option<Doubt> {
        self.notice_jump(time);
        if !poll.supports(time.wall) && !is_planted(Bug::LatestClockTrusted) {
            return Some(Doubt::Dispute);
        }
        if !poll.has_disagreement() {
            self.memory.parties.clear();
        }

        let jump = self.memory.jump.unsigned_abs();
        let is_negligible = jump <= AGREEMENT;
        let is_confirmed_by_others = poll.clocks.len() > 1;
        // A node without peers has no second clock, so it accepts a small jump after a pause.
        let may_wait_out = jump < DAY && !has_peers;
        let has_waited_out = may_wait_out && time.instant.since(self.steady_since) >= PAUSE;
        if is_negligible || is_confirmed_by_others || has_waited_out {
            self.memory.jump = 0;
            None
        } else if may_wait_out {
            Some(Doubt::SmallJump)
        } else {
            Some(Doubt::Jump)
        }
    }

    /// Compares `time` with what the previous time and the monotonic clock predict. Adds a large
    /// difference to the remembered jump.
    fn notice_jump(&mut self, time: Now) {
        let seen_at = self.seen_at.replace(time.instant);
        let Some(last_seen) = self.memory.last_seen.replace(time.wall) else {
            return;
        };
        // After a restart, `last_seen` comes from the disk and has no instant. It then counts as
        // seen at the start of this run, which `steady_since` still holds.
        let previous = Now {
            instant: seen_at.unwrap_or(self.steady_since),
            wall: last_seen,
        };
        let expected = previous.wall_at(time.instant);
        let step = u64::checked_signed_diff(time.wall.0, expected.0).unwrap_or(i64::MAX);

        // After a restart, a step forward of less than a day is taken to be downtime.
        let is_downtime = seen_at.is_none() && (0..DAY.cast_signed()).contains(&step);
        if step.unsigned_abs() > AGREEMENT && !is_downtime {
            self.memory.jump = self.memory.jump.saturating_add(step);
            self.steady_since = time.instant;
        }
    }

    /// Ends all doubt, because the operator has confirmed the time.
    pub(super) fn clear(&mut self) {
        self.memory.jump = 0;
        self.memory.parties.clear();
    }

    /// Returns whether the doubts about the time must be written to disk: the remembered clock jump
    /// or the disagreeing nodes have changed, or the last time that was stored is too old.
    pub(crate) fn must_be_stored(&self) -> bool {
        let Self { memory, stored, .. } = self;
        if memory.jump != stored.jump || memory.parties != stored.parties {
            return true;
        }
        let (Some(current), Some(on_disk)) = (memory.last_seen, stored.last_seen) else {
            return false;
        };
        current.0.abs_diff(on_disk.0) >= RENEWAL
    }

    /// Returns whether this node knows the time, but has never persisted one.
    pub(crate) fn has_first_time(&self) -> bool {
        self.stored.last_seen.is_none() && self.memory.last_seen.is_some()
    }

    /// Returns the memory, which the caller must persist.
    pub(crate) fn store(&mut self) -> TimeMemory {
        self.stored = self.memory.clone();
        self.memory.clone()
    }
}
