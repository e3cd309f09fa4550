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
//! | `visit` | that path |
//! | `site`, `rules` | a checked site; which of its rules apply to a request, as a pure function |
//! | `file` | a site as TOML, and errors with their lines |
//! | `guards`, `passwords` | lists of addresses, passwords and rates |
//! | `overrides` | the headers that name another path than the request |
//! | `releases`, `keeper` | which release answers a request; keeping the live one whole on this node |
//! | `responses`, `pacing` | the headers that rules set; the memory of a response over HTTP/2 |
//! | [`admission`] | whether a node stores a site |
//! | `rollout` | waiting until all nodes serve a change |
//! | `explain` | what a request would get, and why |

pub mod admission;
mod explain;
mod file;
mod guards;
mod keeper;
mod overrides;
mod pacing;
mod passwords;
mod releases;
mod responses;
mod rollout;
mod rules;
mod site;
mod visit;

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_cache::{Cache, Origin};
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_service::sites::{SiteRecord, SiteRecords};
use parking_lot::RwLock;

pub use self::file::{from_toml, hash_passwords, to_toml};
use self::keeper::Keeper;
pub use self::releases::with_asked;
pub use self::responses::{apply_file_rules, redirect};
pub use self::rollout::Rollout;
use self::site::Site;
pub use self::site::{SiteError, check, needs_locked_node};
pub use self::visit::{Files, ForOrigin, Visit};

/// Tells whether the node is still waiting for the certificate of a host name.
pub type LacksCertificate = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// The sites of a node, which all its workers share.
pub struct Sites {
    records: Arc<SiteRecords>,
    cache: Arc<Cache>,
    /// By the names of the sites. An entry is replaced when its record is found to have changed.
    checked: RwLock<BTreeMap<String, Checked>>,
    passwords: Passwords,
    keeper: Keeper,
    lacks_certificate: LacksCertificate,
}

/// A record, and what has become of it.
#[derive(Clone)]
struct Checked {
    record: Arc<SiteRecord>,
    site: Result<Arc<Site>, SiteError>,
}

impl Sites {
    /// The sites in those records, whose origins use that cache.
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
            keeper: Keeper::default(),
            lacks_certificate,
        }
    }

    /// An origin, by the name of its site and its own.
    pub fn origin(&self, site: &str, name: &str) -> Option<Arc<Origin>> {
        self.site(&self.records.named(site)?)
            .ok()?
            .origins
            .get(name)
            .cloned()
    }

    /// The size of the cache, and the state of all origins.
    pub fn describe_cache(&self) -> CacheResponse {
        let sites = self
            .records
            .all()
            .into_iter()
            .filter_map(|record| self.site(&record).ok());
        self.cache.describe(&Vec::from_iter(
            sites.flat_map(|site| Vec::from_iter(site.origins.values().cloned())),
        ))
    }

    /// The URL under which a response is cached, for a path and a query that a visitor sends.
    /// `None` if the host name has no origin.
    pub fn cached_path(&self, host: &str, path: &str) -> Option<String> {
        let name = self.records.find(|| Some(host.to_owned()))?;
        let site = self
            .site(&name.record)
            .ok()
            .filter(|site| !site.origins.is_empty())?;
        Some(site.without_ignored_parameters(&name, path))
    }

    /// The site of a record. Those of its origins that have not changed keep their health and their
    /// counters.
    fn site(&self, record: &Arc<SiteRecord>) -> Result<Arc<Site>, SiteError> {
        let current = |all: &BTreeMap<String, Checked>| {
            all.get(&record.name)
                .filter(|checked| Arc::ptr_eq(&checked.record, record))
                .map(|checked| checked.site.clone())
        };
        if let Some(site) = current(&self.checked.read()) {
            return site;
        }
        let mut all = self.checked.write();
        current(&all).unwrap_or_else(|| {
            let before = all
                .get(&record.name)
                .and_then(|checked| checked.site.as_deref().ok());
            let site = Site::new(record, &self.cache, before).map(Arc::new);
            all.insert(
                record.name.clone(),
                Checked {
                    record: Arc::clone(record),
                    site: site.clone(),
                },
            );
            site
        })
    }
}
