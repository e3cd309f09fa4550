//! Implements the tags of objects and buckets.

use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::Tags;
use gossip_cdn_protocol::model::object::edit::Annotation;
use http1::HeaderMap;
use s3s::{S3Response, dto};

use super::errors::{ApiError, api_error};
use super::read::{find_object, parse_version_id};
use super::request::{Call, Request};
use super::response::OperationResult;
use super::versions::set_version_id;

/// Converts a list of tags. Fails as [`Tags::checked`] does.
pub(super) fn validate_tags(list: Vec<dto::Tag>, max_count: usize) -> Result<Tags, ApiError> {
    Tags::checked(list.into_iter().map(key_and_value), max_count)
        .map_err(|reason| api_error!(InvalidTag, "{reason}"))
}

/// Converts keys and values into the tags of `s3s`.
pub(super) fn tag_set(tags: impl IntoIterator<Item = (String, String)>) -> Vec<dto::Tag> {
    tags.into_iter()
        .map(|(key, value)| dto::Tag {
            key: Some(key),
            value: Some(value),
        })
        .collect()
}

/// Returns the key and the value of a tag. Each is empty if it is absent.
pub(super) fn key_and_value(tag: dto::Tag) -> (String, String) {
    (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())
}

/// Returns the validated tags in the `x-amz-tagging` header of an upload.
pub(super) fn of_new_object(request: &Request) -> Result<Tags, ApiError> {
    let header = request.header_or_query("x-amz-tagging").unwrap_or_default();
    let pairs = form_urlencoded::parse(header.as_bytes()).into_owned();
    validate_tags(tag_set(pairs), Tags::MAX_OF_OBJECT)
}

/// Returns the validated tags in the body of a CreateBucket request, or `None` if it has none.
pub(super) fn of_new_bucket(
    configuration: Option<dto::CreateBucketConfiguration>,
) -> Result<Option<Tags>, ApiError> {
    let list = configuration.unwrap_or_default().tags.unwrap_or_default();
    if list.is_empty() {
        return Ok(None);
    }
    validate_tags(list, Tags::MAX_OF_BUCKET).map(Some)
}

/// Replaces the tags of the version with that id, or of the current version if there is no id.
async fn set_object_tags<T: Default>(
    call: &Call,
    bucket: &str,
    key: &str,
    version_id: Option<&str>,
    list: Vec<dto::Tag>,
) -> OperationResult<T> {
    let version = parse_version_id(key, version_id)?;
    let tags = validate_tags(list, Tags::MAX_OF_OBJECT)?;
    let bucket = call.bucket(bucket).await?;
    call.annotate(&bucket, key, version, Annotation::Tags(tags))
        .await
}

pub(super) async fn get_object_tagging(
    call: &Call,
    input: dto::GetObjectTaggingInput,
) -> OperationResult<dto::GetObjectTaggingOutput> {
    let object = find_object(
        call,
        policy::Action::GetObjectTagging,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
    )
    .await?;
    let mut headers = HeaderMap::new();
    let config = call.local_config(&input.bucket)?;
    set_version_id(&mut headers, &config, object.version_id());
    let output = dto::GetObjectTaggingOutput {
        tag_set: tag_set(object.tags.0),
        // `s3s` would only turn this into the header that `set_version_id` has set above.
        version_id: None,
    };
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn put_object_tagging(
    call: &Call,
    input: dto::PutObjectTaggingInput,
) -> OperationResult<dto::PutObjectTaggingOutput> {
    let version_id = input.version_id.as_deref();
    set_object_tags(
        call,
        &input.bucket,
        &input.key,
        version_id,
        input.tagging.tag_set,
    )
    .await
}

pub(super) async fn delete_object_tagging(
    call: &Call,
    input: dto::DeleteObjectTaggingInput,
) -> OperationResult<dto::DeleteObjectTaggingOutput> {
    let version_id = input.version_id.as_deref();
    set_object_tags(call, &input.bucket, &input.key, version_id, vec![]).await
}

pub(super) async fn get_bucket_tagging(
    call: &Call,
    input: dto::GetBucketTaggingInput,
) -> OperationResult<dto::GetBucketTaggingOutput> {
    let Tags(tags) = call.bucket(&input.bucket).await?.config.tags;
    if tags.is_empty() {
        return Err(ApiError::no_setting("NoSuchTagSet", "tags"));
    }
    Ok(S3Response::new(dto::GetBucketTaggingOutput {
        tag_set: tag_set(tags),
    }))
}

pub(super) async fn put_bucket_tagging(
    call: &Call,
    input: dto::PutBucketTaggingInput,
) -> OperationResult<dto::PutBucketTaggingOutput> {
    let tags = validate_tags(input.tagging.tag_set, Tags::MAX_OF_BUCKET)?;
    call.replace_setting(&input.bucket, "tags", tags, |config| &mut config.tags)
        .await
}

pub(super) async fn delete_bucket_tagging(
    call: &Call,
    input: dto::DeleteBucketTaggingInput,
) -> OperationResult<dto::DeleteBucketTaggingOutput> {
    call.replace_setting(&input.bucket, "tags", Tags::default(), |config| {
        &mut config.tags
    })
    .await
}
