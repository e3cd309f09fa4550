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

use crate::records::{self, challenge_name, host_name, name_of};

/// For how many seconds a resolver may keep the addresses of nodes, or the absence of a name.
pub(crate) const SHORT_TTL: u32 = 30;
/// The most name servers of a domain. Many registries allow no more.
const MAX_NAME_SERVERS: usize = 8;

/// A domain for which the name servers are authoritative.
pub(crate) struct Domain {
    pub(crate) apex: Name,
    pub(crate) soa: RData,
    /// Ranges of client addresses, each with its zones.
    pub(crate) networks: Vec<(IpNet, Vec<String>)>,
    names: HashMap<Name, Entry>,
}

/// The records of one name.
#[derive(Default)]
pub(crate) struct Entry {
    /// The records from the settings, and the SOA and NS records.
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
    /// Validates the settings of a domain, and builds its names. `hosts` are the names of all
    /// sites. The error says what is wrong.
    pub(crate) fn new(
        name: &str,
        settings: &DomainSettings,
        hosts: &[String],
    ) -> Result<Self, String> {
        let apex = host_name(name)?;
        let servers: Vec<Name> = settings
            .name_servers
            .iter()
            .map(|server| host_name(server))
            .collect::<Result<_, _>>()?;
        if servers.is_empty() || servers.len() > MAX_NAME_SERVERS {
            return Err(format!(
                "it needs the host names of 1 to {MAX_NAME_SERVERS} name servers (--ns)"
            ));
        }
        let soa = soa_record(&apex, &servers[0])?;
        let networks = settings
            .networks
            .iter()
            .map(|(range, zones)| parse_network(range, zones))
            .collect::<Result<_, _>>()?;

        let mut domain = Self {
            apex: apex.clone(),
            soa: soa.clone(),
            networks,
            names: HashMap::new(),
        };
        domain.add(&apex, soa)?;
        for line in &settings.records {
            records::parse(line, name)
                .and_then(|(owner, data)| domain.add(&owner, data))
                .map_err(|why| format!("the record {line:?} is wrong: {why}"))?;
        }
        for server in servers {
            let has_glue = domain.names.get(&server).is_some_and(Entry::has_address);
            if apex.zone_of(&server) && !has_glue {
                return Err(format!(
                    "a name server is within it, so it needs the record \"{server} A ADDRESS\""
                ));
            }
            domain.add(&apex, RData::NS(NS(server)))?;
        }

        for host in hosts {
            domain.steer(host);
        }
        domain.steer(name);
        Ok(domain)
    }

    /// Looks up a name within the domain. Returns `None` if it does not exist. Wildcards apply as
    /// in RFC 4592 section 3.3.
    pub(crate) fn find(&self, name: &Name) -> Option<&Entry> {
        if let Some(entry) = self.names.get(name) {
            return Some(entry);
        }
        // Walk down from the apex to the first name that does not exist. Only a wildcard in its
        // place can match. In this direction, a name with many labels costs no more than one with
        // few.
        let apex_labels = self.apex.iter().len();
        for labels in apex_labels + 1..=name.iter().len() {
            let ancestor = name.trim_to(labels);
            if !self.names.contains_key(&ancestor) {
                return self.names.get(&ancestor.into_wildcard());
            }
        }
        None
    }

    /// Adds a fixed record, unless the name already has it. Fails if the name then has a CNAME
    /// beside other records.
    fn add(&mut self, name: &Name, data: RData) -> Result<(), String> {
        let entry = self.entry(name);
        if !entry.fixed.contains(&data) {
            entry.fixed.push(data);
        }
        if entry.has(RecordType::CNAME) && entry.fixed.len() > 1 {
            return Err(
                "a name with a CNAME can have no other record, and the domain itself can have no \
                 CNAME"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Makes `host` resolve to the nodes, unless it has a fixed address, and serves ACME challenges
    /// for it. Ignores a host outside the domain.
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

    /// Returns the entry of a name. Creates it if necessary, together with its ancestors up to the
    /// apex.
    fn entry(&mut self, name: &Name) -> &mut Entry {
        for labels in self.apex.iter().len()..name.iter().len() {
            self.names.entry(name.trim_to(labels)).or_default();
        }
        self.names.entry(name.clone()).or_default()
    }
}

/// Builds the SOA record of a domain. No secondary server copies the domain, so the serial number
/// and the timers mean nothing, and have their usual values.
fn soa_record(apex: &Name, primary: &Name) -> Result<RData, String> {
    let contact = apex
        .prepend_label("hostmaster")
        .map_err(|_| "its name is too long")?;
    let serial = 1;
    let refresh = 86_400;
    let retry = 7200;
    let expire = 3_600_000;
    let soa = SOA::new(
        primary.clone(),
        contact,
        serial,
        refresh,
        retry,
        expire,
        SHORT_TTL,
    );
    Ok(RData::SOA(soa))
}

/// Validates a range of client addresses, which must be in its canonical form, and the zones to
/// which it is steered.
fn parse_network(range: &str, zones: &[String]) -> Result<(IpNet, Vec<String>), String> {
    let network: IpNet = range
        .parse()
        .map_err(|_| format!("{range:?} is not a range of addresses, such as 10.1.0.0/16"))?;
    let canonical = network.trunc().to_string();
    if range != canonical {
        return Err(format!("write the range {range} as {canonical}"));
    }
    let has_invalid_zone = zones
        .iter()
        .any(|zone| zone.is_empty() || zone.len() > MAX_ZONE);
    if zones.is_empty() || has_invalid_zone {
        return Err(format!(
            "the range {range} needs the names of one or more zones"
        ));
    }
    Ok((network, zones.to_vec()))
}
