//! Implements PutObject, and the steps that it shares with forms, copies and multipart uploads.

pub(crate) mod delete;
pub(crate) mod form;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::blocks::upload::Digests;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::lock::Retention;
use gossip_cdn_protocol::model::version::MAX_TEXT;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::blobs::{Arrived, Kept, Shape, Target, WriteOptions};
use gossip_cdn_service::buckets::{Bucket, RequiredBucket, metadata};
use gossip_cdn_service::encryption::StoragePlan;
use gossip_cdn_service::{Error, media};
use http1::HeaderMap;
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::checksums::{BodyVerifier, md5_hex, with_checksum};
use super::conditions::{conditional_write_options, write_error};
use super::errors::{ApiError, api_error};
use super::read::check_key;
use super::request::{Call, Request};
use super::response::OperationResult;
use super::tags;
use super::versions::parse_legal_hold;

/// The metadata of an object that a request is about to write.
#[derive(Clone)]
pub(super) struct NewObject {
    pub(super) object: Object,
    pub(super) media_type: String,
    /// Whether it is to be encrypted, whatever the settings of its bucket say.
    pub(super) asks_for_encryption: bool,
}

impl NewObject {
    /// Returns how the bytes of this object are to be stored.
    pub(super) fn plan(&self, call: &Call) -> Result<StoragePlan<'_>, Error> {
        let encryption = &call.service.encryption;
        encryption.plan_object(&self.object, self.asks_for_encryption)
    }
}

/// An object that has been received and written.
pub(super) struct Stored {
    pub(super) digests: Digests,
    /// The headers about the new version, for the response.
    pub(super) headers: HeaderMap,
}

/// Returns the object that the headers of a request describe. Fails if the bucket does not exist,
/// or if the client may not write such an object.
pub(super) async fn new_object(
    call: &Call,
    bucket_name: &str,
    key: &str,
) -> Result<NewObject, ApiError> {
    let bucket = call.bucket(bucket_name).await?;
    check_key(key)?;

    let mut object = object_with_headers(&call.request, bucket_name, key)?;
    add_annotations(call, bucket, &mut object).await?;
    if let Some(import) = &call.import {
        object.imported = import.imported;
        object.etag.clone_from(&import.etag);
    }
    remove_aws_chunked(&mut object);

    let media_type = media_type_of(&call.request, key)?;
    Ok(NewObject {
        object,
        media_type,
        asks_for_encryption: encryption::is_requested(&call.request),
    })
}

/// Returns an object with the headers of the request that are stored. A parameter of a presigned
/// URL replaces the header of the same name.
fn object_with_headers(request: &Request, bucket: &str, key: &str) -> Result<Object, Error> {
    let query: BTreeMap<String, &[u8]> = request
        .presigned_parameters()
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes()))
        .collect();
    let from_headers = request
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .filter(|(name, _)| !query.contains_key(*name));
    let from_query = query.iter().map(|(name, value)| (name.as_str(), *value));
    metadata::describe(bucket, key, from_headers.chain(from_query))
}

/// Removes `aws-chunked` from an object's `Content-Encoding`. That coding belongs to the request,
/// not to the object.
fn remove_aws_chunked(object: &mut Object) {
    let Some((name, codings)) = object.headers.remove_entry("content-encoding") else {
        return;
    };
    let remaining = codings
        .split(',')
        .filter(|coding| coding.trim() != "aws-chunked")
        .collect::<Vec<_>>()
        .join(",");
    if !remaining.is_empty() {
        object.headers.insert(name, remaining.trim().to_owned());
    }
}

/// Returns the media type that a request declares, or else the one that the key's extension
/// implies.
fn media_type_of(request: &Request, key: &str) -> Result<String, ApiError> {
    let declared = request.header_or_query("content-type").unwrap_or_default();
    if declared.is_empty() {
        return Ok(media::media_type(None, Some(key))?);
    }
    if declared.len() > MAX_TEXT || declared.contains(char::is_control) {
        return Err(api_error!(
            InvalidArgument,
            "Content-Type must be at most {MAX_TEXT} bytes long and must not contain control \
             characters."
        ));
    }
    Ok(declared.to_owned())
}

/// Gives an object the locks, the ACL and the tags that its request asks for. Fails if the client
/// may not set them.
async fn add_annotations(
    call: &Call,
    mut bucket: Bucket,
    object: &mut Object,
) -> Result<(), ApiError> {
    let request = &call.request;
    object.retention = requested_retention(call)?;
    if let Some(status) = request.header_or_query("x-amz-object-lock-legal-hold") {
        object.legal_hold = Some(parse_legal_hold(status)?);
    }
    if object.retention.is_some() || object.legal_hold.is_some() {
        bucket = call.bucket_with_locks(&bucket.name).await?;
    }

    object.acl = call.acl_of_new_object(&bucket.config)?;
    object.tags = tags::of_new_object(request)?;
    call.service
        .authorize_new_version(&call.principal, &bucket, object)?;
    Ok(())
}

/// Returns the retention that the headers of an upload ask for, if any.
fn requested_retention(call: &Call) -> Result<Option<Retention>, ApiError> {
    let request = &call.request;
    let mode = request.header_or_query("x-amz-object-lock-mode");
    let Some(date) = request.header_or_query("x-amz-object-lock-retain-until-date") else {
        return call.parse_retention(mode, None);
    };
    let Ok(until) = dto::Timestamp::parse(dto::TimestampFormat::DateTime, date) else {
        return Err(api_error!(
            InvalidArgument,
            "The end of the retention must be a date in ISO 8601."
        ));
    };
    call.parse_retention(mode, Some(&until))
}

/// Returns the entity tag of a part, or of an object that was uploaded in one request.
pub(super) fn md5_etag(digests: &Digests) -> dto::ETag {
    dto::ETag::Strong(md5_hex(digests.md5))
}

/// Receives the bytes of an object, verifies them, and writes the object's new version.
pub(super) async fn store_object(
    call: &Call,
    mut new: NewObject,
    mut verifier: BodyVerifier<'_>,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Stored, ApiError> {
    let blobs = &call.service.blobs;
    let demand = || Some(blobs.quotas.demand_of(&new.object));
    let mut meter = blobs
        .quotas
        .meter(&call.principal, verifier.declared_length, demand)
        .await?;

    let ticket = verifier.ticket.clone();
    let chunks = verifier.watch(chunks.map(|chunk| Ok(meter.take(chunk?)?)));
    let target = write_target(call, &new.object)?;
    let kept = blobs
        .receive(&ticket, target, new.plan(call)?, Shape::File, chunks)
        .await?;
    let digests = verifier.finish().await?;

    // An imported object keeps the entity tag that it had at the other server.
    new.object.etag.get_or_insert_with(|| md5_hex(digests.md5));
    new.object.checksum.clone_from(&digests.checksum);
    let result = write_version(call, new, kept, conditional_write_options(call)?).await;
    let headers = acknowledge(call, result)?;
    Ok(Stored { digests, headers })
}

/// Describes the coming write of an object, so that its blocks are stored where that write needs
/// them.
pub(super) fn write_target(call: &Call, object: &Object) -> Result<Target, ApiError> {
    let service = &call.service;
    let blob = service.buckets.id(&object.bucket, &object.key);
    let options = conditional_write_options(call)?;
    Ok(service
        .blobs
        .target(Some(blob), Some(&object.bucket), &options)?)
}

/// Writes the version that makes an object visible. `kept` stands for its bytes, which are already
/// stored. A missing bucket is created only if the node's settings name it.
pub(super) async fn write_version(
    call: &Call,
    new: NewObject,
    kept: Kept,
    options: WriteOptions,
) -> Result<Written, Error> {
    let bucket = if call.service.settings.buckets.contains(&new.object.bucket) {
        RequiredBucket::CreatedBy(Principal::ADMIN)
    } else {
        RequiredBucket::Existing
    };
    let arrived = Arrived::of_object(kept, new.media_type, new.object, call.principal.clone());
    call.service.buckets.put(arrived, options, bucket).await
}

/// Converts the result of [`write_version`] into the headers of the response, or into S3's error.
pub(super) fn acknowledge(
    call: &Call,
    result: Result<Written, Error>,
) -> Result<HeaderMap, ApiError> {
    let written = result.map_err(|error| write_error(&call.request, error))?;
    call.written_headers(
        written.payload.as_ref(),
        written.version.stamp,
        written.copies,
    )
}

pub(super) async fn put_object(
    call: &Call,
    input: dto::PutObjectInput,
) -> OperationResult<dto::PutObjectOutput> {
    let new = new_object(call, &input.bucket, &input.key).await?;
    if call.dry_run.is_some() {
        // This fails if the object must be encrypted, and cannot be.
        new.plan(call)?;
        return Ok(S3Response::new(dto::PutObjectOutput::default()));
    }
    let verifier = BodyVerifier::for_request(call, None).await?;
    let chunks = verifier.request_body(input.body);
    let stored = store_object(call, new, verifier, chunks).await?;

    let output = with_checksum!(
        stored.digests.checksum.as_ref(),
        PutObjectOutput {
            e_tag: Some(md5_etag(&stored.digests)),
            ..Default::default()
        }
    );
    Ok(S3Response::with_headers(output, stored.headers))
}
