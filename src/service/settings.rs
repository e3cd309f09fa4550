//! The settings that the operator chooses for a node's client APIs.

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_server::timeout::ClientTimeout;

use crate::auth::{LinkAliases, RootKey};
use crate::blobs::Limits;
use crate::readiness::Gate;
use crate::readiness::joining::JoinGate;

/// The operator's settings for the APIs.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node's name, which is only a label for people.
    pub name: String,
    /// The base URL under which other nodes reach this one.
    pub address: String,
    /// Whether the node has found no address of its own, so that `address` is only the loopback
    /// address.
    pub is_address_unknown: bool,
    /// The base URL of links; if `None`, a link has the base URL of the request that creates it.
    pub public_url: Option<String>,
    /// The base URL with the first name for which the node gets a certificate itself.
    pub https_url: Option<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// Limits of uploads.
    pub limits: Limits,
    /// The maximum number of requests in progress; unlimited if `None`.
    pub max_requests: Option<usize>,
    /// How many logins of one address may fail in a minute before it is throttled; 0 for no limit.
    pub failed_logins: u32,
    /// Whether clients need a key. A node is locked exactly when it belongs to a closed network.
    pub is_locked: bool,
    /// The hosts and ports of the peers in the node's configuration.
    pub peers: Vec<String>,
    /// Whether the configuration has the network secret, so that it outlasts the node's disk.
    pub has_configured_secret: bool,
    /// Whether the node is locked, and would begin a network of its own if its data folder were
    /// empty.
    pub founds_if_empty: bool,
    /// Whether the node is open and listens on another address than loopback.
    pub is_exposed: bool,
    /// Whether the node is open, and refuses the public addresses that are not near it.
    pub refuses_strangers: bool,
    /// Whether the node is open to public addresses only because it was so under release 0.1.0.
    pub is_open_unasked: bool,
    /// The key in the data folder; `None` on an open node, or if the file could not be written.
    pub admin_key: Option<AdminKey>,
    /// The key from the node's configuration.
    pub root_key: Option<RootKey>,
    /// How shared links name these two keys.
    pub link_aliases: LinkAliases,
    /// What the node serves while it joins its network.
    pub joining: JoinGate,
    /// A gate that is closed until the node has applied its setup file.
    pub unapplied: Gate,
    /// Whether the buckets that this node creates ignore ACLs.
    pub ignore_acls: bool,
    /// Whether a new blob outside buckets is public unless its upload says otherwise.
    pub public_blobs: bool,
    /// Whether the node accepts keys that come by plain HTTP from public addresses.
    pub plain_keys: bool,
    /// The buckets that S3 clients need not create.
    pub buckets: Vec<String>,
    /// How long to wait for clients.
    pub client_timeout: ClientTimeout,
    /// The host names that the configuration gives the node itself, in lowercase.
    pub own_names: Vec<String>,
    /// The URL of the demo's console, if the node is part of a demo.
    pub demo_console: Option<String>,
}

impl Settings {
    /// Returns whether the node has a root key whose secret everybody knows.
    pub fn has_well_known_root_key(&self) -> bool {
        self.root_key.as_ref().is_some_and(RootKey::is_well_known)
    }
}
