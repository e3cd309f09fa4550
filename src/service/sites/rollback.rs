//! Rolls a site back: makes a new release with the files of an earlier one (proposal 0050).
//!
//! It writes a new index, and then replaces the head if that is still the same, as a publisher
//! does. It deletes no file, because the next publisher deletes all that no release needs.

use bytes::Bytes;
use futures_util::stream;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::Stamp;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::site::{Index, MAX_INDEX, Release, Series, SiteHead};
use serde::Serialize;

use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::RequiredBucket;
use crate::{Error, Service};

/// How often it is tried while publishers keep coming first.
const TRIES: usize = 20;
const SERIES: Series = Series::Releases;

impl Service {
    /// Goes back to the release with that number, and returns the new one. It keeps the passwords
    /// of all releases since.
    pub async fn roll_back(
        &self,
        author: &Principal,
        site: &str,
        number: u64,
    ) -> Result<Release, Error> {
        for right in [Right::Read, Right::Put] {
            self.authorize_private(
                author,
                right,
                Resource::Object(self.buckets.owner, site, SERIES.prefix()),
            )?;
        }
        let stamp_of_head = async || {
            self.barriers.pass().await?;
            self.buckets
                .object(site, &SERIES.head())?
                .map(|(stamp, _)| stamp)
                .ok_or_else(|| no_release(site))
        };
        for _ in 0..TRIES {
            let stamp = stamp_of_head().await?;
            let Some(old) = self.site_head(site, SERIES).await? else {
                continue;
            };
            let Some((release, index)) = self.repeat_release(site, &old, number).await? else {
                if stamp_of_head().await? == stamp {
                    return Err(Error::Conflict(
                        "files-deleted",
                        format!(
                            "Somebody has deleted files of {site}. Publish it with --withdraw."
                        ),
                    ));
                }
                continue;
            };
            self.put_json(
                author,
                Object::new(site, &release.index_key(SERIES)),
                &index,
                WriteOptions::default(),
            )
            .await?;
            match self
                .put_json(
                    author,
                    Object::new(site, &SERIES.head()),
                    &old.with(release.clone(), None),
                    if_still(stamp),
                )
                .await
            {
                Err(Error::Precondition(_)) => {}
                result => return result.map(|()| release),
            }
        }
        Err(Error::Busy(
            1,
            "Other publishers keep changing this site, so nothing was changed. Try again."
                .to_owned(),
        ))
    }

    /// The next release of a head, with the files of the one that has that number; `None` if any of
    /// them is missing.
    async fn repeat_release(
        &self,
        site: &str,
        head: &SiteHead,
        number: u64,
    ) -> Result<Option<(Release, Index)>, Error> {
        let target = head
            .releases
            .iter()
            .find(|release| release.number == number);
        let (live, target) = head
            .releases
            .first()
            .zip(target)
            .ok_or_else(|| no_release(site))?;
        let Some((former, wanted)) = self
            .release(site, SERIES, live)
            .await?
            .zip(self.release(site, SERIES, target).await?)
        else {
            return Ok(None);
        };
        for (path, file) in &wanted.index.files {
            if self
                .buckets
                .object(site, &file.key(SERIES, path))?
                .is_none()
            {
                return Ok(None);
            }
        }
        let mut index = wanted.index.clone();
        index.carried.clear();
        index.carry_from(&former.index, &live.passwords, self.now());
        let release = Release {
            number: head.serial.saturating_add(1),
            upload: uuid::Builder::from_random_bytes(
                clock::random_bytes().map_err(Error::internal)?,
            )
            .into_uuid(),
            created: self.now(),
            rollback_of: Some(target.original()),
            passwords: head.passwords_since(|release| release.number >= number),
            ..target.clone()
        };
        Ok(Some((release, index)))
    }

    async fn put_json(
        &self,
        author: &Principal,
        object: Object,
        value: &impl Serialize,
        options: WriteOptions,
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(value)
            .ok()
            .filter(|json| json.len() as u64 <= MAX_INDEX)
            .map(Bytes::from)
            .ok_or(Error::TooLarge(MAX_INDEX));
        let target = self.blobs.target(
            Some(self.buckets.id(&object.bucket, &object.key)),
            Some(&object.bucket),
            &options,
        )?;
        let kept = self
            .blobs
            .receive(
                target,
                Some(&object),
                Shape::DigestedFile,
                stream::iter([json]),
            )
            .await?;
        let arrived =
            Arrived::of_object(kept, "application/json".to_owned(), object, author.clone());
        self.buckets
            .put(arrived, options, RequiredBucket::Existing)
            .await
            .map(drop)
    }
}

/// The first precondition makes the log order the write, even in an eventual bucket.
fn if_still(stamp: Stamp) -> WriteOptions {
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
