//! Uploads files into a bucket (`put --to`), skipping the files that have not changed.
//!
//! 1. Files keep their relative paths: `put site/ --to www/v2` stores `site/css/a.css` under the key `v2/css/a.css`.
//! 2. A file is skipped if the object under its key already has the same size and hash, unless `--copies` is given.
//! 3. Pages are sent after all other files, and `--delete` deletes last. So no page of a live site names a file that is
//!    not there yet.
//! 4. The first error stops the command. Running it again uploads the remaining files.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_client::get::part::hash_of;
use gossip_cdn_client::get::{describe, holds};
use gossip_cdn_client::publish::is_hidden_name;
use gossip_cdn_schema::buckets::ObjectResponse;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::is_page;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::{AT_ONCE, UploadOrder, UploadSource, upload_one};
use crate::Outcome;
use crate::bucket::{self, KeyRef};
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};

/// The files that a bucket has already, by their paths in the folder.
type Present = BTreeMap<String, ObjectResponse>;

/// The files of one command, and where they go.
pub(super) struct FolderUpload<'a> {
    pub(super) to: &'a KeyRef,
    pub(super) sources: Vec<UploadSource>,
    /// The user named one file, and gets its link instead of the folder's.
    pub(super) is_one_file: bool,
    /// Whether to delete the other files in the folder.
    pub(super) deletes: bool,
    /// Whether hidden files were wanted. If not, none is deleted either.
    pub(super) has_hidden: bool,
}

impl FolderUpload<'_> {
    pub(super) async fn run(&self, screen: &Screen, client: &Client, order: &UploadOrder) -> Outcome {
        let (paths, name) = (self.paths()?, &self.to.bucket);
        if self.deletes && (self.is_one_file || paths.is_empty()) {
            return Err(CommandError::Usage("--delete needs a folder with at least one file; `gossip-cdn rm -r` deletes all".into()));
        }
        let mut bucket = bucket::make(client, name, None).await?;
        if bucket.site {
            return Err(CommandError::Conflict(format!("{name} is a site with releases; use `gossip-cdn publish FOLDER {name}`")));
        }
        // Only an upload tells how many copies there are.
        let present = if order.copies.is_some() { Ok(Present::new()) } else { self.present(client, &paths).await };
        let present =
            present.inspect_err(|error| screen.note(&format!("sending all files, because the bucket could not be listed: {error}")));
        let sent = self.send(screen, client, order, &present.unwrap_or_default()).await?;
        let deleted = if self.deletes { self.delete_others(client, &paths).await? } else { 0 };
        let unchanged = paths.len() - sent;
        let ending = if self.deletes { format!(", {deleted} deleted") } else { String::new() };
        screen.note(&format!("{sent} uploaded, {unchanged} unchanged{ending}"));
        let folder = KeyRef { bucket: name.clone(), key: self.to.prefix() };
        if order.is_public && !bucket.is_public(&folder.key) {
            bucket = bucket::configure(screen, client, &folder, Some(true), None).await?;
        }
        let key = self.to.prefix() + paths.first().filter(|_| self.is_one_file).unwrap_or(&"");
        let base = bucket::links(client, &bucket, None).into_iter().next().unwrap_or_else(|| printable(&bucket.url));
        let url = base + &escaped(&key);
        screen.show(&json!({ "url": url, "uploaded": sent, "unchanged": unchanged, "deleted": deleted }), &url)?;
        let opens_without_list = self.is_one_file || paths.contains("index.html");
        let is_public = bucket.is_public(&key);
        if !(is_public && (opens_without_list || bucket.listable)) && client.is_locked().await? {
            let path = printable(&format!("{name}/{key}"));
            screen.note(&match is_public {
                true => format!("the files are public, but their list is not; `gossip-cdn bucket public {path} --list` publishes it"),
                false => {
                    format!("the link needs a key; `gossip-cdn share {path}` prints one that does not, and --public publishes the folder")
                }
            });
        }
        Ok(Tally::default())
    }

    /// The paths of the files in the folder. Each file needs one of its own.
    fn paths(&self) -> Result<BTreeSet<&str>, CommandError> {
        let mut paths = BTreeSet::new();
        for source in &self.sources {
            let path = source
                .below
                .as_deref()
                .ok_or_else(|| CommandError::Usage("uploading standard input to a bucket requires --name".into()))?;
            if !paths.insert(path) {
                return Err(CommandError::Usage(format!(
                    "two files would have the same key {}: upload them to different folders",
                    printable(path)
                )));
            }
        }
        Ok(paths)
    }

    async fn present(&self, client: &Client, paths: &BTreeSet<&str>) -> Result<Present, CommandError> {
        let mut pages = self.to.pages(!self.is_one_file);
        let prefix = self.to.prefix();
        let mut present = Present::new();
        while let Some(page) = pages.next(client).await? {
            for object in page.read.objects {
                if let Some(path) = object.key.strip_prefix(&prefix).filter(|path| paths.contains(path)) {
                    present.insert(path.to_owned(), object);
                }
            }
        }
        Ok(present)
    }

    /// Uploads the files that differ, and returns their number.
    async fn send(&self, screen: &Screen, client: &Client, order: &UploadOrder, present: &Present) -> Result<usize, CommandError> {
        let bar = screen.bar("all files", Some(self.sources.iter().filter_map(|source| source.size).sum()));
        let one = async |source: &UploadSource| {
            let differs = !is_present(client, source, present).await;
            if differs && let Some(error) = upload_one(screen, client, order, Ok(source.clone())).await?.stored.lacks_copies(order) {
                return Err(error);
            }
            bar.inc(source.size.unwrap_or_default());
            Ok(usize::from(differs))
        };
        let upload = async |pages: bool| {
            let sources = self.sources.iter().filter(|source| source.below.as_deref().is_some_and(is_page) == pages);
            stream::iter(sources).map(&one).buffer_unordered(AT_ONCE).try_fold(0, async |sum, sent| Ok(sum + sent)).await
        };
        let sent = async { Ok(upload(false).await? + upload(true).await?) }.await;
        bar.finish_and_clear();
        sent
    }

    /// Deletes the files in the folder that have none of those paths, and returns their number.
    async fn delete_others(&self, client: &Client, paths: &BTreeSet<&str>) -> Result<usize, CommandError> {
        let (mut keys, prefix) = (self.to.keys(client).await?, self.to.prefix());
        let is_other = |path: &str| !paths.contains(path) && (self.has_hidden || !path.split('/').any(is_hidden_name));
        keys.retain(|key| key.strip_prefix(&prefix).is_some_and(is_other));
        client.delete_objects(&self.to.bucket, keys.iter()).await.map(|()| keys.len())
    }
}

/// Whether the bucket has this file already. If the file cannot be read, its upload reports that.
async fn is_present(client: &Client, source: &UploadSource, present: &Present) -> bool {
    let there = source.below.as_ref().and_then(|below| present.get(below)).filter(|there| there.size == source.size.unwrap_or_default());
    // A pipe can be read only once.
    let Some((there, path)) = there.zip(source.path.clone().filter(|path| path.is_file())) else { return false };
    if let Some(hash) = &there.blake3 {
        return matches!(spawn_blocking(move || hash_of(&path)).await, Ok(Ok(found)) if found.to_string() == *hash);
    }
    let Ok(blob) = there.id.parse() else { return false };
    let Ok(wanted) = describe(std::slice::from_ref(client), &blob).await else { return false };
    matches!(spawn_blocking(move || holds(&path, &wanted)).await, Ok(Ok(true)))
}
