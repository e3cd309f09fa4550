//! A buffer for causal messages that arrive before their dependencies.
//!
//! Such messages wait in memory, usually briefly. This node has not acknowledged them, so it may
//! drop them at any time and the sender will retransmit them. Each message is stored with its first
//! missing dependency. The message's other dependencies are checked again only when that dependency
//! has arrived.

use std::collections::BTreeMap;

use crate::log::message::{Message, MessageId};
use crate::model::ids::NodeId;

/// The maximum number of buffered messages. A guess: how many arrive out of order in the time of a
/// few disk writes.
const MAX_BUFFERED: usize = 256;
/// A message with more ids in its frontier is not buffered, because these ids take more memory than
/// its body. The sender retransmits it.
const MAX_BUFFERED_FRONTIER: usize = 1024;

/// Something that a node must have before it stores a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    /// A causal message, which must be pending or delivered.
    Message(MessageId),
    /// A slot of the ordered channel, which must be delivered.
    Slot(u64),
}

/// A message as it arrived from a peer.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) message: Message,
    /// The peer, which need not be the message's sender.
    pub(super) from: NodeId,
    /// The epoch that the peer was in.
    pub(super) epoch: u64,
}

#[derive(Debug)]
struct Blocked {
    arrival: Arrival,
    missing: Dependency,
}

#[derive(Debug, Default)]
pub(super) struct Early {
    blocked: BTreeMap<MessageId, Blocked>,
}

impl Early {
    /// Buffers a message until its `missing` dependency arrives. If the buffer is full, another
    /// message is dropped, so that no peer can block the buffer for long.
    pub(super) fn insert(&mut self, arrival: Arrival, missing: Dependency) {
        if arrival.message.frontier.newest.len() > MAX_BUFFERED_FRONTIER {
            return;
        }
        if self.blocked.len() >= MAX_BUFFERED {
            self.blocked.pop_last();
        }
        self.blocked
            .insert(arrival.message.id, Blocked { arrival, missing });
    }

    /// Returns the id of the first buffered message whose missing dependency has arrived.
    pub(super) fn find_unblocked(
        &self,
        has_arrived: impl Fn(Dependency) -> bool,
    ) -> Option<MessageId> {
        let (id, _) = self
            .blocked
            .iter()
            .find(|(_, blocked)| has_arrived(blocked.missing))?;
        Some(*id)
    }

    pub(super) fn remove(&mut self, id: MessageId) -> Option<Arrival> {
        self.blocked.remove(&id).map(|blocked| blocked.arrival)
    }
}
