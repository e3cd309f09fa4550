//! Lets an object have headers in UTF-8, such as a file name in `Content-Disposition`, as MinIO
//! does.
//!
//! `s3s` 0.14 needs these headers to verify a signature, but refuses them when it parses the
//! operation. So such a request passes it twice: whole, up to the verification, and then without
//! them and without its signature. The operations read the headers from the original request.

use std::sync::Arc;

use gossip_cdn_protocol::model::object::HEADERS;
use http1::{Extensions, HeaderMap, Method, Uri};
use s3s::route::S3Route;
use s3s::service::S3ServiceBuilder;
use s3s::{
    Body, HttpError, HttpRequest, HttpResponse, S3Request, S3Response, S3Result, TrailingHeaders,
};
use tokio::sync::Mutex;

/// The extension of a request whose signature the first pass has verified.
#[derive(Clone)]
pub(crate) struct Verified {
    pub(crate) trailers: Option<TrailingHeaders>,
}

/// Keeps a request that `s3s` has accepted, with its decoded body.
#[derive(Clone, Default)]
struct FirstPass(Arc<Mutex<Option<S3Request<Body>>>>);

#[async_trait::async_trait]
impl S3Route for FirstPass {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// The second pass checks the rights.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        *self.0.lock().await = Some(request);
        Ok(S3Response::new(Body::empty()))
    }
}

/// The headers that `s3s` would refuse, although an object can have them.
pub(super) fn among(headers: &HeaderMap) -> Vec<&'static str> {
    let is_beyond_ascii = |value: &http1::HeaderValue| {
        str::from_utf8(value.as_bytes()).is_ok_and(|text| !text.is_ascii())
    };
    HEADERS
        .into_iter()
        .chain(["content-type"])
        .filter(|name| headers.get(*name).is_some_and(is_beyond_ascii))
        .collect()
}

/// Answers a request that has such headers.
pub(super) async fn ask(
    service: impl Fn() -> S3ServiceBuilder,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let mut first = service();
    let kept = FirstPass::default();
    first.set_route(kept.clone());
    let refusal = first.build().call(request).await?;
    let Some(mut accepted) = kept.0.lock().await.take() else {
        return Ok(refusal);
    };
    for name in among(&accepted.headers)
        .into_iter()
        .chain(["authorization"])
    {
        accepted.headers.remove(name);
    }
    let is_signature =
        |pair: &&str| pair.starts_with("X-Amz-Signature=") || pair.starts_with("Signature=");
    let query = Vec::from_iter(
        accepted
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !is_signature(pair)),
    )
    .join("&");
    let head = http1::Request::builder()
        .method(accepted.method)
        .uri(format!("{}?{query}", accepted.uri.path()));
    let mut second = head
        .body(accepted.input)
        .map_err(|error| HttpError::new(error.into()))?;
    *second.headers_mut() = accepted.headers;
    if accepted.credentials.is_some() {
        second.extensions_mut().insert(Verified {
            trailers: accepted.trailing_headers,
        });
    }
    service().build().call(second).await
}
