//! The read barrier: a quorum read that makes local reads linearizable.
//!
//! The node asks half of the voters, rounded up, for the greatest slot that each has accepted or
//! decided. Every acknowledged write was accepted by a majority, which includes one of them. So the
//! reader may go on when this node has applied the greatest of these slots (Charapko, Ailijiang,
//! Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage 2019). That takes one round trip, and
//! needs neither a leader nor a lease.
//!
//! 1. Readers share a round of questions only if they came before it began.
//! 2. A round counts only if the voters are still the same when it ends. Otherwise later writes
//!    were decided by others.
//! 3. If the slot was accepted but stays undecided, the node asks the leader to close it.
//! 4. Rounds overlap, so that a reader does not wait for the round trip of an earlier one too. A
//!    round that has its answers also serves the readers of the earlier rounds, because they came
//!    before it began.
//! 5. Only the newest round repeats its questions, and none overlaps it then. So slow voters get no
//!    further load.
//! 6. The node itself is a reader too, if it has to collect blocks ([`super::gc`]).

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use super::queue::Queue;
use super::round_trips::RoundTrips;
use super::{Context, Effect, WritePurpose};
use crate::calls::ClientCall;
use crate::io::{Barrier, Outbox, Output, Reply, Unavailable};
use crate::log::replica::Replica;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{LastVoteRequest, Request};

/// How long a reader waits at most. A new leader needs up to two seconds, a start up to three.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Most readers that wait.
const MAX_READERS: usize = 16_384;
/// The other voters are asked too if the nearest ones take twice as long as usual, and this much
/// more.
const LATE: Duration = Duration::from_millis(20);
/// Most rounds that ask at once. They begin evenly spread over the usual time of one.
const MAX_ASKING: u32 = 4;
/// The least time between the beginnings of two rounds that overlap. Between near nodes, readers
/// rather share a round.
const MIN_GAP: Duration = Duration::from_millis(5);
/// How often a round repeats its questions, or its request for the slot.
const REPEAT: Duration = Duration::from_millis(250);
/// How long a round waits for its slot before it fetches it.
const SLOT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Reader {
    /// `None` for the node itself.
    call: Option<ClientCall>,
    until: Instant,
}

#[derive(Debug)]
struct Round {
    number: u64,
    /// In the order in which they came.
    readers: VecDeque<Reader>,
    /// The epoch whose voters are asked.
    epoch: u64,
    early_versions: u64,
    /// The greatest slot so far, and the voter that named it.
    slot: (u64, Option<NodeId>),
    answered: BTreeSet<NodeId>,
    /// How often it has asked.
    tries: u32,
    /// When to ask further voters or, once enough have answered, for the slot.
    ask_at: Instant,
}

/// The readers that need answers from the same number of voters.
#[derive(Debug, Default)]
struct Lane {
    waiting: VecDeque<Reader>,
    /// Rounds that wait for answers, the oldest first.
    asking: VecDeque<Round>,
    /// When a further one may begin.
    overlap_at: Instant,
    /// Rounds that wait for their slot, the oldest first.
    applying: VecDeque<Round>,
    /// The number of the last round whose readers have passed.
    passed: u64,
    /// When the node itself may be a reader again.
    own_at: Instant,
}

/// The readers that wait at a barrier.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// For half of the voters, and for a majority.
    lanes: [Lane; 2],
    /// How many of the readers are clients.
    readers: usize,
    rounds: u64,
    round_trips: RoundTrips,
    /// Until then a list or a garbage collection may be under way.
    ordered_until: Instant,
}

/// How many voters a lane needs.
fn needed(lane: usize, cx: &Context<'_, impl Store>) -> usize {
    let voters = cx.log.voters().voters.len();
    if lane == 0 {
        voters.div_ceil(2)
    } else {
        voters / 2 + 1
    }
}

fn reply(call: ClientCall, result: Result<u64, Unavailable>) -> Output {
    Output::Reply(call, Reply::Barrier(result))
}

impl Barriers {
    pub(super) fn has_readers(&self) -> bool {
        self.readers > 0
    }

    /// Whether a list or a garbage collection may be under way. Ordered versions should then come
    /// from the log alone.
    pub(super) fn needs_order(&self, now: Instant) -> bool {
        now < self.ordered_until
    }

    /// The number of the last round that has begun.
    pub(super) fn begun(&self) -> u64 {
        self.rounds
    }

    /// Whether this node has applied every slot that was decided before the round after `round`
    /// began.
    pub(super) fn has_passed_after(&self, round: u64, log: &Replica) -> bool {
        log.needs_no_barrier()
            || log.is_complete() && self.lanes.iter().any(|lane| lane.passed > round)
    }

    /// The node itself wants to pass a barrier. After one that has failed it pauses, so that gossip
    /// can bring it the versions that the log does not.
    pub(super) fn on_own_read(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let now = cx.now.instant;
        let lane = &mut self.lanes[0];
        if lane.own_at <= now && cx.log.is_complete() && cx.obstacle(needed(0, cx)).is_none() {
            (self.ordered_until, lane.own_at) = (now + TIMEOUT, now + 2 * TIMEOUT);
            lane.waiting.push_back(Reader {
                call: None,
                until: now + TIMEOUT,
            });
            self.advance(cx, queue);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let of_lane = |lane: &Lane| {
            let of_rounds = lane
                .asking
                .back()
                .into_iter()
                .chain(lane.applying.front())
                .map(|round| Some(round.ask_at));
            let readers = lane
                .asking
                .front()
                .into_iter()
                .chain(lane.applying.front())
                .map(|round| &round.readers)
                .chain([&lane.waiting]);
            let next_round =
                (lane.may_overlap() && !lane.waiting.is_empty()).then_some(lane.overlap_at);
            of_rounds
                .chain(readers.map(|readers| Some(readers.front()?.until)))
                .chain([next_round])
                .flatten()
                .min()
        };
        self.lanes.iter().filter_map(of_lane).min()
    }

    pub(super) fn on_read(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        barrier: Barrier,
    ) {
        let lane = usize::from(barrier == Barrier::Quorum);
        if let Some(why) = cx
            .obstacle(needed(lane, cx))
            .or((self.readers >= MAX_READERS).then_some(Unavailable::Busy))
        {
            cx.counters.barriers_failed += 1;
            return cx.output(reply(call, Err(why)));
        }
        if is_planted(Bug::NoBarrier) {
            return cx.output(reply(call, Ok(cx.counters.early_versions)));
        }
        let reader = Reader {
            call: Some(call),
            until: cx.now.instant + TIMEOUT,
        };
        if barrier == Barrier::List {
            self.ordered_until = reader.until;
        }
        self.readers += 1;
        let Lane {
            waiting, asking, ..
        } = &mut self.lanes[lane];
        asking
            .back_mut()
            .filter(|_| is_planted(Bug::BarrierJoined))
            .map_or(waiting, |round| &mut round.readers)
            .push_back(reader);
    }

    pub(super) fn on_answer(
        &mut self,
        number: u64,
        (voter, asked): (NodeId, Instant),
        vote: Option<u64>,
        now: Instant,
    ) {
        self.round_trips.note(voter, asked, vote.is_some(), now);
        let Some(round) = self
            .lanes
            .iter_mut()
            .flat_map(|lane| &mut lane.asking)
            .find(|round| round.number == number)
        else {
            return;
        };
        match vote {
            Some(vote) => round.count(voter, vote),
            None if round.tries == 1 => round.ask_at = now,
            None => {}
        }
    }

    pub(super) fn advance(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        if self.lanes.iter().all(Lane::is_idle) {
            return;
        }
        let before = cx.effects.len();
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            lane.finish(cx, queue);
            lane.time_out(cx, needed(index, cx));
            while lane.ask(cx, needed(index, cx), &mut self.rounds, &self.round_trips) {
                lane.finish(cx, queue);
            }
        }
        self.readers -= cx.effects[before..]
            .iter()
            .filter(|effect| matches!(effect, Effect::Output(_)))
            .count();
    }

    /// The answers so far are void.
    pub(super) fn begin_again(&mut self) {
        self.lanes.iter_mut().for_each(Lane::begin_again);
    }

    pub(super) fn stop(&mut self, out: &mut Outbox) {
        self.begin_again();
        let readers = self
            .lanes
            .iter_mut()
            .flat_map(|lane| take(&mut lane.waiting));
        out.extend(
            readers.filter_map(|reader| Some(reply(reader.call?, Err(Unavailable::Stopping)))),
        );
        self.readers = 0;
    }
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.asking.is_empty() && self.applying.is_empty()
    }

    fn may_overlap(&self) -> bool {
        self.asking.len() < MAX_ASKING as usize
            && self.asking.back().is_some_and(|newest| newest.tries == 1)
    }

    fn begin_again(&mut self) {
        let earlier = self
            .applying
            .drain(..)
            .chain(self.asking.drain(..))
            .flat_map(|round| round.readers);
        self.waiting = earlier.chain(take(&mut self.waiting)).collect();
    }

    /// Lets the readers pass whose slot is applied.
    fn finish(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let epoch = cx.log.voters().number;
        if self
            .applying
            .front()
            .or(self.asking.front())
            .is_some_and(|round| round.epoch != epoch)
            && !is_planted(Bug::BarrierOldEpoch)
        {
            return self.begin_again();
        }
        let is_current = cx.log.is_complete() && !cx.log.is_superseded();
        while let Some(round) = self
            .applying
            .pop_front_if(|round| is_current && round.slot.0 <= cx.log.applied())
        {
            self.passed = round.number;
            for reader in round.readers {
                match reader.call {
                    Some(call) => cx.output(reply(call, Ok(round.early_versions))),
                    None => self.own_at = cx.now.instant + REPEAT,
                }
            }
        }
        let Some(round) = self
            .applying
            .front_mut()
            .filter(|round| round.ask_at <= cx.now.instant)
        else {
            return;
        };
        round.ask_at = cx.now.instant + REPEAT;
        if round.slot.0 > cx.log.decided() {
            cx.effects.extend(
                round
                    .slot
                    .1
                    .filter(|voter| *voter != cx.me())
                    .map(Effect::FetchSlots),
            );
            queue.want_slot(cx, round.slot.0, true);
        }
    }

    /// Refuses the readers that have waited too long, or would wait in vain.
    fn time_out(&mut self, cx: &mut Context<'_, impl Store>, needed: usize) {
        let obstacle = cx.obstacle(needed);
        let refuse = |cx: &mut Context<'_, _>, readers: &mut VecDeque<Reader>, why| {
            while let Some(reader) =
                readers.pop_front_if(|reader| obstacle.is_some() || reader.until <= cx.now.instant)
            {
                let Some(call) = reader.call else { continue };
                cx.counters.barriers_failed += 1;
                cx.output(reply(call, Err(obstacle.unwrap_or(why))));
            }
            readers.is_empty()
        };
        let why = if cx.log.is_complete() {
            Unavailable::NoMajority
        } else {
            Unavailable::CatchingUp
        };
        while self
            .applying
            .pop_front_if(|round| refuse(cx, &mut round.readers, why))
            .is_some()
        {}
        while self
            .asking
            .pop_front_if(|round| refuse(cx, &mut round.readers, Unavailable::NoMajority))
            .is_some()
        {}
        refuse(
            cx,
            &mut self.waiting,
            if cx.log_id().is_some() {
                Unavailable::NoMajority
            } else {
                Unavailable::NoLog
            },
        );
    }

    /// Begins a round if one is due, and asks the voters that are due. Returns true when a round
    /// has all its answers.
    fn ask(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        needed: usize,
        rounds: &mut u64,
        round_trips: &RoundTrips,
    ) -> bool {
        let Some(log) = cx.log_id() else {
            self.begin_again();
            return false;
        };
        if !self.waiting.is_empty()
            && (self.asking.is_empty() || self.may_overlap() && self.overlap_at <= cx.now.instant)
        {
            *rounds += 1;
            cx.counters.barriers += 1;
            self.asking
                .push_back(Round::new(*rounds, take(&mut self.waiting), cx));
        }
        let counts_itself =
            cx.log.voters().voters.contains(&cx.me()) || is_planted(Bug::LearnerCountsItself);
        if let Some(slot) = cx.log.last_vote().filter(|_| counts_itself) {
            let me = cx.me();
            self.asking
                .iter_mut()
                .filter(|round| !round.answered.contains(&me))
                .for_each(|round| round.count(me, slot));
        }
        if let Some(answered) = self
            .asking
            .iter()
            .position(|round| round.answered.len() >= needed)
        {
            let ended = self
                .asking
                .drain(..=answered)
                .reduce(|earlier, later| later.serving(earlier));
            self.applying.extend(ended.map(|round| Round {
                ask_at: cx.now.instant + SLOT_TIMEOUT,
                ..round
            }));
            return true;
        }
        let now = cx.now.instant;
        if let Some(newest) = self.asking.back_mut().filter(|newest| newest.ask_at <= now) {
            self.overlap_at = now
                + (newest.ask(cx, log, needed, round_trips) / MAX_ASKING).clamp(MIN_GAP, REPEAT);
        }
        false
    }
}

impl Round {
    fn new(number: u64, readers: VecDeque<Reader>, cx: &Context<'_, impl Store>) -> Self {
        // This node's own slots include those of all earlier epochs.
        let epoch = cx.log.voters().number;
        let slot = (cx.log.decided(), None);
        let early_versions = cx.counters.early_versions;
        Self {
            number,
            readers,
            epoch,
            early_versions,
            slot,
            answered: BTreeSet::new(),
            tries: 0,
            ask_at: cx.now.instant,
        }
    }

    /// Takes over the readers of an earlier round.
    fn serving(mut self, mut earlier: Self) -> Self {
        earlier.readers.append(&mut self.readers);
        Self {
            readers: earlier.readers,
            ..self
        }
    }

    fn count(&mut self, voter: NodeId, slot: u64) {
        self.answered.insert(voter);
        self.slot = self.slot.max((slot, Some(voter)));
    }

    /// Asks the nearest voters the first time, and then all that have not answered. Returns how
    /// long the slowest of them usually takes.
    fn ask(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        log: uuid::Uuid,
        needed: usize,
        round_trips: &RoundTrips,
    ) -> Duration {
        let mut voters = cx.log.voters().others(cx.me());
        voters.retain(|voter| !self.answered.contains(voter) && cx.members.trusts(*voter));
        if self.tries == 0 {
            voters.sort_by_key(|id| {
                (
                    !cx.members.is_probed(*id),
                    round_trips.has_failed(*id),
                    round_trips.of(*id),
                )
            });
            voters.truncate(needed - self.answered.len());
        }
        let usual = voters
            .iter()
            .map(|voter| round_trips.of(*voter))
            .max()
            .unwrap_or_default();
        let timeout = if self.tries == 0 {
            REPEAT.min(usual * 2 + LATE)
        } else {
            REPEAT
        };
        for voter in voters {
            cx.call(
                voter,
                Request::Barrier(LastVoteRequest { log }),
                WritePurpose::Barrier(self.number, cx.now.instant),
            );
        }
        (self.tries, self.ask_at) = (self.tries + 1, cx.now.instant + timeout);
        usual
    }
}
