//! The message types of Paxos: the leader's requests (steps), the acceptors' replies (votes),
//! ballot numbers and batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::log::epoch::Epoch;
use crate::log::message::Message;
use crate::log::outcome::Outcomes;
use crate::model::ids::NodeId;

/// The leader that proposes, and the round of its attempt. A greater ballot takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// One more than any round that the leader had heard of.
    pub round: u64,
    /// The leader.
    pub node: NodeId,
}

/// An entry of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// A client's message.
    Message(Message),
    /// The voters from the next slot on. Always the last entry of its batch.
    Epoch(Epoch),
    /// The results of ordered writes. Always the only entry of its batch.
    Outcomes(Outcomes),
}

/// What one slot decides.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The entries in their order. They are shared because many places hold a batch and pass it on
    /// at once.
    pub entries: Arc<Vec<Entry>>,
}

impl Batch {
    /// A batch of these entries.
    pub fn of(entries: Vec<Entry>) -> Self {
        Self {
            entries: Arc::new(entries),
        }
    }

    /// The epoch that begins after this batch, if one does.
    pub fn next_epoch(&self, epoch: &Epoch) -> Option<Epoch> {
        match self.entries.last() {
            Some(Entry::Epoch(next)) if epoch.may_become(next) => Some(next.clone()),
            Some(Entry::Epoch(_) | Entry::Message(_) | Entry::Outcomes(_)) | None => None,
        }
    }

    /// Its messages, in their order.
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.entries.iter().filter_map(|entry| match entry {
            Entry::Message(message) => Some(message),
            Entry::Epoch(_) | Entry::Outcomes(_) => None,
        })
    }

    /// Its outcomes, if it is a slot of ordered writes.
    pub fn outcomes(&self) -> Option<&Outcomes> {
        if let [Entry::Outcomes(outcomes)] = &self.entries[..] {
            Some(outcomes)
        } else {
            None
        }
    }

    /// The nodes whose clients sent its messages or writes.
    pub fn senders(&self) -> impl Iterator<Item = NodeId> {
        let outcomes = self
            .outcomes()
            .into_iter()
            .flat_map(|outcomes| &outcomes.list);
        self.messages()
            .map(|message| message.id.sender)
            .chain(outcomes.map(|outcome| outcome.requester))
    }

    /// How many bytes its messages or outcomes take in a call to another node; see
    /// [`Message::length`].
    pub fn length(&self) -> usize {
        self.outcomes().map_or_else(
            || self.messages().map(Message::length).sum(),
            Outcomes::weight,
        )
    }
}

/// Whether an ordered message is the next one of its sender. If so, `last` moves on to it. Every
/// node skips a message that is already in the order or that comes too early. No honest leader
/// puts a message into a batch too early.
pub fn advance_if_next(last: &mut BTreeMap<NodeId, u64>, message: &Message) -> bool {
    let last = last.entry(message.id.sender).or_default();
    let is_next = message.follows(*last);
    if is_next {
        *last = message.id.sequence;
    }
    is_next
}

/// A batch that a voter accepted under a ballot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot.
    pub ballot: Ballot,
    /// The batch.
    pub batch: Batch,
}

/// What a leader says to a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Prepare for `slot` and every later one.
    Start {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot that the leader does not know decided.
        slot: u64,
    },
    /// Accept this batch.
    Update {
        /// Under this ballot.
        ballot: Ballot,
        /// In this slot.
        slot: u64,
        /// The batch.
        batch: Batch,
        /// Whether this Update carries the Commit of the slot before.
        commit: bool,
    },
    /// That slot is decided: it has the batch that this ballot proposed.
    Commit {
        /// Under this ballot.
        ballot: Ballot,
        /// The slot.
        slot: u64,
    },
    /// The leader gives this ballot up.
    Rollback {
        /// The ballot.
        ballot: Ballot,
    },
}

/// What a voter answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Vote {
    /// The promise is durable. This voter accepts nothing under an older ballot any more.
    Confirm {
        /// The ballot promised.
        ballot: Ballot,
        /// What this voter accepted for the requested slot and later ones, and does not know to be
        /// decided.
        accepted: BTreeMap<u64, Accepted>,
        /// The last slot known decided.
        decided: u64,
    },
    /// This batch is durable under this ballot.
    Received {
        /// The ballot.
        ballot: Ballot,
        /// The slot.
        slot: u64,
    },
    /// This voter has confirmed a greater ballot.
    Refused {
        /// That ballot.
        promised: Ballot,
    },
    /// That slot is already decided. The leader must fetch the log first.
    Ahead {
        /// The last slot known decided.
        decided: u64,
    },
    /// This voter has to catch up first: it is behind, or it is silent after a start.
    Behind,
    /// The answer to Commit and Rollback.
    Taken,
}
