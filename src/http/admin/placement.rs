//! Placement: the replication settings, the capacity of each node, and draining this node.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, get, post};
use gossip_cdn_protocol::model::layout::LayoutChange;
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::MayAdmin;
use crate::errors::HttpError;

/// What to change.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PlacementQuery {
    /// How many nodes of the network keep each payload: 1 to 255, or `all`.
    copies: Option<String>,
    /// Seconds after which other nodes take over from one that is dead or has left.
    away: Option<u32>,
    /// Begins or ends the draining of this node. It cannot be combined with the others.
    drain: Option<bool>,
}

/// Shows the settings of the network, what its nodes give, and what this node keeps.
#[utoipa::path(tag = "node", responses((status = 200, description = "Placement", body = PlacementResponse)))]
#[get("/-/placement")]
pub(crate) async fn placement(service: Data<Service>) -> Result<HttpResponse, HttpError> {
    Ok(answer(&service).await?)
}

/// Changes the settings of the network, or drains this node.
#[utoipa::path(tag = "node", params(PlacementQuery),
    responses((status = 200, description = "The change is saved on this node and is replicating to the others", body = PlacementResponse),
    (status = 400, description = "The change is not possible", content_type = "application/problem+json"),
    (status = 403, description = "Only the founder's nodes can change settings", content_type = "application/problem+json")))]
#[post("/-/placement")]
pub(crate) async fn change_placement(
    _may: MayAdmin,
    query: Query<PlacementQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let copies = query.copies.as_deref().map(str::parse).transpose()?;
    let change = match (copies.is_some() || query.away.is_some(), query.drain) {
        (true, None) => LayoutChange::Settings(copies, query.away),
        (false, Some(draining)) => LayoutChange::Drain(draining),
        _ => return Err(Error::Invalid("bad-query", "Specify either `drain`, or `copies` and `away`.".to_owned()).into()),
    };
    service.driver.change_layout(change).await?;
    Ok(answer(&service).await?)
}

async fn answer(service: &Service) -> Result<HttpResponse, Error> {
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(service.placement().await?))
}
