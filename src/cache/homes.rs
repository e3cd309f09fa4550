//! Makes all nodes one cache: each URL has a *home* among the nodes of the owner, and only the home asks the origin.
//!
//! 1. The home is the first live node by rendezvous hashing of the URL's key.
//! 2. A home never asks another node, so requests cannot circle, even while the nodes disagree about who is alive.
//! 3. A home that refuses, fails or becomes suspect is passed over. In the end a node asks the origin itself.
//! 4. A node answers only nodes of its own owner, and only for a name for which it has the same origin.

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use actix_web::http::header::{HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::serve::Departure;
use tokio::time::{sleep, timeout};

use crate::Worker;
use crate::departures::unless_departed;
use crate::id::Id;
use crate::origins::PublicUrl;
use crate::request::{Message, Request, Sender};
use crate::rules::forwarding::{self, BETWEEN_NODES};
use crate::status::CacheError;
use crate::upstream::{Response, SILENCE};

/// How many homes are tried.
const MAX_HOMES: usize = 2;
/// How long a home may take to learn the purges that its caller knows.
const CATCH_UP: Duration = Duration::from_millis(200);
/// How long a home may take to drop a URL.
const INVALIDATION: Duration = Duration::from_secs(2);
/// How often a node that waits for a home checks that it is alive.
const LOOK: Duration = Duration::from_millis(250);

/// Stands for the port of a URL that has none, in the description of a request.
const NO_PORT: &str = "-";
/// The values of [`BETWEEN_NODES`] in a response: it is the origin's; it cannot be shared; the origin is silent.
const ANSWERED: &str = "answered";
const NOT_SHARED: &str = "not-shared";
const TIMEOUT: &str = "timeout";

impl Request {
    /// Gets the URL with those headers from its home. `None` if this node has to ask the origin itself.
    pub(crate) async fn ask_home(&self, headers: &HeaderMap) -> Option<Result<Response, CacheError>> {
        for (id, home) in self.homes(self.key).await {
            let suspected = async {
                loop {
                    sleep(LOOK).await;
                    if self.homes(self.key).await.iter().all(|(other, _)| *other != id) {
                        break;
                    }
                }
            };
            let answer = tokio::select! {
                answer = self.call(&home, Method::GET, &self.url, headers) => answer,
                () = suspected => None,
            };
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Drops the URL here and at its home, for both schemes.
    pub(crate) async fn invalidate(&self) {
        let invalidate = async |is_https| {
            let url = PublicUrl { is_https, ..self.url.clone() };
            let key = self.origin.key(&url);
            // The home comes first, or this node could fetch the old response from it again.
            if let Some((_, home)) = self.homes(key).await.first() {
                timeout(INVALIDATION, self.call(home, Method::DELETE, &url, &HeaderMap::new())).await.ok();
            }
            self.cache().invalidate(key).await;
        };
        tokio::join!(invalidate(false), invalidate(true));
    }

    /// The live nodes that rank before this one for a key.
    async fn homes(&self, key: Id) -> Vec<(NodeId, Target)> {
        let service = &self.worker.service;
        if self.sender == Sender::Node || service.is_alone() {
            return Vec::new();
        }
        let score = |id: NodeId| Id::of([key.bytes(), id.0.into_bytes()]);
        let (own, members) = (score(self.worker.id()), service.own_members().await.unwrap_or_default());
        let live = members.into_iter().filter(|(id, state, _)| *state == MemberState::Alive && score(*id) > own);
        let mut homes: Vec<_> = live.map(|(id, _, target)| (id, target)).collect();
        homes.sort_by_cached_key(|(id, _)| Reverse(score(*id)));
        homes.truncate(MAX_HOMES);
        homes
    }

    /// `None` if the home does not help.
    async fn call(&self, home: &Target, method: Method, url: &PublicUrl, headers: &HeaderMap) -> Option<Result<Response, CacheError>> {
        let Worker { service, cache, .. } = &**self.worker;
        let port = url.port.map_or_else(|| NO_PORT.to_owned(), |port| port.to_string());
        let key = self.origin.key(url).0;
        let fingerprint = cache.purges.read().fingerprint();
        let description = format!("{} {port} {} {key} {fingerprint} {}", self.origin.name, url.is_https, url.path);
        let sent = self.now();
        let mut request = service.peers.request(method, self.worker.id(), home, OwnerCall::Cache).timeout(SILENCE + INVALIDATION);
        *request.headers_mut() = headers.clone();
        let response = request.insert_header((BETWEEN_NODES, description)).send().await.ok()?;
        let status = response.status();
        let headers = response.headers().clone();
        match headers.get(BETWEEN_NODES)?.to_str().ok()? {
            ANSWERED => Some(Ok(Response::new(self, sent, status, &headers, response))),
            NOT_SHARED => Some(Err(CacheError::NotShared)),
            TIMEOUT => Some(Err(CacheError::Timeout)),
            _ => None,
        }
    }
}

/// Answers an [`OwnerCall::Cache`] of the node `caller`, which has been admitted.
pub async fn answer_as_home(worker: Data<Worker>, call: &HttpRequest, caller: Target) -> Result<HttpResponse, Problem> {
    let refusal = |why: &str| Problem::new(StatusCode::CONFLICT, "not-home", why);
    let (request, fingerprint) = parse(worker, call).ok_or_else(|| refusal("This node has no such origin."))?;
    if call.method() == Method::DELETE {
        request.cache().invalidate(request.key).await;
        return Ok(HttpResponse::NoContent().finish());
    }
    let is_behind = request.cache().purges.read().may_be_behind(fingerprint);
    if is_behind && !matches!(timeout(CATCH_UP, request.worker.exchange_purges(&caller, false)).await, Ok(Some(_))) {
        return Err(refusal("This node has not learned of all purges yet."));
    }
    let (mut response, description) = match unless_departed(&request.departure, request.look_up()).await.unwrap_or(Err(CacheError::Timeout))
    {
        Ok((response, _)) => (response, ANSWERED),
        Err(CacheError::NotShared) => (HttpResponse::NoContent().finish(), NOT_SHARED),
        Err(CacheError::Timeout | CacheError::Busy) => (HttpResponse::NoContent().finish(), TIMEOUT),
        // The caller may have a better connection to the origin.
        Err(CacheError::Unreachable | CacheError::ServerError | CacheError::Truncated | CacheError::Changed) => {
            return Err(refusal("The origin has failed."));
        }
    };
    response.headers_mut().insert(BETWEEN_NODES, HeaderValue::from_static(description));
    Ok(response)
}

/// The request that a call describes, and the fingerprint of the caller's purges.
fn parse(worker: Data<Worker>, call: &HttpRequest) -> Option<(Rc<Request>, u64)> {
    let mut words = str::from_utf8(call.headers().get(BETWEEN_NODES)?.as_bytes()).ok()?.splitn(6, ' ');
    let origin = worker.cache.origin(words.next()?)?;
    let port = match words.next()? {
        NO_PORT => None,
        port => Some(port.parse().ok()?),
    };
    let is_https = words.next()?.parse().ok()?;
    let key = Id(words.next()?.parse().ok()?);
    let fingerprint = words.next()?.parse().ok()?;
    let path = words.next().filter(|path| forwarding::is_plain_path(path.split('?').next().unwrap_or_default()))?.to_owned();
    let url = PublicUrl { is_https, port, path };
    let message = Message { method: Method::GET, url, headers: forwarding::end_to_end(call.headers()), codings: None };
    let request = Request::new(worker, origin, message, Sender::Node, Departure::of(call));
    (request.key == key).then_some((request, fingerprint))
}
