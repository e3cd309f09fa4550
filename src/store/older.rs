//! Folders of formats 5 and 6. Their first opening moves everything into the current tables, in one commit.
//!
//! Format 5 has separate tables for each history. If the node was killed, the journal has payloads, records and changes
//! of the history. Their rows follow from the rules of a batch. Format 6 lacks only the chained hashes of the slots.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use gossip_cdn_protocol::history::chain::Link;
use gossip_cdn_protocol::history::disk::{HistoryChange, Order, Place};
use gossip_cdn_protocol::history::message::Message;
use gossip_cdn_protocol::history::ordered::{Accepted, Batch as Entries, Entry};
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::item::StateHash;
use gossip_cdn_protocol::{ContentHash, Persist, WallTime};
use redb::{Database, Durability, Error, Key, ReadableDatabase, ReadableTable, TableDefinition, TableError, Value, WriteTransaction};
use uuid::Uuid;

use super::history::History;
use super::history::rows::{self, HistoryState, Standing, damaged};
use super::opening::change;
use super::payloads::pins::Pins;
use super::tables::encoding::{self, Rest};
use super::tables::{self, StoreTable};
use super::view::Recent;
use super::writer::commit::Batch;

/// First byte of a journal body with payloads and records.
const ROWS: u8 = u8::MAX;
/// In [`tables::META`]: the sequence of the first journal record whose rows the tables lack, 8 bytes.
const REPLAYED: &str = "replayed";

/// Whether a database lacks a table: [`tables::SLOTS`] if it has format 5, [`tables::NAMES`] if that had another layout.
pub(super) fn lacks<K: Key, V: Value>(database: &Database, table: StoreTable<K, V>) -> Result<bool, Error> {
    match database.begin_read()?.open_table(table.definition) {
        Err(TableError::TableDoesNotExist(_)) => Ok(true),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(false),
    }
}

/// Deletes the indexes of names that had other layouts.
pub(super) fn drop_names(transaction: &WriteTransaction) -> Result<(), Error> {
    for layout in ["live_by_name_v1", "live_by_name_v2"] {
        transaction.delete_table(TableDefinition::<(&str, &[u8; 16]), ()>::new(layout))?;
    }
    Ok(())
}

/// Moves everything in a folder into the current tables. `bodies` are those of its journal, each with its sequence; all
/// of them lie before `until`.
pub(super) fn bring(database: &Database, bodies: impl Iterator<Item = (u64, Vec<u8>)>, until: u64) -> Result<(), Error> {
    change(database, Durability::None, |transaction| {
        tables::make(transaction)?;
        let histories = transaction.open_table(tables::HISTORIES.definition)?;
        let ids: Vec<Uuid> = histories.iter()?.map(|row| Ok(Uuid::from_bytes(*row?.0.value()))).collect::<Result<_, Error>>()?;
        drop(histories);
        ids.into_iter().try_for_each(|id| bring_history(transaction, id))?;
        chain(transaction)
    })?;
    let begin = || Ok(database.begin_read()?);
    let replayed = begin()?.open_table(tables::META.definition)?.get(REPLAYED)?;
    let replayed = replayed.and_then(|row| row.value().try_into().ok()).map_or(0, u64::from_be_bytes);
    let (recent, pins) = (Recent::default(), Pins::default());
    let usage = recent.view(begin)?.meta(tables::USAGE)?.unwrap_or_default();
    let history = History::current(recent.view(begin)?)?.map(|history| history.remembered()).transpose()?.unwrap_or_default();
    let mut accepted = history.accepted;
    let mut batch = Batch::new(recent.change(0, begin)?, &pins, usage, BTreeSet::new());
    for (sequence, body) in bodies {
        if body.first() != Some(&ROWS) {
            batch.persist(&Persist { history: read_changes(&body, &mut accepted)?, ..Persist::default() })?;
        } else if sequence >= replayed {
            replay(&body, &mut batch)?;
        }
    }
    batch.finish()?;
    change(database, Durability::Immediate, |transaction| {
        recent.leave(0).put_into(transaction)?;
        tables::note_journaled(transaction, until)
    })
}

/// Writes the chained hashes of all decided slots.
pub(super) fn chain(transaction: &WriteTransaction) -> Result<(), Error> {
    let (slots, mut chain) = (transaction.open_table(tables::SLOTS.definition)?, transaction.open_table(tables::CHAIN.definition)?);
    for row in transaction.open_table(tables::HISTORIES.definition)?.iter()? {
        let (id, state) = row?;
        let (id, state): (Uuid, HistoryState) = (Uuid::from_bytes(*id.value()), tables::from_json(state.value())?);
        let mut link = Link::START;
        for key in (1..=state.decided).map(|slot| rows::at(id, slot)) {
            link = link.then(&rows::batch_of(slots.get(&key)?.ok_or_else(|| damaged("a slot is missing"))?.value())?);
            chain.insert(&key, &link.hash.0)?;
        }
    }
    Ok(())
}

/// Passes the rows of a history's own table to `see`, and deletes the table.
fn take<K: Key + 'static, V: Value + 'static>(
    transaction: &WriteTransaction,
    (history, name): (Uuid, &str),
    mut see: impl FnMut(K::SelfType<'_>, V::SelfType<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let name = format!("{history}/{name}_v1");
    let definition = TableDefinition::<K, V>::new(&name);
    for row in transaction.open_table(definition)?.iter()? {
        let (key, value) = row?;
        see(key.value(), value.value())?;
    }
    transaction.delete_table(definition)?;
    Ok(())
}

fn bring_history(transaction: &WriteTransaction, id: Uuid) -> Result<(), Error> {
    let mut slots = transaction.open_table(tables::SLOTS.definition)?;
    take::<u64, &[u8]>(transaction, (id, "accepted"), |slot, row| {
        let Accepted { ballot, batch } = tables::from_json(row)?;
        slots.insert(&rows::at(id, slot), rows::slot_row(&batch, Some(ballot)).as_slice())?;
        Ok(())
    })?;
    take::<u64, &[u8]>(transaction, (id, "slots"), |slot, row| {
        slots.insert(&rows::at(id, slot), row.strip_prefix(&[1]).ok_or_else(older)?)?;
        Ok(())
    })?;
    bring_messages(transaction, id)?;
    let mut indexes = transaction.open_table(tables::INDEXES.definition)?;
    take::<&[u8; 25], u64>(transaction, (id, "indexes"), |name, index| {
        indexes.insert(&tables::join(id.as_bytes(), name), index)?;
        Ok(())
    })?;
    let mut firsts = transaction.open_table(tables::FIRSTS.definition)?;
    take::<u64, u64>(transaction, (id, "firsts"), |slot, index| {
        firsts.insert(&rows::at(id, slot), index)?;
        Ok(())
    })?;
    let mut last = transaction.open_table(tables::LAST.definition)?;
    take::<&[u8; 17], u64>(transaction, (id, "last"), |line, sequence| {
        last.insert(&tables::join(id.as_bytes(), line), sequence)?;
        Ok(())
    })
}

/// Moves the kept and the delivered messages. A row refers to a message in a separate table, holds a different message
/// with that name, or says which entry of its slot the message is.
fn bring_messages(transaction: &WriteTransaction, id: Uuid) -> Result<(), Error> {
    {
        let name = format!("{id}/messages_v1");
        let messages = transaction.open_table(TableDefinition::<&[u8; 25], &[u8]>::new(&name))?;
        let message = |name: &[u8; 25], other: &[u8]| -> Result<Message, Error> {
            if !other.is_empty() {
                return tables::from_json(other);
            }
            tables::from_json(messages.get(name)?.ok_or_else(|| damaged("a message is missing"))?.value())
        };
        let mut kept = transaction.open_table(tables::KEPT.definition)?;
        take::<&[u8; 25], &[u8]>(transaction, (id, "kept"), |name, other| {
            kept.insert(&tables::join(id.as_bytes(), name), rows::message_row(&message(name, other)?).as_slice())?;
            Ok(())
        })?;
        let mut places = transaction.open_table(tables::PLACES.definition)?;
        take::<u64, &[u8]>(transaction, (id, "places"), |index, row| {
            let mut rest = Rest(row);
            let name: [u8; 25] = rest.array()?;
            let [delivered, slot, number] = [rest.array()?, rest.array()?, rest.array()?].map(u64::from_be_bytes);
            let place = Place {
                id: rows::name_of(&tables::join(id.as_bytes(), &name))?,
                index,
                order: (slot > 0).then_some(Order { slot, number }),
                delivered: WallTime(delivered),
            };
            let row = match rest.0.split_first() {
                Some((1, entry)) => rows::place_row(&place, Standing::InSlot(Rest(entry).number()?)),
                Some(_) | None if slot == 0 => rows::place_row(&place, Standing::Here(&message(&name, rest.0)?)),
                Some(_) | None => return Err(older()),
            };
            places.insert(&rows::at(id, index), row.as_slice())?;
            Ok(())
        })?;
    }
    take::<&[u8; 25], &[u8]>(transaction, (id, "messages"), |_, _| Ok(()))
}

fn older() -> Error {
    damaged("it has rows from before format 5")
}

/// The changes of the history in the body of a journal record. `accepted` holds what is accepted for undecided slots,
/// because a change may decide a slot as it was accepted.
fn read_changes(body: &[u8], accepted: &mut BTreeMap<u64, Accepted>) -> Result<Vec<HistoryChange>, Error> {
    let (mut rest, mut changes, mut decided) = (Rest(body), Vec::new(), BTreeMap::new());
    while !rest.0.is_empty() {
        let change = read_change(&mut rest, accepted, &decided)?;
        match &change {
            HistoryChange::Accept(slot, batch) => _ = accepted.insert(*slot, batch.clone()),
            HistoryChange::Decide(slot, batch, _) => _ = decided.insert(*slot, batch.clone()),
            HistoryChange::Join(_)
            | HistoryChange::Keep(_)
            | HistoryChange::Withhold(_)
            | HistoryChange::Release
            | HistoryChange::Forget(_) => {}
            HistoryChange::Own(_) | HistoryChange::Promise(_) | HistoryChange::Deliver(..) | HistoryChange::Reach(_) => {}
        }
        changes.push(change);
    }
    Ok(changes)
}

fn read_change(rest: &mut Rest<'_>, accepted: &BTreeMap<u64, Accepted>, decided: &BTreeMap<u64, Entries>) -> Result<HistoryChange, Error> {
    let unknown = || damaged("the journal has a change that contradicts earlier ones");
    let [kind] = rest.array()?;
    Ok(match kind {
        0 => HistoryChange::Keep(rows::read_message(rest)?),
        1 => HistoryChange::Promise(rows::read_ballot(rest)?),
        2 => {
            let (slot, ballot) = (rest.number()?, rows::read_ballot(rest)?);
            HistoryChange::Accept(slot, Accepted { ballot, batch: rows::read_batch(rest)? })
        }
        3 | 4 => {
            let (slot, epoch) = (rest.number()?, rows::read_epoch(rest)?);
            let as_accepted = || accepted.get(&slot).map(|accepted| accepted.batch.clone()).ok_or_else(unknown);
            HistoryChange::Decide(slot, if kind == 3 { rows::read_batch(rest)? } else { as_accepted()? }, epoch)
        }
        5 | 6 => {
            let (index, delivered, slot, number) = (rest.number()?, WallTime(rest.number()?), rest.number()?, rest.number()?);
            let message = if kind == 5 {
                rows::read_message(rest)?
            } else {
                let entry = usize::try_from(rest.number()?).ok().and_then(|entry| decided.get(&slot)?.entries.get(entry));
                let Some(Entry::Message(message)) = entry else { return Err(unknown()) };
                message.clone()
            };
            let order = (slot > 0).then_some(Order { slot, number });
            HistoryChange::Deliver(Place { id: message.id, index, order, delivered }, message)
        }
        7 => HistoryChange::Reach(rest.number()?),
        _ => return Err(unknown()),
    })
}

/// Applies the payloads and records in a body.
fn replay(body: &[u8], batch: &mut Batch<'_>) -> Result<(), Error> {
    let (mut rest, mut persist) = (Rest(body), Persist::default());
    let ([_], count) = (rest.array()?, rest.number()?);
    for _ in 0..count {
        let (hash, size, [is_inline]) = (ContentHash(rest.array()?), rest.number()?, rest.array()?);
        let length = usize::try_from(size).unwrap_or(usize::MAX);
        let inline = if is_inline == 0 { None } else { Some(Bytes::copy_from_slice(rest.take(length)?)) };
        batch.payload(hash, size, inline.as_ref())?;
    }
    while !rest.0.is_empty() {
        let key = tables::key_of(&rest.array()?);
        let length = usize::try_from(rest.number()?).unwrap_or(usize::MAX);
        let row = rest.take(length)?;
        persist.records.push(RecordChange { key, record: encoding::record_of(row)?, state: StateHash(encoding::state_of(row)?) });
    }
    batch.persist(&persist)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::history::disk::{Founding, HistoryStore as _};
    use gossip_cdn_protocol::history::epoch::Epoch;
    use gossip_cdn_protocol::history::message::{Body, Channel, Frontier, MessageId};
    use gossip_cdn_protocol::history::ordered::Ballot;
    use gossip_cdn_protocol::{Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, node, persist, write};
    use crate::folder::faults::Faults;
    use crate::journal::{CAPACITY, Journal};
    use crate::tables::encoding::write_number;

    /// Turns the folder into one of an older format, with that body in its journal, and opens it.
    fn reopened(mut fixture: Fixture, fill: impl FnOnce(&WriteTransaction), body: &[u8]) -> Fixture {
        fixture.stop().unwrap();
        let transaction = fixture.store.shared.database.begin_write().unwrap();
        transaction.delete_table(tables::SLOTS.definition).unwrap();
        fill(&transaction);
        transaction.commit().unwrap();
        let view = fixture.store.shared.view().unwrap();
        let key = view.get(tables::META, tables::JOURNAL_KEY).unwrap().unwrap().value().try_into().unwrap();
        let sequence = view.get(tables::META, tables::JOURNALED).unwrap().unwrap().value().try_into().map(u64::from_be_bytes).unwrap();
        drop(view);
        let path = fixture.dir().join("journal");
        assert!(Journal::open(&path, key, sequence, CAPACITY, Faults::default()).unwrap().0.append(body).unwrap());
        fixture.reopened()
    }

    #[tokio::test]
    async fn what_a_node_left_in_its_journal_is_there_after_the_next_start() {
        let record = write(&Record::default(), 1, 5, content(b"a", Some("name")));
        let change = persist(&[(blob(1), &record)]).records.remove(0);
        // One payload, inline, and the record that names it.
        let mut body = vec![ROWS, 1];
        body.extend_from_slice(&ContentHash::of(b"a").0);
        body.extend_from_slice(&[1, 1, b'a']);
        body.extend_from_slice(&tables::key_bytes(change.key));
        let row = encoding::row(change.state.0, &record);
        write_number(&mut body, row.len() as u64);
        body.extend_from_slice(&row);
        let fixture = reopened(Fixture::new(), |_| {}, &body);
        assert_eq!(fixture.store.blob(blob(1)).unwrap(), Some(record));
        assert_eq!((fixture.bytes(ContentHash::of(b"a")).as_deref(), fixture.store.usage().live_blobs), (Some(&b"a"[..]), 1));
        assert_eq!(fixture.store.missing(None, 9).unwrap(), []);
    }

    fn message(channel: Channel, sequence: u64) -> Message {
        let id = MessageId { origin: node(1), channel, sequence };
        Message { id, frontier: Frontier::default(), media_type: "text/plain".into(), body: Body::Text("a".into()), sent: WallTime(1) }
    }

    const HISTORY: Uuid = Uuid::from_u128(1);

    /// Fills a table that the history had in format 5.
    fn put<K: Key + 'static, V: Value + 'static>(
        transaction: &WriteTransaction,
        name: &str,
        rows: Vec<(K::SelfType<'_>, V::SelfType<'_>)>,
    ) {
        let name = format!("{HISTORY}/{name}_v1");
        let mut table = transaction.open_table(TableDefinition::<K, V>::new(&name)).unwrap();
        rows.into_iter().for_each(|(key, value)| drop(table.insert(key, value).unwrap()));
    }

    /// One message is kept, one is delivered from a slot, one is causal, and one is accepted. The journal decides and
    /// delivers the last one.
    #[tokio::test]
    async fn a_message_history_goes_on_with_what_the_journal_has_of_it() {
        let (founding, epoch) = (Founding { id: HISTORY, founder: node(1), others: [None; 2] }, Epoch::founding([node(1)]));
        let (kept, causal) = (message(Channel::Causal, 2), message(Channel::Causal, 1));
        let (first, second) = (message(Channel::Ordered, 1), message(Channel::Ordered, 2));
        let batch = |message: &Message| Entries::of(vec![Entry::Message(message.clone())]);
        let accepted = Accepted { ballot: Ballot { round: 3, node: node(1) }, batch: batch(&second) };
        let name = |message: &Message| *rows::name(HISTORY, message.id).last_chunk::<25>().unwrap();
        let json = |message: &Message| serde_json::to_vec(message).unwrap();
        let fill = |transaction: &WriteTransaction| {
            let place = |message: &Message, slot: u64, behind: &[u8]| {
                let numbers = [5, slot, slot].map(u64::to_be_bytes).concat();
                [&name(message)[..], &numbers, behind].concat()
            };
            put::<&[u8; 25], &[u8]>(transaction, "messages", vec![(&name(&causal), &json(&causal)), (&name(&kept), &json(&kept))]);
            put::<&[u8; 25], &[u8]>(transaction, "kept", vec![(&name(&kept), &[])]);
            put::<u64, &[u8]>(transaction, "accepted", vec![(2, &serde_json::to_vec(&accepted).unwrap())]);
            put::<u64, &[u8]>(transaction, "slots", vec![(1, &[&[1][..], &rows::slot_row(&batch(&first), None)].concat())]);
            put::<u64, &[u8]>(transaction, "places", vec![(1, &place(&first, 1, &[1, 0])), (2, &place(&causal, 0, &[]))]);
            put::<&[u8; 25], u64>(transaction, "indexes", vec![(&name(&first), 1), (&name(&causal), 2)]);
            put::<u64, u64>(transaction, "firsts", vec![(1, 1)]);
            let line = |message: &Message| *name(message).first_chunk::<17>().unwrap();
            put::<&[u8; 17], u64>(transaction, "last", vec![(&line(&first), 1), (&line(&causal), 1)]);
            let state = serde_json::json!({
                "founding": founding, "promised": accepted.ballot, "decided": 1, "epoch": epoch, "slot": 1, "index": 2, "number": 1, "bytes": 2
            });
            let state = state.to_string();
            transaction.open_table(tables::HISTORIES.definition).unwrap().insert(HISTORY.as_bytes(), state.as_bytes()).unwrap();
            let id = serde_json::to_vec(&HISTORY).unwrap();
            transaction.open_table(tables::META.definition).unwrap().insert(tables::HISTORY, id.as_slice()).unwrap();
        };
        // Slot 2 is decided as it was accepted, with the founder as the only voter. Its first entry is delivered as the
        // third message. Then the slot is reached.
        let body = [&[4, 2, 1, 1][..], node(1).0.as_bytes(), &[6, 3, 7, 2, 2, 0, 7, 2]].concat();
        let fixture = reopened(Fixture::new(), fill, &body);
        let history = fixture.store.history().unwrap().unwrap();
        let page = history.page(0, 9).unwrap();
        let seen: Vec<_> = page.iter().map(|(place, message)| (place.index, place.order.map(|order| order.number), message)).collect();
        assert_eq!(seen, [(1, Some(1), &first), (2, None, &causal), (3, Some(2), &second)]);
        assert_eq!((history.founding(), history.size().messages), (Some(founding), 3));
        let remembered = fixture.store.remembered().unwrap();
        assert_eq!((remembered.kept, remembered.accepted.len(), remembered.slot), (vec![kept], 0, 2));
        assert_eq!((remembered.causal, remembered.ordered[&node(1)], fixture.store.first_index_after(1).unwrap()), (vec![causal], 2, 3));
        assert_eq!(fixture.store.link(2).unwrap(), Some(Link::START.then(&batch(&first)).then(&batch(&second))));
    }

    #[tokio::test]
    async fn a_folder_of_format_6_gets_the_chain_of_the_slots_in_its_tables_and_its_journal() {
        let batches = [1, 2].map(|sequence| Entries::of(vec![Entry::Message(message(Channel::Ordered, sequence))]));
        let state = |decided: u64| serde_json::json!({"decided": decided, "slot": 0, "index": 0, "number": 0, "bytes": 0}).to_string();
        let fixture = Fixture::new();
        let mut journaled = Recent::default().change(0, || fixture.store.shared.database.begin_read()).unwrap();
        journaled.insert(tables::SLOTS, &rows::at(Uuid::nil(), 2), &rows::slot_row(&batches[1], None));
        journaled.insert(tables::HISTORIES, Uuid::nil().as_bytes(), state(2).as_bytes());
        let fill = |transaction: &WriteTransaction| {
            transaction.delete_table(tables::CHAIN.definition).unwrap();
            let mut slots = transaction.open_table(tables::SLOTS.definition).unwrap();
            slots.insert(&rows::at(Uuid::nil(), 1), rows::slot_row(&batches[0], None).as_slice()).unwrap();
            transaction.open_table(tables::HISTORIES.definition).unwrap().insert(Uuid::nil().as_bytes(), state(1).as_bytes()).unwrap();
        };
        let fixture = reopened(fixture, fill, &journaled.into_body());
        let link = Some(batches.iter().fold(Link::START, Link::then));
        assert_eq!(fixture.store.link(2).unwrap(), link);
        assert_eq!(fixture.reopened().store.link(2).unwrap(), link);
    }
}
