//! Dispatches a request to a site, the S3 API, or the native API.

mod audit;
mod outcome;
pub(crate) mod strangers;

use std::pin::pin;

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{Method, StatusCode, Version};
use actix_web::middleware::Next;
use actix_web::web::{Data, Payload};
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use gossip_cdn_cache as cache;
use gossip_cdn_http as http;
use gossip_cdn_runtime::gossip::{self, PeerContext};
use gossip_cdn_runtime::owner_calls::{JobQuestion, OwnerCall, read_question};
use gossip_cdn_runtime::uplink::Uplink;
use gossip_cdn_s3 as s3;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::guard::{self, Guards};
use gossip_cdn_server::pool::Client;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{client_of, key_of, note, unless_abandoned};
use gossip_cdn_server::serve::Relayed;
use gossip_cdn_service::Service;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_sites::{ForOrigin, Sites, is_purge};

use crate::acme::sharing;
use crate::https::Https;

/// The middleware that passes each request to its handler. Sites come before the APIs, because no
/// request to a site's name may reach an API.
pub(super) async fn route(
    guards: Data<Guards>,
    worker: Data<cache::Worker>,
    sites: Data<Sites>,
    https: Data<Https>,
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    let is_from_node = gossip::caller_of(request.request()).is_some();
    if is_from_node && request.app_data::<Uplink>().is_some_and(Uplink::is_cut) {
        // The caller counts this status as no answer, like that of a proxy whose node is down.
        return Ok(request.error_response(Problem::new(
            StatusCode::BAD_GATEWAY,
            "cut-off",
            "The demo has cut this node off.",
        )));
    }
    if let Some(call) = gossip::owner_call_of(request.request()) {
        return Box::pin(serve_owner_call(call, worker, &sites, &https, request)).await;
    }
    if request.conn_data::<Relayed>().is_some() && !may_be_relayed(request.request()) {
        return Ok(request.error_response(Problem::new(
            StatusCode::FORBIDDEN,
            "relayed",
            "A relay carries only requests between members.",
        )));
    }

    // Other nodes use this node's address as the host name, even if a site has the same name.
    let site = site_of(request.request()).filter(|_| !is_between_nodes(request.request()));
    // Answer `/readyz` under every host name, except in an S3 request, where it is an ordinary
    // path. A name such as `blog.localhost` may be both a site's and a bucket's, and then counts as
    // the site's.
    if is_readiness_check(request.request()) && (site.is_some() || !s3::is_s3(request.request())) {
        http::note_kind(request.request());
        return http::admit(request, next).await;
    }
    if let Some(name) = site {
        return Box::pin(serve_visitor(request, &name, &sites, &worker, &https)).await;
    }
    if let Some(minio_request) = s3::MinioRequest::of(request.request()) {
        let response = Box::pin(minio_request.answer(request.request())).await;
        return Ok(request.into_response(response));
    }

    // Other nodes skip the checks of the host name: those protect browsers, and no browser has the
    // TLS key of a node.
    if !is_from_node {
        if let Err(problem) = guard::check_host(request.head()) {
            return Ok(request.error_response(problem));
        }
        if let Some(name) = guards.hosts.unreserved_name(request.head())
            && request.path() != "/healthz"
        {
            return Box::pin(serve_undeclared_name(&name, &guards, request, next)).await;
        }
    }
    serve_api(&guards, request, next).await
}

/// The middleware of the port that redirects to HTTPS. It serves a request that purges a site's
/// cache, because applications send those to port 80. All other requests go on to the redirect.
pub(super) async fn route_purges(
    worker: Data<cache::Worker>,
    sites: Data<Sites>,
    https: Data<Https>,
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    if is_purge(request.method())
        && let Some(name) = site_of(request.request())
    {
        return Box::pin(serve_visitor(request, &name, &sites, &worker, &https)).await;
    }
    next.call(request).await
}

/// Serves a request to one of the two APIs, and applies the CORS rules of its bucket, if any.
async fn serve_api(
    guards: &Guards,
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    if request.version() == Version::HTTP_2 {
        // A browser reuses a connection for other names in its certificate. With this status, it
        // opens a new one.
        return Ok(request.error_response(Problem::new(
            StatusCode::MISDIRECTED_REQUEST,
            "host",
            "This host name needs its own connection.",
        )));
    }

    audit::record_if_abandoned(request.request());
    let failures_before = outcome::store_failures(request.request());
    let Some(cors) = s3::Cors::of(request.request()).map(Box::new) else {
        let response = dispatch(guards, request, next).await?;
        let response = outcome::correct(response, failures_before);
        audit::record(&response).await;
        return Ok(response);
    };
    let response = if request.method() == Method::OPTIONS {
        ServiceResponse::new(request.into_parts().0, cors.preflight())
    } else if cors.is_allowed()
        && !request.method().is_safe()
        && guards.origins.check(request.head()).is_err()
    {
        // The native API accepts no writes from other origins, so this is an unsigned request of an
        // S3 client.
        s3::serve(request).await?
    } else {
        Box::pin(dispatch(guards, request, next)).await?
    };
    let mut response = outcome::correct(response, failures_before);
    cors.apply(response.response_mut());
    audit::record(&response).await;
    Ok(response)
}

/// Handles an API request under a host name that is not declared for the API, and that a site could
/// therefore take later.
///
/// A node that hosts sites refuses the request, because a site's script could then read what the
/// console has stored in the browser under that name. Any other node serves the request. If the
/// client has a key, the node records the name, so that the first site does not cut that client
/// off.
async fn serve_undeclared_name(
    name: &str,
    guards: &Guards,
    mut request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    let service = request.extract::<Data<Service>>().await?;
    let is_s3 = s3::is_s3(request.request());
    if service.sites.has_hosted() {
        let why = format!(
            "Neither a site nor the API has the host name {name:.253}. `gossip-cdn site ls` \
             lists the names of sites, and `gossip-cdn host add` gives one to the API."
        );
        return Ok(if is_s3 {
            request.into_response(s3::misdirected(&why))
        } else {
            request.error_response(guard::misdirected(why))
        });
    }

    request.extensions_mut().insert(guard::UndeclaredName);
    let response = serve_api(guards, request, next).await?;
    // Record the name only for the holder of an access key, or of a presigned S3 URL. A shared link
    // does not count, because its holder could send it under any name.
    let has_own_key = is_s3 || matches!(client_of(response.request()), Client::Key(_));
    if has_own_key && let Some(key) = key_of(response.request()) {
        Box::pin(service.note_used_host(name, &key)).await;
    }
    Ok(response)
}

/// Serves a call that only the nodes of one owner may make to each other.
async fn serve_owner_call(
    call: OwnerCall,
    worker: Data<cache::Worker>,
    sites: &Sites,
    https: &Https,
    mut request: ServiceRequest,
) -> actix_web::Result<ServiceResponse> {
    let peers = request.extract::<Data<PeerContext>>().await?;
    let service = request.extract::<Data<Service>>().await?;
    let body = request.extract::<Payload>().await?;
    let (request, _) = request.into_parts();

    let result = match peers.admit(call, &request) {
        Ok(caller) => match call {
            OwnerCall::Cache => {
                cache::answer_as_home(worker, &request, caller, &|site, name| {
                    sites.origin(site, name)
                })
                .await
            }
            OwnerCall::Rollout => sites.on_rollout(&service, body).await,
            OwnerCall::Purges => worker.on_purges(body).await,
            OwnerCall::Traffic => http::on_traffic(&request, body).await,
            OwnerCall::Tail => http::on_tail(&request, body).await,
            OwnerCall::Probe => http::on_probe(&request).await,
            OwnerCall::Job => on_job(&service, body).await,
            OwnerCall::Certificates => sharing::answer(body, https.certificates.as_deref()).await,
        },
        Err(refusal) => Err(refusal),
    };
    let response = result.unwrap_or_else(HttpResponse::from_error);
    Ok(ServiceResponse::new(request, response))
}

/// Answers an [`OwnerCall::Job`]: with 204 if this node is able to run the job, and otherwise with
/// 409.
async fn on_job(service: &Service, body: Payload) -> Result<HttpResponse, Problem> {
    let JobQuestion { job } = read_question(body).await?;
    if service.is_able_to(&job).await {
        Ok(HttpResponse::NoContent().finish())
    } else {
        Ok(HttpResponse::Conflict().finish())
    }
}

/// Returns the site that has the host name of a request, if there is one.
fn site_of(request: &HttpRequest) -> Option<SiteName> {
    request
        .app_data::<Data<Service>>()?
        .sites
        .find(|| guard::host_name(request.head()))
}

/// Serves a request under a site's host name, with the redirect to HTTPS, CORS and HSTS.
async fn serve_visitor(
    mut request: ServiceRequest,
    name: &SiteName,
    sites: &Sites,
    worker: &Data<cache::Worker>,
    https: &Https,
) -> actix_web::Result<ServiceResponse> {
    // Applications send their purges by plain HTTP, and most follow no redirect.
    let redirect = if is_purge(request.method()) {
        None
    } else {
        https.redirect(request.request())
    };
    // This removes the signature from the URL, so it must follow the redirect, which needs it.
    sites.receive(&mut request, name);
    let body = request.extract::<Payload>().await?;
    let (request, _) = request.into_parts();
    note(&request, |details| {
        details.counted_for = Some(Subject::Site(name.record.name.clone()))
    });

    let is_preflight = request.method() == Method::OPTIONS && redirect.is_none();
    let mut response = match redirect {
        Some(redirect) => redirect,
        None => {
            let response = pin!(http::serve_visitor(&request, body, name, sites, worker));
            unless_abandoned(&request, response).await
        }
    };

    // Apply the bucket's CORS rules, unless the request was for an origin server, which has its
    // own. Only serving the request reveals that, so a preflight is answered afterwards.
    let is_for_origin = request.extensions().contains::<ForOrigin>();
    if !is_for_origin && let Some(cors) = s3::Cors::of(&request) {
        if is_preflight {
            response = cors.preflight();
        }
        cors.apply(&mut response);
    }
    https.add_hsts(&request, &mut response);

    // `into_response` would drop the response's error, from which the error page is made.
    let response = ServiceResponse::new(request, response);
    if is_purge(response.request().method()) {
        audit::record(&response).await;
    }
    Ok(response)
}

/// Passes a request to the S3 API, or checks its host and origin and passes it to the native API.
async fn dispatch(
    guards: &Guards,
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    if s3::is_s3(request.request()) {
        return s3::serve(request).await;
    }
    http::note_kind(request.request());

    let is_locked = request
        .app_data::<Data<Service>>()
        .is_some_and(|service| service.settings.is_locked);
    let checked = if is_locked {
        // This node requires access keys, so it need not check the host name: a page that reaches
        // it by DNS rebinding still has no key.
        guards.origins.check(request.head())
    } else {
        guards.check(request.head())
    };
    if let Err(problem) = checked {
        return Ok(request.error_response(problem));
    }
    http::admit(request, next).await
}

/// Returns whether a request comes from another node: from a member, or from any node if it is for
/// the peer API, which a newcomer uses to join. A TLS key in the form of a node's is not enough,
/// because anybody can make one.
fn is_between_nodes(request: &HttpRequest) -> bool {
    let Some(caller) = gossip::caller_of(request) else {
        return false;
    };
    // `trusts` returns `Some` for every member, whether it is trusted or not.
    let is_member = |service: &Data<Service>| matches!(service.trusts(caller), Ok(Some(_)));
    is_for_peer_api(request) || request.app_data().is_some_and(is_member)
}

/// Returns whether a request is for a route of the peer API. These check the caller themselves, and
/// let a newcomer show its admission.
fn is_for_peer_api(request: &HttpRequest) -> bool {
    let name = request.path().strip_prefix("/gossip/");
    request.method() == Method::POST && gossip::route_names().any(|route| Some(route) == name)
}

/// Returns whether a request may arrive through a relay, which is a member that passes connections
/// on to a node that cannot be reached directly. Only the requests that members send to each other
/// may, so that a relay does not expose such a node's APIs to clients.
fn may_be_relayed(request: &HttpRequest) -> bool {
    let Some(service) = request.app_data::<Data<Service>>() else {
        return false;
    };
    let Some(caller) = gossip::caller_of(request) else {
        return false;
    };
    if site_of(request).is_some() {
        return false;
    }
    if s3::is_s3(request) {
        // Only a trusted member may forward S3 requests.
        return s3::may_be_forwarded(request) && matches!(service.trusts(caller), Ok(Some(true)));
    }

    match (request.method(), request.path()) {
        // Every member may ask for these, whether or not it is trusted.
        (&Method::GET, "/-/status" | "/readyz") => matches!(service.trusts(caller), Ok(Some(_))),
        _ => is_for_peer_api(request),
    }
}

/// Returns whether a request reads `/readyz`. That works under any host name, because load
/// balancers may use any, and the response contains no secret.
fn is_readiness_check(request: &HttpRequest) -> bool {
    request.path() == "/readyz" && matches!(*request.method(), Method::GET | Method::HEAD)
}
