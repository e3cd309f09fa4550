//! The `settings` command, which sets the replication factor, and the `drain` command, which moves
//! all data off a node.

use std::time::Duration;

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::layout::CopyCount;
use gossip_cdn_model::layout::code::Code;
use gossip_cdn_schema::placement::{CapacityResponse, PlacementResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::Span;
use serde_json::json;

use super::client::{Client, with_query};
use super::error::{CommandError, Tally};
use super::screen::{Screen, Verbatim, bytes, printable};
use super::{Connection, Outcome};

/// How often to ask the node for its progress.
const ASK: Duration = Duration::from_millis(500);
/// After so many questions the progress is printed.
const REPORT_EVERY: u32 = 10;

/// Arguments of `settings`.
#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// copies=N or copies=all: how many nodes keep each blob. code=4+2 or code=off: whether large
    /// files are stored instead as 4 data and 2 parity shards, of which any 2 may be lost.
    /// away=TIME: how long a node may be offline before its data is re-replicated
    #[arg(value_name = "NAME=VALUE", value_parser = setting)]
    changes: Vec<(&'static str, Option<String>)>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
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

/// A setting as a part of a query.
fn setting(text: &str) -> Result<(&'static str, Option<String>), String> {
    match text.split_once('=') {
        Some(("copies", value)) => Ok((
            "copies",
            Some(
                value
                    .parse::<CopyCount>()
                    .map_err(|bad| bad.to_string())?
                    .to_string(),
            ),
        )),
        Some(("code", "off")) => Ok(("code", Some("off".into()))),
        Some(("code", value)) => Ok((
            "code",
            Some(
                value
                    .parse::<Code>()
                    .map_err(|bad| format!("{bad}; code=off sets none"))?
                    .to_string(),
            ),
        )),
        Some(("away", value)) => Ok(("away", Some(value.parse::<Span>()?.0.as_secs().to_string()))),
        _ => Err("expected copies=3, copies=all, code=4+2, code=off or away=1h".into()),
    }
}

async fn change(
    client: &Client,
    query: &[(&str, Option<String>)],
) -> Result<Verbatim<PlacementResponse>, CommandError> {
    client
        .change(Method::POST, &with_query("/-/placement", query))
        .await
}

pub(crate) async fn settings(
    screen: &Screen,
    SettingsArgs {
        changes,
        connection,
    }: SettingsArgs,
) -> Outcome {
    let client = connection.owner().await?;
    let shown = if changes.is_empty() {
        client.json("/-/placement").await?
    } else {
        change(&client, &changes).await?
    };
    let away = humantime::format_duration(Duration::from_secs(shown.read.away.into()));
    let code = printable(shown.read.code.as_deref().unwrap_or("off"));
    screen.show(
        &shown.json,
        &format!(
            "copies={}\ncode={code}\naway={away}",
            printable(&shown.read.copies)
        ),
    )?;
    if changes.iter().any(|(name, _)| *name == "code") {
        screen.note(
            "The nodes now convert the files. `gossip-cdn status` shows what is left as \
             data.converting_bytes.",
        );
    }
    Ok(Tally::default())
}

pub(crate) async fn drain(
    screen: &Screen,
    DrainArgs {
        undo,
        force,
        connection,
    }: DrainArgs,
) -> Outcome {
    let client = connection.owner().await?;
    if !undo && !force {
        check_uploads(&client.json("/-/placement").await?)?;
    }
    let mut shown = change(&client, &[("drain", Some((!undo).to_string()))])
        .await?
        .read;
    if undo {
        return Ok(Tally::default());
    }
    let mut asked = 0;
    let mut last_kept = shown.kept;
    while shown.kept > 0 {
        if let Some(why) = obstacle(&shown) {
            return Err(CommandError::Failed(format!(
                "the drain cannot finish: {why}"
            )));
        }
        asked += 1;
        if asked % REPORT_EVERY == 0 {
            let kept = shown.kept;
            let why = if std::mem::replace(&mut last_kept, kept) == kept {
                delays(&shown)
            } else {
                String::new()
            };
            screen.note(&format!(
                "{} ({}) left to move{why}",
                counted(kept, "file"),
                bytes(shown.kept_bytes)
            ));
        }
        tokio::time::sleep(ASK).await;
        shown = client.json("/-/placement").await?;
    }
    if let damaged @ 1.. = shown.damaged {
        return Err(CommandError::Failed(format!(
            "{} could not be moved: the copy on this node is damaged, and no live node has \
             another. Keep this node. Bring back the disks and nodes that are down, or upload the \
             files again that `gossip-cdn ls --lost` and `gossip-cdn ls --at-risk` list. Then \
             drain it again",
            counted(damaged as u64, "file")
        )));
    }
    match unfinished(&shown) {
        None => screen.show(
            &json!(shown),
            &format!("{} holds no more copies, and can be shut down", client.node),
        )?,
        Some(uploads) if force => screen.show(
            &json!(shown),
            &format!(
                "{} holds no more copies, but shutting it down ends {uploads}",
                client.node
            ),
        )?,
        // An upload has begun just before the drain.
        Some(_) => check_uploads(&shown)?,
    }
    Ok(Tally::default())
}

/// Describes the multipart uploads that only this node can complete, if there are any.
fn unfinished(shown: &PlacementResponse) -> Option<String> {
    let count = shown.unfinished_uploads as u64;
    (count > 0).then(|| counted(count, "unfinished multipart upload"))
}

/// Fails if a drain would end multipart uploads.
fn check_uploads(shown: &PlacementResponse) -> Result<(), CommandError> {
    let Some(uploads) = unfinished(shown) else {
        return Ok(());
    };
    let undo = if shown.draining {
        "run `gossip-cdn member drain --undo` and "
    } else {
        ""
    };
    Err(CommandError::Failed(format!(
        "only this node can complete {uploads}, which a drain would end: {undo}let their clients \
         complete or abort them, or give them up with --force"
    )))
}

/// Why a drain cannot end without an operator.
fn obstacle(shown: &PlacementResponse) -> Option<String> {
    let Some(copies) = shown
        .copies
        .parse::<usize>()
        .ok()
        .filter(|_| shown.draining)
    else {
        return Some(
            "it was cancelled, or the replication factor was changed to copies=all".into(),
        );
    };
    if let Some(why) = shown.code_error.as_ref().filter(|_| shown.shards > 0) {
        return Some(printable(why));
    }
    let most = shown.copies_elsewhere;
    let fewer = if most > 0 {
        format!(", or run `gossip-cdn data settings copies={most}`")
    } else {
        String::new()
    };
    (most < copies).then(|| {
        format!(
            "the other nodes can store only {most} of the {copies} required copies. Add a \
             node{fewer}. This node rejects uploads until you run `gossip-cdn member drain --undo`"
        )
    })
}

/// The nodes for which a drain may be waiting.
fn delays(shown: &PlacementResponse) -> String {
    let delay = |node: &CapacityResponse| match printable(&node.address) {
        address if !node.live => Some(format!(
            "; {address} is offline: start it, or `gossip-cdn member forget` it"
        )),
        address if node.room < shown.kept_bytes => {
            Some(format!("; {address} may be too full: add space"))
        }
        _ => None,
    };
    shown
        .nodes
        .iter()
        .filter(|node| node.space > 0)
        .filter_map(delay)
        .collect()
}
