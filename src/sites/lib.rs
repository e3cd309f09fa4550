//! Sites: host names in front of releases, buckets and origins, with rules (proposal 0059).
//!
//! Every visitor takes one path:
//!
//! ```text
//! name --> rules --> guards --> redirect, origin or files --> headers --> compression --> count
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `visit` | the path above |
//! | `site`, `rules` | a validated site; which of its rules apply to a request |
//! | `asked` | the properties of a request that rules match |
//! | `setting` | errors in single settings; durations |
//! | `file` | a site as TOML, and errors with their line numbers |
//! | `guards` | restrictions by address, rate, signature, password and forward auth |
//! | `overrides` | headers that override the path of a request |
//! | `upgrades` | the protocols for which a rule may allow a tunnel |
//! | `purge_requests` | `PURGE` from the addresses that a site names |
//! | `leftovers` | purging what was cached for an earlier site |
//! | `releases` | which release answers a request |
//! | `local_releases` | keeping a complete copy of the live release on this node |
//! | `responses`, `pacing` | the headers that rules set; the memory of an HTTP/2 response |
//! | `response_parameters` | the headers that a signed URL sets |
//! | [`admission`] | whether a node stores a site |
//! | `rollout` | waiting until all nodes serve a change |
//! | `explain` | what a request would get, and why |
//! | [`checks`] | whether the names, certificates and origins of a site work |

pub mod admission;
mod asked;
pub mod checks;
mod explain;
mod file;
mod guards;
mod leftovers;
mod local_releases;
mod overrides;
mod pacing;
mod purge_requests;
mod releases;
mod response_parameters;
mod responses;
mod rollout;
mod rules;
mod setting;
mod site;
mod upgrades;
mod visit;

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::HttpMessage as _;
use actix_web::dev::ServiceRequest;
use gossip_cdn_cache::{Cache, Origin};
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_service::sites::{SiteName, SiteRecord, SiteRecords};
use parking_lot::RwLock;

pub use self::asked::with_asked;
pub use self::file::{from_toml, hash_passwords, to_toml};
use self::guards::Credentials;
pub use self::guards::{Checks, Rejection};
pub use self::leftovers::purge_leftovers;
use self::local_releases::LocalReleases;
pub use self::purge_requests::is_purge;
pub use self::responses::{apply_file_rules, redirect};
pub use self::rollout::Rollout;
pub use self::setting::SiteError;
use self::site::Site;
pub use self::site::{check, needs_locked_node};
pub use self::visit::{Files, ForOrigin, Visit};

/// Returns whether the node is still waiting for the certificate of a host name.
pub type LacksCertificate = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// The sites of a node, which all its workers share.
pub struct Sites {
    records: Arc<SiteRecords>,
    cache: Arc<Cache>,
    /// The validated sites by name. [`Self::site`] replaces an entry when its record has changed.
    checked: RwLock<BTreeMap<String, Checked>>,
    passwords: Passwords,
    local_releases: LocalReleases,
    lacks_certificate: LacksCertificate,
}

/// A site's record, and the result of validating it.
#[derive(Clone)]
struct Checked {
    record: Arc<SiteRecord>,
    site: Result<Arc<Site>, SiteError>,
}

impl Checked {
    fn is_for(&self, record: &Arc<SiteRecord>) -> bool {
        Arc::ptr_eq(&self.record, record)
    }
}

impl Sites {
    /// Creates the sites of `records`. Their origins use `cache`.
    pub fn new(
        records: Arc<SiteRecords>,
        cache: Arc<Cache>,
        lacks_certificate: LacksCertificate,
    ) -> Self {
        Self {
            records,
            cache,
            checked: RwLock::default(),
            passwords: Passwords::default(),
            local_releases: LocalReleases::default(),
            lacks_certificate,
        }
    }

    /// Returns the origin `name` of the site `site`, or `None` if there is no such origin or the
    /// site is invalid.
    pub fn origin(&self, site: &str, name: &str) -> Option<Arc<Origin>> {
        let record = self.records.named(site)?;
        self.site(&record).ok()?.origins.get(name).cloned()
    }

    /// Returns the size of the cache, and the state of the origins of all valid sites.
    pub fn describe_cache(&self) -> CacheResponse {
        let mut origins = Vec::new();
        for record in self.records.all() {
            if let Ok(site) = self.site(&record) {
                origins.extend(site.origins.values().cloned());
            }
        }
        self.cache.describe(&origins)
    }

    /// Returns the path and query under which the response to a request for `path` at `host` is
    /// cached. Returns `None` if `host` belongs to no site with an origin.
    pub fn cached_path(&self, host: &str, path: &str) -> Option<String> {
        let name = self.records.find(|| Some(host.to_owned()))?;
        let site = self.site(&name.record).ok()?;
        if site.origins.is_empty() {
            return None;
        }
        Some(site.cached_path(&name, path))
    }

    /// Returns the domain to which `host` redirects, if it is in the `redirect_from` of a site.
    pub fn redirect_target(&self, host: &str) -> Option<String> {
        let name = self.records.find(|| Some(host.to_owned()))?;
        let settings = &name.record.settings;
        if !settings.redirect_from.contains(&name.host) {
            return None;
        }
        settings.main_domain().map(str::to_owned)
    }

    /// Takes the signature and the cookies of logins out of a request under the name of a site.
    /// Call this before anything else reads the request, and then serve it with [`Visit`].
    pub fn receive(&self, request: &mut ServiceRequest, name: &SiteName) {
        let settings = &name.record.settings;
        let has_login = settings.origins.values().any(|it| it.check.is_some());
        let uses_credentials = has_login || !settings.signers.is_empty();
        // A redirect to the main domain keeps the signature in its URL. An invalid site is skipped
        // too, because `Visit` refuses to serve it.
        if uses_credentials
            && !settings.redirect_from.contains(&name.host)
            && let Ok(site) = self.site(&name.record)
        {
            let credentials = Credentials::take(request.head_mut(), &site, name);
            request.extensions_mut().insert(credentials);
        }
    }

    /// Returns the validated site for `record`. The result is remembered until the record changes.
    /// Origins that a change does not affect keep their health and their counters.
    fn site(&self, record: &Arc<SiteRecord>) -> Result<Arc<Site>, SiteError> {
        if let Some(checked) = self.checked.read().get(&record.name)
            && checked.is_for(record)
        {
            return checked.site.clone();
        }

        let mut checked_sites = self.checked.write();
        let previous = match checked_sites.get(&record.name) {
            // Another thread has validated the record while this one waited for the lock.
            Some(checked) if checked.is_for(record) => return checked.site.clone(),
            Some(outdated) => outdated.site.as_deref().ok(),
            None => None,
        };
        let site = Site::new(record, &self.cache, previous).map(Arc::new);
        let checked = Checked {
            record: Arc::clone(record),
            site: site.clone(),
        };
        checked_sites.insert(record.name.clone(), checked);
        site
    }
}
