//! Reads a request body as a stream, with a timeout for slow clients. The body is never buffered as
//! a whole.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::web::{Bytes, Payload};
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_model::Sha256Digest;
use gossip_cdn_platform::sha256::Sha256;

use crate::serve::Connection;
use crate::timeout::ClientTimeout;

type Chunk = Result<Bytes, PayloadError>;

/// A request's body, shared between the form parser and the code that reads what the parser leaves.
#[derive(Clone)]
pub struct Body(Rc<RefCell<Inner>>);

struct Inner {
    chunks: Pin<Box<dyn Stream<Item = Chunk>>>,
    /// The digest of everything read, if somebody needs it.
    digest: Option<Sha256>,
}

impl Body {
    /// Creates a body that reads the `payload` of `request` until it ends or the client times out.
    pub fn new(request: &HttpRequest, payload: Payload, client_timeout: ClientTimeout) -> Self {
        let connection = request.conn_data::<Rc<Connection>>().cloned();
        let chunks = with_timeout(report_reads(payload, connection), client_timeout);
        Self(Rc::new(RefCell::new(Inner {
            // The stream is fused, because the form parser polls again after the end.
            chunks: Box::pin(chunks.fuse()),
            digest: None,
        })))
    }

    /// Starts to compute the SHA-256 digest of everything that is read from now on.
    pub fn digested(self) -> Self {
        self.0.borrow_mut().digest = Some(Sha256::default());
        self
    }

    /// Finishes the digest that [`Self::digested`] has started. Returns `None` if none is being
    /// computed.
    pub fn digest(&self) -> Option<Sha256Digest> {
        let hasher = self.0.borrow_mut().digest.take()?;
        Some(Sha256Digest(hasher.finish()))
    }
}

/// Reports the reads of `payload` to its connection, which counts the bytes, and reads further
/// ahead whenever the handler waits for more.
fn report_reads(
    mut payload: Payload,
    connection: Option<Rc<Connection>>,
) -> impl Stream<Item = Chunk> + Unpin {
    let open_body = connection
        .as_ref()
        .map(|connection| connection.read_ahead.open_body());
    stream::poll_fn(move |context| {
        let next = payload.poll_next_unpin(context);
        if next.is_pending()
            && let Some(open_body) = &open_body
        {
            open_body.on_drained();
        }
        if let Poll::Ready(Some(Ok(chunk))) = &next
            && let Some(connection) = &connection
        {
            connection
                .body_bytes
                .update(|bytes| bytes + chunk.len() as u64);
        }
        next
    })
}

/// Passes on `chunks`, and yields a `TimedOut` error if the client sends them too slowly.
fn with_timeout(
    chunks: impl Stream<Item = Chunk> + Unpin,
    client_timeout: ClientTimeout,
) -> impl Stream<Item = Chunk> {
    let state = (chunks, client_timeout.begin());
    stream::unfold(state, |(mut chunks, mut budget)| async move {
        let chunk = match budget.wait(chunks.next(), received_bytes).await {
            // The stream ends if the body has ended.
            Some(next) => next?,
            None => Err(PayloadError::Io(io::ErrorKind::TimedOut.into())),
        };
        Some((chunk, (chunks, budget)))
    })
}

/// Returns the size of the next chunk, or 0 after an error or the end of the body.
fn received_bytes(next: &Option<Chunk>) -> usize {
    match next {
        Some(Ok(chunk)) => chunk.len(),
        Some(Err(_)) | None => 0,
    }
}

impl Stream for Body {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut inner = self.0.borrow_mut();
        let next = inner.chunks.as_mut().poll_next(context);
        if let Poll::Ready(Some(Ok(chunk))) = &next
            && let Some(digest) = &mut inner.digest
        {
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
pub struct RefusedBody(RefCell<Option<Body>>);

impl RefusedBody {
    /// Keeps `body` alive as long as the connection.
    pub fn hold(&self, body: Body) {
        self.0.replace(Some(body));
    }
}
