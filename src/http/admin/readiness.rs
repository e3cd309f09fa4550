//! `GET /readyz`, which tells a load balancer whether to send requests to this node.
//!
//! The plain check needs no majority of the voters, so that public sites stay up without one.
//! Anybody may ask, so the reasons name no other node.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_server::endpoints::{self, Ready};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::errors::HttpError;
use crate::syntax::flags::is_set;

/// What to check.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadinessQuery {
    /// Also checks that the node can take writes: a majority of the voting nodes answers, a disk
    /// has room, and connections to other members can be opened.
    strong: Option<String>,
    /// Checks nothing, and returns the node's id, which shows where a host name leads.
    id: Option<String>,
}

/// Readiness check: reports whether this node should get requests.
///
/// It fails while the node catches up with the others, is not admitted to its network, cannot write
/// to its disk, is drained, or is about to stop. A node that nobody answers is ready ten seconds
/// after its start.
#[utoipa::path(
    tag = "service",
    params(ReadinessQuery),
    responses(
        (
            status = 200,
            description = "The node can serve requests",
            body = String,
            content_type = "text/plain",
        ),
        (
            status = 503,
            description = "The node cannot serve requests; `detail` gives the reason",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/readyz")]
pub(crate) async fn readyz(
    request: HttpRequest,
    query: Query<ReadinessQuery>,
    ready: Data<Ready>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    if query.id.as_deref().is_some_and(is_set) {
        return Ok(HttpResponse::Ok()
            .insert_header(NO_STORE)
            .content_type("text/plain")
            .body(format!("{}\n", service.id())));
    }

    let is_strong = query.strong.as_deref().is_some_and(is_set);
    let obstacle = if is_strong {
        service.obstacle_to_strong_buckets(&ready).await?
    } else {
        service.obstacle(&ready).await?
    };
    if let Some((state, why)) = obstacle {
        if matches!(state, Unreadiness::Stopping) {
            return Err(Error::Stopped.into());
        }
        return Err(HttpError(endpoints::not_ready(state.code(), why)));
    }

    // Remember the client, because a graceful shutdown waits for the load balancers that have seen
    // this node ready. Skip other nodes, which are not load balancers.
    if let Some(client) = request.peer_addr()
        && gossip::caller_of(&request).is_none()
    {
        service.shutdown.on_ready(client.ip());
    }
    Ok(endpoints::ready_response())
}
