//! Answers a request from the releases of a site.
//!
//! 1. A node serves the pages of the newest release of which it has all files (see
//!    [`crate::local_releases`]). A file that only a newer release has is served immediately.
//! 2. Before a request gets a redirect, a rewrite or a 404, the node passes a read barrier and
//!    routes it again. So a page that another node has just served finds its files here.
//! 3. An earlier release or a preview is also protected by the passwords of all later releases.
//! 4. A release that the head no longer lists is not served, even if the node has no other.

use std::sync::Arc;
use std::time::Duration;

use actix_web::web::Payload;
use actix_web::{HttpMessage, HttpResponse};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_schema::site::redirects::{Proxy, Route};
use gossip_cdn_schema::site::{Password, Series, SiteHead, VisitorRequest, is_page};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::reuse;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::sites::{LoadedRelease, SiteName};
use gossip_cdn_service::{Error, Service};
use tokio::time::timeout;

use crate::Sites;
use crate::asked::with_asked;
use crate::guards::{Checks, Rejection, Target};
use crate::local_releases::HeldRelease;
use crate::overrides::PathOverrides;
use crate::responses::{apply_file_rules, redirect};
use crate::rules::Decision;
use crate::site::Site;
use crate::visit::{Files, ForOrigin, Visit, no_page, unclear_path};

/// How long a node that holds a release waits for the site's current head.
const HEAD_WAIT: Duration = Duration::from_secs(1);
/// How long a node that holds a release waits for the index of a newer one, if it waits at all.
pub(crate) const INDEX_WAIT: Duration = Duration::from_secs(1);

/// The releases from which a node may answer a request.
pub(crate) struct Candidates {
    /// The release whose pages the node serves.
    current: Arc<LoadedRelease>,
    /// A newer release, of which the node does not have all files yet.
    newer: Option<Arc<LoadedRelease>>,
    pub(crate) passwords: Vec<Password>,
    /// Whether `current` is known to be the live release, so that only a write changes the answers.
    is_live: bool,
}

/// The list of a site's releases, as far as this node can read it.
#[derive(Default)]
pub(crate) struct KnownHead {
    head: Arc<SiteHead>,
    /// Whether it is an earlier head, because the current one cannot be read now.
    pub(crate) is_outdated: bool,
}

impl KnownHead {
    /// Returns the passwords of the live release, which is the first one in the head.
    pub(crate) fn live_passwords(&self) -> &[Password] {
        match self.head.releases.first() {
            Some(live) => &live.passwords,
            None => &[],
        }
    }
}

/// A request that has been routed in a release.
struct Routed<'a> {
    release: &'a LoadedRelease,
    route: Route,
    /// The path that was asked for.
    path: &'a Spellings,
    passwords: &'a [Password],
}

impl Sites {
    /// Returns the site's list of releases, for the passwords of the live release. These also
    /// protect the paths that the site sends to an origin. The list is empty if the site uses no
    /// releases.
    ///
    /// This ignores the settings of the bucket, because a setting that hides the release must not
    /// remove its passwords.
    pub(crate) async fn head_with_passwords(
        &self,
        service: &Service,
        name: &SiteName,
    ) -> Result<KnownHead, Error> {
        if !name.record.settings.uses_releases() {
            return Ok(KnownHead::default());
        }
        let bucket = &name.record.name;
        let held = self.local_releases.held(bucket);
        live_head(service, bucket, held.as_deref()).await
    }

    /// Returns the releases that may answer a request for the host name `name`, or `None` if there
    /// are none.
    ///
    /// A node keeps serving the release that it *holds*, the last one that it has fetched, until it
    /// has fetched the *live* one, which is the newest. If the two differ, this waits up to
    /// `index_wait` for the live release's index, to offer it as a second candidate.
    pub(crate) async fn candidates(
        &self,
        service: &Service,
        name: &SiteName,
        index_wait: Duration,
    ) -> Result<Option<Candidates>, Error> {
        let bucket = &name.record.name;
        if !service.shows_releases(bucket)? {
            return Ok(None);
        }
        let held = self.local_releases.held(bucket);
        let KnownHead { head, is_outdated } = live_head(service, bucket, held.as_deref()).await?;
        if let Some(preview) = &name.preview {
            return preview_candidates(service, bucket, preview, &head).await;
        }

        let Some(live) = head.releases.first() else {
            return Ok(None);
        };
        let load_live = service.release(bucket, Series::Releases, live);
        let Some(held) = held.filter(|held| head.releases.contains(&held.release)) else {
            // The node holds no release that it may still serve, so it must use the live one.
            return Ok(load_live.await?.map(|current| Candidates {
                current,
                newer: None,
                passwords: live.passwords.clone(),
                is_live: !is_outdated,
            }));
        };

        let mut newer = None;
        if held.release != *live
            && let Ok(Ok(loaded)) = timeout(index_wait, load_live).await
        {
            newer = loaded;
        }
        Ok(Some(Candidates {
            current: Arc::clone(&held.loaded),
            newer,
            passwords: head.passwords_since(|release| release.number >= held.release.number),
            is_live: !is_outdated && held.release == *live,
        }))
    }
}

/// Loads a preview as the only candidate, or returns `None` if it does not exist or has expired.
/// Besides its own passwords, it gets those of the live release and of the releases since its
/// publication, which are in `live_head`.
async fn preview_candidates(
    service: &Service,
    bucket: &str,
    preview: &str,
    live_head: &SiteHead,
) -> Result<Option<Candidates>, Error> {
    let previews = service
        .site_head(bucket, Series::Previews)
        .await?
        .unwrap_or_default();
    let Some(release) = previews.shown(Some(preview), service.now()) else {
        return Ok(None);
    };
    let mut passwords = live_head.passwords_since(|other| other.created >= release.created);
    passwords.extend_from_slice(&release.passwords);

    let loaded = service.release(bucket, Series::Previews, release).await?;
    Ok(loaded.map(|current| Candidates {
        current,
        newer: None,
        passwords,
        is_live: false,
    }))
}

/// Reads the head of a site: the list of its releases, the live one first.
///
/// `held` is the release that this node has fetched and serves. If the current head cannot be read
/// in time, this returns the head that was saved with `held`. The node then behaves as if it had
/// been cut off just before the head changed.
async fn live_head(
    service: &Service,
    bucket: &str,
    held: Option<&HeldRelease>,
) -> Result<KnownHead, Error> {
    let read_head = service.site_head(bucket, Series::Releases);
    let current = match held {
        // There is nothing to fall back on, so this has no timeout.
        None => read_head.await?,
        Some(held) => match timeout(HEAD_WAIT, read_head).await {
            // The time is up, or no node can supply the bytes of the head.
            Err(_) | Ok(Err(Error::NoHolder | Error::Lost | Error::Damaged)) => {
                return Ok(KnownHead {
                    head: Arc::clone(&held.head),
                    is_outdated: true,
                });
            }
            Ok(result) => result?,
        },
    };
    Ok(KnownHead {
        head: current.unwrap_or_default(),
        is_outdated: false,
    })
}

impl Candidates {
    /// Chooses the release that answers a request, and returns it with the request's route in it.
    ///
    /// The newer release is chosen only for one of its files: if the current release has no file
    /// for the request, or if the newer file is not a page and is already on this node.
    pub(crate) fn route(
        &self,
        asked: &VisitorRequest<'_>,
        service: &Service,
        bucket: &str,
    ) -> (&LoadedRelease, Route) {
        let now = service.now();
        let current_route = route_in(&self.current, asked, now);
        if let Some(newer) = &self.newer
            && let Route::File(path) = route_in(newer, asked, now)
        {
            let is_new_file = !matches!(current_route, Route::File(_));
            if is_new_file || is_local_asset(service, bucket, newer, &path) {
                return (newer, Route::File(path));
            }
        }
        (&self.current, current_route)
    }
}

/// Routes a request by the files and the `_redirects` of `release`.
fn route_in(release: &LoadedRelease, asked: &VisitorRequest<'_>, now: WallTime) -> Route {
    let has_file = |path: &str| release.index.files.contains_key(path);
    let is_carried = |path: &str| release.index.carries(path, now);
    release.rules.redirects.route(asked, has_file, is_carried)
}

/// Returns whether `path` is a file of `release` that is not a page, and is stored on this node.
fn is_local_asset(service: &Service, bucket: &str, release: &LoadedRelease, path: &str) -> bool {
    if is_page(path) {
        return false;
    }
    let Some(file) = release.index.find(path) else {
        return false;
    };
    service.has_object_here(bucket, &file.key(Series::Releases, path))
}

impl<F: Files> Visit<'_, F> {
    /// Answers the request from a release or a preview, in at most two attempts.
    ///
    /// The first attempt answers only with the requested file or by a proxy rule. A redirect, a
    /// fallback page or a 404 may be due to a new release that this node has missed. So the node
    /// then catches up with recent writes (a read barrier), and makes a last attempt.
    pub(crate) async fn serve_release(
        &self,
        site: &Site,
        decision: &Decision<'_>,
        path: &Spellings,
        checks: &mut Checks<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Rejection> {
        let Self {
            sites,
            service,
            name,
            files,
            ..
        } = self;
        let problem = |error| files.problem(error);
        let series = Series::of(name.preview.as_deref());
        files.admit_for_release(series).map_err(problem)?;

        let mut is_last_attempt = false;
        loop {
            let index_wait = if is_last_attempt {
                INDEX_WAIT
            } else {
                Duration::ZERO
            };
            let candidates = sites
                .candidates(service, name, index_wait)
                .await
                .map_err(problem)?;
            if let Some(candidates) = &candidates {
                if is_last_attempt || !candidates.is_live {
                    reuse::forbid(self.request);
                }
                let routed = self.route(candidates, path);
                if let Route::Proxy(proxy) = &routed.route {
                    let answer = self
                        .serve_proxy(site, decision, proxy, &routed, checks, body)
                        .await?;
                    return Ok(self.with_release_headers(answer, &routed));
                }
                let is_route_final = is_last_attempt || matches!(routed.route, Route::File(_));
                if is_route_final && let Some(answer) = self.serve_route(&routed, checks).await? {
                    return Ok(self.with_release_headers(answer, &routed));
                }
                if is_last_attempt {
                    let not_found = HttpResponse::from_error(problem(no_page()));
                    return Ok(self.with_release_headers(not_found, &routed));
                }
            } else if is_last_attempt {
                let answer = files.without_file();
                return Ok(answer.unwrap_or_else(|| Err(problem(no_page())))?);
            }

            is_last_attempt = true;
            let bucket = Resource::Bucket(&name.record.name);
            service
                .barriers
                .after_miss(&Freshness::anonymous(), bucket)
                .await
                .map_err(problem)?;
        }
    }

    /// Routes the request for `path` in one of the candidate releases.
    fn route<'a>(&self, candidates: &'a Candidates, path: &'a Spellings) -> Routed<'a> {
        let (release, route) = with_asked(self.request, &self.name.host, |asked| {
            candidates.route(asked, self.service, &self.name.record.name)
        });
        Routed {
            release,
            route,
            path,
            passwords: &candidates.passwords,
        }
    }

    /// Answers with the redirect or the file that the route names, or else with `404.html`.
    ///
    /// Returns `None` if there is no such file. That includes a file that a later release has
    /// deleted since the index was read.
    async fn serve_route(
        &self,
        routed: &Routed<'_>,
        checks: &mut Checks<'_>,
    ) -> Result<Option<HttpResponse>, Rejection> {
        // Other methods than `GET` and `HEAD`, and the assets of error pages, need no file.
        if let Some(answer) = self.files.without_file() {
            return Ok(Some(answer?));
        }
        checks
            .check(routed.path, Target::Own, routed.passwords)
            .await?;

        let (file_path, status) = match &routed.route {
            Route::Redirect(location, status) => return Ok(Some(redirect(location, *status))),
            Route::File(path) => (path.as_str(), 200),
            Route::Rewrite(path, status) => (path.as_str(), *status),
            Route::NotFound | Route::Proxy(_) => ("404.html", 404),
        };
        let Some(file) = routed.release.index.find(file_path) else {
            return Ok(None);
        };
        checks
            .check_file(file_path, &routed.route, routed.passwords)
            .await?;

        let key = file.key(Series::of(self.name.preview.as_deref()), file_path);
        match self.files.object(key, status).await {
            Ok(answer) => Ok(Some(answer)),
            Err(Error::UnknownBlob | Error::Deleted(_)) => Ok(None),
            Err(error) => Ok(Some(HttpResponse::from_error(self.files.problem(error)))),
        }
    }

    /// Forwards the request to the target of a proxy rule of the release.
    ///
    /// The target must be a URL that an admin has allowed. Otherwise a publisher's key could make
    /// the nodes call servers in their private network.
    async fn serve_proxy(
        &self,
        site: &Site,
        decision: &Decision<'_>,
        proxy: &Proxy,
        routed: &Routed<'_>,
        checks: &mut Checks<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Rejection> {
        self.request.extensions_mut().insert(ForOrigin);

        // The guards apply to the requested path, to the target, and to any overriding path.
        checks
            .check(routed.path, Target::Own, routed.passwords)
            .await?;
        let target = Spellings::of_request(proxy.bare_path()).ok_or_else(unclear_path)?;
        checks
            .check(&target, Target::Proxy(&proxy.path), routed.passwords)
            .await?;
        for path in &PathOverrides::of(self.request).paths {
            checks
                .check(path, Target::Override, routed.passwords)
                .await?;
        }

        let Some(origin) = site.origin_for(proxy, self.name) else {
            return Err(Problem::internal(format_args!(
                "{} does not allow this path at {}; see `gossip-cdn site allow-proxy`",
                self.name.record.name, proxy.server
            ))
            .into());
        };
        let terms =
            site.rules
                .proxy_terms(self.name, decision, proxy, &origin.config.name, &target);
        let destination = checks.destination(origin, terms, decision);
        Ok(self.forward(destination, body).await?)
    }

    /// Adds the headers that the release's `_headers` sets for this request.
    fn with_release_headers(&self, mut answer: HttpResponse, routed: &Routed<'_>) -> HttpResponse {
        with_asked(self.request, &self.name.host, |asked| {
            apply_file_rules(&mut answer, &routed.release.rules, asked, &routed.route)
        });
        answer
    }
}
