//! Rendezvous hashing.

use std::collections::BTreeSet;

use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::Offer;
use crate::model::owner::OwnerId;

/// A node that may keep payloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The node.
    pub id: NodeId,
    /// Its owner.
    pub owner: OwnerId,
    /// Whether it is alive or suspect.
    pub is_live: bool,
    /// What it gives.
    pub offer: Offer,
}

impl Site {
    /// The least distance to a payload comes first. It is exponentially distributed, with the space as its rate.
    fn distance(&self, hash: ContentHash) -> f64 {
        let drawn = blake3::keyed_hash(&hash.0, self.id.0.as_bytes());
        let bits = u64::from_be_bytes(std::array::from_fn(|n| drawn.as_bytes()[n])) >> 11;
        -((bits + 1) as f64 / (1_u64 << 53) as f64).ln() / self.offer.space as f64
    }

    fn shares_guest(&self, other: &Self) -> bool {
        self.owner != OwnerId::FOUNDER && self.owner == other.owner
    }

    fn shares_zone(&self, other: &Self) -> bool {
        self.offer.zone.is_some() && self.offer.zone == other.offer.zone
    }
}

/// The sites that give space, in the order in which they keep one payload.
#[derive(Debug)]
pub struct Ranking<'sites>(Vec<&'sites Site>);

impl<'sites> Ranking<'sites> {
    /// Ranks the sites for a payload.
    pub fn new(hash: ContentHash, sites: &'sites [Site]) -> Self {
        let mut ranked: Vec<_> = sites.iter().filter(|site| site.offer.gives()).map(|site| (site.distance(hash), site)).collect();
        ranked.sort_by(|one, other| one.0.total_cmp(&other.0));
        Self(ranked.into_iter().map(|(_, site)| site).collect())
    }

    /// At most `copies` keepers among the sites that are able to keep the payload.
    pub fn keepers(&self, copies: usize, is_able: impl Fn(&Site) -> bool) -> Vec<NodeId> {
        let able = || self.0.iter().copied().filter(|site| is_able(site));
        let mut chosen = Vec::from_iter(able().find(|site| site.owner == OwnerId::FOUNDER));
        let clashes: [fn(&Site, &Site) -> bool; 3] =
            [|one, other| one.shares_guest(other) || one.shares_zone(other), Site::shares_guest, |_, _| false];
        for clash in clashes {
            for site in able() {
                if chosen.len() < copies && !chosen.iter().any(|other| other.id == site.id || clash(site, other)) {
                    chosen.push(site);
                }
            }
        }
        chosen.into_iter().map(|site| site.id).collect()
    }

    /// The nodes that may be keepers of a payload of that size, depending on what the full ones keep already.
    pub fn candidates(&self, copies: usize, size: u64) -> Vec<NodeId> {
        let (first, roomy) = (self.keepers(copies, |_| true), self.keepers(copies, |site| site.offer.fits(size)));
        let last = self.0.iter().rposition(|site| roomy.contains(&site.id)).filter(|_| roomy.len() == copies).unwrap_or(usize::MAX);
        let may_keep = |rank, site: &Site| first.contains(&site.id) || roomy.contains(&site.id) || rank < last && !site.offer.fits(size);
        self.0.iter().enumerate().filter(|(rank, site)| may_keep(*rank, site)).map(|(_, site)| site.id).collect()
    }
}

/// Whether the word of nodes with these owners stands for so many copies. All nodes of a guest count once, and guests
/// alone never suffice: a guest may lie.
pub fn suffice(owners: impl IntoIterator<Item = OwnerId>, copies: usize) -> bool {
    let (founders, guests): (Vec<_>, Vec<_>) = owners.into_iter().partition(|owner| *owner == OwnerId::FOUNDER);
    !founders.is_empty() && founders.len() + BTreeSet::from_iter(guests).len() >= copies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sites(spaces: &[u64]) -> Vec<Site> {
        let site = |(n, &space)| {
            let offer = Offer { space, room: space, ..Offer::default() };
            Site { id: NodeId(uuid::Uuid::from_u128(n)), owner: OwnerId::FOUNDER, is_live: true, offer }
        };
        (0..).zip(spaces).map(site).collect()
    }

    /// The keepers of 2,000 payloads, by their numbers.
    fn placed(sites: &[Site], copies: usize) -> Vec<Vec<u128>> {
        let keepers = |n: u32| Ranking::new(ContentHash::of(&n.to_be_bytes()), sites).keepers(copies, |_| true);
        (0..2000).map(|n| keepers(n).iter().map(|id| id.0.as_u128()).collect()).collect()
    }

    #[test]
    fn only_a_newcomer_gets_copies_and_it_gets_its_share() {
        let (before, after) = (placed(&sites(&[9; 10]), 3), placed(&sites(&[9; 11]), 3));
        let moved: Vec<_> = before.iter().zip(&after).flat_map(|(old, new)| new.iter().filter(|node| !old.contains(node))).collect();
        assert!(moved.iter().all(|node| **node == 10));
        assert!((490..600).contains(&moved.len()), "{} of 6000", moved.len());
    }

    #[test]
    fn shares_follow_the_space() {
        let placed = placed(&sites(&[3, 1, 0]), 1).concat();
        assert!((1420..1580).contains(&placed.iter().filter(|node| **node == 0).count()));
        assert!(!placed.contains(&2));
    }

    #[test]
    fn every_zone_gets_a_copy_before_one_gets_two() {
        let mut sites = sites(&[100, 100, 100, 1]);
        sites.iter_mut().zip(["a", "a", "a", "b"]).for_each(|(site, zone)| site.offer.zone = Some(zone.into()));
        assert!(placed(&sites, 3).iter().all(|keepers| keepers.len() == 3 && keepers.contains(&3)));
    }

    #[test]
    fn a_guest_gets_one_copy_however_much_it_offers_and_never_the_only_one() {
        let mut sites = sites(&[1, 1, u64::MAX, u64::MAX]);
        sites[2..].iter_mut().for_each(|site| site.owner = OwnerId(7));
        assert!(placed(&sites, 3).iter().all(|keepers| keepers.contains(&0) && keepers.contains(&1)));
        assert!(placed(&sites, 1).concat().iter().all(|node| *node < 2));
        let owners = [[0, 0, 7], [0, 7, 8], [0, 7, 7], [7, 8, 9]];
        assert_eq!(owners.map(|owners| suffice(owners.map(OwnerId), 3)), [true, true, false, false]);
    }
}
