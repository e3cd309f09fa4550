//! `GET /readyz`, which tells a load balancer whether to send requests to this node.
//!
//! The plain check needs no majority of the voters, so that public sites stay up without one. Anybody may ask, so the
//! reasons name no other node.

use std::time::Duration;

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, get};
use gossip_cdn_protocol::io::{Barrier, Status};
use gossip_cdn_server::endpoints::{self, Ready};
use gossip_cdn_service::Service;
use serde::Deserialize;

use crate::State;
use crate::blobs::download::is_set;
use crate::errors::HttpError;

/// How long after its start a node waits for others before it serves what it has.
const STARTING: Duration = Duration::from_secs(10);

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
    /// No live member has answered this node.
    is_alone: bool,
    is_refused: bool,
    is_full: bool,
    lacks_records: bool,
    /// It has yet to hear from the voters, or to join the history of the nodes that it expects to meet.
    awaits_news: bool,
}

/// Readiness check: reports whether this node should get requests.
///
/// It fails while the node catches up with the others, cannot write to its disk, or is refused by its network. A node that
/// nobody answers is ready ten seconds after its start.
#[utoipa::path(tag = "service", params(ReadinessQuery), responses(
    (status = 200, description = "The node can serve requests", body = String, content_type = "text/plain"),
    (status = 503, description = "The node cannot serve requests; `detail` gives the reason", content_type = "application/problem+json"),
))]
#[get("/readyz")]
pub(crate) async fn readyz(
    query: Query<ReadinessQuery>,
    ready: Data<Ready>,
    service: Data<Service>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    let not_ready = |code, why| HttpError(endpoints::not_ready(code, why));
    ready.check().map_err(|why| not_ready("not-ready", why))?;
    let is_closed = service.store.identity().node_credentials.is_some();
    if let Some((code, why)) = Signs::of(&service.driver.status().await?, is_closed, state.started.elapsed()).obstacle() {
        return Err(not_ready(code, why.to_owned()));
    }
    if query.strong.as_deref().is_some_and(is_set) {
        service.driver.barrier(Barrier::Quorum).await?;
    }
    Ok(endpoints::ready_response())
}

impl Signs {
    fn of(Status { history, live_members, refused, bootstraps, .. }: &Status, is_closed: bool, uptime: Duration) -> Self {
        let expects_others = is_closed || *live_members > 1 || bootstraps.values().any(|registered| *registered != Some(false));
        Self {
            is_starting: uptime < STARTING,
            is_alone: *live_members == 1,
            is_refused: refused.is_some(),
            // A node without a history has no log that it could fall behind.
            is_full: history.founding.is_some() && !history.has_room,
            lacks_records: history.lacks_records,
            awaits_news: if history.founding.is_some() { !history.synchronised } else { expects_others },
        }
    }

    /// Why the node is not ready: a code and a sentence.
    fn obstacle(self) -> Option<(&'static str, &'static str)> {
        // One refusal among members that answer says something about the other node only.
        if self.is_refused && self.is_alone {
            Some(("refused", "The network refuses this node, so its data is not replicated. Run `gossip-cdn doctor` for the reason."))
        } else if self.is_full {
            Some(("behind-full-disk", "The disk of this node is too full to apply new writes, so its data may be outdated."))
        } else if self.is_starting && (self.awaits_news || self.lacks_records) || self.lacks_records && !self.is_alone {
            Some(("catching-up", "This node is catching up with the others."))
        } else {
            None
        }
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
            (Signs { is_refused: true, ..healthy }, true),
            (Signs { is_refused: true, is_alone: true, ..healthy }, false),
            (Signs { is_full: true, ..healthy }, false),
        ] {
            assert_eq!(signs.obstacle().is_none(), is_ready, "{signs:?}");
        }
    }
}
