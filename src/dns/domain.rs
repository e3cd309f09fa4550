//! A domain whose settings have passed the checks, with all names that exist in it.
//!
//! 1. The domain itself, and the names of sites and of the API within it, lead to the nodes, unless
//!    they have a fixed address or alias.
//! 2. Every ancestor of a name exists too, because a resolver may conclude from NXDOMAIN that
//!    nothing is below (RFC 8020).
//! 3. A record that is not served as it is written has a warning.

use std::collections::{HashMap, HashSet};

use gossip_cdn_protocol::model::layout::MAX_ZONE;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use hickory_proto::rr::rdata::{CNAME, NS, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use ipnet::IpNet;

use crate::records::{challenge_name, host_name, marker, name_of};
use crate::zone_file::{DEFAULT_TTL, FixedRecord, read_record};

/// For how many seconds a resolver may keep the addresses of nodes, or the absence of a name.
pub(crate) const SHORT_TTL: u32 = 30;
/// The most name servers of a domain. Registries allow no more.
const MAX_NAME_SERVERS: usize = 13;

/// A domain for which the name servers are authoritative.
pub(crate) struct Domain {
    pub(crate) apex: Name,
    pub(crate) soa: RData,
    /// Ranges of client addresses, each with its zones.
    pub(crate) networks: Vec<(IpNet, Vec<String>)>,
    /// What is not served as the operator may expect, and why.
    pub(crate) warnings: Vec<String>,
    names: HashMap<Name, Entry>,
}

/// The records of one name.
#[derive(Default)]
pub(crate) struct Entry {
    /// The records from the settings, and the SOA and NS records.
    pub(crate) fixed: Vec<RData>,
    /// The lowest TTL among the fixed records of each type, which all of them get (RFC 2181 section
    /// 5.2).
    ttls: HashMap<RecordType, u32>,
    /// Whether it has the addresses of nodes.
    pub(crate) is_steered: bool,
    /// If only some nodes serve it: the host name that they have in their configuration.
    pub(crate) configured_host: Option<String>,
    /// Whether it has the pending challenges of all nodes.
    pub(crate) has_challenges: bool,
}

/// Which nodes serve a host name of the API.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedBy {
    AllNodes,
    ConfiguredNodes,
}

/// A name at which the domain's own data ends.
pub(crate) enum Cut<'a> {
    /// Other name servers have this name, and all below it.
    Delegation(Name, &'a Entry),
    /// The names below this one are aliases (RFC 6672).
    Dname(Name, &'a Entry),
}

impl Entry {
    pub(crate) fn has(&self, kind: RecordType) -> bool {
        self.ttls.contains_key(&kind)
    }

    fn has_address(&self) -> bool {
        self.has(RecordType::A) || self.has(RecordType::AAAA)
    }

    /// Returns this entry's fixed records of one type. They get the name `name`, which an entry
    /// does not know itself, and which differs from query to query for a wildcard.
    pub(crate) fn records(&self, name: &Name, kind: RecordType) -> Vec<Record> {
        let Some(&ttl) = self.ttls.get(&kind) else {
            return Vec::new();
        };
        self.fixed
            .iter()
            .filter(|data| data.record_type() == kind)
            .map(|data| Record::from_rdata(name.clone(), ttl, data.clone()))
            .collect()
    }

    /// Adds a fixed record, unless it is there already. All records of its type get the lowest of
    /// their TTLs.
    fn insert(&mut self, ttl: u32, data: RData) {
        let lowest = self.ttls.entry(data.record_type()).or_insert(ttl);
        *lowest = ttl.min(*lowest);
        if !self.fixed.contains(&data) {
            self.fixed.push(data);
        }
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
        let records = read_records(&settings.records, &host_name(name)?)?;
        Self::with_records(name, settings, &records, hosts)
    }

    /// Builds a domain as [`Self::new`] does, but with `records` instead of those in `settings`.
    pub(crate) fn with_records(
        name: &str,
        settings: &DomainSettings,
        records: &[FixedRecord],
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
        let networks = settings
            .networks
            .iter()
            .map(|(range, zones)| parse_network(range, zones))
            .collect::<Result<_, _>>()?;
        let default_soa = default_soa(&apex, &settings.name_servers[0])?;
        let given_soa = records.iter().find(|soa| soa.kind() == RecordType::SOA);
        let soa = given_soa.unwrap_or(&default_soa);

        let mut domain = Self {
            apex: apex.clone(),
            soa: soa.data.clone(),
            networks,
            warnings: Vec::new(),
            names: HashMap::new(),
        };
        // The SOA record comes first, and may be the default one. Adding a given one again does no
        // harm.
        for record in [soa].into_iter().chain(records) {
            domain.add(record).map_err(|why| record.remark(why))?;
        }
        for server in servers {
            let has_glue = domain.names.get(&server).is_some_and(Entry::has_address);
            if apex.zone_of(&server) && !has_glue {
                return Err(format!(
                    "a name server is within it, so it needs the record `{server} A ADDRESS`"
                ));
            }
            let server = RData::NS(NS(server));
            domain.entry(&apex).insert(DEFAULT_TTL, server);
        }
        domain.warnings = domain.warnings_about(records);

        for host in hosts {
            domain.steer_site(host);
        }
        domain.steer(name, None);
        Ok(domain)
    }

    /// Returns the delegation or the DNAME record that takes `name` out of the domain's own data,
    /// if any. Of several, returns the one nearest to the apex. A delegation includes its own name,
    /// and a DNAME record does not.
    pub(crate) fn cut_above(&self, name: &Name) -> Option<Cut<'_>> {
        for labels in self.apex.iter().len()..=name.iter().len() {
            let ancestor = name.trim_to(labels);
            // If an ancestor does not exist, nothing below it does, so there is no cut.
            let entry = self.names.get(&ancestor)?;
            if entry.has(RecordType::NS) && ancestor != self.apex {
                return Some(Cut::Delegation(ancestor, entry));
            }
            if entry.has(RecordType::DNAME) && ancestor != *name {
                return Some(Cut::Dname(ancestor, entry));
            }
        }
        None
    }

    /// Returns the glue for some records: the addresses of those name servers among them that are
    /// within the domain.
    pub(crate) fn glue(&self, records: &[Record]) -> Vec<Record> {
        let mut glue = Vec::new();
        for record in records {
            if let RData::NS(NS(server)) = &record.data
                && let Some(entry) = self.names.get(server)
            {
                glue.extend(entry.records(server, RecordType::A));
                glue.extend(entry.records(server, RecordType::AAAA));
            }
        }
        glue
    }

    /// Returns a record that tells our name servers from others: the TXT record with the
    /// [`marker`], which is served at `_acme-challenge` of the domain.
    ///
    /// If a delegation, a DNAME or a CNAME hides that name, returns the SOA record. That proves
    /// less, because the provider from which a zone file came has the same one.
    pub(crate) fn distinctive_record(&self) -> (Name, RData) {
        let is_hidden =
            |name: &Name| self.cut_above(name).is_some() || self.names[name].has(RecordType::CNAME);
        if let Some(name) = challenge_name(self.apex.to_ascii().trim_end_matches('.'))
            && !is_hidden(&name)
            && let Ok(text) = TXT::try_from(marker(&self.apex))
        {
            return (name, RData::TXT(text));
        }
        (self.apex.clone(), self.soa.clone())
    }

    /// Looks up a name within the domain. Returns `None` if it does not exist. Wildcards apply as
    /// in RFC 4592 section 3.3. Cuts are not considered.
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

    /// Adds a fixed record. Fails if its name cannot have it.
    fn add(&mut self, record: &FixedRecord) -> Result<(), &'static str> {
        use RecordType::{CNAME, DNAME, DS, NS, SOA};

        let kind = record.kind();
        let is_apex = record.name == self.apex;
        // `self.soa` already holds the first SOA record that was given. Any other one is refused.
        let is_own_soa = is_apex && record.data == self.soa;
        if kind == SOA && !is_own_soa {
            return Err("a domain has one SOA record, whose name is the domain itself");
        }
        if kind == NS && is_apex {
            return Err("give the domain's own name servers with --ns");
        }
        if kind == DS && is_apex {
            return Err("the domain's own DS record belongs to a signed zone, at the registrar");
        }
        if [NS, DNAME].contains(&kind) && record.name.is_wildcard() {
            return Err("a wildcard can have no NS or DNAME record");
        }
        if kind == DNAME && dname_target(&record.data).is_none() {
            return Err("its data is not a name");
        }

        let entry = self.entry(&record.name);
        entry.insert(record.ttl, record.data.clone());
        // The domain itself always has its SOA record, so this also refuses a CNAME there.
        if entry.has(CNAME) && entry.fixed.len() > 1 {
            return Err(
                "a name with a CNAME can have no other record, and the domain itself can have no \
                 CNAME",
            );
        }
        if entry.records(&record.name, DNAME).len() > 1 {
            return Err("a name can have only one DNAME record");
        }
        Ok(())
    }

    /// Describes those of the domain's records that are not served as they are written.
    fn warnings_about(&self, records: &[FixedRecord]) -> Vec<String> {
        let mut name_servers = HashSet::new();
        for data in self.names.values().flat_map(|entry| &entry.fixed) {
            if let RData::NS(NS(server)) = data {
                name_servers.insert(server);
            }
        }

        let mut warnings = Vec::new();
        for record in records {
            let kind = record.kind();
            let mut warn = |why: String| warnings.push(record.remark(&why));
            match self.cut_above(&record.name) {
                Some(Cut::Delegation(cut, _)) => {
                    // At and below a delegation, only its own records and the addresses of name
                    // servers (glue) are served.
                    let is_glue = kind.is_ip_addr() && name_servers.contains(&record.name);
                    let is_delegation =
                        record.name == cut && matches!(kind, RecordType::NS | RecordType::DS);
                    let is_served = is_glue || is_delegation;
                    if !is_served {
                        warn(format!("it is not served, because {cut} is delegated"));
                    } else if let RData::NS(NS(server)) = &record.data
                        && cut.zone_of(server)
                        && !self.names.get(server).is_some_and(Entry::has_address)
                    {
                        // This name server is within the zone that it serves, so resolvers cannot
                        // find it without glue.
                        warn(format!("resolvers need the record `{server} A ADDRESS`"));
                    }
                }
                Some(Cut::Dname(cut, _)) => {
                    warn(format!("it is not served, because {cut} has a DNAME"));
                }
                None => {}
            }
            // All records of one name and type are served with the lowest of their TTLs.
            let ttl = self.names[&record.name].ttls[&kind];
            if ttl != record.ttl {
                warn(format!(
                    "it gets the TTL {ttl}, which another {kind} record of its name has"
                ));
            }
        }
        warnings
    }

    /// Makes the host name of a site resolve to the nodes, and warns if the domain's records
    /// prevent that. Ignores a host outside the domain.
    fn steer_site(&mut self, host: &str) {
        // All nodes serve a site.
        let configured_host = None;
        let Some(name) = self.steer(host, configured_host) else {
            return;
        };
        let leads_to_nodes = self.names[&name].is_steered && self.cut_above(&name).is_none();
        if !leads_to_nodes {
            self.warnings.push(format!(
                "the site at {host} has a fixed address or is delegated, so the name servers do \
                 not choose its nodes"
            ));
        }
    }

    /// Makes a host name of the API, and the names of buckets below it, resolve to the nodes that
    /// serve it. Ignores a host outside the domain.
    pub(crate) fn steer_api(&mut self, host: &str, served_by: ServedBy) {
        let configured_host = (served_by == ServedBy::ConfiguredNodes).then_some(host);
        let Some(name) = self.steer(host, configured_host) else {
            return;
        };
        let bucket_hosts = format!("*.{host}");
        let entry = &self.names[&name];
        let leads_to_nodes = entry.is_steered && !entry.has(RecordType::CNAME);
        if leads_to_nodes {
            self.steer(&bucket_hosts, configured_host);
            return;
        }
        // The operator has given the name a fixed address or an alias, perhaps of a proxy. The
        // names of buckets become aliases of it, unless their wildcard exists already.
        if let Some(wildcard) = name_of(&bucket_hosts)
            && !self.names.contains_key(&wildcard)
        {
            let alias = RData::CNAME(CNAME(name));
            self.entry(&wildcard).insert(DEFAULT_TTL, alias);
        }
    }

    /// Makes `host` resolve to the nodes, unless it has a fixed address, and serves ACME challenges
    /// for it. Returns it as a DNS name, or `None` if it is outside the domain.
    ///
    /// With `configured_host`, it resolves only to the nodes that have that name in their
    /// configuration. A name that is steered already keeps its nodes.
    fn steer(&mut self, host: &str, configured_host: Option<&str>) -> Option<Name> {
        let name = name_of(host).filter(|name| self.apex.zone_of(name))?;
        let entry = self.entry(&name);
        if !entry.is_steered && !entry.has_address() {
            entry.is_steered = true;
            entry.configured_host = configured_host.map(str::to_owned);
        }
        if let Some(challenge) = challenge_name(host) {
            self.entry(&challenge).has_challenges = true;
        }
        Some(name)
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

/// Reads the stored records of the domain `apex`.
pub(crate) fn read_records(texts: &[String], apex: &Name) -> Result<Vec<FixedRecord>, String> {
    texts.iter().map(|text| read_record(text, apex)).collect()
}

/// Builds the SOA record of a domain that has none. No secondary server copies the domain, so the
/// serial number and the timers mean nothing, and have their usual values.
pub(crate) fn default_soa(apex: &Name, primary: &str) -> Result<FixedRecord, String> {
    let text = format!("@ {DEFAULT_TTL} SOA {primary}. hostmaster 1 1d 2h 1000h {SHORT_TTL}");
    read_record(&text, apex)
}

/// Returns the target in the data of a DNAME record, which hickory-proto does not decode.
pub(crate) fn dname_target(data: &RData) -> Option<Name> {
    let RData::Unknown { rdata, .. } = data else {
        return None;
    };
    Name::from_bytes(&rdata.anything).ok()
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
