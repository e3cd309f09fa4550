//! The commands that control who belongs to a closed (invitation-only) network: `invite` and
//! `member expel`.

pub(crate) mod secret;

use std::collections::BTreeSet;

use awc::http::Method;
use clap::Args;
use gossip_cdn_doctor::buckets::unencrypted_buckets;
use gossip_cdn_model::admission::Invitation;
use gossip_cdn_model::grant::KeyId;
use gossip_cdn_model::owner::{MAX_NAME, is_name};
use gossip_cdn_schema::access::{AccessKeysResponse, KeyState};
use gossip_cdn_schema::members::{InvitationResponse, MemberResponse, MemberStatus, Members};
use gossip_cdn_schema::secrets::SECRETS;
use gossip_cdn_schema::time::Span;
use serde_json::json;

use super::address::NodeUrl;
use super::client::Client;
use super::credentials::confirming;
use super::error::{CommandError, Tally};
use super::files::remove::delete;
use super::network::NamedMembers;
use super::screen::{Screen, printable, table};
use super::shares::is_local_url;
use super::{Connection, Outcome};

/// Arguments of `invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// How many nodes may join with this invitation
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "owner")]
    nodes: u32,
    /// How long the invitation is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "24h")]
    span: Span,
    /// Invite another person as a guest owner. Guests can read all files that are not encrypted,
    /// and add their own nodes, but cannot change your files
    #[arg(long, value_name = "NAME", value_parser = parse_owner_name)]
    owner: Option<String>,
    /// The base URL that the new node will have. This node then calls it, which is necessary if all
    /// members are behind NAT
    #[arg(long, value_name = "URL")]
    at: Option<NodeUrl>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `member uninvite`.
#[derive(Debug, Args)]
pub struct UninviteArgs {
    /// The ids of the invitations, as shown by `gossip-cdn access`
    #[arg(required = true, value_name = "ID")]
    ids: Vec<KeyId>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `member uninvite`: revokes invitations.
pub(crate) async fn uninvite(screen: &Screen, arguments: UninviteArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    delete(screen, &client, "/-/invitations", arguments.ids.iter()).await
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

/// The target of an expulsion.
#[derive(Debug)]
enum Expelled {
    /// The node with this id.
    Node(String),
    /// The guest owner with this name, and all its nodes.
    Guest(String),
}

impl Expelled {
    /// Finds what `word` names: a guest, which is an invited owner of nodes, or a single node.
    /// Fails if it names both, or neither.
    fn find(word: &str, members: &Members, names: &NamedMembers) -> Result<Self, CommandError> {
        let is_guest = is_name(word)
            && members
                .members
                .iter()
                .any(|member| member.owner.as_deref() == Some(word));
        let node_id = names.find(word);
        if !is_guest {
            return Ok(Self::Node(node_id?));
        }
        if node_id.is_ok() {
            return Err(CommandError::Usage(format!(
                "{word} names a guest and a node; expel the nodes by their ids"
            )));
        }
        Ok(Self::Guest(word.to_owned()))
    }

    /// Returns the members that this expulsion removes.
    fn nodes<'a>(&self, members: &'a Members) -> Vec<&'a MemberResponse> {
        let is_expelled = |member: &&MemberResponse| match self {
            Self::Node(id) => member.id == *id,
            Self::Guest(name) => member.owner.as_ref() == Some(name),
        };
        members.members.iter().filter(is_expelled).collect()
    }

    /// Returns the API path that performs this expulsion.
    fn path(&self) -> String {
        match self {
            Self::Node(id) => format!("/-/members/{id}/expel"),
            Self::Guest(name) => format!("/-/owners/{name}/expel"),
        }
    }

    /// Returns the message that is printed after this expulsion.
    fn confirmation(&self, members: &Members) -> String {
        match self {
            Self::Node(id) => format!("{id} is expelled."),
            Self::Guest(name) => {
                let owner_numbers: BTreeSet<_> = self
                    .nodes(members)
                    .into_iter()
                    .filter_map(|node| node.owner_number.as_deref().map(printable))
                    .collect();
                format!(
                    "All nodes of {name} are expelled. The blobs of {name} remain until you \
                     delete them; `gossip-cdn ls --all | grep -e {}` lists them.",
                    Vec::from_iter(owner_numbers).join(" -e ")
                )
            }
        }
    }
}

/// Checks the name of a guest owner on the command line.
fn parse_owner_name(text: &str) -> Result<String, String> {
    if !is_name(text) {
        return Err(format!(
            "a name must start with a letter, have at most {MAX_NAME} lowercase letters, digits \
             and hyphens, and not be `founder`"
        ));
    }
    Ok(text.to_owned())
}

/// Says which private files a new guest will be able to read.
async fn note_what_guest_reads(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    screen.note("The guest can read every file that `gossip-cdn ls` does not mark as encrypted.");
    if let Some(buckets) = unencrypted_buckets(client).await? {
        screen.note(&format!(
            "These private buckets do not encrypt new files: {buckets}. To change that, run \
             `gossip-cdn bucket set BUCKET --encryption true`."
        ));
    }
    Ok(())
}

/// Runs `member invite`: creates an invitation, and prints the command with which a node joins.
pub(crate) async fn invite(screen: &Screen, arguments: InviteArgs) -> Outcome {
    let InviteArgs {
        nodes,
        span,
        owner,
        at,
        connection,
    } = arguments;
    let is_for_guest = owner.is_some();
    let (query, recipients) = match owner {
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
    let path = format!("/-/invitations?{query}&seconds={}", span.0.as_secs());
    let answer: InvitationResponse = client.change(Method::POST, &path).await?;
    let invitation = printable(&answer.invitation);

    // `echo` is built into the shell, so the invitation does not appear in the process list.
    let command = format!("echo {invitation} | gossip-cdn node --join -");
    screen.show(&json!(answer), &command)?;
    screen.note(&format!(
        "Run this command on {recipients} before {}; --data chooses the data folder. For a \
         service or a container, set GOSSIP_CDN_JOIN to the word after `echo` instead. A node \
         that has joined stays a member until you expel it. Anyone who has the invitation can \
         join, so send it over a private channel.",
        printable(&answer.until)
    ));
    if is_for_guest {
        note_what_guest_reads(screen, &client).await?;
    }
    if works_only_locally(&invitation) {
        screen.note(
            "This invitation works only on this node's machine, because the node advertises a \
             loopback address. For other machines, restart the node with --listen 0.0.0.0:7701, \
             and create a new invitation.",
        );
    }
    match at {
        Some(newcomer) => super::network::contact_node(screen, &client, &newcomer).await,
        None => Ok(Tally::default()),
    }
}

/// Returns whether all members that an invitation names have loopback addresses.
fn works_only_locally(invitation: &str) -> bool {
    let Ok(invitation) = invitation.parse::<Invitation>() else {
        return false;
    };
    invitation
        .entrances
        .iter()
        .all(|entrance| is_local_url(&entrance.address))
}

/// Runs `member expel`: explains the consequences, asks for confirmation, and expels nodes or
/// guests.
pub(crate) async fn expel(screen: &Screen, arguments: ExpelArgs) -> Outcome {
    let client = confirming(arguments.connection.owner().await?, arguments.yes);
    let members: Members = client.json("/-/members").await?;
    let names = NamedMembers::fetch(&client).await?;
    let mut targets = Vec::new();
    for word in &arguments.expelled {
        targets.push(Expelled::find(word, &members, &names)?);
    }

    let nodes: Vec<_> = targets
        .iter()
        .flat_map(|target| target.nodes(&members))
        .collect();
    let keys: AccessKeysResponse = client.json("/-/keys").await?;
    // A node knows the secrets of its owner's keys, so its expulsion invalidates them.
    let invalidates_keys = nodes
        .iter()
        .any(|node| members.is_own(node) && node.state != MemberStatus::Expelled);
    screen.note(&describe_consequences(
        &members,
        &nodes,
        invalidates_keys.then_some(&keys),
    ));
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id.clone()));
    names.warn_of_lost_majority(screen, &ids);
    if !arguments.yes && !screen.confirm("Expel?") {
        return Err(CommandError::Usage(
            "nothing was changed. To expel, run this command again with --yes".into(),
        ));
    }

    for target in &targets {
        client.perform(Method::POST, &target.path()).await?;
        screen.note(&target.confirmation(&members));
    }
    if invalidates_keys {
        screen.note(&describe_exposed_secrets());
    }
    Ok(Tally::default())
}

/// Lists the secrets that an expelled node held, each with what the operator must do about it.
fn describe_exposed_secrets() -> String {
    let mut text = "All your issued keys are now invalid. Replace them with `gossip-cdn key \
                    create`. The node also held:"
        .to_owned();
    for secret in SECRETS {
        let remedy = secret
            .remedy
            .unwrap_or("ended or replaced by the expulsion");
        text += &format!("\n  {}: {remedy}", secret.name);
    }
    text
}

/// Describes what expelling `nodes` will do. `invalidated_keys` has the issued keys if the
/// expulsion invalidates them, and is `None` if they stay valid.
fn describe_consequences(
    members: &Members,
    nodes: &[&MemberResponse],
    invalidated_keys: Option<&AccessKeysResponse>,
) -> String {
    let indented_row = |id: &str, label: &str| vec![String::new(), printable(id), printable(label)];
    let node_rows: Vec<_> = nodes
        .iter()
        .map(|node| indented_row(&node.id, &node.address))
        .collect();
    let mut text = format!(
        "these nodes will be expelled for good. Their invitations and the shared links that they \
         signed will stop working, but their disks are not erased:\n{}",
        table(&node_rows)
    );

    if let Some(listing) = invalidated_keys {
        let key_rows: Vec<_> = listing
            .keys
            .iter()
            .filter(|key| key.state == KeyState::Valid)
            .map(|key| indented_row(&key.id, &key.name))
            .collect();
        if !key_rows.is_empty() {
            text += &format!(
                "Your nodes know the secrets of your access keys, so these keys will stop \
                 working:\n{}",
                table(&key_rows)
            );
        }
        text += "If a machine is broken and not stolen, use `gossip-cdn member forget ID` \
                 instead, which leaves keys and links valid.\n";
    } else {
        text += "Your own access keys stay valid.\n";
    }

    if nodes.iter().any(|node| !members.is_own(node)) {
        text += "A guest's machine has none of your secrets. It keeps its copies of your files, \
                 and can read those that are not encrypted. The guest must replace its own access \
                 keys. It cannot replace its secret, so it needs a backup of its files before it \
                 joins again with a new one.\n";
    }
    let has_own_secret = |node: &&MemberResponse| node.has_owner_key && members.is_own(node);
    if nodes.iter().any(has_own_secret) {
        text += "The machine has the network secret, with which a thief can add nodes. Replace it \
                 too: see docs/failures.md.\n";
    }
    text.trim_end().to_owned()
}
