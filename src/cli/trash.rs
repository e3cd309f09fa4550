//! The `trash` commands, which list, restore and erase deleted and overwritten files.
//!
//! | module | subject |
//! |---|---|
//! | `selection` | which files a command means |
//! | `list`, `restore` | `trash ls` and `trash restore` |
//! | `lost` | the lost files that a restore leaves behind |
//! | `undo` | the command that is printed after a delete |

mod list;
mod lost;
mod restore;
mod selection;
pub(crate) mod undo;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::trash::TrashPath;
use gossip_cdn_schema::trash::EmptiedResponse;

use self::selection::{TrashSelection, describe};
use crate::client::with_query;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, Verbatim, printable};
use crate::{Connection, Outcome};

/// The subcommands of `trash`.
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List deleted and overwritten files; without a path, all of them
    ///
    /// Each line is one version: when it was removed, its size, its id for `trash restore --id`,
    /// whether its file is now deleted or replaced, and its path.
    #[command(after_help = "Example: gossip-cdn trash ls photos --since 1d")]
    Ls(list::TrashLsArgs),
    /// Bring files back, with their metadata; prints their paths
    ///
    /// Each file gets its newest version in the trash, or with --since the first one that was
    /// removed since then. A bucket that is gone is created again, private and with the default
    /// settings. The command names each file that it could not bring back, and then fails.
    #[command(after_help = "Example: gossip-cdn trash restore photos/2026 --since 10m")]
    Restore(restore::TrashRestoreArgs),
    /// Erase files from the trash of all nodes for good
    #[command(after_help = "Example: gossip-cdn trash empty photos/2026")]
    Empty(TrashEmptyArgs),
}

/// Arguments of `trash empty`.
#[derive(Debug, Args)]
pub struct TrashEmptyArgs {
    #[command(flatten)]
    selection: TrashSelection,
    /// Do not ask. This is required if standard input is not a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(screen: &Screen, command: TrashCommand) -> Outcome {
    match command {
        TrashCommand::Ls(arguments) => list::run(screen, arguments).await,
        TrashCommand::Restore(arguments) => restore::run(screen, arguments).await,
        TrashCommand::Empty(arguments) => empty(screen, arguments).await,
    }
}

/// Runs `trash empty`, which erases the selected files for good after a confirmation. Fails
/// afterwards if the user has named a path in which the trash listed no file.
async fn empty(screen: &Screen, arguments: TrashEmptyArgs) -> Outcome {
    let path = arguments.selection.required()?;
    let trash = describe(&path);
    let client = arguments.connection.admin().await?;
    if !arguments.yes && !screen.confirm(&format!("Erase all files in {trash} for good?")) {
        return Err(CommandError::Usage(format!(
            "nothing was erased. To empty {trash} for good, run this command again with --yes"
        )));
    }

    // A path that matches nothing may be mistyped, and is reported below. The request is sent all
    // the same, because a node that is away may have such files.
    let matches_nothing = match path {
        TrashPath::Everything | TrashPath::Blobs => false,
        TrashPath::Blob(_) | TrashPath::Objects { .. } => !list::has_files(&client, &path).await?,
    };
    let route = with_query("/-/trash", &[("path", Some(path.to_string()))]);
    let emptied: Verbatim<EmptiedResponse> = client.change(Method::DELETE, &route).await?;
    for node in &emptied.read.missing {
        screen.note(&printable(&format!(
            "{node} did not answer; it erases the files when it is back"
        )));
    }
    if matches_nothing {
        return Err(CommandError::NotFound(format!(
            "no file was listed in {trash}. Check the path with `gossip-cdn trash ls`; a file \
             must be deleted before it can be erased"
        )));
    }
    screen.show(&emptied.json, &format!("emptied {trash}"))?;
    Ok(Tally::default())
}

/// Tells the user that these `nodes` did not answer, so their trash may have further files.
fn note_absent_nodes(screen: &Screen, nodes: &[String]) {
    for node in nodes {
        screen.note_once(&printable(&format!(
            "{node} did not answer; its trash may have further files"
        )));
    }
}
