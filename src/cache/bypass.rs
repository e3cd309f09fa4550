//! The requests that go straight to the origin: other methods than `GET` and `HEAD`, requests with
//! a body, and WebSockets.

use std::rc::Rc;
use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{ConnectionType, StatusCode, Version};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::purge::PurgeTarget;
use gossip_cdn_server::body::{Body, GivenUp};
use gossip_cdn_server::timeout::ClientTimeout;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::origins::Lane;
use crate::reply::respond;
use crate::request::Request;
use crate::rules::storing::{self, MAX_GROUPS};
use crate::rules::{Head, forwarding};
use crate::status::CacheError;
use crate::upstream::{Response, Upload};

/// A WebSocket is closed if its client sends nothing for a day.
const WEBSOCKET: ClientTimeout = ClientTimeout {
    idle: Duration::from_hours(24),
    rate: 0,
};

/// Whether a client's request has a body.
pub(crate) fn has_body(client: &HttpRequest) -> bool {
    client.headers().contains_key(header::TRANSFER_ENCODING)
        || forwarding::stated_length(client.headers()).is_some_and(|length| length > 0)
}

impl Request {
    /// Passes the request on. If it has changed something, the cache drops what is outdated before
    /// the client learns of it.
    pub(crate) async fn bypass(
        self: &Rc<Self>,
        client: &HttpRequest,
        payload: Payload,
    ) -> Result<HttpResponse, CacheError> {
        let mut body = Body::new(client, payload, self.worker.service.settings.client_timeout);
        let length = forwarding::stated_length(client.headers());
        let is_http2 = client.version() == Version::HTTP_2;
        // In HTTP/2, only the frames show whether a request without a length has a body.
        let first = if is_http2 && length.is_none() {
            body.next()
                .await
                .filter(|chunk| !chunk.as_ref().is_ok_and(Bytes::is_empty))
        } else {
            None
        };
        let upload = (first.is_some() || has_body(client))
            .then(|| stream::iter(first).chain(body.clone()).boxed_local());
        let is_pending = upload.is_some() && !is_http2;
        let exchange = Rc::clone(self).exchange(upload, length);
        // A write takes effect even if its client leaves, so it has a task of its own.
        let response = if self.method.is_safe() {
            exchange.await
        } else {
            actix_rt::spawn(exchange)
                .await
                .unwrap_or(Err(CacheError::Truncated))
        };
        let is_refused = !response
            .as_ref()
            .is_ok_and(|response| response.head.status.is_success());
        if let Some(given_up) = client
            .conn_data::<GivenUp>()
            .filter(|_| is_pending && is_refused)
        {
            given_up.hold(body);
        }
        response.map(|response| self.pass_on(response))
    }

    async fn exchange(
        self: Rc<Self>,
        body: Option<Upload>,
        length: Option<u64>,
    ) -> Result<Response, CacheError> {
        let response = match body {
            Some(body) => self.upload(body, length).await?,
            None => {
                let mut headers = self.passthrough_headers();
                length.map(|zero| headers.insert(header::CONTENT_LENGTH, zero.into()));
                self.ask_origin(Lane::Passthrough, &self.method, &headers)
                    .await?
            }
        };
        if !self.method.is_safe() {
            self.invalidate_after_write(&response.head).await;
        }
        Ok(response)
    }

    /// See RFC 9111 section 4.4, and RFC 9875 section 3.
    async fn invalidate_after_write(&self, head: &Head) {
        if head.status.as_u16() < 400 {
            self.invalidate().await;
        }
        let name = &self.url.name;
        let targets = match storing::invalidated_groups(&head.headers)
            .filter(|groups| groups.len() <= MAX_GROUPS)
        {
            Some(groups) => groups
                .iter()
                .map(|group| PurgeTarget::group(name, group))
                .collect(),
            // Purging too much is safe, and purging too little is not.
            None => vec![PurgeTarget::prefix(name, "/")],
        };
        if !targets.is_empty() {
            self.worker.purge(targets).await;
        }
    }

    /// Joins the client's connection to one with the origin, if the origin agrees to a WebSocket.
    pub(crate) async fn tunnel(
        &self,
        client: &HttpRequest,
        payload: Payload,
    ) -> Result<HttpResponse, CacheError> {
        let (response, upgraded) = self.upgrade().await?;
        let Some(upgraded) = upgraded else {
            let mut refusal = self.pass_on(response);
            // The server would take all that follows on this connection for the body of this
            // request.
            refusal
                .head_mut()
                .set_connection_type(ConnectionType::Close);
            return Ok(refusal);
        };
        let (from_origin, mut to_origin) = tokio::io::split(TokioIo::new(upgraded));
        let mut from_client = Body::new(client, payload, WEBSOCKET);
        actix_rt::spawn(async move {
            while let Some(Ok(bytes)) = from_client.next().await {
                to_origin.write_all(&bytes).await?;
                to_origin.flush().await?;
            }
            to_origin.shutdown().await
        });
        let to_client = stream::try_unfold(from_origin, |mut from_origin| async move {
            let mut bytes = BytesMut::with_capacity(8 << 10);
            from_origin
                .read_buf(&mut bytes)
                .await
                .map(|read| (read > 0).then(|| (bytes.freeze(), from_origin)))
        });
        let to_client = self.streamed(
            None,
            to_client.map_err(|_| CacheError::Truncated).boxed_local(),
        );
        let mut accepted = respond(
            StatusCode::SWITCHING_PROTOCOLS,
            response.head.headers,
            to_client,
        );
        accepted
            .headers_mut()
            .insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        accepted
            .head_mut()
            .set_connection_type(ConnectionType::Upgrade);
        accepted.head_mut().no_chunking(true);
        Ok(accepted)
    }
}
