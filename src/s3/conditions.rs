//! Evaluates conditional S3 requests (`If-Match`, `If-None-Match` and related headers) for reads and writes.

use std::time::SystemTime;

use gossip_cdn_protocol::model::condition::{Condition, Precondition, Tag};
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::preconditions::{ReadConditions, ReadOutcome};
use gossip_cdn_service::read::Found;
use s3s::dto::{Timestamp, TimestampFormat};

use super::Call;
use super::errors::ApiError;
use super::read::tag_of;

/// The tags in a header. S3 also takes tags without their quotation marks.
fn tags_in(header: &str) -> impl Iterator<Item = &str> {
    header.split(',').map(|named| named.trim().trim_start_matches("W/").trim_matches('"'))
}

/// Whether a header names that tag.
fn names(header: &str, tag: &str) -> bool {
    header == "*" || tags_in(header).any(|named| named == tag)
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
#[derive(Default)]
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

    /// The options of a write with these preconditions.
    pub(super) fn options(&self, call: &Call) -> WriteOptions {
        let tags = |header| tags_in(header).map(|tag| Tag::S3(tag.to_owned())).collect();
        let preconditions = [
            self.tag.map(|header| if header == "*" { Precondition::Exists } else { Precondition::HasTag(tags(header)) }),
            self.other_tag.map(|header| if header == "*" { Precondition::Absent } else { Precondition::LacksTag(tags(header)) }),
            // No object has a negative size, or a date before 1970.
            self.size.map(|size| Precondition::Size(size.try_into().unwrap_or(u64::MAX))),
            self.modified.as_ref().map(|modified| Precondition::ModifiedAt(second_of(modified).unwrap_or(u64::MAX))),
        ];
        WriteOptions {
            condition: Condition(preconditions.into_iter().flatten().collect()),
            // The SDKs of AWS give all attempts of a request this name.
            name: call.header("amz-sdk-invocation-id").filter(|name| !name.is_empty()).map(str::to_owned),
            awaits_visibility: true,
            ..WriteOptions::default()
        }
    }
}

/// The seconds since 1970.
fn second_of(time: &Timestamp) -> Option<u64> {
    let mut date = Vec::new();
    time.format(TimestampFormat::HttpDate, &mut date).ok()?;
    let time = httpdate::parse_http_date(str::from_utf8(&date).ok()?).ok()?;
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}

/// Why an object was not written. S3 answers `If-Match` with 404 if there is no object.
pub(super) fn unwritten(error: Error, needs_object: bool) -> ApiError {
    if needs_object && matches!(error, Error::Precondition(None)) { ApiError::no_key() } else { error.into() }
}
