//! Determines whether a request came from the local machine, and whether it crossed a network
//! unencrypted.

use std::net::{IpAddr, SocketAddr};

use actix_web::HttpRequest;
use actix_web::dev::Extensions;
use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::stream::Stream;

use crate::request::proxies::scheme_of;
pub use crate::request::proxies::{AddressRange, TrustedProxies, UntrustedProxies};
use crate::request::sender_of;

/// Marks a connection that uses TLS.
#[derive(Debug, Clone, Copy)]
pub struct Encrypted;

/// Marks a connection that comes from a loopback address, or whose ends have the same IP address.
#[derive(Debug, Clone, Copy)]
struct FromHere;

/// What the connection and the proxy headers reveal about a client.
#[derive(Debug, Clone, Copy)]
pub struct Transport {
    /// The connection comes from this machine. This proves little, because it may come from a proxy
    /// or a tunnel.
    pub looks_local: bool,
    /// The address from which the request crossed a network unencrypted, if it did.
    pub plain_from: Option<IpAddr>,
}

impl Transport {
    /// Examines a request whose connection went through [`on_connect`].
    pub fn of(request: &HttpRequest) -> Self {
        Self {
            looks_local: request.conn_data::<FromHere>().is_some(),
            plain_from: plain_from(request),
        }
    }
}

/// Returns whether the client has used HTTPS: on its connection to a trusted proxy if that proxy
/// says so, and otherwise on this connection.
pub fn is_https(request: &HttpRequest) -> bool {
    // The client's address differs from the peer's only behind a trusted proxy.
    let client = sender_of(request).address;
    let is_proxied = request
        .peer_addr()
        .is_some_and(|peer| peer.ip().to_canonical() != client.to_canonical());
    if is_proxied && let Some(scheme) = scheme_of(request.headers(), client) {
        return scheme == "https";
    }
    request.conn_data::<Encrypted>().is_some()
}

/// Notes whether a new connection is encrypted, and whether it comes from this machine.
pub fn on_connect(connection: &Stream, data: &mut Extensions) {
    if connection.tls().is_some() {
        data.insert(Encrypted);
    }
    if let Ok(local) = connection.socket().local_addr()
        && let Ok(peer) = connection.socket().peer_addr()
        && (local.ip() == peer.ip() || peer.ip().is_loopback())
    {
        data.insert(FromHere);
    }
}

/// Returns the address from which a request crossed a network unencrypted, to this node or to a
/// proxy in front of it. If both happened, a public address is preferred.
fn plain_from(request: &HttpRequest) -> Option<IpAddr> {
    let is_remote = |ip: &IpAddr| !ip.to_canonical().is_loopback();
    let peer = plain_to_node(request).filter(is_remote);
    // The proxy's headers are believed whoever sent them: a forged one can only make a request look
    // less secure.
    let client = plain_to_proxy(request).filter(is_remote);
    match (peer, client) {
        (Some(peer), Some(client)) if is_private(peer) && !is_private(client) => Some(client),
        (Some(peer), _) => Some(peer),
        (None, client) => client,
    }
}

/// Returns the address of the peer, if its connection is unencrypted and comes from another
/// machine.
fn plain_to_node(request: &HttpRequest) -> Option<IpAddr> {
    if request.conn_data::<Encrypted>().is_some() || request.conn_data::<FromHere>().is_some() {
        return None;
    }
    Some(request.peer_addr()?.ip())
}

/// Returns the address of the client, if a proxy says that the client used plain HTTP.
fn plain_to_proxy(request: &HttpRequest) -> Option<IpAddr> {
    // Without these headers, actix-web would report a default scheme, which proves nothing.
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let names_scheme = header("x-forwarded-proto").is_some()
        || header("forwarded").is_some_and(|text| text.contains("proto="));
    if !names_scheme {
        return None;
    }

    let info = request.connection_info();
    if info.scheme() != "http" {
        return None;
    }
    let client = info.realip_remote_addr()?;
    match client.parse::<SocketAddr>() {
        Ok(with_port) => Some(with_port.ip()),
        Err(_) => client.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header;
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn no_header_makes_a_public_address_private() {
        let private = |peer: &str, forwarded: &str| {
            let request = TestRequest::get().peer_addr(SocketAddr::new(peer.parse().unwrap(), 1));
            plain_from(
                &request
                    .insert_header((header::FORWARDED, forwarded))
                    .to_http_request(),
            )
            .map(is_private)
        };
        for peer in ["10.0.0.1", "100.64.0.1", "fd00::1", "::ffff:192.168.0.1"] {
            assert_eq!(
                (
                    private(peer, ""),
                    private(peer, "for=203.0.113.7;proto=http")
                ),
                (Some(true), Some(false)),
                "{peer}"
            );
        }
        for forwarded in ["", "for=10.0.0.1;proto=http", "proto=https"] {
            assert_eq!(
                (
                    private("203.0.113.7", forwarded),
                    private("2001:db8::1", forwarded)
                ),
                (Some(false), Some(false))
            );
        }
        assert_eq!(private("127.0.0.1", "for=203.0.113.7;proto=https"), None);
    }
}
