//! Tunnels: connections that change from HTTP to another protocol (RFC 9110 section 7.8).
//!
//! 1. Only a WebSocket passes, or a protocol that a rule names. The origin is offered no other, and
//!    may switch to no other, because the node cannot check what happens inside a tunnel.
//! 2. No byte after the request reaches the origin before it has agreed. If it does not agree, the
//!    client's connection is closed, so those bytes never count as a request.

use std::io;
use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use bytes::BytesMut;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_server::body::Body;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::timeout::ClientTimeout;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{SMALL_BODY, has_body};
use crate::reply::respond;
use crate::request::Request;
use crate::rules::forwarding;
use crate::status::CacheError;
use crate::upstream::{Chunks, Upload};

const WEBSOCKET: &str = "websocket";
/// A tunnel is closed if its client sends nothing for a day.
const SILENCE: ClientTimeout = ClientTimeout {
    idle: Duration::from_hours(24),
    rate: 0,
};
/// The size of the buffer for each read from the origin's side of a tunnel, in bytes.
const BUFFER: usize = 8 << 10;

/// Returns the protocol of the tunnel that the request `client` asks for, or `None` if it is an
/// ordinary request.
///
/// - A WebSocket is always allowed, but only a `GET` opens one.
/// - Any other protocol must be among `allowed`, and the client's first such offer is chosen. Fails
///   if no tunnel can follow the request.
pub(crate) fn requested_protocol(
    client: &HttpRequest,
    allowed: &[String],
) -> Result<Option<HeaderValue>, Problem> {
    let headers = client.headers();
    if forwarding::is_websocket(headers) {
        let is_get = client.method() == Method::GET;
        return Ok(is_get.then_some(HeaderValue::from_static(WEBSOCKET)));
    }
    let Some(protocol) = forwarding::offered_protocol(headers, allowed) else {
        return Ok(None);
    };

    let is_small = forwarding::stated_length(headers).is_some_and(|length| length <= SMALL_BODY);
    let has_connection_upgrade = client.head().upgrade();
    let is_possible = client.version() == Version::HTTP_11
        && has_connection_upgrade
        && client.method() != Method::HEAD
        && (is_small || !has_body(client));
    if !is_possible {
        let why = format!(
            "An upgrade needs HTTP/1.1, `Connection: upgrade` and another method than HEAD. A body \
             needs a Content-Length of at most {SMALL_BODY}."
        );
        return Err(Problem::new(StatusCode::BAD_REQUEST, "bad-upgrade", why));
    }
    Ok(Some(protocol))
}

impl Request {
    /// Asks the origin to switch to `protocol`. If the origin agrees, relays the bytes between it
    /// and the client, in both directions. Otherwise passes the origin's response on, and closes
    /// the client's connection.
    pub(crate) async fn tunnel(
        &self,
        protocol: HeaderValue,
        client: &HttpRequest,
        incoming: Payload,
    ) -> Result<HttpResponse, CacheError> {
        let mut headers = self.headers.clone();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol.clone());

        // `body` goes to the origin with the request, and `from_client` only after the switch. For
        // a WebSocket, the HTTP server presents the tunnel's bytes as the request's payload. For
        // any other protocol, the payload is an ordinary body, and the tunnel's bytes follow it.
        let (body, from_client) = if protocol == WEBSOCKET {
            (None, Body::new(client, incoming, SILENCE))
        } else {
            if let Some(length) = forwarding::stated_length(client.headers()) {
                headers.insert(header::CONTENT_LENGTH, length.into());
            }
            let body = match self.body_before_tunnel(client, incoming).await {
                Ok(body) => body,
                Err(problem) => return Ok(HttpResponse::from_error(problem)),
            };
            let from_client = Body::after_request(client, SILENCE).ok_or(CacheError::Closed)?;
            (body, from_client)
        };

        let (response, upgraded) = self.request_upgrade(&headers, body).await?;
        // An origin that has not agreed has handled an ordinary request, which may have been a
        // write.
        let Some(upgraded) = upgraded else {
            if !self.method.is_safe() {
                self.invalidate_after_write(&response.head).await;
            }
            let mut refusal = self.pass_on(response);
            refusal
                .head_mut()
                .set_connection_type(ConnectionType::Close);
            return Ok(refusal);
        };

        let (from_origin, to_origin) = tokio::io::split(TokioIo::new(upgraded));
        actix_rt::spawn(write_chunks(from_client, to_origin));
        let unknown_length = None;
        let to_client = self.streamed(unknown_length, read_chunks(from_origin));

        let mut accepted = respond(
            StatusCode::SWITCHING_PROTOCOLS,
            response.head.headers,
            to_client,
        );
        accepted.headers_mut().insert(header::UPGRADE, protocol);
        accepted
            .head_mut()
            .set_connection_type(ConnectionType::Upgrade);
        accepted.head_mut().no_chunking(true);
        Ok(accepted)
    }

    /// Reads the small body of the request for a tunnel, if it has one.
    async fn body_before_tunnel(
        &self,
        client: &HttpRequest,
        incoming: Payload,
    ) -> Result<Option<Upload>, Problem> {
        if !has_body(client) {
            return Ok(None);
        }
        let client_timeout = self.worker.service.settings.client_timeout;
        let mut body = Body::new(client, incoming, client_timeout);
        self.buffer(client, &mut body).await.map(Some)
    }
}

/// Copies the client's bytes to the origin until they end or fail, and then closes that direction.
async fn write_chunks(
    mut from_client: Body,
    mut to_origin: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some(Ok(bytes)) = from_client.next().await {
        to_origin.write_all(&bytes).await?;
        to_origin.flush().await?;
    }
    to_origin.shutdown().await
}

/// Turns the origin's side of a tunnel into a stream of chunks.
fn read_chunks(from_origin: impl AsyncRead + Unpin + 'static) -> Chunks {
    let chunks = stream::try_unfold(from_origin, |mut from_origin| async move {
        let mut buffer = BytesMut::with_capacity(BUFFER);
        match from_origin.read_buf(&mut buffer).await {
            Ok(0) => Ok(None),
            Ok(_) => Ok(Some((buffer.freeze(), from_origin))),
            Err(_) => Err(CacheError::Truncated),
        }
    });
    chunks.boxed_local()
}
