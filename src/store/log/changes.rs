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

use super::rows::{self, LogState, Standing, damaged};
use crate::tables::{self, StoreTable};
use crate::view::Changes;

/// Weight of a change in a batch besides its messages, in bytes: about its rows.
const CHANGE_BYTES: usize = 512;

/// About how many bytes a commit with these changes writes.
pub(crate) fn weight(changes: &[LogChange]) -> usize {
    let weight = |change: &LogChange| match change {
        LogChange::Keep(message) | LogChange::Deliver(_, message) => message.length(),
        LogChange::Accept(_, Accepted { batch, .. }) | LogChange::Decide(_, batch, _) => {
            batch.length()
        }
        LogChange::Join(_) | LogChange::Withhold(_) | LogChange::Release | LogChange::Forget(_) => {
            0
        }
        LogChange::Own(_) | LogChange::Promise(_) | LogChange::Reach(_) => 0,
        LogChange::Skip(_) | LogChange::Cut(_) | LogChange::Lack(_) | LogChange::CaughtUp(_) => 0,
    };
    changes
        .iter()
        .map(|change| weight(change) + CHANGE_BYTES)
        .sum()
}

/// Notes that the records may lack versions of all slots that are decided here, because some were
/// removed. The transaction must have all rows of the journal.
pub(crate) fn mark_incomplete(transaction: &WriteTransaction) -> Result<(), Error> {
    let current = transaction
        .open_table(tables::META.definition)?
        .get(tables::LOG)?
        .map(|row| tables::from_json::<Uuid>(row.value()));
    // A node without a log has applied no slot.
    let Some(id) = current.transpose()? else {
        return Ok(());
    };
    let mut logs = transaction.open_table(tables::LOGS.definition)?;
    let state = logs
        .get(id.as_bytes())?
        .map(|row| tables::from_json::<LogState>(row.value()));
    let mut state =
        state.ok_or_else(|| damaged("the state of the current history is missing"))??;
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

/// The log that a commit changes, cached in front of its rows.
pub(crate) struct Changing {
    id: Uuid,
    state: LogState,
    /// The sequence delivered last of each sender and channel, if this commit changed it.
    last: BTreeMap<(NodeId, Channel), u64>,
    /// The slot decided or delivered last.
    at: Option<Slot>,
}

struct Slot {
    number: u64,
    batch: Batch,
    /// The number of entries up to the one delivered last.
    passed: usize,
}

impl Changing {
    /// The log that the node belongs to.
    pub(crate) fn current(rows: &Changes) -> Result<Self, Error> {
        Self::open(rows, rows.meta(tables::LOG)?.unwrap_or_else(Uuid::nil))
    }

    fn open(rows: &Changes, id: Uuid) -> Result<Self, Error> {
        let state = rows
            .get(tables::LOGS, id.as_bytes())?
            .map(|row| tables::from_json(row.value()))
            .transpose()?;
        Ok(Self {
            id,
            state: state.unwrap_or_default(),
            last: BTreeMap::new(),
            at: None,
        })
    }

    /// Writes the remaining rows, after the last change.
    pub(crate) fn close(&mut self, rows: &mut Changes) -> Result<(), Error> {
        for ((sender, channel), sequence) in std::mem::take(&mut self.last) {
            rows.insert(
                tables::LAST,
                &rows::line(self.id, sender, channel),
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
                    &rows::name(self.id, message.id),
                    rows::message_row(message).into(),
                );
            }
            LogChange::Withhold(id) => _ = self.state.withheld.insert(*id),
            LogChange::Release => self.release(rows)?,
            LogChange::Forget(id) => {
                self.keep_no_more(rows, *id)?;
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
            LogChange::Lack(slot) => self.state.lacks = self.state.lacks.max(Some(*slot)),
            LogChange::CaughtUp(slot) => {
                self.state.lacks = self.state.lacks.filter(|lacks| lacks > slot)
            }
            LogChange::Deliver(place, message) => self.deliver(rows, place, message)?,
            LogChange::Reach(slot) => self.state.slot = *slot,
        }
        Ok(())
    }

    fn join(&mut self, rows: &mut Changes, founding: &Founding) -> Result<(), Error> {
        if self.id.is_nil() {
            // Before its first log the node has only kept messages.
            let (first, last) = rows::all_of::<41>(self.id);
            let kept = rows.range(tables::KEPT, &first..=&last)?;
            let kept: Vec<_> = kept
                .map(|row| Ok(*row?.0.value()))
                .collect::<Result<_, Error>>()?;
            kept.iter().for_each(|name| rows.remove(tables::KEPT, name));
            rows.remove(tables::LOGS, self.id.as_bytes());
        } else {
            self.cut(rows, u64::MAX)?;
            self.close(rows)?;
        }
        rows.insert(
            tables::META,
            tables::LOG,
            tables::to_json(&[], &founding.id)?.as_slice(),
        );
        *self = Self::open(rows, founding.id)?;
        self.state.founding = Some(*founding);
        Ok(())
    }

    /// Withholds nothing any more. If another message was delivered under the name of a withheld
    /// one, the delivered message has the name, and the withheld one is dropped.
    fn release(&mut self, rows: &mut Changes) -> Result<(), Error> {
        for id in std::mem::take(&mut self.state.withheld) {
            if rows.has(tables::INDEXES, &rows::name(self.id, id))? {
                self.keep_no_more(rows, id)?;
            }
        }
        Ok(())
    }

    fn keep_no_more(&mut self, rows: &mut Changes, id: MessageId) -> Result<(), Error> {
        let name = rows::name(self.id, id);
        if rows.has(tables::KEPT, &name)? {
            rows.remove(tables::KEPT, &name);
        }
        Ok(())
    }

    fn accept(&mut self, rows: &mut Changes, slot: u64, Accepted { ballot, batch }: &Accepted) {
        self.state.promised = self.state.promised.max(Some(*ballot));
        if slot > self.state.decided {
            rows.insert_bytes(
                tables::SLOTS,
                &rows::at(self.id, slot),
                rows::slot_row(batch, Some(*ballot)).into(),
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
        (self.state.decided, self.state.epoch) = (slot, Some(epoch.clone()));
        let key = rows::at(self.id, slot);
        let row = rows::slot_row(batch, None);
        // The row of an accepted batch begins with the same bytes, and only its ballot follows. Do
        // not write it again.
        if !rows
            .get(tables::SLOTS, &key)?
            .is_some_and(|accepted| accepted.value().starts_with(&row))
        {
            rows.insert_bytes(tables::SLOTS, &key, row.into());
        }
        if batch.outcomes().is_some() {
            rows.insert(tables::TAIL, &key, ());
        }
        let link = super::link(rows, self.id, slot - 1)?
            .unwrap_or(Link::START)
            .followed_by(batch);
        rows.insert(tables::CHAIN, &key, &link.hash.0);
        self.at = Some(Slot {
            number: slot,
            batch: batch.clone(),
            passed: 0,
        });
        Ok(())
    }

    /// Passes over the undecided slots up to `last`.
    fn skip(&mut self, rows: &mut Changes, last: u64) -> Result<(), Error> {
        let decided = self.state.decided;
        if last <= decided {
            return Err(damaged("a decided log slot was skipped"));
        }
        self.keys(rows, tables::SLOTS, decided, last)?
            .iter()
            .for_each(|accepted| rows.remove(tables::SLOTS, accepted));
        let link = super::link(rows, self.id, decided)?.unwrap_or(Link::START);
        rows.insert(tables::CHAIN, &rows::at(self.id, last), &link.hash.0);
        self.state.decided = last;
        Ok(())
    }

    /// Deletes the decided slots of outcomes up to `last`.
    fn cut(&mut self, rows: &mut Changes, last: u64) -> Result<(), Error> {
        let last = last.min(self.state.decided);
        if last <= self.state.cut {
            return Ok(());
        }
        for key in self.keys(rows, tables::TAIL, self.state.cut, last)? {
            rows.remove(tables::TAIL, &key);
            rows.remove(tables::SLOTS, &key);
            if rows::number_of(&key) != self.state.decided {
                rows.remove(tables::CHAIN, &key);
            }
        }
        self.state.cut = last;
        Ok(())
    }

    /// The keys that a table has for the slots after `after`, up to `last`.
    fn keys<V: Value>(
        &self,
        rows: &Changes,
        table: StoreTable<&'static [u8; 24], V>,
        after: u64,
        last: u64,
    ) -> Result<Vec<[u8; 24]>, Error> {
        rows.range(
            table,
            &rows::at(self.id, after + 1)..=&rows::at(self.id, last),
        )?
        .map(|row| Ok(*row?.0.value()))
        .collect()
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
        let last = match self.last.insert((sender, channel), sequence) {
            Some(last) => last,
            None => rows
                .get(tables::LAST, &rows::line(self.id, sender, channel))?
                .map_or(0, |row| row.value()),
        };
        if place.index != self.state.index + 1 || place.id != message.id || !message.follows(last) {
            return Err(damaged("a message was delivered out of order"));
        }
        let standing = match place.order {
            Some(order) => {
                Standing::InSlot(self.entry(rows, place.index, order.slot, message)? as u64)
            }
            None => Standing::Here(message),
        };
        rows.insert_bytes(
            tables::PLACES,
            &rows::at(self.id, place.index),
            rows::place_row(place, standing).into(),
        );
        rows.insert(
            tables::INDEXES,
            &rows::name(self.id, message.id),
            place.index,
        );
        // A message withheld under that name may be a different one. It stays until the core has
        // compared the two.
        if !self.state.withheld.contains(&message.id) {
            self.keep_no_more(rows, message.id)?;
        }
        self.state.index = place.index;
        self.state.number = place.order.map_or(self.state.number, |order| order.number);
        self.state.bytes += message.body.bytes().len() as u64;
        Ok(())
    }

    /// Finds which entry of its slot a message is, after the entries delivered before. If it is the
    /// first of the slot, notes its index.
    fn entry(
        &mut self,
        rows: &mut Changes,
        index: u64,
        slot: u64,
        message: &Message,
    ) -> Result<usize, Error> {
        let key = rows::at(self.id, slot);
        let mut at = match self.at.take().filter(|at| at.number == slot) {
            Some(at) => at,
            None => {
                let row = rows
                    .get(tables::SLOTS, &key)?
                    .filter(|_| slot <= self.state.decided);
                let row = row
                    .ok_or_else(|| damaged("a message was delivered from an undecided log slot"))?;
                Slot {
                    number: slot,
                    batch: rows::batch_of(row.value())?,
                    passed: 0,
                }
            }
        };
        if at.passed == 0 && !rows.has(tables::FIRSTS, &key)? {
            rows.insert(tables::FIRSTS, &key, index);
        }
        let is_it = |entry: &Entry| matches!(entry, Entry::Message(said) if said == message);
        let entry = at
            .batch
            .entries
            .iter()
            .skip(at.passed)
            .position(is_it)
            .map(|entry| at.passed + entry);
        let entry =
            entry.ok_or_else(|| damaged("a delivered message is missing from its log slot"))?;
        at.passed = entry + 1;
        self.at = Some(at);
        Ok(entry)
    }
}
