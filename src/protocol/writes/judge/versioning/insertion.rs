//! Inserts the earlier versions that an import copies after the latest one (proposal 0066).
//!
//! 1. An inserted version goes straight into the archive. What its key shows does not change.
//! 2. The stamp of its upload lies strictly between those of its neighbours, because that stamp
//!    sorts a key's versions.

use super::{Stop, Versions, check_unlocked, imports, with_object};
use crate::model::condition::Rejection;
use crate::model::object::archive::{DeleteMarker, ObjectVersionId};
use crate::model::object::import::Insertion;
use crate::model::object::lock::Clearance;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Content, Payload};
use crate::store::Store;
use crate::wire::WriteRequest;

impl<S: Store> Versions<'_, '_, S> {
    /// Inserts a version with that payload, or a delete marker.
    pub(super) fn insert(
        &mut self,
        payload: Option<Payload>,
        insertion: Insertion,
    ) -> Result<(), Stop> {
        let imported = imports::imported_by(self.request).ok_or(Rejection::NoSuchVersion)?;
        let current = self.current()?;
        let latest = if current.is_some() {
            current.clone()
        } else {
            self.newest_archived()?
        };
        // A null version replaces the old one, which must be neither its neighbour nor what the key
        // shows.
        if imported.id == insertion.below
            || latest.is_some_and(|latest| latest.content.version_id() == Some(imported.id))
        {
            return Err(Rejection::NoSuchVersion.into());
        }
        let blob = self.id_of(imported.id);
        if let Some(replaced) = self.archived(blob)? {
            check_unlocked(&replaced, Clearance::default())?;
        }

        let (_, newer) = self.find(Some(insertion.below))?;
        let older = self
            .archived_before(newer.written())?
            .map(|older| older.written())
            .unwrap_or_default();
        let written = insertion
            .stamp_between(older, newer.written())
            .ok_or(Rejection::NoSuchVersion)?;
        let has_id = imported.id != ObjectVersionId::Null;
        let content = if let Some(mut payload) = payload {
            let object = payload.object_mut().ok_or(Rejection::NoSuchVersion)?;
            object.written = Some(written);
            object.has_id = has_id;
            object.is_archived = true;
            Content::Payload(payload)
        } else {
            let marker = DeleteMarker {
                bucket: self.bucket.to_owned(),
                key: self.key.to_owned(),
                written,
                has_id,
                imported: Some(imported),
            };
            Content::DeleteMarker(marker.into())
        };
        self.write(blob, content)?;

        // Writing the key's record again makes later requests wait until the store's index has the
        // new version.
        let key = self.request.id.blob;
        match current {
            Some(current) => self.rewrite(
                key,
                &current,
                with_object(&current, |object| object.written = Some(current.written())),
            ),
            None => self.write(key, Content::Tombstone).map(drop),
        }
    }
}

/// The stamp that a request's write over `before` must exceed, so that an import can insert
/// versions between the two.
pub(super) fn least_stamp(request: &WriteRequest, before: &Record) -> Stamp {
    let adds_latest =
        imports::imported_by(request).is_some() && imports::insertion_of(request).is_none();
    if adds_latest {
        Stamp(before.join().greatest().0.saturating_add(Insertion::ROOM))
    } else {
        Stamp::default()
    }
}
