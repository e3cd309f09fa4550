//! Makes a release, and deletes the files that no release needs any more. `tests/sim/src/releases.rs` simulates this.
//!
//! An attempt has these steps. Until the fourth, visitors see nothing of it.
//!
//! 1. Read the head and its indexes.
//! 2. Upload the files that none of these has, and the new index, under a new random name.
//! 3. List all files.
//! 4. Replace the head, if it is still the same. If it is not, begin again under another name.
//! 5. Delete the listed files that the new head does not need.
//!
//! The last step may delete what another publisher is uploading. But that one has read its head before the list, so its
//! own fourth step fails. No clock decides.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use awc::http::Method;
use awc::http::header::{self, HeaderValue};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_model::{ContentHash, WallTime};
use gossip_cdn_platform::clock::{Clock, random_bytes};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::site::{FILES, File, HEAD, Index, MAX_INDEX, MAX_PREVIEWS, Release, SiteHead};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::folder::Folder;
use crate::bucket::{KeyRef, delete_keys};
use crate::client::{Client, collect};
use crate::error::CommandError;
use crate::put;
use crate::screen::Screen;

/// How often a publisher tries while others keep coming first.
const MAX_ATTEMPTS: u64 = 20;
/// The number of concurrent requests.
const AT_ONCE: usize = 16;

/// A release to make.
pub(super) struct Change<'a> {
    pub(super) site: &'a str,
    pub(super) source: Source<'a>,
    pub(super) preview: Option<&'a str>,
    /// Whether it ends all other releases and previews.
    pub(super) forgets: bool,
}

/// Where its files come from.
pub(super) enum Source<'a> {
    Folder(&'a Folder),
    /// The release with this number.
    Release(u64),
}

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

pub(super) fn no_release(site: &str) -> CommandError {
    CommandError::NotFound(format!("{site} has no earlier release, or none with the given number; see `gossip-cdn site releases {site}`"))
}

/// The head of a site and its entity tag; an empty head without a tag if the site has none.
pub(super) async fn read_head(client: &Client, site: &str) -> Result<(SiteHead, Option<HeaderValue>), CommandError> {
    Ok(read(client, site, HEAD).await?.unwrap_or_default())
}

async fn read<T: DeserializeOwned>(client: &Client, site: &str, key: &str) -> Result<Option<(T, Option<HeaderValue>)>, CommandError> {
    match client.persist(|| client.read(&path_of(site, key)).send()).await {
        Err(CommandError::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
        Ok(response) => {
            let tag = response.headers().get(header::ETAG).cloned();
            Ok(Some((client.parse(&collect(response).await?)?, tag)))
        }
    }
}

impl Change<'_> {
    /// Returns the release, and how many files were sent for it.
    pub(super) async fn apply(&self, screen: &Screen, client: &Client) -> Result<(Release, usize), CommandError> {
        for attempt in 1..=MAX_ATTEMPTS {
            let random: [u8; 16] = random_bytes().map_err(|error| CommandError::Failed(error.to_string()))?;
            if let Some(done) = self.attempt(screen, client, uuid::Builder::from_random_bytes(random).into_uuid()).await? {
                return Ok(done);
            }
            screen.note("another release came first; trying again");
            tokio::time::sleep(Duration::from_millis(attempt * u64::from(random[0]))).await;
        }
        Err(CommandError::Conflict(format!("other publishers keep changing {}, so nothing was published; try again", self.site)))
    }

    /// `None` if another publisher has changed the head meanwhile.
    async fn attempt(&self, screen: &Screen, client: &Client, upload: Uuid) -> Result<Option<(Release, usize)>, CommandError> {
        let (old, tag) = read_head(client, self.site).await?;
        let staged = self.stage(screen, client, &old, upload).await;
        if staged.is_err() {
            // No head names these files, and they may fill the bucket's quota. The first error is the one to report.
            let own = |key: &&String| key.starts_with(&format!("{FILES}{upload}"));
            delete_keys(client, self.site, self.list(client).await.unwrap_or_default().iter().filter(own)).await.ok();
        }
        let Some(Staged { release, head, sent, unneeded }) = staged? else { return Ok(None) };
        if !self.swap(client, &head, tag, upload).await? {
            return Ok(None);
        }
        match delete_keys(client, self.site, unneeded.iter()).await {
            Err(error) if self.forgets => return Err(CommandError::Failed(format!("the release is live, but old files stay: {error}"))),
            Err(error) => screen.note(&format!("some old files stay until the next release: {error}")),
            Ok(()) => {}
        }
        Ok(Some((release, sent)))
    }

    /// The steps before the head is replaced. `None` if another publisher has changed it.
    async fn stage(&self, screen: &Screen, client: &Client, old: &SiteHead, upload: Uuid) -> Result<Option<Staged>, CommandError> {
        let Some(mut indexes) = self.read_indexes(client, old).await? else { return self.on_missing(client, old).await };
        let now = Clock::new().now().wall;
        let (mut index, rollback_of) = match self.source {
            Source::Folder(folder) => (self.upload(screen, client, folder, &indexes, upload).await?, None),
            Source::Release(number) => {
                let target = old.releases.iter().find(|release| release.number == number).ok_or_else(|| no_release(self.site))?;
                (indexes.get(&target.upload).cloned().ok_or_else(|| no_release(self.site))?, Some(target.original()))
            }
        };
        let before = old.shown(self.preview, now).and_then(|shown| indexes.get(&shown.upload));
        index.carry_from(before.unwrap_or(&Index::default()), now);
        let (release, head) = self.next_head(old, &index, (upload, now, rollback_of))?;
        self.write(client, &release.index_key(), &index, (header::IF_NONE_MATCH, HeaderValue::from_static("*"))).await?;
        let mut listed = self.list(client).await?;
        if index.files.iter().any(|(path, file)| !listed.contains(&file.key(path))) {
            return self.on_missing(client, old).await;
        }
        let sent = index.files.values().filter(|file| file.upload == upload).count();
        indexes.insert(upload, index);
        let files = head.all().filter_map(|release| indexes.get(&release.upload)).flat_map(Index::keys);
        for key in files.chain(head.all().map(Release::index_key)) {
            listed.remove(&key);
        }
        Ok(Some(Staged { release, head, sent, unneeded: listed }))
    }

    async fn list(&self, client: &Client) -> Result<BTreeSet<String>, CommandError> {
        KeyRef { bucket: self.site.to_owned(), key: FILES.to_owned() }.keys(client).await.map(BTreeSet::from_iter)
    }

    /// The indexes that the new head may refer to. `None` if one is missing.
    async fn read_indexes(&self, client: &Client, head: &SiteHead) -> Result<Option<Indexes>, CommandError> {
        let one = async |release: &Release| {
            Ok::<_, CommandError>(read(client, self.site, &release.index_key()).await?.map(|(index, _)| (release.upload, index)))
        };
        let all: Vec<_> = stream::iter(head.all().filter(|_| !self.forgets)).map(&one).buffer_unordered(AT_ONCE).try_collect().await?;
        Ok(all.into_iter().collect())
    }

    /// A file or an index is missing. That is an error, unless another publisher has changed the head.
    async fn on_missing(&self, client: &Client, old: &SiteHead) -> Result<Option<Staged>, CommandError> {
        let why = format!("somebody has deleted files of {}; publish it with --forget to send all again", self.site);
        if read_head(client, self.site).await?.0 == *old { Err(CommandError::Failed(why)) } else { Ok(None) }
    }

    /// Sends the files that no index has, and returns the index of the folder.
    async fn upload(
        &self,
        screen: &Screen,
        client: &Client,
        folder: &Folder,
        known: &Indexes,
        upload: Uuid,
    ) -> Result<Index, CommandError> {
        let to = KeyRef { bucket: self.site.to_owned(), key: format!("{FILES}{upload}/") };
        let one = async |(path, hash): (&String, &ContentHash)| {
            if let Some(file) = known.values().filter_map(|index| index.find(path)).find(|file| file.hash == *hash) {
                return Ok((path.clone(), *file));
            }
            let (stored, size) = put::upload_into(screen, client, &to, &folder.root, path).await?;
            if stored != *hash {
                return Err(CommandError::Failed(format!("{} has changed, so nothing was published", folder.root.join(path).display())));
            }
            Ok((path.clone(), File { upload, hash: stored, size }))
        };
        // After a failure, the uploads in progress still end, so that none arrives after its attempt was cleaned up.
        let has_failed = Cell::new(false);
        let uploads = stream::iter(folder.files.iter().take_while(|_| !has_failed.get())).map(&one).buffer_unordered(AT_ONCE);
        let results: Vec<_> = uploads.inspect_err(|_| has_failed.set(true)).collect().await;
        let files = results.into_iter().collect::<Result<_, _>>()?;
        Ok(Index { files, carried: BTreeMap::new(), rules: folder.rules.clone() })
    }

    fn next_head(
        &self,
        old: &SiteHead,
        index: &Index,
        (upload, created, rollback_of): (Uuid, WallTime, Option<u64>),
    ) -> Result<(Release, SiteHead), CommandError> {
        let (files, bytes) = (index.files.len(), index.files.values().map(|file| file.size).sum());
        let release = Release { number: old.serial + 1, upload, created, files, bytes, rollback_of };
        let head = if self.forgets { SiteHead::default() } else { old.clone() }.with(release.clone(), self.preview);
        if head.previews.len() > MAX_PREVIEWS {
            return Err(CommandError::Failed(format!("a site can have {MAX_PREVIEWS} previews; reuse a name, or publish with --forget")));
        }
        Ok((release, head))
    }

    /// Replaces the head with that tag. Returns false if it has another one.
    async fn swap(&self, client: &Client, head: &SiteHead, tag: Option<HeaderValue>, upload: Uuid) -> Result<bool, CommandError> {
        let condition = tag.map_or((header::IF_NONE_MATCH, HeaderValue::from_static("*")), |tag| (header::IF_MATCH, tag));
        match self.write(client, HEAD, head, condition).await {
            Ok(()) => Ok(true),
            // A repeated request fails its condition if the first one has succeeded.
            Err(error @ (CommandError::Conflict(_) | CommandError::Undecided(_))) => {
                let is_ours = read_head(client, self.site).await?.0.all().any(|release| release.upload == upload);
                if is_ours || matches!(error, CommandError::Conflict(_)) { Ok(is_ours) } else { Err(error) }
            }
            Err(error) => Err(error),
        }
    }

    async fn write(
        &self,
        client: &Client,
        key: &str,
        value: &impl serde::Serialize,
        condition: (header::HeaderName, HeaderValue),
    ) -> Result<(), CommandError> {
        let json = serde_json::to_vec(value).ok().filter(|json| json.len() as u64 <= MAX_INDEX).map(Bytes::from);
        let json = json.ok_or_else(|| CommandError::Failed("the site has too many files; about 100,000 fit".to_owned()))?;
        let request =
            || client.write(Method::PUT, &path_of(self.site, key)).content_type("application/json").insert_header(condition.clone());
        client.persist(|| request().send_body(json.clone())).await.map(drop)
    }
}
