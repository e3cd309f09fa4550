//! An adapter that lets the `instant-acme` crate use awc, the node's HTTP client, which avoids a
//! second HTTP library.
//!
//! instant-acme requires a client that is `Send`, and awc's is not, so requests are passed through
//! a channel.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use gossip_cdn_platform::tls;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use tokio::sync::{mpsc, oneshot};

/// How long connecting, the head of an answer, and its body may each take. A guess.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest answer, in bytes. A chain of certificates has a few thousand.
const MAX_ANSWER: usize = 1 << 20;

type AcmeRequest = http1::Request<BodyWrapper<Bytes>>;

struct AcmeClient(mpsc::Sender<(AcmeRequest, oneshot::Sender<Result<BytesResponse, Error>>)>);

impl HttpClient for AcmeClient {
    fn request(&self, request: AcmeRequest) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let calls = self.0.clone();
        let (answer, answered) = oneshot::channel();
        Box::pin(async move {
            // If nothing takes calls any more, the answer is dropped too, and that is reported.
            calls.send((request, answer)).await.ok();
            answered.await.map_err(|gone| Error::Other(gone.into()))?
        })
    }
}

/// Runs `work` with a client that trusts the authorities of this machine. `work` must drop the
/// client when it ends.
pub(super) async fn with_client<F: Future>(
    work: impl FnOnce(Box<dyn HttpClient>) -> F,
) -> F::Output {
    let connector = awc::Connector::new()
        .timeout(TIMEOUT)
        .rustls_0_23(tls::trusted_here());
    let client = awc::Client::builder()
        .connector(connector)
        .timeout(TIMEOUT)
        .disable_redirects()
        .finish();
    let (sender, mut calls) = mpsc::channel(1);
    let working = work(Box::new(AcmeClient(sender)));
    let calling = async {
        while let Some((request, answer)) = calls.recv().await {
            // The caller may have given up.
            answer.send(call(&client, request).await).ok();
        }
    };
    tokio::join!(working, calling).0
}

async fn call(client: &awc::Client, request: AcmeRequest) -> Result<BytesResponse, Error> {
    let (head, body) = request.into_parts();
    let failed = |why: &dyn std::fmt::Display| Error::Other(format!("{}: {why}", head.uri).into());
    let Ok(body) = body.collect().await;
    let method = head.method.as_str().parse().map_err(|why| failed(&why))?;
    // awc does not repeat a request that meets a closing connection, so each request has its own.
    let request = client.request(method, head.uri.to_string()).force_close();
    let request = head.headers.iter().fold(request, |request, (name, value)| {
        request.append_header((name.as_str(), value.as_bytes()))
    });
    let mut answer = request
        .send_body(body.to_bytes())
        .await
        .map_err(|why| failed(&why))?
        .timeout(TIMEOUT);
    let body = answer
        .body()
        .limit(MAX_ANSWER)
        .await
        .map_err(|why| failed(&why))?;
    let response = http1::Response::builder().status(answer.status().as_u16());
    let response = answer
        .headers()
        .iter()
        .fold(response, |response, (name, value)| {
            response.header(name.as_str(), value.as_bytes())
        });
    Ok(response.body(Full::new(body))?.into())
}
