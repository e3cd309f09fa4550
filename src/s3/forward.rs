//! Forwards the requests that a node cannot answer for an eventual bucket: those of a multipart
//! upload go to the node where it began, and a copy to a node that has the source. Strong buckets
//! need neither.
//!
//! This node authorizes the request and then proxies it unchanged. The receiving node verifies the
//! client's signature again. A request is forwarded at most once, and only to a node of the same
//! owner.
//!
//! If an upload's node is down, stopping or starting, the request waits for it, so that the upload
//! survives a restart. Its body stays unread meanwhile, because it can be sent only once. If the
//! node is forgotten, so is the upload.
//!
//! If that node does not answer a completion, this node checks whether the object exists. So a
//! client can repeat a completion at any node, even if the first one has died after it succeeded.

use std::time::Duration;

use actix_web::body::{BodyStream, BoxBody, SizedStream};
use actix_web::http::{StatusCode, header};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::{BlobId, NodeId};
use gossip_cdn_runtime::gossip::caller_of;
use gossip_cdn_service::Error;
use gossip_cdn_service::multipart::{NamedUpload, parse_id};
use gossip_cdn_service::network::Home;
use tokio::time::Instant;

use super::access::circumstances::{FORWARDED_CLIENT, describe_client};
use super::errors::{ApiError, api_error};
use super::request::Call;
use super::response::Forwarded;

/// How long the other node may take for a request. It may have to copy many gigabytes.
const TIMEOUT: Duration = Duration::from_hours(1);
/// How long a request waits for the node of its upload to return. SDKs wait a minute for a
/// response.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check meanwhile whether that node has returned.
const RETURN_POLL: Duration = Duration::from_millis(250);
/// How often to check that the other node is alive, while it handles a request.
const LIVENESS_POLL: Duration = Duration::from_secs(1);
/// Largest body of a response, in bytes: a page of parts fits.
const MAX_RESPONSE: usize = 1 << 20;

/// Whether a request completes its multipart upload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UploadRequest {
    Completion,
    Other,
}

/// Forwards a request about a multipart upload to the node where the upload began, and returns the
/// response. Returns `None` if this node has to handle the request itself.
pub(super) async fn upload_request(
    call: &Call,
    upload: NamedUpload<'_>,
) -> Result<Option<Forwarded>, ApiError> {
    Box::pin(to_home(call, upload, UploadRequest::Other)).await
}

/// Forwards a CompleteMultipartUpload to the node where the upload began, and returns the response.
/// Returns `None` if this node has to handle the request itself. That includes the case that the
/// other node does not respond, but has already completed the upload.
pub(super) async fn completion(
    call: &Call,
    upload: NamedUpload<'_>,
) -> Result<Option<Forwarded>, ApiError> {
    Box::pin(to_home(call, upload, UploadRequest::Completion)).await
}

/// Forwards a request to the home of its upload, which is the node where the upload began. Waits
/// for that node if it is away. Returns `None` if this node has to handle the request itself.
async fn to_home(
    call: &Call,
    upload: NamedUpload<'_>,
    kind: UploadRequest,
) -> Result<Option<Forwarded>, ApiError> {
    let service = &call.service;
    let id = parse_id(upload.id)?;
    let home = id.node;
    // Any node can handle an upload whose records go through the replicated log. And a request that
    // another node has forwarded is not forwarded again.
    if id.is_ordered() || home == service.id() || is_from_node(call) {
        return Ok(None);
    }

    let _ticket = service.blobs.admit(call.request.uploader(), 0).await?;
    let is_completion = kind == UploadRequest::Completion;
    let is_completed = || {
        service
            .multipart
            .is_completed(id, upload.bucket, upload.key)
    };
    let deadline = Instant::now() + RETURN_TIMEOUT;
    loop {
        let may_wait = Instant::now() < deadline;
        match service.home_of(home, may_wait).await? {
            Home::Running(target) => {
                // `None` means that the home gave no response. If it has completed the upload all
                // the same, this node can answer the completion itself.
                return match send_while_alive(call, home, target).await {
                    Some(response) => Ok(Some(response)),
                    None if !is_completion => Err(not_responding(home)),
                    None if matches!(is_completed(), Ok(true)) => Ok(None),
                    // The completion may still take effect.
                    None => Err(Error::Undecided.into()),
                };
            }
            // The home is not running, but a completed upload no longer needs it.
            _ if is_completion && is_completed()? => return Ok(None),
            Home::Forgotten => return Err(Error::UnknownUpload.into()),
            Home::Away if may_wait => tokio::time::sleep(RETURN_POLL).await,
            Home::Away | Home::Unknown => return Err(not_responding(home)),
        }
    }
}

fn not_responding(node: NodeId) -> ApiError {
    api_error!(
        ServiceUnavailable,
        "The node {node}, which holds this multipart upload, is not responding. Try again, or \
         start a new upload."
    )
}

/// Forwards a copy to a node that has the bytes of `source`, and returns the response. Returns
/// `None` if this node has to make the copy itself: no such node runs, or it has refused without an
/// effect, for example because it does not know the access key.
pub(super) async fn copy(call: &Call, source: BlobId) -> Result<Option<Forwarded>, ApiError> {
    if is_from_node(call) {
        return Ok(None);
    }
    let Some((node, target)) = call.service.own_holder(source).await? else {
        return Ok(None);
    };

    let response = send_while_alive(call, node, target)
        .await
        .ok_or(Error::Undecided)?;
    let is_refused = matches!(
        response.status,
        StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE
    );
    if is_refused {
        return Ok(None);
    }
    Ok(Some(response))
}

/// Returns whether another node has sent the request. Such a request is not forwarded again.
fn is_from_node(call: &Call) -> bool {
    caller_of(&call.request.http).is_some()
}

/// Sends the request to `node`, and returns its response. Returns `None` if the node gives no
/// response, or dies meanwhile.
async fn send_while_alive(call: &Call, node: NodeId, target: Target) -> Option<Forwarded> {
    let death = async {
        while let Ok(live) = call.service.own_nodes(Some(node)).await
            && !live.is_empty()
        {
            tokio::time::sleep(LIVENESS_POLL).await;
        }
    };
    tokio::select! {
        response = tokio::time::timeout(TIMEOUT, send(call, target)) => response.ok()?,
        () = death => None,
    }
}

/// Sends the unchanged request to `target`, and reads the whole response. Returns `None` if either
/// fails.
async fn send(call: &Call, target: Target) -> Option<Forwarded> {
    let service = &call.service;
    let request = service
        .peers
        .forwarded_request(service.id(), &target, call.request.http.head())
        .insert_header((FORWARDED_CLIENT, describe_client(&call.request)));
    let mut response = match request.timeout(TIMEOUT).send_body(body_of(call)).await {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!("cannot forward an S3 request: {error}");
            return None;
        }
    };

    let body = response.body().limit(MAX_RESPONSE).await.ok()?;
    let mut headers = response.headers().clone();
    headers.remove(header::CONNECTION);
    Some(Forwarded {
        status: response.status(),
        headers,
        body,
    })
}

/// Returns the body to send to the other node: the XML that has been received, or else the unread
/// stream.
fn body_of(call: &Call) -> BoxBody {
    if let Some(xml) = &call.xml {
        return BoxBody::new(xml.clone());
    }

    let request = &call.request;
    let content_length = request
        .header("content-length")
        .and_then(|length| length.parse().ok());
    if let Some(length) = content_length {
        BoxBody::new(SizedStream::new(length, request.body.clone()))
    } else if request.header("transfer-encoding").is_some() {
        BoxBody::new(BodyStream::new(request.body.clone()))
    } else {
        BoxBody::new(())
    }
}
