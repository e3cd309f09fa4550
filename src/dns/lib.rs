//! An authoritative name server that leads visitors to near and healthy nodes (proposal 0068).
//!
//! ```text
//! settings, sites and members --> probes of all nodes --> snapshot <-- queries over UDP and TCP
//! ```
//!
//! A query only reads the snapshot. It never waits for the disk, the protocol core or another node.
//!
//! The modules:
//!
//! - [`settings`], `domain`: changing a domain, and the names that exist in it.
//! - `zone_file`, `records`: reading fixed records, and host names.
//! - `profile`, `monitor`: what a node says about itself, and probing all nodes.
//! - `steering`, `geography`: which nodes a client gets.
//! - `reply`, `lookup`: the response to a packet, and the records in it.
//! - `limiter`, `server`, `transport`: the rate limit, the sockets, and the framing of messages.
//! - `challenges`: proving a name to a certificate authority.
//! - `delegation`, `resolver`: checking what other name servers say.

mod challenges;
mod delegation;
mod domain;
mod geography;
mod limiter;
mod lookup;
mod monitor;
mod profile;
mod records;
mod reply;
mod resolver;
mod server;
pub mod settings;
mod steering;
mod transport;
mod zone_file;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

pub use self::challenges::{Challenge, has_challenges_delegated};
pub use self::geography::Location;
pub use self::limiter::DEFAULT_RATE;
use self::monitor::Inputs;
pub use self::profile::Profile;
use self::reply::Snapshot;
pub use self::server::NameServer;

/// The settings of one node. All nodes have some, because a name server asks them where they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsConfig {
    /// Where its name server listens. It has none if this is empty.
    pub listen: Vec<SocketAddr>,
    /// How many responses a second one network gets over UDP; 0 for no limit.
    pub rate: u32,
    /// The geographic database of its name server, in the MaxMind DB format.
    pub geo_database: Option<PathBuf>,
    /// The addresses at which visitors reach it. If there are none, they use the same as other
    /// nodes.
    pub public_addresses: Vec<IpAddr>,
    /// Its zone.
    pub zone: Option<String>,
    /// Where it is.
    pub location: Option<Location>,
}

/// The DNS state of a node, which all its threads share.
#[derive(Default)]
pub struct Dns {
    config: DnsConfig,
    /// What the node's advertised name last resolved to.
    inferred_addresses: Mutex<Vec<IpAddr>>,
    /// The challenges of this node's pending orders of certificates.
    challenges: Mutex<BTreeSet<String>>,
    /// The settings and the members; `None` until they have been read.
    inputs: Mutex<Option<Arc<Inputs>>>,
    /// What queries are answered from; `None` until the first probes have ended.
    snapshot: Mutex<Option<Arc<Snapshot>>>,
    queries: Counter,
    limited: Counter,
}

impl Dns {
    /// Creates the state of a node that is starting.
    pub fn new(config: DnsConfig) -> Arc<Self> {
        Arc::new(Self {
            config,
            ..Self::default()
        })
    }

    /// Adds the counters of the name server to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "dns_queries",
            "Messages that the name server has received",
            self.queries.clone(),
        );
        registry.register(
            "dns_limited",
            "Responses that the name server's rate limit has truncated or dropped",
            self.limited.clone(),
        );
    }

    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.lock().clone()
    }
}
