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

mod delivering;
mod early;
mod receiving;
mod retransmission;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use early::Early;
use serde::{Deserialize, Serialize};

use crate::log::epoch::Epoch;
use crate::log::message::{Body, Frontier, MAX_SENDERS, Message, MessageId};
use crate::model::ids::NodeId;
use crate::model::time::{Instant, WallTime};
use crate::planted::{Bug, is_planted};

/// How often a pending message is retransmitted to voters that have not acknowledged it.
pub const RETRANSMISSION: Duration = Duration::from_secs(1);
/// How often a node checks whether it has to retransmit anything.
const RETRANSMISSION_CHECK: Duration = Duration::from_millis(250);
/// The maximum number of pending messages. Half of them may come from this node's clients, and
/// further clients are refused. The other half may come from other nodes, and further messages are
/// dropped until they are retransmitted.
pub const MAX_PENDING: usize = 8192;
/// Messages of other nodes are dropped while those that are pending have this many bytes.
const MAX_PENDING_BYTES: usize = 64 << 20;
/// The maximum number of placeholders: pending entries of which only the id is known.
const MAX_PLACEHOLDERS: usize = 1024;
/// A placeholder is removed if its message does not arrive within this time. Nodes that have the
/// message retransmit it, and a delivered message is found when logs are compared.
const PLACEHOLDER_TTL: Duration = Duration::from_secs(10);
/// The maximum length of each list in a [`CausalReport`].
pub const MAX_REPORTED: usize = 512;
/// Messages are added to a [`CausalReport`] until they take about this many bytes in the call.
pub const REPORT_BUDGET: usize = 1 << 20;

/// What a node reports to another one about causal messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CausalReport {
    /// The number of the epoch that the reporting node is in.
    pub epoch: u64,
    /// Messages that the reporting node has on disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<Message>,
    /// Acknowledgements: the ids of further messages that the reporting node has on disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<MessageId>,
    /// The ids of messages that the reporting node, or a node that it heard from, has delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<MessageId>,
    /// The ids of messages that the reporting node lacks and asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<MessageId>,
}

impl CausalReport {
    /// Returns a report that contains nothing but the epoch.
    pub(super) fn empty(epoch: u64) -> Self {
        Self {
            epoch,
            ..Self::default()
        }
    }

    /// Returns a report that acknowledges these messages.
    fn acknowledging(epoch: u64, holds: Vec<MessageId>) -> Self {
        Self {
            holds,
            ..Self::empty(epoch)
        }
    }

    /// Returns a report that announces the delivery of a message.
    fn announcing_delivery(epoch: u64, id: MessageId) -> Self {
        Self {
            delivered: vec![id],
            ..Self::empty(epoch)
        }
    }

    /// Returns whether the report contains nothing but the epoch.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::empty(self.epoch)
    }
}

/// The nodes to which a [`CausalReport`] is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipients {
    /// One node.
    Node(NodeId),
    /// In a small network, all learners except the message's sender. In a large network, nobody.
    Learners,
    /// In a large network, the nodes to which this node forwards rumors. In a small one, nobody.
    Rumor,
    /// A few random nodes.
    RandomPeers,
}

/// An action that the caller has to perform. Effects must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CausalEffect {
    /// Write this undelivered message to disk, and then call [`Causal::on_persisted`].
    Store(Message),
    /// Write this message to disk as the next delivered one, and then call
    /// [`Causal::on_persisted`].
    Deliver(Message),
    /// A client's message is durable.
    Accepted(MessageId),
    /// Send this report.
    Send(Recipients, CausalReport),
}

/// The state of the causal channel that survives a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CausalMemory {
    /// The sequence number of the last delivered message of each sender.
    pub delivered: BTreeMap<NodeId, u64>,
    /// Messages that are stored and not delivered.
    pub pending: Vec<Message>,
    /// The delivered or sent messages on which no other such message depends.
    pub newest: BTreeSet<MessageId>,
    /// The last delivered slot of the ordered channel.
    pub slot: u64,
}

/// What a disk write in flight makes durable.
#[derive(Debug)]
enum AfterCausal {
    Stored(MessageId),
    Delivered(MessageId),
}

/// How this node learned the id of a message that it lacks.
#[derive(Debug, Clone, Copy)]
struct Mention {
    /// The peer that mentioned the id most recently.
    peer: NodeId,
    /// When this node first heard of the id.
    first_heard: Instant,
}

/// What this node knows about an undelivered message.
#[derive(Debug, Default)]
struct PendingMessage {
    /// `None` in a placeholder, of which only the id is known.
    message: Option<Message>,
    /// Whether the message is on this node's disk.
    is_durable: bool,
    /// The nodes that have acknowledged the message, by the epoch in which they did so.
    holders: BTreeMap<u64, BTreeSet<NodeId>>,
    /// Whether another node is known to have delivered the message.
    is_delivered_elsewhere: bool,
    /// Where the id came from. Only meaningful in a placeholder.
    mention: Option<Mention>,
    /// When this node last sent or requested the message; `None` if it has to do so at once.
    sent_at: Option<Instant>,
}

impl PendingMessage {
    fn is_placeholder(&self) -> bool {
        self.message.is_none()
    }

    /// Returns whether it is time to send or request the message again.
    fn is_due(&self, now: Instant) -> bool {
        self.sent_at
            .is_none_or(|sent_at| now.since(sent_at) >= RETRANSMISSION)
    }
}

/// The state of the causal channel at one node.
#[derive(Debug)]
pub struct Causal {
    me: NodeId,
    /// The current epoch, which is the last one, and earlier epochs in which a pending message was
    /// acknowledged.
    epochs: BTreeMap<u64, Epoch>,
    /// The sequence number of this node's last message.
    last_sent: u64,
    /// The sequence number of the last delivered message of each sender.
    delivered: BTreeMap<NodeId, u64>,
    /// The delivered or sent messages on which no other such message depends.
    newest: BTreeSet<MessageId>,
    /// The last delivered slot of the ordered channel.
    slot: u64,
    /// This node's new messages depend on this slot, even while the slot is not delivered here.
    min_frontier_slot: u64,
    pending: BTreeMap<MessageId, PendingMessage>,
    /// How many of the pending entries are placeholders.
    placeholders: usize,
    /// The total [`Message::length`] of the pending messages of other nodes.
    peer_bytes: usize,
    early: Early,
    retransmit_at: Option<Instant>,
    /// Whether this node stores its own messages without sending them.
    withholds_own: bool,
    /// The disk writes in flight, oldest first.
    persists: VecDeque<AfterCausal>,
}

impl Causal {
    /// Creates the channel of node `me` in `epoch`, from the state on its disk.
    pub fn new(me: NodeId, epoch: Epoch, durable: CausalMemory, now: Instant) -> Self {
        let CausalMemory {
            delivered,
            pending,
            newest,
            slot,
        } = durable;
        let last_own_pending = pending
            .iter()
            .filter(|message| message.id.sender == me)
            .map(|message| message.id.sequence)
            .max()
            .unwrap_or(0);
        let last_own_delivered = delivered.get(&me).copied().unwrap_or(0);

        let mut channel = Self {
            me,
            last_sent: last_own_pending.max(last_own_delivered),
            epochs: BTreeMap::from([(epoch.number, epoch)]),
            delivered,
            newest,
            slot,
            min_frontier_slot: 0,
            pending: BTreeMap::new(),
            placeholders: 0,
            peer_bytes: 0,
            early: Early::default(),
            retransmit_at: (!pending.is_empty()).then_some(now),
            withholds_own: false,
            persists: VecDeque::new(),
        };
        for message in pending {
            let id = message.id;
            channel.peer_bytes += channel.peer_bytes_of(&message);
            let entry = PendingMessage {
                message: Some(message),
                is_durable: true,
                ..PendingMessage::default()
            };
            channel.pending.insert(id, entry);
            channel.record_ack(id, me, channel.epoch().number);
        }
        channel
    }

    /// Makes this node's next messages depend on `slot`, which must be certain to be decided.
    pub fn depend_on_slot(&mut self, slot: u64) {
        self.min_frontier_slot = slot;
    }

    /// Stops sending this node's own messages, until [`Self::release_own_messages`].
    ///
    /// After startup, a node sends no message of its own until a quorum has confirmed which ids the
    /// node has already used (the startup fence). Otherwise a node that was restored from a backup
    /// could reuse an id.
    pub fn withhold_own_messages(&mut self) {
        self.withholds_own = true;
    }

    /// Stops withholding this node's own messages, and sends those that are pending.
    pub fn release_own_messages(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        if !self.withholds_own {
            return;
        }
        self.withholds_own = false;
        for (id, pending) in &mut self.pending {
            if id.sender == self.me {
                pending.sent_at = None;
            }
        }
        self.retransmit(now, out);
        self.try_deliver(out);
    }

    fn is_withheld(&self, id: MessageId) -> bool {
        self.withholds_own && id.sender == self.me
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.epoch().voters.contains(&node)
    }

    /// Returns the sequence number of this node's last message.
    pub fn last_sent(&self) -> u64 {
        self.last_sent
    }

    /// Returns the sequence number of the last delivered message of `sender`, or 0 if there is
    /// none.
    fn last_delivered(&self, sender: NodeId) -> u64 {
        self.delivered.get(&sender).copied().unwrap_or(0)
    }

    /// Returns the highest sequence number of `sender` that is pending or delivered here, or 0 if
    /// there is none.
    pub fn last_sequence_of(&self, sender: NodeId) -> u64 {
        let ids_of_sender = MessageId::causal(sender, 0)..=MessageId::causal(sender, u64::MAX);
        let last_pending = match self.pending.range(ids_of_sender).next_back() {
            Some((id, _)) => id.sequence,
            None => 0,
        };
        last_pending.max(self.last_delivered(sender))
    }

    /// Returns the undelivered message with this id, if this node has it.
    pub fn pending_message(&self, id: MessageId) -> Option<&Message> {
        self.pending.get(&id)?.message.as_ref()
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> &Epoch {
        // The map begins with one epoch, and its last epoch is never removed.
        match self.epochs.last_key_value() {
            Some((_, epoch)) => epoch,
            None => unreachable!("there is always at least one epoch"),
        }
    }

    /// Returns whether everything in `frontier` is delivered here.
    pub fn has_delivered(&self, frontier: &Frontier) -> bool {
        frontier.slot <= self.slot && frontier.causal().all(|id| self.is_delivered(id))
    }

    /// Returns whether a message is delivered here.
    pub fn is_delivered(&self, id: MessageId) -> bool {
        self.delivered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// Returns the sequence number of the last delivered message of each sender. Two nodes compare
    /// these when they meet.
    pub fn delivered(&self) -> &BTreeMap<NodeId, u64> {
        &self.delivered
    }

    /// Returns the undelivered messages that this node has.
    pub fn pending(&self) -> impl Iterator<Item = &Message> {
        self.pending
            .values()
            .filter_map(|pending| pending.message.as_ref())
    }

    /// Returns the frontier (the dependencies) of a causal message that this node would send now.
    /// This node's own earlier messages are left out, because the sequence number implies them.
    pub fn frontier(&self) -> Frontier {
        let of_other_senders = self
            .newest
            .iter()
            .copied()
            .filter(|id| id.sender != self.me);
        Frontier {
            slot: self.slot.max(self.min_frontier_slot),
            newest: of_other_senders.collect(),
        }
    }

    /// Returns the frontier (the dependencies) of an ordered message that this node would send now.
    pub fn frontier_of_ordered(&self) -> Frontier {
        Frontier {
            slot: self.slot,
            newest: self.newest.clone(),
        }
    }

    /// Returns whether all causal messages of this node are on its disk. Disk writes complete in
    /// order, so it is enough to check the newest message.
    pub fn are_own_messages_durable(&self) -> bool {
        self.newest
            .iter()
            .filter(|id| id.sender == self.me)
            .all(|id| self.is_delivered(*id) || self.is_pending_on_disk(*id))
    }

    fn is_pending_on_disk(&self, id: MessageId) -> bool {
        self.pending
            .get(&id)
            .is_some_and(|pending| pending.is_durable)
    }

    /// Returns the ids of the undelivered messages that are on this node's disk. A message that was
    /// only fetched from another node's log is not among them.
    pub fn durable_pending_ids(&self) -> impl Iterator<Item = MessageId> {
        self.pending
            .iter()
            .filter(|(_, pending)| pending.is_durable)
            .map(|(id, _)| *id)
    }

    /// Accepts a message from a client. Returns its id, or `None` while too many messages are
    /// pending. [`CausalEffect::Accepted`] follows when the message is durable.
    pub fn on_local(
        &mut self,
        media_type: String,
        body: Body,
        sent: WallTime,
        now: Instant,
        out: &mut Vec<CausalEffect>,
    ) -> Option<MessageId> {
        if self.own_pending_count() >= MAX_PENDING / 2 {
            return None;
        }
        self.last_sent += 1;
        let id = MessageId::causal(self.me, self.last_sent);
        let message = Message {
            id,
            frontier: self.frontier(),
            media_type,
            body,
            sent,
        };
        // The new message depends on all others.
        self.newest = BTreeSet::from([id]);
        self.store(message, now, out);
        Some(id)
    }

    fn own_pending_count(&self) -> usize {
        let count = self.last_sent - self.last_delivered(self.me);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// Returns how many bytes `message` counts towards `MAX_PENDING_BYTES`. This node's own
    /// messages do not count.
    fn peer_bytes_of(&self, message: &Message) -> usize {
        if message.id.sender == self.me {
            0
        } else {
            message.length()
        }
    }

    /// Adds a new message to the pending ones, and starts writing it to disk.
    fn store(&mut self, message: Message, now: Instant, out: &mut Vec<CausalEffect>) {
        let id = message.id;
        self.uncount_placeholder(id);
        self.peer_bytes += self.peer_bytes_of(&message);
        let pending = self.pending.entry(id).or_default();
        pending.message = Some(message.clone());
        pending.mention = None;
        pending.sent_at = Some(now);
        self.retransmit_at.get_or_insert(now + RETRANSMISSION_CHECK);

        self.persists.push_back(AfterCausal::Stored(id));
        out.push(CausalEffect::Store(message));

        if is_planted(Bug::HeldEarly) {
            for voter in self.epoch().others(self.me) {
                let ack = CausalReport::acknowledging(self.epoch().number, vec![id]);
                out.push(CausalEffect::Send(Recipients::Node(voter), ack));
            }
        }
    }

    /// Handles the completion of the oldest disk write in flight.
    pub fn on_persisted(&mut self, out: &mut Vec<CausalEffect>) {
        match self.persists.pop_front() {
            Some(AfterCausal::Stored(id)) => self.on_stored(id, out),
            // In a large network learners do not get the acknowledgements, so the voters announce
            // the delivery.
            Some(AfterCausal::Delivered(id)) if self.is_voter(self.me) => {
                let report = CausalReport::announcing_delivery(self.epoch().number, id);
                out.push(CausalEffect::Send(Recipients::Rumor, report));
            }
            Some(AfterCausal::Delivered(_)) | None => {}
        }
    }

    /// Broadcasts and acknowledges a message that has become durable. A node acknowledges a message
    /// only when the message is on its disk.
    fn on_stored(&mut self, id: MessageId, out: &mut Vec<CausalEffect>) {
        if id.sender == self.me {
            out.push(CausalEffect::Accepted(id));
        }
        // The message may have been delivered during the write.
        let Some(pending) = self.pending.get_mut(&id) else {
            return;
        };
        pending.is_durable = true;
        let Some(message) = pending.message.clone() else {
            return;
        };

        self.record_ack(id, self.me, self.epoch().number);
        if !self.is_withheld(id) {
            self.broadcast(message, out);
            self.try_deliver(out);
        }
    }

    /// Sends a durable message, or this node's acknowledgement of it, to the nodes that need it.
    ///
    /// The report is requested both as a rumor and for the learners (the nodes without a vote). A
    /// large network uses only the rumor, and a small one only the direct notification.
    fn broadcast(&self, message: Message, out: &mut Vec<CausalEffect>) {
        let id = message.id;
        let epoch = self.epoch().number;
        let is_own = id.sender == self.me;
        let is_voter = self.is_voter(self.me);
        let full_report = CausalReport {
            messages: vec![message],
            ..CausalReport::empty(epoch)
        };

        out.push(CausalEffect::Send(Recipients::Rumor, full_report.clone()));
        if is_voter {
            out.push(CausalEffect::Send(
                Recipients::Learners,
                full_report.clone(),
            ));
        }

        if is_own {
            for voter in self.epoch().others(self.me) {
                out.push(CausalEffect::Send(
                    Recipients::Node(voter),
                    full_report.clone(),
                ));
            }
        } else if is_voter {
            // The sender has the message and sends it to the voters, so they need only the id.
            let ack = CausalReport::acknowledging(epoch, vec![id]);
            if !self.is_voter(id.sender) {
                out.push(CausalEffect::Send(Recipients::Node(id.sender), ack.clone()));
            }
            for voter in self.epoch().others(self.me) {
                out.push(CausalEffect::Send(Recipients::Node(voter), ack.clone()));
            }
        }
    }

    /// Records that `node` acknowledged a pending message in `epoch`. Learners are recorded too,
    /// but [`Epoch::is_majority`] does not count them.
    fn record_ack(&mut self, id: MessageId, node: NodeId, epoch: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.holders.entry(epoch).or_default().insert(node);
        }
    }

    /// Switches to a later epoch. An acknowledgement counts only for the epoch in which it was
    /// sent, so this node acknowledges and sends its pending messages again.
    pub fn on_epoch(&mut self, now: Instant, epoch: Epoch, out: &mut Vec<CausalEffect>) {
        if epoch.number <= self.epoch().number {
            return;
        }
        let number = epoch.number;
        self.epochs.insert(number, epoch);

        for pending in self.pending.values_mut() {
            if pending.is_durable {
                pending.holders.entry(number).or_default().insert(self.me);
            }
            pending.sent_at = None;
        }
        self.retransmit(now, out);
        self.try_deliver(out);
        self.remove_unused_epochs();
    }

    /// Removes the earlier epochs in which no pending message was acknowledged.
    fn remove_unused_epochs(&mut self) {
        let in_use: BTreeSet<u64> = self
            .pending
            .values()
            .flat_map(|pending| pending.holders.keys().copied())
            .collect();
        let current = self.epoch().number;
        self.epochs
            .retain(|number, _| *number == current || in_use.contains(number));
    }

    /// Notes that the ordered channel has delivered up to `slot`, which may unblock messages.
    pub fn on_slot(&mut self, now: Instant, slot: u64, out: &mut Vec<CausalEffect>) {
        self.slot = self.slot.max(slot);
        self.retry_early_messages(now, out);
        self.try_deliver(out);
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(
            self.pending.len() <= MAX_PENDING + MAX_PLACEHOLDERS + MAX_SENDERS,
            "the number of pending messages must stay within its limit"
        );
        assert!(
            self.peer_bytes == 0 || self.pending().any(|message| message.id.sender != self.me),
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
                .is_none_or(|last| *last <= self.last_sent),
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
