//! The JSON of the message history.

use serde::Serialize;
use utoipa::ToSchema;

/// A message that was accepted.
#[derive(Debug, Serialize, ToSchema)]
pub struct AcceptedMessage {
    /// Its name.
    pub id: String,
    /// The node that accepted it.
    pub origin: String,
    /// Its number among the messages of that node and channel.
    pub sequence: u64,
    /// causal or ordered.
    pub channel: &'static str,
    /// pending or delivered.
    pub status: &'static str,
    /// The decision that gave it its number; only for a delivered ordered message.
    pub slot: Option<u64>,
    /// Its number in the common order; only for a delivered ordered message.
    pub number: Option<u64>,
}

/// A message of the history.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageResponse {
    /// Its name and state.
    #[serde(flatten)]
    pub taken: AcceptedMessage,
    /// Media type of the body.
    pub media_type: String,
    /// The body: text, or base64 if `encoding` says so.
    pub body: String,
    /// `base64` if the body is not text, else absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<&'static str>,
    /// When its origin accepted it, by that node's clock.
    pub sent: String,
    /// When this node delivered it, by this node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered: Option<String>,
    /// The cursor to continue after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of the history.
#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryPage {
    /// Delivered messages in the order in which this node delivered them, pending ones in the order of their names.
    pub messages: Vec<MessageResponse>,
    /// The cursor of the next page; null at the end. A page before the end may be short or empty.
    pub next: Option<String>,
    /// Whether this node has everything that a majority of the voters had.
    pub synchronised: bool,
}
