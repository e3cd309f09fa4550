//! Prepared responses: a popular response is made once, and then sent to equal requests without
//! routing, authorizing and describing it again (proposal 0081). Blobs, public objects, sites and
//! the cache all take this path.
//!
//! 1. Only a `GET` whose headers are all on a list is eligible. So it has no credential, no cookie,
//!    no range and no precondition. Requests are equal if their URLs and `Accept` headers are.
//! 2. A response is prepared at its second request, if its handlers offer it
//!    ([`gossip_cdn_server::request::reuse`]).
//! 3. Each hit first checks that nothing has changed on which the response rests. So there is no
//!    invalidation that a write could forget.
//! 4. Only the headers are kept. The body comes from its source for each hit, verified as always.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::{BoxBody, MessageBody as _};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode, Version};
use actix_web::middleware::Next;
use actix_web::web::Bytes;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_platform::memory_cache::{self, Cache, Weighter};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_runtime::gossip;
use gossip_cdn_server::request::reuse::{self, Accounting, BodySource};
use gossip_cdn_server::serve::Relayed;
use gossip_cdn_server::transport::is_https;
use gossip_cdn_service::Service;
use gossip_cdn_service::auth::Exposure;
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::read::reuse::Baseline;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use crate::{State, auth};

/// The memory for all prepared responses, in bytes: about 10,000 of them.
const MEMORY: usize = 16 << 20;
/// Estimates of the memory of a request that was seen, of a response, and of each of its headers
/// besides the value.
const KEY_BYTES: usize = 128;
const RESPONSE_BYTES: usize = 512;
const HEADER_BYTES: usize = 96;
/// The largest compressed body that is kept with its response.
const MAX_ENCODED: usize = 128 << 10;
/// After this time a response is prepared again. That bounds what depends only on the clock, such
/// as how long a site carries the files of an earlier release.
const LIFETIME: Duration = Duration::from_mins(5);

/// The request headers that select a response.
const SELECTING: [HeaderName; 4] = [
    header::HOST,
    header::ACCEPT,
    header::ACCEPT_ENCODING,
    header::ACCEPT_LANGUAGE,
];
/// The request headers that change no response which may be prepared, in alphabetical order.
const IRRELEVANT: [&str; 22] = [
    "connection",
    "dnt",
    "priority",
    "referer",
    "sec-ch-ua",
    "sec-ch-ua-mobile",
    "sec-ch-ua-platform",
    "sec-fetch-dest",
    "sec-fetch-mode",
    "sec-fetch-site",
    "sec-fetch-storage-access",
    "sec-fetch-user",
    "sec-gpc",
    "te",
    "traceparent",
    "upgrade-insecure-requests",
    "user-agent",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-request-id",
];

/// The prepared responses of a node.
pub(crate) struct PreparedResponses {
    /// `None` for a request that was seen, and has no prepared response.
    by_request: Cache<blake3::Hash, Option<Arc<Prepared>>, PreparedWeight>,
    /// Counts the requests that got a prepared response.
    pub(crate) hits: Counter,
}

struct Prepared {
    headers: Vec<(HeaderName, HeaderValue)>,
    source: Box<dyn BodySource>,
    /// The compressed body, which replaces that of `source`.
    encoded: Option<Bytes>,
    accounting: Accounting,
    baseline: Baseline,
    records: Vec<BlobId>,
    expires: Instant,
}

#[derive(Clone)]
struct PreparedWeight;

/// What the prepared responses have for a request.
enum Lookup {
    Hit(HttpResponse),
    /// Its response should be prepared, under this key.
    Prepare(blake3::Hash, Baseline),
    /// The request is not eligible, or is the first of its kind.
    PassOn,
}

/// The middleware that answers a request with its prepared response, or else prepares the response
/// of the inner services.
pub async fn serve_prepared(
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    match look_up(request.request()) {
        Lookup::Hit(response) => Ok(request.into_response(response)),
        Lookup::PassOn => next.call(request).await,
        Lookup::Prepare(key, baseline) => {
            // Ask the handlers to say whether their response can be reused.
            reuse::invite(request.request());
            let response = next.call(request).await?;
            if let Ok(state) = State::of(response.request()) {
                let prepared = Prepared::from_response(&response, baseline).map(Arc::new);
                state.prepared.by_request.insert(key, prepared);
            }
            Ok(response)
        }
    }
}

/// Looks for the prepared response to `request`. The first of several equal requests is only
/// remembered, so that a response which is requested once is never prepared.
fn look_up(request: &HttpRequest) -> Lookup {
    let (Some(key), Ok(state), Ok(service)) = (
        key_of(request),
        State::of(request),
        auth::service_of(request),
    ) else {
        return Lookup::PassOn;
    };
    let responses = &state.prepared;
    let Some(entry) = responses.by_request.get(&key) else {
        // An entry without a response says that this request has been seen.
        responses.by_request.insert(key, None);
        return Lookup::PassOn;
    };
    match entry.and_then(|prepared| prepared.answer(request, service)) {
        Some(response) => {
            responses.hits.inc();
            Lookup::Hit(response)
        }
        // No response is prepared yet, or it cannot be used now.
        None => Lookup::Prepare(key, service.baseline()),
    }
}

/// Returns a hash that only equal requests have, or `None` if the request is not eligible.
fn key_of(request: &HttpRequest) -> Option<blake3::Hash> {
    let headers = request.headers();
    let is_known = |name: &HeaderName| {
        SELECTING.contains(name) || IRRELEVANT.binary_search(&name.as_str()).is_ok()
    };
    let is_from_node = || gossip::caller_of(request).is_some();
    let is_relayed = || request.conn_data::<Relayed>().is_some();
    let is_eligible = request.method() == Method::GET
        && request.version() >= Version::HTTP_11
        && headers.keys().all(is_known)
        && !is_from_node()
        && !is_relayed();
    if !is_eligible {
        return None;
    }

    // The parts are separated by line breaks, which none of them can contain. So different requests
    // never give the same text.
    let mut text = Vec::with_capacity(256);
    text.push(is_https(request).into());
    text.push((request.version() == Version::HTTP_2).into());
    let uri = request.uri();
    text.extend(uri.authority().map_or("", |it| it.as_str()).as_bytes());
    text.push(b'\n');
    text.extend(uri.path_and_query()?.as_str().as_bytes());
    for name in &SELECTING {
        text.push(b'\n');
        for value in headers.get_all(name) {
            text.extend(value.as_bytes());
            text.push(b'\r');
        }
    }
    Some(blake3::hash(&text))
}

impl PreparedResponses {
    pub(crate) fn new() -> Self {
        // A rough guess: the key and the headers of a response take as much as the response.
        let estimated_items = MEMORY / (2 * RESPONSE_BYTES);
        Self {
            by_request: memory_cache::weighted(estimated_items, MEMORY as u64, PreparedWeight),
            hits: Counter::default(),
        }
    }
}

impl Prepared {
    /// Makes a prepared response of one that was made after `baseline`. Returns `None` if its
    /// handlers have not offered it, or if it may not be right for the next equal request.
    fn from_response(response: &ServiceResponse, baseline: Baseline) -> Option<Self> {
        let request = response.request();
        let offer = reuse::take(request, response.response())?;
        // A response that has needed a read barrier is not reused, because the next request needs
        // one too.
        let has_tried_barrier = request
            .extensions()
            .get::<Rc<Freshness>>()
            .is_some_and(|freshness| freshness.has_tried_barrier());
        // Only a response for everybody is reused. Any other may depend on a condition of a policy,
        // which can test the address or the referer.
        let exposure = request.extensions().get::<Exposure>().copied();
        let is_for_everybody = matches!(
            exposure,
            None | Some(Exposure::Public | Exposure::Unguarded)
        );
        let is_reusable = response.status() == StatusCode::OK
            && is_for_everybody
            && !has_tried_barrier
            && !response.headers().contains_key(header::SET_COOKIE)
            && auth::carried_link(request).is_none()
            && offer.encoded.as_ref().map_or(0, Bytes::len) <= MAX_ENCODED;
        if !is_reusable {
            return None;
        }
        let source = offer.source?;

        // The values are copied, because they may be slices of larger buffers.
        let mut headers = Vec::with_capacity(response.headers().len());
        for (name, value) in response.headers() {
            headers.push((
                name.clone(),
                HeaderValue::from_bytes(value.as_bytes()).ok()?,
            ));
        }
        Some(Self {
            headers,
            source,
            encoded: offer.encoded,
            accounting: Accounting::of(request)?,
            baseline,
            records: offer.records,
            expires: Instant::now() + LIFETIME,
        })
    }

    /// Returns the response for `request`. Returns `None` if it may be outdated, if its body is not
    /// at hand, or if the client has too many requests.
    fn answer(&self, request: &HttpRequest, service: &Service) -> Option<HttpResponse> {
        let is_current = Instant::now() < self.expires
            && service.is_unchanged(self.baseline, &self.records)
            && self.source.is_current();
        if !is_current {
            return None;
        }
        let body = self.encoded.clone().or_else(|| self.source.read())?;
        // A client over its limit is left to the usual path, which sends the error.
        auth::admit_visitor(request, service).ok()?;

        let mut response = HttpResponse::with_body(StatusCode::OK, body.boxed());
        let headers = response.headers_mut();
        for (name, value) in &self.headers {
            headers.append(name.clone(), value.clone());
        }
        self.source.on_sent(headers);
        self.accounting.apply(request);
        Some(response)
    }

    /// Estimates how many bytes of memory the response takes.
    fn weight(&self) -> usize {
        let values = self.headers.iter().map(|(_, value)| value.len());
        let headers: usize = values.map(|length| HEADER_BYTES + length).sum();
        RESPONSE_BYTES + headers + self.encoded.as_ref().map_or(0, Bytes::len)
    }
}

impl Weighter<blake3::Hash, Option<Arc<Prepared>>> for PreparedWeight {
    fn weight(&self, _: &blake3::Hash, prepared: &Option<Arc<Prepared>>) -> u64 {
        (KEY_BYTES + prepared.as_deref().map_or(0, Prepared::weight)) as u64
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    fn key(target: &str, headers: &[(&str, &str)]) -> Option<blake3::Hash> {
        let mut request = TestRequest::get().uri(target);
        for header in headers {
            request = request.append_header(*header);
        }
        key_of(&request.to_http_request())
    }

    #[test]
    fn only_requests_with_listed_headers_are_eligible() {
        assert!(IRRELEVANT.is_sorted());
        assert_eq!(key("/a", &[("user-agent", "a")]), key("/a", &[]));
        for name in [
            "authorization",
            "cookie",
            "range",
            "if-none-match",
            "origin",
            "cache-control",
            "content-length",
            "x-api-key",
        ] {
            assert_eq!(key("/a", &[(name, "1")]), None, "{name}");
        }
    }

    #[test]
    fn requests_that_could_get_different_responses_have_different_keys() {
        let keys = [
            key("/a", &[]),
            key("/a?", &[]),
            key("/a?b", &[]),
            key("http://b/a", &[]),
            key("/a", &[("host", "b")]),
            key("/a", &[("host", "b"), ("host", "")]),
            key("/a", &[("accept", "b")]),
            key("/a", &[("accept-encoding", "b")]),
            key("/a", &[("accept-language", "b")]),
        ];
        for (index, key) in keys.iter().enumerate() {
            assert!(key.is_some() && !keys[..index].contains(key), "{index}");
        }
    }
}
