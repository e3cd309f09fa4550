//! Checks and changes the settings of the name servers. The caller has checked that its client is
//! an admin of the network.

use std::collections::{BTreeSet, HashSet};

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_schema::site::dns::{DomainChange, DomainChanged};
use gossip_cdn_service::admin::consequences::Consent;
use gossip_cdn_service::{Error, Service};
use hickory_proto::rr::rdata::NS;
use hickory_proto::rr::{Name, RData, RecordType};

use crate::domain::{Domain, default_soa, read_records};
use crate::records::host_name;
use crate::zone_file::{DEFAULT_TTL, FixedRecord, read_file, read_record};

/// The most bytes of all domains in JSON. They are part of one record.
const MAX_BYTES: usize = 64 << 10;
/// The most records in one change. More would never fit into [`MAX_BYTES`], and take long to check.
const MAX_RECORDS: usize = 5000;

/// Validates the domains in these settings: each by itself, their total size, and that none is
/// within another. An exposed node, which requires no access key and is reachable from other
/// machines, may have no domains.
pub fn check(service: &Service, settings: &OwnerSettings) -> Result<(), Error> {
    let domains = &settings.domains;
    if service.settings.is_exposed && !domains.is_empty() {
        let why = "Anybody who reaches this open node could redirect your visitors. Give it a \
                   root key, or use --closed.";
        return Err(Error::Conflict("open-node", why.to_owned()));
    }
    let json = serde_json::to_vec(domains).map_err(Error::internal)?;
    if json.len() > MAX_BYTES {
        return Err(invalid(format!(
            "The settings of all domains must fit into {MAX_BYTES} bytes, and would have {}.",
            json.len()
        )));
    }

    for (name, domain) in domains {
        Domain::new(name, domain, &[]).map_err(|why| unusable(name, &why))?;
        let parent = domains
            .keys()
            .find(|other| name.ends_with(&format!(".{other}")));
        if let Some(parent) = parent {
            return Err(invalid(format!(
                "The domain {name} is within {parent}. Remove the other one first, with \
                 `gossip-cdn dns rm`."
            )));
        }
    }
    Ok(())
}

/// Adds or changes a domain. Nothing is saved unless the result passes [`check`].
pub async fn change_domain(
    service: &Service,
    consent: &Consent,
    name: &str,
    change: &DomainChange,
) -> Result<DomainChanged, Error> {
    let sites = Vec::from_iter(service.sites.by_domain().into_keys());
    let apply = |settings: &mut OwnerSettings| {
        let domain = settings.domains.entry(name.to_owned()).or_default();
        let changed =
            apply_change(name, domain, change, &sites).map_err(|why| unusable(name, &why))?;
        check(service, settings)?;
        Ok(changed)
    };
    service.change_owner_settings(consent, apply).await
}

/// Applies a change to the settings of the domain `name`. A zone file replaces all records; then
/// single records and ranges are removed, and then others are added. Returns the records that are
/// gone, and warnings.
///
/// Fails if the result is not valid, or if the change removes a record or a range that does not
/// exist. `sites` are the host names of all sites.
fn apply_change(
    name: &str,
    domain: &mut DomainSettings,
    change: &DomainChange,
    sites: &[String],
) -> Result<DomainChanged, String> {
    let apex = host_name(name)?;
    if let Some(servers) = &change.name_servers {
        domain.name_servers.clone_from(servers);
    }
    let mut records = read_records(&domain.records, &apex)?;
    // Reading has normalized the text of each record. Put the stored text back, so that a setup
    // file that has created the record still matches it.
    for (record, stored) in records.iter_mut().zip(&domain.records) {
        record.text.clone_from(stored);
    }
    let old_records = domain.records.clone();
    let mut warnings = Vec::new();
    if let Some(file) = &change.zone_file {
        records = read_file(file, &apex)?;
        if records.is_empty() {
            return Err("the zone file has no records".to_owned());
        }
        let has_ns_option = change.name_servers.is_some();
        warnings = take_name_servers(&mut records, &apex, domain, has_ns_option)?;
        for record in &records {
            if let Some(doubt) = &record.doubt {
                warnings.push(record.remark(doubt));
            }
        }
    }
    // Refuse too many records before the slow checks. They would exceed `MAX_BYTES` anyway.
    if records.len() + change.records.len() > MAX_RECORDS {
        return Err(format!("its records must fit into {MAX_BYTES} bytes"));
    }

    for text in &change.remove {
        // The text is either a range of client addresses or a record.
        if domain.networks.remove(text).is_some() {
            continue;
        }
        let unwanted = read_record(text, &apex)?;
        if !records.iter().any(|record| record.is_same(&unwanted)) {
            return Err(unwanted.remark("there is no such record; see `gossip-cdn dns ls`"));
        }
        records.retain(|record| !record.is_same(&unwanted));
    }
    for added in read_records(&change.records, &apex)? {
        // A record that is added again gets the new TTL, instead of being there twice.
        records.retain(|record| !record.is_same(&added));
        records.push(added);
    }
    domain.networks.extend(change.networks.clone());
    // This validates the result, and so also ensures that there is a name server.
    let checked = Domain::with_records(name, domain, &records, sites)?;
    warnings.extend(checked.warnings);

    // The default SOA record is not stored, so that it goes on following the name servers.
    let soa = default_soa(&apex, &domain.name_servers[0])?;
    records.retain(|record| record.text != soa.text);
    domain.records = records.into_iter().map(|record| record.text).collect();
    let kept = HashSet::<&String>::from_iter(&domain.records);
    let removed = old_records
        .into_iter()
        .filter(|text| !kept.contains(text))
        .collect();
    Ok(DomainChanged { removed, warnings })
}

/// Removes the NS records of the domain itself from the `records` of a zone file, and returns
/// warnings for the operator. What becomes of the file's name servers depends on the case:
///
/// - If the operator has chosen name servers with `--ns` (`has_ns_option`), the file's are dropped.
/// - Otherwise, a domain without name servers gets the file's.
/// - Otherwise, the file's must equal the domain's. A file that a DNS provider has exported names
///   that provider's servers, and would send resolvers back there.
fn take_name_servers(
    records: &mut Vec<FixedRecord>,
    apex: &Name,
    domain: &mut DomainSettings,
    has_ns_option: bool,
) -> Result<Vec<String>, String> {
    let is_apex_ns =
        |record: &mut FixedRecord| record.name == *apex && record.kind() == RecordType::NS;
    let ns_records = Vec::from_iter(records.extract_if(.., is_apex_ns));
    let Some(first) = ns_records.first() else {
        return Ok(Vec::new());
    };
    let mut servers_by_record = Vec::new();
    for record in &ns_records {
        if let RData::NS(NS(server)) = &record.data {
            let server = server.to_lowercase().to_ascii();
            servers_by_record.push((record, server.trim_end_matches('.').to_owned()));
        }
    }

    if has_ns_option {
        let mut warnings = Vec::new();
        for (record, server) in servers_by_record {
            if !domain.name_servers.contains(&server) {
                warnings.push(record.remark(&format!("--ns replaces the name server {server}")));
            }
        }
        return Ok(warnings);
    }

    let mut file_servers = Vec::new();
    for (record, server) in servers_by_record {
        host_name(&server).map_err(|why| record.remark(&why))?;
        if !file_servers.contains(&server) {
            file_servers.push(server);
        }
    }
    if domain.name_servers.is_empty() {
        let warning = first.remark(&format!(
            "the name servers are now {}; unless these are your nodes, name those with --ns",
            file_servers.join(", ")
        ));
        domain.name_servers = file_servers;
        return Ok(vec![warning]);
    }
    if BTreeSet::from_iter(&file_servers) != BTreeSet::from_iter(&domain.name_servers) {
        return Err(first.remark(&format!(
            "the file has other name servers than the domain; keep them with `--ns {}`, or \
             change them with `--ns {}`",
            domain.name_servers.join(","),
            file_servers.join(",")
        )));
    }
    Ok(Vec::new())
}

/// Returns the zone file of a domain. It lacks the names that lead to the nodes, so that applying
/// it changes nothing.
pub fn zone_file_of(service: &Service, name: &str) -> Result<String, Error> {
    let settings = service.owner_settings()?;
    let domain = settings.domains.get(name).ok_or_else(|| no_domain(name))?;
    write_zone_file(name, domain).map_err(|why| unusable(name, &why))
}

/// Formats the settings of the domain `name` as a zone file, with the SOA and NS records first.
fn write_zone_file(name: &str, domain: &DomainSettings) -> Result<String, String> {
    let apex = host_name(name)?;
    let mut records = read_records(&domain.records, &apex)?;
    let primary = domain.name_servers.first().ok_or("it has no name server")?;
    let is_soa = |record: &FixedRecord| record.kind() == RecordType::SOA;
    let soa = match records.iter().position(is_soa) {
        Some(position) => records.remove(position),
        None => default_soa(&apex, primary)?,
    };

    let mut lines = vec![format!("$ORIGIN {name}."), soa.text];
    for server in &domain.name_servers {
        lines.push(format!("@ {DEFAULT_TTL} NS {server}."));
    }
    lines.extend(records.into_iter().map(|record| record.text));
    Ok(lines.join("\n") + "\n")
}

/// Removes a domain. The name servers then refuse all queries for it.
pub async fn remove_domain(service: &Service, consent: &Consent, name: &str) -> Result<(), Error> {
    let apply = |settings: &mut OwnerSettings| {
        if settings.domains.remove(name).is_none() {
            return Err(no_domain(name));
        }
        Ok(())
    };
    service.change_owner_settings(consent, apply).await
}

/// Takes a node of the owner out of the DNS answers, or puts it back. Only a known node can be
/// taken out.
pub async fn withhold(service: &Service, node: NodeId, is_withheld: bool) -> Result<(), Error> {
    if is_withheld && node != service.id() {
        let members = service.own_members().await?;
        let is_member = members.iter().any(|(id, _, _)| *id == node);
        if !is_member {
            let why = format!("None of your nodes has the id {node}.");
            return Err(Error::NotFound("unknown-member", why));
        }
    }
    let apply = |settings: &mut OwnerSettings| {
        if is_withheld {
            settings.withheld.insert(node);
        } else {
            settings.withheld.remove(&node);
        }
        Ok(())
    };
    service
        .change_owner_settings(&Consent::by_node(), apply)
        .await
}

fn no_domain(name: &str) -> Error {
    let why = format!("There is no domain {name}. `gossip-cdn dns ls` lists the domains.");
    Error::NotFound("no-domain", why)
}

fn unusable(name: &str, why: &str) -> Error {
    invalid(format!(
        "These settings of the domain {name} cannot be used: {why}."
    ))
}

fn invalid(why: String) -> Error {
    Error::Invalid("bad-domain", why)
}
