//! Authentication and authorization of HTTP requests. This module extracts the credential and the requested resource,
//! and [`gossip_cdn_service::auth`] decides whether to allow the request.
//!
//! 1. [`admit`] runs before every route. It authenticates the client and authorizes every read, except on the public
//!    routes in [`OPEN`]. A new read route is therefore protected by default.
//! 2. A route that modifies data takes [`MayWrite`], [`MayDelete`] or [`MayAdmin`] as its first argument. These
//!    extractors check the client's rights before the request body is read.
//! 3. Routes receive the client's identity (the principal) and the parsed path, but no precomputed permissions. Every
//!    access check calls [`Service::authorize`].
//! 4. Other nodes of the network may read `/status` without a token. They authenticate with their node key.

mod exposure;
mod watched;

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::{Data, Query};
use actix_web::{FromRequest, HttpMessage as _, HttpRequest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::{Invalid, Right, Share};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::links::is_opened_by_link;
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::auth::{Credential, Denial, Exposure, Principal, Resource};
use gossip_cdn_service::{Error, Service};

pub(crate) use self::exposure::confine;
pub(crate) use self::watched::Watched;
use crate::buckets::keys::KeyPath;
use crate::errors::HttpError;

/// The paths that need no right: the empty web UI, health checks, and descriptions of the API.
const OPEN: [&str; 5] = ["/", "/-/admin-token", "/healthz", "/openapi.json", "/readyz"];

/// Proves that the client has a right on the key or blob in the path, or else on the node.
pub(crate) struct May<const RIGHT: u8>;
/// The read right on the node, which neither a link nor a public bucket gives.
pub(crate) type MayRead = May<{ Right::Read as u8 }>;
pub(crate) type MayWrite = May<{ Right::Write as u8 }>;
pub(crate) type MayDelete = May<{ Right::Delete as u8 }>;
pub(crate) type MayAdmin = May<{ Right::Admin as u8 }>;

impl<const RIGHT: u8> FromRequest for May<RIGHT> {
    type Error = HttpError;
    type Future = Ready<Result<Self, HttpError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let right = [Right::Read, Right::Write, Right::Delete].into_iter().find(|right| *right as u8 == RIGHT).unwrap_or(Right::Admin);
        let parsed = request.extensions();
        let resource = if right == Right::Read { Resource::Node } else { resource(parsed.get(), parsed.get().copied()) };
        let checked = service_of(request).and_then(|service| service.authorize(&principal(request), right, resource));
        ready(checked.map(|_| Self).map_err(HttpError::from))
    }
}

/// The service of the worker that handles a request.
pub(crate) fn service_of(request: &HttpRequest) -> Result<&Data<Service>, Error> {
    request.app_data().ok_or_else(|| Error::internal("the service is not registered with the application"))
}

/// The sender of a request that has passed [`admit`].
pub(crate) fn principal(request: &HttpRequest) -> Principal {
    request.extensions().get().copied().unwrap_or_default()
}

fn resource(key: Option<&KeyPath>, blob: Option<BlobId>) -> Resource<'_> {
    key.map(|key| Resource::Key(key.owner, &key.bucket, &key.key)).or(blob.map(Resource::Blob)).unwrap_or(Resource::Node)
}

/// Authenticates a request, and refuses a read that the client may not do. `key` and `blob` are what its path names.
pub(crate) async fn admit(
    request: &HttpRequest,
    service: &Service,
    key: Option<&KeyPath>,
    blob: Option<BlobId>,
) -> Result<Exposure, Error> {
    let (path, resource) = (request.match_info().as_str(), resource(key, blob));
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    if let Some(blob) = blob.filter(|_| is_read && is_opened_by_link(path)) {
        if service.settings.closed
            && let Some(share) = share_of(request)?
        {
            return service.authorize(&service.authenticate_link(blob, share).await?, Right::Read, resource);
        }
        // The most frequent request needs no credential, so none is checked.
        if !blob.is_of_key() && service.authorize(&Principal::Anonymous, Right::Read, resource).is_ok() {
            return Ok(Exposure::Public);
        }
    }
    let principal = service.authenticate(credential(request.headers()), Transport::of(request)).await?;
    request.extensions_mut().insert(principal);
    let is_open = OPEN.contains(&path) || ["/-/assets/", "/gossip/"].iter().any(|start| path.starts_with(start));
    if !is_read || is_open && key.is_none() {
        return Ok(Exposure::Public);
    }
    match (service.authorize(&principal, Right::Read, resource), gossip::caller_of(request)) {
        (Err(_), Some(node)) if path == "/status" && key.is_none() && service.driver.admits(node).await? => Ok(Exposure::Public),
        (verdict, _) => verdict,
    }
}

/// Parses `Authorization`: a bearer token, or HTTP Basic (RFC 7617). Other schemes may be meant for a proxy.
fn credential(headers: &HeaderMap) -> Option<Credential<'_>> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credential::Token(value.trim()));
    }
    let pair = STANDARD.decode(value.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
    Some(Credential::Password(user.to_owned(), password.to_owned()))
}

/// The signature in the query of a shared link; `None` if the query has no expiry time.
pub(crate) fn share_of(request: &HttpRequest) -> Result<Option<Share>, Denial> {
    let query = request.query_string();
    let read = || Query::from_query(query).map(Query::into_inner).map_err(|_| Denial::Link(Invalid::Garbled));
    query.split('&').any(|pair| pair.starts_with("until=")).then(read).transpose()
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn only_the_bearer_scheme_carries_a_token() {
        let is_token = |value: &str| {
            let request = TestRequest::get().insert_header((header::AUTHORIZATION, value)).to_http_request();
            matches!(credential(request.headers()), Some(Credential::Token("secret")))
        };
        assert!(is_token("Bearer secret") && is_token("bearer  secret"));
        for other in ["", "Bearer", "Bearer ", "Bearer secre", "Bearer secret2", "Basic secret", "secret"] {
            assert!(!is_token(other), "{other}");
        }
        assert!(credential(&HeaderMap::new()).is_none());
    }
}
