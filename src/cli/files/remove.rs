//! The `rm` command: deletes files and folders.

use std::fmt::Display;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::keys::{is_folder, path_of};
use serde_json::json;

use super::deletion::{Consent, Deletion};
use super::key_ref::KeyRef;
use super::{Operand, announce, resolve_in_own_network};
use crate::address::BlobName;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::trash::undo::Undo;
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

/// Runs `rm`. An error for one operand is reported, and the other operands are still deleted.
pub(crate) async fn run(screen: &Screen, arguments: RmArgs) -> Outcome {
    let RmArgs {
        operands,
        recursive,
        dry_run,
        yes,
        connection,
    } = arguments;
    let client = connection.client().await?;
    let consent = Consent::of_flags(dry_run, yes);

    let mut tally = Tally::default();
    for operand in &operands {
        let result = match operand {
            Operand::Blob(name) => delete_blob(screen, &client, name, dry_run).await,
            Operand::Path(path) if recursive => {
                delete_recursively(screen, &client, path, consent).await
            }
            Operand::Path(path) => delete_file(screen, &client, path, dry_run).await,
        };
        tally.go_on(screen, result)?;
    }
    Ok(tally)
}

/// Deletes a file that is named by an id or a link. A dry run only checks that it exists.
async fn delete_blob(
    screen: &Screen,
    client: &Client,
    name: &BlobName,
    dry_run: bool,
) -> Result<(), CommandError> {
    let blob = resolve_in_own_network(client, name).await?;
    if blob.version.is_some() {
        return Err(CommandError::Usage(
            "this link names one version, but `rm` deletes the whole file; remove ?version=".into(),
        ));
    }

    let route = format!("/blobs/{}", blob.id);
    let result = if dry_run {
        client.perform(Method::HEAD, &route).await.map(drop)
    } else {
        delete_with_undo(screen, client, &route).await
    };
    result.map_err(|error| error.about(&blob.id.to_string()))?;
    report(screen, &blob.id, dry_run)
}

/// Deletes the files of the folder at `path`, or else the file at `path`.
async fn delete_recursively(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
    consent: Consent,
) -> Result<(), CommandError> {
    path.refuse_ambiguity(client).await?;
    let deleted_files = delete_folder(screen, client, path, consent).await?;
    let is_whole_bucket = path.key.is_empty();
    if deleted_files > 0 || is_whole_bucket {
        return Ok(());
    }
    delete_file(screen, client, path, consent == Consent::DryRun).await
}

/// Deletes the file at `path`. A dry run only checks that it exists.
async fn delete_file(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
    dry_run: bool,
) -> Result<(), CommandError> {
    if is_folder(&path.key) {
        return Err(path.not_a_file_error(client).await);
    }
    let result = if dry_run {
        path.file(client).await.map(drop)
    } else {
        delete_with_undo(screen, client, &path_of(&path.bucket, &path.key))
            .await
            .map_err(|error| error.about(&printable(&path.to_string())))
    };
    match result {
        Ok(()) => report(screen, path, dry_run),
        Err(CommandError::NotFound(_)) => Err(path.not_a_file_error(client).await),
        Err(error) => Err(error),
    }
}

/// Deletes the file at `route`, and prints the command that brings it back, if there is one.
async fn delete_with_undo(
    screen: &Screen,
    client: &Client,
    route: &str,
) -> Result<(), CommandError> {
    let response = client
        .perform(Method::DELETE, &format!("{route}?undo"))
        .await?;
    if let Some(undo) = Undo::from_response(&response) {
        undo.print(screen, client).await;
    }
    Ok(())
}

/// Reports a deleted file in JSON. As text, only a dry run prints the file's name.
fn report(screen: &Screen, file: &impl Display, dry_run: bool) -> Result<(), CommandError> {
    let name = file.to_string();
    let text = if dry_run {
        printable(&name)
    } else {
        String::new()
    };
    announce(screen, &json!({ "file": name, "deleted": !dry_run }), &text)
}

/// Deletes all files in and below a folder, and returns their number. Stops at the first error.
pub(crate) async fn delete_folder(
    screen: &Screen,
    client: &Client,
    folder: &KeyRef,
    consent: Consent,
) -> Result<u64, CommandError> {
    let dry_run = consent == Consent::DryRun;
    let deletion = Deletion::prepare(screen, client, folder, consent, |_| true).await?;
    deletion
        .perform(screen, client, |file| report(screen, file, dry_run))
        .await
}

/// Sends `DELETE {path}/{id}` for each of `ids`. An error for one id is reported, and the others
/// are still deleted.
pub(crate) async fn delete(
    screen: &Screen,
    client: &Client,
    path: &str,
    ids: impl Iterator<Item = impl Display>,
) -> Outcome {
    let mut tally = Tally::default();
    for id in ids {
        let route = format!("{path}/{id}");
        if let Err(error) = client.perform(Method::DELETE, &route).await {
            tally.go_on(screen, Err(error.about(&id.to_string())))?;
        }
    }
    Ok(tally)
}
