//! Builds the response headers for downloads, including 304 Not Modified responses.
//!
//! These headers control the freshness of cached responses (`Cache-Control`) in browsers and
//! proxies. The default is `no-cache`: a cache may store the response, but must revalidate it with
//! its `ETag` before each use. A specific version (`?version=`) of a blob outside a bucket never
//! changes, so it is `immutable` and fresh for a year.
//!
//! An object in a bucket is served with the `Cache-Control` and `Expires` headers of its upload, if
//! it had any. Finally, [`crate::auth::finish`] restricts the caching of responses that are not
//! public.

use std::fmt::{Display, Write as _};
use std::time::{Duration, SystemTime};

use actix_web::HttpResponseBuilder;
use actix_web::http::header::{self, HeaderName, HeaderValue};
use gossip_cdn_cache::Content;
use gossip_cdn_protocol::{BlobId, Payload, VersionId};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_service::buckets::metadata::served_headers;
use gossip_cdn_service::media::BYTES;

use crate::errors::EXPOSED;
use crate::syntax::digests;
use crate::syntax::disposition::{self, as_plain_text};

pub(super) const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
const BLOB: HeaderName = HeaderName::from_static("blob");
const VERSION: HeaderName = HeaderName::from_static("version");

/// The version of a file that a response describes, and how the client has asked for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Representation<'a> {
    pub(crate) blob: BlobId,
    pub(crate) version: VersionId,
    /// The value of `Last-Modified`.
    pub(crate) modified: SystemTime,
    pub(crate) payload: &'a Payload,
    /// Whether the client has asked for this version by its id, so that the response never changes.
    pub(crate) is_version_requested: bool,
    /// Whether a browser must save the file instead of displaying it, whatever its type.
    pub(crate) must_save: bool,
    /// Whether the client is a browser that navigates to the file.
    pub(crate) in_browser: bool,
    /// Whether the file has concurrent versions.
    pub(crate) has_conflict: bool,
    pub(crate) policy: ContentPolicy,
}

/// Adds the headers that every download has, even a 304 (RFC 9110 section 15.4.5): the validators,
/// the caching rules and the CORS headers.
pub(crate) fn add_cache_headers(
    response: &mut HttpResponseBuilder,
    representation: Representation<'_>,
) {
    let payload = representation.payload;
    // A bucket may become private, so caches must always revalidate its objects.
    let is_immutable = representation.is_version_requested && payload.object().is_none();
    let cache_control = if is_immutable {
        const { HeaderValue::from_static("public, max-age=31536000, immutable") }
    } else {
        const { HeaderValue::from_static("no-cache") }
    };
    let modified = httpdate::HttpDate::from(representation.modified);
    response
        .insert_header((header::ETAG, gossip_cdn_schema::headers::etag_of(payload)))
        .insert_header((header::LAST_MODIFIED, header_value(modified)))
        .insert_header((header::CACHE_CONTROL, cache_control))
        .insert_header((VERSION, header_value(representation.version)))
        .insert_header((
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            const { HeaderValue::from_static("*") },
        ))
        .insert_header((
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            const { HeaderValue::from_static(EXPOSED) },
        ));

    // Browsers get some text types as `text/plain`, so the response depends on `Accept`.
    if !representation.must_save && as_plain_text(&payload.media_type).is_some() {
        response.insert_header((header::VARY, const { HeaderValue::from_static("Accept") }));
    }
    add_stored_headers(response, payload, |name| {
        matches!(name, "cache-control" | "expires")
    });
}

/// Adds all headers of a response that has the file's content, including those of
/// [`add_cache_headers`].
pub(crate) fn add_content_headers(
    response: &mut HttpResponseBuilder,
    representation: Representation<'_>,
    cache_status: HeaderValue,
) {
    let Representation {
        blob,
        payload,
        policy,
        ..
    } = representation;
    add_cache_headers(response, representation);
    add_stored_headers(response, payload, |_| true);
    if payload.object().is_some() {
        response.insert_header((BLOB, header_value(blob)));
    }
    if let Some(policy) = policy.header(&payload.media_type) {
        response.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }

    let disposition = disposition::of_payload(policy, payload, representation.must_save);
    response
        .insert_header((header::CONTENT_TYPE, content_type(representation)))
        .insert_header((header::CONTENT_DISPOSITION, disposition))
        .insert_header((
            header::ACCEPT_RANGES,
            const { HeaderValue::from_static("bytes") },
        ))
        .insert_header((
            header::X_CONTENT_TYPE_OPTIONS,
            const { HeaderValue::from_static("nosniff") },
        ))
        .insert_header((
            header::CROSS_ORIGIN_RESOURCE_POLICY,
            const { HeaderValue::from_static("cross-origin") },
        ))
        .insert_header((header::CACHE_STATUS, cache_status));
    if let Some(sha256) = &payload.sha256 {
        response.insert_header((digests::REPR_DIGEST, digests::value(sha256)));
    }

    if policy == ContentPolicy::Site {
        // The hash identifies the content when the site's response is compressed. That form is
        // cached on disk, so an encrypted file must not have one.
        if !payload.is_encrypted() {
            let content = Content::of_payload(payload.verified_hash(), payload.size);
            response.extensions_mut().insert(content);
        }
    } else if representation.has_conflict {
        let link = header_value(format_args!(
            "</blobs/{blob}/versions>; rel=\"version-history\""
        ));
        response.insert_header((header::LINK, link));
    }
}

/// Adds the headers that were stored with an object, if `is_wanted` accepts their names. A blob
/// outside buckets has no stored headers.
fn add_stored_headers(
    response: &mut HttpResponseBuilder,
    payload: &Payload,
    is_wanted: fn(&str) -> bool,
) {
    let Some(object) = payload.object() else {
        return;
    };
    for (name, text) in served_headers(object) {
        if is_wanted(name)
            && let Ok(name) = HeaderName::try_from(name)
            && let Ok(value) = HeaderValue::try_from(text)
        {
            response.insert_header((name, value));
        }
    }
}

/// Returns the value of `Content-Type`: the stored media type, or `text/plain` if a browser would
/// otherwise not display the text.
fn content_type(representation: Representation<'_>) -> HeaderValue {
    if representation.in_browser
        && !representation.must_save
        && let Some(plain_text) = as_plain_text(&representation.payload.media_type)
        && let Ok(value) = HeaderValue::try_from(plain_text)
    {
        return value;
    }
    media_type(representation.payload)
}

/// Returns the stored media type. Falls back to `application/octet-stream` if a peer's record has a
/// type that is not a valid header value.
pub(crate) fn media_type(payload: &Payload) -> HeaderValue {
    HeaderValue::from_str(&payload.media_type).unwrap_or(HeaderValue::from_static(BYTES))
}

/// Formats `value` as a header value. The callers' values are always valid; an invalid one would
/// give an empty header.
fn header_value(value: impl Display) -> HeaderValue {
    let mut text = String::with_capacity(64);
    if write!(text, "{value}").is_err() {
        return HeaderValue::from_static("");
    }
    HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""))
}

/// Returns the `Server-Timing` header. It shows, in milliseconds, how long the lookup of the record
/// took, and how much of `total` was then spent on opening the payload.
pub(crate) fn timing(lookup: Duration, total: Duration) -> (HeaderName, HeaderValue) {
    let record_micros = lookup.as_micros();
    let payload_micros = total.saturating_sub(lookup).as_micros();
    let value = header_value(format_args!(
        "record;dur={}.{:03}, content;dur={}.{:03}",
        record_micros / 1000,
        record_micros % 1000,
        payload_micros / 1000,
        payload_micros % 1000,
    ));
    (SERVER_TIMING, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_is_told_in_milliseconds() {
        let (_, value) = timing(Duration::from_micros(42), Duration::from_micros(3050));
        assert_eq!(value, "record;dur=0.042, content;dur=3.008");
    }
}
