//! What the cache removes from a message and adds to it, and which requests it does not forward.

use std::net::IpAddr;

use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use super::fields::{items, joined};

/// The header in which nodes describe a request or a response to each other. No client or origin sees or sets it.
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
/// The beginnings of headers with which a client could make the origin answer for another host, path, method or client.
const OVERRIDES: [&str; 8] =
    ["forwarded", "x-forwarded-", "x-real-ip", "x-host", "x-original-", "x-rewrite-url", "x-http-method", "x-method-override"];

/// The headers of a message that are meant for its final recipient.
pub(crate) fn end_to_end(headers: &HeaderMap) -> HeaderMap {
    let mut kept = headers.clone();
    kept.retain(|name, _| !HOP_BY_HOP.contains(&name.as_str()) && name != header::HOST);
    for name in items(&joined(headers, header::CONNECTION).unwrap_or_default()) {
        kept.remove(name);
    }
    kept
}

/// The length of a body, if its message states one.
pub(crate) fn stated_length(headers: &HeaderMap) -> Option<u64> {
    let length = headers.get(header::CONTENT_LENGTH).filter(|_| !headers.contains_key(header::TRANSFER_ENCODING))?;
    length.to_str().ok()?.parse::<i64>().ok()?.try_into().ok()
}

/// The headers of a client's request as they go to the origin of the host `name`, without `Host`.
pub(crate) fn for_origin(request: &HeaderMap, name: &HeaderValue, client: IpAddr, is_https: bool) -> HeaderMap {
    let mut headers = end_to_end(request);
    // Gateways such as CGI do not distinguish an underscore from a hyphen.
    let is_override = |name: &str| OVERRIDES.iter().any(|start| name.starts_with(start));
    headers.retain(|name, _| !(is_override(name.as_str()) || name.as_str().contains('_') && is_override(&name.as_str().replace('_', "-"))));
    headers.insert(header::X_FORWARDED_HOST, name.clone());
    headers.insert(header::X_FORWARDED_PROTO, HeaderValue::from_static(if is_https { "https" } else { "http" }));
    HeaderValue::try_from(client.to_canonical().to_string()).map(|client| headers.insert(header::X_FORWARDED_FOR, client)).ok();
    // The cache stores plain bytes, and compresses them itself.
    headers.remove(header::ACCEPT_ENCODING);
    // HTTP/2 has a line for each cookie (RFC 9113 section 8.2.3).
    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).map(HeaderValue::as_bytes).collect();
    if let Some(Ok(line)) = (cookies.len() > 1).then(|| HeaderValue::try_from(cookies.join(&b"; "[..]))) {
        headers.insert(header::COOKIE, line);
    }
    // These are copied from the original, so that `Connection` cannot remove them.
    headers.remove(CDN_LOOP);
    request.get_all(CDN_LOOP).chain([name]).for_each(|value| headers.append(CDN_LOOP, value.clone()));
    headers
}

/// Whether a request has passed the cache of that host name already (RFC 8586).
pub(crate) fn is_loop(request: &HeaderMap, name: &str) -> bool {
    items(&joined(request, CDN_LOOP).unwrap_or_default()).any(|item| item == name)
}

/// Whether a request asks for a WebSocket. No other protocol is passed on, because the cache could not see the requests
/// in it.
pub(crate) fn is_websocket(request: &HeaderMap) -> bool {
    request.get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Whether a path is absolute, and has no segment that some server would read as `..`.
pub(crate) fn is_plain_path(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    path.starts_with('/') && !decoded.split(['/', '\\']).any(|segment| segment.split(';').next() == Some(".."))
}

/// Makes a redirect to the origin's own address relative, so that the client stays with the cache.
pub(crate) fn hide_origin(response: &mut HeaderMap, origin: &str) {
    let path = response.get(header::LOCATION).and_then(|location| location.to_str().ok()?.strip_prefix(origin));
    // With a second slash, the path would name another host.
    let path = path.filter(|path| path.strip_prefix('/').is_some_and(|rest| !rest.starts_with(['/', '\\', '\t'])));
    if let Some(Ok(path)) = path.map(HeaderValue::try_from) {
        response.insert(header::LOCATION, path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::headers;

    fn forwarded(lines: &str) -> Vec<String> {
        let all = for_origin(&headers(lines), &HeaderValue::from_static("a.test"), [192, 0, 2, 1].into(), false);
        let mut lines: Vec<_> = all.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_client_neither_sets_nor_removes_the_headers_of_the_cache() {
        let own = ["cdn-loop: a.test", "x-forwarded-for: 192.0.2.1", "x-forwarded-host: a.test", "x-forwarded-proto: http"];
        for lines in [
            "host: b|forwarded: host=b|x-forwarded-host: b|x-forwarded-port: 1|x_forwarded_host: b",
            "x-original-url: /b|x-rewrite-url: /b|x-http-method-override: PUT|gossip-cache: b",
            "connection: x-forwarded-host, cdn-loop, mine|mine: 1|te: trailers|upgrade: b|content-length: 0",
            "accept-encoding: br, gzip",
        ] {
            assert_eq!(forwarded(lines), own, "{lines}");
        }
        assert_eq!(forwarded("cookie: a=1|cookie: b=2")[1], "cookie: a=1; b=2");
        assert!(is_loop(&headers("cdn-loop: other, a.test"), "a.test") && !is_loop(&headers("cdn-loop: other"), "a.test"));
    }

    #[test]
    fn a_path_cannot_climb() {
        assert!(["/", "/a..b/.../.", "/@scope%2fname"].into_iter().all(is_plain_path));
        assert!(!["*", "/a/../b", "/a/%2E%2e", "/a%2f..", "/a%5c..", "/..;/"].into_iter().any(is_plain_path));
    }

    #[test]
    fn only_a_redirect_to_the_origin_itself_becomes_relative() {
        for (location, result) in [("http://o/a/", Some("/a/")), ("http://other/a", None), ("http://o//a", None)] {
            let mut response = headers(&format!("location: {location}"));
            hide_origin(&mut response, "http://o");
            assert_eq!(response.get(header::LOCATION).unwrap(), result.unwrap_or(location));
        }
    }
}
