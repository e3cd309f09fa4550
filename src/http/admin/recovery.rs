//! `POST /-/recover`, which lets the surviving nodes go on after a majority of the voters is lost
//! for good, and `/-/returned`, the deleted objects that this has brought back.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, delete, get, post};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_schema::members::{RecoveryResponse, ReturnedObject};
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

/// Where a page of returned objects begins.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReturnedQuery {
    /// The last id of the previous page.
    after: Option<String>,
}

/// Lists the deleted objects that a recovery has brought back, as far as this node knows.
#[utoipa::path(
    tag = "node",
    params(ReturnedQuery),
    responses(
        (
            status = 200,
            description = "The next objects; empty after the last one",
            body = Vec<ReturnedObject>,
        ),
    ),
)]
#[get("/-/returned")]
pub(crate) async fn list_returned(
    _may: MayAdmin,
    query: Query<ReturnedQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let after = query
        .after
        .as_deref()
        .map(str::parse::<BlobId>)
        .transpose()?;
    Ok(uncached_json(service.returned_objects(after)?))
}

/// Empties this node's list of the deleted objects that a recovery has brought back. The objects
/// themselves stay.
#[utoipa::path(
    tag = "node",
    responses((status = 204, description = "The list is empty")),
)]
#[delete("/-/returned")]
pub(crate) async fn keep_returned(
    _may: MayAdmin,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.keep_returned().await?;
    Ok(HttpResponse::NoContent().finish())
}
