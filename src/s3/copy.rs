//! Implements CopyObject, and opens the source of UploadPartCopy.
//!
//! A copy is a new record for the blocks of its source, so no bytes are read or written.
//!
//! 1. A copy between strong buckets takes the blocks over where they are, if two disks have each.
//! 2. Any other copy keeps the blocks like an upload, so that they survive if the source is deleted
//!    meanwhile. A node that lacks them forwards a large copy into an eventual bucket to a node
//!    that has them, or else fetches them.
//!
//! The source is read like an upload only if the copy needs a new checksum, if its blocks lack the
//! encryption or the key that an upload would get, or if none of this succeeds.

use std::ops::Range;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::LocalBoxStream;
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Checksum, ChecksumType};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::read::Found;
use http1::HeaderMap;
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::checksums::{BodyVerifier, requested_algorithm, with_checksum};
use super::conditions::{conditional_write_options, is_modified, source_preconditions};
use super::errors::details::ErrorSubject;
use super::errors::{ApiError, api_error};
use super::read::{checksum_of, etag_of, find_readable, non_null_version_id};
use super::request::{Call, Request};
use super::response::{OperationResult, document, set_header, with_headers};
use super::write::{
    NewObject, acknowledge, md5_etag, new_object, store_object, write_target, write_version,
};
use super::{forward, timestamp};

/// A copy of more bytes is made at a node that has them. A guess: fetching fewer takes no longer
/// than finding that node.
const MAX_FETCHED: u64 = 1 << 20;

type CopyResponse = S3Response<dto::CopyObjectOutput>;

/// The metadata that a CopyObject request asks for.
struct CopyMetadata {
    /// What the headers of the request describe.
    requested: NewObject,
    /// Whether the copy gets the stored headers and the media type of its source instead.
    keeps_headers: bool,
    /// Whether the copy gets the tags of its source instead.
    keeps_tags: bool,
}

impl CopyMetadata {
    /// Returns the metadata of a copy of `source`.
    fn for_source(&self, source: &Payload) -> NewObject {
        let mut new = self.requested.clone();
        new.asks_for_encryption |= source.is_encrypted();
        let original = source.object();
        if self.keeps_headers
            && let Some(original) = original
        {
            new.object.headers.clone_from(&original.headers);
            new.media_type.clone_from(&source.media_type);
        }
        if self.keeps_tags {
            new.object.tags = original
                .map(|original| original.tags.clone())
                .unwrap_or_default();
        }
        new
    }
}

pub(super) async fn copy_object(
    call: &Call,
    input: dto::CopyObjectInput,
) -> OperationResult<dto::CopyObjectOutput> {
    let request = &call.request;
    let replaces_headers = input
        .metadata_directive
        .is_some_and(|directive| directive.as_str() == dto::MetadataDirective::REPLACE);
    let metadata = CopyMetadata {
        requested: new_object(call, &input.bucket, &input.key).await?,
        keeps_headers: !replaces_headers,
        keeps_tags: request.header_or_query("x-amz-tagging-directive") != Some("REPLACE"),
    };
    let source = find_source(call, &input.copy_source).await?;

    let mut headers = HeaderMap::new();
    if let Some(id) = non_null_version_id(&source.payload) {
        set_header(
            &mut headers,
            "x-amz-copy-source-version-id",
            &id.to_string(),
        );
    }

    let is_onto_itself = source.blob == call.service.buckets.id(&input.bucket, &input.key);
    // Encrypting an object, or giving it the current key, is a change too.
    let is_change = replaces_headers
        || asks_for_change(request, &input.copy_source)
        || !can_share_blocks(call, &source.payload, &metadata.for_source(&source.payload))?;
    if is_onto_itself && !is_change {
        let error = api_error!(
            InvalidRequest,
            "Copying an object onto itself requires x-amz-metadata-directive: REPLACE."
        );
        return Err(error.with_headers(headers));
    }
    with_headers(copy(call, source, &metadata).await, headers)
}

/// Returns whether a copy names a version, a storage class or an encryption. An object may then be
/// copied onto itself, even if it keeps its headers.
fn asks_for_change(request: &Request, source: &dto::CopySource) -> bool {
    let names_version = matches!(
        source,
        dto::CopySource::Bucket {
            version_id: Some(_),
            ..
        }
    );
    names_version
        || request.header_or_query("x-amz-storage-class").is_some()
        || encryption::is_requested(request)
}

/// Returns whether the copy `new` can refer to the blocks of `source`. It can if they have the
/// encryption and the key that an upload of `new` would get.
fn can_share_blocks(call: &Call, source: &Payload, new: &NewObject) -> Result<bool, Error> {
    let plan = new.plan(call)?;
    Ok(plan.is_encrypted() == source.is_encrypted() && plan.accepts(&source.extent()))
}

/// Copies `source`. Reads its bytes only if the copy cannot share its blocks.
async fn copy(
    call: &Call,
    source: Found,
    metadata: &CopyMetadata,
) -> Result<CopyResponse, ApiError> {
    let new = metadata.for_source(&source.payload);
    match Box::pin(copy_by_reference(call, &source, new)).await? {
        Some(response) => Ok(response),
        None => Box::pin(copy_by_reading(call, source, metadata)).await,
    }
}

/// Writes a copy that shares the stored blocks of `source`, or forwards the request to a node that
/// has them. Returns `None` if the caller must read the source and store it like an upload instead.
async fn copy_by_reference(
    call: &Call,
    source: &Found,
    mut new: NewObject,
) -> Result<Option<CopyResponse>, ApiError> {
    let blobs = &call.service.blobs;
    let payload = &source.payload;
    if let Some(original) = payload.object() {
        copy_digests(original, &mut new.object);
    }
    // End the source's read transaction before the waits below.
    source.release();

    // Check the size and the quotas first, so that a refused copy fetches nothing.
    blobs.check_size(payload.size)?;
    let demand = || Some(blobs.quotas.demand_of(&new.object));
    blobs
        .quotas
        .meter(&call.principal, Some(payload.size), demand)
        .await?;
    if needs_new_checksum(&call.request, new.object.checksum.as_ref())?
        || !can_share_blocks(call, payload, &new)?
    {
        return Ok(None);
    }

    let _ticket = blobs.admit(call.request.uploader(), 0).await?;
    let target = write_target(call, &new.object)?;
    let respond = |result| {
        let headers = acknowledge(call, result)?;
        copy_response(call, etag_of(payload), checksum_of(payload), headers).map(Some)
    };

    // First choice: between strongly consistent buckets, the copy refers to the blocks where they
    // are. If the source's record is gone by the time of the write, go on to the other ways.
    if let Some(kept) = blobs.take_over(source, payload.extent(), target).await? {
        let options = conditional_write_options(call)?;
        let result = write_version(call, new.clone(), kept, options).await;
        if !matches!(result, Err(Error::SourceGone)) {
            return respond(result);
        }
    }

    // Second choice: let a node that has a large source make the copy.
    if is_better_forwarded(call, payload, &new.object.bucket)?
        && let Some(response) = forward::copy(call, source.blob).await?
    {
        return Ok(Some(response.into_response()));
    }
    // Last choice: fetch the blocks that are not here, and write the copy at this node.
    let kept = match blobs.keep(payload, target).await {
        Ok(kept) => kept,
        // The source may have been replaced, and a read then finds its new version.
        Err(Error::NoHolder) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    respond(write_version(call, new, kept, conditional_write_options(call)?).await)
}

/// Gives a copy the fields that describe the bytes of its original. The other fields belong to the
/// original alone: its version, its locks, its ACL, and the upload that has made it.
fn copy_digests(original: &Object, copy: &mut Object) {
    copy.etag.clone_from(&original.etag);
    copy.checksum.clone_from(&original.checksum);
    copy.parts.clone_from(&original.parts);
    copy.part_md5s.clone_from(&original.part_md5s);
}

/// Returns whether a copy must compute a checksum: the request names an algorithm, and the source's
/// `existing` checksum is not a full-object checksum of that algorithm.
fn needs_new_checksum(request: &Request, existing: Option<&Checksum>) -> Result<bool, ApiError> {
    let Some(algorithm) = requested_algorithm(request)? else {
        return Ok(false);
    };
    let is_reusable = existing.is_some_and(|checksum| {
        checksum.algorithm == algorithm && checksum.kind() == ChecksumType::FullObject
    });
    Ok(!is_reusable)
}

/// Returns whether a copy into `bucket` should run at a node that has the source. That is so if the
/// bucket is eventually consistent, and the source is large and not stored here.
fn is_better_forwarded(call: &Call, source: &Payload, bucket: &str) -> Result<bool, Error> {
    let service = &call.service;
    if service.barriers.is_strong(Resource::Bucket(bucket))? || source.size <= MAX_FETCHED {
        return Ok(false);
    }
    Ok(!service.blobs.is_stored_here(source)?)
}

/// Reads the bytes of `source`, and stores them like an upload.
async fn copy_by_reading(
    call: &Call,
    source: Found,
    metadata: &CopyMetadata,
) -> Result<CopyResponse, ApiError> {
    let source = open_source(call, source, |payload| Ok(0..payload.size)).await?;
    let algorithm = checksum_of(&source.payload).map(|checksum| checksum.algorithm);
    let verifier = BodyVerifier::new(call, Some(source.length), algorithm).await?;
    let new = metadata.for_source(&source.payload);
    let stored = store_object(call, new, verifier, source.chunks).await?;

    let etag = md5_etag(&stored.digests);
    copy_response(call, etag, stored.digests.checksum.as_ref(), stored.headers)
}

/// Returns the response to a copy that has been written.
fn copy_response(
    call: &Call,
    etag: dto::ETag,
    checksum: Option<&Checksum>,
    headers: HeaderMap,
) -> Result<CopyResponse, ApiError> {
    let checksum_type =
        checksum.map(|checksum| dto::ChecksumType::from_static(checksum.kind().name()));
    let result = with_checksum!(
        checksum,
        CopyObjectResult {
            e_tag: Some(etag),
            last_modified: timestamp(call.service.now()),
            checksum_type
        }
    );
    with_headers(document::response("CopyObjectResult", &result), headers)
}

/// Finds the source of a copy. Fails unless the client may read it, and it meets the conditions of
/// the request.
pub(super) async fn find_source(call: &Call, source: &dto::CopySource) -> Result<Found, ApiError> {
    let dto::CopySource::Bucket {
        bucket,
        key,
        version_id,
    } = source
    else {
        return Err(api_error!(
            NotImplemented,
            "The source of a copy must be a bucket and a key."
        ));
    };
    let version_id = version_id.as_deref();
    call.check_read(Resource::Object(call.service.buckets.owner, bucket, key))
        .await?;

    let subject = ErrorSubject {
        bucket: Some(bucket),
        key: Some(key),
        version_id,
    };
    let found = find_readable(call, bucket, key, version_id)
        .await
        .map_err(|error| error.about(&call.request, subject))?;
    check_source_conditions(&call.request, &found)?;
    Ok(found)
}

/// Checks the `x-amz-copy-source-if-` headers. What would be a 304 for a download is a failure
/// here.
fn check_source_conditions(request: &Request, source: &Found) -> Result<(), ApiError> {
    if is_modified(request, &source_preconditions(request), source)? {
        Ok(())
    } else {
        Err(ApiError::precondition())
    }
}

/// A range of the source of a copy, ready to be read.
pub(super) struct OpenSource {
    /// The version that was opened.
    pub(super) payload: Payload,
    /// The length of the range.
    pub(super) length: u64,
    pub(super) chunks: LocalBoxStream<'static, Result<Bytes, ApiError>>,
}

/// Opens the range that `range_of` chooses in the source of a copy. If the source has been
/// overwritten, opens its successor, provided that the client may read it and that it meets the
/// conditions too.
pub(super) async fn open_source(
    call: &Call,
    source: Found,
    range_of: impl Fn(&Payload) -> Result<Range<u64>, ApiError>,
) -> Result<OpenSource, ApiError> {
    let select = |found: &Found| {
        check_source_conditions(&call.request, found)?;
        range_of(&found.payload).map(|range| (range.clone(), range))
    };
    let (found, range, opened) = call.service.read(&call.principal, source, select).await?;

    let length = range.end - range.start;
    let chunks = opened
        .stream(range)
        .map(|chunk| chunk.map_err(|error| Error::Disk(error).into()));
    Ok(OpenSource {
        payload: found.payload,
        length,
        chunks: chunks.boxed_local(),
    })
}
