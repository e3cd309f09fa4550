//! The `rm` command: deletes files and folders.

use std::fmt::Display;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::keys::{is_folder, path_of};
use serde_json::json;

use super::deletion::{Consent, Deletion};
use super::{Operand, announce, resolve_here};
use crate::address::BlobRef;
use crate::bucket::KeyRef;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Files or folders to delete. The deletion is always sent to --node, even if a link names
    /// another node
    #[arg(required = true, value_name = "BUCKET/PATH|ID|LINK")]
    operands: Vec<Operand>,
    /// Delete all files in a folder. A bucket itself stays until `gossip-cdn bucket rm`
    #[arg(short, long)]
    recursive: bool,
    /// Only list what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before deleting a folder. The command asks only if standard input is a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(
    screen: &Screen,
    RmArgs {
        operands,
        recursive,
        dry_run,
        yes,
        connection,
    }: RmArgs,
) -> Outcome {
    let client = connection.client().await?;
    let mut tally = Tally::default();
    for operand in &operands {
        tally.go_on(
            screen,
            remove(
                screen,
                &client,
                operand,
                recursive,
                Consent::of_flags(dry_run, yes),
            )
            .await,
        )?;
    }
    Ok(tally)
}

async fn remove(
    screen: &Screen,
    client: &Client,
    operand: &Operand,
    recursive: bool,
    consent: Consent,
) -> Result<(), CommandError> {
    let dry_run = consent == Consent::DryRun;
    let path = match operand {
        Operand::Path(path) => path,
        Operand::Blob(name) => {
            let BlobRef {
                id, version: None, ..
            } = resolve_here(client, name).await?
            else {
                return Err(CommandError::Usage(
                    "this link names one version, but `rm` deletes the whole file; remove \
                     ?version="
                        .into(),
                ));
            };
            let result = client
                .perform(
                    if dry_run {
                        Method::HEAD
                    } else {
                        Method::DELETE
                    },
                    &format!("/blobs/{id}"),
                )
                .await;
            result.map_err(|error| error.about(&id.to_string()))?;
            return report(screen, &id, dry_run);
        }
    };
    if recursive {
        path.refuse_ambiguity(client).await?;
        if folder(screen, client, path, consent).await? > 0 || path.key.is_empty() {
            return Ok(());
        }
    }
    if is_folder(&path.key) {
        return Err(path.explain_absence(client).await);
    }
    let result = if dry_run {
        path.file(client).await.map(drop)
    } else {
        delete_key(client, path).await
    };
    match result {
        Ok(()) => report(screen, path, dry_run),
        Err(CommandError::NotFound(_)) => Err(path.explain_absence(client).await),
        Err(error) => Err(error),
    }
}

async fn delete_key(client: &Client, path: &KeyRef) -> Result<(), CommandError> {
    let result = client
        .perform(Method::DELETE, &path_of(&path.bucket, &path.key))
        .await;
    result
        .map(drop)
        .map_err(|error| error.about(&printable(&path.to_string())))
}

fn report(screen: &Screen, file: &impl Display, dry_run: bool) -> Result<(), CommandError> {
    let file = file.to_string();
    announce(
        screen,
        &json!({ "file": file, "deleted": !dry_run }),
        &printable(if dry_run { &file } else { "" }),
    )
}

/// Deletes the files in a folder, and returns their number. The first error stops it.
pub(crate) async fn folder(
    screen: &Screen,
    client: &Client,
    folder: &KeyRef,
    consent: Consent,
) -> Result<u64, CommandError> {
    let deletion = Deletion::prepare(screen, client, folder, consent, |_| true).await?;
    deletion
        .perform(screen, client, |file| {
            report(screen, file, consent == Consent::DryRun)
        })
        .await
}

/// Deletes these ids below a path of the API.
pub(crate) async fn delete(
    screen: &Screen,
    client: &Client,
    path: &str,
    ids: impl Iterator<Item = impl Display>,
) -> Outcome {
    let mut tally = Tally::default();
    for id in ids {
        let result = client
            .perform(Method::DELETE, &format!("{path}/{id}"))
            .await;
        tally.go_on(
            screen,
            result
                .map(drop)
                .map_err(|error| error.about(&id.to_string())),
        )?;
    }
    Ok(tally)
}
