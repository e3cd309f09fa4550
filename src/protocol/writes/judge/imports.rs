//! Keeps an import from undoing what clients have done (proposal 0066).
//!
//! 1. Every version that an import writes has a mark, also a tombstone. No other version has.
//! 2. An import is rejected if the record of its key, or the archived record of its version, has a
//!    version without the mark. A tombstone from an earlier bucket of the same name does not count.
//! 3. While an import runs, a client's delete leaves a tombstone even if the key has not arrived
//!    yet.
//! 4. No version id is imported twice, and nothing is imported after the import has ended.

use std::collections::BTreeMap;

use super::Judge;
use super::versioning::Stop;
use crate::model::bucket::BucketSettings;
use crate::model::condition::{Cause, Rejection};
use crate::model::error::StoreError;
use crate::model::ids::BlobId;
use crate::model::object::archive::ObjectVersionId;
use crate::model::object::edit::Action;
use crate::model::object::import::{Imported, Insertion};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// The identity of the version or the marker that a request imports, if it does.
pub(super) fn imported_by(request: &WriteRequest) -> Option<Imported> {
    let action = request.edit.as_ref().map(|edit| &edit.action);
    let imported = if let Some(Action::ImportMarker(marker)) = action {
        Some(*marker)
    } else {
        request.content.imported()
    };
    imported.filter(|_| is_import(request))
}

/// Where a request inserts an earlier version, if it does.
pub(super) fn insertion_of(request: &WriteRequest) -> Option<Insertion> {
    if let Some(Cause::Import(insertion)) = request.cause {
        insertion
    } else {
        None
    }
}

pub(super) fn mark(request: &WriteRequest, made: &mut BTreeMap<BlobId, Version>) {
    for version in made.values_mut() {
        version.set_by_import(
            is_import(request) || is_planted(Bug::ImportMarkKept) && version.is_by_import(),
        );
    }
}

fn is_import(request: &WriteRequest) -> bool {
    matches!(request.cause, Some(Cause::Import(_)))
}

/// The existing version that a request changes or destroys.
fn edited_by(request: &WriteRequest) -> Option<ObjectVersionId> {
    match request.edit.as_ref()?.action {
        Action::Destroy(id) => Some(id),
        Action::Annotate { version, .. } => version,
        Action::Mark | Action::ImportMarker(_) | Action::Revert(_) | Action::Resolve(_) => None,
    }
}

impl Judge {
    /// Checks rules 2 and 4. `before` is the record of the key.
    pub(super) fn check_import(
        &self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        (owner, bucket, key): (OwnerId, &str, &str),
        settings: Option<&BucketSettings>,
        before: &Record,
    ) -> Result<(), Stop> {
        if !is_import(request) {
            return Ok(());
        }
        let rejection = Rejection::Unexpected(before.winning_hash());
        let settings = settings
            .filter(|settings| settings.config.is_importing())
            .ok_or(rejection)?;
        let new_id = imported_by(request)
            .map(|imported| imported.id)
            .filter(|id| *id != ObjectVersionId::Null);
        if (new_id.is_some() || insertion_of(request).is_some())
            && settings.config.versioning.is_none()
        {
            return Err(Rejection::NoSuchVersion.into());
        }
        let blob = BlobId::of_archived(
            owner,
            bucket,
            key,
            new_id
                .or(edited_by(request))
                .unwrap_or(ObjectVersionId::Null),
        );
        let archived = self.latest(request, blob, cx.records.record(cx.records.key(blob))?);
        for version in before.versions().iter().chain(
            archived
                .versions()
                .iter()
                .filter(|_| !is_planted(Bug::ImportRevives)),
        ) {
            let is_of_earlier_bucket =
                version.content.is_tombstone() && Some(version.stamp.wall()) < settings.created;
            let is_duplicate = new_id.is_some() && version.content.version_id() == new_id;
            if is_duplicate || !version.is_by_import() && !is_of_earlier_bucket {
                return Err(rejection.into());
            }
        }
        Ok(())
    }

    /// Whether rule 3 applies.
    pub(super) fn is_early_delete(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<bool, StoreError> {
        let finds_nothing =
            request.content.is_tombstone() && !before.is_live() && !is_import(request);
        let Some(bucket) = request
            .bucket
            .filter(|_| finds_nothing && !is_planted(Bug::EarlyDeleteForgotten))
        else {
            return Ok(false);
        };
        Ok(self
            .settings(cx, request, bucket)?
            .is_some_and(|settings| settings.config.is_importing()))
    }
}
