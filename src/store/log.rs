//! Reads the log and its Paxos state from the database. Writes are in [`changes`], and the encoding
//! is in [`rows`].
//!
//! A node can switch from one log to another, so the tables may hold several logs, each under its
//! own id.
//!
//! 1. A [`Log`] is a snapshot: later commits do not change it.
//! 2. The cost of startup depends on the number of undelivered messages and the number of nodes
//!    that have sent messages. It does not depend on the length of the log.
//! 3. When the node switches to another log, the messages of the old log are kept under its id.

mod changes;
pub(super) mod rows;

pub(super) use changes::{LogUpdate, mark_incomplete, remove_all, weight};
use gossip_cdn_protocol::log::chain::Link;
use gossip_cdn_protocol::log::disk::{Founding, LogStore, Place, Remembered};
use gossip_cdn_protocol::log::message::{Channel, Message, MessageId};
use gossip_cdn_protocol::log::ordered::{Ballot, Batch, Entry};
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::{Error, Value};
use rows::{LogState, MessageLocation, damaged};
use uuid::Uuid;

use super::tables::{self, StoreTable};
use super::view::{Rows, View};
use super::{Store, reading};

/// The limit on the total size of the message bodies in a page. A page holds at least one message,
/// however long.
pub const PAGE_BYTES: usize = 4 << 20;

/// How much is delivered of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogSize {
    /// Messages delivered.
    pub messages: u64,
    /// Bytes of the bodies of these messages.
    pub bytes: u64,
}

/// A snapshot of one log.
///
/// Drop it soon: until then the database cannot reuse the pages that the snapshot sees.
pub struct Log {
    view: View,
    id: Uuid,
    state: LogState,
}

impl Store {
    /// Returns the log that the node belongs to. Until the node joins a log, this holds only the
    /// messages that wait for that. Returns `None` if nothing is stored at all.
    pub fn log(&self) -> Result<Option<Log>, StoreError> {
        reading(|| Log::current(self.shared.view()?))
    }

    /// Returns the logs that the node has left for another log, in the order of their ids.
    pub fn logs_set_aside(&self) -> Result<Vec<(Founding, LogSize)>, StoreError> {
        reading(|| set_aside(&self.shared.view()?))
    }

    /// Returns the log with this id, if the node belongs or belonged to it.
    pub fn log_of(&self, id: Uuid) -> Result<Option<Log>, StoreError> {
        reading(|| Log::open(self.shared.view()?, id))
    }

    /// Calls `read` with the current log. Returns `default` if there is no log.
    fn read_log<T>(
        &self,
        default: T,
        read: impl FnOnce(&Log) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        match self.log()? {
            Some(log) => reading(|| read(&log)),
            None => Ok(default),
        }
    }
}

impl LogStore for Store {
    fn remembered(&self) -> Result<Remembered, StoreError> {
        self.read_log(Remembered::default(), Log::remembered)
    }

    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError> {
        self.read_log(Vec::new(), |log| log.slots(from, limit))
    }

    fn tail(&self) -> Result<Vec<u64>, StoreError> {
        self.read_log(Vec::new(), Log::tail)
    }

    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError> {
        self.read_log(None, |log| link(&log.view, log.id, slot))
    }

    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError> {
        self.read_log(None, |log| log.ballot(slot))
    }

    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError> {
        self.read_log(Vec::new(), |log| log.places(from, limit))
    }

    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError> {
        self.read_log(None, |log| Ok(log.delivered(id)?.map(|(place, _)| place)))
    }

    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError> {
        self.read_log(None, |log| Ok(log.known(id)?.map(|(message, _)| message)))
    }

    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError> {
        self.read_log(1, |log| log.first_index_after(slot))
    }
}

impl Log {
    /// Opens the log that the node belongs to, or the nil log if the node has not joined any.
    pub(super) fn current(view: View) -> Result<Option<Self>, Error> {
        let id = view.meta(tables::LOG)?.unwrap_or_else(Uuid::nil);
        Self::open(view, id)
    }

    fn open(view: View, id: Uuid) -> Result<Option<Self>, Error> {
        let state = LogState::read(&view, id)?;
        Ok(state.map(|state| Self { view, id, state }))
    }

    /// Returns how much of the log is delivered.
    pub fn size(&self) -> LogSize {
        self.state.size()
    }

    /// Returns the messages with a delivery index above `after`, in this node's delivery order. The
    /// page ends at `limit` messages or at [`PAGE_BYTES`].
    pub fn page(&self, after: u64, limit: usize) -> Result<Vec<(Place, Message)>, StoreError> {
        reading(|| {
            let mut page = Vec::new();
            let mut bytes = 0;
            let mut cached_slot = None;
            for row in self.deliveries_from(after.saturating_add(1))?.take(limit) {
                let (place, location) = row?;
                let message = self.load_message(&place, location, &mut cached_slot)?;
                bytes += message.body.bytes().len();
                if bytes > PAGE_BYTES && !page.is_empty() {
                    break;
                }
                page.push((place, message));
            }
            Ok(page)
        })
    }

    /// Returns a message that is stored here, with its place if it has been delivered.
    pub fn find(&self, id: MessageId) -> Result<Option<(Message, Option<Place>)>, StoreError> {
        reading(|| self.known(id))
    }

    /// Loads what the core needs to continue the log after a start.
    pub(super) fn remembered(&self) -> Result<Remembered, Error> {
        let LogState {
            founding,
            promised,
            decided,
            lacks,
            cut: _,
            epoch,
            slot,
            index,
            number,
            bytes: _,
            withheld,
            owner,
        } = self.state.clone();
        let mut remembered = Remembered {
            founding,
            promised,
            decided,
            lacks,
            epoch,
            slot,
            index,
            number,
            withheld,
            owner,
            ..Remembered::default()
        };

        // The rows after the last decided slot hold the proposals that this node has accepted.
        for row in self.rows_from(tables::SLOTS, decided + 1)? {
            let (key, value) = row?;
            let slot = rows::position_of(key.value());
            remembered
                .accepted
                .insert(slot, rows::decode_accepted(value.value())?);
        }
        if decided > 0 && link(&self.view, self.id, decided)?.is_none() {
            return Err(damaged("the hash of the last decided log slot is missing"));
        }
        remembered.kept = self.kept()?;
        remembered.left = set_aside(&self.view)?
            .into_iter()
            .map(|(founding, _)| founding.id)
            .collect();
        self.load_last_deliveries(&mut remembered)?;
        Ok(remembered)
    }

    /// Adds to `remembered` what was delivered last from each sender: the whole message on the
    /// causal channel, and its sequence number on the ordered channel.
    fn load_last_deliveries(&self, remembered: &mut Remembered) -> Result<(), Error> {
        let (first, last) = rows::key_bounds(self.id);
        for row in self.view.range(tables::LAST, &first..=&last)? {
            let (key, value) = row?;
            let (sender, channel) = rows::channel_of(key.value())?;
            let sequence = value.value();
            match channel {
                Channel::Causal => {
                    let id = MessageId {
                        sender,
                        channel,
                        sequence,
                    };
                    let Some((_, message)) = self.delivered(id)? else {
                        return Err(damaged("a delivered causal message is missing"));
                    };
                    remembered.causal.push(message);
                }
                Channel::Ordered => {
                    remembered.ordered.insert(sender, sequence);
                }
            }
        }
        Ok(())
    }

    /// Returns the key for a slot or a delivery index of this log.
    fn key(&self, position: u64) -> [u8; 24] {
        rows::position_key(self.id, position)
    }

    /// Returns this log's rows in `table`, from the slot or delivery index `from` on.
    fn rows_from<V: Value>(
        &self,
        table: StoreTable<&'static [u8; 24], V>,
        from: u64,
    ) -> Result<Rows<'_, &'static [u8; 24], V>, Error> {
        self.view
            .range(table, &self.key(from)..=&self.key(u64::MAX))
    }

    /// Returns at most `limit` decided slots with their batches, from the slot `from` on.
    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, Error> {
        let mut slots = Vec::new();
        for row in self.rows_from(tables::SLOTS, from)?.take(limit) {
            let (key, value) = row?;
            let slot = rows::position_of(key.value());
            if slot > self.state.decided {
                // This row and all later rows hold proposals that are only accepted.
                break;
            }
            slots.push((slot, rows::decode_batch(value.value())?));
        }
        Ok(slots)
    }

    /// Returns the numbers of the decided slots that hold outcomes (the verdicts of the leader on
    /// ordered writes), and have not been deleted yet.
    fn tail(&self) -> Result<Vec<u64>, Error> {
        let mut slots = Vec::new();
        for row in self.rows_from(tables::TAIL, self.state.cut + 1)? {
            let (key, _) = row?;
            slots.push(rows::position_of(key.value()));
        }
        Ok(slots)
    }

    /// Returns the ballot in which this node accepted the batch of a decided slot. Returns `None`
    /// if the slot is undecided or deleted, or if the node only learned the decision.
    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, Error> {
        match self.view.get(tables::SLOTS, &self.key(slot))? {
            Some(row) if slot <= self.state.decided => rows::decode_ballot(row.value()),
            Some(_) | None => Ok(None),
        }
    }

    /// Returns the place and the location of each delivered message, from the delivery index `from`
    /// on.
    fn deliveries_from(
        &self,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<(Place, MessageLocation<Message>), Error>>, Error> {
        Ok(self.rows_from(tables::PLACES, from)?.map(|row| {
            let (key, value) = row?;
            rows::decode_place(rows::position_of(key.value()), value.value())
        }))
    }

    /// Returns the places of at most `limit` messages, from the delivery index `from` on.
    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, Error> {
        self.deliveries_from(from)?
            .take(limit)
            .map(|row| row.map(|(place, _)| place))
            .collect()
    }

    /// Returns the message that was delivered at `place`. An ordered message is read from the batch
    /// of its slot.
    ///
    /// `cached_slot` keeps the batch that was read last, because a page reads all messages of a
    /// slot in turn.
    fn load_message(
        &self,
        place: &Place,
        location: MessageLocation<Message>,
        cached_slot: &mut Option<(u64, Batch)>,
    ) -> Result<Message, Error> {
        let entry_index = match location {
            MessageLocation::Inline(message) => return Ok(message),
            MessageLocation::InSlot(entry_index) => {
                usize::try_from(entry_index).unwrap_or(usize::MAX)
            }
        };
        let slot = place.order.map_or(0, |order| order.slot);
        let batch = match cached_slot.take() {
            Some((cached, batch)) if cached == slot => batch,
            Some(_) | None => self.batch(slot)?,
        };

        let message = match batch.entries.get(entry_index) {
            Some(Entry::Message(message)) if message.id == place.id => message.clone(),
            Some(_) | None => {
                return Err(damaged("an ordered message is missing from its log slot"));
            }
        };
        *cached_slot = Some((slot, batch));
        Ok(message)
    }

    /// Reads the batch of a slot. The batch is empty if the slot has no row.
    fn batch(&self, slot: u64) -> Result<Batch, Error> {
        match self.view.get(tables::SLOTS, &self.key(slot))? {
            Some(row) => rows::decode_batch(row.value()),
            None => Ok(Batch::default()),
        }
    }

    /// Returns a message with its place, or `None` if the message has not been delivered.
    fn delivered(&self, id: MessageId) -> Result<Option<(Place, Message)>, Error> {
        let Some(index) = self
            .view
            .number(tables::INDEXES, &rows::message_key(self.id, id))?
        else {
            return Ok(None);
        };
        let Some(row) = self.view.get(tables::PLACES, &self.key(index))? else {
            return Err(damaged("the row of a delivered message is missing"));
        };
        let (place, location) = rows::decode_place(index, row.value())?;
        let message = self.load_message(&place, location, &mut None)?;
        Ok(Some((place, message)))
    }

    /// Searches for a message among the delivered messages, the undelivered messages and the
    /// decided slots. Returns it with its place if it has been delivered.
    fn known(&self, id: MessageId) -> Result<Option<(Message, Option<Place>)>, Error> {
        if let Some((place, message)) = self.delivered(id)? {
            return Ok(Some((message, Some(place))));
        }
        if let Some(row) = self
            .view
            .get(tables::KEPT, &rows::message_key(self.id, id))?
        {
            return Ok(Some((rows::decode_message(row.value())?, None)));
        }
        // The message may be decided, and wait for the delivery of earlier messages.
        for (_, batch) in self.slots(self.state.slot + 1, usize::MAX)? {
            if let Some(message) = batch.messages().find(|message| message.id == id) {
                return Ok(Some((message.clone(), None)));
            }
        }
        Ok(None)
    }

    /// Returns the undelivered messages that are stored here, in the order of their ids: causal
    /// messages, and ordered messages that this node accepted from its clients.
    fn kept(&self) -> Result<Vec<Message>, Error> {
        let (first, last) = rows::key_bounds(self.id);
        let mut messages = Vec::new();
        for row in self.view.range(tables::KEPT, &first..=&last)? {
            let (_, value) = row?;
            messages.push(rows::decode_message(value.value())?);
        }
        Ok(messages)
    }

    /// Returns the delivery index of the first message from a slot after `slot`, or the next free
    /// index if no such message has been delivered.
    fn first_index_after(&self, slot: u64) -> Result<u64, Error> {
        let Some(row) = self.rows_from(tables::FIRSTS, slot + 1)?.next() else {
            return Ok(self.state.index + 1);
        };
        let (_, index) = row?;
        Ok(index.value())
    }
}

impl LogState {
    /// Reads the state of the log with this id, if it is stored.
    fn read(view: &View, id: Uuid) -> Result<Option<Self>, Error> {
        match view.get(tables::LOGS, id.as_bytes())? {
            Some(row) => Ok(Some(tables::from_json(row.value())?)),
            None => Ok(None),
        }
    }

    /// Returns how much of the log is delivered.
    fn size(&self) -> LogSize {
        LogSize {
            messages: self.index,
            bytes: self.bytes,
        }
    }
}

/// Returns the hash of a log's chain at a decided slot, or `None` if the slot has no such row.
fn link(view: &View, log: Uuid, slot: u64) -> Result<Option<Link>, Error> {
    let Some(row) = view.get(tables::CHAIN, &rows::position_key(log, slot))? else {
        return Ok(None);
    };
    let hash = ContentHash(*row.value());
    Ok(Some(Link { slot, hash }))
}

/// Returns the logs that the node has left for another log, with their sizes.
fn set_aside(view: &View) -> Result<Vec<(Founding, LogSize)>, Error> {
    let current: Option<Uuid> = view.meta(tables::LOG)?;
    let mut logs = Vec::new();
    for row in view.range(tables::LOGS, ..)? {
        let (_, json) = row?;
        let state: LogState = tables::from_json(json.value())?;
        if let Some(founding) = state.founding
            && Some(founding.id) != current
        {
            logs.push((founding, state.size()));
        }
    }
    Ok(logs)
}

#[cfg(test)]
mod tests;
