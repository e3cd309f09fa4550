//! Chooses the nodes that a client is sent to.
//!
//! 1. While any node is ready, only ready nodes are in the answers. Otherwise all are, because a
//!    visitor may reach a node that the name server does not.
//! 2. All nodes of an answer are in the nearest zone that has one. The client's range in the
//!    domain's table decides first, and then the distance. The address family has no say, because a
//!    client merges the answers for both families.
//! 3. The choice is the same for all addresses within the *scope* of the answer (RFC 7871 section
//!    7.2.1).

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip_cdn_schema::site::dns::{DnsNode, DnsProblem};
use ipnet::IpNet;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::geography::{Geography, Location};

/// The most nodes in an answer.
const MAX_NODES: usize = 3;

/// A node that may be in an answer.
pub(crate) struct Candidate {
    pub(crate) addresses: Vec<IpAddr>,
    /// The host names of the API in its configuration.
    pub(crate) hosts: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) location: Option<Location>,
    pub(crate) is_ready: bool,
}

impl Candidate {
    fn is_in_zone(&self, zone: &str) -> bool {
        self.zone.as_deref() == Some(zone)
    }

    /// Returns the node's IPv4 addresses if `is_ipv4`, and otherwise its IPv6 addresses.
    pub(crate) fn addresses_of_family(&self, is_ipv4: bool) -> impl Iterator<Item = IpAddr> {
        let addresses = self.addresses.iter().copied();
        addresses.filter(move |address| address.is_ipv4() == is_ipv4)
    }
}

/// What is known about where a client is.
pub(crate) struct Position<'a> {
    /// The zones of its range, the nearest first.
    zones: &'a [String],
    location: Option<Location>,
    /// All addresses that share this many leading bits with the client's have this position.
    pub(crate) scope: u8,
}

impl<'a> Position<'a> {
    /// Locates a client by the narrowest range in `networks` that contains it, and by the
    /// geographic database.
    pub(crate) fn of(
        client: IpAddr,
        networks: &'a [(IpNet, Vec<String>)],
        geography: Option<&Geography>,
    ) -> Self {
        let narrowest = networks
            .iter()
            .filter(|(range, _)| range.contains(&client))
            .max_by_key(|(range, _)| range.prefix_len());
        let zones = narrowest.map_or(&[][..], |(_, zones)| zones);

        // The scope is the number of leading bits of the address on which the answer depends (RFC
        // 7871). It covers every bit that `networks` or the database looks at.
        let mut scope = 0;
        for (range, _) in networks {
            scope = scope.max(deciding_bits(range, client));
        }
        let mut location = None;
        if let Some(geography) = geography {
            let (client_location, prefix_length) = geography.locate(client);
            location = client_location;
            scope = scope.max(prefix_length);
        }

        // An answer that depends on the client needs a scope of at least 1. With 0, a resolver
        // would give it to everybody, even in the other address family.
        let depends_on_client = !networks.is_empty() || geography.is_some();
        if depends_on_client {
            scope = scope.max(1);
        }
        Self {
            zones,
            location,
            scope,
        }
    }

    /// Chooses up to [`MAX_NODES`] of the nearest ready nodes, or all nodes if none is ready.
    /// Returns their IPv4 or IPv6 addresses, in random order.
    pub(crate) fn choose(&self, candidates: &[&Candidate], wants_ipv4: bool) -> Vec<IpAddr> {
        let mut nodes = candidates.to_vec();
        if candidates.iter().any(|node| node.is_ready) {
            nodes.retain(|node| node.is_ready);
            self.keep_nearest(&mut nodes, candidates);
            nodes.retain(|node| node.addresses_of_family(wants_ipv4).next().is_some());
            nodes = nodes.sample(&mut rand::rng(), MAX_NODES).copied().collect();
        }

        let mut addresses: Vec<IpAddr> = nodes
            .iter()
            .flat_map(|node| node.addresses_of_family(wants_ipv4))
            .collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shuffle(&mut rand::rng());
        addresses
    }

    /// Reduces `nodes` to those in the first of the client's zones that has any. Failing that,
    /// keeps the geographically nearest node, and those in the same place or zone. `all` also has
    /// the nodes that are not ready.
    fn keep_nearest(&self, nodes: &mut Vec<&Candidate>, all: &[&Candidate]) {
        for zone in self.zones {
            if nodes.iter().any(|node| node.is_in_zone(zone)) {
                nodes.retain(|node| node.is_in_zone(zone));
                return;
            }
        }

        let Some(client) = self.estimate_location(all) else {
            return;
        };
        let Some(nearest) = nearest_to(client, nodes) else {
            return;
        };
        nodes.retain(|node| {
            let is_in_same_zone = node.zone.is_some() && node.zone == nearest.zone;
            is_in_same_zone || node.location == nearest.location
        });
    }

    /// Returns the client's location. No database knows a private address, so such a client is
    /// assumed to be where the nodes of its first zone are.
    fn estimate_location(&self, nodes: &[&Candidate]) -> Option<Location> {
        if self.location.is_some() {
            return self.location;
        }
        let zone = self.zones.first()?;
        nodes
            .iter()
            .filter(|node| node.is_in_zone(zone))
            .find_map(|node| node.location)
    }
}

/// Describes each zone whose nodes lack an address family that another zone has.
pub(crate) fn check_families(nodes: &[DnsNode]) -> Vec<DnsProblem> {
    let mut problems = Vec::new();
    for (family, is_ipv4) in [("IPv4", true), ("IPv6", false)] {
        let mut zones = BTreeSet::new();
        let mut zones_with_family = BTreeSet::new();
        for node in nodes.iter().filter(|node| node.left_out.is_none()) {
            zones.extend(&node.zone);
            let mut addresses = node.addresses.iter();
            if addresses.any(|address| address.is_ipv4() == is_ipv4) {
                zones_with_family.extend(&node.zone);
            }
        }
        // If no zone has this family, all clients are treated alike.
        let Some(example_zone) = zones_with_family.first() else {
            continue;
        };
        for zone in zones.difference(&zones_with_family) {
            problems.push(DnsProblem {
                detail: format!(
                    "the zone {example_zone} has {family}, but clients that are sent to {zone} get \
                     no such address"
                ),
                remedy: format!("give a node of {zone} an {family} address with --public-address"),
                records: Vec::new(),
            });
        }
    }
    problems
}

/// Returns the node that is nearest to `client`, among those that have a location.
fn nearest_to<'a>(client: Location, nodes: &[&'a Candidate]) -> Option<&'a Candidate> {
    let (_, nearest) = nodes
        .iter()
        .filter_map(|node| Some((node.location?.remoteness(client), *node)))
        .min_by(|(one, _), (other, _)| one.total_cmp(other))?;
    Some(nearest)
}

/// Returns how many leading bits of `address` decide whether it is in `range`: the whole prefix if
/// it is inside, and otherwise the bits up to the first that differs.
fn deciding_bits(range: &IpNet, address: IpAddr) -> u8 {
    let common_bits = match (range.addr(), address) {
        (IpAddr::V4(first), IpAddr::V4(address)) => {
            (first.to_bits() ^ address.to_bits()).leading_zeros()
        }
        (IpAddr::V6(first), IpAddr::V6(address)) => {
            (first.to_bits() ^ address.to_bits()).leading_zeros()
        }
        // The address families differ.
        _ => return 0,
    };
    let through_first_difference = u8::try_from(common_bits + 1).unwrap_or(u8::MAX);
    through_first_difference.min(range.prefix_len())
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
                    hosts: Vec::new(),
                    zone: Some(zone.to_owned()),
                    location: location.parse().ok(),
                    is_ready: !down.contains(&number),
                }),
        );
        let addresses = Position::of(client.parse().unwrap(), &networks(), None)
            .choose(&Vec::from_iter(&nodes), true);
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
    fn a_far_node_does_not_get_the_clients_of_a_zone_without_ipv6() {
        let node = |zone: &str, address: &str, is_ready| Candidate {
            addresses: vec![address.parse().unwrap()],
            hosts: Vec::new(),
            zone: Some(zone.to_owned()),
            location: None,
            is_ready,
        };
        let far = node("tokyo", "2001:db8::1", true);
        let networks = networks();
        let position = Position::of([10, 1, 0, 1].into(), &networks, None);
        for (is_ready, expected) in [(true, &[][..]), (false, &far.addresses)] {
            let near = node("berlin", "192.0.2.1", is_ready);
            assert_eq!(position.choose(&[&near, &far], false), expected);
        }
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
