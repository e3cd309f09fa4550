//! Opens the connections that carry an access key, and closes those that could leak it.
//!
//! Both checks apply to each new connection before its first request, so it does not matter if a
//! host name resolves to another address, or another process takes over the port, while a command
//! runs.

use std::cell::OnceCell;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use gossip_cdn_model::NodeId;
use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::admin_key;
use gossip_cdn_platform::http::{ConnectError, Connector, connect};
use gossip_cdn_platform::stream::{BufferedSocket, Stream};
use gossip_cdn_platform::tls::{self, OwnKey};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

/// The fingerprint of the TLS key that a node must prove. If the cell is empty, the first
/// connection sets it.
pub type ExpectedFingerprint = Rc<OnceCell<NodeId>>;

/// Why a connection was closed before the key was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsafe {
    #[error(
        "the address is public, and plain HTTP would let others read the secret; use https://, or \
         a tunnel such as ssh -L"
    )]
    Plain,
    #[error(
        "the server is not the node that wrote this admin key; use the admin-key file in that \
         server's own data folder"
    )]
    AnotherNode,
    #[error(
        "the server did not prove that it is the node that wrote this admin key ({0}); an admin \
         key does not work through an HTTP proxy, so connect to the node directly, or use another \
         key"
    )]
    Unproven(io::Error),
}

impl From<Unsafe> for ConnectError {
    fn from(why: Unsafe) -> Self {
        Self::Io(io::Error::other(why))
    }
}

/// Returns a connector without encryption, which connects only to this machine or to a private
/// network.
pub fn private() -> Connector {
    Connector::new(async |url| {
        let socket = connect(url).await?;
        let ours = socket.local_addr().map_err(ConnectError::Io)?.ip();
        let theirs = socket.peer_addr().map_err(ConnectError::Io)?.ip();
        if is_near(ours, theirs) {
            Ok(Stream::Plain(socket.into()))
        } else {
            Err(ConnectError::from(Unsafe::Plain))
        }
    })
}

/// Returns whether a connection between these addresses stays on this machine or in a private
/// network.
fn is_near(ours: IpAddr, theirs: IpAddr) -> bool {
    ours == theirs || theirs.to_canonical().is_loopback() || is_private(theirs)
}

/// Returns a connector that uses the nodes' mutual TLS, and connects only to the node whose key has
/// the `expected` fingerprint.
///
/// Mutual TLS requires a key of the client too, so one is derived from `seed`. It grants no rights.
///
/// If `expected` is still empty, the first connection stores the fingerprint of its server there.
pub fn verified(expected: ExpectedFingerprint, seed: [u8; 32]) -> Connector {
    let mut config = OwnKey::new(move || seed).client();
    config.alpn_protocols = vec![admin_key::PROTOCOL.to_vec()];
    let tls_connector = TlsConnector::from(Arc::new(config));

    Connector::new(async move |url| {
        let socket = connect(url).await?;
        // Otherwise the first request waits for the acknowledgement of the handshake's last
        // message.
        socket.set_nodelay().map_err(ConnectError::Io)?;

        // The handshake needs a server name, but only the fingerprint is checked.
        let server_name = ServerName::from(socket.peer_addr().map_err(ConnectError::Io)?.ip());
        let secured = tls_connector
            .connect(server_name, BufferedSocket::from(socket))
            .await
            .map_err(Unsafe::Unproven)?;
        let stream = Stream::Tls(Box::new(secured.into()));
        match tls::peer(&stream) {
            Some(actual) if *expected.get_or_init(|| actual) == actual => Ok(stream),
            Some(_) | None => Err(ConnectError::from(Unsafe::AnotherNode)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_may_carry_a_key_to_a_public_address_only_if_that_is_this_machine() {
        let is_near = |theirs: &str| is_near([203, 0, 113, 1].into(), theirs.parse().unwrap());
        assert_eq!(
            ["127.0.0.2", "10.0.0.2", "fd00::2", "203.0.113.1"].map(is_near),
            [true; 4]
        );
        assert_eq!(["203.0.113.2", "2001:db8::2"].map(is_near), [false; 2]);
    }
}
