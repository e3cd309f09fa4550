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

use super::Call;
use super::marks::bucket_in_host;

/// The stored headers that control caching.
pub(super) const CACHE_HEADERS: [&str; 2] = ["cache-control", "expires"];

/// Lets a public object keep its caching headers, even if the client's key was enough to read it.
pub(super) fn allow_if_public(call: &Call, config: &BucketConfig, object: &Object) {
    let has_header = CACHE_HEADERS
        .iter()
        .any(|name| object.headers.contains_key(*name));
    if (has_header || call.parameter("response-cache-control").is_some())
        && gossip_cdn_service::auth::is_public(config, object)
    {
        call.exposure.set(Exposure::Public);
    }
}

/// Sets the caching headers of a finished response.
pub(super) fn restrict(call: &Call, headers: &mut HeaderMap) {
    if call.access_key.get().is_none() && bucket_in_host(&call.request).is_none() {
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
    if call.request.method() == Method::HEAD && call.header("authorization").is_some() {
        return;
    }
    for (name, copy) in STORED_HEADERS {
        if let Some(value) = headers.get(name).cloned() {
            headers.insert(HeaderName::from_static(copy), value);
        }
    }
    call.exposure.get().restrict_caching(headers);
    if !headers.contains_key(header::CACHE_CONTROL) {
        // A public bucket may become private, so a cache must ask again.
        headers.insert(
            header::CACHE_CONTROL,
            const { HeaderValue::from_static("no-cache") },
        );
    }
}
