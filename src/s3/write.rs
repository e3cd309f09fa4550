//! Implements the S3 write operations: PutObject, DeleteObject and DeleteObjects.

pub(crate) mod form;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::blocks::upload::Digests;
use gossip_cdn_protocol::model::condition::Condition;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::edit::Action;
use gossip_cdn_protocol::model::version::MAX_TEXT;
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::blobs::{Arrived, Kept, Shape, Target};
use gossip_cdn_service::buckets::{Bucket, RequiredBucket};
use gossip_cdn_service::{Error, media, objects};
use http1::StatusCode;
use s3s::{S3Response, dto};

use super::checksums::{Intake, cut, hex, with_checksum};
use super::conditions::{
    condition, condition_of_tag, unwritten, with_size_and_date, write_options,
};
use super::errors::{ApiError, api_error};
use super::read::version_id;
use super::versions::parse_hold;
use super::{Answer, Call, tags};

/// Most keys of one `DeleteObjects`, as in S3.
const MAX_DELETES: usize = 1000;
/// So many of them run at once, and share commits.
const DELETES_AT_ONCE: usize = 64;

/// The object and the media type that the headers of a request describe.
pub(super) async fn described(
    call: &Call,
    bucket: &str,
    key: &str,
) -> Result<(Object, String), ApiError> {
    let settings = call.bucket(bucket).await?;
    version_id(key, None)?;
    // The AWS SDK for JavaScript moves metadata into the query of a presigned URL. There it
    // replaces a header.
    let query = call
        .parameter("X-Amz-Signature")
        .into_iter()
        .flat_map(|_| &call.parameters);
    let query: BTreeMap<_, _> = query
        .map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes()))
        .collect();
    let headers = call
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()));
    let lines = headers
        .filter(|(name, _)| !query.contains_key(*name))
        .chain(query.iter().map(|(name, value)| (name.as_str(), *value)));
    let mut object = objects::describe(bucket, key, lines)?;
    annotate(call, settings, &mut object).await?;
    if let Some(import) = call.import.get() {
        object.imported = import.imported;
        object.etag.clone_from(&import.etag);
    }
    if let Some((name, codings)) = object.headers.remove_entry("content-encoding") {
        // This coding belongs to the request, not to the object.
        let codings = codings
            .split(',')
            .filter(|coding| coding.trim() != "aws-chunked")
            .collect::<Vec<_>>()
            .join(",");
        object
            .headers
            .extend((!codings.is_empty()).then(|| (name, codings.trim().to_owned())));
    }
    match call
        .header_or_query("content-type")
        .filter(|declared| !declared.is_empty())
    {
        None => Ok((object, media::media_type(None, Some(key))?)),
        Some(declared) if declared.len() <= MAX_TEXT && !declared.contains(char::is_control) => {
            Ok((object, declared.to_owned()))
        }
        Some(_) => Err(api_error!(
            InvalidArgument,
            "Content-Type must be at most {MAX_TEXT} bytes long and must not contain control \
             characters."
        )),
    }
}

/// Gives an object the ACL, the tags and the locks that its upload asks for, if its client may.
async fn annotate(call: &Call, mut bucket: Bucket, object: &mut Object) -> Result<(), ApiError> {
    let tag = |(key, value): (Cow<'_, str>, Cow<'_, str>)| dto::Tag {
        key: Some(key.into_owned()),
        value: Some(value.into_owned()),
    };
    let tags = form_urlencoded::parse(
        call.header_or_query("x-amz-tagging")
            .unwrap_or_default()
            .as_bytes(),
    )
    .map(tag)
    .collect();
    let until = call
        .header_or_query("x-amz-object-lock-retain-until-date")
        .map(|date| dto::Timestamp::parse(dto::TimestampFormat::DateTime, date));
    let until = until.transpose().map_err(|_| {
        api_error!(
            InvalidArgument,
            "The end of the retention must be a date in ISO 8601."
        )
    })?;
    object.retention = call.parse_retention(
        call.header_or_query("x-amz-object-lock-mode"),
        until.as_ref(),
    )?;
    object.legal_hold = call
        .header_or_query("x-amz-object-lock-legal-hold")
        .map(parse_hold)
        .transpose()?;
    if object.retention.is_some() || object.legal_hold.is_some() {
        bucket = call.locking_bucket(&bucket.name).await?;
    }
    object.acl = call.acl_of_new_object(&bucket.config)?;
    object.tags = tags::object_tags(tags)?;
    Ok(call
        .service
        .authorize_new_version(&call.principal(), &bucket, object)?)
}

/// The bytes of a request, without their frames.
pub(super) fn chunks(
    body: Option<dto::StreamingBlob>,
) -> impl Stream<Item = Result<Bytes, ApiError>> + Unpin {
    stream::iter(body).flatten().map_err(cut)
}

/// The entity tag of a part, or of an object that was uploaded in one piece.
pub(super) fn md5_tag(digests: &Digests) -> Option<dto::ETag> {
    Some(dto::ETag::Strong(hex(digests.md5)))
}

/// Receives and publishes an object. Returns its digests.
pub(super) async fn put(
    call: &Call,
    (mut object, media_type): (Object, String),
    mut intake: Intake<'_>,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
) -> Result<Digests, ApiError> {
    let quotas = &call.service.blobs.quotas;
    let mut meter = quotas
        .meter(&call.principal(), intake.announced, || {
            Some(quotas.demand_of(&object))
        })
        .await?;
    let chunks = chunks.map(|chunk| intake.take(meter.take(chunk?).map_err(ApiError::from)));
    let kept = call
        .service
        .blobs
        .receive(
            target_of(call, &object)?,
            Some(&object),
            Shape::File,
            chunks,
        )
        .await?;
    let digests = intake.finish()?;
    object.etag.get_or_insert_with(|| hex(digests.md5));
    object.checksum.clone_from(&digests.checksum);
    acknowledge(call, write_version(call, (object, media_type), kept).await?).map(|()| digests)
}

/// Describes the write of an object, for the blocks that it will take over.
pub(super) fn target_of(
    call: &Call,
    Object { bucket, key, .. }: &Object,
) -> Result<Target, ApiError> {
    Ok(call.service.blobs.target(
        Some(call.service.buckets.id(bucket, key)),
        Some(bucket),
        &write_options(call, condition(call)?),
    )?)
}

/// Writes the version of an object. Pass the inner result to [`acknowledge`].
pub(super) async fn write_version(
    call: &Call,
    (object, media_type): (Object, String),
    kept: Kept,
) -> Result<Result<Written, Error>, ApiError> {
    let options = write_options(call, condition(call)?);
    let is_implicit = call.service.settings.buckets.contains(&object.bucket);
    let bucket = if is_implicit {
        RequiredBucket::CreatedBy(Principal::Admin)
    } else {
        RequiredBucket::Existing
    };
    Ok(call
        .service
        .buckets
        .put(
            Arrived::of_object(kept, media_type, object, call.principal()),
            options,
            bucket,
        )
        .await)
}

/// Puts the result of a write into the response.
pub(super) fn acknowledge(call: &Call, written: Result<Written, Error>) -> Result<(), ApiError> {
    let written = written.map_err(|error| unwritten(call, error))?;
    call.copies.set(Some(written.copies));
    let Some(payload) = &written.payload else {
        return Ok(());
    };
    payload.object().map_or(Ok(()), |object| {
        call.set_written_headers(object, payload.size, written.version.stamp)
    })
}

pub(super) async fn put_object(
    call: &Call,
    input: dto::PutObjectInput,
) -> Answer<dto::PutObjectOutput> {
    let described = described(call, &input.bucket, &input.key).await?;
    let digests = put(
        call,
        described,
        Intake::of_body(call, None).await?,
        chunks(input.body),
    )
    .await?;
    Ok(S3Response::new(with_checksum!(
        digests.checksum.as_ref(),
        PutObjectOutput {
            e_tag: md5_tag(&digests),
            ..Default::default()
        }
    )))
}

/// What a version id means depends on whether the bucket has versioning, so that must be known for
/// certain.
async fn bucket_to_delete_in(
    call: &Call,
    name: &str,
    names_versions: bool,
) -> Result<Bucket, ApiError> {
    if names_versions {
        call.service
            .barriers
            .before_read(call.freshness(), Resource::Bucket(name))
            .await?;
    }
    call.bucket(name).await
}

/// Returns the id of the delete marker that it has added or removed. Succeeds also if there is no
/// such object or version, as in S3.
async fn delete(
    call: &Call,
    bucket: &Bucket,
    key: &str,
    version: Option<&str>,
    expected: Condition,
) -> Result<Option<ObjectVersionId>, ApiError> {
    let buckets = &call.service.buckets;
    let author = call.principal();
    let options = write_options(call, expected);
    call.may(
        Right::Delete,
        Resource::Object(buckets.owner, &bucket.name, key),
    )?;
    let edit = |action| {
        call.service.edit(
            &author,
            (bucket, key),
            (action, call.bypasses_governance()),
            &options,
        )
    };
    let deleted = match (bucket.config.versioning, version_id(key, version)?) {
        (None, None | Some(ObjectVersionId::Null)) => buckets
            .delete(
                &author,
                &bucket.name,
                buckets.id(&bucket.name, key),
                &options,
            )
            .await
            .map(|_| None),
        (None, Some(_)) => return Err(ApiError::no_version()),
        (Some(_), None)
            if let Some(marker) = call.import.get().and_then(|import| import.imported) =>
        {
            edit(Action::ImportMarker(marker))
                .await
                .map(|_| Some(marker.id))
        }
        (Some(_), None) => {
            let id = |stamp| {
                if bucket.config.keeps_versions() {
                    ObjectVersionId::Stamp(stamp)
                } else {
                    ObjectVersionId::Null
                }
            };
            edit(Action::Mark)
                .await
                .map(|written| Some(id(written.version.stamp)))
        }
        (Some(_), Some(id)) => {
            let is_marker = buckets
                .version(&bucket.name, key, id)?
                .is_some_and(|(_, version)| version.content.is_marker());
            match edit(Action::Destroy(id)).await {
                // A marker exists, although it has no payload to compare.
                Err(Error::Precondition(None)) if is_marker => return Err(ApiError::precondition()),
                destroyed => destroyed.map(|_| is_marker.then_some(id)),
            }
        }
    };
    match deleted {
        Err(Error::Precondition(_)) if call.import.get().is_some() => Err(ApiError::precondition()),
        Err(
            Error::UnknownBlob
            | Error::UnknownVersion
            | Error::Deleted(_)
            | Error::Precondition(None),
        ) => Ok(None),
        deleted => Ok(deleted?),
    }
}

pub(super) async fn delete_object(
    call: &Call,
    input: dto::DeleteObjectInput,
) -> Answer<dto::DeleteObjectOutput> {
    let dto::DeleteObjectInput {
        bucket,
        key,
        version_id,
        if_match_size: size,
        if_match_last_modified_time: modified,
        ..
    } = input;
    let bucket = bucket_to_delete_in(call, &bucket, version_id.is_some()).await?;
    let expected = with_size_and_date(condition(call)?, size, modified.as_ref());
    let marker = delete(call, &bucket, &key, version_id.as_deref(), expected).await?;
    let version_id = marker.map(|id| id.to_string()).or(version_id);
    Ok(S3Response::new(dto::DeleteObjectOutput {
        delete_marker: marker.map(|_| true),
        version_id,
        request_charged: None,
    }))
}

pub(super) async fn delete_objects(
    call: &Call,
    input: dto::DeleteObjectsInput,
) -> Answer<dto::DeleteObjectsOutput> {
    let dto::Delete { objects, quiet } = input.delete;
    let bucket = &bucket_to_delete_in(
        call,
        &input.bucket,
        objects.iter().any(|object| object.version_id.is_some()),
    )
    .await?;
    if objects.len() > MAX_DELETES {
        return Err(api_error!(
            MalformedXML,
            "One request may delete at most {MAX_DELETES} keys."
        ));
    }
    let mut outcomes = Vec::with_capacity(objects.len());
    for group in objects.chunks(DELETES_AT_ONCE) {
        let deletes = group.iter().map(
            |dto::ObjectIdentifier {
                 key,
                 version_id,
                 e_tag,
                 size,
                 last_modified_time,
             }| async move {
                let expected = with_size_and_date(
                    condition_of_tag(e_tag.as_ref().map(dto::ETag::value))?,
                    *size,
                    last_modified_time.as_ref(),
                );
                delete(call, bucket, key, version_id.as_deref(), expected).await
            },
        );
        outcomes.extend(join_all(deletes).await);
        // Clients retry a request that fails, but not the keys that fail in a request that
        // succeeds.
        if outcomes
            .iter()
            .any(|outcome| has_status(outcome, StatusCode::GATEWAY_TIMEOUT))
        {
            return Err(Error::Undecided.into());
        }
        if let Some(at) = outcomes
            .iter()
            .position(|outcome| has_status(outcome, StatusCode::SERVICE_UNAVAILABLE))
        {
            let has_deleted = outcomes.iter().any(Result::is_ok);
            return Err(outcomes
                .swap_remove(at)
                .err()
                .filter(|_| !has_deleted)
                .unwrap_or_else(|| Error::Undecided.into()));
        }
    }
    let mut output = dto::DeleteObjectsOutput::default();
    for (
        outcome,
        dto::ObjectIdentifier {
            key, version_id, ..
        },
    ) in outcomes.into_iter().zip(objects)
    {
        let key = Some(key);
        match outcome {
            Ok(_) if quiet == Some(true) => {}
            Ok(marker) => {
                let (delete_marker, delete_marker_version_id) =
                    marker.map(|id| (true, id.to_string())).unzip();
                output
                    .deleted
                    .get_or_insert_default()
                    .push(dto::DeletedObject {
                        key,
                        version_id,
                        delete_marker,
                        delete_marker_version_id,
                    });
            }
            Err(ApiError(error)) => {
                let code = Some(error.code().as_str().to_owned());
                let message = error.message().map(str::to_owned);
                output.errors.get_or_insert_default().push(dto::Error {
                    code,
                    key,
                    message,
                    version_id,
                });
            }
        }
    }
    Ok(S3Response::new(output))
}

fn has_status<T>(outcome: &Result<T, ApiError>, status: StatusCode) -> bool {
    outcome
        .as_ref()
        .is_err_and(|ApiError(error)| error.status_code() == Some(status))
}
