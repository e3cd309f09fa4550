//! Lets a test impersonate a node using plain HTTP.
//!
//! Nodes authenticate each other with mutual TLS. A [`Voice`] holds a node key, either a new one or
//! that of a real node, and adds TLS to connections in both directions.

use std::io::{self, Read as _, Write as _};
use std::sync::Arc;

use gossip_cdn_model::{NodeId, PublicKey};
use gossip_cdn_platform::net::Socket;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::{block_on, thread};
use rustls::pki_types::ServerName;
use tokio::io::copy_bidirectional;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Node;

/// The key of a node.
#[derive(Debug, Clone)]
pub struct Voice {
    key: OwnKey,
    /// Its public half.
    pub public: PublicKey,
    /// The node's id.
    pub id: NodeId,
}

impl Voice {
    /// The key with this Ed25519 seed.
    pub fn new(seed: [u8; 32]) -> Self {
        let key = OwnKey::new(move || seed);
        let public = key.public().unwrap();
        Self {
            key,
            public,
            id: NodeId::from_public_key(&public.0),
        }
    }

    /// A base URL of plain HTTP for whoever speaks to `node` with this key.
    pub fn to(&self, node: &Node) -> String {
        let authority = node.server.authority().to_owned();
        self.towards(move || TcpStream::connect(&authority))
    }

    /// A base URL of plain HTTP for speaking with this key to the node to which `connect` leads.
    pub fn towards<S: Into<TcpStream>>(
        &self,
        connect: impl Fn() -> io::Result<S> + Clone + Send + 'static,
    ) -> String {
        let secure = TlsConnector::from(Arc::new(self.key.client()));
        bridge(move |inner| {
            let outer = connect()?.into();
            block_on(async {
                let name = ServerName::try_from("node").map_err(io::Error::other)?;
                let mut outer = secure.connect(name, ready(outer)?).await?;
                copy_bidirectional(&mut ready(inner)?, &mut outer).await
            })
        })
    }

    /// Asks the relay at `authority` for a connection to `target`. No TLS session runs on the
    /// result yet.
    pub fn through(&self, authority: &str, target: NodeId) -> io::Result<TcpStream> {
        let mut config = self.key.client();
        config.alpn_protocols = vec![b"gossip-cdn-relay".to_vec()];
        let name = ServerName::try_from("node").map_err(io::Error::other)?;
        let session =
            rustls::ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let mut to_relay = rustls::StreamOwned::new(session, TcpStream::connect(authority)?);
        to_relay.write_all(&[&[1], &target.0.as_bytes()[..]].concat())?;
        to_relay.read_exact(&mut [0])?;
        Ok(to_relay.sock)
    }

    /// A base URL where other nodes find this one. What they say is passed on to the server at
    /// `authority`, which speaks plain HTTP.
    pub fn before(&self, authority: &str) -> String {
        let secure = TlsAcceptor::from(Arc::new(self.key.server()));
        let authority = authority.to_owned();
        bridge(move |outer| {
            let inner = TcpStream::connect(&authority)?;
            block_on(async {
                let mut outer = secure.accept(ready(outer)?).await?;
                copy_bidirectional(&mut outer, &mut ready(inner)?).await
            })
        })
    }
}

fn ready(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    stream.into_socket()
}

/// Listens on a free port, and passes on each connection in a thread of its own, until the test
/// ends. Returns the base URL.
fn bridge(
    pass_on: impl Fn(TcpStream) -> io::Result<(u64, u64)> + Clone + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            let pass_on = pass_on.clone();
            // An end that breaks off is the test's intention, or its next request fails.
            thread::spawn(move || pass_on(stream));
        }
    });
    url
}
