//! Implements the tags of objects and buckets.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::Tags;
use gossip_cdn_protocol::model::object::edit::Annotation;
use s3s::xml::Deserializer;
use s3s::{S3Response, dto};

use super::errors::{ApiError, api_error};
use super::read::{find_object, parse_version_id};
use super::request::{Call, Request};
use super::response::OperationResult;

/// Most tags of an object and of a bucket, and most characters of a key and of a value, as in S3.
const MAX_OF_OBJECT: usize = 10;
const MAX_OF_BUCKET: usize = 50;
const MAX_KEY: usize = 128;
const MAX_VALUE: usize = 256;

/// Validates at most `most` tags.
pub(super) fn tags_in(list: Vec<dto::Tag>, most: usize) -> Result<Tags, ApiError> {
    let count = list.len();
    let tags = BTreeMap::from_iter(
        list.into_iter()
            .map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())),
    );
    let fits = |text: &str, most| text.chars().count() <= most && !text.contains(char::is_control);
    if count > most {
        Err(api_error!(InvalidTag, "There may be at most {most} tags."))
    } else if tags.len() < count
        || !tags
            .iter()
            .all(|(key, value)| !key.is_empty() && fits(key, MAX_KEY) && fits(value, MAX_VALUE))
    {
        Err(api_error!(
            InvalidTag,
            "A tag has a unique key of 1 to {MAX_KEY} characters, and a value of at most \
             {MAX_VALUE}."
        ))
    } else {
        Ok(Tags(tags))
    }
}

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
    tags_in(tag_set(pairs), MAX_OF_OBJECT)
}

/// The tags in the body of a CreateBucket request, which `s3s` does not know.
pub(super) fn of_new_bucket(call: &Call) -> Result<Option<Tags>, ApiError> {
    let Some(xml) = &call.xml else {
        return Ok(None);
    };
    let mut list = Vec::new();
    let parsed =
        Deserializer::new(xml).named_element("CreateBucketConfiguration", |configuration| {
            configuration.for_each_element(|element, name| match name {
                b"Tags" => element
                    .list_content::<dto::Tag>("Tag")
                    .map(|tags| list.extend(tags)),
                _ => element.text(|_| Ok(())),
            })
        });
    parsed.map_err(|_| api_error!(MalformedXML, "A tag has one key and one value."))?;
    Ok(Some(tags_in(list, MAX_OF_BUCKET)?).filter(|tags| !tags.0.is_empty()))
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
    let tags = tags_in(list, MAX_OF_OBJECT)?;
    let bucket = call.bucket(bucket).await?;
    call.annotate(&bucket, key, version, Annotation::Tags(tags))
        .await
}

pub(super) async fn get_object_tagging(
    call: &Call,
    input: dto::GetObjectTaggingInput,
) -> OperationResult<dto::GetObjectTaggingOutput> {
    let object = find_object(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let version_id = object.written.map(|_| object.version_id().to_string());
    Ok(S3Response::new(dto::GetObjectTaggingOutput {
        tag_set: tag_set(object.tags.0),
        version_id,
    }))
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
    let tags = tags_in(input.tagging.tag_set, MAX_OF_BUCKET)?;
    call.store(&input.bucket, "tags", tags, |config| &mut config.tags)
        .await
}

pub(super) async fn delete_bucket_tagging(
    call: &Call,
    input: dto::DeleteBucketTaggingInput,
) -> OperationResult<dto::DeleteBucketTaggingOutput> {
    call.store(&input.bucket, "tags", Tags::default(), |config| {
        &mut config.tags
    })
    .await
}
