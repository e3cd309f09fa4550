//! Edits: the writes of an object that bring no bytes, and whose result depends on the versions of
//! its key.

use serde::{Deserialize, Serialize};

use super::import::Imported;
use super::lock::{Clearance, Retention};
use super::version_id::ObjectVersionId;
use super::{Acl, Tags};
use crate::error::Rejection;
use crate::planted::{Bug, is_planted};
use crate::record::json;
use crate::version::{Payload, Version};

/// A change of the versions of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// The name of the bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The change.
    pub action: EditKind,
    /// The time and the rights by which locks are judged.
    pub clearance: Clearance,
}

/// What an [`Edit`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum EditKind {
    /// Adds a delete marker, even if the key is deleted already.
    Mark,
    /// Adds a delete marker with the id and the date that it has at another server.
    ImportMarker(Imported),
    /// Removes that version or marker for good.
    Destroy(ObjectVersionId),
    /// Adds a version with the content of that one.
    Revert(ObjectVersionId),
    /// Changes one field of a version.
    Annotate {
        /// The version; `None` for the current one.
        version: Option<ObjectVersionId>,
        /// The field and its new value.
        annotation: Annotation,
    },
    /// Waits until the leader has archived the losers ([`super::archive::loser`]) in the
    /// record of the key, or in the archived record with that id. Then it fails with
    /// [`Rejection::NoSuchVersion`], because none is left.
    Resolve(Option<ObjectVersionId>),
}

/// The fields of an object that can change after its upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Annotation {
    /// Sets the ACL.
    Acl(Acl),
    /// Replaces all tags.
    Tags(Tags),
    /// Sets or removes the retention.
    Retention(Option<Retention>),
    /// Turns the legal hold on or off.
    LegalHold(bool),
}

impl Edit {
    /// Changes the ACL, the tags or a lock of the object in `version`, and returns the new payload.
    /// Fails unless this edit is an [`EditKind::Annotate`], or if the present retention forbids the
    /// change.
    pub fn annotated(&self, version: &Version) -> Result<Payload, Rejection> {
        let EditKind::Annotate { annotation, .. } = &self.action else {
            return Err(Rejection::NoSuchVersion);
        };
        let old_payload = version.content.payload().ok_or(Rejection::NoSuchVersion)?;
        let mut payload = old_payload.clone();
        let object = payload.object_mut().ok_or(Rejection::NoSuchVersion)?;

        match annotation {
            Annotation::Acl(acl) => object.acl = Some(*acl),
            Annotation::Tags(tags) => object.tags = tags.clone(),
            Annotation::Retention(new) => {
                if let Some(old) = object.retention
                    && !old.may_become(*new, self.clearance)
                    && !is_planted(Bug::LockIgnored)
                {
                    return Err(Rejection::Locked);
                }
                object.retention = *new;
            }
            Annotation::LegalHold(is_on) => object.legal_hold = Some(*is_on),
        }

        // The record gets a new stamp, so the object must remember the stamp of its upload.
        object.written = Some(version.written());
        Ok(payload)
    }

    /// Returns an upper bound on the size of this edit as JSON, in bytes.
    pub fn weight(&self) -> usize {
        256 + json::size(self)
    }
}
