//! What a request shows about who may see its response.
//!
//! An origin can recognize a client by any header, such as `X-Api-Key`. So a request is *anonymous*
//! only if all its headers are on a list, and only then does the cache go beyond what the origin
//! has explicitly allowed.

use actix_web::http::header::{self, HeaderMap, HeaderName};
use gossip_cdn_schema::site::paths::is_static;
use serde::{Deserialize, Serialize};

/// The headers that browsers, proxies and package managers send by themselves, in alphabetical
/// order.
const ANONYMOUS: &[&str] = &[
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "cargo-protocol",
    "cdn-loop",
    "content-type",
    "date",
    "dnt",
    "docker-distribution-api-version",
    "from",
    "git-protocol",
    "icy-metadata",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "npm-auth-type",
    "npm-command",
    "npm-in-ci",
    "npm-scope",
    "npm-session",
    "origin",
    "pacote-integrity",
    "pacote-pkg-id",
    "pacote-req-type",
    "pacote-version",
    "pragma",
    "priority",
    "purpose",
    "range",
    "referer",
    "save-data",
    "sec-ch-ua",
    "sec-ch-ua-mobile",
    "sec-ch-ua-platform",
    "sec-fetch-dest",
    "sec-fetch-mode",
    "sec-fetch-site",
    "sec-fetch-storage-access",
    "sec-fetch-user",
    "sec-gpc",
    "sec-purpose",
    "traceparent",
    "tracestate",
    "upgrade-insecure-requests",
    "user-agent",
    "via",
    "x-amzn-trace-id",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-playback-session-id",
    "x-request-id",
    "x-requested-with",
    "x-varnish",
];

/// The strongest sign in a request by which the origin could recognize its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Identity {
    Anonymous,
    /// A header that is not on the list. At a mirror, `Cookie` counts as such a header.
    OtherHeader,
    Cookie,
    Authorization,
}

/// What the rules need to know about a request. A stored response keeps the context of the request
/// that fetched it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) identity: Identity,
    pub(crate) has_static_path: bool,
    /// Whether the operator has declared the origin a mirror.
    pub(super) is_mirror: bool,
    /// See [`SiteTerms::lifetime`].
    pub(super) lifetime: Option<u64>,
    /// See [`SiteTerms::stale`].
    pub(super) stale: Option<u64>,
}

/// The operator's settings that affect the caching of a request's response.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SiteTerms<'a> {
    pub(crate) is_mirror: bool,
    /// The headers that an anonymous request may have besides the usual ones, in lowercase.
    pub(crate) anonymous_headers: &'a [String],
    /// The lifetime of a response that says nothing about caching, in seconds.
    pub(crate) lifetime: Option<u64>,
    /// The default of `stale-if-error`, in seconds.
    pub(crate) stale: Option<u64>,
}

impl SiteTerms<'_> {
    /// Returns whether an anonymous request may have this header.
    pub(super) fn is_anonymous_header(&self, name: &HeaderName) -> bool {
        ANONYMOUS.binary_search(&name.as_str()).is_ok()
            || self
                .anonymous_headers
                .iter()
                .any(|listed| listed == name.as_str())
    }
}

impl Context {
    /// Classifies a request for `path`, which includes the query. `headers` are those that go to
    /// the origin.
    pub(crate) fn new(path: &str, headers: &HeaderMap, terms: SiteTerms<'_>) -> Self {
        let SiteTerms {
            is_mirror,
            lifetime,
            stale,
            ..
        } = terms;
        let identity = if headers.contains_key(header::AUTHORIZATION) {
            Identity::Authorization
        } else if headers.contains_key(header::COOKIE) && !is_mirror {
            Identity::Cookie
        } else if headers.keys().all(|name| terms.is_anonymous_header(name)) {
            Identity::Anonymous
        } else {
            Identity::OtherHeader
        };
        Self {
            identity,
            has_static_path: is_static(path),
            is_mirror,
            lifetime,
            stale,
        }
    }

    pub(super) fn is_anonymous(self) -> bool {
        self.identity == Identity::Anonymous
    }

    pub(crate) fn has_credentials(self) -> bool {
        matches!(self.identity, Identity::Cookie | Identity::Authorization)
    }

    /// Returns whether the response is a static file. The path alone does not show that, because
    /// many applications answer any path with an HTML page.
    pub(super) fn is_static_file(self, response: &HeaderMap) -> bool {
        self.has_static_path && !is_html(response)
    }

    /// Returns whether the response may get a heuristic lifetime from `Last-Modified`.
    pub(super) fn allows_heuristic(self, response: &HeaderMap) -> bool {
        self.is_mirror || (self.is_anonymous() && self.is_static_file(response))
    }
}

/// Returns whether any `Content-Type` of a response contains "html", in any case.
pub(super) fn is_html(response: &HeaderMap) -> bool {
    response.get_all(header::CONTENT_TYPE).any(|content_type| {
        let mut windows = content_type.as_bytes().windows(b"html".len());
        windows.any(|window| window.eq_ignore_ascii_case(b"html"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::headers;

    #[test]
    fn a_request_is_anonymous_only_if_all_its_headers_are_on_the_list() {
        assert!(ANONYMOUS.is_sorted());
        for (lines, identity) in [
            (
                "user-agent: a|accept: */*|sec-fetch-mode: cors|range: bytes=0-",
                Identity::Anonymous,
            ),
            ("user-agent: a|x-api-key: 1", Identity::OtherHeader),
            ("accept-token: 1", Identity::OtherHeader),
            ("x-api-key: 1|cookie: a=b", Identity::Cookie),
            ("cookie: a=b|authorization: x", Identity::Authorization),
        ] {
            assert_eq!(
                Context::new("/", &headers(lines), SiteTerms::default()).identity,
                identity,
                "{lines}"
            );
        }
        assert_eq!(
            Context::new(
                "/",
                &headers("cookie: a=b"),
                SiteTerms {
                    is_mirror: true,
                    ..SiteTerms::default()
                }
            )
            .identity,
            Identity::OtherHeader
        );
    }

    #[test]
    fn a_static_file_has_a_known_extension_and_is_not_html() {
        for (path, response, is_static) in [
            ("/a/b.css", "content-type: text/css", true),
            ("/b.PNG?v=1.2", "", true),
            (
                "/account/b.css",
                "content-type: Text/HTML; charset=utf-8",
                false,
            ),
            ("/account?b.css", "", false),
            ("/b.css/account", "", false),
            ("/invoice.pdf", "", false),
        ] {
            assert_eq!(
                Context::new(path, &headers(""), SiteTerms::default())
                    .is_static_file(&headers(response)),
                is_static,
                "{path}"
            );
        }
    }
}
