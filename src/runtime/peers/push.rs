//! Makes the calls that bring the bytes of new blocks (proposal 0078).
//!
//! The body of such a call is its JSON message, a line feed, and the bytes of each piece that has
//! any.
//!
//! 1. A piece whose bytes this node cannot supply is named without them.
//! 2. A push ends if its receiver stalls, or falls below the minimum rate ([`Pace`]).
//! 3. A write does not wait for all its pins. The others go on for [`GRACE`] after the upload has
//!    ended, and are then left to repair.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use awc::body::SizedStream;
use awc::http::Method;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::placement::transfer::SMALL;
use gossip_cdn_protocol::wire::{Answer, Encode as _, Envelope, Kind, MAX_BODY, Request};
use gossip_cdn_store::{PushSource, Store};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Clients, Pace, body_of, malformed, on_send_error, read_response, transfer_time};

/// The media type of a call that has bytes after its message.
pub(crate) const WITH_BYTES: &str = "application/octet-stream";
/// How long a push goes on after its upload has ended.
const GRACE: Duration = Duration::from_secs(2);
/// How long a receiver may take no bytes, besides the time for those that the sockets have
/// buffered.
const IDLE: Duration = Duration::from_secs(10);
/// The most bytes that the sockets of a slow link are expected to buffer.
const BUFFERED: usize = 1 << 20;
/// Most bytes that go to a connection at once. It copies them, and keeps that memory.
const CHUNK: usize = 256 << 10;
/// The HTTP client needs a limit of its own, which [`Progress`] makes unnecessary.
const LONGEST_CALL: Duration = Duration::from_hours(24);

/// A call with the bytes of its pieces.
pub struct Push {
    target: Target,
    request: Envelope<Request>,
    /// For each piece, the block from which its bytes come.
    sources: Vec<Option<PushSource>>,
}

/// How far a push has come.
#[derive(Clone, Copy)]
struct Progress {
    pace: Pace,
    last_chunk_at: Instant,
}

impl Push {
    /// Opens the blocks whose bytes go with `request`, so that they outlast their uploads.
    pub fn new(store: &Store, target: Target, request: Envelope<Request>) -> Self {
        // There is one entry for each piece: `None` if its bytes are not wanted, or not here.
        let mut sources = Vec::new();
        for piece in request.body.pieces() {
            let source = piece.has_bytes.then(|| store.push_source(piece.block()));
            sources.push(source.flatten());
        }
        Self {
            target,
            request,
            sources,
        }
    }

    /// Returns whether the call has so many bytes that they would hold up the core's thread.
    pub fn is_bulky(&self) -> bool {
        let pieces = self.request.body.pieces();
        pieces.iter().map(|piece| piece.size).sum::<u64>() > SMALL
    }

    /// Makes the call, and returns its answer. A call for pins fails with [`CallError::Busy`] if it
    /// is still running [`GRACE`] after the uploads of its blocks have ended.
    pub(super) async fn send(self, clients: Rc<Clients>) -> Result<Envelope<Answer>, CallError> {
        let Self {
            target,
            request,
            sources,
        } = self;
        let is_for_pins = request.body.kind() == Kind::Pin;
        let grace_after_uploads = async {
            join_all(sources.iter().flatten().map(PushSource::upload_ended)).await;
            sleep(GRACE).await;
        };
        tokio::select! {
            biased;
            result = call(&clients, &target, request, &sources) => result,
            () = grace_after_uploads, if is_for_pins => Err(CallError::Busy),
        }
    }
}

/// Sends `request` to `target`, with the bytes from `sources`.
async fn call(
    clients: &Clients,
    target: &Target,
    request: Envelope<Request>,
    sources: &[Option<PushSource>],
) -> Result<Envelope<Answer>, CallError> {
    let kind = request.body.kind();
    let path = ["/gossip/", kind.name()].concat();
    let http_request = clients
        .request(Method::POST, request.sender, target, &path)
        .content_type(WITH_BYTES)
        .no_decompress()
        .timeout(LONGEST_CALL);
    let url = http_request.get_uri().clone();
    let (length, chunks) = body(request, sources).await;

    let begun = Instant::now();
    let progress = Rc::new(Cell::new(Progress {
        pace: Pace::start(),
        last_chunk_at: begun,
    }));
    // Each chunk that the connection takes counts as progress, which `stalled` watches.
    let counted = Rc::clone(&progress);
    let chunks = chunks.inspect_ok(move |chunk| counted.set(counted.get().after(chunk)));
    let response = tokio::select! {
        biased;
        response = http_request.send_body(SizedStream::new(length, chunks)) => {
            response.map_err(|error| on_send_error(&error))
        }
        () = stalled(&progress, length) => Err(CallError::Unreachable),
    };
    if matches!(response, Err(CallError::Unreachable)) {
        // If the node has relays, later calls try a new connection.
        clients.routes.on_unanswered(target, begun);
    }

    let response = read_response(response?, Instant::now() + kind.timeout(), MAX_BODY).await?;
    kind.read_answer(&body_of(&url, response)?)
        .map_err(malformed)
}

/// Returns the length and the chunks of the body of a call. The message in it has `has_bytes` only
/// for the pieces whose source could be opened.
async fn body(
    mut request: Envelope<Request>,
    sources: &[Option<PushSource>],
) -> (u64, LocalBoxStream<'static, io::Result<Bytes>>) {
    let mut length = 0;
    let mut streams = Vec::new();
    for (piece, source) in request.body.pieces_mut().into_iter().zip(sources) {
        piece.has_bytes = false;
        if let Some(source) = source
            && let Ok(bytes) = source.open(piece.piece).await
        {
            piece.has_bytes = true;
            length += bytes.length;
            streams.push(bytes.chunks);
        }
    }

    let mut message = request.unnamed().encode();
    message.push(b'\n');
    length += message.len() as u64;
    // The bytes of all pieces in a row, cut into chunks of limited size.
    let bytes = stream::iter(streams).flatten().map_ok(slices).try_flatten();
    let chunks = stream::iter([Ok(message.into())]).chain(bytes);
    (length, chunks.boxed_local())
}

/// Cuts `bytes` into slices of at most [`CHUNK`] bytes.
fn slices(bytes: Bytes) -> impl futures_util::Stream<Item = io::Result<Bytes>> {
    let starts = (0..bytes.len()).step_by(CHUNK);
    stream::iter(starts.map(move |start| Ok(bytes.slice(start..bytes.len().min(start + CHUNK)))))
}

impl Progress {
    /// Returns the progress after the connection has taken `chunk`.
    fn after(mut self, chunk: &Bytes) -> Self {
        self.pace.passed(chunk.len());
        self.last_chunk_at = Instant::now();
        self
    }
}

/// Waits until a push of `length` bytes has stalled, or has fallen below the minimum rate.
async fn stalled(progress: &Cell<Progress>, length: u64) {
    // While the sockets send what they have buffered, they take no chunk. That is no stall.
    let buffered = usize::try_from(length).map_or(BUFFERED, |length| length.min(BUFFERED));
    let longest_pause = IDLE + transfer_time(buffered);
    loop {
        let Progress {
            pace,
            last_chunk_at,
        } = progress.get();
        let deadline = pace.deadline.min(last_chunk_at + longest_pause);
        if deadline <= Instant::now() {
            return;
        }
        sleep_until(deadline).await;
    }
}
