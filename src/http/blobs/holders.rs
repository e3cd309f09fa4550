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

use crate::NO_STORE;
use crate::auth::link_query;
use crate::auth::may::{May, MayRead};
use crate::blobs::download::StaleQuery;
use crate::errors::HttpError;
use crate::generated;
use crate::links::base_url_of;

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
    _may: MayRead,
    May(blob): MayRead<BlobId>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    // The response names members, so the client also needs the read right on the node, which no
    // shared link gives.
    let blob = live(&service, blob).await?;
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(service.holders(blob).await?))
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
    let blob = live(&service, blob).await?;
    Ok(qr_code(&request, &service, &link("", blob, None))?)
}

/// Answers with the QR code of a path at this node, including the token of the request's shared
/// link.
pub(crate) fn qr_code(
    request: &HttpRequest,
    service: &Service,
    path: &str,
) -> Result<HttpResponse, Error> {
    generated::check_preconditions(request)?;
    let query = link_query(request)
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let too_long = |_| {
        Error::Invalid(
            "long-link",
            "This link is too long for a QR code.".to_owned(),
        )
    };
    let code =
        QrCode::new(base_url_of(request, &service.settings) + path + &query).map_err(too_long)?;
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

/// The id of a blob, if it is live.
async fn live(service: &Service, blob: BlobId) -> Result<BlobId, Error> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    if winner.content.payload().is_some() {
        Ok(blob)
    } else {
        Err(Error::Deleted(winner.id()))
    }
}
