//! `GET /readyz`, which tells a load balancer whether to send requests to this node.
//!
//! The plain check needs no majority of the voters, so that public sites stay up without one. Anybody may ask, so the
//! reasons name no other node.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::io::Barrier;
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::readiness::Unreadiness;
use gossip_cdn_server::endpoints::{self, Ready};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::State;
use crate::blobs::download::is_set;
use crate::errors::HttpError;

/// What to check.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadinessQuery {
    /// Also checks that a majority of the voting nodes answers, which strong buckets need.
    strong: Option<String>,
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
    let obstacle = obstacle(ready, service, state).await?;
    // A drain is reported last, so that it tells `gossip-cdn data recover` that the node is otherwise well.
    if needs_majority && matches!(obstacle, None | Some((Unreadiness::Draining, _))) {
        service.driver.barrier(Barrier::Quorum).await?;
    }
    match obstacle {
        None => Ok(()),
        Some((Unreadiness::Stopping, _)) => Err(Error::Stopped.into()),
        Some((state, why)) => Err(HttpError(endpoints::not_ready(state.code(), why))),
    }
}

/// Why the plain check fails, if it does: the state and a sentence.
pub(super) async fn obstacle(ready: &Ready, service: &Service, state: &State) -> Result<Option<(Unreadiness, String)>, Error> {
    if service.shutdown.has_begun() {
        return Ok(Some((Unreadiness::Stopping, Error::Stopped.describe().2)));
    }
    if let Err(why) = ready.check() {
        return Ok(Some((Unreadiness::StoreFailed, why)));
    }
    let signs = service.readiness(state.started.elapsed()).await?;
    let drained = "This node is drained, so it accepts no uploads. Run `gossip-cdn member drain --undo`, or remove \
                   --space 0 if it has that flag.";
    Ok(signs.obstacle().or_else(|| signs.is_draining.then(|| (Unreadiness::Draining, drained.to_owned()))))
}
