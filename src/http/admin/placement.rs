//! Routes for replica placement: they show each node's capacity, change the replication settings,
//! and drain this node (move its data to other nodes).

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get, post};
use gossip_cdn_protocol::model::layout::{LayoutChange, SettingsChange};
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::consequences::Naming;
use serde::Deserialize;

use crate::auth::may::{MayAdmin, MayReadNode, Membership};
use crate::errors::{HttpError, bad_query};
use crate::{auth, uncached_json};

/// What to change.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PlacementQuery {
    /// The replication factor, which is the number of nodes that store each blob: 1 to 255, or
    /// `all`.
    copies: Option<String>,
    /// How long a node may be offline, in seconds, before its data is replicated to other nodes.
    away: Option<u32>,
    /// The erasure code for large blocks, such as `4+2`, or `off`.
    code: Option<String>,
    /// `true` starts moving this node's data to other nodes, and `false` cancels that. Cannot be
    /// combined with the settings.
    drain: Option<bool>,
}

/// Returns the replication settings, the capacity of each node, and this node's storage usage.
#[utoipa::path(
    tag = "node",
    responses(
        (
            status = 200,
            description = "The replication settings and storage usage",
            body = PlacementResponse,
        ),
    ),
)]
#[get("/-/placement")]
pub(crate) async fn placement(
    _may: MayReadNode,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(service.placement().await?))
}

/// Changes the network's replication settings, or drains this node.
#[utoipa::path(
    tag = "node",
    params(PlacementQuery),
    responses(
        (
            status = 200,
            description = "The change is saved on this node and is replicating to the others",
            body = PlacementResponse,
        ),
        (
            status = 400,
            description = "The parameters are invalid, or the change cannot be applied",
            content_type = "application/problem+json",
        ),
        (
            status = 403,
            description = "Only nodes of the founder (the network's creator) can change the \
                           settings",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A drain would retire the only data folder that has the network secret, \
                           or `copies=1` lacks the header `Confirm`",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/placement")]
pub(crate) async fn change_placement(
    _may: MayAdmin<Membership>,
    request: HttpRequest,
    query: Query<PlacementQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let copies = query.copies.as_deref().map(str::parse).transpose()?;
    // `None` leaves the erasure code as it is, and `Some(None)` turns it off.
    let code = match query.code.as_deref() {
        None => None,
        Some("off") => Some(None),
        // A plus sign that was not escaped arrives as a space.
        Some(code) => Some(Some(code.replace(' ', "+").parse()?)),
    };
    let settings = SettingsChange {
        copies,
        away: query.away,
        code,
    };

    let changes_settings = settings != SettingsChange::default();
    let change = match query.drain {
        None if changes_settings => LayoutChange::Settings(settings),
        Some(is_draining) if !changes_settings => LayoutChange::Drain(is_draining),
        None | Some(_) => {
            let detail = "Specify any of `copies`, `code` and `away`, or `drain` alone.";
            return Err(bad_query(detail).into());
        }
    };
    let consent = auth::consent_with_naming(&request, Naming::Nothing);
    service.change_layout(&consent, change).await?;
    Ok(uncached_json(service.placement().await?))
}
