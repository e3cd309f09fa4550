//! Which nodes keep which pieces of one block, and what follows from that (proposal 0063).
//!
//! A lost node takes all its pieces with it, and two shards with one index are no better than one.
//! So shards are counted as a maximum matching of nodes and indexes (Kuhn's algorithm). A whole
//! copy stands for any index.

use std::collections::{BTreeMap, BTreeSet};

use super::code::{Code, Piece, Shard};
use super::rendezvous::{Candidate, suffice, within_zones};
use crate::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// The pieces of one block, each with its node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holdings(pub BTreeSet<(NodeId, Piece)>);

impl Holdings {
    /// Returns whether `node` has `piece`.
    pub fn has(&self, node: NodeId, piece: Piece) -> bool {
        self.0.contains(&(node, piece))
    }

    /// Returns the pieces that `node` has.
    pub fn at(&self, node: NodeId) -> impl Iterator<Item = Piece> {
        // The set is sorted by node, and `Piece::Whole` is the smallest piece.
        self.0
            .range((node, Piece::Whole)..)
            .take_while(move |(holder, _)| *holder == node)
            .map(|(_, piece)| *piece)
    }

    /// Returns the shards of one code at one node.
    pub fn shards_at(&self, node: NodeId, code: Code) -> impl Iterator<Item = Shard> {
        self.at(node)
            .filter_map(Piece::shard)
            .filter(move |shard| shard.code() == code || is_planted(Bug::CodesMixed))
    }

    /// Returns the nodes that have any piece.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().map(|(node, _)| *node).collect()
    }

    /// Returns the nodes that have a whole copy.
    pub fn wholes(&self) -> impl Iterator<Item = NodeId> {
        self.0
            .iter()
            .filter(|(_, piece)| *piece == Piece::Whole)
            .map(|(node, _)| *node)
    }

    /// Returns the shards that any node has.
    pub fn shards(&self) -> BTreeSet<Shard> {
        self.0
            .iter()
            .filter_map(|(_, piece)| piece.shard())
            .collect()
    }

    /// Returns the codes of which any node has a shard.
    pub fn codes(&self) -> BTreeSet<Code> {
        self.shards().into_iter().map(Shard::code).collect()
    }

    /// Returns a code that has enough distinct shards to read the block. Of several such codes,
    /// returns the one with the most spare shards.
    pub fn readable_code(&self) -> Option<Code> {
        let shards = self.shards();
        let mut readable = Vec::new();
        for code in self.codes() {
            let available = code.shards().filter(|shard| shards.contains(shard)).count();
            if let Some(spare) = available.checked_sub(code.data()) {
                readable.push((spare, code));
            }
        }
        let (_, code) = readable.into_iter().max()?;
        Some(code)
    }

    /// Returns how many whole copies the block's copies and shards are worth at least: one more
    /// than the number of nodes that may be lost. The result is 0 exactly if the block cannot be
    /// read.
    pub fn copies(&self) -> usize {
        let mut copies = self.wholes().count();
        for code in self.codes() {
            // A read needs `code.data()` different shards, so any further node with one may be
            // lost.
            let useful_nodes = self.count_useful_nodes(code, self.nodes());
            if let Some(spare_nodes) = useful_nodes.checked_sub(code.data()) {
                copies = copies.max(spare_nodes + 1);
            }
        }
        // A few nodes with several shards each may still have enough shards for a read.
        if self.readable_code().is_some() {
            copies = copies.max(1);
        }
        copies
    }

    /// Returns whether these pieces survive the loss of any `code.parity()` nodes, either as whole
    /// copies or as shards of `code`. A node may give up its piece of a coded block only then.
    pub fn suffice_for(&self, code: Code, candidates: &[Candidate]) -> bool {
        let needed_copies = if is_planted(Bug::WholesTooFew) {
            code.parity()
        } else {
            code.parity() + 1
        };
        let owners_of_copies = candidates
            .iter()
            .filter(|candidate| self.has(candidate.id, Piece::Whole))
            .map(|candidate| candidate.owner);
        if suffice(owners_of_copies, needed_copies) {
            return true;
        }

        // Otherwise there must be a node for each shard, within the limit for each zone.
        let holders = candidates.iter().filter(|candidate| {
            self.has(candidate.id, Piece::Whole)
                || self.shards_at(candidate.id, code).next().is_some()
        });
        let counted_holders = within_zones(code, candidates, holders);
        self.count_useful_nodes(code, counted_holders) >= code.width()
    }

    /// Counts those of `nodes` that can each contribute a different shard of `code`. A node with a
    /// whole copy always counts, because it can compute any shard.
    fn count_useful_nodes(&self, code: Code, nodes: impl IntoIterator<Item = NodeId>) -> usize {
        // This is a bipartite matching of shards to nodes. `augment` tries to add one node to it.
        let mut matching = BTreeMap::new();
        let mut count = 0;
        for node in nodes {
            if is_planted(Bug::IndexTwice) {
                matching.clear();
            }
            if self.has(node, Piece::Whole)
                || self.augment(code, node, &mut matching, &mut BTreeSet::new())
            {
                count += 1;
            }
            if is_planted(Bug::NodeTwice)
                && self.augment(code, node, &mut matching, &mut BTreeSet::new())
            {
                count += 1;
            }
        }
        count
    }

    /// Matches `node` with one of its shards, and returns whether that was possible. This is the
    /// search for an augmenting path in Kuhn's algorithm: if another node has taken the shard, that
    /// node moves to another shard of its own. `visited` has the shards that the search has tried.
    fn augment(
        &self,
        code: Code,
        node: NodeId,
        matching: &mut BTreeMap<Shard, NodeId>,
        visited: &mut BTreeSet<Shard>,
    ) -> bool {
        for shard in self.shards_at(node, code) {
            if !visited.insert(shard) {
                continue;
            }
            let is_available = match matching.get(&shard) {
                Some(&other_node) => self.augment(code, other_node, matching, visited),
                None => true,
            };
            if is_available {
                matching.insert(shard, node);
                return true;
            }
        }
        false
    }

    /// Returns the shard that each replica should have. `replicas` are in the order of their
    /// ranking.
    ///
    /// A replica keeps a shard that it has, unless an earlier replica keeps the same shard. The
    /// others take the free indexes in order. So a new replica moves only the shard of the node
    /// that it replaces.
    pub fn assign(&self, code: Code, replicas: &[NodeId]) -> BTreeMap<NodeId, Shard> {
        let mut free_shards: BTreeSet<Shard> = code.shards().collect();
        let mut assigned = BTreeMap::new();
        let mut unassigned = Vec::new();
        for &replica in replicas {
            let own_shard = self
                .shards_at(replica, code)
                .find(|shard| free_shards.contains(shard));
            if let Some(shard) = own_shard {
                free_shards.remove(&shard);
                assigned.insert(replica, shard);
            } else {
                unassigned.push(replica);
            }
        }
        assigned.extend(unassigned.into_iter().zip(free_shards));
        assigned
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::layout::Offer;
    use crate::owner::OwnerId;

    fn node(number: usize) -> NodeId {
        NodeId(Uuid::from_u128(number as u128))
    }

    fn code() -> Code {
        Code::new(2, 2).unwrap()
    }

    /// Each word has the pieces of one node: `w` for a whole copy, and digits for shards of 2+2.
    fn holdings(text: &str) -> Holdings {
        let piece = |letter: u8| {
            code()
                .shards()
                .nth((letter - b'0').into())
                .map_or(Piece::Whole, Piece::Shard)
        };
        Holdings(
            text.split(' ')
                .enumerate()
                .flat_map(|(at, word)| word.bytes().map(move |letter| (node(at), piece(letter))))
                .collect(),
        )
    }

    /// Each letter is the zone of a node. The node with `g` is a guest's.
    fn candidates(zones: &str) -> Vec<Candidate> {
        let candidate = |(at, zone): (usize, char)| Candidate {
            id: node(at),
            owner: if zone == 'g' {
                OwnerId(7)
            } else {
                OwnerId::FOUNDER
            },
            is_live: true,
            offer: Offer {
                space: 1,
                zone: Some(zone.into()),
                ..Offer::default()
            },
        };
        zones.chars().enumerate().map(candidate).collect()
    }

    #[test]
    fn each_node_and_each_index_counts_once() {
        for (text, copies) in [
            ("0 1 2 3", 3),
            ("01 0 2 3", 3),
            ("w 1 2 3", 3),
            ("0 0 2 3", 2),
            ("01 2 3", 2),
            ("01", 1),
            ("0 0", 0),
        ] {
            assert_eq!(holdings(text).copies(), copies, "{text}");
            assert_eq!(
                holdings(text).suffice_for(code(), &candidates("aaaa")),
                copies == 3,
                "{text}"
            );
        }
    }

    #[test]
    fn shards_count_neither_at_a_guest_nor_beyond_the_parity_in_one_of_several_zones() {
        let suffices = |zones| holdings("0 1 2 3").suffice_for(code(), &candidates(zones));
        assert_eq!(
            ["aabb", "aaaag", "aaab", "aaaab", "abcg"].map(suffices),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn a_new_replica_takes_the_index_of_the_node_that_leaves_and_the_later_of_two_equal_replicas_changes()
     {
        let indexes = |text, replicas: [usize; 4]| {
            replicas.map(|at| holdings(text).assign(code(), &replicas.map(node))[&node(at)].index())
        };
        assert_eq!(indexes("0 1 2 3", [4, 0, 1, 3]), [2, 0, 1, 3]);
        assert_eq!(indexes("0 0 2 3", [1, 0, 2, 3]), [0, 1, 2, 3]);
    }
}
