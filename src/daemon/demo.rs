//! The `demo` command: a bootstrap node and several nodes in one process, and a console to play
//! with them.
//!
//! 1. The nodes are ordinary nodes, each with its own data folder and port. The demo only starts
//!    and stops them, and cuts their [uplinks](gossip_cdn_runtime::uplink). The nodes do everything
//!    else by themselves.
//! 2. The controls are routes of a separate server, which stays up when nodes are stopped. No node
//!    has these routes.
//! 3. A restart with the same folder continues where the demo stopped, with all nodes running and
//!    connected.
//!
//! | module | contents |
//! |---|---|
//! | `network` | the nodes, and the controls that change them |
//! | `view` | what each node knows, for the console's picture |
//! | `console` | the server of the console and the controls |
//! | `command` | the same controls on the command line |
//!
//! Proposal 0074 gives the reasons for this design.

mod command;
mod console;
mod network;
mod view;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::net;
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_schema::site::admin::RolloutResponse;
use gossip_cdn_server::serve;
use tokio::sync::mpsc;

pub use self::command::DemoCommand;
use self::console::{ControlRequest, ViewRequest};
use self::network::{Network, Roster};
use self::view::Observer;
use crate::config::DemoConfig;
use crate::{RunError, StartError};

/// How often the demo tries to create its site, and the pause in between. The nodes need a moment
/// to form a network.
const SITE_ATTEMPTS: usize = 300;
const SITE_PAUSE: Duration = Duration::from_millis(200);
/// Most requests of the console that wait for the demo's thread.
const MAX_WAITING: usize = 32;

/// Where the parts of a demo listen.
#[derive(Debug)]
pub struct Addresses {
    /// The console with the picture and the controls.
    pub console: SocketAddr,
    /// The bootstrap node.
    pub bootstrap: SocketAddr,
    /// The name and the address of each node. There is at least one.
    pub nodes: Vec<(String, SocketAddr)>,
}

/// Runs the demo until SIGINT or SIGTERM, or until a node ends by itself. Calls `announce` when all
/// nodes serve.
pub fn run(
    config: DemoConfig,
    announce: &dyn Fn(&Addresses),
) -> LocalBoxFuture<'_, Result<(), RunError>> {
    Box::pin(run_unboxed(config, announce))
}

/// Starts the demo's nodes and its console, serves the console's requests, and then stops them all.
async fn run_unboxed(config: DemoConfig, announce: &dyn Fn(&Addresses)) -> Result<(), RunError> {
    net::require_real_network().map_err(StartError::System)?;
    let shutdown = gossip_cdn_server::signals::shutdown().map_err(StartError::System)?;
    let listener = serve::listen(config.console_address()).map_err(StartError::Ports)?;
    let console_address = listener.local_addr().map_err(StartError::Ports)?;
    let (controls, control_requests) = mpsc::channel(MAX_WAITING);
    let (views, view_requests) = mpsc::channel(MAX_WAITING);
    let console = console::start(listener, controls, views).map_err(StartError::System)?;

    let site = config.site();
    let mut network = Network::new(config, console_address);
    let result = match start_network(&mut network, site).await {
        Ok(addresses) => {
            announce(&addresses);
            let roster = network.roster();
            tokio::select! {
                result = apply_controls(&mut network, control_requests, shutdown) => result,
                () = answer_views(roster, view_requests) => Ok(()),
            }
        }
        Err(error) => Err(error.into()),
    };

    console.stop(serve::Stop::AtOnce).await;
    network.stop().await;
    result
}

/// Starts all servers of the demo, and creates its `site`, if it has one.
async fn start_network(
    network: &mut Network,
    site: Option<SiteSettings>,
) -> Result<Addresses, StartError> {
    let addresses = network.start().await?;
    if let Some(site) = site {
        let (_name, first_node) = &addresses.nodes[0];
        create_site(*first_node, &site, addresses.nodes.len()).await?;
    }
    Ok(addresses)
}

/// Applies one control after the other, until `shutdown` resolves or a node fails. A signal takes
/// effect only between two controls, so that no node is left half started.
async fn apply_controls(
    network: &mut Network,
    mut requests: mpsc::Receiver<ControlRequest>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let request = tokio::select! {
            biased;
            () = &mut shutdown => return Ok(()),
            error = network.failed() => return Err(error.into()),
            Some(request) = requests.recv() => request,
        };
        let result = Box::pin(network.apply(request.control)).await;
        // The client may have left.
        drop(request.reply.send(result));
    }
}

/// Answers the console's requests for the state of the demo, even while a control is under way.
async fn answer_views(roster: Roster, mut requests: mpsc::Receiver<ViewRequest>) {
    let mut observer = Observer::new(roster);
    while let Some(reply) = requests.recv().await {
        // The client may have left.
        drop(reply.send(observer.view().await));
    }
}

/// Creates the site `cache` at `node` as a client would, and retries until `node_count` nodes serve
/// it.
async fn create_site(
    node: SocketAddr,
    site: &SiteSettings,
    node_count: usize,
) -> Result<(), StartError> {
    let settings = ClientSettings {
        response_timeout: None,
        ..ClientSettings::default()
    };
    let client = settings.build();
    let url = format!("http://{node}/-/sites/cache");
    for _ in 0..SITE_ATTEMPTS {
        if let Ok(mut response) = client.put(&url).send_json(site).await
            && let Ok(rollout) = response.json::<RolloutResponse>().await
            && rollout.confirmed >= node_count
        {
            return Ok(());
        }
        tokio::time::sleep(SITE_PAUSE).await;
    }
    Err(StartError::Config(
        "--origin, --mirror: cannot create the site cache; try another folder with --data"
            .to_owned(),
    ))
}
