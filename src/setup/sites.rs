//! The sites of a setup, and their secrets: the passwords of visitors, and the headers that are
//! sent to origins.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_platform::password;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::bucket::site::{SiteRule, SiteSettings};
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::admission::{admit, check_logins, wrong_site};

use crate::{HIDDEN, in_entry, invalid};

/// Returns a copy of `site` in which [`HIDDEN`] replaces each password, and the value of each
/// request header.
pub(crate) fn without_secrets(site: &SiteSettings) -> SiteSettings {
    let mut site = site.clone();
    for rule in &mut site.rules {
        for login in rule.password.as_deref_mut().unwrap_or_default() {
            let user = login.split(':').next().unwrap_or_default();
            *login = format!("{user}:{HIDDEN}");
        }
        hide_values(&mut rule.request_headers);
    }
    for origin in site.origins.values_mut() {
        hide_values(&mut origin.request_headers);
    }
    site
}

/// Replaces the values of `headers` with [`HIDDEN`]. An empty value stays, because it only removes
/// a header.
fn hide_values(headers: &mut BTreeMap<String, String>) {
    for value in headers.values_mut() {
        if !value.is_empty() {
            HIDDEN.clone_into(value);
        }
    }
}

/// Validates `sites`, and converts each to the form in which it is stored.
pub(crate) async fn prepare(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    sites: &mut BTreeMap<String, SiteSettings>,
) -> Result<(), Error> {
    let mut host_names = BTreeSet::new();
    for name in sites.values().flat_map(SiteSettings::names) {
        if !host_names.insert(name) {
            return Err(invalid(format!("The host name {name} is used twice.")));
        }
    }

    for (name, site) in sites {
        *site = stored_form(service, author, hosts, name, site.clone())
            .await
            .map_err(|error| in_entry("site", name, error))?;
    }
    Ok(())
}

/// Validates the site `name`, and returns it as it is stored: each secret that the setup gives as
/// the placeholder `HIDDEN` is taken from the current site, and the passwords are hashed.
async fn stored_form(
    service: &Service,
    author: &Principal,
    hosts: &ApiHosts,
    name: &str,
    mut site: SiteSettings,
) -> Result<SiteSettings, Error> {
    check_logins(&site)?;
    let old_site = service.site_settings(name)?.unwrap_or_default();

    restore_origin_secrets(&mut site, &old_site)?;
    // Verifying and hashing passwords is slow.
    let hashing = spawn_blocking(move || -> Result<SiteSettings, Error> {
        restore_rule_secrets(&mut site.rules, old_site.rules)?;
        gossip_cdn_sites::hash_passwords(&mut site).map_err(wrong_site)?;
        Ok(site)
    });
    let site = hashing.await.map_err(|_| Error::Stopped)??;

    admit(service, author, hosts, name, &site)?;
    Ok(site)
}

/// Replaces each [`HIDDEN`] request header of an origin with its value in `old_site`.
fn restore_origin_secrets(site: &mut SiteSettings, old_site: &SiteSettings) -> Result<(), Error> {
    for (name, origin) in &mut site.origins {
        let old_origin = old_site.origins.get(name);
        for (header, value) in &mut origin.request_headers {
            if value != HIDDEN {
                continue;
            }
            let Some(old_value) = old_origin.and_then(|old| old.request_headers.get(header)) else {
                return Err(no_secret_yet(&format!("the origin {name}")));
            };
            value.clone_from(old_value);
        }
    }
    Ok(())
}

/// Fills in the hidden secrets of each rule from the old rule with the same path and host name. If
/// there are several such rules, they are paired in their order. Blocks the thread, because it
/// verifies passwords.
fn restore_rule_secrets(rules: &mut [SiteRule], mut old_rules: Vec<SiteRule>) -> Result<(), Error> {
    for rule in rules {
        let position = old_rules
            .iter()
            .position(|old| old.path == rule.path && old.host == rule.host);
        let old_rule = match position {
            Some(index) => old_rules.remove(index),
            None => SiteRule::default(),
        };
        restore_secrets(rule, old_rule)?;
    }
    Ok(())
}

/// Replaces the [`HIDDEN`] request headers and passwords of `rule` with those of `old_rule`. A
/// password that is given but has not changed keeps its hash and salt, so that it is no change.
fn restore_secrets(rule: &mut SiteRule, old_rule: SiteRule) -> Result<(), Error> {
    let missing = || no_secret_yet(&format!("the rule for {}", rule.path));
    for (header, value) in &mut rule.request_headers {
        if value == HIDDEN {
            value.clone_from(old_rule.request_headers.get(header).ok_or_else(missing)?);
        }
    }

    let mut old_logins = old_rule.password.unwrap_or_default();
    for login in rule.password.as_deref_mut().unwrap_or_default() {
        let (user, password) = login.split_once(':').unwrap_or_default();
        match old_logins
            .iter()
            .position(|old| is_same_login(old, user, password))
        {
            Some(index) => *login = old_logins.remove(index),
            None if password == HIDDEN => return Err(missing()),
            // A new password, which is hashed later.
            None => {}
        }
    }
    Ok(())
}

/// Returns whether `stored`, which has the form `USER:HASH`, is the login of `user` with
/// `password`. [`HIDDEN`] matches any password.
fn is_same_login(stored: &str, user: &str, password: &str) -> bool {
    let Some((stored_user, hash)) = stored.split_once(':') else {
        return false;
    };
    stored_user == user && (password == HIDDEN || password::verify(password, hash))
}

/// Returns the error for a [`HIDDEN`] in `place` that has no current value to stand for.
fn no_secret_yet(place: &str) -> Error {
    wrong_site(format_args!(
        "{place} has no secret yet that {HIDDEN} could stand for"
    ))
}
