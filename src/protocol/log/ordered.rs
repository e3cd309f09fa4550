//! Total order broadcast with Multi-Paxos (the ordered channel): nodes agree on a batch of messages
//! for each slot (position) of the log.
//!
//! The algorithm is from Lamport, "Paxos Made Simple" (2001). The table below maps the names of our
//! steps to those of Paxos. The leader is called the **leader** and the acceptors are
//! **voters**. An epoch is one configuration of voters. Leader election is Paxos phase 1: a voter
//! with waiting messages starts a ballot if the leader is silent for too long
//! ([`ELECTION_TIMEOUT`]). One election covers all remaining slots of the epoch, so the winner only
//! runs phase 2, for one slot at a time.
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
//!    answers only after its vote is on disk. A leader writes its ballot to disk before it
//!    sends Start, so no ballot is used twice.
//! 3. In Confirm, voters report the batches that they have already accepted. For each slot, the
//!    leader proposes the reported batch with the highest ballot, or its own batch if no batch
//!    was reported.
//! 4. Each message is ordered only once, and a slot with an accepted batch is eventually decided.
//!
//! A leader may propose a message only after it has delivered the message's causal
//! dependencies. The caller supplies that check ([`Ready`]).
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
use crate::log::message::{Channel, Frontier, Message, MessageId};
use crate::log::transaction::{Line, Signal, Transaction};
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// Most messages of one batch.
pub const MAX_BATCH: usize = 1024;
/// Messages are added to a batch until it takes about this many bytes in a call.
pub const BATCH_BUDGET: usize = 1 << 20;
/// Most messages that wait here to be ordered: this many of this node's clients, and as many of
/// other nodes.
pub const MAX_WAITING: usize = 8192;
/// A voter accepts batches for this many slots after the last one that it knows decided. If it is
/// farther behind, it fetches the log first.
pub const MAX_AHEAD: usize = 64;
/// How long a voter with waiting messages hears nothing from a leader before it starts a
/// ballot. This timeout has jitter and doubles with each failed ballot. It is at least twice as
/// long as a step of the last transaction took, to suit distant nodes and slow disks. A leader
/// waits twice as long for a majority before it rolls back. A message that was handed over and
/// still waits is handed over again after this time.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest such timeout.
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(16);
/// How long a Commit waits for an Update to go along with: longer than one client takes from one
/// message to the next.
pub const COMMIT_DELAY: Duration = Duration::from_millis(5);
/// How long a leader waits before it repeats a step to a voter that had to catch up first.
const LAG_PAUSE: Duration = Duration::from_millis(100);
/// A voter takes over as leader when this many consecutive slots contain only messages or
/// writes of its own clients. This saves forwarding each of them to another node.
pub const TAKEOVER_SLOTS: u32 = 16;
/// If a participant hears nothing of its transaction for this long, the transaction is over for it.
/// A rollback takes less time to arrive.
pub const PARTICIPATION: Duration = Duration::from_secs(4);

/// What the caller has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderedEffect {
    /// Make this durable. Report that with [`Ordered::on_persisted`], in the same order.
    Persist(LogChange),
    /// Send this step to a voter, and pass the answer to [`Ordered::on_vote`].
    Ask(NodeId, Step),
    /// Answer a leader.
    Answer(PeerCall, Vote),
    /// The slots up to that one are decided, and this node lacks some of them. Fetch them from that
    /// node.
    Behind(NodeId, u64),
    /// The next slot is decided, and its decision is on its way to the disk. What the slot delivers
    /// may become durable together with it.
    Reached(u64, Batch),
    /// The decision of a slot is durable here. Each slot is reported once, in order.
    Decided(u64, Batch),
    /// The slots up to that one were passed over, and that is on its way to the disk.
    Skipping(u64),
    /// That is durable now.
    Skipped(u64),
    /// Hand these messages over to that node, a leader or a voter. Report the end of the call
    /// with [`Ordered::on_handed_over`].
    HandOver(NodeId, Vec<Message>),
}

/// Whether everything in a frontier is delivered at this node.
pub type Ready<'a> = &'a dyn Fn(&Frontier) -> bool;

/// What to do when a persist is durable.
#[derive(Debug)]
enum AfterOrdered {
    Answer(PeerCall, Vote),
    OwnConfirm(Ballot),
    OwnReceived(Ballot, u64),
    Decided(u64, Batch),
    Skipped(u64),
}

/// The state of the ordered channel at one node.
#[derive(Debug)]
pub struct Ordered {
    me: NodeId,
    epoch: Epoch,
    promised: Option<Ballot>,
    accepted: BTreeMap<u64, Accepted>,
    /// The last slot whose decision is on disk or on its way there.
    decided: u64,
    /// The last slot whose batch was on this node's disk, as accepted, before it was decided here.
    last_accepted_early: u64,
    /// The greatest ballot of which this node heard a Commit, and the last slot that it committed.
    committed: Option<(Ballot, u64)>,
    ordered: BTreeMap<NodeId, u64>,
    /// Messages that wait for a place in the order; at most twice [`MAX_WAITING`].
    waiting: BTreeMap<MessageId, Message>,
    /// Those of them that other nodes handed over.
    forwarded: Forwarded,
    /// The epoch to propose next. It is set when the present epoch is sealed.
    next_epoch: Option<Epoch>,
    leader: Option<Leader>,
    /// The greatest ballot heard of.
    seen: Option<Ballot>,
    /// The ballot that this node follows: that of the leader that it heard last.
    followed: Option<Ballot>,
    heard: Instant,
    silence: Duration,
    /// The longest step of the present transaction.
    step: Duration,
    ballot_at: Option<Instant>,
    hand_over_at: Option<Instant>,
    /// When each waiting message was last handed over.
    handed: BTreeMap<MessageId, Instant>,
    /// Whether a call that hands messages over is under way.
    handing: bool,
    /// When the status no longer shows the transaction that this node takes part in. Votes do not
    /// depend on this.
    participates_until: Option<Instant>,
    /// What is under way, in the states of the founding table. The replica adds signals about
    /// updates that this node asks for or sends.
    pub(super) transaction: Transaction,
    /// For each voter: the greatest ballot of this node that it voted for, and the last slot that
    /// it accepted under that ballot.
    votes: BTreeMap<NodeId, (Ballot, u64)>,
    /// Whether this node starts no ballot, because it does not know yet whether it remembers all
    /// its votes.
    silent: bool,
    /// How many slots in a row that this node voted on had messages or writes, all of them its own.
    own_slots: u32,
    /// Whether the caller would propose outcomes if this node led.
    has_writes: bool,
    /// Whether the last slot had no outcomes, so that waiting writes come before waiting messages.
    is_turn_of_writes: bool,
    /// For how many slots after the last decided one this node accepts batches; at most
    /// [`MAX_AHEAD`].
    pub(super) window: u64,
    disk: VecDeque<Vec<AfterOrdered>>,
}

impl Ordered {
    /// A node with what its disk remembers, where `ordered` names the last message of each sender
    /// in all decided slots, delivered or not. `founding` is the first epoch of its log.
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
            seen: promised,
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
            heard: now,
            silence: ELECTION_TIMEOUT,
            step: Duration::ZERO,
            ballot_at: None,
            hand_over_at: None,
            handed: BTreeMap::new(),
            handing: false,
            participates_until: None,
            transaction: Transaction::new(now),
            votes: BTreeMap::new(),
            silent: false,
            own_slots: 0,
            has_writes: false,
            is_turn_of_writes: true,
            window: MAX_AHEAD as u64,
            disk: VecDeque::new(),
        }
    }

    /// Sets whether this node starts no ballots.
    pub fn set_silent(&mut self, silent: bool) {
        self.silent = silent;
    }

    fn may_start(&self) -> bool {
        !self.silent && self.epoch.voters.contains(&self.me)
    }

    /// What this node has seen of another one's votes: its greatest ballot, as leader or
    /// voter, and the last slot accepted under it.
    pub fn votes_of(&self, node: NodeId) -> (Option<Ballot>, u64) {
        let (voted, slot) = self
            .votes
            .get(&node)
            .map_or((None, 0), |(ballot, slot)| (Some(*ballot), *slot));
        (voted.max(self.seen.filter(|seen| seen.node == node)), slot)
    }

    /// The greatest number of a sender's messages that is known here.
    pub fn last_of(&self, sender: NodeId) -> u64 {
        let accepted = self
            .accepted
            .values()
            .flat_map(|accepted| accepted.batch.messages())
            .map(|message| message.id);
        let known = self
            .waiting
            .keys()
            .copied()
            .chain(accepted)
            .filter(|id| id.sender == sender)
            .map(|id| id.sequence)
            .max();
        known.max(self.ordered.get(&sender).copied()).unwrap_or(0)
    }

    /// Whether this node remembers that it gave such a vote: it promised that ballot or a greater
    /// one, and it accepted that slot or knows it decided.
    pub fn has_voted(&self, ballot: Option<Ballot>, slot: u64) -> bool {
        ballot <= self.promised && (slot <= self.decided || self.accepted.contains_key(&slot))
    }

    /// The last slot known decided.
    pub fn decided(&self) -> u64 {
        self.decided
    }

    /// The last slot whose batch was on this node's disk before it was decided here. After a crash
    /// that loses the decision, the node still knows that the batch's messages may be in that slot.
    pub fn last_accepted_early(&self) -> u64 {
        self.last_accepted_early
    }

    /// Whether the disk has that batch as accepted for the slot, and no other one is on its way
    /// there.
    fn has_accepted_durably(&self, slot: u64, batch: &Batch) -> bool {
        let accepts = |then: &AfterOrdered| match then {
            AfterOrdered::OwnReceived(_, of)
            | AfterOrdered::Answer(_, Vote::Received { slot: of, .. }) => *of == slot,
            AfterOrdered::Answer(..)
            | AfterOrdered::OwnConfirm(_)
            | AfterOrdered::Decided(..)
            | AfterOrdered::Skipped(_) => false,
        };
        self.accepted
            .get(&slot)
            .is_some_and(|accepted| accepted.batch == *batch)
            && !self.disk.iter().flatten().any(accepts)
    }

    /// Whether this node's ballot is confirmed by a majority.
    pub fn is_leader(&self) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| !matches!(leader.phase, Phase::Starting(_)))
    }

    /// The leader that this node follows: itself if it leads.
    pub fn leader(&self) -> Option<NodeId> {
        if self.leader.is_some() {
            Some(self.me)
        } else {
            self.followed.map(|ballot| ballot.node)
        }
    }

    /// Whether no slot is decided here and no batch accepted.
    pub fn is_untouched(&self) -> bool {
        self.decided == 0 && self.accepted.is_empty()
    }

    /// Whether an accepted batch has a message.
    pub(super) fn has_accepted_messages(&self) -> bool {
        self.accepted
            .values()
            .any(|accepted| accepted.batch.messages().next().is_some())
    }

    /// The messages that wait to be ordered.
    pub fn waiting(&self) -> impl Iterator<Item = &Message> {
        self.waiting.values()
    }

    /// A message that waits to be ordered.
    pub fn known(&self, id: MessageId) -> Option<&Message> {
        self.waiting.get(&id)
    }

    /// Whether a message has its place in the order.
    pub fn is_ordered(&self, id: MessageId) -> bool {
        self.ordered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// The number of this node's last message in the order.
    pub fn own(&self) -> u64 {
        self.last_ordered(self.me)
    }

    /// The number of a sender's last message in the order.
    pub(super) fn last_ordered(&self, sender: NodeId) -> u64 {
        self.ordered.get(&sender).map_or(0, |last| *last)
    }

    /// A message that this node stores itself is to be ordered.
    pub fn on_message(&mut self, message: Message, now: Instant) {
        if !self.is_ordered(message.id) {
            if let Some(guest) = self.waiting.get(&message.id) {
                self.forwarded.remove(guest);
            }
            self.wait(message, now);
        }
    }

    /// A message that `from` handed over is to be ordered. Returns whether there is room for it.
    pub(super) fn on_guest(&mut self, from: NodeId, message: Message, now: Instant) -> bool {
        let is_own = self.waiting.contains_key(&message.id) && !self.forwarded.has(message.id);
        if is_own || self.is_ordered(message.id) {
            return true;
        }
        // There are two messages with one name. The one that comes from its sender counts.
        if from == message.id.sender
            && self
                .waiting
                .get(&message.id)
                .is_some_and(|held| *held != message)
        {
            self.drop_waiting(message.id);
        }
        let has_place = self.forwarded.on_came(from, &message, now);
        if has_place && !self.waiting.contains_key(&message.id) {
            self.wait(message, now);
        }
        has_place
    }

    fn wait(&mut self, message: Message, now: Instant) {
        self.on_new_work(now);
        if self.waiting.insert(message.id, message).is_none() {
            self.transaction
                .on_signal(Signal::IncomingMessageArrived, now);
            if !self.handing {
                self.hand_over_at = Some(now);
            }
        }
    }

    /// The election timeout begins when there is something to order.
    fn on_new_work(&mut self, now: Instant) {
        if !self.has_new() && self.epoch.voters.len() > 1 {
            (self.heard, self.ballot_at) = (self.heard.max(now), None);
        }
    }

    fn drop_waiting(&mut self, id: MessageId) {
        self.handed.remove(&id);
        if let Some(message) = self.waiting.remove(&id) {
            self.forwarded.remove(&message);
        }
    }

    /// This epoch is sealed, so `next` may follow. Only a leader proposes it. `None` withdraws
    /// the proposal.
    pub fn propose_epoch(&mut self, next: Option<Epoch>) {
        self.next_epoch = next.filter(|next| self.epoch.may_become(next));
    }

    /// Another node says that a slot is decided, in a page of the log or in a rumor.
    pub fn on_decided(
        &mut self,
        now: Instant,
        slot: u64,
        batch: Batch,
        out: &mut Vec<OrderedEffect>,
    ) {
        if slot == self.decided + 1 {
            self.decide(now, slot, batch, out);
            self.decide_committed(now, out);
        }
    }

    /// Records a decision that came from another node.
    fn decide(&mut self, now: Instant, slot: u64, batch: Batch, out: &mut Vec<OrderedEffect>) {
        self.transaction.on_signal(Signal::CommitReceived, now);
        self.participates_until = None;
        if batch.senders().any(|sender| sender != self.me) {
            self.own_slots = 0;
        }
        self.record(slot, batch, out);
    }

    /// Records the batch that was decided for the next slot.
    ///
    /// A message has one position in the order. If a later batch repeats it, every node skips the
    /// duplicate ([`advance_if_next`]).
    fn record(&mut self, slot: u64, batch: Batch, out: &mut Vec<OrderedEffect>) {
        debug_assert_eq!(slot, self.decided + 1, "log slots must be decided in order");
        (self.decided, self.is_turn_of_writes) = (slot, batch.outcomes().is_none());
        if self.has_accepted_durably(slot, &batch) {
            self.last_accepted_early = slot;
        }
        self.silence =
            (std::mem::take(&mut self.step) * 2).clamp(ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT);
        self.accepted.retain(|accepted, _| *accepted > slot);
        for message in batch
            .messages()
            .filter(|_| !is_planted(Bug::DeliveredTwice))
        {
            advance_if_next(&mut self.ordered, message);
            self.forget_ordered(message.id.sender);
        }
        if let Some(next) = batch.next_epoch(&self.epoch) {
            self.epoch = next;
            self.next_epoch = None;
            self.votes
                .retain(|voter, _| self.epoch.voters.contains(voter));
        }
        if let Some(leader) = &mut self.leader {
            leader.reported.retain(|reported, _| *reported > slot);
            // The slot that this node proposes for is decided, by this node or another one.
            if matches!(leader.phase, Phase::Updating { slot: proposed, .. } if proposed <= slot) {
                leader.phase = Phase::Steady;
            }
        }
        self.persist(
            LogChange::Decide(slot, batch.clone(), self.epoch.clone()),
            AfterOrdered::Decided(slot, batch.clone()),
            out,
        );
        out.push(OrderedEffect::Reached(slot, batch));
    }

    /// Removes a sender's waiting messages up to its last one in the order: they are ordered, or
    /// never will be. Later ones go on waiting.
    fn forget_ordered(&mut self, sender: NodeId) {
        let last = self.last_ordered(sender);
        let [first, last] = [0, last].map(|sequence| MessageId {
            sender,
            channel: Channel::Ordered,
            sequence,
        });
        while let Some(id) = self.waiting.range(first..=last).next().map(|(id, _)| *id) {
            self.drop_waiting(id);
        }
    }

    fn persist(&mut self, change: LogChange, then: AfterOrdered, out: &mut Vec<OrderedEffect>) {
        self.disk.push_back(vec![then]);
        out.push(OrderedEffect::Persist(change));
    }

    /// The oldest persist that was not reported yet is durable.
    pub fn on_persisted(&mut self, now: Instant, ready: Ready<'_>, out: &mut Vec<OrderedEffect>) {
        for then in self.disk.pop_front().unwrap_or_default() {
            match then {
                AfterOrdered::Answer(call, vote) => out.push(OrderedEffect::Answer(call, vote)),
                AfterOrdered::Decided(slot, batch) => out.push(OrderedEffect::Decided(slot, batch)),
                AfterOrdered::Skipped(slot) => out.push(OrderedEffect::Skipped(slot)),
                AfterOrdered::OwnConfirm(ballot) => {
                    self.ask_for_ballot(now, ballot, out);
                    self.on_confirm(
                        self.me,
                        ballot,
                        self.accepted_from(self.decided + 1),
                        self.decided,
                    );
                    self.proceed(now, ready, out);
                }
                AfterOrdered::OwnReceived(ballot, slot) => {
                    self.on_received(now, self.me, ballot, slot, ready, out)
                }
            }
        }
    }

    /// When to call [`Self::on_deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        let busy = self
            .leader
            .as_ref()
            .filter(|leader| leader.phase != Phase::Steady)
            .map(|leader| leader.until);
        let waits = self.wants() && self.leader.is_none();
        let ballot = self
            .ballot_at
            .or(Some(self.heard))
            .filter(|_| waits && self.may_start());
        let hand_over = self
            .hand_over_at
            .filter(|_| waits && !self.waiting.is_empty());
        let unannounced = self
            .leader
            .as_ref()
            .and_then(|leader| leader.unannounced)
            .map(|(_, until)| until);
        let again = self
            .leader
            .as_ref()
            .and_then(|leader| leader.lagging.values().min().copied());
        [
            busy,
            unannounced,
            again,
            ballot,
            hand_over,
            self.participates_until,
            self.forwarded.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The voters that seem alive are no majority. Their silence says nothing about how slow the
    /// others are, so this node waits no longer than usual between its ballots, nor for the end of
    /// one that it has begun already.
    pub fn on_minority(&mut self, now: Instant) {
        self.silence = ELECTION_TIMEOUT;
        let deadlines = self
            .leader
            .iter_mut()
            .map(|leader| &mut leader.until)
            .chain(&mut self.ballot_at);
        deadlines.for_each(|deadline| *deadline = (now + PARTICIPATION).min(*deadline));
    }

    /// Does what is due: rolls back a ballot without a majority, starts a ballot if there is no
    /// leader, and hands messages over.
    ///
    /// A slot with an accepted batch is eventually decided, even if the leader fails and no
    /// other message is waiting: a voter that hears nothing more about the batch starts a new
    /// ballot.
    pub fn on_deadline(
        &mut self,
        now: Instant,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<OrderedEffect>,
    ) {
        if self
            .leader
            .as_ref()
            .is_some_and(|leader| leader.phase != Phase::Steady && leader.until <= now)
        {
            self.roll_back(now, out);
        }
        if self
            .leader
            .as_ref()
            .and_then(|leader| leader.unannounced)
            .is_some_and(|(_, until)| until <= now)
        {
            self.send_commit(out);
        }
        self.ask_lagging_again(now, out);
        self.forwarded
            .gone(now)
            .into_iter()
            .for_each(|id| self.drop_waiting(id));
        if self.participates_until.is_some_and(|until| until <= now) {
            self.participates_until = None;
            self.transaction.on_timeout(Line::Participant, now);
        }
        if !self.wants() || self.leader.is_some() {
            return;
        }
        if self.may_start() {
            let silence = match self.epoch.voters.len() {
                // A single voter has no other voter to collide with.
                1 => Duration::ZERO,
                _ if self.has_new() => self.silence,
                _ => self.silence.max(PARTICIPATION),
            };
            // The wait is one to two timeouts long, so that voters which miss the same leader
            // do not start together.
            let at = *self.ballot_at.get_or_insert_with(|| {
                self.heard + silence * rng.random_range(1000..2000_u32) / 1000
            });
            if at <= now {
                return self.start(now, out);
            }
        }
        if self.hand_over_at.is_some_and(|at| at <= now) && !self.waiting.is_empty() {
            self.hand_over(now, rng, out);
        }
    }

    /// Whether there is anything to decide.
    fn wants(&self) -> bool {
        self.has_new() || !self.accepted.is_empty()
    }

    /// Whether there is anything to decide that no node has proposed yet, as far as this node
    /// knows.
    fn has_new(&self) -> bool {
        !self.waiting.is_empty() || self.next_epoch.is_some() || self.has_writes
    }

    /// Hands over the messages that were not handed over lately, as many as fit. The next call
    /// waits for the answer, or for [`ELECTION_TIMEOUT`].
    fn hand_over(&mut self, now: Instant, rng: &mut ChaCha8Rng, out: &mut Vec<OrderedEffect>) {
        self.hand_over_at = Some(now + ELECTION_TIMEOUT);
        let others = self.epoch.others(self.me);
        let to = self
            .followed
            .map(|ballot| ballot.node)
            .filter(|node| *node != self.me);
        // A node that does not know the leader picks any voter. That one knows the leader
        // or will start a ballot.
        let Some(to) =
            to.or_else(|| (!others.is_empty()).then(|| others[rng.random_range(0..others.len())]))
        else {
            return;
        };
        let mut bytes = 0;
        let fits = |message: &&Message| {
            let before = bytes;
            bytes += message.length();
            before <= BATCH_BUDGET
        };
        let due = |message: &&Message| {
            self.forwarded.goes_on(message.id)
                && self
                    .handed
                    .get(&message.id)
                    .is_none_or(|at| now.since(*at) >= ELECTION_TIMEOUT)
        };
        let messages: Vec<Message> = self
            .waiting
            .values()
            .filter(due)
            .take(MAX_BATCH)
            .take_while(fits)
            .cloned()
            .collect();
        if messages.is_empty() {
            return;
        }
        self.handed
            .extend(messages.iter().map(|message| (message.id, now)));
        self.handing = true;
        out.push(OrderedEffect::HandOver(to, messages));
    }

    /// The call that handed messages over to that node was answered or failed. Messages that came
    /// meanwhile may follow. If the node did not answer, this node no longer follows it. Otherwise
    /// no ballot would ever start if the leader is gone for good and only learners have
    /// messages to be ordered.
    pub fn on_handed_over(&mut self, now: Instant, to: NodeId, answered: bool) {
        (self.handing, self.hand_over_at) = (false, Some(now));
        self.followed = self.followed.filter(|ballot| answered || ballot.node != to);
    }

    /// The leader may have changed: all waiting messages are handed over again.
    fn hand_over_anew(&mut self, now: Instant) {
        self.handed.clear();
        (self.handing, self.hand_over_at) = (false, Some(now));
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        assert!(
            self.waiting.len() <= 2 * MAX_WAITING,
            "the number of waiting messages must stay within its limit"
        );
        assert!(
            self.handed.keys().all(|id| self.waiting.contains_key(id)),
            "a message forwarded to the leader must still be waiting"
        );
        self.forwarded.check(&self.waiting);
        assert!(
            self.accepted.keys().all(|slot| *slot > self.decided),
            "accepted batches must be kept only for undecided slots"
        );
        assert!(
            self.promised <= self.seen,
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
