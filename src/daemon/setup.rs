//! Applies the setup file of `--apply`. The node is not ready before that, so an application that
//! waits for it finds its bucket and its key, and a rolling update stops at a file that is wrong.

use std::time::Duration;

use gossip_cdn_schema::setup::Setup;
use gossip_cdn_service::readiness::Gate;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_setup::{apply_once, is_refusal};

/// The pause while the network cannot be changed, as when it is still forming.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after a refusal. The operator may remove its cause while the node runs.
const AFTER_REFUSAL: Duration = Duration::from_secs(30);

pub(crate) fn closed_gate() -> Gate {
    Gate::closed(|| {
        Error::Busy(
            1,
            "This node has not applied its setup file yet. If that lasts, its log says why."
                .to_owned(),
        )
    })
}

/// Runs the job, which ends when the setup is applied.
pub(crate) async fn run(service: Service, setup: Setup) {
    let mut logged = String::new();
    loop {
        let error = match Box::pin(apply_once(&service, &setup)).await {
            Ok(changes) => {
                break tracing::info!(changes = changes.join("; "), "the setup file is applied");
            }
            Err(error) => error,
        };
        let (_, _, why) = error.describe();
        if is_refusal(&error) {
            tracing::error!("cannot apply the setup file; correct it, and restart the node: {why}");
            tokio::time::sleep(AFTER_REFUSAL).await;
        } else if why != logged {
            tracing::info!("waiting to apply the setup file: {why}");
            logged = why;
        }
        tokio::time::sleep(PAUSE).await;
    }
    service.settings.unapplied.open();
}
