//! `POST /-/recover`, which lets the surviving nodes go on after a majority of the voters is lost
//! for good.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, post};
use gossip_cdn_schema::members::RecoveryResponse;
use gossip_cdn_service::Service;
use serde::Deserialize;

use crate::auth::may::{MayAdmin, Membership};
use crate::errors::HttpError;
use crate::uncached_json;

/// Whether to act.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RecoveryQuery {
    /// Set to `true` to recover. Otherwise the node only checks that it may, and lists the absent
    /// voters.
    #[serde(default)]
    confirm: bool,
}

/// Recovers from the loss of a majority of the voting nodes: the live nodes merge their records and
/// become the voters.
///
/// Writes that only the absent voters know may be lost. An absent voter that still runs may go on
/// answering requests until it hears of the recovery.
#[utoipa::path(
    tag = "node",
    params(RecoveryQuery),
    responses(
        (
            status = 200,
            description = "The node has recovered; without `confirm`, it may",
            body = RecoveryResponse,
        ),
        (
            status = 403,
            description = "Only nodes of the founder (the network's creator) can recover",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A majority of the voters is running, or this node must adopt another \
                           history",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Nothing was changed; try again",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/recover")]
pub(crate) async fn recover(
    _may: MayAdmin<Membership>,
    query: Query<RecoveryQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(service.recover(query.confirm).await?))
}
