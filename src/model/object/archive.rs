//! Object versioning: how the earlier versions of a key are stored (proposal 0048).
//!
//! The record of a key has its current version. Every other version, and every delete marker, is an **archived**
//! object: an ordinary record whose GUID is a hash of the key and the version's id. So placement, repair and quotas
//! treat it like any object.
//!
//! 1. The write that replaces a current version archives it in the same slot of the log.
//! 2. A key whose latest version is a delete marker has a tombstone, so reads and lists need no rule for markers.
//! 3. A version that becomes current again stays in the archive too. Readers ignore that duplicate.
//! 4. Anti-entropy may bring a node the two records of such a write in either order. So a store keeps the bytes of a
//!    replaced version until it has the archived record ([`awaited`]).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::Object;
use super::lock::{LEGAL_HOLD, RETENTION};
use crate::ids::{BlobId, ContentHash, NameError};
use crate::owner::OwnerId;
use crate::planted::{Bug, is_planted};
use crate::record::Record;
use crate::stamp::Stamp;
use crate::text_serde;
use crate::version::{Payload, Version};

/// The entry of a bucket's settings that has its [`Versioning`].
pub const VERSIONING: &str = "versioning";
/// In [`Object::system_metadata`]: the stamp of the upload, if that may differ from the stamp of the record.
pub const WRITTEN: &str = "written";
/// In [`Object::system_metadata`]: [`WRITTEN`] is also the id of the version. Otherwise it is the null version.
pub const HAS_ID: &str = "has-id";
/// In [`Object::system_metadata`]: the object is archived.
pub const ARCHIVED: &str = "archived";
/// In [`Object::system_metadata`]: the archived object is a delete marker.
pub const MARKER: &str = "marker";
/// In [`Version::more`] of a key: every version that was written since this stamp is archived when it is replaced.
pub const ARCHIVED_SINCE: &str = "archived-since";
/// In [`Version::more`] of an archived object: the GUID of its key, and the stamp of that key's record at the time.
pub const ARCHIVE_OF: &str = "archive-of";

/// Whether a bucket keeps versions. A bucket that has once done so can only be suspended, as in S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    /// Every write adds a version with an id of its own.
    Enabled,
    /// Every write replaces the null version. Other versions stay.
    Suspended,
}

/// The id of a version of an object: `null`, or 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectVersionId {
    /// The one version of a key that was written while versioning was off or suspended.
    Null,
    /// The stamp of the write.
    Stamp(Stamp),
}

impl Versioning {
    /// Its name in S3, and in the settings of a bucket.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "Enabled",
            Self::Suspended => "Suspended",
        }
    }

    /// The state of that name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Enabled, Self::Suspended].into_iter().find(|state| state.name() == name)
    }

    /// The state in a record of a bucket's settings. Among concurrent versions, the one that keeps more applies.
    pub fn of(settings: &Record) -> Option<Self> {
        let states = settings.payloads().filter_map(|payload| Self::named(payload.object.as_ref()?.system_metadata.get(VERSIONING)?));
        states.min_by_key(|state| *state == Self::Suspended).filter(|_| settings.winning_hash().is_some())
    }
}

impl fmt::Display for ObjectVersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Stamp(stamp) = self { stamp.fmt(f) } else { f.write_str("null") }
    }
}

impl FromStr for ObjectVersionId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let bad = |_| NameError::new(text, "a version id: null, or 16 hexadecimal digits");
        if text == "null" { Ok(Self::Null) } else { text.parse().map(Self::Stamp).map_err(bad) }
    }
}

text_serde!(ObjectVersionId);

impl Object {
    /// The id of this version.
    pub fn version_id(&self) -> ObjectVersionId {
        self.written().filter(|_| self.system_metadata.contains_key(HAS_ID)).map_or(ObjectVersionId::Null, ObjectVersionId::Stamp)
    }

    /// When it was uploaded, unless the stamp of its record tells that.
    pub fn written(&self) -> Option<Stamp> {
        self.system_metadata.get(WRITTEN)?.parse().ok()
    }

    /// Whether it is an earlier version of its key, or a delete marker.
    pub fn is_archived(&self) -> bool {
        self.system_metadata.contains_key(ARCHIVED)
    }

    /// Whether it is a delete marker.
    pub fn is_marker(&self) -> bool {
        self.system_metadata.contains_key(MARKER)
    }

    /// Removes what makes it a particular version, so that it can describe a new one.
    pub fn forget_version(&mut self) {
        self.system_metadata.retain(|name, _| ![WRITTEN, HAS_ID, ARCHIVED, MARKER].contains(&name.as_str()));
    }
}

impl Payload {
    /// The payload of a new version with the same content. It has neither the id nor the locks of this one.
    #[must_use]
    pub fn as_new_version(&self) -> Self {
        let mut payload = self.clone();
        if let Some(object) = payload.object.as_mut().map(Arc::make_mut) {
            object.forget_version();
            object.system_metadata.retain(|name, _| name != RETENTION && name != LEGAL_HOLD);
        }
        payload
    }
}

impl Version {
    /// Its object, if it has one.
    pub fn object(&self) -> Option<&Object> {
        self.content.payload()?.object.as_deref()
    }

    /// When its content was uploaded. A change of an object's tags or lock does not count.
    pub fn written(&self) -> Stamp {
        self.object().and_then(Object::written).unwrap_or(self.stamp)
    }
}

impl BlobId {
    /// The GUID of an archived version of a key. No key contains a zero byte, so this is the GUID of no key.
    pub fn of_archived(owner: OwnerId, bucket: &str, key: &str, id: ObjectVersionId) -> Self {
        Self::of_key(owner, bucket, &format!("{key}\0{id}"))
    }
}

/// The archived record that a store must have before it releases the bytes of `covered`, which the record `new` of
/// `key` has replaced. The store must wait unless that record [`has_caught_up`].
pub fn awaited(key: BlobId, covered: &Version, new: &Record) -> Option<BlobId> {
    let (object, winner) = (covered.object()?, new.winner()?);
    let since: Stamp = winner.more.get(ARCHIVED_SINCE)?.parse().ok()?;
    let is_replaced = since <= covered.written() && winner.written() != covered.written() && !is_planted(Bug::ArchiveNotAwaited);
    is_replaced.then_some(BlobId::of_archived(key.owner()?, &object.bucket, &object.key, object.version_id()))
}

/// Whether an archived record is from after the version `covered` of its key was replaced.
pub fn has_caught_up(archived: &Record, covered: &Version) -> bool {
    key_of(archived).is_some_and(|(_, stamp)| stamp > covered.stamp)
}

/// The key of an archived record, and the stamp of the key's record when the archived one was written.
pub fn key_of(archived: &Record) -> Option<(BlobId, Stamp)> {
    let (key, stamp) = archived.winner()?.more.get(ARCHIVE_OF)?.split_once(' ')?;
    Some((key.parse().ok()?, stamp.parse().ok()?))
}

/// Stands for an [`awaited`] record where a store lists the payloads that it waits for.
pub fn token(archived: BlobId) -> ContentHash {
    ContentHash(blake3::derive_key("gossip-cdn 2026 an awaited archived record", archived.0.as_bytes()))
}
