//! Finds, lists and edits the versions of objects, and puts a folder back to an earlier time
//! (proposal 0048).
//!
//! The leader makes the versions and enforces the locks. This module checks the rights, and
//! gets the time that a majority agrees on.

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::io::{Barrier, Write, Written};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::edit::{Annotation, Edit, EditKind};
use gossip_cdn_protocol::model::object::lock::{Clearance, LockMode};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::{BlobId, Payload, Stamp, StoreError, Version, WallTime};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::request::{AUDIT, Sender};
use gossip_cdn_store::{KeyQuery, ListedObject, RECORD_OVERHEAD, VersionPage};

use super::{Bucket, Buckets, RequiredBucket};
use crate::admin::consequences::{Consent, Consequence, Effect, Topic, link_fact};
use crate::auth::{Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::WriteOptions;
use crate::quota::Reservation;
use crate::{Error, Service};

/// How many versions one step of a revert looks at.
const REVERT_PAGE: usize = 4000;
/// How many keys a revert changes concurrently.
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
    /// Returns the GUID of the record that has the version or delete marker `id` of a key, and that
    /// version; `None` if the key has no such version.
    pub fn version(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Option<(BlobId, Version)>, StoreError> {
        let current = self.id(bucket, key);
        let archived = BlobId::of_archived(self.owner, bucket, key, id);
        // A replaced version moves from the first record to the second, so this order never misses
        // it.
        for blob in [current, archived] {
            let record = self.store.blob(blob)?.unwrap_or_default();
            if let Some(winner) = record.winner()
                && winner.content.version_id() == Some(id)
            {
                return Ok(Some((blob, winner.clone())));
            }
        }
        Ok(None)
    }

    /// Returns the payload of the version `id` of a key; `None` if that version is unknown or a
    /// delete marker.
    fn payload_of_version(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Option<Payload>, StoreError> {
        let Some((_, version)) = self.version(bucket, key, id)? else {
            return Ok(None);
        };
        Ok(version.content.payload().cloned())
    }

    /// Returns the id of the delete marker that hides a key without a current version; `None` if
    /// the newest archived version of the key is not a delete marker.
    pub fn latest_marker(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<ObjectVersionId>, StoreError> {
        let newest = self
            .store
            .archived_objects(self.owner, bucket, Some(key), 1)?
            .pop();
        Ok(newest
            .filter(|version| version.is_marker)
            .map(|marker| marker.id))
    }

    /// Lists a page of a bucket's versions, as fresh as the request needs. The page begins after
    /// the version `after` of the key `query.after`, or after that whole key if `after` is `None`.
    pub async fn versions(
        &self,
        freshness: &Freshness,
        bucket: &str,
        query: KeyQuery<'_>,
        after: Option<ObjectVersionId>,
    ) -> Result<VersionPage, Error> {
        let read = || {
            let older_than = match after {
                Some(id) => Some(self.position_in_list(bucket, query.after, id)?),
                None => None,
            };
            self.store.versions(self.owner, bucket, query, older_than)
        };
        let listing = Resource::Listing(self.owner, bucket, query.prefix);
        let barriers = &self.blobs.barriers;
        let mut page = barriers.list(freshness, Some(listing), read).await?;
        let objects = page.versions.iter_mut().map(|(object, _)| object);
        self.blobs
            .encryption
            .decrypt_listed(|key| self.id(bucket, key), objects)?;
        Ok(page)
    }

    /// Returns the stamp by which the version `id` of a key is sorted in a list, so that the next
    /// page can continue with the older versions. The version may have been removed meanwhile.
    fn position_in_list(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Stamp, StoreError> {
        if let Some((_, version)) = self.version(bucket, key, id)? {
            return Ok(version.written());
        }
        // The id of a removed version still gives its stamp, unless it may come from an import.
        if let ObjectVersionId::Stamp(stamp) = id {
            let has_import = self
                .bucket(bucket)?
                .is_some_and(|bucket| bucket.config.import.is_some());
            if !has_import {
                return Ok(stamp);
            }
        }
        // Begin again at the newest version of the key: repeating some is better than skipping any.
        Ok(Stamp::END)
    }

    /// Lists all versions and delete markers of a key, the newest first.
    pub(crate) fn versions_of(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Vec<ListedObject>, StoreError> {
        // If the key has a current version, it is the first object with the key as its prefix.
        let query = KeyQuery {
            prefix: key,
            limit: 1,
            ..KeyQuery::default()
        };
        let mut versions = self.store.objects(self.owner, bucket, query)?.objects;
        versions.retain(|current| current.key == key);

        let archived = self
            .store
            .archived_objects(self.owner, bucket, Some(key), usize::MAX)?;
        versions.extend(archived);
        // The current version may be among the archived ones too, if it has just been replaced.
        versions.dedup_by_key(|version| version.stamp);
        Ok(versions)
    }

    /// Submits an edit of an object, without checking any right.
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

        // In an eventual bucket this node writes the edited version itself, so it needs the bytes.
        let winner = self.winner_id(blob)?;
        let written = self
            .blobs
            .rewrite(author.clone(), blob, winner, write)
            .await?;
        self.blobs.make_visible(blob).await;
        Ok(written)
    }
}

impl Service {
    /// Returns the network's time, or `None` if it is unknown. First passes a barrier, so it fails
    /// without a majority of the voters, and the store is up to date afterwards.
    pub async fn agreed_time(&self) -> Result<Option<WallTime>, Error> {
        self.driver.barrier(Barrier::Quorum).await?;
        Ok(self.driver.reached_time())
    }

    /// Applies `action` to the versions of a key. The caller has checked the right to delete or to
    /// replace the key, and this checks the further rights that the action needs.
    /// `bypasses_governance` counts only with the admin right.
    pub fn edit<'a>(
        &'a self,
        author: &'a Principal,
        bucket: &'a Bucket,
        key: &'a str,
        action: EditKind,
        bypasses_governance: bool,
        options: &'a WriteOptions,
    ) -> LocalBoxFuture<'a, Result<Written, Error>> {
        Box::pin(self.edit_unboxed(author, bucket, key, action, bypasses_governance, options))
    }

    /// Authorizes an edit, charges it to the author's quota, and submits it.
    async fn edit_unboxed(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
        action: EditKind,
        bypasses_governance: bool,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.authorize_edit(author, bucket, key, &action)?;
        let _reservation = self.charge_edit(author, &bucket.name, key, &action).await?;

        // The leader enforces object locks. The clearance tells it the current time, and whether
        // the author may bypass governance mode. With the default time, no retention counts as
        // ended.
        let mut clearance = Clearance::default();
        let changes_existing_version =
            matches!(action, EditKind::Destroy(_) | EditKind::Annotate { .. });
        if changes_existing_version && bucket.config.lock.is_some() {
            let object = Resource::Object(self.buckets.owner, &bucket.name, key);
            clearance.bypasses_governance = bypasses_governance
                && self.allows(author, policy::Action::BypassGovernanceRetention, object);
            clearance.now = self.agreed_time().await?.unwrap_or_default();
            if clearance.bypasses_governance {
                self.audit_bypass(author, &bucket.name, key, &action, clearance.now)?;
            }
        }

        let edit = Edit {
            bucket: bucket.name.clone(),
            key: key.to_owned(),
            action,
            clearance,
        };
        self.buckets.submit(author, edit, options).await
    }

    /// Charges an edit to the quota of its author. Destroying a version is free. If the edit sets
    /// tags, also reserves their space in the bucket, and returns that reservation.
    async fn charge_edit(
        &self,
        author: &Principal,
        bucket: &str,
        key: &str,
        action: &EditKind,
    ) -> Result<Option<Reservation>, Error> {
        let quotas = &self.blobs.quotas;
        if matches!(action, EditKind::Destroy(_)) {
            return Ok(None);
        }
        let EditKind::Annotate {
            version,
            annotation: Annotation::Tags(tags),
        } = action
        else {
            quotas.charge(author, RECORD_OVERHEAD).await?;
            return Ok(None);
        };

        let current = self.buckets.id(bucket, key);
        let edited = match version {
            Some(id) => self.buckets.version(bucket, key, *id)?,
            None => {
                let record = self.store.blob(current)?.unwrap_or_default();
                record.winner().map(|winner| (current, winner.clone()))
            }
        };
        let mut reservation = None;
        if let Some((blob, version)) = edited
            && let Some(payload) = version.content.payload()
        {
            reservation = quotas.reserve_tags(blob, payload, tags).await?;
        }
        quotas.charge(author, RECORD_OVERHEAD + tags.size()).await?;
        Ok(reservation)
    }

    /// Writes to the audit log if an edit overrides a retention in governance mode. Call it before
    /// the edit, which may take effect even if its request fails.
    fn audit_bypass(
        &self,
        author: &Principal,
        bucket: &str,
        key: &str,
        action: &EditKind,
        now: WallTime,
    ) -> Result<(), Error> {
        let (version_id, purpose) = match action {
            EditKind::Destroy(id) => (Some(*id), "remove the version"),
            EditKind::Annotate {
                version,
                annotation: Annotation::Retention(_),
            } => (*version, "change the retention"),
            EditKind::Annotate { .. }
            | EditKind::Mark
            | EditKind::ImportMarker(_)
            | EditKind::Revert(_)
            | EditKind::Resolve(_) => return Ok(()),
        };
        let payload = match version_id {
            Some(id) => self.buckets.payload_of_version(bucket, key, id)?,
            None => self
                .buckets
                .object(bucket, key)?
                .map(|(_, payload)| payload),
        };

        if let Some(object) = payload.as_ref().and_then(Payload::object)
            && let Some(retention) = object.retention
            && retention.mode == LockMode::Governance
            && retention.until > now
        {
            let (_, access_key) = self.identify(author, Sender::default().address);
            tracing::warn!(
                target: AUDIT,
                key = access_key,
                bucket,
                object = key,
                version = %object.version_id(),
                until = rfc3339(retention.until),
                "governance mode is bypassed to {purpose}"
            );
        }
        Ok(())
    }

    /// Puts one page of the keys under `prefix` back to the content that they had at the time `at`.
    /// The page begins after the key `after`. A dry run only counts the changes.
    ///
    /// A revert only adds versions and delete markers, so it can be undone in the same way. No
    /// bytes are copied. A first page that would leave no file needs `consent`, and so does a page
    /// that would restore a file under a link that is newer than `at`. If the author may not change
    /// one of its keys, the whole page is refused, also in a dry run.
    pub async fn revert(
        &self,
        consent: &Consent,
        bucket: &str,
        prefix: &str,
        after: &str,
        at: WallTime,
        is_dry_run: bool,
    ) -> Result<Reverted, Error> {
        let author = &consent.author;
        let folder = Resource::Listing(self.buckets.owner, bucket, prefix);
        for action in [
            policy::Action::ListBucketVersions,
            policy::Action::GetObjectVersion,
            policy::Action::PutObject,
            policy::Action::DeleteObject,
        ] {
            self.authorize_private(author, action, folder)?;
        }

        let freshness = Freshness::latest();
        let query = KeyQuery {
            prefix,
            delimiter: "",
            after,
            limit: REVERT_PAGE,
        };
        let page = self
            .buckets
            .versions(&freshness, bucket, query, None)
            .await?;
        let bucket = self.versioned_bucket(&freshness, bucket).await?;
        let edits = self.plan_page(author, &bucket, &page, at)?;
        let deleted = edits
            .iter()
            .filter(|(_, edit)| *edit == EditKind::Mark)
            .count();
        let reverted = Reverted {
            restored: (edits.len() - deleted) as u64,
            deleted: deleted as u64,
            next: page.next.as_ref().map(|(key, _)| key.clone()),
        };
        if is_dry_run {
            return Ok(reverted);
        }

        let is_first = after.is_empty();
        // The first page also asks for the later ones, so that no question comes halfway.
        let later_pages = (is_first && page.next.is_some()).then_some(prefix);
        let mut consequences = self
            .exposure_by_revert(&bucket, &edits, later_pages, at)
            .await?;
        if is_first {
            consequences.extend(self.emptying_by_revert(&bucket, prefix, &page, at)?);
        }
        self.accept(consent, consequences)?;

        stream::iter(edits)
            .map(|(key, edit)| self.edit_with_defaults(author, &bucket, key, edit))
            .buffer_unordered(REVERTS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        Ok(reverted)
    }

    /// Returns the edit of each key in `page` that is not in its state of the time `at`. Fails if
    /// `author` may not make one of them.
    fn plan_page<'a>(
        &self,
        author: &Principal,
        bucket: &Bucket,
        page: &'a VersionPage,
        at: WallTime,
    ) -> Result<Vec<(&'a str, EditKind)>, Error> {
        let mut edits = Vec::new();
        // Each key has exactly one latest version.
        for (latest, _) in page.versions.iter().filter(|(_, is_latest)| *is_latest) {
            if let Some(edit) = self.plan_revert(bucket, &latest.key, at)? {
                self.authorize_edit(author, bucket, &latest.key, &edit)?;
                edits.push((latest.key.as_str(), edit));
            }
        }
        Ok(edits)
    }

    /// Returns a consequence to confirm for each link that was created after the time `at`, and
    /// opens a file that one of `edits` restores. If `later_pages` is a prefix, any file with that
    /// prefix counts as restored.
    async fn exposure_by_revert(
        &self,
        bucket: &Bucket,
        edits: &[(&str, EditKind)],
        later_pages: Option<&str>,
        at: WallTime,
    ) -> Result<Vec<Consequence>, Error> {
        let mut links = self.reading_links().await?;
        links.retain(|link| link.created > at);

        let mut exposing = Vec::new();
        if let Some(prefix) = later_pages {
            let above = self.link_targets_of(&bucket.name, prefix)?;
            let folder = format!("{}/{prefix}", bucket.name);
            exposing.extend(links.extract_if(.., |link| {
                above.contains(&link.target) || link_fact(link).path.starts_with(&folder)
            }));
        }
        for (key, edit) in edits {
            if !links.is_empty() && *edit != EditKind::Mark {
                let targets = self.link_targets_of(&bucket.name, key)?;
                exposing.extend(links.extract_if(.., |link| targets.contains(&link.target)));
            }
        }

        let mut consequences = Vec::new();
        for link in exposing {
            let id = link.id();
            let path = link_fact(&link).path;
            consequences.push(Consequence {
                effect: Effect::Exposes,
                topic: Topic::Link,
                text: format!("lets the link {id} to {path} read files from before it existed"),
                path,
            });
        }
        Ok(consequences)
    }

    /// Returns a consequence to confirm if reverting to the time `at` would delete all files in
    /// `page`, which is the first page under `prefix`. That usually means a wrong time, or one
    /// whose versions have expired. Returns `None` if any file stays, or none is deleted.
    fn emptying_by_revert(
        &self,
        bucket: &Bucket,
        prefix: &str,
        page: &VersionPage,
        at: WallTime,
    ) -> Result<Option<Consequence>, Error> {
        let mut deleted = 0_u64;
        for (latest, _) in page.versions.iter().filter(|(_, is_latest)| *is_latest) {
            match self.plan_revert(bucket, &latest.key, at)? {
                // The revert adds a delete marker.
                Some(EditKind::Mark) => deleted += 1,
                // The file is deleted already.
                None if latest.is_marker => {}
                // The file gets an earlier version, or stays as it is.
                Some(_) | None => return Ok(None),
            }
        }
        if deleted == 0 {
            return Ok(None);
        }

        let path = format!("{}/{prefix}", bucket.name);
        let files = counted(deleted, "file");
        let extent = if page.next.is_some() {
            format!("the first {files} in {path}, and perhaps all others")
        } else {
            format!("everything in {path} ({files})")
        };
        let time = rfc3339(at);
        Ok(Some(Consequence {
            effect: Effect::Deletes,
            topic: Topic::Protection,
            path,
            text: format!("deletes {extent}, because none of them has a version from {time}"),
        }))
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
        let object = Resource::Object(self.buckets.owner, bucket, key);
        for action in [policy::Action::GetObjectVersion, policy::Action::PutObject] {
            self.authorize_private(author, action, object)?;
        }

        let freshness = Freshness::latest();
        self.barriers
            .before_read(&freshness, Resource::Bucket(bucket))
            .await?;
        let bucket = self.versioned_bucket(&freshness, bucket).await?;
        let versions = self.buckets.versions_of(&bucket.name, key)?;
        let exists = versions
            .iter()
            .any(|version| version.id == id && !version.is_marker);
        if !exists {
            return Err(Error::UnknownVersion);
        }
        self.edit_with_defaults(author, &bucket, key, EditKind::Revert(id))
            .await
    }

    /// Calls [`Self::edit`] without preconditions, and without bypassing any retention.
    async fn edit_with_defaults(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
        action: EditKind,
    ) -> Result<(), Error> {
        let bypasses_governance = false;
        let options = WriteOptions::default();
        self.edit(author, bucket, key, action, bypasses_governance, &options)
            .await?;
        Ok(())
    }

    /// Returns the bucket of that name. Fails unless it keeps versions.
    async fn versioned_bucket(&self, freshness: &Freshness, name: &str) -> Result<Bucket, Error> {
        let bucket = self.buckets.find(freshness, name).await?;
        if !bucket.config.keeps_versions() {
            let why = "This bucket does not keep versions. `gossip-cdn bucket set BUCKET \
                       --keep-versions 30d` keeps them from now on.";
            return Err(Error::Conflict("no-versions", why.to_owned()));
        }
        Ok(bucket)
    }

    /// Returns the action that puts a key back to its state at the time `at`; `None` if the key is
    /// already in that state.
    fn plan_revert(
        &self,
        bucket: &Bucket,
        key: &str,
        at: WallTime,
    ) -> Result<Option<EditKind>, Error> {
        // A delete marker means that the key did not exist.
        let versions = self.buckets.versions_of(&bucket.name, key)?;
        let past = versions
            .iter()
            .find(|version| version.date.time <= at)
            .filter(|version| !version.is_marker);
        let current = versions.first().filter(|version| !version.is_marker);

        match (past, current) {
            (None, None) => Ok(None),
            // The key did not exist then, so add a delete marker.
            (None, Some(_)) => Ok(Some(EditKind::Mark)),
            (Some(past), Some(current)) if self.have_same_content(bucket, past, current)? => {
                Ok(None)
            }
            (Some(past), _) => Ok(Some(EditKind::Revert(past.id))),
        }
    }

    /// Returns whether reverting to either of two versions would give their key the same bytes and
    /// the same metadata.
    fn have_same_content(
        &self,
        bucket: &Bucket,
        one: &ListedObject,
        other: &ListedObject,
    ) -> Result<bool, Error> {
        if one.hash != other.hash {
            return Ok(false);
        }
        let as_new_version = |listed: &ListedObject| -> Result<Option<Payload>, StoreError> {
            let payload = self
                .buckets
                .payload_of_version(&bucket.name, &listed.key, listed.id)?;
            // Equal uploads may have different blocks.
            Ok(payload.map(|payload| Payload {
                list: Default::default(),
                ..payload.as_new_version()
            }))
        };
        Ok(as_new_version(one)? == as_new_version(other)?)
    }
}

/// Returns the options of a write that succeeds only if the blob's current version still has that
/// stamp.
pub(crate) fn if_unchanged(stamp: Stamp) -> WriteOptions {
    WriteOptions {
        condition: Condition(vec![Precondition::Unchanged(stamp)]),
        ..WriteOptions::default()
    }
}
