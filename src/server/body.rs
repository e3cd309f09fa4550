//! Reads a request body as a stream, with a timeout for slow clients. The body is never buffered as
//! a whole.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context as Waking, Poll};

use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::web::{Bytes, Payload};
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_model::Sha256Digest;
use sha2::{Digest as _, Sha256};

use crate::serve::Connection;
use crate::timeout::ClientTimeout;

type Chunks = Pin<Box<dyn Stream<Item = Result<Bytes, PayloadError>>>>;

/// A request's body, shared between the form parser and the code that reads what the parser leaves.
#[derive(Clone)]
pub struct Body(Rc<RefCell<Inner>>);

struct Inner {
    chunks: Chunks,
    /// The digest of everything read, if somebody needs it.
    digest: Option<Sha256>,
}

impl Body {
    /// Reads the `payload` of `request` until it ends or the client times out.
    pub fn new(request: &HttpRequest, mut payload: Payload, client_timeout: ClientTimeout) -> Self {
        let open = request
            .conn_data::<Rc<Connection>>()
            .map(|connection| (connection.read_ahead.open_body(), Rc::clone(connection)));
        let payload = stream::poll_fn(move |waking| {
            let next = payload.poll_next_unpin(waking);
            match (&next, &open) {
                (Poll::Pending, Some((open, _))) => open.on_drained(),
                (Poll::Ready(Some(Ok(chunk))), Some((_, connection))) => connection
                    .body_bytes
                    .update(|bytes| bytes + chunk.len() as u64),
                _ => {}
            }
            next
        });
        let chunks = stream::unfold(
            (payload, client_timeout.begin()),
            |(mut payload, mut left)| async move {
                let next = left.wait(payload.next(), |chunk| {
                    chunk
                        .as_ref()
                        .and_then(|chunk| chunk.as_ref().ok())
                        .map_or(0, Bytes::len)
                });
                let chunk = next.await.unwrap_or_else(|| {
                    Some(Err(PayloadError::Io(io::ErrorKind::TimedOut.into())))
                })?;
                Some((chunk, (payload, left)))
            },
        );
        // The form parser polls again after the end.
        Self(Rc::new(RefCell::new(Inner {
            chunks: Box::pin(chunks.fuse()),
            digest: None,
        })))
    }

    /// Digests everything that is read from now on.
    pub fn digested(self) -> Self {
        self.0.borrow_mut().digest = Some(Sha256::new());
        self
    }

    /// The digest of everything that was read.
    pub fn digest(&self) -> Option<Sha256Digest> {
        self.0
            .borrow_mut()
            .digest
            .take()
            .map(|digest| Sha256Digest(digest.finalize().into()))
    }
}

impl Stream for Body {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, waking: &mut Waking<'_>) -> Poll<Option<Self::Item>> {
        let mut inner = self.0.borrow_mut();
        let next = inner.chunks.as_mut().poll_next(waking);
        if let (Poll::Ready(Some(Ok(chunk))), Some(digest)) = (&next, inner.digest.as_mut()) {
            digest.update(chunk);
        }
        next
    }
}

/// Keeps the body of a refused upload until its connection is closed.
///
/// If a chunked body is dropped in the middle, the server drains it for as long as its sender
/// likes, which may be for ever. If the body is kept, the server closes the connection after the
/// answer.
#[derive(Default)]
pub struct GivenUp(RefCell<Option<Body>>);

impl GivenUp {
    /// Keeps `body`.
    pub fn hold(&self, body: Body) {
        self.0.replace(Some(body));
    }
}
