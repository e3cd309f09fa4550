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

/// Largest body of a message, in bytes.
pub const MAX_BODY: usize = 64 << 10;
/// Most senders of one log. This version does not support networks in which more nodes send
/// messages.
pub const MAX_SENDERS: usize = 10_000;
/// Most names in a frontier: the newest message of each sender, and the sender's last ordered one.
/// Usually there are 0 to 3.
pub const MAX_FRONTIER: usize = MAX_SENDERS + 1;

/// How a message is ordered among others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Channel {
    /// It is delivered after everything that its sender had delivered, and after its sender's
    /// earlier causal messages.
    Causal,
    /// It has the same number 1, 2, 3, ... on every node.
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

/// The name of a message: `c<sequence>.<sender>` or `o<sequence>.<sender>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId {
    /// The node that took it from a client.
    pub sender: NodeId,
    /// Its channel.
    pub channel: Channel,
    /// Its number among its sender's messages of this channel, from 1.
    pub sequence: u64,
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
        let bad = || {
            NameError::new(
                text,
                "a message id of the form c<sequence>.<node id> or o<sequence>.<node id>",
            )
        };
        let (head, sender) = text.split_once('.').ok_or_else(bad)?;
        let (channel, digits) = match head.strip_prefix('c') {
            Some(digits) => (Channel::Causal, digits),
            None => (Channel::Ordered, head.strip_prefix('o').ok_or_else(bad)?),
        };
        let sequence: u64 = digits.parse().map_err(|_| bad())?;
        // One spelling for each name: no sign, no leading zero.
        if sequence == 0 || sequence.to_string() != digits {
            return Err(bad());
        }
        Ok(Self {
            sender: sender.parse().map_err(|_| bad())?,
            channel,
            sequence,
        })
    }
}

text_serde!(MessageId);

/// What comes before a message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Frontier {
    /// The last slot that the sender had delivered, or may have reported to a client before a
    /// crash.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub slot: u64,
    /// The newest causal messages delivered or sent there: those that come before no other of them.
    /// If the number of an ordered message does not follow the one before it, that one too.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newest: BTreeSet<MessageId>,
}

impl Frontier {
    /// The newest causal messages in it.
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

/// Most bytes that a message takes in JSON without its media type, its body and the names in its
/// frontier.
const FRAME: usize = 240;
/// Most bytes that one of these names takes.
const NAME: usize = 64;

/// A message, as it is stored and as it travels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its name.
    pub id: MessageId,
    /// What comes before it.
    #[serde(default)]
    pub frontier: Frontier,
    /// Media type of the body, as the client gave it.
    pub media_type: String,
    /// The body, at most [`MAX_BODY`] bytes.
    pub body: Body,
    /// When its sender took it from a client, by the sender's clock.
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
    /// Text if the bytes are valid UTF-8, base64 otherwise.
    pub fn of(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Base64(error.into_bytes()),
        }
    }

    /// The bytes.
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
    /// The frontier names the message itself or a later one of its sender, an ordered message of
    /// another sender, or more than [`MAX_FRONTIER`] messages.
    #[error("a message has too many dependencies, or depends on a message that cannot precede it")]
    InvalidFrontier,
    /// Sequence numbers begin at 1.
    #[error("a message has sequence number 0, but sequence numbers start at 1")]
    NoSequence,
    /// A message or a name is where only the other channel's belong.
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
    /// Outcomes share their slot with other entries, or make a version in the name of a node.
    #[error("a log entry for ordered writes is malformed")]
    InvalidOutcomes,
    /// Bytes that are valid text must travel as text, so that equal messages are written alike.
    #[error("a message body that is valid UTF-8 must be sent as text, not as base64")]
    NotCanonical,
}

impl Message {
    /// An upper bound, a little too high, for the bytes that it takes in a call to another node.
    /// Calls are filled by it. A body of control characters takes six times its own size.
    pub fn length(&self) -> usize {
        let body = match &self.body {
            Body::Text(text) => escaped(text),
            Body::Base64(bytes) => bytes.len().div_ceil(3) * 4,
        };
        FRAME + NAME * self.frontier.newest.len() + escaped(&self.media_type) + body
    }

    /// Checks a message that came from outside.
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
        horizon.counts([self.id.sequence, self.frontier.slot])?;
        horizon.counts(self.frontier.newest.iter().map(|id| id.sequence))?;
        if matches!(&self.body, Body::Base64(bytes) if std::str::from_utf8(bytes).is_ok()) {
            return Err(MessageError::NotCanonical);
        }
        let earlier = |named: &MessageId| {
            let own = named.sender == self.id.sender && named.channel == self.id.channel;
            let may_be_named = named.channel == Channel::Causal || own;
            may_be_named && named.sequence > 0 && (!own || named.sequence < self.id.sequence)
        };
        if self.frontier.newest.len() <= MAX_FRONTIER && self.frontier.newest.iter().all(earlier) {
            Ok(())
        } else {
            Err(MessageError::InvalidFrontier)
        }
    }

    /// Whether this is its sender's next message after number `last`. It is if it has the next
    /// number, or if it is ordered and names a message up to `last` in its frontier.
    pub fn follows(&self, last: u64) -> bool {
        let names_one = || {
            self.frontier
                .newest
                .iter()
                .any(|id| id.channel == Channel::Ordered && id.sequence <= last)
        };
        self.id.sequence == last + 1 || self.id.sequence > last && names_one()
    }
}

/// Length of a text in JSON (RFC 8259, section 7), without its quotes.
fn escaped(text: &str) -> usize {
    // Most texts have nothing to escape. This check handles many bytes at a time.
    if text.bytes().fold(true, |plain, byte| {
        plain & (byte >= 0x20) & (byte != b'"') & (byte != b'\\')
    }) {
        return text.len();
    }
    let length = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.bytes().map(length).sum()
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
