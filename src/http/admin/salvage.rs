//! `POST /-/salvage/{id}`, which replaces a lost file with an older version, and `GET /-/dropped`.
//!
//! Salvaging needs the admin right, because it reveals content that a writer has replaced, perhaps
//! on purpose.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, get, post};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_service::Service;
use serde::Deserialize;

use crate::auth::may::MayAdmin;
use crate::auth::principal;
use crate::errors::HttpError;
use crate::links::base_url_of;
use crate::uncached_json;

/// Whether to act.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SalvageQuery {
    /// Set to `true` to replace the file. Otherwise the node only describes the older version.
    #[serde(default)]
    confirm: bool,
    /// Take the object that this node has dropped, instead of an older version of a lost file.
    #[serde(default)]
    dropped: bool,
}

/// Replaces a lost blob or object with its newest older version whose content some node still has.
///
/// That version is written again, with its media type, name and metadata.
#[utoipa::path(
    tag = "node",
    params(("id" = String, Path, description = "The GUID of the blob or object"), SalvageQuery),
    responses(
        (
            status = 200,
            description = "The older version; with `confirm`, it has replaced the lost one",
            body = BlobResponse,
        ),
        (
            status = 404,
            description = "The file does not exist, or no older version survives",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The file is not known to be lost",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The file was deleted",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "The file was written meanwhile",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Nothing was changed; try again",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/salvage/{id}")]
pub(crate) async fn salvage(
    _may: MayAdmin,
    request: HttpRequest,
    id: Path<String>,
    query: Query<SalvageQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let blob = id.parse::<BlobId>()?;
    let base_url = base_url_of(&request, &service.settings);
    let survivor = if query.dropped {
        service.find_dropped(blob)?
    } else {
        service.find_survivor(blob).await?
    };
    let older_version = BlobResponse::new(
        &base_url,
        blob,
        survivor.version,
        Some(&survivor.payload),
        service.now(),
    );
    if query.confirm {
        Box::pin(service.salvage(principal(&request), Uploader::of(&request), survivor)).await?;
    }
    Ok(uncached_json(older_version))
}

/// Where a page of dropped objects begins.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DroppedQuery {
    /// The last id of the previous page.
    after: Option<String>,
}

/// Lists the objects that this node has dropped within the last day, because they were deleted
/// while it was away.
#[utoipa::path(
    tag = "node",
    params(DroppedQuery),
    responses(
        (status = 200, description = "The next ids; empty after the last one", body = Vec<String>),
    ),
)]
#[get("/-/dropped")]
pub(crate) async fn list_dropped(
    _may: MayAdmin,
    query: Query<DroppedQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let after = query
        .after
        .as_deref()
        .map(str::parse::<BlobId>)
        .transpose()?;
    Ok(uncached_json(service.dropped(after)?))
}
