//! Adjusts response headers so that shared caches do not store private responses (`Cache-Control`)
//! and other web sites cannot read or embed them (CORS and `Cross-Origin-Resource-Policy`).

use actix_web::http::header::{self, HeaderMap, HeaderValue};

/// Who may see a response besides the client: shared caches, and scripts of other origins in the
/// client's browser. Later variants are stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// Whoever the response's own headers allow.
    Public,
    /// Everybody who can reach the node. Scripts of other origins must not, because they could
    /// guess a key and reach the node through a browser in the node's network.
    Unguarded,
    /// Whoever has the shared link, until it expires.
    Shared,
    /// Only the client.
    Private,
}

impl Exposure {
    /// Forbids shared caches to store a response that needed a key or a shared link, whatever its
    /// headers said.
    pub fn restrict_caching(self, headers: &mut HeaderMap) {
        if matches!(self, Self::Public | Self::Unguarded) {
            return;
        }
        let original = headers
            .get(header::CACHE_CONTROL)
            .and_then(|value| value.to_str().ok());
        // `no-store` is stricter than the replacement, so it stays.
        let restricted = if original.unwrap_or_default().contains("no-store") {
            "no-store"
        } else {
            "private, no-cache"
        };
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(restricted));
        headers.remove(header::EXPIRES);
    }

    /// Restricts the headers of a response to this exposure. Shared caches may not store one that
    /// needed an access key or a shared link. Other web sites may not read or embed one unless it
    /// is public or was reached by a shared link.
    pub fn confine(self, headers: &mut HeaderMap) {
        self.restrict_caching(headers);
        if matches!(self, Self::Unguarded | Self::Private) {
            headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
            // CORS does not apply to elements such as `<script src>` and `<img>`.
            headers.insert(
                header::CROSS_ORIGIN_RESOURCE_POLICY,
                HeaderValue::from_static("same-origin"),
            );
        }
    }
}
