//! Weighted rendezvous hashing: selects a block's replicas, which are the nodes that store its
//! copies.
//!
//! Each node gets a pseudo-random distance to the block, weighted by its capacity, and the
//! nearest nodes are the replicas (Schindelhauer, Schomaker, "Weighted Distributed Hash Tables",
//! SPAA 2005). As with consistent hashing, adding or removing a node moves few blocks.
//!
//! 1. The first replica is a node of the founder (the owner who created the network). As far as
//!    possible, no two replicas are in the same zone (failure domain) or belong to the same guest
//!    (an owner other than the founder).
//! 2. A node without room for a block is skipped, unless it already stores a copy of that
//!    block.
//! 3. Only the founder's nodes keep shards. If they are in several zones, a zone gets no more
//!    shards than may be lost.

use std::collections::BTreeSet;

use crate::ids::{ContentHash, NodeId, first_eight};
use crate::layout::Offer;
use crate::layout::code::Code;
use crate::owner::OwnerId;

/// A node that may keep blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub id: NodeId,
    /// The node's owner.
    pub owner: OwnerId,
    /// Whether the node is alive or suspect.
    pub is_live: bool,
    /// The node's space and zone.
    pub offer: Offer,
}

impl Candidate {
    /// Returns this node's pseudo-random distance to the block `hash`. It is exponentially
    /// distributed with the node's space as the rate, so a node is the nearest with a probability
    /// that is proportional to its space.
    fn distance(&self, hash: ContentHash) -> f64 {
        // Draw a uniform number in (0, 1], with the 53 bits of precision that an `f64` has.
        let random = first_eight(&blake3::keyed_hash(&hash.0, self.id.0.as_bytes()));
        let random_bits = random >> (u64::BITS - f64::MANTISSA_DIGITS);
        let uniform = (random_bits + 1) as f64 / (1_u64 << f64::MANTISSA_DIGITS) as f64;
        -uniform.ln() / self.offer.space as f64
    }

    /// Returns whether this node may be assigned shards.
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

/// What two replicas of a block must not have in common.
#[derive(Debug, Clone, Copy)]
enum Separation {
    /// They belong to neither the same guest nor the same zone.
    GuestAndZone,
    /// They do not belong to the same guest.
    Guest,
    /// They only need to be different nodes.
    Node,
}

impl Separation {
    /// Returns whether these two nodes may both be replicas of one block.
    fn allows(self, one: &Candidate, other: &Candidate) -> bool {
        if one.id == other.id {
            return false;
        }
        match self {
            Self::GuestAndZone => !one.shares_guest(other) && !one.shares_zone(other),
            Self::Guest => !one.shares_guest(other),
            Self::Node => true,
        }
    }
}

/// The candidates that give space, in the order of their distance to one block.
#[derive(Debug)]
pub struct Ranking<'candidates>(Vec<&'candidates Candidate>);

impl<'candidates> Ranking<'candidates> {
    /// Ranks the candidates that give space by their distance to the block `hash`, the nearest
    /// first.
    pub fn new(hash: ContentHash, candidates: &'candidates [Candidate]) -> Self {
        let mut ranked: Vec<_> = candidates
            .iter()
            .filter(|candidate| candidate.offer.gives())
            .map(|candidate| (candidate.distance(hash), candidate))
            .collect();
        ranked.sort_by(|(distance, _), (other_distance, _)| distance.total_cmp(other_distance));
        Self(ranked.into_iter().map(|(_, candidate)| candidate).collect())
    }

    /// Returns how many candidates rank before `node`, or `None` if it gives no space.
    pub fn rank_of(&self, node: NodeId) -> Option<usize> {
        self.0.iter().position(|candidate| candidate.id == node)
    }

    /// Chooses at most `copies` replicas among the candidates for which `is_able` returns true.
    pub fn replicas(&self, copies: usize, is_able: impl Fn(&Candidate) -> bool) -> Vec<NodeId> {
        let able = self
            .0
            .iter()
            .copied()
            .filter(|candidate| is_able(candidate));

        // The first replica is a node of the founder, the owner who created the network, because
        // the nodes of other owners (guests) may lie about their copies.
        let mut chosen = Vec::new();
        if let Some(first) = able.clone().find(|node| node.owner == OwnerId::FOUNDER) {
            chosen.push(first);
        }

        // Keep the replicas as far apart as possible, and relax that only if too few are found.
        for separation in [
            Separation::GuestAndZone,
            Separation::Guest,
            Separation::Node,
        ] {
            for candidate in able.clone() {
                if chosen.len() < copies
                    && chosen
                        .iter()
                        .all(|other| separation.allows(candidate, other))
                {
                    chosen.push(candidate);
                }
            }
        }
        chosen.into_iter().map(|candidate| candidate.id).collect()
    }

    /// Chooses at most `code.width()` replicas for shards, among the candidates for which `is_able`
    /// returns true. Also returns whether enough of them were found within the limit for each zone.
    pub fn shard_replicas(
        &self,
        code: Code,
        is_able: impl Fn(&Candidate) -> bool,
    ) -> (Vec<NodeId>, bool) {
        let ranked = self.0.iter().copied();
        let able = ranked
            .clone()
            .filter(|candidate| candidate.takes_shards() && is_able(candidate));
        let mut replicas = within_zones(code, ranked, able.clone());
        let can_hold_code = replicas.len() >= code.width();

        // If the zones cannot hold the code, exceed their limit, so that lost shards are still
        // rebuilt.
        for candidate in able {
            if !replicas.contains(&candidate.id) {
                replicas.push(candidate.id);
            }
        }
        replicas.truncate(code.width());
        (replicas, can_hold_code)
    }

    /// Returns all nodes that may be replicas of a block of `size` bytes. A full node is a replica
    /// only if it already has the block, so the caller must ask these nodes to know the true
    /// replicas.
    pub fn possible_replicas(&self, copies: usize, size: u64) -> Vec<NodeId> {
        let replicas_ignoring_room = self.replicas(copies, |_| true);
        let replicas_with_room = self.replicas(copies, |candidate| candidate.offer.fits(size));

        // A full node can displace a replica with room only if it ranks before the last of them. If
        // too few nodes have room, every full node may be a replica.
        let mut cutoff = usize::MAX;
        if replicas_with_room.len() == copies
            && let Some(last_rank) = self
                .0
                .iter()
                .rposition(|node| replicas_with_room.contains(&node.id))
        {
            cutoff = last_rank;
        }

        let mut possible = Vec::new();
        for (rank, candidate) in self.0.iter().enumerate() {
            let is_full = !candidate.offer.fits(size);
            if replicas_ignoring_room.contains(&candidate.id)
                || replicas_with_room.contains(&candidate.id)
                || (is_full && rank < cutoff)
            {
                possible.push(candidate.id);
            }
        }
        possible
    }
}

/// Returns those of `nodes` whose shards count towards the redundancy of a block. Only nodes of the
/// network's founder count, and from each zone only the first ones, up to the limit for a zone.
/// That limit depends on `all` candidates of the network.
pub fn within_zones<'a>(
    code: Code,
    all: impl IntoIterator<Item = &'a Candidate>,
    nodes: impl Iterator<Item = &'a Candidate>,
) -> Vec<NodeId> {
    let zone_limit = most_in_a_zone(code, all);
    let mut counted: Vec<&Candidate> = Vec::new();
    for node in nodes.filter(|node| node.owner == OwnerId::FOUNDER) {
        let in_same_zone = counted.iter().filter(|other| other.shares_zone(node));
        if in_same_zone.count() < zone_limit {
            counted.push(node);
        }
    }
    counted.into_iter().map(|candidate| candidate.id).collect()
}

/// Returns how many shards of a block one zone may have. If there are several zones, the block must
/// survive the loss of one. Otherwise there is no limit.
pub(super) fn most_in_a_zone<'a>(
    code: Code,
    candidates: impl IntoIterator<Item = &'a Candidate>,
) -> usize {
    let zones: BTreeSet<&String> = candidates
        .into_iter()
        .filter(|candidate| candidate.takes_shards())
        .filter_map(|candidate| candidate.offer.zone.as_ref())
        .collect();
    if zones.len() > 1 {
        code.parity()
    } else {
        usize::MAX
    }
}

/// Returns whether the nodes that report a copy count as at least `copies` copies. `owners` has the
/// owner of each such node. A guest may lie, so all nodes of a guest count once, and at least one
/// node must be the founder's.
pub fn suffice(owners: impl IntoIterator<Item = OwnerId>, copies: usize) -> bool {
    let mut founder_nodes = 0;
    let mut guests = BTreeSet::new();
    for owner in owners {
        if owner == OwnerId::FOUNDER {
            founder_nodes += 1;
        } else {
            guests.insert(owner);
        }
    }
    founder_nodes > 0 && founder_nodes + guests.len() >= copies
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
