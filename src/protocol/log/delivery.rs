//! Merges causally ordered and totally ordered messages into the single sequence that this node
//! delivers to clients.
//!
//! Totally ordered messages come from a Paxos log. Each slot (position) holds a batch of messages
//! that the leader (the leader) proposed.
//!
//! 1. A slot is delivered after all earlier slots, and after the causal dependencies of its
//!    messages. These dependencies always arrive: the leader had delivered them before it
//!    proposed the batch, and every correct node delivers what any node has delivered.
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
    index: u64,
    slot: u64,
    number: u64,
    /// The number of the last delivered ordered message of each sender.
    ordered: BTreeMap<NodeId, u64>,
    /// Decided slots whose frontiers are not delivered yet.
    decided: VecDeque<(u64, Batch)>,
}

impl Delivery {
    /// Begins after what was delivered before. `decided` are the slots that are decided and not
    /// delivered.
    pub(super) fn new(remembered: &Remembered, decided: VecDeque<(u64, Batch)>) -> Self {
        let Remembered {
            index,
            slot,
            number,
            ordered,
            ..
        } = remembered;
        Self {
            index: *index,
            slot: *slot,
            number: *number,
            ordered: ordered.clone(),
            decided,
        }
    }

    /// How many messages are delivered here.
    pub(super) fn index(&self) -> u64 {
        self.index
    }

    /// The last slot delivered.
    pub(super) fn slot(&self) -> u64 {
        self.slot
    }

    /// How many ordered messages are delivered here.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The undelivered messages of decided slots.
    pub(super) fn undelivered(&self) -> impl Iterator<Item = &Message> {
        self.decided
            .iter()
            .flat_map(|(_, batch)| batch.messages())
            .filter(|message| !self.is_delivered(message.id))
    }

    /// Whether an ordered message is delivered here.
    pub(super) fn is_delivered(&self, id: MessageId) -> bool {
        self.ordered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last)
    }

    /// That slot is decided, and any slots since the last one held outcomes.
    pub(super) fn on_decided(&mut self, slot: u64, batch: Batch) {
        // For delivery, a slot of outcomes is empty.
        self.decided.push_back((
            slot,
            if batch.outcomes().is_some() {
                Batch::default()
            } else {
                batch
            },
        ));
    }

    /// Gives the next place to a message that is delivered now.
    pub(super) fn place(&mut self, id: MessageId, order: Option<Order>, now: WallTime) -> Place {
        self.index += 1;
        Place {
            id,
            index: self.index,
            order,
            delivered: now,
        }
    }

    /// Delivers the next slot, if it may be delivered. Returns the changes to persist and the
    /// places of the messages.
    pub(super) fn next(
        &mut self,
        causal: &Causal,
        now: WallTime,
    ) -> Option<(Vec<LogChange>, Vec<Place>)> {
        let ready = |message: &Message| message.frontier.causal().all(|id| causal.is_delivered(id));
        self.decided
            .front()
            .filter(|(_, batch)| batch.messages().all(ready))?;
        let (slot, batch) = self.decided.pop_front()?;
        let mut changes = Vec::new();
        let mut places = Vec::new();
        for message in batch.messages() {
            let again = self.is_delivered(message.id) && is_planted(Bug::DeliveredTwice);
            if !advance_if_next(&mut self.ordered, message) && !again {
                continue;
            }
            self.number += 1;
            let place = self.place(
                message.id,
                Some(Order {
                    slot,
                    number: self.number,
                }),
                now,
            );
            changes.push(LogChange::Deliver(place, message.clone()));
            places.push(place);
        }
        self.slot = slot;
        changes.push(LogChange::Reach(slot));
        Some((changes, places))
    }

    /// Asserts what must hold at all times.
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
