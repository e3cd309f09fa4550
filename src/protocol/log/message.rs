//! Messages of the log, and their ids.
//!
//! An id consists of the message's sender (the node that accepted it from a client), its channel
//! (causal or ordered), and a sequence number.
//!
//! 1. A sender numbers its causal and its ordered messages separately, starting at 1, and never
//!    reuses an id. A node whose disk has lost messages takes a new key, and thus becomes a new
//!    sender.
//! 2. Causal sequence numbers have no gaps. Ordered sequence numbers can have gaps: after a
//!    restart, a node skips the numbers of messages that it may have sent but not written to disk.
//!    If it jumps from 10 to 267, for example, message 267 lists message 10 as a dependency, to
//!    show that the gap is intended.
//! 3. A message's **frontier** lists its causal dependencies: what its sender had delivered or sent
//!    before it. Earlier messages of the same sender and channel are implied by the sequence
//!    number.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::model::horizon::{BeyondHorizon, Horizon};
use crate::model::ids::{NameError, NodeId};
use crate::model::stamp::Stamp;
use crate::model::text_serde;
use crate::model::time::WallTime;
use crate::model::version::MAX_TEXT;

/// The maximum size of a message's body, in bytes.
pub const MAX_BODY: usize = 64 << 10;
/// The maximum number of senders in one log. This version does not support networks in which more
/// nodes send messages.
pub const MAX_SENDERS: usize = 10_000;
/// The maximum number of ids in a frontier: the newest message of each sender, and the sender's
/// last ordered message. Usually there are 0 to 3.
pub const MAX_FRONTIER: usize = MAX_SENDERS + 1;

/// How a message is ordered among others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Channel {
    /// The message is delivered after everything that its sender had delivered, and after its
    /// sender's earlier causal messages.
    Causal,
    /// The message has the same position 1, 2, 3, ... on every node.
    Ordered,
}

impl Channel {
    fn letter(self) -> char {
        match self {
            Self::Causal => 'c',
            Self::Ordered => 'o',
        }
    }
}

/// The id of a message, written as `c<sequence>.<sender>` or `o<sequence>.<sender>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId {
    /// The node that accepted the message from a client.
    pub sender: NodeId,
    /// Its channel.
    pub channel: Channel,
    /// Its number among its sender's messages of this channel, from 1.
    pub sequence: u64,
}

impl MessageId {
    pub(super) fn causal(sender: NodeId, sequence: u64) -> Self {
        Self {
            sender,
            channel: Channel::Causal,
            sequence,
        }
    }

    pub(super) fn ordered(sender: NodeId, sequence: u64) -> Self {
        Self {
            sender,
            channel: Channel::Ordered,
            sequence,
        }
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}.{}",
            self.channel.letter(),
            self.sequence,
            self.sender
        )
    }
}

impl FromStr for MessageId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || {
            NameError::new(
                text,
                "a message id of the form c<sequence>.<node id> or o<sequence>.<node id>",
            )
        };
        let (head, sender) = text.split_once('.').ok_or_else(invalid)?;
        let (channel, digits) = match head.split_at_checked(1) {
            Some(("c", digits)) => (Channel::Causal, digits),
            Some(("o", digits)) => (Channel::Ordered, digits),
            _ => return Err(invalid()),
        };

        let sequence: u64 = digits.parse().map_err(|_| invalid())?;
        // Each id has only one spelling: no sign, and no leading zero.
        if sequence == 0 || sequence.to_string() != digits {
            return Err(invalid());
        }
        Ok(Self {
            sender: sender.parse().map_err(|_| invalid())?,
            channel,
            sequence,
        })
    }
}

text_serde!(MessageId);

/// The immediate causal dependencies of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Frontier {
    /// The last slot that the sender had delivered, or may have reported to a client before a
    /// crash.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub slot: u64,
    /// The causal messages that the sender had delivered or sent, except those on which another of
    /// them depends. An ordered message after a gap in the sequence numbers also lists the last
    /// ordered message before the gap.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newest: BTreeSet<MessageId>,
}

impl Frontier {
    /// Returns the ids of the causal messages in the frontier.
    pub fn causal(&self) -> impl Iterator<Item = MessageId> {
        self.newest
            .iter()
            .copied()
            .filter(|id| id.channel == Channel::Causal)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands a reference")]
fn is_zero(slot: &u64) -> bool {
    *slot == 0
}

/// The maximum size of a message in JSON, without its media type, its body and the ids in its
/// frontier.
const JSON_OVERHEAD: usize = 240;
/// The maximum size of one of these ids in JSON.
const JSON_ID_SIZE: usize = 64;

/// A message, as it is stored and as it travels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its id.
    pub id: MessageId,
    /// Its dependencies.
    #[serde(default)]
    pub frontier: Frontier,
    /// Media type of the body, as the client gave it.
    pub media_type: String,
    /// The body, at most [`MAX_BODY`] bytes.
    pub body: Body,
    /// When its sender accepted it from a client, by the sender's clock.
    pub sent: WallTime,
}

/// The body of a message. In JSON, text is a string; other bytes are base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    /// UTF-8.
    Text(String),
    /// Anything else.
    Base64(#[serde(with = "base64_bytes")] Vec<u8>),
}

impl Body {
    /// Wraps `bytes` as text if they are valid UTF-8, and as binary data otherwise.
    pub fn of(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Base64(error.into_bytes()),
        }
    }

    /// Returns the bytes.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Base64(bytes) => bytes,
        }
    }
}

/// Why a node refuses a message or a call from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The body is larger than [`MAX_BODY`].
    #[error("the body of a message is larger than {MAX_BODY} bytes")]
    BodyTooLarge,
    /// The media type is longer than [`MAX_TEXT`].
    #[error("the media type of a message is longer than {MAX_TEXT} bytes")]
    MediaTypeTooLong,
    /// The frontier lists the message itself or a later one of its sender, an ordered message of
    /// another sender, or more than [`MAX_FRONTIER`] messages.
    #[error("a message has too many dependencies, or depends on a message that cannot precede it")]
    InvalidFrontier,
    /// Sequence numbers begin at 1.
    #[error("a message has sequence number 0, but sequence numbers start at 1")]
    NoSequence,
    /// A message or an id appears in a field that is for the other channel.
    #[error("a causal message appears where an ordered message is expected, or the reverse")]
    WrongChannel,
    /// A number is greater than any node can have reached.
    #[error("{0}")]
    Number(#[from] BeyondHorizon),
    /// RFC 3339 cannot express the time at which it was sent.
    #[error("the timestamp of a message is later than the year 9999")]
    SentBeyondEnd,
    /// A list has more entries than one call may have.
    #[error("a list in the request or response has too many entries")]
    TooMany,
    /// The version of an ordered write breaks a rule.
    #[error("{0}")]
    Version(#[from] crate::model::version::Malformed),
    /// Outcomes share their slot with other entries, or contain a version whose writer is not a
    /// log.
    #[error("a log entry for ordered writes is malformed")]
    InvalidOutcomes,
    /// Bytes that are valid text must travel as text, so that equal messages are written alike.
    #[error("a message body that is valid UTF-8 must be sent as text, not as base64")]
    NotCanonical,
}

impl Message {
    /// Returns a close upper bound of the message's size in JSON, which is used to limit the size
    /// of calls. A body of control characters takes six times its own size.
    pub fn length(&self) -> usize {
        let body = match &self.body {
            Body::Text(text) => escaped_length(text),
            Body::Base64(bytes) => bytes.len().div_ceil(3) * 4,
        };
        let frontier = JSON_ID_SIZE * self.frontier.newest.len();
        JSON_OVERHEAD + frontier + escaped_length(&self.media_type) + body
    }

    /// Checks the limits and the consistency of a message that came from another node.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MessageError> {
        if self.body.bytes().len() > MAX_BODY {
            return Err(MessageError::BodyTooLarge);
        }
        if self.media_type.len() > MAX_TEXT {
            return Err(MessageError::MediaTypeTooLong);
        }
        if self.id.sequence == 0 {
            return Err(MessageError::NoSequence);
        }
        if self.sent >= Stamp::END.wall() {
            return Err(MessageError::SentBeyondEnd);
        }
        // Refuse numbers that no node can have reached yet.
        horizon.counts([self.id.sequence, self.frontier.slot])?;
        horizon.counts(self.frontier.newest.iter().map(|id| id.sequence))?;
        // A body has only one encoding: valid UTF-8 must be sent as text.
        if matches!(&self.body, Body::Base64(bytes) if std::str::from_utf8(bytes).is_ok()) {
            return Err(MessageError::NotCanonical);
        }
        let dependencies = &self.frontier.newest;
        if dependencies.len() > MAX_FRONTIER
            || !dependencies.iter().all(|id| self.may_depend_on(*id))
        {
            return Err(MessageError::InvalidFrontier);
        }
        Ok(())
    }

    /// Returns whether the frontier may list `dependency`: an earlier message of the same sender
    /// and channel, or any other causal message.
    fn may_depend_on(&self, dependency: MessageId) -> bool {
        if dependency.sequence == 0 {
            return false;
        }
        if dependency.sender == self.id.sender && dependency.channel == self.id.channel {
            dependency.sequence < self.id.sequence
        } else {
            dependency.channel == Channel::Causal
        }
    }

    /// Returns whether this message may directly follow its sender's message number `last`.
    ///
    /// Normally it must have the next sequence number. But a sender skips numbers after a restart,
    /// and marks the gap by listing its last ordered message before the gap in the frontier.
    pub fn follows(&self, last: u64) -> bool {
        if self.id.sequence == last + 1 {
            return true;
        }
        let marks_gap = |id: &MessageId| id.channel == Channel::Ordered && id.sequence <= last;
        self.id.sequence > last && self.frontier.newest.iter().any(marks_gap)
    }
}

/// Returns the length of `text` as a JSON string (RFC 8259, section 7), without the quotes.
fn escaped_length(text: &str) -> usize {
    // Most texts have nothing to escape. This loop has no branches, so that the compiler can check
    // many bytes at a time.
    let mut is_plain = true;
    for byte in text.bytes() {
        is_plain &= (byte >= b' ') & (byte != b'"') & (byte != b'\\');
    }
    if is_plain {
        return text.len();
    }

    const BACKSPACE: u8 = 0x08;
    const FORM_FEED: u8 = 0x0c;
    text.bytes()
        .map(|byte| match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' | BACKSPACE | FORM_FEED => 2,
            // Other control characters are written as `\u00XX`.
            0..0x20 => 6,
            _ => 1,
        })
        .sum()
}

mod base64_bytes {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        STANDARD
            .decode(String::deserialize(deserializer)?)
            .map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::fixture::horizon;
    use crate::model::fixture::node;

    /// A message of node `sender`, after `newest`.
    pub(crate) fn message(
        sender: u8,
        channel: Channel,
        sequence: u64,
        newest: &[MessageId],
    ) -> Message {
        Message {
            id: MessageId {
                sender: node(sender),
                channel,
                sequence,
            },
            frontier: Frontier {
                slot: 0,
                newest: newest.iter().copied().collect(),
            },
            media_type: "text/plain".into(),
            body: Body::of(format!("{sender}/{sequence}").into_bytes()),
            sent: WallTime(0),
        }
    }

    #[test]
    fn a_name_has_one_spelling() {
        let id = message(1, Channel::Causal, 12, &[]).id;
        assert_eq!(id.to_string().parse(), Ok(id));
        let sender = id.sender;
        for bad in [
            format!("c012.{sender}"),
            format!("c+1.{sender}"),
            format!("c0.{sender}"),
            format!("x1.{sender}"),
            "c1".into(),
            String::new(),
        ] {
            assert!(bad.parse::<MessageId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn text_travels_as_text_and_other_bytes_in_base64() {
        for bytes in [b"hello".to_vec(), vec![0xff, 0, 1], vec![]] {
            let message = Message {
                body: Body::of(bytes.clone()),
                ..message(1, Channel::Ordered, 1, &[])
            };
            let json = serde_json::to_string(&message).expect("serialises");
            let read: Message = serde_json::from_str(&json).expect("reads");
            assert_eq!(
                (read.validate(horizon()), read.body.bytes()),
                (Ok(()), &bytes[..]),
                "{json}"
            );
        }
        let disguised = Message {
            body: Body::Base64(b"hello".to_vec()),
            ..message(1, Channel::Ordered, 1, &[])
        };
        assert_eq!(
            disguised.validate(horizon()),
            Err(MessageError::NotCanonical)
        );
    }

    #[test]
    fn a_message_takes_no_more_on_its_way_than_it_says() {
        let newest: Vec<MessageId> = (2..9)
            .map(|sender| message(sender, Channel::Causal, u64::MAX, &[]).id)
            .collect();
        let every: String = (0..0x100).filter_map(char::from_u32).collect();
        for body in [
            vec![],
            vec![0; 1000],
            vec![0xff; 1000],
            vec![b'a'; 1000],
            every.into_bytes(),
            b"{\"a\":\"\\\\\"}\r\n".repeat(100),
        ] {
            let mut message = Message {
                body: Body::of(body),
                ..message(1, Channel::Ordered, u64::MAX, &newest)
            };
            (message.frontier.slot, message.sent) = (u64::MAX, WallTime(u64::MAX));
            let json = serde_json::to_vec(&message).expect("serialises").len();
            let length = message.length();
            assert!(json <= length && length <= json + 100, "{json} {length}");
        }
    }

    #[test]
    fn what_cannot_come_before_a_message_is_refused() {
        let later = message(1, Channel::Causal, 3, &[]).id;
        assert_eq!(
            message(1, Channel::Causal, 3, &[later]).validate(horizon()),
            Err(MessageError::InvalidFrontier)
        );
        assert_eq!(
            message(2, Channel::Causal, 3, &[later]).validate(horizon()),
            Ok(())
        );
        let ordered = message(1, Channel::Ordered, 3, &[]).id;
        assert_eq!(
            message(2, Channel::Causal, 3, &[ordered]).validate(horizon()),
            Err(MessageError::InvalidFrontier)
        );
        let large = Message {
            body: Body::of(vec![b'a'; MAX_BODY + 1]),
            ..message(1, Channel::Causal, 1, &[])
        };
        assert_eq!(large.validate(horizon()), Err(MessageError::BodyTooLarge));
    }
}
