//! Starts the HTTP server, which serves clients, visitors and other nodes on one port.

use std::sync::Arc;
use std::time::Duration;

use actix_web::middleware::from_fn;
use actix_web::web::{self, Data, ServiceConfig};
use actix_web::{App, HttpRequest};
use gossip_cdn_cache::Worker;
use gossip_cdn_http as http;
use gossip_cdn_platform::net::Listener;
use gossip_cdn_runtime::gossip::{self, PeerContext};
use gossip_cdn_runtime::peers::own_key;
use gossip_cdn_runtime::relays::{Relay, keep_standbys};
use gossip_cdn_runtime::uplink::Uplink;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::guard::{Guards, Origins};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_server::transport::TrustedProxies;
use gossip_cdn_server::{problem, request, serve};
use gossip_cdn_service::Service;
use gossip_cdn_sites::Sites;
use gossip_cdn_sites::checks::Checker;

use super::backend::Backend;
use super::edge::Edge;
use crate::config::NodeConfig;
use crate::https::{Https, redirect_to_port};
use crate::router::strangers::{self, StrangerGuard};
use crate::{StartError, router, tls};

/// How long the remaining requests may take after the server has stopped accepting connections.
const DRAIN: Duration = Duration::from_secs(5);
/// The most connections to the port that redirects.
const MAX_REDIRECTED: usize = 1024;

/// A running HTTP server.
pub(super) struct Server {
    pub(super) handle: serve::Server,
    /// The server of `--redirect-from`.
    pub(super) redirector: Option<serve::Server>,
    /// The open event streams of clients.
    pub(super) streams: Streams,
    pub(super) sites: Arc<Sites>,
}

/// Starts the server on `listeners`. Each of its threads calls `make_service`, because a service
/// cannot be shared between threads.
pub(super) fn start(
    config: &NodeConfig,
    listeners: Vec<Listener>,
    redirector: Option<Redirector>,
    backend: &Backend,
    edge: &Edge,
    tasks: Tasks,
    make_service: impl Fn() -> Service + Clone + Send + Sync + 'static,
) -> Result<Server, StartError> {
    let Backend { store, driver, .. } = backend;
    let relay = Relay::new(driver.clone(), config.relay_rate);
    let (tunnels, relayed) = tls::tunnels(store, Arc::clone(&relay));
    let routes = driver.routes().clone();
    actix_rt::spawn(keep_standbys(own_key(store), routes, relayed));

    let service = make_service();
    let shared = Arc::new(Shared::new(config, backend, edge, &service, relay, tasks)?);
    let streams = shared.state.streams.clone();
    let sites = Arc::clone(&shared.sites);

    let site_records = Arc::clone(&service.sites);
    let is_site_name = move |name: &str| site_records.find(|| Some(name.to_owned())).is_some();
    let choose_tls = tls::chooser(
        store,
        Data::clone(&shared.peers),
        edge.certificates.clone(),
        is_site_name,
    );
    let settings = serve::Settings {
        workers: config.workers,
        drain: DRAIN,
        tls: Some(choose_tls),
        max_waiting: service.settings.max_requests,
        max_stall: config.client_timeout.idle,
        tunnels: Some(tunnels),
    };

    let redirector = redirector
        .map(|redirector| redirector.start(Arc::clone(&shared), make_service.clone()))
        .transpose()?;
    let app = move || {
        App::new()
            .configure(problem::configure)
            .configure(|app| shared.register(app, make_service()))
            .configure(|app| gossip::configure(app, Data::clone(&shared.peers)))
            .configure(http::configure)
            .default_service(web::to(problem::not_found))
            .wrap(from_fn(router::route))
            .wrap(from_fn(http::serve_prepared))
            .wrap(from_fn(strangers::turn_away))
            .wrap(from_fn(request::observe))
    };
    let on_connect = http::on_connect(config.client_timeout.idle);
    let handle = serve::serve(listeners, settings, app, move |connection, data| {
        on_connect(connection, data);
        gossip::on_connect(connection, data);
    })?;
    Ok(Server {
        handle,
        redirector,
        streams,
        sites,
    })
}

/// The port of `--redirect-from`, before it is served.
pub(super) struct Redirector {
    listener: Listener,
    https_port: u16,
}

impl Redirector {
    /// Listens on the address of `--redirect-from`, for redirects to `https_port`. Returns `None`
    /// without that flag.
    pub(super) fn listen(config: &NodeConfig, https_port: u16) -> Result<Option<Self>, StartError> {
        let Some(address) = config.redirect_from else {
            return Ok(None);
        };
        let listener = serve::listen(address)
            .map_err(|error| StartError::Config(format!("--redirect-from: {error}")))?;
        Ok(Some(Self {
            listener,
            https_port,
        }))
    }

    /// Starts a server that redirects every request to HTTPS, except the purges of sites.
    fn start(
        self,
        shared: Arc<Shared>,
        make_service: impl Fn() -> Service + Send + Sync + 'static,
    ) -> std::io::Result<serve::Server> {
        let port = self.https_port;
        let redirect = move |request: HttpRequest| async move { redirect_to_port(&request, port) };
        let app = move || {
            App::new()
                .configure(|app| shared.register(app, make_service()))
                .default_service(web::to(redirect))
                .wrap(from_fn(router::route_purges))
                .wrap(from_fn(strangers::turn_away))
                .wrap(from_fn(request::observe))
        };
        let settings = serve::Settings {
            workers: Some(1),
            max_waiting: Some(MAX_REDIRECTED),
            ..serve::Settings::default()
        };
        // This server needs no data about its connections.
        serve::serve(vec![self.listener], settings, app, |_, _| ())
    }
}

/// The state that all threads of the server share.
struct Shared {
    edge: Edge,
    sites: Arc<Sites>,
    checker: Data<Checker>,
    ready: Ready,
    guards: Data<Guards>,
    /// `None` if the node serves public addresses.
    stranger_guard: Option<Data<StrangerGuard>>,
    https: Data<Https>,
    uplink: Uplink,
    proxies: TrustedProxies,
    state: Data<http::State>,
    peers: Data<PeerContext>,
}

impl Shared {
    /// Builds the state, and reads the settings of sites and access logs from the store.
    fn new(
        config: &NodeConfig,
        backend: &Backend,
        edge: &Edge,
        service: &Service,
        relay: Arc<Relay>,
        tasks: Tasks,
    ) -> Result<Self, StartError> {
        let certificates = edge.certificates.clone();
        let state = http::State::new(
            backend.scrub.clone(),
            backend.jobs.states.clone(),
            relay,
            Box::new(move || certificates.expiry()),
        );
        let peers = PeerContext::new(
            backend.store.clone(),
            backend.driver.clone(),
            config.cluster.clone(),
            Arc::clone(&state.strangers),
            tasks,
            backend.older_network.clone(),
        );

        let allowed_origins = config.allow_origin.iter().chain(&config.public_url);
        let guards = Guards {
            hosts: service.sites.api_names.clone(),
            origins: Origins::new(allowed_origins.cloned()),
        };
        let stranger_guard = service.settings.refuses_strangers.then(|| {
            let guard = StrangerGuard::new(backend.store.clone(), backend.driver.clone());
            Data::new(guard)
        });
        let https = Https {
            certificates: edge.certificates.acme.clone(),
            hsts: config.hsts,
        };

        let health = backend.health.clone();
        let store = backend.store.clone();
        let ready = Ready::new(move || health.check(store.degraded()));

        edge.traffic.refresh_logs(service);
        let sites = edge.open_sites(service)?;

        Ok(Self {
            edge: edge.clone(),
            sites,
            checker: Data::new(Checker::new(Box::new(edge.certificates.clone()))),
            ready,
            guards: Data::new(guards),
            stranger_guard,
            https: Data::new(https),
            uplink: backend.driver.routes().uplink.clone(),
            proxies: config.trusted_proxies.clone(),
            state: Data::new(state),
            peers: Data::new(peers),
        })
    }

    /// Makes the shared state and one thread's `service` available to that thread's handlers.
    fn register(&self, app: &mut ServiceConfig, service: Service) {
        if let Some(guard) = &self.stranger_guard {
            app.app_data(Data::clone(guard));
        }
        let service = Data::new(service);
        let cache = Worker::new(Arc::clone(&self.edge.cache), Data::clone(&service));
        app.app_data(Data::new(cache))
            .app_data(Data::from(Arc::clone(&self.edge.dns)))
            .app_data(Data::from(Arc::clone(&self.edge.traffic)))
            .app_data(self.edge.traffic.tap(Data::clone(&service)))
            .app_data(service)
            .app_data(Data::from(Arc::clone(&self.sites)))
            .app_data(Data::clone(&self.checker))
            .app_data(Data::new(self.ready.clone()))
            .app_data(Data::clone(&self.guards))
            .app_data(Data::clone(&self.https))
            .app_data(self.uplink.clone())
            .app_data(self.proxies.clone())
            .app_data(self.state.untrusted_proxies.clone())
            .app_data(Data::clone(&self.state))
            .app_data(self.state.requests.recorder());
    }
}
