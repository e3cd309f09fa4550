//! The two places where a server meets relays: connections to its listener that are not for HTTP,
//! and connections for HTTP that do not come from its listener.

use std::sync::Arc;

use gossip_cdn_platform::net::{DetachedSocket, Socket};
use gossip_cdn_platform::stream::Stream;
use rustls::ServerConfig;
use tokio::sync::{Mutex, mpsc};

/// Marks a connection that has come through a relay. Its peer address is that of the relay.
#[derive(Debug, Clone, Copy)]
pub struct Relayed;

/// How a server takes part in relaying.
#[derive(Clone)]
pub struct Tunnels {
    /// A connection that agrees on this TLS application protocol (ALPN) goes to `relay`.
    pub protocol: &'static [u8],
    /// Takes over such a connection. It is called on a worker thread, and may spawn a local task.
    pub relay: Arc<dyn Fn(Stream) + Send + Sync>,
    /// Connections that this node has opened to its relays, and on which a caller has arrived. The
    /// workers take turns.
    pub relayed: Arc<Mutex<mpsc::Receiver<DetachedSocket>>>,
    /// The TLS configuration between nodes. Relayed connections can use no other.
    pub for_nodes: Arc<ServerConfig>,
}

impl Tunnels {
    /// Returns whether the client has chosen the relay's protocol instead of HTTP.
    pub(super) fn is_for_relay(&self, stream: &Stream) -> bool {
        stream
            .tls()
            .is_some_and(|tls| tls.alpn_protocol() == Some(self.protocol))
    }

    /// Waits for the next relayed connection that falls to this worker. Returns `None` when no more
    /// can arrive.
    pub(super) async fn next_relayed(&self) -> Option<Socket> {
        loop {
            let detached = self.relayed.lock().await.recv().await?;
            match detached.attach() {
                Ok(socket) => return Some(socket),
                Err(error) => tracing::debug!("cannot serve a relayed connection: {error}"),
            }
        }
    }
}
