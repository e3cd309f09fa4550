//! The entries that ordered writes leave in the log: what the leader decided about each request.
//!
//! A slot holds either messages or outcomes. Outcomes are not messages: they have no sequence
//! numbers and no causal dependencies, clients never see them, and nodes delete them after a while
//! ([`super::tail`]).

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::error::Rejection;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::record::floors::Floor;
use crate::model::record::version_size;
use crate::model::version::{Payload, Version, VersionId};

/// The maximum size of an outcome in JSON, without its version. This is also about its size in
/// memory.
const FRAME: usize = 320;

/// The id of a request for an ordered write. All attempts of one request have the same id, unless
/// they are encrypted with different keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The blob to write.
    pub blob: BlobId,
    /// A hash of the client's idempotency key and of the requested change, or else a random number.
    pub name: Uuid,
}

impl RequestId {
    /// The bits of an upload's name that stand for the stored hash of its bytes.
    const CONTENT_BITS: u128 = (1 << 40) - 1;
    /// The bits that stand for the data key of that hash. They are zero for a plain file.
    const KEY_BITS: u128 = 0xffff << 40;
    /// The other bits, which are equal in all attempts of an upload.
    const COMMON_BITS: u128 = !(Self::KEY_BITS | Self::CONTENT_BITS);

    /// Returns the id of an upload whose client has sent the idempotency key `name`.
    ///
    /// The stored hash of an encrypted file depends on the data key, which may change between two
    /// attempts. The plain hash would give a short file away. So the id has separate bits for what
    /// depends on the key: see [`Self::is_same_under_other_key`].
    pub(crate) fn of_upload(blob: BlobId, name: &str, payload: &Payload) -> Self {
        let hash = |text: String| u128::from_be_bytes(ContentHash::of(text.as_bytes()).tag());
        let common = hash(format!("put {} bytes {name}", payload.size));
        let content = hash(format!("put {} {name}", payload.hash));
        let key = payload
            .encrypted_fields()
            .map_or(0, |fields| u128::from_be_bytes(fields.summary.key().0));
        let bits =
            (common & Self::COMMON_BITS) | (key & Self::KEY_BITS) | (content & Self::CONTENT_BITS);
        Self {
            blob,
            name: Uuid::from_u128(bits),
        }
    }

    /// Returns whether `other` is an attempt of the same upload under another data key, or with
    /// encryption where this one has none, or the reverse. Their hashes cannot be compared, so the
    /// blob, the idempotency key and the size decide.
    pub(crate) fn is_same_under_other_key(self, other: Self) -> bool {
        let difference = self.name.as_u128() ^ other.name.as_u128();
        self.blob == other.blob
            && (difference & Self::COMMON_BITS) == 0
            && (difference & Self::KEY_BITS) != 0
    }

    /// Returns a range with all ids for which [`Self::is_same_under_other_key`] holds.
    pub(crate) fn under_all_keys(self) -> RangeInclusive<Self> {
        let first = self.name.as_u128() & Self::COMMON_BITS;
        let id = |bits| Self {
            name: Uuid::from_u128(bits),
            ..self
        };
        id(first)..=id(first | !Self::COMMON_BITS)
    }
}

/// The contents of a slot of ordered writes. It may be empty, to begin a period, raise the floor or
/// close an open slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// The period of the slot. Periods count from 0, and each lasts for one or more slots.
    pub period: u64,
    /// The outcomes, in the order in which they take effect.
    pub list: Vec<Outcome>,
    /// The new floor of the log, which takes effect after them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<Floor>,
}

/// What became of one request. A request that changes archived objects or closes a multipart upload
/// has a further outcome for each of these records, with its GUID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The request.
    pub request: RequestId,
    /// The node that has the client and the uploaded bytes.
    #[serde(rename = "sender")]
    pub requester: NodeId,
    /// The leader's decision.
    pub verdict: Verdict,
}

/// The leader's decision about a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The request made a version.
    Written {
        /// The finished version, which every node merges.
        version: Box<Version>,
        /// Whether it replaced existing content.
        replaced: bool,
    },
    /// Another outcome has the version of the request: that of an earlier attempt, or that of an
    /// archived object.
    Repeated {
        /// That version.
        version: VersionId,
        /// Whether that version replaced existing content.
        replaced: bool,
    },
    /// The request changed nothing. This is logged too, because a delayed duplicate of the request
    /// could otherwise succeed.
    Rejected(Rejection),
}

/// A durable promise to keep a block of a request until the log shows that no version will refer to
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The block's hash.
    pub hash: ContentHash,
    /// The request. A store has one pin for each pair of hash and request.
    pub request: RequestId,
    /// The log that is to decide the request.
    pub log: Uuid,
    /// The period of the request.
    pub period: u64,
}

/// A change of a store's pins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinChange {
    /// Adds or replaces a pin. The block need not be here yet. While it is pinned, it is never
    /// treated as cache.
    Add(Pin),
    /// Removes a pin. The block is deleted unless a record or another pin refers to it.
    Remove(ContentHash, RequestId),
}

impl Outcomes {
    /// Returns the versions that the slot creates, each with its outcome.
    pub fn versions(&self) -> impl Iterator<Item = (&Outcome, &Version)> {
        self.list
            .iter()
            .filter_map(|outcome| Some((outcome, outcome.verdict.version()?)))
    }

    /// Returns an upper bound of the slot's size in a call, in bytes.
    pub fn weight(&self) -> usize {
        FRAME + self.list.iter().map(Outcome::weight).sum::<usize>()
    }
}

impl Outcome {
    /// Returns an upper bound of the outcome's size in a call, in bytes.
    pub fn weight(&self) -> usize {
        FRAME + self.verdict.version().map_or(0, version_size)
    }
}

impl Verdict {
    /// Returns the version that the request created, if any.
    pub fn version(&self) -> Option<&Version> {
        if let Self::Written { version, .. } = self {
            Some(version)
        } else {
            None
        }
    }

    /// Returns the verdict for a retry of the same request: a reference to the version that was
    /// already written, or the unchanged verdict if this one wrote nothing.
    #[must_use]
    pub fn repeated(&self) -> Self {
        if let Self::Written { version, replaced } = self {
            Self::Repeated {
                version: version.id(),
                replaced: *replaced,
            }
        } else {
            self.clone()
        }
    }
}
