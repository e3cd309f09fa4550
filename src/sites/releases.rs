//! Answers a request from the releases of a site.
//!
//! 1. A node shows the pages of the newest release that it has completely ([`crate::keeper`]). A
//!    file that only a newer one has is served at once.
//! 2. Before a path gets anything but its own file, the node passes a read barrier and looks again.
//!    So a page that another node has just served finds its files here.
//! 3. An earlier release or a preview also has the passwords of the releases that have come after
//!    it.
//! 4. A release that its head no longer names is not shown, even if the node has no other.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header;
use actix_web::web::Payload;
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_schema::site::redirects::{Proxy, Route};
use gossip_cdn_schema::site::{Asked, Password, Series, SiteHead, is_page};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::transport::is_https;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::sites::{LoadedRelease, SiteName};
use gossip_cdn_service::{Error, Service};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use crate::Sites;
use crate::guards::Checks;
use crate::keeper::Held;
use crate::overrides::PathOverrides;
use crate::responses::{apply_file_rules, redirect};
use crate::rules::Decision;
use crate::site::Site;
use crate::visit::{Files, ForOrigin, Visit, no_page, unclear_path};

/// How long a node that has a release waits for the head or the index of a newer one.
const WAIT: Duration = Duration::from_secs(1);

/// The releases from which a node may answer a request.
pub(crate) struct Candidates {
    /// The one whose pages it shows.
    current: Arc<LoadedRelease>,
    /// A newer one, which it does not have completely.
    newer: Option<Arc<LoadedRelease>>,
    pub(crate) passwords: Vec<Password>,
}

/// What a request has led to in a release.
struct Routed<'a> {
    release: &'a LoadedRelease,
    route: Route,
    /// The path that was asked for.
    path: &'a Spellings,
    passwords: &'a [Password],
}

/// Calls `look` with what the rules see of a request.
pub fn with_asked<T>(request: &HttpRequest, host: &str, look: impl FnOnce(&Asked<'_>) -> T) -> T {
    let encoded_path = request.path().strip_prefix('/').unwrap_or_default();
    let values = |name| {
        request
            .headers()
            .get_all(name)
            .filter_map(|value| value.to_str().ok())
    };
    let mut cookies = String::new();
    for line in values(header::COOKIE) {
        cookies.extend([line, ";"]);
    }
    look(&Asked {
        host,
        is_https: is_https(request),
        path: &percent_decode_str(encoded_path).decode_utf8_lossy(),
        encoded_path,
        query: request.query_string(),
        languages: values(header::ACCEPT_LANGUAGE).next().unwrap_or_default(),
        cookies: &cookies,
    })
}

impl Sites {
    /// The passwords of the live release. They also protect the paths that the site sends to an
    /// origin, unless it sends all paths there. No setting of the bucket matters here: one that
    /// hides the release must not lift its passwords.
    pub(crate) async fn live_passwords(
        &self,
        service: &Service,
        name: &SiteName,
    ) -> Result<Vec<Password>, Error> {
        let bucket = &name.record.name;
        if !name.record.settings.uses_releases() {
            return Ok(Vec::new());
        }
        let head = live_head(service, bucket, self.keeper.held(bucket).as_deref()).await?;
        Ok(head
            .releases
            .first()
            .map(|release| release.passwords.clone())
            .unwrap_or_default())
    }

    /// `None` if the name shows no release. Only with `may_wait` does it fetch the index of a newer
    /// release.
    pub(crate) async fn candidates(
        &self,
        service: &Service,
        name: &SiteName,
        may_wait: bool,
    ) -> Result<Option<Candidates>, Error> {
        let bucket = &name.record.name;
        if !service.shows_releases(bucket)? {
            return Ok(None);
        }
        let held = self.keeper.held(bucket);
        let head = live_head(service, bucket, held.as_deref()).await?;
        if let Some(preview) = &name.preview {
            let previews = service
                .site_head(bucket, Series::Previews)
                .await?
                .unwrap_or_default();
            let Some(release) = previews.shown(Some(preview), service.now()) else {
                return Ok(None);
            };
            let passwords = [
                head.passwords_since(|live| live.created >= release.created),
                release.passwords.clone(),
            ]
            .concat();
            let current = service.release(bucket, Series::Previews, release).await?;
            return Ok(current.map(|current| Candidates {
                current,
                newer: None,
                passwords,
            }));
        }
        let Some(newest) = head.releases.first() else {
            return Ok(None);
        };
        let loading = service.release(bucket, Series::Releases, newest);
        let Some(held) = held.filter(|held| head.releases.contains(&held.release)) else {
            return Ok(loading.await?.map(|current| Candidates {
                current,
                newer: None,
                passwords: newest.passwords.clone(),
            }));
        };
        let mut newer = None;
        if held.release != *newest {
            newer = timeout(if may_wait { WAIT } else { Duration::ZERO }, loading)
                .await
                .ok()
                .and_then(Result::ok)
                .flatten();
        }
        let passwords = head.passwords_since(|release| release.number >= held.release.number);
        Ok(Some(Candidates {
            current: Arc::clone(&held.loaded),
            newer,
            passwords,
        }))
    }
}

/// A node that has heard of a head but cannot get it is as good as one that was cut off an instant
/// earlier.
async fn live_head(
    service: &Service,
    bucket: &str,
    held: Option<&Held>,
) -> Result<Arc<SiteHead>, Error> {
    let reading = service.site_head(bucket, Series::Releases);
    let Some(held) = held else {
        return Ok(reading.await?.unwrap_or_default());
    };
    match timeout(WAIT, reading).await {
        Err(_) | Ok(Err(Error::NoHolder | Error::Lost | Error::Damaged)) => {
            Ok(Arc::clone(&held.head))
        }
        Ok(head) => Ok(head?.unwrap_or_default()),
    }
}

impl Candidates {
    /// The release that answers a request, and what the request leads to there.
    pub(crate) fn route(
        &self,
        asked: &Asked<'_>,
        service: &Service,
        bucket: &str,
    ) -> (&LoadedRelease, Route) {
        let now = service.now();
        let route_in = |LoadedRelease { index, rules }: &LoadedRelease| {
            rules.redirects.route(
                asked,
                |file| index.files.contains_key(file),
                |file| index.carries(file, now),
            )
        };
        let route = route_in(&self.current);
        if let Some(newer) = &self.newer
            && let Route::File(file) = route_in(newer)
        {
            let is_here = || {
                newer.index.find(&file).is_some_and(|found| {
                    service.has_object_here(bucket, &found.key(Series::Releases, &file))
                })
            };
            if !matches!(route, Route::File(_)) || !is_page(&file) && is_here() {
                return (newer, Route::File(file));
            }
        }
        (&self.current, route)
    }
}

impl<F: Files> Visit<'_, F> {
    pub(crate) async fn release(
        &self,
        site: &Site,
        decision: &Decision<'_>,
        path: &Spellings,
        checks: &mut Checks<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        let Self {
            sites,
            service,
            request,
            name,
            files,
            ..
        } = self;
        let problem = |error| files.problem(error);
        let bucket = name.record.name.as_str();
        let series = Series::of(name.preview.as_deref());
        files.admit_for_release(series).map_err(problem)?;
        let mut has_waited = false;
        loop {
            let candidates = sites
                .candidates(service, name, has_waited)
                .await
                .map_err(problem)?;
            if let Some(candidates) = &candidates {
                let (release, route) = with_asked(request, &name.host, |asked| {
                    candidates.route(asked, service, bucket)
                });
                let routed = Routed {
                    release,
                    route,
                    path,
                    passwords: &candidates.passwords,
                };
                let answer = match &routed.route {
                    Route::Proxy(proxy) => {
                        return Ok(self.with_headers(
                            self.proxy(site, decision, proxy, &routed, checks, body)
                                .await?,
                            &routed,
                        ));
                    }
                    Route::Rewrite(..) | Route::Redirect(..) | Route::NotFound if !has_waited => {
                        None
                    }
                    Route::File(_) | Route::Rewrite(..) | Route::Redirect(..) | Route::NotFound => {
                        self.follow(&routed, checks).await?
                    }
                };
                if let Some(answer) = answer
                    .or_else(|| has_waited.then(|| HttpResponse::from_error(problem(no_page()))))
                {
                    return Ok(self.with_headers(answer, &routed));
                }
            } else if has_waited {
                return files
                    .without_file()
                    .unwrap_or_else(|| Err(problem(no_page())));
            }
            has_waited = true;
            service
                .barriers
                .after_miss(&Freshness::anonymous(), Resource::Bucket(bucket))
                .await
                .map_err(problem)?;
        }
    }

    /// `None` if there is no such file. A later release may have deleted it since its index was
    /// read.
    async fn follow(
        &self,
        routed: &Routed<'_>,
        checks: &mut Checks<'_>,
    ) -> Result<Option<HttpResponse>, Problem> {
        let Routed {
            release,
            route,
            path,
            passwords,
        } = routed;
        if let Some(answer) = self.files.without_file() {
            return answer.map(Some);
        }
        checks.pass(path, passwords).await?;
        let (file, status) = match route {
            Route::Redirect(location, status) => return Ok(Some(redirect(location, *status))),
            Route::File(file) => (file.as_str(), 200),
            Route::Rewrite(file, status) => (file.as_str(), *status),
            Route::NotFound | Route::Proxy(_) => ("404.html", 404),
        };
        let Some(found) = release.index.find(file) else {
            return Ok(None);
        };
        for spellings in Spellings::of_file(file) {
            checks.pass(&spellings, passwords).await?;
        }
        match self
            .files
            .object(
                found.key(Series::of(self.name.preview.as_deref()), file),
                status,
            )
            .await
        {
            Err(Error::UnknownBlob | Error::Deleted(_)) => Ok(None),
            answer => Ok(Some(answer.unwrap_or_else(|error| {
                HttpResponse::from_error(self.files.problem(error))
            }))),
        }
    }

    /// Only a URL that an admin has allowed can be the target, so that a publisher's key cannot
    /// make nodes call inward.
    async fn proxy(
        &self,
        site: &Site,
        decision: &Decision<'_>,
        proxy: &Proxy,
        routed: &Routed<'_>,
        checks: &mut Checks<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        self.request.extensions_mut().insert(ForOrigin);
        checks.pass(routed.path, routed.passwords).await?;
        let target = Spellings::of_request(proxy.bare_path()).ok_or_else(unclear_path)?;
        for path in [&target]
            .into_iter()
            .chain(&PathOverrides::of(self.request).paths)
        {
            checks.pass(path, routed.passwords).await?;
        }
        let site_name = &self.name.record.name;
        let not_allowed = || {
            Problem::internal(format_args!(
                "{site_name} does not allow this path at {}; see `gossip-cdn site allow-proxy`",
                proxy.server
            ))
        };
        let origin = site.origin_for(proxy, self.name).ok_or_else(not_allowed)?;
        let terms = site
            .rules
            .terms_for(self.name, decision, proxy, &origin.config.name, &target);
        self.ask(
            self.destination(origin, terms, decision.sharing, checks),
            body,
        )
        .await
    }

    fn with_headers(&self, mut answer: HttpResponse, routed: &Routed<'_>) -> HttpResponse {
        with_asked(self.request, &self.name.host, |asked| {
            apply_file_rules(&mut answer, &routed.release.rules, asked, &routed.route)
        });
        answer
    }
}
