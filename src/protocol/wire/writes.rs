//! The calls of ordered writes: pins, requests to the leader, read barriers, garbage collection,
//! and recovery.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{BodyError, Completeness, MAX_COUNTED, RecordEntry, Rules, at_most, validate_entries};
use crate::log::disk::Founding;
use crate::log::ordered::{Accepted, MAX_BATCH};
use crate::log::outcome::RequestId;
use crate::log::rpc::validate_accepted;
use crate::model::blocks::MAX_BLOCKS;
use crate::model::bucket::events::Writer;
use crate::model::condition::{Cause, Condition};
use crate::model::encryption::Confidential;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::layout::code::Piece;
use crate::model::object::edit::Edit;
use crate::model::record::{content_size, json, list_size, record_size};
use crate::model::stamp::Stamp;
use crate::model::time::WallTime;
use crate::model::version::{Content, Malformed};

/// Most pins that a node holds for others.
pub const MAX_PINS: usize = 16_384;
/// Largest request for an ordered write without its lists, in bytes of JSON. A usual one has about
/// a thousand.
pub const MAX_REQUEST_BYTES: usize = 1 << 20;
/// The size of one source in a request, in bytes of JSON.
const SOURCE_BYTES: usize = 52;
/// An upper bound for the fields of a request that have a fixed size, in bytes of JSON.
const FIXED_BYTES: usize = 256;

/// A request for an ordered write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRequest {
    /// The id of the request, which also names the blob.
    pub id: RequestId,
    /// The node that has the client and the bytes.
    #[serde(rename = "sender")]
    pub requester: NodeId,
    /// The requester's period. The request is valid in that period and the next one.
    pub period: u64,
    /// The new content of the blob.
    pub content: Content,
    /// The records that must be live, and must name all blocks of the content. If there are any,
    /// nobody has a pin.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<BlobId>,
    /// The preconditions.
    #[serde(default, skip_serializing_if = "is_unconditional")]
    pub condition: Condition,
    /// The settings of the blob's bucket, if they must be live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BlobId>,
    /// The requester's versions that this log did not write: of the blob, of these settings, and of
    /// the upload that the request completes. Gossip may not have brought them to the leader yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<RecordEntry>,
    /// The change, if it is an edit. The content is a tombstone then, and has no meaning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edit: Option<Box<Edit>>,
    /// Where it comes from, unless that is an ordinary request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The client's request, for the events of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<Box<Confidential<Writer>>>,
}

fn is_unconditional(condition: &Condition) -> bool {
    condition.0.is_empty()
}

impl WriteRequest {
    /// Returns the GUID of the multipart upload that this request completes, if any. It has the
    /// same owner as the blob, so whoever may write the blob may also close the upload.
    pub fn completed_upload(&self) -> Option<BlobId> {
        let payload = self.content.payload()?;
        payload.completed_upload(self.id.blob, &self.sources)
    }

    /// Returns an upper estimate of the request's size, in bytes of JSON.
    pub fn weight(&self) -> usize {
        let sources = SOURCE_BYTES * self.sources.len();
        let seen: usize = self
            .seen
            .iter()
            .map(|entry| record_size(&entry.versions))
            .sum();
        let edit = self.edit.as_deref().map_or(0, Edit::weight);
        let writer = self.writer.as_ref().map_or(0, json::size);
        let content = content_size(&self.content);
        FIXED_BYTES + sources + content + self.condition.weight() + seen + edit + writer
    }

    /// Returns [`Self::weight`] without the lists that grow with the size of a file, such as its
    /// blocks and the sources. Those lists have limits of their own.
    pub fn weight_without_lists(&self) -> usize {
        let mut lists = list_size(&self.content) + SOURCE_BYTES * self.sources.len();
        if let Some(entry) = self.seen.iter().find(|entry| entry.id == self.id.blob) {
            for version in entry.versions.versions() {
                lists += list_size(&version.content);
            }
        }
        self.weight() - lists
    }
}

/// Requests for the leader. A voter that does not lead passes them on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The log that is to decide them.
    #[serde(rename = "h")]
    pub log: Uuid,
    /// The requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<WriteRequest>,
    /// The sender waits until this slot is decided, even if it is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
}

/// The answer to a [`Submission`]. The outcomes come through the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    /// Whether the receiver is a voter of that log that is able to judge writes.
    pub taken: bool,
    /// The leader that it follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeId>,
}

/// A read barrier's request for the last slot that the receiver has voted on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastVoteRequest {
    /// The sender's log.
    #[serde(rename = "h")]
    pub log: Uuid,
}

/// The answer to a [`LastVoteRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastVote {
    /// The greatest slot that the receiver has accepted or decided. Absent if it belongs to another
    /// log, or may have forgotten a vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
    /// The time on the receiver's clock.
    pub time: WallTime,
}

/// In a request, blocks that the sender would like to delete. In an answer, those that no live
/// version names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    /// The log that both nodes belong to.
    #[serde(rename = "h")]
    pub log: Uuid,
    /// The blocks.
    pub hashes: BTreeSet<ContentHash>,
}

/// Tells a node that a recovery begins, or has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    /// The first log of the line that is recovered. A node of another line goes on voting.
    pub ancestor: Option<Uuid>,
    /// The sender's timeline. A node of a later one goes on voting too, because the call may arrive
    /// after the recovery.
    pub timeline: u16,
    /// The recovery has failed, so the receiver votes again.
    pub is_over: bool,
}

/// What a node had when it stopped voting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frozen {
    /// Its log.
    pub founding: Option<Founding>,
    /// The last slot decided there.
    pub decided: u64,
    /// What it has accepted for later slots.
    pub accepted: BTreeMap<u64, Accepted>,
    /// The pieces that it holds for a pin, or because their garbage collection is deferred.
    pub pinned: Vec<(ContentHash, Piece)>,
    /// Whether it wants a vote.
    pub votes: bool,
    /// Its greatest floor; zero if it has none.
    pub floor: Stamp,
    /// Present if the sender is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Completeness>,
}

impl Rules for Submission {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.requests.len(), MAX_BATCH)?;
        horizon.counts(self.slot)?;
        for request in &self.requests {
            horizon.counts([request.period])?;
            at_most(request.weight_without_lists(), MAX_REQUEST_BYTES)?;
            at_most(request.sources.len(), MAX_BLOCKS + 1)?;
            // These are the records of the blob, of its bucket's settings, and of its upload.
            validate_entries(&request.seen, 3, horizon)?;
            request.content.validate()?;
            request
                .content
                .fits(request.id.blob)
                .map_err(Malformed::from)?;
        }
        Ok(())
    }
}

impl Rules for LastVote {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        Ok(horizon.counts(self.slot)?)
    }
}

impl Rules for Garbage {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.hashes.len(), MAX_COUNTED)
    }
}

impl Rules for Box<Frozen> {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        horizon.counts([self.decided])?;
        self.complete.validate(horizon)?;
        // A node holds up to `MAX_PINS` pins for others, and twice that together with its own.
        at_most(self.pinned.len(), 2 * MAX_PINS)?;
        Ok(validate_accepted(&self.accepted, horizon)?)
    }
}

impl Rules for Submitted {}
impl Rules for LastVoteRequest {}
impl Rules for Freeze {}
