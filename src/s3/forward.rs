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
//! If that node does not answer a completion, this node looks whether the object is there. So a
//! client can repeat a completion at any node, even if the first one has died after it succeeded.

use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::body::{BodyStream, BoxBody, SizedStream};
use actix_web::http::{StatusCode, header};
use actix_web::web::Bytes;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::{BlobId, NodeId};
use gossip_cdn_runtime::gossip;
use gossip_cdn_service::Error;
use gossip_cdn_service::multipart::parse_id;
use gossip_cdn_service::network::Home;
use tokio::time::Instant;

use super::Call;
use super::errors::{ApiError, api_error};

/// How long the other node may take for a request. It may have to copy many gigabytes.
const TIMEOUT: Duration = Duration::from_hours(1);
/// How long a request waits for it to return. SDKs wait a minute for a response.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check meanwhile whether it has returned.
const RETURN_POLL: Duration = Duration::from_millis(250);
/// How often to check that it is alive, while it has a request.
const LOOK: Duration = Duration::from_secs(1);
/// Largest answer, in bytes: a page of parts fits.
const MAX_ANSWER: usize = 1 << 20;

/// Passes the request on if only another node may take it. The call then has its answer, and the
/// failure stops `s3s`. `completes` has the bucket and the key, if the request is a completion.
pub(super) async fn pass_on(
    call: &Call,
    id: &str,
    completes: Option<(&str, &str)>,
) -> Result<(), ApiError> {
    let upload = parse_id(id)?;
    let node = upload.node;
    if upload.is_ordered()
        || node == call.service.id()
        || gossip::caller_of(&call.request).is_some()
    {
        return Ok(());
    }
    let _permit = call.service.blobs.admit(call.client(), 0).await?;
    let is_completed = || {
        completes.map_or(Ok(false), |(bucket, key)| {
            call.service.multipart.is_completed(upload, bucket, key)
        })
    };
    let until = Instant::now() + RETURN_TIMEOUT;
    let answer = loop {
        let may_wait = Instant::now() < until;
        match call.service.home_of(node, may_wait).await? {
            Home::Running(target) => match forward(call, node, target).await {
                None if matches!(is_completed(), Ok(true)) => return Ok(()),
                None if completes.is_some() => return Err(Error::Undecided.into()),
                answer => break answer,
            },
            _ if is_completed()? => return Ok(()),
            Home::Forgotten => return Err(Error::UnknownUpload.into()),
            Home::Away if may_wait => tokio::time::sleep(RETURN_POLL).await,
            Home::Away | Home::Unknown => break None,
        }
    };
    call.answer
        .set(answer.map(HttpResponse::map_into_boxed_body));
    Err(api_error!(
        ServiceUnavailable,
        "The node {node}, which holds this multipart upload, is not responding. Try again, or \
        start a new upload."
    ))
}

/// Passes a copy on to a node that has the payload of `source`, like [`pass_on`]. Succeeds if this
/// node has to make the copy itself: no such node runs, or it has refused without an effect, for
/// example because it does not know the key.
pub(super) async fn to_holder(call: &Call, source: BlobId) -> Result<(), ApiError> {
    if gossip::caller_of(&call.request).is_some() {
        return Ok(());
    }
    let Some((node, target)) = call.service.own_holder(source).await? else {
        return Ok(());
    };
    let answer = forward(call, node, target).await.ok_or(Error::Undecided)?;
    if [
        StatusCode::FORBIDDEN,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::INSUFFICIENT_STORAGE,
    ]
    .contains(&answer.status())
    {
        return Ok(());
    }
    call.answer.set(Some(answer.map_into_boxed_body()));
    Err(api_error!(
        ServiceUnavailable,
        "The node {node} has answered this request."
    ))
}

/// The answer of that node; `None` if it gives none, or dies meanwhile.
async fn forward(call: &Call, node: NodeId, target: Target) -> Option<HttpResponse<Bytes>> {
    let death = async {
        while call
            .service
            .own_nodes(Some(node))
            .await
            .is_ok_and(|live| !live.is_empty())
        {
            tokio::time::sleep(LOOK).await;
        }
    };
    tokio::select! {
        answer = ask(call, target) => answer,
        () = death => None,
    }
}

/// The body of the request, for the other node.
fn body_of(call: &Call) -> BoxBody {
    match (
        call.xml.get().cloned(),
        call.header("content-length")
            .and_then(|length| length.parse().ok()),
    ) {
        (Some(xml), _) => BoxBody::new(xml),
        (None, Some(length)) => BoxBody::new(SizedStream::new(length, call.body.clone())),
        (None, None) if call.header("transfer-encoding").is_some() => {
            BoxBody::new(BodyStream::new(call.body.clone()))
        }
        (None, None) => BoxBody::new(()),
    }
}

async fn ask(call: &Call, target: Target) -> Option<HttpResponse<Bytes>> {
    let request = call
        .service
        .peers
        .passed_on(call.service.id(), &target, call.request.head());
    let asking = async {
        let mut theirs = request
            .timeout(TIMEOUT)
            .send_body(body_of(call))
            .await
            .inspect_err(|error| tracing::debug!("cannot forward an S3 request: {error}"))
            .ok()?;
        let mut answer =
            HttpResponse::with_body(theirs.status(), theirs.body().limit(MAX_ANSWER).await.ok()?);
        *answer.headers_mut() = theirs.headers().clone();
        answer.headers_mut().remove(header::CONNECTION);
        Some(answer)
    };
    tokio::time::timeout(TIMEOUT, asking).await.ok()?
}
