//! The HTTP client with which a node posts bucket events.

use std::cell::LazyCell;
use std::time::Duration;

use awc::Client;
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::tls;
use gossip_cdn_service::Service;
use gossip_cdn_service::webhooks::{WebhookMessage, deliver_events};

/// How long a receiver may take to answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How long an idle connection is kept. Common servers keep theirs longer, so no request is sent on
/// a connection that the server is closing.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Most bytes of a response that are read.
const MAX_RESPONSE: usize = 64 << 10;
/// Most connections to receivers at once.
const MAX_CONNECTIONS: usize = 1024;

/// Runs the job that delivers events.
pub(crate) async fn run(service: Service) {
    // Loading the trusted certificates takes time, and most nodes never need them.
    let client = LazyCell::new(new_client);
    deliver_events(service, async |message| post(&client, message).await).await;
}

fn new_client() -> Client {
    let settings = ClientSettings {
        tls: Some(tls::trusted_here()),
        response_timeout: Some(TIMEOUT),
        idle_timeout: KEEP_ALIVE,
        max_connections: MAX_CONNECTIONS,
        user_agent: Some(concat!("gossip-cdn/", env!("CARGO_PKG_VERSION"))),
        ..ClientSettings::default()
    };
    settings.build()
}

/// Posts one message to its webhook. Fails with a short reason unless the status is 2xx.
async fn post(client: &Client, message: WebhookMessage) -> Result<(), String> {
    let mut request = client.post(message.url);
    for header in message.headers {
        request = request.insert_header(header);
    }
    let mut response = request
        .send_body(message.body)
        .await
        .map_err(|error| format!("{:.200}", error.to_string()))?;

    // The status decides. The body is read only so that the connection can be used again.
    drop(tokio::time::timeout(KEEP_ALIVE, response.body().limit(MAX_RESPONSE)).await);
    if response.status().is_success() {
        Ok(())
    } else {
        Err(format!("the receiver answered {}", response.status()))
    }
}
