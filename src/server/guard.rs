//! Protects the server against DNS rebinding and cross-site request forgery by checking `Host` and
//! `Origin` headers.
//!
//! A malicious page can make a browser send requests to `127.0.0.1`. Two guards prevent this:
//!
//! 1. [`Hosts`] prevents DNS rebinding. If an attacker makes their domain resolve to this server's
//!    address, the `Host` header still contains the attacker's domain, which is not an allowed host
//!    name.
//! 2. [`Origins`] prevents cross-site request forgery (CSRF). A browser sends a form or a text body
//!    to another site without a CORS preflight. However, the request's `Origin` header names the
//!    page that sent it, so a write from a foreign page can be refused.
//!
//! Clients other than browsers are not affected: they send the address that they were given as
//! `Host`, and no `Origin`.
//!
//! Behind a proxy that rewrites `Host`, even the server's own page would look foreign. A write is
//! therefore also allowed if it has `Sec-Fetch-Site: same-origin` (W3C Fetch Metadata). Browsers
//! send this header over TLS, and no page can forge it.

pub mod vicinity;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;

use actix_web::Error;
use actix_web::body::{EitherBody, MessageBody};
use actix_web::dev::{RequestHead, ServiceRequest, ServiceResponse};
use actix_web::http::uri::Authority;
use actix_web::http::{StatusCode, Version, header};
use actix_web::middleware::Next;
use actix_web::web::Data;
use gossip_cdn_platform::url::BaseUrl;
use parking_lot::RwLock;

use crate::problem::Problem;

/// The names that requests may use for this process, besides IP addresses and `localhost`. Clones
/// share them.
#[derive(Debug, Clone, Default)]
pub struct Hosts(Arc<RwLock<Vec<String>>>);

impl Hosts {
    /// Allows `names`, with any port.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let hosts = Self::default();
        hosts.replace(names);
        hosts
    }

    /// Allows `names` in place of the present ones.
    pub fn replace(&self, names: impl IntoIterator<Item = String>) {
        *self.0.write() = names.into_iter().map(|name| normal(&name)).collect();
    }

    /// Returns whether `host`, a value of the `Host` header, is an IP address, `localhost` or an
    /// allowed name.
    pub fn allow(&self, host: &str) -> bool {
        // Most requests name an IPv4 address, which needs no further parsing.
        if host.parse::<SocketAddrV4>().is_ok() {
            return true;
        }
        let Some((name, _port)) = split_authority(host) else {
            return false;
        };
        if let Some(after_bracket) = name.strip_prefix('[')
            && let Some(address) = after_bracket.strip_suffix(']')
        {
            return address.parse::<Ipv6Addr>().is_ok();
        }
        name.parse::<Ipv4Addr>().is_ok() || name == "localhost" || self.0.read().contains(&name)
    }

    /// Returns the labels of `host` in front of the longest allowed name, such as `photos` for
    /// `photos.localhost`. Returns `None` if `host` is itself allowed, or is below no allowed name.
    pub fn subdomain(&self, host: &str) -> Option<String> {
        if self.allow(host) {
            return None;
        }
        let (name, _port) = split_authority(host)?;
        let allowed_names = self.0.read();
        let parents = allowed_names
            .iter()
            .map(String::as_str)
            .chain(["localhost"]);
        parents
            .filter_map(|parent| name.strip_suffix(parent)?.strip_suffix('.'))
            .min_by_key(|labels| labels.len())
            .map(str::to_owned)
    }

    /// Refuses a request for another host with 421, and one that names no valid host with 400.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        if self.allow(authority_of(request)?) {
            return Ok(());
        }
        let name = parse_host_name(request)?;
        Err(misdirected(format!(
            "This node does not accept requests for the host name \"{name:.80}\". Use the node's \
             IP address, or allow the name with --host."
        )))
    }

    /// Returns the host name of a request if a site could be given that name. No site can have an
    /// allowed name, a subdomain of one (`BUCKET.name`), or a name without a dot, such as that of a
    /// container.
    pub fn unreserved_name(&self, request: &RequestHead) -> Option<String> {
        let host = authority_of(request).ok()?;
        if self.allow(host) || self.subdomain(host).is_some() {
            return None;
        }
        host_name(request).filter(|name| name.contains('.'))
    }
}

/// Marks a request to the API under a host name that its operator has not declared.
#[derive(Debug, Clone, Copy)]
pub struct UndeclaredName;

/// Returns the 421 that refuses a request because of its host name.
pub fn misdirected(detail: String) -> Problem {
    Problem::new(StatusCode::MISDIRECTED_REQUEST, "host", detail)
}

/// The origins whose pages may send writes to this server, besides its own.
#[derive(Debug, Clone, Default)]
pub struct Origins(Arc<[String]>);

impl Origins {
    /// Allows `origins`, written as browsers do, such as `https://example.org`.
    pub fn new(origins: impl IntoIterator<Item = String>) -> Self {
        Self(
            origins
                .into_iter()
                .map(|origin| origin.trim_end_matches('/').to_ascii_lowercase())
                .collect(),
        )
    }

    /// Returns whether a page of `origin` may send writes to `host`: the origin is allowed
    /// explicitly, or is that host itself.
    pub fn allow(&self, origin: &str, host: &str) -> bool {
        if self
            .0
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(origin))
        {
            return true;
        }

        let Some(page) = BaseUrl::of(origin) else {
            return false;
        };
        // An origin has a scheme, and neither a user nor a path.
        if !matches!(page.scheme(), Some("http" | "https")) || page.to_string() != origin {
            return false;
        }
        // `host` has no scheme, and a proxy in front of this server may terminate TLS. So a missing
        // port in either value means the default port of the origin's scheme.
        let default_port = page.default_port();
        let Some((page_name, page_port)) = split_authority(page.authority()) else {
            return false;
        };
        let Some((server_name, server_port)) = split_authority(host) else {
            return false;
        };
        page_name == server_name
            && page_port.unwrap_or(default_port) == server_port.unwrap_or(default_port)
    }

    /// Refuses with 403 a write that a page of a foreign origin has sent.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        if request.method.is_safe() {
            return Ok(());
        }
        let Some(origin) = request.headers.get(header::ORIGIN) else {
            return Ok(());
        };
        // Behind a proxy that rewrites `Host`, only this header shows that the page is our own.
        let fetch_site = request.headers.get("sec-fetch-site");
        if fetch_site.is_some_and(|site| site == "same-origin") {
            return Ok(());
        }
        let host = authority_of(request)?;
        if origin.to_str().is_ok_and(|origin| self.allow(origin, host)) {
            return Ok(());
        }
        let detail = "Cross-origin writes are not allowed. If the console is behind a proxy, set \
                      --public-url; to allow another site, set --allow-origin.";
        Err(Problem::new(StatusCode::FORBIDDEN, "origin", detail))
    }
}

/// Refuses with 400 a request that names no valid host and port.
pub fn check_host(request: &RequestHead) -> Result<(), Problem> {
    // Most requests name an IPv4 address, which needs no further parsing.
    if authority_of(request)?.parse::<SocketAddrV4>().is_ok() {
        return Ok(());
    }
    parse_host_name(request)?;
    Ok(())
}

/// Returns the host name of a request, in lowercase and without a port. Returns `None` if
/// [`check_host`] refuses the request.
pub fn host_name(request: &RequestHead) -> Option<String> {
    parse_host_name(request).ok()
}

/// Returns the host name of a request, or a 400 if its host or its port is invalid.
fn parse_host_name(request: &RequestHead) -> Result<String, Problem> {
    let Some((name, _port)) = split_authority(authority_of(request)?) else {
        let detail = "Host must be a host name or an address. Its port is a number up to 65535.";
        return Err(Problem::new(StatusCode::BAD_REQUEST, "host", detail));
    };
    Ok(name)
}

/// Returns the port that a request names after its [`host_name`], if it names one.
pub fn host_port(request: &RequestHead) -> Option<u16> {
    let (_name, port) = split_authority(authority_of(request).ok()?)?;
    port
}

/// Returns the host and port that a request is for: from its target if that is absolute (RFC 9112
/// section 3.2.2), and otherwise from `Host`.
fn authority_of(request: &RequestHead) -> Result<&str, Problem> {
    if let Some(authority) = request.uri.authority() {
        return Ok(authority.as_str());
    }
    // HTTP/1.0 does not require `Host`, and the health checks of proxies send none. Browsers always
    // do.
    if request.version < Version::HTTP_11 && !request.headers.contains_key(header::HOST) {
        return Ok("localhost");
    }

    let mut values = request.headers.get_all(header::HOST);
    if let Some(value) = values.next()
        && values.next().is_none()
        && let Ok(host) = value.to_str()
    {
        return Ok(host);
    }
    let detail = "The request must have exactly one valid Host header.";
    Err(Problem::new(StatusCode::BAD_REQUEST, "host", detail))
}

/// Splits `NAME[:PORT]` into the name, in lowercase and without a final dot, and the port. Returns
/// `None` if the text is malformed or has a user name.
fn split_authority(authority: &str) -> Option<(String, Option<u16>)> {
    if authority.contains('@') {
        return None;
    }
    let parsed = authority.parse::<Authority>().ok()?;
    let name = normal(parsed.host());

    // The port is parsed here, because `Authority::port` does not distinguish an invalid port from
    // a missing one.
    let after_name = authority.strip_prefix(parsed.host())?;
    if after_name.is_empty() || after_name == ":" {
        return Some((name, None));
    }
    let digits = after_name.strip_prefix(':')?;
    // `u16::from_str` would accept a sign.
    if digits.starts_with('+') {
        return None;
    }
    Some((name, Some(digits.parse().ok()?)))
}

/// Normalizes a host name: converts it to lowercase, and removes a final dot.
pub fn normal(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

/// Both guards, in the application's data for [`keep_out`].
#[derive(Debug, Clone, Default)]
pub struct Guards {
    /// The allowed names of this process.
    pub hosts: Hosts,
    /// The allowed pages.
    pub origins: Origins,
}

impl Guards {
    /// Refuses a request whose host or origin is not allowed.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        self.hosts.check(request)?;
        self.origins.check(request)
    }
}

/// Middleware: refuses requests that the application's [`Guards`] do not allow.
pub async fn keep_out<B: MessageBody + 'static>(
    guards: Data<Guards>,
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, Error> {
    match guards.check(request.head()) {
        Ok(()) => Ok(next.call(request).await?.map_into_left_body()),
        Err(problem) => Ok(request.error_response(problem).map_into_right_body()),
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn addresses_localhost_and_listed_names_are_hosts() {
        let hosts = Hosts::new(["Node.Example".to_owned()]);
        for host in [
            "127.0.0.1",
            "127.0.0.1:7701",
            "[::1]:7701",
            "[::1]",
            "localhost",
            "LOCALHOST:1",
            "localhost.",
            "node.example:80",
        ] {
            assert!(hosts.allow(host), "{host}");
        }
    }

    #[test]
    fn other_names_and_nonsense_are_no_hosts() {
        let hosts = Hosts::default();
        for host in [
            "",
            "evil.example",
            "127.0.0.1.evil.example",
            "localhost.evil",
            "a@localhost",
            "[::1",
            "localhost:99999",
            "127.1",
            "a b",
        ] {
            assert!(!hosts.allow(host), "{host}");
        }
    }

    #[test]
    fn a_page_may_change_what_is_its_own() {
        let origins = Origins::new(["https://app.example/".to_owned()]);
        for (origin, host) in [
            ("http://127.0.0.1:7701", "127.0.0.1:7701"),
            ("http://node.example", "node.example"),
            ("https://node.example", "node.example:443"),
            ("https://node.example", "node.example"),
            ("https://app.example", "node.example"),
        ] {
            assert!(origins.allow(origin, host), "{origin} {host}");
        }
    }

    #[test]
    fn a_browser_that_calls_the_page_our_own_is_believed_whatever_a_proxy_made_of_the_host() {
        let check = |site: &str| {
            let request = TestRequest::post()
                .insert_header(("host", "127.0.0.1:7701"))
                .insert_header(("origin", "https://files.example"));
            Origins::default()
                .check(
                    request
                        .insert_header(("sec-fetch-site", site))
                        .to_srv_request()
                        .head(),
                )
                .is_ok()
        };
        assert!(check("same-origin") && !check("same-site") && !check("cross-site"));
    }

    #[test]
    fn a_page_may_not_change_what_is_anothers() {
        for (origin, host) in [
            ("null", "127.0.0.1:7701"),
            ("http://127.0.0.1:7702", "127.0.0.1:7701"),
            ("http://evil.example", "127.0.0.1"),
            ("file://127.0.0.1:7701", "127.0.0.1:7701"),
            ("", ""),
        ] {
            assert!(!Origins::default().allow(origin, host), "{origin} {host}");
        }
    }

    #[test]
    fn a_url_that_is_more_or_less_than_an_origin_is_foreign() {
        let origins = Origins::default();
        assert!(origins.allow("http://a.test", "a.test"));
        for origin in ["a.test", "http://a.test/", "http://b@a.test", "ws://a.test"] {
            assert!(!origins.allow(origin, "a.test"), "{origin}");
        }
    }
}
