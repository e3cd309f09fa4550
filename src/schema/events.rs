//! The JSON of the event stream `/events`.

use serde::Serialize;
use utoipa::ToSchema;

/// The data of an event. An event has the name of its schema, in lower case.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum EventData {
    /// A record changed durably on this node: its blob was written or deleted, here or elsewhere.
    Record {
        /// The blob.
        id: String,
        /// Its winner.
        version: String,
        /// Whether the winner is a tombstone.
        deleted: bool,
        /// How many live versions there are; more than one is a conflict.
        versions: usize,
    },
    /// A node holds a blob's payload durably: this one, or one that sent its receipt.
    Holder {
        /// The blob.
        id: String,
        /// The node.
        node: String,
    },
    /// A member is new or has another state.
    Member {
        /// The node.
        id: String,
        /// alive, suspect, dead, left or forgotten.
        state: &'static str,
    },
    /// A node called another one.
    Exchange {
        /// The calling node.
        from: String,
        /// The called node.
        to: String,
        /// The purpose: exchange (do our records differ?), records (where?), rumor (something new), payload, members,
        /// probe, messages.
        kind: &'static str,
    },
}
