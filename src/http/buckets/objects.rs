//! Routes that upload, download and delete the objects in a bucket (`/BUCKET/KEY`). Objects are
//! stored as blobs, so these routes reuse the blob handlers.

use std::sync::Arc;

use actix_web::guard::{self, GuardContext};
use actix_web::http::header::HeaderMap;
use actix_web::web::{self, Data};
use actix_web::{HttpRequest, HttpResponse, Route, delete, options, put, route};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_service::buckets::metadata;
use gossip_cdn_service::{Error, Service};

use crate::auth::may::{Anybody, May, MayCreate, MayDelete, MayRead, Target as _};
use crate::blobs::delete::delete_and_respond;
use crate::blobs::download::{self, DownloadQuery, StaleQuery};
use crate::blobs::upload::{Target, Upload, UploadQuery};
use crate::errors::{self, HttpError};
use crate::key_path::KeyPath;
use crate::site::{self, FolderQuery};

/// The path of these routes in the OpenAPI description.
pub(crate) const KEYED: &str = "/{bucket}/{key}";

/// The parameters in the path of an object.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(
    dead_code,
    reason = "it only describes the path, which `KeyPath` reads"
)]
struct KeyParams {
    /// The bucket's name. Use `-/buckets/NAME` for a bucket named `blobs`, `gossip` or `minio`. Use
    /// `~OWNER/NAME` for another owner's public bucket.
    bucket: String,
    /// The object's key, which may contain slashes.
    key: String,
}

/// Returns whether the path of the request leads into a bucket.
fn names_a_key(request: &GuardContext<'_>) -> bool {
    request.req_data().contains::<KeyPath>()
}

/// Downloads an object. For a folder, returns its `index.html`, or a file listing if there is none.
#[utoipa::path(
    tag = "buckets",
    params(KeyParams, DownloadQuery, FolderQuery, StaleQuery),
    responses(
        (
            status = 200,
            description = "The object's content. The Blob header contains its GUID. Range and \
                           conditional requests are supported",
            body = Vec<u8>,
            content_type = "*/*",
        ),
        (
            status = 302,
            description = "The key is a folder; redirects to the path with a trailing slash",
        ),
        (
            status = 404,
            description = "The object does not exist. The body is the bucket's 404.html, if there \
                           is one",
        ),
        (
            status = 503,
            description = "The nodes that store the content are not responding, or the bucket is \
                           strong and too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The object has been deleted",
            content_type = "application/problem+json",
        ),
    ),
)]
#[route(
    "/{bucket}/{key:.*}",
    method = "GET",
    method = "HEAD",
    guard = "names_a_key"
)]
pub(crate) async fn read_object(
    may: MayRead<KeyPath>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    read(may, request, service).await
}

/// Returns the route for a `GET` or `HEAD` of `/BUCKET` without a trailing slash.
pub(crate) fn read_bucket() -> Route {
    web::route()
        .guard(guard::Any(guard::Get()).or(guard::Head()))
        .guard(guard::fn_guard(names_a_key))
        .to(read)
}

/// Responds with the object or folder that the path names.
async fn read(
    May(path): MayRead<KeyPath>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    site::respond(&request, &service, &path, ContentPolicy::Sandbox)
        .await
        .map_err(errors::with_cors)
}

/// Handles the CORS preflight request, which allows cross-origin conditional and range requests.
#[utoipa::path(
    tag = "buckets",
    params(KeyParams),
    responses((status = 204, description = "The cross-origin (CORS) requests that are allowed")),
)]
#[options("/{bucket}/{key:.*}", guard = "names_a_key")]
pub(crate) async fn preflight_object(_may: Anybody) -> HttpResponse {
    download::preflight_response()
}

/// Creates or replaces an object. The bucket is created if it does not exist.
///
/// The headers Cache-Control, Content-Disposition, Content-Encoding, Content-Language and Expires
/// are stored with the object and returned with downloads.
///
/// The response waits until two nodes have the bytes, or all their shards are stored. If no other
/// node would keep them, it has the header `Durable-Copies: 1`. In a strong bucket, all requests
/// with the same Idempotency-Key and body write at most once.
///
/// With `?share=` and the token of a link that takes uploads, it needs no key, replaces nothing,
/// and returns a file name.
#[utoipa::path(
    tag = "buckets",
    params(KeyParams, UploadQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 201, description = "The object was created", body = BlobResponse),
        (status = 200, description = "The existing object was replaced", body = BlobResponse),
        (
            status = 202,
            description = "Stored, but on fewer nodes than requested",
            body = BlobResponse,
        ),
        (
            status = 503,
            description = "Too few nodes are reachable; nothing was written",
            content_type = "application/problem+json",
        ),
        (
            status = 504,
            description = "The write timed out waiting for other nodes; it may still take effect",
            content_type = "application/problem+json",
        ),
        (
            status = 507,
            description = "There is no space for the object or its second copy; nothing was \
                           written",
            content_type = "application/problem+json",
        ),
        (
            status = "4XX",
            description = "The request was rejected; the body explains why",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/{bucket}/{key:.*}", guard = "names_a_key")]
pub(crate) async fn put_object(May(path): MayCreate<KeyPath>, upload: Upload) -> HttpResponse {
    let object = match object_metadata(&path, upload.request.headers()) {
        Ok(object) => object,
        Err(error) => return upload.refuse(error),
    };
    let target = Target {
        blob: Some(path.id()),
        name: None,
        object: Some(Arc::new(object)),
    };
    upload.store(target).await
}

/// Deletes an object.
#[utoipa::path(
    tag = "buckets",
    params(
        KeyParams,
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
            description = "The object does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The object had already been deleted",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Too few nodes are reachable; nothing was written",
            content_type = "application/problem+json",
        ),
        (
            status = 504,
            description = "The write timed out waiting for other nodes; it may still take effect",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "A precondition failed",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/{bucket}/{key:.*}", guard = "names_a_key")]
pub(crate) async fn delete_object(
    May(path): MayDelete<KeyPath>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    if path.key.is_empty() {
        let bucket = &path.bucket;
        let detail = format!("Missing key. To remove the bucket, use DELETE /-/buckets/{bucket}.");
        return Err(Error::Invalid("no-key", detail).into());
    }
    if !service.barriers.is_strong(path.resource())? {
        // In an eventually consistent bucket, the record of a new object may still be on its way to
        // this node. `record` waits a moment for it.
        service.blobs.record(path.id()).await?;
    }

    let place = (path.bucket.as_str(), path.key.as_str());
    match delete_and_respond(&request, &service, Some(place), path.id()).await {
        Ok(response) => Ok(response),
        Err(Error::UnknownBlob) => Err(Error::UnknownKey.into()),
        Err(error) => Err(error.into()),
    }
}

/// Builds the metadata of an uploaded object from its path and the request headers. Fails if the
/// path names a folder.
pub(crate) fn object_metadata(path: &KeyPath, headers: &HeaderMap) -> Result<Object, Error> {
    if is_folder(&path.key) {
        return Err(Error::Invalid(
            "no-key",
            "The path refers to a folder. Add a file name to the end of the path.".to_owned(),
        ));
    }
    let header_lines = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()));
    metadata::describe(&path.bucket, &path.key, header_lines)
}
