//! The kinds of evidence that another node has, or had, this node's key.

use crate::history::message::MessageId;
use crate::history::ordered::Ballot;
use crate::model::stamp::Stamp;

/// Why a node gives up its key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A peer has a record with a stamp of this node that this node does not remember.
    #[error("other nodes have writes from this node, up to timestamp {0}, that are missing from its store")]
    UnknownStamp(Stamp),
    /// A peer knows of a later run than this one.
    #[error("other nodes know this node by incarnation {0}, which is newer than the one in its store")]
    UnknownIncarnation(u64),
    /// Another node has the key, in this run or a later one.
    #[error("another node has the same key, at {0}")]
    Elsewhere(String),
    /// A peer knows a message of this node under a name that this node never gave, or never sent.
    #[error("other nodes have message {0} from this node, which has no record of sending it")]
    UnknownMessage(MessageId),
    /// A peer knows a ballot of this node, or its vote for one, that this node does not remember.
    #[error("other nodes have this node's vote for ballot {} of {}, but this node has no record of it", .0.round, .0.node)]
    UnknownVote(Ballot),
}
