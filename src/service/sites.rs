//! The records of the sites, and which host name leads to which (proposal 0059).
//!
//! 1. A site is part of the settings of the bucket of its name. Each node serves from its own copy.
//! 2. A site never gets a name under which the node's API answers. Of two sites with one name, the
//!    first in the alphabet has it.

mod api_hosts;
mod releases;
mod rollback;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::model::bucket::site::SiteSettings;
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

/// The least time between two readings of all buckets' settings.
const REFRESH: Duration = Duration::from_millis(500);

/// A site as it is stored.
#[derive(Debug, PartialEq, Eq)]
pub struct SiteRecord {
    /// Its name, which is that of its bucket.
    pub name: String,
    /// Its domains, sources and rules.
    pub settings: SiteSettings,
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
    /// Held while the table is made, so that an older reading cannot replace a newer one.
    refreshing: Mutex<()>,
    /// Lets a node without sites skip the lock.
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

#[derive(Default)]
struct Table {
    hosts: ApiHosts,
    by_name: BTreeMap<String, Arc<SiteRecord>>,
    by_domain: BTreeMap<String, Arc<SiteRecord>>,
}

impl SiteRecords {
    pub(crate) fn new() -> Self {
        let (table, refreshing, has_names, has_hosted) = Default::default();
        Self {
            table,
            refreshing,
            has_names,
            has_hosted,
            parsed: ParsedObjects::new(),
            api_names: Hosts::default(),
            unsaved_hosts: Mutex::default(),
        }
    }

    /// What the host name that `host` gives leads to. It is called only if there are sites, and
    /// returns lowercase.
    pub fn find(&self, host: impl FnOnce() -> Option<String>) -> Option<SiteName> {
        let host = self.has_names.load(Ordering::Relaxed).then(host)??;
        let table = self.table.read();
        if let Some(record) = table
            .by_domain
            .get(&host)
            .filter(|_| !host.starts_with('*'))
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

    /// The site of that name.
    pub fn named(&self, name: &str) -> Option<Arc<SiteRecord>> {
        self.table.read().by_name.get(name).cloned()
    }

    /// All sites, in the order of their names.
    pub fn all(&self) -> Vec<Arc<SiteRecord>> {
        self.table.read().by_name.values().cloned().collect()
    }

    /// The site of each host name at this node, including those that redirect.
    pub fn by_domain(&self) -> BTreeMap<String, Arc<SiteRecord>> {
        self.table.read().by_domain.clone()
    }

    /// The domains that lead to a site at this node.
    pub fn domains_of(&self, name: &str) -> Vec<String> {
        let table = self.table.read();
        let domains = table
            .by_name
            .get(name)
            .into_iter()
            .flat_map(|record| &record.settings.domains);
        domains
            .filter(|domain| {
                table
                    .by_domain
                    .get(*domain)
                    .is_some_and(|record| record.name == name)
            })
            .cloned()
            .collect()
    }

    /// Whether this node has had a site since its start. Removing one does not take back what its
    /// scripts have read.
    pub fn has_hosted(&self) -> bool {
        self.has_hosted.load(Ordering::Relaxed)
    }
}

impl Service {
    /// Fails if a site cannot have this host name, because another site has it, or because clients
    /// would lose the API. `hosts` are the names of the API as they will be when the site is
    /// stored.
    pub fn check_domain(&self, hosts: &ApiHosts, site: &str, name: &str) -> Result<(), Error> {
        let holder = self
            .sites
            .table
            .read()
            .by_domain
            .get(name)
            .map(|record| record.name.clone());
        match holder {
            Some(holder) if holder == site => Ok(()),
            Some(holder) => Err(Error::Conflict(
                "domain-taken",
                format!("{name} belongs to the site {holder}. Remove it there first."),
            )),
            None => self.check_api_keeps_its_names(hosts, name),
        }
    }

    /// Reads the sites again, after a barrier, so that all changes that have ended are included.
    pub async fn catch_up_on_sites(&self) -> Result<(), Error> {
        self.barriers.pass().await?;
        Ok(self.refresh_sites()?)
    }

    /// Reads the sites in the settings of all buckets again, and the host names of the API.
    pub fn refresh_sites(&self) -> Result<(), StoreError> {
        let _refreshing = self.sites.refreshing.lock();
        // In this order, no site is seen without the names that were declared before it.
        let buckets = self.buckets.list("", "", usize::MAX)?;
        let hosts = OwnerSettings::of(
            &self
                .store
                .blob(OwnerSettings::blob(self.buckets.owner))?
                .unwrap_or_default(),
        )
        .hosts;
        let api_names = self.api_names_with(&hosts);
        let mut table = Table {
            hosts,
            ..Table::default()
        };
        for bucket in buckets {
            let Some(settings) = bucket.config.site else {
                continue;
            };
            let record = SiteRecord {
                name: bucket.name,
                settings,
            };
            let record = self
                .sites
                .named(&record.name)
                .filter(|old| **old == record)
                .unwrap_or_else(|| Arc::new(record));
            for name in record
                .settings
                .names()
                .filter(|name| !captures_api(name, &api_names))
            {
                table
                    .by_domain
                    .entry(name.clone())
                    .or_insert_with(|| Arc::clone(&record));
            }
            table.by_name.insert(record.name.clone(), record);
        }
        self.sites.api_names.replace(api_names);
        self.sites
            .has_hosted
            .fetch_or(!table.by_domain.is_empty(), Ordering::Relaxed);
        self.sites
            .has_names
            .store(!table.by_domain.is_empty(), Ordering::Relaxed);
        *self.sites.table.write() = table;
        Ok(())
    }

    /// Keeps the sites and the host names of the API up to date. Never returns.
    pub async fn follow_sites(&self) {
        tokio::join!(
            self.keep_refreshing(),
            Box::pin(self.keep_saving_used_hosts())
        );
    }

    /// Reads the sites whenever the store has changed, in at most a hundredth of the time.
    async fn keep_refreshing(&self) {
        let mut read_at = None;
        loop {
            let start = Instant::now();
            let commits = self.store.commits();
            if read_at != Some(commits) && self.refresh_sites().is_ok() {
                read_at = Some(commits);
            }
            sleep(REFRESH.max(start.elapsed() * 100).min(REFRESH * 60)).await;
        }
    }

    /// Whether the script of a site or an origin may have run under that host name since that time.
    pub(crate) fn may_have_hosted(&self, host: &str, since: WallTime) -> bool {
        let was_declared = self
            .sites
            .table
            .read()
            .hosts
            .declared
            .get(host)
            .is_some_and(|declared| *declared <= since);
        let is_reserved =
            !host.contains('.') || was_declared || captures_api(host, &self.settings.own_names);
        let was_restarted =
            u128::from(self.now().0.saturating_sub(since.0)) > self.uptime().as_millis();
        self.sites.find(|| Some(host.to_owned())).is_some()
            || !is_reserved && (self.sites.has_hosted() || was_restarted)
    }
}
