//! The kinds of evidence that another node has, or had, this node's key.

use crate::history::message::MessageId;
use crate::history::ordered::Ballot;
use crate::model::stamp::Stamp;

/// Why a node gives up its key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A peer has a record with a stamp of this node that this node does not remember.
    #[error("other nodes know writes of this node, up to the stamp {0}, that its store does not have")]
    UnknownStamp(Stamp),
    /// A peer knows of a later run than this one.
    #[error("other nodes know this node with the incarnation {0}, which its store does not have")]
    UnknownIncarnation(u64),
    /// Another node has the key, in this run or a later one.
    #[error("another node has the same key, at {0}")]
    Elsewhere(String),
    /// A peer knows a message of this node under a name that this node never gave, or never sent.
    #[error("other nodes know the message {0} of this node, which it does not remember sending")]
    UnknownMessage(MessageId),
    /// A peer knows a ballot of this node, or its vote for one, that this node does not remember.
    #[error("other nodes know a vote of this node for the ballot {} of {}, which it does not remember", .0.round, .0.node)]
    UnknownVote(Ballot),
}
