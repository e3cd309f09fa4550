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
/// The time on disk is renewed when it is so many milliseconds old.
const RENEWAL: u64 = 3_600_000;
/// Most parties to a dispute: several times the most voters.
const MAX_PARTIES: usize = 32;

/// What the clocks of some nodes show; `None` for a node without a reading.
pub(super) struct Poll(pub(super) BTreeMap<NodeId, Option<WallTime>>);

impl Poll {
    /// Whether a majority of the nodes shows that time.
    pub(super) fn supports(&self, time: WallTime) -> bool {
        let agreeing = self
            .0
            .values()
            .flatten()
            .filter(|shown| shown.0.abs_diff(time.0) <= AGREEMENT);
        agreeing.count() > self.0.len() / 2
    }

    fn has_disagreement(&self) -> bool {
        let earliest = self.0.values().flatten().min();
        let latest = self.0.values().flatten().max();
        earliest
            .zip(latest)
            .is_some_and(|(earliest, latest)| latest.0 - earliest.0 > AGREEMENT)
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

    /// Makes the polled nodes parties to a dispute, if their clocks disagree.
    pub(super) fn notice_dispute(&mut self, poll: &Poll) {
        if !poll.has_disagreement() {
            return;
        }
        for node in poll.0.keys() {
            if self.memory.parties.len() < MAX_PARTIES {
                self.memory.parties.insert(*node);
            }
        }
    }

    /// Returns the doubt about the voters' `time`, if there is one. `poll` must include the
    /// parties.
    pub(super) fn judge(&mut self, time: Now, poll: &Poll, has_peers: bool) -> Option<Doubt> {
        self.notice_jump(time);
        if !poll.supports(time.wall) && !is_planted(Bug::LatestClockTrusted) {
            return Some(Doubt::Dispute);
        }
        if !poll.has_disagreement() {
            self.memory.parties.clear();
        }
        let distance = self.memory.jump.unsigned_abs();
        let is_small = distance < DAY && !has_peers;
        let has_second_clock = poll.0.len() > 1;
        let has_waited = is_small && time.instant.since(self.steady_since) >= PAUSE;
        if distance <= AGREEMENT || has_second_clock || has_waited {
            self.memory.jump = 0;
            return None;
        }
        Some(if is_small {
            Doubt::SmallJump
        } else {
            Doubt::Jump
        })
    }

    fn notice_jump(&mut self, time: Now) {
        let seen_at = self.seen_at.replace(time.instant);
        let Some(last_seen) = self.memory.last_seen.replace(time.wall) else {
            return;
        };
        let expected = Now {
            instant: seen_at.unwrap_or(self.steady_since),
            wall: last_seen,
        }
        .wall_at(time.instant);
        let step = time
            .wall
            .0
            .checked_signed_diff(expected.0)
            .unwrap_or(i64::MAX);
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

    /// Whether the disk lacks a change of the doubts, or has a time that is too old.
    pub(crate) fn must_be_stored(&self) -> bool {
        let Self { memory, stored, .. } = self;
        let is_old = memory
            .last_seen
            .zip(stored.last_seen)
            .is_some_and(|(now, then)| now.0.abs_diff(then.0) >= RENEWAL);
        is_old || memory.jump != stored.jump || memory.parties != stored.parties
    }

    /// Whether there is a time, and the disk has never had one.
    pub(crate) fn has_first_time(&self) -> bool {
        self.stored.last_seen.is_none() && self.memory.last_seen.is_some()
    }

    /// Returns the memory, which the caller must persist.
    pub(crate) fn store(&mut self) -> TimeMemory {
        self.stored = self.memory.clone();
        self.memory.clone()
    }
}
