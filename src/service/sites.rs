//! The records of the sites, and which host name leads to which (proposal 0059).
//!
//! 1. A site is part of the settings of the bucket of its name. Each node serves from its own copy.
//! 2. A site never gets a name under which the node's API answers. If two sites have the same host
//!    name, it goes to the site that comes first alphabetically.

mod api_hosts;
pub mod guarded;
mod releases;
mod rollback;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::model::bucket::site::{SiteSettings, StoredSite};
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::{StoreError, WallTime};
use gossip_cdn_server::guard::Hosts;
use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, sleep};

use self::api_hosts::captures_api;
use self::releases::ParsedObjects;
pub use self::releases::{KeptFiles, LoadedRelease};
use crate::{Error, Service};

/// The shortest pause between two readings of all buckets' settings.
const MIN_REFRESH_PAUSE: Duration = Duration::from_millis(500);
/// The longest such pause.
const MAX_REFRESH_PAUSE: Duration = Duration::from_secs(30);

/// A site as it is stored.
#[derive(Debug, PartialEq, Eq)]
pub struct SiteRecord {
    /// Its name, which is that of its bucket.
    pub name: String,
    /// Its domains, sources and rules.
    pub settings: SiteSettings,
    /// Whether this node lacks the key of the site. `settings` then has only its host names, and
    /// the site must not be served.
    pub lacks_key: bool,
}

/// What a host name leads to.
#[derive(Debug, Clone)]
pub struct SiteName {
    /// The host name in lowercase.
    pub host: String,
    /// The name as the site has it, perhaps with a `*`.
    pub domain: String,
    /// The label that the `*` has matched.
    pub preview: Option<String>,
    /// The site. The same allocation stays in use while the site does not change.
    pub record: Arc<SiteRecord>,
}

/// The sites of a node.
pub struct SiteRecords {
    table: RwLock<Table>,
    /// How often the table has changed.
    revision: AtomicU64,
    /// Held while the table is rebuilt, so that an older reading cannot replace a newer one.
    refreshing: Mutex<()>,
    /// Whether any site has a domain. If none has, a lookup skips the lock.
    has_names: AtomicBool,
    /// Whether this node has had a site with a domain since its start.
    has_hosted: AtomicBool,
    parsed: ParsedObjects,
    /// The host names of the API: those of this node's configuration, and those of the network.
    pub api_names: Hosts,
    /// The names that clients have used at this node, and that the owner's settings do not have
    /// yet.
    unsaved_hosts: Mutex<ApiHosts>,
}

/// The sites and host names, as of the last refresh.
#[derive(Default, PartialEq, Eq)]
struct Table {
    /// The host names of the API in the owner's settings.
    hosts: ApiHosts,
    by_name: BTreeMap<String, Arc<SiteRecord>>,
    by_domain: BTreeMap<String, Arc<SiteRecord>>,
}

impl SiteRecords {
    pub(crate) fn new() -> Self {
        Self {
            table: RwLock::default(),
            revision: AtomicU64::new(0),
            refreshing: Mutex::default(),
            has_names: AtomicBool::new(false),
            has_hosted: AtomicBool::new(false),
            parsed: ParsedObjects::new(),
            api_names: Hosts::default(),
            unsaved_hosts: Mutex::default(),
        }
    }

    /// Finds the site that serves a host name, by an exact domain or else by a wildcard. `host`
    /// returns the name in lowercase, and is called only if any site has a domain.
    pub fn find(&self, host: impl FnOnce() -> Option<String>) -> Option<SiteName> {
        if !self.has_names.load(Ordering::Relaxed) {
            return None;
        }
        let host = host()?;
        let table = self.table.read();

        // A host with a literal `*` must not match a wildcard domain exactly.
        if !host.starts_with('*')
            && let Some(record) = table.by_domain.get(&host)
        {
            return Some(SiteName {
                domain: host.clone(),
                host,
                preview: None,
                record: Arc::clone(record),
            });
        }

        let (label, parent) = host.split_once('.')?;
        let domain = format!("*.{parent}");
        let record = Arc::clone(table.by_domain.get(&domain)?);
        Some(SiteName {
            preview: Some(label.to_owned()),
            host,
            domain,
            record,
        })
    }

    /// Returns a number that changes after each change of a site, or of the API's host names.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::SeqCst)
    }

    /// Returns the site with that name.
    pub fn named(&self, name: &str) -> Option<Arc<SiteRecord>> {
        self.table.read().by_name.get(name).cloned()
    }

    /// Returns all sites, in the order of their names.
    pub fn all(&self) -> Vec<Arc<SiteRecord>> {
        self.table.read().by_name.values().cloned().collect()
    }

    /// Returns the site of each host name at this node, including the names that redirect.
    pub fn by_domain(&self) -> BTreeMap<String, Arc<SiteRecord>> {
        self.table.read().by_domain.clone()
    }

    /// Returns the domains of the site `name` that actually lead to it at this node. Those that
    /// belong to the API or to another site are left out.
    pub fn domains_of(&self, name: &str) -> Vec<String> {
        let table = self.table.read();
        let Some(site) = table.by_name.get(name) else {
            return Vec::new();
        };
        let mut domains = Vec::new();
        for domain in &site.settings.domains {
            if let Some(holder) = table.by_domain.get(domain)
                && holder.name == name
            {
                domains.push(domain.clone());
            }
        }
        domains
    }

    /// Returns whether this node has had a site with a domain since its start. This stays true
    /// after the site is removed, because its scripts may already have run in browsers.
    pub fn has_hosted(&self) -> bool {
        self.has_hosted.load(Ordering::Relaxed)
    }

    /// Adds a site to a new table. The site gets those of its names that neither the API nor an
    /// earlier site has.
    fn add_to_table(&self, table: &mut Table, site: SiteRecord, api_names: &[String]) {
        // An unchanged site keeps its allocation.
        let site = match self.named(&site.name) {
            Some(old) if *old == site => old,
            Some(_) | None => Arc::new(site),
        };
        for name in site.settings.names() {
            if !captures_api(name, api_names) {
                table
                    .by_domain
                    .entry(name.clone())
                    .or_insert_with(|| Arc::clone(&site));
            }
        }
        table.by_name.insert(site.name.clone(), site);
    }
}

impl Service {
    /// Fails if `site` cannot have the host name `name`, because another site has it, or because
    /// clients would lose the API. `hosts` are the names of the API as they will be when the site
    /// is stored.
    pub fn check_domain(&self, hosts: &ApiHosts, site: &str, name: &str) -> Result<(), Error> {
        let holder = self.sites.table.read().by_domain.get(name).cloned();
        match holder {
            Some(holder) if holder.name == site => Ok(()),
            Some(holder) => Err(Error::Conflict(
                "domain-taken",
                format!(
                    "{name} belongs to the site {}. Remove it there first.",
                    holder.name
                ),
            )),
            None => self.check_api_keeps_its_names(hosts, name),
        }
    }

    /// Passes a read barrier and reads the sites again, so that they include every acknowledged
    /// change.
    pub async fn catch_up_on_sites(&self) -> Result<(), Error> {
        self.barriers.pass().await?;
        Ok(self.refresh_sites()?)
    }

    /// Rebuilds the table of sites from the settings of all buckets, and updates the host names of
    /// the API.
    pub fn refresh_sites(&self) -> Result<(), StoreError> {
        let sites = &self.sites;
        let _refreshing = sites.refreshing.lock();

        // The buckets are read first, so that no site is seen without the API's names that were
        // declared before it.
        let buckets = self.buckets.list("", "", usize::MAX)?;
        let owner_record = self.store.blob(OwnerSettings::blob(self.buckets.owner))?;
        let hosts = OwnerSettings::of(&owner_record.unwrap_or_default()).hosts;
        let api_names = self.api_names_with(&hosts);

        let mut table = Table {
            hosts,
            ..Table::default()
        };
        for bucket in buckets {
            if let Some(stored) = bucket.config.site {
                let site = self.site_record(bucket.name, stored);
                sites.add_to_table(&mut table, site, &api_names);
            }
        }

        let has_names = !table.by_domain.is_empty();
        sites.api_names.replace(api_names);
        sites.has_hosted.fetch_or(has_names, Ordering::Relaxed);
        sites.has_names.store(has_names, Ordering::Relaxed);
        if *sites.table.read() != table {
            *sites.table.write() = table;
            sites.revision.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Decrypts the site of the bucket `name`. If that fails, the record has `lacks_key`, and only
    /// the site's host names, which are stored in plain form.
    fn site_record(&self, name: String, stored: StoredSite) -> SiteRecord {
        let opened = self.encryption.open_site(&name, &stored);
        SiteRecord {
            name,
            lacks_key: opened.is_err(),
            settings: opened.unwrap_or_else(|_| SiteSettings {
                domains: stored.names,
                ..SiteSettings::default()
            }),
        }
    }

    /// Returns the settings of the site `name` in the local store, or `None` if there is no such
    /// site.
    pub fn site_settings(&self, name: &str) -> Result<Option<SiteSettings>, Error> {
        let bucket = self.buckets.bucket(name)?;
        let stored = bucket.and_then(|bucket| bucket.config.site);
        let opened = stored.map(|site| self.encryption.open_site(name, &site));
        opened.transpose()
    }

    /// Keeps the sites and the host names of the API up to date. Never returns.
    pub async fn follow_sites(&self) {
        tokio::join!(
            self.keep_refreshing(),
            Box::pin(self.keep_saving_used_hosts())
        );
    }

    /// Reads the sites again whenever the store has changed. Never returns.
    async fn keep_refreshing(&self) {
        let mut commits_at_last_refresh = None;
        loop {
            let start = Instant::now();
            let commits = self.store.commits();
            let has_changed = commits_at_last_refresh != Some(commits);
            if has_changed && self.refresh_sites().is_ok() {
                commits_at_last_refresh = Some(commits);
            }
            // The pause grows with the work, so that refreshing takes about 1% of the time at most.
            let pause = start.elapsed() * 100;
            sleep(pause.clamp(MIN_REFRESH_PAUSE, MAX_REFRESH_PAUSE)).await;
        }
    }

    /// Returns whether a script of a site or an origin may have run under `host` at any time after
    /// `since`.
    pub(crate) fn may_have_hosted(&self, host: &str, since: WallTime) -> bool {
        let is_site_now = self.sites.find(|| Some(host.to_owned())).is_some();
        if is_site_now {
            return true;
        }

        // No site can have had a name without a dot, or a name that the API has had all that time.
        // This node's configured names (`own_names`) always belong to the API.
        let declared_at = self.sites.table.read().hosts.declared.get(host).copied();
        let was_declared = declared_at.is_some_and(|time| time <= since);
        if !host.contains('.') || was_declared || captures_api(host, &self.settings.own_names) {
            return false;
        }

        // A site that was removed may have had the name. This process knows nothing about the sites
        // before its start.
        let elapsed = Duration::from_millis(self.now().0.saturating_sub(since.0));
        let was_restarted = elapsed > self.uptime();
        self.sites.has_hosted() || was_restarted
    }
}
