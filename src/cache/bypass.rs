//! The requests that go straight to the origin: other methods than `GET` and `HEAD`, requests with
//! a body, and tunnels.

pub(crate) mod ask;
pub(crate) mod tunnel;

use std::rc::Rc;

use actix_web::http::{StatusCode, Version, header};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use gossip_cdn_server::body::{Body, RefusedBody, bytes_to_reserve};
use gossip_cdn_server::problem::Problem;

use crate::origins::Lane;
use crate::request::Request;
use crate::rules::storing::{self, MAX_GROUPS};
use crate::rules::{Head, forwarding};
use crate::status::CacheError;
use crate::upstream::{Response, Upload};

/// A body of at most so many bytes is read before the origin is asked. So forms and logins do not
/// wait among slow uploads, and take no connection to the origin if they stall.
const SMALL_BODY: u64 = 16 << 10;

/// Returns whether the headers of a client's request announce a body.
pub(crate) fn has_body(client: &HttpRequest) -> bool {
    client.headers().contains_key(header::TRANSFER_ENCODING)
        || forwarding::stated_length(client.headers()).is_some_and(|length| length > 0)
}

/// Returns the body to send to the origin, or `None` if the client's request has none.
async fn body_to_upload(client: &HttpRequest, body: &mut Body) -> Option<Upload> {
    // In HTTP/2, only the first frame shows whether a request without a length has a body.
    if client.version() == Version::HTTP_2 && forwarding::stated_length(client.headers()).is_none()
    {
        match body.next().await {
            // No data has come, so `has_body` decides below.
            None => {}
            Some(Ok(chunk)) if chunk.is_empty() => {}
            // Put the chunk that was read back in front of the rest.
            Some(first) => return Some(stream::iter([first]).chain(body.clone()).boxed_local()),
        }
    }
    has_body(client).then(|| body.clone().boxed_local())
}

impl Request {
    /// Forwards the request to the origin without using the cache. After a write, the outdated
    /// entries are removed before the client gets the response.
    pub(crate) async fn bypass(
        self: &Rc<Self>,
        client: &HttpRequest,
        incoming: Payload,
    ) -> Result<HttpResponse, CacheError> {
        let mut body = Body::new(
            client,
            incoming,
            self.worker.service.settings.client_timeout,
        );
        let length = forwarding::stated_length(client.headers());
        let upload = match length {
            Some(1..=SMALL_BODY) => match self.buffer(client, &mut body).await {
                Ok(upload) => Some((Lane::Passthrough, upload)),
                Err(problem) => return Ok(HttpResponse::from_error(problem)),
            },
            Some(_) | None => {
                let upload = body_to_upload(client, &mut body).await;
                upload.map(|upload| (Lane::Upload, upload))
            }
        };
        let is_http1_upload = upload.is_some() && client.version() != Version::HTTP_2;

        let exchange = Rc::clone(self).exchange(upload, length);
        // A write takes effect even if its client leaves, so it has a task of its own.
        let response = if self.method.is_safe() {
            exchange.await
        } else {
            actix_rt::spawn(exchange)
                .await
                .unwrap_or(Err(CacheError::Truncated))
        };

        // If the body of a refused upload were dropped, this node's HTTP server would drain it for
        // as long as the client sends. Holding on to it makes the server close the connection.
        let is_accepted = matches!(&response, Ok(response) if response.head.status.is_success());
        if is_http1_upload
            && !is_accepted
            && let Some(refused_body) = client.conn_data::<RefusedBody>()
        {
            refused_body.hold(body);
        }
        Ok(self.pass_on(response?))
    }

    /// Reads the whole of a small body into memory, and returns it as an upload of one chunk. Fails
    /// if the client may take no more memory, or if the body breaks off.
    async fn buffer(&self, client: &HttpRequest, body: &mut Body) -> Result<Upload, Problem> {
        let pools = &self.worker.service.pools;
        let memory = pools
            .admit_body(self.pool_client(), bytes_to_reserve(client, usize::MAX))
            .map_err(|_| {
                let why = "Too many request bodies are arriving at once. Try again later.";
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", why).header("Retry-After", 1)
            })?;
        let bytes = body.buffer(memory).await.map_err(|_| {
            let why = "The request body ended early or arrived too slowly; nothing was passed on.";
            Problem::new(StatusCode::BAD_REQUEST, "body-cut", why)
        })?;
        Ok(stream::iter([Ok(bytes)]).boxed_local())
    }

    /// Sends the request to the origin. `body` is its lane and its body, if it has one. After a
    /// write, invalidates the entries that it may have changed.
    async fn exchange(
        self: Rc<Self>,
        body: Option<(Lane, Upload)>,
        length: Option<u64>,
    ) -> Result<Response, CacheError> {
        let response = match body {
            Some((lane, body)) => self.upload(lane, body, length).await?,
            None => {
                let mut headers = self.passthrough_headers();
                // Keep the client's `Content-Length: 0`.
                if let Some(length) = length {
                    headers.insert(header::CONTENT_LENGTH, length.into());
                }
                self.ask_origin(Lane::Passthrough, &self.method, &headers)
                    .await?
            }
        };
        if !self.method.is_safe() {
            self.invalidate_after_write(&response.head).await;
        }
        Ok(response)
    }

    /// Invalidates the URL unless the write has failed (RFC 9111 section 4.4), and purges the
    /// groups that the response names (RFC 9875 section 3).
    async fn invalidate_after_write(&self, response: &Head) {
        if response.status.as_u16() < 400 {
            self.invalidate().await;
        }

        let host = &self.url.name;
        let targets = match storing::invalidated_groups(&response.headers) {
            Some(groups) if groups.len() <= MAX_GROUPS => groups
                .iter()
                .map(|group| PurgeTarget::group(host, group))
                .collect(),
            // The list is too long or malformed. Purging too much is safe, so purge the whole host.
            Some(_) | None => vec![PurgeTarget::prefix(host, "/")],
        };
        if !targets.is_empty() {
            self.worker.purge(targets).await;
        }
    }
}
