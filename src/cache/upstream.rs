//! Sends requests to an origin. Redirects are passed on and never followed, and every body is framed again.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_web::error::PayloadError;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::WallTime;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use send_wrapper::SendWrapper;
use tokio::time::{Instant, sleep_until, timeout};

use crate::connections::Outgoing;
use crate::origins::Lane;
use crate::request::Request;
use crate::rules::{Head, forwarding};
use crate::status::CacheError;

/// How long an origin may stay silent, before its response or within it. nginx waits as long.
pub(crate) const SILENCE: Duration = Duration::from_mins(1);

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
}

impl Response {
    /// The response to a request that was sent at that time, with its headers as they came from the network.
    pub(crate) fn new<E>(
        request: &Request,
        sent: WallTime,
        status: StatusCode,
        headers: &HeaderMap,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin + 'static,
    ) -> Self {
        let head = Head::new(status, forwarding::end_to_end(headers), request.context, sent, request.now());
        let length = if status == StatusCode::NO_CONTENT { Some(0) } else { forwarding::stated_length(headers) };
        let body = stream::try_unfold(body, |mut body| async move {
            let next = timeout(SILENCE, body.next()).await.map_err(|_| CacheError::Timeout)?;
            Ok(next.transpose().map_err(|_| CacheError::Truncated)?.map(|chunk| (chunk, body)))
        });
        Self { head, length, body: body.fuse().boxed_local() }
    }
}

impl Request {
    /// Sends a request without a body to the origin.
    pub(crate) async fn ask_origin(&self, lane: Lane, method: &Method, headers: &HeaderMap) -> Result<Response, CacheError> {
        let asking = async {
            let (_turn, sent) = (self.origin.turn(lane).await?, self.now());
            let response = match self.send(method, headers, Outgoing::default()).await {
                // The origin may just have closed a pooled connection.
                Err(has_connected) if has_connected && method.is_safe() => self.send(method, headers, Outgoing::default()).await,
                response => response,
            };
            Ok(self.response(response.map_err(|_| CacheError::Unreachable)?, sent))
        };
        timeout(SILENCE, asking).await.unwrap_or(Err(CacheError::Timeout))
    }

    /// Sends this request to the origin with the client's body, of that length if it is known.
    pub(crate) async fn upload(&self, body: Upload, length: Option<u64>) -> Result<Response, CacheError> {
        let (mut headers, active, sent) = (self.own_headers(), Rc::new(Cell::new(Instant::now())), self.now());
        match length {
            Some(length) => headers.insert(header::CONTENT_LENGTH, length.into()),
            None => headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
        };
        let sending = Rc::clone(&active);
        let frames =
            body.inspect(move |_| sending.set(Instant::now())).map_ok(Frame::data).map_err(|error| io::Error::other(error.to_string()));
        let silence = async {
            while active.get().elapsed() < SILENCE {
                sleep_until(active.get() + SILENCE).await;
            }
        };
        // The connection's task runs on this thread too.
        tokio::select! {
            response = self.send(&self.method, &headers, StreamBody::new(SendWrapper::new(frames)).boxed_unsync()) => {
                Ok(self.response(response.map_err(|_| CacheError::Unreachable)?, sent))
            }
            () = silence => Err(CacheError::Timeout),
        }
    }

    /// Asks the origin for a WebSocket. If it agrees, the connection comes with the response.
    pub(crate) async fn upgrade(&self) -> Result<(Response, Option<hyper::upgrade::Upgraded>), CacheError> {
        let (mut headers, sent) = (self.headers.clone(), self.now());
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        let asking = async {
            let _turn = self.origin.turn(Lane::Passing).await?;
            let mut response = self.send(&Method::GET, &headers, Outgoing::default()).await.map_err(|_| CacheError::Unreachable)?;
            let upgraded = hyper::upgrade::on(&mut response).await.ok();
            Ok((self.response(response, sent), upgraded))
        };
        timeout(SILENCE, asking).await.unwrap_or(Err(CacheError::Timeout))
    }

    /// The error says whether there was a connection.
    async fn send(&self, method: &Method, headers: &HeaderMap, body: Outgoing) -> Result<http1::Response<Incoming>, bool> {
        let url = [self.origin.config.url.as_str(), &self.url.path].concat();
        let mut head = http1::Request::builder().method(method.as_str()).uri(url);
        // Without this header, the client sends the name in the URL.
        if !self.origin.config.is_mirror {
            head = head.header(http1::header::HOST, self.origin.public_host(&self.url).as_bytes());
        }
        let request = headers.iter().fold(head, |head, (name, value)| head.header(name.as_str(), value.as_bytes())).body(body);
        self.origin.sent_requests.fetch_add(1, Ordering::Relaxed);
        let client = self.worker.connections.client(&self.origin, headers);
        client.request(request.map_err(|_| false)?).await.map_err(|error| {
            self.origin.on_error(&error);
            !error.is_connect()
        })
    }

    fn response(&self, response: http1::Response<Incoming>, sent: WallTime) -> Response {
        let (parts, body) = response.into_parts();
        let origin = Arc::clone(&self.origin);
        let mut headers = HeaderMap::new();
        for (name, value) in &parts.headers {
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name.as_str()), HeaderValue::from_bytes(value.as_bytes())) {
                headers.append(name, value);
            }
        }
        forwarding::hide_origin(&mut headers, &origin.config.url);
        // By default, nginx redirects to the name in `Host` together with its own port.
        if let Ok(url) = origin.config.url.parse::<http1::Uri>()
            && let Some((scheme, port)) = url.scheme_str().zip(url.port_u16())
        {
            forwarding::hide_origin(&mut headers, &format!("{scheme}://{}:{port}", origin.name));
        }
        let body =
            body.into_data_stream().inspect_ok(move |chunk| _ = origin.received_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed));
        let status = StatusCode::from_u16(parts.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
        Response::new(self, sent, status, &headers, body)
    }
}
