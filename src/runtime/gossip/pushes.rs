//! Receives the calls that bring the bytes of new blocks (proposal 0078). See
//! [`crate::peers::Push`] for their format.
//!
//! 1. The bytes are verified and stored before the core sees the message. A call with wrong or too
//!    few bytes never reaches the core.
//! 2. The bytes of a piece that this node may not or cannot store are skipped. The core then sees a
//!    piece without bytes.
//! 3. The pieces are protected until the core has pinned them, or else for [`RECORD_WAIT`]. Garbage
//!    collection takes those to which nothing refers by then.

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::web::{Bytes, Payload};
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_platform::threads;
use gossip_cdn_protocol::model::horizon::Horizon;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::wire::{Answer, Envelope, Kind, PinState, PushedPiece, Request};
use gossip_cdn_protocol::{ContentHash, NodeId};
use gossip_cdn_server::pool::{Client, Pool};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::hold;
use gossip_cdn_store::{ExpectedPush, Pushed, ReceiveError, pushed_length};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Caller, PeerContext, ask_core, check_message, errors, is_trusted, parse_message,
    refuse_malformed,
};
use crate::peers::Pace;

/// The longest message before the bytes. One with the most pins has a third of this.
const MAX_MESSAGE: usize = 64 << 10;
/// How long a sender may send nothing.
const IDLE: Duration = Duration::from_secs(30);
/// How long the block of a plain write waits for its record. A guess: the sender's commit and a
/// rumor take much less. If the record comes later, the block is fetched.
const RECORD_WAIT: Duration = Duration::from_secs(2);
/// Most calls of trusted peers whose bytes arrive at once.
const MAX_ARRIVING: usize = 256;
/// Most calls of all guests whose bytes arrive at once.
const MAX_ARRIVING_FROM_GUESTS: usize = 32;

/// One unit for each call whose bytes may arrive.
pub(super) struct Permits {
    trusted: Pool,
    guests: Pool,
}

impl Default for Permits {
    fn default() -> Self {
        Self {
            trusted: Pool::new(MAX_ARRIVING),
            guests: Pool::new(MAX_ARRIVING_FROM_GUESTS),
        }
    }
}

/// Reads the body of a call, at the minimum rate or faster.
struct Body {
    payload: Payload,
    /// The bytes that have arrived, and were not read yet.
    unread: Bytes,
    pace: Pace,
}

/// What has become of the bytes of one call.
#[derive(Default)]
struct Received {
    /// Keeps the stored pieces.
    stored: Vec<Pushed>,
    /// Keeps this node from fetching their blocks.
    expected: Vec<ExpectedPush>,
    /// The blocks of the stored pieces.
    blocks: Vec<ContentHash>,
    /// The positions of the pieces that could not be stored, each with the state that says so.
    failed: Vec<(usize, PinState)>,
}

impl Body {
    /// Returns at most `limit` of the next bytes. Returns `None` if the body has ended, fails,
    /// stalls, or falls below the minimum rate.
    async fn read(&mut self, limit: u64) -> Option<Bytes> {
        while self.unread.is_empty() {
            let now = Instant::now();
            // A sender that always has one more byte ready must not outrun the deadline.
            if now >= self.pace.deadline {
                return None;
            }
            let next = timeout_at(self.pace.deadline.min(now + IDLE), self.payload.next());
            let Ok(Some(Ok(chunk))) = next.await else {
                return None;
            };
            self.unread = chunk;
            self.pace.passed(self.unread.len());
        }
        let length = usize::try_from(limit).unwrap_or(usize::MAX);
        Some(self.unread.split_to(length.min(self.unread.len())))
    }

    /// Returns the message before the first line feed, or `None` if it is too long or unfinished.
    async fn read_message(&mut self) -> Option<Vec<u8>> {
        let mut message = Vec::new();
        while message.len() <= MAX_MESSAGE {
            let mut chunk = self.read(u64::MAX).await?;
            if let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
                self.unread = chunk.split_off(end + 1);
                message.extend_from_slice(&chunk);
                return (message.len() <= MAX_MESSAGE).then_some(message);
            }
            message.extend_from_slice(&chunk);
        }
        None
    }

    /// Streams the next `remaining` bytes, and subtracts each chunk's length from `remaining`. If
    /// the body ends early or the stream is dropped, `remaining` has the number of unread bytes.
    fn stream_counting_down(&mut self, remaining: &mut u64) -> impl Stream<Item = Bytes> {
        stream::unfold((self, remaining), async |(body, remaining)| {
            if *remaining == 0 {
                return None;
            }
            let chunk = body.read(*remaining).await?;
            *remaining -= chunk.len() as u64;
            Some((chunk, (body, remaining)))
        })
    }
}

/// Stores the bytes that come with a peer's call of that `kind`, and returns the core's answer.
pub(super) async fn on_call_with_bytes(
    kind: Kind,
    request: &HttpRequest,
    caller: Caller,
    payload: Payload,
    context: &PeerContext,
) -> Result<Envelope<Answer>, Problem> {
    let head = request.head();
    let is_trusted = is_trusted(caller, context)?;
    let Permits { trusted, guests } = &context.pushing;
    let pool = if is_trusted { trusted } else { guests };
    // In an open network anybody can make new keys, so callers are told apart by their addresses.
    let client = match head.peer_addr {
        Some(address) if !context.is_closed => Client::at(address.ip()),
        Some(_) | None => Client::Node(caller.id),
    };
    let Some(permit) = pool.take(client, 1) else {
        return Err(errors::busy(
            "this node has reached its limit of concurrent pushes",
        ));
    };
    hold(request, permit);

    let mut body = Body {
        payload,
        unread: Bytes::new(),
        pace: Pace::start(),
    };
    let Some(json) = body.read_message().await else {
        let reason = "no message of at most 64 KiB precedes the bytes";
        return Err(refuse_malformed(head, context, &reason));
    };
    let parsed = parse_message(&json, |json| kind.read_request(json));
    let mut message = check_message(head, context, caller, parsed)?;
    message
        .validate(Horizon::at(context.driver.now()))
        .map_err(|error| refuse_malformed(head, context, &error))?;

    let mut received = Received::default();
    let result = received
        .store_all(&mut message.body, &mut body, caller.id, is_trusted, context)
        .await;
    let answer = match result {
        Ok(()) => ask_core(request, message, context).await,
        // An honest sender gives up too, for example when its write no longer needs this node.
        Err(error @ ReceiveError::Ended) => Err(errors::no_message(&error)),
        Err(error) => Err(refuse_malformed(head, context, &error)),
    };
    received.conclude(answer, context)
}

impl Received {
    /// Stores the pieces of `request` that this node may and can store, and marks the others as
    /// being without bytes. Fails if the bytes are wrong, or too few.
    async fn store_all(
        &mut self,
        request: &mut Request,
        body: &mut Body,
        caller: NodeId,
        is_trusted: bool,
        context: &PeerContext,
    ) -> Result<(), ReceiveError> {
        let store = &context.store;
        let pieces = request.pieces();
        // Keep this node from fetching the blocks that are about to arrive. A guest must not be
        // able to delay a fetch.
        if is_trusted {
            let with_bytes = pieces.iter().filter(|piece| piece.has_bytes);
            self.expected = with_bytes.map(|it| store.expect_push(it.hash)).collect();
        }
        // Without an admitted sender, all bytes are skipped.
        let sender = admitted_sender(request, caller, is_trusted, context).await;

        for (index, piece) in request.pieces_mut().into_iter().enumerate() {
            if !piece.has_bytes {
                continue;
            }
            let mut remaining = pushed_length(*piece).ok_or(ReceiveError::WrongBytes)?;
            // The core sees `has_bytes` only for the pieces that were stored.
            piece.has_bytes = false;
            if let Some(sender) = sender {
                let receiving =
                    store.receive_push(sender, *piece, body.stream_counting_down(&mut remaining));
                match Box::pin(receiving).await {
                    Ok(stored) => {
                        piece.has_bytes = true;
                        self.stored.push(stored);
                        self.blocks.push(piece.hash);
                    }
                    Err(ReceiveError::Local(error)) => {
                        self.on_failed(index, *piece, &error, context)
                    }
                    Err(error) => return Err(error),
                }
            }
            // Read and discard the bytes that were not stored, because the later pieces follow in
            // the same body.
            body.stream_counting_down(&mut remaining).count().await;
            if remaining > 0 {
                return Err(ReceiveError::Ended);
            }
        }
        Ok(())
    }

    /// Notes that the piece at `index` could not be stored.
    fn on_failed(
        &mut self,
        index: usize,
        piece: PushedPiece,
        error: &std::io::Error,
        context: &PeerContext,
    ) {
        if error.kind() != std::io::ErrorKind::StorageFull {
            tracing::error!(hash = %piece.hash, "cannot store a block from another node: {error}");
        }
        // If the remote tier is about to make room, the sender should try again.
        let state = if context.store.expects_room_for(piece.size) {
            PinState::Failed
        } else {
            PinState::NoRoom
        };
        self.failed.push((index, state));
    }

    /// Ends the call. Returns the core's `answer`, with the pieces that could not be stored marked
    /// as failed.
    ///
    /// Dropping `self` ends the protection of the stored pieces. That happens on return, except
    /// that the blocks of plain writes get [`RECORD_WAIT`] for their records to arrive. After a
    /// refusal, the stored blocks may be surplus copies, so a repair round checks them.
    fn conclude(
        self,
        mut answer: Result<Envelope<Answer>, Problem>,
        context: &PeerContext,
    ) -> Result<Envelope<Answer>, Problem> {
        match &mut answer {
            Ok(Envelope {
                body: Answer::Pin(pins),
                ..
            }) => {
                let is_refusal =
                    |state: &PinState| matches!(state, PinState::NoRoom | PinState::Failed);
                if pins.states.iter().any(is_refusal) {
                    self.reconsider_blocks(context);
                }
                self.mark_failures(&mut pins.states);
            }
            // This is the push of a plain write.
            Ok(_) => drop(threads::spawn(async move {
                sleep(RECORD_WAIT).await;
                drop(self);
            })),
            Err(_) => self.reconsider_blocks(context),
        }
        answer
    }

    /// Overwrites the `states` of the pieces that could not be stored with their failures.
    ///
    /// If this node holds the whole block, the failure does not matter, and the state stays. The
    /// state of a held shard is overwritten, because that shard may conflict with the pushed one.
    fn mark_failures(&self, states: &mut [PinState]) {
        for &(index, failure) in &self.failed {
            if let Some(state) = states.get_mut(index)
                && *state != PinState::Held(Piece::Whole)
            {
                *state = failure;
            }
        }
    }

    /// Asks for a repair round of each block of which a piece was stored.
    fn reconsider_blocks(&self, context: &PeerContext) {
        for &hash in &self.blocks {
            context.driver.reconsider_later(hash, &context.tasks);
        }
    }
}

/// Returns the member id of `caller`, or `None` if it may not make this node store the bytes of
/// `request`.
async fn admitted_sender(
    request: &Request,
    caller: NodeId,
    is_trusted: bool,
    context: &PeerContext,
) -> Option<NodeId> {
    // A trusted peer may always push whole blocks, so the core need not be asked. `caller` is the
    // id of the peer's current key, which may differ from its member id. That does no harm here,
    // because the sender is recorded only for shards.
    if is_trusted && request.pieces().iter().all(|it| it.piece == Piece::Whole) {
        return Some(caller);
    }
    let request = request.clone();
    let question = context.driver.look(move |node, _| {
        let member = node.member_with(caller).ok()?;
        node.accepts_bytes(caller, &request).then_some(member)
    });
    question.await.ok().flatten()
}
