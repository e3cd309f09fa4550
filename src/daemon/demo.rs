//! The `demo` command: runs a bootstrap node and several nodes in one process, each with its own data folder and port.
//!
//! A restart with the same folder continues where the demo stopped.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_schema::site::admin::RolloutResponse;

use super::{RunError, RunningNode, StartError, start};
use crate::config::DemoConfig;

/// How often the demo tries to create its site, and the pause in between. The nodes need a moment to form a network.
const SITE_ATTEMPTS: usize = 300;
const SITE_PAUSE: Duration = Duration::from_millis(200);

/// A running demo.
pub struct RunningDemo {
    /// The bootstrap node.
    pub bootstrap: gossip_cdn_bootstrap::Running,
    /// The nodes, in the order of their ports.
    pub nodes: Vec<RunningNode>,
}

impl RunningDemo {
    async fn stop(self) {
        // Stop all nodes together: a node that stops too need not answer a farewell.
        join_all(self.nodes.into_iter().map(RunningNode::stop)).await;
        self.bootstrap.stop().await;
    }
}

/// Runs the demo until SIGINT or SIGTERM, or until a node ends by itself. Calls `announce` when all nodes serve.
pub async fn run_demo(config: DemoConfig, announce: impl FnOnce(&RunningDemo)) -> Result<(), RunError> {
    let shutdown = gossip_cdn_server::signals::shutdown().map_err(StartError::System)?;
    let mut demo = start_demo(config).await?;
    announce(&demo);
    let fault = tokio::select! {
        () = shutdown => None,
        (fault, ..) = select_all(demo.nodes.iter_mut().map(|node| Box::pin(node.failed()))) => Some(fault),
    };
    demo.stop().await;
    fault.map_or(Ok(()), |fault| Err(fault.into()))
}

/// Starts a bootstrap node and all nodes. If one cannot start, stops the others again.
async fn start_demo(config: DemoConfig) -> Result<RunningDemo, StartError> {
    let bootstrap = gossip_cdn_bootstrap::start(config.bootstrap()).await.map_err(of_demo)?;
    let mut demo = RunningDemo { nodes: Vec::new(), bootstrap };
    for node in config.nodes(demo.bootstrap.address) {
        match start(node).await {
            Ok(node) => demo.nodes.push(node),
            Err(fault) => {
                demo.stop().await;
                return Err(of_demo(fault));
            }
        }
    }
    if let Some((site, node)) = config.site().zip(demo.nodes.first())
        && let Err(error) = create_site(node.address, &site, demo.nodes.len()).await
    {
        demo.stop().await;
        return Err(error);
    }
    Ok(demo)
}

/// Creates the site `cache` as a client would, and returns when so many nodes serve it.
async fn create_site(node: SocketAddr, site: &SiteSettings, nodes: usize) -> Result<(), StartError> {
    let client = awc::Client::builder().disable_timeout().finish();
    for _ in 0..SITE_ATTEMPTS {
        if let Ok(mut response) = client.put(format!("http://{node}/-/sites/cache")).send_json(site).await
            && response.json::<RolloutResponse>().await.is_ok_and(|rollout| rollout.confirmed >= nodes)
        {
            return Ok(());
        }
        tokio::time::sleep(SITE_PAUSE).await;
    }
    Err(StartError::Config("--origin, --mirror: cannot create the site cache; try another folder with --data".to_owned()))
}

/// The same fault with a remedy that fits the demo, which has no `--listen`.
fn of_demo(fault: impl Into<StartError>) -> StartError {
    let fault = fault.into();
    let (StartError::Listen(error) | StartError::Bootstrap(gossip_cdn_bootstrap::StartError::Listen(error))) = fault else { return fault };
    StartError::Ports(error)
}
