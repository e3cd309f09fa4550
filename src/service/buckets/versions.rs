//! Finds, lists and edits the versions of objects, and puts a folder back to an earlier time
//! (proposal 0048).
//!
//! The leader makes the versions and enforces the locks. This module checks the rights, and
//! gets the time that a majority agrees on.

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::io::{Barrier, Write, Written};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::edit::{Action, Annotation, Edit};
use gossip_cdn_protocol::model::object::lock::{Clearance, LockMode, Retention};
use gossip_cdn_protocol::{BlobId, Payload, Stamp, StoreError, Version, WallTime};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::request::{AUDIT, Sender};
use gossip_cdn_store::{KeyQuery, ListedObject, RECORD_OVERHEAD, VersionPage};

use super::{Bucket, Buckets, RequiredBucket};
use crate::auth::{Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::WriteOptions;
use crate::read::Found;
use crate::{Error, Service};

/// How many versions one step of a revert looks at, and how many keys it changes at once.
const REVERT_PAGE: usize = 4000;
const REVERTS_AT_ONCE: usize = 1000;

/// What one step of [`Service::revert`] has done.
#[derive(Debug, Default)]
pub struct Reverted {
    /// The keys that have their earlier content again.
    pub restored: u64,
    /// The keys that did not exist at that time, and are deleted now.
    pub deleted: u64,
    /// The key after which the next step begins; `None` at the end.
    pub next: Option<String>,
}

impl Buckets {
    /// The version or delete marker of a key with that id, and the GUID of its record.
    pub fn version(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Option<(BlobId, Version)>, StoreError> {
        // A version moves from the first record to the second, so this order never misses it.
        for blob in [
            self.id(bucket, key),
            BlobId::of_archived(self.owner, bucket, key, id),
        ] {
            let record = self.store.blob(blob)?.unwrap_or_default();
            if let Some(version) = record
                .winner()
                .filter(|winner| winner.content.version_id() == Some(id))
            {
                return Ok(Some((blob, version.clone())));
            }
        }
        Ok(None)
    }

    /// The id of the delete marker that hides a key which has no current version.
    pub fn latest_marker(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<ObjectVersionId>, StoreError> {
        Ok(self
            .store
            .archived_objects(self.owner, bucket, Some(key), 1)?
            .pop()
            .filter(|latest| latest.is_marker)
            .map(|marker| marker.id))
    }

    /// A page of a bucket's versions, as fresh as the request needs. It begins after the version
    /// `after` of the key `query.after`, or else after that key.
    pub async fn versions(
        &self,
        freshness: &Freshness,
        bucket: &str,
        query: KeyQuery<'_>,
        after: Option<ObjectVersionId>,
    ) -> Result<VersionPage, Error> {
        let read = || {
            let before = match after {
                Some(id) => Some(match (self.version(bucket, query.after, id)?, id) {
                    (Some((_, version)), _) => version.written(),
                    (None, ObjectVersionId::Stamp(stamp))
                        if self
                            .bucket(bucket)?
                            .is_none_or(|bucket| bucket.config.import.is_none()) =>
                    {
                        stamp
                    }
                    // If it is gone, repeating some versions is better than skipping any.
                    (None, _) => Stamp::END,
                }),
                None => None,
            };
            self.store.versions(self.owner, bucket, query, before)
        };
        self.blobs
            .barriers
            .list(
                freshness,
                Some(Resource::Listing(self.owner, bucket, query.prefix)),
                read,
            )
            .await
    }

    /// All versions and delete markers of a key, the newest first.
    pub(crate) fn versions_of(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Vec<ListedObject>, StoreError> {
        let mut versions = self
            .store
            .objects(
                self.owner,
                bucket,
                KeyQuery {
                    prefix: key,
                    limit: 1,
                    ..KeyQuery::default()
                },
            )?
            .objects;
        versions.retain(|current| current.key == key);
        versions.extend(
            self.store
                .archived_objects(self.owner, bucket, Some(key), usize::MAX)?,
        );
        versions.dedup_by_key(|version| version.stamp);
        Ok(versions)
    }

    /// Submits an edit, without checking any right.
    pub(crate) async fn submit(
        &self,
        author: &Principal,
        edit: Edit,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let blob = self.id(&edit.bucket, &edit.key);
        let bucket = edit.bucket.clone();
        let write = Write {
            bucket: Some(bucket.clone()),
            ..options.write(Some(blob), Change::Edit(Box::new(edit)))
        };
        if self.blobs.barriers.is_strong(Resource::Bucket(&bucket))? {
            return self
                .write(author, &bucket, &RequiredBucket::Existing, &write, None)
                .await;
        }
        let winner = self
            .store
            .blob(blob)?
            .and_then(|record| record.winner().map(Version::id))
            .ok_or(Error::UnknownBlob)?;
        let written = self
            .blobs
            .rewrite(author.clone(), (blob, winner), write)
            .await?;
        self.blobs.make_visible(blob).await;
        Ok(written)
    }
}

impl Service {
    /// Finds the version of a key with that id, to read it; `None` if it is a delete marker.
    pub fn find_version(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Option<Found>, Error> {
        loop {
            let (blob, version) = self
                .buckets
                .version(bucket, key, id)?
                .ok_or(Error::UnknownVersion)?;
            if version.content.is_marker() {
                return Ok(None);
            }
            match self.find(blob, Some(version.id())) {
                // Its record has changed in between.
                Err(Error::UnknownVersion) => {}
                found => return found.map(Some),
            }
        }
    }

    /// The network's time, if it is known. Fails without a majority of the voters. The store is up
    /// to date afterwards.
    pub async fn agreed_time(&self) -> Result<Option<WallTime>, Error> {
        self.driver.barrier(Barrier::Quorum).await?;
        Ok(self.driver.reached_time())
    }

    /// Edits the versions of a key. The caller has checked the right to delete or to replace it,
    /// and this checks the further rights that the action needs. `bypasses_governance` counts only
    /// with the admin right.
    pub fn edit<'a>(
        &'a self,
        author: &'a Principal,
        (bucket, key): (&'a Bucket, &'a str),
        (action, bypasses_governance): (Action, bool),
        options: &'a WriteOptions,
    ) -> LocalBoxFuture<'a, Result<Written, Error>> {
        Box::pin(self.edit_unboxed(
            author,
            (bucket, key),
            (action, bypasses_governance),
            options,
        ))
    }

    async fn edit_unboxed(
        &self,
        author: &Principal,
        (bucket, key): (&Bucket, &str),
        (action, bypasses_governance): (Action, bool),
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.authorize_edit(author, bucket, key, &action)?;
        if !matches!(action, Action::Destroy(_)) {
            self.blobs.quotas.charge(author, RECORD_OVERHEAD).await?;
        }
        let mut clearance = Clearance::default();
        if matches!(action, Action::Destroy(_) | Action::Annotate { .. })
            && bucket.config.lock.is_some()
        {
            let bypasses_governance = bypasses_governance
                && self.allows(author, Right::Admin, Resource::Bucket(&bucket.name));
            clearance = Clearance {
                now: self.agreed_time().await?.unwrap_or_default(),
                bypasses_governance,
            };
            if bypasses_governance {
                self.audit_bypass(author, &bucket.name, key, &action, clearance.now)?;
            }
        }
        self.buckets
            .submit(
                author,
                Edit {
                    bucket: bucket.name.clone(),
                    key: key.to_owned(),
                    action,
                    clearance,
                },
                options,
            )
            .await
    }

    /// Writes to the audit log if the edit overrides a retention in governance mode. This comes
    /// before the edit, which may take effect even if its request fails.
    fn audit_bypass(
        &self,
        author: &Principal,
        bucket: &str,
        object: &str,
        action: &Action,
        now: WallTime,
    ) -> Result<(), Error> {
        let (id, edit) = match action {
            Action::Destroy(id) => (Some(*id), "remove the version"),
            Action::Annotate {
                version,
                annotation: Annotation::Retention(_),
            } => (*version, "change the retention"),
            Action::Annotate { .. }
            | Action::Mark
            | Action::ImportMarker(_)
            | Action::Revert(_)
            | Action::Resolve(_) => return Ok(()),
        };
        let payload = match id {
            Some(id) => self
                .buckets
                .version(bucket, object, id)?
                .and_then(|(_, version)| version.content.payload().cloned()),
            None => self
                .buckets
                .object(bucket, object)?
                .map(|(_, payload)| payload),
        };
        if let Some(locked) = payload.as_ref().and_then(Payload::object)
            && let Some(Retention {
                mode: LockMode::Governance,
                until,
            }) = locked.retention
            && until > now
        {
            let (_, key) = self.identify(author, Sender::default().address);
            let version = locked.version_id();
            tracing::warn!(target: AUDIT, key, bucket, object, %version, until = rfc3339(until), "governance mode is bypassed to {edit}");
        }
        Ok(())
    }

    /// Gives the next keys under `prefix`, after the key `after`, the content that they had at the
    /// time `at`. It only adds versions and delete markers, so it can be undone in the same way. No
    /// bytes are copied.
    pub async fn revert(
        &self,
        author: &Principal,
        bucket: &str,
        (prefix, after): (&str, &str),
        at: WallTime,
        is_dry_run: bool,
    ) -> Result<Reverted, Error> {
        for right in [Right::Read, Right::Write, Right::Delete] {
            self.authorize_private(
                author,
                right,
                Resource::Listing(self.buckets.owner, bucket, prefix),
            )?;
        }
        let freshness = Freshness::latest();
        let page = self
            .buckets
            .versions(
                &freshness,
                bucket,
                KeyQuery {
                    prefix,
                    delimiter: "",
                    after,
                    limit: REVERT_PAGE,
                },
                None,
            )
            .await?;
        let bucket = self.versioned_bucket(&freshness, bucket).await?;
        let keys = page
            .versions
            .iter()
            .filter(|(_, is_latest)| *is_latest)
            .map(|(version, _)| version.key.as_str());
        let revert = async |key| {
            let action = self.revert_of(&bucket, key, at)?;
            if let Some(action) = action.clone().filter(|_| !is_dry_run) {
                self.edit(
                    author,
                    (&bucket, key),
                    (action, false),
                    &WriteOptions::default(),
                )
                .await?;
            }
            Ok::<_, Error>(action)
        };
        let reverts = stream::iter(keys)
            .map(&revert)
            .buffer_unordered(REVERTS_AT_ONCE);
        let actions: Vec<Option<Action>> = reverts.try_collect().await?;
        let deleted = actions
            .iter()
            .flatten()
            .filter(|action| **action == Action::Mark)
            .count() as u64;
        Ok(Reverted {
            restored: actions.iter().flatten().count() as u64 - deleted,
            deleted,
            next: page.next.map(|(key, _)| key),
        })
    }

    /// Makes an earlier version of a key the current one again, as a new version. No bytes are
    /// copied.
    pub async fn restore_version(
        &self,
        author: &Principal,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<(), Error> {
        for right in [Right::Read, Right::Write] {
            self.authorize_private(
                author,
                right,
                Resource::Object(self.buckets.owner, bucket, key),
            )?;
        }
        let freshness = Freshness::latest();
        self.barriers
            .before_read(&freshness, Resource::Bucket(bucket))
            .await?;
        let bucket = self.versioned_bucket(&freshness, bucket).await?;
        let versions = self.buckets.versions_of(&bucket.name, key)?;
        let wanted = versions
            .iter()
            .find(|version| version.id == id && !version.is_marker)
            .ok_or(Error::UnknownVersion)?;
        self.edit(
            author,
            (&bucket, key),
            (Action::Revert(wanted.id), false),
            &WriteOptions::default(),
        )
        .await
        .map(drop)
    }

    async fn versioned_bucket(&self, freshness: &Freshness, name: &str) -> Result<Bucket, Error> {
        let why = "This bucket does not keep versions. `gossip-cdn bucket set BUCKET \
                   --keep-versions 30d` keeps them from now on.";
        let bucket = Some(self.buckets.find(freshness, name).await?)
            .filter(|bucket| bucket.config.keeps_versions());
        bucket.ok_or_else(|| Error::Conflict("no-versions", why.to_owned()))
    }

    /// What takes a key back to that time; `None` if it is as it was.
    fn revert_of(&self, bucket: &Bucket, key: &str, at: WallTime) -> Result<Option<Action>, Error> {
        let versions = self.buckets.versions_of(&bucket.name, key)?;
        let then = versions
            .iter()
            .find(|version| version.date.time <= at)
            .filter(|version| !version.is_marker);
        let action = match (then, versions.first().filter(|version| !version.is_marker)) {
            (None, None) => return Ok(None),
            (None, Some(_)) => Action::Mark,
            (Some(then), Some(now))
                if then.hash == now.hash
                    && self.content(bucket, then)? == self.content(bucket, now)? =>
            {
                return Ok(None);
            }
            (Some(then), _) => Action::Revert(then.id),
        };
        Ok(Some(action))
    }

    /// What a revert to that version would give its key.
    fn content(&self, bucket: &Bucket, listed: &ListedObject) -> Result<Option<Payload>, Error> {
        let version = self.buckets.version(&bucket.name, &listed.key, listed.id)?;
        Ok(version.and_then(|(_, version)| Some(version.content.payload()?.as_new_version())))
    }
}

/// The options of a write that must find the record with that stamp.
pub(crate) fn if_unchanged(stamp: Stamp) -> WriteOptions {
    WriteOptions {
        condition: Condition(vec![Precondition::Unchanged(stamp)]),
        ..WriteOptions::default()
    }
}
