//! Implements ListObjects, ListObjectsV2, ListObjectVersions and ListMultipartUploads.

pub(crate) mod document;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_store::{KeyQuery, ListedObject};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto;

use self::document::{VersionEntry, VersionList};
use super::errors::{ApiError, api_error};
use super::request::Call;
use super::response::OperationResult;
use super::{exact_timestamp, timestamp};

/// Most entries of a page, as in S3.
const MAX_PAGE: usize = 1000;
/// What `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// What all lists ask for.
struct Listing {
    prefix: String,
    delimiter: String,
    limit: usize,
    is_encoded: bool,
}

/// A page of keys, as it is sent.
struct AnswerPage {
    objects: Vec<dto::Object>,
    folders: Vec<dto::CommonPrefix>,
    /// The last key or folder, not encoded, if more follow.
    next: Option<String>,
}

/// Returns how many entries a page has, if the client asks for at most `requested`.
pub(super) fn page_size(requested: Option<i32>) -> Result<usize, ApiError> {
    let Some(requested) = requested else {
        return Ok(MAX_PAGE);
    };
    match usize::try_from(requested) {
        Ok(size) => Ok(size.min(MAX_PAGE)),
        Err(_) => Err(api_error!(
            InvalidArgument,
            "The page size cannot be negative."
        )),
    }
}

impl Listing {
    async fn of(call: &Call, bucket: &str, most: Option<i32>) -> Result<Self, ApiError> {
        call.bucket(bucket).await?;
        let [prefix, delimiter, encoding] = ["prefix", "delimiter", "encoding-type"]
            .map(|name| call.request.parameter(name).unwrap_or_default().to_owned());
        Ok(Self {
            prefix,
            delimiter,
            limit: page_size(most)?,
            is_encoded: encoding == "url",
        })
    }

    fn query<'a>(&'a self, after: &'a str) -> KeyQuery<'a> {
        KeyQuery {
            prefix: &self.prefix,
            delimiter: &self.delimiter,
            after,
            limit: self.limit,
        }
    }

    fn text(&self, text: &str) -> Option<String> {
        Some(if self.is_encoded {
            utf8_percent_encode(text, ESCAPED).collect()
        } else {
            text.to_owned()
        })
    }

    fn delimiter(&self) -> Option<String> {
        self.text(&self.delimiter)
            .filter(|delimiter| !delimiter.is_empty())
    }

    fn object(&self, object: ListedObject, owner: Option<dto::Owner>) -> dto::Object {
        dto::Object {
            key: self.text(&object.key),
            e_tag: Some(tag(object.tag, &object.hash)),
            // MinIO lists milliseconds, and a client that compares them must not see a change.
            last_modified: if object.is_imported {
                exact_timestamp(object.date.time)
            } else {
                timestamp(object.date.time)
            },
            size: object.size.try_into().ok(),
            owner,
            storage_class: Some(dto::ObjectStorageClass::from_static("STANDARD")),
            ..Default::default()
        }
    }

    fn version(&self, version: ListedObject, is_latest: bool, owner: dto::Owner) -> VersionEntry {
        let mut fields = dto::ObjectVersion {
            key: self.text(&version.key),
            version_id: Some(version.id.to_string()),
            is_latest: Some(is_latest),
            // mc sorts and rewinds versions by their dates, and rclone names them so. Whole seconds
            // would be ambiguous.
            last_modified: exact_timestamp(version.date.time),
            owner: Some(owner),
            ..Default::default()
        };
        if !version.is_marker {
            fields.e_tag = Some(tag(version.tag, &version.hash));
            fields.size = version.size.try_into().ok();
            fields.storage_class = Some(dto::ObjectVersionStorageClass::from_static("STANDARD"));
        }
        VersionEntry {
            is_marker: version.is_marker,
            fields,
        }
    }

    fn folders(&self, folders: &[String]) -> Vec<dto::CommonPrefix> {
        folders
            .iter()
            .map(|folder| dto::CommonPrefix {
                prefix: self.text(folder),
            })
            .collect()
    }

    async fn page(
        &self,
        call: &Call,
        bucket: &str,
        after: &str,
        has_owners: bool,
    ) -> Result<AnswerPage, ApiError> {
        let page = call
            .service
            .buckets
            .keys(&call.freshness, bucket, self.query(after))
            .await?;
        let owner = has_owners.then(|| call.owner());
        let folders = self.folders(&page.folders);
        let listed = |object| self.object(object, owner.clone());
        Ok(AnswerPage {
            objects: page.objects.into_iter().map(listed).collect(),
            folders,
            next: page.next,
        })
    }
}

pub(super) async fn list_objects(
    call: &Call,
    input: dto::ListObjectsInput,
) -> OperationResult<dto::ListObjectsOutput> {
    let dto::ListObjectsInput {
        bucket,
        encoding_type,
        marker,
        max_keys,
        ..
    } = input;
    let listing = Listing::of(call, &bucket, max_keys).await?;
    let after = marker.unwrap_or_default();
    let page = listing.page(call, &bucket, &after, true).await?;
    let list = dto::ListObjectsOutput {
        name: Some(bucket),
        marker: listing.text(&after),
        max_keys: listing.limit.try_into().ok(),
        is_truncated: Some(page.next.is_some()),
        next_marker: page.next.and_then(|next| listing.text(&next)),
        contents: Some(page.objects),
        common_prefixes: Some(page.folders),
        delimiter: listing.delimiter(),
        encoding_type,
        // boto3 decodes every name of this form of the list except this one.
        prefix: Some(listing.prefix),
        request_charged: None,
    };
    document::response("ListBucketResult", &list)
}

pub(super) async fn list_objects_v2(
    call: &Call,
    input: dto::ListObjectsV2Input,
) -> OperationResult<dto::ListObjectsV2Output> {
    let dto::ListObjectsV2Input {
        bucket,
        continuation_token,
        encoding_type,
        fetch_owner,
        max_keys,
        start_after,
        ..
    } = input;
    let listing = Listing::of(call, &bucket, max_keys).await?;
    let cursor = URL_SAFE_NO_PAD
        .decode(continuation_token.as_deref().unwrap_or_default())
        .ok()
        .and_then(|key| String::from_utf8(key).ok());
    let cursor = cursor
        .ok_or_else(|| api_error!(InvalidArgument, "The continuation token is not valid."))?;
    let page = listing
        .page(
            call,
            &bucket,
            start_after.as_deref().unwrap_or_default().max(&cursor),
            fetch_owner == Some(true),
        )
        .await?;
    let list = dto::ListObjectsV2Output {
        name: Some(bucket),
        prefix: listing.text(&listing.prefix),
        max_keys: listing.limit.try_into().ok(),
        key_count: (page.objects.len() + page.folders.len()).try_into().ok(),
        continuation_token,
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(|next| URL_SAFE_NO_PAD.encode(next)),
        contents: Some(page.objects),
        common_prefixes: Some(page.folders),
        delimiter: listing.delimiter(),
        encoding_type,
        start_after: start_after.and_then(|key| listing.text(&key)),
        request_charged: None,
    };
    document::response("ListBucketResult", &list)
}

pub(super) async fn list_object_versions(
    call: &Call,
    input: dto::ListObjectVersionsInput,
) -> OperationResult<dto::ListObjectVersionsOutput> {
    let dto::ListObjectVersionsInput {
        bucket,
        encoding_type,
        key_marker,
        max_keys,
        version_id_marker,
        ..
    } = input;
    let listing = Listing::of(call, &bucket, max_keys).await?;
    let after = key_marker.unwrap_or_default();
    let service = &call.service;
    service.authorize_private(
        &call.principal,
        Right::List,
        Resource::Listing(service.buckets.owner, &bucket, &listing.prefix),
    )?;
    let after_id = version_id_marker
        .as_deref()
        .filter(|id| !id.is_empty())
        .map(|id| id.parse().ok().filter(|_| !after.is_empty()));
    let after_id = after_id.map(|id| {
        id.ok_or_else(|| {
            api_error!(
                InvalidArgument,
                "The version id marker is not valid, or has no key marker."
            )
        })
    });
    let page = service
        .buckets
        .versions(
            &call.freshness,
            &bucket,
            listing.query(&after),
            after_id.transpose()?,
        )
        .await?;
    let entries = page
        .versions
        .into_iter()
        .map(|(version, is_latest)| listing.version(version, is_latest, call.owner()))
        .collect();
    let page = dto::ListObjectVersionsOutput {
        name: Some(bucket),
        prefix: listing.text(&listing.prefix),
        key_marker: listing.text(&after),
        version_id_marker: Some(version_id_marker.unwrap_or_default()),
        max_keys: listing.limit.try_into().ok(),
        is_truncated: Some(page.next.is_some()),
        next_version_id_marker: page
            .next
            .as_ref()
            .and_then(|(_, id)| Some((*id)?.to_string())),
        next_key_marker: page.next.and_then(|(key, _)| listing.text(&key)),
        common_prefixes: Some(listing.folders(&page.folders)),
        delimiter: listing.delimiter(),
        encoding_type,
        ..Default::default()
    };
    document::response("ListVersionsResult", &VersionList { page, entries })
}

pub(super) async fn list_multipart_uploads(
    call: &Call,
    input: dto::ListMultipartUploadsInput,
) -> OperationResult<dto::ListMultipartUploadsOutput> {
    let dto::ListMultipartUploadsInput {
        bucket,
        encoding_type,
        key_marker,
        max_uploads,
        upload_id_marker,
        ..
    } = input;
    let listing = Listing::of(call, &bucket, max_uploads).await?;
    let after = key_marker.unwrap_or_default();
    // Rights on objects alone, as MinIO's `writeonly` has, must not show what others upload.
    if call
        .principal
        .issued_key()
        .is_some_and(|key| !key.scope.allows_making(&bucket))
    {
        call.service.authorize_private(
            &call.principal,
            Right::List,
            Resource::Listing(call.service.buckets.owner, &bucket, &listing.prefix),
        )?;
    }
    let uploads = call
        .service
        .multipart
        .list(&call.principal, &call.freshness, &bucket, &listing.prefix)
        .await?;
    let uploads = Vec::from_iter(uploads.into_iter().map(|(upload, begun)| {
        (
            upload.object.key,
            upload.id.to_string(),
            begun.min(call.service.now()),
        )
    }));
    // A folder is an entry without an id.
    let entries = uploads
        .iter()
        .map(|(key, id, begun)| match listing.query("").folder_of(key) {
            Some(folder) => ((folder, None), begun),
            None => ((key.as_str(), Some(id)), begun),
        });
    let after_id = upload_id_marker.as_ref().filter(|id| !id.is_empty());
    let is_later = |(key, id): (&str, Option<&String>)| {
        key > after.as_str() || key == after && after_id.is_some() && id > after_id
    };
    let entries: BTreeMap<_, _> = entries.filter(|(place, _)| is_later(*place)).collect();
    let mut output = dto::ListMultipartUploadsOutput {
        bucket: Some(bucket),
        prefix: listing.text(&listing.prefix),
        key_marker: listing.text(&after),
        upload_id_marker,
        max_uploads: listing.limit.try_into().ok(),
        is_truncated: Some(listing.limit > 0 && entries.len() > listing.limit),
        delimiter: listing.delimiter(),
        encoding_type,
        ..Default::default()
    };
    for ((key, id), begun) in entries.into_iter().take(listing.limit) {
        let key = listing.text(key);
        let upload_id = id.cloned();
        let initiated = timestamp(*begun);
        let owner = Some(call.owner());
        (output.next_key_marker, output.next_upload_id_marker) = (key.clone(), upload_id.clone());
        if upload_id.is_some() {
            output
                .uploads
                .get_or_insert_default()
                .push(dto::MultipartUpload {
                    key,
                    upload_id,
                    initiated,
                    owner,
                    ..Default::default()
                });
        } else {
            output
                .common_prefixes
                .get_or_insert_default()
                .push(dto::CommonPrefix { prefix: key });
        }
    }
    document::response("ListMultipartUploadsResult", &output)
}

/// The entity tag of an object. One that no S3 client wrote has the tag of the plain API, whose
/// hyphen tells clients that it is no MD5.
fn tag(noted: Option<String>, hash: &ContentHash) -> dto::ETag {
    dto::ETag::Strong(noted.unwrap_or_else(|| {
        gossip_cdn_schema::headers::entity_tag(hash)
            .trim_matches('"')
            .to_owned()
    }))
}
