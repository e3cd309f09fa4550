//! Judges edits, and the writes into buckets with versioning. One request may change the record of its key and up to
//! two archived records ([`crate::model::object::archive`]).
//!
//! 1. A current version is archived when it is replaced. Only the null version of a suspended bucket is destroyed
//!    instead.
//! 2. A locked version is never destroyed.
//! 3. When the latest version or marker is destroyed, the next one becomes current.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Judge;
use crate::model::condition::Rejection;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash};
use crate::model::object::Object;
use crate::model::object::archive::{
    ARCHIVE_OF, ARCHIVED, ARCHIVED_SINCE, HAS_ID, MARKER, ObjectVersionId, VERSIONING, Versioning, WRITTEN,
};
use crate::model::object::edit::{Action, Edit};
use crate::model::object::lock::{Clearance, LOCK, LockSettings, RETENTION};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::version::{Content, Payload, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// SHA-256 of no bytes.
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Why a request makes no version.
pub(super) enum Stop {
    Rejected(Rejection),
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
    /// The bucket and the key.
    pub(super) name: Object,
    pub(super) settings: Record,
    /// The record of the key before the request.
    pub(super) before: &'a Record,
    /// The new versions, unsigned.
    pub(super) made: BTreeMap<BlobId, Version>,
}

impl<S: Store> Versions<'_, '_, S> {
    /// Makes the versions of the request. There is at least one.
    pub(super) fn judge(mut self) -> Result<BTreeMap<BlobId, Version>, Stop> {
        let request = self.request;
        match request.edit.as_deref() {
            None => {
                request.condition.judge(request.id.blob, self.before, &request.content)?;
                self.add(request.content.payload().cloned())?;
            }
            Some(edit) => self.edit(edit)?,
        }
        let key = self.made.get(&request.id.blob).or(self.before.winner()).map(|version| version.stamp).unwrap_or_default();
        for (blob, version) in &mut self.made {
            version.content.fits(*blob).map_err(|_| Rejection::MetadataTooLarge)?;
            version.more.extend((*blob != request.id.blob).then(|| (ARCHIVE_OF.to_owned(), format!("{} {key}", request.id.blob))));
        }
        Ok(self.made)
    }

    fn edit(&mut self, edit: &Edit) -> Result<(), Stop> {
        let check = |record: &Record| self.request.condition.check(record, &Content::Tombstone);
        match edit.action {
            Action::Mark | Action::Revert(_) if Versioning::of(&self.settings).is_none() => Err(Rejection::NoSuchVersion.into()),
            Action::Mark => check(self.before).map_err(Stop::from).and_then(|()| self.add(None)),
            Action::Revert(id) => {
                check(self.before)?;
                let (_, source) = self.find(Some(id))?;
                let payload = source.content.payload().filter(|_| source.object().is_some_and(|object| !object.is_marker()));
                self.add(Some(payload.ok_or(Rejection::NoSuchVersion)?.as_new_version()))
            }
            Action::Destroy(id) => {
                let (blob, version) = self.find(Some(id))?;
                check(&vec![version.clone()].into())?;
                self.destroy(blob, &version, edit.clearance)
            }
            Action::Annotate { version, .. } => {
                let (blob, version) = self.find(version)?;
                check(&vec![version.clone()].into())?;
                self.write(blob, Some(edit.annotated(&version)?)).map(drop)
            }
        }
    }

    /// Adds a version with that payload, or a delete marker.
    fn add(&mut self, payload: Option<Payload>) -> Result<(), Stop> {
        let (key, is_enabled) = (self.request.id.blob, Versioning::of(&self.settings) == Some(Versioning::Enabled));
        let default = LockSettings::of(&self.settings).and_then(|lock| lock.retention(self.cx.now.wall));
        let mut version = self.write(key, payload.clone())?;
        let identify = |object: &mut Object| {
            object.forget_version();
            object.system_metadata.insert(WRITTEN.to_owned(), version.stamp.to_string());
            object.system_metadata.extend(is_enabled.then(|| (HAS_ID.to_owned(), String::new())));
        };
        let marker = payload.is_none().then(|| with(with(self.empty_payload(), identify), |object| flag(object, MARKER)));
        let payload = payload.map(|payload| with(payload, identify)).map(|payload| {
            with(payload, |object| {
                default
                    .into_iter()
                    .for_each(|default| _ = object.system_metadata.entry(RETENTION.to_owned()).or_insert(default.to_string()));
            })
        });
        version.content = payload.into();
        self.made.insert(key, version);

        if let Some(current) = self.current().filter(|_| !is_planted(Bug::VersionNotArchived)) {
            let dated = |object: &mut Object| drop(object.system_metadata.insert(WRITTEN.to_owned(), current.written().to_string()));
            current.content.payload().map(|payload| self.archive(with(payload.clone(), dated))).transpose()?;
        }
        if !is_enabled && let Some(null) = self.archived(self.id_of(ObjectVersionId::Null))? {
            check_unlocked(&null, Clearance::default())?;
            self.write(self.id_of(ObjectVersionId::Null), None)?;
        }
        marker.map_or(Ok(()), |marker| self.archive(marker))
    }

    fn destroy(&mut self, blob: BlobId, version: &Version, clearance: Clearance) -> Result<(), Stop> {
        check_unlocked(version, clearance)?;
        let key = self.request.id.blob;
        if Versioning::of(&self.settings).is_some() {
            self.write(self.id_of(version.object().map_or(ObjectVersionId::Null, Object::version_id)), None)?;
        }
        if blob != key && self.current().is_some() {
            return Ok(());
        }
        let next = self.newest_archived()?.filter(|next| next.object().is_some_and(|object| !object.is_marker()));
        let next =
            next.and_then(|next| Some(with(next.content.payload()?.clone(), |object| drop(object.system_metadata.remove(ARCHIVED)))));
        if blob == key || next.is_some() {
            self.write(key, next)?;
        }
        Ok(())
    }

    fn current(&self) -> Option<Version> {
        self.before.winner().filter(|winner| winner.object().is_some()).cloned()
    }

    fn id_of(&self, id: ObjectVersionId) -> BlobId {
        BlobId::of_archived(self.owner, &self.name.bucket, &self.name.key, id)
    }

    /// The version with that id, or the current one, and the GUID of its record.
    fn find(&self, id: Option<ObjectVersionId>) -> Result<(BlobId, Version), Stop> {
        if let Some(current) = self.current().filter(|current| id.is_none() || current.object().map(Object::version_id) == id) {
            return Ok((self.request.id.blob, current));
        }
        let blob = self.id_of(id.ok_or(Rejection::Unknown)?);
        Ok((blob, self.archived(blob)?.ok_or(Rejection::NoSuchVersion)?))
    }

    fn record(&self, blob: BlobId) -> Result<Record, StoreError> {
        Ok(self.judge.latest(self.request, blob, self.cx.records.record(self.cx.records.key(blob))?))
    }

    /// The live version of an archived record, as this request has left it so far.
    fn archived(&self, blob: BlobId) -> Result<Option<Version>, StoreError> {
        let version = match self.made.get(&blob) {
            Some(version) => Some(version.clone()),
            None => self.record(blob)?.winner().cloned(),
        };
        Ok(version.filter(|version| version.object().is_some()))
    }

    /// The store's index may still list destroyed versions, but it lacks none: see [`Judge::must_wait`].
    fn newest_archived(&self) -> Result<Option<Version>, StoreError> {
        let mut limit = 2;
        loop {
            let listed = self.cx.records.store().archived(self.owner, &self.name.bucket, &self.name.key, limit)?;
            let found = listed.iter().find_map(|id| self.archived(self.id_of(*id)).transpose()).transpose()?;
            if found.is_some() || listed.len() < limit {
                return Ok(found);
            }
            limit *= 4;
        }
    }

    fn archive(&mut self, payload: Payload) -> Result<(), Stop> {
        let blob = self.id_of(payload.object.as_deref().map_or(ObjectVersionId::Null, Object::version_id));
        self.write(blob, Some(with(payload, |object| flag(object, ARCHIVED)))).map(drop)
    }

    /// Makes the next version of a record. It replaces one that this request has made before.
    fn write(&mut self, blob: BlobId, payload: Option<Payload>) -> Result<Version, Stop> {
        let is_key = blob == self.request.id.blob;
        let before = if is_key { self.before.clone() } else { self.record(blob)? };
        let mut version = self.judge.new_version(self.cx, payload.into(), &before)?;
        if is_key && Versioning::of(&self.settings).is_some() {
            let earlier = before.winner().map(|winner| winner.more.get(ARCHIVED_SINCE).cloned().unwrap_or(winner.written().to_string()));
            version.more.insert(ARCHIVED_SINCE.to_owned(), earlier.unwrap_or(version.stamp.to_string()));
        }
        self.made.insert(blob, version.clone());
        Ok(version)
    }

    /// A payload without bytes. Every node can serve it, because the settings of the bucket have the same.
    fn empty_payload(&self) -> Payload {
        let (hash, sha256) = (ContentHash::of(&[]), EMPTY_SHA256.parse().expect("this is a digest"));
        Payload {
            hash,
            sha256,
            size: 0,
            media_type: String::new(),
            file_name: None,
            object: Some(self.name.clone().into()),
            is_public: false,
        }
    }
}

/// Checks a write that keeps no version. It must not destroy a locked object, or take the protection of versioning or
/// locks from a bucket that has objects. A request by GUID could otherwise do that.
pub(super) fn check_replaceable(request: &WriteRequest, before: &Record) -> Result<(), Rejection> {
    before.versions().iter().try_for_each(|version| check_unlocked(version, Clearance::default()))?;
    let new = request.content.payload().and_then(|payload| payload.object.as_deref());
    let has = |object: &Object, name| object.system_metadata.contains_key(name);
    let drops =
        |name| before.winner().and_then(Version::object).is_some_and(|old| has(old, name)) && !new.is_some_and(|new| has(new, name));
    if (drops(VERSIONING) || drops(LOCK)) && request.condition.empty_bucket().is_none() { Err(Rejection::BucketNotEmpty) } else { Ok(()) }
}

fn check_unlocked(version: &Version, clearance: Clearance) -> Result<(), Rejection> {
    let is_locked = version.object().is_some_and(|object| object.is_locked(clearance)) && !is_planted(Bug::LockIgnored);
    if is_locked { Err(Rejection::Locked) } else { Ok(()) }
}

fn with(mut payload: Payload, change: impl FnOnce(&mut Object)) -> Payload {
    payload.object.as_mut().map(Arc::make_mut).map(change);
    payload
}

fn flag(object: &mut Object, name: &str) {
    object.system_metadata.insert(name.to_owned(), String::new());
}
