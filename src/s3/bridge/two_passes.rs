//! Handles the requests that `s3s` can verify, but cannot parse as they are. As in MinIO, a header
//! may be in UTF-8, such as a file name in `Content-Disposition`. That holds for an upload, and for
//! the `response-` parameters of a download. `s3s` accepts only ASCII.
//!
//! The signature covers these values. So such a request passes `s3s` twice. The first pass only
//! verifies the signature of the unchanged request. The second pass runs the access check and the
//! operation, on a request without the signature and without these values. The operations read them
//! from the original request.

use std::sync::Arc;

use gossip_cdn_protocol::model::object::HEADERS;
use http1::{Extensions, HeaderMap, HeaderValue, Method, Uri};
use s3s::route::S3Route;
use s3s::service::S3ServiceBuilder;
use s3s::{Body, HttpError, HttpRequest, HttpResponse, S3Request, S3Response, S3Result};
use tokio::sync::Mutex;

use super::query;
use super::verified::Verified;

/// A route that matches every request and only stores it. `s3s` calls a route after it has checked
/// the signature.
#[derive(Clone, Default)]
struct FirstPass {
    accepted: Arc<Mutex<Option<S3Request<Body>>>>,
}

#[async_trait::async_trait]
impl S3Route for FirstPass {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// Allows every request, because the second pass checks the rights.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        *self.accepted.lock().await = Some(request);
        Ok(S3Response::new(Body::empty()))
    }
}

/// Returns whether a request must pass `s3s` twice.
pub(super) fn are_needed(request: &HttpRequest) -> bool {
    !utf8_headers(request.headers()).is_empty() || query::has(request, is_utf8_override)
}

/// Returns the names of the headers that an object stores, and whose values are UTF-8 but not
/// ASCII.
fn utf8_headers(headers: &HeaderMap) -> Vec<&'static str> {
    HEADERS
        .into_iter()
        .chain(["content-type"])
        .filter(|name| headers.get(*name).is_some_and(is_utf8_beyond_ascii))
        .collect()
}

/// Returns whether a parameter sets a header of the response to a valid value that is not ASCII.
fn is_utf8_override(name: &str, value: &str) -> bool {
    name.starts_with("response-")
        && HeaderValue::from_bytes(value.as_bytes()).is_ok_and(|value| is_utf8_beyond_ascii(&value))
}

fn is_utf8_beyond_ascii(value: &HeaderValue) -> bool {
    str::from_utf8(value.as_bytes()).is_ok_and(|text| !text.is_ascii())
}

/// Lets `service` verify the signature of a request, and do nothing else. Returns the request, or
/// the response with which `s3s` has refused it.
pub(super) async fn verify(
    mut service: S3ServiceBuilder,
    request: HttpRequest,
) -> Result<Result<S3Request<Body>, HttpResponse>, HttpError> {
    // `s3s` calls this route in place of an operation, and only after it has accepted the request.
    // The route just keeps the request.
    let first_pass = FirstPass::default();
    service.set_route(first_pass.clone());
    let response = service.build().call(request).await?;
    let accepted = first_pass.accepted.lock().await.take();
    Ok(accepted.ok_or(response))
}

/// Passes a request through `s3s` twice, because `s3s` can verify it but not parse it. The first
/// pass only checks the signature. The second runs the operation, on a copy without what `s3s`
/// would refuse. `new_service` returns the service for one pass.
pub(super) async fn handle(
    new_service: impl Fn() -> S3ServiceBuilder,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let accepted = match verify(new_service(), request).await? {
        Ok(accepted) => accepted,
        Err(refusal) => return Ok(refusal),
    };
    new_service().build().call(second_request(accepted)?).await
}

/// Builds the request that runs the operation, from the one whose signature `s3s` has just
/// accepted.
///
/// It leaves out what `s3s` cannot parse (values in UTF-8), and the signature, which would no
/// longer match.
fn second_request(accepted: S3Request<Body>) -> Result<HttpRequest, HttpError> {
    let mut request = http1::Request::builder()
        .method(accepted.method)
        .uri(accepted.uri)
        .body(accepted.input)
        .map_err(|error| HttpError::from_std_error(error.into()))?;

    let mut headers = accepted.headers;
    for name in utf8_headers(&headers) {
        headers.remove(name);
    }
    *request.headers_mut() = headers;
    *request.extensions_mut() = accepted.extensions;
    query::remove(&mut request, is_utf8_override)?;

    if accepted.credentials.is_some() {
        let trailers = accepted.trailing_headers;
        Verified { trailers }.replace_signature(&mut request)?;
    }
    Ok(request)
}
