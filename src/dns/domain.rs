//! A domain whose settings have passed the checks, with all names that exist in it.
//!
//! 1. The domain itself and the names of sites within it lead to the nodes, unless they have a
//!    fixed address or alias.
//! 2. Every ancestor of a name exists too, because a resolver may conclude from NXDOMAIN that
//!    nothing is below (RFC 8020).

use std::collections::HashMap;

use gossip_cdn_protocol::model::layout::MAX_ZONE;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use hickory_proto::rr::rdata::{NS, SOA};
use hickory_proto::rr::{Name, RData, RecordType};
use ipnet::IpNet;

use crate::challenges::challenge_name;
use crate::records::{self, host_name, name_of};

/// For how many seconds a resolver may keep the addresses of nodes, or the absence of a name.
pub(crate) const SHORT_TTL: u32 = 30;
/// Most name servers of a domain. Many registries allow no more.
const MAX_NAME_SERVERS: usize = 8;

pub(crate) struct Domain {
    pub(crate) apex: Name,
    pub(crate) soa: RData,
    /// Ranges of client addresses, each with its zones.
    pub(crate) networks: Vec<(IpNet, Vec<String>)>,
    names: HashMap<Name, Entry>,
}

/// What a name has.
#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) fixed: Vec<RData>,
    /// Whether it has the addresses of nodes.
    pub(crate) is_steered: bool,
    /// Whether it has the pending challenges of all nodes.
    pub(crate) has_challenges: bool,
}

impl Entry {
    pub(crate) fn has(&self, kind: RecordType) -> bool {
        self.fixed.iter().any(|data| data.record_type() == kind)
    }

    fn has_address(&self) -> bool {
        self.has(RecordType::A) || self.has(RecordType::AAAA)
    }
}

impl Domain {
    /// Checks the settings of a domain. `hosts` are the names of all sites. The error says what is
    /// wrong.
    pub(crate) fn new(
        name: &str,
        settings: &DomainSettings,
        hosts: &[String],
    ) -> Result<Self, String> {
        let apex = host_name(name)?;
        let servers = settings
            .name_servers
            .iter()
            .map(|server| host_name(server))
            .collect::<Result<Vec<_>, _>>()?;
        let Some(first) = servers
            .first()
            .filter(|_| servers.len() <= MAX_NAME_SERVERS)
        else {
            return Err(format!(
                "it needs the host names of 1 to {MAX_NAME_SERVERS} name servers (--ns)"
            ));
        };
        // No secondary copies the domain, so its serial number and its timers mean nothing. These
        // are the usual ones.
        let contact = apex
            .prepend_label("hostmaster")
            .map_err(|_| "its name is too long")?;
        let soa = RData::SOA(SOA::new(
            first.clone(),
            contact,
            1,
            86_400,
            7200,
            3_600_000,
            SHORT_TTL,
        ));
        let networks = settings
            .networks
            .iter()
            .map(|(range, zones)| network(range, zones))
            .collect::<Result<_, _>>()?;
        let mut domain = Self {
            apex: apex.clone(),
            soa: soa.clone(),
            networks,
            names: HashMap::new(),
        };
        domain.add(&apex, soa)?;
        for line in &settings.records {
            let added =
                records::parse(line, name).and_then(|(owner, data)| domain.add(&owner, data));
            added.map_err(|why| format!("the record {line:?} is wrong: {why}"))?;
        }
        for server in servers {
            if apex.zone_of(&server) && !domain.names.get(&server).is_some_and(Entry::has_address) {
                return Err(format!(
                    "a name server is within it, so it needs the record \"{server} A ADDRESS\""
                ));
            }
            domain.add(&apex, RData::NS(NS(server)))?;
        }
        for host in hosts.iter().map(String::as_str).chain([name]) {
            domain.steer(host);
        }
        Ok(domain)
    }

    /// What a name within the domain has; `None` if it does not exist. Wildcards apply as in RFC
    /// 4592 section 3.3.
    pub(crate) fn find(&self, name: &Name) -> Option<&Entry> {
        self.names.get(name).or_else(|| {
            // From the top, so that a name with many labels costs no more than one with few.
            let mut ancestors =
                (self.apex.iter().len() + 1..=name.iter().len()).map(|labels| name.trim_to(labels));
            self.names.get(
                &ancestors
                    .find(|ancestor| !self.names.contains_key(ancestor))?
                    .into_wildcard(),
            )
        })
    }

    fn add(&mut self, name: &Name, data: RData) -> Result<(), String> {
        let entry = self.entry(name);
        if !entry.fixed.contains(&data) {
            entry.fixed.push(data);
        }
        let is_ambiguous = entry.has(RecordType::CNAME) && entry.fixed.len() > 1;
        if is_ambiguous {
            Err(
                "a name with a CNAME can have no other record, and the domain itself can have no \
                 CNAME"
                    .to_owned(),
            )
        } else {
            Ok(())
        }
    }

    fn steer(&mut self, host: &str) {
        let Some(name) = name_of(host).filter(|name| self.apex.zone_of(name)) else {
            return;
        };
        let entry = self.entry(&name);
        entry.is_steered = !entry.has_address();
        if let Some(name) = challenge_name(host) {
            self.entry(&name).has_challenges = true;
        }
    }

    fn entry(&mut self, name: &Name) -> &mut Entry {
        for labels in self.apex.iter().len()..name.iter().len() {
            self.names.entry(name.trim_to(labels)).or_default();
        }
        self.names.entry(name.clone()).or_default()
    }
}

fn network(range: &str, zones: &[String]) -> Result<(IpNet, Vec<String>), String> {
    let parsed: IpNet = range
        .parse()
        .map_err(|_| format!("{range:?} is not a range of addresses, such as 10.1.0.0/16"))?;
    if parsed.trunc().to_string() != range {
        Err(format!("write the range {range} as {}", parsed.trunc()))
    } else if zones.is_empty()
        || !zones
            .iter()
            .all(|zone| (1..=MAX_ZONE).contains(&zone.len()))
    {
        Err(format!(
            "the range {range} needs the names of one or more zones"
        ))
    } else {
        Ok((parsed, zones.to_vec()))
    }
}
