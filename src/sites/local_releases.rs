//! Keeps a complete copy of each site's live release on this node, so that the node can serve the
//! site even if it is cut off from the others.
//!
//! 1. Files that placement assigns to other nodes are stored in this node's cache, and protected
//!    from eviction.
//! 2. The node *holds* a release when it has all its files, or has no room for them. Only then does
//!    it serve the release's pages.
//! 3. After a start, the node first holds the newest release of which it already has all files.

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
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, an attempt to fetch a release starts again with the current head. The transfers
/// that it has started continue.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the node checks that it still has the files of its release, and room for them.
const RECHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The maximum number of previews that get certificates. The newest ones of all sites are chosen.
const MAX_CERTIFIED_PREVIEWS: usize = 25;

/// The releases that this node holds, and the previews that it knows. Both maps are keyed by the
/// name of the site.
#[derive(Default)]
pub(crate) struct LocalReleases {
    held: RwLock<BTreeMap<String, Arc<HeldRelease>>>,
    /// The time of publication and the name of each preview.
    previews: RwLock<BTreeMap<String, Vec<(WallTime, String)>>>,
    /// Makes the background tasks read the sites and their heads immediately.
    pub(crate) wake: Notify,
}

/// A release whose pages this node serves.
pub(crate) struct HeldRelease {
    /// The site's head when the release was last checked.
    pub(crate) head: Arc<SiteHead>,
    pub(crate) release: Release,
    pub(crate) loaded: Arc<LoadedRelease>,
    checked_at: Instant,
    /// Protects the files from eviction. `None` if the node has no room for them.
    _files: Option<KeptFiles>,
}

impl LocalReleases {
    pub(crate) fn held(&self, site: &str) -> Option<Arc<HeldRelease>> {
        self.held.read().get(site).cloned()
    }

    fn hold(&self, site: &str, release: HeldRelease) {
        self.held.write().insert(site.to_owned(), Arc::new(release));
    }

    /// Stops holding the release of `site` if `head` no longer lists it, so that the files of a
    /// withdrawn release lose their protection immediately.
    fn forget_if_withdrawn(&self, site: &str, head: &SiteHead) {
        let mut held = self.held.write();
        if let Some(current) = held.get(site)
            && !head.releases.contains(&current.release)
        {
            held.remove(site);
        }
    }

    fn forget(&self, site: &str) {
        self.held.write().remove(site);
        self.previews.write().remove(site);
    }
}

impl Sites {
    /// Checks each site soon after it changes, and runs one task for each site with releases, which
    /// fetches its live release. Never returns. Call it in an event loop.
    pub async fn run(self: Arc<Self>, service: Service) {
        let service = Rc::new(service);
        let mut tasks = BTreeMap::<String, JoinHandle<()>>::new();
        loop {
            let records = self.records.all();

            // Forget the sites that were removed, or that no longer have releases.
            self.checked
                .write()
                .retain(|name, _| self.records.named(name).is_some());
            for (name, task) in tasks.extract_if(.., |name, _| !self.has_releases(name)) {
                task.abort();
                self.local_releases.forget(&name);
            }

            for record in &records {
                let name = &record.name;
                let is_valid = self.site(record).is_ok();
                if is_valid && self.has_releases(name) && !tasks.contains_key(name) {
                    let task = Arc::clone(&self).follow_releases(Rc::clone(&service), name.clone());
                    tasks.insert(name.clone(), actix_rt::spawn(Box::pin(task)));
                }
            }

            timeout(POLL_INTERVAL, self.local_releases.wake.notified())
                .await
                .ok();
        }
    }

    fn has_releases(&self, site: &str) -> bool {
        let record = self.records.named(site);
        record.is_some_and(|record| record.settings.files == FileSource::Releases)
    }

    /// Returns the host names that need certificates: those of all sites, and of the newest
    /// previews.
    pub fn certified_names(&self) -> Vec<String> {
        let mut preview_hosts = Vec::new();
        for (site, previews) in self.local_releases.previews.read().iter() {
            for domain in self.records.domains_of(site) {
                // The name of a preview takes the place of the star in `*.example.org`.
                let Some(suffix) = domain.strip_prefix('*') else {
                    continue;
                };
                for (created, preview) in previews {
                    preview_hosts.push((*created, format!("{preview}{suffix}")));
                }
            }
        }
        preview_hosts.sort();
        let newest = preview_hosts.into_iter().rev().take(MAX_CERTIFIED_PREVIEWS);

        let mut names: Vec<String> = self.records.by_domain().into_keys().collect();
        names.extend(newest.map(|(_, host)| host));
        names
    }

    /// Keeps the release that this node serves for `site`, and the list of its previews, up to
    /// date. It begins with a release that is already on the disk. Never returns.
    async fn follow_releases(self: Arc<Self>, service: Rc<Service>, site: String) {
        timeout(ATTEMPT_TIMEOUT, self.hold_stored_release(&service, &site))
            .await
            .ok();
        loop {
            // Subscribe first, so that a wake-up during the attempt is not lost.
            let woken = self.local_releases.wake.notified();
            let (outcome, _) = tokio::join!(
                timeout(ATTEMPT_TIMEOUT, self.hold_live_release(&service, &site)),
                timeout(ATTEMPT_TIMEOUT, self.refresh_previews(&service, &site))
            );
            if let Ok(Err(error)) = outcome {
                tracing::debug!(site, ?error, "cannot get the live release of a site yet");
            }
            tokio::select! {
                () = woken => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Makes this node serve the newest release of `site` whose files are all on its disk already,
    /// if there is one.
    async fn hold_stored_release(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        for release in &head.releases {
            if !service.has_object_here(site, &release.index_key(Series::Releases)) {
                continue;
            }
            if let Ok((loaded, Some(files))) = load_and_protect(service, site, release).await
                && files.are_here()
            {
                let held = HeldRelease {
                    head: Arc::clone(&head),
                    release: release.clone(),
                    loaded,
                    checked_at: Instant::now(),
                    _files: Some(files),
                };
                self.local_releases.hold(site, held);
                break;
            }
        }
        Ok(())
    }

    /// Fetches the files of the live (newest) release of `site`, and then holds it: makes it the
    /// release that this node serves. Does nothing if the node holds that release already and has
    /// checked its files recently.
    async fn hold_live_release(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        self.local_releases.forget_if_withdrawn(site, &head);

        let Some(live) = head.releases.first() else {
            return Ok(());
        };
        if let Some(held) = self.local_releases.held(site)
            && held.release == *live
            && held.checked_at.elapsed() < RECHECK_INTERVAL
        {
            return Ok(());
        }

        let (loaded, mut files) = load_and_protect(service, site, live).await?;
        if let Some(files) = &mut files {
            service.fetch_files(files).await?;
        }
        let held = HeldRelease {
            release: live.clone(),
            head,
            loaded,
            checked_at: Instant::now(),
            _files: files,
        };
        self.local_releases.hold(site, held);
        Ok(())
    }

    /// Reads which previews `site` serves now, for [`Self::certified_names`].
    async fn refresh_previews(&self, service: &Service, site: &str) -> Result<(), Error> {
        let head = service
            .site_head(site, Series::Previews)
            .await?
            .unwrap_or_default();
        let now = service.now();

        // A publisher writes the head, so the names, the times and the number of previews are
        // untrusted input.
        let mut previews = Vec::new();
        for name in head.previews.keys() {
            if previews.len() == MAX_PREVIEWS {
                break;
            }
            if is_preview_name(name)
                && let Some(release) = head.shown(Some(name), now)
            {
                previews.push((release.created.min(now), name.clone()));
            }
        }
        self.local_releases
            .previews
            .write()
            .insert(site.to_owned(), previews);
        Ok(())
    }
}

/// Loads the index of a release, and protects its files, its index and the site's head from
/// eviction. The second result is `None` if the node has no room for them.
async fn load_and_protect(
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
