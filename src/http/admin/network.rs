//! `GET /-/network`, which returns the data for the network map: the members, the status that each
//! one reports, and this node's recent gossip exchanges.

use actix_web::web::Data;
use actix_web::{HttpResponse, get};
use gossip_cdn_schema::map::Map;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;

use crate::auth::may::MayReadNode;
use crate::errors::HttpError;
use crate::uncached_json;

/// Lists the members and the status that each one last reported.
///
/// This node requests `/-/status` from at most 32 live members every two seconds, starting with
/// those it has not asked for the longest time. The field `reported` shows when each member
/// responded.
#[utoipa::path(
    tag = "node",
    responses(
        (
            status = 200,
            description = "The members, and this node's gossip exchanges in the last minute",
            body = Map,
        ),
    ),
)]
#[get("/-/network")]
pub(crate) async fn network(
    _may: MayReadNode,
    service: Data<Service>,
    ready: Data<Ready>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(service.network_map(&ready).await?))
}
