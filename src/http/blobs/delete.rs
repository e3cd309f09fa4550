//! Routes that delete blobs. A delete writes a tombstone (a deletion marker), which replaces all
//! versions that this node has seen. In a strong bucket it replaces all earlier writes.

use actix_web::web::{Data, Path};
use actix_web::{HttpRequest, HttpResponse, delete};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_schema::headers::UNDO;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::{Error, Service};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::auth::may::{May, MayDelete};
use crate::auth::principal;
use crate::blobs::upload;
use crate::errors::{HttpError, file_name_mismatch};

/// Deletes a blob.
#[utoipa::path(
    tag = "blobs",
    params(
        ("id" = String, Path, description = "The blob's GUID"),
        (
            "visible" = Option<String>,
            Query,
            description = "Wait up to one second for every live node to learn of the deletion",
        ),
        (
            "undo" = Option<String>,
            Query,
            description = "If the file goes to the trash, say in the Undo header how to restore it",
        ),
    ),
    responses(
        (status = 204, description = "Deleted; the Version header identifies the deletion marker"),
        (
            status = 404,
            description = "The blob does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob had already been deleted",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "The write is conditional or in a strong bucket, and too few voting \
                           nodes are reachable; nothing was written",
            content_type = "application/problem+json",
        ),
        (
            status = 504,
            description = "The write timed out waiting for consensus; it may still take effect",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "A precondition failed",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/blobs/{id}")]
pub(crate) async fn delete(
    May(blob): MayDelete<BlobId>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(remove(&request, &service, blob, None).await?)
}

/// Deletes a blob, using a URL that includes the file name.
#[utoipa::path(
    tag = "blobs",
    params(
        ("id" = String, Path, description = "The blob's GUID"),
        ("name" = String, Path, description = "The file name"),
    ),
    responses(
        (status = 204, description = "Deleted; the Version header identifies the deletion marker"),
        (
            status = 404,
            description = "The blob does not exist, or the file name in the URL does not match",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob had already been deleted",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "A precondition failed",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/blobs/{id}/{name}")]
pub(crate) async fn delete_named(
    May(blob): MayDelete<BlobId>,
    request: HttpRequest,
    path: Path<(String, String)>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let (_id, file_name) = path.into_inner();
    Ok(remove(&request, &service, blob, Some(&file_name)).await?)
}

/// Deletes a blob or an object by its GUID. If the URL ends in a file name, `name` must match the
/// stored one.
async fn remove(
    request: &HttpRequest,
    service: &Service,
    blob: BlobId,
    name: Option<&str>,
) -> Result<HttpResponse, Error> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let payload = record.winner().and_then(|winner| winner.content.payload());
    if let Some(name) = name
        && let Some(payload) = payload
        && payload.file_name() != Some(name)
    {
        return Err(file_name_mismatch());
    }

    // An object of this node's owner is deleted through its bucket, and anything else as a blob.
    let place = record.place().filter(|_| !service.is_foreign_object(blob));
    delete_and_respond(request, service, place, blob).await
}

/// Deletes `blob` under the request's preconditions, and builds the response. `place` is the
/// blob's bucket and key, if it is an object of this node's owner.
pub(crate) async fn delete_and_respond(
    request: &HttpRequest,
    service: &Service,
    place: Option<(&str, &str)>,
    blob: BlobId,
) -> Result<HttpResponse, Error> {
    let author = principal(request);
    let copies = None;
    let options = upload::write_options(service, request, copies)?;
    let began = service.now();
    let written = match place {
        Some((bucket, _key)) => {
            service
                .buckets
                .delete(&author, bucket, blob, &options)
                .await?
        }
        None => service.blobs.delete(&author, blob, &options).await?,
    };

    let mut response = HttpResponse::NoContent();
    response.insert_header(("Version", written.version.to_string()));
    // If the client asks for it, and the delete has moved a file to the trash, say how to find it
    // there.
    if has_parameter(request, "undo")
        && written.replaced
        && let Some(path) = service.path_in_trash(blob, place)?
    {
        let path = utf8_percent_encode(&path.to_string(), NON_ALPHANUMERIC).to_string();
        let since = rfc3339(service.time_of_removal(blob, written.version, began)?);
        response.insert_header((UNDO, format!("path={path}&since={since}")));
    }
    // The client wants to wait until the other live nodes show the delete too.
    if has_parameter(request, "visible") {
        service.blobs.make_visible(blob).await;
    }
    Ok(response.finish())
}

/// Returns whether the request's query has the parameter `name`, with or without a value.
fn has_parameter(request: &HttpRequest, name: &str) -> bool {
    let mut pairs = request.query_string().split('&');
    pairs.any(|pair| pair.split('=').next() == Some(name))
}
