//! The commands that show a node's status and manage its member list: `status`, `ready`, `member ls`,
//! `member introduce` and `member forget`.

use std::time::Duration;

use awc::http::{Method, StatusCode};
use clap::Args;
use gossip_cdn_model::NodeId;
use serde_json::Value;

use super::address::NodeUrl;
use super::client::Client;
use super::error::{CommandError, Tally};
use super::health;
use super::list::delete;
use super::screen::{Screen, entries, is_watched, printable, table, text_of};
use super::{Connection, Outcome};

/// How often `--watch` asks.
const WATCH: Duration = Duration::from_secs(1);
/// How long `ready` waits for an answer.
const READY: Duration = Duration::from_secs(5);
/// Moves the cursor home and clears what is below it.
const CLEAR: &str = "\u{1b}[H\u{1b}[J";

/// What `status` shows without `--all`, besides the origins and their hit rates.
const BRIEF: [&str; 14] = [
    "name",
    "address",
    "id",
    "version",
    "protocol",
    "uptime",
    "live_members",
    "blobs",
    "conflicts",
    "payload_bytes",
    "wanted",
    "epoch.history",
    "epoch.role",
    "history.messages",
];

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show every value and counter
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `ready`.
#[derive(Debug, Args)]
pub struct ReadyArgs {
    /// Also require that a majority of the voters answers, which strong buckets need
    #[arg(long)]
    strong: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `member ls`.
#[derive(Debug, Args)]
pub struct MembersArgs {
    /// Refresh every second, until interrupted
    #[arg(long)]
    watch: bool,
    /// Print JSON; with --watch, one line per second
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `introduce`.
#[derive(Debug, Args)]
pub struct IntroduceArgs {
    /// The base URL of the other node
    #[arg(value_name = "URL")]
    other: NodeUrl,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `forget`.
#[derive(Debug, Args)]
pub struct ForgetArgs {
    /// Node ids, as shown by `gossip-cdn member ls`
    #[arg(required = true, value_name = "ID")]
    members: Vec<NodeId>,
    /// Forget the nodes even if they may have the only copies of some files
    #[arg(long)]
    yes: bool,
    /// Forget a node even if no other one has the owner key. Without a backup of that key, no node can ever join again
    #[arg(long)]
    without_owner_key: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn status(screen: &Screen, arguments: StatusArgs) -> Outcome {
    let status: Value = arguments.connection.admin().await?.json("/status").await?;
    let mut rows = Vec::new();
    flatten("", &status, &mut rows);
    if !arguments.all {
        let is_of_origin = |name: &str| name.starts_with("cache.origins.") && (name.ends_with(".hit_rate") || name.ends_with(".url"));
        rows.retain(|row| row.first().is_some_and(|name| BRIEF.contains(&name.as_str()) || is_of_origin(name)));
    }
    screen.raw(&if arguments.json { format!("{status}\n") } else { table(&rows) })?;
    Ok(Tally::default())
}

pub(crate) async fn ready(arguments: ReadyArgs) -> Outcome {
    let (mut client, _) = arguments.connection.without_key()?;
    client.time_limit = READY;
    let path = if arguments.strong { "/readyz?strong" } else { "/readyz" };
    client.success(client.read(path).send()).await.map(|_| Tally::default())
}

/// A row for each value in `value`, named by its path. So the fields of a newer node are shown too.
fn flatten(name: &str, value: &Value, rows: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let name = if name.is_empty() { field.clone() } else { format!("{name}.{field}") };
                flatten(&name, value, rows);
            }
        }
        Value::String(text) => rows.push(vec![printable(name), printable(text)]),
        Value::Null => rows.push(vec![printable(name), "-".into()]),
        Value::Array(_) | Value::Bool(_) | Value::Number(_) => rows.push(vec![printable(name), printable(&value.to_string())]),
    }
}

pub(crate) async fn members(screen: &Screen, arguments: MembersArgs) -> Outcome {
    let MembersArgs { watch, json, connection } = arguments;
    let client = connection.admin().await?;
    let mut every = tokio::time::interval(WATCH);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut reached = false;
    loop {
        every.tick().await;
        match named_members(&client).await {
            Ok(found) => {
                reached = true;
                let clear = if watch && is_watched() { CLEAR } else { "" };
                screen.raw(&if json { format!("{found}\n") } else { format!("{clear}{}", rows(&found)) })?;
            }
            // Keep watching, because the node may come back.
            Err(error @ CommandError::Unreachable(_)) if watch && reached => screen.note(&error.to_string()),
            Err(error) => return Err(error),
        }
        if !watch {
            return Ok(Tally::default());
        }
    }
}

/// The membership list, with the name and the versions that each member has reported to the node.
async fn named_members(client: &Client) -> Result<Value, CommandError> {
    let (map, mut found): (Value, Value) = (client.json("/network").await?, client.json("/members").await?);
    for member in found.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut) {
        let report = entries(&map, "nodes").find(|node| node.get("id") == member.get("id")).unwrap_or(&Value::Null);
        member.extend(["name", "version", "protocol"].map(|field| (field.to_owned(), report[field].clone())));
    }
    Ok(found)
}

pub(crate) async fn introduce(screen: &Screen, IntroduceArgs { other, connection }: IntroduceArgs) -> Outcome {
    call(screen, &connection.admin().await?, &other).await
}

/// Makes the client's node call another node, now and until that answers.
pub(crate) async fn call(screen: &Screen, client: &Client, other: &NodeUrl) -> Outcome {
    let request = client.write(Method::POST, "/members").send_json(&serde_json::json!({ "address": other.to_string() }));
    screen.note(&match client.success(request).await?.status() {
        StatusCode::ACCEPTED => format!("{other} does not answer yet. The node will keep calling it, at least once a minute."),
        _ => format!("The node at {other} is a member now."),
    });
    Ok(Tally::default())
}

pub(crate) async fn forget(screen: &Screen, arguments: ForgetArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    if !arguments.yes {
        let health = health::ask(screen, &client).await?;
        if health.counting || health.files.is_none_or(|files| files.unavailable > 0) {
            let risk = printable(&health.summary);
            return Err(CommandError::Usage(format!(
                "nothing was changed, because the nodes that are down may have the only copies of some files. {risk} `gossip-cdn ls \
                 --lost` lists them. Start these nodes if you can; if they are gone for good, run this command again with --yes"
            )));
        }
    }
    let query = if arguments.without_owner_key { "?without_owner_key=true" } else { "" };
    delete(screen, &client, "/members", arguments.members.iter(), query).await
}

fn rows(found: &Value) -> String {
    let fields = ["id", "name", "address", "state", "version", "protocol", "zone", "voter", "last_seen", "owner"];
    let cell = |member: &Value, field: &str| match member[field].as_bool() {
        Some(flag) => if flag { "yes" } else { "no" }.to_owned(),
        None if member[field].is_null() => "-".to_owned(),
        None if field == "address" && member["relays"].is_array() => format!("{} (through a relay)", text_of(member, field)),
        None => text_of(member, field),
    };
    let mut members = Vec::from_iter(entries(found, "members"));
    members.sort_by_key(|member| member["address"].as_str());
    let mut rows = vec![fields.map(|field| field.to_uppercase().replace('_', " ")).to_vec()];
    rows.extend(members.into_iter().map(|member| fields.map(|field| cell(member, field)).to_vec()));
    // Nodes of an open network have no owners.
    if entries(found, "members").all(|member| member["owner"].is_null()) {
        rows.iter_mut().for_each(|row| row.truncate(fields.len() - 1));
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_shown_whatever_is_in_it() {
        let mut rows = Vec::new();
        flatten("", &serde_json::json!({"id": "x", "disk": {"free": 3}, "peers": ["a"], "advertise": null}), &mut rows);
        assert_eq!(table(&rows), "advertise  -\ndisk.free  3\nid         x\npeers      [\"a\"]\n");
    }

    #[test]
    fn members_are_listed_by_address() {
        let member = |port: u16| {
            format!(
                r#"{{"id": "67e55044-10b1-826f-9247-bb680e5fe0c8", "address": "http://a:{port}", "state": "alive", "incarnation": 1, "last_seen": null}}"#
            )
        };
        let found: Value = serde_json::from_str(&format!(r#"{{"members": [{}, {}]}}"#, member(2), member(1))).unwrap();
        let text = rows(&found);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[0].starts_with("ID") && lines[1].contains("http://a:1") && lines[2].contains("http://a:2"));
    }
}
