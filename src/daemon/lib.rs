//! Startup and shutdown: wires a node together, and stops its components in the right order.
//!
//! Besides the HTTP workers, a node starts three threads: the store's writer, the driver (the event
//! loop of the protocol core), and one for the background jobs, such as transfers from peers. The
//! writer starts another thread for each checkpoint, and the log and the name server each have a
//! thread of their own.
//!
//! After a signal, a node first waits for its load balancers, its requests and its copies
//! (`Shutdown`). It then stops in these steps. Requests that are waiting for other nodes, for
//! example for more copies, get their response; ordered writes under way get two seconds to finish.
//! The server stops accepting connections. The remaining requests finish, and then pending commits
//! finish. The core tells other nodes that this node is leaving. Finally, the store is closed.

pub mod acme;
mod address;
mod announcer;
mod archive;
pub mod config;
pub mod demo;
mod enrolment;
mod error;
mod https;
mod jobs;
mod open_files;
mod peers;
mod remote_tier;
mod restore;
mod router;
mod setup;
mod tls;
mod webhooks;

use std::io::ErrorKind;
use std::net::{SocketAddr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use actix_web::App;
use actix_web::dev::ServerHandle;
use actix_web::middleware::from_fn;
use actix_web::web::{self, Data};
use futures_util::future::join_all;
use gossip_cdn_cache::{Cache, Worker};
use gossip_cdn_dns::{Dns, NameServer};
use gossip_cdn_http as http;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::clock::{self, Clock};
use gossip_cdn_protocol::model::admission::{Credentials, NodeCredentials};
use gossip_cdn_protocol::{NetworkId, Node, NodeId, PublicKey, StoreError, node};
use gossip_cdn_runtime::driver::{self, Driver, Handle};
use gossip_cdn_runtime::gossip::{self, PeerContext};
use gossip_cdn_runtime::peers::lan::{Lan, Segment};
use gossip_cdn_runtime::peers::{Greeter, Peers, Transfers, head, own_key};
use gossip_cdn_runtime::relays::{Relay, keep_standbys};
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::guard::{Guards, Origins};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_server::{problem, request, serve};
use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::jobs::{JobStates, expire};
use gossip_cdn_service::multipart::sweep_uploads;
use gossip_cdn_service::readiness::joining::{JoinState, Meeting};
use gossip_cdn_service::{Service, Settings};
use gossip_cdn_sites::Sites;
use gossip_cdn_store::{Degraded, Identity, Scrub, Store, Writer};
use gossip_cdn_traffic::Traffic;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::task::TaskTracker;

pub use self::announcer::Announcement;
pub use self::error::{RunError, StartError};
pub use self::restore::{RestoreArgs, RestoreError, Restored, restore};
use crate::acme::Certificates;
use crate::address::{Advertised, Contacts};
use crate::announcer::Announcer;
use crate::config::{LISTEN, NodeConfig};
use crate::enrolment::second_network;
use crate::enrolment::state_file::StateFile;
use crate::https::Https;
use crate::jobs::{Jobs, spawn_store_jobs};
use crate::peers::Seeds;

/// How long the remaining requests may take after the server has stopped accepting connections.
const DRAIN: Duration = Duration::from_secs(5);

/// How long commits in flight may take: a few fsyncs of a slow disk.
const COMMITS: Duration = Duration::from_secs(3);

/// A node that runs.
pub struct RunningNode {
    /// Its id.
    pub id: NodeId,
    /// Where it listens.
    pub address: SocketAddr,
    server: ServerHandle,
    /// The server of `--redirect-from`.
    redirector: Option<ServerHandle>,
    streams: Streams,
    service: Rc<Service>,
    traffic: Arc<Traffic>,
    driver: Handle,
    ended: oneshot::Receiver<()>,
    tasks: TaskTracker,
    arbiters: Vec<Arbiter>,
    store: Store,
    writer: RunningWriter,
    state_file: StateFile,
    /// The id of an older network with the same secret, once the node has met one.
    older_network: watch::Sender<Option<NetworkId>>,
}

/// The parts of a node that face visitors, which the HTTP workers and the jobs share.
#[derive(Clone)]
struct Edge {
    cache: Arc<Cache>,
    dns: Arc<Dns>,
    traffic: Arc<Traffic>,
}

/// The store's writer on its thread.
#[derive(Debug)]
struct RunningWriter {
    thread: std::thread::JoinHandle<()>,
    ended: oneshot::Receiver<Result<(), StoreError>>,
}

/// Whether the driver or the store's writer has ended, even by a panic. Then the node cannot serve.
#[derive(Debug, Clone, Default)]
struct Health(Arc<AtomicBool>);

impl Health {
    fn check(&self, degraded: Option<Degraded>) -> Result<(), String> {
        if self.0.load(Ordering::Relaxed) {
            return Err("The store of this node has failed; see its log.".into());
        }
        let degradation = |Degraded { why, .. }| {
            format!(
                "The store cannot be written: {why}. Reads still work; the node retries until \
                 writes work again, without a restart."
            )
        };
        degraded.map_or(Ok(()), |degraded| Err(degradation(degraded)))
    }

    /// A guard for a part that the node cannot do without. The part drops it when it ends.
    fn vital(&self) -> Vital {
        Vital(self.clone())
    }
}

/// Marks the node's [`Health`] as failed when it is dropped.
#[derive(Debug)]
struct Vital(Health);

impl Drop for Vital {
    fn drop(&mut self) {
        self.0.0.store(true, Ordering::Relaxed);
    }
}

impl RunningNode {
    /// Resolves when the driver or the store's writer has ended. A disk fault alone does not end
    /// them. Call this once.
    pub async fn failed(&mut self) -> StoreError {
        let fault = tokio::select! {
            _ = &mut self.ended => None,
            ended = &mut self.writer.ended => ended.ok().and_then(Result::err),
        };
        fault.unwrap_or_else(|| {
            StoreError("the protocol thread or the store's writer thread has stopped".to_owned())
        })
    }

    /// Waits for load balancers, requests and copies, or until another signal arrives.
    async fn prepare_to_stop(&self) {
        match gossip_cdn_server::signals::shutdown() {
            Ok(second_signal) => {
                Box::pin(
                    self.service
                        .shutdown
                        .prepare(|| self.streams.end(), second_signal),
                )
                .await
            }
            Err(error) => tracing::warn!(
                "cannot listen for a second signal, so the node stops without waiting: {error}"
            ),
        }
    }

    /// Stops the node: connections, commits, farewells, the store, in this order.
    pub async fn stop(self) {
        self.streams.end();
        drop(tokio::time::timeout(COMMITS, self.traffic.flush_logs(&self.service)).await);
        // After this, the server only waits for bytes in flight. If the driver has ended, no client
        // waits for it.
        self.driver.conclude().await.ok();
        join_all(
            self.redirector
                .iter()
                .chain([&self.server])
                .map(|server| server.stop(true)),
        )
        .await;
        self.tasks.close();
        drop(tokio::time::timeout(COMMITS, self.tasks.wait()).await);
        if self.driver.leave().await.is_ok() {
            // The store closes next, however the driver ended.
            drop(self.ended.await);
        }
        drop(tokio::time::timeout(COMMITS, self.tasks.wait()).await);
        drop(tokio::time::timeout(COMMITS, self.traffic.close()).await);
        self.store.close();
        let joined = spawn_blocking(move || self.writer.thread.join());
        if !matches!(joined.await, Ok(Ok(()))) {
            tracing::error!("the store's writer thread did not stop cleanly");
        }
        for arbiter in self.arbiters {
            arbiter.stop();
        }
    }
}

/// Runs one node until SIGINT or SIGTERM, or until its driver or writer ends. Calls `announce` when
/// the node answers requests.
pub async fn run_node(
    config: NodeConfig,
    announce: impl FnOnce(Announcement) + 'static,
) -> Result<(), RunError> {
    let mut shutdown =
        std::pin::pin!(gossip_cdn_server::signals::shutdown().map_err(StartError::System)?);
    let mut announcer = Announcer::new(config.clone(), announce);
    // The start may wait for the network, so a signal can interrupt it.
    let mut node = tokio::select! {
        node = start_announcing(config.clone(), &mut announcer) => node?,
        () = &mut shutdown => return Ok(()),
    };
    announcer.announce(node.address, node.id);
    let mut older_network = node.older_network.subscribe();
    let (fault, older) = tokio::select! {
        () = &mut shutdown => (None, None),
        fault = node.failed() => (Some(fault), None),
        older = older_network.wait_for(Option::is_some) => (None, older.ok().and_then(|older| *older)),
    };
    if let Some(older) = older {
        return tokio::select! {
            result = yield_to(older, node, &config) => Ok(result?),
            () = &mut shutdown => Ok(()),
        };
    }
    if fault.is_none() {
        node.prepare_to_stop().await;
    }
    node.stop().await;
    fault.map_or(Ok(()), |fault| Err(fault.into()))
}

/// Stops a node whose secret has an older network, and then refuses all requests at its address.
async fn yield_to(
    older: NetworkId,
    node: RunningNode,
    config: &NodeConfig,
) -> Result<(), StartError> {
    let identity = node.store.identity();
    let address = node.address;
    let Some(own) = identity
        .node_credentials
        .as_ref()
        .map(|credentials| credentials.network)
    else {
        return Ok(());
    };
    let meeting = Meeting { own, older };
    let written = node.state_file.set_meeting(meeting);
    node.stop().await;
    written?;
    let listener = serve::listen(address)?;
    match second_network::stand_still(meeting, config, &listener, &identity).await? {}
}

/// Runs a bootstrap node until SIGINT or SIGTERM, or until its server fails. Calls `announce` when
/// it serves.
pub async fn run_bootstrap(
    config: gossip_cdn_bootstrap::Config,
    announce: impl FnOnce(SocketAddr),
) -> Result<(), RunError> {
    let shutdown = gossip_cdn_server::signals::shutdown().map_err(StartError::System)?;
    let mut running = gossip_cdn_bootstrap::start(config)
        .await
        .map_err(StartError::Bootstrap)?;
    announce(running.address);
    tokio::select! {
        () = shutdown => running.stop().await,
        () = running.failed() => return Err(RunError::Bootstrap),
    }
    Ok(())
}

/// Starts a node. It serves when this returns.
pub async fn start(config: NodeConfig) -> Result<RunningNode, StartError> {
    start_announcing(config, &mut Announcer::default()).await
}

async fn start_announcing(
    config: NodeConfig,
    announcer: &mut Announcer,
) -> Result<RunningNode, StartError> {
    let open_files = open_files::raise();
    let certificate = config
        .certificate
        .clone()
        .map(|(chain, key)| Certificate::open(chain, key).map(Arc::new))
        .transpose();
    let certificate = certificate
        .map_err(|error| StartError::Config(format!("--tls-cert, --tls-key: {error}")))?;
    let listener = serve::listen(config.listen.unwrap_or(LISTEN)).map_err(StartError::Listen)?;
    let port = listener.local_addr()?.port();
    let redirector = config
        .redirect_from
        .map(|address| https::redirect_from(address, port))
        .transpose();
    let redirector =
        redirector.map_err(|error| StartError::Config(format!("--redirect-from: {error}")))?;
    let dns = Dns::new(config.dns.clone());
    let name_server = NameServer::open(&dns).map_err(StartError::Config)?;
    let dir = config.folder(port);
    let state_file = StateFile::at_start(&dir)?;
    let (
        (store, writer),
        Sockets {
            listener,
            advertised,
            lan,
        },
    ) = Box::pin(open(&config, listener, &dir, &state_file, announcer)).await?;
    let address = listener.local_addr()?;
    let credentials = store.identity().node_credentials;
    let mut settings = config.http_settings(
        &advertised,
        credentials.is_some(),
        admin_key(&dir, &store.identity()),
    );
    if settings.is_exposed && name_server.is_some() {
        return Err(StartError::Config(
            "--dns: anybody could join this open network and get its visitors; give the node a \
             root key"
                .into(),
        ));
    }
    log_access(&config, &settings);
    let health = Health::default();
    let writer = spawn_writer(move || writer.run(), health.vital())?;
    let id = store.identity().id;
    let importing = store.clone();
    spawn_blocking(move || importing.import_set_aside())
        .await
        .map_err(std::io::Error::other)?
        .map_err(StartError::Unreadable)?;
    let (handle, inbox) = driver::channel(store.clone());
    let (transfers, transfer_worker) = Transfers::new(
        store.clone(),
        config.cluster.clone(),
        handle.routes().clone(),
    );
    let mut arbiters = vec![Arbiter::new(), Arbiter::new()];
    let jobs = Jobs::new(arbiters[0].handle());
    remote_tier::attach(config.remote_tier.as_ref(), &store, &jobs).await?;
    jobs.spawn("transfers", move || transfer_worker.run());
    let scrub = spawn_store_jobs(&jobs, &store, &handle, &config)?;
    let core = core_config(
        &config,
        &store.identity(),
        advertised.url.clone(),
        lan.is_some(),
        &state_file.state(),
    );
    let read = store.clone();
    let ended = run_driver(
        &arbiters[1].handle(),
        move || driver(core, read, transfers, lan, inbox),
        health.vital(),
    )
    .await?;
    let archived = store.clone();
    let folder = dir.clone();
    let joined = handle.joined();
    jobs.spawn("message-archive", move || {
        archive::run(archived, folder, joined)
    });
    settings.link_aliases = LinkAliases::renew(&dir, &settings, &handle).await?;
    settings.joining = state_file.spawn_job(&jobs, &handle);
    let tasks = TaskTracker::new();
    let renewed = config
        .acme
        .clone()
        .map(|settings| Certificates::new(settings, &dir));
    let edge = open_edge(&config, &dir, &store, dns).await?;
    let older_network = watch::Sender::new(None);
    spawn_seeds(&jobs, &config, &store, &handle, &older_network);
    let stores = (
        &store,
        scrub,
        jobs.states.clone(),
        edge.clone(),
        older_network.clone(),
    );
    let (server, streams, service, sites) = serve(
        &config,
        (listener, certificate, renewed.clone()),
        settings,
        stores,
        &handle,
        &tasks,
        health,
    )?;
    let own_service = Rc::new(service());
    spawn_service_jobs(&jobs, &service, &edge, sites, renewed);
    arbiters.extend(
        name_server
            .map(|server| spawn_name_server(&jobs, service.clone(), edge.dns, server, address)),
    );
    if let Some(wanted) = config.setup.clone() {
        jobs.spawn("setup", move || setup::run(service(), wanted));
    }
    tracing::debug!(node = %id, %address, advertised = %advertised.url, open_files, "serving");
    Ok(RunningNode {
        id,
        address,
        server,
        redirector,
        streams,
        service: own_service,
        traffic: edge.traffic,
        driver: handle,
        ended,
        tasks,
        arbiters,
        store,
        writer,
        state_file,
        older_network,
    })
}

/// The configuration of the core of a node that advertises `address`.
fn core_config(
    config: &NodeConfig,
    identity: &Identity,
    address: String,
    heartbeats: bool,
    state: &JoinState,
) -> node::Config {
    let credentials = identity.node_credentials.as_ref();
    let knows_of_others = config.join.is_some() || !config.peers.is_empty();
    let is_alone = state.restore().is_some_and(|restore| restore.founds)
        || credentials.is_some_and(NodeCredentials::began_alone);
    let name = config.is_name_given.then(|| config.name.clone());
    node::Config {
        bootstraps: config.bootstraps_in_use(credentials.is_some()).to_vec(),
        cluster: config.cluster.clone(),
        address,
        heartbeats,
        placement: config.placement.clone(),
        found: config.found || is_alone && !knows_of_others,
        standalone: config.bootstrap_unsaid || config.bootstrap.is_empty(),
        voters: config.voters,
        votes: config.votes,
        retention: config.retention,
        is_joining: *state != JoinState::Member,
        old_ids: state.old_ids().to_vec(),
        credentials: identity
            .clone()
            .credentials()
            .map(|credentials| Credentials {
                name,
                ..credentials
            }),
    }
}

/// Starts the job that keeps the node in touch with the peers in its configuration, if it has any.
fn spawn_seeds(
    jobs: &Jobs,
    config: &NodeConfig,
    store: &Store,
    driver: &Handle,
    older_network: &watch::Sender<Option<NetworkId>>,
) {
    let Some(credentials) = store
        .identity()
        .node_credentials
        .filter(|_| !config.peers.is_empty())
    else {
        return;
    };
    let network = credentials.network;
    let key = own_key(store);
    let head = head(store, &config.cluster);
    let seeds = Seeds {
        peers: config.peers.clone(),
        network,
        driver: driver.clone(),
        older_network: older_network.clone(),
    };
    jobs.spawn("peers", move || {
        seeds.run(Greeter::new(&key, head, network.key))
    });
}

/// Starts the background jobs that need the service or the HTTP cache. Each makes a service of its
/// own.
fn spawn_service_jobs(
    jobs: &Jobs,
    service: &(impl Fn() -> Service + Clone + Send + 'static),
    edge: &Edge,
    sites: Arc<Sites>,
    certificates: Option<Arc<Certificates>>,
) {
    let make = service.clone();
    jobs.spawn("expiry", move || expire(make()));
    let make = service.clone();
    jobs.spawn("abandoned-uploads", move || sweep_uploads(make()));
    let make = service.clone();
    jobs.spawn("webhooks", move || webhooks::run(make()));
    let make = service.clone();
    jobs.spawn("suspect-pieces", async move || {
        make().repair_suspects().await
    });
    let make = service.clone();
    jobs.spawn("member-names", async move || make().learn_names().await);
    let make = service.clone();
    jobs.spawn("links", async move || make().watch_links().await);
    let make = service.clone();
    jobs.spawn("domains", async move || make().follow_sites().await);
    let make = service.clone();
    let purged = Arc::clone(&edge.cache);
    jobs.spawn("purges", async move || {
        Worker::new(purged, Data::new(make())).follow_purges().await
    });
    let make = service.clone();
    let traffic = Arc::clone(&edge.traffic);
    jobs.spawn("statistics", async move || {
        traffic.keep_statistics(&make()).await
    });
    let make = service.clone();
    let traffic = Arc::clone(&edge.traffic);
    jobs.spawn("access-logs", async move || {
        traffic.keep_logs(&make()).await
    });
    let make = service.clone();
    let kept = Arc::clone(&sites);
    jobs.spawn("releases", move || kept.run(make()));
    if let Some(certificates) = certificates {
        let make = service.clone();
        let dns = Arc::clone(&edge.dns);
        jobs.spawn("certificates", move || {
            acme::run(certificates, make(), dns, move || sites.certified_names())
        });
    }
}

/// Starts the name server of a node that listens at `address`. Returns its thread, which never
/// waits for the disk.
fn spawn_name_server(
    jobs: &Jobs,
    service: impl Fn() -> Service + Clone + Send + 'static,
    dns: Arc<Dns>,
    server: NameServer,
    address: SocketAddr,
) -> Arbiter {
    let make = service.clone();
    jobs.spawn("dns-settings", async move || {
        dns.follow_settings(&make()).await
    });
    let arbiter = Arbiter::new();
    jobs.on(arbiter.handle())
        .spawn("name-server", move || server.run(service(), address));
    arbiter
}

/// Opens the HTTP cache and the statistics in a data folder.
async fn open_edge(
    config: &NodeConfig,
    data: &Path,
    store: &Store,
    dns: Arc<Dns>,
) -> std::io::Result<Edge> {
    let traffic = Traffic::open(data, config.has_statistics);
    let folder = data.join("cache");
    let store = store.clone();
    let memory = config.cache_bytes / 2;
    spawn_blocking(move || {
        Ok(Edge {
            cache: Cache::open(&folder, &store, memory, Arc::clone(&traffic))?,
            dns,
            traffic,
        })
    })
    .await?
}

/// The sites of a node. No request under a site's name may reach an API, so they are read before
/// the first one.
fn open_sites(
    service: &Service,
    cache: &Arc<Cache>,
    certificates: Option<Arc<Certificates>>,
) -> Result<Arc<Sites>, StartError> {
    service.refresh_sites().map_err(StartError::Unreadable)?;
    let ordered = certificates.clone();
    let lacks_certificate = move |name: &str| {
        ordered
            .as_ref()
            .is_some_and(|certificates| !certificates.is_valid(name, wall()))
    };
    let sites = Sites::new(
        Arc::clone(&service.sites),
        Arc::clone(cache),
        Box::new(lacks_certificate),
    );
    if let Some(certificates) = certificates {
        certificates.set_names(sites.certified_names());
    }
    Ok(Arc::new(sites))
}

/// The admin key of a locked node. A node whose disk is full starts without one, because it can
/// still serve reads.
fn admin_key(dir: &Path, identity: &Identity) -> Option<AdminKey> {
    let current = identity.clone().credentials()?.key.public();
    let found = AdminKey::load_or_create(dir, NodeId::from_public_key(&current.0));
    let (key, is_new) = found
        .inspect_err(|error| {
            tracing::warn!("cannot write the admin key: {error}; fix the disk and restart the node")
        })
        .ok()?;
    if is_new {
        tracing::info!(file = %key.file.display(), "wrote the admin key; the command line on this machine finds it automatically");
    }
    Some(key)
}

fn open_lan(
    address: SocketAddrV4,
    listening: SocketAddr,
    advertised: &str,
) -> Result<Lan, StartError> {
    let no_ipv4 = || {
        std::io::Error::new(
            ErrorKind::Unsupported,
            "this node listens on an IPv6 address, but heartbeats need IPv4",
        )
    };
    let segment = Segment::of(address, listening, advertised).ok_or_else(no_ipv4);
    segment
        .and_then(Lan::open)
        .map_err(|error| StartError::Lan(address, error))
}

/// The sockets of a node, and the address under which others find them.
struct Sockets {
    listener: TcpListener,
    advertised: Advertised,
    lan: Option<Lan>,
}

/// Opens the data folder and the network.
async fn open(
    config: &NodeConfig,
    listener: TcpListener,
    dir: &Path,
    state_file: &StateFile,
    announcer: &mut Announcer,
) -> Result<((Store, Writer), Sockets), StartError> {
    let network = async |listener, store: Option<&Store>| {
        let contacts = Contacts::of(config, store)?;
        let listener = contacts.listener(config, listener).await?;
        let listening = listener.local_addr()?;
        let advertised = address::advertised(config, listening, contacts).await?;
        let lan = config
            .lan
            .map(|lan| open_lan(lan, listening, &advertised.url))
            .transpose()?;
        Ok::<_, StartError>(Sockets {
            listener,
            advertised,
            lan,
        })
    };
    // The network comes first, so that a failed start creates no folder. The addresses of a node
    // that has a folder depend on the members in it, and one with peers may have to answer them
    // before their names resolve.
    if Store::is_new(dir) && config.peers.is_empty() {
        let sockets = network(listener, None).await?;
        return Ok((
            enrolment::open(config, dir, state_file, &sockets.listener, announcer).await?,
            sockets,
        ));
    }
    let listener = if config.peers.is_empty() {
        listener
    } else {
        Contacts::of(config, None)?
            .listener(config, listener)
            .await?
    };
    let opened = enrolment::open(config, dir, state_file, &listener, announcer).await?;
    let identity = opened.0.identity();
    if let Some(meeting) = state_file.meeting()
        && second_network::concerns(meeting, &identity)
    {
        announcer.announce(listener.local_addr()?, identity.id);
        match second_network::stand_still(meeting, config, &listener, &identity).await? {}
    }
    let sockets = network(listener, Some(&opened.0)).await?;
    Ok((opened, sockets))
}

/// Logs who can use the node.
fn log_access(config: &NodeConfig, settings: &Settings) {
    match &config.key {
        Some(key) if key.root.is_some() => tracing::info!(
            id = key.id,
            "the node is locked; its root key is in {}",
            key.source
        ),
        Some(key) => tracing::warn!(
            id = key.id,
            "the key in {} is an issued key: it locks the node, but is not a root key",
            key.source
        ),
        None => {}
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if settings.is_exposed {
        tracing::warn!(
            address = %config.listen.unwrap_or(LISTEN),
            "this node is open: anybody who can reach it can read, write and delete everything; see \"Root key\" in `gossip-cdn node --help`"
        );
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this is the place that makes threads"
)]
fn spawn_writer(
    run: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
    vital: Vital,
) -> std::io::Result<RunningWriter> {
    let (end, ended) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("store-writer".into())
        .spawn(move || {
            // Dropped before the result is sent, and also after a panic.
            let vital = vital;
            let result = run();
            if let Err(fault) = &result {
                tracing::error!("the store's writer thread has stopped: {fault}");
            }
            drop(vital);
            // The receiver may be gone, because the node is stopping.
            drop(end.send(result));
        })?;
    Ok(RunningWriter { thread, ended })
}

/// Builds and runs a driver on an arbiter's thread. Returns when it is built. The receiver resolves
/// when it has ended.
async fn run_driver(
    arbiter: &ArbiterHandle,
    build: impl FnOnce() -> Result<Driver, StoreError> + Send + 'static,
    vital: Vital,
) -> Result<oneshot::Receiver<()>, StartError> {
    let (ready, is_ready) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let run = async move || {
        let driver = match build() {
            Ok(driver) => driver,
            Err(fault) => return drop(ready.send(Err(fault))),
        };
        // The receiver is gone only if the start was given up.
        drop(ready.send(Ok(())));
        driver.run().await;
        drop(vital);
        // The receiver may be gone, because the node is stopping.
        end.send(()).ok();
    };
    let spawned = arbiter.spawn_fn(move || drop(actix_rt::spawn(run())));
    debug_assert!(spawned, "a newly created arbiter accepts tasks");
    if let Ok(Err(fault)) = is_ready.await {
        Err(StartError::Unreadable(fault))
    } else {
        Ok(ended)
    }
}

/// The driver of a new core that reads from `store`.
fn driver(
    core: node::Config,
    store: Store,
    transfers: Transfers,
    lan: Option<Lan>,
    inbox: driver::Inbox,
) -> Result<Driver, StoreError> {
    let clock = Clock::new();
    let read = store.clone();
    let build = move || {
        let identity = read.identity();
        let identity = node::Identity {
            key: PublicKey(identity.public),
            incarnation: identity.incarnation,
        };
        let members = read.members()?;
        let contacts = read.contacts()?;
        let seed = clock::entropy().map_err(|error| StoreError(error.to_string()))?;
        let name = core
            .credentials
            .as_ref()
            .and_then(|credentials| credentials.name.clone());
        let credentials = read
            .identity()
            .credentials()
            .map(|credentials| Credentials {
                name,
                ..credentials
            });
        let core = node::Config {
            credentials,
            ..core.clone()
        };
        Node::new(
            core,
            identity,
            members,
            contacts,
            read.clone(),
            seed,
            clock.now(),
        )
    };
    let lan = lan
        .map(Lan::start)
        .transpose()
        .map_err(|error| StoreError(format!("cannot use the local network: {error}")))?;
    let peers = Peers::new(&own_key(&store), inbox.routes());
    Driver::new(inbox, Box::new(build), clock, store, peers, transfers, lan)
}

fn serve(
    config: &NodeConfig,
    (listener, certificate, renewed): (
        TcpListener,
        Option<Arc<Certificate>>,
        Option<Arc<Certificates>>,
    ),
    settings: Settings,
    (store, scrub, jobs, edge, older_network): (
        &Store,
        Scrub,
        JobStates,
        Edge,
        watch::Sender<Option<NetworkId>>,
    ),
    driver: &Handle,
    tasks: &TaskTracker,
    health: Health,
) -> Result<
    (
        ServerHandle,
        Streams,
        impl Fn() -> Service + Clone + Send + use<>,
        Arc<Sites>,
    ),
    StartError,
> {
    let spawning = tasks.clone();
    let tasks = Tasks::new(move |task| drop(spawning.spawn(task)));
    let max_waiting = settings.max_requests;
    let service = Service::factory(store.clone(), driver.clone(), settings, tasks.clone());
    let own_service = service.clone();
    let proxies = config.trusted_proxies.clone();
    let relay = Relay::new(driver.clone(), config.relay_rate);
    let (tunnels, relayed) = tls::tunnels(store, Arc::clone(&relay));
    actix_rt::spawn(keep_standbys(
        own_key(store),
        driver.routes().clone(),
        relayed,
    ));
    let uplink = driver.routes().uplink.clone();
    let state = Data::new(http::State::new(
        scrub,
        jobs,
        relay,
        https::certificate_expiry(certificate.clone(), renewed.clone()),
    ));
    let peers = Data::new(PeerContext::new(
        store.clone(),
        driver.clone(),
        config.cluster.clone(),
        Arc::clone(&state.strangers),
        tasks,
        older_network,
    ));
    let streams = state.streams.clone();
    let first = service();
    let origins = Origins::new(
        config
            .allow_origin
            .iter()
            .chain(&config.public_url)
            .cloned(),
    );
    let guards = Data::new(Guards {
        hosts: first.sites.api_names.clone(),
        origins,
    });
    let watched = store.clone();
    let ready = Ready::new(move || health.check(watched.degraded()));
    edge.traffic.refresh_logs(&first);
    let sites = open_sites(&first, &edge.cache, renewed.clone())?;
    let records = first.sites;
    let served = Data::from(Arc::clone(&sites));
    let https = Data::new(Https {
        certificates: renewed.clone(),
        hsts: config.hsts,
    });
    let is_for_visitors = move |name: &str| records.find(|| Some(name.to_owned())).is_some();
    let tls = tls::chooser(
        store,
        Data::clone(&peers),
        certificate,
        renewed,
        is_for_visitors,
    );
    let app = move || {
        // Each server thread makes its own service, because only that thread may use it.
        let peers = Data::clone(&peers);
        let service = Data::new(service());
        App::new()
            .configure(problem::configure)
            .app_data(Data::new(Worker::new(
                Arc::clone(&edge.cache),
                Data::clone(&service),
            )))
            .app_data(Data::from(Arc::clone(&edge.dns)))
            .app_data(Data::from(Arc::clone(&edge.traffic)))
            .app_data(edge.traffic.tap(Data::clone(&service)))
            .app_data(service)
            .app_data(served.clone())
            .app_data(Data::new(ready.clone()))
            .app_data(guards.clone())
            .app_data(https.clone())
            .app_data(uplink.clone())
            .app_data(proxies.clone())
            .app_data(state.clone())
            .app_data(state.requests.recorder())
            .configure(|config| gossip::configure(config, peers))
            .configure(http::configure)
            .default_service(web::to(problem::not_found))
            .wrap(from_fn(router::route))
            .wrap(from_fn(request::observe))
    };
    let settings = serve::Settings {
        workers: config.workers,
        drain: DRAIN,
        tls: Some(tls),
        max_waiting,
        max_stall: config.client_timeout.idle,
        tunnels: Some(tunnels),
    };
    let on_connect = http::on_connect(config.client_timeout.idle);
    let server = serve::serve(listener, settings, app, move |connection, data| {
        on_connect(connection, data);
        gossip::on_connect(connection, data);
    })?;
    let handle = server.handle();
    actix_rt::spawn(server);
    Ok((handle, streams, own_service, sites))
}

/// This machine's own wall clock, for the scrub and for certificates.
fn wall() -> gossip_cdn_protocol::WallTime {
    Clock::new().now().wall
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::io::{Barrier, Say};
    use gossip_cdn_protocol::log::message::{Body, Channel};

    use super::*;

    async fn ready(node: &RunningNode) -> u16 {
        let url = format!("http://{}/readyz", node.address);
        awc::Client::new()
            .get(url)
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    }

    async fn node(dir: &Path) -> RunningNode {
        let listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let config = NodeConfig {
            listen,
            data: Some(dir.to_owned()),
            bootstrap: vec![],
            workers: Some(1),
            ..NodeConfig::default()
        };
        start(config).await.unwrap()
    }

    #[actix_web::test]
    async fn a_writer_that_ends_is_noticed_without_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node(dir.path()).await;
        assert_eq!(ready(&node).await, 200);
        node.store.close();
        let fault = tokio::time::timeout(Duration::from_secs(30), node.failed())
            .await
            .unwrap();
        assert!(fault.0.contains("writer"), "{fault}");
        assert_eq!(ready(&node).await, 503);
        node.stop().await;
    }

    #[actix_web::test]
    async fn a_node_that_leaves_its_history_saves_the_messages_to_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path()).await;
        // A node that is alone founds its history for the first barrier.
        node.driver.barrier(Barrier::Read).await.unwrap();
        let body = Body::Text("hello".into());
        let wait = Some(Duration::from_secs(60));
        node.driver
            .say(Say {
                channel: Channel::Ordered,
                media_type: "text/plain".into(),
                body,
                wait,
            })
            .await
            .unwrap();
        let left = node.driver.status().await.unwrap().log.founding.unwrap();
        assert!(node.driver.recover().await.unwrap().succeeds(&left));
        let path = dir.path().join(format!("messages-{}.jsonl", left.id));
        let saved = async {
            while !path.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), saved)
            .await
            .unwrap();
        let line: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(
            (line["body"].as_str(), line["number"].as_u64()),
            (Some("hello"), Some(1))
        );
        node.stop().await;
    }

    #[actix_web::test]
    async fn a_driver_that_ends_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node(dir.path()).await;
        node.driver.leave().await.unwrap();
        let fault = tokio::time::timeout(Duration::from_secs(30), node.failed())
            .await
            .unwrap();
        assert!(fault.0.contains("protocol thread"), "{fault}");
        assert_eq!(ready(&node).await, 503);
        node.stop().await;
    }

    #[actix_web::test]
    async fn a_fault_of_the_writer_is_told_and_a_panic_is_noticed() {
        let health = Health::default();
        let writer = spawn_writer(
            || Err(StoreError("the disk is on fire".into())),
            health.vital(),
        )
        .unwrap();
        assert_eq!(
            writer.ended.await.unwrap(),
            Err(StoreError("the disk is on fire".into()))
        );
        assert!(health.check(None).is_err());
        let health = Health::default();
        let writer = spawn_writer(|| panic!("as a test of panics"), health.vital()).unwrap();
        assert!(writer.ended.await.is_err());
        assert!(writer.thread.join().is_err());
        assert!(health.check(None).is_err());
    }
}
