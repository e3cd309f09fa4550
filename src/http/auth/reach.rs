//! Who may get an answer besides the client: shared caches, and the pages of other origins in its browser.

use actix_web::http::header::{self, HeaderMap, HeaderValue};

/// How far an answer may travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum Reach {
    /// As far as its own headers say.
    Public,
    /// Everybody who reaches the node reads it. A stranger's script must not, because it could guess a key and reach
    /// the node through a browser in the node's network.
    Unguarded,
    /// A shared link opened it, and that link ends.
    Shared,
    /// The client has the read right, perhaps only because it is on the node's machine.
    Private,
}

impl Reach {
    /// Changes the headers that would let an answer travel farther.
    pub(in crate::http) fn confine(self, headers: &mut HeaderMap) {
        if matches!(self, Self::Shared | Self::Private) {
            let said = headers.get(header::CACHE_CONTROL).and_then(|said| said.to_str().ok()).unwrap_or_default();
            let cached = if said.contains("no-store") { "no-store" } else { "private, no-cache" };
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(cached));
            headers.remove(header::EXPIRES);
        }
        if matches!(self, Self::Unguarded | Self::Private) {
            headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        }
        if self == Self::Private {
            headers.insert(header::CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
        }
    }
}
