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
//!    The bytes of a push go to the store instead (see `pushes`).
//! 4. Block bytes go from the store to the network without passing through the protocol core. They
//!    are read at most `MAX_BUFFERED_CHUNKS` chunks ahead of the receiver (backpressure), and no
//!    thread waits for it. A receiver that falls below the minimum rate ([`Pace`]) is disconnected,
//!    which frees the buffers for other transfers.
//! 5. The daemon answers the calls in [`crate::owner_calls`], but only after [`PeerContext::admit`]
//!    has checked them.

mod bodies;
mod errors;
mod greeting;
mod handshakes;
mod pushes;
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
use actix_web::{HttpRequest, HttpResponse, Route};
use bodies::{Bodies, Share};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_platform::stream::Stream as Connection;
use gossip_cdn_platform::{threads, tls};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::{Misbehaviour, Refusal};
use gossip_cdn_protocol::placement::transfer::{MAX_BATCH, MAX_BATCH_BYTES};
use gossip_cdn_protocol::wire::{
    Answer, BlockRequest, BlocksRequest, Encode, Envelope, EnvelopeHead, Kind, Request,
    check_version,
};
use gossip_cdn_protocol::{ContentHash, NetworkId, NodeId, Store as _};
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
use tokio::time::timeout_at;

pub use self::greeting::on_greeting_while_waiting;
use crate::driver::Handle;
use crate::greeting::ROUTE as GREETING;
use crate::owner_calls::{OwnerCall, version_in};
use crate::peers::{MAX_ANNOUNCED, ONLY_SHARDS, Pace, WITH_BYTES, frame_head};

/// How much of an encoded block goes to the network at once.
const CHUNK: usize = 256 << 10;
/// Most chunks that wait between the disk and a slow reader.
const MAX_BUFFERED_CHUNKS: usize = 4;
/// Most addresses whose misbehaviour is counted separately.
const MAX_STRANGERS: usize = 1024;
/// Most chunks that are buffered for trusted peers at once, and as many for guests. Beyond this
/// limit, peers are asked to retry later.
const MAX_SENDING: usize = 32 * MAX_BUFFERED_CHUNKS;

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
    /// Receives the id of an older network with the same secret, when one of its nodes calls.
    older_network: watch::Sender<Option<NetworkId>>,
    is_closed: bool,
    handshakes: Handshakes,
    pushing: pushes::Permits,
    bodies: Bodies,
    /// One permit for each chunk that is buffered for a trusted peer.
    sending: Arc<Semaphore>,
    /// One permit for each chunk that is buffered for a guest.
    sending_to_guests: Arc<Semaphore>,
    /// One permit for each request to compute the hashes of shards.
    witnessing: Arc<Semaphore>,
}

impl PeerContext {
    /// Returns whether to go on with a TLS handshake from that address. Only a closed network
    /// limits the rate of handshakes.
    pub fn allows_handshake(&self, from: Option<SocketAddr>) -> bool {
        match from {
            Some(from) if self.is_closed => self.handshakes.admit(from.ip()),
            Some(_) | None => true,
        }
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
        // The caller may have been expelled meanwhile.
        if row.is_secret && self.driver.misses_revocations() {
            return Err(errors::unable(&"this node's store has failed"));
        }

        let Some(version) = version_in(request.query_string()) else {
            let reason = "the query has no protocol version";
            return Err(refuse_malformed(request.head(), self, &reason));
        };
        check_caller_version(request.head(), self, version)?;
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
            pushing: pushes::Permits::default(),
            bodies: Bodies::default(),
            sending: Arc::new(Semaphore::new(MAX_SENDING)),
            sending_to_guests: Arc::new(Semaphore::new(MAX_SENDING)),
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
    /// Counts a refused request. Once the table is full, further addresses share one entry.
    fn count(&self, request: &RequestHead, kind: Misbehaviour) {
        let address = request.peer_addr.map(|address| address.ip());
        let mut refused = self.refused.lock();
        let has_room = refused.len() < MAX_STRANGERS || refused.contains_key(&(address, kind));
        let counted_address = if has_room { address } else { None };
        *refused.entry((counted_address, kind)).or_default() += 1;
    }

    /// How often each address was refused, and why. `None` stands for all addresses beyond the
    /// limit.
    pub fn refused(&self) -> BTreeMap<(Option<IpAddr>, Misbehaviour), u64> {
        self.refused.lock().clone()
    }
}

/// The node at the other end of a connection.
#[derive(Debug, Clone, Copy)]
struct Caller {
    id: NodeId,
}

/// Returns the node that has sent `request`, or `None` if the sender has not authenticated with a
/// node key.
pub fn caller_of(request: &HttpRequest) -> Option<NodeId> {
    request.conn_data::<Caller>().map(|caller| caller.id)
}

/// Returns the [`OwnerCall`] that `request` makes, or `None` if it has another path or does not
/// come from a node.
pub fn owner_call_of(request: &HttpRequest) -> Option<OwnerCall> {
    caller_of(request).and_then(|_| OwnerCall::at(request.path()))
}

/// Exempts the client's address from the limit on handshakes, because the client has proved that it
/// is the operator. This applies only to a client that has connected with mutual TLS.
pub fn on_operator(request: &HttpRequest) {
    if caller_of(request).is_some()
        && let Some(context) = request.app_data::<Data<PeerContext>>()
        && let Some(address) = request.peer_addr()
    {
        context.handshakes.exempt(address.ip());
    }
}

/// Remembers the node at the other end of a new connection, if it has authenticated with a node
/// key.
pub fn on_connect(connection: &Connection, data: &mut Extensions) {
    if let Some(node) = tls::peer(connection) {
        data.insert(Caller { id: node });
    }
}

/// Adds a handler to a route.
type AddHandler = fn(Route) -> Route;

/// The routes that the runtime answers without the protocol core, by their names.
const RUNTIME_ROUTES: [(&str, AddHandler); 10] = [
    ("block", |route| route.to(on_block)),
    ("blocks", |route| route.to(on_blocks)),
    ("trash", |route| route.to(on_trash)),
    ("echo", |route| route.to(on_echo)),
    ("reading", |route| route.to(on_reading)),
    ("inventory", |route| route.to(shards::on_inventory)),
    ("stripes", |route| route.to(shards::on_stripes)),
    ("witness", |route| route.to(shards::on_witness)),
    ("unverified", |route| route.to(shards::on_unverified)),
    (GREETING, |route| route.to(greeting::on_greeting)),
];

/// Mounts the routes.
pub fn configure(config: &mut ServiceConfig, context: Data<PeerContext>) {
    config.app_data(context);
    // With a scope, other requests skip all these routes by one comparison.
    let mut scope = web::scope("/gossip").guard(actix_web::guard::Post());
    for (name, add_handler) in RUNTIME_ROUTES {
        scope = scope.route(&format!("/{name}"), add_handler(web::post()));
    }

    // Each call of the protocol core has a route of its own.
    for &kind in Kind::ALL {
        let answer = move |request: HttpRequest, body: Payload, context: Data<PeerContext>| {
            on_call(kind, request, body, context)
        };
        scope = scope.route(&format!("/{}", kind.name()), web::post().to(answer));
    }
    config.service(scope);
}

/// Returns the peer routes and their methods, for answering 405.
pub fn routes() -> Vec<(String, Vec<Method>)> {
    route_names()
        .map(|name| (format!("/gossip/{name}"), vec![Method::POST]))
        .collect()
}

/// Returns the paths of the peer routes below `/gossip/`.
pub fn route_names() -> impl Iterator<Item = &'static str> {
    let core_routes = Kind::ALL.iter().map(|kind| kind.name());
    core_routes.chain(RUNTIME_ROUTES.map(|(name, _)| name))
}

/// Returns the node that has sent `request`. Refuses and counts the request if its sender has not
/// authenticated with a node key.
fn authenticate(request: &HttpRequest, context: &PeerContext) -> Result<Caller, Problem> {
    let Some(&caller) = request.conn_data::<Caller>() else {
        context
            .strangers
            .count(request.head(), Misbehaviour::Foreign);
        return Err(errors::no_node());
    };
    Ok(caller)
}

/// Returns whether this node trusts `caller`. An open network trusts every node. In a closed
/// network, this fails if the caller is not a member.
fn is_trusted(caller: Caller, context: &PeerContext) -> Result<bool, Problem> {
    if !context.is_closed {
        return Ok(true);
    }
    let access = context
        .driver
        .access()
        .map_err(|stopped| errors::unable(&stopped))?;
    access
        .trusts(caller.id)
        .map_err(|error| errors::refused(&error.into()))
}

/// Receives the JSON body of a request. Its memory counts against the budget until the returned
/// share is dropped.
///
/// Only a member may send a large body. All guests together get the budget of one address.
async fn read_body<'a, P>(
    request: &RequestHead,
    caller: Caller,
    mut body: P,
    context: &'a PeerContext,
) -> Result<(Vec<u8>, Share<'a>), Problem>
where
    P: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
{
    if !has_media_type(request, "application/json") {
        context.strangers.count(request, Misbehaviour::Malformed);
        return Err(errors::not_json());
    }

    // A guest is a member that belongs to another owner than the network's founder. The large
    // bodies of untrusted members are all charged to `None`. `is_trusted` fails for a non-member.
    let charged_address = if has_small_body(request) || is_trusted(caller, context)? {
        request.peer_addr.map(|address| address.ip())
    } else {
        None
    };
    let result = context.bodies.receive(charged_address, &mut body).await;
    if result.is_err() {
        context.strangers.count(request, Misbehaviour::Malformed);
    }
    result
}

/// Returns whether the body of a request has that media type.
fn has_media_type(request: &RequestHead, media_type: &str) -> bool {
    let Some(content_type) = request.headers.get(CONTENT_TYPE) else {
        return false;
    };
    content_type
        .to_str()
        .is_ok_and(|text| essence(text) == media_type)
}

/// Returns whether the headers of a request limit its body to [`bodies::SMALL`] bytes.
fn has_small_body(request: &RequestHead) -> bool {
    if request.headers.contains_key(TRANSFER_ENCODING) {
        return false;
    }
    let length: Option<usize> = request
        .headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok());
    length.is_some_and(|length| length <= bodies::SMALL)
}

/// A message that cannot be parsed.
struct Unparsable {
    error: serde_json::Error,
    /// The head of the message, if that can be parsed. It may show that the sender has another
    /// protocol version.
    head: Option<EnvelopeHead>,
}

/// Parses a message with `parse`. If that fails, tries to parse only its head.
fn parse_message<T>(
    json: &[u8],
    parse: impl FnOnce(&[u8]) -> Result<Envelope<T>, serde_json::Error>,
) -> Result<Envelope<T>, Unparsable> {
    parse(json).map_err(|error| Unparsable {
        error,
        head: serde_json::from_slice(json).ok(),
    })
}

/// Checks that a message is well formed, of a compatible version and for this cluster. Sets its
/// sender to the authenticated `caller`, whatever the message says.
fn check_message<T>(
    request: &RequestHead,
    context: &PeerContext,
    caller: Caller,
    parsed: Result<Envelope<T>, Unparsable>,
) -> Result<Envelope<T>, Problem> {
    match parsed {
        Ok(mut message) => {
            check_caller_version(request, context, message.version)?;
            check_caller_cluster(request, context, &message.cluster)?;
            message.sender = caller.id;
            Ok(message)
        }
        Err(Unparsable { error, head }) => {
            // Another version or cluster is a better explanation than the syntax error.
            if let Some(head) = head {
                check_caller_version(request, context, head.version)?;
                check_caller_cluster(request, context, &head.cluster)?;
            }
            Err(refuse_malformed(request, context, &error))
        }
    }
}

/// Refuses and counts a request whose protocol `version` is incompatible with this node's.
fn check_caller_version(
    request: &RequestHead,
    context: &PeerContext,
    version: u32,
) -> Result<(), Problem> {
    check_version(version)
        .map_err(|error| refuse_foreign(request, context, &Refusal::Incompatible(error)))
}

/// Refuses and counts a request that is for another `cluster`.
fn check_caller_cluster(
    request: &RequestHead,
    context: &PeerContext,
    cluster: &str,
) -> Result<(), Problem> {
    if cluster == context.cluster {
        return Ok(());
    }
    let refusal = Refusal::OtherCluster {
        ours: context.cluster.clone(),
        theirs: cluster.to_owned(),
    };
    Err(refuse_foreign(request, context, &refusal))
}

/// Counts a request from another cluster or version, and returns the error response for it.
fn refuse_foreign(request: &RequestHead, context: &PeerContext, refusal: &Refusal) -> Problem {
    context.strangers.count(request, Misbehaviour::Foreign);
    errors::refused(refusal)
}

/// Counts a malformed request, and returns the error response for it.
fn refuse_malformed(
    request: &RequestHead,
    context: &PeerContext,
    reason: &dyn std::fmt::Display,
) -> Problem {
    context.strangers.count(request, Misbehaviour::Malformed);
    errors::no_message(reason)
}

fn json_response(value: &impl Encode) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("application/json")
        .body(value.encode())
}

/// Passes a peer's call of that `kind` to the protocol core, and responds with the core's answer.
async fn on_call(
    kind: Kind,
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let caller = authenticate(&request, &context)?;
    let head = request.head();
    if matches!(kind, Kind::Push | Kind::Pin) && has_media_type(head, WITH_BYTES) {
        // The core must hear of what is stored, even if the caller is gone by then.
        let receiving = actix_web::rt::spawn(async move {
            pushes::on_call_with_bytes(kind, &request, caller, body, &context).await
        });
        let answer = receiving.await.map_err(|error| errors::unable(&error))??;
        return Ok(json_response(&answer));
    }
    let (json, _share) = read_body(head, caller, body, &context).await?;
    let parse = move |json: &[u8]| parse_message(json, |json| kind.read_request(json));
    let parsed = context.bodies.parse(json, parse).await?;
    let message = check_message(head, &context, caller, parsed)?;
    Ok(json_response(&ask_core(&request, message, &context).await?))
}

/// Passes the checked `message` of a peer's `request` to the protocol core, and returns its answer.
async fn ask_core(
    request: &HttpRequest,
    message: Envelope<Request>,
    context: &PeerContext,
) -> Result<Envelope<Answer>, Problem> {
    let caller = message.sender;
    let answer = context
        .driver
        .request(message)
        .await
        .map_err(|stopped| errors::unable(&stopped))?
        .map_err(|refusal| errors::refused(&refusal))?;

    // In a closed network, the core answers only members and invited nodes. So this caller is
    // known, and its address need not count against the rate limit on TLS handshakes.
    if context.is_closed
        && let Some(address) = request.peer_addr()
    {
        context.handshakes.exempt(address.ip());
        identify(request, Client::Node(caller), None);
    }
    Ok(answer)
}

/// Reads and checks a request that is answered without the protocol core, and reserves buffers for
/// the response. `response_length` gives the size of that response in bytes.
///
/// Returns the body of the request, and a permit that holds the reservation. Fails with 503 if too
/// many transfers are running.
async fn accept_request<T: DeserializeOwned>(
    request: &HttpRequest,
    body: Payload,
    context: &PeerContext,
    response_length: impl FnOnce(&T) -> u64,
) -> Result<(T, OwnedSemaphorePermit), Problem> {
    let caller = authenticate(request, context)?;
    let head = request.head();
    let (json, _) = read_body(head, caller, body, context).await?;
    let parsed = parse_message::<T>(&json, |json| serde_json::from_slice(json));
    let message = check_message(head, context, caller, parsed)?;

    let buffers = if is_trusted(caller, context)? {
        &context.sending
    } else {
        &context.sending_to_guests
    };
    identify(request, Client::Node(caller.id), None);

    let permit = reserve_buffers(buffers, response_length(&message.body))?;
    Ok((message.body, permit))
}

/// Takes a permit from `buffers` for each chunk that a response of `length` bytes may buffer, and
/// at least one. Fails with 503 if there are not enough.
fn reserve_buffers(buffers: &Arc<Semaphore>, length: u64) -> Result<OwnedSemaphorePermit, Problem> {
    let chunks = length
        .div_ceil(CHUNK as u64)
        .clamp(1, MAX_BUFFERED_CHUNKS as u64);
    let chunks = u32::try_from(chunks).unwrap_or(u32::MAX);
    Arc::clone(buffers)
        .try_acquire_many_owned(chunks)
        .map_err(|_| errors::busy("this node has reached its limit of concurrent block transfers"))
}

/// Answers a call about the files that the caller's owner has in this node's trash.
async fn on_trash(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    // The answer has no file contents, so it reserves no bytes for them.
    let (question, _permit) = accept_request(&request, body, &context, |_| 0).await?;
    let caller = authenticate(&request, &context)?;
    let access = context
        .driver
        .access()
        .map_err(|stopped| errors::unable(&stopped))?;
    let Some(owner) = access.owner_of(caller.id) else {
        return Err(errors::other_owner("only members may ask about the trash"));
    };
    let now = context.driver.reached_time();
    let answer = context.store.answer_about_trash(owner, question, now).await;
    Ok(json_response(
        &answer.map_err(|error| errors::unable(&error))?,
    ))
}

/// Notes the blocks that a reader at a peer has yet to read. The store keeps them longer if their
/// file has been overwritten.
async fn on_reading(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (hashes, _permit) =
        accept_request::<Vec<ContentHash>>(&request, body, &context, |_| 0).await?;
    if hashes.len() > MAX_ANNOUNCED {
        let reason = format!("the request names more than {MAX_ANNOUNCED} blocks");
        return Err(refuse_malformed(request.head(), &context, &reason));
    }

    for hash in hashes {
        context.store.on_announced_read(hash);
    }
    Ok(HttpResponse::Ok().json(()))
}

/// Sends a text back, so that the caller can test whether large packets pass in both directions.
async fn on_echo(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (text, _permit) = accept_request::<String>(&request, body, &context, |_| 0).await?;
    if text.len() > bodies::SMALL {
        let reason = format!("the text has more than {} bytes", bodies::SMALL);
        return Err(refuse_malformed(request.head(), &context, &reason));
    }
    Ok(HttpResponse::Ok().json(text))
}

/// Responds with a batch of small blocks. Each block is preceded by its length, or is marked as
/// absent.
async fn on_blocks(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (BlocksRequest { hashes }, _permit) =
        accept_request(&request, body, &context, |_| MAX_BATCH_BYTES).await?;
    if hashes.len() > MAX_BATCH {
        let reason = format!("the request asks for more than {MAX_BATCH} blocks");
        return Err(refuse_malformed(request.head(), &context, &reason));
    }

    let mut chunks = Vec::with_capacity(2 * hashes.len());
    let mut bytes_left = MAX_BATCH_BYTES;
    for hash in hashes {
        context.store.on_peer_request(hash);
        let block = context
            .store
            .block(hash)
            .map_err(|error| errors::unable(&error))?;
        match block {
            Some(BlockReader::Inline(bytes)) if bytes.len() as u64 <= bytes_left => {
                bytes_left -= bytes.len() as u64;
                chunks.push(Bytes::copy_from_slice(&frame_head(Some(&bytes))));
                chunks.push(bytes);
            }
            // A block beyond the batch's limit counts as absent, and the caller asks for it again.
            // A correct node does not ask here for a block that is stored as a file.
            Some(BlockReader::Inline(_) | BlockReader::File(_)) | None => {
                chunks.push(Bytes::copy_from_slice(&frame_head(None)));
            }
        }
    }

    let body = stream::iter(chunks.into_iter().map(Ok::<_, io::Error>));
    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .streaming(body))
}

/// Responds with a range of one block, together with its Merkle proof.
async fn on_block(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let response_length = |range: &BlockRequest| range.end.saturating_sub(range.offset);
    let (BlockRequest { hash, offset, end }, permit) =
        accept_request(&request, body, &context, response_length).await?;
    context.store.on_peer_request(hash);

    let encoder = context
        .store
        .encoder(hash)
        .map_err(|error| errors::unable(&error))?;
    let Some(encoder) = encoder else {
        return respond_without_whole_copy(&context.store, hash);
    };
    // Check the range before the response begins. If the response broke off, this node would look
    // like a dead holder.
    let size = encoder.size();
    if offset > end || end > size {
        return Err(errors::no_range(offset, end, size));
    }

    let encoding = encoder.stream(offset..end);
    let (body_sender, body_events) = mpsc::channel(1);
    drop(threads::spawn(async move {
        let _permit = permit;
        pump(encoding, body_sender).await;
    }));

    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .streaming(body_of(body_events)))
}

/// Responds to a request for a block of which this node has no whole copy. The status says whether
/// it has shards of the block.
fn respond_without_whole_copy(store: &Store, hash: ContentHash) -> Result<HttpResponse, Problem> {
    let shards = store.shards(hash).map_err(|error| errors::unable(&error))?;
    if shards.is_empty() {
        return Err(errors::no_block(hash));
    }
    Ok(HttpResponse::new(ONLY_SHARDS))
}

/// What [`pump`] passes to the body of a response.
enum BodyEvent {
    Chunk(Bytes),
    /// The encoder has failed, so the body ends early.
    Failed(io::Error),
    /// The body is complete.
    End,
}

/// Passes `encoding` in chunks to the `body` of a response, until the peer has them all, is gone,
/// or falls below the minimum rate. The next bytes are encoded while the last ones are being sent.
///
/// This runs outside the connection, because the server does not poll a body while the peer reads
/// nothing.
async fn pump(mut encoding: BoxStream<'static, io::Result<Bytes>>, body: mpsc::Sender<BodyEvent>) {
    let mut pace = Pace::start();
    let last_event = loop {
        let mut encoded = match encoding.next().await {
            Some(Ok(encoded)) => encoded,
            Some(Err(error)) => break BodyEvent::Failed(error),
            None => break BodyEvent::End,
        };
        while !encoded.is_empty() {
            // A short rest joins the last chunk.
            let length = if encoded.len() < 2 * CHUNK {
                encoded.len()
            } else {
                CHUNK
            };
            let chunk = BodyEvent::Chunk(encoded.split_to(length));
            match timeout_at(pace.deadline, body.send(chunk)).await {
                Ok(Ok(())) => pace.passed(length),
                // The peer is gone, or too slow.
                Ok(Err(_)) | Err(_) => return,
            }
        }
    };
    drop(encoding);

    let finish_body = async {
        // This fails only if the peer is gone.
        drop(body.send(last_event).await);
        body.closed().await;
    };
    // There is nothing more to do, whether the end arrived in time or not.
    drop(timeout_at(pace.deadline, finish_body).await);
}

/// Turns the events from a [`pump`] into the body of a response. If the pump gives up, the body
/// ends with an error, which closes the connection.
fn body_of(events: mpsc::Receiver<BodyEvent>) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold(events, |mut events| async move {
        match events.recv().await {
            Some(BodyEvent::Chunk(chunk)) => Ok(Some((chunk, events))),
            Some(BodyEvent::End) => Ok(None),
            Some(BodyEvent::Failed(error)) => Err(error),
            None => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the peer is receiving the block too slowly",
            )),
        }
    })
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt as _;
    use tokio::time::Instant;

    use super::*;

    /// An encoder of that many chunks, a pump for them, and the resulting body.
    fn pumped(
        count: usize,
        result: io::Result<()>,
    ) -> (
        impl Future<Output = ()>,
        impl Stream<Item = io::Result<Bytes>>,
    ) {
        let mut items: Vec<_> = (0..count)
            .map(|_| Ok(Bytes::from(vec![1; CHUNK])))
            .collect();
        items.extend(result.err().map(Err));
        let (wire, body) = mpsc::channel(1);
        (pump(stream::iter(items).boxed(), wire), body_of(body))
    }

    #[tokio::test]
    async fn a_body_ends_well_only_if_its_encoding_did() {
        let (pump, body) = pumped(20, Ok(()));
        let read = async {
            body.try_fold(0, async |sum, chunk| Ok(sum + chunk.len()))
                .await
        };
        assert_eq!(
            futures_util::future::join(pump, read).await.1.unwrap(),
            20 * CHUNK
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
        let (sender, mut receiver) = mpsc::channel(10);
        let encoding = stream::poll_fn(move |context| receiver.poll_recv(context));
        for _ in 0..10 {
            sender.try_send(Bytes::from(vec![1; CHUNK])).unwrap();
        }
        let (wire, body) = mpsc::channel(1);
        let start = Instant::now();
        pump(encoding.map(Ok).boxed(), wire).await;
        assert_eq!(
            start.elapsed().as_secs(),
            34,
            "30 s, and 4 s for the chunk on the wire"
        );
        assert!(sender.is_closed());
        let mut body = std::pin::pin!(body_of(body));
        assert_eq!(body.next().await.unwrap().unwrap().len(), CHUNK);
        assert_eq!(
            body.next().await.unwrap().unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
