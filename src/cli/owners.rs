//! The commands that control who belongs to a closed (invitation-only) network: `invite`, `expel` and
//! `key backup`.

use std::collections::BTreeSet;
use std::str::FromStr;

use awc::http::Method;
use clap::Args;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::{MAX_NAME, is_name};
use gossip_cdn_schema::time::Span;
use serde_json::Value;

use super::error::Tally;
use super::screen::{Screen, entries, text_of};
use super::{Connection, Outcome};

/// Arguments of `invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// How many nodes may join with this invitation
    #[arg(long, alias = "uses", value_name = "N", default_value_t = 1, conflicts_with = "owner")]
    nodes: u32,
    /// How long the invitation is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "24h")]
    span: Span,
    /// Invite another person as a guest owner. Guests can read all blobs and add their own nodes, but cannot change
    /// your blobs
    #[arg(long, value_name = "NAME", value_parser = name)]
    owner: Option<String>,
    /// Let the guest's nodes vote on the order of messages. One dishonest voter can fork or stop the message history
    #[arg(long, requires = "owner")]
    vote: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `expel`.
#[derive(Debug, Args)]
pub struct ExpelArgs {
    /// Node ids or guest names, as shown by `gossip-cdn members`
    #[arg(required = true, value_name = "ID|OWNER")]
    expelled: Vec<Expelled>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Clone)]
enum Expelled {
    Node(NodeId),
    Guest(String),
}

impl FromStr for Expelled {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Node).or_else(|_| name(text).map(Self::Guest)).map_err(|_| "expected a node id or a guest name")
    }
}

fn name(text: &str) -> Result<String, String> {
    let rule = || {
        format!(
            "a name must start with a letter, have at most {MAX_NAME} lowercase letters, digits and hyphens, and \
        not be `founder`"
        )
    };
    is_name(text).then(|| text.to_owned()).ok_or_else(rule)
}

pub(crate) async fn invite(screen: &Screen, arguments: InviteArgs) -> Outcome {
    let InviteArgs { nodes, span, owner, vote, connection } = arguments;
    let (whom, place) = match owner {
        Some(owner) => (format!("owner={owner}&vote={vote}"), format!("the first node of {owner}")),
        None => (format!("nodes={nodes}"), if nodes == 1 { "one new node".to_owned() } else { format!("{nodes} new nodes") }),
    };
    let answer = connection.admin().await?.change(Method::POST, &format!("/invitations?{whom}&seconds={}", span.0.as_secs())).await?;
    screen.line(&format!("gossip-cdn node --join {}", text_of(&answer, "invitation")))?;
    screen.note(&format!(
        "Run this command on {place} before {}, adding --listen and --data. A node that has joined stays a member until \
         you expel it. Anyone who has the invitation can join, so send it over a private channel.",
        text_of(&answer, "until")
    ));
    Ok(Tally::default())
}

pub(crate) async fn expel(screen: &Screen, arguments: ExpelArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    for expelled in &arguments.expelled {
        let (path, done) = match expelled {
            Expelled::Node(id) => (
                format!("/members/{id}/expel"),
                format!(
                    "{id} is expelled. Its invitation and the shared links that it signed are revoked, but it still has its copies of \
                     blobs. If it was one of your own nodes, it knows your secrets:\n\
                     - All your issued keys are now invalid. Replace them with `gossip-cdn key create`.\n\
                     - A root key still works. If your nodes have one, change it on all of them now, and restart them."
                ),
            ),
            Expelled::Guest(name) => {
                let members: Value = client.json("/members").await?;
                let its = entries(&members, "members").filter(|member| member["owner"] == **name);
                let patterns: BTreeSet<String> = its.map(|member| format!(" -e {}", text_of(member, "owner_number"))).collect();
                let done = format!(
                    "All nodes of {name} are expelled. They still have their copies of blobs. The blobs of {name} \
                     remain until you delete them; `gossip-cdn ls --all | grep{}` lists them.",
                    String::from_iter(patterns)
                );
                (format!("/owners/{name}/expel"), done)
            }
        };
        client.success(client.write(Method::POST, &path).send()).await?;
        screen.note(&done);
    }
    Ok(Tally::default())
}

pub(crate) async fn back_up(screen: &Screen, connection: Connection) -> Outcome {
    screen.line(&text_of(&connection.admin().await?.change(Method::POST, "/key/backup").await?, "key"))?;
    screen.note(
        "Keep this key secret, and store it away from this machine. It never expires. To restore it, save it in a \
         file and start a node with `--join FILE`. The backup lists the current members. Make a new one when they change.",
    );
    Ok(Tally::default())
}
