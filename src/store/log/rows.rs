//! The on-disk encoding of the log. Every key starts with the id of the log.
//!
//! The tables use these terms:
//!
//! - A *slot* is a position in the Paxos log. It holds a batch of ordered messages, or the
//!   [`outcomes`] of writes.
//! - A message's *delivery index* is its position in this node's delivery order.
//! - An ordered message's *number* is its position in the total order, which is the same on all
//!   nodes.
//! - A message's *sender* is the node that accepted it from a client. Its *frontier* lists its
//!   causal dependencies.
//!
//! After the id of the log, each table maps these keys to these values:
//!
//! - [`tables::LOGS`]: no further key, to the [`LogState`] as JSON.
//! - [`tables::SLOTS`]: a slot to its batch, followed by the ballot if this node accepted the batch
//!   before the decision.
//! - [`tables::CHAIN`]: a decided slot to the hash chain up to that slot.
//! - [`tables::TAIL`]: a decided slot of outcomes, with no value.
//! - [`tables::KEPT`]: the id of an undelivered message to the message.
//! - [`tables::PLACES`]: a delivery index to the delivery time, the slot, the number, and the
//!   message or a reference to it.
//! - [`tables::INDEXES`]: a message id to its delivery index.
//! - [`tables::FIRSTS`]: a slot to the delivery index of its first message.
//! - [`tables::LAST`]: a sender and a channel to the sequence number of the last delivered message.
//!
//! A causal message is stored in its row of `PLACES`, with slot and number 0. An ordered message is
//! stored in its row of `SLOTS`. Its row of `PLACES` has only the message's id and its position
//! within the slot's batch. A message is encoded as follows, with sizes in bytes:
//!
//! ```text
//! message  sender (16), channel (1), sequence, slot of the frontier, ids in the frontier,
//!          media type, kind of body (1), body, time
//! ```
//!
//! Numbers and lengths in values are LEB128 varints. Until the node joins a log, the log id is nil.
//!
//! 1. The rows of `SLOTS` up to [`LogState::decided`] hold decided batches, and later rows hold
//!    accepted proposals. So a batch that is accepted and then decided is written only once: the
//!    decision only advances that counter.
//! 2. A slot that was cut or skipped has no row in `SLOTS` or `TAIL`. The last decided slot always
//!    has one in `CHAIN`.
//! 3. Decoding corrupt bytes returns an error and never panics. It allocates no more memory than
//!    the size of the input.

mod outcomes;

use std::collections::BTreeSet;

use gossip_cdn_protocol::log::disk::{Founding, Order, Owner, Place};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::log::message::{Body, Channel, Frontier, Message, MessageId};
use gossip_cdn_protocol::log::ordered::{Accepted, Ballot, Batch, Entry};
use gossip_cdn_protocol::{NodeId, WallTime};
use redb::Error;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::tables;
use crate::tables::encoding::{RowReader, write_number, write_text};

const CAUSAL: u8 = 0;
const ORDERED: u8 = 1;

const MESSAGE: u8 = 0;
const EPOCH: u8 = 1;
const OUTCOMES: u8 = 2;

const TEXT: u8 = 0;
const BYTES: u8 = 1;

/// The counters and other single values of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LogState {
    /// How the log began; `None` under the nil id.
    pub(super) founding: Option<Founding>,
    pub(super) promised: Option<Ballot>,
    /// The last slot decided.
    pub(crate) decided: u64,
    /// Set while the records may lack versions that were decided in this slot or an earlier slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lacks: Option<u64>,
    /// All slots of outcomes up to this slot are deleted. The next cut begins here, so it need not
    /// pass over deleted rows.
    pub(super) cut: u64,
    /// The epoch in force after the last decided slot.
    pub(super) epoch: Option<Epoch>,
    /// The last slot delivered.
    pub(super) slot: u64,
    /// How many messages are delivered.
    pub(super) index: u64,
    /// How many of the delivered messages are ordered.
    pub(super) number: u64,
    /// Bytes of the bodies of the messages delivered.
    pub(super) bytes: u64,
    /// This node's stored messages that it has not sent to any other node yet. There are some only
    /// for moments after a start, or while no majority can be reached.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) withheld: BTreeSet<MessageId>,
    /// The node ids whose messages are this node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<Owner>,
}

/// Returns the error for rows of the log that cannot be decoded, or that contradict each other.
pub(crate) fn damaged(reason: &str) -> Error {
    Error::Corrupted(format!("the message history is corrupt: {reason}"))
}

/// Returns the key for a position in a log: a slot or a delivery index.
pub(crate) fn position_key(log: Uuid, number: u64) -> [u8; 24] {
    tables::join(log.as_bytes(), &number.to_be_bytes())
}

/// Returns the slot or the delivery index in a key from [`position_key`].
pub(super) fn position_of(key: &[u8; 24]) -> u64 {
    let (_log, position) = tables::halves::<16, 8>(key);
    u64::from_be_bytes(position)
}

/// Returns the key of a sender's channel in a log.
pub(crate) fn channel_key(log: Uuid, sender: NodeId, channel: Channel) -> [u8; 33] {
    let log_and_sender = tables::join::<32>(log.as_bytes(), sender.0.as_bytes());
    tables::join(&log_and_sender, &[channel_byte(channel)])
}

fn channel_byte(channel: Channel) -> u8 {
    match channel {
        Channel::Causal => CAUSAL,
        Channel::Ordered => ORDERED,
    }
}

/// Returns the sender and the channel in a key from [`channel_key`].
pub(super) fn channel_of(key: &[u8; 33]) -> Result<(NodeId, Channel), Error> {
    let mut reader = RowReader(key);
    let _log = reader.array::<16>()?;
    read_sender_and_channel(&mut reader)
}

/// Returns the key of a message in a log.
pub(crate) fn message_key(log: Uuid, id: MessageId) -> [u8; 41] {
    tables::join(
        &channel_key(log, id.sender, id.channel),
        &id.sequence.to_be_bytes(),
    )
}

/// Returns the least and the greatest key of `N` bytes that begin with the id of `log`.
pub(super) fn key_bounds<const N: usize>(log: Uuid) -> ([u8; N], [u8; N]) {
    let id = log.as_bytes();
    let mut first = [0; N];
    let mut last = [u8::MAX; N];
    first[..id.len()].copy_from_slice(id);
    last[..id.len()].copy_from_slice(id);
    (first, last)
}

/// Encodes the row of a slot: its batch, and the ballot in which this node `accepted` the batch, if
/// any.
pub(crate) fn encode_slot(batch: &Batch, accepted: Option<Ballot>) -> Vec<u8> {
    let mut row = Vec::new();
    write_number(&mut row, batch.entries.len() as u64);
    for entry in batch.entries.iter() {
        match entry {
            Entry::Message(message) => {
                row.push(MESSAGE);
                write_message(&mut row, message);
            }
            Entry::Epoch(epoch) => {
                row.push(EPOCH);
                write_number(&mut row, epoch.number);
                write_number(&mut row, epoch.voters.len() as u64);
                for voter in &epoch.voters {
                    row.extend_from_slice(voter.0.as_bytes());
                }
            }
            Entry::Outcomes(outcomes) => {
                row.push(OUTCOMES);
                outcomes::write(&mut row, outcomes);
            }
        }
    }
    if let Some(ballot) = accepted {
        write_number(&mut row, ballot.round);
        row.extend_from_slice(ballot.node.0.as_bytes());
    }
    row
}

/// Decodes the batch in the row of a slot.
pub(crate) fn decode_batch(row: &[u8]) -> Result<Batch, Error> {
    read_batch(&mut RowReader(row))
}

/// Decodes the batch and its ballot from the row of an undecided slot.
pub(super) fn decode_accepted(row: &[u8]) -> Result<Accepted, Error> {
    let mut reader = RowReader(row);
    let batch = read_batch(&mut reader)?;
    Ok(Accepted {
        batch,
        ballot: read_ballot(&mut reader)?,
    })
}

/// Decodes the ballot in the row of a slot. Returns `None` if the row ends after its batch.
pub(super) fn decode_ballot(row: &[u8]) -> Result<Option<Ballot>, Error> {
    let mut reader = RowReader(row);
    read_batch(&mut reader)?;
    if reader.is_empty() {
        return Ok(None);
    }
    Ok(Some(read_ballot(&mut reader)?))
}

fn read_ballot(reader: &mut RowReader<'_>) -> Result<Ballot, Error> {
    Ok(Ballot {
        round: reader.number()?,
        node: reader.node()?,
    })
}

fn read_epoch(reader: &mut RowReader<'_>) -> Result<Epoch, Error> {
    let number = reader.number()?;
    let count = reader.number()?;
    let voters: BTreeSet<NodeId> = (0..count)
        .map(|_| reader.node())
        .collect::<Result<_, Error>>()?;
    Ok(Epoch { number, voters })
}

fn read_batch(reader: &mut RowReader<'_>) -> Result<Batch, Error> {
    let count = reader.number()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let [kind] = reader.array()?;
        entries.push(match kind {
            MESSAGE => Entry::Message(read_message(reader)?),
            EPOCH => Entry::Epoch(read_epoch(reader)?),
            OUTCOMES => Entry::Outcomes(outcomes::read(reader)?),
            _ => return Err(damaged("a log slot contains an entry of an unknown type")),
        });
    }
    Ok(Batch::of(entries))
}

/// Where a delivered message is stored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MessageLocation<M> {
    /// In its row of [`tables::PLACES`]: a causal message.
    Inline(M),
    /// In the batch of its slot, as the entry with this index: an ordered message.
    InSlot(u64),
}

/// Encodes the row of a delivered message in [`tables::PLACES`].
pub(crate) fn encode_place(place: &Place, location: MessageLocation<&Message>) -> Vec<u8> {
    let mut row = Vec::new();
    // A causal message has no place in the total order, which is written as slot 0.
    let order = place.order.unwrap_or(Order { slot: 0, number: 0 });
    write_number(&mut row, place.delivered.0);
    write_number(&mut row, order.slot);
    write_number(&mut row, order.number);
    match location {
        MessageLocation::Inline(message) => write_message(&mut row, message),
        MessageLocation::InSlot(entry) => {
            write_message_id(&mut row, place.id);
            write_number(&mut row, entry);
        }
    }
    row
}

/// Decodes the row of [`tables::PLACES`] that has the delivery index `index`.
pub(super) fn decode_place(
    index: u64,
    row: &[u8],
) -> Result<(Place, MessageLocation<Message>), Error> {
    let mut reader = RowReader(row);
    let delivered = WallTime(reader.number()?);
    let slot = reader.number()?;
    let number = reader.number()?;

    let is_causal = slot == 0;
    if is_causal {
        let message = read_message(&mut reader)?;
        let place = Place {
            id: message.id,
            index,
            order: None,
            delivered,
        };
        return Ok((place, MessageLocation::Inline(message)));
    }
    let place = Place {
        id: read_message_id(&mut reader)?,
        index,
        order: Some(Order { slot, number }),
        delivered,
    };
    Ok((place, MessageLocation::InSlot(reader.number()?)))
}

fn write_message_id(bytes: &mut Vec<u8>, id: MessageId) {
    bytes.extend_from_slice(id.sender.0.as_bytes());
    bytes.push(channel_byte(id.channel));
    write_number(bytes, id.sequence);
}

fn read_sender_and_channel(reader: &mut RowReader<'_>) -> Result<(NodeId, Channel), Error> {
    let sender = reader.node()?;
    match reader.array()? {
        [CAUSAL] => Ok((sender, Channel::Causal)),
        [ORDERED] => Ok((sender, Channel::Ordered)),
        [_] => Err(damaged("a stored message has an unknown channel")),
    }
}

fn read_message_id(reader: &mut RowReader<'_>) -> Result<MessageId, Error> {
    let (sender, channel) = read_sender_and_channel(reader)?;
    Ok(MessageId {
        sender,
        channel,
        sequence: reader.number()?,
    })
}

/// Encodes the row of an undelivered message.
pub(crate) fn encode_message(message: &Message) -> Vec<u8> {
    let mut row = Vec::with_capacity(128 + message.body.bytes().len());
    write_message(&mut row, message);
    row
}

/// Decodes the row of an undelivered message.
pub(super) fn decode_message(row: &[u8]) -> Result<Message, Error> {
    read_message(&mut RowReader(row))
}

fn write_message(bytes: &mut Vec<u8>, message: &Message) {
    write_message_id(bytes, message.id);
    write_number(bytes, message.frontier.slot);
    write_number(bytes, message.frontier.newest.len() as u64);
    for id in &message.frontier.newest {
        write_message_id(bytes, *id);
    }
    write_text(bytes, &message.media_type);
    bytes.push(match &message.body {
        Body::Text(_) => TEXT,
        Body::Base64(_) => BYTES,
    });
    write_number(bytes, message.body.bytes().len() as u64);
    bytes.extend_from_slice(message.body.bytes());
    write_number(bytes, message.sent.0);
}

fn read_message(reader: &mut RowReader<'_>) -> Result<Message, Error> {
    let id = read_message_id(reader)?;
    let slot = reader.number()?;
    let count = reader.number()?;
    let newest = (0..count)
        .map(|_| read_message_id(reader))
        .collect::<Result<_, Error>>()?;
    let media_type = reader.text()?;
    let body = match reader.array()? {
        [TEXT] => Body::Text(reader.text()?),
        [BYTES] => {
            let length = usize::try_from(reader.number()?)
                .map_err(|_| damaged("a message body is truncated"))?;
            Body::Base64(reader.take(length)?.to_vec())
        }
        [_] => return Err(damaged("a stored message has an unknown body type")),
    };
    Ok(Message {
        id,
        frontier: Frontier { slot, newest },
        media_type,
        body,
        sent: WallTime(reader.number()?),
    })
}
