//! Tracks the messages that other nodes have forwarded here to be ordered by Paxos. If this node is
//! the leader (the leader), it appends them to the log. Otherwise it relays them to the
//! leader.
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

/// A message is forgotten if no node hands it over for this long. A node that wants it ordered
/// hands it over every [`ELECTION_TIMEOUT`].
const FORWARD_TTL: Duration = Duration::from_secs(5);
/// No further message is taken when those that wait have this many bytes.
const MAX_BYTES: usize = 64 << 20;

#[derive(Debug, Clone, Copy)]
struct GuestMessage {
    /// When it was last handed over here.
    came: Instant,
    /// When its sender last handed it over itself.
    brought: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Forwarded {
    all: BTreeMap<MessageId, GuestMessage>,
    bytes: usize,
    /// When to look for messages that are no longer handed over.
    look_at: Option<Instant>,
}

impl Forwarded {
    pub(super) fn has(&self, id: MessageId) -> bool {
        self.all.contains_key(&id)
    }

    /// That node hands a message over. Returns whether there is room for it.
    pub(super) fn on_came(&mut self, from: NodeId, message: &Message, now: Instant) -> bool {
        if !self.has(message.id) {
            if self.all.len() >= MAX_WAITING || self.bytes >= MAX_BYTES {
                return false;
            }
            self.bytes += message.length();
            self.look_at.get_or_insert(now + FORWARD_TTL);
        }
        let guest = self.all.entry(message.id).or_insert(GuestMessage {
            came: now,
            brought: None,
        });
        guest.came = now;
        if from == message.id.sender {
            guest.brought = Some(now);
        }
        true
    }

    /// Whether to pass a waiting message on: this node stores it itself, or its sender handed it
    /// over.
    pub(super) fn goes_on(&self, id: MessageId) -> bool {
        self.all
            .get(&id)
            .is_none_or(|guest| guest.brought.is_some())
    }

    /// The messages that are no longer handed over.
    pub(super) fn gone(&mut self, now: Instant) -> Vec<MessageId> {
        if self.look_at.is_none_or(|at| at > now) {
            return vec![];
        }
        self.look_at = Some(now + ELECTION_TIMEOUT);
        let is_stale = |at: Instant| now.since(at) >= FORWARD_TTL;
        self.all
            .values_mut()
            .for_each(|guest| guest.brought = guest.brought.filter(|at| !is_stale(*at)));
        self.all
            .iter()
            .filter(|(_, guest)| is_stale(guest.came))
            .map(|(id, _)| *id)
            .collect()
    }

    /// That message no longer waits, or this node stores it itself.
    pub(super) fn remove(&mut self, message: &Message) {
        if self.all.remove(&message.id).is_some() {
            self.bytes -= message.length();
        }
        if self.all.is_empty() {
            self.look_at = None;
        }
    }

    /// When to call [`Self::gone`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.look_at
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self, waiting: &BTreeMap<MessageId, Message>) {
        assert!(
            self.all.len() <= MAX_WAITING,
            "the number of forwarded messages must not exceed MAX_WAITING"
        );
        assert!(
            self.all.keys().all(|id| waiting.contains_key(id)),
            "every forwarded message must be in the waiting list"
        );
        assert!(
            self.bytes == 0 || !self.all.is_empty(),
            "the byte total must be 0 when no forwarded message is waiting"
        );
    }
}
