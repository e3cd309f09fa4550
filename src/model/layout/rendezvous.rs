//! Weighted rendezvous hashing: selects a block's replicas, which are the nodes that store its
//! replicas.
//!
//! Each node gets a pseudo-random distance to the block, weighted by its capacity, and the
//! nearest nodes are the replicas (Schindelhauer, Schomaker, "Weighted Distributed Hash Tables",
//! SPAA 2005). As with consistent hashing, adding or removing a node moves few blocks.
//!
//! 1. The first replica is a node of the founder (the owner who created the network). As far as
//!    possible, no two replicas are in the same zone (failure domain) or belong to the same guest
//!    (an owner other than the founder).
//! 2. A node without room for a block is skipped, unless it already stores a replica of that
//!    block.
//! 3. Only the founder's nodes keep shards. If they are in several zones, a zone gets no more
//!    shards than may be lost.

use std::collections::BTreeSet;

use crate::ids::{ContentHash, NodeId};
use crate::layout::Offer;
use crate::layout::code::Code;
use crate::owner::OwnerId;

/// A node that may keep blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub id: NodeId,
    /// Its owner.
    pub owner: OwnerId,
    /// Whether it is alive or suspect.
    pub is_live: bool,
    /// What it gives.
    pub offer: Offer,
}

impl Candidate {
    /// The least distance to a block comes first. It is exponentially distributed, with the space
    /// as its rate.
    fn distance(&self, hash: ContentHash) -> f64 {
        let drawn = blake3::keyed_hash(&hash.0, self.id.0.as_bytes());
        let bits = u64::from_be_bytes(std::array::from_fn(|n| drawn.as_bytes()[n])) >> 11;
        -((bits + 1) as f64 / (1_u64 << 53) as f64).ln() / self.offer.space as f64
    }

    /// Whether it takes part in keeping shards.
    pub fn takes_shards(&self) -> bool {
        self.owner == OwnerId::FOUNDER && self.offer.gives()
    }

    fn shares_guest(&self, other: &Self) -> bool {
        self.owner != OwnerId::FOUNDER && self.owner == other.owner
    }

    fn shares_zone(&self, other: &Self) -> bool {
        self.offer.zone.is_some() && self.offer.zone == other.offer.zone
    }
}

/// The candidates that give space, in the order in which they keep one block.
#[derive(Debug)]
pub struct Ranking<'candidates>(Vec<&'candidates Candidate>);

impl<'candidates> Ranking<'candidates> {
    /// Ranks the candidates for a block.
    pub fn new(hash: ContentHash, candidates: &'candidates [Candidate]) -> Self {
        let mut ranked: Vec<_> = candidates
            .iter()
            .filter(|candidate| candidate.offer.gives())
            .map(|candidate| (candidate.distance(hash), candidate))
            .collect();
        ranked.sort_by(|one, other| one.0.total_cmp(&other.0));
        Self(ranked.into_iter().map(|(_, candidate)| candidate).collect())
    }

    /// At most `copies` replicas among the candidates that are able to keep the block.
    pub fn replicas(&self, copies: usize, is_able: impl Fn(&Candidate) -> bool) -> Vec<NodeId> {
        let able = || {
            self.0
                .iter()
                .copied()
                .filter(|candidate| is_able(candidate))
        };
        let mut chosen =
            Vec::from_iter(able().find(|candidate| candidate.owner == OwnerId::FOUNDER));
        let clashes: [fn(&Candidate, &Candidate) -> bool; 3] = [
            |one, other| one.shares_guest(other) || one.shares_zone(other),
            Candidate::shares_guest,
            |_, _| false,
        ];
        for clash in clashes {
            for candidate in able() {
                if chosen.len() < copies
                    && !chosen
                        .iter()
                        .any(|other| other.id == candidate.id || clash(candidate, other))
                {
                    chosen.push(candidate);
                }
            }
        }
        chosen.into_iter().map(|candidate| candidate.id).collect()
    }

    /// At most `code.width()` replicas of shards among the able candidates, and whether they can
    /// hold the code. If their zones cannot, they are filled up regardless, so that lost shards are
    /// still rebuilt.
    pub fn shard_replicas(
        &self,
        code: Code,
        is_able: impl Fn(&Candidate) -> bool,
    ) -> (Vec<NodeId>, bool) {
        let able = || {
            self.0
                .iter()
                .copied()
                .filter(|candidate| candidate.takes_shards() && is_able(candidate))
        };
        let mut replicas = within_zones(code, self.0.iter().copied(), able());
        let hold_code = replicas.len() >= code.width();
        let others = Vec::from_iter(
            able()
                .map(|candidate| candidate.id)
                .filter(|id| !replicas.contains(id)),
        );
        replicas.extend(others);
        replicas.truncate(code.width());
        (replicas, hold_code)
    }

    /// The nodes that may be replicas of a block of that size, depending on what the full ones
    /// keep already.
    pub fn possible_replicas(&self, copies: usize, size: u64) -> Vec<NodeId> {
        let first = self.replicas(copies, |_| true);
        let roomy = self.replicas(copies, |candidate| candidate.offer.fits(size));
        let last = self
            .0
            .iter()
            .rposition(|candidate| roomy.contains(&candidate.id))
            .filter(|_| roomy.len() == copies)
            .unwrap_or(usize::MAX);
        let may_keep = |rank, candidate: &Candidate| {
            first.contains(&candidate.id)
                || roomy.contains(&candidate.id)
                || rank < last && !candidate.offer.fits(size)
        };
        self.0
            .iter()
            .enumerate()
            .filter(|(rank, candidate)| may_keep(*rank, candidate))
            .map(|(_, candidate)| candidate.id)
            .collect()
    }
}

/// Those of `nodes` whose shards count in a network of `all` candidates, by rule 3. Within a zone
/// the first ones do.
pub fn within_zones<'a>(
    code: Code,
    all: impl IntoIterator<Item = &'a Candidate>,
    nodes: impl Iterator<Item = &'a Candidate>,
) -> Vec<NodeId> {
    let most = most_in_a_zone(code, all);
    let mut counted: Vec<&Candidate> = Vec::new();
    for node in nodes.filter(|node| node.owner == OwnerId::FOUNDER) {
        if counted
            .iter()
            .filter(|other| other.shares_zone(node))
            .count()
            < most
        {
            counted.push(node);
        }
    }
    counted.into_iter().map(|candidate| candidate.id).collect()
}

/// How many shards of a block one zone may have.
pub(super) fn most_in_a_zone<'a>(
    code: Code,
    candidates: impl IntoIterator<Item = &'a Candidate>,
) -> usize {
    let zones = candidates
        .into_iter()
        .filter(|candidate| candidate.takes_shards())
        .filter_map(|candidate| candidate.offer.zone.as_ref());
    if BTreeSet::from_iter(zones).len() > 1 {
        code.parity()
    } else {
        usize::MAX
    }
}

/// Whether the word of nodes with these owners stands for so many copies. All nodes of a guest
/// count once, and guests alone never suffice: a guest may lie.
pub fn suffice(owners: impl IntoIterator<Item = OwnerId>, copies: usize) -> bool {
    let (founders, guests): (Vec<_>, Vec<_>) = owners
        .into_iter()
        .partition(|owner| *owner == OwnerId::FOUNDER);
    !founders.is_empty() && founders.len() + BTreeSet::from_iter(guests).len() >= copies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(spaces: &[u64]) -> Vec<Candidate> {
        let candidate = |(n, &space)| {
            let offer = Offer {
                space,
                room: space,
                ..Offer::default()
            };
            Candidate {
                id: NodeId(uuid::Uuid::from_u128(n)),
                owner: OwnerId::FOUNDER,
                is_live: true,
                offer,
            }
        };
        (0..).zip(spaces).map(candidate).collect()
    }

    /// The replicas of 2,000 blocks, by their numbers.
    fn placed(candidates: &[Candidate], copies: usize) -> Vec<Vec<u128>> {
        let replicas = |n: u32| {
            Ranking::new(ContentHash::of(&n.to_be_bytes()), candidates).replicas(copies, |_| true)
        };
        (0..2000)
            .map(|n| replicas(n).iter().map(|id| id.0.as_u128()).collect())
            .collect()
    }

    #[test]
    fn only_a_newcomer_gets_copies_and_it_gets_its_share() {
        let before = placed(&candidates(&[9; 10]), 3);
        let after = placed(&candidates(&[9; 11]), 3);
        let moved: Vec<_> = before
            .iter()
            .zip(&after)
            .flat_map(|(old, new)| new.iter().filter(|node| !old.contains(node)))
            .collect();
        assert!(moved.iter().all(|node| **node == 10));
        assert!((490..600).contains(&moved.len()), "{} of 6000", moved.len());
    }

    #[test]
    fn shares_follow_the_space() {
        let placed = placed(&candidates(&[3, 1, 0]), 1).concat();
        assert!((1420..1580).contains(&placed.iter().filter(|node| **node == 0).count()));
        assert!(!placed.contains(&2));
    }

    #[test]
    fn every_zone_gets_a_copy_before_one_gets_two() {
        let mut candidates = candidates(&[100, 100, 100, 1]);
        candidates
            .iter_mut()
            .zip(["a", "a", "a", "b"])
            .for_each(|(candidate, zone)| candidate.offer.zone = Some(zone.into()));
        assert!(
            placed(&candidates, 3)
                .iter()
                .all(|replicas| replicas.len() == 3 && replicas.contains(&3))
        );
    }

    #[test]
    fn a_guest_gets_one_copy_however_much_it_offers_and_never_the_only_one() {
        let mut candidates = candidates(&[1, 1, u64::MAX, u64::MAX]);
        candidates[2..]
            .iter_mut()
            .for_each(|candidate| candidate.owner = OwnerId(7));
        assert!(
            placed(&candidates, 3)
                .iter()
                .all(|replicas| replicas.contains(&0) && replicas.contains(&1))
        );
        assert!(placed(&candidates, 1).concat().iter().all(|node| *node < 2));
        let owners = [[0, 0, 7], [0, 7, 8], [0, 7, 7], [7, 8, 9]];
        assert_eq!(
            owners.map(|owners| suffice(owners.map(OwnerId), 3)),
            [true, true, false, false]
        );
    }
}
