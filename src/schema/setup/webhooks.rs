//! Request and response types for webhooks, the receivers of bucket events.

use gossip_cdn_model::grant::Secret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The settings of a webhook. One that exists keeps those that are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookRequest {
    /// Where the events are posted.
    pub url: String,
    /// The bearer token of the requests, or a scheme with its credentials. An empty text removes
    /// it.
    #[schema(value_type = Option<String>)]
    pub token: Option<Secret>,
    /// The key of the signatures: `whsec_` and 24 to 64 bytes in base64. By default it is random.
    #[schema(value_type = Option<String>)]
    pub secret: Option<Secret>,
    /// How many events may wait before the oldest are dropped. The default is a million.
    pub max_waiting: Option<u64>,
    /// The buckets whose own admins may send events to it. An admin of the network may for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets: Option<Vec<String>>,
}

/// A webhook that was stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StoredWebhookResponse {
    /// The name by which S3 clients send events to it.
    pub arn: String,
    /// The key of the signatures.
    pub secret: String,
}

/// The queue of a webhook.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct WebhookResponse {
    /// The webhook's name.
    pub name: String,
    /// How many events wait.
    pub waiting: u64,
    /// How many may wait.
    pub max_waiting: u64,
    /// For how many seconds the oldest has waited.
    pub delay_seconds: u64,
    /// How many events were dropped because too many waited.
    pub dropped: u64,
    /// Why the last delivery has failed, or null if it has not.
    pub error: Option<String>,
}

/// The queues of all webhooks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct WebhooksResponse {
    /// The webhooks, sorted by name.
    pub webhooks: Vec<WebhookResponse>,
}
