//! The way that a request came: from this machine or from afar, encrypted or not.

use std::net::{IpAddr, SocketAddr};

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderName};
use gossip_cdn_server::stream::Stream;

use crate::http::Context;
use crate::http::links::Encrypted;

/// The client is on the machine of this node. Both ends of such a connection have the same address.
#[derive(Debug, Clone, Copy)]
pub(in crate::http) struct FromHere;

impl FromHere {
    /// Looks at the ends of a connection.
    pub(in crate::http) fn of(connection: &Stream) -> Option<Self> {
        let (ours, theirs) = (connection.tcp().local_addr().ok()?, connection.tcp().peer_addr().ok()?);
        (ours.ip() == theirs.ip()).then_some(Self)
    }
}

/// Whether the connection comes from this machine, and no header says that it comes through a proxy. This proves little,
/// because many proxies add no such header.
pub(in crate::http) fn looks_local(request: &HttpRequest) -> bool {
    let of_proxy = |name: &HeaderName| {
        [header::FORWARDED, header::VIA].contains(name)
            || ["x-forwarded-", "x-real-ip"].iter().any(|start| name.as_str().starts_with(start))
    };
    request.conn_data::<FromHere>().is_some() && !request.headers().keys().any(of_proxy)
}

/// Whether this node takes a token that came this way. Counts those that others could read, and warns of the first.
pub(super) fn may_carry_tokens(request: &HttpRequest, context: &Context) -> bool {
    let Some(from) = plain_from(request) else { return true };
    if context.plain_tokens.inc() == 0 {
        tracing::warn!(%from, "a client sent its token by plain HTTP, where others can read it: give the node a certificate, and use https://");
    }
    context.settings.plain_tokens || is_private(from)
}

/// The address from which a request crossed a network unencrypted, as far as this node can tell.
fn plain_from(request: &HttpRequest) -> Option<IpAddr> {
    let is_safe = request.conn_data::<Encrypted>().is_some() || request.conn_data::<FromHere>().is_some();
    let peer = request.peer_addr().map(|peer| peer.ip()).filter(|_| !is_safe);
    // A header can make the answer stricter, and never milder, so it does not matter who sent it.
    [peer, plain_to_proxy(request)].into_iter().flatten().filter(|ip| !ip.to_canonical().is_loopback()).min_by_key(|ip| is_private(*ip))
}

/// The address of the client, if a proxy says that the client spoke plain HTTP to it.
fn plain_to_proxy(request: &HttpRequest) -> Option<IpAddr> {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    text("x-forwarded-proto").or_else(|| text("forwarded").filter(|text| text.contains("proto=")))?;
    let seen = request.connection_info();
    let client = seen.realip_remote_addr().filter(|_| seen.scheme() == "http")?;
    client.parse().or_else(|_| client.parse().map(|address: SocketAddr| address.ip())).ok()
}

/// Whether the Internet does not route an address.
fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // Virtual private networks use 100.64.0.0/10 (RFC 6598).
        IpAddr::V4(ip) => ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn no_header_makes_a_public_address_private() {
        let private = |peer: &str, forwarded: &str| {
            let request = TestRequest::get().peer_addr(SocketAddr::new(peer.parse().unwrap(), 1));
            plain_from(&request.insert_header((header::FORWARDED, forwarded)).to_http_request()).map(is_private)
        };
        for peer in ["10.0.0.1", "100.64.0.1", "fd00::1", "::ffff:192.168.0.1"] {
            assert_eq!((private(peer, ""), private(peer, "for=203.0.113.7;proto=http")), (Some(true), Some(false)), "{peer}");
        }
        for forwarded in ["", "for=10.0.0.1;proto=http", "proto=https"] {
            assert_eq!((private("203.0.113.7", forwarded), private("2001:db8::1", forwarded)), (Some(false), Some(false)));
        }
        assert_eq!(private("127.0.0.1", "for=203.0.113.7;proto=https"), None);
    }
}
