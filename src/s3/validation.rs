//! Detects S3 requests and validates them before the `s3s` crate parses them.
//!
//! A request is rejected if it is ambiguous, or if its signature omits a header that must be
//! signed. [`crate::access`] describes how the signature itself is verified.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use actix_web::HttpRequest;
use actix_web::http::{Method, header};
use gossip_cdn_schema::keys::split;
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_server::request::authorization::credential;
use gossip_cdn_service::Error;

use super::errors::{ApiError, api_error};
use super::marks::{bucket_in_host, has_s3_marks, is_for_other_service, parameters};
use super::parameters::table::has_query_word;
use super::request::Request;
use super::whole_seconds;

/// How far the date of a signed request may be from the network's time, as in S3.
const MAX_SKEW: Duration = Duration::from_mins(15);
/// Longest life of a presigned URL, in seconds. S3 has the same limit for SigV4.
const MAX_PRESIGNED: u64 = 7 * 24 * 3600;
/// The operations that a presigned SigV2 URL may run. SigV2 signs only some parameters, so whoever
/// has a URL for another operation could change what it does, for example the prefix of a listing.
const PRESIGNED_V2: [&str; 5] = [
    "GetObject",
    "HeadObject",
    "PutObject",
    "DeleteObject",
    "UploadPart",
];

/// Whether an S3 client sent the request, or a browser that is about to send one.
pub fn is_s3(request: &HttpRequest) -> bool {
    has_s3_marks(request)
        || bucket_in_host(request).is_some()
        || bucket_of_form(request).is_some()
        || writes_subresource(request)
}

/// Whether a request changes a part of an object, as `DELETE /BUCKET/KEY?tagging` does. The native
/// API would ignore the word, and delete the whole object.
fn writes_subresource(request: &HttpRequest) -> bool {
    !request.method().is_safe()
        && !request.path().starts_with("/-/")
        && split(request.path()).is_some()
        && parameters(request).any(|(name, value)| value.is_empty() && has_query_word(&name))
}

fn is_form(request: &HttpRequest) -> bool {
    let media_type = || {
        request
            .headers()
            .get(header::CONTENT_TYPE)
            .map(|text| String::from_utf8_lossy(text.as_bytes()).to_ascii_lowercase())
    };
    request.method() == Method::POST
        && media_type().is_some_and(|text| text.contains("multipart/form-data"))
}

/// The bucket to which a request posts a form. A browser asks first if the page watches the
/// upload's progress.
pub(super) fn bucket_of_form(request: &HttpRequest) -> Option<String> {
    let asks = || {
        request.method() == Method::OPTIONS
            && request
                .headers()
                .get(header::ACCESS_CONTROL_REQUEST_METHOD)
                .is_some_and(|method| method == "POST")
    };
    let path = Some(request.path()).filter(|_| is_form(request) || asks())?;
    match bucket_in_host(request) {
        Some(bucket) => (path == "/").then_some(bucket),
        None => {
            // With the slash, a form reaches a bucket such as `metrics` too.
            let folder = format!("{}/", path.strip_suffix('/').unwrap_or(path));
            split(&folder)
                .filter(|(owner, _, key)| owner.is_none() && key.is_empty())
                .map(|(_, bucket, _)| bucket.to_owned())
        }
    }
}

/// Whether an S3 request is a copy, or about one multipart upload. Nodes forward only such requests
/// to each other.
pub fn may_be_forwarded(request: &HttpRequest) -> bool {
    request.headers().contains_key("x-amz-copy-source")
        || parameters(request).any(|(name, _)| name == "uploadId")
}

/// Refuses ambiguous requests, and signatures that do not cover enough.
pub(super) fn validate(request: &Request) -> Result<(), ApiError> {
    if is_for_other_service(&request.http) {
        return Err(api_error!(
            NotImplemented,
            "This node serves S3, but not STS or IAM. Issue keys with gossip-cdn key create."
        ));
    }
    let headers = request.http.headers();
    if let Some(name) = ["content-md5", "content-type", "date", "x-amz-date"]
        .into_iter()
        .find(|name| headers.get_all(*name).count() > 1)
    {
        return Err(api_error!(
            InvalidArgument,
            "A request may have only one {name} header."
        ));
    }
    if let Some((name, _)) = headers.iter().find(|(name, value)| {
        name.as_str().starts_with("x-amz-") && str::from_utf8(value.as_bytes()).is_err()
    }) {
        return Err(api_error!(
            InvalidArgument,
            "The value of the header {name} is not valid UTF-8."
        ));
    }
    if request
        .parameter("events")
        .is_some_and(|name| name.starts_with("s3:"))
    {
        return Err(api_error!(
            NotImplemented,
            "This node does not stream bucket events, as `mc watch` needs. It sends them to \
             webhooks."
        ));
    }
    // `s3s` leaves a repeated parameter out of a SigV2 signature, but still uses it to choose the
    // operation.
    let mut seen = BTreeSet::new();
    if let Some((name, _)) = request
        .parameters
        .iter()
        .find(|(name, _)| !seen.insert(name.as_str()))
    {
        return Err(api_error!(
            InvalidArgument,
            "A request may have only one {name:?} parameter."
        ));
    }
    if is_form(&request.http) && bucket_of_form(&request.http).is_none() {
        return Err(api_error!(
            MethodNotAllowed,
            "A form must be posted to the URL of its bucket."
        ));
    }
    // Only a SigV4 signature covers the query, and that of a form is in its body.
    if is_form(&request.http) && !request.parameters.is_empty() {
        return Err(api_error!(
            InvalidArgument,
            "The URL of a form must have no query. Put these parameters into its fields."
        ));
    }
    check_signature(request)?;
    check_period(request)
}

/// Refuses what a request may do only with a signature, or only with a stronger one.
pub(super) fn check_operation(
    request: &Request,
    operation: &str,
    is_signed: bool,
) -> Result<(), ApiError> {
    if request.parameter("Signature").is_some() && !PRESIGNED_V2.contains(&operation) {
        return Err(api_error!(
            AccessDenied,
            "A presigned URL for {operation} must use AWS Signature Version 4."
        ));
    }
    match request
        .parameters
        .iter()
        .find(|(name, _)| !is_signed && name.starts_with("response-"))
    {
        Some((name, _)) => Err(api_error!(
            InvalidRequest,
            "The parameter {name:?} is allowed only in a signed request."
        )),
        None => Ok(()),
    }
}

fn check_signature(request: &Request) -> Result<(), ApiError> {
    let headers = request.http.headers();
    let in_query_2 = request.parameter("Signature").is_some();
    let in_query_4 = request.parameter("X-Amz-Signature").is_some();
    if headers.get_all(header::AUTHORIZATION).count()
        + usize::from(in_query_2)
        + usize::from(in_query_4)
        > 1
    {
        return Err(api_error!(
            InvalidArgument,
            "A request may have only one signature."
        ));
    }
    match request.header("authorization") {
        Some(text) if text.starts_with("AWS ") => check_date(request),
        // A form has its own signature, and the framing of a body belongs to a signature.
        Some(_)
            if credential(headers).is_some()
                && !is_form(&request.http)
                && !headers.contains_key("x-amz-content-sha256") =>
        {
            Ok(())
        }
        Some(text) => match text.split("SignedHeaders=").collect::<Vec<_>>()[..] {
            [_, rest] => check_signed(request, rest.split(',').next().unwrap_or_default()),
            _ => Err(api_error!(
                AuthorizationHeaderMalformed,
                "The Authorization header must use AWS Signature Version 4 or 2."
            )),
        },
        None if in_query_4 => {
            let life = request
                .parameter("X-Amz-Expires")
                .and_then(|life| life.parse().ok())
                .filter(|life| (1..=MAX_PRESIGNED).contains(life));
            life.ok_or_else(|| {
                api_error!(
                    AccessDenied,
                    "X-Amz-Expires must be between 1 and 604800 seconds (one week)."
                )
            })?;
            check_signed(
                request,
                request.parameter("X-Amz-SignedHeaders").unwrap_or_default(),
            )
        }
        None if in_query_2 => check_expiry(request),
        None => Ok(()),
    }
}

/// Checks the time of a signature if this node's clock is wrong, because `s3s` knows only that
/// clock. A request that `s3s` would refuse wrongly gets 503.
fn check_period(request: &Request) -> Result<(), ApiError> {
    let Some(clock) = request.service.wrong_clock() else {
        return Ok(());
    };
    let now = request.service.now().0;
    let skew = MAX_SKEW.as_secs() * 1000;
    let number = |name| {
        request
            .parameter(name)?
            .parse::<u64>()
            .ok()
            .map(|seconds| seconds.saturating_mul(1000))
    };
    let is_signed_in_header = request
        .header("authorization")
        .is_some_and(|text| text.starts_with("AWS4"));
    let period = if request.parameter("Signature").is_some() {
        number("Expires").map(|until| 0..=until)
    } else if request.parameter("X-Amz-Signature").is_some() {
        let date = request
            .parameter("X-Amz-Date")
            .and_then(parse_date)
            .zip(number("X-Amz-Expires"));
        date.map(|(date, life)| date.saturating_sub(skew)..=date.saturating_add(life))
    } else if is_signed_in_header {
        request
            .header("x-amz-date")
            .and_then(parse_date)
            .map(|date| date.saturating_sub(skew)..=date + skew)
    } else {
        // The date of a form is in its body.
        is_form(&request.http).then(|| now.saturating_sub(skew)..=now + skew)
    };
    match period {
        Some(period) if !period.contains(&now) && is_signed_in_header => Err(too_skewed()),
        Some(period) if !period.contains(&now) => {
            Err(api_error!(AccessDenied, "Request has expired"))
        }
        Some(period) if !period.contains(&clock.0) => Err(Error::Busy(
            5,
            "The clock of this node is wrong, so it cannot check signatures. Use another node."
                .to_owned(),
        )
        .into()),
        Some(_) | None => Ok(()),
    }
}

/// Parses a date of the form `20261229T172600Z` into milliseconds since 1970.
fn parse_date(text: &str) -> Option<u64> {
    let [year, month, day_and_hour, minute, rest] =
        [0..4, 4..6, 6..11, 11..13, 13..16].map(|range| text.get(range));
    parse_rfc3339(&format!(
        "{}-{}-{}:{}:{}",
        year?, month?, day_and_hour?, minute?, rest?
    ))
    .map(|time| time.0)
}

fn too_skewed() -> ApiError {
    api_error!(
        RequestTimeTooSkewed,
        "The request time differs from the node's time by more than 15 minutes. Check both clocks."
    )
}

/// Checks that a presigned SigV2 URL expires within a week. The URL does not say when it was
/// signed.
fn check_expiry(request: &Request) -> Result<(), ApiError> {
    let latest = request.service.now().0 / 1000 + MAX_PRESIGNED + MAX_SKEW.as_secs();
    match request
        .parameter("Expires")
        .and_then(|time| time.parse::<u64>().ok())
    {
        Some(time) if time <= latest => Ok(()),
        _ => Err(api_error!(
            AccessDenied,
            "A presigned URL must expire within a week. Sign it for a shorter time."
        )),
    }
}

/// Checks that a signature of version 4 covers all of S3's headers, and `Host`, which may name the
/// bucket.
fn check_signed(request: &Request, signed: &str) -> Result<(), ApiError> {
    let mut covered = BTreeSet::new();
    if !signed.split(';').all(|name| covered.insert(name)) {
        return Err(api_error!(
            AuthorizationHeaderMalformed,
            "SignedHeaders must not list a header more than once."
        ));
    }
    let names = request.http.headers().keys().map(|name| name.as_str());
    let needed = names.filter(|name| {
        name.starts_with("x-amz-")
            && !name.starts_with("x-amz-cf-")
            && *name != "x-amz-content-sha256"
    });
    match needed.chain(["host"]).find(|name| !covered.contains(name)) {
        Some(name) => Err(api_error!(
            AccessDenied,
            "The signature does not cover the header {name}."
        )),
        None => Ok(()),
    }
}

/// Checks the date of a request with a signature of version 2.
fn check_date(request: &Request) -> Result<(), ApiError> {
    let text = request
        .header("x-amz-date")
        .or_else(|| request.header("date"))
        .unwrap_or_default();
    let date = httpdate::parse_http_date(&text.replace("+0000", "GMT").replace("UTC", "GMT"));
    // A date with the wrong day of the week is a wrong time, rather than none.
    let has_year = text
        .split(' ')
        .nth(3)
        .and_then(|year| year.parse::<u16>().ok())
        .is_some_and(|year| year >= 1970);
    let date = date.ok().or(has_year.then_some(UNIX_EPOCH));
    let date = date.ok_or_else(|| {
        api_error!(
            AccessDenied,
            "A signed request needs a valid Date or x-amz-date header."
        )
    })?;
    let skew = whole_seconds(request.service.now())
        .duration_since(date)
        .unwrap_or_else(|ahead| ahead.duration());
    if skew <= MAX_SKEW {
        Ok(())
    } else {
        Err(too_skewed())
    }
}
