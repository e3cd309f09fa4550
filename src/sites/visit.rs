//! The one path of every visitor.
//!
//! 1. Pages under a site's name may run scripts, which can send any request to it. So no API
//!    answers there.
//! 2. A site whose record does not pass the checks is not served, because the setting may be meant
//!    to protect it.

use std::sync::Arc;

use actix_web::body::{self, BoxBody};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode, Version};
use actix_web::web::{Data, Payload};
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use gossip_cdn_cache::{Destination, Origin, Sharing, Terms, Worker};
use gossip_cdn_protocol::model::bucket::site::FileSource;
use gossip_cdn_schema::site::Series;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::metrics;
use gossip_cdn_server::transport::is_https;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::{Error, Service};

use crate::guards::Checks;
use crate::overrides::PathOverrides;
use crate::releases::with_asked;
use crate::responses::{apply_site_rules, make_private, redirect};
use crate::site::{Site, needs_locked_node};
use crate::{Sites, pacing};

/// What the HTTP API does for a visit: it knows keys, and how to send an object.
pub trait Files {
    /// The response for an error.
    fn problem(&self, error: Error) -> Problem;

    /// Admits a request that goes to an origin. Unless `has_site_password`, it fails if that has a
    /// key of the network.
    fn admit_for_origin(&self, has_site_password: bool) -> Result<(), Error>;

    /// Admits a request for the files of a series, which everybody may read.
    fn admit_for_release(&self, series: Series) -> Result<(), Error>;

    /// The answer to a request for the site's files that needs none of them: it is no read, or for
    /// the style of an error page.
    fn without_file(&self) -> Option<Result<HttpResponse, Problem>>;

    /// Answers from the bucket as it is, as far as the client may read it.
    fn plain(&self) -> impl Future<Output = HttpResponse>;

    /// Answers with an object of a release.
    fn object(&self, key: String, status: u16)
    -> impl Future<Output = Result<HttpResponse, Error>>;
}

/// Marks a request whose path leads to an origin, in its extensions, even if a guard then refuses
/// the request.
pub struct ForOrigin;

/// A request under the name of a site.
pub struct Visit<'a, F> {
    /// The sites of the node.
    pub sites: &'a Sites,
    /// The service of this thread.
    pub service: &'a Service,
    /// The cache of this thread.
    pub worker: &'a Data<Worker>,
    /// The request.
    pub request: &'a HttpRequest,
    /// What its host name leads to.
    pub name: &'a SiteName,
    /// The site's bucket.
    pub files: F,
}

impl<F: Files> Visit<'_, F> {
    /// Answers the request.
    pub async fn serve(&self, body: Payload) -> HttpResponse {
        let request = self.request;
        let mut answer = self
            .answer(body)
            .await
            .unwrap_or_else(HttpResponse::from_error);
        if self.name.preview.is_some() {
            answer.headers_mut().insert(
                HeaderName::from_static("x-robots-tag"),
                HeaderValue::from_static("noindex"),
            );
        }
        if answer.status() == StatusCode::NOT_MODIFIED {
            // Over HTTP/2, an empty body would be announced with a length of 0.
            answer = answer.set_body(BoxBody::new(body::None::new()));
        }
        let answer = self.worker.compress(request, answer).await;
        metrics::count_for_site(request, &self.name.domain);
        if request.version() == Version::HTTP_2 {
            answer.map_body(|_, body| pacing::paced(body))
        } else {
            answer
        }
    }

    async fn answer(&self, body: Payload) -> Result<HttpResponse, Problem> {
        let site = self.site()?;
        let path = Spellings::of_request(self.request.path())
            .filter(|_| self.request.method() != Method::CONNECT)
            .ok_or_else(unclear_path)?;
        if let Some(answer) = self.redirect_to_main_domain() {
            return Ok(answer);
        }
        let decision = with_asked(self.request, &self.name.host, |asked| {
            site.rules.decide(self.name, &path, asked)
        });
        if decision.origin.is_some() {
            self.request.extensions_mut().insert(ForOrigin);
        }
        let mut checks = Checks::new(self.request, self.name, &site.rules, &self.sites.passwords);
        let answering = async {
            checks.pass(&path, &[]).await?;
            if let Some((location, status)) = &decision.redirect {
                return Ok(redirect(location, *status));
            }
            match decision.origin.and_then(|name| site.origins.get(name)) {
                Some(origin) => {
                    let passwords = self
                        .sites
                        .live_passwords(self.service, self.name)
                        .await
                        .map_err(|error| self.files.problem(error))?;
                    let overrides = PathOverrides::of(self.request);
                    for path in [&path].into_iter().chain(&overrides.paths) {
                        checks.pass(path, &passwords).await?;
                    }
                    let keeps_path_override =
                        overrides.may_be_sent(&site.rules, self.name, &decision);
                    let destination =
                        self.destination(origin, decision.terms.clone(), decision.sharing, &checks);
                    self.ask(
                        Destination {
                            keeps_path_override,
                            ..destination
                        },
                        body,
                    )
                    .await
                }
                None if self.name.record.settings.files == FileSource::Releases => {
                    Box::pin(self.release(&site, &decision, &path, &mut checks, body)).await
                }
                None => Box::pin(self.bucket()).await,
            }
        };
        let mut answer = answering.await.unwrap_or_else(HttpResponse::from_error);
        apply_site_rules(&mut answer, &decision.response_headers);
        if checks.is_restricted {
            make_private(answer.headers_mut());
        }
        Ok(answer)
    }

    fn site(&self) -> Result<Arc<Site>, Problem> {
        let record = &self.name.record;
        let settings = &self.service.settings;
        // The record may be one from a backup, without a password that was added later.
        settings
            .joining
            .check(Duty::Clients)
            .map_err(|error| self.files.problem(error))?;
        self.service
            .require_current_access(Resource::Bucket(&record.name))
            .map_err(|error| self.files.problem(error))?;
        if settings.is_exposed && needs_locked_node(&record.settings) {
            return Err(Problem::internal(format_args!(
                "the site {} has origins or restrictions, but this node is open",
                record.name
            )));
        }
        self.sites.site(record).map_err(|error| {
            Problem::internal(format_args!(
                "the site {} is not served: {error}",
                record.name
            ))
        })
    }

    fn redirect_to_main_domain(&self) -> Option<HttpResponse> {
        let settings = &self.name.record.settings;
        let domain = settings
            .main_domain()
            .filter(|_| settings.redirect_from.contains(&self.name.host))?;
        let scheme = if is_https(self.request) {
            "https"
        } else {
            "http"
        };
        let port = host_port(self.request.head())
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let path = self
            .request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        Some(redirect(
            &format!("{scheme}://{domain}{port}{path}"),
            if self.request.method().is_safe() {
                301
            } else {
                308
            },
        ))
    }

    pub(crate) fn destination<'a>(
        &'a self,
        origin: &'a Arc<Origin>,
        terms: Terms,
        sharing: Sharing<'a>,
        checks: &Checks<'_>,
    ) -> Destination<'a> {
        Destination {
            origin,
            name: &self.name.host,
            terms,
            sharing,
            has_site_password: checks.has_password,
            keeps_path_override: false,
        }
    }

    pub(crate) async fn ask(
        &self,
        destination: Destination<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        self.files
            .admit_for_origin(destination.has_site_password)
            .map_err(|error| self.files.problem(error))?;
        gossip_cdn_cache::serve(Data::clone(self.worker), destination, self.request, body).await
    }

    async fn bucket(&self) -> Result<HttpResponse, Problem> {
        match self.files.without_file() {
            Some(answer) => answer,
            None if self.name.preview.is_some() => Err(self.files.problem(no_page())),
            None => Ok(self.files.plain().await),
        }
    }
}

pub(crate) fn unclear_path() -> Problem {
    Problem::new(
        StatusCode::BAD_REQUEST,
        "bad-path",
        "The path must start with a slash, and cannot have a `..` segment.",
    )
}

pub(crate) fn no_page() -> Error {
    Error::NotFound("no-page", "This site has no such page.".to_owned())
}
