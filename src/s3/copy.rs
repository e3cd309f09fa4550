//! Implements CopyObject, and opens the source of UploadPartCopy.
//!
//! A copy is a new record for the payload of its source, so no bytes are read or written.
//!
//! 1. A node that has the bytes publishes the copy like an upload, which keeps them even if the source is deleted
//!    meanwhile.
//! 2. At any other node, a copy between strong buckets takes the bytes over where they are.
//! 3. Otherwise the node forwards the request for a large payload to a node that has it.
//!
//! The source is read like an upload only if the copy needs a new checksum, or if none of this succeeds.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::condition::CopySource;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::checksum::{Checksum, ChecksumType};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::read::Found;
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::checksums::{Intake, requested_algorithm, with_checksum};
use super::conditions::{condition, is_modified, source_preconditions, write_options};
use super::errors::{ApiError, api_error};
use super::read::{checksum_of, find, tag_of};
use super::write::{acknowledge, described, md5_tag, publish, put, write_version};
use super::{Answer, Call, forward, timestamp};

/// A copy of more bytes is made at a node that has them. A guess: fetching fewer takes no longer than finding that node.
const FETCHED_MAX: u64 = 1 << 20;

pub(super) async fn copy_object(call: &Call, input: dto::CopyObjectInput) -> Answer<dto::CopyObjectOutput> {
    let dto::CopyObjectInput { bucket, key, copy_source, metadata_directive, .. } = input;
    let requested = described(call, &bucket, &key).await?;
    let keeps_headers = metadata_directive.is_none_or(|directive| directive.as_str() != dto::MetadataDirective::REPLACE);
    let keeps_tags = call.header_or_query("x-amz-tagging-directive") != Some("REPLACE");
    let describe = |source: &Payload| {
        let (mut object, mut media_type) = requested.clone();
        if let Some(original) = source.object().filter(|_| keeps_headers) {
            (object.headers, media_type) = (original.headers.clone(), source.media_type.clone());
        }
        if keeps_tags {
            object.tags = source.object().map(|original| original.tags.clone()).unwrap_or_default();
        }
        (object, media_type)
    };
    let found = find_source(call, &copy_source).await?;
    let source_id = found.payload.object().map(|object| object.version_id()).filter(|id| *id != ObjectVersionId::Null);
    source_id.inspect(|id| call.set_header("x-amz-copy-source-version-id", id));
    let names_version = matches!(copy_source, dto::CopySource::Bucket { version_id: Some(_), .. });
    let changes = !keeps_headers
        || names_version
        || ["x-amz-storage-class", encryption::HEADER].iter().any(|name| call.header_or_query(name).is_some());
    if !changes && found.blob == call.service.buckets.id(&bucket, &key) {
        return Err(api_error!(InvalidRequest, "Copying an object onto itself requires x-amz-metadata-directive: REPLACE."));
    }
    let (e_tag, checksum) = if refer_to(call, &found, describe(&found.payload)).await? {
        (Some(tag_of(&found.payload)), checksum_of(&found.payload).cloned())
    } else {
        let (source, size, bytes) = open_source(call, found, |source| Ok(0..source.size)).await?;
        let intake = Intake::new(call, Some(size), checksum_of(&source).map(|checksum| checksum.algorithm)).await?;
        let digests = put(call, describe(&source), intake, bytes).await?;
        (md5_tag(&digests), digests.checksum)
    };
    let result = with_checksum!(checksum.as_ref(), CopyObjectResult { e_tag, last_modified: timestamp(call.now()), checksum_type: None });
    Ok(S3Response::new(dto::CopyObjectOutput { copy_object_result: Some(result), ..Default::default() }))
}

/// Makes the copy without reading the source. Returns false if the source must be read.
async fn refer_to(call: &Call, source: &Found, (mut object, media_type): (Object, String)) -> Result<bool, ApiError> {
    let blobs = &call.service.blobs;
    // The other fields belong to the source: its version, its locks, its ACL, and the upload that has made it.
    if let Some(original) = source.payload.object() {
        object.etag.clone_from(&original.etag);
        object.checksum.clone_from(&original.checksum);
        object.parts.clone_from(&original.parts);
    }
    source.release();
    // A copy that will be refused must not make this node fetch its source.
    blobs.check_size(source.payload.size)?;
    blobs.quotas.meter(&call.principal(), Some(source.payload.size), || Some(blobs.quotas.demand_of(&object))).await?;
    let is_reusable = |checksum: &&Checksum| checksum.kind() == ChecksumType::FullObject;
    let algorithm = object.checksum.as_ref().filter(is_reusable).map(|checksum| checksum.algorithm);
    if requested_algorithm(call)?.is_some_and(|wanted| algorithm != Some(wanted)) {
        return Ok(false);
    }
    let _permit = blobs.admit(call.client(), 0).await?;
    if let Some(stored) = blobs.reuse(&source.payload).await? {
        return publish(call, (object, media_type), stored).await.map(|()| true);
    }
    if take_over(call, source, (object, media_type)).await? {
        return Ok(true);
    }
    if source.payload.size > FETCHED_MAX {
        forward::to_holder(call, source.blob).await?;
    }
    Ok(false)
}

/// Makes a copy whose bytes stay at other nodes. Returns false if that is not possible.
async fn take_over(call: &Call, found: &Found, described: (Object, String)) -> Result<bool, ApiError> {
    let source = CopySource { blob: found.blob, version: found.version };
    let Some(stored) = call.service.blobs.take_over(source, &found.payload, &described.0.bucket).await? else { return Ok(false) };
    let options = WriteOptions { source: Some(source), ..write_options(call, condition(call)?) };
    match write_version(call, described, stored, options).await {
        Err(Error::SourceGone) => Ok(false),
        written => acknowledge(call, written).map(|()| true),
    }
}

/// Finds the source of a copy, if it meets the conditions of the request.
pub(super) async fn find_source(call: &Call, source: &dto::CopySource) -> Result<Found, ApiError> {
    let dto::CopySource::Bucket { bucket, key, version_id } = source else {
        return Err(api_error!(NotImplemented, "The source of a copy must be a bucket and a key."));
    };
    call.may_read(Resource::Object(call.service.buckets.owner, bucket, key)).await?;
    let found = find(call, bucket, key, version_id.as_deref()).await;
    if found.is_err() {
        call.missing_source.get_or_init(|| source.clone());
    }
    let found = found?;
    check_conditions(call, &found).map(|()| found)
}

fn check_conditions(call: &Call, source: &Found) -> Result<(), ApiError> {
    if is_modified(call, &source_preconditions(call), source)? { Ok(()) } else { Err(ApiError::precondition()) }
}

/// Opens the source of a copy, or a newer version that the client may read and that meets the conditions too. Returns
/// its description, and the length and the bytes of the range that `range_of` chooses.
pub(super) async fn open_source(
    call: &Call,
    source: Found,
    range_of: impl Fn(&Payload) -> Result<Range<u64>, ApiError>,
) -> Result<(Payload, u64, impl Stream<Item = Result<Bytes, ApiError>> + Unpin), ApiError> {
    let select = |found: &Found| {
        call.service.authorize_version(&call.principal(), found)?;
        check_conditions(call, found)?;
        range_of(&found.payload).map(|range| (range.clone(), range))
    };
    let (found, range, opened) = call.service.read(source, select).await?;
    let length = range.end - range.start;
    Ok((found.payload, length, Box::pin(opened.stream(range).map(|chunk| chunk.map_err(|error| Error::Disk(error).into())))))
}
