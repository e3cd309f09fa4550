//! Measures the clocks of the members, and derives the network's time from those of the founder's voters (proposal 0057).
//!
//! 1. Network time exists while the clocks of a majority of these voters agree within [`AGREEMENT`]. It is the time that
//!    a majority has reached, which is their median if all are known. So a minority of wrong clocks cannot move it.
//! 2. A reading counts from its arrival, so it is never ahead of its clock. It is carried forward on the monotonic
//!    clock, for at most [`MAX_AGE`].
//! 3. When this node's clock jumps, all readings are taken again. The machine may have been suspended, and its monotonic
//!    clock with it.
//! 4. A single voter has nobody to compare with. After a jump, its time is not relied on for [`PAUSE`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, NetworkTime, Now, TOLERANCE, WallTime};
use crate::planted::{Bug, is_planted};

/// Clocks agree if they differ by at most so many milliseconds.
const AGREEMENT: u64 = 60_000;
/// A voter whose reading is older is asked for its time. In a small network the exchanges always come sooner.
const REFRESH: Duration = Duration::from_mins(5);
/// An older reading is dropped. A quartz drifts by less than a tenth of a second in this time.
const MAX_AGE: Duration = Duration::from_mins(15);
/// The least time between two questions to one voter.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// How long the node waits for missing readings, before it does without network time.
const MEASURING: Duration = Duration::from_secs(2);
/// How long the time of a single voter is not relied on after a jump.
const PAUSE: Duration = Duration::from_hours(1);
/// The longest time between two evaluations.
const INTERVAL: Duration = Duration::from_secs(1);

/// What this node knows of the clocks in its network.
#[derive(Debug)]
pub(crate) struct Clocks {
    me: NodeId,
    /// This node's clocks at its latest input.
    own: Now,
    /// What the clock of each member showed, and when that arrived here. At most one for each member.
    readings: BTreeMap<NodeId, Now>,
    /// The voters that were asked within [`ASK_AGAIN`], and when.
    asked: BTreeMap<NodeId, Instant>,
    time: NetworkTime,
    /// The latest network time that there was.
    last_agreed: Option<Now>,
    /// The node whose clock gave that time, if it was the only one that counted.
    sole_source: Option<NodeId>,
    /// Since when there is no network time.
    lost: Option<Instant>,
    paused_until: Instant,
    next_evaluation: Instant,
}

impl Clocks {
    pub(crate) fn new(me: NodeId, own: Now) -> Self {
        Self {
            me,
            own,
            readings: BTreeMap::new(),
            asked: BTreeMap::new(),
            time: NetworkTime::Measuring(None),
            last_agreed: None,
            sole_source: None,
            lost: None,
            paused_until: Instant::default(),
            next_evaluation: own.instant,
        }
    }

    /// The result of the latest evaluation.
    pub(crate) fn time(&self) -> NetworkTime {
        self.time
    }

    /// What this node's own clock showed at its latest input. Other nodes are told this, never the network's time.
    pub(crate) fn own(&self) -> WallTime {
        self.own.wall
    }

    /// Reads this node's own clocks, before each input.
    pub(crate) fn on_own_reading(&mut self, own: Now) {
        if self.own.wall_at(own.instant).0.abs_diff(own.wall.0) > TOLERANCE {
            self.readings.clear();
            self.asked.clear();
            self.invalidate();
        }
        self.own = own;
    }

    /// A member has answered with the time on its clock.
    pub(crate) fn on_reading(&mut self, member: NodeId, wall: WallTime) {
        self.readings.insert(member, Now { instant: self.own.instant, wall: wall.min(Stamp::END.wall()) });
        self.invalidate();
    }

    /// Makes an evaluation due.
    pub(crate) fn invalidate(&mut self) {
        self.next_evaluation = self.own.instant;
    }

    /// Whether [`Self::evaluate`] must be called before [`Self::time`] is used.
    pub(crate) fn is_due(&self) -> bool {
        self.next_evaluation <= self.own.instant
    }

    /// Derives the network's time from the clocks of `voters`. Without voters, this node's own clock counts.
    pub(crate) fn evaluate(&mut self, voters: &BTreeSet<NodeId>) {
        let now = self.own.instant;
        self.next_evaluation = now + INTERVAL;
        self.readings.retain(|_, reading| now.since(reading.instant) <= MAX_AGE);
        self.asked.retain(|_, asked| now.since(*asked) < ASK_AGAIN);
        let is_alone = voters.iter().all(|voter| *voter == self.me);
        let known = Vec::from_iter(voters.iter().filter_map(|voter| self.reading_of(*voter)));
        let is_incomplete = known.len() < voters.len();
        let agreed = if is_alone { Some(self.own.wall) } else { agreed_time(known, voters.len() / 2 + 1) };
        let Some(wall) = agreed else {
            let is_waiting = is_incomplete && now.since(*self.lost.get_or_insert(now)) < MEASURING;
            self.time = if is_waiting { NetworkTime::Measuring(self.last_agreed) } else { NetworkTime::Unknown };
            return;
        };
        let has_jumped = self.last_agreed.is_some_and(|last| last.wall_at(now).0.abs_diff(wall.0) > AGREEMENT);
        let sole_source = (voters.len() <= 1).then(|| voters.first().copied().unwrap_or(self.me));
        if std::mem::replace(&mut self.sole_source, sole_source) != sole_source {
            self.paused_until = now;
        } else if has_jumped && sole_source.is_some() {
            self.paused_until = now + PAUSE;
        }
        self.lost = None;
        self.last_agreed = Some(Now { instant: now, wall });
        self.time = if now < self.paused_until {
            NetworkTime::Jumped
        } else if is_alone {
            NetworkTime::Own
        } else {
            NetworkTime::Agreed(Now { instant: now, wall })
        };
    }

    /// Whether to ask a voter for its time now. If so, it counts as asked.
    pub(crate) fn is_to_ask(&mut self, voter: NodeId) -> bool {
        let is_fresh = self.readings.get(&voter).is_some_and(|reading| self.own.instant.since(reading.instant) < REFRESH);
        let is_due = voter != self.me && !is_fresh && !self.asked.contains_key(&voter);
        if is_due {
            self.asked.insert(voter, self.own.instant);
        }
        is_due
    }

    /// The members, this node among them, whose clocks are more than [`AGREEMENT`] off. Each comes with the seconds by
    /// which it is ahead of the network's time or, without that, of this node's clock.
    pub(crate) fn wrong(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let reference = self.time.correct(self.own).wall.0;
        self.readings.keys().chain([&self.me]).filter_map(move |member| {
            let shown = self.reading_of(*member).filter(|shown| shown.0.abs_diff(reference) > AGREEMENT)?;
            Some((*member, shown.0.checked_signed_diff(reference)? / 1000))
        })
    }

    /// What the clock of a member shows now.
    fn reading_of(&self, member: NodeId) -> Option<WallTime> {
        if member == self.me { Some(self.own.wall) } else { Some(self.readings.get(&member)?.wall_at(self.own.instant)) }
    }
}

/// The time that `majority` of these clocks have reached, if that many agree. It lies among those that agree, because
/// fewer than `majority` others are left.
fn agreed_time(mut clocks: Vec<WallTime>, majority: usize) -> Option<WallTime> {
    clocks.sort_unstable_by_key(|clock| std::cmp::Reverse(*clock));
    if is_planted(Bug::LatestClockTrusted) {
        return clocks.first().copied();
    }
    let is_agreed = clocks.windows(majority).any(|group| group[0].0 - group[majority - 1].0 <= AGREEMENT);
    is_agreed.then(|| clocks[majority - 1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::object::lock::DAY;

    const START: u64 = 1000 * DAY;

    fn id(number: u8) -> NodeId {
        NodeId::from_public_key(&[number; 32])
    }

    /// The clocks of a node so many seconds after its start, if its wall clock is so many milliseconds ahead.
    fn at(seconds: u64, ahead: u64) -> Now {
        Now { instant: Instant(seconds * 1_000_000), wall: WallTime(START + seconds * 1000 + ahead) }
    }

    /// Lets time pass at node 0, and returns its verdict if the first `voters` nodes vote.
    fn time_at(clocks: &mut Clocks, own: Now, voters: u8) -> NetworkTime {
        clocks.on_own_reading(own);
        clocks.evaluate(&(0..voters).map(id).collect());
        clocks.time()
    }

    #[test]
    fn the_time_is_what_a_majority_has_reached_if_a_majority_agrees() {
        let agreed = |clocks: &[u64], majority| agreed_time(clocks.iter().copied().map(WallTime).collect(), majority).map(|time| time.0);
        assert_eq!(agreed(&[START, START + DAY, START + 7], 2), Some(START + 7));
        assert_eq!(agreed(&[START, START - DAY, START + 7], 2), Some(START));
        assert_eq!(agreed(&[START, START + AGREEMENT], 2), Some(START));
        assert_eq!(agreed(&[START, START + AGREEMENT + 1], 2), None);
        assert_eq!(agreed(&[START - DAY, START, START + DAY], 2), None);
        assert_eq!(agreed(&[START, START, START + DAY, START + DAY], 3), None);
        assert_eq!(agreed(&[START], 2), None);
    }

    #[test]
    fn a_node_whose_clock_jumps_keeps_the_old_time_until_it_has_measured_again() {
        let mut clocks = Clocks::new(id(0), at(0, 0));
        assert_eq!(time_at(&mut clocks, at(0, 0), 3), NetworkTime::Measuring(None));
        clocks.on_reading(id(1), at(0, 0).wall);
        assert_eq!(time_at(&mut clocks, at(0, 0), 3), NetworkTime::Agreed(at(0, 0)));
        assert!(!clocks.is_to_ask(id(1)) && clocks.is_to_ask(id(2)) && !clocks.is_to_ask(id(2)));

        let measuring = time_at(&mut clocks, at(1, DAY), 3);
        assert_eq!((measuring.correct(at(1, DAY)), measuring.reached(at(1, DAY))), (at(1, 0), None));
        for voter in [id(1), id(2)] {
            assert!(clocks.is_to_ask(voter));
            clocks.on_reading(voter, at(1, 0).wall);
        }
        assert_eq!(time_at(&mut clocks, at(2, DAY), 3), NetworkTime::Agreed(at(2, 0)));
        assert_eq!(Vec::from_iter(clocks.wrong()), [(id(0), 86_400)]);
    }

    #[test]
    fn without_answers_the_time_is_unknown_after_a_short_wait_and_old_readings_do_not_count() {
        let mut clocks = Clocks::new(id(0), at(0, 0));
        time_at(&mut clocks, at(0, 0), 3);
        assert_eq!(time_at(&mut clocks, at(MEASURING.as_secs(), 0), 3), NetworkTime::Unknown);
        clocks.on_reading(id(1), at(MEASURING.as_secs(), 0).wall);
        assert!(matches!(time_at(&mut clocks, at(MAX_AGE.as_secs(), 0), 3), NetworkTime::Agreed(_)));
        assert!(clocks.is_to_ask(id(1)));
        assert!(matches!(time_at(&mut clocks, at(2 * MAX_AGE.as_secs(), 0), 3), NetworkTime::Measuring(_)));
    }

    #[test]
    fn the_time_of_a_single_voter_is_not_relied_on_for_an_hour_after_a_jump() {
        let mut clocks = Clocks::new(id(0), at(0, 0));
        assert_eq!(time_at(&mut clocks, at(0, 0), 1), NetworkTime::Own);
        assert_eq!(time_at(&mut clocks, at(1, AGREEMENT), 1), NetworkTime::Own, "a small correction is no jump");
        assert_eq!(time_at(&mut clocks, at(2, DAY), 1), NetworkTime::Jumped);
        assert_eq!(time_at(&mut clocks, at(3601, DAY), 1), NetworkTime::Jumped);
        assert_eq!(time_at(&mut clocks, at(3602, DAY), 1), NetworkTime::Own);
    }
}
