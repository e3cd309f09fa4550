//! A buffer for causal messages that arrive before their dependencies.
//!
//! Such messages wait in memory, usually briefly. This node has not acknowledged them, so it may
//! drop them at any time and the sender will retransmit them. Each message is stored with its first
//! missing dependency. The message's other dependencies are checked again only when that dependency
//! has arrived.

use std::collections::BTreeMap;

use super::{Message, MessageId};
use crate::model::ids::NodeId;

/// Most messages that wait. A guess: how many arrive out of order in the time of a few disk writes.
const MOST: usize = 256;
/// A message with more names in its frontier is not stored, because these names take more memory
/// than its body. The sender retransmits it.
const MOST_NAMES: usize = 1024;

/// What has to be here before a message can be taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Before {
    Message(MessageId),
    /// A slot of the ordered channel.
    Slot(u64),
}

/// A message, the node that sent it, and the epoch of that node.
pub(super) type Arrival = (Message, NodeId, u64);

#[derive(Debug, Default)]
pub(super) struct Early {
    waiting: BTreeMap<MessageId, (Arrival, Before)>,
}

impl Early {
    /// Stores a message that lacks something. If all places are taken, one waiting message is
    /// dropped, so that no node holds the places for long.
    pub(super) fn keep(&mut self, arrival: Arrival, lacks: Before) {
        if arrival.0.frontier.newest.len() > MOST_NAMES {
            return;
        }
        if self.waiting.len() >= MOST {
            self.waiting.pop_last();
        }
        self.waiting.insert(arrival.0.id, (arrival, lacks));
    }

    /// Takes out a message that got what it lacked.
    pub(super) fn take(&mut self, is_here: impl Fn(Before) -> bool) -> Option<Arrival> {
        let id = self
            .waiting
            .iter()
            .find(|(_, (_, lacks))| is_here(*lacks))
            .map(|(id, _)| *id)?;
        self.waiting.remove(&id).map(|(arrival, _)| arrival)
    }
}
