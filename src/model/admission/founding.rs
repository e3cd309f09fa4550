//! Decides when nodes that share a secret and a list of peers found a network. No node leads, and
//! none is special.
//!
//! A node without a network is a [`Newcomer`]. It asks all listed peers in rounds, and answers them
//! with its own state. From a round that all of them have answered it computes a [`Plan`], which
//! depends only on who has answered.
//!
//! 1. A newcomer that finds a member joins that member's network, and founds nothing.
//! 2. It stores a plan if a peer has stored it, or if all peers, itself included, have proposed it
//!    in one round. It changes its proposal only between its rounds, and never replaces a plan that
//!    it has stored.
//! 3. It starts when all peers have stored its plan. So every listed disk would have to be lost for
//!    a second founding.
//! 4. A newcomer that is not in its own list, or is the only node there, takes part in no founding.
//!
//! Two nodes that are in each other's lists cannot store different plans by agreement. Each would
//! have read the other's proposal in its last round, at a time before the other's last round began.
//! So each round would have begun first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{NetworkId, NodeId};
use crate::planted::{Bug, is_planted};
use crate::time::WallTime;

/// Most voters of a new network. Further nodes ask for a vote later.
const FIRST_VOTERS: usize = 3;

/// The plan for the founding of a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the network.
    pub network: NetworkId,
    /// The nodes that vote from the beginning; none if the node that has this plan is not among the
    /// founders.
    pub voters: Vec<NodeId>,
}

/// A node that belongs to no network yet, as its peers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// The node's id, which is derived from a random key that the node has stored.
    pub id: NodeId,
    /// When the node's process started.
    pub started: WallTime,
    /// The most voters that its configuration allows; 0 if it wants no vote itself.
    pub max_voters: usize,
    /// The plan that follows from its last complete round.
    pub proposal: Option<Plan>,
    /// The plan on its disk. The caller sets this after [`Step::Store`].
    pub stored: Option<Plan>,
}

/// The answers to one round of questions.
#[derive(Debug, Clone, Default)]
pub struct Round {
    /// The peers that belong to no network.
    pub newcomers: Vec<Newcomer>,
    /// The networks of the other peers.
    pub networks: Vec<NetworkId>,
    /// Whether every listed peer has answered.
    pub is_complete: bool,
}

/// What to do after a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Begin another round.
    Wait(Obstacle),
    /// Make this plan durable, and then begin another round.
    Store(Plan),
    /// Become a member of this network.
    Start(Plan),
}

/// Why a newcomer waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Some peers have not answered.
    Silent,
    /// No listed address leads to this node.
    NotListed,
    /// All listed addresses lead to this node.
    Alone,
    /// Some peers propose another plan. If that lasts, their lists lead to other nodes.
    Disagreement,
    /// The founding is under way.
    Founding,
}

impl Newcomer {
    /// Decides the next step from the answers in `round`, which must have begun after the previous
    /// call. The numbers refer to the rules of this module.
    pub fn on_round(&mut self, round: &Round) -> Step {
        // Rule 1: if a peer belongs to a network, join the oldest such network.
        if let Some(&network) = round.networks.iter().min() {
            return Step::Start(match &self.stored {
                Some(plan) if plan.network == network => plan.clone(),
                Some(_) | None => Plan {
                    network,
                    voters: Vec::new(),
                },
            });
        }

        // A founding needs the answers of all peers, which must include this node and another one
        // (rule 4).
        let peers: BTreeMap<NodeId, &Self> =
            round.newcomers.iter().map(|peer| (peer.id, peer)).collect();
        if !round.is_complete && !is_planted(Bug::FoundedWithoutAll) {
            return Step::Wait(Obstacle::Silent);
        }
        if !peers.contains_key(&self.id) && !is_planted(Bug::FoundedUnlisted) {
            return Step::Wait(Obstacle::NotListed);
        }
        if peers.len() < 2 {
            return Step::Wait(Obstacle::Alone);
        }

        // Rule 3: start when all peers have stored this node's plan.
        if let Some(plan) = &self.stored {
            let is_stored_by_all = peers.values().all(|peer| peer.stored == self.stored);
            if is_stored_by_all || is_planted(Bug::StartedBeforeStored) {
                return Step::Start(plan.clone());
            }
            return Step::Wait(Obstacle::Founding);
        }

        // Rule 2: store a plan that a peer has stored, or that all peers propose.
        if let Some(plan) = peers.values().filter_map(|peer| peer.stored.as_ref()).min() {
            return Step::Store(plan.clone());
        }
        let plan = Plan::of(&peers);
        // This node's proposal must also be the same as in the previous round.
        let is_unchanged = self.proposal.as_ref() == Some(&plan);
        self.proposal = Some(plan.clone());
        let is_agreed = is_unchanged && peers.values().all(|peer| peer.proposal == self.proposal);
        if is_agreed || is_planted(Bug::FoundedWithoutAgreement) {
            Step::Store(plan)
        } else if is_unchanged {
            Step::Wait(Obstacle::Disagreement)
        } else {
            Step::Wait(Obstacle::Founding)
        }
    }
}

impl Plan {
    /// Computes the plan by which `peers` found a network. There must be at least one peer.
    fn of(peers: &BTreeMap<NodeId, &Newcomer>) -> Self {
        // The ids of the peers are random, so the network's id is random too.
        let mut hasher =
            blake3::Hasher::new_derive_key("gossip-cdn 2026 these nodes found a network");
        for id in peers.keys() {
            hasher.update(id.0.as_bytes());
        }

        // The median ignores one wrong clock among three.
        let mut start_times: Vec<WallTime> = peers.values().map(|peer| peer.started).collect();
        start_times.sort_unstable();
        let median_start = start_times[start_times.len() / 2];
        let network = NetworkId::new(median_start.0, hasher.finalize().into());

        let volunteers = peers.values().filter(|peer| peer.max_voters > 0);
        let lowest_limit = volunteers.clone().map(|peer| peer.max_voters).min();
        let voters = match lowest_limit {
            Some(limit) => volunteers
                .take(limit.min(FIRST_VOTERS))
                .map(|peer| peer.id)
                .collect(),
            // No peer wants to vote, but a network needs one voter.
            None => peers.keys().take(1).copied().collect(),
        };
        Self { network, voters }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::node;

    fn newcomers(max_voters: &[usize]) -> Vec<Newcomer> {
        let newcomer = |(n, max_voters): (u8, &usize)| Newcomer {
            id: node(n),
            started: WallTime(1000 * u64::from(n)),
            max_voters: *max_voters,
            proposal: None,
            stored: None,
        };
        (0..).zip(max_voters).map(newcomer).collect()
    }

    /// The plan with which the first of these nodes starts, if all of them list each other.
    fn founded(mut nodes: Vec<Newcomer>) -> Plan {
        for turn in (0..nodes.len()).cycle().take(100) {
            let round = Round {
                newcomers: nodes.clone(),
                networks: vec![],
                is_complete: true,
            };
            match nodes[turn].on_round(&round) {
                Step::Wait(_) => {}
                Step::Store(plan) => nodes[turn].stored = Some(plan),
                Step::Start(plan) => return plan,
            }
        }
        panic!("no network was founded");
    }

    #[test]
    fn up_to_three_of_the_nodes_that_want_a_vote_are_the_first_voters() {
        for (max_voters, expected) in [
            (&[7, 7][..], 2),
            (&[7; 5], 3),
            (&[7, 1, 7], 1),
            (&[0, 7, 7], 2),
            (&[0, 0], 1),
        ] {
            assert_eq!(
                founded(newcomers(max_voters)).voters.len(),
                expected,
                "{max_voters:?}"
            );
        }
        assert_eq!(founded(newcomers(&[0, 7, 0])).voters, [node(1)]);
    }

    #[test]
    fn one_wrong_clock_does_not_date_the_network() {
        let mut nodes = newcomers(&[7; 3]);
        nodes[2].started = WallTime(1 << 45);
        assert!(founded(nodes).network < NetworkId::new(1001, [0; 32]));
    }

    #[test]
    fn a_node_that_is_alone_in_its_list_or_missing_from_it_says_so() {
        let mut nodes = newcomers(&[7; 3]);
        for (listed, obstacle) in [
            (vec![0, 0], Obstacle::Alone),
            (vec![1, 2], Obstacle::NotListed),
        ] {
            let round = Round {
                newcomers: listed.into_iter().map(|at| nodes[at].clone()).collect(),
                networks: vec![],
                is_complete: true,
            };
            assert_eq!(nodes[0].on_round(&round), Step::Wait(obstacle));
        }
    }
}
