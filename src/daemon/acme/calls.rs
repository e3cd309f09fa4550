//! An adapter that lets the `instant-acme` crate use awc, the node's HTTP client, which avoids a
//! second HTTP library.
//!
//! instant-acme requires a client that is `Send`, and awc's is not, so requests are passed through
//! a channel.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::tls;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long connecting, the head of an answer, and its body may each take. A guess.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest answer, in bytes. A chain of certificates has a few thousand.
const MAX_ANSWER: usize = 1 << 20;

type AcmeRequest = http1::Request<BodyWrapper<Bytes>>;

/// A request, and the channel for its response.
type Call = (AcmeRequest, oneshot::Sender<Result<BytesResponse, Error>>);

/// The client that instant-acme uses. It passes each request to [`with_client`].
struct AcmeClient {
    calls: mpsc::Sender<Call>,
}

impl HttpClient for AcmeClient {
    fn request(&self, request: AcmeRequest) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let calls = self.calls.clone();
        let (reply, response) = oneshot::channel();
        Box::pin(async move {
            // If this fails, `reply` is dropped, and the next line reports the error.
            calls.send((request, reply)).await.ok();
            response.await.map_err(|error| Error::Other(error.into()))?
        })
    }
}

/// Runs `work` with an HTTP client that trusts the certificate authorities of this machine.
///
/// The client only passes its requests through a channel to a loop here, which sends them. That
/// loop ends when the client is dropped, so `work` must drop it.
pub(super) async fn with_client<F: Future>(
    work: impl FnOnce(Box<dyn HttpClient>) -> F,
) -> F::Output {
    let settings = ClientSettings {
        tls: Some(tls::trusted_here()),
        connect_timeout: TIMEOUT,
        response_timeout: Some(TIMEOUT),
        ..ClientSettings::default()
    };
    let client = settings.build();

    let (calls, mut receiver) = mpsc::channel(1);
    let working = work(Box::new(AcmeClient { calls }));
    let sending = async {
        while let Some((request, reply)) = receiver.recv().await {
            // The caller may have given up.
            reply.send(send(&client, request).await).ok();
        }
    };
    let (output, ()) = tokio::join!(working, sending);
    output
}

/// Sends a request of instant-acme with awc, and converts the response back.
async fn send(client: &awc::Client, request: AcmeRequest) -> Result<BytesResponse, Error> {
    let (head, body) = request.into_parts();
    let failed = |why: &dyn std::fmt::Display| Error::Other(format!("{}: {why}", head.uri).into());
    let Ok(body) = body.collect().await;

    let method = head.method.as_str().parse().map_err(|why| failed(&why))?;
    // awc does not retry a request whose connection the server is closing, so each request gets a
    // new connection.
    let mut request = client.request(method, head.uri.to_string()).force_close();
    for (name, value) in &head.headers {
        request = request.append_header((name.as_str(), value.as_bytes()));
    }

    let mut response = request
        .send_body(body.to_bytes())
        .await
        .map_err(|why| failed(&why))?;
    let response_body = timeout(TIMEOUT, response.body().limit(MAX_ANSWER))
        .await
        .map_err(|why| failed(&why))?
        .map_err(|why| failed(&why))?;

    let mut converted = http1::Response::builder().status(response.status().as_u16());
    for (name, value) in response.headers() {
        converted = converted.header(name.as_str(), value.as_bytes());
    }
    Ok(converted.body(Full::new(response_body))?.into())
}
