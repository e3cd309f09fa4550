//! Measures the clocks of the members, and derives the network's time from those of the founder's
//! voters (proposal 0057).
//!
//! 1. Network time exists while the clocks of a majority of these voters agree within
//!    [`AGREEMENT`]. It is the time that a majority has reached, which is their median if all are
//!    known. So a minority of wrong clocks cannot move it.
//! 2. A reading counts from its arrival, so it is never ahead of its clock. It is carried forward
//!    on the monotonic clock, for at most [`MAX_AGE`].
//! 3. When this node's clock jumps, all readings are taken again. The machine may have been
//!    suspended, and its monotonic clock with it.
//! 4. After a jump, or after a dispute among the clocks, the time of the voters may be in doubt:
//!    see [`doubts`].

mod doubts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::doubts::{Doubts, Poll};
use crate::io::ConfirmTimeError;
use crate::model::ids::NodeId;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, NetworkTime, Now, TOLERANCE, TimeMemory, WallTime};
use crate::planted::{Bug, is_planted};

/// Clocks agree if they differ by at most this many milliseconds.
const AGREEMENT: u64 = 60_000;
/// A voter whose reading is older than this is asked for its time. In a small network the exchanges
/// always come sooner.
const REFRESH: Duration = Duration::from_mins(5);
/// Readings older than this are dropped. A quartz clock drifts by less than a tenth of a second in
/// this time.
const MAX_AGE: Duration = Duration::from_mins(15);
/// The least time between two requests for one voter's time.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// How long the node waits for missing readings, before it does without network time.
const MEASURING: Duration = Duration::from_secs(2);
/// The longest time between two evaluations.
const INTERVAL: Duration = Duration::from_secs(1);

/// The nodes whose clocks count.
#[derive(Debug, Default)]
pub(crate) struct Timekeepers {
    /// The founder's voters. Without any, this node's own clock gives the time.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The nodes that can confirm or dispute the clock of a single voter: this one, and the
    /// founder's live ones.
    pub(crate) observers: BTreeSet<NodeId>,
    /// Whether the founder has a node besides this one, even if it is down.
    pub(crate) has_peers: bool,
}

/// What this node knows of the clocks in its network.
#[derive(Debug)]
pub(crate) struct Clocks {
    me: NodeId,
    /// This node's clocks at its latest input.
    own: Now,
    /// What the clock of each member showed, and when that arrived here. At most one for each
    /// member.
    readings: BTreeMap<NodeId, Now>,
    /// The voters that were asked within [`ASK_AGAIN`], and when.
    asked: BTreeMap<NodeId, Instant>,
    time: NetworkTime,
    /// The latest network time that there was.
    last_agreed: Option<Now>,
    /// When the node began to wait for missing readings; `None` while there is network time.
    measuring_since: Option<Instant>,
    pub(crate) doubts: Doubts,
    next_evaluation: Instant,
}

impl Clocks {
    pub(crate) fn new(me: NodeId, own: Now, memory: TimeMemory) -> Self {
        Self {
            me,
            own,
            readings: BTreeMap::new(),
            asked: BTreeMap::new(),
            time: NetworkTime::Measuring(None),
            last_agreed: None,
            measuring_since: None,
            doubts: Doubts::new(memory, own.instant),
            next_evaluation: own.instant,
        }
    }

    /// Returns the result of the latest evaluation.
    pub(crate) fn time(&self) -> NetworkTime {
        self.time
    }

    /// Returns what this node's own clock showed at its latest input. Other nodes are sent this
    /// time, never the network's.
    pub(crate) fn own(&self) -> WallTime {
        self.own.wall
    }

    /// Records this node's own clocks, before each input. If the wall clock has jumped, discards
    /// the readings of all members: the machine may have been suspended, so their age is unknown.
    pub(crate) fn on_own_reading(&mut self, own: Now) {
        let expected = self.own.wall_at(own.instant);
        if expected.0.abs_diff(own.wall.0) > TOLERANCE {
            self.readings.clear();
            self.asked.clear();
            self.invalidate();
        }
        self.own = own;
    }

    /// Records the time that a member has just reported from its own clock.
    pub(crate) fn on_reading(&mut self, member: NodeId, wall: WallTime) {
        let reading = Now {
            instant: self.own.instant,
            wall: wall.min(Stamp::END.wall()),
        };
        self.readings.insert(member, reading);
        self.invalidate();
    }

    /// Makes an evaluation due.
    pub(crate) fn invalidate(&mut self) {
        self.next_evaluation = self.own.instant;
    }

    /// Returns whether [`Self::evaluate`] must be called before [`Self::time`] is used.
    pub(crate) fn is_due(&self) -> bool {
        self.next_evaluation <= self.own.instant
    }

    /// Derives the network's time from the clocks of the timekeepers. [`Self::time`] returns the
    /// result.
    pub(crate) fn evaluate(&mut self, timekeepers: &Timekeepers) {
        let now = self.own.instant;
        self.next_evaluation = now + INTERVAL;
        self.readings
            .retain(|_, reading| now.since(reading.instant) <= MAX_AGE);
        self.asked.retain(|_, asked| now.since(*asked) < ASK_AGAIN);

        let poll = self.poll(timekeepers, self.doubts.parties());
        self.doubts.notice_dispute(&poll);
        let Some(wall) = self.time_of(&timekeepers.voters) else {
            self.on_no_agreement(&timekeepers.voters);
            return;
        };
        self.measuring_since = None;

        let time = Now { instant: now, wall };
        if let Some(doubt) = self.doubts.judge(time, &poll, timekeepers.has_peers) {
            self.time = NetworkTime::Doubted(doubt);
            return;
        }
        self.last_agreed = Some(time);
        let is_alone = timekeepers.voters.iter().all(|voter| *voter == self.me);
        self.time = if is_alone {
            NetworkTime::Own
        } else {
            NetworkTime::Agreed(time)
        };
    }

    /// Handles the case that no majority of the voters agrees on the time. The time is then
    /// unknown, unless some voters' readings are missing: for up to [`MEASURING`], it counts as
    /// still being measured.
    fn on_no_agreement(&mut self, voters: &BTreeSet<NodeId>) {
        self.time = NetworkTime::Unknown;
        let lacks_readings = voters.iter().any(|voter| self.reading_of(*voter).is_none());
        if lacks_readings {
            let now = self.own.instant;
            let since = *self.measuring_since.get_or_insert(now);
            if now.since(since) < MEASURING {
                self.time = NetworkTime::Measuring(self.last_agreed);
            }
        }
    }

    /// Ends all doubt about the time, because an operator confirms that it is `stated` now. Returns
    /// whether the time was in doubt. Fails unless the voters agree on about that time.
    pub(crate) fn confirm(
        &mut self,
        stated: WallTime,
        timekeepers: &Timekeepers,
    ) -> Result<bool, ConfirmTimeError> {
        self.evaluate(timekeepers);
        let Some(time) = self.time_of(&timekeepers.voters) else {
            return Err(ConfirmTimeError::NoAgreement);
        };
        // The parties to an earlier dispute are left out, because the operator overrules them.
        let current_clocks = self.poll(timekeepers, &BTreeSet::new());
        if !current_clocks.supports(time) {
            return Err(ConfirmTimeError::NoAgreement);
        }
        if time.0.abs_diff(stated.0) > AGREEMENT {
            return Err(ConfirmTimeError::OtherTime(time));
        }

        let was_doubted = matches!(self.time, NetworkTime::Doubted(_));
        if was_doubted {
            self.doubts.clear();
            self.evaluate(timekeepers);
        }
        Ok(was_doubted)
    }

    /// Returns the time on which a majority of the voters agrees, if there is one. Without voters,
    /// returns the time of this node's own clock.
    fn time_of(&self, voters: &BTreeSet<NodeId>) -> Option<WallTime> {
        if voters.is_empty() {
            return Some(self.own.wall);
        }
        let clocks = voters
            .iter()
            .filter_map(|voter| self.reading_of(*voter))
            .collect();
        let majority = voters.len() / 2 + 1;
        agreed_time(clocks, majority)
    }

    /// Gathers the clocks of the voters, of the `parties` to a dispute, and of the observers. An
    /// observer without a reading is left out, but a voter or party without one still counts.
    fn poll(&self, timekeepers: &Timekeepers, parties: &BTreeSet<NodeId>) -> Poll {
        let observers = timekeepers
            .observers
            .iter()
            .filter(|node| self.reading_of(**node).is_some());
        let nodes = timekeepers.voters.iter().chain(parties).chain(observers);
        let clocks = nodes.map(|node| (*node, self.reading_of(*node))).collect();
        Poll { clocks }
    }

    /// Returns whether the caller should ask a voter for its time now. If so, records that the
    /// voter has been asked.
    pub(crate) fn try_ask(&mut self, voter: NodeId) -> bool {
        let has_fresh_reading = self
            .readings
            .get(&voter)
            .is_some_and(|reading| self.own.instant.since(reading.instant) < REFRESH);
        if voter == self.me || has_fresh_reading || self.asked.contains_key(&voter) {
            return false;
        }
        self.asked.insert(voter, self.own.instant);
        true
    }

    /// Returns the members, this node included, whose clocks are more than [`AGREEMENT`] off, each
    /// with the seconds by which its clock is ahead. The reference is the network's time or,
    /// without one, this node's clock.
    pub(crate) fn wrong(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let reference = self.time.correct(self.own).wall;
        let members = self.readings.keys().chain([&self.me]);
        members.filter_map(move |member| {
            let clock = self.reading_of(*member)?;
            let millis_ahead = clock.0.checked_signed_diff(reference.0)?;
            let is_wrong = millis_ahead.unsigned_abs() > AGREEMENT;
            is_wrong.then_some((*member, millis_ahead / 1000))
        })
    }

    /// Estimates what a member's clock shows now, from its latest reading.
    fn reading_of(&self, member: NodeId) -> Option<WallTime> {
        if member == self.me {
            return Some(self.own.wall);
        }
        let reading = self.readings.get(&member)?;
        Some(reading.wall_at(self.own.instant))
    }
}

/// Returns the latest time that `majority` of the clocks have reached, or `None` if no `majority`
/// of them agrees. The result lies among the clocks that agree, because the others are a minority.
fn agreed_time(mut clocks: Vec<WallTime>, majority: usize) -> Option<WallTime> {
    clocks.sort_unstable_by_key(|clock| std::cmp::Reverse(*clock));
    if is_planted(Bug::LatestClockTrusted) {
        return clocks.first().copied();
    }
    let is_agreed = clocks.windows(majority).any(|group| {
        let latest = group[0];
        let earliest = group[majority - 1];
        latest.0 - earliest.0 <= AGREEMENT
    });
    is_agreed.then(|| clocks[majority - 1])
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::model::object::lock::DAY;
    use crate::model::time::Doubt;

    const START: u64 = 1000 * DAY;

    fn id(number: u8) -> NodeId {
        NodeId::from_public_key(&[number; 32])
    }

    /// The clocks of a node so many seconds after its start, if its wall clock is so many
    /// milliseconds ahead.
    fn at(seconds: u64, ahead: u64) -> Now {
        Now {
            instant: Instant(seconds * 1_000_000),
            wall: WallTime(START + seconds * 1000 + ahead),
        }
    }

    /// The timekeepers of node 0 in a network of so many voters.
    fn timekeepers(voters: u8) -> Timekeepers {
        Timekeepers {
            voters: (0..voters).map(id).collect(),
            observers: BTreeSet::from([id(0)]),
            has_peers: voters > 1,
        }
    }

    /// Lets time pass at node 0, and returns its verdict if the first `voters` nodes vote.
    fn time_at(clocks: &mut Clocks, own: Now, voters: u8) -> NetworkTime {
        clocks.on_own_reading(own);
        clocks.evaluate(&timekeepers(voters));
        clocks.time()
    }

    #[test]
    fn the_time_is_what_a_majority_has_reached_if_a_majority_agrees() {
        let agreed = |clocks: &[u64], majority| {
            agreed_time(clocks.iter().copied().map(WallTime).collect(), majority).map(|time| time.0)
        };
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
        let mut clocks = Clocks::new(id(0), at(0, 0), TimeMemory::default());
        assert_eq!(
            time_at(&mut clocks, at(0, 0), 3),
            NetworkTime::Measuring(None)
        );
        clocks.on_reading(id(1), at(0, 0).wall);
        assert_eq!(
            time_at(&mut clocks, at(0, 0), 3),
            NetworkTime::Agreed(at(0, 0))
        );
        assert!(!clocks.try_ask(id(1)) && clocks.try_ask(id(2)) && !clocks.try_ask(id(2)));

        let measuring = time_at(&mut clocks, at(1, DAY), 3);
        assert_eq!(
            (measuring.correct(at(1, DAY)), measuring.reached(at(1, DAY))),
            (at(1, 0), None)
        );
        for voter in [id(1), id(2)] {
            assert!(clocks.try_ask(voter));
            clocks.on_reading(voter, at(1, 0).wall);
        }
        assert_eq!(
            time_at(&mut clocks, at(2, DAY), 3),
            NetworkTime::Agreed(at(2, 0))
        );
        assert_eq!(Vec::from_iter(clocks.wrong()), [(id(0), 86_400)]);
    }

    #[test]
    fn without_answers_the_time_is_unknown_after_a_short_wait_and_old_readings_do_not_count() {
        let mut clocks = Clocks::new(id(0), at(0, 0), TimeMemory::default());
        time_at(&mut clocks, at(0, 0), 3);
        assert_eq!(
            time_at(&mut clocks, at(MEASURING.as_secs(), 0), 3),
            NetworkTime::Unknown
        );
        clocks.on_reading(id(1), at(MEASURING.as_secs(), 0).wall);
        assert_matches!(
            time_at(&mut clocks, at(MAX_AGE.as_secs(), 0), 3),
            NetworkTime::Agreed(_)
        );
        assert!(clocks.try_ask(id(1)));
        assert_matches!(
            time_at(&mut clocks, at(2 * MAX_AGE.as_secs(), 0), 3),
            NetworkTime::Measuring(_)
        );
    }

    /// Node 0 after a crash, with the memory that it has stored.
    fn restarted(mut clocks: Clocks, own: Now) -> Clocks {
        Clocks::new(id(0), own, clocks.doubts.store())
    }

    /// A node without peers that has relied on its clock.
    fn single() -> Clocks {
        let mut clocks = Clocks::new(id(0), at(0, 0), TimeMemory::default());
        assert_eq!(time_at(&mut clocks, at(0, 0), 1), NetworkTime::Own);
        clocks
    }

    #[test]
    fn a_node_without_peers_accepts_a_small_jump_after_an_hour_of_running_time() {
        let mut clocks = single();
        assert_eq!(
            time_at(&mut clocks, at(1, AGREEMENT), 1),
            NetworkTime::Own,
            "a small correction is no jump"
        );
        assert_eq!(
            time_at(&mut clocks, at(2, DAY / 2), 1),
            NetworkTime::Doubted(Doubt::SmallJump)
        );
        let mut clocks = restarted(clocks, at(10_000, DAY / 2));
        assert_eq!(
            time_at(&mut clocks, at(13_599, DAY / 2), 1),
            NetworkTime::Doubted(Doubt::SmallJump)
        );
        assert_eq!(
            time_at(&mut clocks, at(13_600, DAY / 2), 1),
            NetworkTime::Own
        );
    }

    #[test]
    fn jumps_that_add_up_to_a_day_are_doubted_until_the_clock_is_set_back() {
        let mut clocks = single();
        time_at(&mut clocks, at(1, DAY / 2), 1);
        for seconds in [2, 1_000_000] {
            assert_eq!(
                time_at(&mut clocks, at(seconds, DAY), 1),
                NetworkTime::Doubted(Doubt::Jump)
            );
        }
        assert_eq!(time_at(&mut clocks, at(1_000_001, 0), 1), NetworkTime::Own);
    }

    #[test]
    fn a_node_whose_peers_are_down_accepts_no_jump_by_waiting() {
        let mut clocks = single();
        for seconds in [1, 1_000_000] {
            clocks.on_own_reading(at(seconds, DAY / 2));
            clocks.evaluate(&Timekeepers {
                has_peers: true,
                ..timekeepers(1)
            });
            assert_eq!(clocks.time(), NetworkTime::Doubted(Doubt::Jump));
        }
    }

    #[test]
    fn at_a_start_a_gap_of_a_day_and_a_step_back_count_as_jumps() {
        for (wall, expected) in [
            (START + DAY - 1, NetworkTime::Own),
            (START + DAY, NetworkTime::Doubted(Doubt::Jump)),
            (START - DAY / 2, NetworkTime::Doubted(Doubt::SmallJump)),
        ] {
            let own = Now {
                instant: Instant(0),
                wall: WallTime(wall),
            };
            assert_eq!(time_at(&mut restarted(single(), own), own, 1), expected);
        }
    }

    #[test]
    fn two_wrong_clocks_of_five_do_not_become_a_majority_when_voters_leave() {
        let mut clocks = Clocks::new(id(0), at(0, DAY), TimeMemory::default());
        for (node, ahead) in [(1, DAY), (2, 0), (3, 0), (4, 0)] {
            clocks.on_reading(id(node), at(0, ahead).wall);
        }
        assert_eq!(
            time_at(&mut clocks, at(0, DAY), 5),
            NetworkTime::Agreed(at(0, 0))
        );
        assert_eq!(
            time_at(&mut clocks, at(1, DAY), 3),
            NetworkTime::Doubted(Doubt::Dispute)
        );
        let mut clocks = restarted(clocks, at(2, DAY));
        clocks.on_reading(id(1), at(2, DAY).wall);
        assert_eq!(
            time_at(&mut clocks, at(2, DAY), 2),
            NetworkTime::Doubted(Doubt::Dispute)
        );
    }

    #[test]
    fn the_operator_can_confirm_only_a_time_that_the_voters_have() {
        let mut clocks = single();
        clocks.on_reading(id(1), at(0, DAY).wall);
        assert_eq!(
            clocks.confirm(at(0, 0).wall, &timekeepers(2)),
            Err(ConfirmTimeError::NoAgreement)
        );
        assert_eq!(
            clocks.confirm(at(0, DAY).wall, &timekeepers(1)),
            Err(ConfirmTimeError::OtherTime(at(0, 0).wall))
        );
        assert_eq!(clocks.time(), NetworkTime::Doubted(Doubt::Dispute));
        assert_eq!(clocks.confirm(at(0, 0).wall, &timekeepers(1)), Ok(true));
        assert_eq!(clocks.time(), NetworkTime::Own);
    }
}
