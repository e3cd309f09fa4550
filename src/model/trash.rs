//! The trash: versions of files that were deleted or overwritten, and can be restored (proposal
//! 0082).
//!
//! Each node has a trash of its own, and adds an entry when it sees a version leave its record. So
//! nodes may disagree about an entry, and [`TrashEntry::merge`] decides what counts.

mod emptying;
mod path;
mod period;

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::emptying::{Emptying, Emptyings};
pub use self::path::TrashPath;
pub use self::period::TrashPeriod;
use crate::bucket::BucketConfig;
use crate::bucket::site::RELEASE_PREFIX;
use crate::ids::{BlobId, NameError};
use crate::owner::access_log::AccessLog;
use crate::owner::system::OwnerSettings;
use crate::record::Record;
use crate::stamp::Stamp;
use crate::text_serde;
use crate::time::WallTime;
use crate::version::Version;

/// Identifies one upload of a file. It does not change with the file's tags, ACL or locks, nor when
/// the version is archived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrashId {
    /// The stamp of the upload.
    pub written: Stamp,
    /// The beginning of the content's hash, because concurrent uploads may have the same stamp.
    pub content: u32,
}

/// The place of an entry in a list: by bucket and key, and then the newest upload first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryName {
    /// The bucket; empty for a blob outside buckets.
    pub bucket: String,
    /// The key, or the GUID of a blob outside buckets.
    pub key: String,
    /// The upload.
    pub id: Reverse<TrashId>,
}

/// A version in the trash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashEntry {
    /// The record that has lost the version.
    pub blob: BlobId,
    /// The version, which has a payload.
    pub version: Version,
    /// The date of the write that removed the version; `None` if the node never saw that write.
    pub removed: Option<WallTime>,
    /// Whether everybody could read the version when it was removed.
    pub was_public: bool,
}

/// What a hold spares. It covers only the files of the owner who has asked for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrashHold {
    /// The entries that a restore may need.
    Restore {
        /// Their files.
        path: TrashPath,
        /// Their earliest time.
        since: WallTime,
    },
    /// Every version that leaves its record during the hold, whatever the settings say.
    Backup,
}

impl TrashId {
    /// Returns the id of the upload from which `version` stems.
    pub fn of(version: &Version) -> Self {
        let hash = version.content.payload().map(|payload| payload.hash.0);
        // A version without bytes gets zeros in place of a hash.
        let [a, b, c, d, ..] = hash.unwrap_or_default();
        Self {
            written: version.written(),
            content: u32::from_be_bytes([a, b, c, d]),
        }
    }

    /// Returns whether a live version of `record` has this upload.
    pub fn is_in(self, record: &Record) -> bool {
        let mut versions = record.versions().iter();
        versions.any(|version| version.content.payload().is_some() && Self::of(version) == self)
    }
}

impl fmt::Display for TrashId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:08x}", self.written, self.content)
    }
}

impl FromStr for TrashId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || NameError::new(text, "an id from the trash, of 24 hexadecimal digits");
        let (written, content) = text.split_at_checked(16).ok_or_else(invalid)?;
        if content.len() != 8 {
            return Err(invalid());
        }
        Ok(Self {
            written: written.parse().map_err(|_| invalid())?,
            content: u32::from_str_radix(content, 16).map_err(|_| invalid())?,
        })
    }
}

text_serde!(TrashId);

impl EntryName {
    /// Returns the name that a `version` of the record `blob` has in the trash.
    pub fn of(blob: BlobId, version: &Version) -> Self {
        let (bucket, key) = match version.content.place() {
            Some((bucket, key)) => (bucket.to_owned(), key.to_owned()),
            // A blob outside buckets is named by its GUID.
            None => (String::new(), blob.to_string()),
        };
        let id = Reverse(TrashId::of(version));
        Self { bucket, key, id }
    }

    /// Returns whether both entries are versions of one file.
    pub fn is_same_file(&self, other: &Self) -> bool {
        self.bucket == other.bucket && self.key == other.key
    }
}

impl TrashEntry {
    /// Returns the entry's name, which is the same at all nodes.
    pub fn name(&self) -> EntryName {
        EntryName::of(self.blob, &self.version)
    }

    /// Returns when the version was removed, or else when it was written.
    pub fn time(&self) -> WallTime {
        self.removed.unwrap_or_else(|| write_time(&self.version))
    }

    /// Adds what another node knows of the same upload. A node that was away may have missed
    /// writes, so the earliest known removal and the latest metadata count. The version counts as
    /// public only if both nodes say so.
    pub fn merge(&mut self, other: Self) {
        self.removed = self.removed.into_iter().chain(other.removed).min();
        self.was_public &= other.was_public;
        if other.version.stamp > self.version.stamp {
            self.blob = other.blob;
            self.version = other.version;
        }
    }

    /// Corrects this entry with the entry of a `later` upload of the same file.
    ///
    /// If `later` was not public, this version does not count as public either, because the file
    /// may have been made private. If `later` has replaced this version, the time of removal is at
    /// most the time of that upload.
    pub fn learn_from_later(&mut self, later: &Self) {
        self.was_public &= later.was_public;
        // In a bucket with versioning, a later upload archives this version instead of removing it.
        let keeps_versions = later.version.archive.is_some();
        if !keeps_versions && later.version.dominates(&self.version) {
            let replaced = later.version.written().wall();
            self.removed = self.removed.map(|removed| removed.min(replaced));
        }
    }
}

/// Returns whether the object `key` in `bucket` is a client's file. Access logs and the files of a
/// site's releases are not, and have no trash.
pub fn is_clients_file(
    settings: &OwnerSettings,
    config: &BucketConfig,
    bucket: &str,
    key: &str,
) -> bool {
    let is_of_release = config.has_releases() && key.starts_with(RELEASE_PREFIX);
    let mut logs = settings.access_logs.iter();
    let is_log =
        logs.any(|(name, log)| log.to == bucket && key.starts_with(&AccessLog::folder(name)));
    !is_of_release && !is_log
}

/// Returns when `version` entered its record. For a fresh upload that is its date. An edit, an
/// import and a version that becomes current again have the date of an earlier upload, so their
/// stamp counts instead.
pub fn write_time(version: &Version) -> WallTime {
    let is_fresh_upload =
        version.written() == version.stamp && version.content.imported().is_none();
    if is_fresh_upload {
        version.date().time
    } else {
        version.stamp.wall()
    }
}
