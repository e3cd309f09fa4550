//! Tracks the messages that other nodes have forwarded here to be ordered by Paxos. If this node is
//! the leader, it appends them to the log. Otherwise it relays them to the leader.
//!
//! 1. A node forwards a message repeatedly until the message is ordered. If no repetition arrives
//!    for `FORWARD_TTL`, the message has been ordered elsewhere or cannot be ordered, and this node
//!    drops it.
//! 2. A node relays a message only if it came directly from its sender (the node that accepted it
//!    from a client). So two nodes cannot keep a message circulating after its sender is gone.
//! 3. Forwarded messages are limited in number (`MAX_WAITING`) and total size (`MAX_BYTES`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ELECTION_TIMEOUT, MAX_WAITING};
use crate::log::message::{Message, MessageId};
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// A message is dropped if no node forwards it for this long. A node that wants it ordered forwards
/// it every [`ELECTION_TIMEOUT`].
const FORWARD_TTL: Duration = Duration::from_secs(5);
/// Further messages are refused while the forwarded ones have this many bytes.
const MAX_BYTES: usize = 64 << 20;

#[derive(Debug, Clone, Copy)]
struct ForwardedMessage {
    /// When any node last forwarded the message here.
    received_at: Instant,
    /// When its sender last did so; `None` if that has not happened within [`FORWARD_TTL`].
    received_from_sender_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Forwarded {
    messages: BTreeMap<MessageId, ForwardedMessage>,
    /// The total [`Message::length`] of these messages.
    bytes: usize,
    /// When to look for messages that are no longer being forwarded.
    expire_at: Option<Instant>,
}

impl Forwarded {
    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.messages.contains_key(&id)
    }

    /// Records that the peer `from` has forwarded a message. Returns `false`, and records nothing,
    /// if the message is new and there is no room for it.
    pub(super) fn admit(&mut self, from: NodeId, message: &Message, now: Instant) -> bool {
        if !self.contains(message.id) {
            if self.messages.len() >= MAX_WAITING || self.bytes >= MAX_BYTES {
                return false;
            }
            self.bytes += message.length();
            self.expire_at.get_or_insert(now + FORWARD_TTL);
        }

        let entry = self.messages.entry(message.id).or_insert(ForwardedMessage {
            received_at: now,
            received_from_sender_at: None,
        });
        entry.received_at = now;
        if from == message.id.sender {
            entry.received_from_sender_at = Some(now);
        }
        true
    }

    /// Returns whether this node may send a waiting message on to the leader. A forwarded message
    /// is relayed only if it came directly from its sender, so that it cannot circulate forever.
    pub(super) fn may_relay(&self, id: MessageId) -> bool {
        match self.messages.get(&id) {
            Some(forwarded) => forwarded.received_from_sender_at.is_some(),
            // This node stores the message itself.
            None => true,
        }
    }

    /// Returns the messages that no node has forwarded within [`FORWARD_TTL`], if a check is due.
    /// The caller must remove them.
    pub(super) fn poll_expired(&mut self, now: Instant) -> Vec<MessageId> {
        let is_due = self.expire_at.is_some_and(|at| at <= now);
        if !is_due {
            return Vec::new();
        }
        self.expire_at = Some(now + ELECTION_TIMEOUT);

        let is_stale = |at: Instant| now.since(at) >= FORWARD_TTL;
        let mut expired = Vec::new();
        for (id, forwarded) in &mut self.messages {
            if forwarded.received_from_sender_at.is_some_and(is_stale) {
                forwarded.received_from_sender_at = None;
            }
            if is_stale(forwarded.received_at) {
                expired.push(*id);
            }
        }
        expired
    }

    /// Stops tracking a message, because it no longer waits or because this node now stores it
    /// itself.
    pub(super) fn remove(&mut self, message: &Message) {
        if self.messages.remove(&message.id).is_some() {
            self.bytes -= message.length();
        }
        if self.messages.is_empty() {
            self.expire_at = None;
        }
    }

    /// Returns when to call [`Self::poll_expired`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.expire_at
    }

    /// Asserts the invariants.
    pub(super) fn check(&self, waiting: &BTreeMap<MessageId, Message>) {
        assert!(
            self.messages.len() <= MAX_WAITING,
            "the number of forwarded messages must not exceed MAX_WAITING"
        );
        assert!(
            self.messages.keys().all(|id| waiting.contains_key(id)),
            "every forwarded message must be in the waiting list"
        );
        assert!(
            self.bytes == 0 || !self.messages.is_empty(),
            "the byte total must be 0 when no forwarded message is waiting"
        );
    }
}
