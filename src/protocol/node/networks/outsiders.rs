//! Remembers the nodes of other open networks, so that an operator can see those networks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::io::OtherNetwork;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Most nodes that are remembered. A further one replaces the one that was met longest ago.
const MAX_OUTSIDERS: usize = 256;
/// For how long a node is remembered: twice the longest pause between the calls to a dead member.
const REMEMBERED: Duration = Duration::from_secs(120);
/// For how long a node is not visited again.
const FRESH: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct Outsider {
    network: OtherNetwork,
    /// When this node last met it, or was told of it instead of a visit.
    met_at: Instant,
    /// Whether it runs release 0.1.0.
    is_untagged: bool,
}

#[derive(Debug, Default)]
pub(in crate::node) struct Outsiders(BTreeMap<NodeId, Outsider>);

impl Outsiders {
    /// Notes that the node `id` belongs to `network`. Returns whether that network was unknown.
    pub(super) fn insert(&mut self, id: NodeId, network: OtherNetwork, now: Instant) -> bool {
        let network_id = network.founding.ancestor();
        let is_known = self
            .recent(now)
            .any(|other| other.network.founding.ancestor() == network_id);

        let outsider = Outsider {
            network,
            met_at: now,
            is_untagged: false,
        };
        self.0.insert(id, outsider);
        if self.0.len() > MAX_OUTSIDERS
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, other)| other.met_at)
        {
            self.0.remove(&oldest);
        }
        !is_known
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        self.0.remove(&id);
    }

    pub(in crate::node) fn contains(&self, id: NodeId, now: Instant) -> bool {
        self.0
            .get(&id)
            .is_some_and(|other| now.since(other.met_at) < REMEMBERED)
    }

    /// Notes that the node `id` sends no tags, if it is an outsider.
    pub(super) fn mark_as_untagged(&mut self, id: NodeId) {
        self.0
            .entry(id)
            .and_modify(|other| other.is_untagged = true);
    }

    /// Returns whether `id` is an outsider without tags, however long ago this node has met it.
    pub(super) fn is_untagged(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|other| other.is_untagged)
    }

    /// Goes on reporting the outsider `id` as if this node had just met it.
    pub(super) fn renew(&mut self, id: NodeId, now: Instant) {
        self.0.entry(id).and_modify(|other| other.met_at = now);
    }

    /// Returns whether an outsider at `address` was met a moment ago.
    pub(super) fn is_fresh(&self, address: &str, now: Instant) -> bool {
        self.recent(now)
            .any(|other| other.network.address == address && now.since(other.met_at) < FRESH)
    }

    /// Returns each network as the outsider that was met last has described it.
    pub(super) fn networks(&self, now: Instant) -> Vec<OtherNetwork> {
        let mut meetings: Vec<_> = self.recent(now).collect();
        meetings.sort_by_key(|other| other.met_at);
        let mut latest = BTreeMap::new();
        for Outsider { network, .. } in meetings {
            latest.insert(network.founding.ancestor(), network);
        }
        latest.into_values().cloned().collect()
    }

    /// Returns the network of each outsider, with that outsider's address.
    pub(super) fn into_networks(self) -> impl Iterator<Item = OtherNetwork> {
        self.0.into_values().map(|other| other.network)
    }

    fn recent(&self, now: Instant) -> impl Iterator<Item = &Outsider> {
        self.0
            .values()
            .filter(move |other| now.since(other.met_at) < REMEMBERED)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::log::disk::Founding;
    use crate::model::fixture::node;
    use crate::model::time::WallTime;

    fn network(id: u128, nodes: usize) -> OtherNetwork {
        OtherNetwork {
            founding: Founding {
                id: Uuid::from_u128(id),
                founder: node(1),
                others: [None; 2],
                descent: None,
                began_empty: true,
                time: WallTime(0),
            },
            address: "http://10.0.0.1:7701".into(),
            nodes,
            is_larger: false,
        }
    }

    #[test]
    fn a_network_is_new_once_and_is_listed_with_its_latest_size_until_it_is_forgotten() {
        let mut outsiders = Outsiders::default();
        let start = Instant(0);
        assert!(outsiders.insert(node(2), network(1, 2), start));
        assert!(!outsiders.insert(node(1), network(1, 3), start + FRESH));
        assert_eq!(outsiders.networks(start + FRESH), [network(1, 3)]);

        let later = start + FRESH + REMEMBERED;
        assert!(outsiders.networks(later).is_empty() && !outsiders.contains(node(1), later));
        assert!(outsiders.insert(node(1), network(1, 3), later));
    }

    #[test]
    fn an_outsider_without_tags_stays_known_as_such_until_it_is_met_with_them() {
        let mut outsiders = Outsiders::default();
        outsiders.insert(node(1), network(1, 1), Instant(0));
        outsiders.mark_as_untagged(node(1));
        let later = Instant(0) + REMEMBERED;
        assert!(outsiders.is_untagged(node(1)) && outsiders.networks(later).is_empty());

        outsiders.renew(node(1), later);
        assert_eq!(outsiders.networks(later), [network(1, 1)]);
        outsiders.insert(node(1), network(1, 1), later);
        assert!(!outsiders.is_untagged(node(1)));
    }

    #[test]
    fn the_outsider_that_was_met_longest_ago_makes_room() {
        let mut outsiders = Outsiders::default();
        let id = |number: usize| NodeId(Uuid::from_u128(number as u128));
        for number in 0..=MAX_OUTSIDERS {
            outsiders.insert(id(number), network(1, 1), Instant(number as u64));
        }
        let now = Instant(0) + FRESH;
        assert!(!outsiders.contains(id(0), now) && outsiders.contains(id(1), now));
    }
}
