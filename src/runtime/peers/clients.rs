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
use awc::{Client, ClientRequest, Connector};
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;

use super::built;
use super::connector::{Dialer, url};
use crate::relays::Routes;

/// HTTP clients for other nodes. They are not `Send`, so each thread that calls has its own.
pub(super) struct Clients {
    dialer: Dialer,
    pub(super) routes: Routes,
    /// The most connections that one pool has in use.
    most: usize,
    /// For all nodes without relays.
    direct: Client,
    /// By the key of the hidden node, with the generation of its route.
    hidden: RefCell<BTreeMap<NodeId, (u64, Client)>>,
}

impl Clients {
    pub(super) fn new(own: &OwnKey, routes: Routes, most: usize) -> Rc<Self> {
        let dialer = Dialer::new(own, routes.clone());
        Rc::new(Self {
            direct: client(&dialer, most),
            dialer,
            routes,
            most,
            hidden: RefCell::default(),
        })
    }

    /// The client for that node.
    pub(super) fn to(&self, target: &Target) -> Client {
        if self.routes.uplink.is_cut() {
            // A new client has no pooled connection, and the dialer opens none.
            return client(&self.dialer, self.most);
        }
        let Some((key, generation)) = target
            .key
            .and_then(|key| Some((key, self.routes.generation(key)?)))
        else {
            return self.direct.clone();
        };
        let mut hidden = self.hidden.borrow_mut();
        if hidden.get(&key).is_none_or(|(held, _)| *held != generation) {
            hidden.retain(|key, (held, _)| self.routes.generation(*key) == Some(*held));
        }
        hidden
            .entry(key)
            .or_insert_with(|| (generation, client(&self.dialer, self.most)))
            .1
            .clone()
    }

    /// A request from the node `from` for a path at that node.
    pub(super) fn request(
        &self,
        method: Method,
        from: NodeId,
        to: &Target,
        path: &str,
    ) -> ClientRequest {
        self.to(to).request(method, url(from, to, path))
    }
}

fn client(dialer: &Dialer, most: usize) -> Client {
    built(Connector::new().connector(dialer.clone().connector()), most)
}
