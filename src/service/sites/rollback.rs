//! Rolls a site back: makes a new release with the files of an earlier one (proposal 0050).
//!
//! It writes a new index, and then replaces the head if that is still the same, as a publisher
//! does. It deletes no file, because the next publisher deletes all that no release needs.

use bytes::Bytes;
use futures_util::stream;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::Stamp;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::site::{Index, MAX_INDEX, Release, Series, SiteHead};
use gossip_cdn_server::write_queue::Ticket;
use serde::Serialize;

use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::RequiredBucket;
use crate::{Error, Service};

/// How often a rollback is attempted while other publishers keep changing the head.
const MAX_ATTEMPTS: usize = 20;
const SERIES: Series = Series::Releases;

impl Service {
    /// Publishes a new release with the files of the release that has that number, and returns it.
    /// The new release keeps the passwords of all releases since then.
    pub async fn roll_back(
        &self,
        author: &Principal,
        site: &str,
        number: u64,
    ) -> Result<Release, Error> {
        for action in [Action::GetObject, Action::PutObject] {
            let releases = Resource::Listing(self.buckets.owner, site, SERIES.prefix());
            self.authorize_private(author, action, releases)?;
        }
        for _ in 0..MAX_ATTEMPTS {
            if let Some(release) = self.try_roll_back(author, site, number).await? {
                return Ok(release);
            }
        }
        Err(Error::Busy(
            1,
            "Other publishers keep changing this site, so nothing was changed. Try again."
                .to_owned(),
        ))
    }

    /// Attempts a rollback once: writes the new index, and then replaces the head by
    /// compare-and-swap. Returns `None` if another publisher has changed the head meanwhile.
    async fn try_roll_back(
        &self,
        author: &Principal,
        site: &str,
        number: u64,
    ) -> Result<Option<Release>, Error> {
        let stamp = self.latest_head_stamp(site).await?;
        let Some(old_head) = self.site_head(site, SERIES).await? else {
            return Ok(None);
        };
        let Some((release, index)) = self.repeat_release(site, &old_head, number).await? else {
            // Files are missing. A concurrent publisher may have deleted them after it changed the
            // head.
            if self.latest_head_stamp(site).await? != stamp {
                return Ok(None);
            }
            let why = format!("Somebody has deleted files of {site}. Publish it with --withdraw.");
            return Err(Error::Conflict("files-deleted", why));
        };

        let index_object = Object::new(site, &release.index_key(SERIES));
        self.put_json(author, index_object, &index, WriteOptions::default())
            .await?;

        let head_object = Object::new(site, &SERIES.head());
        let new_head = old_head.with(release.clone(), None);
        match self
            .put_json(author, head_object, &new_head, compare_and_swap(stamp))
            .await
        {
            Ok(()) => Ok(Some(release)),
            Err(Error::Precondition(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Passes a read barrier, and returns the stamp of the site's head. Fails if it has none.
    async fn latest_head_stamp(&self, site: &str) -> Result<Stamp, Error> {
        self.barriers.pass().await?;
        match self.buckets.object(site, &SERIES.head())? {
            Some((stamp, _)) => Ok(stamp),
            None => Err(no_release(site)),
        }
    }

    /// Builds a new release that has the same files as the earlier release `number`, and returns it
    /// with its index of files. `head` lists the site's releases. Returns `None` if one of those
    /// files, or an index, is missing.
    async fn repeat_release(
        &self,
        site: &str,
        head: &SiteHead,
        number: u64,
    ) -> Result<Option<(Release, Index)>, Error> {
        let live = head.releases.first().ok_or_else(|| no_release(site))?;
        let target = head
            .releases
            .iter()
            .find(|release| release.number == number)
            .ok_or_else(|| no_release(site))?;
        let loaded_live = self.release(site, SERIES, live).await?;
        let loaded_target = self.release(site, SERIES, target).await?;
        let (Some(loaded_live), Some(loaded_target)) = (loaded_live, loaded_target) else {
            return Ok(None);
        };
        for (path, file) in &loaded_target.index.files {
            let key = file.key(SERIES, path);
            if self.buckets.object(site, &key)?.is_none() {
                return Ok(None);
            }
        }

        // A release also serves the files of its predecessor that open browser tabs may still
        // request. These must now come from the live release, and not from the target's
        // predecessor.
        let mut index = loaded_target.index.clone();
        index.carried.clear();
        index.carry_from(&loaded_live.index, &live.passwords, self.now());

        let random_bytes = clock::random_bytes().map_err(Error::internal)?;
        let release = Release {
            number: head.serial.saturating_add(1),
            upload: uuid::Builder::from_random_bytes(random_bytes).into_uuid(),
            created: self.now(),
            rollback_of: Some(target.original()),
            passwords: head.passwords_since(|release| release.number >= number),
            ..target.clone()
        };
        Ok(Some((release, index)))
    }

    /// Stores `value` as JSON in `object`. Fails if it has more than [`MAX_INDEX`] bytes.
    async fn put_json(
        &self,
        author: &Principal,
        object: Object,
        value: &impl Serialize,
        options: WriteOptions,
    ) -> Result<(), Error> {
        let chunk = match serde_json::to_vec(value) {
            Ok(json) if json.len() as u64 <= MAX_INDEX => Ok(Bytes::from(json)),
            Ok(_) | Err(_) => Err(Error::TooLarge(MAX_INDEX)),
        };
        let body = stream::iter([chunk]);

        let blob = self.buckets.id(&object.bucket, &object.key);
        let target = self
            .blobs
            .target(Some(blob), Some(&object.bucket), &options)?;
        let content = self
            .blobs
            .receive(
                &Ticket::default(),
                target,
                self.encryption.plan_object(&object, false)?,
                Shape::DigestedFile,
                body,
            )
            .await?;
        let arrived = Arrived::of_object(
            content,
            "application/json".to_owned(),
            object,
            author.clone(),
        );
        self.buckets
            .put(arrived, options, RequiredBucket::Existing)
            .await?;
        Ok(())
    }
}

/// Returns the options of a write that succeeds only if the object still has that stamp.
/// `Precondition::Exists` makes the log order the write, even in an eventual bucket.
fn compare_and_swap(stamp: Stamp) -> WriteOptions {
    WriteOptions {
        condition: Condition(vec![Precondition::Exists, Precondition::Unchanged(stamp)]),
        ..WriteOptions::default()
    }
}

fn no_release(site: &str) -> Error {
    Error::NotFound(
        "no-release",
        format!(
            "{site} has no release with that number. `gossip-cdn site releases {site}` lists them."
        ),
    )
}
