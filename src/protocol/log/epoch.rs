//! Epochs: the successive configurations of voters (Paxos acceptors). A quorum is always counted
//! within one epoch.
//!
//! 1. A quorum is a majority of all voters of the epoch, including dead ones. It does not depend on
//!    the failure detector, so a network partition cannot cause split brain.
//! 2. Consecutive epochs differ by one voter, so their quorums always intersect (single-server
//!    membership change: Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 4.1).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// The maximum number of voters. All other nodes are learners, which deliver the same messages.
pub const MAX_VOTERS: usize = 7;

/// The voters between two epoch changes.
///
/// The default is the epoch before a node belongs to a log. Nobody votes, so nothing is delivered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// 1 for the first, and one more with every change.
    pub number: u64,
    /// The voters; never empty in a log.
    pub voters: BTreeSet<NodeId>,
}

impl Epoch {
    /// Returns the first epoch of a log.
    pub fn founding(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            number: 1,
            voters: voters.into_iter().collect(),
        }
    }

    /// Returns all voters except `me`.
    pub fn others(&self, me: NodeId) -> Vec<NodeId> {
        self.voters
            .iter()
            .copied()
            .filter(|voter| *voter != me)
            .collect()
    }

    /// Returns whether that node is the only voter.
    pub fn is_only(&self, node: NodeId) -> bool {
        self.voters.len() == 1 && self.voters.contains(&node)
    }

    /// Returns whether `nodes` contains more than half of the voters. Other nodes do not count.
    pub fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let votes = if is_planted(Bug::LearnerCounted) && !self.voters.is_empty() {
            nodes.len()
        } else {
            self.voters.intersection(nodes).count()
        };
        2 * votes > self.voters.len()
    }

    /// Returns whether `next` may follow this epoch: it has the next number, adds or removes
    /// exactly one voter, and has an allowed number of voters.
    pub fn may_become(&self, next: &Self) -> bool {
        let changed_voters = self.voters.symmetric_difference(&next.voters).count();
        next.number == self.number + 1
            && changed_voters == 1
            && (1..=MAX_VOTERS).contains(&next.voters.len())
    }

    /// Returns the next epoch, with `voter` added.
    pub fn with(&self, voter: NodeId) -> Self {
        let mut voters = self.voters.clone();
        voters.insert(voter);
        Self {
            number: self.number + 1,
            voters,
        }
    }

    /// Returns the next epoch, with `voter` removed.
    pub fn without(&self, voter: NodeId) -> Self {
        let mut voters = self.voters.clone();
        voters.remove(&voter);
        Self {
            number: self.number + 1,
            voters,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::fixture::node;

    fn epoch(voters: impl IntoIterator<Item = u8>) -> Epoch {
        Epoch {
            number: 3,
            voters: voters.into_iter().map(node).collect(),
        }
    }

    #[test]
    fn the_dead_count_and_strangers_do_not() {
        let epoch = epoch(1..=4);
        assert!(!epoch.is_majority(&[1, 2].map(node).into()));
        assert!(!epoch.is_majority(&[1, 2, 8, 9].map(node).into()));
        assert!(epoch.is_majority(&[1, 2, 3].map(node).into()));
    }

    #[test]
    fn one_voter_changes_at_a_time() {
        let three = epoch(1..=3);
        assert!(
            three.may_become(&three.with(node(4))) && three.may_become(&three.without(node(1)))
        );
        assert!(!three.may_become(&three.with(node(4)).without(node(1))));
        assert!(!three.may_become(&three.with(node(1))), "no change");
        assert!(
            !epoch([1]).may_become(&epoch([1]).without(node(1))),
            "somebody must vote"
        );
        assert!(!epoch(1..=7).may_become(&epoch(1..=7).with(node(8))));
    }

    proptest! {
        #[test]
        fn majorities_of_epochs_in_a_row_meet(voters in 1..=7_u8, removes in any::<bool>(), first in any::<u8>(), second in any::<u8>()) {
            let before = epoch(0..voters);
            let after = if removes && voters > 1 { before.without(node(0)) } else { before.with(node(100)) };
            let some = |epoch: &Epoch, bits: u8| -> BTreeSet<NodeId> {
                epoch.voters.iter().enumerate().filter(|(n, _)| bits >> n & 1 == 1).map(|(_, voter)| *voter).collect()
            };
            let one = some(&before, first);
            let other = some(&after, second);
            if before.is_majority(&one) && after.is_majority(&other) {
                prop_assert!(one.intersection(&other).next().is_some());
            }
        }
    }
}
