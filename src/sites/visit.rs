//! The one path of every visitor.
//!
//! 1. Pages under a site's name may run scripts, which can send any request to it. So no API
//!    answers there.
//! 2. A site whose record is invalid is not served, because the invalid setting may be meant to
//!    protect it.

use std::sync::Arc;

use actix_web::body::{self, BoxBody};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode, Version};
use actix_web::web::{Data, Payload};
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use gossip_cdn_cache::{Destination, Worker};
use gossip_cdn_protocol::model::bucket::site::FileSource;
use gossip_cdn_schema::site::Series;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{metrics, note, reuse, sender_of};
use gossip_cdn_server::transport::is_https;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::{Error, Service};

use crate::asked::with_asked;
use crate::guards::{Cause, Checks, Refusal, Rejection, Target, Visitor};
use crate::overrides::PathOverrides;
use crate::purge_requests::is_purge;
use crate::responses::{apply_site_rules, make_private, redirect};
use crate::rules::Decision;
use crate::site::{Site, needs_locked_node};
use crate::{Sites, pacing, response_parameters};

/// What a visit needs from the HTTP API, which knows the access keys and can send a bucket's
/// objects.
pub trait Files {
    /// Converts an error to its response.
    fn problem(&self, error: Error) -> Problem;

    /// Admits a request that goes to an origin.
    fn admit_for_origin(&self) -> Result<(), Error>;

    /// Fails if the request has an access key of this network, which no origin may see.
    fn refuse_own_key(&self) -> Result<(), Error>;

    /// Admits a request for the files of a series, which everybody may read.
    fn admit_for_release(&self, series: Series) -> Result<(), Error>;

    /// Answers a request that needs none of the site's files: one that is not a `GET` or `HEAD`, or
    /// one for an asset of the node's error pages. Returns `None` for any other request.
    fn without_file(&self) -> Option<Result<HttpResponse, Problem>>;

    /// Answers directly from the objects of the bucket, as far as the client may read them.
    /// `checks` has passed the request's own path, and must pass any other file that is sent.
    fn plain(
        &self,
        checks: &mut Checks<'_>,
    ) -> impl Future<Output = Result<HttpResponse, Rejection>>;

    /// Answers with the object `key` of a release, and with `status`.
    fn object(&self, key: String, status: u16)
    -> impl Future<Output = Result<HttpResponse, Error>>;
}

/// A request extension that marks a request whose path leads to an origin. It is set even if a
/// guard then refuses the request.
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
    /// The request's host name, with the record of its site.
    pub name: &'a SiteName,
    /// The site's bucket.
    pub files: F,
}

impl<F: Files> Visit<'_, F> {
    /// Answers the request, compresses the response, and counts it in the site's metrics.
    pub async fn serve(&self, body: Payload) -> HttpResponse {
        let request = self.request;
        let mut answer = self
            .answer(body)
            .await
            .unwrap_or_else(HttpResponse::from_error);

        if self.name.preview.is_some() {
            // A preview expires without a change of any record.
            reuse::forbid(request);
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

    /// Applies the site's rules to the request, gets the response from the source that they choose,
    /// and sets their response headers. A purge and a redirect to the main domain bypass the rules.
    async fn answer(&self, body: Payload) -> Result<HttpResponse, Problem> {
        let site = self.site()?;
        // `CONNECT` names a host instead of a path, so no rule could match it.
        if self.request.method() == Method::CONNECT {
            return Err(unclear_path());
        }
        let path = Spellings::of_request(self.request.path()).ok_or_else(unclear_path)?;
        if is_purge(self.request.method()) {
            return Box::pin(self.purge(&site)).await;
        }
        if let Some(answer) = self.redirect_to_main_domain() {
            return Ok(answer);
        }

        let request = self.request;
        // The guards call this so that no login server sees an access key of this network.
        let refuse_own_key = || (self.files.refuse_own_key()).map_err(|it| self.files.problem(it));
        let visitor = Visitor {
            request: request.head(),
            is_https: is_https(request),
            address: sender_of(request).address.to_canonical(),
            now: self.service.now(),
            refuse_own_key: Some(&refuse_own_key),
        };
        // `Sites::receive` has put the credentials there, if the site has signers or login servers.
        let credentials = request.extensions_mut().remove().unwrap_or_default();
        let passwords = &self.sites.passwords;
        let mut checks = Checks::new(
            visitor,
            credentials,
            self.name,
            &site,
            self.worker,
            passwords,
        );

        let mut decision = with_asked(request, &self.name.host, |asked| {
            site.rules.decide(self.name, &path, asked)
        });
        // A login server answers its own paths, whatever source the rules have chosen.
        if let Some(login) = checks.own_login {
            decision.send_to_login(&login.origin, &self.name.record.settings);
        }
        if decision.origin.is_some() {
            request.extensions_mut().insert(ForOrigin);
        }

        let result = self
            .serve_source(&site, &decision, &path, &mut checks, body)
            .await;
        // Parameters such as `response-content-disposition` apply only to a file with a signature,
        // and not to the response of an origin.
        let is_signed_file = checks.is_signed() && !request.extensions().contains::<ForOrigin>();
        let mut answer = self.finish(result, &decision, checks);
        if is_signed_file && answer.status().is_success() {
            response_parameters::apply(request.query_string(), answer.headers_mut())?;
        }
        Ok(answer)
    }

    /// Turns the result of a visit into its response, with the headers of the rules and the guards.
    /// A refusal or another error gets these too.
    fn finish(
        &self,
        result: Result<HttpResponse, Rejection>,
        decision: &Decision<'_>,
        checks: Checks<'_>,
    ) -> HttpResponse {
        let mut is_from_login = false;
        let mut answer = match result.map_err(|rejection| *rejection.0) {
            Ok(answer) => answer,
            Err(Cause::Error(problem)) => HttpResponse::from_error(problem),
            Err(Cause::Guard(refusal, _)) => {
                let guard = refusal.guard_name();
                note(self.request, |details| details.refused_by = Some(guard));
                is_from_login = matches!(refusal, Refusal::Login(_));
                refusal.into_response()
            }
        };
        apply_site_rules(&mut answer, &decision.response_headers);

        let headers = answer.headers_mut();
        // A response that is reused for a later request would bypass the guards.
        if checks.is_guarded {
            reuse::forbid(self.request);
        }
        if checks.is_restricted() {
            make_private(headers);
        }
        if is_from_login {
            // A browser that kept the redirect to a login would follow it after signing in, too.
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        for cookie in checks.new_cookies {
            headers.append(header::SET_COOKIE, cookie);
        }
        answer
    }

    /// Checks the guards of `path`, and then answers as `decision` says: with a redirect, from an
    /// origin, or from the site's files.
    async fn serve_source(
        &self,
        site: &Site,
        decision: &Decision<'_>,
        path: &Spellings,
        checks: &mut Checks<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Rejection> {
        checks.check(path, Target::Own, &[]).await?;
        if let Some((location, status)) = &decision.redirect {
            return Ok(redirect(location, *status));
        }
        let Some(origin) = decision.origin.and_then(|name| site.origins.get(name)) else {
            return if self.name.record.settings.files == FileSource::Releases {
                Box::pin(self.serve_release(site, decision, path, checks, body)).await
            } else {
                Box::pin(self.serve_bucket(checks)).await
            };
        };

        // The passwords of the live release protect the origin too, and a header that overrides the
        // path must not bypass any guard.
        let head = self
            .sites
            .head_with_passwords(self.service, self.name)
            .await
            .map_err(|error| self.files.problem(error))?;
        if head.is_outdated {
            reuse::forbid(self.request);
        }
        let passwords = head.live_passwords();
        let overrides = PathOverrides::of(self.request);
        checks.check(path, Target::Own, passwords).await?;
        for other_path in &overrides.paths {
            checks
                .check(other_path, Target::Override, passwords)
                .await?;
        }

        let destination = Destination {
            keeps_path_override: overrides.may_be_sent(site, self.name, decision),
            ..checks.destination(origin, decision.terms.clone(), decision)
        };
        Ok(self.forward(destination, body).await?)
    }

    /// Returns the request's site. Fails if this node's record of the site may be outdated, if the
    /// site is unsafe on an open node, or if it is invalid.
    fn site(&self) -> Result<Arc<Site>, Problem> {
        let record = &self.name.record;
        let settings = &self.service.settings;
        let problem = |error| self.files.problem(error);

        // Until the node has caught up, its record may lack a password that was added later, for
        // example if it comes from a backup.
        settings.joining.check(Duty::Clients).map_err(problem)?;
        self.service
            .require_up_to_date_access(Resource::Bucket(&record.name))
            .map_err(problem)?;

        if record.lacks_key {
            let why = "This node lacks the key of this site's settings. Try another node.";
            return Err(problem(Error::MissingKey(why.to_owned())));
        }

        // An exposed node requires no access key and is reachable from other machines, so anybody
        // could change the site's origins and restrictions.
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

    /// Returns a redirect to the site's main domain if the request's host name is in
    /// `redirect_from`.
    fn redirect_to_main_domain(&self) -> Option<HttpResponse> {
        let settings = &self.name.record.settings;
        if !settings.redirect_from.contains(&self.name.host) {
            return None;
        }

        let request = self.request;
        let domain = settings.main_domain()?;
        let scheme = if is_https(request) { "https" } else { "http" };
        let port = match host_port(request.head()) {
            Some(port) => format!(":{port}"),
            None => String::new(),
        };
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        // After a 301, a client may change the method to GET. After a 308 it must not.
        let status = if request.method().is_safe() { 301 } else { 308 };
        Some(redirect(
            &format!("{scheme}://{domain}{port}{path}"),
            status,
        ))
    }

    /// Answers the request from an origin, through the cache. Fails if the request has an access
    /// key of this network, which the origin must not see.
    pub(crate) async fn forward(
        &self,
        destination: Destination<'_>,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        let problem = |error| self.files.problem(error);
        self.files.admit_for_origin().map_err(problem)?;
        if !destination.has_site_password {
            self.files.refuse_own_key().map_err(problem)?;
        }
        gossip_cdn_cache::serve(Data::clone(self.worker), destination, self.request, body).await
    }

    /// Answers from the objects of the bucket, for a site without releases.
    async fn serve_bucket(&self, checks: &mut Checks<'_>) -> Result<HttpResponse, Rejection> {
        // Other methods than `GET` and `HEAD`, and the assets of error pages, need no object.
        if let Some(answer) = self.files.without_file() {
            return Ok(answer?);
        }
        // Only a site with releases has previews.
        if self.name.preview.is_some() {
            return Err(self.files.problem(no_page()).into());
        }
        // Send the bucket's object, as far as the client may read it.
        self.files.plain(checks).await
    }
}

/// Returns the response for a path that servers could interpret in different ways.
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
