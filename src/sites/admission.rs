//! Decides whether a node stores a site, for every API that changes one.

use gossip_cdn_protocol::model::bucket::site::{FileSource, SiteSettings};
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_service::auth::{Denial, Identity, Principal};
use gossip_cdn_service::{Error, Service};

use crate::site::needs_admin_key;

/// The maximum number of logins in a site. More would not fit into its record, and each takes time
/// to hash.
const MAX_LOGINS: usize = 100;

/// Checks that the site `name` may be stored: its settings are valid, `author` may store them, and
/// its host names belong neither to another site nor to the API, whose names are `hosts`.
pub fn admit(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    name: &str,
    site: &SiteSettings,
) -> Result<(), Error> {
    crate::check(site).map_err(wrong_site)?;
    // Anybody who reaches an exposed node can change its sites, so they may have no origins and no
    // restrictions.
    if service.settings.is_exposed && crate::needs_locked_node(site) {
        return Err(needs_lock());
    }

    // Only the machine's owner may store a site that could reach a cloud's metadata service. At an
    // open node, everybody counts as the owner.
    let owns_machine = matches!(author.identity, Identity::Admin | Identity::Everybody);
    if needs_admin_key(site) && !owns_machine {
        // Any change is refused, because a new rule or host name could expose more of the origin.
        let is_changed = service.site_settings(name)?.as_ref() != Some(site);
        if is_changed {
            return Err(Denial::MachineMetadata.into());
        }
    }

    let has_wildcard_domain = site.domains.iter().any(|domain| domain.starts_with('*'));
    if site.files == FileSource::Bucket && has_wildcard_domain {
        return Err(wrong_site(
            "a domain with * is for previews, which only a site with releases has",
        ));
    }
    for domain in site.names() {
        service.check_domain(hosts, name, domain)?;
    }
    Ok(())
}

/// Fails if a site has too many logins. Call this before their passwords are hashed.
pub fn check_logins(settings: &SiteSettings) -> Result<(), Error> {
    let logins: usize = settings
        .rules
        .iter()
        .filter_map(|rule| rule.password.as_ref())
        .map(Vec::len)
        .sum();
    if logins > MAX_LOGINS {
        return Err(wrong_site(format_args!(
            "a site can have at most {MAX_LOGINS} logins"
        )));
    }
    Ok(())
}

/// Returns the error for a site with an invalid setting.
pub fn wrong_site(why: impl std::fmt::Display) -> Error {
    Error::Invalid("bad-site", format!("Nothing was changed: {why}."))
}

/// Returns the error with which an exposed, open node refuses a site that has origins or restricts
/// access.
pub fn needs_lock() -> Error {
    let why = "Anybody who reaches this open node could change a site's origins and passwords. \
               Give it a root key, or use --closed.";
    Error::Conflict("open-node", why.to_owned())
}
