//! Virtual hosting: serves a bucket under its own host name, by its releases or as it is.
//!
//! 1. Pages under such a name may run scripts, which can send any request to it. For this reason, the node's APIs are not
//!    available there.
//! 2. The query belongs to the page. Only the list of a folder, which is no page of the site, reads it.
//! 3. Before a path gets anything but its own file, the node passes a read barrier and looks again. So a page that
//!    another node has just served finds its files here.

use std::rc::Rc;

use actix_web::body::{self, BoxBody};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{FILES, Rules};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::guard;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{metrics, note};
use gossip_cdn_service::auth::{Exposure, Principal, Resource, Shared};
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::sites::{LoadedRelease, SiteName};
use gossip_cdn_service::{Error, Service};
use tokio::time::Instant;

use crate::auth::may::Target as _;
use crate::blobs::download::{self, DownloadQuery};
use crate::errors::{self, HttpError};
use crate::key_path::KeyPath;
use crate::{auth, operations, page};

/// A request to the name of a bucket.
pub struct Site<'request> {
    request: &'request HttpRequest,
    service: &'request Data<Service>,
    name: SiteName,
}

impl<'request> Site<'request> {
    /// `None` if the request names another host.
    pub fn of(request: &'request HttpRequest) -> Option<Self> {
        let service = request.app_data::<Data<Service>>()?;
        service.sites.find(|| guard::host_name(request.head())).map(|name| Self { request, service, name })
    }

    /// Answers the request from the bucket.
    pub async fn serve(self, worker: &Worker) -> HttpResponse {
        let request = self.request;
        note(request, |details| details.kind = operations::on_file("site", request.method()));
        let mut answer = self.answer().await.unwrap_or_else(HttpResponse::from_error);
        if self.name.preview.is_some() {
            answer.headers_mut().insert(HeaderName::from_static("x-robots-tag"), HeaderValue::from_static("noindex"));
        }
        if answer.status() == StatusCode::NOT_MODIFIED {
            // Over HTTP/2, an empty body would be announced with a length of 0.
            answer = answer.set_body(BoxBody::new(body::None::new()));
        }
        metrics::count_for_site(request, &self.name.name, &answer);
        operations::count_bytes(request, answer.status());
        worker.compress(request, answer).await
    }

    async fn answer(&self) -> Result<HttpResponse, HttpError> {
        let Self { request, service, name } = self;
        match *request.method() {
            Method::GET | Method::HEAD => {}
            Method::OPTIONS => return Ok(download::allowed()),
            _ => {
                let why = "This host name serves a bucket read-only. Send write requests to the node's own address.";
                return Err(HttpError(
                    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", why).header("Allow", "GET, HEAD, OPTIONS"),
                ));
            }
        }
        // Lists and problems need their style.
        if let Some(name) = request.path().strip_prefix("/-/assets/") {
            return page::ASSETS.answer(request, name).map_err(HttpError);
        }
        let path = KeyPath::new(service.buckets.owner, &name.bucket, request.path().strip_prefix('/').unwrap_or_default())?;
        if name.preview.is_none() && !service.has_releases(&name.bucket)? {
            let answer = Box::pin(self.plain(&path)).await;
            // A miss or a refusal has passed a barrier, which may have brought the first release.
            if answer.is_ok() || !service.has_releases(&name.bucket)? {
                let mut answer = answer.unwrap_or_else(|error| HttpResponse::from_error(errors::shared(error)));
                auth::finish(request, &mut answer);
                return Ok(answer);
            }
        }
        self.released(&path).await.map_err(errors::shared)
    }

    /// Serves the objects of a bucket, as far as the client may read them.
    async fn plain(&self, path: &KeyPath) -> Result<HttpResponse, Error> {
        let Self { request, service, .. } = *self;
        auth::admit(request, service, Some(path.clone()), None).await?;
        if !service.settings.is_locked {
            // The visitors of a site have no credentials, even where nobody needs any.
            request.extensions_mut().insert(Rc::new(Freshness::anonymous()));
        }
        if auth::carried_link(request).is_some() {
            // No rules apply, because a redirect or a header could pass the link on to another server.
            auth::check_fresh(request, Right::Read, path.resource()).await?;
            return super::answer(request, service, path, ContentPolicy::Site).await;
        }
        let (principal, freshness) = (auth::principal(request), auth::freshness(request));
        service.barriers.before_read(&freshness, path.resource()).await?;
        let may_read = |key: &str| service.allows(&principal, Right::Read, Resource::Object(path.owner, &path.bucket, key));
        let has_file = |key: &str| super::has_object(service, &path.with_key(key.into())).is_ok_and(|has| has) && may_read(key);
        let mut rules = service.rules(&path.bucket, may_read).await?;
        let mut route = rules.redirects.route(&path.key, has_file, |_| false);
        if !matches!(route, Route::File(_)) && service.barriers.after_miss(&freshness, path.resource()).await? {
            rules = service.rules(&path.bucket, may_read).await?;
            route = rules.redirects.route(&path.key, has_file, |_| false);
        }
        let target = if let Route::File(key) | Route::Rewrite(key, _) = &route { path.with_key(key.clone()) } else { path.clone() };
        auth::check_fresh(request, Right::Read, target.resource()).await?;
        let answer = match &route {
            Route::Redirect(location, status) => self.redirect(location, *status),
            Route::File(_) => self.send(&target, 200, true).await?,
            Route::Rewrite(_, status) => self.send(&target, *status, true).await?,
            Route::NotFound => super::answer(request, service, path, ContentPolicy::Site).await?,
        };
        Ok(with_headers(answer, &rules, &path.key, &route))
    }

    /// Serves the live release or a preview to everybody.
    async fn released(&self, path: &KeyPath) -> Result<HttpResponse, Error> {
        let Self { request, service, name } = self;
        auth::admit_visitor(request, service)?;
        service.settings.unconfirmed.check()?;
        service.settings.unfilled.check()?;
        // The bucket's setting opens its files as a shared link would.
        request.extensions_mut().insert(Principal::Link(Shared::Folder { bucket: name.bucket.clone(), prefix: FILES.to_owned() }));
        request.extensions_mut().insert(path.clone());
        auth::allow(request, Exposure::Public);
        let (freshness, mut has_waited) = (Freshness::anonymous(), false);
        loop {
            let is_site = name.preview.is_none() && !has_waited || service.has_releases(&name.bucket)?;
            let release = if is_site { service.release(&name.bucket, name.preview.as_deref()).await? } else { None };
            let route = release.as_ref().map_or(Route::NotFound, |release| route_in(release, &path.key, service.now()));
            if has_waited || matches!(route, Route::File(_)) {
                let release = release.as_deref().ok_or_else(no_page)?;
                let answer = match self.follow(release, path, &route).await {
                    // A later release may have deleted the file since its index was read.
                    Err(Error::UnknownBlob | Error::Deleted(_)) => has_waited.then(|| Err(no_page())),
                    answer => Some(answer),
                };
                if let Some(answer) = answer {
                    let answer = answer.unwrap_or_else(|error| HttpResponse::from_error(errors::shared(error)));
                    return Ok(with_headers(answer, &release.rules, &path.key, &route));
                }
            }
            has_waited = true;
            service.barriers.after_miss(&freshness, path.resource()).await?;
        }
    }

    async fn follow(&self, release: &LoadedRelease, path: &KeyPath, route: &Route) -> Result<HttpResponse, Error> {
        let send = async |file: &str, status| {
            self.send(&path.with_key(release.index.find(file).ok_or_else(no_page)?.key(file)), status, false).await
        };
        let mut answer = match route {
            Route::Redirect(location, status) => self.redirect(location, *status),
            Route::File(file) => send(file, 200).await?,
            Route::Rewrite(file, status) => send(file, *status).await?,
            Route::NotFound => send("404.html", 404).await?,
        };
        // These describe the object, which no visitor can name.
        for name in ["blob", "content-disposition", "last-modified", "version"] {
            answer.headers_mut().remove(name);
        }
        Ok(answer)
    }

    /// Answers with an object. Without `has_dates`, only its entity tag can confirm a client's copy: after a rollback, the
    /// newer file has the older date.
    async fn send(&self, path: &KeyPath, status: u16, has_dates: bool) -> Result<HttpResponse, Error> {
        let (&Self { request, service, .. }, status) = (self, StatusCode::from_u16(status).map_err(Error::internal)?);
        let has = |name| request.headers().contains_key(name);
        let asks_by_date = has(header::IF_MODIFIED_SINCE) && !has(header::IF_NONE_MATCH) && !has(header::IF_MATCH);
        if status != StatusCode::OK || asks_by_date && !has_dates {
            return download::whole(request, service, path.id(), ContentPolicy::Site, status).await?.ok_or(Error::UnknownBlob);
        }
        let found = (service.find(path.id(), None)?, Instant::now());
        download::send(request, service, found, None, &DownloadQuery::default(), ContentPolicy::Site).await
    }

    /// The request's query goes along, unless the target has its own.
    fn redirect(&self, target: &str, status: u16) -> HttpResponse {
        let (url, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
        let query = self.request.uri().query().filter(|_| !url.contains('?')).map(|query| format!("?{query}")).unwrap_or_default();
        HttpResponse::build(StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND))
            .insert_header((header::LOCATION, [url, &query, fragment].concat()))
            .insert_header((header::CACHE_CONTROL, "no-cache"))
            .finish()
    }
}

fn route_in(LoadedRelease { index, rules }: &LoadedRelease, path: &str, now: WallTime) -> Route {
    rules.redirects.route(path, |file| index.files.contains_key(file), |file| index.carries(file, now))
}

fn no_page() -> Error {
    Error::NotFound("no-page", "This site has no such page.".to_owned())
}

/// Applies `_headers`. The rules for caching and for the type are those of the file that is sent, so that a fallback page
/// is never kept for a year in place of a missing script.
fn with_headers(mut answer: HttpResponse, rules: &Rules, path: &str, route: &Route) -> HttpResponse {
    let (mut headers, is_of_file) = (rules.headers.of(path), |name: &str| ["cache-control", "expires", "content-type"].contains(&name));
    let has_file = answer.status().is_success() || answer.status() == StatusCode::NOT_MODIFIED;
    if !(has_file && matches!(route, Route::File(_))) {
        headers.retain(|name, _| !is_of_file(name));
    }
    if let (Route::File(file) | Route::Rewrite(file, _), true) = (route, has_file) {
        // A rule for the path that was asked for is the more specific one.
        for (name, values) in rules.headers.of(file).into_iter().filter(|(name, _)| is_of_file(name)) {
            headers.entry(name).or_insert(values);
        }
    }
    if answer.status() == StatusCode::PARTIAL_CONTENT && !answer.headers().contains_key(header::CONTENT_RANGE) {
        // The type of several ranges has their boundary.
        headers.remove("content-type");
    }
    for (name, values) in headers {
        let Ok(name) = HeaderName::try_from(name) else { continue };
        answer.headers_mut().remove(&name);
        values
            .into_iter()
            .filter_map(|value| HeaderValue::try_from(value).ok())
            .for_each(|value| answer.headers_mut().append(name.clone(), value));
    }
    answer
}
