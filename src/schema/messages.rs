//! Response types of the message API (`/-/messages`).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The id and delivery status of a message.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AcceptedMessage {
    /// The message id.
    pub id: String,
    /// The id of the node that accepted the message from the client.
    pub sender: String,
    /// The message's sequence number, counted per sender and channel.
    pub sequence: u64,
    /// `causal` or `ordered`.
    pub channel: String,
    /// `pending` or `delivered`.
    pub status: String,
    /// The consensus log position of the batch that contains the message. Set only for a delivered
    /// ordered message.
    pub slot: Option<u64>,
    /// The message's position in the total order, which is the same on every node. Set only for a
    /// delivered ordered message.
    pub number: Option<u64>,
}

/// A message and its metadata.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageResponse {
    /// The message's id and delivery status.
    #[serde(flatten)]
    pub taken: AcceptedMessage,
    /// Media type of the body.
    pub media_type: String,
    /// The body, as text or as base64 (see `encoding`).
    pub body: String,
    /// `base64` if the body is binary; otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// When the sender accepted the message, according to that node's clock.
    pub sent: String,
    /// When this node delivered the message, according to this node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered: Option<String>,
    /// The value to pass as `after` to list the messages that follow this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HistoryPage {
    /// The messages. Delivered messages are in this node's delivery order, and pending messages are
    /// sorted by id.
    pub messages: Vec<MessageResponse>,
    /// The cursor for the next page, or null on the last page. Any page may be short or empty.
    pub next: Option<String>,
    /// Whether this node has caught up with a majority of the voting nodes.
    pub synchronised: bool,
}
