//! What objects and buckets remember of their import from another S3 server (proposal 0066).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::version_id::ObjectVersionId;
use crate::stamp::Stamp;
use crate::time::WallTime;
use crate::version::{Content, Version};

/// The name in [`Version::more`] that marks the write of an import. Its text is empty.
const BY_IMPORT: &str = "import";

/// The identity that a version or a delete marker had at the other server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Imported {
    /// The version id.
    pub id: ObjectVersionId,
    /// The time of the write.
    pub date: WallTime,
}

/// Where an import inserts a version that is not the latest of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Insertion {
    /// The next newer version that is here.
    pub below: ObjectVersionId,
    /// How many versions between the two could not be copied. They may arrive later.
    pub skipped: u32,
}

/// The import into a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportState {
    /// The URL of the other server.
    pub source: String,
    /// Whether the import is still running. Until it ends, nothing expires, and there are no
    /// events.
    pub is_running: bool,
    /// Whether the bucket had events when the import began. Its clients' writes then go on having
    /// them. The node sets this.
    #[serde(default)]
    pub had_events: bool,
    /// A hash of each setting as the import has left it. If a setting has another one, a client has
    /// changed it.
    pub settings: BTreeMap<String, String>,
    /// A hash of each setting as the source had it when the import copied it.
    #[serde(default)]
    pub source_settings: BTreeMap<String, String>,
    /// Whether the import has made the bucket ignore ACLs. It does so only once, so that an admin
    /// can undo it.
    #[serde(default)]
    pub has_disabled_acls: bool,
}

impl Insertion {
    /// How many stamps stay free below a version that an import adds as the latest. They make one
    /// millisecond.
    pub const ROOM: u64 = 1 << 16;
    /// The widest distance between the stamps of two inserted versions. It leaves room for those
    /// that a listing missed.
    const MAX_STEP: u64 = 256;

    /// Returns a stamp for a version that an import inserts into the history of an object, strictly
    /// between the stamps of its `older` and `newer` neighbours; `None` if there is no room.
    pub fn stamp_between(self, older: Stamp, newer: Stamp) -> Option<Stamp> {
        let gap = newer.0.checked_sub(older.0)?;
        if gap < 2 {
            return None;
        }
        // Go one step below the newer neighbour, and one more for each skipped version, which may
        // arrive later.
        let step = (gap / Self::ROOM).clamp(1, Self::MAX_STEP);
        let steps = u64::from(self.skipped) + 1;
        let distance = (step * steps).min(gap - 1);
        Some(Stamp(newer.0 - distance))
    }
}

impl Content {
    /// Returns the id and the date that this object or delete marker had at another server, if it
    /// was imported.
    pub fn imported(&self) -> Option<Imported> {
        if let Self::DeleteMarker(marker) = self {
            marker.imported
        } else {
            self.object()?.imported
        }
    }
}

impl Version {
    /// Returns whether an import has written this version. A client's change of an imported object
    /// makes a version without this mark.
    pub fn is_by_import(&self) -> bool {
        self.more.contains_key(BY_IMPORT)
    }

    /// Sets whether an import has written this version. Call this before the version is signed.
    pub fn set_by_import(&mut self, is_by_import: bool) {
        if is_by_import {
            self.more.insert(BY_IMPORT.to_owned(), String::new());
        } else {
            self.more.remove(BY_IMPORT);
        }
    }
}
