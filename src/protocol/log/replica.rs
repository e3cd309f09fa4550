//! One node's replica of the log. It combines causal broadcast, Multi-Paxos and their supporting
//! state machines behind one interface.
//!
//! | state machine | responsibility |
//! |---|---|
//! | [`Causal`], [`Ordered`] | the two channels: causal broadcast and Multi-Paxos |
//! | `Delivery` | merges them into this node's delivery order |
//! | `SendQueue` | batches outgoing messages for each peer |
//! | `Asking`, `Sending` | catch-up: fetch and serve missing parts of the log |
//! | `Reconfiguration` | changes the set of voters |
//! | `Forks` | detects peers whose log has diverged |
//!
//! Every node keeps all messages. Of the slots that order writes, it keeps only the [`Tail`].
//!
//! Invariants:
//!
//! 1. Each log has a random id, and nodes that started separately can belong to different logs. A
//!    node exchanges no messages or log entries with the nodes of another log.
//! 2. A node that belongs to no log stores its clients' messages, and sends them after it joins
//!    one.
//! 3. A node switches to another log only on an operator's command, after a recovery, or if it
//!    believes that its current log holds no message.
//! 4. After startup a node is fenced until it has caught up: it does not vote, and it stores its
//!    clients' messages without sending them. See `fence`.
//! 5. An action that depends on a change to the durable state waits until that change is on disk.
//!    Disk writes are reported as complete in the order in which they were requested.
//! 6. A client may learn the position of its ordered message before the delivery is durable,
//!    provided that the message's Paxos batch is on this node's disk. After a crash, the node
//!    delivers that batch again before any of its own new causal messages, so they cannot overtake
//!    the client's message.

mod catching_up;
mod fence;
mod forks;
mod inbound;
mod joining;
mod names;
mod readers;
mod routing;
mod voters;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use fence::Speech;
use forks::Forks;
use names::MessageNames;
use rand::rngs::ChaCha8Rng;
use uuid::Uuid;

use crate::calls::PeerCall;
use crate::log::asking::{Asking, SessionId};
use crate::log::causal::{self, Causal};
use crate::log::chain::{Fork, Link};
use crate::log::delivery::Delivery;
use crate::log::disk::{Founding, LogChange, LogStore, Order, Owner, Place, Remembered};
use crate::log::epoch::Epoch;
use crate::log::message::{Body, Channel, Message, MessageId};
use crate::log::ordered::{self, Batch, Ordered};
use crate::log::reconfiguration::Reconfiguration;
use crate::log::rpc::{Ask, Head, Holdings, LogAnswer, LogCall};
use crate::log::send_queue::SendQueue;
use crate::log::sending::Sending;
use crate::log::tail::{Retention, Tail};
use crate::log::transaction::Transaction;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::first_eight;
use crate::model::time::{Instant, Now};

/// How many other nodes a node passes a rumor to.
pub const FAN_OUT: usize = 4;
/// If there are at most this many other nodes, a voter itself tells all of them what it has. If
/// there are more, they hear it as a rumor. With seven voters, each node then gets as many calls as
/// with a rumor of the message and one of its delivery.
pub const MAX_NOTIFIED: usize = 32;
/// How many members besides the voters a node asks how far they are when it synchronises.
const ASKED_BESIDE: usize = 4;
/// A sender that sent nothing for this long is compared only when all senders are.
const LATELY: Duration = Duration::from_secs(60);
/// A list of undelivered messages ends when their bodies have this many bytes. It always has room
/// for one message.
pub const UNDELIVERED_BUDGET: usize = 4 << 20;
/// A node requests no page while this many persists are under way.
const MAX_UNDER_WAY: usize = 32;

/// What the replica sees of the network.
pub trait Network {
    /// Whether that node is believed alive.
    fn is_live(&self, node: NodeId) -> bool;

    /// After what silence a voter loses its vote though nobody takes it: an operator said that it
    /// will not come back. `None` for all others.
    fn vacated_after(&self, node: NodeId) -> Option<Duration>;

    /// Whether that node has answered this one at its address, and is no mere reader of the log.
    fn has_met(&self, node: NodeId) -> bool;

    /// Whether that node, which may be this one, needs a relay.
    fn is_hidden(&self, _node: NodeId) -> bool {
        false
    }

    /// The zone of that node, which may be this one, if it is known to have one.
    fn zone(&self, _node: NodeId) -> Option<&str> {
        None
    }

    /// The name under which that node takes a place. All nodes of a guest share one.
    fn account(&self, node: NodeId) -> NodeId {
        node
    }

    /// At most `n` random live peers.
    fn few(&self, n: usize, rng: &mut ChaCha8Rng) -> Vec<NodeId>;

    /// All live peers that have answered this node; `None` if there are more than `most`.
    fn all(&self, most: usize) -> Option<Vec<NodeId>>;

    /// At most `n` live peers to which this node passes rumors on. They stay the same while the
    /// same nodes live. They are chosen so that all nodes know a rumor after log n (count of nodes)
    /// steps.
    fn next(&self, n: usize) -> Vec<NodeId>;
}

/// What the replica needs with every input.
pub struct World<'a> {
    /// The time.
    pub now: Now,
    /// A source of random numbers.
    pub rng: &'a mut ChaCha8Rng,
    /// The network.
    pub network: &'a dyn Network,
    /// The committed state.
    pub store: &'a dyn LogStore,
}

/// Why a client's message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Full {
    /// Too many messages wait to be delivered.
    #[error("too many messages are waiting for delivery")]
    Pending,
    /// The node is about to belong to another log.
    #[error("this node is still joining the network's message history")]
    Joining,
}

/// What a call was about. The caller returns it with the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogPurpose {
    /// Messages and slots from the send queue.
    News,
    /// A leader's step.
    Step,
    /// Messages handed over.
    HandOver,
    /// How far a node is.
    Versions(SessionId),
    /// A page.
    Page(SessionId),
    /// A request to become a voter.
    Promote,
    /// What a voter has, in that epoch.
    Holdings(u64),
    /// A link of the chain. The answer must leave at most this many slots in question.
    Link(u64),
}

/// What the caller has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Make these changes durable together. Report that with [`Replica::on_persisted`], in the same
    /// order.
    Persist(Vec<LogChange>),
    /// Call that node. Report the answer with [`Replica::on_answer`].
    Call(NodeId, LogCall, LogPurpose),
    /// Answer a peer.
    Answer(PeerCall, LogAnswer),
    /// A client's message is durable.
    Accepted(MessageId),
    /// These undelivered messages of this node get new names in the log that it joins.
    Renamed(BTreeMap<MessageId, MessageId>),
    /// A message of this node has its final place in the common order, and everything before it is
    /// here. The persist that follows contains its delivery. Only reported if the disk has the
    /// batch already.
    Ordered(MessageId, Order),
    /// The delivery of a message is durable. Each message is reported once, in this node's order.
    Delivered(Place),
    /// This node belongs to that log now.
    Joined(Founding),
    /// That node belongs to another log, and this node stays in its own. The other node may still
    /// come over.
    Apart(NodeId, Founding),
    /// This node found a fork, or learned more about one.
    Forked(Fork),
}

/// What to do when a persist is durable.
#[derive(Debug)]
enum Then {
    /// With the place of the message that this persist delivers, if there is one.
    Causal(Option<Place>),
    Ordered,
    Delivered(Vec<Place>),
    OwnOrdered(Message),
    Holdings(Option<PeerCall>, Holdings),
    /// With the new names of this node's undelivered messages.
    Join(Founding, BTreeMap<MessageId, MessageId>),
    Released,
    Forgotten,
    CaughtUp(u64),
}

/// One node's part in the log.
#[derive(Debug)]
pub struct Replica {
    me: NodeId,
    founding: Option<Founding>,
    left: BTreeSet<Uuid>,
    joining: bool,
    causal: Causal,
    ordered: Ordered,
    delivery: Delivery,
    send_queue: SendQueue,
    asking: Asking,
    sending: Sending,
    reconfiguration: Reconfiguration,
    forks: Forks,
    /// The names of this node's ordered messages.
    names: MessageNames,
    /// The ids under which messages are this node's own.
    owner: Owner,
    /// Whether the disk has `owner`.
    owned: bool,
    /// What this node withholds for now.
    speech: Speech,
    disk: VecDeque<Then>,
    /// When each sender's last message was delivered here, for the senders of the last minute.
    lately: BTreeMap<NodeId, Instant>,
    seek_at: Instant,
    /// The voter to ask to become a voter.
    usher: Option<NodeId>,
    /// The epoch in which this node gives up its vote.
    retires: Option<u64>,
    fitness: voters::Fitness,
    /// Voters of the first epoch that were heard to belong to another log.
    gone_over: BTreeSet<NodeId>,
    /// Whether this node seeks a vote, and keeps one that it has.
    wants_vote: bool,
    tail: Tail,
    /// How far the records follow the log.
    progress: writes::Progress,
}

impl Replica {
    /// A node with what its disk remembers. It adds no voter when `max_voters` nodes vote.
    pub fn new(
        me: NodeId,
        max_voters: usize,
        store: &dyn LogStore,
        now: Instant,
    ) -> Result<Self, StoreError> {
        let remembered = store.remembered()?;
        let mut decided = VecDeque::new();
        let mut last = remembered.slot;
        while last < remembered.decided {
            // The log may end with a hole.
            let (slot, batch) = store
                .slots(last + 1, 1)?
                .pop()
                .unwrap_or((remembered.decided, Batch::default()));
            decided.push_back((slot, batch));
            last = slot;
        }
        let epoch = remembered
            .epoch
            .clone()
            .or_else(|| remembered.founding.map(|founding| founding.epoch()))
            .unwrap_or_default();
        let mut ordered = remembered.ordered.clone();
        for message in decided.iter().flat_map(|(_, batch)| batch.messages()) {
            ordered::advance_if_next(&mut ordered, message);
        }
        let owner = fence::owner(me, &remembered);
        let (speech, kept) = Speech::new(me, &remembered);
        let (kept_ordered, kept_causal): (Vec<Message>, Vec<Message>) = kept
            .into_iter()
            .partition(|message| message.id.channel == Channel::Ordered);
        let own = kept_ordered
            .iter()
            .filter(|message| message.id.sender == me)
            .map(|message| message.id.sequence)
            .max();
        let last = own
            .max(speech.last_ordered())
            .max(ordered.get(&me).copied())
            .unwrap_or(0);
        let answered = answered(&remembered, &decided, &kept_ordered);
        let mut asking = Asking::default();
        asking.doubt(now);
        let mut replica = Self {
            me,
            founding: remembered.founding,
            left: remembered.left.clone(),
            wants_vote: true,
            tail: Tail::load(store, now)?,
            progress: writes::Progress::new(&remembered),
            joining: false,
            names: MessageNames::new(me, last),
            owned: remembered
                .owner
                .as_ref()
                .is_some_and(|owner| owner.node == me),
            owner: owner.clone(),
            speech,
            causal: Causal::new(
                me,
                epoch.clone(),
                causal_memory(&owner, &remembered, kept_causal),
                now,
            ),
            forks: Forks::new(store.link(remembered.decided)?.unwrap_or(Link::START)),
            delivery: Delivery::new(&remembered, decided),
            ordered: Ordered::new(
                me,
                epoch,
                Remembered {
                    ordered,
                    ..remembered
                },
                now,
            ),
            send_queue: SendQueue::default(),
            asking,
            sending: Sending::default(),
            reconfiguration: Reconfiguration::new(max_voters),
            disk: VecDeque::new(),
            lately: BTreeMap::new(),
            seek_at: now,
            usher: None,
            retires: None,
            fitness: voters::Fitness::Fit,
            gone_over: BTreeSet::new(),
        };
        for message in kept_ordered {
            replica.ordered.on_message(message, now);
        }
        replica.ordered.set_silent(true);
        replica.causal.fall_silent();
        replica.causal.follow(answered);
        Ok(replica)
    }

    /// The same, with other settings than the default: whether the node wants a vote, and how much
    /// it keeps.
    #[must_use]
    pub fn with(mut self, wants_vote: bool, retention: Retention) -> Self {
        (self.wants_vote, self.tail.retention, self.ordered.window) =
            (wants_vote, retention, retention.slots);
        self
    }

    /// The log that this node belongs to.
    pub fn founding(&self) -> Option<Founding> {
        self.founding
    }

    /// Whether this node is joining a log that is not on its disk yet.
    pub fn is_joining(&self) -> bool {
        self.joining
    }

    /// Whether this node belonged to that log and left it for another one.
    pub fn has_left(&self, log: Uuid) -> bool {
        self.left.contains(&log)
    }

    /// What this node tells others about its log. It does not call the log young before it knows
    /// how far the log is.
    pub fn head(&self) -> Option<Head> {
        let founding = self.founding.filter(|_| !self.joining)?;
        let knows = founding.founder == self.me || self.is_synchronised();
        let epoch = self.ordered.epoch();
        let lone = epoch.number == 1 && epoch.voters.len() == 1;
        // A restored node that has founded a log of its own may meet the one that it left, and
        // cannot yield to it.
        let may_yield =
            founding.founder != self.me || founding.descent.is_some() || self.left.is_empty();
        let young = may_yield && self.is_untouched();
        let mute = may_yield && lone && self.is_mute();
        Some(Head {
            founding,
            young: knows && young,
            lone,
            mute: knows && mute,
            unsure: !knows && (young || mute),
            active: self.is_active(),
        })
    }

    /// Whether no message was accepted, decided or delivered here.
    fn is_mute(&self) -> bool {
        self.delivery.index() == 0
            && self.delivery.undelivered().next().is_none()
            && !self.ordered.has_accepted_messages()
    }

    /// Whether nothing was decided or delivered here.
    fn is_untouched(&self) -> bool {
        self.ordered.is_untouched() && self.delivery.index() == 0
    }

    /// A fingerprint of the log and of everything that is known of it here. It is equal on two
    /// nodes if neither lacks anything, and both have the same batches in their slots.
    pub fn fingerprint(&self) -> Option<u64> {
        let founding = self.founding.filter(|_| !self.joining)?;
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(founding.id.as_bytes())
            .update(&self.forks.last.hash.0)
            .update(&self.forks.last.slot.to_be_bytes());
        for (sender, last) in self.causal.delivered() {
            hasher
                .update(sender.0.as_bytes())
                .update(&last.to_be_bytes());
        }
        Some(first_eight(&hasher.finalize()))
    }

    /// The epoch in force.
    pub fn epoch(&self) -> &Epoch {
        self.causal.epoch()
    }

    /// The last slot decided here.
    pub fn decided(&self) -> u64 {
        self.ordered.decided()
    }

    /// How many messages are delivered here.
    pub fn delivered(&self) -> u64 {
        self.delivery.index()
    }

    /// How many ordered messages are delivered here.
    pub fn number(&self) -> u64 {
        self.delivery.number()
    }

    /// The messages that are known and not delivered.
    pub fn pending(&self) -> impl Iterator<Item = &Message> {
        self.in_channels().chain(self.speech.messages())
    }

    fn in_channels(&self) -> impl Iterator<Item = &Message> {
        self.causal
            .pending()
            .chain(self.delivery.undelivered())
            .chain(self.ordered.waiting())
    }

    /// At most `limit` undelivered messages after that name, in the order of their names. Messages
    /// on their way to the disk are included. See [`UNDELIVERED_BUDGET`].
    pub fn undelivered(&self, after: Option<MessageId>, limit: usize) -> Vec<Message> {
        let stored = self.disk.iter().filter_map(|then| {
            if let Then::OwnOrdered(message) = then {
                Some(message)
            } else {
                None
            }
        });
        let behind = self
            .pending()
            .chain(stored)
            .filter(|message| after.is_none_or(|after| message.id > after));
        let known: BTreeMap<MessageId, &Message> =
            behind.map(|message| (message.id, message)).collect();
        let mut bytes = 0;
        let fits = |message: &&Message| {
            let first = bytes == 0;
            bytes += message.body.bytes().len() + 1;
            first || bytes <= UNDELIVERED_BUDGET
        };
        known
            .into_values()
            .take(limit)
            .take_while(fits)
            .cloned()
            .collect()
    }

    /// Whether a message is delivered here.
    pub fn is_delivered(&self, id: MessageId) -> bool {
        match id.channel {
            Channel::Causal => self.causal.is_delivered(id),
            Channel::Ordered => self.delivery.is_delivered(id),
        }
    }

    /// Whether this node has everything that a majority of the voters had.
    pub fn is_synchronised(&self) -> bool {
        self.founding.is_some() && self.asking.is_synchronised()
    }

    /// Whether other nodes may already know an ordered message of this node, durable or not.
    pub fn is_published(&self, id: MessageId) -> bool {
        id.channel == Channel::Ordered
            && (self.ordered.known(id).is_some() || self.ordered.is_ordered(id))
    }

    /// What is under way, in the states of the founding table.
    pub fn transaction(&self) -> &Transaction {
        &self.ordered.transaction
    }

    /// The leader that this node follows.
    pub fn leader(&self) -> Option<NodeId> {
        self.ordered.leader()
    }

    fn persist(&mut self, changes: Vec<LogChange>, then: Then, out: &mut Vec<Effect>) {
        // While this node leaves a log, changes in that log are dropped: the replica is about to be
        // built again from the disk.
        if self.joining && !matches!(then, Then::Join(..)) {
            return;
        }
        let own =
            (!std::mem::replace(&mut self.owned, true)).then(|| LogChange::Own(self.owner.clone()));
        self.disk.push_back(then);
        out.push(Effect::Persist(own.into_iter().chain(changes).collect()));
    }

    /// Takes a message from a client. [`Effect::Accepted`] follows when it is durable.
    pub fn on_local(
        &mut self,
        world: &mut World<'_>,
        channel: Channel,
        media_type: String,
        body: Body,
        out: &mut Vec<Effect>,
    ) -> Result<MessageId, Full> {
        if self.joining {
            return Err(Full::Joining);
        }
        let sent = world.now.wall;
        let id = self
            .say(world, channel, media_type, body, sent, out)
            .ok_or(Full::Pending)?;
        self.advance(world, out);
        Ok(id)
    }

    /// The `count` oldest persists that were not reported yet are durable.
    pub fn on_persisted(
        &mut self,
        world: &mut World<'_>,
        count: usize,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        (0..count).try_for_each(|_| self.on_one_persisted(world, out))?;
        self.advance(world, out);
        Ok(())
    }

    fn on_one_persisted(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        match self.disk.pop_front() {
            Some(Then::Causal(delivered)) => {
                self.with_causal(world, out, |causal, _, out| causal.on_persisted(out));
                out.extend(delivered.map(Effect::Delivered));
            }
            Some(Then::Ordered) => self.with_ordered(world, out, Ordered::on_persisted),
            Some(Then::Delivered(places)) => out.extend(places.into_iter().map(Effect::Delivered)),
            Some(Then::OwnOrdered(message)) => {
                let id = message.id;
                self.names.on_durable(id);
                // The channel has the message already if it was sent before it was durable.
                if let Some(message) = self.speech.unless_withheld(message) {
                    self.ordered.on_message(message, world.now.instant);
                }
                self.accepted(id, out);
            }
            Some(Then::Released) => self.speak(world, out),
            Some(Then::Holdings(Some(call), holdings)) => {
                out.push(Effect::Answer(call, LogAnswer::Holdings(holdings)))
            }
            Some(Then::Holdings(None, holdings)) => {
                let epoch = self.causal.epoch().clone();
                self.reconfiguration.on_holdings(&epoch, self.me, holdings);
            }
            Some(Then::Join(founding, renamed)) => {
                let joined = Self::new(
                    self.me,
                    self.reconfiguration.count(),
                    world.store,
                    world.now.instant,
                )?;
                *self = Self {
                    fitness: self.fitness,
                    ..joined.with(self.wants_vote, self.tail.retention)
                };
                self.names.leave_none_out();
                let accepted: Vec<MessageId> = renamed.values().copied().collect();
                out.push(Effect::Renamed(renamed));
                out.extend(accepted.into_iter().map(Effect::Accepted));
                out.push(Effect::Joined(founding));
            }
            Some(Then::CaughtUp(slot)) => self.on_complete(world, slot, out),
            Some(Then::Forgotten) | None => {}
        }
        Ok(())
    }

    /// When to call [`Self::on_deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        if self.founding.is_none() || self.joining {
            return None;
        }
        let seek = Some(self.seek_at).filter(|_| {
            self.seeks() || self.is_retiring() || self.causal.epoch().voters.contains(&self.me)
        });
        let asking = self.asking.deadline().filter(|_| self.may_ask());
        [
            self.causal.deadline(),
            self.ordered.deadline(),
            asking,
            seek,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does what is due.
    pub fn on_deadline(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if self.founding.is_none() || self.joining {
            return;
        }
        let now = world.now.instant;
        self.with_causal(world, out, Causal::on_deadline);
        let mut effects = Vec::new();
        if !self.sees_majority_of(self.causal.epoch(), world.network) {
            self.ordered.on_minority(now);
        }
        if self.ordered.deadline().is_some_and(|at| at <= now) {
            self.ordered.on_deadline(now, world.rng, &mut effects);
        }
        self.route_ordered(world, effects, out);
        self.advance(world, out);
        self.reconfigure(world, out);
        self.advance(world, out);
    }

    fn ask(&self, node: NodeId, ask: Ask, purpose: LogPurpose, out: &mut Vec<Effect>) {
        if let Some(founding) = self.founding {
            out.push(Effect::Call(
                node,
                LogCall {
                    log: founding.id,
                    ask,
                },
                purpose,
            ));
        }
    }

    /// Does what has become possible: delivers slots, proposes batches, asks for missing parts of
    /// the log, sends calls.
    fn advance(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if self.joining {
            return;
        }
        self.say_again(world, out);
        while let Some((changes, places)) = self.delivery.next(&self.causal, world.now.wall) {
            let slot = self.delivery.slot();
            for place in places.iter().filter(|place| place.id.sender == self.me) {
                self.names.on_ordered(place.id.sequence);
                out.extend(
                    place
                        .order
                        .filter(|_| slot == self.ordered.last_accepted_early())
                        .map(|order| Effect::Ordered(place.id, order)),
                );
            }
            self.persist(changes, Then::Delivered(places), out);
            self.with_causal(world, out, |causal, now, out| {
                causal.on_slot(now, slot, out)
            });
        }
        self.with_ordered(world, out, Ordered::proceed);
        self.ask_for_more(world, out);
        self.end_silence(world, out);
        if self.founding.is_some() {
            for (node, news) in self.send_queue.due() {
                self.ask(node, Ask::News(news), LogPurpose::News, out);
            }
        }
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        self.causal.check();
        self.ordered.check();
        self.delivery.check();
        self.send_queue.check();
        self.asking.check();
        self.sending.check();
        self.reconfiguration.check();
        assert_eq!(
            self.forks.last.slot,
            self.ordered.decided(),
            "the hash chain must end at the last decided slot"
        );
        assert!(
            self.founding.is_some() || self.delivery.index() == 0,
            "a node must join a log before it delivers messages"
        );
    }
}

/// The last slot that this node may have reported to a client before it ended, and whose delivery
/// the disk lacks; 0 if there is none. `own` are the node's undelivered ordered messages.
///
/// That slot will be decided, even if its batch never had a majority: the message in it is in no
/// earlier slot, and this node hands it over until it has a place.
fn answered(remembered: &Remembered, decided: &VecDeque<(u64, Batch)>, own: &[Message]) -> u64 {
    let own: BTreeSet<MessageId> = own.iter().map(|message| message.id).collect();
    let accepted = remembered
        .accepted
        .iter()
        .map(|(slot, accepted)| (*slot, &accepted.batch));
    let batches = decided
        .iter()
        .map(|(slot, batch)| (*slot, batch))
        .chain(accepted);
    batches
        .filter(|(_, batch)| batch.messages().any(|message| own.contains(&message.id)))
        .map(|(slot, _)| slot)
        .max()
        .unwrap_or(0)
}

/// What the causal channel remembers. The disk does not keep the channel's newest messages.
/// Instead, this takes the last message of each sender, except those that another one of them
/// names. That works as well, but the list may be longer.
fn causal_memory(
    owner: &Owner,
    remembered: &Remembered,
    pending: Vec<Message>,
) -> causal::CausalMemory {
    let named: BTreeSet<MessageId> = remembered
        .causal
        .iter()
        .flat_map(|message| message.frontier.newest.iter().copied())
        .collect();
    let mut newest: BTreeSet<MessageId> = remembered
        .causal
        .iter()
        .map(|message| message.id)
        .filter(|id| !named.contains(id))
        .collect();
    for sender in owner.before.keys().chain([&owner.node]) {
        let said = pending
            .iter()
            .map(|message| message.id)
            .filter(|id| id.sender == *sender && owner.said(*id));
        if let Some(own) = said.max() {
            newest.retain(|id| id.sender != *sender);
            newest.insert(own);
        }
    }
    let delivered = remembered
        .causal
        .iter()
        .map(|message| (message.id.sender, message.id.sequence))
        .collect();
    causal::CausalMemory {
        delivered,
        pending,
        newest,
        slot: remembered.slot,
    }
}

#[cfg(test)]
mod tests;
