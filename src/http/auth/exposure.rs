//! Adjusts response headers so that shared caches do not store private responses (`Cache-Control`) and other web sites
//! cannot read them (CORS).

use actix_web::http::header::{self, HeaderMap, HeaderValue};
use gossip_cdn_service::auth::Exposure;

/// Changes the headers that would expose a response to more clients than that.
pub(crate) fn confine(exposure: Exposure, headers: &mut HeaderMap) {
    if matches!(exposure, Exposure::Shared | Exposure::Private) {
        let said = headers.get(header::CACHE_CONTROL).and_then(|said| said.to_str().ok()).unwrap_or_default();
        let cached = if said.contains("no-store") { "no-store" } else { "private, no-cache" };
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(cached));
        headers.remove(header::EXPIRES);
    }
    if matches!(exposure, Exposure::Unguarded | Exposure::Private) {
        headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    }
    if exposure == Exposure::Private {
        headers.insert(header::CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    }
}
