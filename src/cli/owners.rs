//! The commands that control who belongs to a closed (invitation-only) network: `invite` and
//! `member expel`.

pub(crate) mod secret;

use std::collections::BTreeSet;

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::admission::Invitation;
use gossip_cdn_model::owner::{MAX_NAME, is_name};
use gossip_cdn_schema::access::{AccessKeysResponse, KeyState};
use gossip_cdn_schema::members::{InvitationResponse, MemberResponse, MemberStatus, Members};
use gossip_cdn_schema::secrets::SECRETS;
use gossip_cdn_schema::time::Span;
use serde_json::json;

use super::address::NodeUrl;
use super::error::{CommandError, Tally};
use super::network::NamedMembers;
use super::screen::{Screen, printable, table};
use super::shares::is_local;
use super::{Connection, Outcome};

/// Arguments of `invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// How many nodes may join with this invitation
    #[arg(
        long,
        alias = "uses",
        value_name = "N",
        default_value_t = 1,
        conflicts_with = "owner"
    )]
    nodes: u32,
    /// How long the invitation is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "24h")]
    span: Span,
    /// Invite another person as a guest owner. Guests can read all blobs and add their own nodes,
    /// but cannot change your blobs
    #[arg(long, value_name = "NAME", value_parser = name)]
    owner: Option<String>,
    /// No longer an option. It is read only so that the error can say what to do instead
    #[arg(long, hide = true)]
    vote: bool,
    /// The base URL that the new node will have. This node then calls it, which is necessary if all
    /// members are behind NAT
    #[arg(long, value_name = "URL")]
    at: Option<NodeUrl>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `expel`.
#[derive(Debug, Args)]
pub struct ExpelArgs {
    /// Nodes by their names or the start of their ids, or guests by their names, as shown by
    /// `gossip-cdn member ls --all`
    #[arg(required = true, value_name = "NODE|OWNER")]
    expelled: Vec<String>,
    /// Do not ask for confirmation; required if standard input is not a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug)]
enum Expelled {
    Node(String),
    Guest(String),
}

impl Expelled {
    /// The guest or the node that a word names. A word that names both is refused.
    fn find(word: &str, known: &Members, named: &NamedMembers) -> Result<Self, CommandError> {
        let is_guest = is_name(word)
            && known
                .members
                .iter()
                .any(|member| member.owner.as_deref() == Some(word));
        match named.find(word) {
            Ok(_) if is_guest => Err(CommandError::Usage(format!(
                "{word} names a guest and a node; expel the nodes by their ids"
            ))),
            Err(_) if is_guest => Ok(Self::Guest(word.to_owned())),
            found => found.map(Self::Node),
        }
    }

    /// The members that are meant.
    fn nodes<'a>(&self, known: &'a Members) -> Vec<&'a MemberResponse> {
        Vec::from_iter(known.members.iter().filter(|member| match self {
            Self::Node(id) => member.id == *id,
            Self::Guest(name) => member.owner.as_ref() == Some(name),
        }))
    }
}

fn name(text: &str) -> Result<String, String> {
    let rule = || {
        format!(
            "a name must start with a letter, have at most {MAX_NAME} lowercase letters, digits \
             and hyphens, and not be `founder`"
        )
    };
    is_name(text).then(|| text.to_owned()).ok_or_else(rule)
}

pub(crate) async fn invite(screen: &Screen, arguments: InviteArgs) -> Outcome {
    let InviteArgs {
        nodes,
        span,
        owner,
        vote,
        at,
        connection,
    } = arguments;
    if vote {
        let why = "guests cannot vote, so leave out --vote; a friend whom you trust completely can \
                   join with the network secret instead, which `gossip-cdn secret` prints";
        return Err(CommandError::Usage(why.to_owned()));
    }
    let (whom, place) = match owner {
        Some(owner) => (
            format!("owner={owner}"),
            format!("the first node of {owner}"),
        ),
        None => (
            format!("nodes={nodes}"),
            if nodes == 1 {
                "one new node".to_owned()
            } else {
                format!("{nodes} new nodes")
            },
        ),
    };
    let client = connection.owner().await?;
    let answer: InvitationResponse = client
        .change(
            Method::POST,
            &format!("/-/invitations?{whom}&seconds={}", span.0.as_secs()),
        )
        .await?;
    let invitation = printable(&answer.invitation);
    // `echo` is built into the shell, so the invitation does not appear in the process list.
    screen.show(
        &json!(answer),
        &format!("echo {invitation} | gossip-cdn node --join -"),
    )?;
    screen.note(&format!(
        "Run this command on {place} before {}; --data chooses the data folder. For a service or \
         a container, set GOSSIP_CDN_JOIN to the word after `echo` instead. A node that has \
         joined stays a member until you expel it. Anyone who has the invitation can join, so \
         send it over a private channel.",
        printable(&answer.until)
    ));
    if invitation.parse().is_ok_and(|parsed: Invitation| {
        parsed
            .entrances
            .iter()
            .all(|entrance| is_local(&entrance.address))
    }) {
        screen.note(
            "This invitation works only on this node's machine, because the node advertises a \
             loopback address. For other machines, restart the node with --listen 0.0.0.0:7701, \
             and create a new invitation.",
        );
    }
    match at {
        Some(newcomer) => super::network::call(screen, &client, &newcomer).await,
        None => Ok(Tally::default()),
    }
}

pub(crate) async fn expel(
    screen: &Screen,
    ExpelArgs {
        expelled,
        yes,
        connection,
    }: ExpelArgs,
) -> Outcome {
    let client = connection.owner().await?;
    let known: Members = client.json("/-/members").await?;
    let named = NamedMembers::ask(&client).await?;
    let expelled: Vec<Expelled> = expelled
        .iter()
        .map(|word| Expelled::find(word, &known, &named))
        .collect::<Result<_, _>>()?;
    let nodes = Vec::from_iter(expelled.iter().flat_map(|target| target.nodes(&known)));
    let keys: AccessKeysResponse = client.json("/-/keys").await?;
    let ends_keys = nodes
        .iter()
        .any(|node| known.is_own(node) && node.state != MemberStatus::Expelled);
    screen.note(&consequences(&nodes, ends_keys.then_some(&keys)));
    if !yes && !screen.confirm("Expel?") {
        return Err(CommandError::Usage(
            "nothing was changed. To expel, run this command again with --yes".into(),
        ));
    }
    for target in &expelled {
        let (path, done) = match target {
            Expelled::Node(id) => (
                format!("/-/members/{id}/expel"),
                format!("{id} is expelled."),
            ),
            Expelled::Guest(name) => {
                let numbers: BTreeSet<_> = target
                    .nodes(&known)
                    .into_iter()
                    .filter_map(|node| node.owner_number.as_deref().map(printable))
                    .collect();
                let done = format!(
                    "All nodes of {name} are expelled. The blobs of {name} remain until you \
                     delete them; `gossip-cdn ls --all | grep -e {}` lists them.",
                    Vec::from_iter(numbers).join(" -e ")
                );
                (format!("/-/owners/{name}/expel"), done)
            }
        };
        client
            .success(client.write(Method::POST, &path).send())
            .await?;
        screen.note(&done);
    }
    if ends_keys {
        screen.note(&stolen_secrets());
    }
    Ok(Tally::default())
}

/// What has become of the secrets of an expelled node, and what is left for the operator.
fn stolen_secrets() -> String {
    let mut text = "All your issued keys are now invalid. Replace them with `gossip-cdn key \
                    create`. The node also held:"
        .to_owned();
    for secret in SECRETS {
        text += &format!(
            "\n  {}: {}",
            secret.name,
            secret
                .remedy
                .unwrap_or("ended or replaced by the expulsion")
        );
    }
    text
}

/// What the expulsion of these nodes does. `keys` are the issued keys, if it invalidates them.
fn consequences(nodes: &[&MemberResponse], keys: Option<&AccessKeysResponse>) -> String {
    let row = |id: &str, label: &str| vec![String::new(), printable(id), printable(label)];
    let mut text = format!(
        "these nodes will be expelled for good. Their invitations and the shared links that they \
         signed will stop working, but their disks are not erased:\n{}",
        table(&Vec::from_iter(
            nodes.iter().map(|node| row(&node.id, &node.address))
        ))
    );
    if let Some(keys) = keys {
        let valid = Vec::from_iter(
            keys.keys
                .iter()
                .filter(|key| key.state == KeyState::Valid)
                .map(|key| row(&key.id, &key.name)),
        );
        if !valid.is_empty() {
            text += &format!(
                "Your nodes know the secrets of your access keys, so these keys will stop \
                 working:\n{}",
                table(&valid)
            );
        }
        text += "If a machine is broken and not stolen, use `gossip-cdn member forget ID` \
                 instead, which leaves keys and links valid.\n";
    } else {
        text +=
            "Your own access keys stay valid. A guest that loses a node must replace its keys.\n";
    }
    if nodes.iter().any(|node| node.has_owner_key) {
        text += "The machine has the network secret, with which a thief can add nodes. Replace it \
                 too: see docs/failures.md.\n";
    }
    text.trim_end().to_owned()
}
