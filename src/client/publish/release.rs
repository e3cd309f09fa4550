//! Makes a release, and deletes the files that no release needs any more.
//! `tests/sim/src/models/releases.rs` simulates this.
//!
//! An attempt has these steps. Until the fourth, visitors see nothing of it.
//!
//! 1. Read the head and its indexes.
//! 2. Upload the files that none of the indexes has, and the new index, under a new random name.
//! 3. List all files.
//! 4. Replace the head, if it is still the same. If it is not, begin again under another name.
//! 5. Delete the listed files that the new head does not need.
//!
//! The last step may delete what another publisher is uploading. But that publisher has read the
//! head before step 3 of this attempt, so its own step 4 fails. None of this depends on a clock.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use awc::http::Method;
use awc::http::header::{self, HeaderName, HeaderValue};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::clock::{Clock, random_bytes};
use gossip_cdn_schema::buckets::KeysResponse;
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::site::{File, Index, MAX_INDEX, MAX_PREVIEWS, Release, Series, SiteHead};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{Build, Publication, Published};
use crate::client::{collect, with_query};
use crate::{Client, Content, Error};

/// The maximum number of attempts while other publishers keep replacing the head first.
const MAX_ATTEMPTS: u64 = 20;
/// The number of concurrent requests.
const CONCURRENT_REQUESTS: usize = 16;

/// A release whose files are in the bucket, and which no head names yet.
struct Staged {
    release: Release,
    /// The head that would make the release live.
    head: SiteHead,
    /// How many files were sent.
    sent: usize,
    /// The keys to delete once that head is in place.
    unneeded: BTreeSet<String>,
}

/// The indexes of the releases in a head, by the id of the upload that has sent each.
type Indexes = BTreeMap<Uuid, Index>;

/// Reads the object `key` of a site's bucket as JSON, and returns it with its entity tag. Returns
/// `None` if the object does not exist.
pub(super) async fn read_json<T: DeserializeOwned>(
    client: &Client,
    site: &str,
    key: &str,
) -> Result<Option<(T, Option<HeaderValue>)>, Error> {
    let path = path_of(site, key);
    let response = match client.send_with_retries(|| client.read(&path).send()).await {
        Ok(response) => response,
        Err(Error::NotFound(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    let etag = response.headers().get(header::ETAG).cloned();
    let value = client.parse(&collect(response).await?)?;
    Ok(Some((value, etag)))
}

impl Publication<'_> {
    /// Makes a release from `build`. Starts again whenever another publisher is first to replace
    /// the head, the object that lists the site's releases.
    pub(super) async fn make_release(&self, build: &Build) -> Result<Published, Error> {
        for attempt in 1..=MAX_ATTEMPTS {
            let random: [u8; 16] =
                random_bytes().map_err(|error| Error::Failed(error.to_string()))?;
            // Each attempt stores its new files under a random id of its own.
            let upload = uuid::Builder::from_random_bytes(random).into_uuid();
            if let Some(published) = self.attempt(build, upload).await? {
                return Ok(published);
            }
            // Back off for a random time, so that competing publishers do not collide again.
            let pause = Duration::from_millis(attempt * u64::from(random[0]));
            tokio::time::sleep(pause).await;
        }
        Err(Error::Conflict(format!(
            "other publishers keep changing {}, so nothing was published; try again",
            self.site
        )))
    }

    /// Ends all previews: empties their head, the object that lists them, and then deletes their
    /// files.
    pub(super) async fn withdraw_previews(&self) -> Result<(), Error> {
        // Previews are stored apart from releases. A publication works on them if it has any
        // preview name.
        let previews = Publication {
            preview: Some(""),
            ..*self
        };
        let (old_head, etag) = previews.read_head().await?;
        let stored_keys = previews.list_keys().await?;
        if etag.is_none() {
            // The site has never had a preview.
            return Ok(());
        }

        let empty_head = SiteHead {
            serial: old_head.serial + 1,
            ..SiteHead::default()
        };
        previews
            .write_json(&Series::Previews.head(), &empty_head, etag)
            .await?;
        previews.delete(stored_keys.iter()).await
    }

    fn series(&self) -> Series {
        Series::of(self.preview)
    }

    /// Returns the head and its entity tag. If there is no head yet, returns an empty one without a
    /// tag.
    async fn read_head(&self) -> Result<(SiteHead, Option<HeaderValue>), Error> {
        let head = read_json(self.client, self.site, &self.series().head()).await?;
        Ok(head.unwrap_or_default())
    }

    /// Makes one attempt at a release: stores its new files under the id `upload`, makes it live by
    /// replacing the head (the site's list of releases), and deletes the files that are no longer
    /// needed. Returns `None` if another publisher has replaced the head meanwhile.
    async fn attempt(&self, build: &Build, upload: Uuid) -> Result<Option<Published>, Error> {
        let (old_head, etag) = self.read_head().await?;
        let staged = match self.stage(build, &old_head, upload).await {
            Ok(Some(staged)) => staged,
            Ok(None) => return Ok(None),
            Err(error) => {
                self.discard_upload(upload).await;
                return Err(error);
            }
        };
        if !self.replace_head(&staged.head, etag, upload).await? {
            return Ok(None);
        }

        // A failed cleanup fails the command only if the user has asked to withdraw the old files.
        let cleanup_error = self.delete(staged.unneeded.iter()).await.err();
        if self.withdraws
            && let Some(error) = &cleanup_error
        {
            return Err(Error::Failed(format!(
                "the release is live, but old files stay: {error}"
            )));
        }
        Ok(Some(Published {
            release: staged.release,
            sent: staged.sent,
            cleanup_error,
        }))
    }

    /// Deletes the files that a failed attempt has stored under the id `upload`, because no release
    /// uses them and they may fill the bucket's quota. Errors are ignored, so that the attempt's
    /// own error is the one reported.
    async fn discard_upload(&self, upload: Uuid) {
        let prefix = format!("{}{upload}", self.series().files());
        let mut keys = self.list_keys().await.unwrap_or_default();
        keys.retain(|key| key.starts_with(&prefix));
        self.delete(keys.iter()).await.ok();
    }

    /// Prepares a release without making it live: uploads its new files and its index (the list of
    /// its files), and builds the head (the list of releases) that will follow `old_head`. Returns
    /// `None` if it finds that another publisher has replaced the head.
    async fn stage(
        &self,
        build: &Build,
        old_head: &SiteHead,
        upload: Uuid,
    ) -> Result<Option<Staged>, Error> {
        let Some(mut indexes) = self.read_indexes(old_head).await? else {
            self.require_changed_head(old_head).await?;
            return Ok(None);
        };
        let series = self.series();
        let created = Clock::new().now().wall;
        let mut index = self.upload_files(build, &indexes, upload).await?;
        // Pages that are still open in browsers may ask for files of the previous release.
        if let Some(previous) = old_head.shown(self.preview, created)
            && let Some(previous_index) = indexes.get(&previous.upload)
        {
            index.carry_from(previous_index, &previous.passwords, created);
        }

        let release = Release {
            number: old_head.serial + 1,
            upload,
            created,
            files: index.files.len(),
            bytes: index.files.values().map(|file| file.size).sum(),
            rollback_of: None,
            passwords: build.passwords.clone(),
            message: self.message.map(str::to_owned),
        };
        let head = self.next_head(old_head, &release)?;
        self.write_json(&release.index_key(series), &index, None)
            .await?;

        // The keys are listed before the head is replaced, so that the list cannot contain the
        // files of a publisher who starts from the new head.
        let stored_keys = self.list_keys().await?;
        let has_all_files = index
            .files
            .iter()
            .all(|(path, file)| stored_keys.contains(&file.key(series, path)));
        if !has_all_files {
            self.require_changed_head(old_head).await?;
            return Ok(None);
        }

        let sent = index
            .files
            .values()
            .filter(|file| file.upload == upload)
            .count();
        indexes.insert(upload, index);
        let unneeded = self.unneeded_keys(stored_keys, &head, &indexes);
        Ok(Some(Staged {
            release,
            head,
            sent,
            unneeded,
        }))
    }

    /// Returns those of `keys` that are neither an index nor a file of any release in `head`.
    fn unneeded_keys(
        &self,
        mut keys: BTreeSet<String>,
        head: &SiteHead,
        indexes: &Indexes,
    ) -> BTreeSet<String> {
        let series = self.series();
        for release in head.all() {
            keys.remove(&release.index_key(series));
            if let Some(index) = indexes.get(&release.upload) {
                for key in index.keys(series) {
                    keys.remove(&key);
                }
            }
        }
        keys
    }

    /// Returns the object keys of all stored files and indexes of the site's releases, or of its
    /// previews if this publication is a preview.
    async fn list_keys(&self) -> Result<BTreeSet<String>, Error> {
        let path = format!("/-/buckets/{}", self.site);
        let mut keys = BTreeSet::new();
        let mut after = String::new();
        loop {
            let query = [
                ("prefix", Some(self.series().files())),
                ("after", Some(after)),
                ("limit", Some("1000".to_owned())),
            ];
            let page: KeysResponse = self.client.json(&with_query(&path, &query)).await?;
            keys.extend(page.objects.into_iter().map(|object| object.key));
            match page.next {
                Some(next) => after = next,
                None => return Ok(keys),
            }
        }
    }

    async fn delete(&self, keys: impl Iterator<Item = &String>) -> Result<(), Error> {
        self.client.delete_objects(self.site, keys).await
    }

    /// Reads the index (the list of files) of each release in `head`, so that their stored files
    /// can be reused. Returns `None` if an index is missing.
    async fn read_indexes(&self, head: &SiteHead) -> Result<Option<Indexes>, Error> {
        // A release that withdraws the earlier ones reuses none of their files.
        if self.withdraws {
            return Ok(Some(Indexes::new()));
        }
        let read_index = async |release: &Release| {
            let key = release.index_key(self.series());
            let object = read_json(self.client, self.site, &key).await?;
            Ok::<_, Error>(object.map(|(index, _etag)| (release.upload, index)))
        };
        let indexes: Vec<Option<(Uuid, Index)>> = stream::iter(head.all())
            .map(&read_index)
            .buffer_unordered(CONCURRENT_REQUESTS)
            .try_collect()
            .await?;
        Ok(indexes.into_iter().collect())
    }

    /// Fails if the site's list of releases is still `old_head`.
    ///
    /// Call this when a stored file is missing. If the list has changed, another publisher's
    /// cleanup explains that, and a new attempt will succeed. Otherwise somebody has deleted the
    /// file.
    async fn require_changed_head(&self, old_head: &SiteHead) -> Result<(), Error> {
        let (current_head, _) = self.read_head().await?;
        if current_head == *old_head {
            return Err(Error::Failed(format!(
                "somebody has deleted files of {}; publish it with --withdraw to send all again",
                self.site
            )));
        }
        Ok(())
    }

    /// Uploads the files of `build` that no earlier release in `indexes` has, under the id
    /// `upload`. Returns the index of the new release, which says where each of its files is
    /// stored.
    async fn upload_files(
        &self,
        build: &Build,
        indexes: &Indexes,
        upload: Uuid,
    ) -> Result<Index, Error> {
        // After a failure no further upload starts. But those in progress are awaited, so that none
        // arrives after the failed attempt has been cleaned up.
        let has_failed = Cell::new(false);
        let mut uploads = stream::iter(build.files.iter().take_while(|_| !has_failed.get()))
            .map(|(path, &hash)| async move {
                let file = match find_stored(indexes, path, hash) {
                    Some(file) => Ok(file),
                    None => self.upload_file(build, path, hash, upload).await,
                };
                (path, file)
            })
            .buffer_unordered(CONCURRENT_REQUESTS);

        let mut files = BTreeMap::new();
        let mut first_error = None;
        while let Some((path, result)) = uploads.next().await {
            match result {
                Ok(file) => {
                    files.insert(path.clone(), file);
                }
                Err(error) => {
                    has_failed.set(true);
                    first_error.get_or_insert(error);
                }
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }

        Ok(Index {
            files,
            carried: BTreeMap::new(),
            rules: build.rules.clone(),
        })
    }

    /// Uploads the file `path` of `build`. Fails if its content no longer has `hash`.
    async fn upload_file(
        &self,
        build: &Build,
        path: &str,
        hash: ContentHash,
        upload: Uuid,
    ) -> Result<File, Error> {
        let local_path = build.root.join(path);
        // The size is filled in after the upload. The key does not depend on it.
        let mut file = File {
            upload,
            hash,
            size: 0,
        };
        let key = file.key(self.series(), path);
        let stored = self
            .client
            .put_object(self.site, &key, Content::file(&local_path))
            .await?;
        if stored.blake3 != hash {
            return Err(Error::Failed(format!(
                "{} has changed, so nothing was published",
                local_path.display()
            )));
        }

        file.size = stored.size;
        (self.on_sent)(file.size);
        Ok(file)
    }

    /// Returns the head that adds `release` to `old_head`, or that has only `release` if the
    /// earlier ones are withdrawn. Fails if it would have too many previews.
    fn next_head(&self, old_head: &SiteHead, release: &Release) -> Result<SiteHead, Error> {
        let base = if self.withdraws {
            &SiteHead::default()
        } else {
            old_head
        };
        let head = base.with(release.clone(), self.preview);
        if head.previews.len() > MAX_PREVIEWS {
            return Err(Error::Failed(format!(
                "a site can have {MAX_PREVIEWS} previews; reuse a name, or publish with --withdraw"
            )));
        }
        Ok(head)
    }

    /// Replaces the stored head, the object that lists the site's releases, if it still has `etag`.
    /// Returns false if another publisher has replaced it first. `upload` identifies the release
    /// that the new `head` adds.
    async fn replace_head(
        &self,
        head: &SiteHead,
        etag: Option<HeaderValue>,
        upload: Uuid,
    ) -> Result<bool, Error> {
        let error = match self.write_json(&self.series().head(), head, etag).await {
            Ok(()) => return Ok(true),
            Err(error @ (Error::Conflict(_) | Error::Undecided(_))) => error,
            Err(error) => return Err(error),
        };

        // The write may have succeeded nevertheless. Even a conflict does not rule that out,
        // because a repeated request fails its condition if the first one has succeeded.
        let (current_head, _) = self.read_head().await?;
        if current_head.all().any(|release| release.upload == upload) {
            Ok(true)
        } else if matches!(error, Error::Conflict(_)) {
            Ok(false)
        } else {
            Err(error)
        }
    }

    /// Stores `value` as JSON under `key`, if the current object has `expected_etag`. With `None`,
    /// the object must not exist yet. Otherwise the error is [`Error::Conflict`].
    async fn write_json(
        &self,
        key: &str,
        value: &impl serde::Serialize,
        expected_etag: Option<HeaderValue>,
    ) -> Result<(), Error> {
        let json = match serde_json::to_vec(value) {
            Ok(json) if json.len() as u64 <= MAX_INDEX => Bytes::from(json),
            Ok(_) | Err(_) => {
                let why = "the site has too many files; about 100,000 fit";
                return Err(Error::Failed(why.to_owned()));
            }
        };
        let condition: (HeaderName, HeaderValue) = match expected_etag {
            Some(etag) => (header::IF_MATCH, etag),
            None => (header::IF_NONE_MATCH, HeaderValue::from_static("*")),
        };

        let path = path_of(self.site, key);
        let send = || {
            self.client
                .write(Method::PUT, &path)
                .content_type("application/json")
                .insert_header(condition.clone())
                .send_body(json.clone())
        };
        self.client.send_with_retries(send).await?;
        Ok(())
    }
}

/// Returns a stored file that one of `indexes` has at `path` with the content `hash`.
fn find_stored(indexes: &Indexes, path: &str, hash: ContentHash) -> Option<File> {
    indexes
        .values()
        .filter_map(|index| index.find(path))
        .find(|file| file.hash == hash)
        .copied()
}
