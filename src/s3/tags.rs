//! Implements the tags of objects and buckets.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::edit::Action;
use gossip_cdn_service::buckets::documents::{Document as _, Tags};
use gossip_cdn_service::objects::tags_of;
use s3s::xml::Deserializer;
use s3s::{S3Response, dto};

use super::errors::{ApiError, api_error, missing};
use super::read::find;
use super::versions::version_id;
use super::{Answer, Call};

/// Most tags of an object and of a bucket, and most characters of a key and of a value, as in S3.
const MAX_OF_OBJECT: usize = 10;
const MAX_OF_BUCKET: usize = 50;
const MAX_KEY: usize = 128;
const MAX_VALUE: usize = 256;

/// Validates at most `most` tags.
pub(super) fn tags_in(list: Vec<dto::Tag>, most: usize) -> Result<Tags, ApiError> {
    let count = list.len();
    let tags = BTreeMap::from_iter(list.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())));
    let fits = |text: &str, most| text.chars().count() <= most && !text.contains(char::is_control);
    if count > most {
        Err(api_error!(InvalidTag, "There may be at most {most} tags."))
    } else if tags.len() < count || !tags.iter().all(|(key, value)| !key.is_empty() && fits(key, MAX_KEY) && fits(value, MAX_VALUE)) {
        Err(api_error!(InvalidTag, "A tag has a unique key of 1 to {MAX_KEY} characters, and a value of at most {MAX_VALUE}."))
    } else {
        Ok(Tags(tags))
    }
}

pub(super) fn tag_set(tags: BTreeMap<String, String>) -> Vec<dto::Tag> {
    tags.into_iter().map(|(key, value)| dto::Tag { key: Some(key), value: Some(value) }).collect()
}

/// The entry of an object's system metadata for these tags; `None` if there are none.
pub(super) fn entry(list: Vec<dto::Tag>) -> Result<Option<String>, ApiError> {
    Ok(Some(tags_in(list, MAX_OF_OBJECT)?).filter(|tags| !tags.0.is_empty()).and_then(|tags| serde_json::to_string(&tags).ok()))
}

/// The tags in the body of a CreateBucket request, which `s3s` does not know.
pub(super) fn of_new_bucket(call: &Call) -> Result<Option<Tags>, ApiError> {
    let Some(xml) = call.xml.get() else { return Ok(None) };
    let mut list = Vec::new();
    let parsed = Deserializer::new(xml).named_element("CreateBucketConfiguration", |configuration| {
        configuration.for_each_element(|element, name| match name {
            b"Tags" => element.list_content::<dto::Tag>("Tag").map(|tags| list.extend(tags)),
            _ => element.text(|_| Ok(())),
        })
    });
    parsed.map_err(|_| api_error!(MalformedXML, "A tag has one key and one value."))?;
    Ok(Some(tags_in(list, MAX_OF_BUCKET)?).filter(|tags| !tags.0.is_empty()))
}

async fn set<T: Default>(call: &Call, (bucket, key, version): (&str, &str, Option<&str>), list: Vec<dto::Tag>) -> Answer<T> {
    let action = Action::Annotate { version: version_id(key, version)?, name: Tags::NAME.to_owned(), value: entry(list)? };
    call.annotate(&call.bucket(bucket).await?, key, action).await
}

pub(super) async fn get_object_tagging(call: &Call, input: dto::GetObjectTaggingInput) -> Answer<dto::GetObjectTaggingOutput> {
    let object = find(call, &input.bucket, &input.key, input.version_id.as_deref()).await?.payload.object.unwrap_or_default();
    let version_id = object.written().map(|_| object.version_id().to_string());
    Ok(S3Response::new(dto::GetObjectTaggingOutput { tag_set: tag_set(tags_of(&object).0), version_id }))
}

pub(super) async fn put_object_tagging(call: &Call, input: dto::PutObjectTaggingInput) -> Answer<dto::PutObjectTaggingOutput> {
    set(call, (&input.bucket, &input.key, input.version_id.as_deref()), input.tagging.tag_set).await
}

pub(super) async fn delete_object_tagging(call: &Call, input: dto::DeleteObjectTaggingInput) -> Answer<dto::DeleteObjectTaggingOutput> {
    set(call, (&input.bucket, &input.key, input.version_id.as_deref()), vec![]).await
}

pub(super) async fn get_bucket_tagging(call: &Call, input: dto::GetBucketTaggingInput) -> Answer<dto::GetBucketTaggingOutput> {
    let Tags(tags) = call.bucket(&input.bucket).await?.config.document().ok_or_else(|| missing("NoSuchTagSet", "tags"))?;
    Ok(S3Response::new(dto::GetBucketTaggingOutput { tag_set: tag_set(tags) }))
}

pub(super) async fn put_bucket_tagging(call: &Call, input: dto::PutBucketTaggingInput) -> Answer<dto::PutBucketTaggingOutput> {
    call.store(&input.bucket, Some(tags_in(input.tagging.tag_set, MAX_OF_BUCKET)?).filter(|tags| !tags.0.is_empty())).await
}

pub(super) async fn delete_bucket_tagging(call: &Call, input: dto::DeleteBucketTaggingInput) -> Answer<dto::DeleteBucketTaggingOutput> {
    call.store(&input.bucket, None::<Tags>).await
}
