//! Names the operation and the bucket of a request for the metrics.
//!
//! The operations are coarser than the routes, so that a dashboard stays valid when routes are
//! added. They follow from the method and the path alone, so a request that is refused before it
//! reaches a route has its operation too.

use actix_web::http::{Method, StatusCode};
use actix_web::{HttpMessage as _, HttpRequest};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::keys::split;
use gossip_cdn_schema::links::{blob_in, is_content_path};
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::request::metrics::{self, RequestKind};
use gossip_cdn_server::request::note;
use gossip_cdn_service::Service;

use crate::auth::service_of;
use crate::key_path::KeyPath;

/// Labels a request to the native API, or a call from another node.
pub fn note_kind(request: &HttpRequest) {
    let kind = kind_of(request);
    note(request, |details| details.kind = kind);
}

/// Returns the API and the operation under which the metrics count a request, judging by its method
/// and path.
fn kind_of(request: &HttpRequest) -> RequestKind {
    let method = request.method();
    let path = request.path();
    if let Some(call) = path.strip_prefix("/gossip/") {
        return match gossip::route_names().find(|name| *name == call) {
            Some(operation) => RequestKind {
                api: "peer",
                operation,
            },
            None => RequestKind::other("peer"),
        };
    }
    if is_for_file(request) {
        return file_request_kind("http", method);
    }

    // Both `/blobs` and `/-/buckets/NAME` are classified by their first word.
    let route = path.strip_prefix("/-").unwrap_or(path);
    let first_segment = route.split('/').nth(1).unwrap_or_default();
    let operation = match first_segment {
        "blobs" | "buckets" if method.is_safe() => "list",
        "messages" => "messages",
        "healthz" | "readyz" | "metrics" => "monitoring",
        "" | "assets" => "page",
        _ => return RequestKind::other("http"),
    };
    RequestKind {
        api: "http",
        operation,
    }
}

/// Returns whether a request reads, writes or deletes a file or a folder.
pub(crate) fn is_for_file(request: &HttpRequest) -> bool {
    let path = request.match_info().as_str();
    let names_file = is_content_path(path) || split(path).is_some();
    match *request.method() {
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS => names_file,
        // `PUT /` and `PUT /NAME`, which have only one slash, upload a new blob.
        Method::PUT => names_file || path.rfind('/') == Some(0),
        Method::POST => path == "/blobs",
        _ => false,
    }
}

/// Returns the API and the operation under which the metrics count a request for a file or a
/// folder.
pub(crate) fn file_request_kind(api: &'static str, method: &Method) -> RequestKind {
    let operation = match *method {
        Method::GET => "download",
        Method::HEAD => "head",
        Method::PUT | Method::POST => "upload",
        Method::DELETE => "delete",
        _ => return RequestKind::other(api),
    };
    RequestKind { api, operation }
}

/// Records under which subject the traffic statistics count a request. `key` is the object or
/// folder that its path names.
pub(crate) fn note_subject(request: &HttpRequest, service: &Service, key: Option<&KeyPath>) {
    let subject = subject_of(request, service, key);
    note(request, |details| details.counted_for = subject);
}

/// Returns what the traffic statistics count a request for: its bucket, or [`Subject::Blobs`] for a
/// file outside buckets. `key` is the bucket and the object key in the request's path, if any.
///
/// Returns `None` if the request is not for a file or a folder, or if its path names another
/// owner's bucket.
fn subject_of(request: &HttpRequest, service: &Service, key: Option<&KeyPath>) -> Option<Subject> {
    if let Some(path) = key {
        // `PUT /NAME` looks like the path of a bucket, but uploads a blob.
        let is_blob_upload = request.method() == Method::PUT && path.key.is_empty();
        if !is_blob_upload {
            let is_own_bucket = path.owner == service.buckets.owner;
            return is_own_bucket.then(|| Subject::Bucket(path.bucket.clone()));
        }
    }
    if !is_for_file(request) {
        return None;
    }
    match bucket_by_guid(request, service) {
        Some(bucket) => Some(Subject::Bucket(bucket)),
        None => Some(Subject::Blobs),
    }
}

/// Returns the bucket of the object whose GUID is in the path, if the object belongs to this node's
/// owner.
fn bucket_by_guid(request: &HttpRequest, service: &Service) -> Option<String> {
    let Ok(Some(blob)) = blob_in(request.match_info().as_str()) else {
        return None;
    };
    if !blob.is_of_key() || service.is_foreign_object(blob) {
        return None;
    }
    let found = service.find(blob, None).ok()?;
    let object = found.payload.object()?;
    Some(object.bucket.clone())
}

/// Adds the bytes of an answered download or upload to the metrics of the bucket in its path, if
/// that bucket belongs to this node's owner.
pub(crate) fn count_bytes(request: &HttpRequest, status: StatusCode) {
    let Some(path) = request.extensions_mut().remove::<KeyPath>() else {
        return;
    };
    // Only these requests prove that the bucket exists. A preflight succeeds without it, and so
    // does `PUT /NAME`, which uploads a blob.
    let is_download = request.method() == Method::GET;
    let is_object_upload = request.method() == Method::PUT && !path.key.is_empty();
    if !is_download && !is_object_upload {
        return;
    }
    if service_of(request).is_ok_and(|service| service.buckets.owner == path.owner) {
        metrics::count_for_bucket(request, status, &path.bucket);
    }
}
