//! Blob versions. Each write creates a version, which either describes the new content or is a tombstone that marks a
//! delete. [`crate::record`] resolves conflicts between versions.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::horizon::Horizon;
use crate::ids::{ContentHash, NameError, NodeId, Sha256Digest};
use crate::object::{Object, ObjectError};
use crate::stamp::Stamp;
use crate::text_serde;
use crate::time::WallTime;
use crate::vector_clock::VectorClock;

/// Longest media type and file name of a payload, in bytes. File systems stop at 255; the rest is headroom for other
/// scripts.
pub const MAX_TEXT: usize = 1024;
/// The name in [`Version::more`] that marks a version which covers another one of the same second.
const SAME_SECOND: &str = "same-second";
/// The name in [`Version::more`] of the time at which a blob is to be deleted, in milliseconds since 1970.
const EXPIRES: &str = "expires";
/// Most bytes in [`Version::more`], names and texts together.
pub const MAX_MORE: usize = 16 << 10;
/// Largest payload size that a node accepts from another one, in bytes: a pebibyte, so that sums of sizes do not
/// overflow.
pub const MAX_SIZE: u64 = 1 << 50;

/// The name of one version of a blob: `<stamp in hex>.<origin>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionId {
    /// When it was written, on the hybrid clock of its origin.
    pub stamp: Stamp,
    /// The node that wrote it.
    pub origin: NodeId,
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.stamp, self.origin)
    }
}

impl FromStr for VersionId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let bad = || NameError::new(text, "a version id of the form <16 hexadecimal digits>.<node id>");
        let (stamp, origin) = text.split_once('.').ok_or_else(bad)?;
        Ok(Self { stamp: stamp.parse().map_err(|_| bad())?, origin: origin.parse().map_err(|_| bad())? })
    }
}

text_serde!(VersionId);

/// The content that a version gives its blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Option<Payload>", untagged)]
pub enum Content {
    /// Deleted.
    Tombstone,
    /// These bytes.
    Payload(Payload),
}

impl Content {
    /// The payload, unless this is a tombstone.
    pub fn payload(&self) -> Option<&Payload> {
        match self {
            Self::Payload(payload) => Some(payload),
            Self::Tombstone => None,
        }
    }

    /// Checks the size and the texts of a payload that another node describes.
    pub fn validate(&self) -> Result<(), Malformed> {
        let Some(payload) = self.payload() else { return Ok(()) };
        let texts = || std::iter::once(&payload.media_type).chain(&payload.file_name);
        if payload.size > MAX_SIZE {
            Err(Malformed::TooLarge)
        } else if texts().any(|text| text.len() > MAX_TEXT) {
            Err(Malformed::TextTooLong)
        } else if texts().any(|text| text.chars().any(char::is_control)) {
            Err(Malformed::ControlCharacter)
        } else {
            Ok(())
        }
    }
}

impl From<Option<Payload>> for Content {
    fn from(payload: Option<Payload>) -> Self {
        payload.map_or(Self::Tombstone, Self::Payload)
    }
}

/// The description of a payload: what its uploader said, and what the node measured.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Payload {
    /// BLAKE3 of the bytes.
    pub hash: ContentHash,
    /// SHA-256 of the bytes.
    pub sha256: Sha256Digest,
    /// Length in bytes.
    pub size: u64,
    /// Media type, at most [`MAX_TEXT`] bytes.
    pub media_type: String,
    /// File name, at most [`MAX_TEXT`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_name: Option<String>,
    /// Its bucket and key, if it has them. They are shared because a write copies its payload many times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Arc<Object>>,
    /// Whether a locked node serves this blob without a key. Objects follow the settings of their bucket instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", rename = "public")]
    pub is_public: bool,
}

impl Payload {
    /// Whether it holds the settings of a bucket, which have no bytes.
    pub fn is_settings(&self) -> bool {
        self.size == 0 && self.object.as_ref().is_some_and(|object| object.key.is_empty())
    }
}

/// One write of one blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// When it was written, on the hybrid clock of its origin.
    pub stamp: Stamp,
    /// The node that wrote it, or the history if it was an ordered write.
    pub origin: NodeId,
    /// The bytes, or a tombstone.
    pub content: Content,
    /// All writes of this blob that its writer had seen, this one included.
    pub clock: VectorClock,
    /// Fields of later releases: texts by their names, at most [`MAX_MORE`] bytes. A node that does not know a name
    /// keeps its text, passes it on, and counts it as part of the version, so that nodes of different releases agree.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub more: BTreeMap<String, String>,
}

/// Why a node rejects a version from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Its stamp must be its origin's entry in its clock.
    #[error("a blob version's timestamp differs from the writing node's entry in the version's vector clock")]
    StampNotInClock,
    /// What it covers must be older than it is.
    #[error("a blob version's timestamp is not the latest timestamp in its vector clock")]
    StampNotGreatest,
    /// No write could follow it for a long time, or ever.
    #[error("a blob version's timestamp is more than 100 years in the future")]
    StampBeyondHorizon,
    /// Beyond [`MAX_SIZE`].
    #[error("a blob's content is larger than 1 PiB")]
    TooLarge,
    /// Media type or file name beyond [`MAX_TEXT`].
    #[error("a blob's media type or file name is longer than {MAX_TEXT} bytes")]
    TextTooLong,
    /// A control character in a media type or file name: users cannot type it, and it takes six bytes of JSON.
    #[error("a blob's media type or file name contains a control character")]
    ControlCharacter,
    /// Its bucket, key or headers break a rule.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// A record without versions says nothing.
    #[error("a blob's metadata record contains no versions")]
    NoVersion,
    /// Beyond [`crate::record::MAX_BYTES`].
    #[error("a blob's metadata record is larger than 1 MiB")]
    RecordTooLarge,
}

impl Version {
    /// Its name.
    pub fn id(&self) -> VersionId {
        VersionId { stamp: self.stamp, origin: self.origin }
    }

    /// Marks this version if one of those that it covers was written in the same second.
    pub fn compare_seconds(&mut self, covered: &[Self]) {
        let second = |version: &Self| version.stamp.wall().0 / 1000;
        self.more.remove(SAME_SECOND);
        if covered.iter().any(|other| second(other) == second(self)) {
            self.more.insert(SAME_SECOND.to_owned(), String::new());
        }
    }

    /// When the blob is to be deleted, if its writer has asked for that.
    pub fn expires(&self) -> Option<WallTime> {
        self.more.get(EXPIRES)?.parse().ok().map(WallTime)
    }

    /// Sets that time, if there is one.
    pub fn expire_at(&mut self, time: Option<WallTime>) {
        self.more.extend(time.map(|time| (EXPIRES.to_owned(), time.0.to_string())));
    }

    /// Whether a date in whole seconds, as in HTTP, distinguishes this version from all that it covers.
    pub fn has_own_second(&self) -> bool {
        !self.more.contains_key(SAME_SECOND)
    }

    /// Whether this version replaces `other`: its writer had seen it.
    ///
    /// Two versions have equal clocks only after a disk was cloned. Then the greater content wins, so that every node
    /// keeps the same one.
    pub fn dominates(&self, other: &Self) -> bool {
        // This check rules out most pairs of concurrent versions without comparing both clocks.
        if self.clock.entry(other.origin) < other.stamp {
            return false;
        }
        match self.clock.causal_cmp(&other.clock) {
            Some(std::cmp::Ordering::Greater) => true,
            Some(std::cmp::Ordering::Equal) => (&self.content, &self.more, self.id()) > (&other.content, &other.more, other.id()),
            Some(std::cmp::Ordering::Less) | None => false,
        }
    }

    /// Checks the rules for every version, whichever node sent it.
    pub fn validate(&self, horizon: Horizon) -> Result<(), Malformed> {
        if self.clock.entry(self.origin) != self.stamp {
            return Err(Malformed::StampNotInClock);
        }
        if self.clock.iter().any(|(node, stamp)| node != self.origin && stamp >= self.stamp) {
            return Err(Malformed::StampNotGreatest);
        }
        if !horizon.reaches(self.stamp) {
            return Err(Malformed::StampBeyondHorizon);
        }
        let more = || self.more.iter().flat_map(|(name, text)| [name, text]);
        if more().map(String::len).sum::<usize>() > MAX_MORE {
            return Err(Malformed::TextTooLong);
        }
        if more().any(|text| text.chars().any(char::is_control)) {
            return Err(Malformed::ControlCharacter);
        }
        self.content.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_knows_whether_its_date_tells_it_from_what_it_covers() {
        let origin = NodeId::from_public_key(&[1; 32]);
        let at = |millis: u64| {
            let stamp = Stamp(millis << 16);
            Version { stamp, origin, content: Content::Tombstone, clock: VectorClock::from_iter([(origin, stamp)]), more: BTreeMap::new() }
        };
        let (mut second, mut third) = (at(1999), at(2000));
        assert!(second.has_own_second());
        second.compare_seconds(&[at(1000)]);
        assert!(!second.has_own_second());
        // A restored version brings the mark of its first write.
        third.more = second.more.clone();
        third.compare_seconds(&[second]);
        assert!(third.has_own_second());
    }

    #[test]
    fn the_name_of_a_version_reads_back_as_it_was_written() {
        let version = VersionId { stamp: Stamp(77), origin: NodeId::from_public_key(&[1; 32]) };
        assert_eq!(version.to_string().parse(), Ok(version));
        assert!("77.x".parse::<VersionId>().is_err());
    }
}
