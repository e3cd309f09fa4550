//! Evaluates conditional S3 requests (`If-Match`, `If-None-Match` and related headers) for reads and writes.

use gossip_cdn_protocol::model::condition::{Condition, Precondition, Tag};
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::preconditions::{ReadConditions, ReadOutcome};
use gossip_cdn_service::read::Found;
use s3s::dto::Timestamp;

use super::errors::ApiError;
use super::{Call, wall_time};

/// The tags in a header. S3 also takes tags without their quotation marks. Weak ones count only if they are allowed.
fn tags_in(header: &str, allows_weak: bool) -> Vec<Tag> {
    let tags = header.split(',').map(str::trim).filter(|tag| allows_weak || !tag.starts_with("W/"));
    tags.map(|tag| Tag::S3(tag.trim_start_matches("W/").trim_matches('"').to_owned())).collect()
}

/// Judges the headers whose names follow `prefix`, in the order of RFC 9110 section 13.2.2. Returns whether the object
/// differs from the one that the client has.
pub(super) fn is_modified(call: &Call, prefix: &str, found: &Found) -> Result<bool, ApiError> {
    let header = |name: &str| if prefix.is_empty() { call.header(name) } else { call.header(&[prefix, name].concat()) };
    let is_named = |name, allows_weak| {
        header(name).map(|header| header == "*" || tags_in(header, allows_weak).iter().any(|tag| tag.names(&found.payload)))
    };
    let date = |name| httpdate::parse_http_date(header(name)?).ok();
    let conditions = ReadConditions {
        if_match: is_named("if-match", false),
        if_none_match: is_named("if-none-match", true),
        if_unmodified_since: date("if-unmodified-since"),
        if_modified_since: date("if-modified-since"),
    };
    match conditions.evaluate(found.written(), call.now()) {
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
        let preconditions = [
            self.tag.map(|header| if header == "*" { Precondition::Exists } else { Precondition::HasTag(tags_in(header, false)) }),
            self.other_tag.map(|header| if header == "*" { Precondition::Absent } else { Precondition::LacksTag(tags_in(header, true)) }),
            // No object has a negative size, or a date before 1970.
            self.size.map(|size| Precondition::Size(size.try_into().unwrap_or(u64::MAX))),
            self.modified.as_ref().map(|modified| Precondition::ModifiedAt(wall_time(modified).map_or(u64::MAX, |time| time.0 / 1000))),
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

/// Why an object was not written. S3 answers `If-Match` with 404 if there is no object.
pub(super) fn unwritten(error: Error, needs_object: bool) -> ApiError {
    if needs_object && matches!(error, Error::Precondition(None)) { ApiError::no_key() } else { error.into() }
}
