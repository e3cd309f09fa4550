//! Keeps an import from undoing what clients have done (proposal 0066).
//!
//! 1. Every version that an import writes has a mark, also a tombstone. No other version has.
//! 2. An import is rejected if the record of its key, or the archived record of its version, has a
//!    version without the mark. A tombstone from an earlier bucket of the same name does not count.
//! 3. While an import runs, a client's delete leaves a tombstone even if the key has not arrived
//!    yet.
//! 4. No version id is imported twice, and nothing is imported after the import has ended.

use std::collections::BTreeMap;

use super::{Judge, NoVersion, Place, action_of};
use crate::model::bucket::BucketSettings;
use crate::model::condition::Cause;
use crate::model::error::{Rejection, StoreError};
use crate::model::ids::BlobId;
use crate::model::object::edit::EditKind;
use crate::model::object::import::{Imported, Insertion};
use crate::model::object::version_id::ObjectVersionId;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// Returns the identity of the version or delete marker that a request imports, if it imports one.
pub(super) fn imported_by(request: &WriteRequest) -> Option<Imported> {
    if !is_import(request) {
        return None;
    }
    if let Some(EditKind::ImportMarker(marker)) = action_of(request) {
        return Some(*marker);
    }
    request.content.imported()
}

/// Returns where a request inserts an earlier version of its key, if it does that.
pub(super) fn insertion_of(request: &WriteRequest) -> Option<Insertion> {
    if let Some(Cause::Import(insertion)) = request.cause {
        insertion
    } else {
        None
    }
}

/// Marks new versions as written by an import if the request is one, and clears the mark otherwise.
pub(super) fn mark(request: &WriteRequest, new_versions: &mut BTreeMap<BlobId, Version>) {
    for version in new_versions.values_mut() {
        let keeps_old_mark = is_planted(Bug::ImportMarkKept) && version.is_by_import();
        version.set_by_import(is_import(request) || keeps_old_mark);
    }
}

fn is_import(request: &WriteRequest) -> bool {
    matches!(request.cause, Some(Cause::Import(_)))
}

/// Returns the id of the existing version that a request changes or destroys, if it names one.
fn edited_by(request: &WriteRequest) -> Option<ObjectVersionId> {
    match request.edit.as_ref()?.action {
        EditKind::Destroy(id) => Some(id),
        EditKind::Annotate { version, .. } => version,
        EditKind::Mark | EditKind::ImportMarker(_) | EditKind::Revert(_) | EditKind::Resolve(_) => {
            None
        }
    }
}

/// Returns whether a version is a tombstone from an earlier bucket of the same name.
fn is_of_earlier_bucket(version: &Version, settings: &BucketSettings) -> bool {
    let predates_bucket = settings
        .created
        .is_some_and(|created| version.stamp.wall() < created);
    version.content.is_tombstone() && predates_bucket
}

impl Judge {
    /// Checks that an import's write comes while the import runs, repeats no version id, and
    /// replaces nothing that a client has written. Other requests always pass. `before` is the
    /// record of the key.
    pub(super) fn check_import(
        &self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        place: Place<'_>,
        settings: Option<&BucketSettings>,
        before: &Record,
    ) -> Result<(), NoVersion> {
        if !is_import(request) {
            return Ok(());
        }
        let rejection = Rejection::Unexpected(before.winning_hash());
        let Some(settings) = settings.filter(|settings| settings.config.is_importing()) else {
            return Err(rejection.into());
        };

        let new_id = imported_by(request)
            .map(|imported| imported.id)
            .filter(|id| *id != ObjectVersionId::Null);
        let needs_versioning = new_id.is_some() || insertion_of(request).is_some();
        if needs_versioning && settings.config.versioning.is_none() {
            return Err(Rejection::NoSuchVersion.into());
        }

        // The write affects the key's record, and the archived record of the version that it names.
        let version_id = new_id
            .or(edited_by(request))
            .unwrap_or(ObjectVersionId::Null);
        let mut archived = self.latest_record(cx, request, place.archived_guid(version_id))?;
        if is_planted(Bug::ImportRevives) {
            archived = Record::default();
        }
        for version in before.versions().iter().chain(archived.versions()) {
            let is_duplicate = new_id.is_some() && version.content.version_id() == new_id;
            let is_by_client = !version.is_by_import() && !is_of_earlier_bucket(version, settings);
            if is_duplicate || is_by_client {
                return Err(rejection.into());
            }
        }
        Ok(())
    }

    /// Returns whether a client deletes a key that a running import has not brought yet. Such a
    /// delete leaves a tombstone, so that the import cannot bring the key later.
    pub(super) fn is_early_delete(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<bool, StoreError> {
        let is_clients_delete = request.content.is_tombstone() && !is_import(request);
        if !is_clients_delete || before.is_live() || is_planted(Bug::EarlyDeleteForgotten) {
            return Ok(false);
        }
        let Some(settings_id) = request.bucket else {
            return Ok(false);
        };
        let settings = self.settings(cx, request, settings_id)?;
        Ok(settings.is_some_and(|settings| settings.config.is_importing()))
    }
}
