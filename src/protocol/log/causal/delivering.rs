//! Decides which pending causal messages may be delivered, and delivers them in causal order.

use std::ops::Bound;

use super::{AfterCausal, Causal, CausalEffect, PendingMessage};
use crate::log::message::{Message, MessageId};
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

impl Causal {
    /// Delivers messages until no more can be delivered.
    pub(super) fn try_deliver(&mut self, out: &mut Vec<CausalEffect>) {
        // Each pass goes through the senders in order. A delivery may unblock a sender that the
        // pass has already checked, so passes are repeated until one delivers nothing.
        loop {
            let mut last_sender = None;
            while let Some(message) = self.next_deliverable(last_sender) {
                last_sender = Some(message.id.sender);
                self.deliver(message, out);
            }
            if last_sender.is_none() {
                return;
            }
        }
    }

    /// Moves a message from pending to delivered, and starts writing its delivery to disk.
    fn deliver(&mut self, message: Message, out: &mut Vec<CausalEffect>) {
        let id = message.id;
        self.pending.remove(&id);
        self.peer_bytes -= self.peer_bytes_of(&message);
        self.delivered.insert(id.sender, id.sequence);
        // Another node may have used this node's key too. Its messages then count as sent by this
        // node.
        if id.sender == self.me {
            self.last_sent = self.last_sent.max(id.sequence);
        }
        self.update_newest(&message);

        self.persists.push_back(AfterCausal::Delivered(id));
        out.push(CausalEffect::Deliver(message));
    }

    /// Updates `newest` for a delivered message. That set holds the messages on which this node's
    /// next message will depend, at most one for each sender. The delivered message replaces its
    /// own dependencies there.
    fn update_newest(&mut self, message: &Message) {
        let sender = message.id.sender;

        // This node may already have sent later messages, under its present key or an earlier one.
        // The last of those remains the sender's entry.
        let mut sequence = if sender == self.me {
            self.last_sent
        } else {
            message.id.sequence
        };
        for id in &self.newest {
            if id.sender == sender {
                sequence = sequence.max(id.sequence);
            }
        }

        self.newest
            .retain(|id| id.sender != sender && !message.frontier.newest.contains(id));
        self.newest.insert(MessageId {
            sequence,
            ..message.id
        });
    }

    /// Searches the senders in order, from `first_sender` on, for a message that can be delivered.
    /// Only each sender's next message in sequence is checked.
    fn next_deliverable(&self, first_sender: Option<NodeId>) -> Option<Message> {
        let mut start = match first_sender {
            Some(sender) => Bound::Included(MessageId::causal(sender, 0)),
            None => Bound::Unbounded,
        };
        while let Some((id, _)) = self.pending.range((start, Bound::Unbounded)).next() {
            let next_id = MessageId::causal(id.sender, self.last_delivered(id.sender) + 1);
            if let Some(pending) = self.pending.get(&next_id)
                && self.may_deliver(pending)
            {
                return pending.message.clone();
            }
            // Skip the other messages of this sender.
            start = Bound::Excluded(MessageId::causal(id.sender, u64::MAX));
        }
        None
    }

    /// Returns whether a pending message may be delivered: it can no longer be lost, and its
    /// dependencies are delivered.
    fn may_deliver(&self, pending: &PendingMessage) -> bool {
        let Some(message) = &pending.message else {
            return false;
        };
        if !pending.is_delivered_elsewhere {
            let has_quorum = self.has_quorum(pending) || is_planted(Bug::DeliveredWithoutMajority);
            if !has_quorum || self.is_withheld(message.id) {
                return false;
            }
        }
        self.has_delivered(&message.frontier) || is_planted(Bug::DependencySkipped)
    }

    /// Returns whether a majority of one epoch's voters has acknowledged the message in that epoch.
    fn has_quorum(&self, pending: &PendingMessage) -> bool {
        if is_planted(Bug::OldEpochCounted) {
            let all = pending.holders.values().flatten().copied().collect();
            return self.epochs.values().any(|epoch| epoch.is_majority(&all));
        }
        for (number, holders) in &pending.holders {
            if let Some(epoch) = self.epochs.get(number)
                && epoch.is_majority(holders)
            {
                return true;
            }
        }
        false
    }
}
