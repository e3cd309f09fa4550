//! Lists the ways in which a node can discover that another node uses its key, for example after
//! its data folder was copied or restored from a backup.

use crate::log::message::MessageId;
use crate::log::ordered::Ballot;
use crate::model::stamp::Stamp;

/// Why a node gives up its key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A peer has a record with a stamp of this node that this node does not remember.
    #[error(
        "this node's store lacks writes that it made earlier and that other nodes have (up to \
         timestamp {0})"
    )]
    UnknownStamp(Stamp),
    /// A peer knows of a later incarnation of this node than the present one.
    #[error(
        "other nodes have seen this node with incarnation number {0}, which is higher than the \
         number in its store"
    )]
    UnknownIncarnation(u64),
    /// The node at this address uses the same key, in this incarnation or a later one.
    #[error("the node at {0} uses the same key as this node")]
    Elsewhere(String),
    /// A peer knows a message of this node under an id that this node never assigned or never sent.
    #[error(
        "other nodes received message {0} from this node, but this node has no record of sending \
         it"
    )]
    UnknownMessage(MessageId),
    /// A peer knows a ballot of this node, or its vote for one, that this node does not remember.
    #[error(
        "this node's store lacks a consensus vote that other nodes received from it (ballot {}, \
         leader {})",
        .0.round,
        .0.node
    )]
    UnknownVote(Ballot),
}
