//! The peer API: the routes under `/gossip/`, which other nodes call.
//!
//! A caller authenticates with its node key over mutual TLS ([`tls`]), and can act only as that
//! node. In a closed network the core accepts only members and invited nodes; in an open network
//! any node can join and write.
//!
//! 1. The request body is not read unless the caller has authenticated with a node key.
//! 2. A message that is malformed, is for another cluster or has an incompatible version changes
//!    nothing. It is counted as misbehavior of its sender.
//! 3. Request bodies share a memory budget, which is enforced while they arrive (see `bodies`).
//! 4. Block bytes go from the store to the network without passing through the protocol core. A
//!    thread of the blocking pool reads them, at most `PIECES` chunks ahead of the receiver
//!    (backpressure). A receiver that falls below the minimum rate ([`Pace`]) is disconnected,
//!    which frees the thread and the buffers for other transfers.
//! 5. The daemon answers the calls in [`crate::owner_calls`], but only after [`PeerContext::admit`]
//!    has checked them.

mod bodies;
mod errors;
mod greeting;
mod handshakes;
mod shards;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use actix_web::dev::{Extensions, RequestHead};
use actix_web::error::PayloadError;
use actix_web::http::Method;
use actix_web::http::header::{CONTENT_LENGTH, CONTENT_TYPE, ContentType, TRANSFER_ENCODING};
use actix_web::web::{self, Bytes, Data, Payload, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse};
use bodies::{Bodies, Share};
use futures_util::{Stream, stream};
use gossip_cdn_platform::stream::Stream as Connection;
use gossip_cdn_platform::tls;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::{Misbehaviour, Refusal};
use gossip_cdn_protocol::placement::transfer::{MAX_BATCH, MAX_BATCH_BYTES};
use gossip_cdn_protocol::wire::{
    BlockRequest, BlocksRequest, Encode, Envelope, EnvelopeHead, Kind, check_version,
};
use gossip_cdn_protocol::{BlobId, ContentHash, NetworkId, NodeId, Store as _};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_server::pool::Client;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::metrics::RequestKind;
use gossip_cdn_server::request::{identify, note};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::{BlockReader, Store};
use handshakes::Handshakes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout_at;

pub use self::greeting::on_greeting_while_waiting;
use crate::driver::Handle;
use crate::greeting::ROUTE as GREETING;
use crate::owner_calls::{OwnerCall, version_in};
use crate::peers::{MAX_ANNOUNCED, ONLY_SHARDS, Pace, frame_head};

/// How much of an encoded block goes to the network at once.
const PIECE: usize = 256 << 10;
/// Most pieces that wait between the disk and a slow reader.
const PIECES: usize = 4;
/// Most addresses whose misbehaviour is counted separately.
const MAX_STRANGERS: usize = 1024;
/// Most pieces buffered for trusted peers at once, and as many for guests. Beyond it, peers are
/// asked to come back.
const MAX_SENDING: usize = 32 * PIECES;

/// What the peer routes need.
pub struct PeerContext {
    /// The blocks.
    store: Store,
    /// The core.
    driver: Handle,
    /// The cluster's name.
    pub cluster: String,
    /// Counts the senders of invalid messages.
    pub strangers: Arc<Strangers>,
    /// Runs transfers outside their connections.
    pub tasks: Tasks,
    /// Takes the id of an older network with the same secret, when one of its nodes calls.
    older_network: watch::Sender<Option<NetworkId>>,
    is_closed: bool,
    handshakes: Handshakes,
    bodies: Bodies,
    sending: Arc<Semaphore>,
    sending_to_guests: Arc<Semaphore>,
    witnessing: Arc<Semaphore>,
}

impl PeerContext {
    /// Whether to answer a TLS hello from that address with this node's key.
    pub fn shakes_hands(&self, from: Option<SocketAddr>) -> bool {
        !self.is_closed || from.is_none_or(|from| self.handshakes.admit(from.ip()))
    }

    /// Checks a call between the nodes of one owner, and returns the caller. Fails with 403 unless
    /// the caller is a member that may make the call, and then with 426 if its protocol version is
    /// incompatible.
    pub fn admit(&self, call: OwnerCall, request: &HttpRequest) -> Result<Target, Problem> {
        let row = call.row();
        note(request, |details| {
            details.kind = RequestKind {
                api: "peer",
                operation: row.operation,
            }
        });
        let refusal = || errors::other_owner(row.refusal);
        let key = caller_of(request).ok_or_else(refusal)?;
        let access = self.driver.access().map_err(|_| refusal())?;
        let caller = access.own_caller(key, row.is_secret).ok_or_else(refusal)?;
        identify(request, Client::Node(key), None);
        let version = version_in(request.query_string())
            .ok_or_else(|| malformed(request.head(), self, &"the query has no protocol version"))?;
        compatible(request.head(), self, version)?;
        Ok(caller)
    }

    /// Makes a context for the node of that store.
    pub fn new(
        store: Store,
        driver: Handle,
        cluster: String,
        strangers: Arc<Strangers>,
        tasks: Tasks,
        older_network: watch::Sender<Option<NetworkId>>,
    ) -> Self {
        let [sending, sending_to_guests] =
            [MAX_SENDING; 2].map(|most| Arc::new(Semaphore::new(most)));
        let is_closed = store.identity().node_credentials.is_some();
        Self {
            store,
            driver,
            cluster,
            strangers,
            tasks,
            older_network,
            is_closed,
            handshakes: Handshakes::default(),
            bodies: Bodies::default(),
            sending,
            sending_to_guests,
            witnessing: Arc::new(Semaphore::new(shards::MAX_WITNESSING)),
        }
    }
}

/// Counts the requests under `/gossip/` that were refused before the core saw them, by sender
/// address.
#[derive(Debug, Default)]
pub struct Strangers {
    refused: Mutex<BTreeMap<(Option<IpAddr>, Misbehaviour), u64>>,
}

impl Strangers {
    fn count(&self, request: &RequestHead, kind: Misbehaviour) {
        let address = request.peer_addr.map(|address| address.ip());
        let mut refused = self.refused.lock();
        let room = refused.len() < MAX_STRANGERS || refused.contains_key(&(address, kind));
        *refused.entry((address.filter(|_| room), kind)).or_default() += 1;
    }

    /// How often each address was refused, and why. `None` stands for all addresses beyond the
    /// limit.
    pub fn refused(&self) -> BTreeMap<(Option<IpAddr>, Misbehaviour), u64> {
        self.refused.lock().clone()
    }
}

/// The node at the other end of a connection.
#[derive(Debug, Clone, Copy)]
struct Caller(NodeId);

/// The node that sends a request, if it is one.
pub fn caller_of(request: &HttpRequest) -> Option<NodeId> {
    request.conn_data::<Caller>().map(|caller| caller.0)
}

/// The call between the nodes of one owner that a request makes, if a node has sent it.
pub fn owner_call_of(request: &HttpRequest) -> Option<OwnerCall> {
    caller_of(request).and_then(|_| OwnerCall::at(request.path()))
}

/// Exempts the client's address from the limit on handshakes, because the client has proved that it
/// is the operator.
pub fn on_operator(request: &HttpRequest) {
    if let (Some(context), Some(from), Some(_)) = (
        request.app_data::<Data<PeerContext>>(),
        request.peer_addr(),
        caller_of(request),
    ) {
        context.handshakes.on_member(from.ip());
    }
}

/// Notes which node has connected, if it is one.
pub fn on_connect(connection: &Connection, data: &mut Extensions) {
    if let Some(node) = tls::peer(connection) {
        data.insert(Caller(node));
    }
}

/// Mounts the routes.
pub fn configure(config: &mut ServiceConfig, context: Data<PeerContext>) {
    config.app_data(context);
    // With a scope, other requests pass all these routes by one comparison.
    let mut scope = web::scope("/gossip").guard(actix_web::guard::Post());
    scope = scope
        .route("/block", web::post().to(on_block))
        .route("/blocks", web::post().to(on_blocks));
    scope = scope
        .route("/surviving", web::post().to(on_surviving))
        .route("/echo", web::post().to(on_echo));
    scope = scope
        .route("/reading", web::post().to(on_reading))
        .route("/inventory", web::post().to(shards::on_inventory));
    scope = scope
        .route("/stripes", web::post().to(shards::on_stripes))
        .route("/witness", web::post().to(shards::on_witness));
    scope = scope.route("/unverified", web::post().to(shards::on_unverified));
    scope = scope.route(
        &format!("/{GREETING}"),
        web::post().to(greeting::on_greeting),
    );
    for &kind in Kind::ALL {
        let answer = move |request: HttpRequest, body: Payload, context: Data<PeerContext>| async move {
            on_call(kind, &request, body, &context).await
        };
        scope = scope.route(&format!("/{}", kind.name()), web::post().to(answer));
    }
    config.service(scope);
}

/// The peer routes and their methods, for answering 405.
pub fn routes() -> Vec<(String, Vec<Method>)> {
    route_names()
        .map(|name| (format!("/gossip/{name}"), vec![Method::POST]))
        .collect()
}

/// The paths of the peer routes below `/gossip/`.
pub fn route_names() -> impl Iterator<Item = &'static str> {
    Kind::ALL.iter().map(|kind| kind.name()).chain([
        "block",
        "blocks",
        "surviving",
        "inventory",
        "stripes",
        "witness",
        "unverified",
        "echo",
        GREETING,
    ])
}

/// The node that sends a request.
fn caller(request: &HttpRequest, context: &PeerContext) -> Result<Caller, Problem> {
    request.conn_data().copied().ok_or_else(|| {
        context
            .strangers
            .count(request.head(), Misbehaviour::Foreign);
        errors::no_node()
    })
}

/// Whether this node trusts a caller; an error if that is no member.
fn is_trusted(caller: Caller, context: &PeerContext) -> Result<bool, Problem> {
    if !context.is_closed {
        return Ok(true);
    }
    context
        .driver
        .access()
        .map_err(|stopped| errors::unable(&stopped))?
        .trusts(caller.0)
        .map_err(|fault| errors::refused(&fault.into()))
}

/// Reads a body. Only a member may send a large one, and all guests share the memory of one
/// address.
async fn read<'a, P>(
    request: &RequestHead,
    caller: Caller,
    mut body: P,
    context: &'a PeerContext,
) -> Result<(Vec<u8>, Share<'a>), Problem>
where
    P: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
{
    let media_type = request
        .headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    if media_type.is_none_or(|text| essence(text) != "application/json") {
        context.strangers.count(request, Misbehaviour::Malformed);
        return Err(errors::not_json());
    }
    let length = request
        .headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let is_small = length.is_some_and(|length| length <= bodies::SMALL)
        && !request.headers.contains_key(TRANSFER_ENCODING);
    let from = if is_small || is_trusted(caller, context)? {
        request.peer_addr.map(|address| address.ip())
    } else {
        None
    };
    context
        .bodies
        .receive(from, &mut body)
        .await
        .inspect_err(|_| context.strangers.count(request, Misbehaviour::Malformed))
}

/// The expected message, or the fault with the message's head. Of another version, perhaps only the
/// head can be read.
type Read<T> = Result<Envelope<T>, (serde_json::Error, Option<EnvelopeHead>)>;

fn with_head<T>(json: &[u8], message: Result<Envelope<T>, serde_json::Error>) -> Read<T> {
    message.map_err(|fault| (fault, serde_json::from_slice(json).ok()))
}

/// Checks that a message is for this cluster and of a compatible version. Its sender is the caller,
/// whatever it says.
fn ours<T>(
    request: &RequestHead,
    context: &PeerContext,
    Caller(caller): Caller,
    message: Read<T>,
) -> Result<Envelope<T>, Problem> {
    let (version, cluster) = match &message {
        Ok(message) => (message.version, message.cluster.clone()),
        Err((_, Some(head))) => (head.version, head.cluster.clone()),
        Err((fault, None)) => return Err(malformed(request, context, fault)),
    };
    compatible(request, context, version)?;
    if cluster != context.cluster {
        return Err(foreign(
            request,
            context,
            &Refusal::OtherCluster {
                ours: context.cluster.clone(),
                theirs: cluster,
            },
        ));
    }
    let message = message.map_err(|(fault, _)| malformed(request, context, &fault))?;
    Ok(Envelope {
        sender: caller,
        ..message
    })
}

/// Checks the protocol version of a caller.
fn compatible(request: &RequestHead, context: &PeerContext, version: u32) -> Result<(), Problem> {
    check_version(version).map_err(|error| foreign(request, context, &Refusal::Incompatible(error)))
}

fn foreign(request: &RequestHead, context: &PeerContext, refusal: &Refusal) -> Problem {
    context.strangers.count(request, Misbehaviour::Foreign);
    errors::refused(refusal)
}

fn malformed(
    request: &RequestHead,
    context: &PeerContext,
    fault: &dyn std::fmt::Display,
) -> Problem {
    context.strangers.count(request, Misbehaviour::Malformed);
    errors::no_message(fault)
}

fn json_response(value: &impl Encode) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("application/json")
        .body(value.encode())
}

/// A call of the protocol.
async fn on_call(
    kind: Kind,
    request: &HttpRequest,
    body: Payload,
    context: &PeerContext,
) -> Result<HttpResponse, Problem> {
    let caller = caller(request, context)?;
    let head = request.head();
    let (json, _share) = read(head, caller, body, context).await?;
    let message = context
        .bodies
        .read(json, move |json| with_head(json, kind.read_request(json)))
        .await?;
    let message = ours(head, context, caller, message)?;
    match context
        .driver
        .request(message)
        .await
        .map_err(|stopped| errors::unable(&stopped))?
    {
        Ok(answer) => {
            if let Some(from) = head.peer_addr.filter(|_| context.is_closed) {
                context.handshakes.on_member(from.ip());
                identify(request, Client::Node(caller.0), None);
            }
            Ok(json_response(&answer))
        }
        Err(refusal) => Err(errors::refused(&refusal)),
    }
}

/// Reads a request for blocks, and takes a permit for each piece that an answer of `length` bytes
/// can buffer.
async fn ask<T: DeserializeOwned>(
    request: &HttpRequest,
    body: Payload,
    context: &PeerContext,
    length: impl FnOnce(&T) -> u64,
) -> Result<(T, OwnedSemaphorePermit), Problem> {
    let caller = caller(request, context)?;
    let head = request.head();
    let (json, _) = read(head, caller, body, context).await?;
    let envelope = ours(
        head,
        context,
        caller,
        with_head(&json, serde_json::from_slice::<Envelope<T>>(&json)),
    )?;
    let sending = if is_trusted(caller, context)? {
        &context.sending
    } else {
        &context.sending_to_guests
    };
    identify(request, Client::Node(caller.0), None);
    let pieces = length(&envelope.body)
        .div_ceil(PIECE as u64)
        .clamp(1, PIECES as u64);
    let pieces = u32::try_from(pieces).unwrap_or(u32::MAX);
    let permit = Arc::clone(sending)
        .try_acquire_many_owned(pieces)
        .map_err(|_| {
            errors::busy("this node has reached its limit of concurrent block transfers")
        })?;
    Ok((envelope.body, permit))
}

/// Names the newest version of a blob whose bytes this node has.
async fn on_surviving(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (blob, _permit) = ask::<BlobId>(&request, body, &context, |_| 0).await?;
    let version = context
        .store
        .surviving_version(blob)
        .map_err(|error| errors::unable(&error))?;
    Ok(json_response(&version))
}

/// Keeps the blocks that a peer's reader has yet to read, if their file was overwritten.
async fn on_reading(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (hashes, _permit) = ask::<Vec<ContentHash>>(&request, body, &context, |_| 0).await?;
    if hashes.len() > MAX_ANNOUNCED {
        return Err(malformed(
            request.head(),
            &context,
            &format!("the request names more than {MAX_ANNOUNCED} blocks"),
        ));
    }
    hashes
        .into_iter()
        .for_each(|hash| context.store.on_peer_request(hash));
    Ok(HttpResponse::Ok().json(()))
}

/// Sends a text back, so that the caller can test whether large packets pass in both directions.
async fn on_echo(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (text, _permit) = ask::<String>(&request, body, &context, |_| 0).await?;
    if text.len() > bodies::SMALL {
        return Err(malformed(
            request.head(),
            &context,
            &format!("the text has more than {} bytes", bodies::SMALL),
        ));
    }
    Ok(HttpResponse::Ok().json(text))
}

async fn on_blocks(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (BlocksRequest { hashes }, _permit) =
        ask(&request, body, &context, |_| MAX_BATCH_BYTES).await?;
    if hashes.len() > MAX_BATCH {
        return Err(malformed(
            request.head(),
            &context,
            &format!("the request asks for more than {MAX_BATCH} blocks"),
        ));
    }
    let mut pieces = Vec::with_capacity(2 * hashes.len());
    let mut total = 0;
    for hash in hashes {
        context.store.on_peer_request(hash);
        let found = match context
            .store
            .block(hash)
            .map_err(|fault| errors::unable(&fault))?
        {
            Some(BlockReader::Inline(bytes)) => Some(bytes),
            // It is not small, so a correct node does not ask for it here.
            Some(BlockReader::File(_)) | None => None,
        };
        // The reader limits the answer's size. Blocks beyond the limit are marked as absent, and
        // the reader asks again.
        let found = found.filter(|bytes| total + bytes.len() as u64 <= MAX_BATCH_BYTES);
        total += found.as_ref().map_or(0, |bytes| bytes.len() as u64);
        pieces.push(Bytes::copy_from_slice(&frame_head(found.as_ref())));
        pieces.extend(found);
    }
    let body = stream::iter(pieces.into_iter().map(Ok::<_, io::Error>));
    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .streaming(body))
}

async fn on_block(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let length = |asked: &BlockRequest| asked.end.saturating_sub(asked.offset);
    let (BlockRequest { hash, offset, end }, permit) =
        ask(&request, body, &context, length).await?;
    context.store.on_peer_request(hash);
    let Some(encoder) = context
        .store
        .encoder(hash)
        .map_err(|fault| errors::unable(&fault))?
    else {
        let shards = context
            .store
            .shards(hash)
            .map_err(|fault| errors::unable(&fault))?;
        return if shards.is_empty() {
            Err(errors::no_block(hash))
        } else {
            Ok(HttpResponse::new(ONLY_SHARDS))
        };
    };
    let size = encoder.size();
    // Check this before the answer begins: if it broke off, this node would look like a dead
    // holder.
    if offset > end || end > size {
        return Err(errors::no_range(offset, end, size));
    }
    let (sender, receiver) = mpsc::channel(PIECES);
    let encoding = spawn_blocking(move || {
        let mut sink = PieceSender {
            sender,
            buffer: Vec::with_capacity(PIECE),
        };
        let result = encoder.encode(offset..end, &mut sink);
        io::Write::flush(&mut sink).and_then(|()| result.map_err(io::Error::other))
    });
    let (wire, body) = mpsc::channel(1);
    drop(context.tasks.spawn(async move {
        let _permit = permit;
        pump(receiver, encoding, wire).await;
    }));
    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .streaming(body_of(body)))
}

/// A piece of a body on its way to the network, or the fault that ends the body early; `None` is
/// its proper end.
type Passed = Option<io::Result<Bytes>>;

/// Passes encoded pieces to the network until the reader has them all, is gone, or is slower than a
/// transfer may be. The encoder then ends too, because its channel closes.
///
/// This runs outside the connection, because the server does not poll a body while its reader takes
/// nothing.
async fn pump(
    mut pieces: mpsc::Receiver<Bytes>,
    encoding: JoinHandle<io::Result<()>>,
    wire: mpsc::Sender<Passed>,
) {
    let mut pace = Pace::start();
    while let Some(piece) = pieces.recv().await {
        let length = piece.len();
        match timeout_at(pace.deadline, wire.send(Some(Ok(piece)))).await {
            Ok(Ok(())) => pace.passed(length),
            Ok(Err(_)) | Err(_) => return,
        }
    }
    let end = match encoding.await {
        Ok(Ok(())) => None,
        Ok(Err(fault)) => Some(Err(fault)),
        Err(fault) => Some(Err(io::Error::other(fault))),
    };
    let ended = async {
        // A reader that is gone needs no end.
        drop(wire.send(end).await);
        wire.closed().await;
    };
    // There is nothing more to do, whether the end arrived or not.
    drop(timeout_at(pace.deadline, ended).await);
}

/// The output of a [`pump`] as a body. If the pump breaks off, the body ends with an error, which
/// closes the connection.
fn body_of(passed: mpsc::Receiver<Passed>) -> impl Stream<Item = io::Result<Bytes>> {
    stream::unfold(Some(passed), |passed| async move {
        let mut passed = passed?;
        match passed.recv().await {
            Some(Some(Ok(piece))) => Some((Ok(piece), Some(passed))),
            Some(Some(Err(fault))) => Some((Err(fault), None)),
            Some(None) => None,
            None => Some((
                Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the peer is receiving the block too slowly",
                )),
                None,
            )),
        }
    })
}

/// Collects the encoder's output into pieces and sends them on.
struct PieceSender {
    sender: mpsc::Sender<Bytes>,
    buffer: Vec<u8>,
}

impl io::Write for PieceSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= PIECE {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let piece = Bytes::from(std::mem::replace(
            &mut self.buffer,
            Vec::with_capacity(PIECE),
        ));
        self.sender
            .blocking_send(piece)
            .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, TryStreamExt as _};
    use tokio::time::Instant;

    use super::*;

    /// An encoder of that many pieces, a pump for them, and the resulting body.
    fn pumped(
        count: usize,
        result: io::Result<()>,
    ) -> (
        impl Future<Output = ()>,
        impl Stream<Item = io::Result<Bytes>>,
    ) {
        let (sender, receiver) = mpsc::channel(PIECES);
        let encoding = spawn_blocking(move || {
            for _ in 0..count {
                sender
                    .blocking_send(Bytes::from(vec![1; PIECE]))
                    .map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
            result
        });
        let (wire, body) = mpsc::channel(1);
        (pump(receiver, encoding, wire), body_of(body))
    }

    #[tokio::test]
    async fn a_body_ends_well_only_if_its_encoding_did() {
        let (pump, body) = pumped(20, Ok(()));
        let read = async {
            body.try_fold(0, async |sum, piece| Ok(sum + piece.len()))
                .await
        };
        assert_eq!(
            futures_util::future::join(pump, read).await.1.unwrap(),
            20 * PIECE
        );
        let (pump, body) = pumped(20, Err(io::ErrorKind::InvalidData.into()));
        assert!(
            futures_util::future::join(pump, body.try_collect::<Vec<_>>())
                .await
                .1
                .is_err()
        );
        let (pump, body) = pumped(20, Ok(()));
        drop(body);
        pump.await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_takes_nothing_is_cut_off_and_keeps_no_encoder() {
        let (sender, receiver) = mpsc::channel(10);
        let encoding = spawn_blocking(|| Ok(()));
        (0..10).for_each(|_| sender.try_send(Bytes::from(vec![1; PIECE])).unwrap());
        let (wire, body) = mpsc::channel(1);
        let start = Instant::now();
        pump(receiver, encoding, wire).await;
        assert_eq!(
            start.elapsed().as_secs(),
            34,
            "30 s, and 4 s for the piece on the wire"
        );
        assert!(sender.is_closed());
        let mut body = std::pin::pin!(body_of(body));
        assert_eq!(body.next().await.unwrap().unwrap().len(), PIECE);
        assert_eq!(
            body.next().await.unwrap().unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
