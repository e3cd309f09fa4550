//! Implements the S3 operations that create a multipart upload, upload and list its parts, and abort it.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::object::parts::MAX_PARTS;
use gossip_cdn_service::multipart::upload_error;
use gossip_cdn_service::quota::Demand;
use gossip_cdn_store::{Digests, Multipart, StoredPart};
use s3s::{S3Response, dto};

use super::checksums::{Intake, KIND, multipart_kind, requested_algorithm, with_checksum};
use super::errors::{ApiError, api_error};
use super::write::{chunks, described, md5_tag};
use super::{Answer, Call, copy, list, timestamp};

pub(super) async fn create_multipart_upload(
    call: &Call,
    input: dto::CreateMultipartUploadInput,
) -> Answer<dto::CreateMultipartUploadOutput> {
    let dto::CreateMultipartUploadInput { bucket, key, checksum_algorithm, checksum_type, .. } = input;
    let (object, media_type) = described(call, &bucket, &key).await?;
    let checksum = match requested_algorithm(call)? {
        Some(algorithm) => Some((algorithm, multipart_kind(algorithm, call.header_or_query(KIND))?)),
        None if call.header_or_query(KIND).is_some_and(|kind| !kind.is_empty()) => {
            return Err(api_error!(InvalidRequest, "The header {KIND} needs x-amz-checksum-algorithm."));
        }
        None => None,
    };
    let id = call.service.multipart.begin(&call.principal(), call.client(), object, media_type, checksum, call.now()).await?;
    let (bucket, key, upload_id) = (Some(bucket), Some(key), Some(id.to_string()));
    Ok(S3Response::new(dto::CreateMultipartUploadOutput {
        bucket,
        key,
        upload_id,
        checksum_algorithm,
        checksum_type,
        ..Default::default()
    }))
}

/// Receives a part and makes it durable. Returns its digests.
async fn put_part(
    call: &Call,
    (bucket, upload, number): (&str, Multipart, i32),
    mut intake: Intake<'_>,
    mut chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Digests, ApiError> {
    let number = number.try_into().ok().filter(|number| (1..=MAX_PARTS).contains(number));
    let number = number.ok_or_else(|| api_error!(InvalidArgument, "Part numbers must be between 1 and {MAX_PARTS}."))?;
    let (service, author) = (&call.service, call.principal());
    let mut meter = service.blobs.quotas.meter(&author, intake.announced, || Some(Demand::of_part(bucket, upload.id, number, 0))).await?;
    let failed = |size| move |error| service.blobs.unless_offloading(upload_error(error), size);
    let mut part = upload.write_part(number, intake.announced).await.map_err(failed(0))?;
    while let Some(chunk) = chunks.next().await {
        let bytes = meter.take(intake.take(chunk)?)?;
        let size = part.size() + bytes.len() as u64;
        part = part.write(&bytes).await.map_err(failed(size))?;
    }
    let digests = intake.finish()?;
    service.multipart.add_part(&author, (bucket, upload.id), part, call.now(), digests.clone()).await?;
    Ok(digests)
}

pub(super) async fn upload_part(call: &Call, input: dto::UploadPartInput) -> Answer<dto::UploadPartOutput> {
    let dto::UploadPartInput { bucket, key, upload_id, part_number, body, .. } = input;
    let (upload, plan) = call.service.multipart.find(&call.principal(), &upload_id, &bucket, &key).await?;
    let intake = Intake::of_body(call, plan.checksum.map(|(algorithm, _)| algorithm)).await?;
    let digests = put_part(call, (&bucket, upload, part_number), intake, chunks(body)).await?;
    Ok(S3Response::new(with_checksum!(digests.checksum.as_ref(), UploadPartOutput { e_tag: md5_tag(&digests), ..Default::default() })))
}

pub(super) async fn upload_part_copy(call: &Call, input: dto::UploadPartCopyInput) -> Answer<dto::UploadPartCopyOutput> {
    let dto::UploadPartCopyInput { bucket, key, upload_id, part_number, copy_source, copy_source_range, .. } = input;
    let (upload, plan) = call.service.multipart.find(&call.principal(), &upload_id, &bucket, &key).await?;
    let range_of = |&Payload { size, .. }: &Payload| match copy_source_range.as_deref().map(dto::Range::parse) {
        None => Ok(0..size),
        Some(Ok(dto::Range::Int { last: Some(last), .. })) if last >= size => {
            Err(api_error!(InvalidRange, "The copy range is outside the source object, which has {size} bytes."))
        }
        Some(Ok(dto::Range::Int { first, last: Some(last) })) if first <= last => Ok(first..last + 1),
        Some(_) => Err(api_error!(InvalidArgument, "The copy source range must have the form bytes=first-last.")),
    };
    let (_, length, bytes) = copy::open_source(call, copy::find_source(call, &copy_source).await?, range_of).await?;
    let intake = Intake::new(call, Some(length), plan.checksum.map(|(algorithm, _)| algorithm)).await?;
    let digests = put_part(call, (&bucket, upload, part_number), intake, bytes).await?;
    let result =
        with_checksum!(digests.checksum.as_ref(), CopyPartResult { e_tag: md5_tag(&digests), last_modified: timestamp(call.now()) });
    Ok(S3Response::new(dto::UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() }))
}

pub(super) async fn list_parts(call: &Call, input: dto::ListPartsInput) -> Answer<dto::ListPartsOutput> {
    let dto::ListPartsInput { bucket, key, upload_id, max_parts, part_number_marker, .. } = input;
    let (upload, _) = call.service.multipart.find(&call.principal(), &upload_id, &bucket, &key).await?;
    let (after, limit) = (part_number_marker.unwrap_or_default().try_into().unwrap_or(MAX_PARTS), list::limit(max_parts)?);
    let found = upload.parts(after, limit + 1).await.map_err(upload_error)?;
    let listed = |part: &StoredPart| {
        let (part_number, size) = (Some(part.number.into()), part.size.try_into().ok());
        with_checksum!(
            part.digests.checksum.as_ref(),
            Part { e_tag: md5_tag(&part.digests), last_modified: timestamp(part.written), part_number, size }
        )
    };
    let parts: Vec<_> = found.iter().take(limit).map(listed).collect();
    Ok(S3Response::new(dto::ListPartsOutput {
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
    }))
}

pub(super) async fn abort_multipart_upload(call: &Call, input: dto::AbortMultipartUploadInput) -> Answer<dto::AbortMultipartUploadOutput> {
    let dto::AbortMultipartUploadInput { bucket, key, upload_id, .. } = input;
    call.service.multipart.abort(&call.principal(), &upload_id, &bucket, &key).await?;
    Ok(S3Response::new(Default::default()))
}
