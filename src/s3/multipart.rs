//! Implements the S3 operations that create a multipart upload, upload and list its parts, and
//! abort it.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{Digests, Upload};
use gossip_cdn_protocol::model::object::parts::MAX_PARTS;
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::Shape;
use gossip_cdn_service::multipart::{NamedUpload, StoredPart};
use gossip_cdn_service::read::Found;
use s3s::{S3Response, dto};

use super::checksums::{Intake, KIND, multipart_kind, requested_algorithm, with_checksum};
use super::errors::{ApiError, api_error};
use super::write::{chunks, described, md5_tag};
use super::{Answer, Call, copy, list, timestamp};

pub(super) async fn create_multipart_upload(
    call: &Call,
    input: dto::CreateMultipartUploadInput,
) -> Answer<dto::CreateMultipartUploadOutput> {
    let dto::CreateMultipartUploadInput {
        bucket,
        key,
        checksum_algorithm,
        checksum_type,
        ..
    } = input;
    let described = described(call, &bucket, &key).await?;
    let checksum = match requested_algorithm(call)? {
        Some(algorithm) => Some((
            algorithm,
            multipart_kind(algorithm, call.header_or_query(KIND))?,
        )),
        None if call
            .header_or_query(KIND)
            .is_some_and(|kind| !kind.is_empty()) =>
        {
            return Err(api_error!(
                InvalidRequest,
                "The header {KIND} needs x-amz-checksum-algorithm."
            ));
        }
        None => None,
    };
    let id = call
        .service
        .multipart
        .begin(&call.principal(), call.client(), described, checksum)
        .await?;
    let bucket = Some(bucket);
    let key = Some(key);
    let upload_id = Some(id.to_string());
    Ok(S3Response::new(dto::CreateMultipartUploadOutput {
        bucket,
        key,
        upload_id,
        checksum_algorithm,
        checksum_type,
        ..Default::default()
    }))
}

/// Checks the number of a part.
fn part_number_of(number: i32) -> Result<u16, ApiError> {
    let number = number
        .try_into()
        .ok()
        .filter(|number| (1..=MAX_PARTS).contains(number));
    number.ok_or_else(|| {
        api_error!(
            InvalidArgument,
            "Part numbers must be between 1 and {MAX_PARTS}."
        )
    })
}

/// Receives a part and makes it durable. Returns its digests.
async fn put_part(
    call: &Call,
    (upload, number): (&Upload, u16),
    mut intake: Intake<'_>,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Digests, ApiError> {
    let service = &call.service;
    let author = call.principal();
    let announced = intake.announced;
    let (target, demand) = service.multipart.target_of(upload, number);
    let mut meter = service
        .blobs
        .quotas
        .meter(&author, announced, || Some(demand))
        .await?;
    let chunks = chunks.map(|chunk| Ok::<_, ApiError>(meter.take(intake.take(chunk)?)?));
    let kept = service
        .blobs
        .receive(target, Some(&upload.object), Shape::Part(announced), chunks)
        .await?;
    let digests = intake.finish()?;
    service
        .multipart
        .add_part(&author, (upload, number), kept, digests.clone())
        .await?;
    Ok(digests)
}

pub(super) async fn upload_part(
    call: &Call,
    input: dto::UploadPartInput,
) -> Answer<dto::UploadPartOutput> {
    let dto::UploadPartInput {
        bucket,
        key,
        upload_id,
        part_number,
        body,
        ..
    } = input;
    let upload = call
        .service
        .multipart
        .find(NamedUpload {
            author: &call.principal(),
            id: &upload_id,
            bucket: &bucket,
            key: &key,
        })
        .await?;
    let intake = Intake::of_body(call, upload.checksum.map(|(algorithm, _)| algorithm)).await?;
    let digests = put_part(
        call,
        (&upload, part_number_of(part_number)?),
        intake,
        chunks(body),
    )
    .await?;
    Ok(S3Response::new(with_checksum!(
        digests.checksum.as_ref(),
        UploadPartOutput {
            e_tag: md5_tag(&digests),
            ..Default::default()
        }
    )))
}

pub(super) async fn upload_part_copy(
    call: &Call,
    input: dto::UploadPartCopyInput,
) -> Answer<dto::UploadPartCopyOutput> {
    let dto::UploadPartCopyInput {
        bucket,
        key,
        upload_id,
        part_number,
        copy_source,
        copy_source_range,
        ..
    } = input;
    let upload = call
        .service
        .multipart
        .find(NamedUpload {
            author: &call.principal(),
            id: &upload_id,
            bucket: &bucket,
            key: &key,
        })
        .await?;
    let range_of =
        |&Payload { size, .. }: &Payload| match copy_source_range.as_deref().map(dto::Range::parse)
        {
            None => Ok(0..size),
            Some(Ok(dto::Range::Int {
                last: Some(last), ..
            })) if last >= size => Err(api_error!(
                InvalidRange,
                "The copy range is outside the source object, which has {size} bytes."
            )),
            Some(Ok(dto::Range::Int {
                first,
                last: Some(last),
            })) if first <= last => Ok(first..last + 1),
            Some(_) => Err(api_error!(
                InvalidArgument,
                "The copy source range must have the form bytes=first-last."
            )),
        };
    let part = (&upload, part_number_of(part_number)?);
    let source = copy::find_source(call, &copy_source).await?;
    let digests =
        if let Some(digests) = take_over(call, part, &source, range_of(&source.payload)?).await? {
            digests
        } else {
            let (_, length, bytes) = copy::open_source(call, source, range_of).await?;
            put_part(
                call,
                part,
                Intake::new(
                    call,
                    Some(length),
                    upload.checksum.map(|(algorithm, _)| algorithm),
                )
                .await?,
                bytes,
            )
            .await?
        };
    let result = with_checksum!(
        digests.checksum.as_ref(),
        CopyPartResult {
            e_tag: md5_tag(&digests),
            last_modified: timestamp(call.now())
        }
    );
    Ok(S3Response::new(dto::UploadPartCopyOutput {
        copy_part_result: Some(result),
        ..Default::default()
    }))
}

/// Makes a part from the blocks of `source` where they are, and returns its digests. `None` if they
/// must be read.
async fn take_over(
    call: &Call,
    (upload, number): (&Upload, u16),
    source: &Found,
    range: Range<u64>,
) -> Result<Option<Digests>, ApiError> {
    let algorithm = requested_algorithm(call)?.or(upload.checksum.map(|(algorithm, _)| algorithm));
    let Some((extent, mut digests)) = uploaded_range(&source.payload, range) else {
        return Ok(None);
    };
    digests
        .checksum
        .take_if(|checksum| Some(checksum.algorithm) != algorithm);
    if algorithm.is_some() && digests.checksum.is_none() {
        return Ok(None);
    }
    source.release();
    let service = &call.service;
    let (target, _) = call.service.multipart.target_of(upload, number);
    let _permit = service.blobs.admit(call.client(), 0).await?;
    let Some(kept) = service.blobs.take_over(source, extent, target).await? else {
        return Ok(None);
    };
    match service
        .multipart
        .add_part(&call.principal(), (upload, number), kept, digests.clone())
        .await
    {
        Err(Error::SourceGone) => Ok(None),
        added => Ok(added.map(|()| Some(digests))?),
    }
}

/// The blocks and the digests of a range that its client has uploaded in one request: one part, or
/// the whole object.
fn uploaded_range(payload: &Payload, range: Range<u64>) -> Option<(Extent, Digests)> {
    let object = payload.object()?;
    let digests = if object.parts.count() == 0 {
        let md5 = u128::from_str_radix(
            object
                .etag
                .as_ref()
                .filter(|_| range == (0..payload.size))?,
            16,
        )
        .ok()?;
        Digests {
            md5: md5.to_be_bytes(),
            checksum: object.checksum.clone(),
        }
    } else {
        let (md5s, _) = object.part_md5s.0.as_chunks();
        let (part, md5) = object
            .part_list()
            .into_iter()
            .zip(md5s)
            .find(|(part, _)| part.range == range)?;
        Digests {
            md5: *md5,
            checksum: part.checksum,
        }
    };
    let extent = Extent::join(
        payload
            .extent()
            .segments_in(range.clone())
            .map(|(segment, _)| segment),
    )
    .ok()?;
    (extent.size == range.end - range.start).then_some((extent, digests))
}

pub(super) async fn list_parts(
    call: &Call,
    input: dto::ListPartsInput,
) -> Answer<dto::ListPartsOutput> {
    let dto::ListPartsInput {
        bucket,
        key,
        upload_id,
        max_parts,
        part_number_marker,
        ..
    } = input;
    let after = part_number_marker
        .unwrap_or_default()
        .try_into()
        .unwrap_or(MAX_PARTS);
    let limit = list::limit(max_parts)?;
    let named = NamedUpload {
        author: &call.principal(),
        id: &upload_id,
        bucket: &bucket,
        key: &key,
    };
    let found = call
        .service
        .multipart
        .parts(named, after, limit + 1)
        .await?;
    let listed = |part: &StoredPart| {
        let part_number = Some(part.number.into());
        let size = part.extent.size.try_into().ok();
        with_checksum!(
            part.digests.checksum.as_ref(),
            Part {
                e_tag: md5_tag(&part.digests),
                last_modified: timestamp(part.written),
                part_number,
                size
            }
        )
    };
    let parts: Vec<_> = found.iter().take(limit).map(listed).collect();
    let page = dto::ListPartsOutput {
        bucket: Some(bucket),
        key: Some(key),
        upload_id: Some(upload_id),
        is_truncated: Some(limit > 0 && found.len() > limit),
        max_parts: limit.try_into().ok(),
        part_number_marker: Some(after.into()),
        next_part_number_marker: parts.last().and_then(|part| part.part_number),
        parts: Some(parts),
        owner: Some(call.owner()),
        storage_class: Some(dto::StorageClass::from_static("STANDARD")),
        ..Default::default()
    };
    list::document::answer(call, "ListPartsResult", &page)
}

pub(super) async fn abort_multipart_upload(
    call: &Call,
    input: dto::AbortMultipartUploadInput,
) -> Answer<dto::AbortMultipartUploadOutput> {
    let dto::AbortMultipartUploadInput {
        bucket,
        key,
        upload_id,
        ..
    } = input;
    call.service
        .multipart
        .abort(NamedUpload {
            author: &call.principal(),
            id: &upload_id,
            bucket: &bucket,
            key: &key,
        })
        .await?;
    Ok(S3Response::new(Default::default()))
}
