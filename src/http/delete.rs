//! Deleting writes a tombstone over everything this node has seen of the blob.

use actix_web::web::{Data, Path, ReqData};
use actix_web::{HttpRequest, HttpResponse, delete};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_server::problem::Problem;

use super::auth::MayDelete;
use super::errors::Fault;
use super::{Context, upload};

/// Deletes a blob.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"),
        ("visible" = Option<String>, Query, description = "Answer when every live node knows it, after a second at most")),
    responses((status = 204, description = "Deleted; the Version header names the tombstone"),
        (status = 404, description = "Unknown", content_type = "application/problem+json"),
        (status = 410, description = "Deleted already", content_type = "application/problem+json"),
        (status = 503, description = "No majority can decide the precondition; nothing was written", content_type = "application/problem+json"),
        (status = 504, description = "The precondition is not decided yet; the write may still succeed", content_type = "application/problem+json"),
        (status = 412, description = "A precondition does not hold", content_type = "application/problem+json")))]
#[delete("/blobs/{id}")]
pub(super) async fn delete(
    _may: MayDelete,
    request: HttpRequest,
    blob: ReqData<BlobId>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    remove(&request, &context, *blob, None).await
}

/// Deletes a blob by its link that ends in the file's name.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"), ("name" = String, Path, description = "The file's name")),
    responses((status = 204, description = "Deleted; the Version header names the tombstone"),
        (status = 404, description = "The blob is unknown or has another name", content_type = "application/problem+json"),
        (status = 410, description = "Deleted already", content_type = "application/problem+json"),
        (status = 412, description = "A precondition does not hold", content_type = "application/problem+json")))]
#[delete("/blobs/{id}/{name}")]
pub(super) async fn delete_named(
    _may: MayDelete,
    request: HttpRequest,
    blob: ReqData<BlobId>,
    path: Path<(String, String)>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    remove(&request, &context, *blob, Some(&path.1)).await
}

pub(super) async fn remove(request: &HttpRequest, context: &Context, blob: BlobId, name: Option<&str>) -> Result<HttpResponse, Problem> {
    let record = context.blobs.record(blob).await.map_err(Fault::from)?;
    let payload = record.as_ref().and_then(|record| record.winner()?.content.payload());
    if payload.zip(name).is_some_and(|(payload, name)| payload.file_name.as_deref() != Some(name)) {
        return Err(Fault::OtherName.into());
    }
    // The core checks the preconditions, because an unknown or deleted blob gets its own error, whatever they say.
    let condition = upload::unchecked_condition(request.headers(), context, Some(blob))?;
    let written = context.blobs.delete(blob, &condition).await.map_err(Fault::from)?;
    if request.query_string().split('&').any(|pair| pair.split('=').next() == Some("visible")) {
        context.blobs.make_visible(blob).await;
    }
    Ok(HttpResponse::NoContent().insert_header(("Version", written.version.to_string())).finish())
}
