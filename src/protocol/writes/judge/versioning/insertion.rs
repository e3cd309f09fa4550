//! Inserts the earlier versions that an import copies after the latest one (proposal 0066).
//!
//! 1. An inserted version goes straight into the archive. What its key shows does not change.
//! 2. The stamp of its upload lies strictly between those of its neighbours, because that stamp
//!    sorts a key's versions.

use super::{NoVersion, Versions, check_unlocked, imports, with_object};
use crate::model::error::Rejection;
use crate::model::object::import::Insertion;
use crate::model::object::lock::Clearance;
use crate::model::object::version_id::ObjectVersionId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Content, Payload, Version};
use crate::store::Store;
use crate::wire::WriteRequest;

impl<S: Store> Versions<'_, '_, S> {
    /// Inserts an imported version with that payload into the archive, or a delete marker if
    /// `payload` is `None`.
    pub(super) fn insert(
        &mut self,
        payload: Option<Payload>,
        insertion: Insertion,
    ) -> Result<(), NoVersion> {
        let imported = imports::imported_by(self.request).ok_or(Rejection::NoSuchVersion)?;
        let current = self.current()?;
        let latest = match &current {
            Some(current) => Some(current.clone()),
            None => self.newest_archived()?,
        };

        // The inserted version replaces any version with its id, as happens to the null version.
        // That must be neither the version below which it is inserted, nor the object's latest one.
        let latest_id = latest.and_then(|latest| latest.content.version_id());
        if imported.id == insertion.below || latest_id == Some(imported.id) {
            return Err(Rejection::NoSuchVersion.into());
        }
        let blob = self.place.archived_guid(imported.id);
        if let Some(replaced) = self.archived(blob)? {
            check_unlocked(&replaced, Clearance::default())?;
        }

        let written = self.stamp_for(insertion)?;
        let has_id = imported.id != ObjectVersionId::Null;
        let content = if let Some(mut payload) = payload {
            let object = payload.object_mut().ok_or(Rejection::NoSuchVersion)?;
            object.written = Some(written);
            object.has_id = has_id;
            object.is_archived = true;
            Content::Payload(payload)
        } else {
            self.delete_marker(written, has_id, Some(imported))
        };
        self.write(blob, content)?;

        // Writing the key's record again makes later requests wait until the store's index has the
        // new version.
        let key = self.request.id.blob;
        if let Some(current) = current {
            let content = with_object(&current, |object| object.written = Some(current.written()));
            self.rewrite(key, &current, content)?;
        } else {
            self.write(key, Content::Tombstone)?;
        }
        Ok(())
    }

    /// Returns a stamp that sorts an inserted version between its two neighbours.
    fn stamp_for(&self, insertion: Insertion) -> Result<Stamp, NoVersion> {
        let (_, newer) = self.find(Some(insertion.below))?;
        let older = self.archived_before(newer.written())?;
        let older_stamp = older.as_ref().map(Version::written).unwrap_or_default();
        let stamp = insertion.stamp_between(older_stamp, newer.written());
        Ok(stamp.ok_or(Rejection::NoSuchVersion)?)
    }
}

/// Returns the stamp that a request's write over `before` must exceed. That is zero, unless an
/// import adds an object's latest version: it leaves a gap of stamps below that version, into which
/// it can insert earlier ones.
pub(super) fn least_stamp(request: &WriteRequest, before: &Record) -> Stamp {
    let imports_latest =
        imports::imported_by(request).is_some() && imports::insertion_of(request).is_none();
    if !imports_latest {
        return Stamp::default();
    }
    let Stamp(greatest) = before.join().greatest();
    Stamp(greatest.saturating_add(Insertion::ROOM))
}
