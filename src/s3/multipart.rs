//! Implements the S3 operations that create a multipart upload, upload and list its parts, and
//! abort it.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{Digests, Upload};
use gossip_cdn_protocol::model::object::checksum::{Algorithm, ChecksumType};
use gossip_cdn_protocol::model::object::parts::MAX_PARTS;
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::Shape;
use gossip_cdn_service::encryption::StoragePlan;
use gossip_cdn_service::multipart::{NamedUpload, StoredPart};
use gossip_cdn_service::read::Found;
use s3s::{S3Response, dto};

use super::buckets::encryption::{check_upload, headers_confirming_encryption};
use super::checksums::{
    BodyVerifier, CHECKSUM_TYPE, multipart_checksum_type, requested_algorithm, with_checksum,
};
use super::errors::{ApiError, api_error};
use super::request::{Call, Request};
use super::response::{OperationResult, document, empty, with_headers};
use super::write::{NewObject, md5_etag, new_object};
use super::{copy, forward, list, timestamp};

impl Call {
    /// Returns the multipart upload that the client names with this bucket, key and id.
    pub(super) fn named_upload<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a str,
        id: &'a str,
    ) -> NamedUpload<'a> {
        NamedUpload {
            author: &self.principal,
            id,
            bucket,
            key,
        }
    }
}

pub(super) async fn create_multipart_upload(
    call: &Call,
    input: dto::CreateMultipartUploadInput,
) -> OperationResult<dto::CreateMultipartUploadOutput> {
    let NewObject {
        object,
        media_type,
        asks_for_encryption,
    } = new_object(call, &input.bucket, &input.key).await?;
    let checksum = checksum_of_new_upload(&call.request)?;
    let client = call.request.client();
    let (id, is_encrypted) = call
        .service
        .multipart
        .begin(
            &call.principal,
            client,
            object,
            media_type,
            checksum,
            asks_for_encryption,
        )
        .await?;

    let output = dto::CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(id.to_string()),
        checksum_algorithm: input.checksum_algorithm,
        checksum_type: input.checksum_type,
        ..Default::default()
    };
    let headers = headers_confirming_encryption(is_encrypted);
    Ok(S3Response::with_headers(output, headers))
}

/// Returns the algorithm and the type of the checksum that a CreateMultipartUpload asks for, if
/// any.
fn checksum_of_new_upload(
    request: &Request,
) -> Result<Option<(Algorithm, ChecksumType)>, ApiError> {
    let requested_type = request.header_or_query(CHECKSUM_TYPE);
    if let Some(algorithm) = requested_algorithm(request)? {
        let checksum_type = multipart_checksum_type(algorithm, requested_type)?;
        return Ok(Some((algorithm, checksum_type)));
    }
    match requested_type {
        None | Some("") => Ok(None),
        Some(_) => Err(api_error!(
            InvalidRequest,
            "The header {CHECKSUM_TYPE} needs x-amz-checksum-algorithm."
        )),
    }
}

/// Returns the checksum algorithm with which an upload was created, if any.
pub(super) fn algorithm_of(upload: &Upload) -> Option<Algorithm> {
    upload.checksum.map(|(algorithm, _)| algorithm)
}

/// Checks that a part number is in the range that S3 allows.
fn check_part_number(number: i32) -> Result<u16, ApiError> {
    match u16::try_from(number) {
        Ok(number @ 1..=MAX_PARTS) => Ok(number),
        Ok(_) | Err(_) => Err(api_error!(
            InvalidArgument,
            "Part numbers must be between 1 and {MAX_PARTS}."
        )),
    }
}

/// Receives the bytes of a part, verifies them, and adds the part to its upload. Returns its
/// digests.
async fn store_part(
    call: &Call,
    upload: &Upload,
    number: u16,
    plan: StoragePlan<'_>,
    mut verifier: BodyVerifier<'_>,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Digests, ApiError> {
    let service = &call.service;
    let length = verifier.declared_length;
    let (target, demand) = service.multipart.target_of(upload, number);
    let mut meter = service
        .blobs
        .quotas
        .meter(&call.principal, length, || Some(demand))
        .await?;

    let ticket = verifier.ticket.clone();
    let chunks = verifier
        .watch(chunks)
        .map(|chunk| meter.take(chunk?).map_err(ApiError::from));
    let kept = service
        .blobs
        .receive(&ticket, target, plan, Shape::Part(length), chunks)
        .await?;
    let digests = verifier.finish().await?;

    service
        .multipart
        .add_part(&call.principal, upload, number, kept, digests.clone())
        .await?;
    Ok(digests)
}

pub(super) async fn upload_part(
    call: &Call,
    input: dto::UploadPartInput,
) -> OperationResult<dto::UploadPartOutput> {
    let named = call.named_upload(&input.bucket, &input.key, &input.upload_id);
    if let Some(response) = forward::upload_request(call, named).await? {
        return Ok(response.into_response());
    }

    let upload = call.service.multipart.find(named).await?;
    check_upload(&call.request, &upload)?;
    let verifier = BodyVerifier::for_request(call, algorithm_of(&upload)).await?;
    let number = check_part_number(input.part_number)?;
    let chunks = verifier.request_body(input.body);
    let plan = call.service.encryption.plan_part(&upload, None)?;
    let headers = headers_confirming_encryption(plan.is_encrypted());
    let digests = store_part(call, &upload, number, plan, verifier, chunks).await?;

    let output = with_checksum!(
        digests.checksum.as_ref(),
        UploadPartOutput {
            e_tag: Some(md5_etag(&digests)),
            ..Default::default()
        }
    );
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn upload_part_copy(
    call: &Call,
    input: dto::UploadPartCopyInput,
) -> OperationResult<dto::UploadPartCopyOutput> {
    let named = call.named_upload(&input.bucket, &input.key, &input.upload_id);
    if let Some(response) = forward::upload_request(call, named).await? {
        return Ok(response.into_response());
    }

    let upload = call.service.multipart.find(named).await?;
    check_upload(&call.request, &upload)?;
    let number = check_part_number(input.part_number)?;
    let source = copy::find_source(call, &input.copy_source).await?;
    let range_of =
        |payload: &Payload| source_range(input.copy_source_range.as_deref(), payload.size);

    let range = range_of(&source.payload)?;
    let encryption = &call.service.encryption;
    let is_encrypted = encryption
        .plan_part(&upload, Some(&source.payload))?
        .is_encrypted();
    let headers = headers_confirming_encryption(is_encrypted);
    let digests = match copy_part_by_reference(call, &upload, number, &source, range).await? {
        Some(digests) => digests,
        None => {
            let source = copy::open_source(call, source, range_of).await?;
            let verifier =
                BodyVerifier::new(call, Some(source.length), algorithm_of(&upload)).await?;
            // Plan again, because `open_source` may have found a newer version.
            let plan = encryption.plan_part(&upload, Some(&source.payload))?;
            store_part(call, &upload, number, plan, verifier, source.chunks).await?
        }
    };

    let result = with_checksum!(
        digests.checksum.as_ref(),
        CopyPartResult {
            e_tag: Some(md5_etag(&digests)),
            last_modified: timestamp(call.service.now())
        }
    );
    with_headers(document::response("CopyPartResult", &result), headers)
}

/// Returns the bytes that an `x-amz-copy-source-range` header selects in a source of that size.
/// Without the header, these are all bytes.
fn source_range(header: Option<&str>, size: u64) -> Result<Range<u64>, ApiError> {
    let Some(header) = header else {
        return Ok(0..size);
    };
    match dto::Range::parse(header) {
        Ok(dto::Range::Int {
            last: Some(last), ..
        }) if last >= size => Err(api_error!(
            InvalidArgument,
            "The copy range is outside the source object, which has {size} bytes."
        )),
        Ok(dto::Range::Int {
            first,
            last: Some(last),
        }) if first <= last => Ok(first..last + 1),
        Ok(_) | Err(_) => Err(api_error!(
            InvalidArgument,
            "The copy source range must have the form bytes=first-last."
        )),
    }
}

/// Adds a part that shares the blocks of a range of `source`, and returns its digests. Returns
/// `None` if the range must be read instead, for example because its digests are not known.
async fn copy_part_by_reference(
    call: &Call,
    upload: &Upload,
    number: u16,
    source: &Found,
    range: Range<u64>,
) -> Result<Option<Digests>, ApiError> {
    let algorithm = requested_algorithm(&call.request)?.or(algorithm_of(upload));
    let Some(mut digests) = known_digests(&source.payload, &range) else {
        return Ok(None);
    };
    let Some(extent) = whole_blocks(&source.payload, range) else {
        return Ok(None);
    };
    let plan = call
        .service
        .encryption
        .plan_part(upload, Some(&source.payload))?;
    if !plan.accepts(&extent) {
        return Ok(None);
    }
    // The part must have a checksum of the requested algorithm, and no other.
    let known_algorithm = digests.checksum.as_ref().map(|checksum| checksum.algorithm);
    if algorithm.is_none() {
        digests.checksum = None;
    } else if known_algorithm != algorithm {
        return Ok(None);
    }

    // End the source's read transaction before the waits below.
    source.release();
    let service = &call.service;
    let (target, _) = service.multipart.target_of(upload, number);
    let _ticket = service.blobs.admit(call.request.uploader(), 0).await?;
    // Refer to the source's blocks where they are. That is `None` if it would not be safe.
    let Some(kept) = service.blobs.take_over(source, extent, target).await? else {
        return Ok(None);
    };

    let added = service
        .multipart
        .add_part(&call.principal, upload, number, kept, digests.clone())
        .await;
    match added {
        Ok(()) => Ok(Some(digests)),
        Err(Error::SourceGone) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the digests of a range of an object. They are known only if the range was uploaded in
/// one request: as one part, or as the whole object.
fn known_digests(payload: &Payload, range: &Range<u64>) -> Option<Digests> {
    let object = payload.object()?;
    if object.parts.count() == 0 {
        if *range != (0..payload.size) {
            return None;
        }
        // The entity tag of an object without parts is its MD5.
        let md5 = u128::from_str_radix(object.etag.as_ref()?, 16).ok()?;
        return Some(Digests {
            md5: md5.to_be_bytes(),
            checksum: object.checksum.clone(),
        });
    }

    // `part_md5s` has the 16-byte MD5s of all parts, one after the other.
    let (md5s, _) = object.part_md5s.0.as_chunks();
    let mut parts = object.part_list().into_iter().zip(md5s);
    let (part, md5) = parts.find(|(part, _)| part.range == *range)?;
    Some(Digests {
        md5: *md5,
        checksum: part.checksum,
    })
}

/// Returns the stored blocks that hold exactly a range of an object. Returns `None` if the range
/// begins or ends in the middle of a block.
fn whole_blocks(payload: &Payload, range: Range<u64>) -> Option<Extent> {
    let length = range.end - range.start;
    let whole_object = payload.extent();
    let segments = whole_object.segments_in(range).map(|(segment, _)| segment);
    let extent = Extent::join(segments).ok()?;
    (extent.size == length).then_some(extent)
}

pub(super) async fn list_parts(
    call: &Call,
    input: dto::ListPartsInput,
) -> OperationResult<dto::ListPartsOutput> {
    let named = call.named_upload(&input.bucket, &input.key, &input.upload_id);
    if let Some(response) = forward::upload_request(call, named).await? {
        return Ok(response.into_response());
    }

    // A marker that is out of range gives an empty page.
    let after = u16::try_from(input.part_number_marker.unwrap_or(0)).unwrap_or(MAX_PARTS);
    let limit = list::page_size(input.max_parts)?;
    // One more part than the page holds shows whether the list goes on.
    let stored_parts = call
        .service
        .multipart
        .parts(named, after, limit + 1)
        .await?;
    let parts: Vec<_> = stored_parts.iter().take(limit).map(part_to_s3).collect();

    let page = dto::ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        is_truncated: Some(limit > 0 && stored_parts.len() > limit),
        max_parts: limit.try_into().ok(),
        part_number_marker: Some(after.into()),
        next_part_number_marker: parts.last().map_or(Some(0), |part| part.part_number),
        parts: Some(parts),
        initiator: Some(call.initiator()),
        owner: Some(call.owner()),
        storage_class: Some(dto::StorageClass::from_static("STANDARD")),
        ..Default::default()
    };
    document::response("ListPartsResult", &page)
}

/// Converts a stored part into an entry of ListParts.
fn part_to_s3(part: &StoredPart) -> dto::Part {
    with_checksum!(
        part.digests.checksum.as_ref(),
        Part {
            e_tag: Some(md5_etag(&part.digests)),
            last_modified: timestamp(part.written),
            part_number: Some(part.number.into()),
            size: part.extent.size.try_into().ok()
        }
    )
}

pub(super) async fn abort_multipart_upload(
    call: &Call,
    input: dto::AbortMultipartUploadInput,
) -> OperationResult<dto::AbortMultipartUploadOutput> {
    let named = call.named_upload(&input.bucket, &input.key, &input.upload_id);
    if let Some(response) = forward::upload_request(call, named).await? {
        return Ok(response.into_response());
    }

    call.service.multipart.abort(named).await?;
    Ok(empty())
}
