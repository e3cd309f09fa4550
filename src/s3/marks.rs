//! Reads the marks by which a request is recognised as one of an S3 client: in its headers, query
//! and host name.

use std::borrow::Cow;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::http::header::{self, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_server::guard::Guards;

/// Parameters that only S3 clients send.
const PARAMETERS: [&str; 8] = [
    "X-Amz-Signature",
    "AWSAccessKeyId",
    "list-type",
    "location",
    "uploads",
    "uploadId",
    "versionId",
    "x-id",
];

/// Returns the names and values in a request's query, decoded as `s3s` decodes them.
pub(super) fn parameters(
    request: &HttpRequest,
) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    form_urlencoded::parse(request.query_string().as_bytes())
}

/// Returns whether a request has a header or a query parameter that only S3 clients send.
pub(super) fn has_s3_marks(request: &HttpRequest) -> bool {
    let mut headers = request.headers().iter();
    headers.any(|(name, value)| is_s3_header(name.as_str(), value))
        || parameters(request).any(|(name, _)| PARAMETERS.contains(&name.as_ref()))
}

/// Returns whether only S3 clients send this header, or browsers in a preflight for them.
fn is_s3_header(name: &str, value: &HeaderValue) -> bool {
    match name {
        "authorization" => value.as_bytes().starts_with(b"AWS"),
        "access-control-request-headers" => {
            value.to_str().is_ok_and(|names| names.contains("x-amz-"))
        }
        "amz-sdk-invocation-id" => true,
        // CloudFront adds `x-amz-cf-id` to the requests of all clients.
        _ if name.starts_with("x-amz-cf-") => false,
        // Uploads through the native API have such metadata too.
        _ if name.starts_with("x-amz-meta-") => false,
        _ => name.starts_with("x-amz-"),
    }
}

/// Returns the bucket in a host name of the form `BUCKET.name`, or `None` for any other host.
pub(super) fn bucket_in_host(request: &HttpRequest) -> Option<String> {
    let guards = request.app_data::<Data<Guards>>()?;
    let host = request.headers().get(header::HOST)?.to_str().ok()?;
    guards.hosts.subdomain(host)
}

/// Returns whether a request is for STS, or for another service of AWS such as IAM. Tools post
/// those to the root of the S3 endpoint, with an `Action` in a form or in the query.
pub(super) fn is_for_sts(request: &HttpRequest) -> bool {
    if request.method() != Method::POST || request.path() != "/" {
        return false;
    }
    let media_type = request.headers().get(header::CONTENT_TYPE);
    let is_url_encoded = media_type.is_some_and(|media_type| {
        let media_type = media_type.as_bytes();
        media_type.starts_with(b"application/x-www-form-urlencoded")
    });
    let has_action = parameters(request).any(|(name, _)| name == "Action");
    // If the host name has a bucket, `/` is that bucket, and not the root of the endpoint.
    (is_url_encoded || has_action) && bucket_in_host(request).is_none()
}
