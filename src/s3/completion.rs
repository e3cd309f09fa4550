//! Implements CompleteMultipartUpload: validates the list of parts, computes the checksums, and makes the payload.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::object::{Object, TAG};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::blobs::{Arrived, Blobs};
use gossip_cdn_service::multipart::{Completed, MAX_PARTS, UploadId, upload_error};
use gossip_cdn_store::{MIN_PART, Multipart, Plan, StoredPart};
use s3s::crypto::{Checksum as _, Md5};
use s3s::{S3Response, dto};
use tokio::sync::OwnedMutexGuard;
use tokio::task::spawn_blocking;

use super::checksums::{Algorithm, CHECKSUM, COMPOSITE, Checksummer, FULL, KIND, Metadata, hex, requested, with_checksum};
use super::conditions::{condition, unwritten, write_options};
use super::errors::{ApiError, api_error};
use super::write::noted_tag;
use super::{Answer, Call, layout};

pub(super) async fn complete_multipart_upload(
    call: &Call,
    input: dto::CompleteMultipartUploadInput,
) -> Answer<dto::CompleteMultipartUploadOutput> {
    let (uploads, upload) = (&call.service.multipart, UploadId::read(&input.upload_id)?.upload);
    let lock = uploads.lock(upload).await;
    let Completed { system_metadata, copies, written } = match uploads.completed(upload, &input.bucket, &input.key).await? {
        Some(completed) => completed,
        None => complete(call, &input, lock).await?,
    };
    call.copies.set(Some(copies));
    let (object, size) =
        call.service.buckets.object(&input.bucket, &input.key)?.map(|(_, payload)| (payload.object, payload.size)).unwrap_or_default();
    call.tell_written(&object.unwrap_or_else(|| Object::new(&input.bucket, &input.key).into()), size, written)?;
    let (e_tag, checksum_type) = (noted_tag(&system_metadata), system_metadata.get(KIND).cloned().map(Into::into));
    let seen = call.request.connection_info();
    let location = Some(format!("{}://{}{}", seen.scheme(), seen.host(), call.request.uri().path()));
    let (bucket, key) = (Some(input.bucket), Some(input.key));
    Ok(S3Response::new(with_checksum!(
        system_metadata,
        CompleteMultipartUploadOutput { bucket, key, location, e_tag, checksum_type, ..Default::default() }
    )))
}

/// Publishes the object.
async fn complete(call: &Call, input: &dto::CompleteMultipartUploadInput, lock: OwnedMutexGuard<()>) -> Result<Completed, ApiError> {
    let (bucket, key) = (&input.bucket, &input.key);
    let (upload, mut plan) = call.service.multipart.find(&call.principal(), &input.upload_id, bucket, key).await?;
    call.bucket(bucket).await?;
    let named = input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
    let parts = choose(named, &upload.parts(0, MAX_PARTS.into()).await.map_err(upload_error)?)?;
    let size: u64 = parts.iter().map(|part| part.size).sum();
    if input.mpu_object_size.is_some_and(|announced| announced.try_into() != Ok(size)) {
        return Err(api_error!(InvalidRequest, "The parts total {size} bytes, which does not match x-amz-mp-object-size."));
    }
    expect_checksum(call, &mut plan.object.system_metadata)?;
    let options = write_options(call, condition(call)?);
    let joining = join(call.service.blobs.clone(), upload.clone(), plan, parts, call.principal());
    call.service.multipart.complete(call.client(), (upload, lock), size, options, joining).await.map_err(|error| unwritten(call, error))
}

/// Notes in the metadata of the planned object which checksum the request expects. Fails if the request names an
/// algorithm or a type of checksum that the object will not have.
fn expect_checksum(call: &Call, planned: &mut Metadata) -> Result<(), ApiError> {
    let algorithm = Algorithm::of(call)?;
    let wanted_kind = call.wish(KIND).filter(|kind| !kind.is_empty());
    if let Some(algorithm) = algorithm
        && let Some(sum) = requested(call, algorithm.header())
    {
        let is_composite = sum.contains('-') || wanted_kind == Some(COMPOSITE);
        let kind = planned.remove(KIND).unwrap_or_else(|| if is_composite { COMPOSITE } else { FULL }.to_owned());
        planned.retain(|name, _| !name.starts_with(CHECKSUM));
        planned.extend([(algorithm.header().to_owned(), sum.to_owned()), (KIND.to_owned(), kind)]);
    }
    let has_algorithm = algorithm.is_none() || algorithm == Algorithm::among(planned);
    let has_kind = wanted_kind.is_none_or(|wanted| planned.get(KIND).is_some_and(|kind| kind.eq_ignore_ascii_case(wanted)));
    if has_algorithm && has_kind {
        Ok(())
    } else {
        Err(api_error!(InvalidRequest, "The upload was created with another algorithm or type of checksum."))
    }
}

/// The parts that the client names, if they can make an object.
fn choose(named: &[dto::CompletedPart], stored: &[StoredPart]) -> Result<Vec<StoredPart>, ApiError> {
    if !named.is_sorted_by_key(|part| part.part_number) {
        return Err(api_error!(InvalidPartOrder, "The parts must be listed in ascending order of part number."));
    }
    // A client that sent a part again may list it again. The last entry counts.
    let named = named.chunk_by(|one, other| one.part_number == other.part_number).filter_map(<[_]>::last);
    let parts = named.map(|named| {
        let (number, tag) = (named.part_number.unwrap_or_default(), named.e_tag.as_ref().map(dto::ETag::value));
        let part = stored.binary_search_by_key(&number, |part| part.number.into()).ok().map(|at| stored[at].clone());
        let part = part.filter(|part| part.system_metadata.get(TAG).map(String::as_str) == tag && has_checksums(part, named));
        part.ok_or_else(|| api_error!(InvalidPart, "Part {number} was not uploaded, or its ETag or checksum does not match."))
    });
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    let (_, others) = parts.split_last().ok_or_else(|| api_error!(MalformedXML, "The request must list at least one part."))?;
    match others.iter().find(|part| part.size < MIN_PART) {
        Some(part) => Err(api_error!(EntityTooSmall, "Part {} is smaller than 5 MiB. Only the last part may be smaller.", part.number)),
        None => Ok(parts),
    }
}

/// Whether a part was uploaded with every checksum that the client lists for it.
fn has_checksums(part: &StoredPart, named: &dto::CompletedPart) -> bool {
    let listed = [&named.checksum_crc32, &named.checksum_crc32c, &named.checksum_crc64nvme, &named.checksum_sha1, &named.checksum_sha256];
    let mut listed = Algorithm::ALL.into_iter().zip(listed).filter(|(_, sum)| sum.as_ref().is_some_and(|sum| !sum.is_empty()));
    listed.all(|(algorithm, sum)| part.system_metadata.get(algorithm.header()) == sum.as_ref())
}

/// Makes one payload of the parts. The checksum in the plan is the expected one, or empty.
async fn join(blobs: Blobs, upload: Multipart, plan: Plan, parts: Vec<StoredPart>, author: Principal) -> Result<Arrived, Error> {
    let Plan { mut object, media_type, .. } = plan;
    if let Some(algorithm) = Algorithm::among(&object.system_metadata) {
        let is_composite = object.system_metadata.get(KIND).is_some_and(|kind| kind == COMPOSITE);
        let sum = if is_composite { sum_of_sums(algorithm, &parts)? } else { sum_of_bytes(algorithm, &upload, &parts).await? };
        let (name, sum) = sum.ok_or_else(|| Error::internal("a checksum has no value"))?;
        let expected = object.system_metadata.insert(name.clone(), sum.clone()).unwrap_or_default();
        // Some clients leave out the number of parts.
        if !expected.is_empty() && expected.split('-').next() != sum.split('-').next() {
            return Err(Error::Digest(name));
        }
    }
    let stored = match upload.assemble(parts.clone()).await.map_err(upload_error)? {
        Some(stored) => stored,
        None => blobs.receive(bytes_of(&upload, &parts)).await?,
    };
    let mut md5 = Md5::new();
    parts
        .iter()
        .filter_map(|part| u128::from_str_radix(part.system_metadata.get(TAG)?, 16).ok())
        .for_each(|tag| md5.update(&tag.to_be_bytes()));
    object.system_metadata.insert(TAG.to_owned(), format!("{}-{}", hex(md5), parts.len()));
    layout::note(&mut object.system_metadata, &parts);
    Ok(Arrived::of_object(stored, media_type, object, author))
}

fn bytes_of<'a>(upload: &'a Multipart, parts: &'a [StoredPart]) -> impl Stream<Item = Result<Bytes, Error>> + Unpin + 'a {
    stream::iter(0..parts.len()).flat_map(|at| upload.read_part(&parts[at])).map_err(upload_error).boxed()
}

/// The checksum of all bytes, with the name of its header. It reads the parts only if theirs do not determine it.
async fn sum_of_bytes(algorithm: Algorithm, upload: &Multipart, parts: &[StoredPart]) -> Result<Option<(String, String)>, Error> {
    let sums: Option<Vec<_>> = parts.iter().map(|part| Some((sum_of(algorithm, part)?, part.size))).collect();
    if let Some(sum) = spawn_blocking(move || algorithm.combine(&sums?)).await.map_err(Error::internal)? {
        return Ok(Some((algorithm.header().to_owned(), sum)));
    }
    let (mut checksummer, mut bytes) = (Checksummer::new(Some(algorithm)), bytes_of(upload, parts));
    while let Some(chunk) = bytes.try_next().await? {
        checksummer.update(&chunk);
    }
    Ok(checksummer.finish())
}

/// The checksum of a part, if it was uploaded with that algorithm.
fn sum_of(algorithm: Algorithm, part: &StoredPart) -> Option<Vec<u8>> {
    STANDARD.decode(part.system_metadata.get(algorithm.header())?).ok()
}

/// The composite checksum, with the name of its header.
fn sum_of_sums(algorithm: Algorithm, parts: &[StoredPart]) -> Result<Option<(String, String)>, Error> {
    let mut checksummer = Checksummer::new(Some(algorithm));
    for part in parts {
        let other = || Error::Part(format!("Part {} uses a different checksum algorithm than the multipart upload.", part.number));
        checksummer.update(&sum_of(algorithm, part).ok_or_else(other)?);
    }
    Ok(checksummer.finish().map(|(name, sum)| (name, format!("{sum}-{}", parts.len()))))
}
