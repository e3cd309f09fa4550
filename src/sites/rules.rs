//! The rules of a site, and what they decide about a request. This is a pure function.
//!
//! 1. All rules that match apply. A later one overrides single settings of an earlier one.
//! 2. Guards add up instead, and match every spelling of a path ([`crate::guards`]).
//! 3. A request header may be a secret. So its value goes only to the origin to which these rules
//!    send the path, and only if the header's own rule names no other origin. A release cannot
//!    direct the header to another server or path.

use std::collections::BTreeMap;

use gossip_cdn_cache::{Sharing, Terms};
use gossip_cdn_protocol::model::bucket::site::{SiteRule, SiteSettings};
use gossip_cdn_schema::site::VisitorRequest;
use gossip_cdn_schema::site::forwarding::as_gateways_read;
use gossip_cdn_schema::site::headers::{check_request_header, check_response_header};
use gossip_cdn_schema::site::paths::{Glob, Spellings};
use gossip_cdn_schema::site::redirects::{Proxy, Redirects, Route};
use gossip_cdn_service::sites::SiteName;

use crate::guards::Guard;
use crate::setting::{SiteError, parse_duration};
use crate::upgrades::check_upgrades;

/// The value of `origin` that stands for the site's own files.
pub(crate) const FILES: &str = "files";

/// The rules of a site, in their order.
pub(crate) struct Rules(pub(crate) Vec<Rule>);

/// A rule that has passed the checks.
pub(crate) struct Rule {
    /// The name of the rule in an explanation, such as `rule 3`.
    pub(crate) label: String,
    pub(crate) settings: SiteRule,
    glob: Glob,
    /// In seconds.
    lifetime: Option<u64>,
    /// In seconds.
    stale: Option<u64>,
    /// See [`Terms::private_cookies`].
    private_cookies: Option<u64>,
    redirect: Option<Redirects>,
    guard: Option<Guard>,
}

/// A guard that applies to a request, and the rule that has it.
#[derive(Clone, Copy)]
pub(crate) struct RuleGuard<'a> {
    /// The index of the rule among all rules of the site.
    pub(crate) position: usize,
    /// How messages name the rule.
    pub(crate) label: &'a str,
    pub(crate) guard: &'a Guard,
}

/// What the rules say about a request.
#[derive(Default)]
pub(crate) struct Decision<'a> {
    /// The name of the origin that answers; `None` for the site's files.
    pub(crate) origin: Option<&'a str>,
    /// The location and the status of a redirect, which comes before any source.
    pub(crate) redirect: Option<(String, u16)>,
    pub(crate) terms: Terms,
    pub(crate) sharing: Sharing<'a>,
    /// The protocols besides WebSocket for which a tunnel is opened.
    pub(crate) upgrades: &'a [String],
    /// An empty value removes a header.
    pub(crate) response_headers: Vec<(&'a str, &'a str)>,
}

impl Rules {
    /// Returns the rules whose settings apply to a request for `path` under the host name `name`.
    pub(crate) fn matching<'a>(
        &'a self,
        name: &SiteName,
        path: &Spellings,
    ) -> impl Iterator<Item = &'a Rule> {
        self.0
            .iter()
            .filter(|rule| rule.is_for(name) && rule.glob.matches(path))
    }

    /// Returns the guards that apply to a request for `path` under the host name `name`. A guard
    /// applies if any spelling of the path matches.
    pub(crate) fn guarding<'a>(
        &'a self,
        name: &SiteName,
        path: &Spellings,
    ) -> impl Iterator<Item = RuleGuard<'a>> {
        self.0.iter().enumerate().filter_map(|(position, rule)| {
            let guard = rule.guard.as_ref()?;
            let applies = rule.is_for(name) && rule.glob.may_match(path);
            applies.then_some(RuleGuard {
                position,
                label: rule.label.as_str(),
                guard,
            })
        })
    }

    /// Returns whether some rules name `origin`, and all of them are limited to host names other
    /// than `name`.
    pub(crate) fn is_only_for_other_names(&self, origin: &str, name: &SiteName) -> bool {
        let mut is_named = false;
        for rule in &self.0 {
            if rule.settings.origin.as_deref() == Some(origin) {
                if rule.is_for(name) {
                    return false;
                }
                is_named = true;
            }
        }
        is_named
    }

    /// Returns whether a rule with a redirect matches `path`, so that its requests may never reach
    /// the origin.
    pub(crate) fn may_redirect(&self, name: &SiteName, path: &Spellings) -> bool {
        self.matching(name, path)
            .any(|rule| rule.redirect.is_some())
    }

    /// Combines the settings of all rules that match a request. A later rule overrides the settings
    /// that it has, and leaves the others.
    pub(crate) fn decide(
        &self,
        name: &SiteName,
        path: &Spellings,
        asked: &VisitorRequest<'_>,
    ) -> Decision<'_> {
        let mut decision = Decision::default();
        let mut rules_with_request_headers = Vec::new();
        for rule in self.matching(name, path) {
            decision.apply(rule, asked);
            if !rule.settings.request_headers.is_empty() {
                rules_with_request_headers.push(&rule.settings);
            }
        }

        // The request headers depend on the origin, which is known only after the last rule.
        let headers = request_headers(
            &name.record.settings,
            decision.origin,
            &rules_with_request_headers,
        );
        decision.terms.headers.extend(headers);
        decision
    }

    /// Returns the terms (the headers for the origin and the cache settings) of a request that a
    /// proxy rule of a release forwards to the path `target` at `origin`. `public` is what the
    /// site's rules have decided for the path that the visitor has requested.
    pub(crate) fn proxy_terms(
        &self,
        name: &SiteName,
        public: &Decision<'_>,
        proxy: &Proxy,
        origin: &str,
        target: &Spellings,
    ) -> Terms {
        // What the rules would decide if the visitor had requested the target directly.
        let direct = self.decide(name, target, &VisitorRequest::default());

        // Neither the visitor nor the release may supply a header that the site sets for one of the
        // two paths. An empty value removes the header.
        let mut headers = BTreeMap::new();
        for (header, _) in public.terms.headers.iter().chain(&direct.terms.headers) {
            headers.insert(header.clone(), String::new());
        }

        if direct.origin == Some(origin) && !self.may_redirect(name, target) {
            // The origin would get these headers from a direct request too, so no secret leaks.
            headers.extend(direct.terms.headers);
        } else {
            // The rules' values may be secrets, so only the origin's own headers are set.
            headers.extend(headers_of_origin(&name.record.settings, origin));
        }

        // Add the proxy rule's own headers, unless the site sets them in a spelling that a gateway
        // would take for the same name.
        let is_set_by_site = |header: &str| {
            headers
                .keys()
                .any(|other| as_gateways_read(other) == as_gateways_read(header))
        };
        let mut release_headers = proxy.headers.clone();
        release_headers.retain(|(header, _)| !is_set_by_site(header));
        headers.extend(release_headers);

        Terms {
            headers: headers.into_iter().collect(),
            target: Some(proxy.path.clone()),
            ..public.terms
        }
    }
}

impl<'a> Decision<'a> {
    /// Sends the request to the login server `origin` of `site`, whatever the rules say. It gets
    /// none of their headers, which may be secrets for another server.
    pub(crate) fn send_to_login(&mut self, origin: &'a str, site: &SiteSettings) {
        self.origin = Some(origin);
        self.redirect = None;
        self.terms.headers = headers_of_origin(site, origin);
    }

    /// Overrides this decision with the settings of a matching rule, except its request headers.
    fn apply(&mut self, rule: &'a Rule, asked: &VisitorRequest<'_>) {
        let settings = &rule.settings;
        if let Some(origin) = settings.origin.as_deref() {
            // The reserved name `files` selects the site's own files. Naming any source cancels the
            // redirect of an earlier rule.
            self.origin = if origin == FILES { None } else { Some(origin) };
            self.redirect = None;
        }
        if let Some(redirect) = rule.redirect_for(asked) {
            self.redirect = Some(redirect);
        }

        self.terms.lifetime = rule.lifetime.or(self.terms.lifetime);
        self.terms.stale = rule.stale.or(self.terms.stale);
        self.terms.private_cookies = rule.private_cookies.or(self.terms.private_cookies);

        if let Some(bypass) = settings.bypass {
            self.sharing.bypass = bypass;
        }
        if let Some(cookies) = settings.private_cookies.as_deref() {
            self.sharing.private_cookies = Some(cookies);
        }
        if let Some(parameters) = settings.ignore_query.as_deref() {
            self.sharing.ignore_query = parameters;
        }
        if let Some(protocols) = settings.upgrades.as_deref() {
            self.upgrades = protocols;
        }

        for (name, value) in &settings.response_headers {
            self.response_headers.push((name, value));
        }
    }
}

/// Returns the headers that the settings of `origin` put into every request to it.
pub(crate) fn headers_of_origin(site: &SiteSettings, origin: &str) -> Vec<(String, String)> {
    Vec::from_iter(request_headers(site, Some(origin), &[]))
}

/// Returns the headers to set in a request to `origin`: those of the origin's own settings,
/// overridden by those of the matching `rules`. The names are in lowercase.
///
/// A header that is meant only for another origin gets an empty value. That removes it from the
/// request, so that a visitor cannot supply it.
fn request_headers(
    site: &SiteSettings,
    origin: Option<&str>,
    rules: &[&SiteRule],
) -> BTreeMap<String, String> {
    let mut headers = BTreeMap::new();
    if let Some(settings) = origin.and_then(|origin| site.origins.get(origin)) {
        for (name, value) in &settings.request_headers {
            headers.insert(name.to_ascii_lowercase(), value.clone());
        }
    }

    for rule in rules {
        let is_for_other_origin = match rule.origin.as_deref() {
            None | Some(FILES) => false,
            rule_origin => rule_origin != origin,
        };
        for (name, value) in &rule.request_headers {
            let name = name.to_ascii_lowercase();
            if is_for_other_origin {
                // Remove the visitor's header, but keep a value that is meant for this origin.
                headers.entry(name).or_default();
            } else {
                headers.insert(name, value.clone());
            }
        }
    }
    headers
}

impl Rule {
    /// Validates and parses the settings of one rule of `site`.
    pub(crate) fn new(
        settings: &SiteRule,
        label: String,
        site: &SiteSettings,
    ) -> Result<Self, SiteError> {
        if !settings.path.starts_with('/') || settings.path.contains(['?', '#']) {
            return Err(SiteError::new(
                "path",
                "a path starts with /, and has no query, such as /admin/*",
            ));
        }
        if let Some(host) = &settings.host
            && !site.domains.contains(host)
        {
            return Err(SiteError::new(
                "host",
                format!("{host} is not among the site's domains"),
            ));
        }
        if let Some(origin) = &settings.origin
            && origin != FILES
            && !site.origins.contains_key(origin)
        {
            return Err(SiteError::new(
                "origin",
                format!("the site has no origin {origin:?}; add [origins.{origin}] with its urls"),
            ));
        }
        check_headers(settings, site)?;
        check_upgrades(settings)?;

        let lifetime = parse_duration("lifetime", settings.lifetime.as_deref())?;
        let stale = parse_duration("stale", settings.stale.as_deref())?;
        Ok(Self {
            label,
            glob: Glob::new(&settings.path),
            lifetime: lifetime.map(|duration| duration.as_secs()),
            stale: stale.map(|duration| duration.as_secs()),
            private_cookies: settings.private_cookies.as_deref().map(hash_cookie_names),
            redirect: parse_redirect(settings)?,
            guard: Guard::of(settings, site)?,
            settings: settings.clone(),
        })
    }

    /// Returns whether the rule applies under the host name `name`.
    fn is_for(&self, name: &SiteName) -> bool {
        match &self.settings.host {
            Some(host) => *host == name.domain,
            None => true,
        }
    }

    /// Returns the location and the status of the rule's redirect, if it has one for this request.
    fn redirect_for(&self, asked: &VisitorRequest<'_>) -> Option<(String, u16)> {
        // The redirect is forced, so it does not matter which files exist.
        let no_file = |_: &str| false;
        match self.redirect.as_ref()?.route(asked, no_file, no_file) {
            Route::Redirect(location, status) => Some((location, status)),
            Route::File(_) | Route::Rewrite(..) | Route::Proxy(_) | Route::NotFound => None,
        }
    }
}

/// Checks the request headers and the response headers of one rule of `site`.
fn check_headers(settings: &SiteRule, site: &SiteSettings) -> Result<(), SiteError> {
    for (name, value) in &settings.request_headers {
        check_request_header(name, value).map_err(|why| SiteError::new("request_headers", why))?;
    }

    let sets_request_header = settings
        .request_headers
        .values()
        .any(|value| !value.is_empty());
    if sets_request_header && !site.rules.iter().any(names_an_origin) {
        let why = "no rule names an origin, so no server would get these; for a proxy rule, put \
                   them into [origins.NAME]";
        return Err(SiteError::new("request_headers", why));
    }

    for (name, value) in &settings.response_headers {
        check_response_header(name, value)
            .map_err(|why| SiteError::new("response_headers", why))?;
    }
    Ok(())
}

fn names_an_origin(rule: &SiteRule) -> bool {
    rule.origin.as_ref().is_some_and(|origin| origin != FILES)
}

/// Returns a 64-bit hash of a list of cookie names, for [`Terms::private_cookies`].
fn hash_cookie_names(names: &[String]) -> u64 {
    let hash = blake3::hash(names.join(";").as_bytes());
    let first_bytes = hash.as_bytes().first_chunk().copied().unwrap_or_default();
    u64::from_le_bytes(first_bytes)
}

/// Parses the redirect of a rule, if it has one, as a forced line of a `_redirects` file.
fn parse_redirect(settings: &SiteRule) -> Result<Option<Redirects>, SiteError> {
    let Some(to) = &settings.redirect else {
        if settings.status.is_some() {
            return Err(SiteError::new(
                "status",
                "only a rule with a redirect has a status",
            ));
        }
        return Ok(None);
    };

    let status = settings.status.unwrap_or(301);
    if !(300..400).contains(&status) {
        return Err(SiteError::new(
            "status",
            "a redirect has the status 301, 302, 303, 307 or 308",
        ));
    }
    let from = &settings.path;
    let has_whitespace = from.contains(char::is_whitespace) || to.contains(char::is_whitespace);
    if settings.origin.is_some() || to.is_empty() || has_whitespace {
        return Err(SiteError::new(
            "redirect",
            "a redirect is one path or URL without spaces, in a rule without an origin",
        ));
    }

    let mut remarks = Vec::new();
    let redirect = Redirects::parse(&format!("{from} {to} {status}!"), &mut remarks);
    match remarks.into_iter().find(|remark| remark.is_error) {
        Some(error) => Err(SiteError::new("redirect", error.why)),
        None => Ok(Some(redirect)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gossip_cdn_service::sites::SiteRecord;

    use super::*;
    use crate::site::tests::rules_in;

    fn decide<'a>(rules: &'a Rules, domain: &str, path: &str) -> Decision<'a> {
        let record = Arc::new(SiteRecord {
            name: "site".into(),
            settings: SiteSettings::default(),
            lacks_key: false,
        });
        let name = SiteName {
            host: domain.into(),
            domain: domain.into(),
            preview: None,
            record,
        };
        rules.decide(
            &name,
            &Spellings::of_request(path).unwrap(),
            &VisitorRequest {
                path: path.trim_start_matches('/'),
                ..VisitorRequest::default()
            },
        )
    }

    #[test]
    fn a_later_rule_overrides_single_settings_of_an_earlier_one() {
        let rules = rules_in(
            r#"domains = ["a.test", "b.test"]
            origins.app.urls = ["http://10.0.0.5"]

            [[rules]]
            path = "/*"
            origin = "app"
            lifetime = "10m"
            request_headers = { A = "1", B = "1" }

            [[rules]]
            path = "/news/*"
            lifetime = "5s"
            request_headers = { a = "2" }

            [[rules]]
            path = "/docs/*"
            origin = "files"

            [[rules]]
            path = "/old/*"
            host = "b.test"
            redirect = "/news/:splat""#,
        );
        let news = decide(&rules, "a.test", "/news");
        assert_eq!((news.origin, news.terms.lifetime), (Some("app"), Some(5)));
        assert_eq!(
            news.terms.headers,
            [("a", "2"), ("b", "1")].map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
        assert_eq!(decide(&rules, "a.test", "/docs/a").origin, None);
        assert_eq!(
            ["a.test", "b.test"].map(|host| decide(&rules, host, "/old/1").redirect),
            [None, Some(("/news/1".into(), 301))]
        );
    }

    #[test]
    fn the_preset_for_wordpress_shares_pages_and_files_but_no_script_of_the_dashboard() {
        let rules = rules_in("preset = 'wordpress'");
        for path in [
            "/",
            "/index.php",
            "/index.php/2026/hello/",
            "/wp-content/a.png",
        ] {
            let decision = decide(&rules, "a.test", path);
            assert!(
                !decision.sharing.bypass && decision.terms.lifetime.is_some(),
                "{path}"
            );
        }
        for path in [
            "/wp-admin",
            "/blog/wp-admin/",
            "/wp-admin/index.php",
            "/wp-login.php",
            "/wp-json/wp/v2/posts",
            "/xmlrpc.php",
        ] {
            assert!(decide(&rules, "a.test", path).sharing.bypass, "{path}");
        }
    }
}
