//! The sites of a setup, and their secrets: the passwords of visitors, and the headers that are
//! sent to origins.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_platform::password;
use gossip_cdn_protocol::model::bucket::site::{SiteRule, SiteSettings};
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::admission::{admit, check_keeps_passwords, check_logins, wrong_site};

use crate::{HIDDEN, in_entry, invalid};

pub(crate) fn without_secrets(site: &SiteSettings) -> SiteSettings {
    let mut site = site.clone();
    for rule in &mut site.rules {
        for login in rule.password.iter_mut().flatten() {
            *login = format!("{}:{HIDDEN}", login.split(':').next().unwrap_or_default());
        }
    }
    let of_rules = site
        .rules
        .iter_mut()
        .flat_map(|rule| rule.request_headers.values_mut());
    let of_origins = site
        .origins
        .values_mut()
        .flat_map(|origin| origin.request_headers.values_mut());
    for value in of_rules.chain(of_origins).filter(|value| !value.is_empty()) {
        HIDDEN.clone_into(value);
    }
    site
}

/// Checks the sites, and gives them the form in which they are stored.
pub(crate) async fn prepare(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    sites: &mut BTreeMap<String, SiteSettings>,
) -> Result<(), Error> {
    let mut names = BTreeSet::new();
    if let Some(name) = sites
        .values()
        .flat_map(SiteSettings::names)
        .find(|name| !names.insert(*name))
    {
        return Err(invalid(format!("The host name {name} is used twice.")));
    }
    for (name, site) in sites {
        *site = stored_form(service, author, hosts, name, site.clone())
            .await
            .map_err(|error| in_entry("site", name, error))?;
    }
    Ok(())
}

async fn stored_form(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    name: &str,
    mut site: SiteSettings,
) -> Result<SiteSettings, Error> {
    check_logins(&site)?;
    service.check_no_upload_link(name).await?;
    let old_site = service
        .buckets
        .bucket(name)?
        .and_then(|bucket| bucket.config.site)
        .unwrap_or_default();
    for (origin, settings) in &mut site.origins {
        let unknown = || {
            wrong_site(format_args!(
                "the origin {origin} has no secret yet that {HIDDEN} could stand for"
            ))
        };
        for (header, value) in settings
            .request_headers
            .iter_mut()
            .filter(|(_, value)| *value == HIDDEN)
        {
            value.clone_from(
                old_site
                    .origins
                    .get(origin)
                    .and_then(|old| old.request_headers.get(header))
                    .ok_or_else(unknown)?,
            );
        }
    }
    let mut old_rules = old_site.rules;
    let hashing = tokio::task::spawn_blocking(move || {
        for rule in &mut site.rules {
            let same = old_rules
                .iter()
                .position(|old| old.path == rule.path && old.host == rule.host);
            keep_secrets(
                rule,
                same.map(|index| old_rules.remove(index))
                    .unwrap_or_default(),
            )?;
        }
        gossip_cdn_sites::hash_passwords(&mut site)
            .map(|()| site)
            .map_err(wrong_site)
    });
    let site = hashing.await.map_err(|_| Error::Stopped)??;
    check_keeps_passwords(service, name, &site).await?;
    admit(service, author, hosts, name, &site).map(|()| site)
}

/// Takes the hidden secrets from the earlier form of a rule. A password that has not changed keeps
/// its hash and salt.
fn keep_secrets(rule: &mut SiteRule, old: SiteRule) -> Result<(), Error> {
    let unknown = || {
        wrong_site(format_args!(
            "the rule for {} has no secret yet that {HIDDEN} could stand for",
            rule.path
        ))
    };
    for (name, value) in rule
        .request_headers
        .iter_mut()
        .filter(|(_, value)| *value == HIDDEN)
    {
        value.clone_from(old.request_headers.get(name).ok_or_else(unknown)?);
    }
    let mut old_logins = old.password.unwrap_or_default();
    for login in rule.password.iter_mut().flatten() {
        let (user, given) = login.split_once(':').unwrap_or_default();
        let is_same =
            |(name, hash)| name == user && (given == HIDDEN || password::verify(given, hash));
        match old_logins
            .iter()
            .position(|old| old.split_once(':').is_some_and(is_same))
        {
            Some(index) => *login = old_logins.remove(index),
            None if given == HIDDEN => return Err(unknown()),
            None => {}
        }
    }
    Ok(())
}
