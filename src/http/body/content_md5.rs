//! Verifies a body against its `Content-MD5` (RFC 1864).
//!
//! The check is part of the body's stream: a body with another digest ends with an error, like one
//! that was cut off. So it holds for every route that reads a body.

use std::io;
use std::task::{Poll, ready};

use actix_web::HttpMessage as _;
use actix_web::dev::{Payload, ServiceRequest};
use actix_web::error::PayloadError;
use actix_web::http::header::HeaderMap;
use actix_web::web::Bytes;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_platform::stage::Stages;
use gossip_cdn_service::Error;
use md5::{Digest as _, Md5};

use crate::auth::service_of;

#[derive(Debug, thiserror::Error)]
#[error("the body does not match the checksum in Content-MD5")]
struct Mismatch;

/// Makes the body of a request fail at its end, unless it matches the request's `Content-MD5`.
pub(crate) fn guard(request: &mut ServiceRequest) -> Result<(), Error> {
    if let Some(digest) = expected(request.headers())? {
        let stages = service_of(request.request())?.blobs.stages().clone();
        let payload = verified(request.take_payload(), Some(digest), stages).boxed_local();
        request.set_payload(Payload::Stream { payload });
    }
    Ok(())
}

/// Returns the digest in the `Content-MD5` of a request or of a form field, or `None` if there is
/// no such header. Fails if the header is malformed or repeated.
pub(crate) fn expected(headers: &HeaderMap) -> Result<Option<[u8; 16]>, Error> {
    let mut values = headers.get_all("content-md5");
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let digest = STANDARD
        .decode(value.as_bytes())
        .ok()
        .and_then(|bytes| bytes.try_into().ok());
    if digest.is_none() || values.next().is_some() {
        return Err(Error::Invalid(
            "bad-digest",
            "Content-MD5 must be sent once, as 16 bytes in base64.".to_owned(),
        ));
    }
    Ok(digest)
}

/// Passes on the chunks of a body, and adds an error at the end if they do not have the `expected`
/// MD5 digest. Without an expected digest, nothing is checked. The hashing runs as one of `stages`.
pub(crate) fn verified<E: From<PayloadError>>(
    mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    expected: Option<[u8; 16]>,
    stages: Stages,
) -> impl Stream<Item = Result<Bytes, E>> + Unpin {
    // The stream passes on the chunks, then compares the digest, and then ends. `stage` is `None`
    // after the comparison, and from the start if no digest is expected.
    let mut stage = expected.map(|_| stages.begin(Md5::new(), |md5, bytes| md5.update(bytes)));
    let mut has_body_ended = false;
    stream::poll_fn(move |context| {
        let Some(hasher) = &mut stage else {
            if has_body_ended {
                // The digest has been compared, and `chunks` must not be polled after its end.
                return Poll::Ready(None);
            }
            // No digest is expected.
            return chunks.poll_next_unpin(context);
        };
        if !has_body_ended {
            ready!(hasher.poll_ready(context)).map_err(PayloadError::Io)?;
            if let Some(chunk) = ready!(chunks.poll_next_unpin(context)) {
                if let Ok(bytes) = &chunk {
                    hasher.push(bytes);
                }
                return Poll::Ready(Some(chunk));
            }
            has_body_ended = true;
        }

        // All chunks have been passed on. Wait for their digest, and compare it.
        let outcome = ready!(hasher.poll_finish(context));
        stage = None;
        let actual: [u8; 16] = outcome.map_err(PayloadError::Io)?.finalize().into();
        if Some(actual) == expected {
            return Poll::Ready(None);
        }
        let error = PayloadError::Io(io::Error::other(Mismatch));
        Poll::Ready(Some(Err(error.into())))
    })
}

/// Returns whether `error` is the one that [`verified`] adds.
pub(super) fn is_mismatch(error: &PayloadError) -> bool {
    let PayloadError::Io(error) = error else {
        return false;
    };
    error.get_ref().is_some_and(|inner| inner.is::<Mismatch>())
}
