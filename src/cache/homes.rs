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
use crate::request::{Message, Request, Sender};
use crate::rules::forwarding::{self, BETWEEN_NODES};
use crate::status::{CacheError, Status};
use crate::upstream::{Chunks, Response};

/// How many homes are tried.
const MAX_HOMES: usize = 2;
/// How long a home may take to learn the purges that its caller knows.
const CATCH_UP: Duration = Duration::from_millis(200);
/// How long a home may take to drop a URL.
const INVALIDATION: Duration = Duration::from_secs(2);
/// How often a node that waits for a home checks that it is alive.
const LOOK: Duration = Duration::from_millis(250);

/// The values of [`BETWEEN_NODES`] in a response. It is the origin's:
const ANSWERED: &str = "answered";
/// It is stale, because the origin has failed.
const STALE: &str = "stale";
/// It cannot be shared.
const NOT_SHARED: &str = "not-shared";
/// The origin is silent.
const TIMEOUT: &str = "timeout";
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
    /// Gets the URL with those headers from its home. `None` if this node has to ask the origin
    /// itself. With `has_fallback`, the home does not wait for an origin that is down.
    pub(crate) async fn ask_home(
        &self,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Option<Result<Response, CacheError>> {
        let server = self
            .origin
            .servers
            .iter()
            .position(|server| !server.is_down())
            .unwrap_or_default();
        for (id, home) in self.homes(self.key).await {
            let answer = tokio::select! {
                answer = self.call(&home, Method::GET, &self.url, headers, has_fallback) => answer,
                () = suspected(Data::clone(&self.worker), id) => None,
                // The home may be waiting for an origin that hangs. This node should learn that
                // too.
                never = self.watch(server) => match never {},
            };
            if let Some(answer) = answer {
                return Some(answer.map(|response| Response {
                    body: while_alive(&self.worker, id, response.body),
                    ..response
                }));
            }
        }
        None
    }

    /// Drops the URL here and at its home, for both schemes.
    pub(crate) async fn invalidate(&self) {
        let invalidate = async |is_https| {
            let url = PublicUrl {
                is_https,
                ..self.url.clone()
            };
            let key = self.origin.key(&url, &self.terms);
            // The home comes first, or this node could fetch the old response from it again.
            if let Some((_, home)) = self.homes(key).await.first() {
                timeout(
                    INVALIDATION,
                    self.call(home, Method::DELETE, &url, &HeaderMap::new(), false),
                )
                .await
                .ok();
            }
            self.cache().invalidate(key).await;
        };
        tokio::join!(invalidate(false), invalidate(true));
    }

    /// The live nodes that rank before this one for a key.
    async fn homes(&self, key: Id) -> Vec<(NodeId, Target)> {
        let service = &self.worker.service;
        if self.sender != Sender::Client || service.is_alone() {
            return Vec::new();
        }
        let shield = match self.origin.config.shield.clone() {
            Some(zone) => service.nodes_in_zone(zone).await.unwrap_or_default(),
            None => Vec::new(),
        };
        let score = |id: NodeId| {
            (
                shield.contains(&id),
                Id::of([key.bytes(), id.0.into_bytes()]),
            )
        };
        let own = score(self.worker.id());
        let members = service.own_members().await.unwrap_or_default();
        let live = members
            .into_iter()
            .filter(|(id, state, _)| *state == MemberState::Alive && score(*id) > own);
        let mut homes: Vec<_> = live.map(|(id, _, target)| (id, target)).collect();
        homes.sort_by_cached_key(|(id, _)| Reverse(score(*id)));
        homes.truncate(MAX_HOMES);
        homes
    }

    /// `None` if the home does not help.
    async fn call(
        &self,
        home: &Target,
        method: Method,
        url: &PublicUrl,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Option<Result<Response, CacheError>> {
        let Worker { service, cache, .. } = &**self.worker;
        let config = &self.origin.config;
        let call = Call {
            site: config.site.clone(),
            origin: config.name.clone(),
            url: url.clone(),
            terms: self.terms.clone(),
            key: self.origin.key(url, &self.terms),
            purges: cache.purges.read().fingerprint(),
            client: self.client,
            has_fallback,
        };
        let sent = self.now();
        let mut request = service
            .peers
            .request(method, self.worker.id(), home, OwnerCall::Cache)
            .timeout(config.timeout + INVALIDATION);
        *request.headers_mut() = headers.clone();
        let response = request
            .insert_header((BETWEEN_NODES, serde_json::to_vec(&call).ok()?))
            .send()
            .await
            .ok()?;
        let status = response.status();
        let headers = response.headers().clone();
        match headers.get(BETWEEN_NODES)?.to_str().ok()? {
            kind @ (ANSWERED | STALE) => Some(Ok(Response {
                is_stale: kind == STALE,
                ..Response::new(self, sent, status, &headers, response)
            })),
            NOT_SHARED => Some(Err(CacheError::NotShared)),
            TIMEOUT => Some(Err(CacheError::Timeout)),
            FAILED => Some(Err(CacheError::Closed)),
            _ => None,
        }
    }
}

/// Completes when a node no longer counts as alive.
async fn suspected(worker: Data<Worker>, home: NodeId) {
    loop {
        sleep(LOOK).await;
        let members = worker.service.own_members().await.unwrap_or_default();
        if !members
            .iter()
            .any(|(id, state, _)| *id == home && *state == MemberState::Alive)
        {
            return;
        }
    }
}

/// A body from a home, which fails if it pauses while the home is suspect. Its reader then fetches
/// the rest in another way.
fn while_alive(worker: &Data<Worker>, home: NodeId, body: Chunks) -> Chunks {
    let watched = stream::try_unfold(
        (Data::clone(worker), body),
        move |(worker, mut body)| async move {
            let chunk = tokio::select! {
                biased;
                chunk = body.next() => chunk.transpose()?,
                () = suspected(Data::clone(&worker), home) => return Err(CacheError::Truncated),
            };
            Ok(chunk.map(|chunk| (chunk, (worker, body))))
        },
    );
    watched.fuse().boxed_local()
}

/// Answers an [`OwnerCall::Cache`] of the node `caller`, which has been admitted. `origin_of` finds
/// an origin by the name of its site and its own.
pub async fn answer_as_home(
    worker: Data<Worker>,
    call: &HttpRequest,
    caller: Target,
    origin_of: impl Fn(&str, &str) -> Option<Arc<Origin>>,
) -> Result<HttpResponse, Problem> {
    let refusal = |why: &str| Problem::new(StatusCode::CONFLICT, "not-home", why);
    let (request, fingerprint) =
        parse(worker, call, origin_of).ok_or_else(|| refusal("This node has no such origin."))?;
    if call.method() == Method::DELETE {
        request.cache().invalidate(request.key).await;
        return Ok(HttpResponse::NoContent().finish());
    }
    let is_behind = request.cache().purges.read().may_be_behind(fingerprint);
    if is_behind
        && !matches!(
            timeout(CATCH_UP, request.worker.exchange_purges(&caller, false)).await,
            Ok(Some(_))
        )
    {
        return Err(refusal("This node has not learned of all purges yet."));
    }
    let (mut response, description) = match unless_departed(&request.departure, request.look_up())
        .await
        .unwrap_or(Err(CacheError::Timeout))
    {
        Ok((response, status)) => (
            response,
            if status == Status::IN_PLACE_OF_ERROR {
                STALE
            } else {
                ANSWERED
            },
        ),
        Err(CacheError::NotShared) => (HttpResponse::NoContent().finish(), NOT_SHARED),
        Err(CacheError::Timeout | CacheError::Busy) => {
            (HttpResponse::NoContent().finish(), TIMEOUT)
        }
        Err(CacheError::Closed | CacheError::ServerError) => {
            (HttpResponse::NoContent().finish(), FAILED)
        }
        // The caller may have a better connection to the origin.
        Err(CacheError::Unreachable | CacheError::Truncated | CacheError::Changed) => {
            return Err(refusal("The origin has failed."));
        }
    };
    response
        .headers_mut()
        .insert(BETWEEN_NODES, HeaderValue::from_static(description));
    Ok(response)
}

/// The request that a call describes, and the fingerprint of the caller's purges.
fn parse(
    worker: Data<Worker>,
    http: &HttpRequest,
    origin_of: impl Fn(&str, &str) -> Option<Arc<Origin>>,
) -> Option<(Rc<Request>, u64)> {
    let call: Call = serde_json::from_slice(http.headers().get(BETWEEN_NODES)?.as_bytes()).ok()?;
    // Anything else would become part of the server's name.
    let is_path = call
        .terms
        .target
        .as_ref()
        .unwrap_or(&call.url.path)
        .starts_with('/');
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
    let request = Request::new(
        worker,
        origin_of(&call.site, &call.origin)?,
        message,
        sender,
        Departure::of(http),
    );
    (is_path && request.key == call.key).then_some((request, call.purges))
}
