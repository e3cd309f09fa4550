//! Connects the HTTP routes to [`gossip_cdn_service::auth`].
//!
//! 1. [`admit`] runs before every route. It parses the path once, finds out who sent the request,
//!    and charges it to that client's share of the requests in progress.
//! 2. Every route declares the right that it needs with an extractor from [`may`], as its first
//!    argument. The extractor authorizes the request before its body is read, and gives the route
//!    the parsed resource. For a read it also passes the barrier of a strong bucket.
//! 3. The check fails closed. If a route succeeds although no extractor has authorized the request,
//!    [`finish`] replaces the response with an error. A client without a key or an upload link
//!    cannot reach any route that changes something.

mod cookies;
pub(crate) mod may;
mod watched;

use std::ops::Range;
use std::rc::Rc;

use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::link::{self, LinkCredential};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::headers::{entity_tag, etag_of};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_schema::range::{Selection, select};
use gossip_cdn_server::request::authorization::{credential, possible_credentials};
use gossip_cdn_server::request::{self, Action};
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::auth::{Exposure, LinkVisit, Principal, Resource};
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::{Error, Service};

use self::may::Target as _;
pub(crate) use self::watched::Watched;
use crate::errors::problem;
use crate::key_path::KeyPath;
use crate::syntax::flags::is_set;

/// The routes that need no right, and do not declare that themselves: health checks and the
/// description of the API.
const OPEN: [&str; 3] = ["/healthz", "/openapi.json", "/readyz"];
/// The same for the files of the console, and for the routes of other nodes, which authenticate
/// with their TLS keys.
const OPEN_BELOW: [&str; 2] = ["/-/assets/", "/gossip/"];
/// The most lines of `Authorization` in a request for an origin. Each is compared with all keys.
/// HTTP allows only one.
const MAX_CREDENTIALS: usize = 4;

/// The service of the worker that handles a request.
pub(crate) fn service_of(request: &HttpRequest) -> Result<&Data<Service>, Error> {
    request
        .app_data()
        .ok_or_else(|| Error::internal("the request has no Service in its application data"))
}

/// The sender of a request that has passed [`admit`].
pub(crate) fn principal(request: &HttpRequest) -> Principal {
    request.extensions().get().cloned().unwrap_or_default()
}

/// The id of the key that a request names; empty if it names none.
pub(crate) fn key_id(request: &HttpRequest) -> String {
    credential(request.headers())
        .and_then(|text| Some(text.split_once(':')?.0.to_owned()))
        .unwrap_or_default()
}

/// Authenticates a request. Stores its principal, and the key or blob that its path names, for the
/// extractors.
pub(crate) async fn admit(
    request: &HttpRequest,
    service: &Service,
    key: Option<KeyPath>,
    blob: Option<BlobId>,
) -> Result<(), Error> {
    let resource = key
        .as_ref()
        .map(KeyPath::resource)
        .or(blob.map(Resource::Blob));
    let principal = if service.settings.is_locked {
        Box::pin(authenticate(request, service, resource)).await?
    } else {
        Principal::Everybody
    };
    let (client, key_id) = service.identify(&principal, request::sender_of(request).address);
    request::identify(request, client, key_id);
    let path = request.match_info().as_str();
    if resource.is_none()
        && (OPEN.contains(&path) || OPEN_BELOW.iter().any(|start| path.starts_with(start)))
    {
        allow(request, Exposure::Public);
    } else {
        if !request.method().is_safe() && !principal.has_upload_link() {
            principal.require_key()?;
        }
        request::hold(
            request,
            service.pools.admit_request(request::client_of(request))?,
        );
    }
    let mut extensions = request.extensions_mut();
    extensions.insert(principal);
    key.map(|key| extensions.insert(key));
    blob.map(|blob| extensions.insert(blob));
    Ok(())
}

/// Charges a request whose credentials mean nothing to the node to its client's share of the
/// requests in progress.
pub(crate) fn admit_visitor(request: &HttpRequest, service: &Service) -> Result<(), Error> {
    let principal = if service.settings.is_locked {
        Principal::Anonymous
    } else {
        Principal::Everybody
    };
    let (client, key_id) = service.identify(&principal, request::sender_of(request).address);
    request::identify(request, client, key_id);
    service
        .pools
        .admit_request(request::client_of(request))
        .map(|permit| request::hold(request, permit))
}

/// Checks that the client has the right on the resource, and notes who else may see the response.
pub(crate) fn check(
    request: &HttpRequest,
    right: Right,
    resource: Resource<'_>,
) -> Result<(), Error> {
    if right == Right::Admin && !request.method().is_safe() {
        audit(
            request,
            if matches!(resource, Resource::OwnerKey) {
                Action::OwnerKey
            } else {
                Action::Admin
            },
        );
    }
    service_of(request)?
        .authorize(&principal(request), right, resource)
        .map(|exposure| allow(request, exposure))
}

/// Like [`check`], for a request whose answer depends on the stored state of the resource. Passes
/// the read barrier that the request needs.
pub(crate) async fn check_fresh(
    request: &HttpRequest,
    right: Right,
    resource: Resource<'_>,
) -> Result<(), Error> {
    let service = service_of(request)?;
    let principal = principal(request);
    let freshness = freshness(request);
    let (exposure, prefetch) = match right == Right::Read && request.method() == Method::GET {
        true => {
            service
                .authorize_download(&principal, &freshness, resource, |size| {
                    only_range(request, size)
                })
                .await?
        }
        false => (
            service
                .authorize_fresh(&principal, &freshness, right, resource)
                .await?,
            None,
        ),
    };
    prefetch.map(|prefetch| request.extensions_mut().insert(prefetch));
    allow(request, exposure);
    Ok(())
}

/// How fresh the reads of a request that has passed [`admit`] must be.
pub(crate) fn freshness(request: &HttpRequest) -> Rc<Freshness> {
    if let Some(freshness) = request.extensions().get::<Rc<Freshness>>() {
        return Rc::clone(freshness);
    }
    let freshness = Rc::new(if accepts_stale(request) {
        Freshness::stale()
    } else {
        Freshness::of(&principal(request))
    });
    request.extensions_mut().insert(Rc::clone(&freshness));
    freshness
}

fn accepts_stale(request: &HttpRequest) -> bool {
    let mut parameters = request
        .query_string()
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    request.method().is_safe() && parameters.any(|(name, value)| name == "stale" && is_set(value))
}

/// Records the request in the audit log, with its query. The only secret that a query of this API
/// can have is left out.
pub(crate) fn audit(request: &HttpRequest, action: Action) {
    let parameters = request
        .query_string()
        .split('&')
        .filter(|pair| pair.split('=').next() != Some(link::PARAMETER));
    let change = Some(Vec::from_iter(parameters).join("&")).filter(|query| !query.is_empty());
    request::note(request, |details| {
        details.action = Some(action);
        details.change = change;
    });
}

/// Notes that the request is authorized. After several checks, the strictest exposure applies.
pub(crate) fn allow(request: &HttpRequest, exposure: Exposure) {
    let mut extensions = request.extensions_mut();
    let strictest = extensions.get_or_insert(exposure);
    *strictest = exposure.max(*strictest);
}

/// Removes from a response whatever the client, a shared cache or another origin must not get. Adds
/// the HTTP Basic challenge to a 401 response, except for browsers.
pub(crate) fn finish(request: &HttpRequest, response: &mut HttpResponse) {
    let status = response.status();
    let exposure = request.extensions().get::<Exposure>().copied();
    match exposure {
        Some(exposure) => exposure.confine(response.headers_mut()),
        None if status.is_client_error() || status.is_server_error() => {}
        // The default service lists the methods of a path. Health checks of proxies ask for that.
        None if status == StatusCode::NO_CONTENT && request.method() == Method::OPTIONS => {}
        None => {
            *response =
                HttpResponse::from_error(problem(&Error::internal("the route declares no right")))
        }
    }
    cookies::set_cookie(request, response);
    if status == StatusCode::PRECONDITION_FAILED && !may_read_target(request) {
        // The entity tag is the hash of the content.
        response.headers_mut().remove(header::ETAG);
    } else if status == StatusCode::PRECONDITION_FAILED {
        correct_etag(request, response.headers_mut());
    }
    // Programs such as wget send their password only when challenged. A browser would open a dialog
    // instead of the page.
    let is_browser = || {
        request
            .headers()
            .get(header::USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
    };
    if status == StatusCode::UNAUTHORIZED && !is_browser() {
        response.headers_mut().append(
            header::WWW_AUTHENTICATE,
            HeaderValue::from_static("Basic realm=\"gossip-cdn\""),
        );
    }
}

/// A failed precondition knows only the hash of the content, but an object may have another entity
/// tag.
fn correct_etag(request: &HttpRequest, headers: &mut HeaderMap) {
    let blob = KeyPath::of(request)
        .map(|path| path.id())
        .or_else(|_| BlobId::of(request));
    if let Some(found) = blob
        .ok()
        .and_then(|blob| service_of(request).ok()?.find_live(blob).ok()?)
        && headers
            .get(header::ETAG)
            .is_some_and(|tag| *tag == entity_tag(&found.payload.hash))
        && let Ok(tag) = HeaderValue::try_from(etag_of(&found.payload))
    {
        headers.insert(header::ETAG, tag);
    }
}

/// Whether the client may read the object or blob that the path names.
pub(crate) fn may_read_target(request: &HttpRequest) -> bool {
    let key = KeyPath::of(request).ok();
    let blob = BlobId::of(request).ok();
    let resource = key
        .as_ref()
        .map(KeyPath::resource)
        .or(blob.map(Resource::Blob))
        .unwrap_or(Resource::Node);
    service_of(request)
        .is_ok_and(|service| service.allows(&principal(request), Right::Read, resource))
}

/// The token in the query of a shared link.
fn link_token(request: &HttpRequest) -> Option<&str> {
    request
        .query_string()
        .split('&')
        .find_map(|pair| pair.strip_prefix(link::PARAMETER)?.strip_prefix('='))
}

/// The shared link in the request's URL, whether or not it is valid, and even if the request does
/// not need it.
pub(crate) fn carried_link(request: &HttpRequest) -> Option<LinkCredential> {
    link_token(request)?.parse().ok()
}

/// The query that gives other URLs the rights of the request's shared link; `None` if the request
/// used none.
pub(crate) fn link_query(request: &HttpRequest) -> Option<String> {
    link_token(request)
        .filter(|_| matches!(principal(request), Principal::Link(_)))
        .map(|token| format!("{}={token}", link::PARAMETER))
}

/// Finds out who sent a request to a locked node. A shared link counts if the client has no key
/// that opens its target.
async fn authenticate(
    request: &HttpRequest,
    service: &Service,
    resource: Option<Resource<'_>>,
) -> Result<Principal, Error> {
    let sender = request::sender_of(request);
    let credential = credential(request.headers());
    // No key has an empty id.
    let password = credential
        .as_deref()
        .and_then(|text| text.strip_prefix(':'))
        .filter(|_| link_token(request).is_some());
    let mut principal = match credential
        .as_deref()
        .filter(|_| password.is_none())
        .map(|text| text.split_once(':').unwrap_or(("", text)))
    {
        Some((id, secret)) => {
            let principal = service
                .authenticate(id, secret, sender, Transport::of(request).plain_from)
                .await?;
            if matches!(principal, Principal::Rejected(_)) {
                request::note(request, |details| {
                    details.rejected_key = service.loggable_id(id)
                });
            }
            principal
        }
        None => Principal::Anonymous,
    };
    if matches!(principal, Principal::Admin) {
        gossip::on_operator(request);
    }
    let is_upload = request.method() == Method::PUT
        && matches!(resource, Some(Resource::Object(..)))
        && principal.require_key().is_err();
    let Some(resource) = resource.filter(|_| request.method().is_safe() || is_upload) else {
        return Ok(principal);
    };
    // A link to a folder also allows listing it, which a public folder may not.
    let wanted = if let Resource::Object(owner, bucket, key) = resource
        && is_folder(key)
    {
        Resource::Listing(owner, bucket, key)
    } else {
        resource
    };
    if let Some(token) = link_token(request)
        .filter(|_| is_upload || !service.allows(&principal, Right::Read, wanted))
    {
        let freshness = if accepts_stale(request) {
            Freshness::stale()
        } else {
            Freshness::latest()
        };
        principal = service
            .authenticate_link(
                &LinkVisit {
                    token,
                    password,
                    proof: cookies::sent(request),
                    sender,
                },
                resource,
                &freshness,
            )
            .await?;
        if matches!(principal, Principal::Link(_)) {
            request.extensions_mut().insert(Rc::new(freshness));
            if password.is_some() {
                cookies::issue(request, service);
            }
        }
    } else if let Resource::Blob(blob) = resource
        && !blob.is_of_key()
        && principal.require_key().is_err()
    {
        // Only the record tells whether a blob is public, and the record of a new blob may be on
        // its way. For an object, whose GUID can be guessed, this wait would reveal whether it
        // exists.
        service.blobs.record(blob).await?;
    }
    Ok(principal)
}

/// Whether a request that is meant for another server has a key of a network like this one.
pub(crate) fn has_own_key(request: &HttpRequest, service: &Service) -> Result<bool, Error> {
    if request.headers().get_all(header::AUTHORIZATION).count() > MAX_CREDENTIALS {
        return Err(Error::Invalid(
            "bad-request",
            format!("A request can have at most {MAX_CREDENTIALS} Authorization headers."),
        ));
    }
    let is_bearer = request
        .headers()
        .get(header::AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().to_ascii_lowercase().starts_with(b"bearer"));
    let is_root_id = |id: &str| {
        service
            .settings
            .root_key
            .as_ref()
            .is_some_and(|key| key.id == id)
    };
    // An application has no such token, so it is refused whatever its secret is.
    let is_root_token = |credential: &str| {
        is_bearer
            && credential
                .split_once(':')
                .is_some_and(|(id, _)| is_root_id(id))
    };
    let address = request::sender_of(request).address;
    for credential in possible_credentials(request.headers()) {
        if is_root_token(&credential) || service.is_own_key(&credential, address)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The range that a request names in a payload of that size, if it names exactly one.
fn only_range(request: &HttpRequest, size: u64) -> Option<Range<u64>> {
    if let Selection::Part(part) =
        select(request.headers().get(header::RANGE)?.to_str().ok()?, size)
    {
        Some(part)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn a_route_that_declares_no_right_cannot_succeed() {
        let status = |is_authorized: bool| {
            let request = TestRequest::get().to_http_request();
            let mut response = HttpResponse::Ok().body("secret");
            is_authorized.then(|| allow(&request, Exposure::Private));
            finish(&request, &mut response);
            response.status()
        };
        assert_eq!(
            (status(true), status(false)),
            (StatusCode::OK, StatusCode::INTERNAL_SERVER_ERROR)
        );
    }
}
