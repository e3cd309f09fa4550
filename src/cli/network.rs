//! The commands that show a node's status and manage its member list: `status`, `ready`,
//! `member ls`, `member introduce` and `member forget`.

use std::time::Duration;

use awc::http::{Method, StatusCode};
use clap::Args;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::{MemberResponse, MemberStatus, Members};
use serde::Serialize;
use serde_json::{Value, json};

use super::address::NodeUrl;
use super::client::Client;
use super::error::{CommandError, Tally};
use super::files::remove::delete;
use super::health;
use super::screen::{Screen, is_watched, printable, table};
use super::{Connection, Outcome};

/// How often `--watch` asks.
const WATCH: Duration = Duration::from_secs(1);
/// How long `ready` waits for an answer.
const READY: Duration = Duration::from_secs(5);
/// The fewest digits that can stand for an id.
const SHORTEST_PREFIX: usize = 4;
/// Moves the cursor home and clears what is below it.
const CLEAR: &str = "\u{1b}[H\u{1b}[J";

/// What `status` shows without `--all`, besides the origins, their hit rates, and the states of the
/// disks.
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
    "block_bytes",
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
    /// Also list the former members that other nodes have replaced
    #[arg(long)]
    all: bool,
    /// Refresh every second, until interrupted
    #[arg(long)]
    watch: bool,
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
    /// Nodes by their names or the start of their ids, as shown by `gossip-cdn member ls`
    #[arg(required = true, value_name = "NODE")]
    members: Vec<String>,
    /// Forget the nodes even if they may have the only copies of some files
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn status(screen: &Screen, arguments: StatusArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut status: Value = client.json("/-/status").await?;
    if let Some(fields) = status.as_object_mut() {
        fields.insert("data".to_owned(), data_status(&client).await);
    }
    let mut rows = Vec::new();
    flatten("", &status, &mut rows);
    if !arguments.all {
        let is_of_origin = |name: &str| {
            name.starts_with("cache.origins.")
                && (name.ends_with(".hit_rate") || name.contains(".urls") || name.contains(".down"))
        };
        let is_of_disk = |name: &str| name.starts_with("disks.") && name.ends_with(".state");
        rows.retain(|row| {
            row.first().is_some_and(|name| {
                BRIEF.contains(&name.as_str())
                    || name.starts_with("data.")
                    || is_of_origin(name)
                    || is_of_disk(name)
            })
        });
    }
    screen.show(&status, &table(&rows))?;
    Ok(Tally::default())
}

/// How the whole network stores its files. What the node cannot say at the moment is null.
async fn data_status(client: &Client) -> Value {
    let placement: Value = client.json("/-/placement").await.unwrap_or_default();
    let health: Value = client.json("/-/health").await.unwrap_or_default();
    json!({
        "code": placement.get("code").map(|code| code.as_str().unwrap_or("off")),
        "usable_space": placement["usable_space"],
        "stored_bytes": health["storage"]["bytes"],
        "converting_bytes": health["storage"]["converting_bytes"],
        "may_lose_nodes": health["storage"]["may_lose_nodes"],
    })
}

pub(crate) async fn ready(arguments: ReadyArgs) -> Outcome {
    let (mut client, _) = arguments.connection.without_key()?;
    client.time_limit = READY;
    let path = if arguments.strong {
        "/readyz?strong"
    } else {
        "/readyz"
    };
    client
        .success(client.read(path).send())
        .await
        .map(|_| Tally::default())
}

/// A row for each value in `value`, named by its path. So the fields of a newer node are shown too.
fn flatten(name: &str, value: &Value, rows: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let name = if name.is_empty() {
                    field.clone()
                } else {
                    format!("{name}.{field}")
                };
                flatten(&name, value, rows);
            }
        }
        Value::String(text) => rows.push(vec![printable(name), printable(text)]),
        Value::Null => rows.push(vec![printable(name), "-".into()]),
        Value::Array(_) | Value::Bool(_) | Value::Number(_) => {
            rows.push(vec![printable(name), printable(&value.to_string())])
        }
    }
}

pub(crate) async fn members(screen: &Screen, arguments: MembersArgs) -> Outcome {
    let MembersArgs {
        all,
        watch,
        connection,
    } = arguments;
    let client = connection.admin().await?;
    let mut every = tokio::time::interval(WATCH);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut reached = false;
    loop {
        every.tick().await;
        match NamedMembers::ask(&client).await {
            Ok(NamedMembers(mut found)) => {
                found.retain(|named| all || !named.member.replaced);
                reached = true;
                let clear = if watch && is_watched() { CLEAR } else { "" };
                screen.show(
                    &json!({ "members": found }),
                    &format!("{clear}{}", rows(found)),
                )?;
            }
            // Keep watching, because the node may come back.
            Err(error @ CommandError::Unreachable(_)) if watch && reached => {
                screen.note(&error.to_string())
            }
            Err(error) => return Err(error),
        }
        if !watch {
            return Ok(Tally::default());
        }
    }
}

/// A member, with the name and the versions that it has reported to the node.
#[derive(Debug, Default, Serialize)]
struct NamedMember {
    #[serde(flatten)]
    member: MemberResponse,
    name: Option<String>,
    version: Option<String>,
    protocol: Option<u32>,
}

/// All members that a node knows.
#[derive(Debug)]
pub(crate) struct NamedMembers(Vec<NamedMember>);

impl NamedMembers {
    pub(crate) async fn ask(client: &Client) -> Result<Self, CommandError> {
        let map: Map = client.json("/-/network").await?;
        let known: Members = client.json("/-/members").await?;
        let named = |member: MemberResponse| {
            let report = map
                .node(&member.id)
                .map(|node| node.report.clone())
                .unwrap_or_default();
            NamedMember {
                name: member.given_name.clone().or(report.name),
                member,
                version: report.version,
                protocol: report.protocol,
            }
        };
        Ok(Self(known.members.into_iter().map(named).collect()))
    }

    /// The id of the one member that has this name, or whose id begins with it. A name does not
    /// mean a former member while a present one has it.
    pub(crate) fn find(&self, word: &str) -> Result<String, CommandError> {
        let has_name = |named: &NamedMember| named.name.as_deref() == Some(word);
        let is_present = |named: &NamedMember| {
            !matches!(
                named.member.state,
                MemberStatus::Forgotten | MemberStatus::Expelled
            )
        };
        let is_taken = self
            .0
            .iter()
            .any(|named| has_name(named) && is_present(named));
        let has_prefix = |named: &NamedMember| {
            word.len() >= SHORTEST_PREFIX && named.member.id.starts_with(&word.to_ascii_lowercase())
        };
        let meant = self
            .0
            .iter()
            .filter(|named| has_prefix(named) || has_name(named) && is_present(named) == is_taken);
        match Vec::from_iter(meant.map(|named| printable(&named.member.id))).as_slice() {
            [id] => Ok(id.clone()),
            [] => Err(CommandError::NotFound(format!(
                "no member has the name or id {}; see `gossip-cdn member ls`",
                printable(word)
            ))),
            ids => Err(CommandError::Usage(format!(
                "{} means several members, so use an id: {}",
                printable(word),
                ids.join(", ")
            ))),
        }
    }
}

pub(crate) async fn introduce(
    screen: &Screen,
    IntroduceArgs { other, connection }: IntroduceArgs,
) -> Outcome {
    call(screen, &connection.owner().await?, &other).await
}

/// Makes the client's node call another node, now and until that answers.
pub(crate) async fn call(screen: &Screen, client: &Client, other: &NodeUrl) -> Outcome {
    let request = client
        .write(Method::POST, "/-/members")
        .send_json(&json!({ "address": other.to_string() }));
    screen.note(&match client.success(request).await?.status() {
        StatusCode::ACCEPTED => format!(
            "{other} does not answer yet. The node will keep calling it, at least once a minute."
        ),
        _ => format!("The node at {other} is a member now."),
    });
    Ok(Tally::default())
}

pub(crate) async fn forget(screen: &Screen, arguments: ForgetArgs) -> Outcome {
    let client = arguments.connection.owner().await?;
    let named = NamedMembers::ask(&client).await?;
    let ids: Vec<String> = arguments
        .members
        .iter()
        .map(|word| named.find(word))
        .collect::<Result<_, _>>()?;
    if !arguments.yes {
        let health = health::ask(screen, &client).await?;
        if health.counting || health.files.is_none_or(|files| files.unavailable > 0) {
            let risk = printable(&health.summary);
            return Err(CommandError::Usage(format!(
                "nothing was changed, because the nodes that are down may have the only copies of \
                 some files. {risk} `gossip-cdn ls --lost` lists them. Start these nodes if you \
                 can; if they are gone for good, run this command again with --yes"
            )));
        }
    }
    delete(screen, &client, "/-/members", ids.iter()).await
}

fn rows(mut found: Vec<NamedMember>) -> String {
    found.sort_by(|one, other| one.member.address.cmp(&other.member.address));
    let has_owners = found.iter().any(|named| named.member.owner.is_some());
    let mut rows = vec![
        [
            "ID",
            "NAME",
            "ADDRESS",
            "STATE",
            "VERSION",
            "PROTOCOL",
            "ZONE",
            "VOTER",
            "LAST SEEN",
            "OWNER",
        ]
        .map(String::from)
        .to_vec(),
    ];
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    for NamedMember {
        member,
        name,
        version,
        protocol,
    } in found
    {
        rows.push(vec![
            member.id,
            or_dash(name),
            if member.relays.is_empty() {
                member.address
            } else {
                format!("{} (through a relay)", member.address)
            },
            member.state.name().to_owned(),
            or_dash(version),
            or_dash(protocol.map(|protocol| protocol.to_string())),
            or_dash(member.zone),
            if member.voter { "yes" } else { "no" }.to_owned(),
            or_dash(member.last_seen),
            or_dash(member.owner),
        ]);
    }
    // Nodes of an open network have no owners.
    if !has_owners {
        for row in &mut rows {
            row.pop();
        }
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_shown_whatever_is_in_it() {
        let mut rows = Vec::new();
        flatten(
            "",
            &json!({"id": "x", "disk": {"free": 3}, "peers": ["a"], "advertise": null}),
            &mut rows,
        );
        assert_eq!(
            table(&rows),
            "advertise  -\ndisk.free  3\nid         x\npeers      [\"a\"]\n"
        );
    }

    #[test]
    fn a_member_is_named_by_its_name_or_the_start_of_its_id_if_that_is_unique() {
        let member = |(id, name, state): (&str, &str, _)| NamedMember {
            member: MemberResponse {
                id: id.into(),
                state,
                ..Default::default()
            },
            name: Some(name.into()),
            ..Default::default()
        };
        let gone = MemberStatus::Forgotten;
        let dead = MemberStatus::Dead;
        let known = [
            ("aaaa1", "box", gone),
            ("aaaa2", "box", dead),
            ("bbbb1", "twin", dead),
            ("cccc1", "twin", dead),
            ("dddd1", "old", gone),
        ];
        let known = NamedMembers(known.map(member).into());
        for (word, id) in [
            ("box", "aaaa2"),
            ("aaaa1", "aaaa1"),
            ("BBBB", "bbbb1"),
            ("old", "dddd1"),
        ] {
            assert_eq!(known.find(word).unwrap(), id);
        }
        for word in ["aaaa", "twin", "bbb", "other", ""] {
            assert!(known.find(word).is_err(), "{word}");
        }
    }

    #[test]
    fn members_are_listed_by_address() {
        let member = |port: u16| NamedMember {
            member: MemberResponse {
                address: format!("http://a:{port}"),
                ..Default::default()
            },
            ..Default::default()
        };
        let text = rows(vec![member(2), member(1)]);
        let lines: Vec<_> = text.lines().collect();
        assert!(
            lines[0].starts_with("ID")
                && lines[1].contains("http://a:1")
                && lines[2].contains("http://a:2")
        );
    }
}
