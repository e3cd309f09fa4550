//! Checks and changes the settings of the name servers. The caller has checked that its client is
//! an admin of the network.

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_schema::site::dns::DomainChange;
use gossip_cdn_service::{Error, Service};

use crate::domain::Domain;

/// The most bytes of all domains in JSON. They are part of one record.
const MAX_BYTES: usize = 64 << 10;

/// Checks the domains in these settings.
pub fn check(service: &Service, settings: &OwnerSettings) -> Result<(), Error> {
    if service.settings.is_exposed && !settings.domains.is_empty() {
        let why = "Anybody who reaches this open node could redirect your visitors. Give it a \
                   root key, or use --closed.";
        return Err(Error::Conflict("open-node", why.to_owned()));
    }
    if serde_json::to_vec(&settings.domains)
        .map_err(Error::internal)?
        .len()
        > MAX_BYTES
    {
        return Err(invalid(format!(
            "The settings of all domains must fit into {MAX_BYTES} bytes."
        )));
    }
    for (name, domain) in &settings.domains {
        Domain::new(name, domain, &[])
            .map_err(|why| invalid(format!("The domain {name} cannot be used: {why}.")))?;
        if let Some(parent) = settings
            .domains
            .keys()
            .find(|parent| name.ends_with(&format!(".{parent}")))
        {
            return Err(invalid(format!(
                "The domain {name} is within {parent}. Remove the other one first, with \
                 `gossip-cdn dns rm`."
            )));
        }
    }
    Ok(())
}

/// Adds or changes a domain.
pub async fn change_domain(
    service: &Service,
    name: &str,
    change: &DomainChange,
) -> Result<(), Error> {
    let apply = |settings: &mut OwnerSettings| {
        let domain = settings.domains.entry(name.to_owned()).or_default();
        if let Some(servers) = &change.name_servers {
            domain.name_servers.clone_from(servers);
        }
        for text in &change.remove {
            if domain.networks.remove(text).is_none() && !domain.records.contains(text) {
                return Err(invalid(format!(
                    "The domain has no record or range {text:?}. `gossip-cdn dns ls` lists them."
                )));
            }
        }
        domain
            .records
            .retain(|record| !change.remove.contains(record) && !change.records.contains(record));
        domain.records.extend(change.records.clone());
        domain.networks.extend(change.networks.clone());
        check(service, settings)
    };
    service.change_owner_settings(apply).await
}

/// Removes a domain. The name servers then refuse all queries for it.
pub async fn remove_domain(service: &Service, name: &str) -> Result<(), Error> {
    let unknown = || {
        Error::NotFound(
            "no-domain",
            format!("There is no domain {name}. `gossip-cdn dns ls` lists the domains."),
        )
    };
    service
        .change_owner_settings(|settings| {
            settings.domains.remove(name).map(drop).ok_or_else(unknown)
        })
        .await
}

/// Takes a node of the owner out of the answers, or puts it back.
pub async fn withhold(service: &Service, node: NodeId, is_withheld: bool) -> Result<(), Error> {
    if is_withheld
        && node != service.id()
        && !service
            .own_members()
            .await?
            .iter()
            .any(|(id, ..)| *id == node)
    {
        return Err(Error::NotFound(
            "unknown-member",
            format!("None of your nodes has the id {node}."),
        ));
    }
    let apply = |OwnerSettings { withheld, .. }: &mut OwnerSettings| {
        Ok(if is_withheld {
            withheld.insert(node)
        } else {
            withheld.remove(&node)
        })
    };
    service.change_owner_settings(apply).await.map(drop)
}

fn invalid(why: String) -> Error {
    Error::Invalid("bad-domain", why)
}
