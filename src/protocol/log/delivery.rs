//! Merges causally ordered and totally ordered messages into the single sequence that this node
//! delivers to clients.
//!
//! Totally ordered messages come from a Paxos log. Each slot (position) holds a batch of messages
//! that the leader proposed.
//!
//! 1. A slot is delivered after all earlier slots, and after the causal dependencies of its
//!    messages. These dependencies always arrive: the leader had delivered them before it proposed
//!    the batch, and every correct node delivers what any node has delivered.
//! 2. Every delivered message gets an index, which is its position in this node's delivery order.
//!    An ordered message also gets a number, which is its position in the total order. Both are
//!    assigned consecutively, and never twice.
//! 3. The messages from one node are delivered in the order of their sequence numbers. Every node
//!    skips a message that is out of sequence: it is either a duplicate, or was proposed by a
//!    dishonest leader.

use std::collections::{BTreeMap, VecDeque};

use crate::log::causal::Causal;
use crate::log::disk::{LogChange, Order, Place, Remembered};
use crate::log::message::{Message, MessageId};
use crate::log::ordered::{Batch, advance_if_next};
use crate::model::ids::NodeId;
use crate::model::time::WallTime;
use crate::planted::{Bug, is_planted};

/// How far this node has delivered, and what it may deliver next.
#[derive(Debug)]
pub(super) struct Delivery {
    /// The index of the last delivered message.
    index: u64,
    /// The last delivered slot.
    slot: u64,
    /// The position of the last delivered ordered message in the total order.
    number: u64,
    /// The sequence number of the last delivered ordered message of each sender.
    ordered: BTreeMap<NodeId, u64>,
    /// The decided slots that wait for the dependencies of their messages.
    decided: VecDeque<(u64, Batch)>,
}

/// A slot that has just been delivered.
pub(super) struct DeliveredSlot {
    /// The changes that make the delivery durable.
    pub(super) changes: Vec<LogChange>,
    /// The positions that the slot's messages were given.
    pub(super) places: Vec<Place>,
}

impl Delivery {
    /// Resumes the delivery from the state on disk. `decided` holds the slots that are decided and
    /// not yet delivered.
    pub(super) fn new(remembered: &Remembered, decided: VecDeque<(u64, Batch)>) -> Self {
        Self {
            index: remembered.index,
            slot: remembered.slot,
            number: remembered.number,
            ordered: remembered.ordered.clone(),
            decided,
        }
    }

    /// Returns how many messages are delivered here.
    pub(super) fn index(&self) -> u64 {
        self.index
    }

    /// Returns the last slot delivered.
    pub(super) fn slot(&self) -> u64 {
        self.slot
    }

    /// Returns how many ordered messages are delivered here.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the undelivered messages of decided slots.
    pub(super) fn undelivered(&self) -> impl Iterator<Item = &Message> {
        self.decided
            .iter()
            .flat_map(|(_, batch)| batch.messages())
            .filter(|message| !self.is_delivered(message.id))
    }

    /// Returns whether an ordered message is delivered here.
    pub(super) fn is_delivered(&self, id: MessageId) -> bool {
        self.ordered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// Queues a decided slot for delivery. Any slots that were skipped before it held only
    /// outcomes.
    pub(super) fn on_decided(&mut self, slot: u64, batch: Batch) {
        // Outcomes are not delivered to clients, so their slot counts as empty.
        let batch = if batch.outcomes().is_some() {
            Batch::default()
        } else {
            batch
        };
        self.decided.push_back((slot, batch));
    }

    /// Assigns the next index in this node's delivery order to a message that is delivered now.
    pub(super) fn place(&mut self, id: MessageId, order: Option<Order>, now: WallTime) -> Place {
        self.index += 1;
        Place {
            id,
            index: self.index,
            order,
            delivered: now,
        }
    }

    /// Delivers the next decided slot. Returns `None` if there is none, or if one of its messages
    /// depends on a causal message that is not delivered yet.
    pub(super) fn deliver_next_slot(
        &mut self,
        causal: &Causal,
        now: WallTime,
    ) -> Option<DeliveredSlot> {
        let (_, next_batch) = self.decided.front()?;
        let is_ready = next_batch
            .messages()
            .flat_map(|message| message.frontier.causal())
            .all(|id| causal.is_delivered(id));
        if !is_ready {
            return None;
        }

        let (slot, batch) = self.decided.pop_front()?;
        let mut changes = Vec::new();
        let mut places = Vec::new();
        for message in batch.messages() {
            let is_planted_repeat =
                self.is_delivered(message.id) && is_planted(Bug::DeliveredTwice);
            let is_in_sequence = advance_if_next(&mut self.ordered, message);
            if is_in_sequence || is_planted_repeat {
                self.number += 1;
                let order = Order {
                    slot,
                    number: self.number,
                };
                let place = self.place(message.id, Some(order), now);
                changes.push(LogChange::Deliver(place, message.clone()));
                places.push(place);
            }
        }

        self.slot = slot;
        changes.push(LogChange::Reach(slot));
        Some(DeliveredSlot { changes, places })
    }

    /// Asserts the invariants.
    pub(super) fn check(&self) {
        assert!(
            self.number <= self.index,
            "the count of ordered messages must not exceed the count of delivered messages"
        );
        assert!(
            self.decided
                .front()
                .is_none_or(|(slot, _)| *slot > self.slot),
            "log slots must be delivered in order"
        );
    }
}
