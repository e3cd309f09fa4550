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

pub(super) use changes::{Changing, mark_incomplete, remove_all, weight};
use gossip_cdn_protocol::log::chain::Link;
use gossip_cdn_protocol::log::disk::{Founding, LogStore, Place, Remembered};
use gossip_cdn_protocol::log::message::{Channel, Message, MessageId};
use gossip_cdn_protocol::log::ordered::{Ballot, Batch, Entry};
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;
use rows::{LogState, Standing, damaged};
use uuid::Uuid;

use super::view::View;
use super::{Store, reading, tables};

/// Most bytes of message bodies in a page. A page holds at least one message, however long.
pub const PAGE_BYTES: usize = 4 << 20;

/// How much is delivered of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogSize {
    /// Messages delivered.
    pub messages: u64,
    /// Bytes of the bodies of these messages.
    pub bytes: u64,
}

/// One log as of one moment.
///
/// Drop it soon: until then the database cannot reuse the pages of that moment.
pub struct Log {
    view: View,
    id: Uuid,
    state: LogState,
}

impl Store {
    /// The log that the node belongs to. Before it belongs to one, this holds the messages that it
    /// keeps until then. `None` if there is nothing at all.
    pub fn log(&self) -> Result<Option<Log>, StoreError> {
        reading(|| Log::current(self.shared.view()?))
    }

    /// The logs that the node left for another one, in the order of their ids.
    pub fn logs_set_aside(&self) -> Result<Vec<(Founding, LogSize)>, StoreError> {
        reading(|| set_aside(&self.shared.view()?))
    }

    /// A log that the node belongs or belonged to.
    pub fn log_of(&self, id: Uuid) -> Result<Option<Log>, StoreError> {
        reading(|| Log::open(self.shared.view()?, id))
    }

    /// Reads from the current log. Returns `nothing` if there is none.
    fn of_log<T>(
        &self,
        nothing: T,
        read: impl FnOnce(&Log) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        self.log()?
            .map_or(Ok(nothing), |log| reading(|| read(&log)))
    }
}

impl LogStore for Store {
    fn remembered(&self) -> Result<Remembered, StoreError> {
        self.of_log(Remembered::default(), Log::remembered)
    }

    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError> {
        self.of_log(Vec::new(), |log| log.slots(from, limit))
    }

    fn tail(&self) -> Result<Vec<u64>, StoreError> {
        self.of_log(Vec::new(), Log::tail)
    }

    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError> {
        self.of_log(None, |log| link(&log.view, log.id, slot))
    }

    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError> {
        self.of_log(None, |log| log.ballot(slot))
    }

    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError> {
        self.of_log(Vec::new(), |log| log.places(from, limit))
    }

    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError> {
        self.of_log(None, |log| Ok(log.delivered(id)?.map(|(place, _)| place)))
    }

    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError> {
        self.of_log(None, |log| Ok(log.known(id)?.map(|(message, _)| message)))
    }

    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError> {
        self.of_log(1, |log| log.first_index_after(slot))
    }
}

impl Log {
    pub(super) fn current(view: View) -> Result<Option<Self>, Error> {
        let id = view.meta(tables::LOG)?.unwrap_or_else(Uuid::nil);
        Self::open(view, id)
    }

    fn open(view: View, id: Uuid) -> Result<Option<Self>, Error> {
        let state = view
            .get(tables::LOGS, id.as_bytes())?
            .map(|row| tables::from_json(row.value()))
            .transpose()?;
        Ok(state.map(|state| Self { view, id, state }))
    }

    /// How much of the log is delivered.
    pub fn size(&self) -> LogSize {
        self.state.size()
    }

    /// At most `limit` messages that were delivered here after that index, in this node's order;
    /// see [`PAGE_BYTES`]. The page is empty if there are none.
    pub fn page(&self, after: u64, limit: usize) -> Result<Vec<(Place, Message)>, StoreError> {
        reading(|| {
            let mut page = Vec::new();
            let mut bytes = 0;
            let mut slot = None;
            for row in self.placed(after.saturating_add(1))?.take(limit) {
                let (place, standing) = row?;
                let message = self.message_of(&place, standing, &mut slot)?;
                bytes += message.body.bytes().len();
                if bytes > PAGE_BYTES && !page.is_empty() {
                    break;
                }
                page.push((place, message));
            }
            Ok(page)
        })
    }

    /// A message that is known here, and its place once it is delivered.
    pub fn find(&self, id: MessageId) -> Result<Option<(Message, Option<Place>)>, StoreError> {
        reading(|| self.known(id))
    }

    /// What the core needs to continue the log.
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
        for row in self
            .view
            .range(tables::SLOTS, &self.at(decided + 1)..=&self.at(u64::MAX))?
        {
            let (slot, accepted) = row?;
            remembered.accepted.insert(
                rows::number_of(slot.value()),
                rows::accepted_of(accepted.value())?,
            );
        }
        if decided > 0 && link(&self.view, self.id, decided)?.is_none() {
            return Err(damaged("the hash of the last decided log slot is missing"));
        }
        remembered.kept = self.kept()?;
        remembered.left = set_aside(&self.view)?
            .into_iter()
            .map(|(founding, _)| founding.id)
            .collect();
        let (first, last) = rows::all_of(self.id);
        for row in self.view.range(tables::LAST, &first..=&last)? {
            let (line, sequence) = row?;
            let (sender, channel) = rows::line_of(line.value())?;
            let sequence = sequence.value();
            match channel {
                Channel::Causal => {
                    let delivered = self.delivered(MessageId {
                        sender,
                        channel,
                        sequence,
                    })?;
                    remembered.causal.push(
                        delivered
                            .ok_or_else(|| damaged("a delivered causal message is missing"))?
                            .1,
                    );
                }
                Channel::Ordered => _ = remembered.ordered.insert(sender, sequence),
            }
        }
        Ok(remembered)
    }

    fn at(&self, number: u64) -> [u8; 24] {
        rows::at(self.id, number)
    }

    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, Error> {
        let slots = self
            .view
            .range(tables::SLOTS, &self.at(from)..=&self.at(u64::MAX))?;
        let slots = slots.map(|row| row.map(|(slot, row)| (rows::number_of(slot.value()), row)));
        // The rows after the decided slots hold what was accepted.
        let decided = slots.take_while(|row| {
            row.as_ref()
                .map_or(true, |(slot, _)| *slot <= self.state.decided)
        });
        decided
            .take(limit)
            .map(|row| row.and_then(|(slot, row)| Ok((slot, rows::batch_of(row.value())?))))
            .collect()
    }

    fn tail(&self) -> Result<Vec<u64>, Error> {
        let slots = self.view.range(
            tables::TAIL,
            &self.at(self.state.cut + 1)..=&self.at(u64::MAX),
        )?;
        slots
            .map(|row| Ok(rows::number_of(row?.0.value())))
            .collect()
    }

    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, Error> {
        let row = self
            .view
            .get(tables::SLOTS, &self.at(slot))?
            .filter(|_| slot <= self.state.decided);
        row.map_or(Ok(None), |row| rows::ballot_of(row.value()))
    }

    /// The places from that index on, each with where its message is stored.
    fn placed(
        &self,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<(Place, Standing<Message>), Error>>, Error> {
        let rows = self
            .view
            .range(tables::PLACES, &self.at(from)..=&self.at(u64::MAX))?;
        Ok(rows.map(|row| {
            row.and_then(|(index, row)| rows::place_of(rows::number_of(index.value()), row.value()))
        }))
    }

    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, Error> {
        self.placed(from)?
            .take(limit)
            .map(|row| row.map(|(place, _)| place))
            .collect()
    }

    /// The message of a place. `last` caches the slot read last, because a page reads all messages
    /// of a slot in turn.
    fn message_of(
        &self,
        place: &Place,
        standing: Standing<Message>,
        last: &mut Option<(u64, Batch)>,
    ) -> Result<Message, Error> {
        let (entry, slot) = match (standing, place.order) {
            (Standing::Here(message), _) => return Ok(message),
            (Standing::InSlot(entry), order) => (entry, order.map_or(0, |order| order.slot)),
        };
        let batch = match last.take().filter(|(last, _)| *last == slot) {
            Some((_, batch)) => batch,
            None => self
                .view
                .get(tables::SLOTS, &self.at(slot))?
                .map(|row| rows::batch_of(row.value()))
                .transpose()?
                .unwrap_or_default(),
        };
        let found = match usize::try_from(entry)
            .ok()
            .and_then(|entry| batch.entries.get(entry))
        {
            Some(Entry::Message(message)) if message.id == place.id => Ok(message.clone()),
            Some(_) | None => Err(damaged("an ordered message is missing from its log slot")),
        };
        *last = Some((slot, batch));
        found
    }

    /// A delivered message and its place.
    fn delivered(&self, id: MessageId) -> Result<Option<(Place, Message)>, Error> {
        let Some(index) = self
            .view
            .get(tables::INDEXES, &rows::name(self.id, id))?
            .map(|row| row.value())
        else {
            return Ok(None);
        };
        let row = self
            .view
            .get(tables::PLACES, &self.at(index))?
            .ok_or_else(|| damaged("the row of a delivered message is missing"))?;
        let (place, standing) = rows::place_of(index, row.value())?;
        Ok(Some((place, self.message_of(&place, standing, &mut None)?)))
    }

    fn known(&self, id: MessageId) -> Result<Option<(Message, Option<Place>)>, Error> {
        if let Some((place, message)) = self.delivered(id)? {
            return Ok(Some((message, Some(place))));
        }
        if let Some(row) = self.view.get(tables::KEPT, &rows::name(self.id, id))? {
            return Ok(Some((rows::message_of(row.value())?, None)));
        }
        // The message may be decided, and wait for what comes before it.
        let waiting = self.slots(self.state.slot + 1, usize::MAX)?;
        let mut messages = waiting.iter().flat_map(|(_, batch)| batch.messages());
        Ok(messages
            .find(|message| message.id == id)
            .map(|message| (message.clone(), None)))
    }

    /// The undelivered messages kept here, in the order of their names: causal ones, and ordered
    /// ones that this node took from its clients.
    fn kept(&self) -> Result<Vec<Message>, Error> {
        let (first, last) = rows::all_of(self.id);
        let rows = self.view.range(tables::KEPT, &first..=&last)?;
        rows.map(|row| rows::message_of(row?.1.value())).collect()
    }

    fn first_index_after(&self, slot: u64) -> Result<u64, Error> {
        let mut firsts = self
            .view
            .range(tables::FIRSTS, &self.at(slot + 1)..=&self.at(u64::MAX))?;
        Ok(firsts
            .next()
            .transpose()?
            .map_or(self.state.index + 1, |(_, index)| index.value()))
    }
}

impl LogState {
    fn size(&self) -> LogSize {
        LogSize {
            messages: self.index,
            bytes: self.bytes,
        }
    }
}

/// The link of a decided slot.
fn link(view: &View, log: Uuid, slot: u64) -> Result<Option<Link>, Error> {
    Ok(view
        .get(tables::CHAIN, &rows::at(log, slot))?
        .map(|row| Link {
            slot,
            hash: ContentHash(*row.value()),
        }))
}

/// The logs that the node left for another one.
fn set_aside(view: &View) -> Result<Vec<(Founding, LogSize)>, Error> {
    let current: Option<Uuid> = view.meta(tables::LOG)?;
    let mut aside = Vec::new();
    for row in view.range(tables::LOGS, ..)? {
        let state: LogState = tables::from_json(row?.1.value())?;
        let founding = state
            .founding
            .filter(|founding| Some(founding.id) != current);
        aside.extend(founding.map(|founding| (founding, state.size())));
    }
    Ok(aside)
}

#[cfg(test)]
mod tests;
