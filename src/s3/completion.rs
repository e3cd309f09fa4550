//! Implements CompleteMultipartUpload: validates the list of parts, and computes the object's
//! checksums.

use futures_util::TryStreamExt as _;
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, ChecksumType, Digest};
use gossip_cdn_protocol::model::object::parts::Parts;
use gossip_cdn_service::multipart::{Completed, Completion, NamedUpload, Progress, StoredPart};
use gossip_cdn_service::{Error, Service};
use s3s::crypto::{Checksum as _, Md5};
use s3s::xml::{Deserialize as _, Deserializer, Serialize as _, Serializer};
use s3s::{S3Response, dto};
use tokio::task::spawn_blocking;

use super::checksums::{
    Checksummer, KIND, combine, fields, hex, requested, requested_algorithm, with_checksum,
};
use super::conditions::{condition, unwritten, write_options};
use super::errors::{ApiError, api_error};
use super::read::tag_of;
use super::{Answer, Call};

/// Fewest bytes of a part that is not the last, as in S3.
const MIN_PART: u64 = 5 << 20;

pub(super) async fn complete_multipart_upload(
    call: &Call,
    input: dto::CompleteMultipartUploadInput,
) -> Answer<dto::CompleteMultipartUploadOutput> {
    let named = NamedUpload {
        author: &call.principal(),
        id: &input.upload_id,
        bucket: &input.bucket,
        key: &input.key,
    };
    let Completed {
        payload,
        copies,
        written,
    } = match call.service.multipart.begin_completion(named).await? {
        Progress::Completed(completed) => completed,
        Progress::Open(completion) => complete(call, &input, completion).await?,
    };
    call.copies.set(Some(copies));
    if let Some(object) = payload.object() {
        call.set_written_headers(object, payload.size, written)?;
    }
    let e_tag = Some(tag_of(&payload));
    let checksum = payload.object().and_then(|object| object.checksum.as_ref());
    let checksum_type =
        checksum.map(|checksum| dto::ChecksumType::from_static(checksum.kind().name()));
    let seen = call.request.connection_info();
    let location = Some(format!(
        "{}://{}{}",
        seen.scheme(),
        seen.host(),
        call.request.uri().path()
    ));
    let bucket = Some(input.bucket);
    let key = Some(input.key);
    Ok(S3Response::new(with_checksum!(
        checksum,
        CompleteMultipartUploadOutput {
            bucket,
            key,
            location,
            e_tag,
            checksum_type,
            ..Default::default()
        }
    )))
}

/// The same for a request that `s3s` has authenticated, but cannot parse. `xml` is from
/// [`fields::incoming_xml`].
pub(super) async fn complete_from_xml(
    call: &Call,
    xml: &str,
) -> Result<s3s::HttpResponse, ApiError> {
    let parts = dto::CompletedMultipartUpload::deserialize(&mut Deserializer::new(xml.as_bytes()));
    let size = call
        .header("x-amz-mp-object-size")
        .map(str::parse)
        .transpose();
    let input = dto::CompleteMultipartUploadInput {
        bucket: call.bucket_name.get().cloned().unwrap_or_default(),
        key: call.key.get().cloned().unwrap_or_default(),
        upload_id: call.parameter("uploadId").unwrap_or_default().to_owned(),
        multipart_upload: Some(
            parts.map_err(|_| api_error!(MalformedXML, "The list of parts is not valid."))?,
        ),
        mpu_object_size: size
            .map_err(|_| api_error!(InvalidArgument, "x-amz-mp-object-size must be a number."))?,
        ..Default::default()
    };
    let mut body = Vec::new();
    complete_multipart_upload(call, input)
        .await?
        .output
        .serialize(&mut Serializer::new(&mut body))
        .map_err(Error::internal)?;
    call.set_header("content-type", "application/xml");
    Ok(s3s::HttpResponse::new(body.into()))
}

/// Publishes the object.
async fn complete(
    call: &Call,
    input: &dto::CompleteMultipartUploadInput,
    mut completion: Box<Completion>,
) -> Result<Completed, ApiError> {
    let named = input
        .multipart_upload
        .as_ref()
        .and_then(|upload| upload.parts.as_deref())
        .unwrap_or_default();
    completion.parts = choose(named, &completion.parts)?;
    let size: u64 = completion.parts.iter().map(|part| part.extent.size).sum();
    if input
        .mpu_object_size
        .is_some_and(|announced| announced.try_into() != Ok(size))
    {
        return Err(api_error!(
            InvalidRequest,
            "The parts total {size} bytes, which does not match x-amz-mp-object-size."
        ));
    }
    let sent = expect_checksum(call, &mut completion.upload)?;
    let options = write_options(call, condition(call)?);
    let object = describe(&call.service, &completion, sent).await?;
    call.service
        .multipart
        .complete(call.principal(), completion, object, options)
        .await
        .map_err(|error| unwritten(call, error))
}

/// Returns the checksum that the request expects, and notes its algorithm in the upload. Fails if
/// the request names an algorithm or a type of checksum that the object will not have.
fn expect_checksum(call: &Call, upload: &mut Upload) -> Result<Option<String>, ApiError> {
    let algorithm = requested_algorithm(call)?;
    let wanted_kind = call.header_or_query(KIND).filter(|kind| !kind.is_empty());
    let sent = algorithm.and_then(|algorithm| requested(call, algorithm.header()));
    if let Some((algorithm, sum)) = algorithm.zip(sent) {
        let is_composite = sum.contains('-') || wanted_kind == Some(ChecksumType::Composite.name());
        let implied = if is_composite {
            ChecksumType::Composite
        } else {
            ChecksumType::FullObject
        };
        upload.checksum = Some((algorithm, upload.checksum.map_or(implied, |(_, kind)| kind)));
    }
    let (planned_algorithm, planned_kind) = upload.checksum.unzip();
    let has_algorithm = algorithm.is_none() || algorithm == planned_algorithm;
    let has_kind = wanted_kind.is_none_or(|wanted| {
        planned_kind.is_some_and(|kind| kind.name().eq_ignore_ascii_case(wanted))
    });
    if has_algorithm && has_kind {
        Ok(sent.map(str::to_owned))
    } else {
        Err(api_error!(
            InvalidRequest,
            "The upload was created with another algorithm or type of checksum."
        ))
    }
}

/// The parts that the client names, if they can make an object.
fn choose(
    named: &[dto::CompletedPart],
    stored: &[StoredPart],
) -> Result<Vec<StoredPart>, ApiError> {
    if !named.is_sorted_by_key(|part| part.part_number) {
        return Err(api_error!(
            InvalidPartOrder,
            "The parts must be listed in ascending order of part number."
        ));
    }
    // A client that sent a part again may list it again. The last entry counts.
    let named = named
        .chunk_by(|one, other| one.part_number == other.part_number)
        .filter_map(<[_]>::last);
    let parts = named.map(|named| {
        let number = named.part_number.unwrap_or_default();
        let tag = named.e_tag.as_ref().map(dto::ETag::value);
        let part = stored
            .binary_search_by_key(&number, |part| part.number.into())
            .ok()
            .map(|at| stored[at].clone());
        let part =
            part.filter(|part| tag == Some(&hex(part.digests.md5)) && has_checksums(part, named));
        part.ok_or_else(|| {
            api_error!(
                InvalidPart,
                "Part {number} was not uploaded, or its ETag or checksum does not match."
            )
        })
    });
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    let (_, others) = parts
        .split_last()
        .ok_or_else(|| api_error!(MalformedXML, "The request must list at least one part."))?;
    match others.iter().find(|part| part.extent.size < MIN_PART) {
        Some(part) => Err(api_error!(
            EntityTooSmall,
            "Part {} is smaller than 5 MiB. Only the last part may be smaller.",
            part.number
        )),
        None => Ok(parts),
    }
}

/// Whether a part was uploaded with every checksum that the client lists for it.
fn has_checksums(part: &StoredPart, named: &dto::CompletedPart) -> bool {
    let listed = [
        &named.checksum_crc32,
        &named.checksum_crc32c,
        &named.checksum_crc64nvme,
        &named.checksum_sha1,
        &named.checksum_sha256,
    ];
    let mut pairs = listed
        .into_iter()
        .zip(fields::of(part.digests.checksum.as_ref()));
    pairs.all(|(listed, stored)| listed.as_ref().is_none_or(String::is_empty) || *listed == stored)
}

/// The object that the parts make. `sent` is the checksum that the client expects.
async fn describe(
    service: &Service,
    completion: &Completion,
    sent: Option<String>,
) -> Result<Object, Error> {
    let Completion { upload, parts, .. } = completion;
    let mut object = upload.object.clone();
    if let Some((algorithm, kind)) = upload.checksum {
        let sum = match kind {
            ChecksumType::Composite => sum_of_sums(algorithm, parts)?,
            ChecksumType::FullObject => sum_of_bytes(service, algorithm, completion).await?,
        };
        let sum = sum.ok_or_else(|| Error::internal("a checksum has no value"))?;
        // Some clients leave out the number of parts.
        if sent.is_some_and(|sent| {
            !sent.is_empty() && sent.split('-').next() != Some(&sum.digest.to_string())
        }) {
            return Err(Error::Digest(algorithm.header().to_owned()));
        }
        object.checksum = Some(sum);
    }
    object.part_md5s = Digest(parts.iter().flat_map(|part| part.digests.md5).collect());
    object.etag.get_or_insert_with(|| {
        format!(
            "{}-{}",
            hex(Md5::checksum(&object.part_md5s.0)),
            parts.len()
        )
    });
    let algorithm = upload.checksum.map(|(algorithm, _)| algorithm);
    object.parts = Parts::new(
        algorithm,
        parts
            .iter()
            .map(|part| (part.extent.size, part.digests.checksum.as_ref())),
    );
    object.validate().map_err(Error::Object)?;
    Ok(object)
}

/// The checksum of all bytes. It reads the parts only if theirs do not determine it.
async fn sum_of_bytes(
    service: &Service,
    algorithm: Algorithm,
    Completion { upload, parts, .. }: &Completion,
) -> Result<Option<Checksum>, Error> {
    let sums: Option<Vec<_>> = parts
        .iter()
        .map(|part| Some((digest_of(algorithm, part)?.clone(), part.extent.size)))
        .collect();
    if let Some(sum) = spawn_blocking(move || combine(algorithm, &sums?))
        .await
        .map_err(Error::internal)?
    {
        return Ok(Some(sum));
    }
    let mut checksummer = Checksummer::new(Some(algorithm));
    for part in parts {
        let mut bytes = Box::pin(
            service
                .open_part(upload, part)
                .await?
                .stream(0..part.extent.size),
        );
        while let Some(chunk) = bytes.try_next().await.map_err(|_| Error::NoHolder)? {
            checksummer.update(&chunk);
        }
    }
    Ok(checksummer.finish())
}

/// The checksum of a part, if it was uploaded with that algorithm.
fn digest_of(algorithm: Algorithm, part: &StoredPart) -> Option<&Digest> {
    part.digests
        .checksum
        .as_ref()
        .filter(|checksum| checksum.algorithm == algorithm)
        .map(|checksum| &checksum.digest)
}

/// The composite checksum.
fn sum_of_sums(algorithm: Algorithm, parts: &[StoredPart]) -> Result<Option<Checksum>, Error> {
    let mut checksummer = Checksummer::new(Some(algorithm));
    for part in parts {
        let other = || {
            Error::Part(format!(
                "Part {} uses a different checksum algorithm than the multipart upload.",
                part.number
            ))
        };
        checksummer.update(&digest_of(algorithm, part).ok_or_else(other)?.0);
    }
    Ok(checksummer.finish().map(|sum| Checksum {
        part_count: parts.len().try_into().ok(),
        ..sum
    }))
}
