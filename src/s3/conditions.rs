//! Applies the preconditions of an S3 request, which [`gossip_cdn_schema::preconditions`] parses
//! and evaluates, and adds those that only S3 has.

use gossip_cdn_protocol::model::condition::{Cause, Condition, Precondition};
use gossip_cdn_schema::preconditions::{Preconditions, ReadOutcome};
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::read::Found;
use s3s::dto::Timestamp;

use super::errors::{ApiError, api_error};
use super::{Call, wall_time};

/// The operations that evaluate preconditions. All others refuse them.
const READS: [&str; 2] = ["GetObject", "HeadObject"];
const WRITES: [&str; 5] = [
    "PutObject",
    "PostObject",
    "CopyObject",
    "CompleteMultipartUpload",
    "DeleteObject",
];

/// The preconditions of a request. Those of a form may be among its headers or its fields.
pub(super) fn preconditions(call: &Call) -> Preconditions {
    let lines = call
        .request
        .headers()
        .iter()
        .chain(call.form.get().into_iter().flatten());
    Preconditions::parse(lines.map(|(name, value)| (name.as_str(), value.as_bytes())))
}

/// The preconditions on the source of a copy.
pub(super) fn source_preconditions(call: &Call) -> Preconditions {
    let lines = call.headers().iter();
    Preconditions::parse(lines.filter_map(|(name, value)| {
        Some((
            name.as_str().strip_prefix("x-amz-copy-source-")?,
            value.as_bytes(),
        ))
    }))
}

/// Refuses preconditions that an operation cannot evaluate, before its body is read.
pub(super) fn check(call: &Call, operation: &str) -> Result<(), ApiError> {
    if WRITES.contains(&operation) {
        return condition(call).map(drop);
    }
    if !READS.contains(&operation)
        && preconditions(call).must_be_evaluated(call.request.method().is_safe())
    {
        return Err(api_error!(
            NotImplemented,
            "{operation} does not support preconditions such as If-Match; nothing was changed. \
             For a multipart upload, send them with CompleteMultipartUpload."
        ));
    }
    Ok(())
}

/// Whether the object differs from the one that the client has. Fails if a precondition does not
/// hold.
pub(super) fn is_modified(
    call: &Call,
    preconditions: &Preconditions,
    found: &Found,
) -> Result<bool, ApiError> {
    match preconditions.of_read(&found.payload, found.written(), found.date(), call.now()) {
        ReadOutcome::Proceed => Ok(true),
        ReadOutcome::NotModified => Ok(false),
        ReadOutcome::Failed => Err(ApiError::precondition()),
    }
}

/// What the client expects of the object that it replaces or deletes.
pub(super) fn condition(call: &Call) -> Result<Condition, ApiError> {
    of_write(&preconditions(call))
}

/// The condition of one key in a `DeleteObjects` that names this entity tag.
pub(super) fn condition_of_tag(tag: Option<&str>) -> Result<Condition, ApiError> {
    of_write(&Preconditions::parse(
        tag.map(|tag| ("if-match", tag.as_bytes())),
    ))
}

fn of_write(preconditions: &Preconditions) -> Result<Condition, ApiError> {
    preconditions
        .of_write()
        .map_err(|error| api_error!(InvalidArgument, "{error}"))
}

/// Adds the size and the date that a delete may expect.
pub(super) fn with_size_and_date(
    mut condition: Condition,
    size: Option<i64>,
    modified: Option<&Timestamp>,
) -> Condition {
    // No object has a negative size, or a date before 1970.
    if let Some(size) = size {
        condition = condition.and(Precondition::Size(size.try_into().unwrap_or(u64::MAX)));
    }
    if let Some(modified) = modified {
        condition = condition.and(Precondition::ModifiedAt(
            wall_time(modified).map_or(u64::MAX, |time| time.0 / 1000),
        ));
    }
    condition
}

/// The options of a write with that condition.
pub(super) fn write_options(call: &Call, condition: Condition) -> WriteOptions {
    WriteOptions {
        condition,
        // The SDKs of AWS give all attempts of a request this name.
        name: call
            .header("amz-sdk-invocation-id")
            .filter(|name| !name.is_empty())
            .map(str::to_owned),
        awaits_visibility: true,
        cause: cause_of(call),
        ..WriteOptions::default()
    }
}

fn cause_of(call: &Call) -> Option<Cause> {
    if let Some(import) = call.import.get() {
        Some(Cause::Import(import.insertion))
    } else if call.form.get().is_some() {
        Some(Cause::Form)
    } else {
        call.header("x-amz-copy-source").map(|_| Cause::Copy)
    }
}

/// Why an object was not written. S3 answers `If-Match` with 404 if there is no object.
pub(super) fn unwritten(call: &Call, error: Error) -> ApiError {
    if matches!(error, Error::Precondition(None)) && preconditions(call).has_if_match() {
        ApiError::no_key()
    } else {
        error.into()
    }
}
