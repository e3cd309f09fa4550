//! The commands and replies with which clients write blobs, and read them consistently.

use std::time::Duration;

use crate::model::blocks::upload::Heir;
use crate::model::bucket::events::Writer;
use crate::model::condition::{Cause, Change, Condition};
use crate::model::encryption::Confidential;
use crate::model::error::{Rejection, StoreError};
use crate::model::ids::{BlobId, ContentHash};
use crate::model::layout::NoPlace;
use crate::model::object::ObjectError;
use crate::model::version::{Payload, VersionId};

/// A write. The log orders it if its bucket is strong, if it changes a bucket's settings, or if its
/// condition asks for that ([`Condition::needs_order`]). Otherwise this node alone judges it.
#[derive(Debug, Clone)]
pub struct Write {
    /// The blob; if there is none, the core makes a new GUID.
    pub blob: Option<BlobId>,
    /// The change to the blob.
    pub change: Change,
    /// The records whose blocks the write takes over, and others that must be live. The blocks need
    /// not be here then, and get no pin. A write without sources brings its bytes, which must be
    /// one block.
    ///
    /// A write that takes over plain parts must be plain too. If any source does not belong to a
    /// plain upload, the log orders the write.
    ///
    /// If the record of the new object's multipart upload is among them, the write also deletes
    /// that record, in the same slot or the same persist. It fails if that record is not live.
    pub sources: Vec<BlobId>,
    /// Whether the block that the write brings is only staged: this node can send it and store it,
    /// but has not stored it. Whoever passes the write to the core sets this. A write that gets no
    /// pins then fails with [`WriteError::NotHere`].
    pub is_staged: bool,
    /// For the removal of a plain part, the record that may have taken over its blocks.
    pub heir: Option<Box<Heir>>,
    /// What has caused the write; `None` for a client's ordinary request.
    pub cause: Option<Cause>,
    /// The client's request, for the events of the write.
    pub writer: Option<Box<Confidential<Writer>>>,
    /// The preconditions.
    pub condition: Condition,
    /// The client's name for an ordered write. All attempts with the same name, blob and bytes get
    /// one answer at any node, even a rejection, and write at most once. To try again after a
    /// rejection, use another name.
    pub name: Option<String>,
    /// The blob's bucket, if the request names it and the change does not.
    pub bucket: Option<String>,
    /// On how many nodes it must be durable before the reply; at least 1.
    pub copies: usize,
    /// How long to wait for the others.
    pub timeout: Duration,
}

impl Write {
    /// Creates a write without a condition or a name, which waits for no more copies than its
    /// bucket demands.
    pub fn new(blob: Option<BlobId>, change: Change) -> Self {
        Self {
            blob,
            change,
            sources: Vec::new(),
            is_staged: false,
            heir: None,
            cause: None,
            writer: None,
            condition: Condition::default(),
            name: None,
            bucket: None,
            copies: 1,
            timeout: Duration::ZERO,
        }
    }

    /// Returns whether this write of `blob` takes over the blocks of plain parts. The record of the
    /// upload that it completes has no blocks, so that source does not count.
    pub fn takes_over_plain_parts(&self, blob: BlobId) -> bool {
        let upload = if let Change::Put(payload) = &self.change {
            payload.completed_upload(blob, &self.sources)
        } else {
            None
        };
        self.sources
            .iter()
            .any(|source| source.is_of_plain_upload() && Some(*source) != upload)
    }

    /// Returns the name of the blob's bucket, if the change or the request names it.
    pub fn bucket(&self) -> Option<&str> {
        let bucket_of_change = match &self.change {
            Change::Put(payload) => payload.object().map(|object| object.bucket.as_str()),
            Change::Configure(settings) => Some(settings.name.as_str()),
            Change::Begin(_)
            | Change::System(_)
            | Change::Delete
            | Change::Restore(_)
            | Change::Edit(_) => None,
        };
        bucket_of_change.or(self.bucket.as_deref())
    }
}

/// A write that is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The blob.
    pub blob: BlobId,
    /// The version made. Its writer is a log if the write was ordered.
    pub version: VersionId,
    /// Its payload; `None` unless a blob or an object was written.
    pub payload: Option<Payload>,
    /// Whether a live winner was replaced.
    pub replaced: bool,
    /// Whether an earlier request of the same name had made the version.
    pub is_repeat: bool,
    /// On how many nodes it is known to be durable, this one included.
    pub copies: usize,
}

/// Why a write failed. It has changed nothing, unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteError {
    /// The state of the blob or its bucket forbids the write. If the write is ordered, the log may
    /// have recorded that, so that every later attempt of the same name gets this answer too.
    Rejected(Rejection),
    /// The bytes of the version to restore, or of a plain write, are not stored here yet. If the
    /// node wrote the version now, perhaps no node would keep them.
    NotHere(ContentHash),
    /// The bucket, key or headers break a rule, or do not belong to the GUID.
    Object(ObjectError),
    /// The network has no place for the payload.
    NoPlace(NoPlace),
    /// No other node has room for a second copy.
    NoRoom,
    /// No other node took the bytes in time.
    NoSecondCopy,
    /// The GUID names another owner.
    OtherOwner,
    /// Too many writes wait.
    Busy,
    /// The write could not be ordered.
    Unavailable(Unavailable),
    /// The write was submitted for ordering, but this node has not seen it decided. It may still
    /// take effect.
    Undecided,
    /// The node is giving up its key, because another node has it too. It does not have a new one
    /// yet.
    KeyTaken,
    /// The disk failed.
    Store(StoreError),
}

impl From<Rejection> for WriteError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// What a barrier is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Barrier {
    /// A read of one key.
    Read,
    /// A read of several keys. The caller reads them from one view of the store, and begins again
    /// if [`super::Counters::early_versions`] has changed by then.
    List,
    /// A check that writes are possible. A majority of the voters must answer, where half of them
    /// suffice for a read.
    Quorum,
}

/// Why this node cannot order a write, or cannot tell what the latest state is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unavailable {
    /// Too few voters answer.
    NoMajority,
    /// The network has no log, and is too large to found one by itself.
    NoLog,
    /// A trusted node belongs to another log, which takes precedence.
    Superseded,
    /// This node has not caught up with the others yet.
    CatchingUp,
    /// This node's disk is too full to apply the log.
    DiskFull,
    /// Too many requests wait.
    Busy,
    /// The node is stopping, or its store has failed.
    Stopping,
}

/// Why a recovery failed. No new log was founded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoverError {
    /// The network is closed, and this node does not belong to its founder.
    NotFounder,
    /// Another recovery is under way at this node.
    Busy,
    /// The records of that surviving node could not be fetched.
    Unreachable(crate::model::ids::NodeId),
    /// This node is stopping, has joined another log meanwhile, or is about to.
    Interrupted,
}
