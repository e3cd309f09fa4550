//! The client side of the peer API. It handles outgoing traffic to other nodes: protocol messages,
//! block transfers, and heartbeats on the local network ([`lan`]).
//!
//! 1. Block transfers have their own thread, so that bulk data never delays the response to a
//!    probe of the failure detector.
//! 2. Every wait has a timeout: for the connection, for the response, and for each chunk of a body.
//! 3. Nothing from a peer is trusted: bodies are limited in size, the core validates JSON, and
//!    block bytes are verified against their hash.
//! 4. A peer counts as alive only if the peer itself responds. A response from a proxy, or from
//!    another server at the peer's address, does not count.
//! 5. Nodes connect over mutual TLS with their own keys (`connector`). A bootstrap node is called
//!    over plain HTTP.
//! 6. Pins, read barriers and the HTTP cache have a pool of connections each. Their number follows
//!    the load of the clients, so if a peer hangs, they could otherwise use up the connections that
//!    votes and probes need.
//! 7. A callback tests the direct path as it is now, so it uses neither a relay nor a pooled
//!    connection.

mod announcement;
mod clients;
mod combiner;
mod connector;
mod greeter;
pub mod lan;
pub mod names;
mod remote_block;
mod remote_reader;
pub mod reports;
mod shard_fetch;
mod shard_reader;
mod throttle;
mod transfers;

use std::fmt::Debug;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use actix_rt::net::ActixStream;
use actix_service::Service;
use actix_tls::connect::{ConnectError, ConnectInfo, Connection};
use awc::error::{PayloadError, SendRequestError};
use awc::http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderValue, UPGRADE};
use awc::http::{Method, StatusCode, Uri};
use awc::{Client, ClientRequest, Connector};
use bytes::Bytes;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{
    Answer, Decode as _, Encode as _, Envelope, Incompatible, Introduction, Join, Kind, MAX_BODY,
    Request, SMALL_CALL, VERSION, check_version,
};
use gossip_cdn_protocol::{BlobId, Member, NodeId, Version};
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
pub use self::remote_block::RemoteBlock;
pub use self::remote_reader::RemoteReader;
pub use self::transfers::{Pace, TransferWorker, Transfers, frame_head};
use crate::owner_calls::OwnerCall;
use crate::relays::Routes;

/// Largest status that a node may send, in bytes. A guess: it has some 5 KB, and more with every
/// peer that misbehaved.
const MAX_STATUS: usize = 1 << 20;
/// How long connecting may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection is kept: shorter than a server keeps it, because awc does not repeat
/// a request that meets a closing connection. A new one costs both ends half a millisecond, and 800
/// bytes.
const KEPT: Duration = Duration::from_secs(120);
/// How long a connection is used at most.
const USED: Duration = Duration::from_hours(1);
/// Most connections in use at once, to all nodes together. A connection is in use until the body of
/// its answer is read, so a few slow nodes could use up awc's default of 100.
const MOST: usize = 256;
/// The same for pins, and for read barriers. A peer that hangs holds one for each upload, or for
/// each round of reads, until its calls time out. A guess: four times the usual limit of uploads.
const MOST_FOR_CLIENTS: usize = 1024;

/// Calls other nodes.
#[derive(Clone)]
pub struct Peers {
    nodes: Rc<Clients>,
    pins: Rc<Clients>,
    barriers: Rc<Clients>,
    homes: Rc<Clients>,
    callbacks: Rc<Clients>,
    bootstraps: Client,
}

impl Peers {
    /// Call and use this on a thread with a local task set: an arbiter.
    pub fn new(own: &OwnKey, routes: Routes) -> Self {
        // A cached download keeps its connection for as long as its client reads, so only the
        // clients bound their number.
        let limits = [
            MOST,
            MOST_FOR_CLIENTS,
            MOST_FOR_CLIENTS,
            usize::from(u16::MAX),
        ];
        let [nodes, pins, barriers, homes] =
            limits.map(|most| Clients::new(own, routes.clone(), most));
        let callbacks = Clients::new(own, Routes::default(), MOST);
        Self {
            nodes,
            pins,
            barriers,
            homes,
            callbacks,
            bootstraps: built(Connector::new(), MOST),
        }
    }

    /// Posts a request to a node.
    pub fn call(
        &self,
        target: Target,
        request: Envelope<Request>,
    ) -> impl Future<Output = Result<Envelope<Answer>, CallError>> + use<> {
        let kind = request.body.kind();
        let clients = self.clients_for(kind);
        let http = clients.request(
            Method::POST,
            request.sender,
            &target,
            &["/gossip/", kind.name()].concat(),
        );
        let routes = clients.routes.clone();
        let begun = Instant::now();
        let json = Bytes::from(request.unnamed().encode());
        async move {
            let body = post(
                if kind == Kind::Callback {
                    http.force_close()
                } else {
                    http
                },
                json,
                kind.timeout(),
            )
            .await;
            if body == Err(CallError::Unreachable) {
                routes.on_unanswered(&target, begun);
            }
            let body = body?;
            kind.read_answer(&body)
                .map_err(|fault| CallError::Malformed(fault.to_string()))
        }
    }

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

    /// Registers with the bootstrap node at `address`.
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
            let body = post(
                client.post(format!("{address}/join")),
                json(&join)?,
                SMALL_CALL,
            )
            .await?;
            let answer: Envelope<Introduction> = serde_json::from_slice(&body)
                .map_err(|fault| CallError::Malformed(fault.to_string()))?;
            if answer.cluster != join.cluster {
                return Err(CallError::Refused(format!(
                    "it belongs to the cluster {:?}",
                    answer.cluster
                )));
            }
            Ok(answer.body)
        }
    }

    /// A client's request, addressed to another node. `Via` keeps that node from taking it for one
    /// of its own machine. `Expect` is left out: this node has answered it already, and awc refuses
    /// it for an empty body.
    pub fn passed_on(
        &self,
        from: NodeId,
        to: &Target,
        head: &actix_web::dev::RequestHead,
    ) -> ClientRequest {
        let url = url(
            from,
            to,
            head.uri
                .path_and_query()
                .map_or("/", |target| target.as_str()),
        );
        let mut request = self
            .nodes
            .to(to)
            .request_from(url, head)
            .no_decompress()
            .append_header(("via", "1.1 gossip-cdn"));
        request.headers_mut().remove(EXPECT);
        request
    }

    /// The request for a call to another node of the same owner. The caller adds the headers and
    /// the body.
    pub fn request(
        &self,
        method: Method,
        from: NodeId,
        to: &Target,
        call: OwnerCall,
    ) -> ClientRequest {
        self.homes
            .request(method, from, to, &call.path_and_query())
            .no_decompress()
    }

    /// Whether a node answers, and is neither about to stop nor catching up after its start.
    pub async fn is_running(&self, from: NodeId, to: &Target) -> bool {
        let request = self.nodes.request(Method::GET, from, to, "/readyz");
        let Ok(answer) = send(request, Bytes::new(), SMALL_CALL, MAX_STATUS).await else {
            return false;
        };
        let problem = serde_json::from_slice::<ReadinessProblem>(&answer.body);
        !problem.is_ok_and(|problem| {
            matches!(
                problem.state(),
                Unreadiness::Stopping | Unreadiness::CatchingUp
            )
        })
    }

    /// Asks a member for the newest version of a blob whose bytes it has.
    pub async fn surviving_version(
        &self,
        member: &Member,
        question: Envelope<BlobId>,
    ) -> Result<Option<Version>, CallError> {
        let request = self.nodes.request(
            Method::POST,
            question.sender,
            &member.target(),
            "/gossip/surviving",
        );
        let body = post(request, json(&question.unnamed())?, SMALL_CALL).await?;
        let version = Option::<Version>::decode(&body)
            .map_err(|error| CallError::Malformed(error.to_string()))?;
        version
            .iter()
            .try_for_each(|version| version.content.validate())
            .map_err(|error| CallError::Malformed(error.to_string()))?;
        Ok(version)
    }

    /// Sends so many bytes to a node, and receives them back.
    pub async fn echo(
        &self,
        head: &Envelope<()>,
        to: &Target,
        bytes: usize,
    ) -> Result<(), CallError> {
        let request = self
            .nodes
            .request(Method::POST, head.sender, to, "/gossip/echo");
        post(
            request,
            json(&head.saying("x".repeat(bytes)).unnamed())?,
            SMALL_CALL,
        )
        .await
        .map(drop)
    }

    /// The status of a node, in JSON; `None` if it does not send it in time, or it is too long.
    async fn status(&self, from: NodeId, to: &Target, time_limit: Duration) -> Option<Bytes> {
        let request = self.nodes.request(Method::GET, from, to, "/-/status");
        let answer = send(request, Bytes::new(), time_limit, MAX_STATUS)
            .await
            .ok()?;
        (answer.status == StatusCode::OK).then_some(answer.body)
    }
}

/// The status with which a node says that it has only shards of a block.
pub(crate) const ONLY_SHARDS: StatusCode = StatusCode::NO_CONTENT;

/// Posts a message and returns the body of a 200. See [`send`] for the time limit.
async fn post(
    request: ClientRequest,
    json: Bytes,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    // Otherwise awc names the encoding that it takes, in 27 bytes of each call.
    let url = request.get_uri().clone();
    let request = request.content_type("application/json").no_decompress();
    let Answered {
        status,
        content_type,
        body,
    } = send(request, json, time_limit, MAX_BODY).await?;
    if status == StatusCode::OK {
        return Ok(body);
    }
    let fault = fault_of(status, content_type.as_ref(), &body);
    tracing::debug!(%url, %status, "a request to another node was rejected: {fault:?}");
    Err(fault)
}

/// The key of the node with that store.
pub fn own_key(store: &Store) -> OwnKey {
    let store = store.clone();
    OwnKey::new(move || store.identity().secret)
}

/// The head of this node's messages.
pub fn head(store: &Store, cluster: &str) -> Envelope<()> {
    let Identity {
        id, incarnation, ..
    } = store.identity();
    Envelope {
        version: VERSION,
        cluster: cluster.to_owned(),
        sender: id,
        incarnation,
        body: (),
    }
}

/// The host in a base URL.
pub fn host_of(url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1;
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    Some(host.to_owned())
}

/// The timeout covers the wait for a free connection, connecting, sending, and the head of the
/// answer. awc has none for the body, so the callers limit that themselves. awc would follow
/// redirects, but a redirect is no answer of a node.
fn built<S, T>(connector: Connector<S>, most: usize) -> Client
where
    S: Service<ConnectInfo<Uri>, Response = Connection<Uri, T>, Error = ConnectError>
        + Clone
        + 'static,
    T: ActixStream + Debug + 'static,
{
    let connector = connector
        .timeout(CONNECT_TIMEOUT)
        .conn_keep_alive(KEPT)
        .conn_lifetime(USED)
        .limit(most);
    Client::builder()
        .connector(connector)
        .disable_redirects()
        .no_default_headers()
        .timeout(SMALL_CALL)
        .finish()
}

/// The answer of the other end.
struct Answered {
    status: StatusCode,
    content_type: Option<HeaderValue>,
    body: Bytes,
}

/// Sends a request and reads its answer, whose body has at most `most` bytes. If a refusal has an
/// unreadable body, its status is enough.
///
/// The time limit grows with the length of both bodies. Otherwise a large call over a slow link
/// would fail, be repeated, and never get through.
async fn send(
    request: ClientRequest,
    body: Bytes,
    time_limit: Duration,
    most: usize,
) -> Result<Answered, CallError> {
    let time_limit = time_limit + transfer_time(body.len());
    let deadline = Instant::now() + time_limit;
    let sent = timeout_at(deadline, request.timeout(time_limit).send_body(body))
        .await
        .map_err(|_| CallError::Unreachable)?;
    let mut answer = sent.map_err(|fault| {
        tracing::debug!("a request to another node got no response: {fault}");
        another_node(&fault).map_or(CallError::Unreachable, CallError::AnotherNode)
    })?;
    if let Some(error) = incompatibility(answer.status(), answer.headers().get(UPGRADE)) {
        return Err(CallError::Incompatible(error));
    }
    let status = answer.status();
    let content_type = answer.headers().get(CONTENT_TYPE).cloned();
    let length = answer
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0);
    let reading = timeout_at(
        deadline + transfer_time(most.min(length)),
        answer.body().limit(most),
    );
    let body = match reading.await.map_err(|_| CallError::Unreachable)? {
        Ok(body) => body,
        Err(_) if status != StatusCode::OK => Bytes::new(),
        Err(PayloadError::Overflow) => {
            return Err(CallError::Malformed(format!(
                "the response is larger than {most} bytes"
            )));
        }
        Err(fault) => {
            return Err(CallError::Malformed(format!(
                "the response was truncated: {fault}"
            )));
        }
    };
    Ok(Answered {
        status,
        content_type,
        body,
    })
}

/// How long so many bytes take on the slowest link that nodes work with.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1000 / transfers::SLOWEST)
}

/// The version of a node that refuses this node's version.
fn incompatibility(status: StatusCode, upgrade: Option<&HeaderValue>) -> Option<Incompatible> {
    let protocol = upgrade
        .filter(|_| status == StatusCode::UPGRADE_REQUIRED)?
        .to_str()
        .ok()?;
    check_version(protocol.strip_prefix("gossip-cdn/")?.parse().ok()?).err()
}

/// The node that has answered in place of the expected one, if that is the fault.
fn another_node(fault: &SendRequestError) -> Option<NodeId> {
    let SendRequestError::Connect(awc::error::ConnectError::Io(fault)) = fault else {
        return None;
    };
    fault
        .get_ref()?
        .downcast_ref()
        .map(|AnotherNode(found)| *found)
}

fn json(body: &impl Serialize) -> Result<Bytes, CallError> {
    serde_json::to_vec(body)
        .map(Bytes::from)
        .map_err(|fault| CallError::Malformed(fault.to_string()))
}

/// The problems with which a node or a bootstrap node refuses a message, without the common start
/// of their types.
const REFUSALS: [&str; 10] = [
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

/// The fault that an answer with another status than 200 means.
fn fault_of(status: StatusCode, content_type: Option<&HeaderValue>, body: &[u8]) -> CallError {
    if status == StatusCode::TOO_MANY_REQUESTS || status == StatusCode::SERVICE_UNAVAILABLE {
        return CallError::Busy;
    }
    #[derive(Deserialize)]
    struct Refusal {
        r#type: String,
        #[serde(default)]
        detail: String,
    }
    let is_problem = content_type
        .is_some_and(|value| value.as_bytes().starts_with(problem::MEDIA_TYPE.as_bytes()));
    let refusal = serde_json::from_slice::<Refusal>(body)
        .ok()
        .filter(|_| is_problem);
    match refusal
        .as_ref()
        .and_then(|refusal| refusal.r#type.strip_prefix("urn:gossip-cdn:problem:"))
    {
        Some(kind) if REFUSALS.contains(&kind) => {
            let detail = refusal.as_ref().map_or("", |refusal| &refusal.detail);
            CallError::Refused(format!(
                "{}: {}",
                status.as_u16(),
                detail.chars().take(200).collect::<String>()
            ))
        }
        // Another server, a proxy, or a node that does not know the route.
        Some(_) | None => CallError::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use actix_service::ServiceFactory;
    use actix_web::body::MessageBody;
    use actix_web::dev::{ServiceRequest, ServiceResponse};
    use actix_web::{App, HttpRequest, HttpResponse, web};
    use gossip_cdn_protocol::ContentHash;
    use gossip_cdn_protocol::wire::{Holds, MembersRequest, PinRequest, VERSION};
    use gossip_cdn_server::serve;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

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
        actix_web::rt::spawn(serve::serve(listener, settings, app, |_, _| ()).unwrap());
        address
    }

    /// A server that answers `/{status}/gossip/...` with that status, after a while if the status
    /// is 200. Returns its base URL.
    pub(super) fn server() -> String {
        let answer = async |request: HttpRequest| {
            let status: u16 = request.match_info().query("status").parse().unwrap();
            if status == 200 {
                tokio::time::sleep(SMALL_CALL + Duration::from_secs(1)).await;
            }
            HttpResponse::build(StatusCode::from_u16(status).unwrap())
                .body("what another server says")
        };
        serve(move || App::new().route("/{status}/gossip/{kind}", web::post().to(answer)))
    }

    fn anybody(address: String) -> Target {
        Target::new(None, address)
    }

    fn message(body: Request) -> Envelope<Request> {
        Envelope {
            version: VERSION,
            cluster: "test".into(),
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
        let server = server();
        let peers = Peers::new(&own(), Routes::default());
        for (status, fault) in [
            (404, CallError::Unreachable),
            (502, CallError::Unreachable),
            (500, CallError::Unreachable),
            (301, CallError::Unreachable),
            (204, CallError::Unreachable),
            (429, CallError::Busy),
            (503, CallError::Busy),
        ] {
            assert_eq!(
                peers
                    .call(anybody(format!("{server}/{status}")), members())
                    .await,
                Err(fault),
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
        let server = server();
        let peers = Peers::new(&own(), Routes::default());
        let call = async |id: NodeId| {
            peers
                .call(Target::new(Some(id), format!("{server}/503")), members())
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
            (Some(server()), CallError::Busy),
            (None, CallError::Unreachable),
        ] {
            let routes = Routes::default();
            routes.replace(
                members().sender,
                [(served(), vec![relay(target).await], true)].into_iter(),
            );
            let hidden = Target::new(Some(served()), "http://127.0.0.1:1/503".into());
            assert_eq!(
                Peers::new(&own(), routes).call(hidden, members()).await,
                Err(error)
            );
        }
    }

    #[actix_web::test]
    async fn a_bulk_call_may_take_longer_than_a_small_one() {
        let server = server();
        let peers = Peers::new(&own(), Routes::default());
        let small = message(Request::Holds(Holds {
            list: None,
            hash: ContentHash([1; 32]),
        }));
        let calls =
            [small, members()].map(|request| peers.call(anybody(format!("{server}/200")), request));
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
        let server = server();
        let peers = Peers::new(&own(), Routes::default());
        // This peer never accepts a connection, so no handshake ends.
        let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let pin = || {
            message(Request::Pin(PinRequest {
                log: uuid::Uuid::nil(),
                pins: vec![],
                enclosed: vec![],
            }))
        };
        let target = anybody(format!("http://{}", hung.local_addr().unwrap()));
        let mut pins: Vec<_> = (0..MOST)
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
            peers.call(anybody(format!("{server}/503")), small).await,
            Err(CallError::Busy)
        );
    }

    #[test]
    fn a_refusal_is_a_problem_of_ours_and_nothing_else() {
        let problem = HeaderValue::from_static("application/problem+json");
        let body = |kind: &str| {
            format!(r#"{{"type":"urn:gossip-cdn:problem:{kind}","title":"t","status":409,"detail":"why"}}"#).into_bytes()
        };
        for kind in REFUSALS {
            let fault = fault_of(StatusCode::CONFLICT, Some(&problem), &body(kind));
            assert_eq!(fault, CallError::Refused("409: why".into()));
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
                fault_of(StatusCode::NOT_FOUND, kind, &body),
                CallError::Unreachable
            );
        }
    }
}
