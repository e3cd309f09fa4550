//! Implements DeleteObject and DeleteObjects.

use futures_util::future::join_all;
use gossip_cdn_protocol::model::condition::Condition;
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::edit::EditKind;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::buckets::Bucket;
use http1::StatusCode;
use s3s::{S3Response, dto};

use crate::conditions::{condition_of_etag, with_size_and_date, write_condition, write_options};
use crate::errors::{ApiError, api_error};
use crate::read::parse_version_id;
use crate::request::Call;
use crate::response::OperationResult;

/// Most keys of one `DeleteObjects`, as in S3.
const MAX_DELETES: usize = 1000;
/// How many of them are deleted concurrently, so that they share commits.
const DELETES_AT_ONCE: usize = 64;

/// The result of deleting one key or version. It has the id of the delete marker that was added or
/// removed, if any.
type DeleteResult = Result<Option<ObjectVersionId>, ApiError>;

pub(crate) async fn delete_object(
    call: &Call,
    input: dto::DeleteObjectInput,
) -> OperationResult<dto::DeleteObjectOutput> {
    // What a version id means depends on whether the bucket has versioning.
    let bucket = if input.version_id.is_some() {
        call.fresh_bucket(&input.bucket).await?
    } else {
        call.bucket(&input.bucket).await?
    };
    let condition = with_size_and_date(
        write_condition(&call.request)?,
        input.if_match_size,
        input.if_match_last_modified_time.as_ref(),
    );
    let marker = delete(
        call,
        &bucket,
        &input.key,
        input.version_id.as_deref(),
        condition,
    )
    .await?;

    let mut output = dto::DeleteObjectOutput {
        version_id: input.version_id,
        ..Default::default()
    };
    if let Some(id) = marker {
        output.delete_marker = Some(true);
        output.version_id = Some(id.to_string());
    }
    Ok(S3Response::new(output))
}

pub(crate) async fn delete_objects(
    call: &Call,
    input: dto::DeleteObjectsInput,
) -> OperationResult<dto::DeleteObjectsOutput> {
    let dto::Delete { objects, quiet } = input.delete;
    // What a version id means depends on whether the bucket has versioning.
    let bucket = if objects.iter().any(|object| object.version_id.is_some()) {
        call.fresh_bucket(&input.bucket).await?
    } else {
        call.bucket(&input.bucket).await?
    };
    if objects.len() > MAX_DELETES {
        return Err(api_error!(
            MalformedXML,
            "One request may delete at most {MAX_DELETES} keys."
        ));
    }

    let mut results = Vec::with_capacity(objects.len());
    for group in objects.chunks(DELETES_AT_ONCE) {
        let deletes = group
            .iter()
            .map(|object| delete_listed(call, &bucket, object));
        results.extend(join_all(deletes).await);
        fail_if_retryable(&results)?;
    }

    let mut output = report(objects, results);
    if quiet == Some(true) {
        output.deleted = None;
    }
    Ok(S3Response::new(output))
}

/// Deletes one entry of a DeleteObjects request, if the object meets the entry's conditions.
async fn delete_listed(
    call: &Call,
    bucket: &Bucket,
    object: &dto::ObjectIdentifier,
) -> DeleteResult {
    let etag = object.e_tag.as_ref().map(dto::ETag::value);
    let condition = with_size_and_date(
        condition_of_etag(etag)?,
        object.size,
        object.last_modified_time.as_ref(),
    );
    delete(
        call,
        bucket,
        &object.key,
        object.version_id.as_deref(),
        condition,
    )
    .await
}

/// Fails the whole DeleteObjects request if one of its deletes should be tried again. Clients retry
/// a request that fails, but not the keys that fail in a request that succeeds.
fn fail_if_retryable(results: &[DeleteResult]) -> Result<(), ApiError> {
    let errors = || results.iter().filter_map(|result| result.as_ref().err());
    // A delete that has timed out may still take effect, which is what `Undecided` (504) says.
    if errors().any(|error| error.status() == StatusCode::GATEWAY_TIMEOUT) {
        return Err(Error::Undecided.into());
    }

    let unavailable = errors().find(|error| error.status() == StatusCode::SERVICE_UNAVAILABLE);
    match unavailable {
        None => Ok(()),
        // A 503 would claim that the request has had no effect.
        Some(_) if results.iter().any(Result::is_ok) => Err(Error::Undecided.into()),
        Some(error) => Err(error.clone()),
    }
}

/// Lists which objects of a DeleteObjects request were deleted, and why the others were not.
fn report(
    objects: Vec<dto::ObjectIdentifier>,
    results: Vec<DeleteResult>,
) -> dto::DeleteObjectsOutput {
    let mut deleted = Vec::new();
    let mut errors = Vec::new();
    for (object, result) in objects.into_iter().zip(results) {
        match result {
            Ok(marker) => deleted.push(dto::DeletedObject {
                key: Some(object.key),
                version_id: object.version_id,
                delete_marker: marker.is_some().then_some(true),
                delete_marker_version_id: marker.map(|id| id.to_string()),
            }),
            Err(error) => errors.push(dto::Error {
                key: Some(object.key),
                version_id: object.version_id,
                code: Some(error.code().to_owned()),
                message: Some(error.message().to_owned()),
            }),
        }
    }
    dto::DeleteObjectsOutput {
        deleted: Some(deleted),
        errors: Some(errors),
        request_charged: None,
    }
}

/// Deletes an object, or the version of it with that id. Returns the id of the delete marker that
/// was added or removed, if any. As in S3, it also succeeds if there is no such object or version.
async fn delete(
    call: &Call,
    bucket: &Bucket,
    key: &str,
    version_id: Option<&str>,
    condition: Condition,
) -> DeleteResult {
    let buckets = &call.service.buckets;
    let options = write_options(call, condition);
    call.check_right(
        policy::Action::DeleteObject,
        Resource::Object(buckets.owner, &bucket.name, key),
    )?;

    let has_versioning = bucket.config.versioning.is_some();
    let result = match parse_version_id(key, version_id)? {
        None if has_versioning => add_delete_marker(call, bucket, key, &options).await,
        Some(id) if has_versioning => {
            let is_marker = buckets
                .version(&bucket.name, key, id)?
                .is_some_and(|(_, version)| version.content.is_marker());
            match call
                .edit(bucket, key, EditKind::Destroy(id), &options)
                .await
            {
                // `Precondition(None)` means that there was no content to compare, which counts as
                // already deleted below. But a marker does exist, so its condition has failed.
                Err(Error::Precondition(None)) if is_marker => return Err(ApiError::precondition()),
                Err(error) => Err(error),
                Ok(_) => Ok(is_marker.then_some(id)),
            }
        }
        // Without versioning, the only version of an object has the id `null`.
        None | Some(ObjectVersionId::Null) => {
            let blob = buckets.id(&bucket.name, key);
            let deleted = buckets.delete(&call.principal, &bucket.name, blob, &options);
            deleted.await.map(|_| None)
        }
        Some(_) => return Err(ApiError::no_version()),
    };

    match result {
        Ok(marker) => Ok(marker),
        // An import must learn that its condition has failed, even if the object is absent.
        Err(Error::Precondition(_)) if call.import.is_some() => Err(ApiError::precondition()),
        Err(
            Error::UnknownBlob
            | Error::UnknownVersion
            | Error::Deleted(_)
            | Error::Precondition(None),
        ) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Adds a delete marker to a key in a bucket with versioning, and returns the marker's id. That id
/// is `null` if versioning is suspended. An imported marker keeps the id that it had.
async fn add_delete_marker(
    call: &Call,
    bucket: &Bucket,
    key: &str,
    options: &WriteOptions,
) -> Result<Option<ObjectVersionId>, Error> {
    if let Some(import) = &call.import
        && let Some(marker) = import.imported
    {
        call.edit(bucket, key, EditKind::ImportMarker(marker), options)
            .await?;
        return Ok(Some(marker.id));
    }

    let written = call.edit(bucket, key, EditKind::Mark, options).await?;
    if bucket.config.keeps_versions() {
        Ok(Some(ObjectVersionId::Stamp(written.version.stamp)))
    } else {
        Ok(Some(ObjectVersionId::Null))
    }
}
