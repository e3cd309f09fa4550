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
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of polls between two reports of the progress.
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
    /// Let a new disk take the place of the offline one at that path. Nothing is deleted
    #[arg(long)]
    replace: bool,
    /// Take over the disk of an earlier node, and delete the files on it that this node does not
    /// know
    #[arg(long, conflicts_with = "replace")]
    take_over: bool,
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
            screen.show(&disks.json, &disk_table(&disks.read))?;
        }
        DiskCommand::Add(arguments) => add(screen, arguments).await?,
        DiskCommand::Rm(arguments) => remove(screen, arguments).await?,
    }
    Ok(Tally::default())
}

/// Asks the node to add (`PUT`) or remove (`DELETE`) a disk. `flags` are further parameters, and
/// whether each is set. Returns the node's disks after that request.
async fn change_disk(
    client: &Client,
    method: Method,
    disk: &DiskArgument,
    flags: &[(&str, bool)],
) -> Result<DisksResponse, CommandError> {
    let path_and_size = match disk.size {
        Some(size) => format!("{}={size}", disk.path.display()),
        None => disk.path.display().to_string(),
    };
    let mut query = vec![("disk", Some(path_and_size))];
    for &(name, is_set) in flags {
        query.push((name, is_set.then(|| "true".to_owned())));
    }
    client.change(method, &with_query("/-/disks", &query)).await
}

/// Adds a disk to the node, and prints the node's disks and advice about the new one.
async fn add(screen: &Screen, arguments: AddArgs) -> Result<(), CommandError> {
    let AddArgs {
        disk,
        replace,
        take_over,
        connection,
    } = arguments;
    let client = connection.owner().await?;
    let DisksResponse(disks_before) = client.json("/-/disks").await?;
    let flags = [("replace", replace), ("take_over", take_over)];
    let response = change_disk(&client, Method::PUT, &disk, &flags).await?;
    screen.show(&json!(response), &disk_table(&response))?;

    let DisksResponse(disks_after) = response;
    let path = disk.path.display().to_string();
    if disks_after
        .get(&path)
        .is_some_and(DiskResponse::looks_unmounted)
    {
        screen.note(&format!(
            "{path} is on the root file system; if its disk is not mounted, remove it with \
             `gossip-cdn disk rm`"
        ));
    }
    // An unmarked disk is named in the node's settings, but is not in use.
    let is_first_disk = disks_before
        .values()
        .all(|disk| disk.state == DiskState::Unmarked);
    if is_first_disk {
        screen.note(
            "the large files of the data folder now move to this disk; `gossip-cdn disk ls` shows \
             them arrive",
        );
    }
    if !disks_before.contains_key(&path) {
        screen.note(
            "the node remembers this disk; name it with --disk too, so that it is found if the \
             data folder is lost",
        );
        screen
            .note("if the node runs with --space, raise that limit, or the new room stays unused");
    }
    Ok(())
}

/// Removes a disk from the node, and prints the result when the removal has finished.
async fn remove(screen: &Screen, arguments: RemoveArgs) -> Result<(), CommandError> {
    let RemoveArgs {
        disk,
        force,
        connection,
    } = arguments;
    let client = connection.owner().await?;
    let path = disk.path.display().to_string();
    let DisksResponse(disks) = client.json("/-/disks").await?;
    if let Some(status) = disks.get(&path)
        && status.trash > 0
    {
        let fate = if force {
            "which this removal ends"
        } else {
            "which is moved as far as the other disks have room, and otherwise ends"
        };
        screen.note(&format!(
            "{path} has {} of trash, {fate}",
            bytes(status.trash)
        ));
    }
    poll_removal(screen, &client, &disk, force).await?;

    let outcome = if force {
        "is forgotten, and its files were not moved"
    } else {
        "can be unmounted"
    };
    screen.show(
        &json!({ "removed": path, "files_moved": !force }),
        &format!("{path} {outcome}; remove it from the node's settings"),
    )
}

/// Repeats the request to remove a disk until the node no longer lists that disk. Fails if the node
/// cannot move the disk's files.
async fn poll_removal(
    screen: &Screen,
    client: &Client,
    disk: &DiskArgument,
    force: bool,
) -> Result<(), CommandError> {
    let path = disk.path.display().to_string();
    let mut polls = 0;
    loop {
        let DisksResponse(disks) =
            change_disk(client, Method::DELETE, disk, &[("force", force)]).await?;
        let Some(status) = disks.get(&path) else {
            return Ok(());
        };
        if let Some(reason) = &status.reason {
            let remedy = "The node keeps trying; add a disk, or run `gossip-cdn disk add` to use \
                          this one again";
            return Err(CommandError::Failed(format!(
                "the files of {path} cannot be moved: {}. {remedy}",
                printable(reason)
            )));
        }

        polls += 1;
        if polls % REPORT_EVERY == 0 {
            screen.note(&format!(
                "{} ({}) left to move",
                counted(status.files, "file"),
                bytes(status.used)
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats a node's disks as the table that `disk ls` prints.
fn disk_table(DisksResponse(disks): &DisksResponse) -> String {
    if disks.is_empty() {
        return "this node keeps all files in its data folder\n".to_owned();
    }
    let heading = [
        "PATH", "STATE", "FILES", "USED", "TRASH", "FREE", "LIMIT", "NOTE",
    ];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for (path, disk) in disks {
        let is_usage_known = matches!(
            disk.state,
            DiskState::Online | DiskState::Emptying | DiskState::ReadOnly
        );
        let [files, used, trash, free] = if is_usage_known {
            [
                disk.files.to_string(),
                bytes(disk.used),
                bytes(disk.trash),
                bytes(disk.free),
            ]
        } else {
            ["-"; 4].map(String::from)
        };
        rows.push(vec![
            printable(path),
            disk.state.name().to_owned(),
            files,
            used,
            trash,
            free,
            disk.limit.map_or("-".to_owned(), bytes),
            printable(disk.reason.as_deref().unwrap_or_default()),
        ]);
    }
    table(&rows)
}
