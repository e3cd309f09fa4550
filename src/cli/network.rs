//! The commands that check a node and manage its member list: `ready`, `member ls`,
//! `member introduce` and `member forget`.

pub(crate) mod status;

use std::time::Duration;

use awc::http::{Method, StatusCode};
use clap::Args;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::{MemberResponse, MemberStatus, Members};
use serde::Serialize;
use serde_json::json;

use super::address::NodeUrl;
use super::client::Client;
use super::credentials::confirming;
use super::error::{CommandError, Tally};
use super::health;
use super::screen::{Screen, header_row, printable, stdout_is_terminal, table};
use super::{Connection, Outcome};

/// How often `--watch` refreshes the list.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long `ready` waits for an answer.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// The fewest digits that can stand for an id.
const SHORTEST_PREFIX: usize = 4;
/// Moves the cursor home and clears what is below it.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[J";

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
    /// Forget the nodes even if they may have the only copies of some files, or if the other live
    /// voters are no majority
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `member ready`: succeeds if the node is ready to serve. Sends no key.
pub(crate) async fn ready(arguments: ReadyArgs) -> Outcome {
    let (mut client, _) = arguments.connection.without_key()?;
    client.time_limit = READY_TIMEOUT;
    let path = if arguments.strong {
        "/readyz?strong"
    } else {
        "/readyz"
    };
    client.success(client.read(path).send()).await?;
    Ok(Tally::default())
}

/// Runs `member ls`: prints the members once, or with `--watch`, every second.
pub(crate) async fn members(screen: &Screen, arguments: MembersArgs) -> Outcome {
    let MembersArgs {
        all,
        watch,
        connection,
    } = arguments;
    let client = connection.admin().await?;
    let clear_screen = if watch && stdout_is_terminal() {
        CLEAR_SCREEN
    } else {
        ""
    };
    let mut interval = tokio::time::interval(WATCH_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut has_reached_node = false;
    loop {
        interval.tick().await;
        match NamedMembers::fetch(&client).await {
            Ok(NamedMembers(mut members)) => {
                has_reached_node = true;
                if !all {
                    members.retain(|named| !named.member.replaced);
                }
                let json = json!({ "members": members });
                screen.show(&json, &format!("{clear_screen}{}", member_table(members)))?;
            }
            // Keep watching, because the node may come back.
            Err(error @ CommandError::Unreachable(_)) if watch && has_reached_node => {
                screen.error(&error.to_string())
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

impl NamedMember {
    fn has_name(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    fn has_id_prefix(&self, prefix: &str) -> bool {
        prefix.len() >= SHORTEST_PREFIX && self.member.id.starts_with(&prefix.to_ascii_lowercase())
    }

    /// Returns whether the member was forgotten or expelled.
    fn is_former(&self) -> bool {
        matches!(
            self.member.state,
            MemberStatus::Forgotten | MemberStatus::Expelled
        )
    }
}

/// All members that a node knows.
#[derive(Debug)]
pub(crate) struct NamedMembers(Vec<NamedMember>);

impl NamedMembers {
    /// Fetches the node's member list, and adds the name and the versions that each member has
    /// reported.
    pub(crate) async fn fetch(client: &Client) -> Result<Self, CommandError> {
        let map: Map = client.json("/-/network").await?;
        let listing: Members = client.json("/-/members").await?;

        let mut members = Vec::new();
        for member in listing.members {
            let report = map
                .node(&member.id)
                .map(|node| node.report.clone())
                .unwrap_or_default();
            members.push(NamedMember {
                name: member.given_name.clone().or(report.name),
                member,
                version: report.version,
                protocol: report.protocol,
            });
        }
        Ok(Self(members))
    }

    /// Prints a warning if the voters may lose their majority with the members `ids`. A command
    /// that advises `--yes` calls this, because that flag also answers the node's own question.
    pub(crate) fn warn_of_lost_majority(&self, screen: &Screen, ids: &[String]) {
        let members = self.0.iter().map(|named| &named.member);
        let (removed, others): (Vec<_>, Vec<_>) = members
            .filter(|member| member.voter)
            .partition(|voter| ids.contains(&voter.id));
        let alive = others
            .iter()
            .filter(|voter| voter.state == MemberStatus::Alive)
            .count();
        let total = removed.len() + others.len();
        if !removed.is_empty() && 2 * alive <= total {
            screen.note(&format!(
                "this leaves {alive} of {total} voters alive, which is no majority. Unless the \
                 removed nodes still run and give up their votes, strong buckets and messages fail \
                 until enough voters return, or until you run `gossip-cdn data recover`"
            ));
        }
    }

    /// Returns the base URL of the member with this id.
    pub(crate) fn url_of(&self, id: &str) -> Result<NodeUrl, CommandError> {
        let named = self.0.iter().find(|named| named.member.id == id);
        named.map_or("", |named| &named.member.address).parse()
    }

    /// Returns the id of the member whose name is `word`, or whose id begins with `word`. Fails
    /// unless exactly one member matches.
    pub(crate) fn find(&self, word: &str) -> Result<String, CommandError> {
        let Self(members) = self;
        // A former member loses its name to a current member that has the same name.
        let is_name_in_use = members
            .iter()
            .any(|named| named.has_name(word) && !named.is_former());
        let mut ids = Vec::new();
        for named in members {
            let has_lost_name = named.is_former() && is_name_in_use;
            if named.has_id_prefix(word) || (named.has_name(word) && !has_lost_name) {
                ids.push(printable(&named.member.id));
            }
        }

        match ids.as_slice() {
            [id] => Ok(id.clone()),
            [] => Err(CommandError::NotFound(format!(
                "no member has the name or id {}; see `gossip-cdn member ls`",
                printable(word)
            ))),
            _ => Err(CommandError::Usage(format!(
                "{} means several members, so use an id: {}",
                printable(word),
                ids.join(", ")
            ))),
        }
    }
}

/// Runs `member introduce`: makes the node contact another node.
pub(crate) async fn introduce(screen: &Screen, arguments: IntroduceArgs) -> Outcome {
    let client = arguments.connection.owner().await?;
    contact_node(screen, &client, &arguments.other).await
}

/// Makes the client's node contact the node at `other`, and keep trying until that node answers.
pub(crate) async fn contact_node(screen: &Screen, client: &Client, other: &NodeUrl) -> Outcome {
    let request = client
        .write(Method::POST, "/-/members")
        .send_json(&json!({ "address": other.to_string() }));
    let response = client.success(request).await?;
    if response.status() == StatusCode::ACCEPTED {
        screen.note(&format!(
            "{other} does not answer yet. The node will keep calling it, at least once a minute."
        ));
    } else {
        screen.note(&format!("The node at {other} is a member now."));
    }
    Ok(Tally::default())
}

/// Runs `member forget`: removes members from the member list. Without `--yes`, refuses while any
/// file may be unavailable.
pub(crate) async fn forget(screen: &Screen, arguments: ForgetArgs) -> Outcome {
    let client = confirming(arguments.connection.owner().await?, arguments.yes);
    let members = NamedMembers::fetch(&client).await?;
    let mut ids = Vec::new();
    for word in &arguments.members {
        ids.push(members.find(word)?);
    }

    if !arguments.yes {
        let health = health::ask(screen, &client).await?;
        let are_all_files_available =
            !health.counting && health.files.is_some_and(|files| files.unavailable == 0);
        if !are_all_files_available {
            members.warn_of_lost_majority(screen, &ids);
            let risk = printable(&health.summary);
            return Err(CommandError::Usage(format!(
                "nothing was changed, because the nodes that are down may have the only copies of \
                 some files. {risk} `gossip-cdn ls --lost` lists them. Start these nodes if you \
                 can; if they are gone for good, run this command again with --yes"
            )));
        }
    }

    let mut tally = Tally::default();
    for id in ids {
        let route = format!("/-/members/{id}");
        match client.perform(Method::DELETE, &route).await {
            Ok(_) => screen.note(&format!(
                "the node {id} is forgotten; if GOSSIP_CDN_PEERS or --peers names it at another \
                 node, name a live node there instead"
            )),
            Err(error) => tally.go_on(screen, Err(error.about(&id.to_string())))?,
        }
    }
    Ok(tally)
}

/// Formats members as a table, sorted by address.
fn member_table(mut members: Vec<NamedMember>) -> String {
    members.sort_by(|left, right| left.member.address.cmp(&right.member.address));
    let has_owners = members.iter().any(|named| named.member.owner.is_some());

    let mut rows = vec![header_row(&[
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
    ])];
    rows.extend(members.into_iter().map(member_row));

    // Nodes of an open network have no owners, so drop that last column.
    if !has_owners {
        for row in &mut rows {
            row.pop();
        }
    }
    table(&rows)
}

/// Returns the cells of one member in the table of `member ls`.
fn member_row(named: NamedMember) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let member = named.member;
    let mut address = member.address;
    if !member.relays.is_empty() {
        address += " (through a relay)";
    }
    vec![
        member.id,
        or_dash(named.name),
        address,
        member.state.name().to_owned(),
        or_dash(named.version),
        or_dash(named.protocol.map(|protocol| protocol.to_string())),
        or_dash(member.zone),
        if member.voter { "yes" } else { "no" }.to_owned(),
        or_dash(member.last_seen),
        or_dash(member.owner),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let text = member_table(vec![member(2), member(1)]);
        let lines: Vec<_> = text.lines().collect();
        assert!(
            lines[0].starts_with("ID")
                && lines[1].contains("http://a:1")
                && lines[2].contains("http://a:2")
        );
    }
}
