//! Decides whether a node stores a site, for every API that changes one.

use gossip_cdn_protocol::model::bucket::site::{FileSource, SiteSettings};
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_schema::site::Series;
use gossip_cdn_service::auth::{Denial, Principal};
use gossip_cdn_service::{Error, Service};

use crate::site::needs_admin_key;

/// The most logins in a site. No more would fit into its record, and each takes time to hash.
const MAX_LOGINS: usize = 100;

/// Checks the settings of the site `name`, that `author` may store them, and that its host names
/// are free while the API has `hosts`.
pub fn admit(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    name: &str,
    site: &SiteSettings,
) -> Result<(), Error> {
    crate::check(site).map_err(wrong_site)?;
    if service.settings.is_exposed && crate::needs_locked_node(site) {
        return Err(needs_lock());
    }
    // Any change of such a site counts, because a new rule or name could open more of its origin.
    let owns_machine = matches!(author, Principal::Admin | Principal::Everybody);
    if needs_admin_key(site) && !owns_machine && stored_site(service, name)?.as_ref() != Some(site)
    {
        return Err(Denial::MachineMetadata.into());
    }
    if site.files == FileSource::Bucket && site.domains.iter().any(|domain| domain.starts_with('*'))
    {
        return Err(wrong_site(
            "a domain with * is for previews, which only a site with releases has",
        ));
    }
    site.names()
        .try_for_each(|domain| service.check_domain(hosts, name, domain))
}

/// Refuses settings under which an origin or the bucket would answer the paths that a password of
/// the live release protects now.
pub async fn check_keeps_passwords(
    service: &Service,
    name: &str,
    site: &SiteSettings,
) -> Result<(), Error> {
    if site.uses_releases() || !stored_site(service, name)?.is_some_and(|old| old.uses_releases()) {
        return Ok(());
    }
    let head = service
        .site_head(name, Series::Releases)
        .await?
        .unwrap_or_default();
    let is_kept = |path: &str| {
        site.rules.iter().any(|rule| {
            rule.password.is_some() && rule.host.is_none() && [path, "/*"].contains(&&*rule.path)
        })
    };
    let mut passwords = head
        .releases
        .first()
        .into_iter()
        .flat_map(|release| &release.passwords);
    let Some(lifted) = passwords.find(|password| !is_kept(&password.path)) else {
        return Ok(());
    };
    let why = format!(
        "Nothing was changed: the site would no longer use its release, so {} would lose its \
         password. Add a rule with that path and a password, or publish a release without the \
         password first.",
        lifted.path
    );
    Err(Error::Conflict("lifts-password", why))
}

fn stored_site(service: &Service, name: &str) -> Result<Option<SiteSettings>, Error> {
    Ok(service
        .buckets
        .bucket(name)?
        .and_then(|bucket| bucket.config.site))
}

/// Checks that a site has few enough passwords to hash.
pub fn check_logins(settings: &SiteSettings) -> Result<(), Error> {
    if settings
        .rules
        .iter()
        .flat_map(|rule| rule.password.iter().flatten())
        .count()
        > MAX_LOGINS
    {
        return Err(wrong_site(format_args!(
            "a site can have at most {MAX_LOGINS} logins"
        )));
    }
    Ok(())
}

/// The error for a site with a wrong setting.
pub fn wrong_site(why: impl std::fmt::Display) -> Error {
    Error::Invalid("bad-site", format!("Nothing was changed: {why}."))
}

/// The error for what an open node must not do for strangers.
pub fn needs_lock() -> Error {
    let why = "Anybody who reaches this open node could change a site's origins and passwords. \
               Give it a root key, or use --closed.";
    Error::Conflict("open-node", why.to_owned())
}
