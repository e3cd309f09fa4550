//! Decides whether shared caches may store an S3 response.
//!
//! 1. A response that needed a key is private, as in the native API: see
//!    [`Exposure::restrict_caching`].
//! 2. The exception is a `HEAD` with a signature in its `Authorization` header. S3 clients read an
//!    object's metadata that way, so they get the stored `Cache-Control`. `Vary: Authorization`
//!    keeps the response from other clients.
//! 3. A response to an unsigned request is never stored. Both APIs answer the same URLs, so a cache
//!    could otherwise serve the XML listing that one client asked for to the visitors of a website.
//!    Under a host name such as `BUCKET.name` only this API answers, so this rule does not apply
//!    there.

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::buckets::import::STORED_HEADERS;
use gossip_cdn_service::auth::Exposure;
use gossip_cdn_service::buckets::BucketConfig;

use super::access::AccessCheck;
use super::marks::bucket_in_host;
use super::request::Request;

/// The stored headers that control caching.
pub(super) const CACHE_HEADERS: [&str; 2] = ["cache-control", "expires"];

/// Returns whether a download keeps its caching headers because its object is public, even if the
/// client's key was enough to read it. Returns false if the response has no such headers.
pub(super) fn keeps_cache_headers(
    request: &Request,
    config: &BucketConfig,
    object: &Object,
) -> bool {
    let has_stored_header = CACHE_HEADERS
        .iter()
        .any(|name| object.headers.contains_key(*name));
    let has_requested_header = request.parameter("response-cache-control").is_some();
    (has_stored_header || has_requested_header) && config.is_public_version(object)
}

/// Sets the headers that say whether caches may store a finished response. `exposure` says who may
/// see it besides the client.
pub(super) fn restrict(access: &AccessCheck, exposure: Exposure, headers: &mut HeaderMap) {
    let request = &access.request;
    // The response to an unsigned request is never stored. The native API answers the same URLs, so
    // a cache could serve S3's XML to a website's visitors. Under a bucket's own host name, only S3
    // answers, so that cannot happen.
    if !access.has_named_key() && bucket_in_host(&request.http).is_none() {
        headers.insert(
            header::CACHE_CONTROL,
            const { HeaderValue::from_static("no-store") },
        );
        headers.remove(header::EXPIRES);
        return;
    }

    headers.insert(
        header::VARY,
        const { HeaderValue::from_static("Authorization, Origin") },
    );
    // S3 clients read an object's metadata with a signed `HEAD`, so it keeps the stored headers.
    if request.http.method() == Method::HEAD && request.header("authorization").is_some() {
        return;
    }

    // The object's own caching headers may be replaced below. Repeat them under other names, so
    // that an import can still read them.
    for (name, other_name) in STORED_HEADERS {
        if let Some(value) = headers.get(name).cloned() {
            headers.insert(HeaderName::from_static(other_name), value);
        }
    }
    exposure.restrict_caching(headers);
    if !headers.contains_key(header::CACHE_CONTROL) {
        // A public bucket may become private, so a cache must ask again.
        headers.insert(
            header::CACHE_CONTROL,
            const { HeaderValue::from_static("no-cache") },
        );
    }
}
