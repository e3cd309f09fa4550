//! Sends requests to an origin. Redirects are passed on and never followed, and every body is
//! framed again.
//!
//! 1. A request goes to the first server that is not down, and to the next one if it gets no
//!    connection.
//! 2. A read also moves on if its server goes down or closes the connection. A write that was sent
//!    is never repeated.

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
use crate::origins::{Lane, PublicUrl, Server};
use crate::request::Request;
use crate::rules::{Head, forwarding};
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
    /// The response to a request that was sent at that time, with its headers as they came from the
    /// network.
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
        let silence = request.origin.config.timeout;
        let body = stream::try_unfold(body, move |mut body| async move {
            let next = timeout(silence, body.next())
                .await
                .map_err(|_| CacheError::Timeout)?;
            Ok(next
                .transpose()
                .map_err(|_| CacheError::Truncated)?
                .map(|chunk| (chunk, body)))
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
    /// A server that gets no connection has read nothing of it.
    body: Option<Rc<RefCell<Upload>>>,
    /// Whether a stale response can replace an error, so that it need not wait for a server that is
    /// down.
    has_fallback: bool,
}

/// A response whose body is unread, and the server that has sent it.
type ServerResponse<'a> = (http1::Response<Incoming>, &'a Server);

impl OriginRequest<'_> {
    fn is_repeatable(&self) -> bool {
        self.method.is_safe() && self.body.is_none()
    }

    fn body(&self) -> Outgoing {
        let Some(body) = self.body.clone() else {
            return Outgoing::default();
        };
        let chunks = stream::poll_fn(move |context| body.borrow_mut().poll_next_unpin(context));
        let frames = chunks
            .map_ok(Frame::data)
            .map_err(|error| io::Error::other(error.to_string()));
        // The connection's task runs on this thread too.
        StreamBody::new(SendWrapper::new(frames)).boxed_unsync()
    }

    fn reuse(&self) -> ConnectionReuse {
        match self.is_repeatable() {
            _ if forwarding::may_bind_connection(self.headers) => ConnectionReuse::Never,
            true => ConnectionReuse::Any,
            false => ConnectionReuse::BarelyIdle,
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
        self.ask_origin_unless_down(lane, method, headers, false)
            .await
    }

    /// The same. With `has_fallback`, it fails as soon as the origin is down.
    pub(crate) async fn ask_origin_unless_down(
        &self,
        lane: Lane,
        method: &Method,
        headers: &HeaderMap,
        has_fallback: bool,
    ) -> Result<Response, CacheError> {
        let asking = async {
            let sent = self.now();
            Ok(self.response(
                self.send(&OriginRequest {
                    method,
                    headers,
                    body: None,
                    has_fallback,
                })
                .await?,
                sent,
            ))
        };
        self.run_in_lane(lane, Box::pin(asking)).await
    }

    /// Sends this request to the origin with the client's body, of that length if it is known.
    pub(crate) async fn upload(
        &self,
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
        let active = Rc::new(Cell::new(Instant::now()));
        let activity = Rc::clone(&active);
        let body = Some(Rc::new(RefCell::new(
            body.inspect(move |_| activity.set(Instant::now()))
                .boxed_local(),
        )));
        let sending = OriginRequest {
            method: &self.method,
            headers: &headers,
            body,
            has_fallback: false,
        };
        let silence = async {
            while active.get().elapsed() < self.origin.config.timeout {
                sleep_until(active.get() + self.origin.config.timeout).await;
            }
        };
        let sent = self.now();
        tokio::select! {
            begun = self.send(&sending) => Ok(self.response(begun?, sent)),
            () = silence => Err(CacheError::Timeout),
        }
    }

    /// Asks the origin for a WebSocket. If it agrees, the connection comes with the response.
    pub(crate) async fn upgrade(
        &self,
    ) -> Result<(Response, Option<hyper::upgrade::Upgraded>), CacheError> {
        let mut headers = self.headers.clone();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        let asking = async {
            let sent = self.now();
            let (mut response, server) = self
                .send(&OriginRequest {
                    method: &Method::GET,
                    headers: &headers,
                    body: None,
                    has_fallback: false,
                })
                .await?;
            let upgraded = hyper::upgrade::on(&mut response).await.ok();
            Ok((self.response((response, server), sent), upgraded))
        };
        self.run_in_lane(Lane::Passthrough, Box::pin(asking)).await
    }

    /// The names with which it would go to the origin under that host name and port.
    pub(crate) fn names(&self, url: &PublicUrl) -> Names {
        let config = &self.origin.config;
        let uses_own_name = config.is_mirror || self.terms.target.is_some();
        let host = config
            .host
            .clone()
            .or_else(|| (!uses_own_name).then(|| url.host()));
        let tls = config
            .sni
            .clone()
            .or_else(|| Some(host.as_ref()?.split(':').next()?.to_owned()));
        Names {
            public: url.name.clone(),
            host,
            tls,
        }
    }

    async fn run_in_lane<T>(
        &self,
        lane: Lane,
        asking: impl Future<Output = Result<T, CacheError>>,
    ) -> Result<T, CacheError> {
        timeout(
            self.origin.config.timeout,
            self.origin.lanes.run(lane, self.pool_client(), asking),
        )
        .await
        .unwrap_or(Err(CacheError::Timeout))
    }

    async fn send(&self, sending: &OriginRequest<'_>) -> Result<ServerResponse<'_>, CacheError> {
        let servers = &self.origin.servers;
        let mut order = Vec::from_iter(0..servers.len());
        order.sort_by_cached_key(|at| servers[*at].is_down());
        let mut error = CacheError::Unreachable;
        for (tried, &at) in order.iter().enumerate() {
            let given_up = async {
                servers[at].down().await;
                let has_alternative = sending.has_fallback
                    || order[tried + 1..]
                        .iter()
                        .any(|next| !servers[*next].is_down());
                if !(sending.is_repeatable() && has_alternative) {
                    pending::<()>().await;
                }
            };
            let result = tokio::select! {
                biased;
                () = given_up => Err(CacheError::Timeout),
                result = self.send_to(at, sending) => result,
                never = self.watch(at) => match never {},
            };
            match result {
                Ok(response) => return Ok((response, &servers[at])),
                Err(CacheError::Closed) if !sending.is_repeatable() => {
                    return Err(CacheError::Closed);
                }
                Err(found) => error = found,
            }
        }
        Err(error)
    }

    async fn send_to(
        &self,
        at: usize,
        sending: &OriginRequest<'_>,
    ) -> Result<http1::Response<Incoming>, CacheError> {
        let server = &self.origin.servers[at];
        let start = Instant::now();
        let result = match self.send_once(server, sending).await {
            // The server may just have closed a pooled connection.
            Err(CacheError::Closed) if sending.is_repeatable() => {
                self.send_once(server, sending).await
            }
            result => result,
        };
        match &result {
            Ok(_) => {
                server.on_response();
                // The time of an upload depends on its client.
                if sending.is_repeatable() {
                    self.cache().traffic.count_origin(
                        &self.origin.config.site,
                        self.now(),
                        start.elapsed(),
                    );
                }
            }
            Err(CacheError::Unreachable) => {
                // A failure under the name of a preview, which visitors choose, could otherwise
                // mark it down for all.
                if self.url.name == self.origin.config.domain || !server.url.starts_with("https:") {
                    server.mark_down();
                }
                self.probe(at);
            }
            Err(_) => self.probe(at),
        }
        result
    }

    async fn send_once(
        &self,
        server: &Server,
        sending: &OriginRequest<'_>,
    ) -> Result<http1::Response<Incoming>, CacheError> {
        let names = self.names(&self.url);
        let ruled = &self.terms.headers;
        let is_ruled = |name: &str| {
            ruled.iter().any(|(set, _)| {
                forwarding::as_gateways_read(set) == forwarding::as_gateways_read(name)
            })
        };
        let kept = sending
            .headers
            .iter()
            .filter(|(name, _)| !is_ruled(name.as_str()));
        let set = ruled
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.as_str(), value.as_bytes()));
        let url = [
            server.url.as_str(),
            self.terms.target.as_ref().unwrap_or(&self.url.path),
        ]
        .concat();
        let mut head = names.request(sending.method.as_str(), &url);
        for (name, value) in kept
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .chain(set)
        {
            head = head.header(name, value);
        }
        let request = head.body(sending.body()).map_err(|_| CacheError::Closed)?;
        self.origin.sent_requests.fetch_add(1, Ordering::Relaxed);
        let client = self
            .worker
            .connections
            .client(&self.origin, &names, sending.reuse());
        client.request(request).await.map_err(|error| {
            self.origin.on_error(server, &error);
            if error.is_connect() {
                CacheError::Unreachable
            } else {
                CacheError::Closed
            }
        })
    }

    fn response(&self, (response, server): ServerResponse<'_>, sent: WallTime) -> Response {
        let (parts, body) = response.into_parts();
        let origin = Arc::clone(&self.origin);
        let mut headers = HeaderMap::new();
        for (name, value) in &parts.headers {
            if let (Ok(name), Ok(value)) = (
                HeaderName::try_from(name.as_str()),
                HeaderValue::from_bytes(value.as_bytes()),
            ) {
                headers.append(name, value);
            }
        }
        // The paths of a proxy rule's server are not those of the site.
        if self.terms.target.is_none() {
            forwarding::hide_origin(&mut headers, &server.url);
        }
        // By default, nginx redirects to the name in `Host` together with its own port.
        if let Ok(url) = server.url.parse::<http1::Uri>()
            && let Some((scheme, port)) = url.scheme_str().zip(url.port_u16())
        {
            forwarding::hide_origin(
                &mut headers,
                &format!("{scheme}://{}:{port}", self.url.name),
            );
        }
        let body = body.into_data_stream().inspect_ok(move |chunk| {
            _ = origin
                .received_bytes
                .fetch_add(chunk.len() as u64, Ordering::Relaxed)
        });
        let status = StatusCode::from_u16(parts.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
        Response::new(self, sent, status, &headers, body)
    }
}
