//! Reads a request body as a stream, with a timeout for slow clients. It can be buffered as a whole
//! only with a permit for its memory.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::http::{Version, header};
use actix_web::web::{Bytes, Payload};
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_model::Sha256Digest;
use gossip_cdn_platform::sha256::Sha256;

use crate::pool::Permit;
use crate::serve::{Connection, divert};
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

/// The bytes of a whole body, which count against their client's memory until they are dropped.
struct Buffered {
    bytes: Vec<u8>,
    _memory: Permit,
}

impl AsRef<[u8]> for Buffered {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the memory to reserve for the body of `request`: its announced length, or `limit` if
/// that is less or the length is unknown. Returns 0 if the request has no body.
pub fn bytes_to_reserve(request: &HttpRequest, limit: usize) -> usize {
    let headers = request.headers();
    if headers.contains_key(header::TRANSFER_ENCODING) {
        return limit;
    }
    match headers.get(header::CONTENT_LENGTH) {
        Some(length) => {
            let length = length.to_str().ok().and_then(|text| text.parse().ok());
            length.unwrap_or(limit).min(limit)
        }
        // Only HTTP/2 can send a body without announcing it.
        None if request.version() == Version::HTTP_2 => limit,
        None => 0,
    }
}

impl Body {
    /// Reads the rest of the body into memory. The returned bytes hold the permit `memory` until
    /// they are dropped. A body that exceeds the permit fails with [`PayloadError::Overflow`].
    pub async fn buffer(&mut self, memory: Permit) -> Result<Bytes, PayloadError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next().await {
            let chunk = chunk?;
            if bytes.len() + chunk.len() > memory.amount() {
                return Err(PayloadError::Overflow);
            }
            // The first chunk allocates the whole permit, because a growing vector could exceed it.
            bytes.reserve_exact(memory.amount() - bytes.len());
            bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from_owner(Buffered {
            bytes,
            _memory: memory,
        }))
    }

    /// Creates a body that reads the `payload` of `request` until it ends or the client times out.
    pub fn new(request: &HttpRequest, payload: Payload, client_timeout: ClientTimeout) -> Self {
        Self::of_chunks(request, payload, client_timeout)
    }

    /// Creates a stream of all that the client sends after `request`, which asks for another
    /// protocol than WebSocket. The connection then carries no further request. Returns `None` in
    /// HTTP/2, or if the body of the request has not been read to its end.
    pub fn after_request(request: &HttpRequest, client_timeout: ClientTimeout) -> Option<Self> {
        let chunks = divert(request)?.map(Ok);
        Some(Self::of_chunks(request, chunks, client_timeout))
    }

    fn of_chunks(
        request: &HttpRequest,
        payload: impl Stream<Item = Chunk> + Unpin + 'static,
        client_timeout: ClientTimeout,
    ) -> Self {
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
    mut payload: impl Stream<Item = Chunk> + Unpin,
    connection: Option<Rc<Connection>>,
) -> impl Stream<Item = Chunk> + Unpin {
    let mut held_body = connection
        .as_ref()
        .map(|connection| connection.read_ahead.hold_body());
    stream::poll_fn(move |context| {
        let next = payload.poll_next_unpin(context);
        if next.is_pending()
            && let Some(held_body) = &mut held_body
        {
            held_body.on_drained();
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
