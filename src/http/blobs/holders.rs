//! Two routes that describe a blob: `/holders` lists the nodes that store its content, and `/qr`
//! renders its URL as a QR code.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_schema::blobs::HoldersResponse;
use gossip_cdn_schema::links::link;
use gossip_cdn_service::{Error, Service};
use qrcode::QrCode;
use qrcode::render::svg;

use crate::auth::link_query;
use crate::auth::may::{May, MayRead, MayReadNode};
use crate::blobs::download::StaleQuery;
use crate::errors::HttpError;
use crate::generated;
use crate::links::base_url_of;
use crate::uncached_json;

/// Lists the nodes that store the current version of a blob.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID"), StaleQuery),
    responses(
        (status = 200, description = "The nodes that store the blob", body = HoldersResponse),
        (
            status = 404,
            description = "The blob does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob has been deleted",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/blobs/{id}/holders")]
pub(crate) async fn holders(
    // The response names members, so the client also needs the read right on the node, which no
    // shared link gives.
    _may: MayReadNode,
    May(blob): MayRead<BlobId>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    check_live(&service, blob).await?;
    Ok(uncached_json(service.holders(blob).await?))
}

/// Returns the blob's URL as a QR code.
///
/// If the request was authorized by a shared link instead of a key, the QR code contains that
/// shared link.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID"), StaleQuery),
    responses(
        (
            status = 200,
            description = "The link as a QR code",
            body = String,
            content_type = "image/svg+xml",
        ),
        (
            status = 404,
            description = "The blob does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob has been deleted",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/blobs/{id}/qr")]
pub(crate) async fn qr(
    May(blob): MayRead<BlobId>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    check_live(&service, blob).await?;
    Ok(qr_code(&request, &service, &link("", blob, None))?)
}

/// Responds with a QR code for the URL of `path` at this node. The URL includes the token of the
/// request's shared link, if it used one.
pub(crate) fn qr_code(
    request: &HttpRequest,
    service: &Service,
    path: &str,
) -> Result<HttpResponse, Error> {
    generated::check_preconditions(request)?;
    let query = link_query(request)
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let url = base_url_of(request, &service.settings) + path + &query;

    let Ok(code) = QrCode::new(url) else {
        let detail = "This link is too long for a QR code.";
        return Err(Error::Invalid("long-link", detail.to_owned()));
    };
    let image = code
        .render::<svg::Color<'_>>()
        .min_dimensions(256, 256)
        .build();
    Ok(HttpResponse::Ok()
        .content_type("image/svg+xml")
        .insert_header(("Cache-Control", "no-cache"))
        .insert_header((
            "Content-Security-Policy",
            "sandbox; default-src 'none'; style-src 'unsafe-inline'",
        ))
        .insert_header(("X-Content-Type-Options", "nosniff"))
        .body(image))
}

/// Fails if `blob` is unknown or deleted.
async fn check_live(service: &Service, blob: BlobId) -> Result<(), Error> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    match winner.content.payload() {
        Some(_) => Ok(()),
        None => Err(Error::Deleted(winner.id())),
    }
}
