//! Object versioning: how the earlier versions of a key are stored (proposal 0048).
//!
//! The record of a key has its current version. Every other version, and every delete marker, is an
//! **archived** object: an ordinary record whose GUID is a hash of the key and the version's id. So
//! placement, repair and quotas treat it like any object.
//!
//! 1. The write that replaces a current version archives it in the same slot of the log.
//! 2. A key whose latest version is a delete marker has a tombstone, so reads and lists need no
//!    rule for markers.
//! 3. A version that becomes current again stays in the archive too. Readers ignore that duplicate.
//! 4. Anti-entropy may bring a node the two records of such a write in either order. So a store
//!    keeps the bytes of a replaced version until it has the archived record
//!    ([`crate::layout::retention::wait`]).

use serde::{Deserialize, Serialize};

use super::Object;
use super::import::Imported;
use super::version_id::ObjectVersionId;
use crate::ids::BlobId;
use crate::is_default;
use crate::owner::OwnerId;
use crate::record::Record;
use crate::stamp::Stamp;
use crate::version::{Content, Payload, Version};

/// Whether a bucket keeps versions. A bucket that has once done so can only be suspended, as in S3.
/// The state that keeps more is the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Versioning {
    /// Every write replaces the null version. Other versions stay.
    Suspended,
    /// Every write adds a version with an id of its own.
    Enabled,
}

/// A delete among the versions of a key. It is always archived.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteMarker {
    /// The name of its bucket.
    pub bucket: String,
    /// The marker's key.
    pub key: String,
    /// The stamp of the delete.
    pub written: Stamp,
    /// Whether that stamp is also its id. Otherwise it is the null version.
    pub has_id: bool,
    /// The version id and the date at the other server, if the marker was imported.
    #[serde(default, skip_serializing_if = "is_default")]
    pub imported: Option<Imported>,
}

/// Connects the record of a key and its archived records, so that a store knows when it may release
/// bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ArchiveLink {
    /// In the record of a key: every version that was written since this stamp is archived when it
    /// is replaced.
    Since(Stamp),
    /// In an archived record.
    Of {
        /// The GUID of its key.
        key: BlobId,
        /// The stamp of that key's record at the time.
        stamp: Stamp,
    },
}

impl Versioning {
    /// Returns this state's name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "Enabled",
            Self::Suspended => "Suspended",
        }
    }

    /// Parses the name of a state in S3.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Enabled, Self::Suspended]
            .into_iter()
            .find(|state| state.name() == name)
    }
}

/// Returns the id of a version: its id at the server that it was `imported` from, or else its
/// `stamp`. A version with neither is the null version.
fn id_of(imported: Option<Imported>, stamp: Option<Stamp>) -> ObjectVersionId {
    // The imported id `null` is skipped. Such a version gets a `stamp` as its id if it loses a
    // conflict, like any other null version.
    if let Some(imported) = imported
        && imported.id != ObjectVersionId::Null
    {
        return imported.id;
    }
    stamp.map_or(ObjectVersionId::Null, ObjectVersionId::Stamp)
}

impl Object {
    /// Returns the id of this version.
    pub fn version_id(&self) -> ObjectVersionId {
        id_of(self.imported, self.written.filter(|_| self.has_id))
    }

    /// Clears the fields that make this object a particular version, so that it can describe a new
    /// one.
    pub fn forget_version(&mut self) {
        self.written = None;
        self.has_id = false;
        self.imported = None;
        self.is_archived = false;
    }
}

impl DeleteMarker {
    /// Returns this marker's id.
    pub fn version_id(&self) -> ObjectVersionId {
        id_of(self.imported, self.has_id.then_some(self.written))
    }
}

impl Payload {
    /// Returns a copy of this payload for a new version: without the version id and the locks.
    #[must_use]
    pub fn as_new_version(&self) -> Self {
        let mut payload = self.clone();
        if let Some(object) = payload.object_mut() {
            object.forget_version();
            object.retention = None;
            object.legal_hold = None;
        }
        payload
    }
}

impl Version {
    /// Returns the stamp with which this version's content was uploaded. A later change of an
    /// object's tags or locks does not alter it.
    pub fn written(&self) -> Stamp {
        if let Content::DeleteMarker(marker) = &self.content {
            return marker.written;
        }
        self.object()
            .and_then(|object| object.written)
            .unwrap_or(self.stamp)
    }

    /// Returns the stamp since which versioning has preserved (archived) the replaced versions of
    /// this object key, or `None` if this version does not say. See [`ArchiveLink::Since`].
    pub fn archived_since(&self) -> Option<Stamp> {
        if let Some(ArchiveLink::Since(stamp)) = self.archive {
            Some(stamp)
        } else {
            None
        }
    }
}

impl BlobId {
    /// Returns the GUID of an archived version of a key. No key contains a zero byte, so this is
    /// the GUID of no key.
    pub fn of_archived(owner: OwnerId, bucket: &str, key: &str, id: ObjectVersionId) -> Self {
        Self::of_key(owner, bucket, &format!("{key}\0{id}"))
    }
}

/// Returns the first version in `record` that has lost to a concurrent write and may need to be
/// archived. That is either an object, or a delete in a bucket with versioning that has lost to an
/// object.
pub fn loser(record: &Record) -> Option<&Version> {
    let (winner, losers) = record.versions().split_first()?;
    losers.iter().find(|version| {
        let is_object = version.object().is_some();
        let is_versioned = version.archived_since().is_some();
        is_object || (is_versioned && winner.object().is_some())
    })
}

/// Returns whether `record` has a [`loser`], and was written while its bucket had versioning.
pub fn needs_resolution(record: &Record) -> bool {
    let mut versions = record.versions().iter();
    loser(record).is_some() && versions.any(|version| version.archive.is_some())
}

/// Returns the GUID of the object whose earlier version the record `archived` preserves, and the
/// stamp that the object's own record had when `archived` was written. Returns `None` if the record
/// is not such an archived version.
pub fn key_of(archived: &Record) -> Option<(BlobId, Stamp)> {
    if let Some(ArchiveLink::Of { key, stamp }) = archived.winner()?.archive {
        Some((key, stamp))
    } else {
        None
    }
}
