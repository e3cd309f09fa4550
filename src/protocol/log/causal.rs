//! The causal channel: uniform reliable causal broadcast.
//!
//! A node delivers a message when a quorum has the message on disk and all its causal dependencies
//! are delivered. A quorum is a majority of the voters of one epoch, and an epoch is one
//! configuration of voters. This is majority-ack uniform reliable broadcast (Cachin, Guerraoui,
//! Rodrigues, "Introduction to Reliable and Secure Distributed Programming", 2011, section 3.4.3).
//!
//! A [message](crate::log::message) lists only its immediate dependencies (its frontier) instead of
//! a full vector clock. Its sender is the node that accepted it from a client. A message that a
//! node has accepted but not yet delivered is pending.
//!
//! 1. **No duplication.** A sender's messages are delivered in sequence order, and the last
//!    sequence number is persisted with the delivery.
//! 2. **No creation.** Nodes send only messages that a client submitted to their sender.
//! 3. **Validity.** The sender retransmits a message to the voters until it has delivered the
//!    message.
//! 4. **Uniform agreement.** A message that any node has delivered is on the disks of a quorum, so
//!    it is not lost. A node that lacks it notices at its next gossip exchange
//!    ([`Causal::on_fetched`]).
//! 5. **Causal order.** A message is delivered after everything in its frontier.
//!
//! A learner (a node without a vote) does not count towards a quorum. It delivers a message when it
//! knows that a quorum has the message, or when another node reports having delivered it. Each node
//! forwards such a report once, as it does with the message itself. While no message is pending,
//! the channel sends nothing.

mod early;
mod retransmission;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use early::{Before, Early};
use serde::{Deserialize, Serialize};

use crate::log::epoch::Epoch;
use crate::log::message::{Body, Channel, Frontier, MAX_SENDERS, Message, MessageId};
use crate::model::ids::NodeId;
use crate::model::time::{Instant, WallTime};
use crate::planted::{Bug, is_planted};

/// How often a pending message is retransmitted to voters that have not acknowledged it.
pub const RETRANSMISSION: Duration = Duration::from_secs(1);
/// How often a node checks whether it has to retransmit anything.
const LOOKING: Duration = Duration::from_millis(250);
/// Most messages pending here. Half of the places are for this node's clients; when these are full,
/// clients are refused. The others are for messages of other nodes; when these are full, further
/// messages have to come again later.
pub const MAX_PENDING: usize = 8192;
/// No further message of other nodes is taken when those that are pending have this many bytes.
const MAX_PENDING_BYTES: usize = 64 << 20;
/// Most names of messages that are known here without the message.
const MAX_NAMES: usize = 1024;
/// A name is forgotten if its message does not come for this long. Nodes that have the message
/// retransmit it, and a delivered message is found when logs are compared.
const NAME_KEPT: Duration = Duration::from_secs(10);
/// Most messages, and most names of each kind, in one [`CausalReport`].
pub const MAX_REPORTED: usize = 512;
/// Messages are added to a [`CausalReport`] until they take about this many bytes in the call.
pub const REPORT_BUDGET: usize = 1 << 20;

/// What a node reports to another one about causal messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CausalReport {
    /// The number of the epoch that the reporting node is in.
    pub epoch: u64,
    /// Messages that it has on disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<Message>,
    /// Names of other messages that it has on disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<MessageId>,
    /// Names of messages that it, or a node that it heard from, has delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<MessageId>,
    /// Names of messages that it lacks and asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<MessageId>,
}

/// Which nodes to send a [`CausalReport`] to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whom {
    /// That node.
    Node(NodeId),
    /// In a small network, all learners except the message's sender. Each voter tells them all
    /// directly.
    Learners,
    /// In a large network, the nodes to which this node passes rumors on.
    Rumor,
    /// A few random nodes.
    AFew,
}

/// What the caller has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CausalEffect {
    /// Make this undelivered message durable. Report that with [`Causal::on_persisted`], in the
    /// same order.
    Store(Message),
    /// This message is delivered here, next in this node's history. Make that durable, and report
    /// it in the same way.
    Deliver(Message),
    /// A client's message is durable.
    Accepted(MessageId),
    /// Send this.
    Send(Whom, CausalReport),
}

/// What the channel remembers on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CausalMemory {
    /// The number of the last delivered message of each sender.
    pub delivered: BTreeMap<NodeId, u64>,
    /// Messages that are stored and not delivered.
    pub pending: Vec<Message>,
    /// The maximal messages delivered or sent: none of them comes before another.
    pub newest: BTreeSet<MessageId>,
    /// The last delivered slot of the ordered channel.
    pub slot: u64,
}

#[derive(Debug)]
enum AfterCausal {
    Stored(MessageId),
    Delivered(MessageId),
}

#[derive(Debug, Default)]
struct PendingMessage {
    /// `None` while only its name is known.
    message: Option<Message>,
    durable: bool,
    /// The nodes known to have it on disk, by the epoch in which they said so.
    holders: BTreeMap<u64, BTreeSet<NodeId>>,
    /// Whether any node has delivered it.
    marked: bool,
    /// While only its name is known: the node that told the name last, and when this node first
    /// heard it.
    known_to: Option<(NodeId, Instant)>,
    /// When this node last sent it or asked for it; `None` if it has to do so at once.
    sent_at: Option<Instant>,
}

impl PendingMessage {
    fn is_due(&self, now: Instant) -> bool {
        self.sent_at
            .is_none_or(|sent_at| now.since(sent_at) >= RETRANSMISSION)
    }
}

/// The state of the causal channel at one node.
#[derive(Debug)]
pub struct Causal {
    me: NodeId,
    /// The epoch in force, which is the last one, and earlier ones in which a pending message was
    /// acknowledged.
    epochs: BTreeMap<u64, Epoch>,
    /// The number of this node's last message.
    sent: u64,
    delivered: BTreeMap<NodeId, u64>,
    newest: BTreeSet<MessageId>,
    slot: u64,
    /// This node's causal messages come after this slot, even while it is not delivered here.
    after: u64,
    pending: BTreeMap<MessageId, PendingMessage>,
    /// How many of the pending entries are names without a message.
    names: usize,
    /// How many bytes the pending messages of other nodes have; see [`Message::length`].
    bytes: usize,
    early: Early,
    retransmit_at: Option<Instant>,
    /// Whether this node stores its own messages without sending them.
    silent: bool,
    disk: VecDeque<AfterCausal>,
}

impl Causal {
    /// A node in `epoch`, with what its disk remembers.
    pub fn new(me: NodeId, epoch: Epoch, durable: CausalMemory, now: Instant) -> Self {
        let CausalMemory {
            delivered,
            pending,
            newest,
            slot,
        } = durable;
        let own = pending
            .iter()
            .filter(|message| message.id.sender == me)
            .map(|message| message.id.sequence)
            .max();
        let mut machine = Self {
            me,
            sent: own.max(delivered.get(&me).copied()).unwrap_or(0),
            epochs: BTreeMap::from([(epoch.number, epoch)]),
            delivered,
            newest,
            slot,
            after: 0,
            pending: BTreeMap::new(),
            names: 0,
            bytes: 0,
            early: Early::default(),
            retransmit_at: (!pending.is_empty()).then_some(now),
            silent: false,
            disk: VecDeque::new(),
        };
        for message in pending {
            let id = message.id;
            machine.bytes += machine.weight(&message);
            machine.pending.insert(
                id,
                PendingMessage {
                    message: Some(message),
                    durable: true,
                    ..PendingMessage::default()
                },
            );
            machine.count(id, me, machine.epoch().number);
        }
        machine
    }

    /// This node's next messages come after that slot, which must be sure to be decided.
    pub fn follow(&mut self, slot: u64) {
        self.after = slot;
    }

    /// Stops sending this node's own messages, until [`Self::speak`].
    ///
    /// After startup, a node sends no message of its own until a quorum has confirmed which ids the
    /// node has already used (the startup fence). Otherwise a node that was restored from a backup
    /// could reuse an id.
    pub fn fall_silent(&mut self) {
        self.silent = true;
    }

    /// Sends the messages that were held back.
    pub fn speak(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        if std::mem::take(&mut self.silent) {
            let own = self
                .pending
                .iter_mut()
                .filter(|(id, _)| id.sender == self.me);
            own.for_each(|(_, pending)| pending.sent_at = None);
            self.retransmit(now, out);
            self.try_deliver(out);
        }
    }

    fn is_withheld(&self, id: MessageId) -> bool {
        self.silent && id.sender == self.me
    }

    /// Number of this node's last message.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// The greatest number of a sender's messages that is known here.
    pub fn last_of(&self, sender: NodeId) -> u64 {
        let first = MessageId {
            sender,
            channel: Channel::Causal,
            sequence: 0,
        };
        let last = MessageId {
            sequence: u64::MAX,
            ..first
        };
        let pending = self
            .pending
            .range(first..=last)
            .next_back()
            .map(|(id, _)| id.sequence);
        pending
            .max(self.delivered.get(&sender).copied())
            .unwrap_or(0)
    }

    /// An undelivered message, if it is here.
    pub fn known(&self, id: MessageId) -> Option<&Message> {
        self.pending
            .get(&id)
            .and_then(|pending| pending.message.as_ref())
    }

    /// The epoch in force.
    pub fn epoch(&self) -> &Epoch {
        // The map is never empty: it begins with one epoch, and the last one stays.
        self.epochs.last_key_value().map_or_else(
            || unreachable!("there is always at least one epoch"),
            |(_, epoch)| epoch,
        )
    }

    /// Whether everything in a frontier is delivered here.
    pub fn has(&self, frontier: &Frontier) -> bool {
        frontier.slot <= self.slot && frontier.causal().all(|id| self.is_delivered(id))
    }

    /// Whether a message is delivered here.
    pub fn is_delivered(&self, id: MessageId) -> bool {
        self.delivered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// The undelivered messages that are here.
    pub fn pending(&self) -> impl Iterator<Item = &Message> {
        self.pending
            .values()
            .filter_map(|pending| pending.message.as_ref())
    }

    /// The frontier of a causal message that this node would send now.
    pub fn frontier(&self) -> Frontier {
        Frontier {
            slot: self.slot.max(self.after),
            newest: self
                .newest
                .iter()
                .copied()
                .filter(|id| id.sender != self.me)
                .collect(),
        }
    }

    /// Whether all causal messages of this node are on its disk.
    pub fn has_kept_own(&self) -> bool {
        let is_kept = |id: &MessageId| {
            self.is_delivered(*id) || self.pending.get(id).is_some_and(|pending| pending.durable)
        };
        self.newest
            .iter()
            .filter(|id| id.sender == self.me)
            .all(is_kept)
    }

    /// The frontier of an ordered message that this node would send now.
    pub fn frontier_of_ordered(&self) -> Frontier {
        Frontier {
            slot: self.slot,
            newest: self.newest.clone(),
        }
    }

    /// The undelivered messages that are on this node's disk. A message that this node only knows
    /// from another node's log is not among them.
    pub fn kept(&self) -> impl Iterator<Item = MessageId> {
        self.pending
            .iter()
            .filter(|(_, pending)| pending.durable)
            .map(|(id, _)| *id)
    }

    /// Takes a message from a client. Returns its name, or `None` while too many messages are
    /// pending. [`CausalEffect::Accepted`] follows when it is durable.
    pub fn on_local(
        &mut self,
        media_type: String,
        body: Body,
        sent: WallTime,
        now: Instant,
        out: &mut Vec<CausalEffect>,
    ) -> Option<MessageId> {
        if self.own() >= MAX_PENDING / 2 {
            return None;
        }
        self.sent += 1;
        let id = MessageId {
            sender: self.me,
            channel: Channel::Causal,
            sequence: self.sent,
        };
        let message = Message {
            id,
            frontier: self.frontier(),
            media_type,
            body,
            sent,
        };
        self.newest = BTreeSet::from([id]);
        self.store(message, now, out);
        Some(id)
    }

    /// How many of this node's own messages are pending.
    fn own(&self) -> usize {
        let pending = self.sent - self.delivered.get(&self.me).map_or(0, |last| *last);
        usize::try_from(pending).unwrap_or(usize::MAX)
    }

    /// Whether there is room for a message of another node.
    ///
    /// Pending messages from other nodes are limited in number (half of `MAX_PENDING`) and size
    /// (`MAX_PENDING_BYTES`). A message whose dependencies are all delivered is accepted even
    /// beyond these limits. Otherwise, nodes whose buffers are full of different messages could
    /// deadlock, because no message would reach a quorum.
    fn has_room(&self, message: &Message) -> bool {
        let MessageId {
            sender, sequence, ..
        } = message.id;
        let last = self.delivered.get(&sender);
        // One place is kept free for this node as a sender.
        if last.is_none() && self.delivered.len() + self.pending.len() >= MAX_SENDERS - 1 {
            return false;
        }
        let few = self.pending.len().saturating_sub(self.own() + self.names) < MAX_PENDING / 2
            && self.bytes < MAX_PENDING_BYTES;
        few || sequence == last.map_or(0, |last| *last) + 1 && self.has(&message.frontier)
    }

    /// How many bytes a message adds to those of other nodes: none if it is this node's own.
    fn weight(&self, message: &Message) -> usize {
        if message.id.sender == self.me {
            0
        } else {
            message.length()
        }
    }

    fn store(&mut self, message: Message, now: Instant, out: &mut Vec<CausalEffect>) {
        let id = message.id;
        self.unname(id);
        self.bytes += self.weight(&message);
        let pending = self.pending.entry(id).or_default();
        (pending.message, pending.known_to, pending.sent_at) =
            (Some(message.clone()), None, Some(now));
        self.retransmit_at.get_or_insert(now + LOOKING);
        self.disk.push_back(AfterCausal::Stored(id));
        out.push(CausalEffect::Store(message));
        if is_planted(Bug::HeldEarly) {
            let report = CausalReport {
                epoch: self.epoch().number,
                holds: vec![id],
                ..CausalReport::default()
            };
            out.extend(
                self.epoch()
                    .others(self.me)
                    .into_iter()
                    .map(|voter| CausalEffect::Send(Whom::Node(voter), report.clone())),
            );
        }
    }

    /// The oldest persist that was not reported yet is durable.
    pub fn on_persisted(&mut self, out: &mut Vec<CausalEffect>) {
        match self.disk.pop_front() {
            Some(AfterCausal::Stored(id)) => self.on_stored(id, out),
            // In a large network learners do not get the acknowledgements, so the voters tell them
            // of the delivery.
            Some(AfterCausal::Delivered(id)) if self.epoch().voters.contains(&self.me) => {
                out.push(CausalEffect::Send(
                    Whom::Rumor,
                    CausalReport {
                        epoch: self.epoch().number,
                        delivered: vec![id],
                        ..CausalReport::default()
                    },
                ));
            }
            Some(AfterCausal::Delivered(_)) | None => {}
        }
    }

    /// Handles a message that has become durable.
    ///
    /// A node acknowledges a message only when the message is on disk. An acknowledgement counts
    /// only for the epoch in which it was sent, so in a new epoch the node acknowledges its pending
    /// messages again.
    fn on_stored(&mut self, id: MessageId, out: &mut Vec<CausalEffect>) {
        let own = id.sender == self.me;
        if own {
            out.push(CausalEffect::Accepted(id));
        }
        let epoch = self.epoch().number;
        let Some(pending) = self.pending.get_mut(&id) else {
            return;
        };
        pending.durable = true;
        let Some(message) = pending.message.clone() else {
            return;
        };
        if self.is_withheld(id) {
            self.count(id, self.me, epoch);
            return;
        }
        let voter = self.epoch().voters.contains(&self.me);
        let whole = CausalReport {
            epoch,
            messages: vec![message.clone()],
            ..CausalReport::default()
        };
        out.push(CausalEffect::Send(Whom::Rumor, whole.clone()));
        if voter {
            out.push(CausalEffect::Send(Whom::Learners, whole.clone()));
            if !own && !self.epoch().voters.contains(&id.sender) {
                out.push(CausalEffect::Send(
                    Whom::Node(id.sender),
                    CausalReport {
                        epoch,
                        holds: vec![id],
                        ..CausalReport::default()
                    },
                ));
            }
        }
        for to in self.epoch().others(self.me) {
            let report = if own {
                whole.clone()
            } else {
                CausalReport {
                    epoch,
                    holds: vec![id],
                    ..CausalReport::default()
                }
            };
            if own || voter {
                out.push(CausalEffect::Send(Whom::Node(to), report));
            }
        }
        self.count(id, self.me, epoch);
        self.try_deliver(out);
    }

    /// A node has the message on disk and said so in that epoch. Learners are recorded too, but
    /// [`Epoch::is_majority`] does not count them.
    fn count(&mut self, id: MessageId, node: NodeId, epoch: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.holders.entry(epoch).or_default().insert(node);
        }
    }

    /// Another node told this one something about causal messages.
    pub fn on_report(
        &mut self,
        now: Instant,
        from: NodeId,
        report: CausalReport,
        out: &mut Vec<CausalEffect>,
    ) {
        let CausalReport {
            epoch,
            messages,
            holds,
            delivered,
            lacks,
        } = report;
        let mut answer = CausalReport {
            epoch: self.epoch().number,
            ..CausalReport::default()
        };
        for message in messages {
            let id = message.id;
            if self.is_delivered(id) {
                answer.delivered.push(id);
                continue;
            }
            if self.known(id).is_none() {
                self.take(now, (message, from, epoch), out);
                self.take_early(now, out);
            } else {
                self.count(id, from, epoch);
            }
        }
        for id in holds {
            if self.is_delivered(id) {
                answer.delivered.push(id);
            } else {
                self.hear_of(now, id, from, &mut answer);
                self.count(id, from, epoch);
            }
        }
        for id in delivered {
            self.on_mark(now, id, from, &mut answer, out);
        }
        for id in lacks {
            let held = self
                .pending
                .get(&id)
                .filter(|pending| pending.durable && !self.is_withheld(id));
            answer
                .messages
                .extend(held.and_then(|pending| pending.message.clone()));
        }
        if answer
            != (CausalReport {
                epoch: answer.epoch,
                ..CausalReport::default()
            })
        {
            out.push(CausalEffect::Send(Whom::Node(from), answer));
        }
        self.try_deliver(out);
    }

    /// Takes a message of another node if everything that comes before it is here. Otherwise the
    /// message has to wait.
    ///
    /// A node accepts a message only after it has accepted all dependencies of that message. So
    /// every pending message can be delivered, and a peer cannot fill the node's buffer with
    /// messages whose dependencies never arrive.
    fn take(
        &mut self,
        now: Instant,
        (message, from, epoch): early::Arrival,
        out: &mut Vec<CausalEffect>,
    ) {
        let slot = Before::Slot(message.frontier.slot);
        if let Some(lacks) = self
            .lacks(&message)
            .or(Some(slot).filter(|slot| !self.is_here(*slot)))
        {
            return self.early.keep((message, from, epoch), lacks);
        }
        let id = message.id;
        if self.known(id).is_none() && !self.is_delivered(id) && self.has_room(&message) {
            self.store(message, now, out);
        }
        self.count(id, from, epoch);
    }

    /// Takes the waiting messages that no longer lack anything.
    fn take_early(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        loop {
            let mut early = std::mem::take(&mut self.early);
            let next = early.take(|before| self.is_here(before));
            self.early = early;
            let Some(arrival) = next else { return };
            self.take(now, arrival, out);
        }
    }

    /// Whether a message is here, delivered or pending, or a slot is delivered.
    fn is_here(&self, before: Before) -> bool {
        match before {
            Before::Message(id) => self.is_delivered(id) || self.known(id).is_some(),
            Before::Slot(slot) => slot <= self.slot,
        }
    }

    /// The first thing that comes before that message and is not here.
    fn lacks(&self, message: &Message) -> Option<Before> {
        let own = Some(MessageId {
            sequence: message.id.sequence - 1,
            ..message.id
        })
        .filter(|own| own.sequence > 0);
        own.into_iter()
            .chain(message.frontier.causal())
            .map(Before::Message)
            .find(|before| !self.is_here(*before))
    }

    /// The last delivered message of each sender. Two nodes compare these when they meet.
    pub fn delivered(&self) -> &BTreeMap<NodeId, u64> {
        &self.delivered
    }

    /// Takes a message that another node has delivered, in that node's order, and that this node
    /// lacks. Returns whether this was news.
    pub fn on_fetched(&mut self, message: Message, out: &mut Vec<CausalEffect>) -> bool {
        let is_known = self.known(message.id).is_some();
        if self.is_delivered(message.id)
            || !is_known && (self.lacks(&message).is_some() || !self.has_room(&message))
        {
            return false;
        }
        self.unname(message.id);
        self.bytes += if is_known { 0 } else { self.weight(&message) };
        let pending = self.pending.entry(message.id).or_default();
        let is_news = !std::mem::replace(&mut pending.marked, true);
        pending.message.get_or_insert(message);
        self.try_deliver(out);
        is_news
    }

    /// This node heard a name without its message, and asks for the message.
    fn hear_of(&mut self, now: Instant, id: MessageId, from: NodeId, answer: &mut CausalReport) {
        let is_new = !self.pending.contains_key(&id);
        if is_new && self.names >= MAX_NAMES {
            return;
        }
        self.names += usize::from(is_new);
        let pending = self.pending.entry(id).or_default();
        if pending.message.is_none() {
            let since = pending.known_to.map_or(now, |(_, since)| since);
            (pending.known_to, pending.sent_at) = (Some((from, since)), Some(now));
            answer.lacks.push(id);
            self.retransmit_at.get_or_insert(now + LOOKING);
        }
    }

    /// The message of that name has come, so the name is no longer counted.
    fn unname(&mut self, id: MessageId) {
        self.names -= usize::from(
            self.pending
                .get(&id)
                .is_some_and(|pending| pending.message.is_none()),
        );
    }

    /// Forgets names whose messages have not come.
    fn forget_names(&mut self, now: Instant) {
        if self.names > 0 {
            let is_late = |pending: &PendingMessage| {
                pending
                    .known_to
                    .is_some_and(|(_, since)| now.since(since) >= NAME_KEPT)
            };
            self.pending
                .retain(|_, pending| pending.message.is_some() || !is_late(pending));
            self.names = self
                .pending
                .values()
                .filter(|pending| pending.message.is_none())
                .count();
        }
    }

    fn on_mark(
        &mut self,
        now: Instant,
        id: MessageId,
        from: NodeId,
        answer: &mut CausalReport,
        out: &mut Vec<CausalEffect>,
    ) {
        if self.is_delivered(id) {
            return;
        }
        self.hear_of(now, id, from, answer);
        let epoch = self.epoch().number;
        let Some(pending) = self.pending.get_mut(&id).filter(|pending| !pending.marked) else {
            return;
        };
        pending.marked = true;
        out.push(CausalEffect::Send(
            Whom::Rumor,
            CausalReport {
                epoch,
                delivered: vec![id],
                ..CausalReport::default()
            },
        ));
    }

    /// Delivers messages until no more can be delivered.
    fn try_deliver(&mut self, out: &mut Vec<CausalEffect>) {
        // A delivered message may unblock messages of senders that were checked before. So the
        // search begins again at the first sender until it finds nothing.
        let mut from = None;
        let mut found = false;
        loop {
            let Some(message) = self.deliverable(from) else {
                if !std::mem::take(&mut found) {
                    return;
                }
                from = None;
                continue;
            };
            (from, found) = (Some(message.id.sender), true);
            self.pending.remove(&message.id);
            self.bytes -= self.weight(&message);
            self.delivered
                .insert(message.id.sender, message.id.sequence);
            // Another node may have used this node's key too. Its messages then count as sent by
            // this node.
            if message.id.sender == self.me {
                self.sent = self.sent.max(message.id.sequence);
            }
            // This node's last message stays in `newest` when an earlier one of the same sender is
            // delivered, also if it was sent under an earlier key. Messages delivered since then do
            // not come before it.
            let sent = if message.id.sender == self.me {
                self.sent
            } else {
                message.id.sequence
            };
            let last = self
                .newest
                .iter()
                .filter(|id| id.sender == message.id.sender)
                .map(|id| id.sequence)
                .max();
            self.newest.retain(|id| {
                !message.frontier.newest.contains(id) && (id.sender != message.id.sender)
            });
            self.newest.insert(MessageId {
                sequence: sent.max(last.unwrap_or(0)),
                ..message.id
            });
            self.disk.push_back(AfterCausal::Delivered(message.id));
            out.push(CausalEffect::Deliver(message));
        }
    }

    /// The next message that can be delivered, of sender `from` or of a later one. For each sender
    /// only the next message can be delivered, so only that one is checked.
    fn deliverable(&self, from: Option<NodeId>) -> Option<Message> {
        let first = from.map(|sender| MessageId {
            sender,
            channel: Channel::Causal,
            sequence: 0,
        });
        let mut following = self
            .pending
            .range((
                first.map_or(Bound::Unbounded, Bound::Included),
                Bound::Unbounded,
            ))
            .next();
        while let Some((MessageId { sender, .. }, _)) = following {
            let sequence = self.delivered.get(sender).map_or(0, |last| *last) + 1;
            let next = MessageId {
                sender: *sender,
                channel: Channel::Causal,
                sequence,
            };
            if let Some(message) = self
                .pending
                .get(&next)
                .and_then(|pending| self.may_deliver(pending))
            {
                return Some(message.clone());
            }
            let end = MessageId {
                sender: *sender,
                channel: Channel::Causal,
                sequence: u64::MAX,
            };
            following = self
                .pending
                .range((Bound::Excluded(end), Bound::Unbounded))
                .next();
        }
        None
    }

    /// The message, if it is here, a majority has it or any node has delivered it, and its frontier
    /// is delivered.
    fn may_deliver<'a>(&self, pending: &'a PendingMessage) -> Option<&'a Message> {
        let everywhere = pending.marked
            || self.has_majority(pending)
            || is_planted(Bug::DeliveredWithoutMajority);
        let ready =
            |message: &&Message| self.has(&message.frontier) || is_planted(Bug::DependencySkipped);
        let is_published = |message: &&Message| pending.marked || !self.is_withheld(message.id);
        pending
            .message
            .as_ref()
            .filter(|_| everywhere)
            .filter(ready)
            .filter(is_published)
    }

    /// Whether a majority of one epoch's voters acknowledged it in that epoch.
    fn has_majority(&self, pending: &PendingMessage) -> bool {
        if is_planted(Bug::OldEpochCounted) {
            let all = pending.holders.values().flatten().copied().collect();
            return self.epochs.values().any(|epoch| epoch.is_majority(&all));
        }
        pending.holders.iter().any(|(epoch, holders)| {
            self.epochs
                .get(epoch)
                .is_some_and(|epoch| epoch.is_majority(holders))
        })
    }

    /// A later epoch is in force. This node acknowledges its undelivered messages again in that
    /// epoch.
    pub fn on_epoch(&mut self, now: Instant, epoch: Epoch, out: &mut Vec<CausalEffect>) {
        if epoch.number <= self.epoch().number {
            return;
        }
        let number = epoch.number;
        self.epochs.insert(number, epoch);
        let held: Vec<MessageId> = self.kept().collect();
        held.iter().for_each(|id| self.count(*id, self.me, number));
        self.pending
            .values_mut()
            .for_each(|pending| pending.sent_at = None);
        self.retransmit(now, out);
        self.try_deliver(out);
        self.let_epochs_go();
    }

    fn let_epochs_go(&mut self) {
        let named: BTreeSet<u64> = self
            .pending
            .values()
            .flat_map(|pending| pending.holders.keys().copied())
            .collect();
        let last = self.epoch().number;
        self.epochs
            .retain(|number, _| *number == last || named.contains(number));
    }

    /// The ordered channel has delivered up to `slot` here.
    pub fn on_slot(&mut self, now: Instant, slot: u64, out: &mut Vec<CausalEffect>) {
        self.slot = self.slot.max(slot);
        self.take_early(now, out);
        self.try_deliver(out);
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        assert!(
            self.pending.len() <= MAX_PENDING + MAX_NAMES + MAX_SENDERS,
            "the number of pending messages must stay within its limit"
        );
        assert!(
            self.bytes == 0 || self.pending().any(|message| message.id.sender != self.me),
            "only peers' bytes may count"
        );
        assert!(
            self.delivered.len() <= MAX_SENDERS,
            "the number of senders must not exceed MAX_SENDERS"
        );
        assert!(
            self.pending.keys().all(|id| !self.is_delivered(*id)),
            "a delivered message must not be pending"
        );
        assert!(
            self.delivered
                .get(&self.me)
                .is_none_or(|last| *last <= self.sent),
            "an unsent message must not be delivered"
        );
        assert!(
            self.newest.len() <= self.delivered.len() + self.pending.len() + 1,
            "the frontier must have at most one entry per sender"
        );
    }
}

#[cfg(test)]
mod tests;
