//! Checks that a host name leads to the nodes, and says which records would make it do so.
//!
//! An address that no node has is not wrong in itself: it may be that of a proxy, a load balancer
//! or a router. So the node calls it, and warns only if that shows a problem.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::future::join_all;
use gossip_cdn_platform::address::is_private;
use gossip_cdn_schema::site::checks::{CheckResult, CheckState};
use gossip_cdn_schema::site::dns::DnsResponse;

use super::lookup::LookupError;
use super::visitor::{self, Responder};
use super::{Checkup, Subject, is_localhost, sample_host};

/// The most addresses of one name that are called. A large proxy has several that all work alike.
const MAX_CALLED: usize = 4;

/// How visitors get from a name to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// The name has the addresses of nodes, and the Internet reaches one of them.
    FromInternet,
    /// Something in front of the nodes has served HTTPS under the name, with a valid certificate.
    ByHttps,
    /// Any other way, or none.
    Unconfirmed,
}

/// Checks where a name leads. Returns the result, and the route by which visitors reach the nodes.
pub(super) async fn check(checkup: &Checkup<'_>, subject: &Subject) -> (CheckResult, Route) {
    let (mut result, route) = check_addresses(checkup, subject).await;
    // The advised records list all nodes. That is right for a site, which every node serves. A name
    // without a site is this node's --tls-name, which the other nodes may lack.
    if subject.site.is_none()
        && result.records.len() > 1
        && let Some(remedy) = &mut result.remedy
    {
        remedy.push_str("; leave out the nodes that lack this --tls-name");
    }
    (result, route)
}

/// Looks up a name. It is fine if all its addresses are those of nodes. Otherwise this calls some
/// of the other addresses, and judges the name by who answers there.
async fn check_addresses(checkup: &Checkup<'_>, subject: &Subject) -> (CheckResult, Route) {
    let network = checkup.network;
    let domain = &subject.domain;
    if is_localhost(domain) {
        let detail = "needs no DNS record, and works only on the machine of a node";
        return (
            CheckResult::new(CheckState::Fine, detail),
            Route::Unconfirmed,
        );
    }

    let host = sample_host(&subject.name);
    let addresses = match checkup.checker.lookups.addresses_of(&host).await {
        Ok(addresses) => addresses,
        Err(error) => return (unresolved(&error, domain, network), Route::Unconfirmed),
    };
    let (of_nodes, foreign): (Vec<IpAddr>, Vec<IpAddr>) = addresses
        .iter()
        .copied()
        .partition(|address| is_of_node(*address, network));
    if foreign.is_empty() {
        let detail = format!("leads to the nodes, at {}", listed(&addresses));
        let route = if addresses.iter().any(is_public) {
            Route::FromInternet
        } else {
            Route::Unconfirmed
        };
        return (CheckResult::new(CheckState::Fine, detail), route);
    }

    // At an exposed open node, anybody can give a site any name. Calling its addresses would let
    // them explore the node's private network.
    if checkup.service.settings.is_exposed {
        let detail = "resolves to an address that no node has, and an open node does not call it";
        let result = problem_with_advice(CheckState::Unknown, detail.to_owned(), domain, network);
        return (result, Route::Unconfirmed);
    }

    let calls = foreign
        .iter()
        .take(MAX_CALLED)
        .map(async |address| (*address, visitor::identify(checkup, &host, *address).await));
    let answers = join_all(calls).await;
    let all_have_https = answers.iter().all(|(_, it)| *it == Responder::NodeByHttps);
    let route = if all_have_https && of_nodes.is_empty() {
        Route::ByHttps
    } else {
        Route::Unconfirmed
    };
    (judge(&answers, domain, network), route)
}

/// Describes a name whose lookup has failed.
fn unresolved(error: &LookupError, domain: &str, network: &DnsResponse) -> CheckResult {
    match error {
        LookupError::Unresolved => {
            let detail = "does not resolve".to_owned();
            problem_with_advice(CheckState::Warning, detail, domain, network)
        }
        LookupError::Timeout => {
            let detail = "could not be looked up, because this node's resolver is silent";
            problem_with_advice(CheckState::Unknown, detail.to_owned(), domain, network)
        }
    }
}

/// Judges a name by the `answers` from its addresses that belong to no node.
///
/// The name is fine if these addresses lead to nodes. It gets a warning if one leads to another
/// server, or if all are silent without a harmless explanation. Otherwise the result is unknown.
fn judge(answers: &[(IpAddr, Responder)], domain: &str, network: &DnsResponse) -> CheckResult {
    let addresses_with = |responders: &[Responder]| {
        let mut addresses = Vec::new();
        for (address, responder) in answers {
            if responders.contains(responder) {
                addresses.push(*address);
            }
        }
        addresses
    };
    let of_others = addresses_with(&[Responder::OtherServer]);
    if !of_others.is_empty() {
        let detail = format!("leads to another server, at {}", listed(&of_others));
        return problem_with_advice(CheckState::Warning, detail, domain, network);
    }

    let confirmed = addresses_with(&[Responder::Node, Responder::NodeByHttps]);
    let mut doubtful = addresses_with(&[Responder::Nobody, Responder::Unclear]);
    // A proxy may have both IPv4 and IPv6, while this node has only one of them. So once an address
    // is confirmed, those of a family without any confirmed address are ignored.
    if !confirmed.is_empty() {
        doubtful.retain(|address| confirmed.iter().any(|it| it.is_ipv4() == address.is_ipv4()));
    }
    if doubtful.is_empty() {
        let detail = format!("leads to the nodes, through {}", listed(&confirmed));
        return CheckResult::new(CheckState::Fine, detail);
    }

    let is_all_silent = answers.iter().all(|(_, it)| *it == Responder::Nobody);
    if is_all_silent && !may_lead_to_node_unseen(&doubtful, network) {
        let detail = format!("resolves to {}, where no node answers", listed(&doubtful));
        return problem_with_advice(CheckState::Warning, detail, domain, network);
    }
    let detail = format!(
        "resolves to {}, which this node cannot confirm as a way to the nodes",
        listed(&doubtful)
    );
    let mut result = problem_with_advice(CheckState::Unknown, detail, domain, network);
    result.remedy = result
        .remedy
        .map(|remedy| format!("unless that is your proxy, router or node, {remedy}"));
    result
}

/// Returns whether `addresses`, at which nobody has answered this node, may still lead visitors to
/// a node.
fn may_lead_to_node_unseen(addresses: &[IpAddr], network: &DnsResponse) -> bool {
    // The addresses of a node that is down are unknown, so these may be its addresses.
    if network.nodes.iter().any(|node| node.addresses.is_empty()) {
        return true;
    }
    let mut of_nodes = network.nodes.iter().flat_map(|node| &node.addresses);
    if addresses.iter().all(IpAddr::is_loopback) {
        // `/etc/hosts` often maps a machine's own name to loopback. Visitors get another address,
        // which may lead to a node if any node has one.
        return of_nodes.any(|address| !address.is_loopback());
    }
    // A public address in front of private nodes may be a router's, which may forward only the
    // connections that come from outside.
    addresses.iter().all(is_public) && !of_nodes.any(is_public)
}

/// Describes a problem whose remedy is to point `domain` at the nodes.
fn problem_with_advice(
    state: CheckState,
    detail: String,
    domain: &str,
    network: &DnsResponse,
) -> CheckResult {
    let (remedy, records) = advice(domain, network);
    CheckResult {
        state,
        detail,
        remedy: Some(remedy.to_owned()),
        records,
    }
}

/// Says how to point `domain` at the nodes, and returns the records for that.
fn advice(domain: &str, network: &DnsResponse) -> (&'static str, Vec<String>) {
    let is_within = |zone: &String| domain == zone || domain.ends_with(&format!(".{zone}"));
    // `network.domains` are the zones for which the nodes are name servers.
    if network.domains.keys().any(is_within) {
        let remedy = "delegate its domain to the nodes; `gossip-cdn doctor` prints the records";
        return (remedy, Vec::new());
    }
    if let Some(zone) = network.domains.keys().next() {
        let remedy = "set this record at your DNS provider, or an ALIAS for a bare domain";
        return (remedy, vec![format!("{domain}. CNAME {zone}.")]);
    }

    let addresses: BTreeSet<IpAddr> = network
        .nodes
        .iter()
        .flat_map(|node| node.addresses.iter().copied())
        .collect();
    let mut records = Vec::new();
    for address in &addresses {
        let kind = if address.is_ipv4() { "A" } else { "AAAA" };
        records.push(format!("{domain}. {kind} {address}"));
    }
    let remedy = if addresses.is_empty() {
        "point it at your proxy, or start the nodes with --public-address"
    } else if addresses.iter().any(is_public) {
        "set these records at your DNS provider"
    } else {
        "set these records in your DNS; for the Internet, use the address of your proxy or router"
    };
    (remedy, records)
}

fn is_of_node(address: IpAddr, network: &DnsResponse) -> bool {
    let nodes = &network.nodes;
    nodes.iter().any(|node| node.addresses.contains(&address))
}

fn is_public(address: &IpAddr) -> bool {
    !is_private(*address) && !address.is_loopback()
}

fn listed(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::site::dns::DnsNode;

    use super::CheckState::{Fine, Unknown, Warning};
    use super::Responder::{Nobody, Node, NodeByHttps, OtherServer, Unclear};
    use super::*;

    /// A network with one node for each address. An empty text stands for a node that is down.
    fn network(addresses: &[&str]) -> DnsResponse {
        let node = |address: &&str| DnsNode {
            addresses: Vec::from_iter(address.parse::<IpAddr>()),
            ..DnsNode::default()
        };
        DnsResponse {
            nodes: addresses.iter().map(node).collect(),
            ..DnsResponse::default()
        }
    }

    fn state(nodes: &[&str], answers: &[(&str, Responder)]) -> CheckState {
        let answers: Vec<_> = answers
            .iter()
            .map(|(address, responder)| (address.parse().unwrap(), *responder))
            .collect();
        judge(&answers, "www.example.org", &network(nodes)).state
    }

    const NODE: &str = "203.0.113.1";
    const OTHER: &str = "198.51.100.1";

    #[test]
    fn a_proxy_a_router_or_a_node_that_is_down_raises_no_alarm() {
        assert_eq!(state(&[NODE], &[(OTHER, Node)]), Fine);
        let both_families = [(OTHER, NodeByHttps), ("2001:db8::1", Nobody)];
        assert_eq!(state(&[NODE], &both_families), Fine);
        assert_eq!(state(&[NODE], &[(OTHER, Unclear)]), Unknown);
        assert_eq!(state(&["10.0.0.1"], &[(OTHER, Nobody)]), Unknown);
        assert_eq!(state(&[NODE, ""], &[(OTHER, Nobody)]), Unknown);
        assert_eq!(state(&[NODE], &[("127.0.1.1", Nobody)]), Unknown);
    }

    #[test]
    fn another_server_or_silence_that_nothing_explains_is_a_warning() {
        assert_eq!(state(&[NODE], &[(OTHER, Nobody)]), Warning);
        assert_eq!(state(&["10.0.0.1"], &[("10.0.0.2", Nobody)]), Warning);
        let forgotten_record = [(OTHER, Node), ("2001:db8::1", OtherServer)];
        assert_eq!(state(&["10.0.0.1"], &forgotten_record), Warning);
    }

    #[test]
    fn the_advice_names_all_nodes_or_else_their_name_servers() {
        let mut network = network(&[NODE, "2001:db8::1", NODE]);
        assert_eq!(
            advice("*.a.example", &network).1,
            [
                "*.a.example. A 203.0.113.1",
                "*.a.example. AAAA 2001:db8::1"
            ]
        );
        network.domains.entry("cdn.example".into()).or_default();
        assert_eq!(
            advice("mycdn.example", &network).1,
            ["mycdn.example. CNAME cdn.example."]
        );
        assert!(advice("www.cdn.example", &network).1.is_empty());
    }
}
