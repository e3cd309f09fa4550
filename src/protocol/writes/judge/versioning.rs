//! Judges edits, and the writes into buckets with versioning. One request may change the record of
//! its key and some archived records ([`crate::model::object::archive`]).
//!
//! 1. A current version is archived when it is replaced. Only the null version of a suspended
//!    bucket is destroyed instead.
//! 2. A locked version is never destroyed.
//! 3. When the latest version or marker is destroyed, the next one becomes current. It stays in the
//!    archive too. An annotation changes both records, and a lock in either of them counts.

mod conflicts;
mod insertion;

use std::collections::BTreeMap;

use super::{Judge, imports};
use crate::model::bucket::BucketConfig;
use crate::model::condition::Rejection;
use crate::model::error::StoreError;
use crate::model::ids::BlobId;
use crate::model::object::Object;
use crate::model::object::archive::{ArchiveLink, DeleteMarker, ObjectVersionId};
use crate::model::object::edit::{Action, Edit};
use crate::model::object::lock::Clearance;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Content, Payload, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// Why a request makes no version.
pub(super) enum Stop {
    Rejected(Rejection),
    /// A retention would begin, and the network's time is unknown. The requester tries again.
    NoTime,
    /// The record with that GUID has a conflict that must be resolved first.
    Conflict(BlobId),
    /// A record has a version of a later timeline. The network was recovered, and this node is
    /// about to hear of it.
    LaterTimeline,
    Store(StoreError),
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// The versions of one key, while a request changes them.
pub(super) struct Versions<'a, 'cx, S> {
    pub(super) judge: &'a Judge,
    pub(super) cx: &'a mut Context<'cx, S>,
    pub(super) request: &'a WriteRequest,
    pub(super) owner: OwnerId,
    pub(super) bucket: &'a str,
    pub(super) key: &'a str,
    /// The settings of the bucket.
    pub(super) config: &'a BucketConfig,
    /// The record of the key before the request.
    pub(super) before: Record,
    /// The record whose conflict is being resolved, and the two of its versions that the resolution
    /// supersedes.
    pub(super) resolving: Option<(BlobId, Record)>,
    /// The new versions, unsigned.
    pub(super) made: BTreeMap<BlobId, Version>,
}

impl<S: Store> Versions<'_, '_, S> {
    /// Makes the versions of the request. There is at least one.
    pub(super) fn judge(mut self) -> Result<BTreeMap<BlobId, Version>, Stop> {
        let request = self.request;
        match request.edit.as_deref() {
            None => {
                request
                    .condition
                    .judge(request.id.blob, &self.before, &request.content)?;
                self.add(request.content.payload().cloned())?;
            }
            Some(edit) => self.edit(edit)?,
        }
        self.finish()
    }

    /// Links the archived versions to their key.
    fn finish(mut self) -> Result<BTreeMap<BlobId, Version>, Stop> {
        let key = self.request.id.blob;
        let stamp = self
            .made
            .get(&key)
            .map_or_else(|| self.before.join().greatest(), |version| version.stamp);
        for (blob, version) in &mut self.made {
            version
                .content
                .fits(*blob)
                .map_err(|_| Rejection::MetadataTooLarge)?;
            if *blob != key {
                version.archive = Some(ArchiveLink::Of { key, stamp });
            }
        }
        Ok(self.made)
    }

    fn edit(&mut self, edit: &Edit) -> Result<(), Stop> {
        let check = |record: &Record| self.request.condition.check(record, &Content::Tombstone);
        match edit.action {
            Action::Mark | Action::ImportMarker(_) | Action::Revert(_)
                if self.config.versioning.is_none() =>
            {
                Err(Rejection::NoSuchVersion.into())
            }
            Action::Mark | Action::ImportMarker(_) => check(&self.before)
                .map_err(Stop::from)
                .and_then(|()| self.add(None)),
            Action::Revert(id) => {
                check(&self.before)?;
                let (_, source) = self.find(Some(id))?;
                self.add(Some(
                    source
                        .content
                        .payload()
                        .ok_or(Rejection::NoSuchVersion)?
                        .as_new_version(),
                ))
            }
            Action::Destroy(id) => {
                let (blob, version) = self.find(Some(id))?;
                check(&vec![version.clone()].into())?;
                self.destroy(blob, &version, edit.clearance)
            }
            Action::Annotate { version, .. } => {
                let (blob, version) = self.find(version)?;
                check(&vec![version.clone()].into())?;
                let content = Content::Payload(edit.annotated(&version)?);
                self.rewrite(blob, &version, content.clone())?;
                if blob == self.request.id.blob && self.duplicate_of(&version)?.is_some() {
                    self.archive(&Version { content, ..version })?;
                }
                Ok(())
            }
            Action::Resolve(id) => {
                let blob = id.map_or(self.request.id.blob, |id| self.id_of(id));
                self.check_resolved(blob, &self.record(blob)?)?;
                Err(Rejection::NoSuchVersion.into())
            }
        }
    }

    /// Adds a version with that payload, or a delete marker.
    fn add(&mut self, payload: Option<Payload>) -> Result<(), Stop> {
        if let Some(insertion) =
            imports::insertion_of(self.request).filter(|_| self.resolving.is_none())
        {
            return self.insert(payload, insertion);
        }
        let key = self.request.id.blob;
        let imported = imports::imported_by(self.request).filter(|_| self.resolving.is_none());
        // A resolution must not replace the null version, because no client has asked for that.
        let has_id = imported.map_or(self.config.keeps_versions(), |imported| {
            imported.id != ObjectVersionId::Null
        }) || self.resolving.is_some();
        let mut version = self.write(
            key,
            payload.clone().map_or(Content::Tombstone, Content::Payload),
        )?;
        let written = version.stamp;
        let date = version.date();
        if let Content::Payload(payload) = &mut version.content
            && let Some(object) = payload.object_mut()
        {
            object.written = Some(written);
            object.has_id = has_id;
            object.imported = imported;
            if let Some(default) = self
                .config
                .lock
                .and_then(|lock| lock.retention(self.cx.now.wall))
                .filter(|_| object.retention.is_none() && imported.is_none())
            {
                if !self.cx.time.may_begin_retention() && !is_planted(Bug::RetentionWithoutTime) {
                    return Err(Stop::NoTime);
                }
                object.retention = Some(default);
            }
        }
        self.made.insert(key, version);

        if let Some(current) = self
            .current()?
            .filter(|_| !is_planted(Bug::VersionNotArchived))
        {
            self.archive(&current)?;
        }
        if !has_id && let Some(null) = self.archived(self.id_of(ObjectVersionId::Null))? {
            check_unlocked(&null, Clearance::default())?;
            self.write(self.id_of(ObjectVersionId::Null), Content::Tombstone)?;
        }
        if payload.is_none() {
            let marker = DeleteMarker {
                bucket: self.bucket.to_owned(),
                key: self.key.to_owned(),
                written,
                has_id,
                imported,
            };
            let marker = Content::DeleteMarker(marker.into());
            let blob = self.archive_of(&marker);
            let mut marker = self.write(blob, marker)?;
            marker.set_date(date);
            self.made.insert(blob, marker);
        }
        Ok(())
    }

    fn archive(&mut self, version: &Version) -> Result<(), Stop> {
        let archived = with_object(version, |object| {
            object.written = Some(version.written());
            object.is_archived = true;
        });
        self.rewrite(self.archive_of(&archived), version, archived)
    }

    fn destroy(
        &mut self,
        blob: BlobId,
        version: &Version,
        clearance: Clearance,
    ) -> Result<(), Stop> {
        check_unlocked(version, clearance)?;
        let key = self.request.id.blob;
        if self.config.versioning.is_some() {
            self.write(self.archive_of(&version.content), Content::Tombstone)?;
        }
        if blob != key && self.current()?.is_some() {
            return Ok(());
        }
        if let Some(next) = self
            .newest_archived()?
            .filter(|next| !next.content.is_marker())
        {
            self.rewrite(
                key,
                &next,
                with_object(&next, |object| object.is_archived = false),
            )?;
        } else if blob == key {
            self.write(key, Content::Tombstone)?;
        }
        Ok(())
    }

    fn current(&self) -> Result<Option<Version>, StoreError> {
        let Some(current) = self
            .before
            .winner()
            .filter(|winner| winner.object().is_some())
        else {
            return Ok(None);
        };
        let content = self.duplicate_of(current)?.map_or_else(
            || current.content.clone(),
            |duplicate| with_locks_of(current, &duplicate),
        );
        Ok(Some(Version {
            content,
            ..current.clone()
        }))
    }

    /// The archived record of the same upload, for a version in the key's record.
    fn duplicate_of(&self, version: &Version) -> Result<Option<Version>, StoreError> {
        if self.config.versioning.is_none() {
            return Ok(None);
        }
        Ok(self
            .archived(self.archive_of(&version.content))?
            .filter(|archived| archived.written() == version.written()))
    }

    fn id_of(&self, id: ObjectVersionId) -> BlobId {
        BlobId::of_archived(self.owner, self.bucket, self.key, id)
    }

    /// The version with that id, or the current one, and the GUID of its record.
    fn find(&self, id: Option<ObjectVersionId>) -> Result<(BlobId, Version), Stop> {
        if let Some(current) = self
            .current()?
            .filter(|current| id.is_none() || current.content.version_id() == id)
        {
            return Ok((self.request.id.blob, current));
        }
        let blob = self.id_of(id.ok_or(Rejection::Unknown)?);
        Ok((blob, self.archived(blob)?.ok_or(Rejection::NoSuchVersion)?))
    }

    fn record(&self, blob: BlobId) -> Result<Record, StoreError> {
        Ok(self.judge.latest(
            self.request,
            blob,
            self.cx.records.record(self.cx.records.key(blob))?,
        ))
    }

    /// The live version of an archived record, as this request has left it so far.
    fn archived(&self, blob: BlobId) -> Result<Option<Version>, StoreError> {
        let version = match self.made.get(&blob) {
            Some(version) => Some(version.clone()),
            None => self.record(blob)?.winner().cloned(),
        };
        Ok(version.filter(|version| version.content.is_archived()))
    }

    fn newest_archived(&self) -> Result<Option<Version>, StoreError> {
        self.archived_before(Stamp::END)
    }

    /// The newest archived version that was written before that stamp. The store's index may still
    /// list destroyed versions, but it lacks none: see [`Judge::must_wait`].
    fn archived_before(&self, before: Stamp) -> Result<Option<Version>, StoreError> {
        let mut limit = 2;
        loop {
            let listed = self.cx.records.store().archived(
                self.owner,
                self.bucket,
                self.key,
                before,
                limit,
            )?;
            let found = listed
                .iter()
                .find_map(|id| self.archived(self.id_of(*id)).transpose())
                .transpose()?;
            if found.is_some() || listed.len() < limit {
                return Ok(found);
            }
            limit *= 4;
        }
    }

    /// The GUID under which that content is archived.
    fn archive_of(&self, content: &Content) -> BlobId {
        self.id_of(content.version_id().unwrap_or(ObjectVersionId::Null))
    }

    /// Writes the changed content of `source`, which keeps the fields of later releases.
    fn rewrite(&mut self, blob: BlobId, source: &Version, content: Content) -> Result<(), Stop> {
        let version = self.write(blob, content)?;
        self.made.insert(
            blob,
            Version {
                more: source.more.clone(),
                ..version
            },
        );
        Ok(())
    }

    /// Makes the next version of a record. It replaces one that this request has made before.
    fn write(&mut self, blob: BlobId, content: Content) -> Result<Version, Stop> {
        let is_key = blob == self.request.id.blob;
        let before = self.superseded(blob)?;
        let mut version = self.judge.new_version_after(
            self.cx,
            content,
            &before,
            insertion::least_stamp(self.request, &before),
        )?;
        if is_key && self.config.versioning.is_some() {
            // An inserted version that has become current may be older than the first write of its
            // key.
            let since = before
                .versions()
                .iter()
                .map(|held| {
                    held.archived_since()
                        .unwrap_or(Stamp::END)
                        .min(held.written())
                })
                .min();
            version.archive = Some(ArchiveLink::Since(since.unwrap_or(version.stamp)));
        }
        self.made.insert(blob, version.clone());
        Ok(version)
    }

    /// The versions that a write of `blob` supersedes.
    fn superseded(&self, blob: BlobId) -> Result<Record, Stop> {
        if let Some((_, pair)) = self
            .resolving
            .as_ref()
            .filter(|(resolving, _)| *resolving == blob)
        {
            return Ok(pair.clone());
        }
        let record = if blob == self.request.id.blob {
            self.before.clone()
        } else {
            self.record(blob)?
        };
        self.check_resolved(blob, &record)?;
        Ok(record)
    }
}

/// Checks a write that keeps no version. It must not destroy a locked object, or take the
/// protection of versioning or locks from a bucket that has objects. A request by GUID could
/// otherwise do that.
pub(super) fn check_replaceable(request: &WriteRequest, before: &Record) -> Result<(), Rejection> {
    before
        .versions()
        .iter()
        .try_for_each(|version| check_unlocked(version, Clearance::default()))?;
    let old = before.winner().and_then(|winner| winner.content.bucket());
    let new = request.content.bucket();
    let drops = |has: fn(&BucketConfig) -> bool| {
        old.is_some_and(|old| has(&old.config)) && !new.is_some_and(|new| has(&new.config))
    };
    let drops_protection =
        drops(|config| config.versioning.is_some()) || drops(|config| config.lock.is_some());
    if drops_protection && request.condition.empty_bucket().is_none() {
        Err(Rejection::BucketNotEmpty)
    } else {
        Ok(())
    }
}

fn check_unlocked(version: &Version, clearance: Clearance) -> Result<(), Rejection> {
    let is_locked = version
        .object()
        .is_some_and(|object| object.is_locked(clearance))
        && !is_planted(Bug::LockIgnored);
    if is_locked {
        Err(Rejection::Locked)
    } else {
        Ok(())
    }
}

/// The content of a version, with a change to its object.
fn with_object(version: &Version, change: impl FnOnce(&mut Object)) -> Content {
    let mut content = version.content.clone();
    if let Content::Payload(payload) = &mut content
        && let Some(object) = payload.object_mut()
    {
        change(object);
    }
    content
}

/// The content of `version`, with the locks that it or its sibling has.
fn with_locks_of(version: &Version, sibling: &Version) -> Content {
    with_object(version, |object| {
        object.written = Some(version.written());
        sibling
            .object()
            .filter(|_| !is_planted(Bug::LoserLockDropped))
            .into_iter()
            .for_each(|sibling| object.add_locks(sibling));
    })
}
