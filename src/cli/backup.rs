//! The `backup` command: adds a generation to a folder or to another S3 server, and reads files
//! from generations (proposal 0083).
//!
//! - `place`, `generation`: the objects and the signed generations, alike in both kinds of place
//! - `create`, `writer`: a run; `retention`, `prune`: what it removes afterwards
//! - `source`, `trust`: choosing and opening a generation, for `list`, `get` and `restore`
//! - `folder`: writing pieces into a folder
//! - `repository`, `packs`, `encryption`, `locks`, `upload`, `download`: another S3 server

mod blocks;
mod create;
mod download;
mod encryption;
mod folder;
mod generation;
mod get;
mod list;
mod locks;
mod packs;
mod place;
mod prune;
mod repository;
mod restore;
mod retention;
mod source;
mod trust;
mod upload;
mod writer;

use clap::{Args, Subcommand};
use serde::Serialize;

pub use self::restore::{DownloadArgs, RestoreSource};
use crate::Outcome;
use crate::error::CommandError;
use crate::screen::Screen;

/// Arguments of `backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<Box<BackupCommand>>,
    #[command(flatten)]
    create: create::CreateArgs,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the generations of a backup, or the files in one; needs no node
    #[command(
        alias = "list",
        after_help = "Example: gossip-cdn backup ls /mnt/backups/cdn\n         \
                      gossip-cdn backup ls /mnt/backups/cdn photos/2026 --at 41"
    )]
    Ls(list::ListArgs),
    /// Write a file or a folder from a backup to disk; needs no node, and overwrites nothing
    #[command(
        after_help = "Example: gossip-cdn backup get /mnt/backups/cdn office/plan.odt \
                      --at \"2026-12-24 18:00\" -o plan.odt"
    )]
    Get(get::ExtractArgs),
}

/// Runs `backup`. Without a subcommand, that makes a new generation.
pub(crate) async fn run(screen: &Screen, arguments: BackupArgs) -> Outcome {
    match arguments.command.map(|command| *command) {
        None => Box::pin(create::run(screen, arguments.create)).await,
        Some(BackupCommand::Ls(arguments)) => Box::pin(list::run(screen, arguments)).await,
        Some(BackupCommand::Get(arguments)) => Box::pin(get::run(screen, arguments)).await,
    }
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, CommandError> {
    serde_json::to_vec(value).map_err(|error| CommandError::Failed(error.to_string()))
}

/// Returns a name that no other command uses.
fn random_name() -> Result<String, CommandError> {
    let bytes = gossip_cdn_platform::clock::random_bytes()
        .map_err(|error| CommandError::Failed(format!("cannot get random bytes: {error}")))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
