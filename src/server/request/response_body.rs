//! Follows the body of a response as it is sent, for the metrics, the statistics and the
//! connection.

use std::pin::Pin;
use std::task::{Context, Poll};

use actix_web::body::{BodySize, MessageBody};
use actix_web::web::Bytes;

use super::metrics::SentBytes;
use super::tap::Tapped;
use crate::serve::InRequest;

/// The body of a response. Its request is in progress until the server drops it.
pub struct ResponseBody<B> {
    pub(super) body: B,
    pub(super) sent: SentBytes,
    pub(super) tapped: Option<Tapped>,
    pub(super) request: Option<InRequest>,
}

impl<B: MessageBody + Unpin> MessageBody for ResponseBody<B> {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    /// Polls the body, and reports the bytes of its next chunk to everything that counts them.
    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let this = self.get_mut();
        let next = Pin::new(&mut this.body).poll_next(context);
        let length = if let Poll::Ready(Some(Ok(chunk))) = &next {
            chunk.len()
        } else {
            0
        };

        this.sent.add(length);
        if let Some(tapped) = &mut this.tapped {
            tapped.on_sent(length);
        }
        if let Some(request) = &mut this.request {
            request.on_body_polled(length);
        }
        next.map_err(Into::into)
    }
}
