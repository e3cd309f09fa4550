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

use super::{Judge, NoVersion, Place, imports};
use crate::model::bucket::BucketConfig;
use crate::model::error::{Rejection, StoreError};
use crate::model::ids::BlobId;
use crate::model::object::Object;
use crate::model::object::archive::{ArchiveLink, DeleteMarker};
use crate::model::object::edit::{Edit, EditKind};
use crate::model::object::import::Imported;
use crate::model::object::lock::Clearance;
use crate::model::object::version_id::ObjectVersionId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Content, Payload, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// The versions of one key, while a request changes them.
pub(super) struct Versions<'a, 'cx, S> {
    pub(super) judge: &'a Judge,
    pub(super) cx: &'a mut Context<'cx, S>,
    pub(super) request: &'a WriteRequest,
    pub(super) place: Place<'a>,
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
    /// Judges the request, and returns its new versions by their blobs. There is at least one.
    pub(super) fn judge(mut self) -> Result<BTreeMap<BlobId, Version>, NoVersion> {
        let request = self.request;
        if let Some(edit) = &request.edit {
            self.edit(edit)?;
        } else {
            request
                .condition
                .judge(request.id.blob, &self.before, &request.content)?;
            self.add(request.content.payload().cloned())?;
        }
        self.finish()
    }

    /// Returns the new versions, after checking their size and linking the archived ones to the
    /// latest write of their key.
    fn finish(mut self) -> Result<BTreeMap<BlobId, Version>, NoVersion> {
        let key = self.request.id.blob;
        let stamp = match self.made.get(&key) {
            Some(version) => version.stamp,
            None => self.before.join().greatest(),
        };
        for (blob, version) in &mut self.made {
            if version.content.fits(*blob).is_err() {
                return Err(Rejection::MetadataTooLarge.into());
            }
            if *blob != key {
                version.archive = Some(ArchiveLink::Of { key, stamp });
            }
        }
        Ok(self.made)
    }

    /// Makes the versions of an edit, which is a write that brings no bytes.
    fn edit(&mut self, edit: &Edit) -> Result<(), NoVersion> {
        match edit.action {
            EditKind::Mark | EditKind::ImportMarker(_) | EditKind::Revert(_)
                if self.config.versioning.is_none() =>
            {
                Err(Rejection::NoSuchVersion.into())
            }
            EditKind::Mark | EditKind::ImportMarker(_) => {
                self.check_condition(&self.before)?;
                self.add(None)
            }
            EditKind::Revert(id) => {
                self.check_condition(&self.before)?;
                let (_, source) = self.find(Some(id))?;
                let payload = source.content.payload().ok_or(Rejection::NoSuchVersion)?;
                self.add(Some(payload.as_new_version()))
            }
            EditKind::Destroy(id) => {
                let (blob, version) = self.find(Some(id))?;
                self.check_condition(&Record::from(vec![version.clone()]))?;
                self.destroy(blob, &version, edit.clearance)
            }
            EditKind::Annotate { version: id, .. } => self.annotate(edit, id),
            EditKind::Resolve(id) => {
                let blob = id.map_or(self.request.id.blob, |id| self.place.archived_guid(id));
                // Both ways end in an error. A conflict fails this check, which makes the caller
                // resolve it. Without a conflict, the request is rejected because there is nothing
                // to resolve.
                self.check_resolved(blob, &self.record(blob)?)?;
                Err(Rejection::NoSuchVersion.into())
            }
        }
    }

    /// Checks the preconditions of an edit against `record`.
    fn check_condition(&self, record: &Record) -> Result<(), Rejection> {
        self.request.condition.check(record, &Content::Tombstone)
    }

    /// Changes the metadata of the version `id`, or of the current version if `id` is `None`.
    fn annotate(&mut self, edit: &Edit, id: Option<ObjectVersionId>) -> Result<(), NoVersion> {
        let (blob, version) = self.find(id)?;
        self.check_condition(&Record::from(vec![version.clone()]))?;
        let content = Content::Payload(edit.annotated(&version)?);
        self.rewrite(blob, &version, content.clone())?;

        // A current version may be in the archive too. Both records must then change.
        let is_current = blob == self.request.id.blob;
        if is_current && self.archived_duplicate(&version)?.is_some() {
            self.archive(&Version { content, ..version })?;
        }
        Ok(())
    }

    /// Adds a version with that payload as the newest of the object, or a delete marker if
    /// `payload` is `None`. The current version goes into the archive of earlier versions.
    ///
    /// A version without an id is S3's null version, and replaces the previous null version.
    fn add(&mut self, payload: Option<Payload>) -> Result<(), NoVersion> {
        let is_resolution = self.resolving.is_some();
        // An import may bring an earlier version, which goes directly into the archive.
        if !is_resolution && let Some(insertion) = imports::insertion_of(self.request) {
            return self.insert(payload, insertion);
        }
        let imported = if is_resolution {
            None
        } else {
            imports::imported_by(self.request)
        };
        let has_id = match imported {
            Some(imported) => imported.id != ObjectVersionId::Null,
            // A resolution must not replace the null version, because no client has asked for that.
            None => is_resolution || self.config.keeps_versions(),
        };

        let key = self.request.id.blob;
        let is_delete = payload.is_none();
        let mut version = self.write(key, payload.map_or(Content::Tombstone, Content::Payload))?;
        let written = version.stamp;
        let date = version.date();
        if let Content::Payload(payload) = &mut version.content
            && let Some(object) = payload.object_mut()
        {
            object.written = Some(written);
            object.has_id = has_id;
            object.imported = imported;
            if imported.is_none() {
                self.apply_default_retention(object)?;
            }
        }
        self.made.insert(key, version);

        if let Some(current) = self.current()?
            && !is_planted(Bug::VersionNotArchived)
        {
            self.archive(&current)?;
        }
        if !has_id {
            self.destroy_archived_null_version()?;
        }
        // The object's own record has only got a tombstone. The marker is an archived record.
        if is_delete {
            let content = self.delete_marker(written, has_id, imported);
            let blob = self.archived_guid_of(&content);
            let mut marker = self.write(blob, content)?;
            marker.set_date(date);
            self.made.insert(blob, marker);
        }
        Ok(())
    }

    /// Gives a new object the default retention of its bucket, unless it has its own retention.
    fn apply_default_retention(&self, object: &mut Object) -> Result<(), NoVersion> {
        if object.retention.is_none()
            && let Some(lock) = self.config.lock
            && let Some(retention) = lock.retention(self.cx.now.wall)
        {
            if !self.cx.time.may_begin_retention() && !is_planted(Bug::RetentionWithoutTime) {
                return Err(NoVersion::NoTime);
            }
            object.retention = Some(retention);
        }
        Ok(())
    }

    /// Destroys the key's archived null version, if there is one, because a new null version
    /// replaces it.
    fn destroy_archived_null_version(&mut self) -> Result<(), NoVersion> {
        let blob = self.place.archived_guid(ObjectVersionId::Null);
        if let Some(null_version) = self.archived(blob)? {
            check_unlocked(&null_version, Clearance::default())?;
            self.write(blob, Content::Tombstone)?;
        }
        Ok(())
    }

    /// Returns the content of a delete marker of this key.
    fn delete_marker(&self, written: Stamp, has_id: bool, imported: Option<Imported>) -> Content {
        let marker = DeleteMarker {
            bucket: self.place.bucket.to_owned(),
            key: self.place.key.to_owned(),
            written,
            has_id,
            imported,
        };
        Content::DeleteMarker(marker.into())
    }

    /// Copies a version of the key into its archived record.
    fn archive(&mut self, version: &Version) -> Result<(), NoVersion> {
        let content = with_object(version, |object| {
            object.written = Some(version.written());
            object.is_archived = true;
        });
        self.rewrite(self.archived_guid_of(&content), version, content)
    }

    /// Permanently deletes a version or delete marker, which was found in the record of `blob`. If
    /// it was the latest one, the next version becomes current.
    fn destroy(
        &mut self,
        blob: BlobId,
        version: &Version,
        clearance: Clearance,
    ) -> Result<(), NoVersion> {
        check_unlocked(version, clearance)?;
        // Even the current version may have a record in the archive.
        if self.config.versioning.is_some() {
            self.write(self.archived_guid_of(&version.content), Content::Tombstone)?;
        }

        let key = self.request.id.blob;
        let was_current = blob == key;
        if !was_current && self.current()?.is_some() {
            return Ok(());
        }
        // The object has no current version now. Its newest archived version takes that place,
        // unless it is a delete marker.
        if let Some(next) = self.newest_archived()?
            && !next.content.is_marker()
        {
            let content = with_object(&next, |object| object.is_archived = false);
            self.rewrite(key, &next, content)?;
        } else if was_current {
            self.write(key, Content::Tombstone)?;
        }
        Ok(())
    }

    /// Returns the key's current version before the request, or `None` if the key shows no object.
    /// If that version is archived too, the result has the locks of both records.
    fn current(&self) -> Result<Option<Version>, StoreError> {
        let Some(winner) = self.before.winner() else {
            return Ok(None);
        };
        if winner.object().is_none() {
            return Ok(None);
        }
        let mut current = winner.clone();
        if let Some(duplicate) = self.archived_duplicate(winner)? {
            current.content = with_locks_of(winner, &duplicate);
        }
        Ok(Some(current))
    }

    /// Returns the archived version of the same upload as `version`, which is in the key's record.
    fn archived_duplicate(&self, version: &Version) -> Result<Option<Version>, StoreError> {
        if self.config.versioning.is_none() {
            return Ok(None);
        }
        let archived = self.archived(self.archived_guid_of(&version.content))?;
        Ok(archived.filter(|archived| archived.written() == version.written()))
    }

    /// Finds the version `id`, or the current version if `id` is `None`. Returns the GUID of the
    /// record that has it, and the version.
    fn find(&self, id: Option<ObjectVersionId>) -> Result<(BlobId, Version), NoVersion> {
        if let Some(current) = self.current()?
            && (id.is_none() || current.content.version_id() == id)
        {
            return Ok((self.request.id.blob, current));
        }
        let id = id.ok_or(Rejection::Unknown)?;
        let blob = self.place.archived_guid(id);
        let version = self.archived(blob)?.ok_or(Rejection::NoSuchVersion)?;
        Ok((blob, version))
    }

    /// Reads the record of `blob` as it was before this request.
    fn record(&self, blob: BlobId) -> Result<Record, StoreError> {
        self.judge.latest_record(self.cx, self.request, blob)
    }

    /// Returns the live version of an archived record, including this request's changes so far.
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

    /// Returns the newest archived version that was written before that stamp.
    ///
    /// The store's index lacks no version: see [`Judge::must_wait_for_archive`]. But it may still
    /// list destroyed ones, so this reads more and more of it until a live version is found.
    fn archived_before(&self, before: Stamp) -> Result<Option<Version>, StoreError> {
        let Place { owner, bucket, key } = self.place;
        let store = self.cx.records.store();
        let mut limit = 2;
        loop {
            let ids = store.archived(owner, bucket, key, before, limit)?;
            for id in &ids {
                if let Some(version) = self.archived(self.place.archived_guid(*id))? {
                    return Ok(Some(version));
                }
            }
            if ids.len() < limit {
                return Ok(None);
            }
            limit *= 4;
        }
    }

    /// Returns the GUID under which that content is archived.
    fn archived_guid_of(&self, content: &Content) -> BlobId {
        let id = content.version_id().unwrap_or(ObjectVersionId::Null);
        self.place.archived_guid(id)
    }

    /// Writes `content`, which is the changed content of `source`, to the record of `blob`. The new
    /// version keeps the unknown fields of `source`, which a later release may have written.
    fn rewrite(
        &mut self,
        blob: BlobId,
        source: &Version,
        content: Content,
    ) -> Result<(), NoVersion> {
        let mut version = self.write(blob, content)?;
        version.more = source.more.clone();
        self.made.insert(blob, version);
        Ok(())
    }

    /// Makes the next version of the record of `blob`, and returns a copy of it. If this request
    /// has already made a version of that record, the new one takes its place.
    fn write(&mut self, blob: BlobId, content: Content) -> Result<Version, NoVersion> {
        let before = self.superseded(blob)?;
        let lower_bound = insertion::least_stamp(self.request, &before);
        let mut version = self
            .judge
            .new_version_after(self.cx, content, &before, lower_bound)?;

        let is_key = blob == self.request.id.blob;
        if is_key && self.config.versioning.is_some() {
            let since = earliest_archived_stamp(&before).unwrap_or(version.stamp);
            version.archive = Some(ArchiveLink::Since(since));
        }
        self.made.insert(blob, version.clone());
        Ok(version)
    }

    /// Returns the versions that a write of `blob` supersedes. Fails if they include a conflict
    /// that this request does not resolve.
    fn superseded(&self, blob: BlobId) -> Result<Record, NoVersion> {
        if let Some((resolved_blob, winner_and_loser)) = &self.resolving
            && *resolved_blob == blob
        {
            return Ok(winner_and_loser.clone());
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

/// Returns the stamp since which the replaced versions of an object have been archived, judging by
/// the object's `record`, or `None` if the record is empty. The next write carries this stamp on as
/// its [`ArchiveLink::Since`].
fn earliest_archived_stamp(record: &Record) -> Option<Stamp> {
    let stamps = record.versions().iter().map(|version| {
        let since = version.archived_since().unwrap_or(Stamp::END);
        // An inserted version that has become current may be older than the first write of its key.
        since.min(version.written())
    });
    stamps.min()
}

/// Checks a write that archives nothing. It must not destroy a locked object, and must not remove
/// versioning or object lock from a bucket that may have objects. A request by GUID could otherwise
/// do that.
pub(super) fn check_replaceable(request: &WriteRequest, before: &Record) -> Result<(), Rejection> {
    for version in before.versions() {
        check_unlocked(version, Clearance::default())?;
    }

    let Some(old) = before.winner().and_then(|winner| winner.content.bucket()) else {
        return Ok(());
    };
    let new = request.content.bucket();
    let keeps_versioning = new.is_some_and(|new| new.config.versioning.is_some());
    let keeps_lock = new.is_some_and(|new| new.config.lock.is_some());
    let drops_versioning = old.config.versioning.is_some() && !keeps_versioning;
    let drops_lock = old.config.lock.is_some() && !keeps_lock;
    if (drops_versioning || drops_lock) && request.condition.empty_bucket().is_none() {
        return Err(Rejection::BucketNotEmpty);
    }
    Ok(())
}

/// Checks that no S3 object lock (a retention period or a legal hold) forbids the destruction of a
/// version. `clearance` gives the time, and says whether the client overrides governance mode.
fn check_unlocked(version: &Version, clearance: Clearance) -> Result<(), Rejection> {
    if let Some(object) = version.object()
        && object.is_locked(clearance)
        && !is_planted(Bug::LockIgnored)
    {
        return Err(Rejection::Locked);
    }
    Ok(())
}

/// Returns a copy of a version's content, with `change` applied to its object if it has one.
fn with_object(version: &Version, change: impl FnOnce(&mut Object)) -> Content {
    let mut content = version.content.clone();
    if let Content::Payload(payload) = &mut content
        && let Some(object) = payload.object_mut()
    {
        change(object);
    }
    content
}

/// Returns the content of `version`, with the S3 object locks of its `sibling` added to its own.
/// The content keeps the stamp of its upload.
fn with_locks_of(version: &Version, sibling: &Version) -> Content {
    with_object(version, |object| {
        object.written = Some(version.written());
        if let Some(sibling) = sibling.object()
            && !is_planted(Bug::LoserLockDropped)
        {
            object.add_locks(sibling);
        }
    })
}
