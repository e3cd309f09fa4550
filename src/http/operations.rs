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

fn kind_of(request: &HttpRequest) -> RequestKind {
    let method = request.method();
    let path = request.path();
    if let Some(call) = path.strip_prefix("/gossip/") {
        let known = gossip::route_names().find(|name| *name == call);
        return known.map_or(RequestKind::other("peer"), |operation| RequestKind {
            api: "peer",
            operation,
        });
    }
    if is_for_file(request) {
        return on_file("http", method);
    }
    let operation = match path
        .strip_prefix("/-")
        .unwrap_or(path)
        .split('/')
        .nth(1)
        .unwrap_or_default()
    {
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

/// Whether a request reads, writes or deletes a file or a folder.
pub(crate) fn is_for_file(request: &HttpRequest) -> bool {
    let path = request.match_info().as_str();
    let names_file = is_content_path(path) || split(path).is_some();
    match *request.method() {
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS => names_file,
        Method::PUT => names_file || path.rfind('/') == Some(0),
        Method::POST => path == "/blobs",
        _ => false,
    }
}

/// The kind of a request for a file or a folder.
pub(crate) fn on_file(api: &'static str, method: &Method) -> RequestKind {
    let operation = match *method {
        Method::GET => "download",
        Method::HEAD => "head",
        Method::PUT | Method::POST => "upload",
        Method::DELETE => "delete",
        _ => return RequestKind::other(api),
    };
    RequestKind { api, operation }
}

/// Notes what the statistics count a request for, if it is for a file or a folder of this node's
/// owner.
pub(crate) fn note_subject(request: &HttpRequest, service: &Service, key: Option<&KeyPath>) {
    let subject = match key.filter(|path| request.method() != Method::PUT || !path.key.is_empty()) {
        Some(path) => {
            (path.owner == service.buckets.owner).then(|| Subject::Bucket(path.bucket.clone()))
        }
        None => is_for_file(request)
            .then(|| bucket_by_guid(request, service).map_or(Subject::Blobs, Subject::Bucket)),
    };
    note(request, |details| details.counted_for = subject);
}

/// The bucket of the object whose GUID is in the path, if it belongs to this node's owner.
fn bucket_by_guid(request: &HttpRequest, service: &Service) -> Option<String> {
    let blob = blob_in(request.match_info().as_str())
        .ok()?
        .filter(|blob| blob.is_of_key() && !service.is_foreign_object(*blob))?;
    Some(
        service
            .find(blob, None)
            .ok()?
            .payload
            .object()?
            .bucket
            .clone(),
    )
}

/// Counts the bytes of an answered request for the bucket in its path, if that belongs to this
/// node's owner.
pub(crate) fn count_bytes(request: &HttpRequest, status: StatusCode) {
    let Some(path) = request.extensions_mut().remove::<KeyPath>() else {
        return;
    };
    // Two requests succeed although there is no such bucket: a preflight, and `PUT /NAME`, which
    // uploads a blob.
    let is_in_bucket =
        request.method() == Method::GET || request.method() == Method::PUT && !path.key.is_empty();
    if is_in_bucket && service_of(request).is_ok_and(|service| service.buckets.owner == path.owner)
    {
        metrics::count_for_bucket(request, status, &path.bucket);
    }
}
