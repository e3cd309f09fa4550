//! Reads the marks by which a request is recognised as one of an S3 client: in its headers, query
//! and host name.

use std::borrow::Cow;

use actix_web::HttpRequest;
use actix_web::http::{Method, header};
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

/// The parameters of a query, decoded as `s3s` decodes them.
pub(super) fn parameters(
    request: &HttpRequest,
) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    form_urlencoded::parse(request.query_string().as_bytes())
}

/// Whether a request has a header or a query parameter that only S3 clients send.
pub(super) fn has_s3_marks(request: &HttpRequest) -> bool {
    // CloudFront adds `x-amz-cf-id` to the requests of all clients, and `x-amz-meta-` is for plain
    // uploads too.
    let is_amz = |name: &str| {
        name.starts_with("x-amz-")
            && !name.starts_with("x-amz-cf-")
            && !name.starts_with("x-amz-meta-")
    };
    let has_header = request
        .headers()
        .iter()
        .any(|(name, value)| match name.as_str() {
            "authorization" => value.as_bytes().starts_with(b"AWS"),
            "access-control-request-headers" => {
                value.to_str().is_ok_and(|names| names.contains("x-amz-"))
            }
            name => is_amz(name) || name == "amz-sdk-invocation-id",
        });
    has_header || parameters(request).any(|(name, _)| PARAMETERS.contains(&&*name))
}

/// The bucket in a host name of the form `BUCKET.name`.
pub(super) fn bucket_in_host(request: &HttpRequest) -> Option<String> {
    request
        .app_data::<Data<Guards>>()?
        .hosts
        .subdomain(request.headers().get(header::HOST)?.to_str().ok()?)
}

/// Whether a request is for an AWS service such as STS or IAM. Tools send those to the same
/// endpoint as S3's.
pub(super) fn is_for_other_service(request: &HttpRequest) -> bool {
    let media_type = request.headers().get(header::CONTENT_TYPE);
    request.method() == Method::POST
        && request.path() == "/"
        && media_type.is_some_and(|text| {
            text.as_bytes()
                .starts_with(b"application/x-www-form-urlencoded")
        })
        && bucket_in_host(request).is_none()
}
