//! Bounds the memory of a response over HTTP/2.
//!
//! The library takes up to 400 KiB for each stream whose client has opened its window, even if that
//! client reads nothing. So a body gives it a further chunk only when it has let go of all but one.

use std::sync::Arc;

use actix_web::body::{BodySize, BodyStream, BoxBody, MessageBody as _, SizedStream};
use bytes::Bytes;
use futures_util::future::poll_fn;
use futures_util::stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most chunks of one body that wait to be sent.
const UNSENT: usize = 2;
/// A body of at most so many bytes is one chunk anyway.
const SMALL: u64 = 64 << 10;

struct Unsent {
    bytes: Bytes,
    _place: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn paced(body: BoxBody) -> BoxBody {
    let size = body.size();
    if matches!(size, BodySize::None | BodySize::Sized(..=SMALL)) {
        return body;
    }
    let chunks = stream::unfold(
        (body, Arc::new(Semaphore::new(UNSENT))),
        async |(mut body, places)| {
            let place = Arc::clone(&places).acquire_owned().await.ok();
            let chunk = poll_fn(|context| body.as_pin_mut().poll_next(context)).await?;
            Some((
                chunk.map(|bytes| {
                    Bytes::from_owner(Unsent {
                        bytes,
                        _place: place,
                    })
                }),
                (body, places),
            ))
        },
    );
    match size {
        BodySize::Sized(length) => BoxBody::new(SizedStream::new(length, chunks)),
        BodySize::None | BodySize::Stream => BoxBody::new(BodyStream::new(chunks)),
    }
}
