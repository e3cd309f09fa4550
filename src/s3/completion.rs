//! Implements CompleteMultipartUpload: validates the list of parts, and computes the object's
//! checksums.

use futures_util::TryStreamExt as _;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, ChecksumType, Digest};
use gossip_cdn_protocol::model::object::parts::Parts;
use gossip_cdn_service::multipart::{Completed, Completion, Progress, StoredPart};
use gossip_cdn_service::{Error, Service};
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto;

use super::buckets::encryption;
use super::checksums::{
    CHECKSUM_TYPE, Checksummer, checksum_header, combine_crcs, fields, md5_hex,
    requested_algorithm, with_checksum,
};
use super::conditions::{conditional_write_options, write_error};
use super::errors::{ApiError, api_error};
use super::forward;
use super::multipart::algorithm_of;
use super::read::{checksum_of, etag_of};
use super::request::{Call, Request};
use super::response::{OperationResult, document, with_headers};

/// Fewest bytes of a part that is not the last, as in S3.
const MIN_PART: u64 = 5 << 20;

/// Completes an upload, or repeats the response if an earlier request has completed it.
pub(super) async fn complete_multipart_upload(
    call: &Call,
    input: dto::CompleteMultipartUploadInput,
) -> OperationResult<dto::CompleteMultipartUploadOutput> {
    let named = call.named_upload(&input.bucket, &input.key, &input.upload_id);
    if let Some(response) = forward::completion(call, named).await? {
        return Ok(response.into_response());
    }

    let listed_parts = input
        .multipart_upload
        .unwrap_or_default()
        .parts
        .unwrap_or_default();
    let Completed {
        payload,
        copies,
        written,
    } = match call
        .service
        .begin_completion(named, call.request.uploader())
        .await?
    {
        Progress::Completed(completed) => completed,
        Progress::Open(completion) => {
            complete(call, completion, &listed_parts, input.mpu_object_size).await?
        }
    };

    let headers = call.written_headers(Some(&payload), written, copies)?;
    let checksum = checksum_of(&payload);
    let checksum_type =
        checksum.map(|checksum| dto::ChecksumType::from_static(checksum.kind().name()));
    let output = with_checksum!(
        checksum,
        CompleteMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            location: Some(call.request.url()),
            e_tag: Some(etag_of(&payload)),
            checksum_type,
            ..Default::default()
        }
    );
    with_headers(
        document::response("CompleteMultipartUploadResult", &output),
        headers,
    )
}

/// Checks the parts and the size that the client has declared, and writes the object that these
/// parts make.
async fn complete(
    call: &Call,
    mut completion: Box<Completion>,
    listed_parts: &[dto::CompletedPart],
    declared_size: Option<i64>,
) -> Result<Completed, ApiError> {
    encryption::check_upload(&call.request, &completion.upload)?;
    completion.parts = choose_parts(listed_parts, &completion.parts)?;
    let size: u64 = completion.parts.iter().map(|part| part.extent.size).sum();
    if let Some(declared_size) = declared_size
        && u64::try_from(declared_size) != Ok(size)
    {
        return Err(api_error!(
            InvalidRequest,
            "The parts total {size} bytes, which does not match x-amz-mp-object-size."
        ));
    }

    let expected_checksum = agree_on_checksum(&call.request, &mut completion.upload)?;
    let options = conditional_write_options(call)?;
    let object = completed_object(&call.service, &completion, expected_checksum).await?;
    if object.acl.is_some() {
        // A guard may have been added since the upload began.
        let bucket = call.bucket(&object.bucket).await?;
        call.service.check_acl_against_guards(&bucket, &object)?;
    }
    call.service
        .multipart
        .complete(call.principal.clone(), completion, object, options)
        .await
        .map_err(|error| write_error(&call.request, error))
}

/// Reconciles the checksum headers of a CompleteMultipartUpload with the checksum that was planned
/// when `upload` began. Returns the checksum that the client expects, if it has sent one.
///
/// Fails if the request names an algorithm or a type of checksum that the object will not have.
fn agree_on_checksum<'a>(
    request: &'a Request,
    upload: &mut Upload,
) -> Result<Option<&'a str>, ApiError> {
    let algorithm = requested_algorithm(request)?;
    let requested_type = request
        .header_or_query(CHECKSUM_TYPE)
        .filter(|name| !name.is_empty());
    let expected = algorithm.and_then(|algorithm| checksum_header(request, algorithm.header()));

    // A checksum that the client sends decides the algorithm. The planned type stays, if there is
    // one.
    if let Some(algorithm) = algorithm
        && let Some(expected) = expected
    {
        // A composite checksum ends with a hyphen and the number of parts.
        let is_composite =
            expected.contains('-') || requested_type == Some(ChecksumType::Composite.name());
        let checksum_type = match upload.checksum {
            Some((_, planned_type)) => planned_type,
            None if is_composite => ChecksumType::Composite,
            None => ChecksumType::FullObject,
        };
        upload.checksum = Some((algorithm, checksum_type));
    }

    // Whatever the request names must match the plan as it is now.
    let agrees = match upload.checksum {
        Some((planned_algorithm, planned_type)) => {
            algorithm.is_none_or(|algorithm| algorithm == planned_algorithm)
                && requested_type.is_none_or(|name| name.eq_ignore_ascii_case(planned_type.name()))
        }
        None => algorithm.is_none() && requested_type.is_none(),
    };
    if !agrees {
        return Err(api_error!(
            InvalidRequest,
            "The upload was created with another algorithm or type of checksum."
        ));
    }
    Ok(expected)
}

/// Returns the stored parts that the client has listed. Fails if the list is empty or out of order,
/// or if a part is missing, differs from its entry, or is too small.
fn choose_parts(
    listed_parts: &[dto::CompletedPart],
    stored_parts: &[StoredPart],
) -> Result<Vec<StoredPart>, ApiError> {
    if !listed_parts.is_sorted_by_key(|part| part.part_number) {
        return Err(api_error!(
            InvalidPartOrder,
            "The parts must be listed in ascending order of part number."
        ));
    }

    let mut parts = Vec::new();
    for entries in listed_parts.chunk_by(|first, second| first.part_number == second.part_number) {
        // A client that sent a part again may list it again. The last entry counts.
        if let Some(listed) = entries.last() {
            parts.push(find_part(listed, stored_parts)?.clone());
        }
    }

    let Some((_, all_but_last)) = parts.split_last() else {
        return Err(api_error!(
            MalformedXML,
            "The request must list at least one part."
        ));
    };
    if let Some(part) = all_but_last.iter().find(|part| part.extent.size < MIN_PART) {
        return Err(api_error!(
            EntityTooSmall,
            "Part {} is smaller than 5 MiB. Only the last part may be smaller.",
            part.number
        ));
    }
    Ok(parts)
}

/// Finds the stored part that has the number, the entity tag and the checksums of an entry in the
/// client's list. `stored_parts` is sorted by number.
fn find_part<'a>(
    listed: &dto::CompletedPart,
    stored_parts: &'a [StoredPart],
) -> Result<&'a StoredPart, ApiError> {
    let number = listed.part_number.unwrap_or_default();
    if let Ok(index) = stored_parts.binary_search_by_key(&number, |part| part.number.into()) {
        let part = &stored_parts[index];
        let listed_etag = listed.e_tag.as_ref().map(dto::ETag::value);
        if listed_etag == Some(&md5_hex(part.digests.md5)) && has_checksums(part, listed) {
            return Ok(part);
        }
    }
    Err(api_error!(
        InvalidPart,
        "Part {number} was not uploaded, or its ETag or checksum does not match."
    ))
}

/// Returns whether a part was uploaded with every checksum that the client lists for it.
fn has_checksums(part: &StoredPart, listed: &dto::CompletedPart) -> bool {
    let stored_fields = fields::of(part.digests.checksum.as_ref());
    fields::checksums_in!(listed)
        .into_iter()
        .zip(stored_fields)
        .all(|(listed, stored)| match listed.as_deref() {
            None | Some("") => true,
            Some(_) => *listed == stored,
        })
}

/// Returns the object that the parts make, with its checksum and its entity tag. Fails if the
/// checksum differs from the one that the client expects.
async fn completed_object(
    service: &Service,
    completion: &Completion,
    expected_checksum: Option<&str>,
) -> Result<Object, Error> {
    let Completion { upload, parts, .. } = completion;
    let mut object = upload.object.clone();
    if let Some((algorithm, checksum_type)) = upload.checksum {
        let checksum = match checksum_type {
            ChecksumType::Composite => composite_checksum(algorithm, parts)?,
            ChecksumType::FullObject => {
                full_object_checksum(service, algorithm, completion).await?
            }
        };
        let checksum = checksum.ok_or_else(|| Error::internal("a checksum has no value"))?;
        if let Some(expected) = expected_checksum
            && !expected.is_empty()
            && !has_digest(expected, &checksum.digest)
        {
            return Err(Error::Digest(algorithm.header().to_owned()));
        }
        object.checksum = Some(checksum);
    }

    // As in S3, the entity tag is the MD5 of the parts' MD5s, followed by the number of parts. An
    // imported object has its tag already.
    object.part_md5s = Digest(parts.iter().flat_map(|part| part.digests.md5).collect());
    if object.etag.is_none() {
        let md5 = md5_hex(Md5::checksum(&object.part_md5s.0));
        object.etag = Some(format!("{md5}-{}", parts.len()));
    }

    let sizes_and_checksums = parts
        .iter()
        .map(|part| (part.extent.size, part.digests.checksum.as_ref()));
    object.parts = Parts::new(algorithm_of(upload), sizes_and_checksums);
    object.validate().map_err(Error::Object)?;
    Ok(object)
}

/// Returns whether the text of a checksum has that digest. The number of parts after its hyphen is
/// ignored, because some clients leave it out.
fn has_digest(text: &str, digest: &Digest) -> bool {
    text.split('-').next() == Some(&digest.to_string())
}

/// Computes the checksum of all bytes of the object. Reads the parts only if it cannot combine
/// their own checksums.
async fn full_object_checksum(
    service: &Service,
    algorithm: Algorithm,
    completion: &Completion,
) -> Result<Option<Checksum>, Error> {
    // This is `None` if some part has no checksum of this algorithm.
    let digests_and_sizes: Option<Vec<_>> = completion
        .parts
        .iter()
        .map(|part| Some((digest_of(algorithm, part)?.clone(), part.extent.size)))
        .collect();
    let combined = spawn_blocking(move || combine_crcs(algorithm, &digests_and_sizes?))
        .await
        .map_err(Error::internal)?;
    if combined.is_some() {
        return Ok(combined);
    }

    // The algorithm is not a CRC, or a part lacks its checksum, so read all the bytes.
    let mut checksummer = Checksummer::new(Some(algorithm));
    for part in &completion.parts {
        let opened = service.open_part(&completion.upload, part).await?;
        let mut chunks = Box::pin(opened.stream(0..part.extent.size));
        while let Some(chunk) = chunks.try_next().await.map_err(|_| Error::NoHolder)? {
            checksummer.update(&chunk);
        }
    }
    Ok(checksummer.finish())
}

/// Returns the digest of a part's checksum, if the part was uploaded with that algorithm.
fn digest_of(algorithm: Algorithm, part: &StoredPart) -> Option<&Digest> {
    let checksum = part.digests.checksum.as_ref()?;
    (checksum.algorithm == algorithm).then_some(&checksum.digest)
}

/// Computes the checksum of the parts' checksums. Fails if a part has none of that algorithm.
fn composite_checksum(
    algorithm: Algorithm,
    parts: &[StoredPart],
) -> Result<Option<Checksum>, Error> {
    let mut checksummer = Checksummer::new(Some(algorithm));
    for part in parts {
        let Some(Digest(bytes)) = digest_of(algorithm, part) else {
            return Err(Error::Part(format!(
                "Part {} uses a different checksum algorithm than the multipart upload.",
                part.number
            )));
        };
        checksummer.update(bytes);
    }
    Ok(checksummer.finish().map(|checksum| Checksum {
        part_count: parts.len().try_into().ok(),
        ..checksum
    }))
}
