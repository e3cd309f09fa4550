//! Handles the requests that `s3s` 0.14 can verify, but cannot parse as they are. There are two
//! kinds:
//!
//! 1. An object may have headers in UTF-8, such as a file name in `Content-Disposition`, as in
//!    MinIO. `s3s` accepts only ASCII.
//! 2. The list of parts in a CompleteMultipartUpload may have checksums that `s3s` does not know.
//!
//! The signature covers these headers and that body. So such a request passes `s3s` twice. The
//! first pass only verifies the signature of the unchanged request. The second pass runs the access
//! check and the operation, on a request without the signature and without what `s3s` would refuse.
//! The operations read that from the original request.

use std::sync::Arc;

use gossip_cdn_protocol::model::object::HEADERS;
use http1::{Extensions, HeaderMap, HeaderValue, Method, Uri};
use s3s::route::S3Route;
use s3s::service::S3ServiceBuilder;
use s3s::{
    Body, HttpError, HttpRequest, HttpResponse, S3Request, S3Response, S3Result, TrailingHeaders,
};
use tokio::sync::Mutex;

/// The body that `s3s` parses in place of a completion's list of parts.
const NO_PARTS: &str = "<CompleteMultipartUpload></CompleteMultipartUpload>";

/// The extension of a request whose signature the first pass has verified.
#[derive(Clone)]
pub(super) struct Verified {
    pub(super) trailers: Option<TrailingHeaders>,
}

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
    is_completion(request.method(), request.uri()) || !utf8_headers(request.headers()).is_empty()
}

/// Returns whether a request is a CompleteMultipartUpload. The access check refuses any other
/// `POST` with an upload id.
fn is_completion(method: &Method, uri: &Uri) -> bool {
    let query = uri.query().unwrap_or_default();
    method == Method::POST
        && form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "uploadId")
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
/// It leaves out what `s3s` cannot parse (a list of parts, and headers in UTF-8), and the
/// signature, which would no longer match. The extension `Verified` stands in for the signature.
fn second_request(accepted: S3Request<Body>) -> Result<HttpRequest, HttpError> {
    let body = if is_completion(&accepted.method, &accepted.uri) {
        Body::from(NO_PARTS.to_owned())
    } else {
        accepted.input
    };
    let mut request = http1::Request::builder()
        .method(accepted.method)
        .uri(without_signature(&accepted.uri))
        .body(body)
        .map_err(|error| HttpError::new(error.into()))?;

    let mut headers = accepted.headers;
    for name in utf8_headers(&headers) {
        headers.remove(name);
    }
    headers.remove("authorization");
    *request.headers_mut() = headers;

    if accepted.credentials.is_some() {
        request.extensions_mut().insert(Verified {
            trailers: accepted.trailing_headers,
        });
    }
    Ok(request)
}

/// Returns the path and the query of a URI, without the signature of a presigned URL.
fn without_signature(uri: &Uri) -> String {
    let pairs: Vec<&str> = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.starts_with("X-Amz-Signature=") && !pair.starts_with("Signature="))
        .collect();
    format!("{}?{}", uri.path(), pairs.join("&"))
}
