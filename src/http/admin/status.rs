//! `GET /-/status`, which reports this node's state and counters as JSON.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::status::StatusResponse;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::Surroundings;
use gossip_cdn_service::auth::Exposure;
use gossip_cdn_sites::Sites;

use crate::auth::may::{MayCreate, MayRead};
use crate::errors::HttpError;
use crate::{NO_STORE, State, auth};

/// Shows the status of this node.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The status of this node", body = StatusResponse)),
)]
#[get("/-/status")]
pub(crate) async fn status(
    may_read: Result<MayRead, HttpError>,
    may_write: Option<MayCreate>,
    request: HttpRequest,
    service: Data<Service>,
    ready: Data<Ready>,
    state: Data<State>,
    sites: Data<Sites>,
) -> Result<HttpResponse, HttpError> {
    let mut cache = sites.describe_cache();
    if may_read.is_err() {
        // The addresses of the origins are not for the nodes of other owners.
        cache.origins.clear();
    }
    // Other members may read the status too. They authenticate with their node keys.
    match (may_read, gossip::caller_of(&request)) {
        (Err(_), Some(node)) if service.trusts(node)?.is_some() => {
            auth::allow(&request, Exposure::Private)
        }
        (Err(denied), _) => return Err(denied),
        (Ok(_), _) => {}
    }
    let surroundings = Surroundings {
        may_write: may_write.is_some(),
        certificate_expiry: (state.certificate_expiry)(),
        cache,
        scrub: super::scrub::describe(state.scrub.state()),
        jobs: state.jobs.all(),
    };
    let answer = service
        .status(&ready, &state.strangers, surroundings)
        .await?;
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(answer))
}
