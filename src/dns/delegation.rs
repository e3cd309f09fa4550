//! Checks that the rest of DNS leads to the name servers, and says which records are missing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::address::is_private;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use gossip_cdn_schema::site::dns::{DelegationResponse, DnsNode, DnsProblem, DnsResponse};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::{Error, Service};
use hickory_proto::rr::rdata::NS;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use crate::domain::Domain;
use crate::records::{challenge_name, name_of};
use crate::resolver::{Recursion, addresses_of, ask_any, resolve};
use crate::steering::check_families;
use crate::{Dns, has_challenges_delegated};

/// The most names of sites that are checked at once.
const MAX_CONCURRENT_CHECKS: usize = 32;

impl Dns {
    /// Checks all domains, and the names of all sites, as this machine sees them. It may take
    /// several seconds.
    pub async fn check_delegation(
        &self,
        service: &Service,
        ready: &Ready,
    ) -> Result<DelegationResponse, Error> {
        let Some((first_domain, _)) = service.owner_settings()?.domains.pop_first() else {
            return Ok(DelegationResponse::default());
        };
        let state = self.describe(service, ready).await?;

        let domain_checks = state
            .domains
            .iter()
            .map(|(name, settings)| check_domain(name, settings, &state.nodes));
        let host_checks = stream::iter(service.sites.by_domain().into_keys())
            .map(async |host| check_host(service, &host, &first_domain, &state).await)
            .buffered(MAX_CONCURRENT_CHECKS);
        let (domain_problems, host_problems) =
            tokio::join!(join_all(domain_checks), host_checks.concat());

        let mut problems = check_nodes(&state);
        problems.extend(check_families(&state.nodes));
        problems.extend(domain_problems.into_iter().flatten());
        problems.extend(host_problems);
        Ok(DelegationResponse {
            domains: state.domains.keys().cloned().collect(),
            problems,
        })
    }
}

/// A name server that a domain's settings list.
struct ListedServer {
    name: Name,
    addresses: Vec<IpAddr>,
}

/// Describes a problem whose remedy needs no DNS records.
fn problem(detail: String, remedy: &str) -> DnsProblem {
    problem_with_records(detail, remedy, Vec::new())
}

/// Describes a problem whose remedy is to create `records`, which are lines of a zone file.
fn problem_with_records(detail: String, remedy: &str, records: Vec<String>) -> DnsProblem {
    DnsProblem {
        detail,
        remedy: remedy.to_owned(),
        records,
    }
}

/// Checks that enough nodes run a name server, and that each zone to which clients are steered has
/// a usable node.
fn check_nodes(state: &DnsResponse) -> Vec<DnsProblem> {
    let mut problems = Vec::new();
    let name_servers = state.nodes.iter().filter(|node| node.name_server).count();
    if name_servers < state.nodes.len().min(2) {
        problems.push(problem(
            "too few nodes run a name server".to_owned(),
            "start two or three nodes with --dns",
        ));
    }

    let zones: BTreeSet<&String> = state
        .domains
        .values()
        .flat_map(|domain| domain.networks.values().flatten())
        .collect();
    for zone in zones {
        let has_usable_node = state
            .nodes
            .iter()
            .any(|node| node.zone.as_ref() == Some(zone) && node.left_out.is_none());
        if !has_usable_node {
            problems.push(problem(
                format!(
                    "no node of the zone {zone} is in the answers, so its clients go to another"
                ),
                "see `gossip-cdn dns ls`, and the nodes' --zone",
            ));
        }
    }
    problems
}

/// Checks that a domain is valid and delegated, that its name servers answer, and that visitors can
/// reach the nodes.
async fn check_domain(name: &str, settings: &DomainSettings, nodes: &[DnsNode]) -> Vec<DnsProblem> {
    let domain = match Domain::new(name, settings, &[]) {
        Ok(domain) => domain,
        Err(why) => {
            return vec![problem(
                format!("{name} is not served: {why}"),
                "correct it with `gossip-cdn dns set`",
            )];
        }
    };
    let server_names: BTreeSet<Name> = settings
        .name_servers
        .iter()
        .filter_map(|server| name_of(server))
        .collect();
    let lookups = server_names.iter().map(|server| locate(&domain, server));
    let (delegated, servers) = tokio::join!(delegated_to(&domain.apex), join_all(lookups));

    let mut problems = Vec::new();
    for warning in &domain.warnings {
        problems.push(problem(
            format!("in {name}, {warning}"),
            "correct it with `gossip-cdn dns set` or `dns apply`",
        ));
    }
    if delegated.as_ref() != Some(&server_names) {
        problems.push(wrong_delegation(name, &domain, delegated, &servers));
    }
    problems.extend(check_servers(name, &domain, &servers, nodes).await);

    let has_public_server = servers.iter().any(|server| has_public(&server.addresses));
    let has_public_node = nodes.iter().any(|node| has_public(&node.addresses));
    if has_public_server && !has_public_node {
        problems.push(problem(
            format!("{name} leads only to private addresses"),
            "start the nodes with --public-address",
        ));
    }
    problems
}

/// Returns whether any of the addresses can be reached from the Internet.
fn has_public(addresses: &[IpAddr]) -> bool {
    addresses
        .iter()
        .any(|address| !is_private(*address) && !address.is_loopback())
}

/// Describes a domain that is not delegated to exactly its `servers`, and lists the records that
/// its parent needs. `delegated` is what the parent says, or `None` if it cannot be asked.
fn wrong_delegation(
    name: &str,
    domain: &Domain,
    delegated: Option<BTreeSet<Name>>,
    servers: &[ListedServer],
) -> DnsProblem {
    let detail = match delegated {
        None => format!("the name servers above {name} cannot be asked from this node"),
        Some(actual) if actual.is_empty() => format!("{name} is not delegated"),
        Some(actual) => {
            let actual: Vec<String> = actual.iter().map(Name::to_ascii).collect();
            format!("{name} is delegated to {}", actual.join(" and "))
        }
    };

    let mut records: Vec<String> = servers
        .iter()
        .map(|server| format!("{name}. NS {}", server.name.to_ascii()))
        .collect();
    // A name server within the domain needs glue records.
    for server in servers {
        if domain.apex.zone_of(&server.name) {
            records.extend(address_records(&server.name, &server.addresses));
        }
    }
    problem_with_records(
        detail,
        "the domain above it needs these records, at your DNS provider or registrar",
        records,
    )
}

/// Checks that each name server of a domain has an address, and answers for the domain there.
async fn check_servers(
    name: &str,
    domain: &Domain,
    servers: &[ListedServer],
    nodes: &[DnsNode],
) -> Vec<DnsProblem> {
    let answers = join_all(servers.iter().map(|server| serves_domain(server, domain))).await;
    // For a server without an address, suggest a node that runs a name server and is not listed.
    let mut spare_nodes = nodes
        .iter()
        .filter(|node| node.name_server && !is_listed(node, servers));

    let mut problems = Vec::new();
    for (listed, has_answered) in servers.iter().zip(answers) {
        let server = &listed.name;
        let addresses = &listed.addresses;
        if addresses.is_empty() {
            let records = match spare_nodes.next() {
                Some(node) => address_records(server, &node.addresses),
                None => Vec::new(),
            };
            problems.push(problem_with_records(
                format!("the name server {server} has no address"),
                "give it that of a node with --dns",
                records,
            ));
        } else if !has_answered {
            problems.push(problem(
                format!("the name server {server} does not answer for {name} at {addresses:?}"),
                "start that node with --dns, and open its port 53 for UDP and TCP",
            ));
        }
    }
    problems
}

/// Returns whether one of the name servers has an address of this node.
fn is_listed(node: &DnsNode, servers: &[ListedServer]) -> bool {
    servers
        .iter()
        .flat_map(|server| &server.addresses)
        .any(|address| node.addresses.contains(address))
}

/// Returns whether `server` serves the domain as a node does, by asking it for a record that only
/// nodes have.
async fn serves_domain(server: &ListedServer, domain: &Domain) -> bool {
    let (name, data) = domain.distinctive_record();
    let kind = data.record_type();
    let Some(response) = ask_any(&server.addresses, &name, kind, Recursion::Forbidden).await else {
        return false;
    };
    response.answers.iter().any(|record| record.data == data)
}

/// Finds the addresses of a name server: in the domain's own records if it is within the domain,
/// and otherwise through the machine's resolver.
async fn locate(domain: &Domain, server: &Name) -> ListedServer {
    let addresses = if domain.apex.zone_of(server)
        && let Some(entry) = domain.find(server)
    {
        entry.fixed.iter().filter_map(RData::ip_addr).collect()
    } else {
        addresses_of(server).await
    };
    ListedServer {
        name: server.clone(),
        addresses,
    }
}

/// Formats an A or AAAA record for each address, as lines of a zone file.
fn address_records(name: &Name, addresses: &[IpAddr]) -> Vec<String> {
    addresses
        .iter()
        .map(|address| {
            let kind = RData::from(*address).record_type();
            format!("{} {kind} {address}", name.to_ascii())
        })
        .collect()
}

/// Asks the name servers of the parent zone to which name servers a domain is delegated. Returns
/// `None` if they cannot be asked.
async fn delegated_to(apex: &Name) -> Option<BTreeSet<Name>> {
    // The parent zone is the closest ancestor that has name servers.
    for labels in (0..apex.iter().len()).rev() {
        let ancestor = apex.trim_to(labels);
        let response = resolve(&ancestor, RecordType::NS).await?;
        let parent_servers = servers_in(response.answers.iter(), &ancestor);
        if parent_servers.is_empty() {
            continue;
        }

        let lookups = parent_servers.iter().map(addresses_of);
        let addresses = join_all(lookups).await.concat();
        let referral = ask_any(&addresses, apex, RecordType::NS, Recursion::Forbidden).await?;
        return Some(servers_in(referral.all_sections(), apex));
    }
    None
}

/// Returns the targets of the NS records for `domain` among `records`.
fn servers_in<'a>(records: impl Iterator<Item = &'a Record>, domain: &Name) -> BTreeSet<Name> {
    let mut servers = BTreeSet::new();
    for record in records {
        if record.name == *domain
            && let RData::NS(NS(server)) = &record.data
        {
            servers.insert(server.clone());
        }
    }
    servers
}

/// Checks the host name of a site. A name outside the owner's domains needs CNAME records that lead
/// into one of them, and `target` is the domain to suggest.
async fn check_host(
    service: &Service,
    host: &str,
    target: &str,
    state: &DnsResponse,
) -> Vec<DnsProblem> {
    let Some(name) = name_of(host) else {
        return Vec::new();
    };
    if is_in_own_domain(&name, state) || name.is_localhost() {
        return Vec::new();
    }
    let (is_steered, is_apex, has_challenges) = tokio::join!(
        leads_to_own_domain(&name, state),
        is_zone_apex(&name),
        has_challenges_delegated(service, host)
    );

    let mut problems = Vec::new();
    let lacks_cname = !is_steered && !is_apex;
    // A certificate for a wildcard, or for a name that does not lead to the nodes yet, can only be
    // obtained with an ACME challenge in DNS.
    if !has_challenges && (name.is_wildcard() || lacks_cname) {
        let record = challenge_name(host)
            .map(|name| format!("{} CNAME _acme-challenge.{target}.", name.to_ascii()));
        problems.push(problem_with_records(
            format!("the name servers cannot prove {host} to a certificate authority"),
            "for a wildcard certificate, or for one before the visitors come, create this record",
            Vec::from_iter(record),
        ));
    }

    let detail = format!("{host} does not lead to the name servers");
    if is_apex {
        problems.push(problem(
            detail,
            "a bare domain cannot have a CNAME, so delegate all of it, or use your provider's \
             ALIAS record",
        ));
    } else if lacks_cname {
        problems.push(problem_with_records(
            detail,
            "to send its visitors to the nodes, create this record",
            vec![format!("{host}. CNAME {target}.")],
        ));
    }
    problems
}

/// Returns whether a name is within one of the owner's domains.
fn is_in_own_domain(name: &Name, state: &DnsResponse) -> bool {
    state
        .domains
        .keys()
        .filter_map(|domain| name_of(domain))
        .any(|apex| apex.zone_of(name))
}

/// Returns whether the lookup of a name's address passes through one of the owner's domains.
async fn leads_to_own_domain(name: &Name, state: &DnsResponse) -> bool {
    let Some(response) = resolve(name, RecordType::A).await else {
        return false;
    };
    response
        .all_sections()
        .any(|record| is_in_own_domain(&record.name, state))
}

/// Returns whether a name has an SOA record of its own, as a bare domain does.
async fn is_zone_apex(name: &Name) -> bool {
    let Some(response) = resolve(name, RecordType::SOA).await else {
        return false;
    };
    response
        .answers
        .iter()
        .any(|record| record.name == *name && record.record_type() == RecordType::SOA)
}
