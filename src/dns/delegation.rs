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

use crate::challenges::challenge_name;
use crate::domain::Domain;
use crate::records::name_of;
use crate::resolver::{Recursion, addresses_of, ask_any, resolve};
use crate::{Dns, has_challenges_delegated};

/// So many names of sites are checked at once.
const AT_ONCE: usize = 32;

impl Dns {
    /// Checks all domains, and the names of all sites, as this machine sees them. It may take
    /// several seconds.
    pub async fn check_delegation(
        &self,
        service: &Service,
        ready: &Ready,
    ) -> Result<DelegationResponse, Error> {
        let Some((first, _)) = service.owner_settings()?.domains.pop_first() else {
            return Ok(DelegationResponse::default());
        };
        let state = self.describe(service, ready).await?;
        let DnsResponse { domains, nodes } = &state;
        let of_domains = join_all(
            domains
                .iter()
                .map(|(name, settings)| check_domain(name, settings, nodes)),
        );
        let hosts = stream::iter(service.sites.by_domain().into_keys());
        let of_hosts = hosts
            .map(async |host| check_host(service, &host, &first, &state).await)
            .buffered(AT_ONCE)
            .concat();
        let (of_domains, of_hosts) = tokio::join!(of_domains, of_hosts);
        let problems = check_nodes(&state)
            .into_iter()
            .chain(of_domains.into_iter().flatten())
            .chain(of_hosts)
            .collect();
        Ok(DelegationResponse {
            domains: domains.keys().cloned().collect(),
            problems,
        })
    }
}

fn problem(detail: String, remedy: &str, records: impl IntoIterator<Item = String>) -> DnsProblem {
    DnsProblem {
        detail,
        remedy: remedy.to_owned(),
        records: records.into_iter().collect(),
    }
}

fn check_nodes(DnsResponse { domains, nodes }: &DnsResponse) -> Vec<DnsProblem> {
    let mut problems = Vec::new();
    if nodes.iter().filter(|node| node.name_server).count() < nodes.len().min(2) {
        problems.push(problem(
            "too few nodes run a name server".to_owned(),
            "start two or three nodes with --dns",
            [],
        ));
    }
    let zones = BTreeSet::from_iter(
        domains
            .values()
            .flat_map(|domain| domain.networks.values().flatten()),
    );
    for zone in zones.into_iter().filter(|zone| {
        !nodes
            .iter()
            .any(|node| node.zone.as_ref() == Some(zone) && node.left_out.is_none())
    }) {
        let detail =
            format!("no node of the zone {zone} is in the answers, so its clients go to another");
        problems.push(problem(
            detail,
            "see `gossip-cdn dns ls`, and the nodes' --zone",
            [],
        ));
    }
    problems
}

async fn check_domain(name: &str, settings: &DomainSettings, nodes: &[DnsNode]) -> Vec<DnsProblem> {
    let domain = match Domain::new(name, settings, &[]) {
        Ok(domain) => domain,
        Err(why) => {
            return vec![problem(
                format!("{name} is not served: {why}"),
                "correct it with `gossip-cdn dns set`",
                [],
            )];
        }
    };
    let servers = BTreeSet::from_iter(
        settings
            .name_servers
            .iter()
            .filter_map(|server| name_of(server)),
    );
    let (delegated, addresses) = tokio::join!(
        delegated_to(&domain.apex),
        join_all(servers.iter().map(|server| locate(&domain, server)))
    );
    let mut problems = Vec::new();
    if delegated.as_ref() != Some(&servers) {
        let detail = match delegated {
            None => format!("the name servers above {name} cannot be asked from this node"),
            Some(found) if found.is_empty() => format!("{name} is not delegated"),
            Some(found) => format!(
                "{name} is delegated to {}",
                Vec::from_iter(found.iter().map(Name::to_ascii)).join(" and ")
            ),
        };
        let within = servers
            .iter()
            .zip(&addresses)
            .filter(|(server, _)| domain.apex.zone_of(server));
        let glue = within.flat_map(|(server, addresses)| address_records(server, addresses));
        let records = servers
            .iter()
            .map(|server| format!("{name}. NS {}", server.to_ascii()))
            .chain(glue);
        problems.push(problem(
            detail,
            "the domain above it needs these records, at your DNS provider or registrar",
            records,
        ));
    }
    let known = addresses.concat();
    let mut unnamed = nodes.iter().filter(|node| {
        node.name_server && !node.addresses.iter().any(|address| known.contains(address))
    });
    let responses = join_all(addresses.iter().map(|addresses| {
        ask_any(
            addresses,
            &domain.apex,
            RecordType::SOA,
            Recursion::Forbidden,
        )
    }));
    for ((server, addresses), response) in servers.iter().zip(&addresses).zip(responses.await) {
        if addresses.is_empty() {
            let records = unnamed
                .next()
                .into_iter()
                .flat_map(|node| address_records(server, &node.addresses));
            problems.push(problem(
                format!("the name server {server} has no address"),
                "give it that of a node with --dns",
                records,
            ));
        } else if !response.is_some_and(|response| {
            response
                .answers
                .iter()
                .any(|record| record.data == domain.soa)
        }) {
            let detail =
                format!("the name server {server} does not answer for {name} at {addresses:?}");
            problems.push(problem(
                detail,
                "start that node with --dns, and open its port 53 for UDP and TCP",
                [],
            ));
        }
    }
    let is_public = |address: &IpAddr| !is_private(*address) && !address.is_loopback();
    if known.iter().any(is_public) && !nodes.iter().flat_map(|node| &node.addresses).any(is_public)
    {
        problems.push(problem(
            format!("{name} leads only to private addresses"),
            "start the nodes with --public-address",
            [],
        ));
    }
    problems
}

/// The addresses of a name server of the domain.
async fn locate(domain: &Domain, server: &Name) -> Vec<IpAddr> {
    match domain.find(server).filter(|_| domain.apex.zone_of(server)) {
        Some(entry) => entry.fixed.iter().filter_map(RData::ip_addr).collect(),
        None => addresses_of(server).await,
    }
}

fn address_records(name: &Name, addresses: &[IpAddr]) -> Vec<String> {
    addresses
        .iter()
        .map(|address| {
            format!(
                "{} {} {address}",
                name.to_ascii(),
                RData::from(*address).record_type()
            )
        })
        .collect()
}

/// The name servers of a domain according to those of its parent; `None` if these cannot be asked.
async fn delegated_to(apex: &Name) -> Option<BTreeSet<Name>> {
    for parent in (0..apex.iter().len())
        .rev()
        .map(|labels| apex.trim_to(labels))
    {
        let servers = servers_in(
            resolve(&parent, RecordType::NS).await?.answers.iter(),
            &parent,
        );
        if !servers.is_empty() {
            let addresses = join_all(servers.iter().map(addresses_of)).await.concat();
            return Some(servers_in(
                ask_any(&addresses, apex, RecordType::NS, Recursion::Forbidden)
                    .await?
                    .all_sections(),
                apex,
            ));
        }
    }
    None
}

fn servers_in<'a>(records: impl Iterator<Item = &'a Record>, domain: &Name) -> BTreeSet<Name> {
    let server = |record: &Record| {
        if let RData::NS(NS(server)) = &record.data {
            Some(server.clone())
        } else {
            None
        }
    };
    records
        .filter(|record| record.name == *domain)
        .filter_map(server)
        .collect()
}

/// Checks the name of a site. If it is outside all domains, it should be an alias of one, such as
/// `target`.
async fn check_host(
    service: &Service,
    host: &str,
    target: &str,
    DnsResponse { domains, .. }: &DnsResponse,
) -> Vec<DnsProblem> {
    let is_ours = |name: &Name| {
        domains
            .keys()
            .filter_map(|domain| name_of(domain))
            .any(|apex| apex.zone_of(name))
    };
    let Some(name) = name_of(host).filter(|name| !is_ours(name) && !name.is_localhost()) else {
        return Vec::new();
    };
    let (response, start, has_challenges) = tokio::join!(
        resolve(&name, RecordType::A),
        resolve(&name, RecordType::SOA),
        has_challenges_delegated(service, host)
    );
    let is_steered = response
        .is_some_and(|response| response.all_sections().any(|record| is_ours(&record.name)));
    let is_bare = start.is_some_and(|start| {
        start
            .answers
            .iter()
            .any(|record| record.name == name && record.record_type() == RecordType::SOA)
    });
    let mut problems = Vec::new();
    if !has_challenges && (name.is_wildcard() || !is_steered && !is_bare) {
        let detail = format!("the name servers cannot prove {host} to a certificate authority");
        let record = challenge_name(host)
            .map(|name| format!("{} CNAME _acme-challenge.{target}.", name.to_ascii()));
        problems.push(problem(
            detail,
            "for a wildcard certificate, or for one before the visitors come, create this record",
            record,
        ));
    }
    let detail = format!("{host} does not lead to the name servers");
    if is_bare {
        problems.push(problem(
            detail,
            "a bare domain cannot have a CNAME, so delegate all of it, or use your provider's \
             ALIAS record",
            [],
        ));
    } else if !is_steered {
        problems.push(problem(
            detail,
            "to send its visitors to the nodes, create this record",
            [format!("{host}. CNAME {target}.")],
        ));
    }
    problems
}
