//! The routes of the trash. They need the admin right, because they reveal content that a writer
//! has removed, perhaps on purpose.

use actix_web::body::SizedStream;
use actix_web::http::header;
use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post, put};
use gossip_cdn_schema::trash::{
    EmptiedResponse, TrashPage, TrashRestoreRequest, TrashRestoreResponse, TrashSettings,
};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::request::note;
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_service::Service;
use serde::Deserialize;

use crate::auth;
use crate::auth::may::MayAdmin;
use crate::auth::principal;
use crate::blobs::headers::media_type;
use crate::body::JsonBody;
use crate::errors::{HttpError, bad_query};
use crate::syntax::disposition;
use crate::uncached_json;

/// Most versions on a page.
const MAX_LIMIT: usize = 1000;

/// Which versions to list.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrashQuery {
    /// The files: `BUCKET[/PATH]`, `-/blobs[/GUID]`, or `/` for all, which is the default.
    path: Option<String>,
    /// Lists only what was removed since this time in RFC 3339, or within this duration.
    since: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The most versions: 1 to 1,000, which is the default.
    limit: Option<usize>,
}

/// Lists the deleted and overwritten files that the owner's live nodes have in their trash.
#[utoipa::path(
    tag = "node",
    params(TrashQuery),
    responses(
        (
            status = 200,
            description = "A page of the trash",
            body = TrashPage,
        ),
        (
            status = 400,
            description = "A parameter is not valid",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/trash")]
pub(crate) async fn list_trash(
    _may: MayAdmin,
    request: HttpRequest,
    query: Query<TrashQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let path = query.path.as_deref().unwrap_or("/").parse()?;
    let limit = query.limit.unwrap_or(MAX_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(bad_query(format!("`limit` must be from 1 to {MAX_LIMIT}.")).into());
    }
    let principal = principal(&request);
    let listing = service.list_trash(
        &principal,
        &path,
        query.since.as_deref(),
        query.after.as_deref(),
        limit,
    );
    Ok(uncached_json(Box::pin(listing).await?))
}

/// Which version to download.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrashedContentQuery {
    /// The `path` of the version in the list.
    path: String,
    /// Its `id`.
    id: String,
    /// Set to `true` for the thumbnail that was uploaded with it.
    #[serde(default)]
    thumbnail: bool,
}

/// Downloads a version from the trash, without restoring it.
#[utoipa::path(
    tag = "node",
    params(TrashedContentQuery),
    responses(
        (
            status = 200,
            description = "The content, as an attachment",
            content_type = "*/*",
        ),
        (
            status = 400,
            description = "A parameter is not valid",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "The trash has no such version",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The live nodes no longer have all its bytes",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/trash/content")]
pub(crate) async fn read_from_trash(
    _may: MayAdmin,
    request: HttpRequest,
    query: Query<TrashedContentQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let path = query.path.parse()?;
    let id = query.id.parse()?;
    let principal = principal(&request);
    // The content is from any uploader, so an admin's browser must neither keep nor run it.
    let mut response = HttpResponse::Ok();
    response
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::CONTENT_SECURITY_POLICY, "sandbox"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if query.thumbnail {
        let thumbnail = Box::pin(service.thumbnail_from_trash(&principal, &path, id)).await?;
        return Ok(response
            .content_type(thumbnail.media_type)
            .body(thumbnail.bytes));
    }

    let (payload, bytes) = Box::pin(service.read_from_trash(&principal, &path, id)).await?;
    let must_save = true;
    let disposition = disposition::of_payload(ContentPolicy::Blob, &payload, must_save);
    Ok(response
        .insert_header((header::CONTENT_TYPE, media_type(&payload)))
        .insert_header((header::CONTENT_DISPOSITION, disposition))
        .body(SizedStream::new(payload.size, bytes)))
}

/// Restores some files from the trash. Repeat the request with `after` until `next` is null.
///
/// A bucket that does not exist is created. A request can safely be repeated.
#[utoipa::path(
    tag = "node",
    request_body = TrashRestoreRequest,
    responses(
        (
            status = 200,
            description = "What has happened to each file; not all need have been restored",
            body = TrashRestoreResponse,
        ),
        (
            status = 400,
            description = "A parameter is not valid",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "No majority of the voters can be reached",
            content_type = "application/problem+json",
        ),
        (
            status = 507,
            description = "There is no room without giving up files that are still to come",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/trash/restore")]
pub(crate) async fn restore_from_trash(
    _may: MayAdmin,
    request: HttpRequest,
    body: JsonBody<TrashRestoreRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let author = principal(&request);
    let restoring = service.restore_from_trash(&author, Uploader::of(&request), &body.0);
    Ok(uncached_json(Box::pin(restoring).await?))
}

/// Which part of the trash to empty.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyingQuery {
    /// The files: `BUCKET[/PATH]`, `-/blobs[/GUID]`, or `/` for all.
    path: String,
}

/// Erases files from the trash of all nodes for good, also of the nodes that are away.
#[utoipa::path(
    tag = "node",
    params(EmptyingQuery),
    responses(
        (
            status = 200,
            description = "The live nodes are deleting the bytes",
            body = EmptiedResponse,
        ),
        (
            status = 400,
            description = "A parameter is not valid",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "Too many paths wait for a node that is away",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "No majority of the voters can be reached, or agrees on the time",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/trash")]
pub(crate) async fn empty_trash(
    _may: MayAdmin,
    request: HttpRequest,
    query: Query<EmptyingQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let path = query.path.parse()?;
    // Name the emptied path in the audit trail.
    let object = query.path.trim_matches('/').to_owned();
    note(&request, |details| details.object = Some(object));
    Ok(uncached_json(
        Box::pin(service.empty_trash(&principal(&request), &path)).await?,
    ))
}

/// Sets how long files stay in the trash. `/-/placement` shows the present period.
#[utoipa::path(
    tag = "node",
    request_body = TrashSettings,
    responses(
        (
            status = 200,
            description = "The new settings",
            body = TrashSettings,
        ),
        (
            status = 400,
            description = "A parameter is not valid",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/trash/settings")]
pub(crate) async fn set_trash_period(
    _may: MayAdmin,
    request: HttpRequest,
    body: JsonBody<TrashSettings>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let consent = auth::consent(&request);
    let new_period = body.0.period.parse()?;
    Box::pin(service.set_trash_period(&consent, new_period)).await?;
    let period = service.trash_period()?.to_string();
    Ok(uncached_json(TrashSettings { period }))
}
