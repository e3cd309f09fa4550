//! The connection pools for calls to other nodes.
//!
//! Connections to a hidden node can all die at once, and silently: when a relay vanishes, or its
//! router gets a new address. Finding that out with one timeout for each would take minutes. So
//! each hidden node has a pool of its own, which is dropped as a whole when the node's route is
//! renewed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use awc::http::Method;
use awc::{Client, ClientRequest};
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;

use super::build_client;
use super::connector::{Dialer, url};
use crate::relays::Routes;

/// HTTP clients for other nodes. They are not `Send`, so each thread that calls has its own.
pub(super) struct Clients {
    pub(super) dialer: Dialer,
    pub(super) routes: Routes,
    /// The most connections that one pool has in use.
    max_connections: usize,
    /// For all nodes without relays.
    direct: Client,
    /// By the key of the hidden node.
    hidden: RefCell<BTreeMap<NodeId, HiddenPool>>,
}

/// The connections to one hidden node.
struct HiddenPool {
    /// The generation of the route for which this pool was made.
    generation: u64,
    client: Client,
}

impl Clients {
    /// Creates the clients of the node with the key `own`. Each of their pools uses at most
    /// `max_connections` at once.
    pub(super) fn new(own: &OwnKey, routes: Routes, max_connections: usize) -> Rc<Self> {
        let dialer = Dialer::new(own, routes.clone());
        Rc::new(Self {
            direct: new_client(&dialer, max_connections),
            dialer,
            routes,
            max_connections,
            hidden: RefCell::default(),
        })
    }

    /// Returns the client for calls to `target`. A node that has relays gets a client of its own,
    /// so that its connections can be dropped when its route changes.
    pub(super) fn client_for(&self, target: &Target) -> Client {
        if self.routes.uplink.is_cut() {
            // A new client has no pooled connection, and the dialer opens none, so the call fails.
            return new_client(&self.dialer, self.max_connections);
        }
        if let Some(key) = target.key
            && let Some(generation) = self.routes.generation(key)
        {
            return self.hidden_client(key, generation);
        }
        self.direct.clone()
    }

    /// Returns the client for the node with that `key`, which is reached through relays, and
    /// creates it if necessary. A route gets a new `generation` when its connections may be broken,
    /// and each generation has its own connection pool.
    fn hidden_client(&self, key: NodeId, generation: u64) -> Client {
        let mut pools = self.hidden.borrow_mut();
        if let Some(pool) = pools.get(&key)
            && pool.generation == generation
        {
            return pool.client.clone();
        }

        // Drop the pools of all routes that have been renewed or removed.
        pools.retain(|key, pool| self.routes.generation(*key) == Some(pool.generation));
        let pool = pools.entry(key).or_insert_with(|| HiddenPool {
            generation,
            client: new_client(&self.dialer, self.max_connections),
        });
        pool.client.clone()
    }

    /// Builds a request from the node `from` for a `path` at the node `to`.
    pub(super) fn request(
        &self,
        method: Method,
        from: NodeId,
        to: &Target,
        path: &str,
    ) -> ClientRequest {
        self.client_for(to).request(method, url(from, to, path))
    }
}

/// Creates an HTTP client with an empty pool, whose connections `dialer` opens.
fn new_client(dialer: &Dialer, max_connections: usize) -> Client {
    build_client(dialer.clone().connector(), max_connections)
}
