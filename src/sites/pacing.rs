//! Bounds the memory of a response over HTTP/2.
//!
//! The HTTP/2 library buffers up to 400 KiB for each stream whose client has opened its window,
//! even if that client reads nothing. So a body yields its next chunk only when the library has
//! dropped all earlier chunks but one.

use std::sync::Arc;

use actix_web::body::{BodySize, BodyStream, BoxBody, MessageBody as _, SizedStream};
use bytes::Bytes;
use futures_util::future::poll_fn;
use futures_util::stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of chunks of one body that wait to be sent.
const MAX_UNSENT_CHUNKS: usize = 2;
/// A body of up to this many bytes is not paced, because it is a single chunk anyway.
const SMALL_BODY: u64 = 64 << 10;

/// A chunk that holds a permit until the HTTP/2 library drops it.
struct UnsentChunk {
    bytes: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Wraps `body` so that at most [`MAX_UNSENT_CHUNKS`] of its chunks are in memory at a time.
pub(crate) fn paced(body: BoxBody) -> BoxBody {
    let size = body.size();
    if matches!(size, BodySize::None | BodySize::Sized(..=SMALL_BODY)) {
        return body;
    }

    let permits = Arc::new(Semaphore::new(MAX_UNSENT_CHUNKS));
    let chunks = stream::unfold((body, permits), async |(mut body, permits)| {
        let permit = Arc::clone(&permits).acquire_owned().await.ok();
        let next = poll_fn(|context| body.as_pin_mut().poll_next(context)).await?;
        let chunk = next.map(|bytes| {
            Bytes::from_owner(UnsentChunk {
                bytes,
                _permit: permit,
            })
        });
        Some((chunk, (body, permits)))
    });
    match size {
        BodySize::Sized(length) => BoxBody::new(SizedStream::new(length, chunks)),
        BodySize::None | BodySize::Stream => BoxBody::new(BodyStream::new(chunks)),
    }
}
