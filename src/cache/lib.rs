//! The HTTP cache: all nodes of an owner are one shared cache in front of other web servers, the
//! *origins* (proposal 0049).
//!
//! ```text
//! client --> any node --miss--> the URL's home --miss--> origin
//!            entries            entries
//! ```
//!
//! The caller names the origin of each request, and what the rules of its site say. The cache knows
//! no sites.
//!
//! The modules:
//!
//! - `rules`: the rules of HTTP caching, without I/O.
//! - `visit`, `explain`: whether a visitor's request may be shared, and in which form.
//! - `request`, `lookup`, `reply`, `bypass`: the key of a request, where its response comes from,
//!   and how that is sent.
//! - `flights`, `fetch`: sharing a fetch among requests, and storing its response.
//! - `fill`, `reader`: reading a body while it arrives, and fetching missing slices.
//! - `homes`, `upstream`, `connections`: requests to other nodes and to origins, and the pools and
//!   TLS for origins.
//! - `origins`: the settings, health, limits and counters of an origin.
//! - `departures`: ending the work for a client that has left.
//! - `entries`, `disk`, `id`: what is stored, and its eviction.
//! - `purges`: spreading and saving purges.
//! - `compression`: brotli and gzip, for sites too.
//! - `status`: `Cache-Status`, and errors.

mod bypass;
mod compression;
mod connections;
mod departures;
mod disk;
mod entries;
mod explain;
mod fetch;
mod fill;
mod flights;
mod homes;
mod id;
mod lookup;
mod origins;
mod prepared;
mod purges;
mod reader;
mod reply;
mod request;
mod rules;
mod status;
mod upstream;
mod visit;

use std::cell::LazyCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use actix_web::web::Data;
use gossip_cdn_platform::tls;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_server::pool::Pool;
use gossip_cdn_service::Service;
use gossip_cdn_store::{HttpCache as _, Store};
use gossip_cdn_traffic::Traffic;
use tokio::sync::watch;

pub use self::bypass::ask::{Question, ask};
use self::compression::Compression;
pub use self::compression::Content;
use self::connections::Connections;
pub use self::connections::authorities_in;
use self::disk::Disk;
use self::entries::Entries;
pub use self::explain::explain;
use self::fill::Fills;
use self::flights::Flights;
pub use self::homes::answer_as_home;
use self::id::Id;
pub use self::origins::{Origin, OriginConfig, Terms};
use self::purges::PurgeLog;
pub use self::rules::sharing::{Sharing, without_parameters};
pub use self::upstream::probes::{PROBE_AGENT, ProbeError};
pub use self::visit::{Destination, HeaderChanges, serve};

/// The memory for large chunks from the disk that are not sent yet, in bytes. A guess: 200
/// downloads at full speed.
const BUFFERS: usize = 64 << 20;

/// The cache of a node, which all its workers share.
pub struct Cache {
    /// Becomes true when the first origin is created.
    is_in_use: watch::Sender<bool>,
    entries: Arc<Entries>,
    purges: PurgeLog,
    flights: Arc<Flights>,
    fills: Arc<Fills>,
    buffers: Pool,
    compression: Compression,
    /// Gets the latencies of the origins.
    traffic: Arc<Traffic>,
}

/// The cache, with the connections of one thread.
pub struct Worker {
    /// The cache.
    pub cache: Arc<Cache>,
    service: Data<Service>,
    connections: LazyCell<Connections>,
}

impl Cache {
    /// Opens the cache in a folder, which is created when it is first needed. `memory` is the room
    /// for popular responses, and again for compressed ones, in bytes. This blocks while it reads
    /// the index.
    pub fn open(
        folder: &Path,
        store: &Store,
        memory: usize,
        traffic: Arc<Traffic>,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            is_in_use: watch::Sender::default(),
            purges: PurgeLog::open(folder, store.identity().id)?,
            entries: Entries::new(Disk::open(folder.to_owned()), store.clone(), memory),
            flights: Flights::new(),
            fills: Fills::new(),
            buffers: Pool::new(BUFFERS),
            compression: Compression::new(memory),
            traffic,
        }))
    }

    /// Creates an origin with the given settings. From the first origin on, the node follows the
    /// purges of the other nodes.
    pub fn origin(&self, config: OriginConfig) -> Arc<Origin> {
        self.is_in_use.send_replace(true);
        Arc::new(Origin::new(config))
    }

    /// Reports the size of the cache, and the state of the given origins.
    pub fn describe(&self, origins: &[Arc<Origin>]) -> CacheResponse {
        let origins = origins
            .iter()
            .map(|origin| {
                let name = format!("{}/{}", origin.config.site, origin.config.name);
                (name, origin.describe())
            })
            .collect();
        CacheResponse {
            bytes: self.entries.disk.bytes(),
            items: self.entries.disk.items(),
            origins,
        }
    }

    /// Removes the entries of a URL, and keeps its running fetches from storing their responses.
    async fn invalidate(&self, key: Id) {
        self.flights.invalidate(key);
        self.entries.remove(key, |_| true).await;
    }
}

impl Worker {
    /// Creates the worker for the thread of `service`.
    pub fn new(cache: Arc<Cache>, service: Data<Service>) -> Self {
        Self {
            cache,
            service,
            connections: LazyCell::new(Connections::new),
        }
    }

    /// Returns the settings of a TLS client that trusts the authorities of this machine.
    pub fn trusted_tls(&self) -> Arc<rustls::ClientConfig> {
        tls::client_of(Arc::clone(&self.connections.authorities))
    }

    fn id(&self) -> NodeId {
        self.service.id()
    }
}
