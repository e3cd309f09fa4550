//! Total order broadcast with Multi-Paxos (the ordered channel): nodes agree on a batch of messages
//! for each slot (position) of the log.
//!
//! The algorithm is from Lamport, "Paxos Made Simple" (2001). The table below maps the names of our
//! steps to those of Paxos. The proposer is called the **leader** and the acceptors are **voters**.
//! An epoch is one configuration of voters. Leader election is Paxos phase 1: a voter with waiting
//! messages starts a ballot if the leader is silent for too long ([`ELECTION_TIMEOUT`]). One
//! election covers all remaining slots of the epoch, so the winner only runs phase 2, for one slot
//! at a time.
//!
//! | step | Paxos | | step | Paxos |
//! |---|---|---|---|---|
//! | Start | prepare (1a) | | Received | accepted (2b) |
//! | Confirm | promise (1b) | | Commit | the decision, sent to the voters |
//! | Update | accept (2a) | | Rollback | an abandoned ballot |
//!
//! 1. A slot is decided when a quorum has durably accepted the same batch under the same ballot
//!    (proposal number). A quorum is a majority of the voters at that slot. Earlier slots can
//!    change the voters, so a node proposes for a slot only when it knows all earlier slots.
//! 2. A voter confirms a ballot or accepts a batch only if it has confirmed no higher ballot, and
//!    answers only after its vote is on disk. A leader writes its ballot to disk before it sends
//!    Start, so no ballot is used twice.
//! 3. In Confirm, voters report the batches that they have already accepted. For each slot, the
//!    leader proposes the reported batch with the highest ballot, or its own batch if no batch was
//!    reported.
//! 4. Each message is ordered only once, and a slot with an accepted batch is eventually decided.
//!
//! A leader may propose a message only after it has delivered the message's causal dependencies.
//! The caller supplies that check ([`Ready`]).
//!
//! The caller proposes the outcomes of ordered writes itself, when the next slot is free
//! ([`Ordered::is_open`]). If both messages and writes wait, they take turns.

mod forwarded;
mod leading;
mod steps;
mod voting;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use forwarded::Forwarded;
use leading::{Leader, Phase};
use rand::RngExt;
use rand::rngs::ChaCha8Rng;
pub use steps::{Accepted, Ballot, Batch, Entry, Step, Vote, advance_if_next};

use crate::calls::PeerCall;
use crate::log::disk::{LogChange, Remembered};
use crate::log::epoch::Epoch;
use crate::log::message::{Frontier, Message, MessageId};
use crate::log::transaction::{Role, Signal, Transaction};
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// The maximum number of messages in a batch.
pub const MAX_BATCH: usize = 1024;
/// Messages are added to a batch until it takes about this many bytes in a call.
pub const BATCH_BUDGET: usize = 1 << 20;
/// The maximum number of messages from this node's clients that wait to be ordered. As many from
/// other nodes may wait in addition.
pub const MAX_WAITING: usize = 8192;
/// A voter accepts batches for this many slots after the last one that it knows to be decided. If
/// it is further behind, it fetches the log first.
pub const MAX_AHEAD: usize = 64;
/// How long a voter with waiting messages must hear nothing from a leader before it starts a
/// ballot.
///
/// This timeout has jitter and doubles with each failed ballot. It is at least twice as long as a
/// step of the last transaction took, to suit distant nodes and slow disks. A leader waits twice as
/// long for a majority before it rolls back. A message that was handed over (forwarded to the
/// leader) and still waits is handed over again after this time.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The upper limit of the election timeout.
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(16);
/// How long a Commit waits to be piggybacked on an Update. This is longer than one client takes
/// from one message to the next.
pub const COMMIT_DELAY: Duration = Duration::from_millis(5);
/// How long a leader waits before it repeats a step to a voter that had to catch up first.
const LAGGING_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A voter takes over as leader when this many consecutive slots contain only messages or writes of
/// its own clients. This saves forwarding each of them to another node.
pub const TAKEOVER_SLOTS: u32 = 16;
/// If a participant hears nothing of its transaction for this long, the transaction is over for it.
/// A rollback takes less time to arrive.
pub const PARTICIPATION_TIMEOUT: Duration = Duration::from_secs(4);

/// An action that the caller has to perform. Effects must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderedEffect {
    /// Write this change to disk, and then call [`Ordered::on_persisted`].
    Persist(LogChange),
    /// Send this step to a voter, and pass the answer to [`Ordered::on_vote`].
    Ask(NodeId, Step),
    /// Answer a leader.
    Answer(PeerCall, Vote),
    /// The slots up to this one are decided, and this node lacks some of them. Fetch them from the
    /// given node.
    Behind(NodeId, u64),
    /// The next slot is decided, and the decision is being written to disk. The deliveries of the
    /// slot's messages may become durable together with it.
    Reached(u64, Batch),
    /// The decision of a slot is durable here. Each slot is reported once, in order.
    Decided(u64, Batch),
    /// The slots up to this one have been skipped, and that is being written to disk.
    Skipping(u64),
    /// The skipping of the slots up to this one is durable.
    Skipped(u64),
    /// Forward these messages to the given leader or voter. Call [`Ordered::on_handed_over`] when
    /// the call has ended.
    HandOver(NodeId, Vec<Message>),
}

/// A function that returns whether everything in a frontier is delivered at this node.
pub type Ready<'a> = &'a dyn Fn(&Frontier) -> bool;

/// What to do when a disk write has become durable.
#[derive(Debug)]
enum AfterOrdered {
    /// Send this vote to a leader.
    Answer(PeerCall, Vote),
    /// Count this node's promise for its own ballot.
    OwnConfirm(Ballot),
    /// Count this node's acceptance of its own proposal for a slot.
    OwnReceived(Ballot, u64),
    Decided(u64, Batch),
    Skipped(u64),
}

impl AfterOrdered {
    /// Returns the slot for which the disk write stores an accepted batch, if it stores one.
    fn accepted_slot(&self) -> Option<u64> {
        match self {
            Self::OwnReceived(_, slot) | Self::Answer(_, Vote::Received { slot, .. }) => {
                Some(*slot)
            }
            Self::Answer(..) | Self::OwnConfirm(_) | Self::Decided(..) | Self::Skipped(_) => None,
        }
    }
}

/// A slot under a ballot. Values are ordered by ballot, and then by slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BallotSlot {
    ballot: Ballot,
    slot: u64,
}

/// The state of the ordered channel at one node.
#[derive(Debug)]
pub struct Ordered {
    me: NodeId,
    /// The voters of the next slot.
    epoch: Epoch,
    /// The highest ballot that this node has promised.
    promised: Option<Ballot>,
    /// The batches that this node has accepted for undecided slots.
    accepted: BTreeMap<u64, Accepted>,
    /// The last slot whose decision is on disk or is being written.
    decided: u64,
    /// The last slot whose batch was on this node's disk, as accepted, before it was decided here.
    last_accepted_early: u64,
    /// The highest Commit that this node has received.
    committed: Option<BallotSlot>,
    /// The sequence number of each sender's last message in the decided slots.
    ordered: BTreeMap<NodeId, u64>,
    /// The messages that wait to be ordered; at most twice [`MAX_WAITING`].
    waiting: BTreeMap<MessageId, Message>,
    /// Tracks those of the waiting messages that other nodes have forwarded here.
    forwarded: Forwarded,
    /// The epoch to propose next. It is set when the present epoch is sealed.
    next_epoch: Option<Epoch>,
    /// Set while this node leads or tries to.
    leader: Option<Leader>,
    /// The highest ballot that this node has heard of.
    highest_ballot: Option<Ballot>,
    /// The ballot of the leader that this node last heard from.
    followed: Option<Ballot>,
    /// When the election timer was last restarted, usually by a step of the leader.
    last_heard: Instant,
    /// From [`ELECTION_TIMEOUT`] to [`MAX_ELECTION_TIMEOUT`], without jitter.
    election_timeout: Duration,
    /// The longest step of the present transaction.
    longest_step: Duration,
    /// When to start a ballot; `None` until the jitter has been drawn.
    election_at: Option<Instant>,
    /// When to forward waiting messages to the leader.
    hand_over_at: Option<Instant>,
    /// When each waiting message was last handed over.
    handed_over_at: BTreeMap<MessageId, Instant>,
    /// Whether a call that hands messages over is in flight.
    is_handing_over: bool,
    /// When the status stops showing the transaction in which this node takes part. Votes do not
    /// depend on this.
    participates_until: Option<Instant>,
    /// This node's activities, for status reports. The replica adds the signals of catch-up.
    pub(super) transaction: Transaction,
    /// For each voter: the highest ballot of this node that it voted for, and the last slot that it
    /// accepted under that ballot.
    votes: BTreeMap<NodeId, BallotSlot>,
    /// Whether the caller allows this node to start ballots.
    may_lead: bool,
    /// How many consecutive slots that this node voted on held only its own messages or writes.
    own_slots: u32,
    /// Whether the caller would propose outcomes if this node led.
    has_writes: bool,
    /// Whether the last slot had no outcomes, so that waiting writes come before waiting messages.
    is_turn_of_writes: bool,
    /// For how many slots after the last decided one this node accepts batches; at most
    /// [`MAX_AHEAD`].
    pub(super) window: u64,
    /// For each disk write in flight, oldest first, what to do when it is durable.
    persists: VecDeque<Vec<AfterOrdered>>,
}

impl Ordered {
    /// Creates the channel of node `me` from the state on its disk. `founding` is the first epoch
    /// of its log. `durable.ordered` must cover all decided slots, including those that are not
    /// delivered.
    pub fn new(me: NodeId, founding: Epoch, durable: Remembered, now: Instant) -> Self {
        let Remembered {
            promised,
            accepted,
            decided,
            epoch,
            ordered,
            ..
        } = durable;
        Self {
            me,
            epoch: epoch.unwrap_or(founding),
            highest_ballot: promised,
            promised,
            accepted,
            decided,
            last_accepted_early: 0,
            committed: None,
            ordered,
            waiting: BTreeMap::new(),
            forwarded: Forwarded::default(),
            next_epoch: None,
            leader: None,
            followed: None,
            last_heard: now,
            election_timeout: ELECTION_TIMEOUT,
            longest_step: Duration::ZERO,
            election_at: None,
            hand_over_at: None,
            handed_over_at: BTreeMap::new(),
            is_handing_over: false,
            participates_until: None,
            transaction: Transaction::new(now),
            votes: BTreeMap::new(),
            may_lead: true,
            own_slots: 0,
            has_writes: false,
            is_turn_of_writes: true,
            window: MAX_AHEAD as u64,
            persists: VecDeque::new(),
        }
    }

    /// Allows or forbids this node to start ballots.
    pub fn set_may_lead(&mut self, may_lead: bool) {
        self.may_lead = may_lead;
    }

    fn may_start_ballot(&self) -> bool {
        self.may_lead && self.epoch.voters.contains(&self.me)
    }

    /// Returns the highest ballot that `node` is known to have started or voted for, and the last
    /// slot that it accepted under this node's ballots (0 for none).
    pub fn votes_of(&self, node: NodeId) -> (Option<Ballot>, u64) {
        let started = self.highest_ballot.filter(|ballot| ballot.node == node);
        match self.votes.get(&node) {
            Some(vote) => (started.max(Some(vote.ballot)), vote.slot),
            None => (started, 0),
        }
    }

    /// Returns the highest sequence number of `sender` among the waiting, accepted and ordered
    /// messages, or 0 if there is none.
    pub fn last_sequence_of(&self, sender: NodeId) -> u64 {
        let accepted = self
            .accepted
            .values()
            .flat_map(|accepted| accepted.batch.messages());
        let mut last = self.last_ordered(sender);
        for message in self.waiting.values().chain(accepted) {
            if message.id.sender == sender {
                last = last.max(message.id.sequence);
            }
        }
        last
    }

    /// Returns whether this node remembers a vote for `slot` under `ballot`: it has promised that
    /// ballot or a higher one, and it has accepted the slot or knows it to be decided.
    pub fn has_voted(&self, ballot: Ballot, slot: u64) -> bool {
        self.has_promised(ballot) && (slot <= self.decided || self.accepted.contains_key(&slot))
    }

    /// Returns whether this node has promised `ballot` or a higher one.
    pub fn has_promised(&self, ballot: Ballot) -> bool {
        self.promised.is_some_and(|promised| promised >= ballot)
    }

    /// Returns the last slot that this node knows to be decided.
    pub fn decided(&self) -> u64 {
        self.decided
    }

    /// Returns the last slot whose batch was on this node's disk before it was decided here. After
    /// a crash that loses the decision, the node still knows that the batch's messages may be in
    /// that slot.
    pub fn last_accepted_early(&self) -> u64 {
        self.last_accepted_early
    }

    /// Returns whether the disk holds `batch` as accepted for `slot`, and no write in flight may
    /// replace it.
    fn has_accepted_durably(&self, slot: u64, batch: &Batch) -> bool {
        let Some(accepted) = self.accepted.get(&slot) else {
            return false;
        };
        let mut in_flight = self.persists.iter().flatten();
        accepted.batch == *batch && in_flight.all(|after| after.accepted_slot() != Some(slot))
    }

    /// Returns whether a majority has confirmed this node's ballot.
    pub fn is_leader(&self) -> bool {
        let Some(leader) = &self.leader else {
            return false;
        };
        matches!(leader.phase, Phase::Steady | Phase::Updating { .. })
    }

    /// Returns the leader that this node follows, or this node itself if it has started a ballot.
    pub fn leader(&self) -> Option<NodeId> {
        if self.leader.is_some() {
            Some(self.me)
        } else {
            self.followed.map(|ballot| ballot.node)
        }
    }

    /// Returns whether no slot is decided here and no batch accepted.
    pub fn is_untouched(&self) -> bool {
        self.decided == 0 && self.accepted.is_empty()
    }

    /// Returns whether an accepted batch has a message.
    pub(super) fn has_accepted_messages(&self) -> bool {
        self.accepted
            .values()
            .any(|accepted| accepted.batch.messages().next().is_some())
    }

    /// Returns the messages that wait to be ordered.
    pub fn waiting(&self) -> impl Iterator<Item = &Message> {
        self.waiting.values()
    }

    /// Returns the message with this id, if it waits to be ordered.
    pub fn waiting_message(&self, id: MessageId) -> Option<&Message> {
        self.waiting.get(&id)
    }

    /// Returns whether a decided slot holds this message, or a later one of its sender.
    pub fn is_ordered(&self, id: MessageId) -> bool {
        self.ordered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// Returns the sequence number of the last message of `sender` in the decided slots, or 0 if
    /// there is none.
    pub(super) fn last_ordered(&self, sender: NodeId) -> u64 {
        self.ordered.get(&sender).copied().unwrap_or(0)
    }

    /// Queues a message that this node stores itself, unless the message is already ordered.
    pub fn on_message(&mut self, message: Message, now: Instant) {
        if self.is_ordered(message.id) {
            return;
        }
        // If a peer has forwarded the message too, it must no longer expire as a forwarded one.
        if let Some(earlier) = self.waiting.get(&message.id) {
            self.forwarded.remove(earlier);
        }
        self.enqueue(message, now);
    }

    /// Queues a message that the peer `from` has forwarded. Returns `false` if there is no room for
    /// it.
    pub(super) fn on_forwarded(&mut self, from: NodeId, message: Message, now: Instant) -> bool {
        let id = message.id;
        let is_stored_here = self.waiting.contains_key(&id) && !self.forwarded.contains(id);
        if is_stored_here || self.is_ordered(id) {
            return true;
        }

        // Of two different messages with one id, the one that comes from the sender itself wins.
        if from == id.sender
            && let Some(earlier) = self.waiting.get(&id)
            && *earlier != message
        {
            self.drop_waiting(id);
        }

        if !self.forwarded.admit(from, &message, now) {
            return false;
        }
        if !self.waiting.contains_key(&id) {
            self.enqueue(message, now);
        }
        true
    }

    /// Adds a message to the waiting ones, and schedules its hand-over to the leader.
    fn enqueue(&mut self, message: Message, now: Instant) {
        self.on_new_work(now);
        let is_new = self.waiting.insert(message.id, message).is_none();
        if is_new {
            self.transaction
                .on_signal(Signal::IncomingMessageArrived, now);
            if !self.is_handing_over {
                self.hand_over_at = Some(now);
            }
        }
    }

    /// Restarts the election timer if this node was idle. A leader is silent while there is nothing
    /// to order, so that time must not count.
    fn on_new_work(&mut self, now: Instant) {
        if !self.has_new_work() && self.epoch.voters.len() > 1 {
            self.last_heard = self.last_heard.max(now);
            self.election_at = None;
        }
    }

    /// Removes a message from those that wait to be ordered, and forgets that it was forwarded.
    fn drop_waiting(&mut self, id: MessageId) {
        self.handed_over_at.remove(&id);
        if let Some(message) = self.waiting.remove(&id) {
            self.forwarded.remove(&message);
        }
    }

    /// Sets the epoch that this node proposes when it leads. The present epoch must be sealed.
    /// `None` withdraws the proposal.
    pub fn propose_epoch(&mut self, next: Option<Epoch>) {
        let next = next.filter(|next| self.epoch.may_become(next));
        if self.next_epoch.is_some() != next.is_some() {
            // The election timer depends on whether there is a proposal.
            self.election_at = None;
        }
        self.next_epoch = next;
    }

    /// Handles a decided slot from a page of the log or from a rumor. Any slot but the next one is
    /// ignored.
    pub fn on_decided(
        &mut self,
        now: Instant,
        slot: u64,
        batch: Batch,
        out: &mut Vec<OrderedEffect>,
    ) {
        if slot == self.decided + 1 {
            self.learn_decision(now, slot, batch, out);
            self.decide_committed(now, out);
        }
    }

    /// Records the decision of the next slot, which another node has led.
    fn learn_decision(
        &mut self,
        now: Instant,
        slot: u64,
        batch: Batch,
        out: &mut Vec<OrderedEffect>,
    ) {
        self.transaction.on_signal(Signal::CommitReceived, now);
        self.participates_until = None;
        // `own_slots` counts consecutive slots that served only this node's clients.
        if batch.senders().any(|sender| sender != self.me) {
            self.own_slots = 0;
        }
        self.record_decision(slot, batch, out);
    }

    /// Applies the batch that was decided for the next slot, and starts writing the decision to
    /// disk.
    fn record_decision(&mut self, slot: u64, batch: Batch, out: &mut Vec<OrderedEffect>) {
        debug_assert_eq!(slot, self.decided + 1, "log slots must be decided in order");
        self.decided = slot;
        // Slots of messages and slots of ordered writes take turns, so that neither starves.
        self.is_turn_of_writes = batch.outcomes().is_none();
        if self.has_accepted_durably(slot, &batch) {
            self.last_accepted_early = slot;
        }
        self.accepted
            .retain(|accepted_slot, _| *accepted_slot > slot);

        // Adapt the election timeout to the time that this transaction took.
        self.election_timeout =
            (self.longest_step * 2).clamp(ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT);
        self.longest_step = Duration::ZERO;

        // A message has one position in the order. If a later batch repeats it, every node skips
        // the duplicate.
        if !is_planted(Bug::DeliveredTwice) {
            for message in batch.messages() {
                advance_if_next(&mut self.ordered, message);
                self.drop_ordered_messages(message.id.sender);
            }
        }

        if let Some(next) = batch.next_epoch(&self.epoch) {
            self.epoch = next;
            self.next_epoch = None;
            self.votes
                .retain(|voter, _| self.epoch.voters.contains(voter));
        }
        if let Some(leader) = &mut self.leader {
            leader.on_decided(slot);
        }

        self.persist(
            LogChange::Decide(slot, batch.clone(), self.epoch.clone()),
            AfterOrdered::Decided(slot, batch.clone()),
            out,
        );
        out.push(OrderedEffect::Reached(slot, batch));
    }

    /// Removes the waiting messages of `sender` up to its last ordered one: they are ordered, or
    /// never will be. Later ones go on waiting.
    fn drop_ordered_messages(&mut self, sender: NodeId) {
        let first = MessageId::ordered(sender, 0);
        let last = MessageId::ordered(sender, self.last_ordered(sender));
        while let Some((&id, _)) = self.waiting.range(first..=last).next() {
            self.drop_waiting(id);
        }
    }

    fn persist(&mut self, change: LogChange, after: AfterOrdered, out: &mut Vec<OrderedEffect>) {
        self.persists.push_back(vec![after]);
        out.push(OrderedEffect::Persist(change));
    }

    /// Handles the completion of the oldest disk write in flight, and does what waited for it.
    pub fn on_persisted(&mut self, now: Instant, ready: Ready<'_>, out: &mut Vec<OrderedEffect>) {
        for after in self.persists.pop_front().unwrap_or_default() {
            match after {
                AfterOrdered::Answer(call, vote) => out.push(OrderedEffect::Answer(call, vote)),
                AfterOrdered::Decided(slot, batch) => out.push(OrderedEffect::Decided(slot, batch)),
                AfterOrdered::Skipped(slot) => out.push(OrderedEffect::Skipped(slot)),
                AfterOrdered::OwnConfirm(ballot) => {
                    self.send_start(now, ballot, out);
                    // The leader is a voter too, and confirms its own ballot.
                    let accepted = self.accepted_from(self.decided + 1);
                    self.on_confirm(self.me, ballot, accepted, self.decided);
                    self.proceed(now, ready, out);
                }
                AfterOrdered::OwnReceived(ballot, slot) => {
                    self.on_received(now, self.me, ballot, slot, ready, out)
                }
            }
        }
    }

    /// Returns when to call [`Self::on_deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.leader.as_ref().and_then(Leader::deadline),
            self.election_deadline(),
            self.hand_over_deadline(),
            self.participates_until,
            self.forwarded.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether there is something to decide, and this node has no ballot of its own.
    fn needs_leader(&self) -> bool {
        self.has_work() && self.leader.is_none()
    }

    /// Returns when this node should check whether to start a ballot, or `None` if no leader is
    /// needed or this node may not become one.
    fn election_deadline(&self) -> Option<Instant> {
        if !self.needs_leader() || !self.may_start_ballot() {
            return None;
        }
        // `election_at` is drawn at random by `on_deadline`. Until then, return a time that has
        // passed, so that `on_deadline` is called.
        Some(self.election_at.unwrap_or(self.last_heard))
    }

    /// Returns when to forward waiting messages to the leader, or `None` if there are none or this
    /// node leads.
    fn hand_over_deadline(&self) -> Option<Instant> {
        if self.leader.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.hand_over_at
    }

    /// Undoes the backoff of elections, because the voters that seem alive are no majority. Ballots
    /// that fail for that reason say nothing about how slow the network is, and this node should be
    /// quick when the others return.
    pub fn on_minority(&mut self, now: Instant) {
        self.election_timeout = ELECTION_TIMEOUT;
        let latest = now + PARTICIPATION_TIMEOUT;
        if let Some(leader) = &mut self.leader {
            leader.rollback_at = leader.rollback_at.min(latest);
        }
        self.election_at = self.election_at.map(|at| at.min(latest));
    }

    /// Handles the timers that have expired: rolls back a ballot without a majority, starts a
    /// ballot if no leader is heard, and forwards waiting messages to the leader.
    pub fn on_deadline(
        &mut self,
        now: Instant,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<OrderedEffect>,
    ) {
        self.on_leader_deadline(now, out);
        for id in self.forwarded.poll_expired(now) {
            self.drop_waiting(id);
        }
        if self.participates_until.is_some_and(|until| until <= now) {
            self.participates_until = None;
            self.transaction.on_timeout(Role::Participant, now);
        }

        if !self.needs_leader() {
            return;
        }
        if self.may_start_ballot() && self.schedule_election(rng) <= now {
            self.start_ballot(now, out);
        } else if self.hand_over_deadline().is_some_and(|at| at <= now) {
            self.hand_over(now, rng, out);
        }
    }

    /// Returns when this node starts a ballot unless it hears from a leader. The time is drawn at
    /// the first call after the timer has been restarted.
    fn schedule_election(&mut self, rng: &mut ChaCha8Rng) -> Instant {
        if let Some(at) = self.election_at {
            return at;
        }
        let timeout = if self.epoch.voters.len() == 1 {
            // A single voter has no other voter to collide with.
            Duration::ZERO
        } else if self.next_epoch.is_some() {
            // No leader will do this work, and several voters that stop wait for each other.
            self.election_timeout / 4
        } else if self.has_new_work() {
            self.election_timeout
        } else {
            // Only an accepted batch is undecided. A new ballot must decide it if its leader has
            // failed, but that is not urgent.
            self.election_timeout.max(PARTICIPATION_TIMEOUT)
        };

        // The wait is one to two timeouts long, so that voters which miss the same leader do not
        // start together.
        let at = self.last_heard + timeout * rng.random_range(1000..2000_u32) / 1000;
        self.election_at = Some(at);
        at
    }

    /// Returns whether there is anything to decide.
    fn has_work(&self) -> bool {
        self.has_new_work() || !self.accepted.is_empty()
    }

    /// Returns whether there is anything to decide that no node has proposed yet, as far as this
    /// node knows.
    fn has_new_work(&self) -> bool {
        !self.waiting.is_empty() || self.next_epoch.is_some() || self.has_writes
    }

    /// Forwards waiting messages to the leader, unless they were forwarded recently. The next call
    /// waits for the answer to this one, or for [`ELECTION_TIMEOUT`].
    fn hand_over(&mut self, now: Instant, rng: &mut ChaCha8Rng, out: &mut Vec<OrderedEffect>) {
        self.hand_over_at = Some(now + ELECTION_TIMEOUT);
        let Some(target) = self.hand_over_target(rng) else {
            return;
        };
        let messages = self.messages_to_hand_over(now);
        if messages.is_empty() {
            return;
        }

        for message in &messages {
            self.handed_over_at.insert(message.id, now);
        }
        self.is_handing_over = true;
        out.push(OrderedEffect::HandOver(target, messages));
    }

    /// Returns the leader that this node follows, or else a random other voter. That voter either
    /// knows the leader or will start a ballot.
    fn hand_over_target(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        if let Some(ballot) = self.followed
            && ballot.node != self.me
        {
            return Some(ballot.node);
        }
        let others = self.epoch.others(self.me);
        if others.is_empty() {
            return None;
        }
        Some(others[rng.random_range(0..others.len())])
    }

    /// Returns the waiting messages that have not been forwarded recently, as many as fit into one
    /// call.
    fn messages_to_hand_over(&self, now: Instant) -> Vec<Message> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for (id, message) in &self.waiting {
            if messages.len() == MAX_BATCH || bytes > BATCH_BUDGET {
                break;
            }
            let is_due = self
                .handed_over_at
                .get(id)
                .is_none_or(|at| now.since(*at) >= ELECTION_TIMEOUT);
            if is_due && self.forwarded.may_relay(*id) {
                bytes += message.length();
                messages.push(message.clone());
            }
        }
        messages
    }

    /// Handles the end of the call that forwarded messages to the node `to`. Messages that arrived
    /// meanwhile may now follow.
    pub fn on_handed_over(&mut self, now: Instant, to: NodeId, was_answered: bool) {
        self.is_handing_over = false;
        self.hand_over_at = Some(now);
        // Stop following a leader that does not answer. Otherwise no ballot would ever start if the
        // leader is gone for good and only learners have messages to be ordered.
        if !was_answered && self.followed.is_some_and(|ballot| ballot.node == to) {
            self.followed = None;
        }
    }

    /// Makes all waiting messages due for forwarding at once, because the leader may have changed.
    fn hand_over_again(&mut self, now: Instant) {
        self.handed_over_at.clear();
        self.is_handing_over = false;
        self.hand_over_at = Some(now);
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(
            self.waiting.len() <= 2 * MAX_WAITING,
            "the number of waiting messages must stay within its limit"
        );
        assert!(
            self.handed_over_at
                .keys()
                .all(|id| self.waiting.contains_key(id)),
            "a message forwarded to the leader must still be waiting"
        );
        self.forwarded.check(&self.waiting);
        assert!(
            self.accepted.keys().all(|slot| *slot > self.decided),
            "accepted batches must be kept only for undecided slots"
        );
        assert!(
            self.promised <= self.highest_ballot,
            "the promised ballot must not exceed the highest ballot seen"
        );
        if let Some(leader) = &self.leader {
            assert!(
                self.promised >= Some(leader.ballot),
                "a leader must have promised its own ballot"
            );
        }
    }
}

#[cfg(test)]
mod tests;
