//! Implements the tags of objects and buckets.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::Tags;
use gossip_cdn_protocol::model::object::edit::{Action, Annotation};
use s3s::xml::Deserializer;
use s3s::{S3Response, dto};

use super::errors::{ApiError, api_error, missing};
use super::read::{find_object, version_id};
use super::{Answer, Call};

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

/// Validates the tags of an object.
pub(super) fn object_tags(list: Vec<dto::Tag>) -> Result<Tags, ApiError> {
    tags_in(list, MAX_OF_OBJECT)
}

/// The tags in the body of a CreateBucket request, which `s3s` does not know.
pub(super) fn of_new_bucket(call: &Call) -> Result<Option<Tags>, ApiError> {
    let Some(xml) = call.xml.get() else {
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

async fn set<T: Default>(
    call: &Call,
    (bucket, key, version): (&str, &str, Option<&str>),
    list: Vec<dto::Tag>,
) -> Answer<T> {
    let action = Action::Annotate {
        version: version_id(key, version)?,
        annotation: Annotation::Tags(object_tags(list)?),
    };
    call.annotate(&call.bucket(bucket).await?, key, action)
        .await
}

pub(super) async fn get_object_tagging(
    call: &Call,
    input: dto::GetObjectTaggingInput,
) -> Answer<dto::GetObjectTaggingOutput> {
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
) -> Answer<dto::PutObjectTaggingOutput> {
    set(
        call,
        (&input.bucket, &input.key, input.version_id.as_deref()),
        input.tagging.tag_set,
    )
    .await
}

pub(super) async fn delete_object_tagging(
    call: &Call,
    input: dto::DeleteObjectTaggingInput,
) -> Answer<dto::DeleteObjectTaggingOutput> {
    set(
        call,
        (&input.bucket, &input.key, input.version_id.as_deref()),
        vec![],
    )
    .await
}

pub(super) async fn get_bucket_tagging(
    call: &Call,
    input: dto::GetBucketTaggingInput,
) -> Answer<dto::GetBucketTaggingOutput> {
    let Tags(tags) = call.bucket(&input.bucket).await?.config.tags;
    if tags.is_empty() {
        return Err(missing("NoSuchTagSet", "tags"));
    }
    Ok(S3Response::new(dto::GetBucketTaggingOutput {
        tag_set: tag_set(tags),
    }))
}

pub(super) async fn put_bucket_tagging(
    call: &Call,
    input: dto::PutBucketTaggingInput,
) -> Answer<dto::PutBucketTaggingOutput> {
    let tags = tags_in(input.tagging.tag_set, MAX_OF_BUCKET)?;
    call.store(&input.bucket, "tags", tags, |config| &mut config.tags)
        .await
}

pub(super) async fn delete_bucket_tagging(
    call: &Call,
    input: dto::DeleteBucketTaggingInput,
) -> Answer<dto::DeleteBucketTaggingOutput> {
    call.store(&input.bucket, "tags", Tags::default(), |config| {
        &mut config.tags
    })
    .await
}
