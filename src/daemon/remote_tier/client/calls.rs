//! An adapter that lets the `object_store` crate use awc, the node's HTTP client, which avoids a
//! second HTTP library.
//!
//! awc's client is not `Send`, so requests are passed through a channel.

use std::fmt::Display;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::tls;
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::sync::{mpsc, oneshot};

/// How long connecting, and the head of the answer to a read, may each take. A guess.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write, or the body of an answer, may take: a part at 70 kB a second.
const TRANSFER: Duration = Duration::from_secs(120);
/// Longest answer, in bytes: twice what a reader asks for.
const MAX_ANSWER: usize = 8 << 20;
/// Most calls at once.
const AT_ONCE: usize = 64;

/// A request, and the channel for its response.
type RemoteCall = (
    HttpRequest,
    oneshot::Sender<Result<HttpResponse, HttpError>>,
);

/// The client that `object_store` uses. It passes each request to [`RemoteCalls`].
#[derive(Debug)]
pub(super) struct RemoteClient {
    calls: mpsc::Sender<RemoteCall>,
    allows_http: bool,
}

/// The calls that wait to be made.
pub(crate) struct RemoteCalls(mpsc::Receiver<RemoteCall>);

/// Returns a client for `object_store`, and the receiver that sends its requests.
pub(super) fn channel() -> (RemoteClient, RemoteCalls) {
    let (calls, receiver) = mpsc::channel(1);
    let client = RemoteClient {
        calls,
        allows_http: false,
    };
    (client, RemoteCalls(receiver))
}

impl HttpConnector for RemoteClient {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .is_some_and(|value| value == "true");
        Ok(HttpClient::new(Self {
            calls: self.calls.clone(),
            allows_http,
        }))
    }
}

#[async_trait::async_trait]
impl HttpService for RemoteClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.allows_http && request.uri().scheme_str() != Some("https") {
            return Err(HttpError::new_boxed(
                HttpErrorKind::Unknown,
                "an http:// endpoint requires AWS_ALLOW_HTTP=true (or GOOGLE_ALLOW_HTTP, \
                 AZURE_ALLOW_HTTP)"
                    .into(),
            ));
        }

        let (reply, response) = oneshot::channel();
        // If this fails, `reply` is dropped, and the next line reports the error.
        self.calls.send((request, reply)).await.ok();
        response
            .await
            .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?
    }
}

impl RemoteCalls {
    /// Sends the requests, up to [`AT_ONCE`] concurrently, until the remote tier is dropped. Trusts
    /// the certificate authorities of this machine.
    pub(crate) async fn run(mut self) {
        let settings = ClientSettings {
            tls: Some(tls::trusted_here()),
            connect_timeout: TIMEOUT,
            ..ClientSettings::default()
        };
        let client = &settings.build();

        let handle_call = |(request, reply): RemoteCall| async move {
            let result = send(client, request).await;
            // The caller may have given up.
            drop(reply.send(result));
        };
        stream::poll_fn(|context| self.0.poll_recv(context))
            .for_each_concurrent(AT_ONCE, handle_call)
            .await;
    }
}

/// Sends a request of `object_store` with awc, and converts the response back.
async fn send(client: &awc::Client, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let (head, body) = request.into_parts();
    let method = head.method.as_str().parse().map_err(retryable)?;
    let mut request = client.request(method, head.uri.to_string());
    for (name, value) in &head.headers {
        request = request.append_header((name.as_str(), value.as_bytes()));
    }

    let body = body.collect().await?.to_bytes();
    let timeout = if body.is_empty() { TIMEOUT } else { TRANSFER };
    let sending = request.timeout(timeout).send_body(body);
    let mut response = sending.await.map_err(retryable)?;

    // The response to HEAD has no body, although its length is that of the object.
    let response_body = if head.method == http1::Method::HEAD {
        bytes::Bytes::new()
    } else {
        let reading = tokio::time::timeout(TRANSFER, response.body().limit(MAX_ANSWER));
        reading.await.map_err(retryable)?.map_err(retryable)?
    };

    let mut converted = http1::Response::builder().status(response.status().as_u16());
    for (name, value) in response.headers() {
        converted = converted.header(name.as_str(), value.as_bytes());
    }
    converted.body(response_body.into()).map_err(retryable)
}

/// Returns an error after which `object_store` repeats the request. Every request to the remote
/// tier may be repeated.
fn retryable(why: impl Display) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, why.to_string().into())
}
