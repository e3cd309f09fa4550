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
//! | table | rest of the key | value |
//! |---|---|---|
//! | [`tables::LOGS`] | | [`LogState`], as JSON |
//! | [`tables::SLOTS`] | slot | its batch, followed by the ballot if this node accepted it before the decision |
//! | [`tables::CHAIN`] | decided slot | the hash chain up to that slot |
//! | [`tables::TAIL`] | decided slot of outcomes | |
//! | [`tables::KEPT`] | id of an undelivered message | the message |
//! | [`tables::PLACES`] | delivery index | delivery time, slot, number, and the message or a reference to it |
//! | [`tables::INDEXES`] | message id | delivery index |
//! | [`tables::FIRSTS`] | slot | delivery index of its first message |
//! | [`tables::LAST`] | sender and channel | sequence number of the last delivered message |
//!
//! A causal message is stored in its row of `PLACES`, with slot and number 0. An ordered message is
//! stored in its row of `SLOTS`. Its row of `PLACES` has only the message's id and its position
//! within the slot's batch. A message is encoded as follows, with sizes in bytes:
//!
//! ```text
//! message  sender (16), channel (1), sequence, slot of the frontier, ids in the frontier, media type,
//!          kind of body (1), body, time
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
use crate::tables::encoding::{Rest, write_number, write_text};

const CAUSAL: u8 = 0;
const ORDERED: u8 = 1;

const MESSAGE: u8 = 0;
const EPOCH: u8 = 1;
const OUTCOMES: u8 = 2;

const TEXT: u8 = 0;
const BYTES: u8 = 1;

/// The single values of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LogState {
    /// How the log began; `None` under the nil id.
    pub(super) founding: Option<Founding>,
    pub(super) promised: Option<Ballot>,
    /// The last slot decided.
    pub(crate) decided: u64,
    /// Set while the records may lack versions of the slots up to that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lacks: Option<u64>,
    /// No slot of outcomes up to this one is left. The next cut begins here, and need not pass over
    /// deleted rows.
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
    /// Kept messages of this node that it has not told to any other node. There are some only for
    /// moments after a start, or while no majority can be reached.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) withheld: BTreeSet<MessageId>,
    /// The node ids whose messages are this node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<Owner>,
}

/// The error for bytes that are not a log, or that contradict it.
pub(crate) fn damaged(how: &str) -> Error {
    Error::Corrupted(format!("the message history is corrupt: {how}"))
}

/// The key of a slot or an index.
pub(crate) fn at(log: Uuid, number: u64) -> [u8; 24] {
    tables::join(log.as_bytes(), &number.to_be_bytes())
}

/// The slot or index of a key.
pub(super) fn number_of(key: &[u8; 24]) -> u64 {
    u64::from_be_bytes(tables::halves::<16, 8>(key).1)
}

/// The key of a sender's channel.
pub(crate) fn line(log: Uuid, sender: NodeId, channel: Channel) -> [u8; 33] {
    let channel = if channel == Channel::Causal {
        CAUSAL
    } else {
        ORDERED
    };
    tables::join(
        &tables::join::<32>(log.as_bytes(), sender.0.as_bytes()),
        &[channel],
    )
}

/// The sender and channel of a key.
pub(super) fn line_of(key: &[u8; 33]) -> Result<(NodeId, Channel), Error> {
    let mut rest = Rest(key);
    rest.array::<16>()?;
    read_line(&mut rest)
}

/// The key of a message's name.
pub(crate) fn name(log: Uuid, id: MessageId) -> [u8; 41] {
    tables::join(
        &line(log, id.sender, id.channel),
        &id.sequence.to_be_bytes(),
    )
}

/// The least and the greatest key that a log can have in a table.
pub(super) fn all_of<const N: usize>(log: Uuid) -> ([u8; N], [u8; N]) {
    let mut ends = ([0; N], [u8::MAX; N]);
    for end in [&mut ends.0, &mut ends.1] {
        end.iter_mut()
            .zip(log.as_bytes())
            .for_each(|(byte, from)| *byte = *from);
    }
    ends
}

/// The row of a slot.
pub(crate) fn slot_row(batch: &Batch, accepted: Option<Ballot>) -> Vec<u8> {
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
                epoch
                    .voters
                    .iter()
                    .for_each(|voter| row.extend_from_slice(voter.0.as_bytes()));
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

/// The batch in the row of a slot.
pub(crate) fn batch_of(row: &[u8]) -> Result<Batch, Error> {
    read_batch(&mut Rest(row))
}

/// The batch and its ballot, in the row of a slot that is not decided.
pub(super) fn accepted_of(row: &[u8]) -> Result<Accepted, Error> {
    let mut rest = Rest(row);
    let batch = read_batch(&mut rest)?;
    Ok(Accepted {
        batch,
        ballot: read_ballot(&mut rest)?,
    })
}

/// The ballot in the row of a slot, if it has one.
pub(super) fn ballot_of(row: &[u8]) -> Result<Option<Ballot>, Error> {
    let mut rest = Rest(row);
    read_batch(&mut rest)?;
    (!rest.0.is_empty())
        .then(|| read_ballot(&mut rest))
        .transpose()
}

fn read_ballot(rest: &mut Rest<'_>) -> Result<Ballot, Error> {
    Ok(Ballot {
        round: rest.number()?,
        node: rest.node()?,
    })
}

fn read_epoch(rest: &mut Rest<'_>) -> Result<Epoch, Error> {
    let number = rest.number()?;
    let count = rest.number()?;
    let voters: BTreeSet<NodeId> = (0..count)
        .map(|_| rest.node())
        .collect::<Result<_, Error>>()?;
    Ok(Epoch { number, voters })
}

fn read_batch(rest: &mut Rest<'_>) -> Result<Batch, Error> {
    let entries = (0..rest.number()?).map(|_| match rest.array()? {
        [MESSAGE] => Ok(Entry::Message(read_message(rest)?)),
        [EPOCH] => Ok(Entry::Epoch(read_epoch(rest)?)),
        [OUTCOMES] => Ok(Entry::Outcomes(outcomes::read(rest)?)),
        [_] => Err(damaged("a log slot contains an entry of an unknown type")),
    });
    Ok(Batch::of(entries.collect::<Result<_, Error>>()?))
}

/// Where the message of a place is stored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Standing<M> {
    /// In the row of the place: a causal message.
    Here(M),
    /// In its slot, as that entry: an ordered message.
    InSlot(u64),
}

/// The row of a place.
pub(crate) fn place_row(place: &Place, standing: Standing<&Message>) -> Vec<u8> {
    let mut row = Vec::new();
    let order = place.order.unwrap_or(Order { slot: 0, number: 0 });
    [place.delivered.0, order.slot, order.number]
        .into_iter()
        .for_each(|number| write_number(&mut row, number));
    match standing {
        Standing::Here(message) => write_message(&mut row, message),
        Standing::InSlot(entry) => {
            write_name(&mut row, place.id);
            write_number(&mut row, entry);
        }
    }
    row
}

/// The place in a row, and where its message is stored.
pub(super) fn place_of(index: u64, row: &[u8]) -> Result<(Place, Standing<Message>), Error> {
    let mut rest = Rest(row);
    let delivered = WallTime(rest.number()?);
    let slot = rest.number()?;
    let number = rest.number()?;
    if slot == 0 {
        let message = read_message(&mut rest)?;
        return Ok((
            Place {
                id: message.id,
                index,
                order: None,
                delivered,
            },
            Standing::Here(message),
        ));
    }
    let place = Place {
        id: read_name(&mut rest)?,
        index,
        order: Some(Order { slot, number }),
        delivered,
    };
    Ok((place, Standing::InSlot(rest.number()?)))
}

fn write_name(bytes: &mut Vec<u8>, id: MessageId) {
    bytes.extend_from_slice(id.sender.0.as_bytes());
    bytes.push(if id.channel == Channel::Causal {
        CAUSAL
    } else {
        ORDERED
    });
    write_number(bytes, id.sequence);
}

fn read_line(rest: &mut Rest<'_>) -> Result<(NodeId, Channel), Error> {
    let sender = rest.node()?;
    match rest.array()? {
        [CAUSAL] => Ok((sender, Channel::Causal)),
        [ORDERED] => Ok((sender, Channel::Ordered)),
        [_] => Err(damaged("a stored message has an unknown channel")),
    }
}

fn read_name(rest: &mut Rest<'_>) -> Result<MessageId, Error> {
    let (sender, channel) = read_line(rest)?;
    Ok(MessageId {
        sender,
        channel,
        sequence: rest.number()?,
    })
}

/// The row of a message that is kept.
pub(crate) fn message_row(message: &Message) -> Vec<u8> {
    let mut row = Vec::with_capacity(128 + message.body.bytes().len());
    write_message(&mut row, message);
    row
}

/// The message in the row of a kept message.
pub(super) fn message_of(row: &[u8]) -> Result<Message, Error> {
    read_message(&mut Rest(row))
}

fn write_message(bytes: &mut Vec<u8>, message: &Message) {
    write_name(bytes, message.id);
    write_number(bytes, message.frontier.slot);
    write_number(bytes, message.frontier.newest.len() as u64);
    message
        .frontier
        .newest
        .iter()
        .for_each(|name| write_name(bytes, *name));
    write_text(bytes, &message.media_type);
    bytes.push(match &message.body {
        Body::Text(_) => TEXT,
        Body::Base64(_) => BYTES,
    });
    write_number(bytes, message.body.bytes().len() as u64);
    bytes.extend_from_slice(message.body.bytes());
    write_number(bytes, message.sent.0);
}

fn read_message(rest: &mut Rest<'_>) -> Result<Message, Error> {
    let id = read_name(rest)?;
    let slot = rest.number()?;
    let count = rest.number()?;
    let newest = (0..count)
        .map(|_| read_name(rest))
        .collect::<Result<_, Error>>()?;
    let media_type = rest.text()?;
    let body = match rest.array()? {
        [TEXT] => Body::Text(rest.text()?),
        [BYTES] => {
            let length = usize::try_from(rest.number()?)
                .map_err(|_| damaged("a message body is truncated"))?;
            Body::Base64(rest.take(length)?.to_vec())
        }
        [_] => return Err(damaged("a stored message has an unknown body type")),
    };
    Ok(Message {
        id,
        frontier: Frontier { slot, newest },
        media_type,
        body,
        sent: WallTime(rest.number()?),
    })
}
