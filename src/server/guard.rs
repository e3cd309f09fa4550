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

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;

use actix_web::Error;
use actix_web::body::{EitherBody, MessageBody};
use actix_web::dev::{RequestHead, ServiceRequest, ServiceResponse};
use actix_web::http::uri::Authority;
use actix_web::http::{StatusCode, Version, header};
use actix_web::middleware::Next;
use actix_web::web::Data;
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

    /// Whether `host`, an authority as `Host` carries it, is allowed.
    pub fn allow(&self, host: &str) -> bool {
        // Most requests name an IPv4 address, which needs no further parsing.
        if host.parse::<SocketAddrV4>().is_ok() {
            return true;
        }
        let Some((name, _)) = split(host) else {
            return false;
        };
        let address = name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'));
        match address {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => {
                name.parse::<Ipv4Addr>().is_ok()
                    || name == "localhost"
                    || self.0.read().contains(&name)
            }
        }
    }

    /// The labels in front of an allowed name, unless `host` is allowed itself.
    pub fn subdomain(&self, host: &str) -> Option<String> {
        let (name, _) = split(host).filter(|_| !self.allow(host))?;
        let names = self.0.read();
        let bases = names.iter().map(String::as_str).chain(["localhost"]);
        bases
            .filter_map(|base| name.strip_suffix(base)?.strip_suffix('.'))
            .min_by_key(|labels| labels.len())
            .map(str::to_owned)
    }

    /// Refuses a request for another host with 421, and one that names no valid host with 400.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        if self.allow(host(request)?) {
            return Ok(());
        }
        let name = valid_name(request)?;
        Err(misdirected(format!(
            "This node does not accept requests for the host name \"{name:.80}\". Use the node's \
             IP address, or allow the name with --host."
        )))
    }

    /// The host name of a request, if a site could get it. No site can get an allowed name,
    /// `BUCKET.name`, or a name without a dot, such as that of a container.
    pub fn unreserved_name(&self, request: &RequestHead) -> Option<String> {
        let host = host(request).ok()?;
        if self.allow(host) || self.subdomain(host).is_some() {
            return None;
        }
        host_name(request).filter(|name| name.contains('.'))
    }
}

/// The refusal of a request because of its host name.
pub fn misdirected(detail: String) -> Problem {
    Problem::new(StatusCode::MISDIRECTED_REQUEST, "host", detail)
}

/// The origins whose pages may change things here, besides our own.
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

    /// Whether a page of `origin` may change things at `host`.
    pub fn allow(&self, origin: &str, host: &str) -> bool {
        if self
            .0
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(origin))
        {
            return true;
        }
        // A proxy in front of us may speak TLS, so the origin decides about the scheme.
        let (authority, port) = match (
            origin.strip_prefix("http://"),
            origin.strip_prefix("https://"),
        ) {
            (Some(authority), _) => (authority, 80),
            (None, Some(authority)) => (authority, 443),
            (None, None) => return false,
        };
        let with_port =
            |authority| split(authority).map(|(name, given)| (name, given.unwrap_or(port)));
        with_port(authority).is_some_and(|own| with_port(host) == Some(own))
    }

    /// Refuses a change that a page of another origin sends, with 403.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        if request.method.is_safe() {
            return Ok(());
        }
        let Some(origin) = request.headers.get(header::ORIGIN) else {
            return Ok(());
        };
        if request
            .headers
            .get("sec-fetch-site")
            .is_some_and(|site| site == "same-origin")
        {
            return Ok(());
        }
        let host = host(request)?;
        if origin.to_str().is_ok_and(|origin| self.allow(origin, host)) {
            return Ok(());
        }
        let detail = "Cross-origin writes are not allowed. If the console is behind a proxy, set \
                      --public-url; to allow another site, set --allow-origin.";
        Err(Problem::new(StatusCode::FORBIDDEN, "origin", detail))
    }
}

/// Refuses a request that names no valid host and port, with 400.
pub fn check_host(request: &RequestHead) -> Result<(), Problem> {
    // Most requests name an IPv4 address, which needs no further parsing.
    if host(request)?.parse::<SocketAddrV4>().is_ok() {
        Ok(())
    } else {
        valid_name(request).map(drop)
    }
}

/// The name that a request is for, in lower case and without a port; `None` if [`check_host`]
/// refuses the request.
pub fn host_name(request: &RequestHead) -> Option<String> {
    valid_name(request).ok()
}

fn valid_name(request: &RequestHead) -> Result<String, Problem> {
    let invalid = || {
        Problem::new(
            StatusCode::BAD_REQUEST,
            "host",
            "Host must be a host name or an address. Its port is a number up to 65535.",
        )
    };
    split(host(request)?)
        .map(|(name, _)| name)
        .ok_or_else(invalid)
}

/// The port that a request names beside its [`host_name`], if it names one.
pub fn host_port(request: &RequestHead) -> Option<u16> {
    split(host(request).ok()?)?.1
}

/// The authority that a request is for: from its target if that is absolute (RFC 9112 section
/// 3.2.2), else from `Host`.
fn host(request: &RequestHead) -> Result<&str, Problem> {
    if let Some(authority) = request.uri.authority() {
        return Ok(authority.as_str());
    }
    let mut hosts = request.headers.get_all(header::HOST);
    match (
        hosts.next().and_then(|host| host.to_str().ok()),
        hosts.next(),
    ) {
        (Some(host), None) => Ok(host),
        // HTTP/1.0 does not require `Host`, and the health checks of proxies send none. Browsers
        // always do.
        (None, None)
            if request.version < Version::HTTP_11
                && !request.headers.contains_key(header::HOST) =>
        {
            Ok("localhost")
        }
        _ => Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "host",
            "The request must have exactly one valid Host header.",
        )),
    }
}

/// The name, in lower case and without a final dot, and the port.
fn split(authority: &str) -> Option<(String, Option<u16>)> {
    if authority.contains('@') {
        return None;
    }
    let parsed = authority.parse::<Authority>().ok()?;
    // `Authority::port` returns `None` for an invalid port, which has to be refused here.
    let port = match authority.strip_prefix(parsed.host())? {
        "" | ":" => None,
        rest => Some(
            rest.strip_prefix(':')
                .filter(|port| !port.starts_with('+'))?
                .parse()
                .ok()?,
        ),
    };
    Some((normal(parsed.host()), port))
}

/// A host name in lowercase, and without a final dot.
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
    /// Refuses a request that one of them does not allow.
    pub fn check(&self, request: &RequestHead) -> Result<(), Problem> {
        self.hosts
            .check(request)
            .and_then(|()| self.origins.check(request))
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
}
