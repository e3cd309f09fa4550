//! Opens connections to other nodes, authenticated with mutual TLS (mTLS).
//!
//! 1. Nothing is sent until mutual TLS has authenticated the expected node.
//! 2. Pooled connections are keyed by the ids of both nodes as well as the address, so a connection is never reused for
//!    a different node.

use std::io;
use std::sync::Arc;

use actix_service::{Service, fn_service};
use actix_tls::connect::{self, ConnectError, ConnectInfo, Connection};
use awc::http::Uri;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_server::stream::Stream;
use gossip_cdn_server::tls::{self, OwnKey};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

/// Another node than the expected one has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("node {0} responded instead of the expected node")]
pub(super) struct AnotherNode(pub(super) NodeId);

/// The URL of a path at a node. A client keeps connections by this URL up to the path. So it names both ends: `from`,
/// because this node can take a new key, and `to`, if the caller knows who should answer.
pub(super) fn url(from: NodeId, to: Option<NodeId>, address: &str, path: &str) -> String {
    // The scheme says how clients speak. Nodes have their own TLS, whose connector stands in the place of plain HTTP.
    let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let port = if scheme == "https" && !has_port { ":443" } else { "" };
    let to = to.map_or(String::new(), |to| to.to_string());
    format!("http://{from}:{to}@{authority}{port}{path}")
}

/// The node that a URL made by [`url`] expects.
fn expected(url: &Uri) -> Option<NodeId> {
    url.authority()?.as_str().split_once('@')?.0.split_once(':')?.1.parse().ok()
}

/// Connects to the nodes of URLs made by [`url`]. If another node answers, the error holds [`AnotherNode`].
pub(super) fn connector(
    own: &OwnKey,
) -> impl Service<ConnectInfo<Uri>, Response = Connection<Uri, Stream>, Error = ConnectError> + Clone + use<> {
    let (tcp, secure) = (connect::Connector::default().service(), TlsConnector::from(Arc::new(own.client())));
    fn_service(move |to: ConnectInfo<Uri>| {
        let (connecting, secure) = (tcp.call(to), secure.clone());
        async move {
            let (tcp, url) = connecting.await?.into_parts();
            // There is no name to check: the key tells who answers.
            let nobody = ServerName::try_from("node").map_err(io::Error::other).map_err(ConnectError::Io)?;
            let stream = Stream::Tls(Box::new(secure.connect(nobody, tcp).await.map_err(ConnectError::Io)?.into()));
            match (expected(&url), tls::peer(&stream)) {
                (Some(expected), Some(found)) if expected != found => Err(ConnectError::Io(io::Error::other(AnotherNode(found)))),
                _ => Ok(Connection::new(url, stream)),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_both_ends() {
        let [from, to] = [1, 2].map(|key| NodeId::from_public_key(&[key; 32]));
        for (address, authority) in [
            ("http://10.0.0.1:7701", "10.0.0.1:7701"),
            ("https://a.example", "a.example:443"),
            ("https://[::1]", "[::1]:443"),
            ("http://[::1]:1", "[::1]:1"),
        ] {
            let url = url(from, Some(to), address, "/x");
            assert_eq!(url, format!("http://{from}:{to}@{authority}/x"));
            assert_eq!(expected(&url.parse().unwrap()), Some(to));
        }
        assert_eq!(expected(&url(from, None, "http://a:1", "/x").parse().unwrap()), None);
    }
}
