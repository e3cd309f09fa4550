//! The `host` command: the names under which all nodes serve the APIs and the console, and which no
//! site can get.

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_schema::site::admin::{HostsChange, HostsResponse, RolloutResponse};

use super::report_rollout;
use crate::client::collect;
use crate::error::Tally;
use crate::screen::{Screen, Verbatim, header_row, table};
use crate::{Connection, Outcome};

/// The subcommands of `host`.
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// List the names of the API, and the undeclared names that clients have used with a key
    #[command(after_help = "Example: gossip-cdn setup host ls")]
    Ls(Connection),
    /// Declare names for all nodes; S3 clients may then also use BUCKET.NAME
    #[command(after_help = "Example: gossip-cdn setup host add s3.example.org")]
    Add(HostArgs),
    /// Give up names; nodes that have a site then refuse all requests under them
    #[command(after_help = "Example: gossip-cdn setup host rm old.example.org")]
    Rm(HostArgs),
}

/// Arguments of `host add` and `host rm`.
#[derive(Debug, Args)]
pub struct HostArgs {
    /// Host names, without a port
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `setup host`.
pub(crate) async fn run(screen: &Screen, command: HostCommand) -> Outcome {
    match command {
        HostCommand::Ls(connection) => list(screen, connection).await,
        HostCommand::Add(HostArgs { names, connection }) => {
            let change = HostsChange {
                add: names,
                remove: Vec::new(),
            };
            change_hosts(screen, connection, &change).await
        }
        HostCommand::Rm(HostArgs { names, connection }) => {
            let change = HostsChange {
                add: Vec::new(),
                remove: names,
            };
            change_hosts(screen, connection, &change).await
        }
    }
}

/// Adds or removes host names, and warns of the nodes that have not applied the change yet.
async fn change_hosts(screen: &Screen, connection: Connection, change: &HostsChange) -> Outcome {
    let client = connection.admin().await?;
    let send = || client.write(Method::PATCH, "/-/hosts").send_json(change);
    let response = client.send_with_retries(send).await?;
    let rollout: RolloutResponse = client.parse(&collect(response).await?)?;
    Ok(report_rollout(screen, &rollout))
}

/// Prints the host names of the APIs, each with where it comes from.
async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let client = connection.admin().await?;
    let hosts: Verbatim<HostsResponse> = client.json("/-/hosts").await?;

    let mut rows = vec![header_row(&["NAME", "STATE"])];
    for name in hosts.read.declared {
        rows.push(vec![name, "declared for all nodes".to_owned()]);
    }
    for name in hosts.read.configured {
        rows.push(vec![name, "in the configuration of this node".to_owned()]);
    }
    for (name, key) in hosts.read.used {
        rows.push(vec![
            name,
            format!("not declared, but used with the key {key}"),
        ]);
    }
    screen.show(&hosts.json, &table(&rows))?;
    Ok(Tally::default())
}
