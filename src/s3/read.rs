//! Implements the S3 read operations: GetObject, HeadObject and GetObjectAttributes.

use std::ops::Range;

use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::checksum::Checksum;
use gossip_cdn_protocol::model::object::parts::Part;
use gossip_cdn_protocol::model::object::{HEADERS, Object};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::objects::served_headers;
use gossip_cdn_service::read::Found;
use http1::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3Error, S3ErrorCode, S3Response, dto};
use send_wrapper::SendWrapper;

use super::caching::{self, CACHE_HEADERS};
use super::checksums::{KIND, with_checksum};
use super::conditions::{is_modified, preconditions};
use super::errors::{ApiError, api_error, refusal};
use super::{Answer, Call, list, seconds, timestamp};

pub(super) fn tag_of(payload: &Payload) -> dto::ETag {
    dto::ETag::Strong(payload.entity_tag())
}

pub(super) fn checksum_of(payload: &Payload) -> Option<&Checksum> {
    payload.object()?.checksum.as_ref()
}

/// The version of a key with that id, or else the current one, if the client may read it.
pub(super) async fn find(
    call: &Call,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Found, ApiError> {
    let found = look_up(call, bucket, key, version).await?;
    call.service
        .authorize_version(&call.principal(), &found)
        .map(|()| found)
        .map_err(refusal)
}

/// The same for a request that reads only the fields of the object.
pub(super) async fn find_object(
    call: &Call,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Object, ApiError> {
    find(call, bucket, key, version)
        .await?
        .payload
        .object()
        .cloned()
        .ok_or_else(ApiError::no_key)
}

/// Parses the version id of a request, and checks that its key can name an object. The empty key
/// holds the settings, and a key with a zero byte could name an archived version.
pub(super) fn version_id(
    key: &str,
    version: Option<&str>,
) -> Result<Option<ObjectVersionId>, ApiError> {
    if key.is_empty() || key.contains('\0') {
        return Err(api_error!(
            InvalidArgument,
            "The object key cannot be empty, or contain a zero byte."
        ));
    }
    version
        .filter(|id| !id.is_empty())
        .map(|id| id.parse().map_err(|_| ApiError::no_version()))
        .transpose()
}

/// Like [`find`] without the check, for [`select`], which makes it.
async fn look_up(
    call: &Call,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Found, ApiError> {
    match version_id(key, version)? {
        Some(id) => find_version(call, bucket, key, id).await,
        None => find_current(call, bucket, key).await,
    }
}

async fn find_current(call: &Call, bucket: &str, key: &str) -> Result<Found, ApiError> {
    let service = &call.service;
    let blob = call.service.buckets.id(bucket, key);
    if let Some(found) = service.find_live(blob)? {
        return Ok(found);
    }
    if service
        .barriers
        .after_miss(call.freshness(), Resource::Bucket(bucket))
        .await?
        && let Some(found) = service.find_live(blob)?
    {
        return Ok(found);
    }
    let marker = if call.bucket(bucket).await?.config.versioning.is_some() {
        service.buckets.latest_marker(bucket, key)?
    } else {
        None
    };
    call.set_header("x-amz-delete-marker", marker.is_some());
    marker.inspect(|id| call.set_header("x-amz-version-id", id));
    Err(ApiError::no_key())
}

async fn find_version(
    call: &Call,
    bucket: &str,
    key: &str,
    id: ObjectVersionId,
) -> Result<Found, ApiError> {
    let service = &call.service;
    let config = call.bucket(bucket).await?.config;
    if config.versioning.is_none() && id == ObjectVersionId::Null {
        return find_current(call, bucket, key).await;
    }
    if !config.has_public_versions(key) {
        service
            .authorize_private(
                &call.principal(),
                Right::Read,
                Resource::Object(service.buckets.owner, bucket, key),
            )
            .map_err(refusal)?;
    }
    service
        .find_version(bucket, key, id)?
        .ok_or_else(|| refuse_marker(call, id))
}

/// The error for a request that names a delete marker, and does not delete it.
pub(super) fn refuse_marker(call: &Call, id: ObjectVersionId) -> ApiError {
    call.set_header("x-amz-delete-marker", true);
    call.set_header("x-amz-version-id", id);
    api_error!(
        MethodNotAllowed,
        "This version is a delete marker, which can only be deleted."
    )
}

/// Checks the access and the conditions of a `GET` or `HEAD`, and returns the headers and the range
/// of its answer.
fn select(
    call: &Call,
    found: &Found,
    range: Option<dto::Range>,
    part: Option<i32>,
) -> Result<(HeaderMap, Range<u64>), ApiError> {
    let Payload {
        size, media_type, ..
    } = &found.payload;
    let object = found.payload.object();
    let tag = format!("\"{}\"", tag_of(&found.payload).value());
    let mut headers = HeaderMap::with_capacity(8);
    add(&mut headers, "etag", &tag);
    add(
        &mut headers,
        "last-modified",
        &httpdate::fmt_http_date(seconds(found.date())),
    );
    call.service
        .authorize_version(&call.principal(), found)
        .map_err(refusal)?;
    if let Some(object) = object {
        let config = call
            .service
            .buckets
            .bucket(&object.bucket)?
            .map(|bucket| bucket.config)
            .unwrap_or_default();
        caching::allow_if_public(call, &config, object);
        call.set_version_headers(
            &config,
            (object, *size),
            found.date(),
            config.versioning.map(|_| object.version_id()),
        );
        call.set_annotation_headers(object);
    }
    let preconditions = preconditions(call);
    let is_modified = is_modified(call, &preconditions, found)?;
    let kept = object.into_iter().flat_map(served_headers);
    let overrides = call
        .parameters
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("response-")?, value.as_str())));
    let overrides = overrides.filter(|(name, _)| *name == "content-type" || HEADERS.contains(name));
    let all = kept
        .chain([("content-type", media_type.as_str())])
        .chain(overrides);
    // A 304 repeats only the caching headers (RFC 9110 section 15.4.5).
    for (name, value) in all.filter(|(name, _)| is_modified || CACHE_HEADERS.contains(name)) {
        add(&mut headers, name, value);
    }
    if !is_modified {
        let mut error = S3Error::new(S3ErrorCode::NotModified);
        error.set_headers(headers);
        return Err(ApiError(error));
    }
    let range = match (
        range.filter(|_| preconditions.allows_range(&found.payload, &found.record, call.now())),
        part,
    ) {
        (None, None) => None,
        (Some(range), None) => Some(range.check(*size).map_err(|_| outside(call, *size))?),
        (None, Some(number)) => part_of(found, number, &mut headers)?,
        (Some(_), Some(_)) => {
            return Err(api_error!(
                InvalidRequest,
                "A request cannot specify both a range and a part number."
            ));
        }
    };
    if let Some(checksum) = checksum_of(&found.payload)
        .filter(|_| range.is_none() && call.header_or_query("x-amz-checksum-mode").is_some())
    {
        add(
            &mut headers,
            checksum.algorithm.header(),
            &checksum.to_string(),
        );
        add(&mut headers, KIND, checksum.kind().name());
    }
    if let Some(range) = range.as_ref().filter(|range| !range.is_empty()) {
        add(
            &mut headers,
            "content-range",
            &format!("bytes {}-{}/{size}", range.start, range.end - 1),
        );
    }
    let range = range.unwrap_or(0..*size);
    add(
        &mut headers,
        "content-length",
        &(range.end - range.start).to_string(),
    );
    add(&mut headers, "accept-ranges", "bytes");
    Ok((headers, range))
}

fn outside(call: &Call, size: u64) -> Error {
    call.set_header("content-range", format_args!("bytes */{size}"));
    Error::Range(size)
}

/// Adds the headers about a part, and returns its bytes; `None` if it is the whole object.
fn part_of(
    found: &Found,
    number: i32,
    headers: &mut HeaderMap,
) -> Result<Option<Range<u64>>, ApiError> {
    let parts = found
        .payload
        .object()
        .map(Object::part_list)
        .unwrap_or_default();
    if parts.is_empty() && number == 1 {
        return Ok(None);
    }
    let part = usize::try_from(number)
        .ok()
        .and_then(|number| parts.get(number.checked_sub(1)?));
    let part = part.ok_or_else(|| api_error!(InvalidPart, "The object has no part {number}."))?;
    add(headers, "x-amz-mp-parts-count", &parts.len().to_string());
    if let Some(checksum) = checksum_of(&found.payload) {
        add(headers, KIND, checksum.kind().name());
    }
    if let Some(checksum) = &part.checksum {
        add(headers, checksum.algorithm.header(), &checksum.to_string());
    }
    Ok(Some(part.range.clone()))
}

/// Adds a header, unless a peer's record has one that HTTP cannot carry.
fn add(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        headers.insert(name, value);
    }
}

pub(super) async fn get_object(
    call: &Call,
    input: dto::GetObjectInput,
) -> Answer<dto::GetObjectOutput> {
    let dto::GetObjectInput {
        bucket,
        key,
        version_id,
        range,
        part_number,
        ..
    } = input;
    let found = look_up(call, &bucket, &key, version_id.as_deref()).await?;
    let select = |found: &Found| {
        select(call, found, range, part_number)
            .map(|(headers, range)| (range.clone(), (headers, range)))
    };
    let (_, (headers, range), opened) = call
        .service
        .read(found.with(call.prefetch.take()), select)
        .await?;
    call.service
        .blobs
        .counts
        .downloaded_bytes
        .inc_by(range.end - range.start);
    let body = match opened.at_once(&range) {
        Some(bytes) => s3s::Body::from(bytes).into(),
        None => dto::StreamingBlob::wrap(SendWrapper::new(Box::pin(opened.stream(range)))),
    };
    let content_range = headers
        .get("content-range")
        .and_then(|range| range.to_str().ok())
        .map(str::to_owned);
    Ok(S3Response::with_headers(
        dto::GetObjectOutput {
            body: Some(body),
            content_range,
            ..Default::default()
        },
        headers,
    ))
}

pub(super) async fn head_object(
    call: &Call,
    input: dto::HeadObjectInput,
) -> Answer<dto::HeadObjectOutput> {
    let dto::HeadObjectInput {
        bucket,
        key,
        version_id,
        range,
        part_number,
        ..
    } = input;
    let (headers, _) = select(
        call,
        &look_up(call, &bucket, &key, version_id.as_deref()).await?,
        range,
        part_number,
    )?;
    Ok(S3Response::with_headers(Default::default(), headers))
}

pub(super) async fn get_object_attributes(
    call: &Call,
    input: dto::GetObjectAttributesInput,
) -> Answer<dto::GetObjectAttributesOutput> {
    let dto::GetObjectAttributesInput {
        bucket,
        key,
        version_id,
        max_parts,
        part_number_marker,
        ..
    } = input;
    let found = find(call, &bucket, &key, version_id.as_deref()).await?;
    let written = found.date();
    let Found { payload, .. } = found;
    let limit = list::limit(max_parts)?;
    let object_parts = payload
        .object()
        .map(Object::part_list)
        .filter(|parts| !parts.is_empty())
        .map(|parts| {
            let total_parts_count = parts.len().try_into().ok();
            let listed = |(number, Part { range, checksum }): (i32, Part)| {
                with_checksum!(
                    checksum.as_ref(),
                    ObjectPart {
                        part_number: Some(number),
                        size: (range.end - range.start).try_into().ok()
                    }
                )
            };
            let parts: Vec<_> = (1..)
                .zip(parts)
                .filter(|(number, _)| Some(*number) > part_number_marker)
                .take(limit)
                .map(listed)
                .collect();
            let next_part_number_marker = parts.last().and_then(|part| part.part_number);
            let is_truncated =
                Some(!parts.is_empty() && next_part_number_marker < total_parts_count);
            let parts = Some(parts);
            dto::GetObjectAttributesParts {
                is_truncated,
                max_parts,
                next_part_number_marker,
                part_number_marker,
                parts,
                total_parts_count,
            }
        });
    Ok(S3Response::new(dto::GetObjectAttributesOutput {
        checksum: checksum_of(&payload).map(|checksum| {
            with_checksum!(
                Some(checksum),
                Checksum {
                    checksum_type: Some(dto::ChecksumType::from_static(checksum.kind().name()))
                }
            )
        }),
        e_tag: Some(tag_of(&payload)),
        last_modified: timestamp(written),
        version_id: payload
            .object()
            .map(Object::version_id)
            .filter(|id| *id != ObjectVersionId::Null)
            .map(|id| id.to_string()),
        object_parts,
        object_size: payload.size.try_into().ok(),
        storage_class: Some(dto::StorageClass::from_static("STANDARD")),
        ..Default::default()
    }))
}
