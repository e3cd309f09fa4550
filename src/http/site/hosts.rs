//! The bucket of a site, as its visitors get it. [`gossip_cdn_sites`] decides which requests come
//! here.
//!
//! 1. The query belongs to the page. Only the list of a folder, which is no page of the site, reads
//!    it.
//! 2. Before a path of a plain bucket gets anything but its own file, the node passes a read
//!    barrier and looks again.

use std::rc::Rc;

use actix_web::http::header;
use actix_web::http::{Method, StatusCode};
use actix_web::web::{Data, Payload};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{Rules, Series};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::note;
use gossip_cdn_service::auth::{Exposure, Principal, Resource, Shared};
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::{Files, Sites, Visit, apply_file_rules, redirect, with_asked};
use tokio::time::Instant;

use crate::auth::may::Target as _;
use crate::blobs::download::{self, DownloadQuery};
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
        details.kind = operations::on_file("site", request.method())
    });
    let answer = Visit {
        sites,
        service,
        worker,
        request,
        name,
        files: SiteBucket {
            request,
            service,
            name,
        },
    }
    .serve(body)
    .await;
    operations::count_bytes(request, answer.status());
    answer
}

struct SiteBucket<'a> {
    request: &'a HttpRequest,
    service: &'a Data<Service>,
    name: &'a SiteName,
}

impl Files for SiteBucket<'_> {
    fn problem(&self, error: Error) -> Problem {
        errors::shared(error).0
    }

    fn admit_for_origin(&self, has_site_password: bool) -> Result<(), Error> {
        note(self.request, |details| {
            details.kind = operations::on_file("cache", self.request.method())
        });
        // The request of a proxy rule has been admitted for its release.
        if !self.request.extensions().contains::<Principal>() {
            auth::admit_visitor(self.request, self.service)?;
        }
        if !has_site_password && auth::has_own_key(self.request, self.service)? {
            let why = "This host name belongs to another server, which must not get a key of this \
                       network. Use the node's own address.";
            return Err(Error::Invalid("key-for-origin", why.to_owned()));
        }
        Ok(())
    }

    fn admit_for_release(&self, series: Series) -> Result<(), Error> {
        auth::admit_visitor(self.request, self.service)?;
        // The site opens its files as a shared link would.
        self.request.extensions_mut().insert(Principal::reader_of(
            Shared::Folder {
                bucket: self.name.record.name.clone(),
                prefix: series.files(),
            },
            None,
        ));
        auth::allow(self.request, Exposure::Public);
        Ok(())
    }

    fn without_file(&self) -> Option<Result<HttpResponse, Problem>> {
        match *self.request.method() {
            // Lists and problems need their style.
            Method::GET | Method::HEAD => self
                .request
                .path()
                .strip_prefix("/-/assets/")
                .map(|name| page::ASSETS.answer(self.request, name)),
            Method::OPTIONS => Some(Ok(download::allowed())),
            _ => {
                let why = "This path serves files, and is read-only. Send write requests to the \
                           node's own address.";
                Some(Err(Problem::new(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "method-not-allowed",
                    why,
                )
                .header("Allow", "GET, HEAD, OPTIONS")))
            }
        }
    }

    async fn plain(&self) -> HttpResponse {
        let mut answer = self
            .answer_as_it_is()
            .await
            .unwrap_or_else(|error| HttpResponse::from_error(self.problem(error)));
        auth::finish(self.request, &mut answer);
        answer
    }

    async fn object(&self, key: String, status: u16) -> Result<HttpResponse, Error> {
        let path = KeyPath {
            owner: self.service.buckets.owner,
            bucket: self.name.record.name.clone(),
            key,
        };
        self.request.extensions_mut().insert(path.clone());
        let mut answer = self.send(&path, status, false).await?;
        // These describe the object, which no visitor can name.
        for name in ["blob", "content-disposition", "last-modified", "version"] {
            answer.headers_mut().remove(name);
        }
        Ok(answer)
    }
}

impl SiteBucket<'_> {
    async fn answer_as_it_is(&self) -> Result<HttpResponse, Error> {
        let Self {
            request,
            service,
            name,
        } = *self;
        let path = &KeyPath::new(
            service.buckets.owner,
            &name.record.name,
            request.path().strip_prefix('/').unwrap_or_default(),
        )?;
        auth::admit(request, service, Some(path.clone()), None).await?;
        if !service.settings.is_locked {
            // The visitors of a site have no credentials, even where nobody needs any.
            request
                .extensions_mut()
                .insert(Rc::new(Freshness::anonymous()));
        }
        if auth::carried_link(request).is_some() {
            // No rules apply, because a redirect or a header could pass the link on to another
            // server.
            auth::check_fresh(request, Right::Read, path.resource()).await?;
            return super::answer(request, service, path, ContentPolicy::Site).await;
        }
        let principal = auth::principal(request);
        let freshness = auth::freshness(request);
        service
            .barriers
            .before_read(&freshness, path.resource())
            .await?;
        let may_read = |key: &str| {
            service.allows(
                &principal,
                Right::Read,
                Resource::Object(path.owner, &path.bucket, key),
            )
        };
        let has_file = |key: &str| {
            super::has_object(service, &path.with_key(key.into())).is_ok_and(|has| has)
                && may_read(key)
        };
        let route_by = |rules: &Rules| {
            with_asked(request, &name.host, |asked| {
                rules.redirects.route(asked, has_file, |_| false)
            })
        };
        let mut rules = service.rules(&path.bucket, may_read).await?;
        let mut route = route_by(&rules);
        if !matches!(route, Route::File(_))
            && service
                .barriers
                .after_miss(&freshness, path.resource())
                .await?
        {
            rules = service.rules(&path.bucket, may_read).await?;
            route = route_by(&rules);
        }
        let target = if let Route::File(key) | Route::Rewrite(key, _) = &route {
            path.with_key(key.clone())
        } else {
            path.clone()
        };
        auth::check_fresh(request, Right::Read, target.resource()).await?;
        let mut answer = match &route {
            Route::Redirect(location, status) => redirect(location, *status),
            Route::File(_) => self.send(&target, 200, true).await?,
            Route::Rewrite(_, status) => self.send(&target, *status, true).await?,
            Route::NotFound => super::answer(request, service, path, ContentPolicy::Site).await?,
            Route::Proxy(_) => {
                return Err(Error::internal(
                    "a plain bucket cannot have a proxy rule; give its site a rule with an origin",
                ));
            }
        };
        with_asked(request, &name.host, |asked| {
            apply_file_rules(&mut answer, &rules, asked, &route)
        });
        Ok(answer)
    }

    /// Answers with an object. Without `has_dates`, only its entity tag can confirm a client's
    /// copy: after a rollback, the newer file has the older date.
    async fn send(
        &self,
        path: &KeyPath,
        status: u16,
        has_dates: bool,
    ) -> Result<HttpResponse, Error> {
        let &Self {
            request, service, ..
        } = self;
        let status = StatusCode::from_u16(status).map_err(Error::internal)?;
        let has = |name| request.headers().contains_key(name);
        let asks_by_date =
            has(header::IF_MODIFIED_SINCE) && !has(header::IF_NONE_MATCH) && !has(header::IF_MATCH);
        if status != StatusCode::OK || asks_by_date && !has_dates {
            return download::whole(request, service, path.id(), ContentPolicy::Site, status)
                .await?
                .ok_or(Error::UnknownBlob);
        }
        let found = (service.find(path.id(), None)?, Instant::now());
        download::send(
            request,
            service,
            found,
            None,
            &DownloadQuery::default(),
            ContentPolicy::Site,
        )
        .await
    }
}
