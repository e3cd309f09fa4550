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
    links: BTreeMap<u64, (Link, Option<Ballot>)>,
    kept: BTreeMap<MessageId, Message>,
    withheld: BTreeSet<MessageId>,
    messages: BTreeMap<MessageId, Message>,
    places: BTreeMap<u64, Place>,
    indexes: BTreeMap<MessageId, u64>,
    last: BTreeMap<(Channel, NodeId), u64>,
    slot: u64,
    owner: Option<Owner>,
}

impl Tables {
    fn last_link(&self) -> Link {
        self.links
            .get(&self.decided)
            .map_or(Link::START, |(link, _)| *link)
    }

    fn decide(&mut self, link: Link, ballot: Option<Ballot>) {
        self.decided = link.slot;
        self.links.insert(link.slot, (link, ballot));
        self.accepted.retain(|accepted, _| *accepted > link.slot);
    }

    fn cut(&mut self, last: u64) {
        while let Some(slot) = self.tail.first().copied().filter(|slot| *slot <= last) {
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
    nothing: Tables,
}

impl MemoryLog {
    fn current(&self) -> &Tables {
        let id = self.founding.map_or(Uuid::nil(), |founding| founding.id);
        self.tables.get(&id).unwrap_or(&self.nothing)
    }

    fn tables(&mut self) -> &mut Tables {
        self.tables
            .entry(self.founding.map_or(Uuid::nil(), |founding| founding.id))
            .or_default()
    }

    /// Applies a change.
    ///
    /// # Panics
    ///
    /// If slots or places are not given in order, or a sender's messages are not delivered in
    /// order.
    pub fn apply(&mut self, change: LogChange) {
        if let LogChange::Join(founding) = change {
            self.tables().cut(u64::MAX);
            self.founding = Some(founding);
        }
        let tables = self.tables();
        match change {
            LogChange::Join(founding) => tables.founding = Some(founding),
            LogChange::Keep(message) => _ = tables.kept.insert(message.id, message),
            LogChange::Withhold(id) => _ = tables.withheld.insert(id),
            LogChange::Release => {
                // If a message was delivered under the name of a withheld one, the name is its own,
                // and the withheld one is deleted.
                let taken = |id: &MessageId| tables.indexes.contains_key(id);
                std::mem::take(&mut tables.withheld)
                    .iter()
                    .filter(|id| taken(id))
                    .for_each(|id| _ = tables.kept.remove(id));
            }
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
            LogChange::Decide(slot, batch, epoch) => {
                assert_eq!(
                    slot,
                    tables.decided + 1,
                    "log slots must be decided in order"
                );
                let accepted = tables
                    .accepted
                    .get(&slot)
                    .filter(|accepted| accepted.batch == batch);
                tables.decide(
                    tables.last_link().then(&batch),
                    accepted.map(|accepted| accepted.ballot),
                );
                tables.tail.extend(batch.outcomes().map(|_| slot));
                tables.slots.insert(slot, batch);
                tables.epoch = Some(epoch);
            }
            LogChange::Skip(slot) => {
                assert!(
                    slot > tables.decided,
                    "only undecided log slots may be skipped"
                );
                tables.decide(
                    Link {
                        slot,
                        ..tables.last_link()
                    },
                    None,
                );
            }
            LogChange::Cut(slot) => tables.cut(slot),
            LogChange::Lack(slot) => tables.lacks = tables.lacks.max(Some(slot)),
            LogChange::CaughtUp(slot) => tables.lacks = tables.lacks.filter(|lacks| *lacks > slot),
            LogChange::Deliver(place, message) => {
                assert_eq!(
                    place.index,
                    tables.places.len() as u64 + 1,
                    "delivery indexes must be consecutive"
                );
                // A withheld message with this name may be a different one, until the two are
                // compared.
                if !tables.withheld.contains(&message.id) {
                    tables.kept.remove(&message.id);
                }
                let last = tables
                    .last
                    .insert((message.id.channel, message.id.sender), message.id.sequence);
                assert!(
                    message.follows(last.unwrap_or(0)),
                    "each node's messages must be delivered in sequence order"
                );
                tables.indexes.insert(place.id, place.index);
                tables.places.insert(place.index, place);
                tables.messages.insert(message.id, message);
            }
            LogChange::Reach(slot) => tables.slot = slot,
        }
    }

    /// All messages in the current log, whatever their state.
    pub fn said(&self) -> impl Iterator<Item = &Message> {
        let tables = self.current();
        let accepted = tables.accepted.values().map(|accepted| &accepted.batch);
        let batches = accepted.chain(tables.slots.values());
        tables
            .kept
            .values()
            .chain(tables.messages.values())
            .chain(batches.flat_map(Batch::messages))
    }

    /// The epoch in force after the last slot.
    pub fn epoch(&self) -> Option<Epoch> {
        self.current()
            .epoch
            .clone()
            .or_else(|| self.founding.map(|founding| founding.epoch()))
    }

    /// The last slot decided.
    pub fn decided(&self) -> u64 {
        self.current().decided
    }

    /// Whether the records may lack versions of the slots that are decided.
    pub fn is_incomplete(&self) -> bool {
        self.current().lacks.is_some()
    }

    /// Every withheld message.
    pub fn withheld(&self) -> impl Iterator<Item = &Message> {
        let tables = self.current();
        tables.withheld.iter().filter_map(|id| tables.kept.get(id))
    }

    /// Every stored message that is not delivered.
    pub fn kept(&self) -> impl Iterator<Item = &Message> {
        self.current().kept.values()
    }

    /// Every delivered message of the current log, in this node's order.
    pub fn delivered(&self) -> impl Iterator<Item = (&Place, &Message)> {
        let tables = self.current();
        tables
            .places
            .values()
            .filter_map(|place| Some((place, tables.messages.get(&place.id)?)))
    }

    /// The message delivered at that place, and its log: the current one, or one that the node has
    /// left.
    pub fn at(&self, place: Place) -> Option<(Founding, &Message)> {
        let mut all = std::iter::once(self.current()).chain(self.tables.values());
        let tables = all.find(|tables| tables.places.get(&place.index) == Some(&place))?;
        Some((tables.founding?, tables.messages.get(&place.id)?))
    }

    /// The log that the node belongs to.
    pub fn founding(&self) -> Option<Founding> {
        self.founding
    }
}

impl LogStore for MemoryLog {
    fn remembered(&self) -> Result<Remembered, StoreError> {
        let tables = self.current();
        let of = |channel: Channel| {
            tables
                .last
                .iter()
                .filter(move |((of, _), _)| *of == channel)
                .map(|((_, node), last)| (*node, *last))
        };
        let last = of(Channel::Causal).filter_map(|(sender, sequence)| {
            tables
                .messages
                .get(&MessageId {
                    sender,
                    channel: Channel::Causal,
                    sequence,
                })
                .cloned()
        });
        let is_left =
            |id: &Uuid| !id.is_nil() && self.founding.is_some_and(|founding| founding.id != *id);
        Ok(Remembered {
            founding: self.founding,
            left: self.tables.keys().copied().filter(is_left).collect(),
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
            number: tables
                .places
                .values()
                .filter_map(|place| Some(place.order?.number))
                .max()
                .unwrap_or(0),
            causal: last.collect(),
            ordered: of(Channel::Ordered).collect(),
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
        let first = places
            .values()
            .find(|place| place.order.is_some_and(|order| order.slot > slot));
        Ok(first.map_or(places.len() as u64 + 1, |place| place.index))
    }
}
