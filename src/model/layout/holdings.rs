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
    /// Whether that node has that piece.
    pub fn has(&self, node: NodeId, piece: Piece) -> bool {
        self.0.contains(&(node, piece))
    }

    /// The pieces of one node.
    pub fn at(&self, node: NodeId) -> impl Iterator<Item = Piece> {
        self.0
            .range((node, Piece::Whole)..)
            .take_while(move |(holder, _)| *holder == node)
            .map(|(_, piece)| *piece)
    }

    /// The shards of one code at one node.
    pub fn shards_at(&self, node: NodeId, code: Code) -> impl Iterator<Item = Shard> {
        self.at(node)
            .filter_map(Piece::shard)
            .filter(move |shard| shard.code() == code || is_planted(Bug::CodesMixed))
    }

    /// The nodes that have any piece.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().map(|(node, _)| *node).collect()
    }

    /// The nodes that have a whole copy.
    pub fn wholes(&self) -> impl Iterator<Item = NodeId> {
        self.0
            .iter()
            .filter(|(_, piece)| *piece == Piece::Whole)
            .map(|(node, _)| *node)
    }

    /// The shards that any node has.
    pub fn shards(&self) -> BTreeSet<Shard> {
        self.0
            .iter()
            .filter_map(|(_, piece)| piece.shard())
            .collect()
    }

    /// The codes of those shards.
    pub fn codes(&self) -> BTreeSet<Code> {
        self.shards().into_iter().map(Shard::code).collect()
    }

    /// Of the codes whose shards suffice to read the block, the one with the most to spare.
    pub fn readable_code(&self) -> Option<Code> {
        let shards = self.shards();
        let spare = |code: Code| {
            Some((
                code.shards()
                    .filter(|shard| shards.contains(shard))
                    .count()
                    .checked_sub(code.data())?,
                code,
            ))
        };
        self.codes()
            .into_iter()
            .filter_map(spare)
            .max()
            .map(|(_, code)| code)
    }

    /// How many whole copies the pieces are worth at least: one more than the nodes that may be
    /// lost. It is 0 exactly if the block cannot be read.
    pub fn copies(&self) -> usize {
        let of_codes = self
            .codes()
            .into_iter()
            .map(|code| (self.matched(code, self.nodes()) + 1).saturating_sub(code.data()));
        of_codes
            .fold(self.wholes().count(), usize::max)
            .max(self.readable_code().is_some().into())
    }

    /// The rule of the handoff for a coded block: whether these pieces survive the loss of any
    /// `code.parity()` nodes.
    pub fn suffice_for(&self, code: Code, candidates: &[Candidate]) -> bool {
        let wholes = candidates
            .iter()
            .filter(|candidate| self.has(candidate.id, Piece::Whole))
            .map(|candidate| candidate.owner);
        let counts = |candidate: &&Candidate| {
            self.has(candidate.id, Piece::Whole)
                || self.shards_at(candidate.id, code).next().is_some()
        };
        suffice(
            wholes,
            code.parity() + usize::from(!is_planted(Bug::WholesTooFew)),
        ) || self.matched(
            code,
            within_zones(code, candidates, candidates.iter().filter(counts)),
        ) >= code.width()
    }

    /// How many of these nodes have a whole copy, or a shard of that code with an index of its own.
    fn matched(&self, code: Code, nodes: impl IntoIterator<Item = NodeId>) -> usize {
        let mut matching = BTreeMap::new();
        let mut count = 0;
        for node in nodes {
            if is_planted(Bug::IndexTwice) {
                matching.clear();
            }
            count += usize::from(
                self.has(node, Piece::Whole)
                    || self.augment(code, node, &mut matching, &mut BTreeSet::new()),
            );
            count += usize::from(
                is_planted(Bug::NodeTwice)
                    && self.augment(code, node, &mut matching, &mut BTreeSet::new()),
            );
        }
        count
    }

    /// Finds a shard for a node, moving other nodes to other shards of theirs if necessary.
    fn augment(
        &self,
        code: Code,
        node: NodeId,
        matching: &mut BTreeMap<Shard, NodeId>,
        seen: &mut BTreeSet<Shard>,
    ) -> bool {
        for shard in self.shards_at(node, code) {
            if seen.insert(shard)
                && matching
                    .get(&shard)
                    .copied()
                    .is_none_or(|other| self.augment(code, other, matching, seen))
            {
                matching.insert(shard, node);
                return true;
            }
        }
        false
    }

    /// The shard that each replica should have. `replicas` are in the order of their ranking.
    ///
    /// A replica stays with a shard that it has, unless an earlier replica stays with the same. The
    /// others take the free indexes in order. So a new replica moves only the shard of the node
    /// that it replaces.
    pub fn assign(&self, code: Code, replicas: &[NodeId]) -> BTreeMap<NodeId, Shard> {
        let mut free = BTreeSet::from_iter(code.shards());
        let mut assigned = BTreeMap::new();
        let mut others = Vec::new();
        for &replica in replicas {
            match self
                .shards_at(replica, code)
                .find(|shard| free.remove(shard))
            {
                Some(shard) => _ = assigned.insert(replica, shard),
                None => others.push(replica),
            }
        }
        assigned.extend(others.into_iter().zip(free));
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
