//! Detects S3 requests and validates them before the `s3s` crate parses them.
//!
//! A request is rejected if it is ambiguous, or if its signature omits a header that must be
//! signed. [`crate::access`] describes how the signature itself is verified.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, UNIX_EPOCH};

use actix_web::HttpRequest;
use actix_web::http::{Method, header};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::keys::split;
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_server::request::authorization::credential;
use gossip_cdn_service::Error;

use super::errors::{ApiError, api_error};
use super::marks::{bucket_in_host, has_s3_marks, is_for_sts, parameters};
use super::parameters::table::has_query_word;
use super::request::Request;
use super::whole_seconds;
use super::xml::is_forbidden_in_xml;

/// How far the date of a signed request may be from the network's time, as in S3.
const MAX_SKEW: Duration = Duration::from_mins(15);
/// Longest life of a presigned URL, in seconds. S3 has the same limit for SigV4.
const MAX_PRESIGNED_SECONDS: u64 = 7 * 24 * 3600;
/// The header that CloudFront adds to a request after the client has signed it.
pub(super) const CLOUDFRONT_ID: &str = "x-amz-cf-id";
/// The operations that a presigned SigV2 URL may run. SigV2 signs only some parameters, so whoever
/// has a URL for another operation could change what it does, for example the prefix of a listing.
const PRESIGNED_V2: [&str; 5] = [
    "GetObject",
    "HeadObject",
    "PutObject",
    "DeleteObject",
    "UploadPart",
];

/// Returns whether an S3 client has sent the request, or a browser that is about to send one.
pub fn is_s3(request: &HttpRequest) -> bool {
    // `/-/credentials` belongs to the native API, although SDKs send their S3 headers there too.
    let is_marked = has_s3_marks(request) && request.path() != "/-/credentials";
    is_marked
        || is_for_sts(request)
        || bucket_in_host(request).is_some()
        || bucket_of_form(request).is_some()
        || writes_subresource(request)
}

/// Returns whether a request changes a subresource of an object, as `DELETE /BUCKET/KEY?tagging`
/// does. The native API would ignore the query, and delete the whole object.
fn writes_subresource(request: &HttpRequest) -> bool {
    if request.method().is_safe() {
        return false;
    }
    let path = request.path();
    let is_s3_path = !path.starts_with("/-/") && split(path).is_some();
    is_s3_path && parameters(request).any(|(name, value)| value.is_empty() && has_query_word(&name))
}

/// Returns whether a request posts an HTML form that can have a file.
fn is_form(request: &HttpRequest) -> bool {
    if request.method() != Method::POST {
        return false;
    }
    let Some(media_type) = request.headers().get(header::CONTENT_TYPE) else {
        return false;
    };
    String::from_utf8_lossy(media_type.as_bytes())
        .to_ascii_lowercase()
        .contains("multipart/form-data")
}

/// Returns whether a request is the CORS preflight for a `POST`. A browser sends one before a form
/// if the page watches the upload's progress.
fn is_preflight_of_post(request: &HttpRequest) -> bool {
    request.method() == Method::OPTIONS
        && request
            .headers()
            .get(header::ACCESS_CONTROL_REQUEST_METHOD)
            .is_some_and(|method| method == "POST")
}

/// Returns the bucket to which a request posts a form, or is about to. Returns `None` for any other
/// request, and if the URL is not that of a whole bucket.
pub(super) fn bucket_of_form(request: &HttpRequest) -> Option<String> {
    if !is_form(request) && !is_preflight_of_post(request) {
        return None;
    }
    let path = request.path();
    if let Some(bucket) = bucket_in_host(request) {
        return (path == "/").then_some(bucket);
    }

    // With the final slash, a bucket such as `metrics` is not taken for the node's own route.
    let path_with_slash = format!("{}/", path.strip_suffix('/').unwrap_or(path));
    match split(&path_with_slash) {
        // The path has no owner and no object key.
        Some((None, bucket, "")) => Some(bucket.to_owned()),
        Some(_) | None => None,
    }
}

/// Returns whether an S3 request is a copy, or about one multipart upload. Nodes forward only such
/// requests to each other.
pub fn may_be_forwarded(request: &HttpRequest) -> bool {
    request.headers().contains_key("x-amz-copy-source")
        || parameters(request).any(|(name, _)| name == "uploadId")
}

/// Refuses ambiguous requests, and signatures that do not cover enough.
pub(super) fn validate(request: &Request) -> Result<(), ApiError> {
    check_headers(request)?;
    check_query(request)?;
    if is_form(&request.http) {
        check_form_url(request)?;
    }
    check_signature(request)?;
    check_own_clock(request)
}

/// Refuses a repeated header that may have only one value, and an `x-amz-` header that is not
/// UTF-8.
fn check_headers(request: &Request) -> Result<(), ApiError> {
    let headers = request.http.headers();
    for name in ["content-md5", "content-type", "date", "x-amz-date"] {
        if headers.get_all(name).count() > 1 {
            return Err(api_error!(
                InvalidArgument,
                "A request may have only one {name} header."
            ));
        }
    }
    for (name, value) in headers {
        if name.as_str().starts_with("x-amz-") && str::from_utf8(value.as_bytes()).is_err() {
            return Err(api_error!(
                InvalidArgument,
                "The value of the header {name} is not valid UTF-8."
            ));
        }
    }
    Ok(())
}

/// Refuses MinIO's request for a stream of events, a repeated parameter, and a value that the
/// response could not repeat.
fn check_query(request: &Request) -> Result<(), ApiError> {
    if let Some(event) = request.parameter("events")
        && event.starts_with("s3:")
    {
        return Err(api_error!(
            NotImplemented,
            "This node does not stream bucket events, as `mc watch` needs. It sends them to \
             webhooks."
        ));
    }

    // A SigV2 signature covers only one value of a parameter.
    let mut seen = BTreeSet::new();
    for (name, value) in &request.parameters {
        if !seen.insert(name) {
            return Err(api_error!(
                InvalidArgument,
                "A request may have only one {name:?} parameter."
            ));
        }
        // Clients skip all keys with some prefix by a marker that ends in U+FFFF.
        let is_marker = matches!(name.as_str(), "key-marker" | "marker" | "start-after");
        if value.contains(is_forbidden_in_xml) && !is_marker {
            return Err(api_error!(
                InvalidArgument,
                "The parameter {name:?} contains a character that XML does not allow."
            ));
        }
    }
    Ok(())
}

/// Checks that a form is posted to the URL of a bucket, without a query.
fn check_form_url(request: &Request) -> Result<(), ApiError> {
    if bucket_of_form(&request.http).is_none() {
        return Err(api_error!(
            MethodNotAllowed,
            "A form must be posted to the URL of its bucket."
        ));
    }
    // The signature of a form is in its body, and does not cover the query.
    if !request.parameters.is_empty() {
        return Err(api_error!(
            InvalidArgument,
            "The URL of a form must have no query. Put these parameters into its fields."
        ));
    }
    Ok(())
}

/// Refuses an operation that is not safe for a presigned SigV2 URL, and `response-` parameters in
/// an unsigned request.
pub(super) fn check_operation(
    request: &Request,
    operation: &str,
    is_signed: bool,
) -> Result<(), ApiError> {
    if is_presigned_v2(request) && !PRESIGNED_V2.contains(&operation) {
        return Err(api_error!(
            AccessDenied,
            "A presigned URL for {operation} must use AWS Signature Version 4."
        ));
    }
    if is_signed {
        return Ok(());
    }

    for (name, _) in &request.parameters {
        if name.starts_with("response-") {
            return Err(api_error!(
                InvalidRequest,
                "The parameter {name:?} is allowed only in a signed request."
            ));
        }
    }
    Ok(())
}

fn is_presigned_v2(request: &Request) -> bool {
    request.parameter("Signature").is_some()
}

fn is_presigned_v4(request: &Request) -> bool {
    request.parameter("X-Amz-Signature").is_some()
}

/// Returns whether `s3s` may take the `Authorization` header for a SigV4 signature. The name of the
/// algorithm does not decide that, because the signature does not cover it.
pub(super) fn has_v4_authorization(request: &Request) -> bool {
    request
        .header("authorization")
        .is_some_and(|text| !text.starts_with("AWS ") && text.contains("SignedHeaders="))
}

/// Checks that a request has at most one signature, and that this signature covers enough and does
/// not last too long. The signature itself is verified later.
fn check_signature(request: &Request) -> Result<(), ApiError> {
    let in_headers = request
        .http
        .headers()
        .get_all(header::AUTHORIZATION)
        .count();
    let in_query = ["Signature", "X-Amz-Signature"]
        .into_iter()
        .filter(|name| request.parameter(name).is_some())
        .count();
    if in_headers + in_query > 1 {
        return Err(api_error!(
            InvalidArgument,
            "A request may have only one signature."
        ));
    }

    if let Some(authorization) = request.header("authorization") {
        check_authorization_header(request, authorization)
    } else if is_presigned_v4(request) {
        check_presigned_v4(request)
    } else if is_presigned_v2(request) {
        check_presigned_v2(request)
    } else {
        Ok(())
    }
}

/// Checks the form of an `Authorization` header. It has a SigV2 signature, a SigV4 signature, or a
/// plain key: an access key that is sent as `ID:SECRET`, as in the native API.
fn check_authorization_header(request: &Request, authorization: &str) -> Result<(), ApiError> {
    if authorization.starts_with("AWS ") {
        return check_v2_date(request);
    }

    // A plain key is not accepted with a form, which has its own signature. Nor is it accepted with
    // `x-amz-content-sha256`, because `s3s` decodes and verifies only the body of a signed request.
    let headers = request.http.headers();
    let has_plain_key = credential(headers).is_some();
    if has_plain_key && !is_form(&request.http) && !headers.contains_key("x-amz-content-sha256") {
        return Ok(());
    }

    // Anything else must be a SigV4 signature, with exactly one list of signed headers.
    let sections: Vec<&str> = authorization.split("SignedHeaders=").collect();
    let [_, after_keyword] = sections[..] else {
        return Err(api_error!(
            AuthorizationHeaderMalformed,
            "The Authorization header must use AWS Signature Version 4 or 2."
        ));
    };
    let signed_headers = after_keyword.split(',').next().unwrap_or_default();
    check_signed_headers(request, signed_headers)
}

/// Checks that a presigned SigV4 URL is valid for at most a week, and covers the headers that it
/// must.
fn check_presigned_v4(request: &Request) -> Result<(), ApiError> {
    let lifetime = number_parameter(request, "X-Amz-Expires");
    if !matches!(lifetime, Some(1..=MAX_PRESIGNED_SECONDS)) {
        return Err(api_error!(
            AccessDenied,
            "X-Amz-Expires must be between 1 and 604800 seconds (one week)."
        ));
    }
    let signed_headers = request.parameter("X-Amz-SignedHeaders").unwrap_or_default();
    check_signed_headers(request, signed_headers)
}

/// Checks that a presigned SigV2 URL expires within a week from now. The URL does not say when it
/// was signed.
fn check_presigned_v2(request: &Request) -> Result<(), ApiError> {
    let now_seconds = request.service.now().0 / 1000;
    let latest_expiry = now_seconds + MAX_PRESIGNED_SECONDS + MAX_SKEW.as_secs();
    match number_parameter(request, "Expires") {
        Some(expiry) if expiry <= latest_expiry => Ok(()),
        Some(_) | None => Err(api_error!(
            AccessDenied,
            "A presigned URL must expire within a week. Sign it for a shorter time."
        )),
    }
}

/// Returns the value of a query parameter, or `None` if it is absent or not a number.
fn number_parameter(request: &Request, name: &str) -> Option<u64> {
    request.parameter(name)?.parse().ok()
}

/// Checks that a SigV4 signature covers all of S3's headers, and `Host`, which may name the bucket.
/// `signed_headers` has the names that it covers, separated by semicolons.
fn check_signed_headers(request: &Request, signed_headers: &str) -> Result<(), ApiError> {
    let mut covered = BTreeSet::new();
    for name in signed_headers.split(';') {
        if !covered.insert(name) {
            return Err(api_error!(
                AuthorizationHeaderMalformed,
                "SignedHeaders must not list a header more than once."
            ));
        }
    }

    let names = request.http.headers().keys().map(|name| name.as_str());
    for name in names.filter(|name| must_be_signed(name)).chain(["host"]) {
        if !covered.contains(name) {
            return Err(api_error!(
                AccessDenied,
                "The signature does not cover the header {name}."
            ));
        }
    }
    Ok(())
}

/// Returns whether a header belongs to S3 and must be listed in `SignedHeaders`. The hash of the
/// body is always a part of the signed text.
fn must_be_signed(name: &str) -> bool {
    name.starts_with("x-amz-") && name != CLOUDFRONT_ID && name != "x-amz-content-sha256"
}

/// Checks that the date of a request with a SigV2 `Authorization` header is close to the network's
/// time.
fn check_v2_date(request: &Request) -> Result<(), ApiError> {
    let text = request
        .header("x-amz-date")
        .or_else(|| request.header("date"))
        .unwrap_or_default();
    let in_gmt = text.replace("+0000", "GMT").replace("UTC", "GMT");
    let date = match httpdate::parse_http_date(&in_gmt) {
        Ok(date) => date,
        // A date that has a year but does not parse, such as one with the wrong day of the week, is
        // treated as 1970. So it fails below as a wrong time, rather than as a missing date.
        Err(_) if has_year_since_1970(text) => UNIX_EPOCH,
        Err(_) => {
            return Err(api_error!(
                AccessDenied,
                "A signed request needs a valid Date or x-amz-date header."
            ));
        }
    };

    let skew = match whole_seconds(request.service.now()).duration_since(date) {
        Ok(behind) => behind,
        Err(ahead) => ahead.duration(),
    };
    if skew > MAX_SKEW {
        return Err(too_skewed());
    }
    Ok(())
}

/// Returns whether a text such as `Tue, 07 Jul 2010 21:53:04 GMT` has a year from 1970 on.
fn has_year_since_1970(date: &str) -> bool {
    let year = date.split(' ').nth(3).unwrap_or_default();
    matches!(year.parse::<u16>(), Ok(1970..))
}

/// Checks the time of a presigned URL, or of a SigV4 `Authorization` header, against the network's
/// time. [`check_v2_date`] does that for a SigV2 header, and a form has its policy.
pub(super) fn check_time(request: &Request) -> Result<(), ApiError> {
    let is_presigned = is_presigned_v2(request) || is_presigned_v4(request);
    if !is_presigned && !has_v4_authorization(request) {
        return Ok(());
    }
    let WallTime(now) = request.service.now();
    let Some(period) = validity_period(request, now) else {
        return Err(api_error!(
            InvalidRequest,
            "A signed request needs a valid X-Amz-Date, such as 20261229T172600Z."
        ));
    };

    if period.contains(&now) {
        Ok(())
    } else if is_presigned && now > *period.end() {
        Err(api_error!(AccessDenied, "Request has expired"))
    } else {
        Err(too_skewed())
    }
}

/// Answers 503 if a signature is valid by the network's time, but not by this node's own clock. The
/// client should then use another node, because `s3s` reads that clock for presigned URLs, and the
/// SDKs would adopt the `Date` of this node's refusals.
fn check_own_clock(request: &Request) -> Result<(), ApiError> {
    const RETRY_SECONDS: u32 = 5;

    let Some(WallTime(own_time)) = request.service.wrong_clock() else {
        return Ok(());
    };
    let WallTime(network_time) = request.service.now();
    if let Some(period) = validity_period(request, network_time)
        && period.contains(&network_time)
        && !period.contains(&own_time)
    {
        let message =
            "The clock of this node is wrong, so it cannot check signatures. Use another node.";
        return Err(Error::Busy(RETRY_SECONDS, message.to_owned()).into());
    }
    Ok(())
}

/// Returns when the signature of a request is valid, in milliseconds since 1970. Returns `None` if
/// its dates are malformed, if it is a SigV2 header, or if there is no signature.
fn validity_period(request: &Request, now: u64) -> Option<RangeInclusive<u64>> {
    let skew = MAX_SKEW.as_secs() * 1000;
    if is_presigned_v2(request) {
        let expiry = number_parameter(request, "Expires")?.saturating_mul(1000);
        Some(0..=expiry)
    } else if is_presigned_v4(request) {
        let date = parse_amz_date(request.parameter("X-Amz-Date")?)?;
        let lifetime = number_parameter(request, "X-Amz-Expires")?.saturating_mul(1000);
        Some(date.saturating_sub(skew)..=date.saturating_add(lifetime))
    } else if has_v4_authorization(request) {
        let date = parse_amz_date(request.header("x-amz-date")?)?;
        Some(date.saturating_sub(skew)..=date + skew)
    } else if is_form(&request.http) {
        // The date of a form is in its body, so assume that it has just been signed.
        Some(now.saturating_sub(skew)..=now + skew)
    } else {
        None
    }
}

/// Parses a date of the form `20261229T172600Z` into milliseconds since 1970.
fn parse_amz_date(text: &str) -> Option<u64> {
    let year = text.get(0..4)?;
    let month = text.get(4..6)?;
    let day_and_hour = text.get(6..11)?;
    let minute = text.get(11..13)?;
    let second_and_zone = text.get(13..16)?;
    let WallTime(millis) = parse_rfc3339(&format!(
        "{year}-{month}-{day_and_hour}:{minute}:{second_and_zone}"
    ))?;
    Some(millis)
}

fn too_skewed() -> ApiError {
    api_error!(
        RequestTimeTooSkewed,
        "The request time differs from the node's time by more than 15 minutes. Check both clocks."
    )
}
