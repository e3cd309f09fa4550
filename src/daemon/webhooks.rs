//! The HTTP client with which a node posts bucket events.

use std::time::Duration;

use awc::http::header;
use awc::{Client, Connector};
use gossip_cdn_platform::tls;
use gossip_cdn_service::Service;
use gossip_cdn_service::webhooks::{WebhookMessage, deliver_events};

/// How long a receiver may take to answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Shorter than common servers keep an idle connection, so that no request meets one that is being
/// closed.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Most bytes of a response that are read.
const MAX_RESPONSE: usize = 64 << 10;

/// Runs the job that delivers events.
pub(crate) async fn run(service: Service) {
    // Loading the trusted certificates takes time, and most nodes never need them.
    let client = std::cell::LazyCell::new(|| {
        Client::builder()
            .connector(
                Connector::new()
                    .rustls_0_23(tls::trusted_here())
                    .conn_keep_alive(KEEP_ALIVE)
                    .limit(1024),
            )
            .timeout(TIMEOUT)
            .disable_redirects()
            .add_default_header((
                header::USER_AGENT,
                concat!("gossip-cdn/", env!("CARGO_PKG_VERSION")),
            ))
            .finish()
    });
    deliver_events(service, async |message| post(&client, message).await).await;
}

async fn post(
    client: &Client,
    WebhookMessage { url, headers, body }: WebhookMessage,
) -> Result<(), String> {
    let request = headers
        .into_iter()
        .fold(client.post(url), awc::ClientRequest::insert_header);
    let mut response = request
        .send_body(body)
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
