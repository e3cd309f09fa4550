//! The HTTP cache: all nodes of an owner are one shared cache in front of other web servers, the *origins* (proposal
//! 0049).
//!
//! ```text
//! client --> any node --miss--> the URL's home --miss--> origin
//!            entries            entries
//! ```
//!
//! Only a node's own configuration names an origin: never a record, a request or another node.
//!
//! | module | contents |
//! |---|---|
//! | `rules` | the rules of HTTP caching, without I/O |
//! | `request`, `lookup`, `reply`, `bypass` | the way of a request: its key, where its response comes from, and its form |
//! | `flights`, `fetch` | sharing a fetch among requests; storing its response |
//! | `fill`, `reader` | following a body while it arrives; fetching missing slices |
//! | `homes`, `upstream`, `connections` | requests to other nodes and to origins; the pools and TLS for origins |
//! | `origins` | the settings, limits and counters of an origin |
//! | `departures` | ending the work for a client that has left |
//! | `entries`, `disk`, `id` | what is stored, and its eviction |
//! | `purges` | spreading and saving purges |
//! | `compression` | brotli and gzip, for sites too |
//! | `status` | `Cache-Status`, and errors |

mod bypass;
mod compression;
mod connections;
mod departures;
mod disk;
mod entries;
mod fetch;
mod fill;
mod flights;
mod homes;
mod id;
mod lookup;
mod origins;
mod purges;
mod reader;
mod reply;
mod request;
mod rules;
mod status;
mod upstream;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix_web::body::{BodySize, MessageBody as _};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::web::{Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_server::guard::{host_name, host_port};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::sender_of;
use gossip_cdn_server::serve::Departure;
use gossip_cdn_server::transport::is_https;
use gossip_cdn_service::Service;
use gossip_cdn_store::{HttpCache as _, Store};
use parking_lot::RwLock;
use tokio::sync::watch;

use self::compression::Compression;
pub use self::compression::Content;
use self::connections::Connections;
use self::departures::unless_departed;
use self::disk::Disk;
use self::entries::Entries;
use self::fill::Fills;
use self::flights::Flights;
pub use self::homes::answer_as_home;
use self::id::Id;
pub use self::origins::{Origin, OriginConfig};
use self::origins::{Origins, PublicUrl};
use self::purges::PurgeLog;
use self::request::{Message, Request, Sender};
use self::rules::conditions;
use self::rules::forwarding::{self, Forwarded};
use self::status::{Outcome, Status};

/// How a client's request is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    /// By an entry or a fetch, whose response may be stored.
    Lookup,
    /// By the origin, and nothing is stored.
    Bypass,
    WebSocket,
}

/// The cache of a node, which all its workers share.
pub struct Cache {
    origins: RwLock<Origins>,
    /// Lets a node without origins skip the lock.
    has_origins: AtomicBool,
    /// Signals the first origin.
    is_in_use: watch::Sender<bool>,
    entries: Arc<Entries>,
    purges: PurgeLog,
    flights: Arc<Flights>,
    fills: Arc<Fills>,
    compression: Compression,
}

/// The cache, with the connections of one thread.
pub struct Worker {
    /// The cache.
    pub cache: Arc<Cache>,
    service: Data<Service>,
    connections: LazyCell<Connections>,
}

impl Cache {
    /// Opens the cache in a folder, which is created when it is first needed. It has no origins yet. `memory` is the
    /// room for popular responses, and again for compressed ones, in bytes. This blocks while it reads the index.
    pub fn open(folder: &Path, store: &Store, memory: usize) -> io::Result<Arc<Self>> {
        let purges = PurgeLog::open(folder, store.identity().id)?;
        let entries = Entries::new(Disk::open(folder.to_owned()), store.clone(), memory);
        let (origins, has_origins, is_in_use) = Default::default();
        Ok(Arc::new(Self {
            origins,
            has_origins,
            is_in_use,
            entries,
            purges,
            flights: Flights::new(),
            fills: Fills::new(),
            compression: Compression::new(memory),
        }))
    }

    /// Replaces the origins. `configs` has their settings, by host names in lowercase.
    pub fn set_origins(&self, configs: BTreeMap<String, OriginConfig>) {
        let mut origins = self.origins.write();
        *origins = origins::updated(&origins, configs);
        self.has_origins.store(!origins.is_empty(), Ordering::Relaxed);
        self.is_in_use.send_modify(|is_in_use| *is_in_use |= !origins.is_empty());
    }

    /// The origin of a host name in lowercase.
    pub fn origin(&self, name: &str) -> Option<Arc<Origin>> {
        self.origins.read().get(name).cloned()
    }

    /// Whether any host name has an origin.
    pub fn has_origins(&self) -> bool {
        self.has_origins.load(Ordering::Relaxed)
    }

    /// The host names that have origins.
    pub fn names(&self) -> Vec<String> {
        self.origins.read().keys().cloned().collect()
    }

    /// The origin of the host that a request names.
    pub fn origin_of(&self, request: &HttpRequest) -> Option<Arc<Origin>> {
        if self.has_origins.load(Ordering::Relaxed) { self.origin(&host_name(request.head())?) } else { None }
    }

    /// Its size and its counters.
    pub fn describe(&self) -> CacheResponse {
        let origins = self.origins.read().iter().map(|(name, origin)| (name.clone(), origin.describe())).collect();
        CacheResponse { bytes: self.entries.disk.bytes(), items: self.entries.disk.items(), origins }
    }

    /// Drops the entries of a URL, and what its running fetches would store.
    async fn invalidate(&self, key: Id) {
        self.flights.void(key);
        self.entries.remove(key, |_| true).await;
    }
}

impl Worker {
    /// The cache for the thread of that service.
    pub fn new(cache: Arc<Cache>, service: Data<Service>) -> Self {
        Self { cache, service, connections: LazyCell::new(Connections::new) }
    }

    fn id(&self) -> NodeId {
        self.service.id()
    }
}

/// Answers a client's request under the name of an origin.
pub async fn serve(worker: Data<Worker>, origin: Arc<Origin>, client: &HttpRequest, body: Payload) -> Result<HttpResponse, Problem> {
    let route = Route::of(client);
    let request = parse(worker, origin, client, route)?;
    let answering = async {
        match route {
            Route::Lookup => request.look_up().await,
            Route::Bypass => {
                let status = if is_read(client) { Status::BYPASS } else { Status::METHOD };
                Ok((Box::pin(request.bypass(client, body)).await?, status))
            }
            Route::WebSocket => Ok((Box::pin(request.tunnel(client, body)).await?, Status::BYPASS)),
        }
    };
    // A write goes on without its client anyway.
    let departure = if request.method.is_safe() { request.departure.clone() } else { Departure::default() };
    let answer = unless_departed(&departure, pin!(answering)).await.unwrap_or(Err(status::CacheError::Timeout));
    request.origin.count(answer.as_ref().map_or(Outcome::Error, |(_, status)| status.0));
    let (response, Status(_, status)) = answer.map_err(status::CacheError::problem)?;
    let mut response = request.worker.compress(client, response).await;
    if client.version() < Version::HTTP_11 && response.body().size() == BodySize::Stream {
        // The server would send chunks, which this client cannot read.
        response.head_mut().no_chunking(true);
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    response.headers_mut().append(header::CACHE_STATUS, HeaderValue::from_static(status));
    Ok(response)
}

impl Route {
    fn of(client: &HttpRequest) -> Self {
        if client.method() == Method::GET && forwarding::is_websocket(client.headers()) {
            Self::WebSocket
        } else if !is_read(client) || bypass::has_body(client) || conditions::is_for_origin(client.headers()) {
            Self::Bypass
        } else {
            Self::Lookup
        }
    }
}

fn is_read(client: &HttpRequest) -> bool {
    matches!(*client.method(), Method::GET | Method::HEAD)
}

fn parse(worker: Data<Worker>, origin: Arc<Origin>, client: &HttpRequest, route: Route) -> Result<Rc<Request>, Problem> {
    if client.method() == Method::CONNECT || !forwarding::is_plain_path(client.path()) {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "bad-path", "The path must start with a slash, and cannot have a `..` segment."));
    }
    if forwarding::is_loop(client.headers(), &origin.name) {
        return Err(Problem::new(
            StatusCode::LOOP_DETECTED,
            "loop",
            "The origin of this host name leads back to the cache; check --origin.",
        ));
    }
    let path = client.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let url = PublicUrl { is_https: is_https(client), port: host_port(client.head()), path };
    let forwarded =
        Forwarded { name: &origin.name_header, host: origin.public_host(&url), client: sender_of(client).address, is_https: url.is_https };
    let mut headers = forwarding::for_origin(client.headers(), forwarded);
    let mut codings = None;
    if route == Route::Lookup {
        forwarding::remove_overrides(&mut headers);
        // The cache stores plain bytes, and compresses them itself.
        codings = headers.remove(header::ACCEPT_ENCODING).next();
    }
    let message = Message { method: client.method().clone(), url, headers, codings };
    Ok(Request::new(worker, origin, message, Sender::Client, Departure::of(client)))
}
