//! The `secret` command: prints a new network secret, or the settings with which more nodes join a
//! running one.

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::admission::NetworkSecret;
use gossip_cdn_platform::clock;
use gossip_cdn_schema::members::NetworkSettings;
use serde_json::json;

use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::shares::is_local;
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

pub(crate) async fn run(
    screen: &Screen,
    SecretArgs {
        hosts,
        new,
        connection,
    }: SecretArgs,
) -> Outcome {
    if new {
        return generate(screen);
    }
    let may_generate = hosts.is_empty() && !connection.is_named();
    match connection
        .owner()
        .await?
        .change(Method::POST, "/-/secret")
        .await
    {
        Ok(settings) => show(screen, settings, hosts),
        Err(CommandError::Unreachable(_)) if may_generate => {
            screen.note(
                "No node runs on this machine, so this is a new secret, for GOSSIP_CDN_SECRET on \
                 all nodes of a new network.",
            );
            generate(screen)
        }
        Err(error) => {
            screen.note("To get a new secret instead of that of a running node, add --new.");
            Err(error)
        }
    }
}

fn generate(screen: &Screen) -> Outcome {
    let random = clock::entropy()
        .map_err(|error| CommandError::Failed(format!("cannot get random bytes: {error}")))?;
    let secret = NetworkSecret::new(random).reveal();
    screen.show(&json!({ "GOSSIP_CDN_SECRET": secret }), &secret)?;
    Ok(Tally::default())
}

fn show(
    screen: &Screen,
    NetworkSettings {
        secret,
        mut peers,
        root_key,
    }: NetworkSettings,
    hosts: Vec<String>,
) -> Outcome {
    let is_loopback = peers.iter().all(|peer| is_local(&format!("http://{peer}")));
    for host in hosts {
        if !peers.contains(&host) {
            peers.push(host);
        }
    }
    let mut settings = vec![("SECRET", secret)];
    settings.extend((peers.len() > 1).then(|| ("PEERS", peers.join(","))));
    settings.extend(
        root_key
            .into_iter()
            .flat_map(|key| [("ROOT_KEY", key.id), ("ROOT_SECRET", key.secret)]),
    );
    let variables = || {
        settings
            .iter()
            .map(|(name, value)| (format!("GOSSIP_CDN_{name}"), printable(value)))
    };
    screen.show(
        &variables().collect(),
        &String::from_iter(variables().map(|(name, value)| format!("{name}={value}\n"))),
    )?;
    screen.note(if peers.len() > 1 {
        "Give all nodes these settings, this one included, and restart them one at a time. Keep \
         them secret."
    } else {
        "To add nodes, run this command again with the names or addresses of their machines."
    });
    if is_loopback {
        screen.note(
            "The listed members have loopback addresses. For other machines, restart this node \
             with --listen 0.0.0.0:7701 first.",
        );
    }
    Ok(Tally::default())
}
