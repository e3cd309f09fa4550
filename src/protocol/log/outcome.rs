//! The entries that ordered writes leave in the log: what the leader decided about each request.
//!
//! A slot holds either messages or outcomes. Outcomes are not messages: they have no sequence
//! numbers and no causal dependencies, clients never see them, and nodes delete them after a while
//! ([`super::tail`]).

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::error::Rejection;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::record::floors::Floor;
use crate::model::record::version_size;
use crate::model::version::{Version, VersionId};

/// The maximum size of an outcome in JSON, without its version. This is also about its size in
/// memory.
const FRAME: usize = 320;

/// The id of a request for an ordered write. All attempts of one request have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The blob to write.
    pub blob: BlobId,
    /// A hash of the client's idempotency key and of the requested change, or else a random number.
    pub name: Uuid,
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
