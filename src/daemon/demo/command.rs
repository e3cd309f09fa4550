//! The subcommands of `gossip-cdn demo`, which control a running demo through its console.

use std::collections::BTreeMap;

use awc::http::Method;
use clap::{Args, Subcommand};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_client::client::printable;
use gossip_cdn_client::{Client, Error, NodeUrl};
use gossip_cdn_protocol::model::member::is_node_name;
use gossip_cdn_schema::members::MemberStatus;
use serde::Deserialize;

use super::network::BOOTSTRAP;

/// Something to do to a running demo.
#[derive(Debug, Subcommand)]
pub enum DemoCommand {
    /// List the nodes of the running demo, and what each believes about the others
    #[command(after_help = "Example: gossip-cdn demo status")]
    Status(Console),
    /// Cut a node off from the other nodes; clients still reach it
    #[command(after_help = "Example: gossip-cdn demo cut node-3")]
    Cut(Target),
    /// Connect a node again that was cut off
    #[command(after_help = "Example: gossip-cdn demo heal node-3")]
    Heal(Target),
    /// Stop a node, or the bootstrap node
    #[command(
        after_help = "Example: gossip-cdn demo stop node-2\n         gossip-cdn demo stop bootstrap"
    )]
    Stop(Target),
    /// Start a node again, or the bootstrap node
    #[command(after_help = "Example: gossip-cdn demo start node-2")]
    Start(Target),
    /// Add a new, empty node
    #[command(after_help = "Example: gossip-cdn demo add")]
    Add(Console),
}

/// The demo to control.
#[derive(Debug, Args)]
pub struct Console {
    /// URL of the demo's console, if the demo was started with --base-port
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:7699")]
    console: NodeUrl,
}

/// A node of a demo.
#[derive(Debug, Args)]
pub struct Target {
    /// Name of the node, such as node-2
    #[arg(value_name = "NAME", value_parser = node_name)]
    name: String,
    #[command(flatten)]
    demo: Console,
}

/// Parses the name of a node on the command line.
fn node_name(text: &str) -> Result<String, &'static str> {
    if is_node_name(text) {
        Ok(text.to_owned())
    } else {
        Err("give the name of a node, such as node-2")
    }
}

#[derive(Deserialize)]
struct Outcome {
    message: String,
}

#[derive(Deserialize)]
struct Status {
    bootstrap: Server,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Server {
    url: String,
    state: String,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    id: String,
    #[serde(flatten)]
    server: Server,
    members: BTreeMap<String, MemberStatus>,
}

impl DemoCommand {
    /// Runs the command, and returns the lines to print.
    pub fn run(self) -> LocalBoxFuture<'static, Result<Vec<String>, Error>> {
        Box::pin(self.run_unboxed())
    }

    /// Sends the command to the running demo's console, and returns the lines to print.
    async fn run_unboxed(self) -> Result<Vec<String>, Error> {
        let (target, action) = match self {
            Self::Status(demo) => return demo.status().await,
            Self::Add(demo) => return demo.control("/-/demo/nodes").await,
            Self::Cut(target) => (target, "cut"),
            Self::Heal(target) => (target, "heal"),
            Self::Stop(target) => (target, "stop"),
            Self::Start(target) => (target, "start"),
        };
        let path = format!("/-/demo/nodes/{}/{action}", target.name);
        target.demo.control(&path).await
    }
}

impl Console {
    /// Posts a control to `path` at the console, and returns the console's message as a line to
    /// print.
    async fn control(&self, path: &str) -> Result<Vec<String>, Error> {
        let outcome: Outcome = Client::new(self.console.clone())
            .change(Method::POST, path)
            .await
            .map_err(|error| self.explain(error))?;
        Ok(vec![printable(&outcome.message)])
    }

    /// Fetches the state of the demo, and returns it as the lines of a table.
    async fn status(&self) -> Result<Vec<String>, Error> {
        let status: Status = Client::new(self.console.clone())
            .json("/-/demo")
            .await
            .map_err(|error| self.explain(error))?;

        let mut lines = vec![row("NAME", "URL", "STATE", "BELIEVES")];
        for node in &status.nodes {
            let Server { url, state } = &node.server;
            lines.push(row(&node.name, url, state, &beliefs(node, &status.nodes)));
        }
        let Server { url, state } = &status.bootstrap;
        lines.push(row(BOOTSTRAP, url, state, ""));
        Ok(lines)
    }

    /// Replaces the advice in an `Unreachable` error, which is meant for nodes, with advice for the
    /// demo.
    fn explain(&self, error: Error) -> Error {
        if !matches!(error, Error::Unreachable(_)) {
            return error;
        }
        Error::Unreachable(format!(
            "no demo answers at {}; run `gossip-cdn demo`, or name its console with --console",
            self.console
        ))
    }
}

/// Formats one row of the table of `demo status`.
fn row(name: &str, url: &str, state: &str, beliefs: &str) -> String {
    printable(format!("{name:9}  {url:22}  {state:7}  {beliefs}").trim_end())
}

/// Describes what `node` believes about the other nodes, such as `node-1 alive, node-3 dead`.
fn beliefs(node: &Node, all_nodes: &[Node]) -> String {
    let mut beliefs = Vec::new();
    for other in all_nodes {
        if other.id != node.id
            && let Some(status) = node.members.get(&other.id)
        {
            beliefs.push(format!("{} {}", other.name, status.name()));
        }
    }
    beliefs.join(", ")
}
