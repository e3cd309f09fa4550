//! An in-memory store for the replicated log, used by tests and the simulator.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::log::chain::Link;
use crate::log::disk::{Founding, LogChange, LogStore, Owner, Place, Remembered};
use crate::log::epoch::Epoch;
use crate::log::message::{Channel, Message, MessageId};
use crate::log::ordered::{Accepted, Ballot, Batch};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;

/// The tables of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Tables {
    founding: Option<Founding>,
    promised: Option<Ballot>,
    accepted: BTreeMap<u64, Accepted>,
    slots: BTreeMap<u64, Batch>,
    /// The numbers of the slots of outcomes.
    tail: BTreeSet<u64>,
    decided: u64,
    epoch: Option<Epoch>,
    lacks: Option<u64>,
    /// The link of each decided slot, and the ballot under which this node had accepted its batch.
    links: BTreeMap<u64, (Link, Option<Ballot>)>,
    /// The stored messages that are not delivered.
    kept: BTreeMap<MessageId, Message>,
    withheld: BTreeSet<MessageId>,
    /// The delivered messages.
    messages: BTreeMap<MessageId, Message>,
    places: BTreeMap<u64, Place>,
    indexes: BTreeMap<MessageId, u64>,
    /// The sequence number of the last delivered message of each channel and sender.
    last: BTreeMap<(Channel, NodeId), u64>,
    /// The last delivered slot.
    slot: u64,
    owner: Option<Owner>,
}

impl Tables {
    fn last_link(&self) -> Link {
        self.links
            .get(&self.decided)
            .map_or(Link::START, |(link, _)| *link)
    }

    /// Makes `link` the end of the hash chain, and its slot the last decided one.
    fn append_link(&mut self, link: Link, ballot: Option<Ballot>) {
        self.decided = link.slot;
        self.links.insert(link.slot, (link, ballot));
        self.accepted.retain(|slot, _| *slot > link.slot);
    }

    /// Applies [`LogChange::Decide`].
    fn decide(&mut self, slot: u64, batch: Batch, epoch: Epoch) {
        assert_eq!(slot, self.decided + 1, "log slots must be decided in order");
        let accepted_ballot = match self.accepted.get(&slot) {
            Some(accepted) if accepted.batch == batch => Some(accepted.ballot),
            Some(_) | None => None,
        };
        self.append_link(self.last_link().followed_by(&batch), accepted_ballot);
        if batch.outcomes().is_some() {
            self.tail.insert(slot);
        }
        self.slots.insert(slot, batch);
        self.epoch = Some(epoch);
    }

    /// Applies [`LogChange::Deliver`].
    fn deliver(&mut self, place: Place, message: Message) {
        let id = message.id;
        assert_eq!(
            place.index,
            self.places.len() as u64 + 1,
            "delivery indexes must be consecutive"
        );
        // A withheld message with this id may be a different message, so it stays until the two
        // have been compared.
        if !self.withheld.contains(&id) {
            self.kept.remove(&id);
        }

        let previous = self.last.insert((id.channel, id.sender), id.sequence);
        assert!(
            message.follows(previous.unwrap_or(0)),
            "each node's messages must be delivered in sequence order"
        );
        self.indexes.insert(place.id, place.index);
        self.places.insert(place.index, place);
        self.messages.insert(id, message);
    }

    /// Applies [`LogChange::Release`]. A withheld message is deleted if a message has been
    /// delivered under its id.
    fn release(&mut self) {
        for id in std::mem::take(&mut self.withheld) {
            if self.indexes.contains_key(&id) {
                self.kept.remove(&id);
            }
        }
    }

    /// Deletes the slots of outcomes up to `last`. The last decided slot keeps its link, because
    /// the hash chain continues from there.
    fn cut(&mut self, last: u64) {
        while let Some(&slot) = self.tail.first()
            && slot <= last
        {
            self.tail.remove(&slot);
            self.slots.remove(&slot);
            if slot != self.decided {
                self.links.remove(&slot);
            }
        }
    }
}

/// All logs that a node ever belonged to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryLog {
    founding: Option<Founding>,
    tables: BTreeMap<Uuid, Tables>,
    /// What readers see of a log that has no tables yet.
    empty: Tables,
}

impl MemoryLog {
    /// Returns the id of the current log, or the nil id before the node has joined one.
    fn current_id(&self) -> Uuid {
        self.founding.map_or(Uuid::nil(), |founding| founding.id)
    }

    fn current(&self) -> &Tables {
        self.tables.get(&self.current_id()).unwrap_or(&self.empty)
    }

    fn current_mut(&mut self) -> &mut Tables {
        let id = self.current_id();
        self.tables.entry(id).or_default()
    }

    /// Applies a change to the current log.
    ///
    /// # Panics
    ///
    /// If slots or places are not given in order, or a sender's messages are not delivered in
    /// order.
    pub fn apply(&mut self, change: LogChange) {
        if let LogChange::Join(founding) = change {
            // The log that the node leaves loses its slots of outcomes.
            self.current_mut().cut(u64::MAX);
            self.founding = Some(founding);
        }

        let tables = self.current_mut();
        match change {
            LogChange::Join(founding) => tables.founding = Some(founding),
            LogChange::Keep(message) => {
                tables.kept.insert(message.id, message);
            }
            LogChange::Withhold(id) => {
                tables.withheld.insert(id);
            }
            LogChange::Release => tables.release(),
            LogChange::Forget(id) => {
                tables.kept.remove(&id);
                tables.withheld.remove(&id);
            }
            LogChange::Own(owner) => tables.owner = Some(owner),
            LogChange::Promise(ballot) => tables.promised = tables.promised.max(Some(ballot)),
            LogChange::Accept(slot, accepted) => {
                tables.promised = tables.promised.max(Some(accepted.ballot));
                tables.accepted.insert(slot, accepted);
            }
            LogChange::Decide(slot, batch, epoch) => tables.decide(slot, batch, epoch),
            LogChange::Skip(slot) => {
                assert!(
                    slot > tables.decided,
                    "only undecided log slots may be skipped"
                );
                let hash = tables.last_link().hash;
                tables.append_link(Link { slot, hash }, None);
            }
            LogChange::Cut(slot) => tables.cut(slot),
            LogChange::Lack(slot) => tables.lacks = tables.lacks.max(Some(slot)),
            LogChange::CaughtUp(slot) => tables.lacks = tables.lacks.filter(|lacks| *lacks > slot),
            LogChange::Deliver(place, message) => tables.deliver(place, message),
            LogChange::Reach(slot) => tables.slot = slot,
        }
    }

    /// Returns all messages in the current log: undelivered, delivered, or in an accepted or
    /// decided batch. A message may appear more than once.
    pub fn said(&self) -> impl Iterator<Item = &Message> {
        let tables = self.current();
        let accepted = tables.accepted.values().map(|accepted| &accepted.batch);
        let in_batches = accepted
            .chain(tables.slots.values())
            .flat_map(Batch::messages);
        tables
            .kept
            .values()
            .chain(tables.messages.values())
            .chain(in_batches)
    }

    /// Returns the epoch that applies after the last decided slot, or `None` before the node has
    /// joined a log.
    pub fn epoch(&self) -> Option<Epoch> {
        match &self.current().epoch {
            Some(epoch) => Some(epoch.clone()),
            None => self.founding.map(|founding| founding.epoch()),
        }
    }

    /// Returns the last slot decided.
    pub fn decided(&self) -> u64 {
        self.current().decided
    }

    /// Returns whether the records may lack versions of the slots that are decided.
    pub fn is_incomplete(&self) -> bool {
        self.current().lacks.is_some()
    }

    /// Returns every withheld message.
    pub fn withheld(&self) -> impl Iterator<Item = &Message> {
        let tables = self.current();
        tables.withheld.iter().filter_map(|id| tables.kept.get(id))
    }

    /// Returns every stored message that is not delivered.
    pub fn kept(&self) -> impl Iterator<Item = &Message> {
        self.current().kept.values()
    }

    /// Returns every delivered message of the current log, in this node's order.
    pub fn delivered(&self) -> impl Iterator<Item = (&Place, &Message)> {
        let tables = self.current();
        tables
            .places
            .values()
            .filter_map(|place| Some((place, tables.messages.get(&place.id)?)))
    }

    /// Returns the message that was delivered at `place`, and its log. Searches the current log
    /// first, and then those that the node has left.
    pub fn at(&self, place: Place) -> Option<(Founding, &Message)> {
        let mut logs = std::iter::once(self.current()).chain(self.tables.values());
        let tables = logs.find(|tables| tables.places.get(&place.index) == Some(&place))?;
        Some((tables.founding?, tables.messages.get(&place.id)?))
    }

    /// Returns the log that the node belongs to.
    pub fn founding(&self) -> Option<Founding> {
        self.founding
    }
}

impl LogStore for MemoryLog {
    fn remembered(&self) -> Result<Remembered, StoreError> {
        let tables = self.current();

        // The last delivered message of each sender, in each channel.
        let mut causal = Vec::new();
        let mut ordered = BTreeMap::new();
        for (&(channel, sender), &sequence) in &tables.last {
            if channel == Channel::Ordered {
                ordered.insert(sender, sequence);
            } else if let Some(message) = tables.messages.get(&MessageId::causal(sender, sequence))
            {
                causal.push(message.clone());
            }
        }

        let mut left = BTreeSet::new();
        if let Some(current) = self.founding {
            left.extend(
                self.tables
                    .keys()
                    .filter(|id| !id.is_nil() && **id != current.id),
            );
        }

        let orders = tables.places.values().filter_map(|place| place.order);
        Ok(Remembered {
            founding: self.founding,
            left,
            promised: tables.promised,
            accepted: tables.accepted.clone(),
            decided: tables.decided,
            lacks: tables.lacks,
            epoch: tables.epoch.clone(),
            kept: tables.kept.values().cloned().collect(),
            withheld: tables.withheld.clone(),
            owner: tables.owner.clone(),
            slot: tables.slot,
            index: tables.places.len() as u64,
            number: orders.map(|order| order.number).max().unwrap_or(0),
            causal,
            ordered,
        })
    }

    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError> {
        Ok(self
            .current()
            .slots
            .range(from..)
            .take(limit)
            .map(|(slot, batch)| (*slot, batch.clone()))
            .collect())
    }

    fn tail(&self) -> Result<Vec<u64>, StoreError> {
        Ok(self.current().tail.iter().copied().collect())
    }

    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError> {
        Ok(self.current().links.get(&slot).map(|(link, _)| *link))
    }

    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError> {
        Ok(self
            .current()
            .links
            .get(&slot)
            .and_then(|(_, ballot)| *ballot))
    }

    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError> {
        Ok(self
            .current()
            .places
            .range(from..)
            .take(limit)
            .map(|(_, place)| *place)
            .collect())
    }

    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError> {
        let tables = self.current();
        Ok(tables
            .indexes
            .get(&id)
            .and_then(|index| tables.places.get(index))
            .copied())
    }

    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError> {
        let tables = self.current();
        Ok(tables
            .messages
            .get(&id)
            .or_else(|| tables.kept.get(&id))
            .cloned())
    }

    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError> {
        let places = &self.current().places;
        for place in places.values() {
            if place.order.is_some_and(|order| order.slot > slot) {
                return Ok(place.index);
            }
        }
        let next_index = places.len() as u64 + 1;
        Ok(next_index)
    }
}
