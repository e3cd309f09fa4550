//! Checks and changes the settings of the name servers. The caller has checked that its client is
//! an admin of the network.

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_schema::site::dns::DomainChange;
use gossip_cdn_service::admin::consequences::Consent;
use gossip_cdn_service::{Error, Service};

use crate::domain::Domain;

/// The most bytes of all domains in JSON. They are part of one record.
const MAX_BYTES: usize = 64 << 10;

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
            "The settings of all domains must fit into {MAX_BYTES} bytes."
        )));
    }

    for (name, domain) in domains {
        Domain::new(name, domain, &[])
            .map_err(|why| invalid(format!("The domain {name} cannot be used: {why}.")))?;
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
) -> Result<(), Error> {
    let apply = |settings: &mut OwnerSettings| {
        let domain = settings.domains.entry(name.to_owned()).or_default();
        apply_change(domain, change)?;
        check(service, settings)
    };
    service.change_owner_settings(consent, apply).await
}

/// Applies a change to the settings of a domain. Fails if it removes a record or a range that does
/// not exist.
fn apply_change(domain: &mut DomainSettings, change: &DomainChange) -> Result<(), Error> {
    if let Some(servers) = &change.name_servers {
        domain.name_servers.clone_from(servers);
    }

    for text in &change.remove {
        let was_range = domain.networks.remove(text).is_some();
        if !was_range && !domain.records.contains(text) {
            return Err(invalid(format!(
                "The domain has no record or range {text:?}. `gossip-cdn dns ls` lists them."
            )));
        }
    }
    domain
        .records
        .retain(|record| !change.remove.contains(record));

    // A record that is added again moves to the end, instead of being there twice.
    domain
        .records
        .retain(|record| !change.records.contains(record));
    domain.records.extend(change.records.clone());
    domain.networks.extend(change.networks.clone());
    Ok(())
}

/// Removes a domain. The name servers then refuse all queries for it.
pub async fn remove_domain(service: &Service, consent: &Consent, name: &str) -> Result<(), Error> {
    let apply = |settings: &mut OwnerSettings| {
        if settings.domains.remove(name).is_none() {
            let why = format!("There is no domain {name}. `gossip-cdn dns ls` lists the domains.");
            return Err(Error::NotFound("no-domain", why));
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

fn invalid(why: String) -> Error {
    Error::Invalid("bad-domain", why)
}
