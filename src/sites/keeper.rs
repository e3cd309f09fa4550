//! Keeps the live release of each site whole on this node, so that it can serve the site when it is
//! cut off.
//!
//! 1. The files that placement gives to other nodes are cache here, which is protected from
//!    eviction.
//! 2. The node *holds* a release when it has all its files, or no room for them. Only then does it
//!    show its pages.
//! 3. After a start it first holds the newest release that it has completely.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::bucket::site::FileSource;
use gossip_cdn_schema::site::{MAX_PREVIEWS, Release, Series, SiteHead, is_preview_name};
use gossip_cdn_service::sites::{KeptFiles, LoadedRelease};
use gossip_cdn_service::{Error, Service};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::Sites;

/// How often the sites and their heads are read.
const LOOK: Duration = Duration::from_millis(500);
/// After this time an attempt begins again, with the head of that time. Its transfers go on.
const ATTEMPT: Duration = Duration::from_secs(10);
/// How often the node checks that it still has the files of its release, and room for them.
const RECHECK: Duration = Duration::from_mins(1);
/// The most previews that get certificates: the newest ones of all sites.
const MAX_CERTIFIED_PREVIEWS: usize = 25;

/// What this node knows about the releases of its sites, by the names of these.
#[derive(Default)]
pub(crate) struct Keeper {
    held: RwLock<BTreeMap<String, Arc<Held>>>,
    /// The names of the previews, with the times at which they were published.
    previews: RwLock<BTreeMap<String, Vec<(WallTime, String)>>>,
    /// Makes it look at once.
    pub(crate) wake: Notify,
}

/// A release whose pages this node shows.
pub(crate) struct Held {
    /// The head at the time.
    pub(crate) head: Arc<SiteHead>,
    pub(crate) release: Release,
    pub(crate) loaded: Arc<LoadedRelease>,
    since: Instant,
    _files: Option<KeptFiles>,
}

impl Keeper {
    pub(crate) fn held(&self, site: &str) -> Option<Arc<Held>> {
        self.held.read().get(site).cloned()
    }
}

impl Sites {
    /// Checks each site as soon as it changes, and keeps its release. Never returns. Call it on an
    /// arbiter.
    pub async fn run(self: Arc<Self>, service: Service) {
        let service = Rc::new(service);
        let mut tasks = BTreeMap::<String, JoinHandle<()>>::new();
        loop {
            let records = self.records.all();
            self.checked
                .write()
                .retain(|name, _| self.records.named(name).is_some());
            let has_releases = |name: &str| {
                self.records
                    .named(name)
                    .is_some_and(|record| record.settings.files == FileSource::Releases)
            };
            for (name, task) in tasks.extract_if(.., |name, _| !has_releases(name)) {
                task.abort();
                self.keeper.held.write().remove(&name);
                self.keeper.previews.write().remove(&name);
            }
            for record in records
                .iter()
                .filter(|record| self.site(record).is_ok() && has_releases(&record.name))
            {
                let keeping = || {
                    actix_rt::spawn(Box::pin(
                        Arc::clone(&self).keep(Rc::clone(&service), record.name.clone()),
                    ))
                };
                tasks.entry(record.name.clone()).or_insert_with(keeping);
            }
            timeout(LOOK, self.keeper.wake.notified()).await.ok();
        }
    }

    /// The host names that need certificates: those of all sites, and of the newest previews.
    pub fn certified_names(&self) -> Vec<String> {
        let mut previews = Vec::new();
        for (site, labels) in self.keeper.previews.read().iter() {
            for parent in self
                .records
                .domains_of(site)
                .iter()
                .filter_map(|domain| domain.strip_prefix('*'))
            {
                previews.extend(
                    labels
                        .iter()
                        .map(|(created, label)| (*created, format!("{label}{parent}"))),
                );
            }
        }
        previews.sort();
        let previews = previews
            .into_iter()
            .rev()
            .take(MAX_CERTIFIED_PREVIEWS)
            .map(|(_, name)| name);
        self.records
            .by_domain()
            .into_keys()
            .chain(previews)
            .collect()
    }

    async fn keep(self: Arc<Self>, service: Rc<Service>, site: String) {
        timeout(ATTEMPT, self.hold_what_is_here(&service, &site))
            .await
            .ok();
        loop {
            let woken = self.keeper.wake.notified();
            let (held, _) = tokio::join!(
                timeout(ATTEMPT, self.hold_newest(&service, &site)),
                timeout(ATTEMPT, self.read_previews(&service, &site))
            );
            if let Ok(Err(error)) = held {
                tracing::debug!(site, ?error, "cannot get the live release of a site yet");
            }
            tokio::select! {
                () = woken => {}
                () = sleep(LOOK) => {}
            }
        }
    }

    async fn hold_what_is_here(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        for release in head
            .releases
            .iter()
            .filter(|release| service.has_object_here(site, &release.index_key(Series::Releases)))
        {
            if let Ok((loaded, Some(files))) = files_of(service, site, release).await
                && files.are_here()
            {
                let held = Held {
                    head: Arc::clone(&head),
                    release: release.clone(),
                    loaded,
                    since: Instant::now(),
                    _files: Some(files),
                };
                self.keeper
                    .held
                    .write()
                    .insert(site.to_owned(), Arc::new(held));
                break;
            }
        }
        Ok(())
    }

    async fn hold_newest(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        // A withdrawn release must give up its files at once.
        self.keeper
            .held
            .write()
            .retain(|name, held| name != site || head.releases.contains(&held.release));
        let is_held = |release: &&Release| {
            self.keeper
                .held(site)
                .is_some_and(|held| held.release == **release && held.since.elapsed() < RECHECK)
        };
        let Some(release) = head
            .releases
            .first()
            .filter(|release| !is_held(release))
            .cloned()
        else {
            return Ok(());
        };
        let (loaded, mut files) = files_of(service, site, &release).await?;
        if let Some(files) = &mut files {
            service.fetch_files(files).await?;
        }
        self.keeper.held.write().insert(
            site.to_owned(),
            Arc::new(Held {
                head,
                release,
                loaded,
                since: Instant::now(),
                _files: files,
            }),
        );
        Ok(())
    }

    async fn read_previews(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Previews)
            .await?
            .unwrap_or_default();
        let now = service.now();
        // A publisher writes the head, so its names and times are a stranger's input.
        let shown = head
            .previews
            .keys()
            .filter(|name| is_preview_name(name))
            .filter_map(|name| Some((head.shown(Some(name), now)?.created, name)));
        let labels = shown
            .take(MAX_PREVIEWS)
            .map(|(created, name)| (created.min(now), name.clone()))
            .collect();
        self.keeper.previews.write().insert(site.to_owned(), labels);
        Ok(())
    }
}

/// The index of a release, and its files with the index and the head; these are `None` if the node
/// has no room.
async fn files_of(
    service: &Service,
    site: &str,
    release: &Release,
) -> Result<(Arc<LoadedRelease>, Option<KeptFiles>), Error> {
    let series = Series::Releases;
    let loaded = service
        .release(site, series, release)
        .await?
        .ok_or(Error::UnknownBlob)?;
    let keys = loaded
        .index
        .files
        .iter()
        .map(|(path, file)| file.key(series, path))
        .chain([series.head(), release.index_key(series)]);
    let files = service.keep_files(site, keys).await?;
    Ok((loaded, files))
}
