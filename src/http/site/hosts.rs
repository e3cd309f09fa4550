//! Serves the files of a site's bucket to its visitors. [`gossip_cdn_sites`] decides which requests
//! come here.
//!
//! 1. The query belongs to the page. Only the list of a folder, which is no page of the site, reads
//!    it.
//! 2. Before a path of a plain bucket gets anything but its own file, the node passes a read
//!    barrier and looks again.
//! 3. A file of a plain bucket goes out only after its guards have agreed, whatever has led to it.

use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::header;
use actix_web::http::{Method, StatusCode};
use actix_web::web::{Data, Payload};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::grant::policy::{Action, Policy};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{Rules, Series};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{note, reuse, sender_of};
use gossip_cdn_service::auth::{Denial, Exposure, Principal, Resource, Shared};
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::{
    Checks, Files, Rejection, Sites, Visit, apply_file_rules, redirect, with_asked,
};
use tokio::time::Instant;

use crate::auth::may::Target as _;
use crate::blobs::download::{self, Download, DownloadQuery};
use crate::errors::HttpError;
use crate::key_path::KeyPath;
use crate::{auth, errors, operations, page};

/// Answers a request under the name of a site.
pub fn serve_visitor<'a>(
    request: &'a HttpRequest,
    body: Payload,
    name: &'a SiteName,
    sites: &'a Sites,
    worker: &'a Data<Worker>,
) -> LocalBoxFuture<'a, HttpResponse> {
    Box::pin(serve_visitor_unboxed(request, body, name, sites, worker))
}

/// Does the work of [`serve_visitor`]: lets the site handle the request, and counts the bytes for
/// its bucket.
async fn serve_visitor_unboxed(
    request: &HttpRequest,
    body: Payload,
    name: &SiteName,
    sites: &Sites,
    worker: &Data<Worker>,
) -> HttpResponse {
    let service = match auth::service_of(request) {
        Ok(service) => service,
        Err(error) => return HttpResponse::from_error(errors::problem(&error)),
    };
    note(request, |details| {
        details.kind = operations::file_request_kind("site", request.method())
    });

    // Rules, passwords and releases are objects of the site's bucket.
    reuse::depend_on(request, || service.buckets.id(&name.record.name, ""));

    let files = SiteBucket {
        request,
        service,
        name,
    };
    let visit = Visit {
        sites,
        service,
        worker,
        request,
        name,
        files,
    };
    let response = visit.serve(body).await;
    operations::count_bytes(request, response.status());
    response
}

/// The bucket of a site, for the request of one visitor.
struct SiteBucket<'a> {
    request: &'a HttpRequest,
    service: &'a Data<Service>,
    name: &'a SiteName,
}

impl Files for SiteBucket<'_> {
    fn problem(&self, error: Error) -> Problem {
        let HttpError(problem) = errors::with_cors(error);
        problem
    }

    /// Admits a visitor's request that will be proxied to an origin server.
    fn admit_for_origin(&self) -> Result<(), Error> {
        note(self.request, |details| {
            details.kind = operations::file_request_kind("cache", self.request.method())
        });
        // A request that a proxy rule forwards was already admitted for its release, and has a
        // principal.
        if !self.request.extensions().contains::<Principal>() {
            auth::admit_visitor(self.request, self.service)?;
        }
        Ok(())
    }

    fn refuse_own_key(&self) -> Result<(), Error> {
        if auth::has_own_key(self.request, self.service)? {
            let why = "This host name belongs to another server, which must not get a key of this \
                       network. Use the node's own address.";
            return Err(Error::Invalid("key-for-origin", why.to_owned()));
        }
        Ok(())
    }

    /// Admits a visitor's request for the files of `series` (the site's releases, or its previews),
    /// which everybody may read.
    fn admit_for_release(&self, series: Series) -> Result<(), Error> {
        auth::admit_visitor(self.request, self.service)?;
        // The visitor may read the files of the series, as if it had a shared link to their folder.
        let folder = Shared::Folder {
            bucket: self.name.record.name.clone(),
            prefix: series.files(),
        };
        let reader = Principal::reader_of(folder, None);
        self.request.extensions_mut().insert(reader);
        auth::allow(self.request, Exposure::Public);
        Ok(())
    }

    /// Answers a request that needs none of the site's files: one for an asset of the node, or one
    /// that is not a `GET` or `HEAD`. Returns `None` for any other request.
    fn without_file(&self) -> Option<Result<HttpResponse, Problem>> {
        match *self.request.method() {
            Method::GET | Method::HEAD => {
                // Folder listings and error pages need the node's style sheet.
                let asset = self.request.path().strip_prefix("/-/assets/")?;
                Some(page::ASSETS.answer(self.request, asset))
            }
            Method::OPTIONS => Some(Ok(download::preflight_response())),
            _ => {
                let why = "This path serves files, and is read-only. Send write requests to the \
                           node's own address.";
                let problem =
                    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", why);
                Some(Err(problem.header("Allow", "GET, HEAD, OPTIONS")))
            }
        }
    }

    /// Answers directly from the objects of the bucket, for a site that has no releases.
    async fn plain(&self, checks: &mut Checks<'_>) -> Result<HttpResponse, Rejection> {
        let result = match self.route_plain(checks).await {
            Ok(routed) => {
                // Only a release has passwords of its own, and this site has no releases.
                let release_passwords = &[];
                // With `NotFound`, the requested file may still be sent: through a shared link, or
                // by the id of a version. So its guards are checked too.
                let requested = &routed.path.key;
                if routed.route == Route::NotFound && !is_folder(requested) {
                    let route = Route::File(requested.clone());
                    checks
                        .check_file(requested, &route, release_passwords)
                        .await?;
                }
                if let Some(key) = self.file_to_send(&routed) {
                    checks
                        .check_file(&key, &routed.route, release_passwords)
                        .await?;
                }
                self.send_plain(&routed).await
            }
            // The file is private, although the visitor has passed the site's guards. Asking for an
            // access key would make no sense to a visitor, so answer 403.
            Err(Error::Denied(Denial::NoKey)) if checks.is_restricted() => {
                let why = "This file is private, and no rule of the site opens it.";
                return Err(Problem::new(StatusCode::FORBIDDEN, "private-file", why).into());
            }
            Err(error) => Err(error),
        };
        let mut response =
            result.unwrap_or_else(|error| HttpResponse::from_error(self.problem(error)));
        auth::finish(self.request, &mut response);
        Ok(response)
    }

    /// Answers with `status` and the object `key`, which holds a file of one of the site's
    /// releases.
    async fn object(&self, key: String, status: u16) -> Result<HttpResponse, Error> {
        let path = KeyPath {
            owner: self.service.buckets.owner,
            bucket: self.name.record.name.clone(),
            key,
        };
        self.request.extensions_mut().insert(path.clone());
        let mut response = self.send_object(&path, status, Dates::Unreliable).await?;
        // These headers describe the stored object, whose key visitors never see.
        for name in ["blob", "content-disposition", "last-modified", "version"] {
            response.headers_mut().remove(name);
        }
        Ok(response)
    }
}

/// Whether the date of an object can show that a client's cached copy is current.
#[derive(PartialEq, Eq)]
enum Dates {
    Reliable,
    /// The object belongs to a release. After a rollback, the current file has an older date than
    /// the one that it replaced.
    Unreliable,
}

/// A request for a plain bucket that its client may make.
struct Routed {
    path: KeyPath,
    /// What the bucket's rules make of `path`. [`Route::NotFound`] need not end in an error: it
    /// leaves the request to the usual handling of objects, which also serves shared links and
    /// earlier versions.
    route: Route,
    /// The bucket's rules for redirects and headers.
    rules: Arc<Rules>,
}

impl SiteBucket<'_> {
    /// Admits and routes a request to a site that is served directly from its bucket.
    async fn route_plain(&self, checks: &Checks<'_>) -> Result<Routed, Error> {
        let Self {
            request,
            service,
            name,
        } = *self;
        let escaped_key = request.path().strip_prefix('/').unwrap_or_default();
        let path = KeyPath::new(service.buckets.owner, &name.record.name, escaped_key)?;
        self.admit_plain(&path, checks).await?;
        if is_folder(&path.key) && super::wants_zip(request) && checks.guards_part_of(&path.key) {
            let why = "A guard of this site covers files in this folder, so it has no zip archive. \
                       Use the node's own address.";
            return Err(Error::Invalid("guarded-folder", why.to_owned()));
        }

        let (rules, route) = if auth::carried_link(request).is_some() {
            // No rules apply, because a redirect or a header could pass the link on to another
            // server. `NotFound` leaves the request to the usual handling of objects, which honours
            // the link.
            (Arc::default(), Route::NotFound)
        } else {
            self.find_route(&path).await?
        };
        let target = match &route {
            Route::File(key) | Route::Rewrite(key, _) => path.with_key(key.clone()),
            Route::Redirect(..) | Route::Proxy(_) | Route::NotFound => path.clone(),
        };
        // Authorize the file that is sent, which a rewrite may have changed.
        auth::check_fresh(request, Action::GetObject, target.resource()).await?;

        // A guard opens only the current object, and there is none. Fail here, because the usual
        // handling of objects could show an earlier version, or a folder of that name.
        if checks.opens_private_file() && route == Route::NotFound {
            return Err(Error::UnknownKey);
        }
        Ok(Routed { path, route, rules })
    }

    /// Admits the request, and attaches its principal.
    ///
    /// If a guard has opened the private object at `path`, the client may read that object. If a
    /// guard has used `Authorization` for a password, the client is anonymous. Otherwise its
    /// credential counts as usual.
    async fn admit_plain(&self, path: &KeyPath, checks: &Checks<'_>) -> Result<(), Error> {
        let Self {
            request, service, ..
        } = *self;
        if checks.opens_private_file() || checks.has_password() {
            auth::admit_visitor(request, service)?;
            let visitor = if checks.opens_private_file() {
                // The visitor gets the rights of a link to this one object, which nobody has
                // created.
                let creator = None;
                Principal::reader_of(Shared::Blob(path.id()), creator)
            } else {
                service.anonymous()
            };
            let visitor = visitor.under(|| auth::circumstances(request));
            let visitor = visitor.at(sender_of(request).address);
            request.extensions_mut().insert(visitor);
            request.extensions_mut().insert(path.clone());
        } else {
            // The path of a site names an object, and never a blob by its GUID.
            let blob = None;
            auth::admit(request, service, Some(path.clone()), blob).await?;
        }
        // On an open node every client has all rights, so its reads would wait for a barrier like
        // those of a client with a key. A site's visitors should not wait, so they read as
        // anonymous clients do.
        if !service.settings.is_locked {
            let freshness = Rc::new(Freshness::anonymous());
            request.extensions_mut().insert(freshness);
        }
        Ok(())
    }

    /// Returns the key of the file that will be sent: the one to which the route leads, or
    /// `404.html` if there is no route and the client may read that page. Returns `None` if neither
    /// is sent.
    fn file_to_send(&self, routed: &Routed) -> Option<String> {
        match &routed.route {
            Route::File(key) | Route::Rewrite(key, _) => Some(key.clone()),
            Route::Redirect(..) | Route::Proxy(_) => None,
            // A request with a shared link gets no error page.
            Route::NotFound if auth::carried_link(self.request).is_some() => None,
            Route::NotFound => {
                let page = routed.path.with_key("404.html".to_owned());
                let principal = auth::principal(self.request);
                // After an error, assume that the page exists, so that its guards are checked.
                let may_exist = super::has_object(self.service, &page).unwrap_or(true);
                let service = self.service;
                let is_sent =
                    may_exist && service.allows(&principal, Action::GetObject, page.resource());
                is_sent.then_some(page.key)
            }
        }
    }

    /// Answers a routed request, and applies the bucket's rules for headers.
    async fn send_plain(&self, routed: &Routed) -> Result<HttpResponse, Error> {
        let Self {
            request,
            service,
            name,
        } = *self;
        let Routed { path, route, rules } = routed;
        let target = match route {
            Route::File(key) | Route::Rewrite(key, _) => path.with_key(key.clone()),
            Route::Redirect(..) | Route::Proxy(_) | Route::NotFound => path.clone(),
        };
        let mut response = match route {
            Route::Redirect(location, status) => redirect(location, *status),
            Route::File(_) => self.send_object(&target, 200, Dates::Reliable).await?,
            Route::Rewrite(_, status) => {
                self.send_object(&target, *status, Dates::Reliable).await?
            }
            Route::NotFound => super::respond(request, service, path, ContentPolicy::Site).await?,
            Route::Proxy(_) => {
                return Err(Error::internal(
                    "a plain bucket cannot have a proxy rule; give its site a rule with an origin",
                ));
            }
        };
        with_asked(request, &name.host, |asked| {
            apply_file_rules(&mut response, rules, asked, route)
        });
        Ok(response)
    }

    /// Loads the rules of a site that is served directly from its bucket, and returns them with the
    /// route that they choose for `path`.
    ///
    /// Any route but the file at `path` may only mean that this node lacks a recent write. So the
    /// lookup is then repeated after the node has caught up (a read barrier).
    async fn find_route(&self, path: &KeyPath) -> Result<(Arc<Rules>, Route), Error> {
        let barriers = &self.service.barriers;
        let freshness = auth::freshness(self.request);
        barriers.before_read(&freshness, path.resource()).await?;

        let (rules, route) = self.find_local_route(path).await?;
        let is_own_file = matches!(route, Route::File(_));
        if !is_own_file && barriers.after_miss(&freshness, path.resource()).await? {
            return self.find_local_route(path).await;
        }
        Ok((rules, route))
    }

    /// Loads the rules and chooses the route for `path`, from this node's current state. Files that
    /// the visitor may not read count as missing.
    async fn find_local_route(&self, path: &KeyPath) -> Result<(Arc<Rules>, Route), Error> {
        let Self {
            request,
            service,
            name,
        } = *self;
        let principal = auth::principal(request);
        let may_read = |key: &str| {
            let object = Resource::Object(path.owner, &path.bucket, key);
            service.allows(&principal, Action::GetObject, object)
        };
        let rules = service.rules(&path.bucket, may_read).await?;

        let has_file = |key: &str| {
            let exists = super::has_object(service, &path.with_key(key.into())).unwrap_or(false);
            exists && may_read(key)
        };
        // The router also asks whether a file was carried over from an earlier release. This site
        // has no releases, so none was.
        let is_carried = |_key: &str| false;
        let route = with_asked(request, &name.host, |asked| {
            rules.redirects.route(asked, has_file, is_carried)
        });
        if !matches!(route, Route::File(_)) {
            // Another visitor may get the file itself, so no cache may give them this answer.
            let bucket = service.buckets.bucket(&path.bucket)?;
            let policy = bucket.as_ref().and_then(|it| it.config.policy.as_ref());
            if policy.is_some_and(Policy::depends_on_circumstances) {
                auth::allow(request, Exposure::Shared);
            }
        }
        Ok((rules, route))
    }

    /// Responds with `status` and the object at `path`.
    ///
    /// Ranges and preconditions apply only if the status is 200. Even then, the whole object is
    /// sent if the client validates its copy by a date alone and `dates` are unreliable, as they
    /// are for a release, which can be rolled back to older files.
    async fn send_object(
        &self,
        path: &KeyPath,
        status: u16,
        dates: Dates,
    ) -> Result<HttpResponse, Error> {
        let Self {
            request, service, ..
        } = *self;
        let policy = ContentPolicy::Site;
        let status = StatusCode::from_u16(status).map_err(Error::internal)?;
        let headers = request.headers();
        let has_entity_tag =
            headers.contains_key(header::IF_NONE_MATCH) || headers.contains_key(header::IF_MATCH);
        let validates_by_date = headers.contains_key(header::IF_MODIFIED_SINCE) && !has_entity_tag;
        if status != StatusCode::OK || (validates_by_date && dates == Dates::Unreliable) {
            let response =
                download::send_whole(request, service, path.id(), policy, status).await?;
            return response.ok_or(Error::UnknownBlob);
        }

        let found = service.find(path.id(), None)?;
        let download = Download {
            request,
            service,
            query: &DownloadQuery::default(),
            file_name: None,
            policy,
            started: Instant::now(),
        };
        download.send(found).await
    }
}
