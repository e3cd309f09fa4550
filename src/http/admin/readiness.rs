//! `GET /readyz`, which tells a load balancer whether to send requests to this node.
//!
//! The plain check needs no majority of the voters, so that public sites stay up without one. Anybody may ask, so the
//! reasons name no other node.

use std::time::Duration;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::io::{Barrier, Status};
use gossip_cdn_protocol::node::{Acceptance, STARTUP_WAIT};
use gossip_cdn_protocol::{Node, Now, Store as _};
use gossip_cdn_runtime::gossip;
use gossip_cdn_server::endpoints::{self, Ready};
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::Store;
use serde::Deserialize;

use crate::State;
use crate::blobs::download::is_set;
use crate::errors::HttpError;

/// A disk that takes longer for one write or read counts as hanging. A guess: a busy one needs a second or two.
const MAX_DISK_DELAY: Duration = Duration::from_secs(10);

/// What to check.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadinessQuery {
    /// Also checks that a majority of the voting nodes answers, which strong buckets need.
    strong: Option<String>,
}

/// What the readiness of a node depends on.
#[derive(Debug, Clone, Copy, Default)]
struct Signs {
    is_starting: bool,
    /// No live member has been heard since the start.
    is_alone: bool,
    is_pending: bool,
    is_refused: bool,
    is_hanging: bool,
    is_full: bool,
    is_draining: bool,
    lacks_records: bool,
    awaits_reconciliation: bool,
    /// It has yet to hear from the voters, or to join the history of the nodes that it expects to meet.
    awaits_news: bool,
}

/// Readiness check: reports whether this node should get requests.
///
/// It fails while the node catches up with the others, is not admitted to its network, cannot write to its disk, is
/// drained, or is about to stop. A node that nobody answers is ready ten seconds after its start.
#[utoipa::path(tag = "service", params(ReadinessQuery), responses(
    (status = 200, description = "The node can serve requests", body = String, content_type = "text/plain"),
    (status = 503, description = "The node cannot serve requests; `detail` gives the reason", content_type = "application/problem+json"),
))]
#[get("/readyz")]
pub(crate) async fn readyz(
    request: HttpRequest,
    query: Query<ReadinessQuery>,
    ready: Data<Ready>,
    service: Data<Service>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    check_with(query.strong.as_deref().is_some_and(is_set), &ready, &service, &state).await?;
    if let Some(client) = request.peer_addr().filter(|_| gossip::caller_of(&request).is_none()) {
        service.shutdown.on_ready(client.ip());
    }
    Ok(endpoints::ready_response())
}

/// The plain check, which the metrics show too.
pub(super) async fn check(ready: &Ready, service: &Service, state: &State) -> Result<(), HttpError> {
    check_with(false, ready, service, state).await
}

async fn check_with(needs_majority: bool, ready: &Ready, service: &Service, state: &State) -> Result<(), HttpError> {
    let not_ready = |code, why| HttpError(endpoints::not_ready(code, why));
    if service.shutdown.has_begun() {
        return Err(Error::Stopped.into());
    }
    ready.check().map_err(|why| not_ready("not-ready", why))?;
    // The core reads from the disk, so it hangs with it.
    let signs = tokio::time::timeout(MAX_DISK_DELAY, Signs::read(service, state.started.elapsed())).await;
    let signs = signs.unwrap_or(Ok(Signs { is_hanging: true, ..Signs::default() }))?;
    if let Some((code, why)) = signs.obstacle() {
        return Err(not_ready(code, why));
    }
    if needs_majority {
        service.driver.barrier(Barrier::Quorum).await?;
    }
    // This comes last, so that it tells `gossip-cdn recover` that the node is otherwise well.
    if signs.is_draining {
        let why = "This node is drained or has no space, so it accepts no uploads. `gossip-cdn drain --undo` cancels a drain.";
        return Err(not_ready("draining", why.to_owned()));
    }
    Ok(())
}

impl Signs {
    async fn read(service: &Service, uptime: Duration) -> Result<Self, Error> {
        let signs = service.driver.look(move |node, now| Self::of(node, now, uptime)).await??;
        Ok(Self { is_hanging: service.driver.disk_delay().await? >= MAX_DISK_DELAY, ..signs })
    }

    fn of(node: &Node<Store>, now: Now, uptime: Duration) -> Result<Self, Error> {
        let Status { history, live_members, bootstraps, .. } = node.status(now)?;
        let expects_others = node.network().is_some() || live_members > 1 || bootstraps.values().any(|joined| *joined != Some(false));
        // A node without a history has no log that it could fall behind, and one without peers misses no gossip.
        let drops_records = node.has_other_members() && !node.records().store().has_room(0);
        Ok(Self {
            is_starting: uptime < STARTUP_WAIT,
            is_alone: node.is_cut_off(),
            is_pending: node.acceptance() == Acceptance::Pending,
            is_refused: node.acceptance() == Acceptance::Refused,
            is_hanging: false,
            is_full: drops_records || history.founding.is_some() && !history.has_room,
            is_draining: node.is_draining(),
            lacks_records: history.lacks_records,
            awaits_reconciliation: node.awaits_reconciliation(),
            awaits_news: if history.founding.is_some() { !history.synchronised } else { expects_others },
        })
    }

    /// Why the node cannot serve current data: a code and a sentence.
    fn obstacle(self) -> Option<(&'static str, String)> {
        let is_behind = self.awaits_reconciliation
            || self.is_starting && (self.awaits_news || self.lacks_records)
            || self.lacks_records && !self.is_alone;
        let (code, why) = if self.is_refused || self.is_pending {
            let (_, code, why) = if self.is_refused { Error::Refused } else { Error::NotAdmitted }.describe();
            return Some((code, why));
        } else if self.is_hanging {
            ("disk-hangs", "The disk of this node has not responded for ten seconds, so its data may be outdated.")
        } else if self.is_full {
            ("behind-full-disk", "The disk of this node is too full to apply new writes, so its data may be outdated.")
        } else if is_behind {
            ("catching-up", "This node is catching up with the others.")
        } else {
            return None;
        };
        Some((code, why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_for_a_source_that_answers_but_for_others_only_after_its_start() {
        let healthy = Signs::default();
        for (signs, is_ready) in [
            (Signs { is_starting: true, ..healthy }, true),
            (Signs { is_starting: true, awaits_news: true, ..healthy }, false),
            (Signs { awaits_news: true, ..healthy }, true),
            (Signs { lacks_records: true, ..healthy }, false),
            (Signs { lacks_records: true, is_alone: true, is_starting: true, ..healthy }, false),
            (Signs { lacks_records: true, is_alone: true, ..healthy }, true),
            (Signs { awaits_reconciliation: true, ..healthy }, false),
            (Signs { is_refused: true, ..healthy }, false),
            (Signs { is_hanging: true, ..healthy }, false),
            (Signs { is_full: true, ..healthy }, false),
        ] {
            assert_eq!(signs.obstacle().is_none(), is_ready, "{signs:?}");
        }
    }
}
