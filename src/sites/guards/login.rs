//! The settings of a *login server*: an origin that decides which requests may pass.

use actix_web::http::Uri;
use actix_web::http::header::HeaderName;
use gossip_cdn_protocol::model::bucket::site::{OriginSettings, SiteSettings};
use gossip_cdn_schema::site::forwarding::{Override, as_gateways_read};
use gossip_cdn_schema::site::headers::check_request_header;
use gossip_cdn_schema::site::paths::{Glob, Spellings, matches_wildcards};

use super::ExactPattern;
use super::canonical::canonical;
use crate::setting::SiteError;

/// The headers that describe the visitor's own request, so that no server can supply them.
const NOT_COPIED: [&str; 8] = [
    "cookie",
    "set-cookie",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-proto",
    "x-forwarded-uri",
    "x-real-ip",
];

/// An origin that has a `check`.
pub(crate) struct Login {
    /// The name of the origin.
    pub(crate) origin: String,
    /// The path and the query at which it is asked.
    pub(super) check: String,
    /// Each pattern as it matches any spelling, and as it matches the canonical one.
    own_paths: Vec<(Glob, ExactPattern)>,
    own_cookies: Vec<String>,
    pub(super) copy_headers: Vec<HeaderName>,
}

/// Validates and returns the login servers of a site.
pub(crate) fn parse_logins(site: &SiteSettings) -> Result<Vec<Login>, SiteError> {
    let mut logins = Vec::new();
    for (name, settings) in &site.origins {
        let parsed = Login::parse(name, settings, site, &logins);
        if let Some(login) = parsed.map_err(|error| error.within("origins", name))? {
            logins.push(login);
        }
    }
    Ok(logins)
}

impl Login {
    /// Parses the origin `name` of `site`. Returns `None` if it is no login server. Fails if its
    /// own paths overlap those of an `earlier` login server.
    fn parse(
        name: &str,
        settings: &OriginSettings,
        site: &SiteSettings,
        earlier: &[Self],
    ) -> Result<Option<Self>, SiteError> {
        let Some(check) = &settings.check else {
            // An origin without a `check` is no login server.
            refuse_login_only_settings(settings)?;
            return Ok(None);
        };
        if canonical(check).is_none() || check.contains('#') || check.parse::<Uri>().is_err() {
            let why = "expected the path at which the server is asked, such as /oauth2/auth";
            return Err(SiteError::new("check", why));
        }

        let mut own_paths = Vec::new();
        for text in &settings.own_paths {
            let pattern = ExactPattern::new("own_paths", text)?;
            if let Some(other) = earlier.iter().find(|it| it.may_share_paths(&pattern)) {
                let why = format!("the origin {} has some of these paths too", other.origin);
                return Err(SiteError::new("own_paths", why));
            }
            let in_any_spelling = Glob::new(text);
            own_paths.push((in_any_spelling, pattern));
        }
        // The names of cookies have the same syntax as those of headers.
        let is_name = |name: &String| HeaderName::try_from(name).is_ok();
        if !settings.own_cookies.iter().all(is_name) {
            let why = "expected the names of cookies, in which * stands for any text";
            return Err(SiteError::new("own_cookies", why));
        }

        let mut copy_headers = Vec::new();
        for header in &settings.copy_headers {
            let header = parse_copied_header(header, site);
            copy_headers.push(header.map_err(|why| SiteError::new("copy_headers", why))?);
        }
        Ok(Some(Self {
            origin: name.to_owned(),
            check: check.clone(),
            own_paths,
            own_cookies: settings.own_cookies.clone(),
            copy_headers,
        }))
    }

    fn may_share_paths(&self, pattern: &ExactPattern) -> bool {
        self.own_paths
            .iter()
            .any(|(_, own)| own.may_overlap(pattern))
    }

    /// Returns whether some spelling of `path` is among the server's own paths.
    pub(super) fn may_own(&self, path: &Spellings) -> bool {
        self.own_paths.iter().any(|(glob, _)| glob.may_match(path))
    }

    /// Returns whether the server answers `path` itself. Such a request is not checked, so the path
    /// must be canonical, and must match with its case.
    pub(crate) fn owns(&self, path: &str) -> bool {
        self.own_paths.iter().any(|(_, own)| own.matches(path))
            && canonical(path).is_some_and(|canonical| canonical == path)
    }

    /// Returns the names of the headers that it sets for origins, as gateways read them.
    pub(crate) fn copied_names(&self) -> impl Iterator<Item = String> {
        let names = self.copy_headers.iter();
        names.map(|name| as_gateways_read(name.as_str()).into_owned())
    }

    pub(super) fn owns_cookie(&self, name: &str) -> bool {
        let mut patterns = self.own_cookies.iter();
        patterns.any(|pattern| matches_wildcards(pattern, name))
    }
}

/// Fails if `settings` has any of the settings that only a login server may have.
fn refuse_login_only_settings(settings: &OriginSettings) -> Result<(), SiteError> {
    for (setting, values) in [
        ("own_paths", &settings.own_paths),
        ("own_cookies", &settings.own_cookies),
        ("copy_headers", &settings.copy_headers),
    ] {
        if !values.is_empty() {
            let why = r#"only a login server has this; add the path to ask, such as check = "/""#;
            return Err(SiteError::new(setting, why));
        }
    }
    Ok(())
}

/// Parses a name in the `copy_headers` of an origin of `site`. Fails if that header has another
/// source than the login server: the node, the visitor's request, or any `request_headers`.
fn parse_copied_header(name: &str, site: &SiteSettings) -> Result<HeaderName, String> {
    // Only the name is known yet, so it is checked with an empty value.
    check_request_header(name, "")?;
    let header = HeaderName::try_from(name).map_err(|error| error.to_string())?;
    let normalized = as_gateways_read(header.as_str());
    if NOT_COPIED.contains(&&*normalized) || Override::of(&normalized).is_some() {
        return Err(format!("{name} describes the visitor's request; remove it"));
    }

    let of_origins = site.origins.values().map(|it| &it.request_headers);
    let of_rules = site.rules.iter().map(|it| &it.request_headers);
    for (other, _value) in of_origins.chain(of_rules).flatten() {
        if as_gateways_read(&other.to_ascii_lowercase()) == normalized {
            return Err(format!(
                "{name} is in request_headers too, but only the login server may set it"
            ));
        }
    }
    Ok(header)
}
