//! Uploads files into a bucket (`put --to`), skipping the files that have not changed.
//!
//! 1. Files keep their relative paths: `put site/ --to www/v2` stores `site/css/a.css` under the
//!    key `v2/css/a.css`.
//! 2. A file is skipped if the object under its key already has the same size and hash, unless
//!    `--copies` is given, or the object is known to have no intact copy.
//! 3. HTML pages are sent after all other files, and `--delete` deletes last. So no page of a live
//!    site names a file that is not there yet.
//! 4. The first error stops the command. Running it again uploads the remaining files.
//! 5. `--delete` deletes only what was seen to be absent here. So it keeps the files at and below a
//!    skipped path.
//! 6. Somebody else may have stored a file under the same name. So the command names the files that
//!    it will replace, and asks first on a terminal.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_client::get::partial::hash_of;
use gossip_cdn_client::get::{describe, holds};
use gossip_cdn_client::publish::is_hidden_name;
use gossip_cdn_platform::process;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_schema::buckets::{BucketResponse, ObjectResponse};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::is_page;
use indicatif::ProgressBar;
use serde_json::json;

use super::{CONCURRENT_UPLOADS, UploadOptions, UploadSource, upload_one};
use crate::Outcome;
use crate::bucket;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::files::announce;
use crate::files::deletion::{Consent, Deletion};
use crate::files::key_ref::KeyRef;
use crate::health::unreadable_files;
use crate::screen::{Screen, printable};
use crate::site::checks::{self, Detail};

/// The files that the bucket already has, by their relative paths in the folder.
type StoredFiles = BTreeMap<String, ObjectResponse>;

/// How many of the files that it replaces the command names.
const MAX_NAMED: usize = 20;

/// How the sources differ from the files that the bucket has.
#[derive(Default)]
struct Changes<'a> {
    /// The sources to send.
    uploads: Vec<&'a UploadSource>,
    /// The relative paths at which the bucket has other content.
    replaced: BTreeSet<&'a str>,
}

/// One run of `put --to`.
pub(super) struct FolderUpload<'a> {
    pub(super) screen: &'a Screen,
    pub(super) client: &'a Client,
    pub(super) options: &'a UploadOptions,
    /// The folder of the bucket that receives the files.
    pub(super) to: &'a KeyRef,
    pub(super) sources: Vec<UploadSource>,
    /// The paths in the folder that are neither files nor folders, such as symbolic links.
    pub(super) skipped: BTreeSet<String>,
    /// Whether the user has named one file, and gets its link instead of the folder's.
    pub(super) is_one_file: bool,
    /// Whether to delete the other files in the folder.
    pub(super) deletes: bool,
    /// Whether hidden files are uploaded. If not, none is deleted either.
    pub(super) includes_hidden: bool,
    pub(super) consent: Consent,
}

impl FolderUpload<'_> {
    /// Creates the bucket if necessary, uploads the changed files, deletes the others if asked to,
    /// and prints the link.
    pub(super) async fn run(&self) -> Outcome {
        let Self { screen, client, .. } = *self;
        let paths = self.relative_paths()?;
        if self.deletes && (self.is_one_file || paths.is_empty()) {
            return Err(CommandError::Usage(
                "--delete needs a folder with at least one file; `gossip-cdn rm -r` deletes all"
                    .into(),
            ));
        }
        if self.consent == Consent::DryRun {
            return self.dry_run(&paths).await;
        }

        let mut bucket = bucket::make(client, &self.to.bucket, None).await?;
        check_not_site(&bucket)?;
        let deletion = self.prepare_deletion(&paths).await?;

        // A key that may only upload cannot list the bucket.
        let stored = self
            .list_stored_files(&paths)
            .await
            .unwrap_or_else(|error| {
                screen.note(&format!(
                    "sending all files, because the bucket could not be listed: {error}"
                ));
                StoredFiles::new()
            });
        let changes = self.compare(&stored).await;
        self.confirm_replacing(&changes.replaced)?;
        self.upload_all(&changes.uploads).await?;

        let uploaded = changes.uploads.len();
        let unchanged = paths.len() - uploaded;
        let mut summary = format!("{uploaded} uploaded, {unchanged} unchanged");
        let mut deleted = 0;
        if let Some(deletion) = deletion {
            deleted = deletion.perform(screen, client, |_| Ok(())).await?;
            summary += &format!(", {deleted} deleted");
        }
        screen.note(&summary);

        let folder = self.key_ref("");
        if !changes.replaced.is_empty() {
            let listing = if bucket.keep_versions == "off" {
                "trash ls"
            } else {
                "ls --versions"
            };
            screen.note(&printable(&format!(
                "replaced {}; `gossip-cdn {listing} {folder}` shows what can be brought back",
                counted(changes.replaced.len(), "file")
            )));
        }
        if self.options.is_public && !bucket.is_public(&folder.key) {
            bucket = bucket::configure(screen, client, &folder, Some(true), None).await?;
        }

        let link_key = match paths.first() {
            Some(path) if self.is_one_file => self.key_ref(path).key,
            Some(_) | None => folder.key,
        };
        let url = base_url(client, &bucket) + &escaped(&link_key);
        let json = json!({
            "url": url,
            "uploaded": uploaded,
            "replaced": changes.replaced.len(),
            "unchanged": unchanged,
            "deleted": deleted,
        });
        screen.show(&json, &url)?;
        if !bucket.site_names.is_empty() {
            checks::report(screen, client, &bucket.name, None, Detail::Problems).await;
        }
        self.warn_if_link_is_private(&bucket, &link_key, &paths)
            .await?;
        Ok(Tally::default())
    }

    /// Returns the place in the bucket of the file with this relative path.
    fn key_ref(&self, relative_path: &str) -> KeyRef {
        KeyRef {
            bucket: self.to.bucket.clone(),
            key: self.to.prefix() + relative_path,
        }
    }

    /// Warns if people cannot open the link to the object or folder `key` without an access key.
    /// `paths` are the relative paths of the uploaded files.
    async fn warn_if_link_is_private(
        &self,
        bucket: &BucketResponse,
        key: &str,
        paths: &BTreeSet<&str>,
    ) -> Result<(), CommandError> {
        let is_public = bucket.is_public(key);
        let shows_listing = !self.is_one_file && !paths.contains("index.html");
        let opens_for_everybody = is_public && (!shows_listing || bucket.listable);
        // A node that is not locked requires no access key for anything.
        if opens_for_everybody || !self.client.is_locked().await? {
            return Ok(());
        }

        let path = printable(&format!("{}/{key}", self.to.bucket));
        if is_public {
            self.screen.note(&format!(
                "the files are public, but their list is not; `gossip-cdn bucket public {path} \
                 --list` publishes it"
            ));
        } else {
            self.screen.note(&format!(
                "the link needs a key; `gossip-cdn share {path}` prints one that does not, and \
                 --public publishes the folder"
            ));
        }
        Ok(())
    }

    /// Lists what the command would upload, replace and delete. Does not even create the bucket.
    async fn dry_run(&self, paths: &BTreeSet<&str>) -> Outcome {
        let Self { screen, client, .. } = *self;
        let mut stored = StoredFiles::new();
        let mut deletion = None;
        match self.to.pages(false).next(client).await {
            Ok(Some(page)) => {
                check_not_site(&page.read.bucket)?;
                stored = self.list_stored_files(paths).await?;
                deletion = self.prepare_deletion(paths).await?;
            }
            // The bucket does not exist yet.
            Ok(None) | Err(CommandError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }

        let changes = self.compare(&stored).await;
        for source in &changes.uploads {
            let path = path_in_folder(source);
            let action = if changes.replaced.contains(path) {
                "replace"
            } else {
                "upload"
            };
            print_action(screen, action, &self.key_ref(path))?;
        }
        if let Some(deletion) = deletion {
            deletion
                .perform(screen, client, |file| print_action(screen, "delete", file))
                .await?;
        }

        let uploads = changes.uploads.len();
        let unchanged = paths.len() - uploads;
        let mut summary = format!("{uploads} would be uploaded, {unchanged} unchanged");
        if self.options.is_public {
            summary += "; the whole folder would be public";
        }
        screen.note(&summary);
        Ok(Tally::default())
    }

    /// Returns the relative paths of all sources. Fails if a source has none, or if two have the
    /// same.
    fn relative_paths(&self) -> Result<BTreeSet<&str>, CommandError> {
        let mut paths = BTreeSet::new();
        for source in &self.sources {
            let path = source.relative_path.as_deref().ok_or_else(|| {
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

    /// Lists the objects that the bucket has under the relative `paths`. Leaves out those that are
    /// known to have no intact copy, so that they are uploaded again.
    async fn list_stored_files(&self, paths: &BTreeSet<&str>) -> Result<StoredFiles, CommandError> {
        let is_recursive = !self.is_one_file;
        let mut listing = self.to.pages(is_recursive);
        let prefix = self.to.prefix();
        let mut stored = StoredFiles::new();
        while let Some(page) = listing.next(self.client).await? {
            for object in page.read.objects {
                if let Some(path) = object.key.strip_prefix(&prefix)
                    && paths.contains(path)
                {
                    stored.insert(path.to_owned(), object);
                }
            }
        }

        if !stored.is_empty() {
            // Ignore an error, because a key for a single bucket may not list the lost files.
            let unreadable = unreadable_files(self.client).await.unwrap_or_default();
            stored.retain(|_, object| !unreadable.contains(&object.id));
        }
        Ok(stored)
    }

    /// Compares the sources with the `stored` files of the bucket. Returns the sources to upload,
    /// and the paths of the stored files that they replace with other content.
    async fn compare(&self, stored: &StoredFiles) -> Changes<'_> {
        let mut comparisons = stream::iter(&self.sources)
            .map(|source| async move { (source, is_unchanged(self.client, source, stored).await) })
            .buffered(CONCURRENT_UPLOADS);
        let mut changes = Changes::default();
        while let Some((source, is_unchanged)) = comparisons.next().await {
            if !is_unchanged && stored.contains_key(path_in_folder(source)) {
                changes.replaced.insert(path_in_folder(source));
            }
            // With `--copies` an unchanged file is sent too, because only the response to an upload
            // reports the number of copies.
            if !is_unchanged || self.options.copies.is_some() {
                changes.uploads.push(source);
            }
        }
        changes
    }

    /// Prints up to [`MAX_NAMED`] of the files that get other content. Asks whether to replace them
    /// if there is a terminal and the user has not agreed in advance, and fails if the user
    /// declines.
    fn confirm_replacing(&self, paths: &BTreeSet<&str>) -> Result<(), CommandError> {
        if paths.is_empty() {
            return Ok(());
        }
        for path in paths.iter().take(MAX_NAMED) {
            let file = self.key_ref(path);
            self.screen
                .note(&printable(&format!("{file} exists, and will be replaced")));
        }
        let question = format!("Replace {}?", counted(paths.len(), "file"));
        let must_ask = self.consent == Consent::Ask && process::is_input_terminal();
        if must_ask && !self.screen.confirm(&question) {
            return Err(CommandError::Usage(
                "nothing was changed; to keep both, rename your files or choose another folder"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Uploads the sources concurrently, with one progress bar for all of them.
    async fn upload_all(&self, sources: &[&UploadSource]) -> Result<(), CommandError> {
        let total_size = sources.iter().filter_map(|source| source.size).sum();
        let bar = self.screen.bar("all files", Some(total_size));
        let result = self.upload_pages_last(sources, &bar).await;
        bar.finish_and_clear();
        result
    }

    /// Sends HTML pages only after all other files, so that no page refers to a file that is not
    /// there yet.
    async fn upload_pages_last(
        &self,
        sources: &[&UploadSource],
        bar: &ProgressBar,
    ) -> Result<(), CommandError> {
        let (pages, other_files): (Vec<&UploadSource>, Vec<&UploadSource>) = sources
            .iter()
            .copied()
            .partition(|source| is_page(path_in_folder(source)));

        for sources in [other_files, pages] {
            stream::iter(sources)
                .map(|source| self.upload(source, bar))
                .buffer_unordered(CONCURRENT_UPLOADS)
                .try_collect::<()>()
                .await?;
        }
        Ok(())
    }

    /// Uploads one source, and advances `bar`.
    async fn upload(&self, source: &UploadSource, bar: &ProgressBar) -> Result<(), CommandError> {
        let upload = upload_one(self.screen, self.client, self.options, source).await?;
        upload.blob.check_copies(self.options)?;
        bar.inc(source.size.unwrap_or_default());
        Ok(())
    }

    /// Finds the files in the bucket's folder that do not exist locally, and asks the user whether
    /// to delete them. Returns `None` without `--delete`.
    async fn prepare_deletion(
        &self,
        paths: &BTreeSet<&str>,
    ) -> Result<Option<Deletion>, CommandError> {
        if !self.deletes {
            return Ok(None);
        }
        let prefix = self.to.prefix();
        let is_absent_locally = |key: &str| {
            key.strip_prefix(&prefix)
                .is_some_and(|path| !paths.contains(path) && !self.was_skipped(path))
        };
        let deletion = Deletion::prepare(
            self.screen,
            self.client,
            self.to,
            self.consent,
            is_absent_locally,
        )
        .await?;
        Ok(Some(deletion))
    }

    /// Returns whether the walk of the local folders has skipped `path` or a folder above it, so
    /// that a file may exist there unseen.
    fn was_skipped(&self, path: &str) -> bool {
        let is_hidden = !self.includes_hidden && path.split('/').any(is_hidden_name);
        let mut parents = path
            .match_indices('/')
            .filter_map(|(end, _)| path.get(..end));
        let has_skipped_parent = parents.any(|parent| self.skipped.contains(parent));
        is_hidden || has_skipped_parent || self.skipped.contains(path)
    }
}

/// Returns the relative path of a source. [`FolderUpload::relative_paths`] checks that it has one.
fn path_in_folder(source: &UploadSource) -> &str {
    source.relative_path.as_deref().unwrap_or_default()
}

/// Returns the URL to which the keys of `bucket` are appended: that of its site if it has one.
fn base_url(client: &Client, bucket: &BucketResponse) -> String {
    match bucket::links(client, bucket, None).into_iter().next() {
        Some(site_url) => site_url,
        None => printable(&bucket.url),
    }
}

/// Prints one line of a dry run, such as `upload photos/a.jpg`.
fn print_action(screen: &Screen, action: &str, file: &KeyRef) -> Result<(), CommandError> {
    announce(
        screen,
        &json!({ "action": action, "file": file.to_string() }),
        &printable(&format!("{action} {file}")),
    )
}

/// Fails if `bucket` holds the releases of a site, which only `publish` may change.
pub(super) fn check_not_site(bucket: &BucketResponse) -> Result<(), CommandError> {
    if bucket.site {
        let name = printable(&bucket.name);
        return Err(CommandError::Conflict(format!(
            "{name} is a site with releases; use `gossip-cdn publish FOLDER {name}`"
        )));
    }
    Ok(())
}

/// Returns whether the bucket already has the content of `source` under its path. Returns false if
/// the file cannot be read, so that its upload reports the error.
async fn is_unchanged(client: &Client, source: &UploadSource, stored: &StoredFiles) -> bool {
    let path = source.relative_path.as_ref();
    match path.and_then(|path| stored.get(path)) {
        Some(object) => has_same_content(client, source, object).await,
        None => false,
    }
}

/// Returns whether `object` has the content of `source`; false if that cannot be found out.
pub(super) async fn has_same_content(
    client: &Client,
    source: &UploadSource,
    object: &ObjectResponse,
) -> bool {
    if object.size != source.size.unwrap_or_default() {
        return false;
    }
    // Only a regular file can be hashed before its upload. A pipe can be read only once.
    let Some(path) = source.path.clone().filter(|path| path.is_file()) else {
        return false;
    };

    if let Some(stored_hash) = &object.blake3 {
        let local_hash = spawn_blocking(move || hash_of(&path)).await;
        return matches!(local_hash, Ok(Ok(hash)) if hash.to_string() == *stored_hash);
    }

    // The listing has no hash of the whole object, so verify the file as a download would.
    let Ok(blob) = object.id.parse() else {
        return false;
    };
    let Ok(description) = describe(std::slice::from_ref(client), &blob).await else {
        return false;
    };
    let is_equal = spawn_blocking(move || holds(&path, &description)).await;
    matches!(is_equal, Ok(Ok(true)))
}
