//! Opens connections to other nodes, authenticated with mutual TLS (mTLS).
//!
//! 1. Nothing is sent until mutual TLS has authenticated the expected node.
//! 2. Pooled connections are keyed by the ids of both nodes as well as the address, so a connection
//!    is never reused for a different node.
//! 3. A connection to a hidden node takes whichever path gets through first ([`crate::relays`]).

use std::io;
use std::sync::Arc;

use actix_rt::net::TcpStream;
use actix_service::{Service, fn_service};
use actix_tls::connect::{self, ConnectError, ConnectInfo, Connection, ConnectorService};
use awc::http::Uri;
use futures_util::future::select_ok;
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_platform::tls::{self, OwnKey};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use rustls::pki_types::ServerName;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use crate::relays::{self, Path, Plan, RelayRequest, Routes};

/// Another node than the expected one has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("node {0} responded instead of the expected node")]
pub(super) struct AnotherNode(pub(super) NodeId);

/// The URL of a path at a node. A client keeps connections by this URL up to the path. So it names
/// both ends: `from`, because this node can take a new key, and the key of `to`, if the caller
/// knows who should answer.
pub(super) fn url(from: NodeId, to: &Target, path: &str) -> String {
    let key = to.key.map_or(String::new(), |key| key.to_string());
    format!("http://{from}:{key}@{}{path}", authority(&to.address))
}

/// The host and the port of a base URL. Its scheme says how clients connect. Nodes have their own
/// TLS, whose connector stands in the place of plain HTTP.
fn authority(address: &str) -> String {
    let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.ends_with(']'));
    [
        authority,
        if scheme == "https" && !has_port {
            ":443"
        } else {
            ""
        },
    ]
    .concat()
}

/// The node that a URL made by [`url`] expects.
fn expected(url: &Uri) -> Option<NodeId> {
    url.authority()?
        .as_str()
        .split_once('@')?
        .0
        .split_once(':')?
        .1
        .parse()
        .ok()
}

/// Opens connections with this node's key.
#[derive(Clone)]
pub(crate) struct Dialer {
    tcp: ConnectorService,
    to_nodes: TlsConnector,
    to_relays: TlsConnector,
    routes: Routes,
}

impl Dialer {
    pub(crate) fn new(own: &OwnKey, routes: Routes) -> Self {
        let mut to_relays = own.client();
        to_relays.alpn_protocols = vec![relays::PROTOCOL.to_vec()];
        let [to_nodes, to_relays] =
            [own.client(), to_relays].map(|config| TlsConnector::from(Arc::new(config)));
        Self {
            tcp: connect::Connector::default().service(),
            to_nodes,
            to_relays,
            routes,
        }
    }

    /// Connects to the nodes of URLs made by [`url`]. If another node answers in place of one
    /// without relays, the error holds [`AnotherNode`].
    pub(super) fn connector(
        self,
    ) -> impl Service<ConnectInfo<Uri>, Response = Connection<Uri, Stream>, Error = ConnectError> + Clone
    {
        fn_service(move |to: ConnectInfo<Uri>| {
            let dialer = self.clone();
            let url = to.request().clone();
            Box::pin(async move {
                let stream =
                    match expected(&url).and_then(|key| Some((key, dialer.routes.plan(key)?))) {
                        Some((key, plan)) => dialer.race(&url, key, plan).await,
                        None => {
                            dialer
                                .direct(&dialer.to_nodes, url.clone(), expected(&url))
                                .await
                        }
                    };
                stream
                    .map(|stream| Connection::new(url, stream))
                    .map_err(ConnectError::Io)
            })
        })
    }

    /// Opens a connection to a relay, and sends a request.
    pub(crate) async fn ask_relay(
        &self,
        relay: &Target,
        request: RelayRequest,
    ) -> io::Result<TcpStream> {
        let url = format!("http://{}", authority(&relay.address))
            .parse()
            .map_err(io::Error::other)?;
        request
            .send(self.direct(&self.to_relays, url, relay.key).await?)
            .await
    }

    async fn direct(
        &self,
        tls: &TlsConnector,
        url: Uri,
        expected: Option<NodeId>,
    ) -> io::Result<Stream> {
        if self.routes.uplink.is_cut() {
            return Err(io::ErrorKind::NetworkUnreachable.into());
        }
        let (tcp, _) = self
            .tcp
            .call(ConnectInfo::new(url))
            .await
            .map_err(|error| io::Error::other(error.to_string()))?
            .into_parts();
        // Nagle's algorithm would hold a request back until the end of the handshake is
        // acknowledged.
        tcp.set_nodelay(true)?;
        secure(tls, tcp, expected).await
    }

    /// Tries all paths to a hidden node, and remembers the one that got through.
    async fn race(
        &self,
        url: &Uri,
        key: NodeId,
        Plan {
            first,
            head_start,
            others,
        }: Plan,
    ) -> io::Result<Stream> {
        let attempt = |path| Box::pin(self.attempt(url, key, path));
        let mut first = attempt(first);
        let ended = timeout(head_start, &mut first).await;
        let running = ended.is_err().then_some(first);
        if let Ok(Ok(stream)) = ended {
            return Ok(stream);
        }
        let mut attempts = running
            .into_iter()
            .chain(others.into_iter().map(attempt))
            .peekable();
        // The last error may be `AnotherNode`, which says nothing about a hidden node.
        let no_path = || {
            io::Error::new(
                io::ErrorKind::HostUnreachable,
                "the node answers neither directly nor through a relay",
            )
        };
        attempts.peek().ok_or_else(no_path)?;
        select_ok(attempts)
            .await
            .map(|(stream, _)| stream)
            .map_err(|_| no_path())
    }

    async fn attempt(&self, url: &Uri, key: NodeId, path: Path) -> io::Result<Stream> {
        let begun = Instant::now();
        let stream = match &path {
            Path::Direct => self.direct(&self.to_nodes, url.clone(), Some(key)).await?,
            Path::Relay(relay) => {
                secure(
                    &self.to_nodes,
                    self.ask_relay(relay, RelayRequest::Connect(key)).await?,
                    Some(key),
                )
                .await?
            }
            Path::Standby => {
                secure(
                    &self.to_nodes,
                    self.routes.standbys.take(key).await?,
                    Some(key),
                )
                .await?
            }
        };
        self.routes.on_connected(key, path, begun.elapsed());
        Ok(stream)
    }
}

/// Runs the TLS handshake, and checks who has answered.
async fn secure(
    tls: &TlsConnector,
    tcp: TcpStream,
    expected: Option<NodeId>,
) -> io::Result<Stream> {
    // There is no name to check: the key tells who answers.
    let nobody = ServerName::try_from("node").map_err(io::Error::other)?;
    let stream = Stream::Tls(Box::new(tls.connect(nobody, tcp).await?.into()));
    match (expected, tls::peer(&stream)) {
        (Some(expected), Some(found)) if expected != found => {
            Err(io::Error::other(AnotherNode(found)))
        }
        _ => Ok(stream),
    }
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
            let url = url(from, &Target::new(Some(to), address.into()), "/x");
            assert_eq!(url, format!("http://{from}:{to}@{authority}/x"));
            assert_eq!(expected(&url.parse().unwrap()), Some(to));
        }
        assert_eq!(
            expected(
                &url(from, &Target::new(None, "http://a:1".into()), "/x")
                    .parse()
                    .unwrap()
            ),
            None
        );
    }
}
