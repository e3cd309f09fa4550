//! What the cache removes from a message and adds to it, and which requests it does not forward.

use std::net::IpAddr;

use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
pub(crate) use gossip_cdn_schema::site::forwarding::as_gateways_read;
use gossip_cdn_schema::site::forwarding::{Override, is_from_proxy};

use super::fields::{body_length, items, joined};

/// The header in which nodes describe a request or a response to each other. No client or origin
/// sees or sets it.
pub(crate) const BETWEEN_NODES: HeaderName = HeaderName::from_static("gossip-cache");
const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

/// The headers that concern one connection, or the framing of a body.
const HOP_BY_HOP: [&str; 13] = [
    "connection",
    "content-length",
    "expect",
    "gossip-cache",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authentication-info",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The authentication schemes that are known to apply to one request only.
const STATELESS_SCHEMES: &[&str] = &["aws4-hmac-sha256", "basic", "bearer", "digest", "token"];

/// What the cache tells an origin about a client's request.
pub(crate) struct Forwarded<'a> {
    /// The public host name.
    pub(crate) name: &'a str,
    /// The public host name, with the port if the client has given one.
    pub(crate) host: &'a str,
    pub(crate) client: IpAddr,
    pub(crate) is_https: bool,
}

/// Returns a copy of the headers without `Host`, the hop-by-hop headers, and those that
/// `Connection` names (RFC 9110 section 7.6.1).
pub(crate) fn end_to_end(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = headers.clone();
    forwarded.retain(|name, _| !HOP_BY_HOP.contains(&name.as_str()) && name != header::HOST);
    let connection = joined(headers, header::CONNECTION).unwrap_or_default();
    for name in items(&connection) {
        forwarded.remove(name);
    }
    forwarded
}

/// Returns the `Content-Length` of a message, unless `Transfer-Encoding` overrides it.
pub(crate) fn stated_length(headers: &HeaderMap) -> Option<u64> {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        return None;
    }
    body_length(headers.get(header::CONTENT_LENGTH)?.to_str().ok()?)
}

/// Returns the headers of a client's request as they go to the origin, without `Host`. The cache
/// replaces any `X-Forwarded-*` headers with its own, and adds itself to `CDN-Loop`.
pub(crate) fn for_origin(request: &HeaderMap, forwarded: &Forwarded<'_>) -> HeaderMap {
    let mut headers = end_to_end(request);

    headers.retain(|name, _| !is_from_proxy(name.as_str()));
    if let Ok(host) = HeaderValue::try_from(forwarded.host) {
        headers.insert(header::X_FORWARDED_HOST, host);
    }
    let scheme = if forwarded.is_https { "https" } else { "http" };
    headers.insert(header::X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
    if let Ok(client) = HeaderValue::try_from(forwarded.client.to_canonical().to_string()) {
        headers.insert(header::X_FORWARDED_FOR, client);
    }

    join_cookies(&mut headers);

    // `CDN-Loop` is copied from the original, so that `Connection` cannot remove it.
    headers.remove(CDN_LOOP);
    for value in request.get_all(CDN_LOOP) {
        headers.append(CDN_LOOP, value.clone());
    }
    if let Ok(name) = HeaderValue::try_from(forwarded.name) {
        headers.append(CDN_LOOP, name);
    }
    headers
}

/// Joins several `Cookie` lines into one. HTTP/2 may have a line for each cookie, but HTTP/1.1 may
/// not (RFC 9113 section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers
        .get_all(header::COOKIE)
        .map(HeaderValue::as_bytes)
        .collect();
    if cookies.len() > 1
        && let Ok(line) = HeaderValue::try_from(cookies.join(b"; ".as_slice()))
    {
        headers.insert(header::COOKIE, line);
    }
}

/// Removes the headers that would poison the cache from a request whose response may be stored.
pub(crate) fn remove_overrides(request: &mut HeaderMap) {
    request.retain(|name, _| Override::of(name.as_str()).is_none());
}

/// Returns whether a request may authenticate its whole connection, as NTLM and Negotiate do. Any
/// unknown scheme is assumed to do so.
pub(crate) fn may_bind_connection(request: &HeaderMap) -> bool {
    request
        .get_all(header::AUTHORIZATION)
        .any(|authorization| !has_stateless_scheme(authorization))
}

/// Returns whether the first word of an `Authorization` header is one of [`STATELESS_SCHEMES`].
fn has_stateless_scheme(authorization: &HeaderValue) -> bool {
    let mut words = authorization.as_bytes().split(|byte| *byte == b' ');
    let scheme = words.next().unwrap_or_default();
    STATELESS_SCHEMES
        .iter()
        .any(|stateless| stateless.as_bytes().eq_ignore_ascii_case(scheme))
}

/// Returns whether a request has already passed through the cache for the host `name` (RFC 8586).
pub(crate) fn is_loop(request: &HeaderMap, name: &str) -> bool {
    items(&joined(request, CDN_LOOP).unwrap_or_default()).any(|item| item == name)
}

/// Returns whether a request asks for a WebSocket.
pub(crate) fn is_websocket(request: &HeaderMap) -> bool {
    request
        .get(header::UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Returns the first protocol in a request's `Upgrade` that is among `allowed`, as the request
/// spells it. WebSockets do not count, because they need no permission.
pub(crate) fn offered_protocol(request: &HeaderMap, allowed: &[String]) -> Option<HeaderValue> {
    let offers = joined(request, header::UPGRADE)?;
    let protocol = items(&offers).find(|offer| {
        let is_allowed = allowed.iter().any(|name| name.eq_ignore_ascii_case(offer));
        is_allowed && !offer.eq_ignore_ascii_case("websocket")
    })?;
    HeaderValue::try_from(protocol).ok()
}

/// Makes a redirect to `origin`, a base URL, relative, so that the client stays with the cache.
pub(crate) fn hide_origin(response: &mut HeaderMap, origin: &str) {
    let Some(Ok(location)) = response.get(header::LOCATION).map(HeaderValue::to_str) else {
        return;
    };
    let Some(path) = location.strip_prefix(origin) else {
        return;
    };
    let Some(after_slash) = path.strip_prefix('/') else {
        return;
    };
    // Browsers take `//x` for another host. They read a backslash as a slash, and skip tabs.
    if after_slash.starts_with(['/', '\\', '\t']) {
        return;
    }
    if let Ok(path) = HeaderValue::try_from(path) {
        response.insert(header::LOCATION, path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::headers;

    fn forwarded(lines: &str) -> Vec<String> {
        let all = for_origin(
            &headers(lines),
            &Forwarded {
                name: "a.test",
                host: "a.test:81",
                client: [192, 0, 2, 1].into(),
                is_https: false,
            },
        );
        let mut lines: Vec<_> = all
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_client_neither_sets_nor_removes_the_headers_of_the_cache() {
        let own = [
            "cdn-loop: a.test",
            "x-forwarded-for: 192.0.2.1",
            "x-forwarded-host: a.test:81",
            "x-forwarded-proto: http",
        ];
        for lines in [
            "host: b|forwarded: host=b|x-forwarded-host: b|x-forwarded-port: 1|x_forwarded_host: b",
            "true-client-ip: b|cf-connecting-ip: b|client-ip: b|fastly-client-ip: b|x-real-ip: \
             b|client_ip: b|x.real.ip: b|gossip-cache: b",
            "connection: x-forwarded-host, cdn-loop, mine|mine: 1|te: trailers|upgrade: \
             b|content-length: 0",
        ] {
            assert_eq!(forwarded(lines), own, "{lines}");
        }
        assert_eq!(forwarded("cookie: a=1|cookie: b=2")[1], "cookie: a=1; b=2");
        assert!(
            is_loop(&headers("cdn-loop: other, a.test"), "a.test")
                && !is_loop(&headers("cdn-loop: other"), "a.test")
        );
    }

    #[test]
    fn overrides_are_matched_by_their_whole_names() {
        let mut overrides =
            headers("x-original-url: /b|x_rewrite_url: /b|x-http-method-override: PUT|x-host: b");
        remove_overrides(&mut overrides);
        assert!(overrides.is_empty());
        let mut others = headers("x-original-filename: a|x-hostname: b|x-hosted-zone: c");
        remove_overrides(&mut others);
        assert_eq!(others.len(), 3);
    }

    #[test]
    fn only_known_schemes_of_authentication_leave_a_connection_shared() {
        for lines in ["", "authorization: Basic YQ==", "authorization: bearer a"] {
            assert!(!may_bind_connection(&headers(lines)), "{lines}");
        }
        for value in [
            "NTLM a",
            "negotiate a",
            "Unheard-Of a",
            "a",
            "Basic YQ==|authorization: NTLM a",
        ] {
            assert!(
                may_bind_connection(&headers(&format!("authorization: {value}"))),
                "{value}"
            );
        }
    }

    #[test]
    fn only_a_redirect_to_the_origin_itself_becomes_relative() {
        for (location, result) in [
            ("http://o/a/", Some("/a/")),
            ("http://other/a", None),
            ("http://o//a", None),
        ] {
            let mut response = headers(&format!("location: {location}"));
            hide_origin(&mut response, "http://o");
            assert_eq!(
                response.get(header::LOCATION).unwrap(),
                result.unwrap_or(location)
            );
        }
    }
}
