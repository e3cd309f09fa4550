//! The `disk` commands, which list, add and remove the disks of a node.

use std::time::Duration;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::disks::{DiskArgument, DiskResponse, DiskState, DisksResponse};
use serde_json::json;

use super::client::{Client, with_query};
use super::error::{CommandError, Tally};
use super::screen::{Screen, Verbatim, bytes, printable, table};
use super::{Connection, Outcome};

/// How often to ask the node for the progress of a removal.
const ASK: Duration = Duration::from_millis(500);
/// After so many questions the progress is printed.
const REPORT_EVERY: u32 = 10;

/// The subcommands of `disk`.
#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// List the disks of a node, with their state and their use
    #[command(after_help = "Example: gossip-cdn disk ls --node http://127.0.0.1:7702")]
    Ls(Connection),
    /// Add a disk to a running node, or change its size
    ///
    /// Mount it first: the node writes a marker into that folder, and uses it only while the marker
    /// is there. The first disk takes over the large files of the data folder. To keep using that
    /// file system too, add the data folder as a disk.
    #[command(
        after_help = "Example: gossip-cdn disk add /mnt/disk4\n         gossip-cdn disk add \
                      /mnt/shared=500GB"
    )]
    Add(AddArgs),
    /// Move the files of a disk to the node's other disks, and wait until it can be unmounted
    ///
    /// `gossip-cdn disk add` stops a removal.
    #[command(after_help = "Example: gossip-cdn disk rm /mnt/disk1")]
    Rm(RemoveArgs),
}

/// Arguments of `disk add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Absolute path of the disk's folder on the node's machine, and perhaps the most that the node
    /// may store there
    #[arg(value_name = "PATH[=SIZE]")]
    disk: DiskArgument,
    /// Replace the offline disk at that path; or take over the disk of an earlier node, and delete
    /// the files on it that this node does not know
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `disk rm`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Absolute path of the disk's folder on the node's machine
    #[arg(value_name = "PATH")]
    disk: DiskArgument,
    /// Forget the disk without moving its files, for example because it is broken. Nothing on it is
    /// deleted
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(screen: &Screen, command: DiskCommand) -> Outcome {
    match command {
        DiskCommand::Ls(connection) => {
            let disks: Verbatim<DisksResponse> = connection.admin().await?.json("/-/disks").await?;
            screen.show(&disks.json, &rows(&disks.read))?;
        }
        DiskCommand::Add(AddArgs {
            disk,
            force,
            connection,
        }) => add(screen, &connection.owner().await?, &disk, force).await?,
        DiskCommand::Rm(RemoveArgs {
            disk,
            force,
            connection,
        }) => {
            remove(screen, &connection.owner().await?, &disk, force).await?;
            let outcome = if force {
                "is forgotten, and its files were not moved"
            } else {
                "can be unmounted"
            };
            screen.show(
                &json!({ "removed": disk.path.display().to_string(), "files_moved": !force }),
                &format!(
                    "{} {outcome}; remove it from the node's settings",
                    disk.path.display()
                ),
            )?;
        }
    }
    Ok(Tally::default())
}

async fn change(
    client: &Client,
    method: Method,
    DiskArgument { path, size }: &DiskArgument,
    force: bool,
) -> Result<DisksResponse, CommandError> {
    let disk = format!(
        "{}{}",
        path.display(),
        size.map(|size| format!("={size}")).unwrap_or_default()
    );
    client
        .change(
            method,
            &with_query(
                "/-/disks",
                &[
                    ("disk", Some(disk)),
                    ("force", force.then(|| "true".to_owned())),
                ],
            ),
        )
        .await
}

async fn add(
    screen: &Screen,
    client: &Client,
    disk: &DiskArgument,
    force: bool,
) -> Result<(), CommandError> {
    let path = disk.path.display().to_string();
    let DisksResponse(before) = client.json("/-/disks").await?;
    let after = change(client, Method::PUT, disk, force).await?;
    screen.show(&json!(after), &rows(&after))?;
    if after
        .0
        .get(&path)
        .is_some_and(DiskResponse::looks_unmounted)
    {
        screen.note(&format!(
            "{path} is on the root file system; if its disk is not mounted, remove it with \
             `gossip-cdn disk rm`"
        ));
    }
    if before
        .values()
        .all(|disk| disk.state == DiskState::Unmarked)
    {
        screen.note(
            "the large files of the data folder now move to this disk; `gossip-cdn disk ls` shows \
             them arrive",
        );
    }
    if !before.contains_key(&path) {
        screen.note(
            "the node remembers this disk; name it with --disk too, so that it is found if the \
             data folder is lost",
        );
    }
    Ok(())
}

async fn remove(
    screen: &Screen,
    client: &Client,
    disk: &DiskArgument,
    force: bool,
) -> Result<(), CommandError> {
    let path = disk.path.display().to_string();
    let mut asked = 0;
    while let Some(left) = change(client, Method::DELETE, disk, force)
        .await?
        .0
        .remove(&path)
    {
        if let Some(why) = left.reason {
            let remedy = "The node keeps trying; add a disk, or run `gossip-cdn disk add` to use \
                          this one again";
            return Err(CommandError::Failed(format!(
                "the files of {path} cannot be moved: {}. {remedy}",
                printable(&why)
            )));
        }
        asked += 1;
        if asked % REPORT_EVERY == 0 {
            screen.note(&format!(
                "{} ({}) left to move",
                counted(left.files, "file"),
                bytes(left.used)
            ));
        }
        tokio::time::sleep(ASK).await;
    }
    Ok(())
}

fn rows(DisksResponse(disks): &DisksResponse) -> String {
    if disks.is_empty() {
        return "this node keeps all files in its data folder\n".to_owned();
    }
    let row = |(path, disk): (&String, &DiskResponse)| {
        let is_known = matches!(
            disk.state,
            DiskState::Online | DiskState::Emptying | DiskState::ReadOnly
        );
        let figures = [disk.files.to_string(), bytes(disk.used), bytes(disk.free)]
            .map(|text| if is_known { text } else { "-".to_owned() });
        let reason = printable(disk.reason.as_deref().unwrap_or_default());
        let limit = disk.limit.map_or("-".to_owned(), bytes);
        [printable(path), disk.state.name().to_owned()]
            .into_iter()
            .chain(figures)
            .chain([limit, reason])
            .collect()
    };
    let heading = ["PATH", "STATE", "FILES", "USED", "FREE", "LIMIT", "NOTE"]
        .map(str::to_owned)
        .to_vec();
    table(&Vec::from_iter(
        [heading].into_iter().chain(disks.iter().map(row)),
    ))
}
