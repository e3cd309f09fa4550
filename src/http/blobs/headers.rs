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
use gossip_cdn_service::media::BYTES;
use gossip_cdn_service::objects::served_headers;

use crate::errors::EXPOSED;
use crate::syntax::digests;
use crate::syntax::disposition::{self, readable};

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
const BLOB: HeaderName = HeaderName::from_static("blob");
const VERSION: HeaderName = HeaderName::from_static("version");

/// What the headers describe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) blob: BlobId,
    pub(crate) version: VersionId,
    /// The date that the client gets.
    pub(crate) modified: SystemTime,
    pub(crate) payload: &'a Payload,
    /// The client asked for this version by name, so the answer never changes.
    pub(crate) pinned: bool,
    /// The browser should save it, whatever its type.
    pub(crate) save: bool,
    /// Somebody opened the link in a browser.
    pub(crate) in_browser: bool,
    /// Concurrent versions exist.
    pub(crate) conflict: bool,
    pub(crate) policy: ContentPolicy,
}

/// Adds the headers that a 304 needs (RFC 9110 section 15.4.5) and every answer has.
pub(crate) fn validate(answer: &mut HttpResponseBuilder, subject: Subject<'_>) {
    let Subject {
        version,
        modified,
        payload,
        pinned,
        save,
        ..
    } = subject;
    let lasting = const { HeaderValue::from_static("public, max-age=31536000, immutable") };
    // A bucket may become private, so caches have to ask about its objects.
    let cached = if pinned && payload.object().is_none() {
        lasting
    } else {
        const { HeaderValue::from_static("no-cache") }
    };
    answer
        .insert_header((header::ETAG, gossip_cdn_schema::headers::etag_of(payload)))
        .insert_header((
            header::LAST_MODIFIED,
            value(httpdate::HttpDate::from(modified)),
        ))
        .insert_header((header::CACHE_CONTROL, cached))
        .insert_header((VERSION, value(version)))
        .insert_header((
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            const { HeaderValue::from_static("*") },
        ))
        .insert_header((
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            const { HeaderValue::from_static(EXPOSED) },
        ));
    if !save && readable(&payload.media_type).is_some() {
        answer.insert_header((header::VARY, const { HeaderValue::from_static("Accept") }));
    }
    kept(answer, payload, |name| {
        matches!(name, "cache-control" | "expires")
    });
}

/// Adds the headers of an answer that carries the payload.
pub(crate) fn describe(
    answer: &mut HttpResponseBuilder,
    subject: Subject<'_>,
    cache_status: HeaderValue,
) {
    let Subject {
        blob,
        payload,
        save,
        in_browser,
        conflict,
        policy,
        ..
    } = subject;
    validate(answer, subject);
    kept(answer, payload, |_| true);
    if payload.object().is_some() {
        answer.insert_header((BLOB, value(blob)));
    }
    if let Some(policy) = policy.header(&payload.media_type) {
        answer.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    let readable = if in_browser && !save {
        readable(&payload.media_type)
    } else {
        None
    };
    let readable = readable.and_then(|text| HeaderValue::try_from(text).ok());
    answer
        .insert_header((
            header::CONTENT_TYPE,
            readable.unwrap_or_else(|| media_type(payload)),
        ))
        .insert_header((
            header::CONTENT_DISPOSITION,
            disposition::of_payload(policy, payload, save),
        ))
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
        answer.insert_header((digests::REPR_DIGEST, digests::value(sha256)));
    }
    if policy == ContentPolicy::Site {
        answer
            .extensions_mut()
            .insert(Content::of_payload(payload.verified_hash(), payload.size));
    } else if conflict {
        // The link leads to the versions.
        answer.insert_header((
            header::LINK,
            value(format_args!(
                "</blobs/{blob}/versions>; rel=\"version-history\""
            )),
        ));
    }
}

/// Adds the wanted ones of the headers that an object keeps.
fn kept(answer: &mut HttpResponseBuilder, payload: &Payload, is_wanted: fn(&str) -> bool) {
    for (name, text) in payload
        .object()
        .into_iter()
        .flat_map(served_headers)
        .filter(|(name, _)| is_wanted(name))
    {
        if let (Ok(name), Ok(text)) = (HeaderName::try_from(name), HeaderValue::try_from(text)) {
            answer.insert_header((name, text));
        }
    }
}

/// The media type as it was stored. If a peer's record has one that no header can carry, the type
/// of any bytes.
pub(crate) fn media_type(payload: &Payload) -> HeaderValue {
    HeaderValue::from_str(&payload.media_type).unwrap_or(HeaderValue::from_static(BYTES))
}

/// A header value from text that is always valid.
fn value(shown: impl Display) -> HeaderValue {
    let mut text = String::with_capacity(64);
    write!(text, "{shown}")
        .ok()
        .and_then(|()| HeaderValue::try_from(text).ok())
        .unwrap_or(HeaderValue::from_static(""))
}

/// `Server-Timing`: how long it took to look up the record, and then the payload.
pub(crate) fn timing(record: Duration, all: Duration) -> (HeaderName, HeaderValue) {
    let payload = all.saturating_sub(record).as_micros();
    let record = record.as_micros();
    let millis = |micros: u128| (micros / 1000, micros % 1000);
    let (record, of_record) = millis(record);
    let (payload, of_payload) = millis(payload);
    (
        SERVER_TIMING,
        value(format_args!(
            "record;dur={record}.{of_record:03}, payload;dur={payload}.{of_payload:03}"
        )),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_is_told_in_milliseconds() {
        let (_, value) = timing(Duration::from_micros(42), Duration::from_micros(3050));
        assert_eq!(value, "record;dur=0.042, payload;dur=3.008");
    }
}
