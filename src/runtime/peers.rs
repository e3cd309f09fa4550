//! The client side of the peer API. It handles outgoing traffic to other nodes: protocol messages,
//! block transfers, and heartbeats on the local network ([`lan`]).
//!
//! 1. Block transfers have their own threads, so that bulk data never delays the response to a
//!    probe of the failure detector.
//! 2. Every wait has a timeout: for the connection, for the response, and for each chunk of a body.
//! 3. Nothing from a peer is trusted: bodies are limited in size, the core validates JSON, and
//!    block bytes are verified against their hash.
//! 4. A peer counts as alive only if the peer itself responds. A response from a proxy, or from
//!    another server at the peer's address, does not count.
//! 5. Nodes connect over mutual TLS with their own keys (`connector`). A bootstrap node is called
//!    over plain HTTP.
//! 6. Pushes, read barriers and the HTTP cache have a pool of connections each. Their number
//!    follows the load of the clients, so if a peer hangs, they could otherwise use up the
//!    connections that votes and probes need.
//! 7. A callback tests the direct path as it is now, so it uses neither a relay nor a pooled
//!    connection.

pub mod address_book;
mod announcement;
mod clients;
mod combiner;
mod connector;
mod greeter;
pub mod lan;
pub mod names;
mod push;
mod remote_block;
mod remote_reader;
pub mod reports;
mod shard_fetch;
mod shard_reader;
mod throttle;
mod transfers;

use std::fmt::Display;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use awc::error::{PayloadError, SendRequestError};
use awc::http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderValue, UPGRADE};
use awc::http::{Method, StatusCode, Uri};
use awc::{Client, ClientRequest, ClientResponse};
use bytes::Bytes;
use futures_util::Stream;
use gossip_cdn_platform::http::{ClientSettings, Connector};
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_platform::url::BaseUrl;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{
    Answer, Decode as _, Encode as _, Envelope, Incompatible, Introduction, Join, Kind, MAX_BODY,
    Request, SMALL_CALL, TrashAnswer, TrashRequest, VERSION, check_version,
};
use gossip_cdn_protocol::{Member, NodeId};
use gossip_cdn_schema::status::readiness::{ReadinessProblem, Unreadiness};
use gossip_cdn_server::problem;
use gossip_cdn_store::{Identity, Store};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

pub use self::announcement::{Announcement, MAX_ANNOUNCED};
use self::clients::Clients;
pub use self::combiner::Combiner;
pub(crate) use self::connector::Dialer;
use self::connector::{AnotherNode, url};
pub use self::greeter::Greeter;
pub use self::push::Push;
pub(crate) use self::push::WITH_BYTES;
pub use self::remote_block::RemoteBlock;
pub use self::remote_reader::{ReadAheadBudget, RemoteReader};
pub use self::transfers::{Pace, TransferWorker, Transfers, frame_head};
use crate::owner_calls::{JobQuestion, OwnerCall};
use crate::relays::Routes;

/// Largest status that a node may send, in bytes. A guess: it has some 5 KB, and more with every
/// peer that misbehaved.
const MAX_STATUS: usize = 1 << 20;
/// How long connecting may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection is kept: shorter than a server keeps it, because awc does not repeat
/// a request that meets a closing connection. A new one costs both ends half a millisecond, and 800
/// bytes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a connection is used at most.
const CONNECTION_LIFETIME: Duration = Duration::from_hours(1);
/// Most connections in use at once, to all nodes together. A connection is in use until the body of
/// its answer is read, so a few slow nodes could use up awc's default of 100.
const MAX_CONNECTIONS: usize = 256;
/// Most connections in use for pins, and as many for read barriers. A peer that hangs holds one for
/// each upload, or for each round of reads, until its calls time out. A guess: four times the usual
/// limit of uploads.
const MAX_CLIENT_CONNECTIONS: usize = 1024;
/// Most connections in use for the calls between the nodes of one owner; in effect no limit. A
/// cached download keeps its connection for as long as its client reads, so only the clients bound
/// their number.
const MAX_OWNER_CONNECTIONS: usize = u16::MAX as usize;
/// Most characters of a peer's explanation of a refusal that are kept.
const MAX_DETAIL_CHARS: usize = 200;

/// Calls other nodes.
#[derive(Clone)]
pub struct Peers {
    /// For all calls that have no pool of their own.
    nodes: Rc<Clients>,
    pins: Rc<Clients>,
    barriers: Rc<Clients>,
    owner_calls: Rc<Clients>,
    callbacks: Rc<Clients>,
    bootstraps: Client,
}

impl Peers {
    /// Creates the connection pools of the node with the key `own`. They must be created and used
    /// on a thread with a local task set, such as an `EventLoop`.
    pub fn new(own: &OwnKey, routes: Routes) -> Self {
        Self {
            nodes: Clients::new(own, routes.clone(), MAX_CONNECTIONS),
            pins: Clients::new(own, routes.clone(), MAX_CLIENT_CONNECTIONS),
            barriers: Clients::new(own, routes.clone(), MAX_CLIENT_CONNECTIONS),
            owner_calls: Clients::new(own, routes.clone(), MAX_OWNER_CONNECTIONS),
            // A callback tests the direct path, so it must not know of any relay.
            callbacks: Clients::new(own, routes.without_relays(), MAX_CONNECTIONS),
            bootstraps: build_client(Connector::default(), MAX_CONNECTIONS),
        }
    }

    /// Posts a request of the protocol core to a node, and returns its answer.
    pub fn call(
        &self,
        target: Target,
        request: Envelope<Request>,
    ) -> impl Future<Output = Result<Envelope<Answer>, CallError>> + use<> {
        let kind = request.body.kind();
        let clients = self.clients_for(kind);
        let path = ["/gossip/", kind.name()].concat();
        let mut http_request = clients.request(Method::POST, request.sender, &target, &path);
        if kind == Kind::Callback {
            // Each callback tests whether a new connection gets through.
            http_request = http_request.force_close();
        }

        let routes = clients.routes.clone();
        let begun = Instant::now();
        let json = Bytes::from(request.unnamed().encode());
        async move {
            let result = post(http_request, json, kind.timeout()).await;
            if result == Err(CallError::Unreachable) {
                // If the node has relays, later calls try a new connection.
                routes.on_unanswered(&target, begun);
            }
            kind.read_answer(&result?).map_err(malformed)
        }
    }

    /// Makes a call with the bytes of a few small blocks, and returns its answer.
    pub fn push(
        &self,
        push: Push,
    ) -> impl Future<Output = Result<Envelope<Answer>, CallError>> + use<> {
        push.send(Rc::clone(&self.pins))
    }

    /// Returns the connection pool for calls of that `kind`.
    fn clients_for(&self, kind: Kind) -> &Clients {
        if kind == Kind::Pin {
            &self.pins
        } else if kind == Kind::Barrier {
            &self.barriers
        } else if kind == Kind::Callback {
            &self.callbacks
        } else {
            &self.nodes
        }
    }

    /// Registers with the bootstrap node at `address`, and returns its introduction of other nodes.
    pub fn join(
        &self,
        address: String,
        join: Envelope<Join>,
    ) -> impl Future<Output = Result<Introduction, CallError>> + use<> {
        let client = self.bootstraps.clone();
        let is_cut_off = self.nodes.routes.uplink.is_cut();
        async move {
            if is_cut_off {
                return Err(CallError::Unreachable);
            }
            let request = client.post(format!("{address}/join"));
            let body = post(request, json(&join)?, SMALL_CALL).await?;

            let answer: Envelope<Introduction> =
                serde_json::from_slice(&body).map_err(malformed)?;
            if answer.cluster != join.cluster {
                let reason = format!("it belongs to the cluster {:?}", answer.cluster);
                return Err(CallError::Refused(reason));
            }
            Ok(answer.body)
        }
    }

    /// Builds the request that forwards a client's request with that `head` from this node to
    /// another one. The caller adds the body.
    pub fn forwarded_request(
        &self,
        from: NodeId,
        to: &Target,
        head: &actix_web::dev::RequestHead,
    ) -> ClientRequest {
        let path_and_query = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = self
            .nodes
            .client_for(to)
            .request_from(url(from, to, path_and_query), head)
            .no_decompress()
            // With `Via`, the other node does not take this for a request from its own machine.
            .append_header(("via", "1.1 gossip-cdn"));
        // This node has already answered `Expect`, and awc refuses that header for an empty body.
        request.headers_mut().remove(EXPECT);
        request
    }

    /// Builds the request for a `call` to another node of the same owner. The caller adds the
    /// headers and the body.
    pub fn request(
        &self,
        method: Method,
        from: NodeId,
        to: &Target,
        call: OwnerCall,
    ) -> ClientRequest {
        self.owner_calls
            .request(method, from, to, &call.path_and_query())
            .no_decompress()
    }

    /// Returns whether the node `to` answers, and is neither about to stop nor catching up after
    /// its start.
    pub async fn is_running(&self, from: NodeId, to: &Target) -> bool {
        let request = self.nodes.request(Method::GET, from, to, "/readyz");
        let Ok(response) = send(request, Bytes::new(), SMALL_CALL, MAX_STATUS).await else {
            return false;
        };
        let Ok(problem) = serde_json::from_slice::<ReadinessProblem>(&response.body) else {
            // The node reports no problem.
            return true;
        };
        !matches!(
            problem.state(),
            Unreadiness::Stopping | Unreadiness::CatchingUp
        )
    }

    /// Returns whether the node `to` answers that it is able to do `job`.
    pub async fn is_able_to(&self, from: NodeId, to: &Target, job: &str) -> bool {
        let request = self.request(Method::POST, from, to, OwnerCall::Job);
        let question = JobQuestion {
            job: job.to_owned(),
        };
        let response = request.timeout(SMALL_CALL).send_json(&question).await;
        response.is_ok_and(|response| response.status() == StatusCode::NO_CONTENT)
    }

    /// Asks `member` a question about its trash, and validates the entries in its answer.
    pub async fn ask_about_trash(
        &self,
        member: &Member,
        question: Envelope<TrashRequest>,
    ) -> Result<TrashAnswer, CallError> {
        let request = self.nodes.request(
            Method::POST,
            question.sender,
            &member.target(),
            "/gossip/trash",
        );
        let body = post(request, json(&question.unnamed())?, 3 * SMALL_CALL).await?;

        let answer = TrashAnswer::decode(&body).map_err(malformed)?;
        for entry in &answer.entries {
            entry.version.content.validate().map_err(malformed)?;
            entry.version.content.fits(entry.blob).map_err(malformed)?;
        }
        Ok(answer)
    }

    /// Sends a text of so many `bytes` to a node, and receives it back. This tests whether large
    /// packets pass in both directions.
    pub async fn echo(
        &self,
        head: &Envelope<()>,
        to: &Target,
        bytes: usize,
    ) -> Result<(), CallError> {
        let request = self
            .nodes
            .request(Method::POST, head.sender, to, "/gossip/echo");
        let message = head.saying("x".repeat(bytes)).unnamed();
        post(request, json(&message)?, SMALL_CALL).await?;
        Ok(())
    }

    /// Returns whether the node `from`, which is this one, can open a new connection to the node
    /// `to`. The connection is closed again.
    pub async fn can_connect(&self, from: NodeId, to: &Target) -> bool {
        let Ok(url) = url(from, to, "/").parse() else {
            return false;
        };
        let connecting = self.nodes.dialer.connect(&url);
        let result = timeout_at(Instant::now() + CONNECT_TIMEOUT, connecting).await;
        matches!(result, Ok(Ok(_)))
    }

    /// Fetches the status of the node `to`, as JSON. Returns `None` if it does not arrive in time,
    /// or is too long.
    async fn status(&self, from: NodeId, to: &Target, time_limit: Duration) -> Option<Bytes> {
        let request = self.nodes.request(Method::GET, from, to, "/-/status");
        match send(request, Bytes::new(), time_limit, MAX_STATUS).await {
            Ok(response) if response.status == StatusCode::OK => Some(response.body),
            Ok(_) | Err(_) => None,
        }
    }
}

/// The status with which a node says that it has only shards of a block.
pub(crate) const ONLY_SHARDS: StatusCode = StatusCode::NO_CONTENT;

/// Posts a JSON message, and returns the body of the response. Any status other than 200 is an
/// error. See [`send`] for the time limit.
async fn post(
    request: ClientRequest,
    json: Bytes,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    let url = request.get_uri().clone();
    // Without `no_decompress`, awc would add an `Accept-Encoding` of 27 bytes to each call.
    let request = request.content_type("application/json").no_decompress();
    body_of(&url, send(request, json, time_limit, MAX_BODY).await?)
}

/// Returns the body of the `response` from `url`, or the error that its status stands for.
fn body_of(url: &Uri, response: Response) -> Result<Bytes, CallError> {
    let status = response.status;
    if status == StatusCode::OK {
        return Ok(response.body);
    }
    let error = call_error_of(status, response.content_type.as_ref(), &response.body);
    tracing::debug!(%url, %status, "a request to another node was rejected: {error:?}");
    Err(error)
}

/// Returns the TLS key of the node with that `store`. It follows the store if the node takes a new
/// key.
pub fn own_key(store: &Store) -> OwnKey {
    let store = store.clone();
    OwnKey::new(move || store.identity().secret)
}

/// Returns an empty envelope with this node's id, incarnation and cluster, from which its messages
/// are made.
pub fn head(store: &Store, cluster: &str) -> Envelope<()> {
    let Identity {
        id, incarnation, ..
    } = store.identity();
    Envelope {
        version: VERSION,
        cluster: cluster.to_owned(),
        network: None,
        sender: id,
        incarnation,
        body: (),
    }
}

/// Returns the host in a base URL, without its port.
pub fn host_of(url: &str) -> Option<String> {
    Some(BaseUrl::of(url)?.host().to_owned())
}

/// Builds an HTTP client that uses at most `max_connections` at once. It follows no redirects,
/// because nodes send none.
///
/// Its timeout covers the wait for a free connection, connecting, sending, and the head of the
/// response. Callers must limit the time for the body themselves.
fn build_client(connector: Connector, max_connections: usize) -> Client {
    let settings = ClientSettings {
        connector,
        tls: None,
        connect_timeout: CONNECT_TIMEOUT,
        response_timeout: Some(SMALL_CALL),
        idle_timeout: IDLE_TIMEOUT,
        connection_lifetime: CONNECTION_LIFETIME,
        max_connections,
        user_agent: None,
    };
    settings.build()
}

/// An HTTP response whose body has been read.
struct Response {
    status: StatusCode,
    content_type: Option<HeaderValue>,
    body: Bytes,
}

/// Sends a request, and reads a response whose body has at most `max_length` bytes.
///
/// The time limit grows with the length of both bodies. Otherwise a large call over a slow link
/// would fail, be repeated, and never get through.
async fn send(
    request: ClientRequest,
    body: Bytes,
    time_limit: Duration,
    max_length: usize,
) -> Result<Response, CallError> {
    let time_limit = time_limit + transfer_time(body.len());
    let deadline = Instant::now() + time_limit;
    let response = timeout_at(deadline, request.timeout(time_limit).send_body(body))
        .await
        .map_err(|_| CallError::Unreachable)?
        .map_err(|error| on_send_error(&error))?;
    read_response(response, deadline, max_length).await
}

/// Reads the body of a response, which may have at most `max_length` bytes. The `deadline` is
/// extended by the time that the announced length needs on a slow link.
async fn read_response(
    mut response: ClientResponse<impl Stream<Item = Result<Bytes, PayloadError>>>,
    deadline: Instant,
    max_length: usize,
) -> Result<Response, CallError> {
    let status = response.status();
    if let Some(error) = incompatibility(status, response.headers().get(UPGRADE)) {
        return Err(CallError::Incompatible(error));
    }
    let content_type = response.headers().get(CONTENT_TYPE).cloned();
    let announced_length = response
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0);

    let deadline = deadline + transfer_time(max_length.min(announced_length));
    let result = timeout_at(deadline, response.body().limit(max_length))
        .await
        .map_err(|_| CallError::Unreachable)?;
    let body = match result {
        Ok(body) => body,
        // If a refusal has an unreadable body, its status is enough.
        Err(_) if status != StatusCode::OK => Bytes::new(),
        Err(PayloadError::Overflow) => {
            let reason = format!("the response is larger than {max_length} bytes");
            return Err(CallError::Malformed(reason));
        }
        Err(error) => {
            let reason = format!("the response was truncated: {error}");
            return Err(CallError::Malformed(reason));
        }
    };
    Ok(Response {
        status,
        content_type,
        body,
    })
}

/// Returns how long so many `bytes` take on the slowest link that nodes support.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1000 / transfers::SLOWEST)
}

/// Returns the mismatch of protocol versions if a response refuses this node's version. Such a
/// response has the status 426, and names the peer's version in its `upgrade` header.
fn incompatibility(status: StatusCode, upgrade: Option<&HeaderValue>) -> Option<Incompatible> {
    if status != StatusCode::UPGRADE_REQUIRED {
        return None;
    }
    let protocol = upgrade?.to_str().ok()?;
    let peer_version = protocol.strip_prefix("gossip-cdn/")?.parse().ok()?;
    check_version(peer_version).err()
}

/// Logs why a request got no response, and converts that error. The peer counts as unreachable,
/// unless the TLS handshake has shown that another node is at its address.
fn on_send_error(error: &SendRequestError) -> CallError {
    tracing::debug!("a request to another node got no response: {error}");
    if let SendRequestError::Connect(awc::error::ConnectError::Io(io_error)) = error
        && let Some(cause) = io_error.get_ref()
        && let Some(AnotherNode(id)) = cause.downcast_ref()
    {
        return CallError::AnotherNode(*id);
    }
    CallError::Unreachable
}

/// Encodes the body of a call.
fn json(body: &impl Serialize) -> Result<Bytes, CallError> {
    serde_json::to_vec(body).map(Bytes::from).map_err(malformed)
}

fn malformed(error: impl Display) -> CallError {
    CallError::Malformed(error.to_string())
}

/// The type of the problem with which a node refuses one of another open network.
pub(crate) const OTHER_NETWORK: &str = "other-network";

/// The types of the problems with which a node or a bootstrap node refuses a message, without their
/// common prefix.
const REFUSALS: [&str; 11] = [
    OTHER_NETWORK,
    "not-admitted",
    "other-cluster",
    "unknown-version",
    "malformed",
    "too-large",
    "unsupported-media-type",
    "body-stalled",
    // A bootstrap node's.
    "cluster",
    "version",
    "media-type",
];

/// Returns the error that a response with a status other than 200 stands for.
fn call_error_of(status: StatusCode, content_type: Option<&HeaderValue>, body: &[u8]) -> CallError {
    if status == StatusCode::TOO_MANY_REQUESTS || status == StatusCode::SERVICE_UNAVAILABLE {
        return CallError::Busy;
    }
    let Some((kind, detail)) = refusal_in(content_type, body) else {
        // This is another server, a proxy, or a node that does not know the route.
        return CallError::Unreachable;
    };
    if kind == OTHER_NETWORK {
        return CallError::OtherNetwork;
    }
    let detail: String = detail.chars().take(MAX_DETAIL_CHARS).collect();
    CallError::Refused(format!("{}: {detail}", status.as_u16()))
}

/// Returns the type of a response and its explanation, if it is one of the [`REFUSALS`].
fn refusal_in(content_type: Option<&HeaderValue>, body: &[u8]) -> Option<(&'static str, String)> {
    #[derive(Deserialize)]
    struct Refusal {
        r#type: String,
        #[serde(default)]
        detail: String,
    }

    let media_type = content_type?.as_bytes();
    if !media_type.starts_with(problem::MEDIA_TYPE.as_bytes()) {
        return None;
    }
    let refusal: Refusal = serde_json::from_slice(body).ok()?;
    let kind = refusal.r#type.strip_prefix("urn:gossip-cdn:problem:")?;
    let kind = REFUSALS.into_iter().find(|known| *known == kind)?;
    Some((kind, refusal.detail))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use actix_service::ServiceFactory;
    use actix_web::body::MessageBody;
    use actix_web::dev::{ServiceRequest, ServiceResponse};
    use actix_web::{App, HttpResponse, web};
    use gossip_cdn_protocol::ContentHash;
    use gossip_cdn_protocol::wire::{Holds, MembersRequest, PinRequest, VERSION};
    use gossip_cdn_server::serve;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::relays::routes::HiddenMember;

    /// The key of the node that calls.
    pub(super) fn own() -> OwnKey {
        OwnKey::new(|| [1; 32])
    }

    /// The node as which [`serve`] answers.
    pub(super) fn served() -> NodeId {
        NodeId::from_public_key(&OwnKey::new(|| [2; 32]).public().unwrap().0)
    }

    /// Serves an application as the node with the seed `[2; 32]`. Returns its base URL.
    pub(super) fn serve<T, B>(app: impl Fn() -> App<T> + Send + Sync + 'static) -> String
    where
        T: ServiceFactory<
                ServiceRequest,
                Config = (),
                Response = ServiceResponse<B>,
                Error = actix_web::Error,
                InitError = (),
            > + 'static,
        B: MessageBody<Error = Box<dyn std::error::Error>> + 'static,
    {
        let listener = serve::listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let key = Arc::new(OwnKey::new(|| [2; 32]).server());
        let tls: serve::ChooseTls = Arc::new(move |_, _| Some(Arc::clone(&key)));
        let settings = serve::Settings {
            workers: Some(1),
            drain: Duration::ZERO,
            tls: Some(tls),
            ..serve::Settings::default()
        };
        serve::serve(vec![listener], settings, app, |_, _| ()).unwrap();
        address
    }

    /// A server that answers `/gossip/...` with that status, after a while if the status is 200.
    /// Returns its base URL.
    pub(super) fn server(status: u16) -> String {
        let answer = move || async move {
            if status == 200 {
                tokio::time::sleep(SMALL_CALL + Duration::from_secs(1)).await;
            }
            HttpResponse::build(StatusCode::from_u16(status).unwrap())
                .body("what another server says")
        };
        serve(move || App::new().route("/gossip/{kind}", web::post().to(answer)))
    }

    fn anybody(address: String) -> Target {
        Target::new(None, address)
    }

    fn message(body: Request) -> Envelope<Request> {
        Envelope {
            version: VERSION,
            cluster: "test".into(),
            network: None,
            sender: NodeId::from_public_key(&[1; 32]),
            incarnation: 1,
            body,
        }
    }

    fn members() -> Envelope<Request> {
        message(Request::Members(MembersRequest {
            members: vec![],
            full: false,
        }))
    }

    #[actix_web::test]
    async fn only_a_node_that_speaks_gives_a_sign_of_life() {
        let peers = Peers::new(&own(), Routes::default());
        for (status, error) in [
            (404, CallError::Unreachable),
            (502, CallError::Unreachable),
            (500, CallError::Unreachable),
            (301, CallError::Unreachable),
            (204, CallError::Unreachable),
            (429, CallError::Busy),
            (503, CallError::Busy),
        ] {
            assert_eq!(
                peers.call(anybody(server(status)), members()).await,
                Err(error),
                "{status}"
            );
        }
        assert_eq!(
            peers
                .call(anybody("http://127.0.0.1:1".into()), members())
                .await,
            Err(CallError::Unreachable)
        );
    }

    #[actix_web::test]
    async fn a_call_reaches_the_node_that_it_is_for_or_nobody() {
        let server = server(503);
        let peers = Peers::new(&own(), Routes::default());
        let call = async |id: NodeId| {
            peers
                .call(Target::new(Some(id), server.clone()), members())
                .await
        };
        assert_eq!(call(served()).await, Err(CallError::Busy));
        assert_eq!(
            call(NodeId::from_public_key(&[3; 32])).await,
            Err(CallError::AnotherNode(served()))
        );
    }

    /// A relay for one caller. It joins the caller to the node at `target`, or else answers in that
    /// node's place.
    async fn relay(target: Option<String>) -> Target {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let key = OwnKey::new(|| [3; 32]);
        let relay = Target::new(
            Some(NodeId::from_public_key(&key.public().unwrap().0)),
            format!("http://{}", listener.local_addr().unwrap()),
        );
        actix_web::rt::spawn(async move {
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(key.server()));
            let mut caller = acceptor.accept(listener.accept().await?.0).await?;
            caller.read_exact(&mut [0; 17]).await?;
            caller.write_u8(1).await?;
            let mut caller = caller.into_inner().0;
            let Some(target) = target else {
                return acceptor
                    .accept(caller)
                    .await?
                    .write_all(b"HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n")
                    .await;
            };
            #[expect(clippy::disallowed_methods, reason = "this test uses real sockets")]
            let mut target =
                tokio::net::TcpStream::connect(target.trim_start_matches("http://")).await?;
            tokio::io::copy_bidirectional(&mut caller, &mut target)
                .await
                .map(drop)
        });
        relay
    }

    #[actix_web::test]
    async fn a_relay_can_lead_to_a_node_but_cannot_answer_for_it() {
        for (target, error) in [
            (Some(server(503)), CallError::Busy),
            (None, CallError::Unreachable),
        ] {
            let routes = Routes::default();
            routes.replace(
                members().sender,
                [HiddenMember {
                    key: served(),
                    relays: vec![relay(target).await],
                    has_trusted_relay: true,
                }],
            );
            let hidden = Target::new(Some(served()), "http://127.0.0.1:1".into());
            assert_eq!(
                Peers::new(&own(), routes).call(hidden, members()).await,
                Err(error)
            );
        }
    }

    #[actix_web::test]
    async fn a_bulk_call_may_take_longer_than_a_small_one() {
        let server = server(200);
        let peers = Peers::new(&own(), Routes::default());
        let small = message(Request::Holds(Holds {
            list: None,
            hash: ContentHash([1; 32]),
        }));
        let calls = [small, members()].map(|request| peers.call(anybody(server.clone()), request));
        let [small, bulk] = futures_util::future::join_all(calls)
            .await
            .try_into()
            .unwrap();
        assert_eq!(small, Err(CallError::Unreachable));
        // An answer came, though it is no message.
        assert!(matches!(bulk, Err(CallError::Malformed(_))), "{bulk:?}");
    }

    #[actix_web::test]
    async fn pins_that_hang_leave_connections_for_other_calls() {
        let server = server(503);
        let peers = Peers::new(&own(), Routes::default());
        // This peer never accepts a connection, so no handshake ends.
        let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let pin = || {
            message(Request::Pin(PinRequest {
                log: uuid::Uuid::nil(),
                pins: vec![],
            }))
        };
        let target = anybody(format!("http://{}", hung.local_addr().unwrap()));
        let mut pins: Vec<_> = (0..MAX_CONNECTIONS)
            .map(|_| {
                Box::pin(tokio::task::unconstrained(
                    peers.call(target.clone(), pin()),
                ))
            })
            .collect();
        assert!(
            pins.iter_mut()
                .all(|pin| futures_util::FutureExt::now_or_never(pin).is_none())
        );
        // The pins are not polled any more, so they keep their connections.
        let small = message(Request::Holds(Holds {
            list: None,
            hash: ContentHash([1; 32]),
        }));
        assert_eq!(
            peers.call(anybody(server), small).await,
            Err(CallError::Busy)
        );
    }

    #[test]
    fn a_refusal_is_a_problem_of_ours_and_nothing_else() {
        let problem = HeaderValue::from_static("application/problem+json");
        let body = |kind: &str| {
            let fields = r#""title":"t","status":409,"detail":"why""#;
            format!(r#"{{"type":"urn:gossip-cdn:problem:{kind}",{fields}}}"#).into_bytes()
        };
        for kind in REFUSALS {
            let error = call_error_of(StatusCode::CONFLICT, Some(&problem), &body(kind));
            let expected = match kind {
                OTHER_NETWORK => CallError::OtherNetwork,
                _ => CallError::Refused("409: why".into()),
            };
            assert_eq!(error, expected);
        }
        let text = HeaderValue::from_static("text/html");
        for (kind, body) in [
            (Some(&problem), body("not-found")),
            (Some(&problem), br#"{"type":"about:blank"}"#.to_vec()),
            (Some(&problem), b"junk".to_vec()),
            (Some(&text), body("malformed")),
            (None, body("malformed")),
        ] {
            assert_eq!(
                call_error_of(StatusCode::NOT_FOUND, kind, &body),
                CallError::Unreachable
            );
        }
    }
}
