//! Log compaction for ordered writes. The **tail** is the recent slots of outcomes that a node
//! still has. Older ones are deleted, because the records hold their versions. Slots of messages
//! and epochs are never deleted.
//!
//! The leader divides the log into numbered **periods**. A request is valid only in its own period
//! and the next one, which bounds how long anybody must remember it.
//!
//! 1. The tail always has the present period and the one before. So the leader knows every request
//!    that it could be asked to judge a second time.
//! 2. The tail always has the last [`Retention::slots`] slots. A voter accepts no slot farther
//!    ahead of its records, so a majority has applied every slot that any node has deleted.
//! 3. Beyond that, the tail keeps what [`Retention`] allows, so that a client can repeat a request
//!    for longer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::log::disk::LogStore;
use crate::log::ordered::MAX_AHEAD;
use crate::log::outcome::{Outcomes, RequestId, Verdict};
use crate::model::error::{Rejection, StoreError};
use crate::model::stamp::Stamp;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// The maximum number of slots that one commit deletes.
const MAX_CUT: usize = 256;

/// How long periods last, and how much of the log of writes a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// A period ends after this time.
    pub period: Duration,
    /// A period also ends after this many bytes of outcomes.
    pub period_bytes: usize,
    /// Slots are deleted when they are this old.
    pub tail: Duration,
    /// Slots are also deleted when the tail has more bytes than this.
    pub tail_bytes: usize,
    /// The minimum number of slots in the tail, from 1 to [`MAX_AHEAD`]. All nodes of a network
    /// must have the same number.
    pub slots: u64,
    /// The floor passes a tombstone when it is this old.
    pub tombstones: Duration,
}

impl Default for Retention {
    /// Returns the default limits. They are guesses: an hour outlasts the retries of every SDK, and
    /// 64 MiB hold about 70,000 writes.
    fn default() -> Self {
        Self {
            period: Duration::from_secs(60),
            period_bytes: 16 << 20,
            tail: Duration::from_hours(1),
            tail_bytes: 64 << 20,
            slots: MAX_AHEAD as u64,
            tombstones: Duration::from_hours(1),
        }
    }
}

#[derive(Debug)]
struct Slot {
    number: u64,
    period: u64,
    weight: usize,
    /// When this node applied it, or else when the node started.
    applied: Instant,
    requests: Vec<RequestId>,
}

/// The last outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// Its slot.
    pub slot: u64,
    /// The period of that slot.
    pub period: u64,
    /// The verdict that a retry of the request gets.
    pub verdict: Verdict,
}

/// An index of the tail, in memory.
#[derive(Debug, Default)]
pub struct Tail {
    pub(super) retention: Retention,
    slots: VecDeque<Slot>,
    decided: BTreeMap<RequestId, Decided>,
    bytes: usize,
    period: u64,
    period_bytes: usize,
    period_began: Instant,
    greatest_stamp: Stamp,
}

impl Tail {
    /// Reads the tail from the disk.
    pub(super) fn load(store: &dyn LogStore, now: Instant) -> Result<Self, StoreError> {
        let mut tail = Self {
            period_began: now,
            ..Self::default()
        };
        for number in store.tail()? {
            for (slot, batch) in store.slots(number, 1)? {
                if let Some(outcomes) = batch.outcomes() {
                    tail.add(slot, outcomes, now);
                }
            }
        }
        Ok(tail)
    }

    /// Returns the period of the last slot of outcomes that is decided here.
    pub fn period(&self) -> u64 {
        self.period
    }

    /// Returns about how many bytes the tail has.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the highest stamp of the versions that the tail has held since startup.
    pub(crate) fn greatest_stamp(&self) -> Stamp {
        self.greatest_stamp
    }

    /// Returns when the last slot of outcomes was applied.
    pub(crate) fn last_applied(&self) -> Option<Instant> {
        self.slots.back().map(|slot| slot.applied)
    }

    /// Returns the limits in force.
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Returns the period of a slot that is proposed now: the next one if the present period has
    /// reached its limit of time or bytes.
    ///
    /// A period is a numbered stretch of the log. A request expires after the period that follows
    /// its own.
    pub(crate) fn next_period(&self, now: Instant) -> u64 {
        let is_over = now.since(self.period_began) >= self.retention.period
            || self.period_bytes >= self.retention.period_bytes;
        if is_over {
            self.period + 1
        } else {
            self.period
        }
    }

    /// Returns the last outcome of a request, if the tail still has it.
    pub fn outcome_of(&self, request: RequestId) -> Option<&Decided> {
        if is_planted(Bug::NoNames) {
            return None;
        }
        self.decided.get(&request)
    }

    /// Returns the outcome that the log has already decided for `request`, so that a retry gets the
    /// same answer. Returns `None` if the leader has to decide the request. `period` is the
    /// numbered stretch of the log in which the retry is made.
    pub(crate) fn answer_to(&self, request: RequestId, period: u64) -> Option<&Decided> {
        let own = self.outcome_of(request);
        // An attempt that took effect counts, even if one under this data key was rejected before.
        if own.is_none_or(|decided| matches!(decided.verdict, Verdict::Rejected(_)))
            && let Some(written) = self.write_under_other_key(request)
        {
            return Some(written);
        }
        let decided = own?;
        // A lack of room is temporary, so an attempt in a later period is judged again.
        if decided.verdict == Verdict::Rejected(Rejection::NoRoom) && decided.period < period {
            return None;
        }
        Some(decided)
    }

    /// Returns the outcome of an attempt of `request` that took effect under another data key. A
    /// rejection does not count, because the key may have been its reason.
    fn write_under_other_key(&self, request: RequestId) -> Option<&Decided> {
        self.decided
            .range(request.under_all_keys())
            .filter(|(other, _)| request.is_same_under_other_key(**other))
            .map(|(_, decided)| decided)
            .find(|decided| !matches!(decided.verdict, Verdict::Rejected(_)))
    }

    /// Appends the decided slot `number` to the tail, and indexes its outcomes by request.
    ///
    /// The tail is the decided outcomes of ordered writes that are still kept, so that a retried
    /// request gets the same answer.
    pub(super) fn add(&mut self, number: u64, outcomes: &Outcomes, now: Instant) {
        if outcomes.period > self.period {
            self.period = outcomes.period;
            self.period_bytes = 0;
            self.period_began = now;
        }
        let period = self.period;

        let mut requests = Vec::with_capacity(outcomes.list.len());
        for outcome in &outcomes.list {
            let decided = Decided {
                slot: number,
                period,
                verdict: outcome.verdict.repeated(),
            };
            self.decided.insert(outcome.request, decided);
            requests.push(outcome.request);
        }
        for (_, version) in outcomes.versions() {
            self.greatest_stamp = self.greatest_stamp.max(version.stamp);
        }

        let weight = outcomes.weight();
        self.slots.push_back(Slot {
            number,
            period,
            weight,
            applied: now,
            requests,
        });
        self.bytes += weight;
        self.period_bytes += weight;
    }

    /// Removes the oldest slots that are no longer needed, at most `MAX_CUT` of them. Returns the
    /// number of the last removed slot.
    pub(super) fn cut(&mut self, last_decided: u64, now: Instant) -> Option<u64> {
        let mut last_removed = None;
        for _ in 0..MAX_CUT {
            if !self.may_remove_oldest(last_decided, now) {
                break;
            }
            let Some(slot) = self.slots.pop_front() else {
                break;
            };
            for request in &slot.requests {
                // A request that was repeated in a later slot stays in the index.
                if let Some(decided) = self.decided.get(request)
                    && decided.slot == slot.number
                {
                    self.decided.remove(request);
                }
            }
            self.bytes -= slot.weight;
            last_removed = Some(slot.number);
        }
        last_removed
    }

    /// Returns whether the oldest slot exceeds the retention limits, and is safe to remove.
    ///
    /// The tail is the decided outcomes of ordered writes that are still kept, so that a retried
    /// request gets the same answer.
    fn may_remove_oldest(&self, last_decided: u64, now: Instant) -> bool {
        let Some(slot) = self.slots.front() else {
            return false;
        };
        let exceeds_limits = self.bytes > self.retention.tail_bytes
            || now.since(slot.applied) >= self.retention.tail;
        if !exceeds_limits {
            return false;
        }
        if is_planted(Bug::CutEarly) && slot.number < last_decided {
            return true;
        }

        // A period is a numbered stretch of the log. Requests of the present period and the one
        // before may still be retried.
        let may_be_retried = slot.period + 1 >= self.period;
        // A majority may not have applied the most recent slots yet.
        let is_recent = slot.number + self.retention.slots > last_decided;
        !may_be_retried && !is_recent
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::log::disk::LogChange;
    use crate::log::epoch::Epoch;
    use crate::log::memory::MemoryLog;
    use crate::log::ordered::{Batch, Entry};
    use crate::log::outcome::Outcome;
    use crate::model::error::Rejection;
    use crate::model::fixture::{node, payload, write};
    use crate::model::ids::BlobId;
    use crate::model::record::Record;

    const START: Instant = Instant(0);
    /// A slot so far ahead that no slot of a test is among the last ones.
    const FAR: u64 = 10_000;

    fn request(name: u64) -> RequestId {
        RequestId {
            blob: BlobId(Uuid::nil()),
            name: Uuid::from_u128(name.into()),
        }
    }

    fn outcomes(period: u64, name: u64, verdict: Verdict) -> Outcomes {
        Outcomes {
            period,
            list: vec![Outcome {
                request: request(name),
                requester: node(1),
                verdict,
            }],
            floor: None,
        }
    }

    fn refusal(period: u64, name: u64) -> Outcomes {
        outcomes(period, name, Verdict::Rejected(Rejection::Exists))
    }

    /// A tail with one slot for each of these periods. Each request is named after its slot.
    fn tail(periods: impl IntoIterator<Item = u64>, tail_bytes: usize) -> Tail {
        let mut tail = Tail {
            retention: Retention {
                tail_bytes,
                ..Retention::default()
            },
            ..Tail::default()
        };
        for (slot, period) in (1..).zip(periods) {
            tail.add(slot, &refusal(period, slot), START);
        }
        tail
    }

    #[test]
    fn the_present_period_and_the_one_before_stay_whatever_the_limits() {
        let mut tail = tail([0, 0, 1, 2], 0);
        assert_eq!(
            [(); 2].map(|()| tail.cut(FAR, START + Duration::from_hours(9))),
            [Some(2), None]
        );
        assert_eq!(
            [1, 2, 3, 4].map(|name| tail.outcome_of(request(name)).is_some()),
            [false, false, true, true]
        );
        assert_eq!(tail.bytes(), 2 * refusal(0, 0).weight());
    }

    #[test]
    fn the_last_slots_stay_whatever_their_period() {
        let mut tail = tail([0, 0, 5], 0);
        assert_eq!(
            [0, 1, 2].map(|more| tail.cut(MAX_AHEAD as u64 + more, START)),
            [None, Some(1), Some(2)]
        );
    }

    #[test]
    fn other_slots_stay_until_the_tail_is_too_large_or_they_are_too_old() {
        let mut tail = tail([0, 0, 0, 5], 3 * refusal(0, 0).weight());
        let end = START + tail.retention().tail;
        assert_eq!(
            [START, Instant(end.0 - 1), end].map(|now| tail.cut(FAR, now)),
            [Some(1), None, Some(3)]
        );
    }

    #[test]
    fn one_cut_is_bounded() {
        let mut tail = tail([0; MAX_CUT + 1].into_iter().chain([5]), 0);
        assert_eq!(
            [(); 2].map(|()| tail.cut(FAR, START)),
            [Some(MAX_CUT as u64), Some(MAX_CUT as u64 + 1)]
        );
    }

    #[test]
    fn a_request_is_remembered_as_a_repeat_for_as_long_as_its_last_outcome() {
        let mut tail = tail([], 0);
        let version = write(&Record::default(), node(1), 5, payload(1));
        let repeated = Verdict::Repeated {
            version: version.id(),
            replaced: true,
        };
        tail.add(
            1,
            &outcomes(
                0,
                7,
                Verdict::Written {
                    version: Box::new(version),
                    replaced: true,
                },
            ),
            START,
        );
        assert_eq!(
            tail.outcome_of(request(7)),
            Some(&Decided {
                slot: 1,
                period: 0,
                verdict: repeated.clone()
            })
        );
        tail.add(2, &outcomes(2, 7, repeated.clone()), START);
        assert_eq!(tail.cut(FAR, START), Some(1));
        assert_eq!(
            tail.outcome_of(request(7)),
            Some(&Decided {
                slot: 2,
                period: 2,
                verdict: repeated
            })
        );
    }

    #[test]
    fn an_upload_that_took_effect_under_another_key_outweighs_an_earlier_rejection() {
        let under_other_key = 7 | (1 << 40);
        let repeated = Verdict::Repeated {
            version: write(&Record::default(), node(1), 5, payload(1)).id(),
            replaced: false,
        };
        for rejection in [Rejection::NoRoom, Rejection::Exists] {
            let mut tail = tail([], usize::MAX);
            tail.add(1, &outcomes(0, 7, Verdict::Rejected(rejection)), START);
            tail.add(2, &outcomes(0, under_other_key, repeated.clone()), START);
            for period in [0, 1] {
                let answer = tail.answer_to(request(7), period);
                assert_eq!(answer.map(|decided| &decided.verdict), Some(&repeated));
            }
        }
    }

    #[test]
    fn a_period_ends_by_time_or_by_bytes() {
        let mut tail = tail([3], usize::MAX);
        tail.retention.period_bytes = 2 * tail.bytes();
        let end = START + tail.retention.period;
        assert_eq!(
            [Instant(end.0 - 1), end].map(|now| tail.next_period(now)),
            [3, 4]
        );
        tail.add(2, &refusal(3, 2), START);
        assert_eq!(tail.next_period(START), 4);
        tail.add(3, &refusal(4, 3), end);
        assert_eq!(tail.next_period(end), 4);
    }

    #[test]
    fn a_start_finds_the_outcomes_that_were_not_cut() {
        let mut disk = MemoryLog::default();
        let epoch = Epoch::founding([node(1)]);
        let decide = |slot, entry| LogChange::Decide(slot, Batch::of(vec![entry]), epoch.clone());
        let changes = [
            decide(1, Entry::Outcomes(refusal(0, 1))),
            decide(2, Entry::Epoch(epoch.clone())),
            LogChange::Skip(4),
            decide(5, Entry::Outcomes(refusal(6, 5))),
            LogChange::Cut(2),
        ];
        for change in changes {
            disk.apply(change);
        }
        let tail = Tail::load(&disk, START).unwrap();
        assert_eq!(
            [1, 5].map(|name| tail.outcome_of(request(name)).map(|decided| decided.slot)),
            [None, Some(5)]
        );
        assert_eq!((tail.period(), tail.bytes()), (6, refusal(6, 5).weight()));
    }
}
