//! Implements the S3 write operations: PutObject, CopyObject, DeleteObject and DeleteObjects.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::{Object, TAG};
use gossip_cdn_protocol::model::version::MAX_TEXT;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::blobs::Arrived;
use gossip_cdn_service::{media, objects};
use s3s::{S3Response, dto};

use super::checksums::{Algorithm, FULL, Intake, KIND, Metadata, cut, with_checksum};
use super::conditions::{Preconditions, unwritten};
use super::errors::{ApiError, api_error};
use super::read::{self, check_name};
use super::{Answer, Call, timestamp};

/// Most keys of one `DeleteObjects`, as in S3.
const MAX_DELETES: usize = 1000;
/// So many of them run at once, and share commits.
const DELETES_AT_ONCE: usize = 64;

/// The object and the media type that the headers of a request describe.
pub(super) fn described(call: &Call, bucket: &str, key: &str) -> Result<(Object, String), ApiError> {
    call.bucket(bucket)?;
    check_name(key, None)?;
    // The AWS SDK for JavaScript moves metadata into the query of a presigned URL. There it replaces a header.
    let query = call.parameter("X-Amz-Signature").into_iter().flat_map(|_| &call.parameters);
    let query: BTreeMap<_, _> = query.map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes())).collect();
    let headers = call.request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let lines = headers.filter(|(name, _)| !query.contains_key(*name)).chain(query.iter().map(|(name, value)| (name.as_str(), *value)));
    let mut object = objects::describe(bucket, key, lines)?;
    if let Some((name, codings)) = object.headers.remove_entry("content-encoding") {
        // This coding belongs to the request, not to the object.
        let codings = codings.split(',').filter(|coding| coding.trim() != "aws-chunked").collect::<Vec<_>>().join(",");
        object.headers.extend((!codings.is_empty()).then(|| (name, codings.trim().to_owned())));
    }
    match call.header("content-type").filter(|declared| !declared.is_empty()) {
        None => Ok((object, media::media_type(None, Some(key))?)),
        Some(declared) if declared.len() <= MAX_TEXT && !declared.contains(char::is_control) => Ok((object, declared.to_owned())),
        Some(_) => {
            Err(api_error!(InvalidArgument, "Content-Type must be at most {MAX_TEXT} bytes long and must not contain control characters."))
        }
    }
}

/// The bytes of a request, without their frames.
pub(super) fn chunks(body: Option<dto::StreamingBlob>) -> impl Stream<Item = Result<Bytes, ApiError>> + Unpin {
    stream::iter(body).flatten().map_err(cut)
}

pub(super) fn noted_tag(system_metadata: &Metadata) -> Option<dto::ETag> {
    system_metadata.get(TAG).cloned().map(dto::ETag::Strong)
}

/// Receives and publishes an object. Returns its facts.
async fn put(
    call: &Call,
    (mut object, media_type): (Object, String),
    mut intake: Intake<'_>,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Metadata, ApiError> {
    let quotas = &call.service.blobs.quotas;
    let mut meter = quotas.meter(&call.principal(), intake.announced, || Some(quotas.demand_of(&object))).await?;
    let stored = call.service.blobs.receive(chunks.map(|chunk| intake.take(meter.take(chunk?).map_err(ApiError::from)))).await?;
    let mut system_metadata = intake.finish()?;
    system_metadata.extend(Algorithm::among(&system_metadata).map(|_| (KIND.to_owned(), FULL.to_owned())));
    object.system_metadata = system_metadata.clone();
    let expected = Preconditions::of(call);
    let condition = expected.condition(call, &object.bucket, &object.key)?;
    let written = call.service.buckets.put(Arrived::of_object(stored, media_type, object, call.principal()), condition).await;
    written.map(|()| system_metadata).map_err(|error| unwritten(error, expected.tag.is_some()))
}

pub(super) async fn put_object(call: &Call, input: dto::PutObjectInput) -> Answer<dto::PutObjectOutput> {
    let described = described(call, &input.bucket, &input.key)?;
    let system_metadata = put(call, described, Intake::of_body(call, None).await?, chunks(input.body)).await?;
    Ok(S3Response::new(with_checksum!(system_metadata, PutObjectOutput { e_tag: noted_tag(&system_metadata), ..Default::default() })))
}

/// Reads the source like an upload. The store keeps equal bytes once, so the copy takes no room.
pub(super) async fn copy_object(call: &Call, input: dto::CopyObjectInput) -> Answer<dto::CopyObjectOutput> {
    let dto::CopyObjectInput { bucket, key, copy_source, metadata_directive, .. } = input;
    let (mut object, mut media_type) = described(call, &bucket, &key)?;
    let keeps_headers = metadata_directive.is_none_or(|directive| directive.as_str() != dto::MetadataDirective::REPLACE);
    let (payload, size, bytes) = read::open_source(call, &copy_source, |payload| {
        if keeps_headers && payload.object.as_ref().is_some_and(|source| source.bucket == bucket && source.key == key) {
            return Err(api_error!(InvalidRequest, "Copying an object onto itself requires x-amz-metadata-directive: REPLACE."));
        }
        Ok(0..payload.size)
    })
    .await?;
    let source = payload.object.unwrap_or_default();
    if keeps_headers {
        (object.headers, media_type) = (source.headers, payload.media_type);
    }
    let system_metadata =
        put(call, (object, media_type), Intake::new(call, Some(size), Algorithm::among(&source.system_metadata)).await?, bytes).await?;
    let result = with_checksum!(
        system_metadata,
        CopyObjectResult { e_tag: noted_tag(&system_metadata), last_modified: timestamp(call.now()), checksum_type: None }
    );
    Ok(S3Response::new(dto::CopyObjectOutput { copy_object_result: Some(result), ..Default::default() }))
}

/// Succeeds also if there is no such object, as in S3.
async fn delete(call: &Call, bucket: &str, key: &str, version: Option<&str>, expected: Preconditions<'_>) -> Result<(), ApiError> {
    call.may(Right::Delete, Resource::Object(call.service.buckets.owner, bucket, key))?;
    check_name(key, version)?;
    call.service.buckets.delete(&call.principal(), bucket, key, &expected.condition(call, bucket, key)?).await?;
    Ok(())
}

pub(super) async fn delete_object(call: &Call, input: dto::DeleteObjectInput) -> Answer<dto::DeleteObjectOutput> {
    let dto::DeleteObjectInput { bucket, key, version_id, if_match_size: size, if_match_last_modified_time: modified, .. } = input;
    call.bucket(&bucket)?;
    delete(call, &bucket, &key, version_id.as_deref(), Preconditions { size, modified, ..Preconditions::of(call) }).await?;
    Ok(S3Response::new(Default::default()))
}

pub(super) async fn delete_objects(call: &Call, input: dto::DeleteObjectsInput) -> Answer<dto::DeleteObjectsOutput> {
    let (bucket, dto::Delete { objects, quiet }) = (&input.bucket, input.delete);
    call.bucket(bucket)?;
    if objects.len() > MAX_DELETES {
        return Err(api_error!(MalformedXML, "One request may delete at most {MAX_DELETES} keys."));
    }
    let one = async |dto::ObjectIdentifier { key, version_id, e_tag, size, last_modified_time: modified }| {
        let expected = Preconditions { tag: e_tag.as_ref().map(dto::ETag::value), other_tag: None, size, modified };
        (delete(call, bucket, &key, version_id.as_deref(), expected).await, Some(key), version_id)
    };
    let (mut outcomes, mut output) = (stream::iter(objects).map(one).buffered(DELETES_AT_ONCE), dto::DeleteObjectsOutput::default());
    while let Some((outcome, key, version_id)) = outcomes.next().await {
        match outcome {
            Ok(()) if quiet == Some(true) => {}
            Ok(()) => output.deleted.get_or_insert_default().push(dto::DeletedObject { key, version_id, ..Default::default() }),
            Err(ApiError(error)) => {
                let (code, message) = (Some(error.code().as_str().to_owned()), error.message().map(str::to_owned));
                output.errors.get_or_insert_default().push(dto::Error { code, key, message, version_id });
            }
        }
    }
    Ok(S3Response::new(output))
}
