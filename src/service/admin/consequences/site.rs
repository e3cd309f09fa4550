//! The facts in the settings of a site.
//!
//! Guards add up. In all else, a later rule overrides an earlier one. So the fact of a rule names
//! the later rules that may override it, and changes with their order.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::bucket::site::{
    FileSource, OriginSettings, SiteRule, SiteSettings,
};
use gossip_cdn_schema::site::{Release, Series};
use uuid::Uuid;

use super::{Consequence, Effect, Fact, Kind, Topic, server_of};
use crate::{Error, Service};

/// Which of the releases and previews in a bucket a request accounts for, when its site begins to
/// show releases. Any other one may be left from an earlier site, whose guards have ended with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamedReleases {
    /// The request says nothing about them.
    Nothing,
    /// The request is meant to show the release or the preview with this upload id.
    Upload(Uuid),
    /// The request is a dry run, and all of them will be deleted before the change is made.
    AllWithdrawn,
}

impl NamedReleases {
    /// Returns whether `release` needs no warning, because the request means to show it, or because
    /// it will be deleted first.
    fn accounts_for(self, release: &Release) -> bool {
        match self {
            Self::Nothing => false,
            Self::Upload(upload) => release.upload == upload,
            Self::AllWithdrawn => true,
        }
    }
}

/// Returns the facts of the site `name`.
pub(super) fn site_facts(name: &str, site: &SiteSettings) -> Vec<Fact> {
    let SiteSettings {
        domains,
        redirect_from,
        files,
        preset,
        anonymous_headers,
        purge_from,
        origins,
        rules,
        // A signer has rights only through the rules that name it.
        signers: _,
    } = site;
    let text = match files {
        FileSource::Releases => format!("the site {name}"),
        FileSource::Bucket => format!("the site {name}, which serves its bucket"),
    };
    let whole = fact(Kind::Grant, Topic::Site, name, text);
    let mut facts = vec![whole.with_detail((preset, anonymous_headers))];

    for (hosts, role) in [(domains, "host name"), (redirect_from, "redirect from")] {
        for host in hosts {
            let text = format!("the {role} {host} of the site {name}");
            facts.push(fact(Kind::Grant, Topic::SiteName, name, text));
        }
    }
    for range in purge_from {
        let text = format!("the right of {range} to purge the site {name}");
        facts.push(fact(Kind::Grant, Topic::Site, name, text));
    }
    for origin in origins {
        add_origin(&mut facts, name, origin);
    }
    for (index, rule) in rules.iter().enumerate() {
        add_guards(&mut facts, name, rule, site);
        add_route(&mut facts, name, rule, &rules[index + 1..]);
    }
    facts
}

fn fact(kind: Kind, topic: Topic, site: &str, text: String) -> Fact {
    Fact::new(kind, topic, site, &format!("{site}/"), text)
}

/// Adds the facts of the origin `name`: its servers, the paths that proxy rules may reach there,
/// the paths that need no login, and the cookies and headers that are reserved for it.
fn add_origin(facts: &mut Vec<Fact>, site: &str, (name, origin): (&String, &OriginSettings)) {
    let OriginSettings {
        urls,
        host,
        sni,
        ca,
        request_headers,
        proxy_paths,
        preview_proxy_paths,
        own_paths,
        own_cookies,
        copy_headers,
        // This is a detail of the guards that ask the origin.
        check: _,
        timeout: _,
        max_requests: _,
        shield: _,
    } = origin;
    let servers = Vec::from_iter(urls.iter().map(|url| server_of(url))).join(", ");
    let text = format!("the origin {name} of the site {site}, at {servers}");
    let detail = (urls, host, sni, ca, request_headers);
    facts.push(fact(Kind::Grant, Topic::Site, site, text).with_detail(detail));

    for (paths, series) in [(proxy_paths, "releases"), (preview_proxy_paths, "previews")] {
        for path in paths {
            let text = format!("the proxy target {servers}{path} for the {series} of {site}");
            facts.push(fact(Kind::Grant, Topic::Site, site, text));
        }
    }

    for path in own_paths {
        let place = place_of(site, None, path);
        let text = format!("the way to the origin {name} without a login, for {place}");
        facts.push(fact(Kind::Route, Topic::Site, site, text));
    }
    // A reservation is a guard. Without it, another origin would get the session cookies of
    // visitors, or believe an identity that a visitor has forged in a header.
    for (names, what) in [(own_cookies, "cookie"), (copy_headers, "header")] {
        for reserved in names {
            let text = format!("the reservation of the {what} {reserved} for {name} of {site}");
            facts.push(fact(Kind::Restriction, Topic::Guard, site, text));
        }
    }
}

/// Adds the facts of the guards of a rule, which is one of those in `settings`.
fn add_guards(facts: &mut Vec<Fact>, site: &str, rule: &SiteRule, settings: &SiteSettings) {
    let SiteRule {
        path,
        host,
        password,
        allow,
        rate,
        signed_by,
        forward_auth,
        private_files,
        // These are the rule's route.
        origin: _,
        upgrades: _,
        redirect: _,
        status: _,
        lifetime: _,
        stale: _,
        bypass: _,
        private_cookies: _,
        ignore_query: _,
        request_headers: _,
        response_headers: _,
    } = rule;
    let place = place_of(site, host.as_deref(), path);
    let guard = |what: &str| {
        let text = format!("the {what} for {place}");
        fact(Kind::Restriction, Topic::Guard, site, text)
    };

    // If several rules for one place have passwords, a visitor must pass them all, so removing one
    // of the rules lifts a guard. But their facts would be equal, and the remaining one would hide
    // the removal. In that case, each fact therefore gets its logins as a detail. The same holds
    // for signatures and their signers.
    let mut password_rules = 0;
    let mut signature_rules = 0;
    for other in &settings.rules {
        if other.host == *host && other.path == *path {
            password_rules += usize::from(other.password.is_some());
            signature_rules += usize::from(other.signed_by.is_some());
        }
    }

    if let Some(logins) = password {
        let mut password_guard = guard("password");
        if password_rules > 1 {
            password_guard = password_guard.with_detail(logins);
        }
        facts.push(password_guard);
        for login in logins {
            let user = login.split(':').next().unwrap_or_default();
            let text = format!("the login {user} for {place}");
            facts.push(fact(Kind::Grant, Topic::Site, site, text).with_detail(login));
        }
    }
    if let Some(ranges) = allow {
        facts.push(guard("limit on addresses").with_detail(ranges));
    }
    if let Some(rate) = rate {
        facts.push(guard("rate limit").with_detail(rate));
    }
    if let Some(names) = signed_by {
        let mut signature_guard = guard("need of a signature");
        if signature_rules > 1 {
            signature_guard = signature_guard.with_detail(names);
        }
        facts.push(signature_guard);
        for name in names {
            let text = format!("the URLs and cookies that {name} signs for {place}");
            facts.push(
                fact(Kind::Grant, Topic::Site, site, text).with_detail(settings.signers.get(name)),
            );
        }
    }
    if let Some(name) = forward_auth {
        // Another server, or another question to it, may admit other visitors.
        let server = settings.origins.get(name);
        let server = server.map(|it| (&it.urls, &it.check, &it.host, &it.request_headers));
        facts.push(guard(&format!("login at {name}")).with_detail(server));
    }
    if *private_files {
        let text = format!("the right to read private files after the guards of {place}");
        facts.push(fact(Kind::Grant, Topic::Site, site, text));
    }
}

/// Adds one fact for the settings of `rule` that are not guards, if it has any. They decide where a
/// response comes from, and who shares it.
///
/// `later` are the rules that follow it. The places of those that may override it are part of the
/// fact's detail, so that a new order of the rules shows as a change.
fn add_route(facts: &mut Vec<Fact>, site: &str, rule: &SiteRule, later: &[SiteRule]) {
    let place = place_of(site, rule.host.as_deref(), &rule.path);
    if let Some(routing) = routing_of(rule) {
        let overrides = |it: &&SiteRule| routing_of(it).is_some() && may_overlap(it, rule);
        let overriding = later
            .iter()
            .filter(overrides)
            .map(|it| (&it.host, &it.path));
        let detail = (routing, Vec::from_iter(overriding));
        let text = format!("the rule for {place}");
        facts.push(fact(Kind::Route, Topic::Site, site, text).with_detail(detail));
    }
}

fn place_of(site: &str, host: Option<&str>, path: &str) -> String {
    format!("{}{path} of the site {site}", host.unwrap_or_default())
}

/// Returns `rule` without its guards. Returns `None` if it has only guards.
fn routing_of(rule: &SiteRule) -> Option<SiteRule> {
    let routing = SiteRule {
        password: None,
        allow: None,
        rate: None,
        signed_by: None,
        forward_auth: None,
        private_files: false,
        ..rule.clone()
    };
    let empty = SiteRule {
        path: rule.path.clone(),
        host: rule.host.clone(),
        ..SiteRule::default()
    };
    (routing != empty).then_some(routing)
}

/// Returns whether a request may match both rules. It compares only the literal beginnings of their
/// paths, so it returns true in case of doubt.
fn may_overlap(one: &SiteRule, other: &SiteRule) -> bool {
    let fixed_part = |rule: &SiteRule| {
        let is_literal = |letter: &char| letter.is_ascii_alphanumeric() || *letter == '/';
        String::from_iter(rule.path.chars().take_while(is_literal)).to_ascii_lowercase()
    };
    let one = fixed_part(one);
    let other = fixed_part(other);
    one.starts_with(&other) || other.starts_with(&one)
}

impl Service {
    /// Returns the side effects of giving the bucket `name` the site settings `site`. Fails if a
    /// new guard would cover a public object.
    ///
    /// - The passwords of the live release may begin or cease to apply.
    /// - Releases and previews in the bucket that are not `named` may become public.
    /// - A guard that ends no longer covers the files of earlier releases.
    /// - The cache gets around the limits that a new origin sets by address.
    /// - Undeclared host names stop working when the first site gets a host name.
    pub async fn side_effects_of_site(
        &self,
        name: &str,
        site: &SiteSettings,
        named: NamedReleases,
    ) -> Result<Vec<Consequence>, Error> {
        self.check_guarded_files(name, site).await?;
        let mut consequences = self.changes_of_release_passwords(name, site).await?;
        consequences.extend(self.exposure_of_releases(name, site, named).await?);
        let old_site = match self
            .buckets
            .bucket(name)?
            .and_then(|bucket| bucket.config.site)
        {
            Some(stored) => self.encryption.site_as_far_as_known(name, &stored),
            None => SiteSettings::default(),
        };
        consequences.extend(self.exposure_of_old_files(name, &old_site, site).await?);
        consequences.extend(exposure_by_caching(name, &old_site, site));
        if !self.sites.has_hosted() && site.names().next().is_some() {
            consequences.push(Consequence {
                effect: Effect::Ends,
                topic: Topic::ApiName,
                path: String::new(),
                text: "ends the API, public files and links under undeclared host names \
                       (`gossip-cdn host add NAME` keeps one)"
                    .to_owned(),
            });
        }
        Ok(consequences)
    }

    /// Returns what the new settings `site` expose if the bucket `name` begins to show releases
    /// with them: the releases and the previews that it has already, unless they are `named`.
    ///
    /// Nothing records which guards they once had, so this counts as lifting a guard. It does not
    /// depend on the site's host names, because adding one later needs no confirmation.
    async fn exposure_of_releases(
        &self,
        name: &str,
        site: &SiteSettings,
        named: NamedReleases,
    ) -> Result<Vec<Consequence>, Error> {
        let bucket = self.buckets.bucket(name)?;
        let old_site = bucket.and_then(|bucket| bucket.config.site);
        let used_releases = old_site.is_some_and(|old_site| old_site.uses_releases());
        if used_releases || !site.uses_releases() {
            return Ok(Vec::new());
        }

        let mut consequences = Vec::new();
        for (series, noun) in [
            (Series::Releases, "releases"),
            (Series::Previews, "previews"),
        ] {
            let head = self.site_head(name, series).await?.unwrap_or_default();
            if head.all().all(|release| named.accounts_for(release)) {
                continue;
            }
            consequences.push(Consequence {
                effect: Effect::Exposes,
                topic: Topic::Guard,
                path: format!("{name}/"),
                text: format!(
                    "serves files of the {noun} that are already in the bucket {name}, without \
                     the passwords and limits of any earlier site (`gossip-cdn publish FOLDER \
                     {name} --withdraw` deletes them)"
                ),
            });
        }
        Ok(consequences)
    }

    /// Returns a consequence if `site` lacks a guard that `old_site` has, and there are earlier
    /// releases. Their files may still be served, although the live release has nothing at the
    /// guarded path.
    async fn exposure_of_old_files(
        &self,
        name: &str,
        old_site: &SiteSettings,
        site: &SiteSettings,
    ) -> Result<Option<Consequence>, Error> {
        let lifts_guard = !access_guards(name, old_site).is_subset(&access_guards(name, site));
        if !lifts_guard || !site.uses_releases() {
            return Ok(None);
        }
        let head = self.site_head(name, Series::Releases).await?;
        let has_earlier_release = head.is_some_and(|head| head.releases.len() > 1);
        Ok(has_earlier_release.then(|| Consequence {
            effect: Effect::Exposes,
            topic: Topic::Guard,
            path: format!("{name}/"),
            text: format!(
                "also lifts those guards from the scripts, media and JSON files of earlier \
                 releases, which are served for a week after they were removed (`gossip-cdn \
                 publish FOLDER {name} --withdraw` deletes them)"
            ),
        }))
    }

    /// Returns how the new settings `site` affect the passwords of the live release. If the site
    /// starts to use its releases, these passwords begin to apply. If it stops using them, each
    /// password ends, unless a rule of `site` also requires one for that path.
    async fn changes_of_release_passwords(
        &self,
        name: &str,
        site: &SiteSettings,
    ) -> Result<Vec<Consequence>, Error> {
        let bucket = self.buckets.bucket(name)?;
        let Some(old_site) = bucket.and_then(|bucket| bucket.config.site) else {
            return Ok(Vec::new());
        };
        if site.uses_releases() == old_site.uses_releases() {
            return Ok(Vec::new());
        }

        let head = self
            .site_head(name, Series::Releases)
            .await?
            .unwrap_or_default();
        let mut consequences = Vec::new();
        let Some(live_release) = head.releases.first() else {
            return Ok(consequences);
        };
        for password in &live_release.passwords {
            let text = format!("the password for {}", place_of(name, None, &password.path));
            let guard = fact(Kind::Restriction, Topic::Guard, name, text);
            if site.uses_releases() {
                consequences.extend(guard.begins());
            } else if !has_password_for(site, &password.path) {
                consequences.extend(guard.ends());
            }
        }
        Ok(consequences)
    }
}

/// Returns the texts of those guards of a site that decide who may visit. A rate limit does not.
fn access_guards(name: &str, site: &SiteSettings) -> BTreeSet<String> {
    let mut facts = Vec::new();
    for rule in &site.rules {
        let without_rate = SiteRule {
            rate: None,
            ..rule.clone()
        };
        add_guards(&mut facts, name, &without_rate, site);
    }
    let guards = facts.into_iter().filter(|fact| fact.topic == Topic::Guard);
    guards.map(|guard| guard.text).collect()
}

/// Returns a consequence if `site` sends visitors to an origin, and `old_site` did not. A node
/// cannot tell that the origin has answered only because of the visitor's address.
fn exposure_by_caching(
    name: &str,
    old_site: &SiteSettings,
    site: &SiteSettings,
) -> Option<Consequence> {
    let has_origin = |site: &SiteSettings| site.rules.iter().any(|rule| rule.origin.is_some());
    (has_origin(site) && !has_origin(old_site)).then(|| Consequence {
        effect: Effect::Exposes,
        topic: Topic::Site,
        path: format!("{name}/"),
        text: format!(
            "shares cached responses among all visitors of {name}: if the origin limits a path to \
             some addresses, repeat that limit with `allow` in a rule of the site"
        ),
    })
}

/// Returns whether a rule of `site` requires a password for `path` under all host names.
fn has_password_for(site: &SiteSettings, path: &str) -> bool {
    site.rules.iter().any(|rule| {
        let covers_path = rule.path == path || rule.path == "/*";
        covers_path && rule.password.is_some() && rule.host.is_none()
    })
}
