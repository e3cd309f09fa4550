//! Determines whether a request came from the local machine, and whether it crossed a network
//! unencrypted.

mod proxies;

use std::net::{IpAddr, SocketAddr};

use actix_web::HttpRequest;
use actix_web::dev::Extensions;
use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::stream::Stream;

pub use self::proxies::{AddressRange, TrustedProxies};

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

/// Whether the client has used HTTPS: on this connection, or on that to a trusted proxy.
pub fn is_https(request: &HttpRequest) -> bool {
    let client = crate::request::sender_of(request).address;
    let is_proxied = request
        .peer_addr()
        .is_some_and(|peer| peer.ip().to_canonical() != client.to_canonical());
    let forwarded = proxies::scheme_of(request.headers(), client).filter(|_| is_proxied);
    forwarded.map_or(request.conn_data::<Encrypted>().is_some(), |scheme| {
        scheme == "https"
    })
}

/// Notes whether a new connection is encrypted, and whether it comes from this machine.
pub fn on_connect(connection: &Stream, data: &mut Extensions) {
    if connection.tls().is_some() {
        data.insert(Encrypted);
    }
    if let (Ok(ours), Ok(theirs)) = (connection.tcp().local_addr(), connection.tcp().peer_addr())
        && (ours.ip() == theirs.ip() || theirs.ip().is_loopback())
    {
        data.insert(FromHere);
    }
}

/// The address from which a request crossed a network unencrypted, as far as this node can tell.
fn plain_from(request: &HttpRequest) -> Option<IpAddr> {
    let is_safe =
        request.conn_data::<Encrypted>().is_some() || request.conn_data::<FromHere>().is_some();
    let peer = request
        .peer_addr()
        .map(|peer| peer.ip())
        .filter(|_| !is_safe);
    // A header can make the answer stricter, and never more lenient, so it does not matter who sent
    // it.
    [peer, plain_to_proxy(request)]
        .into_iter()
        .flatten()
        .filter(|ip| !ip.to_canonical().is_loopback())
        .min_by_key(|ip| is_private(*ip))
}

/// The address of the client, if a proxy says that the client used plain HTTP.
fn plain_to_proxy(request: &HttpRequest) -> Option<IpAddr> {
    let text = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    text("x-forwarded-proto")
        .or_else(|| text("forwarded").filter(|text| text.contains("proto=")))?;
    let seen = request.connection_info();
    let client = seen
        .realip_remote_addr()
        .filter(|_| seen.scheme() == "http")?;
    client
        .parse()
        .or_else(|_| client.parse().map(|address: SocketAddr| address.ip()))
        .ok()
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
