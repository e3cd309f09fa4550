//! Handles what other nodes send about causal messages: the messages themselves, acknowledgements,
//! announcements of deliveries, and requests for messages.

use super::early::{Arrival, Dependency};
use super::{
    Causal, CausalEffect, CausalReport, MAX_PENDING, MAX_PENDING_BYTES, MAX_PLACEHOLDERS, Mention,
    PLACEHOLDER_TTL, PendingMessage, RETRANSMISSION_CHECK, Recipients,
};
use crate::log::message::{MAX_SENDERS, Message, MessageId};
use crate::model::ids::NodeId;
use crate::model::time::Instant;

impl Causal {
    /// Applies a peer's report, and delivers what has become deliverable.
    ///
    /// The answer to the peer lists which of the mentioned messages this node has already delivered
    /// and which it lacks, and contains the messages that the peer asked for.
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
        let mut answer = CausalReport::empty(self.epoch().number);

        for message in messages {
            let id = message.id;
            if self.is_delivered(id) {
                answer.delivered.push(id);
            } else if self.pending_message(id).is_some() {
                self.record_ack(id, from, epoch);
            } else {
                self.receive(
                    now,
                    Arrival {
                        message,
                        from,
                        epoch,
                    },
                    out,
                );
                self.retry_early_messages(now, out);
            }
        }

        for id in holds {
            if self.is_delivered(id) {
                answer.delivered.push(id);
            } else {
                self.request_if_missing(now, id, from, &mut answer);
                self.record_ack(id, from, epoch);
            }
        }

        for id in delivered {
            if !self.is_delivered(id) {
                self.request_if_missing(now, id, from, &mut answer);
                self.mark_delivered_elsewhere(id, out);
            }
        }

        for id in lacks {
            let may_send = self.is_pending_on_disk(id) && !self.is_withheld(id);
            if may_send && let Some(message) = self.pending_message(id) {
                answer.messages.push(message.clone());
            }
        }

        if !answer.is_empty() {
            out.push(CausalEffect::Send(Recipients::Node(from), answer));
        }
        self.try_deliver(out);
    }

    /// Stores a peer's message if this node has all its dependencies, and otherwise buffers it.
    ///
    /// So every pending message can be delivered, and a peer cannot fill the pending set with
    /// messages whose dependencies never arrive.
    fn receive(&mut self, now: Instant, arrival: Arrival, out: &mut Vec<CausalEffect>) {
        if let Some(missing) = self.missing_dependency(&arrival.message) {
            self.early.insert(arrival, missing);
            return;
        }

        let Arrival {
            message,
            from,
            epoch,
        } = arrival;
        let id = message.id;
        if !self.has_message(id) && self.has_room_for(&message) {
            self.store(message, now, out);
        }
        // A peer sends only messages that are on its disk, so sending is also an acknowledgement.
        self.record_ack(id, from, epoch);
    }

    /// Receives again each buffered message whose missing dependency has arrived.
    pub(super) fn retry_early_messages(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        while let Some(id) = self
            .early
            .find_unblocked(|missing| self.has_dependency(missing))
            && let Some(arrival) = self.early.remove(id)
        {
            self.receive(now, arrival, out);
        }
    }

    /// Returns whether this node has a message, either delivered or pending.
    fn has_message(&self, id: MessageId) -> bool {
        self.is_delivered(id) || self.pending_message(id).is_some()
    }

    /// Returns whether a message with this dependency may be stored.
    fn has_dependency(&self, dependency: Dependency) -> bool {
        match dependency {
            Dependency::Message(id) => self.has_message(id),
            Dependency::Slot(slot) => slot <= self.slot,
        }
    }

    /// Returns the first dependency of `message` that this node lacks.
    fn missing_dependency(&self, message: &Message) -> Option<Dependency> {
        if let Some(id) = self.missing_predecessor(message) {
            return Some(Dependency::Message(id));
        }
        if message.frontier.slot > self.slot {
            return Some(Dependency::Slot(message.frontier.slot));
        }
        None
    }

    /// Returns the first causal message that `message` depends on and this node lacks: the sender's
    /// previous message, or one in the frontier.
    fn missing_predecessor(&self, message: &Message) -> Option<MessageId> {
        let previous = MessageId {
            sequence: message.id.sequence - 1,
            ..message.id
        };
        if previous.sequence > 0 && !self.has_message(previous) {
            return Some(previous);
        }
        message.frontier.causal().find(|id| !self.has_message(*id))
    }

    /// Returns whether there is room for a message of another node.
    ///
    /// Pending messages from other nodes are limited in number and size. A message whose
    /// dependencies are all delivered is accepted even beyond these limits. Otherwise, nodes whose
    /// buffers are full of different messages could deadlock, because no message would reach a
    /// quorum.
    fn has_room_for(&self, message: &Message) -> bool {
        let sender = message.id.sender;
        let is_new_sender = !self.delivered.contains_key(&sender);
        // Each pending message may add a sender, and one place is reserved for this node.
        if is_new_sender && self.delivered.len() + self.pending.len() >= MAX_SENDERS - 1 {
            return false;
        }

        let peer_messages = self
            .pending
            .len()
            .saturating_sub(self.own_pending_count() + self.placeholders);
        // The other half of the limit is reserved for this node's own messages.
        if peer_messages < MAX_PENDING / 2 && self.peer_bytes < MAX_PENDING_BYTES {
            return true;
        }

        let is_next_of_sender = message.id.sequence == self.last_delivered(sender) + 1;
        is_next_of_sender && self.has_delivered(&message.frontier)
    }

    /// Handles a message that was fetched from a peer's log during catch-up. The peer has delivered
    /// it, so this node delivers it without waiting for acknowledgements.
    ///
    /// Returns `false` if the message was dropped, or was already known to be delivered.
    pub fn on_fetched(&mut self, message: Message, out: &mut Vec<CausalEffect>) -> bool {
        let id = message.id;
        if self.is_delivered(id) {
            return false;
        }
        // A message that is new here needs its causal dependencies, and counts against the limits.
        if self.pending_message(id).is_none() {
            if self.missing_predecessor(&message).is_some() || !self.has_room_for(&message) {
                return false;
            }
            self.uncount_placeholder(id);
            self.peer_bytes += self.peer_bytes_of(&message);
        }

        let pending = self.pending.entry(id).or_default();
        let is_news = !pending.is_delivered_elsewhere;
        pending.is_delivered_elsewhere = true;
        pending.message.get_or_insert(message);
        self.try_deliver(out);
        is_news
    }

    /// Handles an undelivered id that the peer `from` mentioned. If this node lacks the message, it
    /// keeps a placeholder and asks for the message in `answer`.
    fn request_if_missing(
        &mut self,
        now: Instant,
        id: MessageId,
        from: NodeId,
        answer: &mut CausalReport,
    ) {
        if !self.pending.contains_key(&id) {
            if self.placeholders >= MAX_PLACEHOLDERS {
                return;
            }
            self.placeholders += 1;
        }
        let pending = self.pending.entry(id).or_default();
        if !pending.is_placeholder() {
            return;
        }

        let first_heard = pending.mention.map_or(now, |mention| mention.first_heard);
        pending.mention = Some(Mention {
            peer: from,
            first_heard,
        });
        pending.sent_at = Some(now);
        answer.lacks.push(id);
        self.retransmit_at.get_or_insert(now + RETRANSMISSION_CHECK);
    }

    /// Records that another node has delivered a pending message, and forwards that news once.
    fn mark_delivered_elsewhere(&mut self, id: MessageId, out: &mut Vec<CausalEffect>) {
        if let Some(pending) = self.pending.get_mut(&id)
            && !pending.is_delivered_elsewhere
        {
            pending.is_delivered_elsewhere = true;
            let report = CausalReport::announcing_delivery(self.epoch().number, id);
            out.push(CausalEffect::Send(Recipients::Rumor, report));
        }
    }

    /// Stops counting the placeholder for `id`, if there is one, because its message has arrived.
    ///
    /// A placeholder is a pending entry for a message of which this node knows only the id.
    pub(super) fn uncount_placeholder(&mut self, id: MessageId) {
        if self
            .pending
            .get(&id)
            .is_some_and(PendingMessage::is_placeholder)
        {
            self.placeholders -= 1;
        }
    }

    /// Removes the placeholders whose messages have not arrived within `PLACEHOLDER_TTL`.
    ///
    /// A placeholder is a pending entry for a message of which this node knows only the id.
    pub(super) fn expire_placeholders(&mut self, now: Instant) {
        if self.placeholders == 0 {
            return;
        }
        self.pending.retain(|_, pending| match pending.mention {
            Some(mention) if pending.is_placeholder() => {
                now.since(mention.first_heard) < PLACEHOLDER_TTL
            }
            Some(_) | None => true,
        });
        self.placeholders = self
            .pending
            .values()
            .filter(|pending| pending.is_placeholder())
            .count();
    }
}
