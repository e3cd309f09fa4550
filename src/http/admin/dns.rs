//! The routes of the name servers.

use actix_web::web::{Data, Path};
use actix_web::{FromRequest as _, HttpRequest, HttpResponse, delete, get, patch, put};
use gossip_cdn_dns::{Dns, settings};
use gossip_cdn_schema::site::dns::{DelegationResponse, DnsResponse, DomainChange, DomainChanged};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::note;
use gossip_cdn_service::{Error, Service};

use crate::auth;
use crate::auth::may::{MayAdmin, MayReadNode};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{NO_STORE, errors, uncached_json};

/// Lists the domains of the name servers, and probes which nodes can be named.
#[utoipa::path(
    tag = "sites",
    responses((status = 200, description = "The domains and the nodes", body = DnsResponse)),
)]
#[get("/-/dns")]
pub(crate) async fn show_dns(
    _may: MayReadNode,
    dns: Data<Dns>,
    ready: Data<Ready>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(dns.describe(&service, &ready).await?))
}

/// Checks that the domains are delegated to the name servers, and that the names of sites lead
/// there.
#[utoipa::path(
    tag = "sites",
    responses((status = 200, description = "The problems", body = DelegationResponse)),
)]
#[get("/-/dns/delegation")]
pub(crate) async fn check_delegation(
    _may: MayReadNode,
    dns: Data<Dns>,
    ready: Data<Ready>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let delegation = Box::pin(dns.check_delegation(&service, &ready)).await?;
    Ok(uncached_json(delegation))
}

/// Returns the fixed records of a domain as a zone file.
#[utoipa::path(
    tag = "sites",
    params(("name" = String, Path, description = "The domain")),
    responses(
        (status = 200, description = "The zone file", content_type = "text/dns"),
        (
            status = 404,
            description = "There is no such domain",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/dns/domains/{name}")]
pub(crate) async fn show_domain(
    _may: MayReadNode,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let file = settings::zone_file_of(&service, &name)?;
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .content_type("text/dns")
        .body(file))
}

/// Adds or changes a domain of the name servers.
#[utoipa::path(
    tag = "sites",
    params(("name" = String, Path, description = "The domain")),
    request_body = DomainChange,
    responses(
        (status = 200, description = "The domain is stored", body = DomainChanged),
        (
            status = 400,
            description = "A value is not valid; nothing was changed",
            content_type = "application/problem+json",
        ),
    ),
)]
#[patch("/-/dns/domains/{name}")]
pub(crate) async fn change_domain(
    _may: MayAdmin,
    request: HttpRequest,
    name: Path<String>,
    JsonBody(mut change): JsonBody<DomainChange>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let consent = auth::consent(&request);
    let changed = settings::change_domain(&service, &consent, &name, &change).await?;
    // A whole file would make a line of the log too long.
    if let Some(file) = &mut change.zone_file {
        *file = format!("{} bytes", file.len());
    }
    note(&request, |details| {
        details.change = serde_json::to_string(&change).ok()
    });
    Ok(uncached_json(changed))
}

/// Removes a domain of the name servers.
#[utoipa::path(
    tag = "sites",
    params(("name" = String, Path, description = "The domain")),
    responses(
        (status = 204, description = "The domain is removed"),
        (
            status = 404,
            description = "There is no such domain",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/dns/domains/{name}")]
pub(crate) async fn remove_domain(
    _may: MayAdmin,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    settings::remove_domain(&service, &auth::consent(&request), &name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Takes a node out of the answers of the name servers.
#[utoipa::path(
    tag = "sites",
    params(("id" = String, Path, description = "The node's id")),
    responses(
        (status = 204, description = "The node is withheld"),
        (
            status = 404,
            description = "None of your nodes has that id",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/dns/withheld/{id}")]
pub(crate) async fn withhold(
    _may: MayAdmin,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let node = id.parse().map_err(Error::from)?;
    settings::withhold(&service, node, true).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Lets the name servers name a node again.
#[utoipa::path(
    tag = "sites",
    params(("id" = String, Path, description = "The node's id")),
    responses((status = 204, description = "The node is not withheld")),
)]
#[delete("/-/dns/withheld/{id}")]
pub(crate) async fn stop_withholding(
    _may: MayAdmin,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let node = id.parse().map_err(Error::from)?;
    settings::withhold(&service, node, false).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Answers a name server's probe with this node's profile. The caller must have authenticated the
/// name server.
///
/// The probe is recorded, so that a graceful shutdown waits for the name server as it does for a
/// load balancer.
pub async fn on_probe(request: &HttpRequest) -> Result<HttpResponse, Problem> {
    let (dns, ready, service) = <(Data<Dns>, Data<Ready>, Data<Service>)>::extract(request)
        .await
        .map_err(Problem::internal)?;
    service.shutdown.on_probe();
    let profile = dns
        .profile(&service, &ready)
        .await
        .map_err(|error| errors::problem(&error))?;
    Ok(HttpResponse::Ok().json(profile))
}
