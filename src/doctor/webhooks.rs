//! The check of the queues of bucket events.

use gossip_cdn_client::Client;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::setup::webhooks::{WebhookResponse, WebhooksResponse};

use super::Finding;

/// How long an event may wait in its queue before that causes a warning.
const MAX_DELAY_SECONDS: u64 = 60;

/// Returns a finding for the queue of each webhook.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    match client.json("/-/webhooks").await {
        Ok(WebhooksResponse { webhooks }) => webhooks.into_iter().map(check_queue).collect(),
        Err(error) => vec![Finding::unknown("events", error.to_string())],
    }
}

/// Checks whether a webhook's queue has overflowed, fails to deliver, or is slow.
fn check_queue(webhook: WebhookResponse) -> Finding {
    let WebhookResponse {
        name,
        waiting,
        max_waiting,
        delay_seconds,
        dropped,
        error,
    } = webhook;
    let detail =
        format!("the queue of the webhook {name} has {waiting} of at most {max_waiting} events");
    if dropped > 0 {
        let remedy = format!(
            "fix the receiver, compare its data with the buckets, and then run `gossip-cdn \
             webhook reset {name}`"
        );
        Finding::fault(
            "events",
            format!(
                "{detail}; it has overflowed, and dropped {}",
                counted(dropped, "event")
            ),
            remedy,
        )
    } else if let Some(error) = error {
        Finding::warning(
            "events",
            format!("{detail}: {error}"),
            "fix the receiver, and check that every node can reach it",
        )
    } else if delay_seconds > MAX_DELAY_SECONDS {
        Finding::warning(
            "events",
            format!("{detail}; the oldest is {delay_seconds} s old"),
            "make the receiver answer sooner",
        )
    } else {
        Finding::fine("events", detail)
    }
}
