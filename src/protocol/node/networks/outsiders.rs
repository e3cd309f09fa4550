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

/// The network of each outsider, and when this node last met that outsider.
#[derive(Debug, Default)]
pub(in crate::node) struct Outsiders(BTreeMap<NodeId, (OtherNetwork, Instant)>);

impl Outsiders {
    /// Notes that the node `id` belongs to `network`. Returns whether that network was unknown.
    pub(super) fn insert(&mut self, id: NodeId, network: OtherNetwork, now: Instant) -> bool {
        let network_id = network.founding.ancestor();
        let is_known = self
            .recent(now)
            .any(|(other, _)| other.founding.ancestor() == network_id);

        self.0.insert(id, (network, now));
        if self.0.len() > MAX_OUTSIDERS
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, met_at))| *met_at)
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
            .is_some_and(|(_, met_at)| now.since(*met_at) < REMEMBERED)
    }

    /// Returns whether an outsider at `address` was met a moment ago.
    pub(super) fn is_fresh(&self, address: &str, now: Instant) -> bool {
        self.recent(now)
            .any(|(network, met_at)| network.address == address && now.since(*met_at) < FRESH)
    }

    /// Returns each network as the outsider that was met last has described it.
    pub(super) fn networks(&self, now: Instant) -> Vec<OtherNetwork> {
        let mut meetings: Vec<_> = self.recent(now).collect();
        meetings.sort_by_key(|(_, met_at)| *met_at);
        let mut latest = BTreeMap::new();
        for (network, _) in meetings {
            latest.insert(network.founding.ancestor(), network);
        }
        latest.into_values().cloned().collect()
    }

    /// Returns the network of each outsider, with that outsider's address.
    pub(super) fn into_networks(self) -> impl Iterator<Item = OtherNetwork> {
        self.0.into_values().map(|(network, _)| network)
    }

    fn recent(&self, now: Instant) -> impl Iterator<Item = &(OtherNetwork, Instant)> {
        self.0
            .values()
            .filter(move |(_, met_at)| now.since(*met_at) < REMEMBERED)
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
