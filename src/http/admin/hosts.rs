//! The routes that list and change the host names of the APIs and the console.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get, patch};
use gossip_cdn_schema::site::admin::{HostsChange, HostsResponse, RolloutResponse};
use gossip_cdn_server::request::{key_of, note};
use gossip_cdn_service::Service;
use gossip_cdn_sites::{Rollout, Sites};

use crate::auth;
use crate::auth::may::MayAdmin;
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::uncached_json;

/// Lists the host names of the API as this node knows them, and the undeclared names that clients
/// have used.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The names", body = HostsResponse)),
)]
#[get("/-/hosts")]
pub(crate) async fn list_hosts(
    _may: MayAdmin,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let hosts = service.api_hosts()?;
    Ok(uncached_json(HostsResponse {
        declared: hosts.declared.into_keys().collect(),
        configured: service.settings.own_names.clone(),
        used: hosts.used,
        restricted: service.sites.has_hosted(),
    }))
}

/// Declares or gives up host names of the API, for all nodes.
#[utoipa::path(
    tag = "node",
    request_body = HostsChange,
    responses(
        (
            status = 200,
            description = "The names are stored, and the listed number of nodes have them",
            body = RolloutResponse,
        ),
        (
            status = 400,
            description = "A name is not valid",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "A name to remove is unknown",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A site or a client would lose its name",
            content_type = "application/problem+json",
        ),
    ),
)]
#[patch("/-/hosts")]
pub(crate) async fn change_hosts(
    _may: MayAdmin,
    request: HttpRequest,
    JsonBody(change): JsonBody<HostsChange>,
    service: Data<Service>,
    sites: Data<Sites>,
) -> Result<HttpResponse, HttpError> {
    note_own_host(&request, &service).await;
    Box::pin(service.change_api_hosts(&auth::consent(&request), &change)).await?;
    note(&request, |details| {
        details.change = serde_json::to_string(&change).ok()
    });
    let rollout = sites.roll_out(&service, &Rollout::default()).await;
    Ok(uncached_json(rollout))
}

/// Records that a client uses the host name of `request`.
///
/// A route that changes host names calls this first, so that the change does not lock out its own
/// client. For other routes, the name is recorded after the request has been handled.
pub(super) async fn note_own_host(request: &HttpRequest, service: &Service) {
    // Only a name that a site could take away needs recording, and only for a client with a valid
    // access key or link.
    if let Some(name) = service.sites.api_names.unreserved_name(request.head())
        && let Some(key) = key_of(request)
    {
        Box::pin(service.note_used_host(&name, &key)).await;
    }
}
