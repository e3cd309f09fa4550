//! Chooses the nodes that a client is sent to.
//!
//! 1. While any node is ready, only ready nodes are named. Otherwise all are, because a visitor may
//!    reach a node that the name server does not.
//! 2. All nodes of an answer are in the nearest zone that has one. The client's range in the
//!    domain's table decides first, and then the distance.
//! 3. The choice is the same for all addresses within the *scope* of the answer (RFC 7871 section
//!    7.2.1).

use std::net::IpAddr;

use ipnet::IpNet;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::geography::{Geography, Location};

/// Most nodes in an answer.
const MAX_NODES: usize = 3;

/// A node that may be named.
pub(crate) struct Candidate {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) zone: Option<String>,
    pub(crate) location: Option<Location>,
    pub(crate) is_ready: bool,
}

/// What is known about where a client is.
pub(crate) struct Position<'a> {
    /// The zones of its range, the nearest first.
    zones: &'a [String],
    location: Option<Location>,
    /// All addresses that share so many bits with the client's have this position.
    pub(crate) scope: u8,
}

impl<'a> Position<'a> {
    pub(crate) fn of(
        client: IpAddr,
        networks: &'a [(IpNet, Vec<String>)],
        geography: Option<&Geography>,
    ) -> Self {
        let narrowest = networks
            .iter()
            .filter(|(range, _)| range.contains(&client))
            .max_by_key(|(range, _)| range.prefix_len());
        let found = geography.map(|geography| geography.locate(client));
        let scopes = networks
            .iter()
            .map(|(range, _)| deciding_bits(range, client))
            .chain(found.map(|(_, bits)| bits));
        Self {
            zones: narrowest.map_or(&[], |(_, zones)| zones),
            location: found.and_then(|(location, _)| location),
            // A resolver gives an answer with the scope 0 to everybody, also in the other address
            // family.
            scope: scopes.max().map_or(0, |bits| bits.max(1)),
        }
    }

    /// The addresses of one family for a client at this position, in random order.
    pub(crate) fn choose(&self, candidates: &[Candidate], wants_ipv4: bool) -> Vec<IpAddr> {
        let is_wanted = |address: &&IpAddr| address.is_ipv4() == wants_ipv4;
        let is_any_ready = candidates.iter().any(|node| node.is_ready);
        let mut nodes = Vec::from_iter(
            candidates
                .iter()
                .filter(|node| node.addresses.iter().any(|address| is_wanted(&address))),
        );
        if is_any_ready {
            nodes.retain(|node| node.is_ready);
            self.keep_nearest(&mut nodes, candidates);
            nodes = nodes.sample(&mut rand::rng(), MAX_NODES).copied().collect();
        }
        let mut addresses = Vec::from_iter(
            nodes
                .iter()
                .flat_map(|node| &node.addresses)
                .filter(is_wanted)
                .copied(),
        );
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shuffle(&mut rand::rng());
        addresses
    }

    fn keep_nearest(&self, nodes: &mut Vec<&Candidate>, all: &[Candidate]) {
        if let Some(zone) = self
            .zones
            .iter()
            .find(|zone| nodes.iter().any(|node| node.zone.as_ref() == Some(zone)))
        {
            return nodes.retain(|node| node.zone.as_ref() == Some(zone));
        }
        // No database knows a private address, but such a client is near the nodes of its first
        // zone.
        let of_zone = |zone| {
            all.iter()
                .filter(|node| node.zone.as_ref() == Some(zone))
                .find_map(|node| node.location)
        };
        let Some(client) = self
            .location
            .or_else(|| self.zones.first().and_then(of_zone))
        else {
            return;
        };
        let located = nodes
            .iter()
            .filter_map(|node| Some((node.location?.remoteness(client), *node)));
        if let Some((_, nearest)) = located.min_by(|(one, _), (other, _)| one.total_cmp(other)) {
            nodes.retain(|node| {
                node.location == nearest.location
                    || node.zone.is_some() && node.zone == nearest.zone
            });
        }
    }
}

/// How many bits of an address decide whether it is in a range.
fn deciding_bits(range: &IpNet, address: IpAddr) -> u8 {
    let common = match (range.addr(), address) {
        (IpAddr::V4(first), IpAddr::V4(address)) => {
            (first.to_bits() ^ address.to_bits()).leading_zeros()
        }
        (IpAddr::V6(first), IpAddr::V6(address)) => {
            (first.to_bits() ^ address.to_bits()).leading_zeros()
        }
        _ => return 0,
    };
    u8::try_from(common + 1)
        .unwrap_or(u8::MAX)
        .min(range.prefix_len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn networks() -> Vec<(IpNet, Vec<String>)> {
        let rows = [
            ("10.0.0.0/9", "berlin tokyo"),
            ("10.5.0.0/16", "suva"),
            ("10.200.0.0/13", "tokyo"),
        ];
        rows.map(|(range, zones)| {
            (
                range.parse().unwrap(),
                zones.split(' ').map(str::to_owned).collect(),
            )
        })
        .to_vec()
    }

    /// The numbers of the nodes that a client gets while those in `down` are not ready.
    fn chosen(client: &str, down: &[u8]) -> Vec<u8> {
        let places = [
            ("berlin", "52,13"),
            ("berlin", "52,14"),
            ("tokyo", "36,140"),
            ("suva", "-18,178"),
            ("apia", "-14,-172"),
        ];
        let nodes = Vec::from_iter(
            (1..)
                .zip(places)
                .map(|(number, (zone, location))| Candidate {
                    addresses: vec![[192, 0, 2, number].into()],
                    zone: Some(zone.to_owned()),
                    location: location.parse().ok(),
                    is_ready: !down.contains(&number),
                }),
        );
        let addresses =
            Position::of(client.parse().unwrap(), &networks(), None).choose(&nodes, true);
        (1..=5)
            .filter(|number| addresses.contains(&[192, 0, 2, *number].into()))
            .collect()
    }

    #[test]
    fn a_client_gets_the_nearest_zone_that_has_a_ready_node() {
        assert_eq!(chosen("10.1.0.1", &[]), [1, 2]);
        assert_eq!(chosen("10.1.0.1", &[1]), [2]);
        assert_eq!(chosen("10.1.0.1", &[1, 2]), [3]);
        assert_eq!(chosen("10.5.0.1", &[]), [4]);
        assert_eq!(chosen("10.5.0.1", &[4]), [5], "across the date line");
        assert_eq!(chosen("198.51.100.1", &[]).len(), MAX_NODES);
    }

    #[test]
    fn all_nodes_are_named_if_none_is_ready() {
        assert_eq!(chosen("10.1.0.1", &[1, 2, 3, 4, 5]), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn all_addresses_in_the_scope_of_an_answer_have_the_same_zones() {
        let networks = networks();
        let clients = Vec::from_iter((0..=255).map(|second| IpAddr::from([10, second, 0, 1])));
        for client in &clients {
            let position = Position::of(*client, &networks, None);
            for other in clients
                .iter()
                .filter(|other| IpNet::new_assert(*client, position.scope).contains(*other))
            {
                assert_eq!(
                    Position::of(*other, &networks, None).zones,
                    position.zones,
                    "{client} and {other}"
                );
            }
        }
        assert_eq!(Position::of(clients[100], &networks, None).scope, 10);
        assert_eq!(Position::of(clients[100], &[], None).scope, 0);
    }
}
