//! Makes a release, and deletes the files that no release needs any more.
//! `tests/sim/src/models/releases.rs` simulates this.
//!
//! An attempt has these steps. Until the fourth, visitors see nothing of it.
//!
//! 1. Read the head and its indexes.
//! 2. Upload the files that none of these has, and the new index, under a new random name.
//! 3. List all files.
//! 4. Replace the head, if it is still the same. If it is not, begin again under another name.
//! 5. Delete the listed files that the new head does not need.
//!
//! The last step may delete what another publisher is uploading. But that one has read its head
//! before the list, so its own fourth step fails. No clock decides.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use awc::http::Method;
use awc::http::header::{self, HeaderValue};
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

/// How often a publisher tries while others keep coming first.
const MAX_ATTEMPTS: u64 = 20;
/// The number of concurrent requests.
const AT_ONCE: usize = 16;

/// A release whose files are in the bucket, and which no head names yet.
struct Staged {
    release: Release,
    /// The head that would make it live.
    head: SiteHead,
    /// How many files were sent.
    sent: usize,
    /// The keys that are to be deleted after that.
    unneeded: BTreeSet<String>,
}

/// The indexes of a head, by the attempts that have sent them.
type Indexes = BTreeMap<Uuid, Index>;

/// An object with its entity tag; `None` if there is none.
pub(super) async fn read<T: DeserializeOwned>(
    client: &Client,
    site: &str,
    key: &str,
) -> Result<Option<(T, Option<HeaderValue>)>, Error> {
    match client
        .persist(|| client.read(&path_of(site, key)).send())
        .await
    {
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
        Ok(response) => {
            let tag = response.headers().get(header::ETAG).cloned();
            Ok(Some((client.parse(&collect(response).await?)?, tag)))
        }
    }
}

impl Publication<'_> {
    pub(super) async fn apply(&self, build: &Build) -> Result<Published, Error> {
        for attempt in 1..=MAX_ATTEMPTS {
            let random: [u8; 16] =
                random_bytes().map_err(|error| Error::Failed(error.to_string()))?;
            if let Some(published) = self
                .attempt(build, uuid::Builder::from_random_bytes(random).into_uuid())
                .await?
            {
                return Ok(published);
            }
            tokio::time::sleep(Duration::from_millis(attempt * u64::from(random[0]))).await;
        }
        Err(Error::Conflict(format!(
            "other publishers keep changing {}, so nothing was published; try again",
            self.site
        )))
    }

    /// Ends all previews, by the same steps.
    pub(super) async fn withdraw_previews(&self) -> Result<(), Error> {
        let previews = Publication {
            preview: Some(""),
            ..*self
        };
        let (old, tag) = previews.read_head().await?;
        let listed = previews.list().await?;
        if let Some(tag) = tag {
            let head = SiteHead {
                serial: old.serial + 1,
                ..SiteHead::default()
            };
            previews
                .write(&Series::Previews.head(), &head, (header::IF_MATCH, tag))
                .await?;
            previews.delete(listed.iter()).await?;
        }
        Ok(())
    }

    fn series(&self) -> Series {
        Series::of(self.preview)
    }

    /// The head and its entity tag; an empty head without a tag if there is none.
    async fn read_head(&self) -> Result<(SiteHead, Option<HeaderValue>), Error> {
        Ok(read(self.client, self.site, &self.series().head())
            .await?
            .unwrap_or_default())
    }

    /// `None` if another publisher has changed the head meanwhile.
    async fn attempt(&self, build: &Build, upload: Uuid) -> Result<Option<Published>, Error> {
        let (old, tag) = self.read_head().await?;
        let staged = self.stage(build, &old, upload).await;
        if staged.is_err() {
            // No head names these files, and they may fill the bucket's quota. The first error is
            // the one to report.
            let own =
                |key: &&String| key.starts_with(&format!("{}{upload}", self.series().files()));
            self.delete(self.list().await.unwrap_or_default().iter().filter(own))
                .await
                .ok();
        }
        let Some(Staged {
            release,
            head,
            sent,
            unneeded,
        }) = staged?
        else {
            return Ok(None);
        };
        if !self.swap(&head, tag, upload).await? {
            return Ok(None);
        }
        match self.delete(unneeded.iter()).await.err() {
            Some(error) if self.withdraws => Err(Error::Failed(format!(
                "the release is live, but old files stay: {error}"
            ))),
            cleanup_error => Ok(Some(Published {
                release,
                sent,
                cleanup_error,
            })),
        }
    }

    /// The steps before the head is replaced. `None` if another publisher has changed it.
    async fn stage(
        &self,
        build: &Build,
        old: &SiteHead,
        upload: Uuid,
    ) -> Result<Option<Staged>, Error> {
        let Some(mut indexes) = self.read_indexes(old).await? else {
            return self.on_missing(old).await;
        };
        let series = self.series();
        let created = Clock::new().now().wall;
        let before = old.shown(self.preview, created);
        let mut index = self.upload(build, &indexes, upload).await?;
        let former = before
            .and_then(|release| Some((indexes.get(&release.upload)?, &release.passwords[..])));
        if let Some((former_index, former_passwords)) = former {
            index.carry_from(former_index, former_passwords, created);
        }
        let bytes = index.files.values().map(|file| file.size).sum();
        let release = Release {
            number: old.serial + 1,
            upload,
            created,
            files: index.files.len(),
            bytes,
            rollback_of: None,
            passwords: build.passwords.clone(),
            message: self.message.map(str::to_owned),
        };
        let head = self.next_head(old, &release)?;
        self.write(
            &release.index_key(series),
            &index,
            (header::IF_NONE_MATCH, HeaderValue::from_static("*")),
        )
        .await?;
        let mut listed = self.list().await?;
        if index
            .files
            .iter()
            .any(|(path, file)| !listed.contains(&file.key(series, path)))
        {
            return self.on_missing(old).await;
        }
        let sent = index
            .files
            .values()
            .filter(|file| file.upload == upload)
            .count();
        indexes.insert(upload, index);
        let files = head
            .all()
            .filter_map(|release| indexes.get(&release.upload))
            .flat_map(|index| index.keys(series));
        for key in files.chain(head.all().map(|release| release.index_key(series))) {
            listed.remove(&key);
        }
        Ok(Some(Staged {
            release,
            head,
            sent,
            unneeded: listed,
        }))
    }

    /// The keys of all indexes and files of the series.
    async fn list(&self) -> Result<BTreeSet<String>, Error> {
        let mut keys = BTreeSet::new();
        let mut after = Some(String::new());
        while after.is_some() {
            let query = [
                ("prefix", Some(self.series().files())),
                ("after", after),
                ("limit", Some("1000".to_owned())),
            ];
            let page: KeysResponse = self
                .client
                .json(&with_query(&format!("/-/buckets/{}", self.site), &query))
                .await?;
            keys.extend(page.objects.into_iter().map(|object| object.key));
            after = page.next;
        }
        Ok(keys)
    }

    async fn delete(&self, keys: impl Iterator<Item = &String>) -> Result<(), Error> {
        self.client.delete_objects(self.site, keys).await
    }

    /// The indexes that the new head may refer to. `None` if one is missing.
    async fn read_indexes(&self, head: &SiteHead) -> Result<Option<Indexes>, Error> {
        let one = async |release: &Release| {
            let found = read(self.client, self.site, &release.index_key(self.series())).await?;
            Ok::<_, Error>(found.map(|(index, _)| (release.upload, index)))
        };
        let all: Vec<_> = stream::iter(head.all().filter(|_| !self.withdraws))
            .map(&one)
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await?;
        Ok(all.into_iter().collect())
    }

    /// A file or an index is missing. That is an error, unless another publisher has changed the
    /// head.
    async fn on_missing(&self, old: &SiteHead) -> Result<Option<Staged>, Error> {
        let why = format!(
            "somebody has deleted files of {}; publish it with --withdraw to send all again",
            self.site
        );
        if self.read_head().await?.0 == *old {
            Err(Error::Failed(why))
        } else {
            Ok(None)
        }
    }

    /// Sends the files that no index has, and returns the index of the build.
    async fn upload(&self, build: &Build, known: &Indexes, upload: Uuid) -> Result<Index, Error> {
        let one = async |(path, hash): (&String, &ContentHash)| {
            if let Some(file) = known
                .values()
                .filter_map(|index| index.find(path))
                .find(|file| file.hash == *hash)
            {
                return Ok((path.clone(), *file));
            }
            let local = build.root.join(path);
            let mut file = File {
                upload,
                hash: *hash,
                size: 0,
            };
            let stored = self
                .client
                .put_object(
                    self.site,
                    &file.key(self.series(), path),
                    Content::file(&local),
                )
                .await?;
            if stored.blake3 != *hash {
                return Err(Error::Failed(format!(
                    "{} has changed, so nothing was published",
                    local.display()
                )));
            }
            file.size = stored.size;
            (self.on_sent)(file.size);
            Ok((path.clone(), file))
        };
        // After a failure, the uploads in progress still end, so that none arrives after its
        // attempt was cleaned up.
        let has_failed = Cell::new(false);
        let uploads = stream::iter(build.files.iter().take_while(|_| !has_failed.get()))
            .map(&one)
            .buffer_unordered(AT_ONCE);
        let results: Vec<_> = uploads
            .inspect_err(|_| has_failed.set(true))
            .collect()
            .await;
        let files = results.into_iter().collect::<Result<_, _>>()?;
        Ok(Index {
            files,
            carried: BTreeMap::new(),
            rules: build.rules.clone(),
        })
    }

    fn next_head(&self, old: &SiteHead, release: &Release) -> Result<SiteHead, Error> {
        let head = if self.withdraws {
            SiteHead::default()
        } else {
            old.clone()
        }
        .with(release.clone(), self.preview);
        if head.previews.len() > MAX_PREVIEWS {
            return Err(Error::Failed(format!(
                "a site can have {MAX_PREVIEWS} previews; reuse a name, or publish with --withdraw"
            )));
        }
        Ok(head)
    }

    /// Replaces the head with that tag. Returns false if it has another one.
    async fn swap(
        &self,
        head: &SiteHead,
        tag: Option<HeaderValue>,
        upload: Uuid,
    ) -> Result<bool, Error> {
        let condition = tag.map_or(
            (header::IF_NONE_MATCH, HeaderValue::from_static("*")),
            |tag| (header::IF_MATCH, tag),
        );
        match self.write(&self.series().head(), head, condition).await {
            Ok(()) => Ok(true),
            // A repeated request fails its condition if the first one has succeeded.
            Err(error @ (Error::Conflict(_) | Error::Undecided(_))) => {
                let is_ours = self
                    .read_head()
                    .await?
                    .0
                    .all()
                    .any(|release| release.upload == upload);
                if is_ours || matches!(error, Error::Conflict(_)) {
                    Ok(is_ours)
                } else {
                    Err(error)
                }
            }
            Err(error) => Err(error),
        }
    }

    async fn write(
        &self,
        key: &str,
        value: &impl serde::Serialize,
        condition: (header::HeaderName, HeaderValue),
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(value)
            .ok()
            .filter(|json| json.len() as u64 <= MAX_INDEX)
            .map(Bytes::from);
        let json = json.ok_or_else(|| {
            Error::Failed("the site has too many files; about 100,000 fit".to_owned())
        })?;
        let path = path_of(self.site, key);
        let request = || {
            self.client
                .write(Method::PUT, &path)
                .content_type("application/json")
                .insert_header(condition.clone())
        };
        self.client
            .persist(|| request().send_body(json.clone()))
            .await
            .map(drop)
    }
}
