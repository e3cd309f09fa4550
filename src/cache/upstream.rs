//! Sends requests to an origin. Redirects are passed on and never followed, and every body is
//! framed again.
//!
//! 1. A request goes to the first server that is not down, and to the next one if it gets no
//!    connection.
//! 2. A read also moves on if its server goes down or closes the connection. A write that was sent
//!    is never repeated.

pub(crate) mod probes;
mod slots;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix_web::error::PayloadError;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::future::pending;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::WallTime;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use send_wrapper::SendWrapper;
use tokio::time::{Instant, sleep_until, timeout};

use crate::connections::{ConnectionReuse, Names, Outgoing};
use crate::origins::{Lane, PublicUrl, Server, Slot};
use crate::request::Request;
use crate::rules::Head;
use crate::rules::forwarding::{self, as_gateways_read};
use crate::status::CacheError;

/// The body of a response.
pub(crate) type Chunks = LocalBoxStream<'static, Result<Bytes, CacheError>>;
/// The body of a client's request.
pub(crate) type Upload = LocalBoxStream<'static, Result<Bytes, PayloadError>>;

/// A response from an origin or a home.
pub(crate) struct Response {
    pub(crate) head: Head,
    /// The length that it states for its body.
    pub(crate) length: Option<u64>,
    pub(crate) body: Chunks,
    /// Whether a home has sent it in place of an error of the origin.
    pub(crate) is_stale: bool,
}

impl Response {
    /// Wraps a response from the network, whose request left at `sent`. Removes the hop-by-hop
    /// headers, and makes the body fail if it pauses for longer than the origin's timeout.
    pub(crate) fn new<E>(
        request: &Request,
        sent: WallTime,
        status: StatusCode,
        headers: &HeaderMap,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin + 'static,
    ) -> Self {
        let head = Head::new(
            status,
            forwarding::end_to_end(headers),
            request.context,
            sent,
            request.now(),
        );
        let length = if status == StatusCode::NO_CONTENT {
            Some(0)
        } else {
            forwarding::stated_length(headers)
        };
        let max_pause = request.origin.config.timeout;
        let body = stream::try_unfold(body, move |mut body| async move {
            match timeout(max_pause, body.next()).await {
                Ok(Some(Ok(chunk))) => Ok(Some((chunk, body))),
                Ok(Some(Err(_))) => Err(CacheError::Truncated),
                Ok(None) => Ok(None),
                Err(_) => Err(CacheError::Timeout),
            }
        });
        Self {
            head,
            length,
            body: body.fuse().boxed_local(),
            is_stale: false,
        }
    }
}

/// A request on its way to the servers of an origin.
struct OriginRequest<'a> {
    method: &'a Method,
    headers: &'a HeaderMap,
    /// The client's body. It is shared, so that it can go to the next server if the first gets no
    /// connection.
    body: Option<Rc<RefCell<Upload>>>,
    /// Whether a stale response can replace an error, so that it need not wait for a server that is
    /// down.
    has_fallback: bool,
    /// Its place within the origin's `max_requests`, if there is such a limit.
    slot: Option<Rc<Slot>>,
}

/// A response whose body is unread, and the server that has sent it.
struct ServerResponse<'a> {
    response: http1::Response<Incoming>,
    server: &'a Server,
}

impl OriginRequest<'_> {
    /// Returns whether the request may be sent again after a server may have received it.
    fn is_repeatable(&self) -> bool {
        self.method.is_safe() && self.body.is_none()
    }

    /// Returns the body for one attempt, in the form that the HTTP client needs.
    fn body(&self) -> Outgoing {
        let Some(body) = self.body.clone() else {
            return Outgoing::default();
        };
        let chunks = stream::poll_fn(move |context| body.borrow_mut().poll_next_unpin(context));
        let frames = chunks
            .map_ok(Frame::data)
            .map_err(|error| io::Error::other(error.to_string()));
        // The body must be `Send`, but never leaves this thread, where the connection's task runs
        // too.
        StreamBody::new(SendWrapper::new(frames)).boxed_unsync()
    }

    /// Returns which connections the request may use.
    fn reuse(&self) -> ConnectionReuse {
        if forwarding::may_bind_connection(self.headers) {
            ConnectionReuse::Never
        } else if self.is_repeatable() {
            ConnectionReuse::Any
        } else {
            // The request cannot be repeated if the server has just closed an idle connection.
            ConnectionReuse::BarelyIdle
        }
    }
}

impl Request {
    /// Sends a request without a body to the origin.
    pub(crate) async fn ask_origin(
        &self,
        lane: Lane,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Response, CacheError> {
        let has_fallback = false;
        self.ask_origin_unless_down(lane, method, headers, has_fallback)
            .await
    }

    /// Sends a request without a body to the origin. With `has_fallback`, the caller has a stale
    /// response to use instead, so the request fails as soon as the origin is down.
    pub(crate) async fn ask_origin_unless_down(
        &self,
        lane: Lane,
        method: &Method,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Result<Response, CacheError> {
        let request = OriginRequest {
            method,
            headers,
            body: None,
            has_fallback,
            slot: self.take_slot(lane).await?,
        };
        let asking = async {
            let sent = self.now();
            let answer = self.send(&request).await?;
            Ok(self.convert_response(answer, sent))
        };
        self.run_in_lane(lane, Box::pin(asking)).await
    }

    /// Sends this request to the origin with the client's body, which has `length` bytes if that is
    /// known. Times out if the origin's timeout passes without a further chunk of the body and
    /// without a response. That includes the wait for a turn in `lane`.
    pub(crate) async fn upload(
        &self,
        lane: Lane,
        body: Upload,
        length: Option<u64>,
    ) -> Result<Response, CacheError> {
        let mut headers = self.passthrough_headers();
        match length {
            Some(length) => headers.insert(header::CONTENT_LENGTH, length.into()),
            None => headers.insert(
                header::TRANSFER_ENCODING,
                HeaderValue::from_static("chunked"),
            ),
        };

        let slot = self.take_slot(lane).await?;

        // Each chunk of the body restarts the timeout.
        let last_chunk = Rc::new(Cell::new(Instant::now()));
        let body = body.inspect({
            let last_chunk = Rc::clone(&last_chunk);
            move |_| last_chunk.set(Instant::now())
        });
        let max_pause = self.origin.config.timeout;
        let silence = async {
            while last_chunk.get().elapsed() < max_pause {
                sleep_until(last_chunk.get() + max_pause).await;
            }
        };

        let request = OriginRequest {
            method: &self.method,
            headers: &headers,
            body: Some(Rc::new(RefCell::new(body.boxed_local()))),
            has_fallback: false,
            slot,
        };
        let asking = Box::pin(async {
            let sent = self.now();
            let answer = self.send(&request).await?;
            Ok(self.convert_response(answer, sent))
        });
        tokio::select! {
            response = self.origin.lanes.run(lane, self.pool_client(), asking) => response,
            () = silence => Err(CacheError::Timeout),
        }
    }

    /// Sends a request with `Upgrade` among its `headers`, and returns the origin's response. If
    /// the origin agrees, also returns the connection. Fails if the origin switches to a protocol
    /// that was not offered.
    pub(crate) async fn request_upgrade(
        &self,
        headers: &HeaderMap,
        body: Option<Upload>,
    ) -> Result<(Response, Option<hyper::upgrade::Upgraded>), CacheError> {
        let request = OriginRequest {
            method: &self.method,
            headers,
            body: body.map(|body| Rc::new(RefCell::new(body))),
            has_fallback: false,
            slot: self.take_slot(Lane::Passthrough).await?,
        };
        let asking = async {
            let sent = self.now();
            let mut answer = self.send(&request).await?;
            let upgraded = hyper::upgrade::on(&mut answer.response).await.ok();
            // The origin may switch only to the protocol that it was offered.
            let offer = headers.get(header::UPGRADE).map(HeaderValue::as_bytes);
            let is_offered = |chosen: &http1::HeaderValue| {
                offer.is_some_and(|offer| offer.eq_ignore_ascii_case(chosen.as_bytes()))
            };
            let chosen = answer.response.headers().get_all(http1::header::UPGRADE);
            if upgraded.is_some() && !chosen.iter().all(is_offered) {
                return Err(CacheError::Closed);
            }
            Ok((self.convert_response(answer, sent), upgraded))
        };
        self.run_in_lane(Lane::Passthrough, Box::pin(asking)).await
    }

    /// Chooses the names that the origin gets in `Host` and in TLS when a visitor asks for `url`.
    fn names(&self, url: &PublicUrl) -> Names {
        // The target of a proxy rule gets the name in its own URL.
        let prefers_own_name = self.terms.target.is_some();
        Names::new(&self.origin.config, url, prefers_own_name)
    }

    /// Runs `asking` when it gets its turn in `lane`. The origin's timeout includes the wait for
    /// the turn.
    async fn run_in_lane<T>(
        &self,
        lane: Lane,
        asking: impl Future<Output = Result<T, CacheError>>,
    ) -> Result<T, CacheError> {
        let lanes = &self.origin.lanes;
        timeout(
            self.origin.config.timeout,
            lanes.run(lane, self.pool_client(), asking),
        )
        .await
        .unwrap_or(Err(CacheError::Timeout))
    }

    /// Tries the origin's servers in their order, but those that are down last. Returns the first
    /// response, or the last error.
    async fn send(&self, request: &OriginRequest<'_>) -> Result<ServerResponse<'_>, CacheError> {
        let servers = &self.origin.servers;
        let mut order: Vec<usize> = (0..servers.len()).collect();
        order.sort_by_cached_key(|index| servers[*index].is_down());

        let mut last_error = CacheError::Unreachable;
        for (attempt, &index) in order.iter().enumerate() {
            let untried = &order[attempt + 1..];
            let result = tokio::select! {
                biased;
                () = self.give_up_when_down(index, untried, request) => Err(CacheError::Timeout),
                result = self.send_to(index, request) => result,
                never = self.probe_while_silent(index) => match never {},
            };
            match result {
                Ok(response) => {
                    return Ok(ServerResponse {
                        response,
                        server: &servers[index],
                    });
                }
                // The server may have acted on the request before it closed the connection.
                Err(CacheError::Closed) if !request.is_repeatable() => {
                    return Err(CacheError::Closed);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Completes when the server at `index` is down, if the request can then be answered otherwise:
    /// by a stale response, or by one of the `untried` servers. If not, it never completes.
    async fn give_up_when_down(
        &self,
        index: usize,
        untried: &[usize],
        request: &OriginRequest<'_>,
    ) {
        let servers = &self.origin.servers;
        servers[index].wait_until_down().await;

        let has_backup = untried.iter().any(|other| !servers[*other].is_down());
        let has_alternative = request.has_fallback || has_backup;
        if !request.is_repeatable() || !has_alternative {
            pending::<()>().await;
        }
    }

    /// Sends a request to the origin's server at `index`, and updates that server's health.
    async fn send_to(
        &self,
        index: usize,
        request: &OriginRequest<'_>,
    ) -> Result<http1::Response<Incoming>, CacheError> {
        let config = &self.origin.config;
        let server = &self.origin.servers[index];
        let start = Instant::now();
        let result = match self.send_once(index, request).await {
            // The server may just have closed a pooled connection.
            Err(CacheError::Closed) if request.is_repeatable() => {
                self.send_once(index, request).await
            }
            result => result,
        };

        match &result {
            Ok(_) => {
                server.on_response();
                // Only reads count towards the latency, because an upload's time depends on its
                // client.
                if request.is_repeatable() {
                    let traffic = &self.cache().traffic;
                    traffic.count_origin(&config.site, self.now(), start.elapsed());
                }
            }
            Err(CacheError::Unreachable) => {
                // TLS may fail only for this host name, such as that of a preview, which visitors
                // can choose. That must not mark the server down for everybody.
                let may_depend_on_name =
                    server.url.starts_with("https:") && self.url.name != config.domain;
                if !may_depend_on_name {
                    server.mark_down();
                }
                self.start_probing(index);
            }
            Err(_) => self.start_probing(index),
        }
        result
    }

    /// Makes one attempt to send a request to the server at `index`. Fails with
    /// [`CacheError::Unreachable`] if there is no connection, and otherwise with
    /// [`CacheError::Closed`].
    async fn send_once(
        &self,
        index: usize,
        request: &OriginRequest<'_>,
    ) -> Result<http1::Response<Incoming>, CacheError> {
        let server = &self.origin.servers[index];
        let names = self.names(&self.url);
        let path = self.terms.target.as_ref().unwrap_or(&self.url.path);
        let url = format!("{}{path}", server.url);
        let builder = names.request(request.method.as_str(), &url);
        let outgoing = self
            .add_headers(builder, request.headers)
            .body(request.body())
            .map_err(|_| CacheError::Closed)?;

        self.origin.sent_requests.fetch_add(1, Ordering::Relaxed);
        let connections = &self.worker.connections;
        let client = connections.client(&self.origin, &names, request.reuse());
        let response =
            self.wait_holding_slot(request.slot.clone(), index, client.request(outgoing));
        response.await.ok_or(CacheError::Closed)?.map_err(|error| {
            self.origin.on_error(server, &error);
            if error.is_connect() {
                CacheError::Unreachable
            } else {
                CacheError::Closed
            }
        })
    }

    /// Adds `headers` to an outgoing request. A header that the site's rules set replaces the
    /// client's, in any spelling, and an empty value removes it.
    fn add_headers(
        &self,
        mut builder: http1::request::Builder,
        headers: &HeaderMap,
    ) -> http1::request::Builder {
        let rule_headers = &self.terms.headers;
        for (name, value) in headers.iter() {
            let is_replaced = rule_headers.iter().any(|(rule_name, _)| {
                as_gateways_read(rule_name) == as_gateways_read(name.as_str())
            });
            if !is_replaced {
                builder = builder.header(name.as_str(), value.as_bytes());
            }
        }
        for (name, value) in rule_headers {
            if !value.is_empty() {
                builder = builder.header(name.as_str(), value.as_bytes());
            }
        }
        builder
    }

    /// Converts a server's response from the types of the HTTP client to those of the cache. The
    /// bytes of its body are counted as they arrive.
    fn convert_response(&self, answer: ServerResponse<'_>, sent: WallTime) -> Response {
        let (head, body) = answer.response.into_parts();
        let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
        let mut headers = HeaderMap::new();
        for (name, value) in &head.headers {
            if let Ok(name) = HeaderName::try_from(name.as_str())
                && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
            {
                headers.append(name, value);
            }
        }
        self.rewrite_redirect(&mut headers, answer.server);

        let origin = Arc::clone(&self.origin);
        let body = body.into_data_stream().inspect_ok(move |chunk| {
            let length = chunk.len() as u64;
            origin.received_bytes.fetch_add(length, Ordering::Relaxed);
        });
        Response::new(self, sent, status, &headers, body)
    }

    /// Makes a redirect relative if it would lead the client past the cache to `server`.
    fn rewrite_redirect(&self, headers: &mut HeaderMap, server: &Server) {
        // The paths of a proxy rule's server are not those of the site.
        let is_for_proxy_rule = self.terms.target.is_some();
        if !is_for_proxy_rule {
            forwarding::hide_origin(headers, &server.url);
        }
        // By default, nginx redirects to the name in `Host` together with its own port.
        if let Ok(url) = server.url.parse::<http1::Uri>()
            && let Some(scheme) = url.scheme_str()
            && let Some(port) = url.port_u16()
        {
            forwarding::hide_origin(headers, &format!("{scheme}://{}:{port}", self.url.name));
        }
    }
}
