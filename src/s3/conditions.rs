//! Applies the preconditions of an S3 request, which [`gossip_cdn_schema::preconditions`] parses
//! and evaluates, and adds those that only S3 has.

use gossip_cdn_protocol::model::condition::{Cause, Condition, Precondition};
use gossip_cdn_schema::preconditions::{Preconditions, ReadOutcome};
use gossip_cdn_server::request::id_of;
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::read::Found;
use s3s::dto::Timestamp;

use super::access::circumstances::client_address;
use super::errors::{ApiError, api_error};
use super::request::{Call, Request};
use super::wall_time;

/// The reads that evaluate preconditions.
const READS: [&str; 2] = ["GetObject", "HeadObject"];
/// The writes that evaluate preconditions. All other operations refuse them.
const WRITES: [&str; 5] = [
    "PutObject",
    "PostObject",
    "CopyObject",
    "CompleteMultipartUpload",
    "DeleteObject",
];

/// Returns the preconditions of a request. Those of a form may be among its headers or its fields.
pub(super) fn preconditions(request: &Request) -> Preconditions {
    let form_fields = request.form.iter().flatten();
    let lines = request.http.headers().iter().chain(form_fields);
    Preconditions::parse(lines.map(|(name, value)| (name.as_str(), value.as_bytes())))
}

/// Returns the preconditions on the source of a copy, such as `x-amz-copy-source-if-match`.
pub(super) fn source_preconditions(request: &Request) -> Preconditions {
    let lines = request.headers().iter().filter_map(|(name, value)| {
        let plain_name = name.as_str().strip_prefix("x-amz-copy-source-")?;
        Some((plain_name, value.as_bytes()))
    });
    Preconditions::parse(lines)
}

/// Refuses preconditions that an operation cannot evaluate, before its body is read.
pub(super) fn check(request: &Request, operation: &str) -> Result<(), ApiError> {
    if READS.contains(&operation) {
        return Ok(());
    }
    if WRITES.contains(&operation) {
        write_condition(request)?;
        return Ok(());
    }
    if preconditions(request).must_be_evaluated(request.http.method().is_safe()) {
        return Err(api_error!(
            NotImplemented,
            "{operation} does not support preconditions such as If-Match; nothing was changed. \
             For a multipart upload, send them with CompleteMultipartUpload."
        ));
    }
    Ok(())
}

/// Returns whether a version differs from the one that the client has. Fails if a precondition does
/// not hold.
pub(super) fn is_modified(
    request: &Request,
    preconditions: &Preconditions,
    found: &Found,
) -> Result<bool, ApiError> {
    let now = request.service.now();
    match preconditions.of_read(&found.payload, found.written(), found.date(), now) {
        ReadOutcome::Proceed => Ok(true),
        ReadOutcome::NotModified => Ok(false),
        ReadOutcome::Failed => Err(ApiError::precondition()),
    }
}

/// Returns what the client expects of the object that it replaces or deletes.
pub(super) fn write_condition(request: &Request) -> Result<Condition, ApiError> {
    to_condition(&preconditions(request))
}

/// Returns the condition of an entry in a `DeleteObjects` that names this entity tag, or none.
pub(super) fn condition_of_etag(etag: Option<&str>) -> Result<Condition, ApiError> {
    let if_match = etag.map(|etag| ("if-match", etag.as_bytes()));
    to_condition(&Preconditions::parse(if_match))
}

fn to_condition(preconditions: &Preconditions) -> Result<Condition, ApiError> {
    preconditions
        .of_write()
        .map_err(|error| api_error!(InvalidArgument, "{error}"))
}

/// Adds to the condition of a delete the size and the date that the object must have.
pub(super) fn with_size_and_date(
    mut condition: Condition,
    size: Option<i64>,
    modified: Option<&Timestamp>,
) -> Condition {
    // Stands for a negative size, or a date before 1970.
    const MATCHES_NO_OBJECT: u64 = u64::MAX;

    if let Some(size) = size {
        let size = size.try_into().unwrap_or(MATCHES_NO_OBJECT);
        condition = condition.and(Precondition::Size(size));
    }
    if let Some(modified) = modified {
        let seconds = wall_time(modified).map_or(MATCHES_NO_OBJECT, |time| time.0 / 1000);
        condition = condition.and(Precondition::ModifiedAt(seconds));
    }
    condition
}

/// Returns the options of a write that has the preconditions of its request.
pub(super) fn conditional_write_options(call: &Call) -> Result<WriteOptions, ApiError> {
    Ok(write_options(call, write_condition(&call.request)?))
}

/// Returns the options of a write with that condition.
pub(super) fn write_options(call: &Call, condition: Condition) -> WriteOptions {
    // The AWS SDKs send the same id with all attempts of a request, so a retry is recognised.
    let name = call
        .request
        .header("amz-sdk-invocation-id")
        .filter(|id| !id.is_empty())
        .map(str::to_owned);
    let request = &call.request;
    let writer = call.service.writer_of(
        &call.principal,
        client_address(request),
        id_of(&request.http),
        request.header("user-agent"),
    );
    WriteOptions {
        condition,
        name,
        writer,
        awaits_visibility: true,
        cause: cause_of(call),
        ..WriteOptions::default()
    }
}

/// Returns whether a write belongs to an import, a form or a copy. Returns `None` for any other
/// write.
fn cause_of(call: &Call) -> Option<Cause> {
    if let Some(import) = &call.import {
        Some(Cause::Import(import.insertion))
    } else if call.request.form.is_some() {
        Some(Cause::Form)
    } else if call.request.header("x-amz-copy-source").is_some() {
        Some(Cause::Copy)
    } else {
        None
    }
}

/// Converts the error of an object's write. S3 answers `If-Match` with 404 if there is no object.
pub(super) fn write_error(request: &Request, error: Error) -> ApiError {
    if matches!(error, Error::Precondition(None)) && preconditions(request).has_if_match() {
        ApiError::no_key()
    } else {
        error.into()
    }
}
