//! Implements the S3 read operations: GetObject, HeadObject and GetObjectAttributes.

use std::cell::RefCell;
use std::ops::Range;

use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::checksum::Checksum;
use gossip_cdn_protocol::model::object::parts::Part;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::object::{HEADERS, Object};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::blobs::Opened;
use gossip_cdn_service::buckets::metadata::served_headers;
use gossip_cdn_service::read::Found;
use http1::{HeaderMap, StatusCode};
use s3s::{S3Response, dto};
use send_wrapper::SendWrapper;

use super::buckets::encryption;
use super::caching::{self, CACHE_HEADERS};
use super::checksums::{CHECKSUM_TYPE, with_checksum};
use super::conditions::{is_modified, preconditions};
use super::errors::{ApiError, access_error, api_error};
use super::request::{Call, Request};
use super::response::{
    OperationResult, PublicObject, Substitute, document, set_header, with_headers,
};
use super::{list, timestamp, whole_seconds};

/// Returns the entity tag of a version.
pub(super) fn etag_of(payload: &Payload) -> dto::ETag {
    dto::ETag::Strong(payload.entity_tag())
}

/// Returns the checksum that is stored with an object, if it has one.
pub(super) fn checksum_of(payload: &Payload) -> Option<&Checksum> {
    payload.object()?.checksum.as_ref()
}

/// Returns the version id of an object, or `None` if that is `null`.
pub(super) fn non_null_version_id(payload: &Payload) -> Option<ObjectVersionId> {
    let id = payload.object()?.version_id();
    (id != ObjectVersionId::Null).then_some(id)
}

/// Checks that a key can name an object. The empty key holds the bucket's settings, and a key with
/// a zero byte could name an archived version.
pub(super) fn check_key(key: &str) -> Result<(), ApiError> {
    if key.is_empty() || key.contains('\0') {
        return Err(api_error!(
            InvalidArgument,
            "The object key cannot be empty, or contain a zero byte."
        ));
    }
    Ok(())
}

/// Checks the key of a request, and parses its version id. Returns `None` if the id is absent or
/// empty.
pub(super) fn parse_version_id(
    key: &str,
    version_id: Option<&str>,
) -> Result<Option<ObjectVersionId>, ApiError> {
    check_key(key)?;
    match version_id {
        None | Some("") => Ok(None),
        Some(id) => id.parse().map(Some).map_err(|_| ApiError::no_version()),
    }
}

/// Finds the version of a key with that id, or the current version if there is no id. Fails unless
/// the client may read it.
pub(super) async fn find_readable(
    call: &Call,
    bucket: &str,
    key: &str,
    version_id: Option<&str>,
) -> Result<Found, ApiError> {
    let found = find(call, bucket, key, version_id).await?;
    call.service
        .authorize_version(&call.principal, &found)
        .map_err(access_error)?;
    Ok(found)
}

/// Returns the metadata of the version of a key with that id, or of the current version if there is
/// no id. Fails unless the client may do `action` on it.
pub(super) async fn find_object(
    call: &Call,
    action: Action,
    bucket: &str,
    key: &str,
    version_id: Option<&str>,
) -> Result<Object, ApiError> {
    let found = find(call, bucket, key, version_id).await?;
    call.service
        .authorize_reading(&call.principal, action, &found)
        .map_err(access_error)?;
    found.payload.object().cloned().ok_or_else(ApiError::no_key)
}

/// Finds the version of a key with that id, or the current version if there is no id. The caller
/// must check that the client may read it.
async fn find(
    call: &Call,
    bucket: &str,
    key: &str,
    version_id: Option<&str>,
) -> Result<Found, ApiError> {
    match parse_version_id(key, version_id)? {
        Some(id) => find_version(call, bucket, key, id).await,
        None => find_current(call, bucket, key).await,
    }
}

/// Finds the current version of a key. If there is none, the error says whether a delete marker
/// hides earlier versions.
async fn find_current(call: &Call, bucket: &str, key: &str) -> Result<Found, ApiError> {
    let service = &call.service;
    let blob = service.buckets.id(bucket, key);
    if let Some(found) = service.find_live(blob)? {
        return Ok(found);
    }

    // This node may be behind. `after_miss` waits for all acknowledged writes if the request needs
    // that, and returns true if it is worth looking again.
    let has_caught_up = service
        .barriers
        .after_miss(&call.freshness, Resource::Bucket(bucket))
        .await?;
    if has_caught_up && let Some(found) = service.find_live(blob)? {
        return Ok(found);
    }

    let has_versioning = call.bucket(bucket).await?.config.versioning.is_some();
    let marker = if has_versioning {
        service.buckets.latest_marker(bucket, key)?
    } else {
        None
    };
    Err(ApiError::no_key().with_headers(delete_marker_headers(marker)))
}

/// Finds the version of a key with that id. Fails if it is a delete marker. The client needs
/// `s3:GetObjectVersion`.
async fn find_version(
    call: &Call,
    bucket: &str,
    key: &str,
    id: ObjectVersionId,
) -> Result<Found, ApiError> {
    let service = &call.service;
    let config = call.bucket(bucket).await?.config;
    // Without versioning, the only version of a key has the id `null`.
    if config.versioning.is_none() && id == ObjectVersionId::Null {
        return match find_current(call, bucket, key).await {
            Err(error) if error.code() == "NoSuchKey" => Err(ApiError::no_version()),
            result => result,
        };
    }

    let resource = Resource::Object(service.buckets.owner, bucket, key);
    service
        .authorize(&call.principal, Action::GetObjectVersion, resource)
        .map_err(access_error)?;
    service
        .find_version(bucket, key, id)?
        .ok_or_else(|| delete_marker_error(id))
}

/// Returns the error for a request that names a delete marker, and does not delete it.
pub(super) fn delete_marker_error(id: ObjectVersionId) -> ApiError {
    let error = api_error!(
        MethodNotAllowed,
        "This version is a delete marker, which can only be deleted."
    );
    error.with_headers(delete_marker_headers(Some(id)))
}

/// Returns the headers that say whether a request has met a delete marker, and which.
fn delete_marker_headers(marker: Option<ObjectVersionId>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    match marker {
        Some(id) => {
            set_header(&mut headers, "x-amz-delete-marker", "true");
            set_header(&mut headers, "x-amz-version-id", &id.to_string());
        }
        None => set_header(&mut headers, "x-amz-delete-marker", "false"),
    }
    headers
}

/// What every response to a `GET` or `HEAD` says about its version, even if it is an error.
#[derive(Default)]
struct VersionInfo {
    /// The headers with the version's id, expiry, locks and number of tags.
    headers: HeaderMap,
    /// Whether the response keeps its caching headers, because the version is public.
    keeps_cache_headers: bool,
}

impl VersionInfo {
    /// Describes a version that the client may read.
    fn of(call: &Call, found: &Found) -> Result<Self, ApiError> {
        let Some(object) = found.payload.object() else {
            return Ok(Self::default());
        };

        let config = call.local_config(&object.bucket)?;
        Ok(Self {
            headers: call.read_headers(&config, object, &found.payload, found.date()),
            keeps_cache_headers: caching::keeps_cache_headers(&call.request, &config, object),
        })
    }

    /// Adds the version's headers to the result of a read, even to an error. Marks a successful
    /// response as cacheable if the object is public and has caching headers.
    fn add_to<T>(self, result: OperationResult<T>) -> OperationResult<T> {
        let mut response = with_headers(result, self.headers)?;
        if self.keeps_cache_headers {
            response.extensions.insert(PublicObject);
        }
        Ok(response)
    }
}

/// What a `GET` or `HEAD` gets of a version.
enum Selection {
    /// The client has this version already. These are the headers of the 304.
    NotModified(HeaderMap),
    Content(Content),
}

/// The bytes of a version that a response has, and the headers that describe them.
struct Content {
    range: Range<u64>,
    headers: HeaderMap,
}

/// Evaluates the preconditions, the range and the part number of a `GET` or `HEAD` for a version.
fn select(
    call: &Call,
    found: &Found,
    range: Option<dto::Range>,
    part_number: Option<i32>,
) -> Result<Selection, ApiError> {
    let request = &call.request;
    let payload = &found.payload;
    let mut headers = HeaderMap::with_capacity(8);
    let etag = format!("\"{}\"", payload.entity_tag());
    set_header(&mut headers, "etag", &etag);
    let date = httpdate::fmt_http_date(whole_seconds(found.date()));
    set_header(&mut headers, "last-modified", &date);

    let preconditions = preconditions(request);
    if !is_modified(request, &preconditions, found)? {
        // A 304 repeats only the caching headers (RFC 9110 section 15.4.5).
        for (name, value) in object_headers(request, payload) {
            if CACHE_HEADERS.contains(&name) {
                set_header(&mut headers, name, value);
            }
        }
        return Ok(Selection::NotModified(headers));
    }
    for (name, value) in object_headers(request, payload) {
        set_header(&mut headers, name, value);
    }

    // If `If-Range` does not hold, the client gets the whole object.
    let range =
        range.filter(|_| preconditions.allows_range(payload, &found.record, call.service.now()));
    let range = match (range, part_number) {
        (None, None) => None,
        (Some(range), None) => Some(resolve_range(range, payload.size)?),
        (None, Some(number)) => Some(select_part(request, payload, number, &mut headers)?),
        (Some(_), Some(_)) => {
            return Err(api_error!(
                InvalidRequest,
                "A request cannot specify both a range and a part number."
            ));
        }
    };
    Ok(Selection::Content(Content::new(
        request, payload, range, headers,
    )))
}

impl Content {
    /// Selects `range`, or the whole object if it is `None`. Completes `headers` with those that
    /// depend on the range.
    fn new(
        request: &Request,
        payload: &Payload,
        range: Option<Range<u64>>,
        mut headers: HeaderMap,
    ) -> Self {
        let size = payload.size;
        if let Some(range) = &range {
            // `Content-Range` cannot describe an empty part.
            if !range.is_empty() {
                let content_range = format!("bytes {}-{}/{size}", range.start, range.end - 1);
                set_header(&mut headers, "content-range", &content_range);
            }
        } else {
            add_checksum(request, payload, &mut headers);
        }

        let range = range.unwrap_or(0..size);
        let length = range.end - range.start;
        set_header(&mut headers, "content-length", &length.to_string());
        set_header(&mut headers, "accept-ranges", "bytes");
        Self { range, headers }
    }
}

/// Returns the stored headers of a version, followed by those with which the `response-` parameters
/// of the request replace them.
fn object_headers<'a>(
    request: &'a Request,
    payload: &'a Payload,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let stored = payload.object().into_iter().flat_map(served_headers);
    let media_type = ("content-type", payload.media_type.as_str());
    let overrides = request.parameters.iter().filter_map(|(parameter, value)| {
        let name = parameter.strip_prefix("response-")?;
        let may_override = name == "content-type" || HEADERS.contains(&name);
        may_override.then_some((name, value.as_str()))
    });
    stored.chain([media_type]).chain(overrides)
}

/// Returns the bytes that a `Range` header selects in an object of that size. If it selects none,
/// the error states the size.
fn resolve_range(range: dto::Range, size: u64) -> Result<Range<u64>, ApiError> {
    range.check(size).map_err(|_| {
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "content-range", &format!("bytes */{size}"));
        ApiError::from(Error::Range(size)).with_headers(headers)
    })
}

/// Returns the range of the part with that number, and adds the headers about the part. Part 1 of
/// an object that has no parts is the whole object.
fn select_part(
    request: &Request,
    payload: &Payload,
    number: i32,
    headers: &mut HeaderMap,
) -> Result<Range<u64>, ApiError> {
    let parts = parts_of(payload);
    if parts.is_empty() && number == 1 {
        add_checksum(request, payload, headers);
        return Ok(0..payload.size);
    }
    let part = match usize::try_from(number) {
        Ok(number @ 1..) => parts.get(number - 1),
        Ok(_) | Err(_) => None,
    };
    let Some(part) = part else {
        return Err(ApiError::custom(
            "InvalidPartNumber",
            StatusCode::RANGE_NOT_SATISFIABLE,
            format!("The object has no part {number}."),
        ));
    };

    set_header(headers, "x-amz-mp-parts-count", &parts.len().to_string());
    if let Some(checksum) = checksum_of(payload) {
        set_header(headers, CHECKSUM_TYPE, checksum.kind().name());
    }
    if let Some(checksum) = &part.checksum {
        set_header(headers, checksum.algorithm.header(), &checksum.to_string());
    }
    Ok(part.range.clone())
}

/// Adds the checksum of a whole object and its type, if the client asks for them.
fn add_checksum(request: &Request, payload: &Payload, headers: &mut HeaderMap) {
    if let Some(checksum) = checksum_of(payload)
        && request.header_or_query("x-amz-checksum-mode").is_some()
    {
        set_header(headers, checksum.algorithm.header(), &checksum.to_string());
        set_header(headers, CHECKSUM_TYPE, checksum.kind().name());
    }
}

/// Returns the parts of an object. There are none unless a multipart upload has made it.
fn parts_of(payload: &Payload) -> Vec<Part> {
    payload.object().map(Object::part_list).unwrap_or_default()
}

/// Returns a 304 response with those headers.
fn not_modified<T: Default>(headers: HeaderMap) -> S3Response<T> {
    S3Response {
        headers,
        ..Substitute::NotModified.into_response()
    }
}

/// Why a download has not opened the bytes of its object.
enum Unopened {
    /// The client has them already. These are the headers of the 304.
    NotModified(HeaderMap),
    Error(ApiError),
}

impl From<Error> for Unopened {
    fn from(error: Error) -> Self {
        Self::Error(access_error(error))
    }
}

pub(super) async fn get_object(
    call: &Call,
    input: dto::GetObjectInput,
) -> OperationResult<dto::GetObjectOutput> {
    encryption::check_read(&call.request)?;
    let found = find(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let found = found.with(call.prefetch.take());

    // If the version is overwritten before it is opened, `read` selects again from its successor.
    // The response describes the last version that was selected.
    let last_version = RefCell::new(VersionInfo::default());
    let select_from = |found: &Found| {
        last_version.replace(VersionInfo::of(call, found).map_err(Unopened::Error)?);
        match select(call, found, input.range, input.part_number).map_err(Unopened::Error)? {
            Selection::Content(content) => Ok((content.range.clone(), content)),
            Selection::NotModified(headers) => Err(Unopened::NotModified(headers)),
        }
    };
    let result = match call.service.read(&call.principal, found, select_from).await {
        Ok((_, content, opened)) => Ok(download(call, content, opened)),
        Err(Unopened::NotModified(headers)) => Ok(not_modified(headers)),
        Err(Unopened::Error(error)) => Err(error),
    };
    last_version.into_inner().add_to(result)
}

/// Returns the response that sends the selected bytes of an opened object, and counts them.
fn download(call: &Call, content: Content, opened: Opened) -> S3Response<dto::GetObjectOutput> {
    let Content { range, headers } = content;
    let counts = &call.service.blobs.counts;
    counts.downloaded_bytes.inc_by(range.end - range.start);

    let body = match opened.at_once(&range) {
        Some(bytes) => s3s::Body::from(bytes).into(),
        None => dto::StreamingBlob::wrap(SendWrapper::new(Box::pin(opened.stream(range)))),
    };
    let output = dto::GetObjectOutput {
        body: Some(body),
        ..Default::default()
    };
    S3Response::with_headers(output, headers)
}

pub(super) async fn head_object(
    call: &Call,
    input: dto::HeadObjectInput,
) -> OperationResult<dto::HeadObjectOutput> {
    encryption::check_read(&call.request)?;
    let found = find_readable(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let version = VersionInfo::of(call, &found)?;

    let selection = select(call, &found, input.range, input.part_number);
    let result = selection.map(|selection| match selection {
        Selection::Content(content) => {
            S3Response::with_headers(Default::default(), content.headers)
        }
        Selection::NotModified(headers) => not_modified(headers),
    });
    version.add_to(result)
}

pub(super) async fn get_object_attributes(
    call: &Call,
    input: dto::GetObjectAttributesInput,
) -> OperationResult<dto::GetObjectAttributesOutput> {
    let found = find_readable(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let payload = &found.payload;
    let object_parts = page_of_parts(payload, input.part_number_marker, input.max_parts)?;
    let checksum = checksum_of(payload).map(|checksum| {
        let checksum_type = Some(dto::ChecksumType::from_static(checksum.kind().name()));
        with_checksum!(Some(checksum), Checksum { checksum_type })
    });

    // `s3s` does not split a header that lists several attributes.
    let is_requested = |name: &str| {
        let lines = input.object_attributes.iter();
        lines
            .flat_map(|line| line.as_str().split(','))
            .any(|requested| requested.trim() == name)
    };
    let size = payload.size.try_into().ok();
    let attributes = dto::GetObjectAttributesOutput {
        e_tag: is_requested("ETag").then(|| etag_of(payload)),
        checksum: checksum.filter(|_| is_requested("Checksum")),
        object_parts: object_parts.filter(|_| is_requested("ObjectParts")),
        storage_class: is_requested("StorageClass")
            .then(|| dto::StorageClass::from_static("STANDARD")),
        object_size: size.filter(|_| is_requested("ObjectSize")),
        ..Default::default()
    };

    let mut response: S3Response<dto::GetObjectAttributesOutput> =
        document::response("GetObjectAttributesResponse", &attributes)?;
    // `s3s` writes these two fields as headers.
    response.output.last_modified = timestamp(found.date());
    response.output.version_id = non_null_version_id(payload).map(|id| id.to_string());
    Ok(response)
}

/// Lists the parts of an object that follow `part_number_marker`, for GetObjectAttributes. Returns
/// `None` if the object has no parts.
fn page_of_parts(
    payload: &Payload,
    part_number_marker: Option<i32>,
    max_parts: Option<i32>,
) -> Result<Option<dto::GetObjectAttributesParts>, ApiError> {
    let limit = list::page_size(max_parts)?;
    let all_parts = parts_of(payload);
    if all_parts.is_empty() {
        return Ok(None);
    }

    let after = part_number_marker.unwrap_or(0);
    let following = (1..).zip(&all_parts).filter(|(number, _)| *number > after);
    let mut parts = Vec::new();
    for (number, part) in following.take(limit) {
        parts.push(with_checksum!(
            part.checksum.as_ref(),
            ObjectPart {
                part_number: Some(number),
                size: (part.range.end - part.range.start).try_into().ok()
            }
        ));
    }

    let total_count = i32::try_from(all_parts.len()).unwrap_or(i32::MAX);
    let last_number = parts.last().and_then(|part| part.part_number);
    Ok(Some(dto::GetObjectAttributesParts {
        is_truncated: Some(last_number.is_some_and(|last| last < total_count)),
        max_parts: limit.try_into().ok(),
        next_part_number_marker: last_number,
        part_number_marker: Some(after),
        parts: Some(parts),
        total_parts_count: Some(total_count),
    }))
}
