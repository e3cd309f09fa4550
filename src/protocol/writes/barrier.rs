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
//! 5. Only the newest round repeats its questions, and no further round begins while it does. So
//!    slow voters get no further load.
//! 6. The node itself is a reader too, if it has to delete blocks ([`super::gc`]).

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

/// The index of the lane whose readers need answers from half of the voters, rounded up.
const HALF: usize = 0;
/// The index of the lane whose readers need answers from a majority of the voters.
const MAJORITY: usize = 1;

#[derive(Debug)]
struct Reader {
    /// `None` for the node itself.
    call: Option<ClientCall>,
    /// When the reader times out.
    until: Instant,
}

/// One quorum read, which several readers share.
#[derive(Debug)]
struct Round {
    number: u64,
    /// In the order in which they came.
    readers: VecDeque<Reader>,
    /// The epoch whose voters are asked.
    epoch: u64,
    /// [`crate::io::Counters::early_versions`] when the round began. The readers get it as their
    /// reply.
    early_versions: u64,
    /// The greatest slot so far. The readers pass when it is applied.
    slot: u64,
    /// The voter that has reported `slot`, if any has.
    slot_voter: Option<NodeId>,
    answered: BTreeSet<NodeId>,
    /// How often the round has sent its questions.
    tries: u32,
    /// When to ask further voters or, once enough have answered, for the slot.
    ask_at: Instant,
}

/// The readers that need answers from the same number of voters.
#[derive(Debug, Default)]
struct Lane {
    /// The readers that wait for the next round to begin.
    waiting: VecDeque<Reader>,
    /// Rounds that wait for answers, the oldest first.
    asking: VecDeque<Round>,
    /// When a further round may begin while others are still asking.
    overlap_at: Instant,
    /// Rounds that wait for their slot, the oldest first.
    applying: VecDeque<Round>,
    /// The number of the last round whose readers have passed.
    last_passed: u64,
    /// When the node itself may be a reader again.
    next_own_read: Instant,
}

/// The readers that wait at a barrier.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The lanes [`HALF`] and [`MAJORITY`].
    lanes: [Lane; 2],
    /// How many of the readers are clients.
    clients: usize,
    /// The number of the last round that has begun, in either lane.
    last_round: u64,
    round_trips: RoundTrips,
    /// Until then a listing or a garbage collection may be under way.
    ordered_until: Instant,
}

/// Returns from how many voters the readers of a lane need answers.
fn needed_answers(lane: usize, cx: &Context<'_, impl Store>) -> usize {
    let voters = cx.log.voters().voters.len();
    if lane == HALF {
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
        self.clients > 0
    }

    /// Whether a listing or a garbage collection may be under way. Ordered versions should then
    /// come from the log alone.
    pub(super) fn needs_order(&self, now: Instant) -> bool {
        now < self.ordered_until
    }

    /// The number of the last round that has begun.
    pub(super) fn last_round(&self) -> u64 {
        self.last_round
    }

    /// Returns whether this node has passed a barrier whose round began later than `round`. It has
    /// then applied every slot that was decided before that later round.
    pub(super) fn has_passed_after(&self, round: u64, log: &Replica) -> bool {
        if log.needs_no_barrier() {
            return true;
        }
        log.is_complete() && self.lanes.iter().any(|lane| lane.last_passed > round)
    }

    /// Begins a read barrier for the node itself, which needs one before garbage collection. Does
    /// nothing if it has begun one recently, or if the barrier could not succeed.
    pub(super) fn on_own_read(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let now = cx.now.instant;
        let lane = &mut self.lanes[HALF];
        if now < lane.next_own_read || !cx.log.is_complete() {
            return;
        }
        if cx.obstacle(needed_answers(HALF, cx)).is_some() {
            return;
        }

        let until = now + TIMEOUT;
        self.ordered_until = until;
        // If this barrier fails, the node pauses, so that gossip can bring it the versions that the
        // log does not. Passing the barrier shortens the pause.
        lane.next_own_read = now + 2 * TIMEOUT;
        lane.waiting.push_back(Reader { call: None, until });
        self.advance(cx, queue);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.lanes.iter().filter_map(Lane::deadline).min()
    }

    /// Makes a client wait at a read barrier, for the next round of questions to the voters.
    /// Refuses it at once if too many clients wait, or if it would wait in vain.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        barrier: Barrier,
    ) {
        // Readers wait in one of two lanes, by how many voters must answer: half, or a majority.
        let index = match barrier {
            Barrier::Read | Barrier::List => HALF,
            Barrier::Quorum => MAJORITY,
        };
        let obstacle = cx.obstacle(needed_answers(index, cx));
        if obstacle.is_some() || self.clients >= MAX_READERS {
            cx.counters.barriers_failed += 1;
            cx.output(reply(call, Err(obstacle.unwrap_or(Unavailable::Busy))));
            return;
        }
        if is_planted(Bug::NoBarrier) {
            cx.output(reply(call, Ok(cx.counters.early_versions)));
            return;
        }

        let reader = Reader {
            call: Some(call),
            until: cx.now.instant + TIMEOUT,
        };
        if barrier == Barrier::List {
            self.ordered_until = reader.until;
        }
        self.clients += 1;
        let lane = &mut self.lanes[index];
        if is_planted(Bug::BarrierJoined)
            && let Some(round) = lane.asking.back_mut()
        {
            round.readers.push_back(reader);
        } else {
            lane.waiting.push_back(reader);
        }
    }

    /// Handles a voter's answer to the round with that number. `last_vote` is the greatest slot
    /// that the voter has accepted or decided, or `None` if the call failed or the voter does not
    /// know.
    pub(super) fn on_answer(
        &mut self,
        number: u64,
        voter: NodeId,
        asked_at: Instant,
        last_vote: Option<u64>,
        now: Instant,
    ) {
        self.round_trips
            .record(voter, asked_at, last_vote.is_some(), now);
        let mut rounds = self.lanes.iter_mut().flat_map(|lane| &mut lane.asking);
        let Some(round) = rounds.find(|round| round.number == number) else {
            return;
        };
        match last_vote {
            Some(slot) => round.add_answer(voter, slot),
            // Only the nearest voters were asked so far. Ask the others at once.
            None if round.tries == 1 => round.ask_at = now,
            None => {}
        }
    }

    /// Lets readers pass or time out, and sends the questions that are due.
    pub(super) fn advance(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        if self.lanes.iter().all(Lane::is_idle) {
            return;
        }
        let first_new_effect = cx.effects.len();
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            let needed = needed_answers(index, cx);
            lane.pass_readers(cx, queue);
            lane.time_out(cx, needed);
            while lane.ask(cx, needed, &mut self.last_round, &self.round_trips) {
                lane.pass_readers(cx, queue);
            }
        }

        // The only outputs of the lanes are their replies to clients.
        let replies = cx.effects[first_new_effect..]
            .iter()
            .filter(|effect| matches!(effect, Effect::Output(_)));
        self.clients -= replies.count();
    }

    /// Discards all rounds and their answers. Their readers wait for a new round.
    pub(super) fn begin_again(&mut self) {
        for lane in &mut self.lanes {
            lane.begin_again();
        }
    }

    /// Refuses all readers, because the node stops.
    pub(super) fn stop(&mut self, out: &mut Outbox) {
        // This moves the readers of all rounds back to `waiting`.
        self.begin_again();
        for lane in &mut self.lanes {
            for reader in take(&mut lane.waiting) {
                if let Some(call) = reader.call {
                    out.push(reply(call, Err(Unavailable::Stopping)));
                }
            }
        }
        self.clients = 0;
    }
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.asking.is_empty() && self.applying.is_empty()
    }

    /// Returns whether a further round may overlap those that are asking: there are not too many,
    /// and the newest has not had to repeat its questions.
    fn may_overlap(&self) -> bool {
        self.asking.len() < MAX_ASKING as usize
            && self.asking.back().is_some_and(|newest| newest.tries == 1)
    }

    /// Returns when a round has to ask again, a reader times out, or a further round may begin.
    fn deadline(&self) -> Option<Instant> {
        let first_timeout = |readers: &VecDeque<Reader>| readers.front().map(|reader| reader.until);
        let oldest_asking = self.asking.front();
        let oldest_applying = self.applying.front();
        let wants_overlap = self.may_overlap() && !self.waiting.is_empty();
        let deadlines = [
            self.asking.back().map(|newest| newest.ask_at),
            oldest_applying.map(|round| round.ask_at),
            oldest_asking.and_then(|round| first_timeout(&round.readers)),
            oldest_applying.and_then(|round| first_timeout(&round.readers)),
            first_timeout(&self.waiting),
            wants_overlap.then_some(self.overlap_at),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Discards all rounds, and puts their readers back in front of the waiting ones.
    fn begin_again(&mut self) {
        let mut readers = VecDeque::new();
        for round in self.applying.drain(..).chain(self.asking.drain(..)) {
            readers.extend(round.readers);
        }
        readers.append(&mut self.waiting);
        self.waiting = readers;
    }

    /// Lets the readers pass whose slot this node has applied, and requests the slot for which the
    /// next readers wait.
    fn pass_readers(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        // If the voters have changed, later writes were decided by voters that were not asked.
        let oldest_round = self.applying.front().or(self.asking.front());
        if let Some(round) = oldest_round
            && round.epoch != cx.log.voters().number
            && !is_planted(Bug::BarrierOldEpoch)
        {
            self.begin_again();
            return;
        }

        let is_log_usable = cx.log.is_complete() && !cx.log.is_superseded();
        let applied = cx.log.applied();
        while is_log_usable
            && let Some(round) = self.applying.pop_front_if(|round| round.slot <= applied)
        {
            self.last_passed = round.number;
            for reader in round.readers {
                match reader.call {
                    Some(call) => cx.output(reply(call, Ok(round.early_versions))),
                    // This reader is the node itself.
                    None => self.next_own_read = cx.now.instant + REPEAT,
                }
            }
        }

        if let Some(round) = self.applying.front_mut()
            && round.ask_at <= cx.now.instant
        {
            round.request_slot(cx, queue);
        }
    }

    /// Refuses the readers that have waited too long, or would wait in vain.
    fn time_out(&mut self, cx: &mut Context<'_, impl Store>, needed: usize) {
        let obstacle = cx.obstacle(needed);
        let why_not_applied = if cx.log.is_complete() {
            Unavailable::NoMajority
        } else {
            Unavailable::CatchingUp
        };
        let why_not_begun = if cx.log_id().is_some() {
            Unavailable::NoMajority
        } else {
            Unavailable::NoLog
        };

        refuse_in_rounds(cx, &mut self.applying, obstacle, why_not_applied);
        refuse_in_rounds(cx, &mut self.asking, obstacle, Unavailable::NoMajority);
        refuse_readers(cx, &mut self.waiting, obstacle, why_not_begun);
    }

    /// Begins a round of asking the voters for their last votes, if one is due, and sends the
    /// questions that are due.
    ///
    /// Returns `true`, and sends nothing, if a round has the `needed` answers. That round then
    /// waits until this node has applied the greatest slot that was reported.
    fn ask(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        needed: usize,
        last_round: &mut u64,
        round_trips: &RoundTrips,
    ) -> bool {
        let Some(log) = cx.log_id() else {
            self.begin_again();
            return false;
        };
        let now = cx.now.instant;

        let may_begin_round =
            self.asking.is_empty() || (self.may_overlap() && self.overlap_at <= now);
        if may_begin_round && !self.waiting.is_empty() {
            *last_round += 1;
            cx.counters.barriers += 1;
            let round = Round::new(*last_round, take(&mut self.waiting), cx);
            self.asking.push_back(round);
        }

        self.add_own_answer(cx);
        if self.end_answered_round(needed, now) {
            return true;
        }

        if let Some(newest) = self.asking.back_mut()
            && newest.ask_at <= now
        {
            let usual_time = newest.ask_voters(cx, log, needed, round_trips);
            self.overlap_at = now + (usual_time / MAX_ASKING).clamp(MIN_GAP, REPEAT);
        }
        false
    }

    /// Adds this node's last vote to the rounds that lack it, if this node is a voter.
    fn add_own_answer(&mut self, cx: &Context<'_, impl Store>) {
        let me = cx.me();
        let is_voter = cx.log.voters().voters.contains(&me) || is_planted(Bug::LearnerCountsItself);
        if is_voter && let Some(slot) = cx.log.last_vote() {
            for round in &mut self.asking {
                if !round.answered.contains(&me) {
                    round.add_answer(me, slot);
                }
            }
        }
    }

    /// Makes the oldest round that has `needed` answers wait for its slot. Returns false if no
    /// round has that many.
    ///
    /// The round takes over the readers of all earlier rounds, because they came before it began.
    fn end_answered_round(&mut self, needed: usize, now: Instant) -> bool {
        let is_answered = |round: &Round| round.answered.len() >= needed;
        let Some(index) = self.asking.iter().position(is_answered) else {
            return false;
        };
        let ended_rounds = self.asking.drain(..=index);
        if let Some(mut round) = ended_rounds.reduce(Round::merge_into) {
            round.ask_at = now + SLOT_TIMEOUT;
            self.applying.push_back(round);
        }
        true
    }
}

/// Refuses readers of the oldest `rounds` as [`refuse_readers`] does, and drops the rounds that
/// have no reader left.
fn refuse_in_rounds(
    cx: &mut Context<'_, impl Store>,
    rounds: &mut VecDeque<Round>,
    obstacle: Option<Unavailable>,
    timeout_error: Unavailable,
) {
    while let Some(round) = rounds.front_mut() {
        refuse_readers(cx, &mut round.readers, obstacle, timeout_error);
        if !round.readers.is_empty() {
            break;
        }
        rounds.pop_front();
    }
}

/// Refuses all `readers` if there is an `obstacle`. Otherwise refuses those that have timed out,
/// with `timeout_error`.
fn refuse_readers(
    cx: &mut Context<'_, impl Store>,
    readers: &mut VecDeque<Reader>,
    obstacle: Option<Unavailable>,
    timeout_error: Unavailable,
) {
    let now = cx.now.instant;
    let error = obstacle.unwrap_or(timeout_error);
    while let Some(reader) =
        readers.pop_front_if(|reader| obstacle.is_some() || reader.until <= now)
    {
        if let Some(call) = reader.call {
            cx.counters.barriers_failed += 1;
            cx.output(reply(call, Err(error)));
        }
    }
}

impl Round {
    fn new(number: u64, readers: VecDeque<Reader>, cx: &Context<'_, impl Store>) -> Self {
        Self {
            number,
            readers,
            epoch: cx.log.voters().number,
            early_versions: cx.counters.early_versions,
            // This node's own slots include those of all earlier epochs.
            slot: cx.log.decided(),
            slot_voter: None,
            answered: BTreeSet::new(),
            tries: 0,
            ask_at: cx.now.instant,
        }
    }

    /// Puts this round's readers in front of those of a `later` round, and returns that round.
    fn merge_into(mut self, mut later: Self) -> Self {
        self.readers.append(&mut later.readers);
        later.readers = self.readers;
        later
    }

    /// Counts a voter's answer. The round keeps the greatest slot; among the voters that report it,
    /// it remembers the one with the greatest id.
    fn add_answer(&mut self, voter: NodeId, slot: u64) {
        self.answered.insert(voter);
        let wins_tie = self.slot_voter.is_none_or(|other| other < voter);
        if slot > self.slot || (slot == self.slot && wins_tie) {
            self.slot = slot;
            self.slot_voter = Some(voter);
        }
    }

    /// Tries to get the round's slot, unless this node knows its decision: fetches it from the
    /// voter that has reported it, and asks the leader to decide it in case it was only accepted.
    fn request_slot(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        self.ask_at = cx.now.instant + REPEAT;
        if self.slot <= cx.log.decided() {
            return;
        }
        if let Some(voter) = self.slot_voter
            && voter != cx.me()
        {
            cx.effects.push(Effect::FetchSlots(voter));
        }
        queue.request_next_slot(cx);
    }

    /// Asks voters for their last votes: the first time only as many of the nearest ones as are
    /// needed, and later all that have not answered. Returns how long the slowest of them usually
    /// takes.
    fn ask_voters(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        log: uuid::Uuid,
        needed: usize,
        round_trips: &RoundTrips,
    ) -> Duration {
        let is_first_try = self.tries == 0;
        let mut voters = cx.log.voters().others(cx.me());
        voters.retain(|voter| !self.answered.contains(voter) && cx.members.trusts(*voter));
        if is_first_try {
            voters.sort_by_key(|&voter| {
                let is_suspected = !cx.members.is_responsive(voter);
                let has_failed = round_trips.has_failed(voter);
                (is_suspected, has_failed, round_trips.average(voter))
            });
            voters.truncate(needed - self.answered.len());
        }

        let mut usual_time = Duration::ZERO;
        for voter in voters {
            usual_time = usual_time.max(round_trips.average(voter));
            let purpose = WritePurpose::Barrier(self.number, cx.now.instant);
            cx.call(voter, Request::Barrier(LastVoteRequest { log }), purpose);
        }

        let timeout = if is_first_try {
            REPEAT.min(usual_time * 2 + LATE)
        } else {
            REPEAT
        };
        self.tries += 1;
        self.ask_at = cx.now.instant + timeout;
        usual_time
    }
}
