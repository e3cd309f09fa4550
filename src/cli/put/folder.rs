//! Uploads files into a bucket (`put --to`), skipping the files that have not changed.
//!
//! 1. Files keep their relative paths: `put site/ --to www/v2` stores `site/css/a.css` under the
//!    key `v2/css/a.css`.
//! 2. A file is skipped if the object under its key already has the same size and hash, unless
//!    `--copies` is given, or the object is known to have no intact copy.
//! 3. Pages are sent after all other files, and `--delete` deletes last. So no page of a live site
//!    names a file that is not there yet.
//! 4. The first error stops the command. Running it again uploads the remaining files.
//! 5. `--delete` deletes only what was seen to be absent here. So it keeps the files at and below a
//!    skipped path.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_client::get::partial::hash_of;
use gossip_cdn_client::get::{describe, holds};
use gossip_cdn_client::publish::is_hidden_name;
use gossip_cdn_schema::buckets::{BucketResponse, ObjectResponse};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::is_page;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::{AT_ONCE, UploadOrder, UploadSource, upload_one};
use crate::Outcome;
use crate::bucket;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::files::announce;
use crate::files::deletion::{Consent, Deletion};
use crate::files::key_ref::KeyRef;
use crate::health::unreadable_files;
use crate::screen::{Screen, printable};

/// The files that a bucket has already, by their paths in the folder.
type Present = BTreeMap<String, ObjectResponse>;

/// The files of one command, and where they go.
pub(super) struct FolderUpload<'a> {
    pub(super) to: &'a KeyRef,
    pub(super) sources: Vec<UploadSource>,
    /// The paths in the folder that are neither files nor folders, such as symbolic links.
    pub(super) skipped: BTreeSet<String>,
    /// The user named one file, and gets its link instead of the folder's.
    pub(super) is_one_file: bool,
    /// Whether to delete the other files in the folder.
    pub(super) deletes: bool,
    /// Whether hidden files were wanted. If not, none is deleted either.
    pub(super) has_hidden: bool,
    pub(super) consent: Consent,
}

impl FolderUpload<'_> {
    pub(super) async fn run(
        &self,
        screen: &Screen,
        client: &Client,
        order: &UploadOrder,
    ) -> Outcome {
        let paths = self.paths()?;
        let name = &self.to.bucket;
        if self.deletes && (self.is_one_file || paths.is_empty()) {
            return Err(CommandError::Usage(
                "--delete needs a folder with at least one file; `gossip-cdn rm -r` deletes all"
                    .into(),
            ));
        }
        if self.consent == Consent::DryRun {
            return self.dry_run(screen, client, order, &paths).await;
        }
        let mut bucket = bucket::make(client, name, None).await?;
        refuse_site(&bucket)?;
        let deletion = self.prepare_deletion(screen, client, &paths).await?;
        // Only an upload tells how many copies there are.
        let present = if order.copies.is_some() {
            Ok(Present::new())
        } else {
            self.present(client, &paths).await
        };
        let present = present.inspect_err(|error| {
            screen.note(&format!(
                "sending all files, because the bucket could not be listed: {error}"
            ))
        });
        let sent = self
            .send(screen, client, order, &present.unwrap_or_default())
            .await?;
        let deleted = match deletion {
            Some(deletion) => deletion.perform(screen, client, |_| Ok(())).await?,
            None => 0,
        };
        let unchanged = paths.len() - sent;
        let ending = if self.deletes {
            format!(", {deleted} deleted")
        } else {
            String::new()
        };
        screen.note(&format!("{sent} uploaded, {unchanged} unchanged{ending}"));
        let folder = KeyRef {
            bucket: name.clone(),
            key: self.to.prefix(),
        };
        if order.is_public && !bucket.is_public(&folder.key) {
            bucket = bucket::configure(screen, client, &folder, Some(true), None).await?;
        }
        let key = self.to.prefix() + paths.first().filter(|_| self.is_one_file).unwrap_or(&"");
        let base = bucket::links(client, &bucket, None)
            .into_iter()
            .next()
            .unwrap_or_else(|| printable(&bucket.url));
        let url = base + &escaped(&key);
        screen.show(
            &json!({ "url": url, "uploaded": sent, "unchanged": unchanged, "deleted": deleted }),
            &url,
        )?;
        let opens_without_list = self.is_one_file || paths.contains("index.html");
        let is_public = bucket.is_public(&key);
        if !(is_public && (opens_without_list || bucket.listable)) && client.is_locked().await? {
            let path = printable(&format!("{name}/{key}"));
            screen.note(&match is_public {
                true => format!(
                    "the files are public, but their list is not; `gossip-cdn bucket public \
                     {path} --list` publishes it"
                ),
                false => {
                    format!(
                        "the link needs a key; `gossip-cdn share {path}` prints one that does \
                         not, and --public publishes the folder"
                    )
                }
            });
        }
        Ok(Tally::default())
    }

    /// Lists what the command would do. It does not even create the bucket.
    async fn dry_run(
        &self,
        screen: &Screen,
        client: &Client,
        order: &UploadOrder,
        paths: &BTreeSet<&str>,
    ) -> Outcome {
        let (present, deletion) = match self.to.pages(false).next(client).await {
            Ok(Some(page)) => {
                refuse_site(&page.read.bucket)?;
                (
                    self.present(client, paths).await?,
                    self.prepare_deletion(screen, client, paths).await?,
                )
            }
            Ok(None) | Err(CommandError::NotFound(_)) => (Present::new(), None),
            Err(error) => return Err(error),
        };
        let report = |action: &str, file: &KeyRef| {
            announce(
                screen,
                &json!({ "action": action, "file": file.to_string() }),
                &printable(&format!("{action} {file}")),
            )
        };
        let mut sent = 0;
        for source in &self.sources {
            if order.copies.is_none() && is_present(client, source, &present).await {
                continue;
            }
            let path = source.below.as_deref().unwrap_or_default();
            let file = KeyRef {
                bucket: self.to.bucket.clone(),
                key: self.to.prefix() + path,
            };
            report(
                if present.contains_key(path) {
                    "replace"
                } else {
                    "upload"
                },
                &file,
            )?;
            sent += 1;
        }
        if let Some(deletion) = deletion {
            deletion
                .perform(screen, client, |file| report("delete", file))
                .await?;
        }
        let ending = if order.is_public {
            "; the whole folder would be public"
        } else {
            ""
        };
        screen.note(&format!(
            "{sent} would be uploaded, {} unchanged{ending}",
            paths.len() - sent
        ));
        Ok(Tally::default())
    }

    /// The paths of the files in the folder. Each file needs one of its own.
    fn paths(&self) -> Result<BTreeSet<&str>, CommandError> {
        let mut paths = BTreeSet::new();
        for source in &self.sources {
            let path = source.below.as_deref().ok_or_else(|| {
                CommandError::Usage("uploading standard input to a bucket requires --name".into())
            })?;
            if !paths.insert(path) {
                return Err(CommandError::Usage(format!(
                    "two files would have the same key {}: upload them to different folders",
                    printable(path)
                )));
            }
        }
        Ok(paths)
    }

    async fn present(
        &self,
        client: &Client,
        paths: &BTreeSet<&str>,
    ) -> Result<Present, CommandError> {
        let mut pages = self.to.pages(!self.is_one_file);
        let prefix = self.to.prefix();
        let mut present = Present::new();
        while let Some(page) = pages.next(client).await? {
            for object in page.read.objects {
                if let Some(path) = object
                    .key
                    .strip_prefix(&prefix)
                    .filter(|path| paths.contains(path))
                {
                    present.insert(path.to_owned(), object);
                }
            }
        }
        if !present.is_empty() {
            // A key for one bucket may not ask that.
            let unreadable = unreadable_files(client).await.unwrap_or_default();
            present.retain(|_, object| !unreadable.contains(&object.id));
        }
        Ok(present)
    }

    /// Uploads the files that differ, and returns their number.
    async fn send(
        &self,
        screen: &Screen,
        client: &Client,
        order: &UploadOrder,
        present: &Present,
    ) -> Result<usize, CommandError> {
        let bar = screen.bar(
            "all files",
            Some(self.sources.iter().filter_map(|source| source.size).sum()),
        );
        let one = async |source: &UploadSource| {
            let differs = !is_present(client, source, present).await;
            if differs
                && let Some(error) = upload_one(screen, client, order, Ok(source.clone()))
                    .await?
                    .stored
                    .lacks_copies(order)
            {
                return Err(error);
            }
            bar.inc(source.size.unwrap_or_default());
            Ok(usize::from(differs))
        };
        let upload = async |pages: bool| {
            let sources = self
                .sources
                .iter()
                .filter(|source| source.below.as_deref().is_some_and(is_page) == pages);
            stream::iter(sources)
                .map(&one)
                .buffer_unordered(AT_ONCE)
                .try_fold(0, async |sum, sent| Ok(sum + sent))
                .await
        };
        let sent = async { Ok(upload(false).await? + upload(true).await?) }.await;
        bar.finish_and_clear();
        sent
    }

    /// With `--delete`, finds the stored files that are absent here, and asks the user.
    async fn prepare_deletion(
        &self,
        screen: &Screen,
        client: &Client,
        paths: &BTreeSet<&str>,
    ) -> Result<Option<Deletion>, CommandError> {
        if !self.deletes {
            return Ok(None);
        }
        let prefix = self.to.prefix();
        let is_absent = |key: &str| {
            key.strip_prefix(&prefix)
                .is_some_and(|path| !paths.contains(path) && self.has_examined(path))
        };
        Deletion::prepare(screen, client, self.to, self.consent, is_absent)
            .await
            .map(Some)
    }

    /// Whether a local file with that path would have been found.
    fn has_examined(&self, path: &str) -> bool {
        let is_hidden = !self.has_hidden && path.split('/').any(is_hidden_name);
        let is_below_skipped = path
            .match_indices('/')
            .any(|(end, _)| self.skipped.contains(path.split_at(end).0));
        !is_hidden && !is_below_skipped && !self.skipped.contains(path)
    }
}

fn refuse_site(bucket: &BucketResponse) -> Result<(), CommandError> {
    if bucket.site {
        let name = printable(&bucket.name);
        return Err(CommandError::Conflict(format!(
            "{name} is a site with releases; use `gossip-cdn publish FOLDER {name}`"
        )));
    }
    Ok(())
}

/// Whether the bucket has this file already. If the file cannot be read, its upload reports that.
async fn is_present(client: &Client, source: &UploadSource, present: &Present) -> bool {
    let there = source
        .below
        .as_ref()
        .and_then(|below| present.get(below))
        .filter(|there| there.size == source.size.unwrap_or_default());
    // A pipe can be read only once.
    let Some((there, path)) = there.zip(source.path.clone().filter(|path| path.is_file())) else {
        return false;
    };
    if let Some(hash) = &there.blake3 {
        return matches!(spawn_blocking(move || hash_of(&path)).await, Ok(Ok(found)) if found.to_string() == *hash);
    }
    let Ok(blob) = there.id.parse() else {
        return false;
    };
    let Ok(wanted) = describe(std::slice::from_ref(client), &blob).await else {
        return false;
    };
    matches!(
        spawn_blocking(move || holds(&path, &wanted)).await,
        Ok(Ok(true))
    )
}
