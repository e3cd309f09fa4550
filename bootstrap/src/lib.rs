//! The bootstrap node of Gossip CDN: a discovery service that tracks the members of a network and
//! gives their addresses to new nodes.
//!
//! Nodes need the bootstrap node only for initial peer discovery. Members that know each other keep
//! working while it is down, and register again when it returns.
//!
//! | module | what |
//! |---|---|
//! | [`registry`] | the member list, without I/O |
//! | [`disk`] | the registry on disk |
//! | [`network`] | the state that all requests share |
//! | `strangers` | the refusal of public addresses |
//! | [`routes`], [`views`], [`events`], [`page`], [`metrics`] | the HTTP API and the web page |
//!
//! Proposal 0006 gives the reasons for this design.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_web::App;
use actix_web::middleware::from_fn;
use actix_web::web::{self, Data};
use clap::Args;
use gossip_cdn_platform::clock::{self, Clock};
use gossip_cdn_platform::threads::{self, spawn_blocking};
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::guard::{self, Guards, Hosts, Origins};
use gossip_cdn_server::{endpoints, problem, request, serve};
use tokio::task::{JoinError, JoinHandle};
use utoipa::openapi::{Info, OpenApi, OpenApiBuilder};
use utoipa_actix_web::AppExt;

use crate::disk::{Disk, OpenError};
use crate::metrics::Metrics;
use crate::network::Network;
use crate::routes::Context;

pub mod disk;
pub mod events;
pub mod metrics;
pub mod network;
pub mod page;
pub mod registry;
pub mod routes;
mod strangers;
pub mod views;

/// How often the bootstrap node expires silent members.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The hint in the response to an unknown path, for clients that look for blobs here.
const HINT: &str = "This is a bootstrap node: it only introduces nodes to each other. Request \
                    blobs from one of the nodes that GET /-/network lists.";

/// The settings of a bootstrap node. The field comments are the command-line help.
#[derive(Debug, Clone, Args)]
pub struct Config {
    /// Address to listen on; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7700")]
    pub listen: SocketAddr,
    /// Data folder, which stores the member list; created if it is missing
    #[arg(
        long,
        value_name = "DIR",
        default_value = "./gossip-cdn-data/bootstrap"
    )]
    pub data: PathBuf,
    /// Name of the cluster; nodes of other clusters are refused
    #[arg(long, value_name = "NAME", default_value = "gossip-cdn")]
    pub cluster: String,
    /// Host name that clients may use for this node, besides IP addresses and localhost; may be
    /// repeated
    #[arg(long = "host", value_name = "NAME")]
    pub hosts: Vec<String>,
    /// Let anybody on the Internet join the network and list its members [default: only members,
    /// private addresses and this machine's subnets]
    #[arg(long)]
    pub open: bool,
    /// Whether this is the bootstrap node of a demo, whose nodes will soon be gone.
    #[arg(skip)]
    pub is_demo: bool,
}

impl Config {
    /// Creates the settings with the default cluster and no host names.
    pub fn new(listen: SocketAddr, data: impl Into<PathBuf>) -> Self {
        Self {
            listen,
            data: data.into(),
            cluster: "gossip-cdn".to_owned(),
            hosts: Vec::new(),
            open: false,
            is_demo: false,
        }
    }
}

/// Why a bootstrap node cannot start. Each text is one sentence that names the flag and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address cannot be bound.
    #[error("--listen: {0}; choose another address, or port 0 for any free port")]
    Listen(io::Error),
    /// The registry in this folder cannot be opened.
    #[error("--data {dir}: {1}", dir = .0.display())]
    Registry(PathBuf, OpenError),
    /// The operating system refuses a resource that the bootstrap node needs.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

impl StartError {
    /// Returns whether the error is temporary, so that starting again may succeed without a change
    /// by the operator. For example, the address may become available when the network is up.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Listen(error) => error.kind() == io::ErrorKind::AddrNotAvailable,
            Self::Registry(_, OpenError::Folder(error)) => {
                error.kind() == io::ErrorKind::StorageFull
            }
            Self::Registry(..) => false,
            Self::System(_) => true,
        }
    }
}

/// A running bootstrap node. It keeps running if this value is dropped.
#[derive(Debug)]
pub struct Running {
    /// The address it listens on.
    pub address: SocketAddr,
    server: serve::Server,
    streams: Streams,
    task: JoinHandle<()>,
    network: Arc<Network>,
}

impl Running {
    /// Finishes the requests in flight, stops the server, and saves the registry.
    pub async fn stop(self) {
        self.streams.end();
        self.server.stop(serve::Stop::Gracefully).await;
        log_if_failed(self.task.await);
        self.network.close();
    }

    /// Waits until the server ends by itself, which it only does when it fails.
    pub async fn failed(&mut self) {
        log_if_failed((&mut self.task).await);
    }
}

fn log_if_failed(result: Result<(), JoinError>) {
    if let Err(error) = result {
        tracing::error!("the sweep of the member registry stopped: {error}");
    }
}

/// Starts a bootstrap node on the caller's runtime. Its own threads serve the requests.
pub async fn start(config: Config) -> Result<Running, StartError> {
    let listener = serve::listen(config.listen).map_err(StartError::Listen)?;
    let address = listener.local_addr().map_err(StartError::Listen)?;

    let (disk, contents) = Disk::open(&config.data, &config.cluster, clock::entropy()?)
        .map_err(|why| StartError::Registry(config.data, why))?;
    let network = Arc::new(Network::new(
        config.cluster,
        Clock::new(),
        disk,
        contents,
        clock::entropy()?,
    ));

    let streams = Streams::default();
    let context = Context {
        network: Arc::clone(&network),
        metrics: Metrics::default(),
        streams: streams.clone(),
        is_demo: config.is_demo,
    };
    let guards = Data::new(Guards {
        hosts: Hosts::new(config.hosts),
        origins: Origins::default(),
    });
    let vicinity = (!config.open).then(|| strangers::vicinity(Arc::clone(&network)));
    let vicinity = Data::new(vicinity);
    let build_app = move || {
        let (app, api) = App::new()
            .into_utoipa_app()
            .openapi(api_description())
            .configure(routes::configure(&context))
            .split_for_parts();
        app.app_data(guards.clone())
            .app_data(vicinity.clone())
            .app_data(Data::new(endpoints::Document::new(&api)))
            .app_data(Data::new(problem::Routes::new(
                endpoints::routes(&api),
                HINT,
            )))
            .configure(problem::configure)
            .default_service(web::to(problem::not_found))
            .wrap(from_fn(request::head_as_get))
            .wrap(from_fn(guard::keep_out))
            .wrap(from_fn(strangers::turn_away))
            .wrap(from_fn(request::observe))
    };
    let settings = serve::Settings {
        workers: Some(2),
        drain: Duration::from_secs(2),
        ..serve::Settings::default()
    };
    let server = serve::serve(vec![listener], settings, build_app, |_, _| ())?;

    // The sweep never ends by itself, so it runs as long as the server does.
    let sweeping = sweep(Arc::clone(&network));
    let serving = server.clone();
    let task = threads::spawn(async move {
        tokio::select! {
            () = serving.ended() => {}
            () = sweeping => {}
        }
    });
    Ok(Running {
        address,
        server,
        streams,
        task,
        network,
    })
}

/// Expires silent members and saves the registry once every [`SWEEP_INTERVAL`], for ever.
async fn sweep(network: Arc<Network>) {
    let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        network.expire();
        let network = Arc::clone(&network);
        if let Err(error) = spawn_blocking(move || network.save()).await {
            tracing::error!("the member registry was not saved: {error}");
        }
    }
}

/// Returns the OpenAPI document without its routes.
fn api_description() -> OpenApi {
    let mut info = Info::new("Gossip CDN bootstrap node", env!("CARGO_PKG_VERSION"));
    info.description = Some(
        "A discovery service that tracks the members of a network and gives their addresses to \
         new nodes."
            .to_owned(),
    );
    OpenApiBuilder::new().info(info).build()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[actix_web::test]
    async fn one_that_was_stopped_can_start_again_in_the_same_process() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..3 {
            let running = start(Config::new(
                SocketAddr::from(([127, 0, 0, 1], 0)),
                dir.path(),
            ))
            .await
            .unwrap();
            assert_matches!(
                start(Config::new(
                    SocketAddr::from(([127, 0, 0, 1], 0)),
                    dir.path()
                ))
                .await,
                Err(StartError::Registry(_, OpenError::Locked))
            );
            running.stop().await;
        }
    }
}
