//! Evaluates conditional S3 requests (`If-Match`, `If-None-Match` and related headers) for reads and writes.

use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::Condition;
use gossip_cdn_service::preconditions::{ReadConditions, ReadOutcome};
use gossip_cdn_service::read::Found;
use s3s::dto::Timestamp;

use super::errors::ApiError;
use super::read::tag_of;
use super::{Call, timestamp};

/// Whether a header names that tag. S3 also takes tags without their quotation marks.
fn names(header: &str, tag: &str) -> bool {
    header == "*" || header.split(',').any(|named| named.trim().trim_start_matches("W/").trim_matches('"') == tag)
}

/// Judges the headers whose names follow `prefix`, in the order of RFC 9110 section 13.2.2. Returns whether the object
/// differs from the one that the client has.
pub(super) fn is_modified(call: &Call, prefix: &str, found: &Found) -> Result<bool, ApiError> {
    let header = |name: &str| if prefix.is_empty() { call.header(name) } else { call.header(&[prefix, name].concat()) };
    let is_named = |name| header(name).map(|header| names(header, tag_of(&found.payload).value()));
    let date = |name| httpdate::parse_http_date(header(name)?).ok();
    let conditions = ReadConditions {
        if_match: is_named("if-match"),
        if_none_match: is_named("if-none-match"),
        if_unmodified_since: date("if-unmodified-since"),
        if_modified_since: date("if-modified-since"),
    };
    match conditions.evaluate(found.version.stamp, call.now()) {
        ReadOutcome::Failed => Err(ApiError::precondition()),
        outcome @ (ReadOutcome::Proceed | ReadOutcome::NotModified) => Ok(outcome == ReadOutcome::Proceed),
    }
}

/// What a client expects of the object that it replaces or deletes.
#[derive(Default, PartialEq)]
pub(super) struct Preconditions<'a> {
    pub(super) tag: Option<&'a str>,
    pub(super) other_tag: Option<&'a str>,
    pub(super) size: Option<i64>,
    pub(super) modified: Option<Timestamp>,
}

impl<'a> Preconditions<'a> {
    /// Reads `If-Match` and `If-None-Match`.
    pub(super) fn of(call: &'a Call) -> Self {
        Self { tag: call.header("if-match"), other_tag: call.header("if-none-match"), ..Self::default() }
    }

    /// The condition of the write. The core knows payloads by their hashes, so this judges the present winner, and lets
    /// a later one pass only if any object would.
    pub(super) fn condition(&self, call: &Call, bucket: &str, key: &str) -> Result<Condition, ApiError> {
        if *self == Self::default() {
            return Ok(Condition::default());
        }
        let winner = call.service.buckets.object(bucket, key)?;
        let is_right = winner.as_ref().is_some_and(|(stamp, payload)| {
            let is_named = |header| names(header, tag_of(payload).value());
            self.tag.is_none_or(is_named)
                && !self.other_tag.is_some_and(is_named)
                && self.size.is_none_or(|size| size.try_into() == Ok(payload.size))
                && (self.modified.is_none() || self.modified == timestamp(stamp.wall()))
        });
        let (may_be_absent, may_be_any) = (self.tag.is_none(), *self == Self { tag: Some("*"), ..Self::default() });
        let seen = winner.map(|(_, payload)| payload.hash);
        let condition = Condition::new(seen, move |now| if now.is_none() { may_be_absent } else { may_be_any || is_right && now == seen });
        // The SDKs of AWS give all attempts of a request this name.
        Ok(call.header("amz-sdk-invocation-id").into_iter().fold(condition, Condition::named))
    }
}

/// Why an object was not written. S3 answers `If-Match` with 404 if there is no object.
pub(super) fn unwritten(error: Error, needs_object: bool) -> ApiError {
    if needs_object && matches!(error, Error::Precondition(None)) { ApiError::no_key() } else { error.into() }
}
