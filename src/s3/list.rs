//! Implements ListObjects, ListObjectsV2, ListObjectVersions and ListMultipartUploads.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::{ContentHash, WallTime};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_store::{KeyQuery, ListedObject};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto;

use super::errors::{ApiError, api_error};
use super::request::Call;
use super::response::OperationResult;
use super::response::document::{self, VersionEntry, VersionList};
use super::xml::is_forbidden_in_xml;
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

/// The parameters that all lists of a bucket have.
struct Listing {
    prefix: String,
    delimiter: String,
    /// Most entries of the page.
    limit: usize,
    /// Whether the client wants the keys percent-encoded, with `encoding-type=url`.
    is_encoded: bool,
}

/// A page of keys in the types of `s3s`.
struct ObjectPage {
    objects: Vec<dto::Object>,
    folders: Vec<dto::CommonPrefix>,
    /// The last key or folder, not encoded, if more follow.
    next: Option<String>,
}

/// The place of an entry in the list of multipart uploads, which is sorted by key and then by id.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UploadPosition {
    /// The key of an upload, or a folder.
    key: String,
    /// `None` for a folder.
    upload_id: Option<String>,
}

impl UploadPosition {
    /// Returns whether the entry follows the markers with which a client continues a list. Without
    /// an id marker, all uploads of the marked key are skipped.
    fn is_after(&self, key_marker: &str, id_marker: &str) -> bool {
        if self.key != key_marker {
            return self.key.as_str() > key_marker;
        }
        match &self.upload_id {
            Some(id) if !id_marker.is_empty() => id.as_str() > id_marker,
            Some(_) | None => false,
        }
    }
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
    /// Reads the parameters of a list. Fails if the bucket does not exist.
    async fn new(call: &Call, bucket: &str, max_entries: Option<i32>) -> Result<Self, ApiError> {
        call.bucket(bucket).await?;
        let request = &call.request;
        Ok(Self {
            prefix: request.parameter("prefix").unwrap_or_default().to_owned(),
            delimiter: request
                .parameter("delimiter")
                .unwrap_or_default()
                .to_owned(),
            limit: page_size(max_entries)?,
            is_encoded: request.parameter("encoding-type") == Some("url"),
        })
    }

    /// Returns the store's query for the page that follows the key `after`.
    fn query<'a>(&'a self, after: &'a str) -> KeyQuery<'a> {
        KeyQuery {
            prefix: &self.prefix,
            delimiter: &self.delimiter,
            after,
            limit: self.limit,
        }
    }

    /// Encodes a key, or a part of a key, as the client has asked.
    fn encode(&self, key: &str) -> String {
        if self.is_encoded {
            utf8_percent_encode(key, ESCAPED).collect()
        } else {
            // Only a marker that the client has sent can have such a character.
            key.replace(is_forbidden_in_xml, "\u{fffd}")
        }
    }

    /// Returns the delimiter as the response repeats it, or `None` if there is none.
    fn encoded_delimiter(&self) -> Option<String> {
        if self.delimiter.is_empty() {
            return None;
        }
        Some(self.encode(&self.delimiter))
    }

    /// Converts an object into an entry of ListObjects or ListObjectsV2.
    fn object_entry(&self, object: ListedObject, owner: Option<dto::Owner>) -> dto::Object {
        // MinIO lists milliseconds, and a client that compares them must not see a change.
        let last_modified = if object.is_imported {
            exact_timestamp(object.date.time)
        } else {
            timestamp(object.date.time)
        };
        dto::Object {
            key: Some(self.encode(&object.key)),
            e_tag: Some(listed_etag(object.tag, &object.hash)),
            last_modified,
            size: object.size.try_into().ok(),
            owner,
            storage_class: Some(dto::ObjectStorageClass::from_static("STANDARD")),
            ..Default::default()
        }
    }

    /// Converts a version or a delete marker into an entry of ListObjectVersions.
    fn version_entry(
        &self,
        version: ListedObject,
        is_latest: bool,
        owner: dto::Owner,
    ) -> VersionEntry {
        let mut fields = dto::ObjectVersion {
            key: Some(self.encode(&version.key)),
            version_id: Some(version.id.to_string()),
            is_latest: Some(is_latest),
            // mc sorts and rewinds versions by their dates, and rclone names them so. Whole seconds
            // would be ambiguous.
            last_modified: exact_timestamp(version.date.time),
            owner: Some(owner),
            ..Default::default()
        };
        if !version.is_marker {
            fields.e_tag = Some(listed_etag(version.tag, &version.hash));
            fields.size = version.size.try_into().ok();
            fields.storage_class = Some(dto::ObjectVersionStorageClass::from_static("STANDARD"));
        }
        VersionEntry {
            is_marker: version.is_marker,
            fields,
        }
    }

    /// Converts folders into the entries that S3 calls common prefixes.
    fn folder_entries(&self, folders: &[String]) -> Vec<dto::CommonPrefix> {
        folders
            .iter()
            .map(|folder| dto::CommonPrefix {
                prefix: Some(self.encode(folder)),
            })
            .collect()
    }

    /// Reads the page of objects and folders that follows the key `after`. Each object gets that
    /// `owner`.
    async fn read_page(
        &self,
        call: &Call,
        bucket: &str,
        after: &str,
        owner: Option<dto::Owner>,
    ) -> Result<ObjectPage, ApiError> {
        let buckets = &call.service.buckets;
        let page = buckets
            .keys(&call.freshness, bucket, self.query(after))
            .await?;

        let objects = page
            .objects
            .into_iter()
            .map(|object| self.object_entry(object, owner.clone()));
        Ok(ObjectPage {
            objects: objects.collect(),
            folders: self.folder_entries(&page.folders),
            next: page.next,
        })
    }

    /// Returns the place of an upload in the list. An upload inside a folder is listed as that
    /// folder.
    fn position_of(&self, upload: Upload) -> UploadPosition {
        match self.query("").folder_of(&upload.object.key) {
            Some(folder) => UploadPosition {
                key: folder.to_owned(),
                upload_id: None,
            },
            None => UploadPosition {
                key: upload.object.key,
                upload_id: Some(upload.id.to_string()),
            },
        }
    }
}

pub(super) async fn list_objects(
    call: &Call,
    input: dto::ListObjectsInput,
) -> OperationResult<dto::ListObjectsOutput> {
    let listing = Listing::new(call, &input.bucket, input.max_keys).await?;
    let after = input.marker.unwrap_or_default();
    let page = listing
        .read_page(call, &input.bucket, &after, Some(call.owner()))
        .await?;

    let list = dto::ListObjectsOutput {
        name: Some(input.bucket),
        marker: Some(listing.encode(&after)),
        max_keys: listing.limit.try_into().ok(),
        is_truncated: Some(page.next.is_some()),
        next_marker: page.next.map(|next| listing.encode(&next)),
        contents: Some(page.objects),
        common_prefixes: Some(page.folders),
        delimiter: listing.encoded_delimiter(),
        encoding_type: input.encoding_type,
        // The prefix is not encoded, because boto3 decodes every other field of this list, but not
        // this one.
        prefix: Some(listing.prefix),
        request_charged: None,
    };
    document::response("ListBucketResult", &list)
}

pub(super) async fn list_objects_v2(
    call: &Call,
    input: dto::ListObjectsV2Input,
) -> OperationResult<dto::ListObjectsV2Output> {
    let listing = Listing::new(call, &input.bucket, input.max_keys).await?;
    let token = input.continuation_token.as_deref().unwrap_or_default();
    let Some(last_key) = key_in_token(token) else {
        return Err(api_error!(
            InvalidArgument,
            "The continuation token is not valid."
        ));
    };
    // The page follows both `start-after` and the previous page.
    let start_after = input.start_after.as_deref().unwrap_or_default();
    let after = start_after.max(&last_key);
    let owner = (input.fetch_owner == Some(true)).then(|| call.owner());
    let page = listing.read_page(call, &input.bucket, after, owner).await?;

    let list = dto::ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(listing.encode(&listing.prefix)),
        max_keys: listing.limit.try_into().ok(),
        key_count: (page.objects.len() + page.folders.len()).try_into().ok(),
        continuation_token: input.continuation_token,
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(|next| URL_SAFE_NO_PAD.encode(next)),
        contents: Some(page.objects),
        common_prefixes: Some(page.folders),
        delimiter: listing.encoded_delimiter(),
        encoding_type: input.encoding_type,
        start_after: input.start_after.map(|key| listing.encode(&key)),
        request_charged: None,
    };
    document::response("ListBucketResult", &list)
}

/// Decodes a continuation token, which is the last key of the previous page in base64. Returns
/// `None` if it is malformed.
fn key_in_token(token: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok()
}

pub(super) async fn list_object_versions(
    call: &Call,
    input: dto::ListObjectVersionsInput,
) -> OperationResult<dto::ListObjectVersionsOutput> {
    let listing = Listing::new(call, &input.bucket, input.max_keys).await?;
    let key_marker = input.key_marker.unwrap_or_default();
    let id_marker = input.version_id_marker.unwrap_or_default();
    let after_id = parse_version_id_marker(&key_marker, &id_marker)?;

    let query = listing.query(&key_marker);
    let buckets = &call.service.buckets;
    let page = buckets
        .versions(&call.freshness, &input.bucket, query, after_id)
        .await?;

    let mut output = dto::ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: Some(listing.encode(&listing.prefix)),
        key_marker: Some(listing.encode(&key_marker)),
        version_id_marker: Some(id_marker),
        max_keys: listing.limit.try_into().ok(),
        is_truncated: Some(page.next.is_some()),
        common_prefixes: Some(listing.folder_entries(&page.folders)),
        delimiter: listing.encoded_delimiter(),
        encoding_type: input.encoding_type,
        ..Default::default()
    };
    if let Some((last_key, last_id)) = page.next {
        output.next_key_marker = Some(listing.encode(&last_key));
        output.next_version_id_marker = last_id.map(|id| id.to_string());
    }
    let entries = page
        .versions
        .into_iter()
        .map(|(version, is_latest)| listing.version_entry(version, is_latest, call.owner()))
        .collect();
    document::response(
        "ListVersionsResult",
        &VersionList {
            page: output,
            entries,
        },
    )
}

/// Parses the version id after which a list continues. Returns `None` if the marker is empty.
fn parse_version_id_marker(
    key_marker: &str,
    id_marker: &str,
) -> Result<Option<ObjectVersionId>, ApiError> {
    if id_marker.is_empty() {
        return Ok(None);
    }
    match id_marker.parse() {
        Ok(id) if !key_marker.is_empty() => Ok(Some(id)),
        Ok(_) | Err(_) => Err(api_error!(
            InvalidArgument,
            "The version id marker is not valid, or has no key marker."
        )),
    }
}

pub(super) async fn list_multipart_uploads(
    call: &Call,
    input: dto::ListMultipartUploadsInput,
) -> OperationResult<dto::ListMultipartUploadsOutput> {
    let listing = Listing::new(call, &input.bucket, input.max_uploads).await?;
    let uploads = call
        .service
        .multipart
        .list(
            &call.principal,
            &call.freshness,
            &input.bucket,
            &listing.prefix,
        )
        .await?;

    // The map sorts the entries, and merges the uploads of a folder into one.
    let key_marker = input.key_marker.unwrap_or_default();
    let id_marker = input.upload_id_marker.as_deref().unwrap_or_default();
    let mut entries = BTreeMap::new();
    for (upload, initiated) in uploads {
        let position = listing.position_of(upload);
        if position.is_after(&key_marker, id_marker) {
            entries.insert(position, initiated.min(call.service.now()));
        }
    }

    let mut output = dto::ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: Some(listing.encode(&listing.prefix)),
        key_marker: Some(listing.encode(&key_marker)),
        upload_id_marker: Some(id_marker.to_owned()),
        max_uploads: listing.limit.try_into().ok(),
        is_truncated: Some(listing.limit > 0 && entries.len() > listing.limit),
        delimiter: listing.encoded_delimiter(),
        encoding_type: input.encoding_type,
        ..Default::default()
    };
    for (position, initiated) in entries.into_iter().take(listing.limit) {
        push_upload_entry(call, &listing, position, initiated, &mut output);
    }
    document::response("ListMultipartUploadsResult", &output)
}

/// Appends an upload or a folder to a page of ListMultipartUploads, and makes it the entry after
/// which the next page begins.
fn push_upload_entry(
    call: &Call,
    listing: &Listing,
    position: UploadPosition,
    initiated: WallTime,
    page: &mut dto::ListMultipartUploadsOutput,
) {
    let key = Some(listing.encode(&position.key));
    page.next_key_marker.clone_from(&key);
    page.next_upload_id_marker.clone_from(&position.upload_id);

    if position.upload_id.is_some() {
        let upload = dto::MultipartUpload {
            key,
            upload_id: position.upload_id,
            initiated: timestamp(initiated),
            initiator: Some(call.initiator()),
            owner: Some(call.owner()),
            storage_class: Some(dto::StorageClass::from_static("STANDARD")),
            ..Default::default()
        };
        page.uploads.get_or_insert_default().push(upload);
    } else {
        let folder = dto::CommonPrefix { prefix: key };
        page.common_prefixes.get_or_insert_default().push(folder);
    }
}

/// Returns the entity tag of a listed object. An object that no S3 client wrote has no stored tag.
/// It gets that of the native API, whose hyphen shows clients that it is not an MD5.
fn listed_etag(stored: Option<String>, hash: &ContentHash) -> dto::ETag {
    let etag = stored.unwrap_or_else(|| entity_tag(hash).trim_matches('"').to_owned());
    dto::ETag::Strong(etag)
}
