//! The `secret` command: prints a new network secret, or the settings with which more nodes join a
//! running one.

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::admission::NetworkSecret;
use gossip_cdn_platform::clock;
use gossip_cdn_schema::members::NetworkSettings;
use serde_json::{Value, json};

use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::shares::is_local_url;
use crate::{Connection, Outcome};

/// Arguments of `secret`.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// Machines to add to the list of peers
    #[arg(value_name = "HOST[:PORT]", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Print a new secret, even if a node runs on this machine
    #[arg(long, conflicts_with = "hosts")]
    new: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `member secret`: prints the settings of the running node's network, or a new secret.
pub(crate) async fn run(screen: &Screen, arguments: SecretArgs) -> Outcome {
    if arguments.new {
        return print_new_secret(screen);
    }

    // Hosts or a node on the command line show that the user means a running network.
    let may_generate = arguments.hosts.is_empty() && !arguments.connection.is_named();
    let client = arguments.connection.owner().await?;
    match client.change(Method::POST, "/-/secret").await {
        Ok(settings) => print_settings(screen, settings, arguments.hosts),
        Err(CommandError::Unreachable(_)) if may_generate => {
            screen.note(
                "No node runs on this machine, so this is a new secret, for GOSSIP_CDN_SECRET on \
                 all nodes of a new network.",
            );
            print_new_secret(screen)
        }
        Err(error) => {
            screen.note("To get a new secret instead of that of a running node, add --new.");
            Err(error)
        }
    }
}

/// Generates a random network secret, and prints it.
fn print_new_secret(screen: &Screen) -> Outcome {
    let random = clock::entropy()
        .map_err(|error| CommandError::Failed(format!("cannot get random bytes: {error}")))?;
    let secret = NetworkSecret::new(random).reveal();
    screen.show(&json!({ "GOSSIP_CDN_SECRET": secret }), &secret)?;
    Ok(Tally::default())
}

/// Prints a network's settings as environment variables, with `new_hosts` added to its peers.
fn print_settings(screen: &Screen, settings: NetworkSettings, new_hosts: Vec<String>) -> Outcome {
    let mut peers = settings.peers;
    let are_members_local = peers
        .iter()
        .all(|peer| is_local_url(&format!("http://{peer}")));
    for host in new_hosts {
        if !peers.contains(&host) {
            peers.push(host);
        }
    }
    let has_several_peers = peers.len() > 1;

    let mut variables = vec![("GOSSIP_CDN_SECRET", printable(&settings.secret))];
    if has_several_peers {
        variables.push(("GOSSIP_CDN_PEERS", printable(&peers.join(","))));
    }
    if let Some(key) = settings.root_key {
        variables.push(("GOSSIP_CDN_ROOT_KEY", printable(&key.id)));
        variables.push(("GOSSIP_CDN_ROOT_SECRET", printable(&key.secret)));
    }
    let text: String = variables
        .iter()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect();
    screen.show(&Value::from_iter(variables), &text)?;

    screen.note(if has_several_peers {
        "Give all nodes these settings, this one included, and restart them one at a time. Keep \
         them secret."
    } else {
        "To add nodes, run this command again with the names or addresses of their machines."
    });
    if are_members_local {
        screen.note(
            "The listed members have loopback addresses. For other machines, restart this node \
             with --listen 0.0.0.0:7701 first.",
        );
    }
    Ok(Tally::default())
}
