//! An adapter that lets the `object_store` crate use awc, the node's HTTP client, which avoids a
//! second HTTP library.
//!
//! awc's client is not `Send`, so requests are passed through a channel.

use std::fmt::Display;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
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

type RemoteCall = (
    HttpRequest,
    oneshot::Sender<Result<HttpResponse, HttpError>>,
);

#[derive(Debug)]
pub(super) struct RemoteClient {
    calls: mpsc::Sender<RemoteCall>,
    allows_http: bool,
}

/// The calls that wait to be made.
pub(crate) struct RemoteCalls(mpsc::Receiver<RemoteCall>);

pub(super) fn channel() -> (RemoteClient, RemoteCalls) {
    let (calls, receiver) = mpsc::channel(1);
    (
        RemoteClient {
            calls,
            allows_http: false,
        },
        RemoteCalls(receiver),
    )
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
        let (answer, answered) = oneshot::channel();
        // If nothing takes calls any more, the answer is dropped too, and that is reported.
        self.calls.send((request, answer)).await.ok();
        answered
            .await
            .map_err(|gone| HttpError::new(HttpErrorKind::Unknown, gone))?
    }
}

impl RemoteCalls {
    /// Makes calls until the remote tier is dropped. Trusts the authorities of this machine.
    pub(crate) async fn run(mut self) {
        let connector = awc::Connector::new()
            .timeout(TIMEOUT)
            .rustls_0_23(tls::trusted_here());
        let client = &awc::Client::builder()
            .connector(connector)
            .disable_redirects()
            .finish();
        // The caller may have given up.
        let answer = |(request, answer): RemoteCall| async move {
            drop(answer.send(call(client, request).await))
        };
        stream::poll_fn(|context| self.0.poll_recv(context))
            .for_each_concurrent(AT_ONCE, answer)
            .await;
    }
}

async fn call(client: &awc::Client, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let (head, body) = request.into_parts();
    let request = client.request(
        head.method.as_str().parse().map_err(failed)?,
        head.uri.to_string(),
    );
    let request = head.headers.iter().fold(request, |request, (name, value)| {
        request.append_header((name.as_str(), value.as_bytes()))
    });
    let body = body.collect().await?.to_bytes();
    let sending = request
        .timeout(if body.is_empty() { TIMEOUT } else { TRANSFER })
        .send_body(body);
    let mut answer = sending.await.map_err(failed)?.timeout(TRANSFER);
    // The length in the answer to HEAD is that of the object.
    let body = if head.method == http1::Method::HEAD {
        bytes::Bytes::new()
    } else {
        answer.body().limit(MAX_ANSWER).await.map_err(failed)?
    };
    let response = http1::Response::builder().status(answer.status().as_u16());
    let response = answer
        .headers()
        .iter()
        .fold(response, |response, (name, value)| {
            response.header(name.as_str(), value.as_bytes())
        });
    response.body(body.into()).map_err(failed)
}

/// An error after which `object_store` repeats the request. Every request to the remote tier may be
/// repeated.
fn failed(why: impl Display) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, why.to_string().into())
}
