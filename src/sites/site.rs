//! Checks the record of a site, and gives it the form in which it serves.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Uri;
use actix_web::http::header::HeaderName;
use gossip_cdn_cache::{Cache, Origin, OriginConfig, authorities_in, without_parameters};
use gossip_cdn_platform::address::may_serve_metadata;
use gossip_cdn_protocol::model::bucket::site::{
    FileSource, OriginSettings, Preset, SiteRule, SiteSettings,
};
use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_schema::site::forwarding::as_gateways_read;
use gossip_cdn_schema::site::headers::check_request_header;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_schema::site::redirects::{Proxy, is_within};
use gossip_cdn_schema::site::{Asked, Series};
use gossip_cdn_schema::time::Span;
use gossip_cdn_service::sites::{SiteName, SiteRecord};

use crate::rules::{FILES, Rule, Rules};

/// The most host names of one site.
const MAX_NAMES: usize = 32;
/// How long an origin may stay silent by default. nginx waits as long.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The longest duration in a site.
const MAX_DURATION: Duration = Duration::from_hours(24 * 3650);

/// A site whose record has passed the checks.
pub(crate) struct Site {
    pub(crate) rules: Rules,
    pub(crate) origins: BTreeMap<String, Arc<Origin>>,
}

/// What is wrong with a site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteError {
    /// The keys and positions that lead to the setting, such as `rules`, `2` and `origin`.
    pub(crate) place: Vec<String>,
    pub(crate) why: String,
}

impl SiteError {
    pub(crate) fn new(setting: &str, why: impl Into<String>) -> Self {
        Self {
            place: vec![setting.to_owned()],
            why: why.into(),
        }
    }

    pub(crate) fn within(self, section: &str, entry: impl ToString) -> Self {
        Self {
            place: [vec![section.to_owned(), entry.to_string()], self.place].concat(),
            ..self
        }
    }
}

impl fmt::Display for SiteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}",
            self.place.last().map_or("", String::as_str),
            self.why
        )
    }
}

/// Checks a site. It cannot tell whether its names are free.
pub fn check(settings: &SiteSettings) -> Result<(), SiteError> {
    parts("", settings).map(drop)
}

/// Whether a site makes nodes call other servers, or restricts access. At an open node, anybody
/// could change that.
pub fn needs_locked_node(settings: &SiteSettings) -> bool {
    !settings.origins.is_empty() || settings.rules.iter().any(restricts_access)
}

/// Whether a site could read what a cloud tells only the node's machine, such as its credentials.
/// Some of these services rely on `X-Forwarded-For` to recognize a request that a proxy has passed
/// on.
pub(crate) fn needs_admin_key(settings: &SiteSettings) -> bool {
    let mut urls = settings.origins.values().flat_map(|origin| &origin.urls);
    let of_origins = settings
        .origins
        .values()
        .flat_map(|origin| origin.request_headers.keys());
    let mut headers = settings
        .rules
        .iter()
        .flat_map(|rule| rule.request_headers.keys())
        .chain(of_origins);
    urls.any(|url| host_in(url).parse().is_ok_and(may_serve_metadata))
        || headers.any(|name| as_gateways_read(&name.to_ascii_lowercase()) == "x-forwarded-for")
}

/// The host in a URL, without the brackets of an IPv6 address.
fn host_in(url: &str) -> String {
    url.parse::<Uri>()
        .unwrap_or_default()
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .to_ascii_lowercase()
}

/// Whether a host is an address in a form that only some programs read, such as `0x7f.1`.
fn is_disguised_address(host: &str) -> bool {
    let is_number =
        |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    host.split('.').all(is_number) && host.parse::<IpAddr>().is_err()
}

fn restricts_access(rule: &SiteRule) -> bool {
    rule.allow.is_some() || rule.password.is_some()
}

impl Site {
    /// It takes over the origins of `before` that have not changed.
    pub(crate) fn new(
        record: &SiteRecord,
        cache: &Cache,
        before: Option<&Self>,
    ) -> Result<Self, SiteError> {
        let (rules, configs) = parts(&record.name, &record.settings)?;
        let mut origins = BTreeMap::new();
        for config in configs {
            let kept = before
                .and_then(|site| site.origins.get(&config.name))
                .filter(|origin| origin.config == config)
                .cloned();
            origins.insert(
                config.name.clone(),
                kept.unwrap_or_else(|| cache.origin(config)),
            );
        }
        Ok(Self { rules, origins })
    }

    /// The origin that a proxy rule leads to, if an admin has allowed its target for the releases
    /// or the previews that `name` shows. The caller refuses a target with a `..` segment.
    pub(crate) fn origin_for(&self, proxy: &Proxy, name: &SiteName) -> Option<&Arc<Origin>> {
        let series = Series::of(name.preview.as_deref());
        let allows_path = |given: &OriginSettings| {
            series
                .proxy_paths(given)
                .iter()
                .any(|prefix| is_within(proxy.bare_path(), prefix))
        };
        self.origins.values().find(|origin| {
            let config = &origin.config;
            // An origin that is meant for another name would lack that name's guards.
            !self.rules.reserve_for_other_names(&config.name, name)
                && config
                    .urls
                    .first()
                    .is_some_and(|url| url.eq_ignore_ascii_case(&proxy.server))
                && name
                    .record
                    .settings
                    .origins
                    .get(&config.name)
                    .is_some_and(allows_path)
        })
    }

    /// A path with its query, as the cache stores it.
    pub(crate) fn without_ignored_parameters(&self, name: &SiteName, path: &str) -> String {
        let spellings = Spellings::of_request(path.split('?').next().unwrap_or_default());
        let ignored = spellings.map(|spellings| {
            self.rules
                .decide(name, &spellings, &Asked::default())
                .sharing
                .ignore_query
        });
        without_parameters(path, ignored.unwrap_or_default()).unwrap_or_else(|| path.to_owned())
    }
}

fn parts(name: &str, settings: &SiteSettings) -> Result<(Rules, Vec<OriginConfig>), SiteError> {
    check_names(settings)?;
    if let Some(name) = settings
        .anonymous_headers
        .iter()
        .find(|name| !may_be_anonymous(name))
    {
        return Err(SiteError::new(
            "anonymous_headers",
            format!("{name:?} is no name of a header, or always identifies a visitor"),
        ));
    }
    let mut origins = Vec::new();
    for (origin, given) in &settings.origins {
        let config =
            origin_config(given, settings).map_err(|error| error.within("origins", origin))?;
        if origin == FILES || !is_label(origin) {
            let why =
                "an origin needs a name of lowercase letters, digits and hyphens, other than files";
            return Err(SiteError {
                place: vec!["origins".to_owned(), origin.clone()],
                why: why.to_owned(),
            });
        }
        origins.push(OriginConfig {
            site: name.to_owned(),
            name: origin.clone(),
            ..config
        });
    }
    let mut rules = Vec::new();
    for (at, rule) in rules_of(settings.preset).iter().enumerate() {
        rules.push(Rule::new(rule, format!("preset {}", at + 1), settings)?);
    }
    for (at, rule) in settings.rules.iter().enumerate() {
        if settings.files == FileSource::Bucket && restricts_access(rule) {
            let why = "a public bucket can also be read at the nodes' own addresses, so a rule \
                       cannot protect it; publish releases instead";
            return Err(SiteError::new(
                if rule.allow.is_some() {
                    "allow"
                } else {
                    "password"
                },
                why,
            )
            .within("rules", at));
        }
        rules.push(
            Rule::new(rule, format!("rule {}", at + 1), settings)
                .map_err(|error| error.within("rules", at))?,
        );
    }
    Ok((Rules(rules), origins))
}

fn rules_of(preset: Option<Preset>) -> Vec<SiteRule> {
    let text = match preset {
        Some(Preset::WordPress) => include_str!("presets/wordpress.toml"),
        // It changes how the origins are treated, and needs no rule.
        Some(Preset::Mirror) | None => return Vec::new(),
    };
    toml::from_str::<SiteSettings>(text)
        .expect("a test reads the shipped presets")
        .rules
}

fn check_names(settings: &SiteSettings) -> Result<(), SiteError> {
    let wrong = |name: &str| {
        format!("{name:?} is no host name in lowercase with a dot, such as www.example.org")
    };
    let is_domain = |name: &str| name.contains('.') && is_host_name(name);
    if let Some(name) = settings.domains.iter().find(|name| {
        !is_domain(name.strip_prefix("*.").map_or(name, |parent| parent)) && *name != "*.localhost"
    }) {
        return Err(SiteError::new("domains", wrong(name)));
    }
    if let Some(name) = settings.redirect_from.iter().find(|name| !is_domain(name)) {
        return Err(SiteError::new("redirect_from", wrong(name)));
    }
    if let Some(name) = settings
        .redirect_from
        .iter()
        .find(|name| settings.domains.contains(name))
    {
        return Err(SiteError::new(
            "redirect_from",
            format!("{name} is in domains too; remove it from one of them"),
        ));
    }
    if !settings.redirect_from.is_empty() && settings.main_domain().is_none() {
        return Err(SiteError::new(
            "redirect_from",
            "there is no domain to redirect to; add one to domains",
        ));
    }
    if settings.names().count() > MAX_NAMES {
        return Err(SiteError::new(
            "domains",
            format!("a site can have at most {MAX_NAMES} host names"),
        ));
    }
    Ok(())
}

fn origin_config(given: &OriginSettings, site: &SiteSettings) -> Result<OriginConfig, SiteError> {
    let urls = Vec::from_iter(
        given
            .urls
            .iter()
            .map(|url| url.trim_end_matches('/').to_owned()),
    );
    // The error does not repeat the URL, which may contain a password.
    if urls.is_empty()
        || !urls
            .iter()
            .all(|url| is_base_url(url) && has_valid_port(url))
    {
        return Err(SiteError::new(
            "urls",
            "give each a scheme, a host and perhaps a port, without a path, such as https://10.0.0.5:8443",
        ));
    }
    if urls.iter().any(|url| is_disguised_address(&host_in(url))) {
        return Err(SiteError::new(
            "urls",
            "write an IPv4 address as four decimal numbers, such as 10.0.0.5",
        ));
    }
    if given
        .host
        .as_ref()
        .is_some_and(|host| !is_base_url(&format!("http://{host}")))
    {
        return Err(SiteError::new(
            "host",
            "expected a host name, perhaps with a port",
        ));
    }
    if given.sni.as_deref().is_some_and(|name| !is_host_name(name)) {
        return Err(SiteError::new("sni", "expected a host name in lowercase"));
    }
    if given
        .ca
        .as_deref()
        .is_some_and(|pem| authorities_in(pem).is_none() || pem.contains("PRIVATE KEY"))
    {
        return Err(SiteError::new(
            "ca",
            "expected the text of certificates in PEM, without a key, and not the name of a file",
        ));
    }
    for (name, value) in &given.request_headers {
        check_request_header(name, value).map_err(|why| SiteError::new("request_headers", why))?;
    }
    for (setting, paths) in [
        ("proxy_paths", &given.proxy_paths),
        ("preview_proxy_paths", &given.preview_proxy_paths),
    ] {
        if paths.iter().any(|path| {
            path.contains(['?', '#', '*', ':']) || Spellings::of_request(path).is_none()
        }) {
            return Err(SiteError::new(
                setting,
                "expected the beginning of a path, such as /api/, without a *, a placeholder or a \
                 query",
            ));
        }
    }
    let timeout = duration("timeout", given.timeout.as_deref())?.unwrap_or(TIMEOUT);
    if timeout.is_zero() {
        return Err(SiteError::new("timeout", "it must be at least a second"));
    }
    Ok(OriginConfig {
        domain: site
            .main_domain()
            .map(str::to_owned)
            .or_else(|| Some(site.domains.first()?.replace('*', "www")))
            .unwrap_or_default(),
        urls,
        timeout,
        host: given.host.clone(),
        sni: given.sni.clone(),
        ca: given.ca.clone(),
        shield: given.shield.clone(),
        is_mirror: site.preset == Some(Preset::Mirror),
        anonymous_headers: site
            .anonymous_headers
            .iter()
            .map(|name| name.to_ascii_lowercase())
            .collect(),
        ..OriginConfig::default()
    })
}

/// The value of a setting that is a duration in whole seconds.
pub(crate) fn duration(setting: &str, text: Option<&str>) -> Result<Option<Duration>, SiteError> {
    let Some(text) = text else { return Ok(None) };
    let Span(duration) = text
        .parse()
        .map_err(|why: String| SiteError::new(setting, why))?;
    if duration > MAX_DURATION || duration.subsec_nanos() > 0 {
        return Err(SiteError::new(
            setting,
            "use whole seconds, and at most ten years",
        ));
    }
    Ok(Some(duration))
}

fn may_be_anonymous(name: &str) -> bool {
    HeaderName::try_from(name)
        .is_ok_and(|name| !["authorization", "cookie"].contains(&name.as_str()))
}

fn has_valid_port(url: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|url| {
        url.port().is_some()
            || url
                .authority()
                .is_some_and(|authority| authority.as_str() == authority.host())
    })
}

fn is_host_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_label)
}

fn is_label(label: &str) -> bool {
    !label.is_empty()
        && label
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The rules of a site file.
    pub(crate) fn rules_in(text: &str) -> Rules {
        parts("site", &toml::from_str(text).unwrap()).unwrap().0
    }
}
