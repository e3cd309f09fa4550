//! A hash chain over the entries (decided slots) of the consensus log, used to detect diverged
//! logs. Two nodes have the same hash at a slot only if their logs agree up to that slot.
//!
//! These hashes are stored on disk and compared between nodes, so the hashed encoding must never
//! change.

use blake3::Hasher;
use serde::{Deserialize, Serialize};

use crate::log::message::{Channel, Message, MessageId};
use crate::log::ordered::{Ballot, Batch, Entry};
use crate::model::ids::{ContentHash, NodeId};

/// The chained hash at one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The slot.
    pub slot: u64,
    /// The hash of the link before, and of the slot's batch.
    pub hash: ContentHash,
}

/// Another node of this log has another batch in a slot than this node, or says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The other node.
    pub node: NodeId,
    /// The first slot in which the two differ; `None` until they have found it.
    pub slot: Option<u64>,
    /// The ballot under which this node accepted its batch of that slot; `None` if it only learned
    /// the decision.
    pub ballot: Option<Ballot>,
}

impl Link {
    /// The link before the first slot.
    pub const START: Self = Self {
        slot: 0,
        hash: ContentHash([0; 32]),
    };

    /// The link of the next slot, which has that batch. Outcomes leave the hash as it is, so that a
    /// newcomer can compute the chain after they are deleted.
    #[must_use]
    pub fn then(self, batch: &Batch) -> Self {
        if batch.outcomes().is_some() {
            return Self {
                slot: self.slot + 1,
                ..self
            };
        }
        let mut hasher = Hasher::new_derive_key("gossip-cdn 2026 chain of decided slots");
        hasher.update(&self.hash.0);
        for entry in batch.entries.iter() {
            match entry {
                Entry::Message(message) => hash_message(hasher.update(b"m"), message),
                Entry::Outcomes(_) => {}
                Entry::Epoch(epoch) => {
                    hash_numbers(
                        hasher.update(b"e"),
                        &[epoch.number, epoch.voters.len() as u64],
                    );
                    epoch
                        .voters
                        .iter()
                        .for_each(|voter| _ = hasher.update(voter.0.as_bytes()));
                }
            }
        }
        Self {
            slot: self.slot + 1,
            hash: ContentHash(hasher.finalize().into()),
        }
    }
}

fn hash_message(
    hasher: &mut Hasher,
    Message {
        id,
        frontier,
        media_type,
        body,
        sent,
    }: &Message,
) {
    hash_numbers(
        hasher,
        &[
            sent.0,
            frontier.slot,
            frontier.newest.len() as u64,
            media_type.len() as u64,
            body.bytes().len() as u64,
        ],
    );
    for MessageId {
        sender,
        channel,
        sequence,
    } in std::iter::once(id).chain(&frontier.newest)
    {
        hash_numbers(
            hasher.update(sender.0.as_bytes()),
            &[u64::from(*channel == Channel::Ordered), *sequence],
        );
    }
    hasher.update(media_type.as_bytes()).update(body.bytes());
}

fn hash_numbers(hasher: &mut Hasher, numbers: &[u64]) {
    numbers
        .iter()
        .for_each(|number| _ = hasher.update(&number.to_be_bytes()));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::log::epoch::Epoch;
    use crate::log::message::{Body, Frontier};
    use crate::model::fixture::node;
    use crate::model::time::WallTime;

    #[test]
    fn every_part_of_a_batch_changes_all_later_links() {
        let id = MessageId {
            sender: node(1),
            channel: Channel::Ordered,
            sequence: 1,
        };
        let one = || Message {
            id,
            frontier: Frontier::default(),
            media_type: "a".into(),
            body: Body::Text("b".into()),
            sent: WallTime(1),
        };
        let messages = [
            one(),
            Message {
                id: MessageId {
                    sender: node(2),
                    ..id
                },
                ..one()
            },
            Message {
                id: MessageId { sequence: 2, ..id },
                ..one()
            },
            Message {
                frontier: Frontier {
                    slot: 1,
                    newest: [].into(),
                },
                ..one()
            },
            Message {
                frontier: Frontier {
                    slot: 0,
                    newest: [id].into(),
                },
                ..one()
            },
            Message {
                media_type: "c".into(),
                ..one()
            },
            Message {
                body: Body::Text("c".into()),
                ..one()
            },
            Message {
                media_type: "ab".into(),
                body: Body::Text(String::new()),
                ..one()
            },
            Message {
                sent: WallTime(2),
                ..one()
            },
        ];
        let entries = messages
            .into_iter()
            .map(Entry::Message)
            .chain([1, 2].map(|voter| Entry::Epoch(Epoch::founding([node(voter)]))));
        let hashes: Vec<_> = entries
            .map(|entry| {
                Link::START
                    .then(&Batch::of(vec![entry]))
                    .then(&Batch::default())
                    .hash
            })
            .collect();
        assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), hashes.len());
    }

    #[test]
    fn a_node_that_never_saw_a_slot_of_outcomes_computes_the_same_chain() {
        let epoch = Batch::of(vec![Entry::Epoch(Epoch::founding([node(1)]))]);
        let before = Link::START.then(&epoch);
        let applied = before.then(&Batch::of(vec![Entry::Outcomes(Default::default())]));
        let skipped = Link { slot: 2, ..before };
        assert_eq!(applied.then(&epoch), skipped.then(&epoch));
    }
}
