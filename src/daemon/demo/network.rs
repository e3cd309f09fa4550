//! The nodes of a demo, and the controls that stop, start, cut off and add them.
//!
//! 1. A node keeps its name, its folder and its port when it is stopped and started again.
//! 2. A control names a node, and nothing else. Folders, ports and settings come from the demo's
//!    configuration alone.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use actix_web::http::StatusCode;
use futures_util::future::{join_all, select_all};
use gossip_cdn_protocol::{NodeId, StoreError};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::Service;
use gossip_cdn_store::OpenError;

use super::Addresses;
use crate::config::DemoConfig;
use crate::{RunningNode, StartError};

/// The name of the bootstrap node in controls.
pub(super) const BOOTSTRAP: &str = "bootstrap";
/// The number of nodes beyond which no control adds one. Each has a dozen threads, and a place in
/// the picture.
const MAX_ADDED: usize = 12;
/// How often a node that was stopped tries to lock its folder, and the pause in between. Its former
/// threads release the folder a moment after it has stopped.
const LOCK_ATTEMPTS: usize = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// A change to the demo. The strings are the names of nodes.
#[derive(Debug)]
pub(super) enum Control {
    Stop(String),
    Start(String),
    Cut(String),
    Heal(String),
    Add,
}

/// The state of a demo that the console shows. It can be read while a control is under way.
pub(super) type Roster = Rc<RefCell<Members>>;

#[derive(Clone, Default)]
pub(super) struct Members {
    /// The address of the bootstrap node, once it has been started.
    pub(super) bootstrap: Option<SocketAddr>,
    pub(super) is_bootstrap_running: bool,
    /// The node with the number 1 comes first.
    pub(super) nodes: Vec<DemoNode>,
}

/// A node that has been started at least once.
#[derive(Clone)]
pub(super) struct DemoNode {
    pub(super) name: String,
    pub(super) id: NodeId,
    pub(super) address: SocketAddr,
    /// `None` while it is stopped.
    pub(super) running: Option<(Rc<Service>, Handle)>,
}

/// Owns the servers of a demo.
pub(super) struct Network {
    config: DemoConfig,
    console: SocketAddr,
    roster: Roster,
    bootstrap: Option<gossip_cdn_bootstrap::Running>,
    /// The nodes that run, by their position in the roster.
    running: BTreeMap<usize, RunningNode>,
}

impl Network {
    /// Returns a demo in which nothing runs yet. `console` is the address of its console.
    pub(super) fn new(config: DemoConfig, console: SocketAddr) -> Self {
        Self {
            config,
            console,
            roster: Roster::default(),
            bootstrap: None,
            running: BTreeMap::new(),
        }
    }

    pub(super) fn roster(&self) -> Roster {
        Rc::clone(&self.roster)
    }

    /// Starts the bootstrap node and all nodes. After an error, [`Self::stop`] stops those that
    /// have started.
    pub(super) async fn start(&mut self) -> Result<Addresses, StartError> {
        let bootstrap = self.start_bootstrap().await?;
        for index in 0..self.config.node_count() {
            self.start_node(index).await?;
        }

        let roster = self.roster.borrow();
        let nodes = roster
            .nodes
            .iter()
            .map(|node| (node.name.clone(), node.address))
            .collect();
        Ok(Addresses {
            console: self.console,
            bootstrap,
            nodes,
        })
    }

    /// Stops all nodes and the bootstrap node.
    pub(super) async fn stop(self) {
        self.roster.take();
        // The nodes stop concurrently, because none needs the others to confirm that it leaves.
        join_all(self.running.into_values().map(RunningNode::stop)).await;
        if let Some(bootstrap) = self.bootstrap {
            bootstrap.stop().await;
        }
    }

    /// Resolves when a node ends by itself.
    pub(super) async fn failed(&mut self) -> StoreError {
        if self.running.is_empty() {
            return std::future::pending().await;
        }
        let nodes = self.running.values_mut();
        let (error, ..) = select_all(nodes.map(|node| Box::pin(node.failed()))).await;
        error
    }

    /// Applies a control, and returns a sentence about the result. Repeating a control, except
    /// `Add`, changes nothing.
    pub(super) async fn apply(&mut self, control: Control) -> Result<String, Problem> {
        match control {
            Control::Stop(name) if name == BOOTSTRAP => {
                self.stop_bootstrap().await;
                Ok(
                    "The bootstrap node is stopped. Nodes that know each other do not need it."
                        .to_owned(),
                )
            }
            Control::Start(name) if name == BOOTSTRAP => {
                if self.bootstrap.is_none() {
                    self.start_bootstrap().await.map_err(not_started)?;
                }
                Ok("The bootstrap node is running.".to_owned())
            }
            Control::Cut(name) | Control::Heal(name) if name == BOOTSTRAP => Err(conflict(
                "The bootstrap node can only be stopped and started.".to_owned(),
            )),
            Control::Stop(name) => {
                self.stop_node(self.index_of(&name)?).await;
                Ok(format!("{name} is stopped."))
            }
            Control::Start(name) => {
                let index = self.index_of(&name)?;
                if !self.running.contains_key(&index) {
                    self.restart_node(index).await.map_err(not_started)?;
                }
                Ok(format!("{name} is running."))
            }
            Control::Cut(name) => {
                self.set_cut(&name, true)?;
                Ok(format!(
                    "{name} is cut off from the other nodes. Clients still reach it."
                ))
            }
            Control::Heal(name) => {
                self.set_cut(&name, false)?;
                Ok(format!("{name} is connected to the network."))
            }
            Control::Add => self.add_node().await,
        }
    }

    /// Returns the position of the node `name` in the roster.
    fn index_of(&self, name: &str) -> Result<usize, Problem> {
        let roster = self.roster.borrow();
        roster
            .nodes
            .iter()
            .position(|node| node.name == name)
            .ok_or_else(|| unknown_node(roster.nodes.len()))
    }

    /// Cuts or restores the connections between the running node `name` and the other nodes.
    fn set_cut(&self, name: &str, is_cut: bool) -> Result<(), Problem> {
        let index = self.index_of(name)?;
        let node = self.running.get(&index).ok_or_else(|| stopped_node(name))?;
        node.driver.routes().uplink.set_cut(is_cut);
        Ok(())
    }

    /// Starts a new, empty node, and returns a sentence about it.
    async fn add_node(&mut self) -> Result<String, Problem> {
        let index = self.roster.borrow().nodes.len();
        if index >= MAX_ADDED {
            return Err(conflict(format!(
                "The demo has {index} nodes. For more than {MAX_ADDED}, start it with --nodes."
            )));
        }

        let DemoNode { name, address, .. } = self.start_node(index).await.map_err(not_started)?;
        let note = if self.bootstrap.is_some() {
            ""
        } else {
            " It finds no other node until the bootstrap node is started."
        };
        Ok(format!("{name} is running at http://{address}.{note}"))
    }

    /// Starts the bootstrap node, at its earlier address if it has run before. Returns its address.
    async fn start_bootstrap(&mut self) -> Result<SocketAddr, StartError> {
        let mut config = self.config.bootstrap();
        if let Some(earlier_address) = self.roster.borrow().bootstrap {
            config.listen = earlier_address;
        }
        let bootstrap = gossip_cdn_bootstrap::start(config)
            .await
            .map_err(with_demo_advice)?;
        let address = bootstrap.address;
        self.bootstrap = Some(bootstrap);

        let mut roster = self.roster.borrow_mut();
        roster.bootstrap = Some(address);
        roster.is_bootstrap_running = true;
        Ok(address)
    }

    async fn stop_bootstrap(&mut self) {
        self.roster.borrow_mut().is_bootstrap_running = false;
        if let Some(bootstrap) = self.bootstrap.take() {
            bootstrap.stop().await;
        }
    }

    async fn stop_node(&mut self, index: usize) {
        self.roster.borrow_mut().nodes[index].running = None;
        if let Some(node) = self.running.remove(&index) {
            node.stop().await;
        }
    }

    /// Starts a stopped node again, and retries while its former threads still lock its folder.
    async fn restart_node(&mut self, index: usize) -> Result<DemoNode, StartError> {
        for _ in 1..LOCK_ATTEMPTS {
            match self.start_node(index).await {
                Err(StartError::Store(OpenError::Locked { .. })) => {
                    tokio::time::sleep(LOCK_PAUSE).await
                }
                result => return result,
            }
        }
        self.start_node(index).await
    }

    /// Starts the node at position `index` of the roster. If `index` is the length of the roster,
    /// adds a new node.
    async fn start_node(&mut self, index: usize) -> Result<DemoNode, StartError> {
        let bootstrap = self
            .roster
            .borrow()
            .bootstrap
            .expect("the bootstrap node is started before the nodes");
        let mut config = self
            .config
            .node(index + 1, bootstrap, self.console)
            .map_err(|error| StartError::Config(error.to_string()))?;
        if let Some(earlier) = self.roster.borrow().nodes.get(index) {
            config.listen = Some(earlier.address);
        }

        let name = config.name.clone();
        let node = Box::pin(crate::start(config))
            .await
            .map_err(with_demo_advice)?;
        let entry = DemoNode {
            name,
            id: node.id,
            address: node.address,
            running: Some((Rc::clone(&node.service), node.driver.clone())),
        };
        self.running.insert(index, node);

        let nodes = &mut self.roster.borrow_mut().nodes;
        match nodes.get_mut(index) {
            Some(earlier) => *earlier = entry.clone(),
            None => nodes.push(entry.clone()),
        }
        Ok(entry)
    }
}

/// Returns the error for an unknown name in a demo that has `node_count` nodes.
pub(super) fn unknown_node(node_count: usize) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        "unknown-node",
        format!("The demo has no such node. Its nodes are node-1 to node-{node_count}."),
    )
}

/// Returns the error for a request that only a running node can serve.
pub(super) fn stopped_node(name: &str) -> Problem {
    conflict(format!(
        "{name} is stopped. Start it with `gossip-cdn demo start {name}`."
    ))
}

fn conflict(detail: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, "demo-state", detail)
}

fn not_started(error: StartError) -> Problem {
    conflict(format!("The node did not start: {error}."))
}

/// Turns an error about a port into one that recommends `--base-port`, because the demo has no
/// `--listen`. Other errors stay as they are.
fn with_demo_advice(error: impl Into<StartError>) -> StartError {
    let error = error.into();
    if let StartError::Listen(cause) = error {
        return StartError::Ports(cause);
    }
    if let StartError::Bootstrap(gossip_cdn_bootstrap::StartError::Listen(cause)) = error {
        return StartError::Ports(cause);
    }
    error
}
