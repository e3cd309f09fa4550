//! The rules of a site, and what they decide about a request. This is a pure function.
//!
//! 1. All rules that match apply. A later one overrides single settings of an earlier one.
//! 2. Lists of addresses, passwords and rates add up instead, and match every spelling of a path
//!    ([`crate::guards`]).
//! 3. A request header may be a secret. So its value goes only to the origin to which these rules
//!    send the path, and only if its own rule names no other one. A release cannot direct it to
//!    another server or path.

use std::collections::BTreeMap;

use gossip_cdn_cache::{Sharing, Terms};
use gossip_cdn_protocol::model::bucket::site::{SiteRule, SiteSettings};
use gossip_cdn_schema::site::Asked;
use gossip_cdn_schema::site::forwarding::as_gateways_read;
use gossip_cdn_schema::site::headers::{check_request_header, check_response_header};
use gossip_cdn_schema::site::paths::{Glob, Spellings};
use gossip_cdn_schema::site::redirects::{Proxy, Redirects, Route};
use gossip_cdn_service::sites::SiteName;

use crate::guards::Guard;
use crate::site::{SiteError, duration};

/// The value of `origin` that stands for the site's own files.
pub(crate) const FILES: &str = "files";

/// The rules of a site, in their order.
pub(crate) struct Rules(pub(crate) Vec<Rule>);

/// A rule that has passed the checks.
pub(crate) struct Rule {
    /// How `explain` names it.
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
    pub(crate) guard: Option<Guard>,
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
    /// An empty value removes a header.
    pub(crate) response_headers: Vec<(&'a str, &'a str)>,
}

impl Rules {
    /// The rules whose settings apply to a request.
    pub(crate) fn matching<'a>(
        &'a self,
        name: &SiteName,
        path: &Spellings,
    ) -> impl Iterator<Item = &'a Rule> {
        self.0
            .iter()
            .filter(|rule| rule.is_for(name) && rule.glob.matches(path))
    }

    /// The rules whose guards apply to a request, with their positions.
    pub(crate) fn guarding<'a>(
        &'a self,
        name: &SiteName,
        path: &Spellings,
    ) -> impl Iterator<Item = (usize, &'a Rule)> {
        self.0.iter().enumerate().filter(|(_, rule)| {
            rule.guard.is_some() && rule.is_for(name) && rule.glob.may_match(path)
        })
    }

    /// Whether the rules that name an origin are all limited to other host names.
    pub(crate) fn reserve_for_other_names(&self, origin: &str, name: &SiteName) -> bool {
        let naming = || {
            self.0
                .iter()
                .filter(|rule| rule.settings.origin.as_deref() == Some(origin))
        };
        naming().next().is_some() && !naming().any(|rule| rule.is_for(name))
    }

    /// Whether a rule with a redirect matches a path, which may keep its requests from the origin.
    pub(crate) fn may_redirect(&self, name: &SiteName, path: &Spellings) -> bool {
        self.matching(name, path)
            .any(|rule| rule.redirect.is_some())
    }

    pub(crate) fn decide(
        &self,
        name: &SiteName,
        path: &Spellings,
        asked: &Asked<'_>,
    ) -> Decision<'_> {
        let mut decision = Decision::default();
        let mut with_headers = Vec::new();
        for rule in self.matching(name, path) {
            let settings = &rule.settings;
            if let Some(origin) = &settings.origin {
                decision.origin = Some(origin.as_str()).filter(|origin| *origin != FILES);
                decision.redirect = None;
            }
            if let Some(Route::Redirect(location, status)) = rule
                .redirect
                .as_ref()
                .map(|rule| rule.route(asked, |_| false, |_| false))
            {
                decision.redirect = Some((location, status));
            }
            decision.terms.lifetime = rule.lifetime.or(decision.terms.lifetime);
            decision.terms.stale = rule.stale.or(decision.terms.stale);
            decision.terms.private_cookies =
                rule.private_cookies.or(decision.terms.private_cookies);
            let sharing = &mut decision.sharing;
            sharing.bypass = settings.bypass.unwrap_or(sharing.bypass);
            sharing.private_cookies = settings
                .private_cookies
                .as_deref()
                .or(sharing.private_cookies);
            sharing.ignore_query = settings
                .ignore_query
                .as_deref()
                .unwrap_or(sharing.ignore_query);
            if !settings.request_headers.is_empty() {
                with_headers.push(settings);
            }
            decision.response_headers.extend(
                settings
                    .response_headers
                    .iter()
                    .map(|(name, value)| (name.as_str(), value.as_str())),
            );
        }
        decision.terms.headers.extend(request_headers(
            &name.record.settings,
            decision.origin,
            &with_headers,
        ));
        decision
    }

    /// The terms of a request that a proxy rule of a release passes on to the path `target` at
    /// `origin`. `public` is the decision for the path that the visitor has asked for.
    pub(crate) fn terms_for(
        &self,
        name: &SiteName,
        public: &Decision<'_>,
        proxy: &Proxy,
        origin: &str,
        target: &Spellings,
    ) -> Terms {
        let direct = self.decide(name, target, &Asked::default());
        // Neither the visitor nor the release may supply a header that the site sets for one of the
        // two paths.
        let reserved = public.terms.headers.iter().chain(&direct.terms.headers);
        let mut headers =
            BTreeMap::from_iter(reserved.map(|(header, _)| (header.clone(), String::new())));
        if direct.origin == Some(origin) && !self.may_redirect(name, target) {
            // A visitor who asks for the target itself causes the same headers.
            headers.extend(direct.terms.headers);
        } else {
            headers.extend(request_headers(&name.record.settings, Some(origin), &[]));
        }
        let is_free = |header: &str| {
            headers
                .keys()
                .all(|set| as_gateways_read(set) != as_gateways_read(header))
        };
        let of_release = Vec::from_iter(
            proxy
                .headers
                .iter()
                .filter(|(header, _)| is_free(header))
                .cloned(),
        );
        headers.extend(of_release);
        Terms {
            headers: Vec::from_iter(headers),
            target: Some(proxy.path.clone()),
            ..public.terms
        }
    }
}

/// The headers of an origin, overridden by those of the matching `rules`. A header that is meant
/// for another origin is removed instead, so that a visitor cannot supply it.
fn request_headers(
    site: &SiteSettings,
    origin: Option<&str>,
    rules: &[&SiteRule],
) -> BTreeMap<String, String> {
    let own = origin
        .and_then(|origin| site.origins.get(origin))
        .into_iter()
        .flat_map(|origin| &origin.request_headers);
    let mut headers =
        BTreeMap::from_iter(own.map(|(name, value)| (name.to_ascii_lowercase(), value.clone())));
    for rule in rules {
        let applies = rule
            .origin
            .as_deref()
            .is_none_or(|named| named == FILES || Some(named) == origin);
        for (name, value) in &rule.request_headers {
            let set = headers.entry(name.to_ascii_lowercase()).or_default();
            if applies {
                set.clone_from(value);
            }
        }
    }
    headers
}

impl Rule {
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
        if let Some(host) = settings
            .host
            .as_ref()
            .filter(|host| !site.domains.contains(host))
        {
            return Err(SiteError::new(
                "host",
                format!("{host} is not among the site's domains"),
            ));
        }
        if let Some(origin) = settings
            .origin
            .as_ref()
            .filter(|origin| *origin != FILES && !site.origins.contains_key(*origin))
        {
            return Err(SiteError::new(
                "origin",
                format!("the site has no origin {origin:?}; add [origins.{origin}] with its urls"),
            ));
        }
        for (name, value) in &settings.request_headers {
            check_request_header(name, value)
                .map_err(|why| SiteError::new("request_headers", why))?;
        }
        let has_route = || {
            site.rules
                .iter()
                .any(|rule| rule.origin.as_ref().is_some_and(|origin| origin != FILES))
        };
        if settings
            .request_headers
            .values()
            .any(|value| !value.is_empty())
            && !has_route()
        {
            let why = "no rule names an origin, so no server would get these; for a proxy rule, \
                       put them into [origins.NAME]";
            return Err(SiteError::new("request_headers", why));
        }
        for (name, value) in &settings.response_headers {
            check_response_header(name, value)
                .map_err(|why| SiteError::new("response_headers", why))?;
        }
        Ok(Self {
            label,
            glob: Glob::new(&settings.path),
            lifetime: duration("lifetime", settings.lifetime.as_deref())?
                .map(|duration| duration.as_secs()),
            stale: duration("stale", settings.stale.as_deref())?.map(|duration| duration.as_secs()),
            private_cookies: settings.private_cookies.as_deref().map(hash_of),
            redirect: redirect_of(settings)?,
            guard: Guard::of(settings)?,
            settings: settings.clone(),
        })
    }

    fn is_for(&self, name: &SiteName) -> bool {
        self.settings
            .host
            .as_ref()
            .is_none_or(|host| *host == name.domain)
    }
}

fn hash_of(names: &[String]) -> u64 {
    let hash = blake3::hash(names.join(";").as_bytes());
    hash.as_bytes()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_le_bytes)
}

/// A redirect is a forced line of `_redirects`.
fn redirect_of(settings: &SiteRule) -> Result<Option<Redirects>, SiteError> {
    let status = settings.status.unwrap_or(301);
    let Some(to) = &settings.redirect else {
        return settings.status.map_or(Ok(None), |_| {
            Err(SiteError::new(
                "status",
                "only a rule with a redirect has a status",
            ))
        });
    };
    if !(300..400).contains(&status) {
        return Err(SiteError::new(
            "status",
            "a redirect has the status 301, 302, 303, 307 or 308",
        ));
    }
    if settings.origin.is_some()
        || to.is_empty()
        || to.contains(char::is_whitespace)
        || settings.path.contains(char::is_whitespace)
    {
        return Err(SiteError::new(
            "redirect",
            "a redirect is one path or URL without spaces, in a rule without an origin",
        ));
    }
    let mut remarks = Vec::new();
    let redirect = Redirects::parse(&format!("{} {to} {status}!", settings.path), &mut remarks);
    remarks
        .into_iter()
        .find(|remark| remark.is_error)
        .map_or(Ok(Some(redirect)), |remark| {
            Err(SiteError::new("redirect", remark.why))
        })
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
            &Asked {
                path: path.trim_start_matches('/'),
                ..Asked::default()
            },
        )
    }

    #[test]
    fn a_later_rule_overrides_single_settings_of_an_earlier_one() {
        let rules = rules_in(
            r#"domains = ["a.test", "b.test"]
            origins.app.urls = ["http://10.0.0.5"]
            rules = [
                { path = "/*", origin = "app", lifetime = "10m", request_headers = { A = "1", B = "1" } },
                { path = "/news/*", lifetime = "5s", request_headers = { a = "2" } },
                { path = "/docs/*", origin = "files" },
                { path = "/old/*", host = "b.test", redirect = "/news/:splat" },
            ]"#,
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
