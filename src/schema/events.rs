//! The JSON data of the server-sent events that `GET /-/events` streams.

use serde::Serialize;
use utoipa::ToSchema;

/// The data of an event. The event type is `record`, `holder`, `member` or `exchange`.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(untagged)]
pub enum EventData {
    /// A blob was written or deleted on any node, and this node has saved the change.
    Record {
        /// The blob's GUID.
        id: String,
        /// The id of the current version.
        version: String,
        /// Whether the blob is now deleted.
        deleted: bool,
        /// The number of concurrent versions. More than one means that there is a conflict.
        versions: usize,
    },
    /// This node has stored a blob's content durably, or another node has confirmed that it did.
    Holder {
        /// The blob's GUID.
        id: String,
        /// The id of the node that stores the content.
        node: String,
    },
    /// A member joined, or its state changed.
    Member {
        /// The member's node id.
        id: String,
        /// The new state: `alive`, `suspect`, `dead`, `left` or `forgotten`.
        state: &'static str,
    },
    /// One node sent a request to another.
    Exchange {
        /// The id of the node that sent the request.
        from: String,
        /// The id of the node that received the request.
        to: String,
        /// The purpose of the request: `exchange` (check whether the nodes' records differ),
        /// `records` (find the differences), `rumor` (push an update), `block`, `members`,
        /// `probe` or `messages`.
        kind: &'static str,
    },
}
