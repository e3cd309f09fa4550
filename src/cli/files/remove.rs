//! The `rm` command: deletes files and folders.

use std::fmt::Display;

use awc::http::Method;
use clap::Args;
use futures_util::future::join_all;
use gossip_cdn_schema::buckets::ObjectResponse;
use gossip_cdn_schema::keys::{is_folder, path_of};
use serde_json::json;

use super::{AT_ONCE, Amount, Operand, announce, resolve_here};
use crate::address::BlobRef;
use crate::bucket::KeyRef;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Files or folders to delete. The deletion is always sent to --node, even if a link names another node
    #[arg(required = true, value_name = "BUCKET/PATH|ID|LINK")]
    operands: Vec<Operand>,
    /// Delete all files in a folder. A bucket itself stays until `gossip-cdn bucket rm`
    #[arg(short, long)]
    recursive: bool,
    /// Only list what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(screen: &Screen, RmArgs { operands, recursive, dry_run, connection }: RmArgs) -> Outcome {
    let (client, mut tally) = (connection.client().await?, Tally::default());
    for operand in &operands {
        tally.go_on(screen, remove(screen, &client, operand, recursive, dry_run).await)?;
    }
    Ok(tally)
}

async fn remove(screen: &Screen, client: &Client, operand: &Operand, recursive: bool, dry_run: bool) -> Result<(), CommandError> {
    let path = match operand {
        Operand::Path(path) => path,
        Operand::Blob(name) => {
            let BlobRef { id, version: None, .. } = resolve_here(client, name).await? else {
                return Err(CommandError::Usage("this link names one version, but `rm` deletes the whole file; remove ?version=".into()));
            };
            let result = client.perform(if dry_run { Method::HEAD } else { Method::DELETE }, &format!("/blobs/{id}")).await;
            result.map_err(|error| error.about(&id.to_string()))?;
            return report(screen, &id, dry_run);
        }
    };
    if recursive {
        path.refuse_ambiguity(client).await?;
        if folder(screen, client, path, dry_run).await? > 0 || path.key.is_empty() {
            return Ok(());
        }
    }
    if is_folder(&path.key) {
        return Err(path.explain_absence(client).await);
    }
    let result = if dry_run { path.file(client).await.map(drop) } else { delete_key(client, path).await };
    match result {
        Ok(()) => report(screen, path, dry_run),
        Err(CommandError::NotFound(_)) => Err(path.explain_absence(client).await),
        Err(error) => Err(error),
    }
}

async fn delete_key(client: &Client, path: &KeyRef) -> Result<(), CommandError> {
    let result = client.perform(Method::DELETE, &path_of(&path.bucket, &path.key)).await;
    result.map(drop).map_err(|error| error.about(&printable(&path.to_string())))
}

fn report(screen: &Screen, file: &impl Display, dry_run: bool) -> Result<(), CommandError> {
    let file = file.to_string();
    announce(screen, &json!({ "file": file, "deleted": !dry_run }), &printable(if dry_run { &file } else { "" }))
}

/// Deletes the files in a folder, and returns their number. The first error stops it.
pub(crate) async fn folder(screen: &Screen, client: &Client, folder: &KeyRef, dry_run: bool) -> Result<u64, CommandError> {
    let (mut pages, mut deleted, mut keeps_versions) = (folder.pages(true), Amount::default(), false);
    let delete_one = async |object: &ObjectResponse| {
        let path = KeyRef { bucket: folder.bucket.clone(), key: object.key.clone() };
        match if dry_run { Ok(()) } else { delete_key(client, &path).await } {
            Ok(()) | Err(CommandError::NotFound(_)) => report(screen, &path, dry_run).map(|()| object.size),
            Err(error) => Err(error),
        }
    };
    let delete_all = async {
        while let Some(page) = pages.next(client).await? {
            keeps_versions = page.read.bucket.keep_versions != "off";
            for objects in page.read.objects.chunks(AT_ONCE) {
                let results = join_all(objects.iter().map(&delete_one)).await;
                results.iter().flatten().for_each(|size| deleted.add(*size));
                results.into_iter().try_for_each(|result| result.map(drop))?;
            }
        }
        Ok(())
    };
    let result = delete_all.await;
    if deleted.files > 0 {
        let ending = if keeps_versions { "; the bucket keeps their versions, so this frees no space yet" } else { "" };
        screen.note(&printable(&format!("{} {deleted} in {folder}{ending}", if dry_run { "would delete" } else { "deleted" })));
    }
    result.map(|()| deleted.files)
}

/// Deletes these ids below a path of the API.
pub(crate) async fn delete(screen: &Screen, client: &Client, path: &str, ids: impl Iterator<Item = impl Display>) -> Outcome {
    let mut tally = Tally::default();
    for id in ids {
        let result = client.perform(Method::DELETE, &format!("{path}/{id}")).await;
        tally.go_on(screen, result.map(drop).map_err(|error| error.about(&id.to_string())))?;
    }
    Ok(tally)
}
