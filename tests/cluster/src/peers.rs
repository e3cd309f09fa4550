//! Starts equal nodes: all have the same network secret, the same list of peers and the root key
//! [`ROOT`].

use std::sync::atomic::{AtomicU32, Ordering};

use gossip_cdn_model::admission::NetworkSecret;
use gossip_cdn_world::is_virtual;
use gossip_cdn_world::net::TcpListener;

use crate::{Node, ROOT, Start, eventually, owned, root_key_variables, try_send};

/// The settings that equal nodes share.
#[derive(Debug, Clone)]
pub struct Peers {
    /// Where each node listens.
    pub addresses: Vec<String>,
    /// The network secret.
    pub secret: String,
}

impl Peers {
    /// Settings for so many nodes, with a new secret.
    pub fn of(count: usize) -> Self {
        Self {
            addresses: (0..count).map(|_| free_address()).collect(),
            secret: new_secret(),
        }
    }

    /// The environment of every node.
    pub fn variables(&self) -> Vec<(String, String)> {
        let own = [
            ("GOSSIP_CDN_SECRET", self.secret.clone()),
            ("GOSSIP_CDN_PEERS", self.addresses.join(",")),
        ];
        own.into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(root_key_variables(ROOT))
            .collect()
    }

    /// The settings of one node.
    pub fn settings(&self, index: usize, flags: &[&str]) -> Start {
        Start {
            listen: self.addresses[index].clone(),
            flags: owned(flags),
            variables: self.variables(),
            ..Start::default()
        }
    }

    /// Starts one node, which may have to wait for the others.
    pub fn start(&self, index: usize) -> Node {
        Node::start_with(self.settings(index, &[]))
    }

    /// Starts all nodes, and waits until they vote.
    pub fn start_all(&self) -> Vec<Node> {
        let nodes = Vec::from_iter((0..self.addresses.len()).map(|index| self.start(index)));
        await_whole(&nodes);
        nodes
    }
}

/// Waits until all nodes are ready, and agree that they and no others are the voters.
pub fn await_whole(nodes: &[Node]) {
    let mut ids = Vec::from_iter(nodes.iter().map(|node| node.id().to_owned()));
    ids.sort();
    for node in nodes {
        eventually("the node is ready, and all nodes vote", || {
            // A node closes its connections when it has found its network.
            try_send("GET", &node.url("/readyz?strong"), &[], None)
                .is_ok_and(|answer| answer.status == 200)
                && {
                    let mut voters = node.voters();
                    voters.sort();
                    voters == ids
                }
        });
    }
}

/// A random network secret.
pub fn new_secret() -> String {
    NetworkSecret::new(gossip_cdn_platform::clock::entropy().unwrap()).reveal()
}

/// A free port on a loopback address that no other test uses, so that the port stays free.
pub fn free_address() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    if is_virtual() {
        // A world gives out no port twice.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        return listener.local_addr().unwrap().to_string();
    }
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let host = format!(
        "127.{}.{}.{}",
        64 + std::process::id() % 128,
        number / 250 % 250,
        1 + number % 250
    );
    TcpListener::bind((host, 0))
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string()
}
