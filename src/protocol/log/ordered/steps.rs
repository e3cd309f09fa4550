//! The message types of Paxos: the leader's requests (steps), the acceptors' replies (votes),
//! ballot numbers and batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::log::epoch::Epoch;
use crate::log::message::Message;
use crate::log::outcome::Outcomes;
use crate::model::ids::NodeId;

/// A Paxos proposal number. Ballots are ordered by round and then by node, and a higher ballot
/// takes over.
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
    /// The entries in their order. They are shared, so a batch is cheap to clone.
    pub entries: Arc<Vec<Entry>>,
}

impl Batch {
    /// Creates a batch from `entries`.
    pub fn of(entries: Vec<Entry>) -> Self {
        Self {
            entries: Arc::new(entries),
        }
    }

    /// Returns the epoch that begins after this batch, if its last entry is a valid successor of
    /// the current `epoch`.
    pub fn next_epoch(&self, epoch: &Epoch) -> Option<Epoch> {
        match self.entries.last() {
            Some(Entry::Epoch(next)) if epoch.may_become(next) => Some(next.clone()),
            Some(Entry::Epoch(_) | Entry::Message(_) | Entry::Outcomes(_)) | None => None,
        }
    }

    /// Returns the batch's messages, in their order.
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.entries.iter().filter_map(|entry| match entry {
            Entry::Message(message) => Some(message),
            Entry::Epoch(_) | Entry::Outcomes(_) => None,
        })
    }

    /// Returns whether every entry is a message.
    pub(crate) fn has_only_messages(&self) -> bool {
        self.entries
            .iter()
            .all(|entry| matches!(entry, Entry::Message(_)))
    }

    /// Returns the batch's outcomes, if it is a slot of ordered writes.
    pub fn outcomes(&self) -> Option<&Outcomes> {
        if let [Entry::Outcomes(outcomes)] = &self.entries[..] {
            Some(outcomes)
        } else {
            None
        }
    }

    /// Returns the nodes whose clients sent the batch's messages or writes, with repetitions.
    pub fn senders(&self) -> impl Iterator<Item = NodeId> {
        let outcomes = match self.outcomes() {
            Some(outcomes) => outcomes.list.as_slice(),
            None => &[],
        };
        let requesters = outcomes.iter().map(|outcome| outcome.requester);
        self.messages()
            .map(|message| message.id.sender)
            .chain(requesters)
    }

    /// Returns an upper bound of the bytes that the batch's messages or outcomes take in a call;
    /// see [`Message::length`].
    pub fn length(&self) -> usize {
        match self.outcomes() {
            Some(outcomes) => outcomes.weight(),
            None => self.messages().map(Message::length).sum(),
        }
    }
}

/// Returns whether an ordered message is the next one of its sender, and if so records its sequence
/// number in `last_by_sender`.
///
/// Every node skips a message for which this returns `false`. Such a message is a duplicate, or a
/// dishonest leader has proposed it too early.
pub fn advance_if_next(last_by_sender: &mut BTreeMap<NodeId, u64>, message: &Message) -> bool {
    let last = last_by_sender.entry(message.id.sender).or_default();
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

/// A leader's request to a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Prepare for `slot` and every later one.
    Start {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot that the leader does not know to be decided.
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

impl Step {
    /// Returns the ballot to which the step belongs.
    pub(super) fn ballot(&self) -> Ballot {
        match self {
            Self::Start { ballot, .. }
            | Self::Update { ballot, .. }
            | Self::Commit { ballot, .. }
            | Self::Rollback { ballot } => *ballot,
        }
    }
}

/// A voter's answer to a [`Step`].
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
    /// This voter has to catch up first: it is behind, or it is still fenced after its startup.
    Behind,
    /// The answer to Commit and Rollback.
    Taken,
}
