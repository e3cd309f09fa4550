//! A hash chain over the entries (decided slots) of the consensus log, used to detect diverged
//! logs. Two nodes have the same hash at a slot only if their logs agree up to that slot.
//!
//! These hashes are stored on disk and compared between nodes, so the hashed encoding must never
//! change.

use blake3::Hasher;
use serde::{Deserialize, Serialize};

use crate::log::epoch::Epoch;
use crate::log::message::{Channel, Message};
use crate::log::ordered::{Ballot, Batch, Entry};
use crate::model::ids::{ContentHash, NodeId};

/// The chained hash at one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The slot.
    pub slot: u64,
    /// The hash of the previous link and of the slot's batch.
    pub hash: ContentHash,
}

/// A divergence: a peer of this log has, or claims to have, a different batch in a decided slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The peer.
    pub node: NodeId,
    /// The first slot in which the two logs differ; `None` until the search has found it.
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

    /// Returns the link of the next slot, which holds `batch`. A slot of outcomes does not change
    /// the hash, so that a new node can compute the chain after such slots have been deleted.
    #[must_use]
    pub fn followed_by(self, batch: &Batch) -> Self {
        let slot = self.slot + 1;
        if batch.outcomes().is_some() {
            return Self { slot, ..self };
        }

        let mut hasher = Hasher::new_derive_key("gossip-cdn 2026 chain of decided slots");
        hasher.update(&self.hash.0);
        for entry in batch.entries.iter() {
            match entry {
                Entry::Message(message) => hash_message(&mut hasher, message),
                Entry::Epoch(epoch) => hash_epoch(&mut hasher, epoch),
                Entry::Outcomes(_) => {}
            }
        }
        Self {
            slot,
            hash: ContentHash(hasher.finalize().into()),
        }
    }
}

/// Feeds a message to `hasher`: a tag, its numbers and the lengths of its variable fields, its id
/// and its dependencies, and then its media type and body.
fn hash_message(hasher: &mut Hasher, message: &Message) {
    let Message {
        id,
        frontier,
        media_type,
        body,
        sent,
    } = message;
    hasher.update(b"m");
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

    for id in std::iter::once(id).chain(&frontier.newest) {
        let channel = match id.channel {
            Channel::Causal => 0,
            Channel::Ordered => 1,
        };
        hasher.update(id.sender.0.as_bytes());
        hash_numbers(hasher, &[channel, id.sequence]);
    }

    hasher.update(media_type.as_bytes());
    hasher.update(body.bytes());
}

/// Feeds an epoch to `hasher`: a tag, its number, and its voters with their count.
fn hash_epoch(hasher: &mut Hasher, epoch: &Epoch) {
    hasher.update(b"e");
    hash_numbers(hasher, &[epoch.number, epoch.voters.len() as u64]);
    for voter in &epoch.voters {
        hasher.update(voter.0.as_bytes());
    }
}

fn hash_numbers(hasher: &mut Hasher, numbers: &[u64]) {
    for number in numbers {
        hasher.update(&number.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::log::message::{Body, Frontier, MessageId};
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
                    .followed_by(&Batch::of(vec![entry]))
                    .followed_by(&Batch::default())
                    .hash
            })
            .collect();
        assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), hashes.len());
    }

    #[test]
    fn a_node_that_never_saw_a_slot_of_outcomes_computes_the_same_chain() {
        let epoch = Batch::of(vec![Entry::Epoch(Epoch::founding([node(1)]))]);
        let before = Link::START.followed_by(&epoch);
        let applied = before.followed_by(&Batch::of(vec![Entry::Outcomes(Default::default())]));
        let skipped = Link { slot: 2, ..before };
        assert_eq!(applied.followed_by(&epoch), skipped.followed_by(&epoch));
    }
}
