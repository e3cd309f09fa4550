//! The request headers that an origin trusts. Visitors and the rules of releases are held to the
//! same lists.
//!
//! All functions take a header's name in lowercase.

use std::borrow::Cow;

/// The headers in which a proxy describes the client or its connection. An origin trusts them, so
/// a client cannot send them. The same holds for all of `X-Forwarded-*`, and for the names with one
/// of the [`CLIENT_ADDRESS_ENDINGS`].
const FROM_PROXY: &[&str] = &[
    "cf-connecting-ipv6",
    "cf-pseudo-ipv4",
    "cf-visitor",
    "cloudfront-forwarded-proto",
    "cloudfront-viewer-address",
    "forwarded",
    "front-end-https",
    "x-appengine-user-ip",
    "x-azure-socketip",
    "x-envoy-external-address",
    "x-forwarded",
    "x-original-for",
    "x-originating-ip",
    "x-proxyuser-ip",
    "x-scheme",
    "x-url-scheme",
];
/// Each CDN has its own name for the client's address, such as `True-Client-IP` or
/// `CF-Connecting-IP`.
const CLIENT_ADDRESS_ENDINGS: &[&str] = &[
    "client-ip",
    "clientip",
    "connecting-ip",
    "connection-ip",
    "forwarded-for",
    "real-ip",
    "remote-addr",
    "remote-ip",
    "true-ip",
];

/// A component of a request that some servers take from a header instead, if the request has that
/// header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Override {
    /// The host name.
    Host,
    /// The method.
    Method,
    /// The path, perhaps with a query.
    Path,
    /// The scheme.
    Scheme,
}

impl Override {
    /// Returns what the header `name` overrides, or `None` for an ordinary header.
    pub fn of(name: &str) -> Option<Self> {
        match &*as_gateways_read(name) {
            "x-host" | "x-http-host-override" | "x-original-host" => Some(Self::Host),
            "x-http-method"
            | "x-http-method-override"
            | "x-method-override"
            | "x-original-method" => Some(Self::Method),
            "x-original-uri" | "x-original-url" | "x-rewrite-url" => Some(Self::Path),
            "x-original-proto" => Some(Self::Scheme),
            _ => None,
        }
    }
}

/// Returns whether the header `name` describes the client or its connection, so that only a proxy
/// may send it.
pub fn is_from_proxy(name: &str) -> bool {
    let name = &*as_gateways_read(name);
    FROM_PROXY.contains(&name)
        || name.starts_with("x-forwarded-")
        || CLIENT_ADDRESS_ENDINGS
            .iter()
            .any(|ending| name.ends_with(ending))
}

/// Replaces all punctuation in a header name with hyphens. Gateways such as CGI do not distinguish
/// a hyphen from an underscore, and some not from other punctuation either.
pub fn as_gateways_read(name: &str) -> Cow<'_, str> {
    let is_like_hyphen = |letter: char| letter != '-' && !letter.is_ascii_alphanumeric();
    if name.contains(is_like_hyphen) {
        name.replace(is_like_hyphen, "-").into()
    } else {
        name.into()
    }
}
