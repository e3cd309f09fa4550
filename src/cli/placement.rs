//! The `settings` command, which sets the replication factor, and the `drain` command, which moves
//! a node's data, its vote and its relays to other nodes.

use std::time::Duration;

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::layout::CopyCount;
use gossip_cdn_model::layout::code::Code;
use gossip_cdn_model::trash::TrashPeriod;
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::Span;
use gossip_cdn_schema::trash::TrashSettings;
use serde_json::{Value, json};

use super::client::{Client, with_query};
use super::credentials::{confirming, owner_client_for};
use super::error::{CommandError, Tally};
use super::health::{MAKE_ROOM, describe_stall, storage_if_quick};
use super::network::NamedMembers;
use super::screen::{Screen, Verbatim, bytes, printable};
use super::{Connection, Outcome};

/// How often to ask the node for its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The progress is printed after this many polls.
const POLLS_PER_REPORT: u32 = 10;
/// For how many polls a node without copies may keep its vote or its relays. Both move in seconds.
const POLLS_FOR_HANDOVER: u32 = 60;

/// Arguments of `settings`.
#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// copies=N or copies=all: how many nodes keep each blob. code=4+2 or code=off: whether large
    /// files are stored instead as 4 data and 2 parity shards, of which any 2 may be lost.
    /// away=TIME: how long a node may be offline before its data is re-replicated. trash=7d or
    /// trash=off: how long the files that are deleted or overwritten from now on can be restored
    #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
    changes: Vec<(&'static str, Option<String>)>,
    /// Do not ask before keeping only one copy of each file
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// The node, by its name or the start of its id [default: the one that the command connects to]
    #[arg(value_name = "NODE")]
    member: Option<String>,
    /// Cancel the drain: the node accepts uploads and keeps copies again
    #[arg(long)]
    undo: bool,
    /// Drain the node although multipart uploads that began there are unfinished. They cannot be
    /// completed afterwards
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a `NAME=VALUE` argument of `data settings` into a query parameter.
fn parse_setting(text: &str) -> Result<(&'static str, Option<String>), String> {
    let (name, value) = match text.split_once('=') {
        Some(("copies", value)) => {
            let copies = value
                .parse::<CopyCount>()
                .map_err(|error| error.to_string())?;
            ("copies", copies.to_string())
        }
        Some(("code", "off")) => ("code", "off".to_owned()),
        Some(("code", value)) => {
            let code = value
                .parse::<Code>()
                .map_err(|error| format!("{error}; code=off sets none"))?;
            ("code", code.to_string())
        }
        Some(("away", value)) => {
            let Span(duration) = value.parse::<Span>()?;
            ("away", duration.as_secs().to_string())
        }
        Some(("trash", value)) => {
            let period = value
                .parse::<TrashPeriod>()
                .map_err(|error| error.to_string())?;
            ("trash", period.to_string())
        }
        _ => {
            return Err(
                "expected copies=3, copies=all, code=4+2, code=off, away=1h or trash=7d".into(),
            );
        }
    };
    Ok((name, Some(value)))
}

/// Applies the changes in `query` to the node's placement settings, and returns the new state.
async fn change_placement(
    client: &Client,
    query: &[(&str, Option<String>)],
) -> Result<Verbatim<PlacementResponse>, CommandError> {
    client
        .change(Method::POST, &with_query("/-/placement", query))
        .await
}

/// Applies the `changes` of `data settings`. The trash has a route of its own, and comes last so
/// that it stays as it is if the node refuses the rest.
async fn change_settings(
    client: &Client,
    changes: &[(&str, Option<String>)],
) -> Result<(), CommandError> {
    let mut trash = None;
    let mut query = Vec::new();
    for (name, value) in changes {
        if *name == "trash" {
            trash.clone_from(value);
        } else {
            query.push((*name, value.clone()));
        }
    }
    if !query.is_empty() {
        change_placement(client, &query).await?;
    }
    if let Some(period) = trash {
        let settings = TrashSettings { period };
        let send = || {
            client
                .write(Method::PUT, "/-/trash/settings")
                .send_json(&settings)
        };
        client.send_with_retries(send).await?;
    }
    Ok(())
}

/// Runs `data settings`: applies any changes, and prints the settings.
pub(crate) async fn settings(screen: &Screen, arguments: SettingsArgs) -> Outcome {
    let SettingsArgs {
        changes,
        yes,
        connection,
    } = arguments;
    let client = confirming(connection.owner().await?, yes);
    change_settings(&client, &changes).await?;
    let placement: Verbatim<PlacementResponse> = client.json("/-/placement").await?;

    let trash = printable(&placement.read.trash);
    let copies = printable(&placement.read.copies);
    let code = printable(placement.read.code.as_deref().unwrap_or("off"));
    let away = Span(Duration::from_secs(placement.read.away.into()));
    screen.show(
        &placement.json,
        &format!("copies={copies}\ncode={code}\naway={away}\ntrash={trash}"),
    )?;

    if changes.iter().any(|(name, _)| *name == "code") {
        match storage_if_quick(&client).await.and_then(describe_stall) {
            Some(stall) => screen.note(&format!("The code is set, but {stall}: {MAKE_ROOM}.")),
            None => screen.note(
                "The nodes now convert the files, as far as they have room. `gossip-cdn status` \
                 shows what is left to convert.",
            ),
        }
    }
    Ok(Tally::default())
}

/// Runs `member drain`: makes the node give up its replicas, its vote and its relays, and waits
/// until it has none left. With `--undo`, cancels a drain.
pub(crate) async fn drain(screen: &Screen, arguments: DrainArgs) -> Outcome {
    let mut client = arguments.connection.owner().await?;
    if let Some(word) = &arguments.member {
        client = client_of_member(client, word).await?;
    }
    if arguments.undo {
        change_placement(&client, &[("drain", Some("false".to_owned()))]).await?;
        return Ok(Tally::default());
    }

    if !arguments.force {
        check_no_uploads(&client.json("/-/placement").await?)?;
    }
    let start = change_placement(&client, &[("drain", Some("true".to_owned()))]).await?;
    let placement = wait_until_drained(screen, &client, start.read).await?;

    if placement.damaged > 0 {
        return Err(CommandError::Failed(format!(
            "{} could not be moved: the copy on this node is damaged, and no live node has \
             another. Keep this node. Bring back the disks and nodes that are down, or upload the \
             files again that `gossip-cdn ls --lost` and `gossip-cdn ls --at-risk` list. Then \
             drain it again",
            counted(placement.damaged as u64, "file")
        )));
    }
    if !arguments.force {
        // An upload may have begun between the first check and the start of the drain.
        check_no_uploads(&placement)?;
    }

    if placement.trash_bytes > 0 {
        screen.note(&format!(
            "the trash is not moved: removing this node ends {} of it. Restore what you still need \
             first; see `gossip-cdn trash ls`",
            bytes(placement.trash_bytes)
        ));
    }
    let node = &client.node;
    let text = match describe_unfinished_uploads(&placement) {
        None => format!("{node} holds no more copies, and can be shut down"),
        Some(uploads) => {
            format!("{node} holds no more copies, but shutting it down ends {uploads}")
        }
    };
    screen.show(&json!(placement), &text)?;
    Ok(Tally::default())
}

/// Returns a client for the member that `word` names. That is `client` itself if it is connected to
/// that member.
///
/// Otherwise connects to the member's address. Fails if no node or another node answers there, or
/// if this machine has no key that the member accepts.
async fn client_of_member(client: Client, word: &str) -> Result<Client, CommandError> {
    let members = NamedMembers::fetch(&client).await?;
    let id = members.find(word)?;
    let status: Value = client.json("/-/status").await?;
    if status["id"] == id {
        return Ok(client);
    }

    let name = printable(word);
    let member = owner_client_for(&client, &members.url_of(&id)?).await?;
    match member.json::<Value>("/-/status").await {
        Ok(status) if status["id"] == id => Ok(member),
        Ok(_) => Err(CommandError::Conflict(format!(
            "another node has the address of {name} now; `gossip-cdn member forget` removes a node \
             that is gone"
        ))),
        Err(CommandError::Denied(_)) => Err(CommandError::Denied(format!(
            "only the admin key of {name} may drain it, so run this command on its machine"
        ))),
        Err(error) => Err(error.about(&name)),
    }
}

/// Polls a draining node until the network no longer needs it, prints its progress, and returns its
/// final state. `placement` is its state at the start. Fails if the drain cannot finish.
async fn wait_until_drained(
    screen: &Screen,
    client: &Client,
    mut placement: PlacementResponse,
) -> Result<PlacementResponse, CommandError> {
    let mut polls = 0;
    // `kept` counts the blocks that the node still stores as a replica, without its cache.
    let mut last_reported_count = placement.kept;
    let mut polls_without_copies = 0;
    while placement.kept > 0 || placement.votes || placement.relayed > 0 {
        let obstacle = if placement.kept > 0 || !placement.draining {
            drain_obstacle(&placement)
        } else {
            polls_without_copies += 1;
            (polls_without_copies > POLLS_FOR_HANDOVER).then(|| handover_obstacle(&placement))
        };
        if let Some(why) = obstacle {
            return Err(CommandError::Failed(format!(
                "the drain cannot finish: {why}"
            )));
        }

        polls += 1;
        if polls % POLLS_PER_REPORT == 0 && placement.kept > 0 {
            let files = counted(placement.kept, "file");
            let mut report = format!("{files} ({}) left to move", bytes(placement.kept_bytes));
            let is_stalled = placement.kept == last_reported_count;
            if is_stalled {
                report += &describe_delays(&placement);
            }
            screen.note(&report);
            last_reported_count = placement.kept;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        placement = client.json("/-/placement").await?;
    }
    Ok(placement)
}

/// Describes the multipart uploads that only this node can complete, if there are any.
fn describe_unfinished_uploads(placement: &PlacementResponse) -> Option<String> {
    let count = placement.unfinished_uploads as u64;
    (count > 0).then(|| counted(count, "unfinished multipart upload"))
}

/// Fails if the node has unfinished multipart uploads, which a drain would end.
fn check_no_uploads(placement: &PlacementResponse) -> Result<(), CommandError> {
    let Some(uploads) = describe_unfinished_uploads(placement) else {
        return Ok(());
    };
    let undo_advice = if placement.draining {
        "run `gossip-cdn member drain --undo` and "
    } else {
        ""
    };
    Err(CommandError::Failed(format!(
        "only this node can complete {uploads}, which a drain would end: {undo_advice}let their \
         clients complete or abort them, or give them up with --force"
    )))
}

/// Returns why a drain cannot finish without an operator's help, or `None` if it can.
fn drain_obstacle(placement: &PlacementResponse) -> Option<String> {
    // The only value of `copies` that is not a number is `all`, with which no node can be drained.
    let required_copies = match placement.copies.parse::<usize>() {
        Ok(copies) if placement.draining => copies,
        Ok(_) | Err(_) => {
            return Some(
                "it was cancelled, or the replication factor was changed to copies=all".into(),
            );
        }
    };
    // The node's shards have nowhere to go if the other nodes cannot hold the erasure code.
    if placement.shards > 0
        && let Some(why) = &placement.code_error
    {
        return Some(printable(why));
    }

    let possible_copies = placement.copies_elsewhere;
    if possible_copies >= required_copies {
        return None;
    }
    let alternative = if possible_copies > 0 {
        format!(", or run `gossip-cdn data settings copies={possible_copies}`")
    } else {
        String::new()
    };
    Some(format!(
        "the other nodes can store only {possible_copies} of the {required_copies} required \
         copies. Add a node{alternative}. This node rejects uploads until you run `gossip-cdn \
         member drain --undo`"
    ))
}

/// Returns why a node without copies has not given up its relays or its vote.
fn handover_obstacle(placement: &PlacementResponse) -> String {
    let cause = if placement.relayed > 0 {
        format!(
            "this node is the only relay of {}. Add a node that accepts connections",
            counted(placement.relayed as u64, "member")
        )
    } else {
        "this node cannot give up its vote, because no majority of live voters would remain. Start \
         or forget the voters that are down, or add a node that may vote"
            .to_owned()
    };
    format!(
        "{cause}, and run this command again. Keep this node running until then, or run \
         `gossip-cdn member drain --undo`"
    )
}

/// Describes the offline or full nodes for which a stalled drain may be waiting. Nodes that offer
/// no space are ignored. Each description begins with a semicolon, so the result can be appended to
/// a sentence.
fn describe_delays(placement: &PlacementResponse) -> String {
    let mut text = String::new();
    for node in placement.nodes.iter().filter(|node| node.space > 0) {
        let address = printable(&node.address);
        if !node.live {
            text += &format!("; {address} is offline: start it, or `gossip-cdn member forget` it");
        } else if node.room < placement.kept_bytes {
            text += &format!("; {address} may be too full: add space");
        }
    }
    text
}
