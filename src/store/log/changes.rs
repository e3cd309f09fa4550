//! Writes changes to the log as part of a commit.
//!
//! 1. Slots (positions of the Paxos log) are decided in order and without gaps, and messages are
//!    delivered in the same way. A change that breaks this rule fails the whole commit, and the
//!    store is degraded (read-only) until it is reopened.
//! 2. A node may accept messages from clients before it belongs to any log. These messages are
//!    stored under the nil UUID as their log id. When the node joins its first log, the commit with
//!    [`LogChange::Join`] removes these rows and stores the messages again under the real id.
//! 3. Slots of outcomes are deleted when the core cuts them, or when the node leaves their log. The
//!    database reuses their pages.

use std::collections::BTreeMap;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::log::chain::Link;
use gossip_cdn_protocol::log::disk::{Founding, LogChange, Place};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::log::message::{Channel, Message, MessageId};
use gossip_cdn_protocol::log::ordered::{Accepted, Batch, Entry};
use redb::{Error, ReadableTable, Value, WriteTransaction};
use uuid::Uuid;

use super::rows::{self, LogState, MessageLocation, damaged};
use crate::tables::{self, StoreTable};
use crate::view::Changes;

/// The approximate size of the rows of a change, without its messages, in bytes.
const CHANGE_BYTES: usize = 512;

/// Estimates how many bytes a commit with these changes writes.
pub(crate) fn weight(changes: &[LogChange]) -> usize {
    let mut bytes = changes.len() * CHANGE_BYTES;
    for change in changes {
        bytes += match change {
            LogChange::Keep(message) | LogChange::Deliver(_, message) => message.length(),
            LogChange::Accept(_, Accepted { batch, .. }) | LogChange::Decide(_, batch, _) => {
                batch.length()
            }
            LogChange::Join(_)
            | LogChange::Withhold(_)
            | LogChange::Release
            | LogChange::Forget(_)
            | LogChange::Own(_)
            | LogChange::Promise(_)
            | LogChange::Reach(_)
            | LogChange::Skip(_)
            | LogChange::Cut(_)
            | LogChange::Lack(_)
            | LogChange::CaughtUp(_) => 0,
        };
    }
    bytes
}

/// Notes in the current log that the records may lack versions from any decided slot. Call this
/// after removing damaged records.
///
/// The transaction must contain all rows of the journal.
pub(crate) fn mark_incomplete(transaction: &WriteTransaction) -> Result<(), Error> {
    // The lack of a version no longer shows that it was deleted.
    transaction
        .open_table(tables::META.definition)?
        .remove(tables::FORMER_FLOORS)?;

    let id: Uuid = match transaction
        .open_table(tables::META.definition)?
        .get(tables::LOG)?
    {
        Some(row) => tables::from_json(row.value())?,
        // A node without a log has applied no slot.
        None => return Ok(()),
    };

    let mut logs = transaction.open_table(tables::LOGS.definition)?;
    let mut state: LogState = match logs.get(id.as_bytes())? {
        Some(row) => tables::from_json(row.value())?,
        None => return Err(damaged("the state of the current history is missing")),
    };
    state.lacks = state.lacks.max(Some(state.decided));
    logs.insert(id.as_bytes(), tables::to_json(&[], &state)?.as_slice())?;
    Ok(())
}

/// Removes all logs. Only a node with a new key may do this, because a node must remember its votes
/// and the logs that it has left. The transaction must have all rows of the journal.
pub(crate) fn remove_all(transaction: &WriteTransaction) -> Result<(), Error> {
    transaction
        .open_table(tables::META.definition)?
        .remove(tables::LOG)?;
    transaction.delete_table(tables::LOGS.definition)?;
    transaction.delete_table(tables::SLOTS.definition)?;
    transaction.delete_table(tables::CHAIN.definition)?;
    transaction.delete_table(tables::TAIL.definition)?;
    transaction.delete_table(tables::KEPT.definition)?;
    transaction.delete_table(tables::PLACES.definition)?;
    transaction.delete_table(tables::INDEXES.definition)?;
    transaction.delete_table(tables::FIRSTS.definition)?;
    transaction.delete_table(tables::LAST.definition)?;
    tables::make(transaction)
}

/// Applies the changes of one commit to the current log. The log's counters stay in memory until
/// [`Self::close`] writes them.
pub(crate) struct LogUpdate {
    id: Uuid,
    state: LogState,
    /// The sequence number of the last delivered message for each sender and channel that this
    /// commit has changed.
    last_sequences: BTreeMap<(NodeId, Channel), u64>,
    /// The slot that this commit decided or delivered from last.
    current_slot: Option<Slot>,
}

/// A decided slot whose messages are being delivered.
struct Slot {
    number: u64,
    batch: Batch,
    /// The index of the entry after the last delivered message.
    next_entry: usize,
}

impl LogUpdate {
    /// Opens the log that the node belongs to, or the nil log if the node has not joined any.
    pub(crate) fn current(rows: &Changes) -> Result<Self, Error> {
        Self::open(rows, rows.meta(tables::LOG)?.unwrap_or_else(Uuid::nil))
    }

    fn open(rows: &Changes, id: Uuid) -> Result<Self, Error> {
        Ok(Self {
            id,
            state: LogState::read(rows, id)?.unwrap_or_default(),
            last_sequences: BTreeMap::new(),
            current_slot: None,
        })
    }

    /// Returns whether the node belongs to a log, and its records have all versions of the decided
    /// slots.
    pub(crate) fn is_complete(&self) -> bool {
        self.state.founding.is_some() && self.state.lacks.is_none()
    }

    /// Writes the counters that were kept in memory. Call this after the last change.
    pub(crate) fn close(&mut self, rows: &mut Changes) -> Result<(), Error> {
        for ((sender, channel), sequence) in std::mem::take(&mut self.last_sequences) {
            rows.insert(
                tables::LAST,
                &rows::channel_key(self.id, sender, channel),
                sequence,
            );
        }
        rows.insert(
            tables::LOGS,
            self.id.as_bytes(),
            tables::to_json(&[], &self.state)?.as_slice(),
        );
        Ok(())
    }

    /// Applies a change.
    pub(crate) fn apply(&mut self, rows: &mut Changes, change: &LogChange) -> Result<(), Error> {
        match change {
            LogChange::Join(founding) => self.join(rows, founding)?,
            LogChange::Keep(message) => {
                rows.insert_bytes(
                    tables::KEPT,
                    &rows::message_key(self.id, message.id),
                    rows::encode_message(message).into(),
                );
            }
            LogChange::Withhold(id) => {
                self.state.withheld.insert(*id);
            }
            LogChange::Release => self.release(rows)?,
            LogChange::Forget(id) => {
                self.remove_undelivered(rows, *id)?;
                self.state.withheld.remove(id);
            }
            LogChange::Own(owner) => self.state.owner = Some(owner.clone()),
            LogChange::Promise(ballot) => {
                self.state.promised = self.state.promised.max(Some(*ballot))
            }
            LogChange::Accept(slot, accepted) => self.accept(rows, *slot, accepted),
            LogChange::Decide(slot, batch, epoch) => self.decide(rows, *slot, batch, epoch)?,
            LogChange::Skip(slot) => self.skip(rows, *slot)?,
            LogChange::Cut(slot) => self.cut(rows, *slot)?,
            // `lacks` is the last slot whose versions may be missing from the records.
            LogChange::Lack(slot) => self.state.lacks = self.state.lacks.max(Some(*slot)),
            LogChange::CaughtUp(slot) => {
                if self.state.lacks.is_some_and(|lacks| lacks <= *slot) {
                    self.state.lacks = None;
                }
            }
            LogChange::Deliver(place, message) => self.deliver(rows, place, message)?,
            // All slots up to this one are delivered.
            LogChange::Reach(slot) => self.state.slot = *slot,
        }
        Ok(())
    }

    /// Leaves the current log, and makes the log of `founding` the current log.
    fn join(&mut self, rows: &mut Changes, founding: &Founding) -> Result<(), Error> {
        if self.id.is_nil() {
            // The nil id means that the node had no log yet. It then has only undelivered messages,
            // which later changes store again under the real id.
            let (first, last) = rows::key_bounds::<41>(self.id);
            for key in rows.keys_between(tables::KEPT, &first, &last)? {
                rows.remove(tables::KEPT, &key);
            }
            rows.remove(tables::LOGS, self.id.as_bytes());
        } else {
            // The old log keeps its messages, and loses the slots with verdicts on ordered writes.
            self.cut(rows, u64::MAX)?;
            self.close(rows)?;
        }

        let id = tables::to_json(&[], &founding.id)?;
        rows.insert(tables::META, tables::LOG, id.as_slice());
        *self = Self::open(rows, founding.id)?;
        self.state.founding = Some(*founding);
        Ok(())
    }

    /// Ends the withholding of this node's own messages, so that they may be sent to other nodes. A
    /// withheld message is deleted instead if a message was delivered under its id.
    fn release(&mut self, rows: &mut Changes) -> Result<(), Error> {
        for id in std::mem::take(&mut self.state.withheld) {
            if rows.has(tables::INDEXES, &rows::message_key(self.id, id))? {
                self.remove_undelivered(rows, id)?;
            }
        }
        Ok(())
    }

    /// Deletes a message from the undelivered messages, if it is among them.
    fn remove_undelivered(&mut self, rows: &mut Changes, id: MessageId) -> Result<(), Error> {
        let key = rows::message_key(self.id, id);
        if rows.has(tables::KEPT, &key)? {
            rows.remove(tables::KEPT, &key);
        }
        Ok(())
    }

    /// Stores an accepted proposal, unless its slot is decided. Accepting also promises the
    /// proposal's ballot.
    fn accept(&mut self, rows: &mut Changes, slot: u64, accepted: &Accepted) {
        let Accepted { ballot, batch } = accepted;
        self.state.promised = self.state.promised.max(Some(*ballot));
        if slot > self.state.decided {
            rows.insert_bytes(
                tables::SLOTS,
                &rows::position_key(self.id, slot),
                rows::encode_slot(batch, Some(*ballot)).into(),
            );
        }
    }

    /// Decides a slot, which must be the next one.
    fn decide(
        &mut self,
        rows: &mut Changes,
        slot: u64,
        batch: &Batch,
        epoch: &Epoch,
    ) -> Result<(), Error> {
        if slot != self.state.decided + 1 {
            return Err(damaged("a log slot was decided out of order"));
        }
        self.state.decided = slot;
        self.state.epoch = Some(epoch.clone());

        // If this node has accepted the same batch, the slot's row has these bytes already,
        // followed by the ballot. It need not be written again.
        let key = rows::position_key(self.id, slot);
        let row = rows::encode_slot(batch, None);
        let is_stored = rows
            .get(tables::SLOTS, &key)?
            .is_some_and(|accepted| accepted.value().starts_with(&row));
        if !is_stored {
            rows.insert_bytes(tables::SLOTS, &key, row.into());
        }
        if batch.outcomes().is_some() {
            rows.insert(tables::TAIL, &key, ());
        }

        let previous_link = super::link(rows, self.id, slot - 1)?.unwrap_or(Link::START);
        let link = previous_link.followed_by(batch);
        rows.insert(tables::CHAIN, &key, &link.hash.0);
        self.current_slot = Some(Slot {
            number: slot,
            batch: batch.clone(),
            next_entry: 0,
        });
        Ok(())
    }

    /// Marks the slots up to `last` as decided without storing their batches, which other nodes
    /// have deleted. Deletes what was accepted for these slots, and carries the hash chain over to
    /// `last`.
    fn skip(&mut self, rows: &mut Changes, last: u64) -> Result<(), Error> {
        let decided = self.state.decided;
        if last <= decided {
            return Err(damaged("a decided log slot was skipped"));
        }
        for key in self.slot_keys(rows, tables::SLOTS, decided, last)? {
            rows.remove(tables::SLOTS, &key);
        }
        let link = super::link(rows, self.id, decided)?.unwrap_or(Link::START);
        rows.insert(
            tables::CHAIN,
            &rows::position_key(self.id, last),
            &link.hash.0,
        );
        self.state.decided = last;
        Ok(())
    }

    /// Deletes the decided slots up to `last` that hold outcomes, the leader's verdicts on ordered
    /// writes. The table `TAIL` lists those slots. Slots with messages stay.
    fn cut(&mut self, rows: &mut Changes, last: u64) -> Result<(), Error> {
        let last = last.min(self.state.decided);
        if last <= self.state.cut {
            return Ok(());
        }
        for key in self.slot_keys(rows, tables::TAIL, self.state.cut, last)? {
            rows.remove(tables::TAIL, &key);
            rows.remove(tables::SLOTS, &key);
            // Keep the hash of the last decided slot, because the next slot continues the chain
            // from it.
            if rows::position_of(&key) != self.state.decided {
                rows.remove(tables::CHAIN, &key);
            }
        }
        self.state.cut = last;
        Ok(())
    }

    /// Returns the keys that `table` has for the slots after `after`, up to and including `last`.
    fn slot_keys<V: Value>(
        &self,
        rows: &Changes,
        table: StoreTable<&'static [u8; 24], V>,
        after: u64,
        last: u64,
    ) -> Result<Vec<[u8; 24]>, Error> {
        let first_key = rows::position_key(self.id, after + 1);
        let last_key = rows::position_key(self.id, last);
        rows.keys_between(table, &first_key, &last_key)
    }

    /// Delivers a message, which must be the next one of its sender and channel.
    fn deliver(
        &mut self,
        rows: &mut Changes,
        place: &Place,
        message: &Message,
    ) -> Result<(), Error> {
        let MessageId {
            sender,
            channel,
            sequence,
        } = message.id;
        let previous_sequence = match self.last_sequences.insert((sender, channel), sequence) {
            Some(previous) => previous,
            None => {
                let key = rows::channel_key(self.id, sender, channel);
                rows.number(tables::LAST, &key)?.unwrap_or(0)
            }
        };
        let is_next = place.index == self.state.index + 1 && message.follows(previous_sequence);
        if !is_next || place.id != message.id {
            return Err(damaged("a message was delivered out of order"));
        }

        let location = match place.order {
            Some(order) => {
                let entry = self.advance_in_slot(rows, place.index, order.slot, message)?;
                MessageLocation::InSlot(entry as u64)
            }
            None => MessageLocation::Inline(message),
        };
        rows.insert_bytes(
            tables::PLACES,
            &rows::position_key(self.id, place.index),
            rows::encode_place(place, location).into(),
        );
        rows.insert(
            tables::INDEXES,
            &rows::message_key(self.id, message.id),
            place.index,
        );
        // A withheld message with the same id may be a different message. It stays until the core
        // has compared the two.
        if !self.state.withheld.contains(&message.id) {
            self.remove_undelivered(rows, message.id)?;
        }

        self.state.index = place.index;
        if let Some(order) = place.order {
            self.state.number = order.number;
        }
        self.state.bytes += message.body.bytes().len() as u64;
        Ok(())
    }

    /// Finds `message` among the undelivered entries of `slot`, and returns its index in the slot's
    /// batch. If it is the first message of the slot, stores its `delivery_index` in
    /// [`tables::FIRSTS`].
    fn advance_in_slot(
        &mut self,
        rows: &mut Changes,
        delivery_index: u64,
        slot: u64,
        message: &Message,
    ) -> Result<usize, Error> {
        let mut current = match self.current_slot.take() {
            Some(current) if current.number == slot => current,
            Some(_) | None => self.read_decided_slot(rows, slot)?,
        };
        let key = rows::position_key(self.id, slot);
        if current.next_entry == 0 && !rows.has(tables::FIRSTS, &key)? {
            rows.insert(tables::FIRSTS, &key, delivery_index);
        }

        let mut undelivered = current.batch.entries.iter().skip(current.next_entry);
        let skipped = undelivered
            .position(|entry| matches!(entry, Entry::Message(stored) if stored == message))
            .ok_or_else(|| damaged("a delivered message is missing from its log slot"))?;
        let entry = current.next_entry + skipped;
        current.next_entry = entry + 1;
        self.current_slot = Some(current);
        Ok(entry)
    }

    /// Reads a slot in order to deliver its messages. Fails unless the slot is decided.
    fn read_decided_slot(&self, rows: &Changes, slot: u64) -> Result<Slot, Error> {
        match rows.get(tables::SLOTS, &rows::position_key(self.id, slot))? {
            Some(row) if slot <= self.state.decided => Ok(Slot {
                number: slot,
                batch: rows::decode_batch(row.value())?,
                next_entry: 0,
            }),
            Some(_) | None => Err(damaged(
                "a message was delivered from an undecided log slot",
            )),
        }
    }
}
