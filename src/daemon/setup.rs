//! Applies the setup file of `--apply`. The node is not ready before that, so an application that
//! waits for it finds its bucket and its key, and a rolling update stops at a file that is wrong.

use std::sync::Arc;
use std::time::Duration;

use actix_web::web::Data;
use gossip_cdn_cache::{Cache, Worker};
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_service::readiness::Gate;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_setup::{apply_once, is_refusal};

/// The pause while the network cannot be changed, as when it is still forming.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after a refusal. The operator may remove its cause while the node runs.
const AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// Returns the gate that keeps the node unready until its setup file is applied.
pub(crate) fn closed_gate() -> Gate {
    Gate::closed(|| {
        let retry_after_seconds = 1;
        let reason =
            "This node has not applied its setup file yet. If that lasts, its log says why.";
        Error::Busy(retry_after_seconds, reason.to_owned())
    })
}

/// Tries to apply the setup file until it succeeds, and then lets the node become ready.
pub(crate) async fn run(service: Service, cache: Arc<Cache>, setup: Setup) {
    let service = Data::new(service);
    let worker = Worker::new(cache, Data::clone(&service));
    let mut last_reason = String::new();
    loop {
        let error = match Box::pin(apply_once(&service, &worker, &setup)).await {
            Ok(changes) => {
                tracing::info!(changes = changes.join("; "), "the setup file is applied");
                service.settings.unapplied.open();
                return;
            }
            Err(error) => error,
        };

        let (_kind, _code, reason) = error.describe();
        if is_refusal(&error) {
            tracing::error!(
                "cannot apply the setup file; correct it, and restart the node: {reason}"
            );
            tokio::time::sleep(AFTER_REFUSAL).await;
        } else if reason != last_reason {
            tracing::info!("waiting to apply the setup file: {reason}");
            last_reason = reason;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
