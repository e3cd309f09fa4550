//! Blob versions. Each write creates a version, which either describes the new content or is a
//! tombstone that marks a delete. [`crate::record`] resolves conflicts between versions.

mod content;
mod date;
pub mod vector_clock;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub(crate) use self::content::entity_tag_of;
pub use self::content::{Blob, Content, Payload, PayloadKind};
pub use self::date::Date;
use self::vector_clock::VectorClock;
use crate::blocks::upload::Heir;
use crate::horizon::Horizon;
use crate::ids::{NameError, NodeId};
use crate::is_default;
use crate::object::archive::ArchiveLink;
use crate::object::{Object, ObjectError};
use crate::signing::Signature;
use crate::stamp::Stamp;
use crate::text_serde;
use crate::time::WallTime;

/// Longest media type and file name of a payload, in bytes. File systems stop at 255; the rest is
/// headroom for other scripts.
pub const MAX_TEXT: usize = 1024;
/// Most bytes in [`Version::more`], names and texts together.
pub const MAX_MORE: usize = 16 << 10;
/// Largest payload size that a node accepts from another one, in bytes: a pebibyte, so that sums of
/// sizes do not overflow.
pub const MAX_SIZE: u64 = 1 << 50;

/// The name of one version of a blob: `<stamp in hex>.<writer>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionId {
    /// When the version was written, on the hybrid clock of its writer.
    pub stamp: Stamp,
    /// The node that wrote the version.
    pub writer: NodeId,
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.stamp, self.writer)
    }
}

impl FromStr for VersionId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || {
            NameError::new(
                text,
                "a version id of the form <16 hexadecimal digits>.<node id>",
            )
        };
        let (stamp, writer) = text.split_once('.').ok_or_else(invalid)?;
        Ok(Self {
            stamp: stamp.parse().map_err(|_| invalid())?,
            writer: writer.parse().map_err(|_| invalid())?,
        })
    }
}

text_serde!(VersionId);

/// One write of one blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// The version's place in the order of writes, on the hybrid clock of its writer. For the time,
    /// see [`Self::date`].
    pub stamp: Stamp,
    /// The node that wrote the version, or the log if it was an ordered write.
    pub writer: NodeId,
    /// What was written.
    pub content: Content,
    /// All writes of this blob that its writer had seen, this one included.
    pub clock: VectorClock,
    /// Whether the version covers a version of the same second. A date in whole seconds, as in
    /// HTTP, cannot tell the two apart.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_second: bool,
    /// In a bucket with versioning, the link between a key and its archived versions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: Option<ArchiveLink>,
    /// In a version that covers a plain part, the record that may have taken over that part's
    /// blocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub heir: Option<Box<Heir>>,
    /// The node that has made and signed the version, if the write was ordered in a closed network.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leader: Option<NodeId>,
    /// In a closed network, the signature of the GUID and all other fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub signature: Option<Box<Signature>>,
    /// Fields of later releases: texts by their names, at most [`MAX_MORE`] bytes. A node that does
    /// not know a name keeps its text, passes it on, and counts it as part of the version, so that
    /// nodes of different releases agree.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub more: BTreeMap<String, String>,
}

/// Why a node rejects a version from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A version's stamp must equal its writer's entry in its clock.
    #[error(
        "a blob version's timestamp differs from the writing node's entry in the version's vector \
         clock"
    )]
    StampNotInClock,
    /// The writes that a version covers must be older than the version.
    #[error("a blob version's timestamp is not the latest timestamp in its vector clock")]
    StampNotGreatest,
    /// No write could follow the version for a long time, or ever.
    #[error("a blob version's timestamp is more than 100 years in the future")]
    StampBeyondHorizon,
    /// Beyond [`MAX_SIZE`].
    #[error("a blob's content is larger than 1 PiB")]
    TooLarge,
    /// The list of blocks does not match the size of the payload.
    #[error("the sizes of a blob's blocks do not add up to its size")]
    BlocksDiffer,
    /// Media type or file name beyond [`MAX_TEXT`].
    #[error("a blob's media type or file name is longer than {MAX_TEXT} bytes")]
    TextTooLong,
    /// A control character in a media type or file name: users cannot type it, and it takes six
    /// bytes of JSON.
    #[error("a blob's media type or file name contains a control character")]
    ControlCharacter,
    /// The bucket, the key or the headers break a rule.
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
    /// Creates an unsigned version without any optional fields.
    pub fn new(stamp: Stamp, writer: NodeId, content: Content, clock: VectorClock) -> Self {
        let more = BTreeMap::new();
        Self {
            stamp,
            writer,
            content,
            clock,
            shares_second: false,
            archive: None,
            heir: None,
            leader: None,
            signature: None,
            more,
        }
    }

    /// Returns this version's object, if it has one.
    pub fn object(&self) -> Option<&Object> {
        self.content.object()
    }

    /// Returns this version's id.
    pub fn id(&self) -> VersionId {
        VersionId {
            stamp: self.stamp,
            writer: self.writer,
        }
    }

    /// Sets [`Self::shares_second`] to whether one of the `covered` versions was written in the
    /// same second as this one.
    pub fn set_shares_second(&mut self, covered: &[Self]) {
        let second = |version: &Self| version.stamp.wall().0 / 1000;
        self.shares_second = covered.iter().any(|other| second(other) == second(self));
    }

    /// Returns when the blob is to be deleted, if its writer has asked for that.
    pub fn expires(&self) -> Option<WallTime> {
        self.content.payload()?.blob()?.expires
    }

    /// Returns whether this version replaces `other`, because its writer had seen `other`.
    pub fn dominates(&self, other: &Self) -> bool {
        // This check rules out most pairs of concurrent versions without comparing both clocks.
        if self.clock.entry(other.writer) < other.stamp {
            return false;
        }
        match self.clock.causal_cmp(&other.clock) {
            Some(Ordering::Greater) => true,
            Some(Ordering::Less) | None => false,
            // Two versions have equal clocks only after a disk was cloned. Every node must keep the
            // same one, so the greater content wins, and the other fields break a tie.
            Some(Ordering::Equal) => {
                let order = self
                    .content
                    .cmp(&other.content)
                    .then_with(|| self.cmp(other));
                order.is_gt()
            }
        }
    }

    /// Checks the stamp, the clock and the limits of a version from any node. The signature is not
    /// checked.
    pub fn validate(&self, horizon: Horizon) -> Result<(), Malformed> {
        if self.clock.entry(self.writer) != self.stamp {
            return Err(Malformed::StampNotInClock);
        }
        for (node, stamp) in self.clock.iter() {
            if node != self.writer && stamp >= self.stamp {
                return Err(Malformed::StampNotGreatest);
            }
        }
        if !horizon.reaches(self.stamp) {
            return Err(Malformed::StampBeyondHorizon);
        }

        let mut extra_texts = self.more.iter().flat_map(|(name, text)| [name, text]);
        if extra_texts.clone().map(String::len).sum::<usize>() > MAX_MORE {
            return Err(Malformed::TextTooLong);
        }
        if extra_texts.any(|text| text.contains(char::is_control)) {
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
        let writer = NodeId::from_public_key(&[1; 32]);
        let at = |millis: u64| {
            let stamp = Stamp(millis << 16);
            Version::new(
                stamp,
                writer,
                Content::Tombstone,
                VectorClock::from_iter([(writer, stamp)]),
            )
        };
        let mut second = at(1999);
        assert!(!second.shares_second);
        second.set_shares_second(&[at(1000)]);
        assert!(second.shares_second);
        let mut third = at(2000);
        third.set_shares_second(&[second]);
        assert!(!third.shares_second);
    }

    #[test]
    fn the_name_of_a_version_reads_back_as_it_was_written() {
        let version = VersionId {
            stamp: Stamp(77),
            writer: NodeId::from_public_key(&[1; 32]),
        };
        assert_eq!(version.to_string().parse(), Ok(version));
        assert!("77.x".parse::<VersionId>().is_err());
    }
}
