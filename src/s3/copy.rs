//! Implements CopyObject, and opens the source of UploadPartCopy.
//!
//! A copy is a new record for the blocks of its source, so no bytes are read or written.
//!
//! 1. A copy between strong buckets takes the blocks over where they are, if two disks have each.
//! 2. Any other copy keeps the blocks like an upload, so that they survive if the source is deleted
//!    meanwhile. A node that lacks them forwards a large copy into an eventual bucket to a node
//!    that has them, or else fetches them.
//!
//! The source is read like an upload only if the copy needs a new checksum, or if none of this
//! succeeds.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::Payload;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::checksum::{Checksum, ChecksumType};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::read::Found;
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::checksums::{Intake, requested_algorithm, with_checksum};
use super::conditions::{is_modified, source_preconditions};
use super::errors::{ApiError, api_error};
use super::read::{checksum_of, find, tag_of};
use super::write::{acknowledge, described, md5_tag, put, target_of, write_version};
use super::{Answer, Call, forward, timestamp};

/// A copy of more bytes is made at a node that has them. A guess: fetching fewer takes no longer
/// than finding that node.
const FETCHED_MAX: u64 = 1 << 20;

pub(super) async fn copy_object(
    call: &Call,
    input: dto::CopyObjectInput,
) -> Answer<dto::CopyObjectOutput> {
    let dto::CopyObjectInput {
        bucket,
        key,
        copy_source,
        metadata_directive,
        ..
    } = input;
    let requested = described(call, &bucket, &key).await?;
    let keeps_headers = metadata_directive
        .is_none_or(|directive| directive.as_str() != dto::MetadataDirective::REPLACE);
    let keeps_tags = call.header_or_query("x-amz-tagging-directive") != Some("REPLACE");
    let describe = |source: &Payload| {
        let (mut object, mut media_type) = requested.clone();
        if let Some(original) = source.object().filter(|_| keeps_headers) {
            (object.headers, media_type) = (original.headers.clone(), source.media_type.clone());
        }
        if keeps_tags {
            object.tags = source
                .object()
                .map(|original| original.tags.clone())
                .unwrap_or_default();
        }
        (object, media_type)
    };
    let found = find_source(call, &copy_source).await?;
    let source_id = found
        .payload
        .object()
        .map(|object| object.version_id())
        .filter(|id| *id != ObjectVersionId::Null);
    source_id.inspect(|id| call.set_header("x-amz-copy-source-version-id", id));
    let names_version = matches!(
        copy_source,
        dto::CopySource::Bucket {
            version_id: Some(_),
            ..
        }
    );
    let changes = !keeps_headers
        || names_version
        || ["x-amz-storage-class", encryption::HEADER]
            .iter()
            .any(|name| call.header_or_query(name).is_some());
    if !changes && found.blob == call.service.buckets.id(&bucket, &key) {
        return Err(api_error!(
            InvalidRequest,
            "Copying an object onto itself requires x-amz-metadata-directive: REPLACE."
        ));
    }
    let (e_tag, checksum) = if refer_to(call, &found, describe(&found.payload)).await? {
        (
            Some(tag_of(&found.payload)),
            checksum_of(&found.payload).cloned(),
        )
    } else {
        let (source, size, bytes) = open_source(call, found, |source| Ok(0..source.size)).await?;
        let intake = Intake::new(
            call,
            Some(size),
            checksum_of(&source).map(|checksum| checksum.algorithm),
        )
        .await?;
        let digests = put(call, describe(&source), intake, bytes).await?;
        (md5_tag(&digests), digests.checksum)
    };
    let result = with_checksum!(
        checksum.as_ref(),
        CopyObjectResult {
            e_tag,
            last_modified: timestamp(call.now()),
            checksum_type: None
        }
    );
    Ok(S3Response::new(dto::CopyObjectOutput {
        copy_object_result: Some(result),
        ..Default::default()
    }))
}

/// Makes the copy without reading the source. Returns false if the source must be read.
async fn refer_to(
    call: &Call,
    source: &Found,
    (mut object, media_type): (Object, String),
) -> Result<bool, ApiError> {
    let blobs = &call.service.blobs;
    // The other fields belong to the source: its version, its locks, its ACL, and the upload that
    // has made it.
    if let Some(original) = source.payload.object() {
        object.etag.clone_from(&original.etag);
        object.checksum.clone_from(&original.checksum);
        object.parts.clone_from(&original.parts);
        object.part_md5s.clone_from(&original.part_md5s);
    }
    source.release();
    // A copy that will be refused must not make this node fetch its source.
    blobs.check_size(source.payload.size)?;
    blobs
        .quotas
        .meter(&call.principal(), Some(source.payload.size), || {
            Some(blobs.quotas.demand_of(&object))
        })
        .await?;
    let is_reusable = |checksum: &&Checksum| checksum.kind() == ChecksumType::FullObject;
    let algorithm = object
        .checksum
        .as_ref()
        .filter(is_reusable)
        .map(|checksum| checksum.algorithm);
    if requested_algorithm(call)?.is_some_and(|wanted| algorithm != Some(wanted)) {
        return Ok(false);
    }
    let _permit = blobs.admit(call.client(), 0).await?;
    let target = target_of(call, &object)?;
    if let Some(kept) = blobs
        .take_over(source, source.payload.extent(), target)
        .await?
    {
        match write_version(call, (object.clone(), media_type.clone()), kept).await? {
            Err(Error::SourceGone) => {}
            written => return acknowledge(call, written).map(|()| true),
        }
    }
    let is_strong = call
        .service
        .barriers
        .is_strong(Resource::Bucket(&object.bucket))?;
    if !is_strong && source.payload.size > FETCHED_MAX && !blobs.is_stored_here(&source.payload)? {
        forward::to_holder(call, source.blob).await?;
    }
    match blobs.keep(&source.payload, target).await {
        // The source may have been replaced, and a read then finds its new version.
        Err(Error::NoHolder) => Ok(false),
        kept => acknowledge(
            call,
            write_version(call, (object, media_type), kept?).await?,
        )
        .map(|()| true),
    }
}

/// Finds the source of a copy, if it meets the conditions of the request.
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
    call.may_read(Resource::Object(call.service.buckets.owner, bucket, key))
        .await?;
    let found = find(call, bucket, key, version_id.as_deref()).await;
    if found.is_err() {
        call.missing_source.get_or_init(|| source.clone());
    }
    let found = found?;
    check_conditions(call, &found).map(|()| found)
}

fn check_conditions(call: &Call, source: &Found) -> Result<(), ApiError> {
    if is_modified(call, &source_preconditions(call), source)? {
        Ok(())
    } else {
        Err(ApiError::precondition())
    }
}

/// Opens the source of a copy, or a newer version that the client may read and that meets the
/// conditions too. Returns its description, and the length and the bytes of the range that
/// `range_of` chooses.
pub(super) async fn open_source(
    call: &Call,
    source: Found,
    range_of: impl Fn(&Payload) -> Result<Range<u64>, ApiError>,
) -> Result<
    (
        Payload,
        u64,
        impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
    ),
    ApiError,
> {
    let select = |found: &Found| {
        call.service.authorize_version(&call.principal(), found)?;
        check_conditions(call, found)?;
        range_of(&found.payload).map(|range| (range.clone(), range))
    };
    let (found, range, opened) = call.service.read(source, select).await?;
    let length = range.end - range.start;
    Ok((
        found.payload,
        length,
        Box::pin(
            opened
                .stream(range)
                .map(|chunk| chunk.map_err(|error| Error::Disk(error).into())),
        ),
    ))
}
