//! Makes all nodes one cache: each URL has a *home* among the nodes of the owner, and only the home
//! asks the origin.
//!
//! 1. The home is the first live node by rendezvous hashing of the URL's key. If the origin has a
//!    shield zone, its nodes come first.
//! 2. A home never asks another node, so requests cannot circle, even while the nodes disagree
//!    about who is alive.
//! 3. A home that refuses, fails or becomes suspect is passed over. In the end a node asks the
//!    origin itself.
//! 4. A node answers only nodes of its own owner, and only if it has the same origin itself.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::serve::Departure;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::Worker;
use crate::departures::unless_departed;
use crate::id::Id;
use crate::origins::{Origin, PublicUrl, Terms};
use crate::reply::Answer;
use crate::request::{Message, Request, Sender};
use crate::rules::forwarding::{self, BETWEEN_NODES};
use crate::status::{CacheError, Status};
use crate::upstream::{Chunks, Response};

/// How many homes are tried.
const MAX_HOMES: usize = 2;
/// How long a home may take to learn the purges that its caller knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a home may take to drop a URL.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node that waits for a home checks that it is alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(250);

// The values of `BETWEEN_NODES` in the response of a home.

/// The response is the origin's.
const ANSWERED: &str = "answered";
/// The response is stale, because the origin has failed.
const STALE: &str = "stale";
/// The response cannot be shared.
const NOT_SHARED: &str = "not-shared";
/// The origin is silent.
const TIMEOUT: &str = "timeout";
/// The origin has no free slot at the home. Asking it from here would only add to its load.
const OVERLOADED: &str = "overloaded";
/// The origin has got the request, and has failed. Asking it again would only add to its load.
const FAILED: &str = "failed";

/// The value of [`BETWEEN_NODES`] in a request, as JSON.
#[derive(Serialize, Deserialize)]
struct Call {
    site: String,
    origin: String,
    url: PublicUrl,
    terms: Terms,
    /// The key at the caller. It differs at a home that has other settings for the origin.
    key: Id,
    /// The fingerprint of the caller's purges.
    purges: u64,
    /// The visitor's address, which the home's limits charge.
    client: IpAddr,
    has_fallback: bool,
}

impl Request {
    /// Requests the URL from its home, the node that fetches it from the origin for all nodes.
    /// Returns `None` if this node has to ask the origin itself. `has_fallback` says that the
    /// caller has a stale response, so the home need not wait for an origin that is down.
    pub(crate) async fn ask_home(
        &self,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Option<Result<Response, CacheError>> {
        let servers = &self.origin.servers;
        let preferred_server = servers
            .iter()
            .position(|server| !server.is_down())
            .unwrap_or(0);
        for (id, home) in self.homes(self.key).await {
            let call = self.call_home(&home, Method::GET, &self.url, headers, has_fallback);
            let answer = tokio::select! {
                answer = call => answer,
                () = until_suspected(Data::clone(&self.worker), id) => None,
                // The home may be waiting for an origin that hangs, so probe the origin meanwhile.
                never = self.probe_while_silent(preferred_server) => match never {},
            };
            match answer {
                Some(Ok(mut response)) => {
                    response.body = while_alive(&self.worker, id, response.body);
                    return Some(Ok(response));
                }
                Some(Err(error)) => return Some(Err(error)),
                // This home has failed, so try the next one.
                None => {}
            }
        }
        None
    }

    /// Removes the entries of the URL, for HTTP and for HTTPS, here and at their home nodes.
    pub(crate) async fn invalidate(&self) {
        let [http, https] = [false, true].map(|is_https| PublicUrl {
            is_https,
            ..self.url.clone()
        });
        tokio::join!(self.invalidate_url(&http), self.invalidate_url(&https));
    }

    /// Removes the entries of one URL at its home node, and then here. In the other order, this
    /// node could fetch the old response from the home again.
    async fn invalidate_url(&self, url: &PublicUrl) {
        let key = self.origin.key(url, &self.terms);
        if let Some((_, home)) = self.homes(key).await.first() {
            let headers = HeaderMap::new();
            let has_fallback = false;
            let call = self.call_home(home, Method::DELETE, url, &headers, has_fallback);
            timeout(INVALIDATION_TIMEOUT, call).await.ok();
        }
        self.cache().invalidate(key).await;
    }

    /// Returns the nodes to ask for the URL with the cache key `key`: the live ones that rank above
    /// this node, the best first. Nodes in the origin's shield zone rank first, and a hash decides
    /// the rest. The list is empty if this node ranks highest, or if the request comes from another
    /// node.
    async fn homes(&self, key: Id) -> Vec<(NodeId, Target)> {
        let service = &self.worker.service;
        if self.sender != Sender::Client || service.is_alone() {
            return Vec::new();
        }
        let shield = match self.origin.config.shield.clone() {
            Some(zone) => service.nodes_in_zone(zone).await.unwrap_or_default(),
            None => Vec::new(),
        };

        let own_rank = Rank::of(self.worker.id(), key, &shield);
        let mut homes = Vec::new();
        for (id, state, target) in service.own_members().await.unwrap_or_default() {
            if state == MemberState::Alive && Rank::of(id, key, &shield) > own_rank {
                homes.push((id, target));
            }
        }
        homes.sort_by_cached_key(|(id, _)| Reverse(Rank::of(*id, key, &shield)));
        homes.truncate(MAX_HOMES);
        homes
    }

    /// Sends one request to a home node. Returns the response or the origin's error, or `None` if
    /// the home is unreachable or refuses the request.
    async fn call_home(
        &self,
        home: &Target,
        method: Method,
        url: &PublicUrl,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Option<Result<Response, CacheError>> {
        let config = &self.origin.config;
        let call = Call {
            site: config.site.clone(),
            origin: config.name.clone(),
            url: url.clone(),
            terms: self.terms.clone(),
            key: self.origin.key(url, &self.terms),
            purges: self.cache().purges.read().fingerprint(),
            client: self.client,
            has_fallback,
        };

        let sent = self.now();
        let peers = &self.worker.service.peers;
        // The margin lets the home time out first, and say so.
        let mut request = peers
            .request(method, self.worker.id(), home, OwnerCall::Cache)
            .timeout(self.origin.longest_wait() + INVALIDATION_TIMEOUT);
        *request.headers_mut() = headers.clone();
        let request = request.insert_header((BETWEEN_NODES, serde_json::to_vec(&call).ok()?));
        let answer = request.send().await.ok()?;

        let answer_headers = answer.headers().clone();
        // The home reports the result of its lookup in a header. A refusal lacks that header.
        match answer_headers.get(BETWEEN_NODES)?.to_str().ok()? {
            verdict @ (ANSWERED | STALE) => {
                let mut response =
                    Response::new(self, sent, answer.status(), &answer_headers, answer);
                response.is_stale = verdict == STALE;
                Some(Ok(response))
            }
            NOT_SHARED => Some(Err(CacheError::NotShared)),
            TIMEOUT => Some(Err(CacheError::Timeout)),
            OVERLOADED => Some(Err(CacheError::Overloaded)),
            FAILED => Some(Err(CacheError::Closed)),
            _ => None,
        }
    }
}

/// The rank of a node as the home of a URL. The highest wins, and the fields are compared in their
/// order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_in_shield_zone: bool,
    rendezvous_hash: Id,
}

impl Rank {
    /// Ranks a node for the URL `key`. `shield` lists the nodes in the origin's shield zone.
    fn of(node: NodeId, key: Id, shield: &[NodeId]) -> Self {
        Self {
            is_in_shield_zone: shield.contains(&node),
            rendezvous_hash: Id::of([key.bytes(), node.0.into_bytes()]),
        }
    }
}

/// Waits until the node `home` no longer counts as alive.
async fn until_suspected(worker: Data<Worker>, home: NodeId) {
    loop {
        sleep(LIVENESS_INTERVAL).await;
        let members = worker.service.own_members().await.unwrap_or_default();
        let is_alive = members
            .iter()
            .any(|(id, state, _)| *id == home && *state == MemberState::Alive);
        if !is_alive {
            return;
        }
    }
}

/// Wraps a body from the node `home` so that it fails if it pauses while that node is suspect. The
/// reader then fetches the rest elsewhere.
fn while_alive(worker: &Data<Worker>, home: NodeId, body: Chunks) -> Chunks {
    let state = (Data::clone(worker), body);
    let watched = stream::try_unfold(state, move |(worker, mut body)| async move {
        let next = tokio::select! {
            biased;
            next = body.next() => next,
            () = until_suspected(Data::clone(&worker), home) => Some(Err(CacheError::Truncated)),
        };
        match next {
            Some(chunk) => Ok(Some((chunk?, (worker, body)))),
            None => Ok(None),
        }
    });
    watched.fuse().boxed_local()
}

/// Finds an origin by the name of its site and its own name.
type FindOrigin<'a> = &'a dyn Fn(&str, &str) -> Option<Arc<Origin>>;

/// Handles an [`OwnerCall::Cache`] from the authenticated node `caller`: looks up a URL for which
/// this node is the home, or invalidates it.
pub fn answer_as_home<'a>(
    worker: Data<Worker>,
    call: &'a HttpRequest,
    caller: Target,
    origin_of: FindOrigin<'a>,
) -> LocalBoxFuture<'a, Result<HttpResponse, Problem>> {
    Box::pin(answer_as_home_unboxed(worker, call, caller, origin_of))
}

/// Answers another node's call for a URL that this node fetches for all nodes. A `DELETE`
/// invalidates the URL, and any other call looks it up in the cache.
async fn answer_as_home_unboxed(
    worker: Data<Worker>,
    call: &HttpRequest,
    caller: Target,
    origin_of: FindOrigin<'_>,
) -> Result<HttpResponse, Problem> {
    let Some((request, fingerprint)) = parse_call(worker, call, origin_of) else {
        return Err(refusal("This node has no such origin."));
    };
    if call.method() == Method::DELETE {
        request.cache().invalidate(request.key).await;
        return Ok(HttpResponse::NoContent().finish());
    }

    // The caller must not get an entry that one of its own purges covers.
    let may_be_behind = request.cache().purges.read().may_be_behind(fingerprint);
    if may_be_behind {
        let pull = timeout(CATCH_UP_TIMEOUT, request.worker.pull_purges(&caller));
        let has_caught_up = pull.await.unwrap_or(false);
        if !has_caught_up {
            return Err(refusal("This node has not learned of all purges yet."));
        }
    }

    let answer = unless_departed(&request.departure, request.look_up()).await;
    response_for_caller(answer.unwrap_or(Err(CacheError::Timeout)))
}

/// Converts the result of a lookup into the response for the calling node, and describes it in
/// [`BETWEEN_NODES`].
fn response_for_caller(answer: Result<Answer, CacheError>) -> Result<HttpResponse, Problem> {
    let no_content = || HttpResponse::NoContent().finish();
    let (mut response, verdict) = match answer {
        Ok((response, Status::IN_PLACE_OF_ERROR)) => (response, STALE),
        Ok((response, _)) => (response, ANSWERED),
        Err(CacheError::NotShared) => (no_content(), NOT_SHARED),
        Err(CacheError::Timeout | CacheError::Busy) => (no_content(), TIMEOUT),
        Err(CacheError::Overloaded) => (no_content(), OVERLOADED),
        Err(CacheError::Closed | CacheError::ServerError) => (no_content(), FAILED),
        // The caller may have a better connection to the origin.
        Err(CacheError::Unreachable | CacheError::Truncated | CacheError::Changed) => {
            return Err(refusal("The origin has failed."));
        }
    };
    response
        .headers_mut()
        .insert(BETWEEN_NODES, HeaderValue::from_static(verdict));
    Ok(response)
}

/// Builds the error that makes the caller try the next home, or the origin.
fn refusal(why: &str) -> Problem {
    Problem::new(StatusCode::CONFLICT, "not-home", why)
}

/// Returns the request that another node's call describes, and the fingerprint of that node's
/// purges. Returns `None` if the call is malformed, or if this node does not have the same origin
/// with the same settings.
fn parse_call(
    worker: Data<Worker>,
    http: &HttpRequest,
    origin_of: FindOrigin<'_>,
) -> Option<(Rc<Request>, u64)> {
    let json = http.headers().get(BETWEEN_NODES)?;
    let call: Call = serde_json::from_slice(json.as_bytes()).ok()?;
    // The path is appended to the server's URL. Without a slash it would change the server's name.
    let path = call.terms.target.as_ref().unwrap_or(&call.url.path);
    if !path.starts_with('/') {
        return None;
    }

    let origin = origin_of(&call.site, &call.origin)?;
    let message = Message {
        method: Method::GET,
        url: call.url,
        headers: forwarding::end_to_end(http.headers()),
        codings: None,
        terms: call.terms,
        client: call.client,
        is_stripped: false,
    };
    let sender = Sender::Node {
        has_fallback: call.has_fallback,
    };
    let request = Request::new(worker, origin, message, sender, Departure::of(http));
    // The cache key covers the origin's settings, so it differs if the two nodes' settings do.
    if request.key != call.key {
        return None;
    }
    Some((request, call.purges))
}
