//! A site: host names, the sources behind them, and rules (proposal 0059).
//!
//! It is part of the settings of the bucket of its name, so every node has it, and changes of it
//! are ordered. A site file has the same fields in TOML. Patterns, durations and addresses stay as
//! the operator has written them; a node checks them before it stores a site, and again before it
//! serves one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::encryption::{Confidential, SecretField};
use crate::is_default;

/// The keys of all releases and previews of a site begin with this.
pub const RELEASE_PREFIX: &str = "-/";

/// A site as the record of its bucket has it. Only what a node must know without a key is outside
/// `settings`, so a new setting is encrypted unless somebody decides otherwise.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredSite {
    /// See [`SiteSettings::names`].
    pub names: Vec<String>,
    /// See [`SiteSettings::files`].
    pub files: FileSource,
    /// See [`SiteSettings::has_only_origins`].
    pub has_only_origins: bool,
    /// All settings.
    pub settings: Confidential<SiteSettings>,
}

/// The settings of a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SiteSettings {
    /// The site's host names at all nodes of the owner. `*.example.org` stands for the names of its
    /// previews.
    pub domains: Vec<String>,
    /// Further host names, which redirect to the first of `domains`.
    #[serde(skip_serializing_if = "is_default")]
    pub redirect_from: Vec<String>,
    /// What answers the requests that no rule sends to an origin.
    #[serde(skip_serializing_if = "is_default")]
    pub files: FileSource,
    /// The shipped rules that come before `rules`.
    #[serde(skip_serializing_if = "is_default")]
    pub preset: Option<Preset>,
    /// Further request headers that do not identify a visitor.
    #[serde(skip_serializing_if = "is_default")]
    pub anonymous_headers: Vec<String>,
    /// The only ranges of addresses from which a `PURGE` request removes stored responses.
    #[serde(skip_serializing_if = "is_default")]
    pub purge_from: Vec<String>,
    /// The public keys that verify signed URLs and cookies, in PEM, by their `Key-Pair-Id`.
    #[serde(skip_serializing_if = "is_default")]
    pub signers: BTreeMap<String, String>,
    /// The web servers behind the site, by the names that rules use.
    #[serde(skip_serializing_if = "is_default")]
    pub origins: BTreeMap<String, OriginSettings>,
    /// All rules that match a request apply. A later one overrides single settings of an earlier
    /// one.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Vec<SiteRule>,
}

/// How a site serves its bucket.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum FileSource {
    /// The site serves its releases, to everybody.
    #[default]
    Releases,
    /// The site serves the objects of its bucket, to those who may read them.
    Bucket,
}

/// Shipped settings for a kind of origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Preset {
    /// WordPress.
    WordPress,
    /// A server that has only public files, and does not know the site's name.
    Mirror,
}

/// A web server behind a site, with its backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OriginSettings {
    /// Base URLs. The first healthy one gets the requests.
    pub urls: Vec<String>,
    /// How long the origin may stay silent, before its response or within it.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: Option<String>,
    /// The most requests of one node that may wait for the origin's response headers at a time.
    #[serde(skip_serializing_if = "is_default")]
    pub max_requests: Option<u32>,
    /// The `Host` header that the origin gets, in place of the public name.
    #[serde(skip_serializing_if = "is_default")]
    pub host: Option<String>,
    /// The server name that the origin gets in TLS, in place of the one in `Host`.
    #[serde(skip_serializing_if = "is_default")]
    pub sni: Option<String>,
    /// The certificates of the only authorities to trust for the origin, in PEM.
    #[serde(skip_serializing_if = "is_default")]
    pub ca: Option<String>,
    /// The zone whose nodes fetch for the others.
    #[serde(skip_serializing_if = "is_default")]
    pub shield: Option<String>,
    /// The headers to set in all requests of visitors to the origin. An empty value removes one.
    #[serde(skip_serializing_if = "is_default")]
    pub request_headers: BTreeMap<String, String>,
    /// The prefixes of the paths to which the proxy rules of releases may lead.
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_paths: Vec<String>,
    /// The prefixes of the paths to which the proxy rules of previews may lead.
    #[serde(skip_serializing_if = "is_default")]
    pub preview_proxy_paths: Vec<String>,
    /// The path at which this server is asked whether a request may pass (forward auth).
    #[serde(skip_serializing_if = "is_default")]
    pub check: Option<String>,
    /// The patterns of the paths that this server answers itself, such as those of its login.
    #[serde(skip_serializing_if = "is_default")]
    pub own_paths: Vec<String>,
    /// The patterns of the cookies that no other server gets.
    #[serde(skip_serializing_if = "is_default")]
    pub own_cookies: Vec<String>,
    /// The headers that are copied from this server's consent into the request to an origin.
    #[serde(skip_serializing_if = "is_default")]
    pub copy_headers: Vec<String>,
}

/// What applies to the requests for some paths.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteRule {
    /// The pattern of the paths.
    pub path: String,
    /// Limits the rule to one of the site's domains.
    #[serde(default, skip_serializing_if = "is_default")]
    pub host: Option<String>,
    /// The name of the origin that answers, or `files`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origin: Option<String>,
    /// The path or the URL to redirect to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub redirect: Option<String>,
    /// The status of that redirect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub status: Option<u16>,
    /// For how long a response is fresh if the origin does not say.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lifetime: Option<String>,
    /// For how long after its lifetime a response covers an outage, if the origin does not say.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stale: Option<String>,
    /// Whether the requests go past the cache.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bypass: Option<bool>,
    /// The patterns of the cookies with which a request goes past the cache. All others are removed
    /// from shared requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub private_cookies: Option<Vec<String>>,
    /// The patterns of the query parameters that are removed from shared requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ignore_query: Option<Vec<String>>,
    /// The protocols besides WebSocket to which a connection with the origin may be upgraded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upgrades: Option<Vec<String>>,
    /// The only ranges of addresses that get an answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow: Option<Vec<String>>,
    /// The logins of which a visitor needs one, as `USER:HASH`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub password: Option<Vec<String>>,
    /// The most requests of one address, such as `10/s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rate: Option<String>,
    /// The signers of which one must have signed the URL or the cookies of a request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub signed_by: Option<Vec<String>>,
    /// The name of the origin that must agree to each request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forward_auth: Option<String>,
    /// Whether a visitor who has passed the guards may download the bucket's private objects.
    #[serde(default, skip_serializing_if = "is_default")]
    pub private_files: bool,
    /// The headers to set in requests to the origin. An empty value removes one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request_headers: BTreeMap<String, String>,
    /// The headers to set in responses. An empty value removes one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response_headers: BTreeMap<String, String>,
}

impl StoredSite {
    /// Creates the stored form of `site`. `settings` must be the same site, encrypted if the
    /// network is closed.
    pub fn new(site: &SiteSettings, settings: Confidential<SiteSettings>) -> Self {
        Self {
            names: site.names().cloned().collect(),
            files: site.files,
            has_only_origins: site.has_only_origins(),
            settings,
        }
    }

    /// See [`SiteSettings::uses_releases`].
    pub fn uses_releases(&self) -> bool {
        self.files == FileSource::Releases && !self.has_only_origins
    }
}

impl SecretField for SiteSettings {
    const NAME: &str = "site";
}

impl SiteSettings {
    /// The name of the origin of a site that [`Self::in_front_of`] has made.
    const ONLY_ORIGIN: &str = "app";

    /// Creates a site that sends all requests to the first healthy server among `urls`.
    pub fn in_front_of(urls: Vec<String>) -> Self {
        let origin = OriginSettings {
            urls,
            ..OriginSettings::default()
        };
        let rule = SiteRule {
            path: "/*".to_owned(),
            origin: Some(Self::ONLY_ORIGIN.to_owned()),
            ..SiteRule::default()
        };
        Self {
            origins: [(Self::ONLY_ORIGIN.to_owned(), origin)].into(),
            rules: vec![rule],
            ..Self::default()
        }
    }

    /// Returns whether the rules send every request to an origin, so that no request gets the
    /// site's files.
    pub fn has_only_origins(&self) -> bool {
        // Later rules override earlier ones, so search from the end.
        for rule in self.rules.iter().rev() {
            let Some(origin) = &rule.origin else {
                continue;
            };
            // A rule whose origin is not one of the site's origin servers selects the site's files.
            let serves_files = !self.origins.contains_key(origin);
            if serves_files {
                return false;
            }
            let matches_all_requests = rule.path == "/*" && rule.host.is_none();
            if matches_all_requests {
                return true;
            }
        }
        false
    }

    /// Returns whether some requests go to the site's releases. The passwords of the live release
    /// then apply to all paths of the site.
    pub fn uses_releases(&self) -> bool {
        self.files == FileSource::Releases && !self.has_only_origins()
    }

    /// Returns all host names of the site.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.domains.iter().chain(&self.redirect_from)
    }

    /// Returns the first domain that is not for previews.
    pub fn main_domain(&self) -> Option<&str> {
        self.domains
            .iter()
            .map(String::as_str)
            .find(|name| !name.starts_with('*'))
    }
}
