//! The `secret` command: prints a new network secret, the settings with which more nodes join a
//! running network, or those that change its secret routinely.

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::admission::{NetworkSecret, RoutineChange};
use gossip_cdn_platform::clock;
use gossip_cdn_schema::members::{Members, NetworkSettings};
use gossip_cdn_schema::status::StatusResponse;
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
    /// Print the settings for a routine change of the secret, which keeps access keys and shared
    /// links. Not after a theft
    #[arg(long, conflicts_with_all = ["hosts", "new"])]
    rotate: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `member secret`: prints the settings of the running node's network, or a new secret.
pub(crate) async fn run(screen: &Screen, arguments: SecretArgs) -> Outcome {
    if arguments.new {
        return print_new_secret(screen);
    }
    if arguments.rotate {
        return print_rotation(screen, arguments.connection).await;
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
    let secret = random_secret()?.reveal();
    screen.show(&json!({ "GOSSIP_CDN_SECRET": secret }), &secret)?;
    Ok(Tally::default())
}

fn random_secret() -> Result<NetworkSecret, CommandError> {
    let random = clock::entropy()
        .map_err(|error| CommandError::Failed(format!("cannot get random bytes: {error}")))?;
    Ok(NetworkSecret::new(random))
}

/// Prints the settings with which the nodes change their secret, and keep access keys and shared
/// links. Fails if the secret is being changed already, or is known to be in other hands.
async fn print_rotation(screen: &Screen, connection: Connection) -> Outcome {
    let client = connection.owner().await?;
    let settings: NetworkSettings = client.change(Method::POST, "/-/secret").await?;
    let status: StatusResponse = client.json("/-/status").await?;
    let members: Members = client.json("/-/members").await?;
    let old = settings
        .secret
        .parse::<NetworkSecret>()
        .map_err(|error| CommandError::Failed(error.to_string()))?;

    if old.network_of_guest().is_some() {
        let why = "only the founder of a network can change its secret";
        return Err(CommandError::Failed(why.to_owned()));
    }
    if status.standing.has_old_secret {
        let why = "the last change of the secret is not finished: `gossip-cdn doctor` names its \
                   next step";
        return Err(CommandError::Failed(why.to_owned()));
    }
    let expelled = members.expelled_with_secret();
    if !expelled.is_empty() {
        return Err(CommandError::Failed(format!(
            "the machines of these expelled nodes have the secret, so a thief may know your access \
             keys: {}. Follow \"If a machine is stolen\" in docs/failures.md instead",
            printable(&expelled.join(", "))
        )));
    }

    let new = random_secret()?;
    let change = RoutineChange::between(old.network_key(), new.network_key());
    let variables = vec![
        ("GOSSIP_CDN_SECRET", new.reveal()),
        ("GOSSIP_CDN_OLD_SECRET", old.reveal()),
        ("GOSSIP_CDN_KEEP_KEYS", change.to_string()),
    ];
    print_variables(screen, variables)?;
    screen.note(
        "Nothing has changed yet. Give all nodes these settings, and restart them one at a time. \
         Invited nodes and guests need GOSSIP_CDN_KEEP_KEYS and a new invitation instead. Then \
         follow `gossip-cdn doctor`.",
    );
    Ok(Tally::default())
}

/// Prints settings as the lines of an environment file.
fn print_variables(screen: &Screen, variables: Vec<(&str, String)>) -> Result<(), CommandError> {
    let text: String = variables
        .iter()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect();
    screen.show(&Value::from_iter(variables), &text)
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
    print_variables(screen, variables)?;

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
