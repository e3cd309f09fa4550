//! What a version says: a blob, an object, a delete marker, the settings of a bucket, an unfinished
//! upload or a part of one, a system record, or a delete (proposal 0054).
//!
//! 1. Every property is a typed field. Content with an unknown field, or with a value of the wrong
//!    type, does not parse at all. So a lock or a policy is never taken for absent because it
//!    cannot be read.
//! 2. Only blobs, objects and parts have bytes. Content without a [`Payload`] is not necessarily
//!    deleted: ask [`Content::is_tombstone`] for that.
//! 3. Content that has a bucket and a key belongs to exactly one GUID ([`Content::fits`]).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{MAX_SIZE, MAX_TEXT, Malformed};
use crate::blocks::upload::{Upload, UploadPart};
use crate::blocks::{Block, BlockList, Extent};
use crate::bucket::BucketSettings;
use crate::encryption::PayloadEncryption;
use crate::ids::{BlobId, ContentHash, Sha256Digest};
use crate::is_default;
use crate::object::archive::DeleteMarker;
use crate::object::upload_id::UploadId;
use crate::object::version_id::ObjectVersionId;
use crate::object::{Object, ObjectError, check_place};
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::time::WallTime;

/// The content that a version gives its GUID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// Deleted.
    Tombstone,
    /// A blob, an object or a part, with its bytes.
    Payload(Payload),
    /// A delete among the versions of a key.
    DeleteMarker(Arc<DeleteMarker>),
    /// A bucket.
    Bucket(Arc<BucketSettings>),
    /// An unfinished multipart upload.
    Upload(Arc<Upload>),
    /// What the nodes keep for themselves.
    System(Arc<SystemRecord>),
}

/// The description of a blob or an object: what its uploader said, and what the node measured.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Payload {
    /// BLAKE3 of the bytes. A file of several blocks that has no SHA-256 has a hash of their plain
    /// hashes instead.
    pub hash: ContentHash,
    /// SHA-256 of the bytes. Only uploads through the HTTP API have one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sha256: Option<Sha256Digest>,
    /// Length in bytes.
    pub size: u64,
    /// The blocks, unless it is one plain block. See [`Self::blocks`].
    #[serde(
        default,
        rename = "blocks",
        skip_serializing_if = "BlockList::is_empty"
    )]
    pub list: BlockList,
    /// Media type, at most [`MAX_TEXT`] bytes.
    pub media_type: String,
    /// Whether the payload is a blob or an object, with the fields that only that kind has.
    pub kind: PayloadKind,
    /// Whether the file is encrypted. Its record then has none of its digests and headers in plain
    /// form, and a keyed `hash`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub encryption: PayloadEncryption,
}

/// The kinds of content that have bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PayloadKind {
    /// A blob, which is addressed by its GUID alone.
    Blob(Blob),
    /// An object, which is addressed by bucket and key. The value is shared, because a write copies
    /// its payload many times.
    Object(Arc<Object>),
    /// A hidden part of an unfinished upload.
    Part(Arc<UploadPart>),
}

/// The fields of a blob outside buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Blob {
    /// File name, at most [`MAX_TEXT`] bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub file_name: Option<String>,
    /// Whether a locked node serves the blob without a key.
    #[serde(skip_serializing_if = "is_default")]
    pub is_public: bool,
    /// When the blob is to be deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub expires: Option<WallTime>,
}

impl Content {
    /// Returns whether this content marks a delete.
    pub fn is_tombstone(&self) -> bool {
        matches!(self, Self::Tombstone)
    }

    /// Returns the payload, if this content is a blob, an object or a part.
    pub fn payload(&self) -> Option<&Payload> {
        if let Self::Payload(payload) = self {
            Some(payload)
        } else {
            None
        }
    }

    /// Returns the blocks of the payload. Content without a payload has none.
    pub fn blocks(&self) -> impl Iterator<Item = Block> + Clone {
        self.payload().into_iter().flat_map(Payload::blocks)
    }

    /// Returns the multipart upload, if this content is one.
    pub fn upload(&self) -> Option<&Upload> {
        if let Self::Upload(upload) = self {
            Some(upload)
        } else {
            None
        }
    }

    /// Returns the system record, if this content is one.
    pub fn system(&self) -> Option<&SystemRecord> {
        if let Self::System(record) = self {
            Some(record)
        } else {
            None
        }
    }

    /// Returns the upload that this content belongs to and its part number, if it is a part or an
    /// [`Upload`]. An [`Upload`] has the number 0.
    pub fn place_in_upload(&self) -> Option<(UploadId, u16)> {
        if let Self::Upload(upload) = self {
            return Some((upload.id, 0));
        }
        let part = self.payload()?.part()?;
        Some((part.upload, part.number))
    }

    /// Returns the object, if this content is one.
    pub fn object(&self) -> Option<&Object> {
        self.payload()?.object()
    }

    /// Returns the settings, if this content is a bucket.
    pub fn bucket(&self) -> Option<&BucketSettings> {
        if let Self::Bucket(settings) = self {
            Some(settings)
        } else {
            None
        }
    }

    /// Returns the bucket name and the key of an object, a delete marker or a bucket; `None` for
    /// other content. The settings of a bucket have the empty key.
    pub fn place(&self) -> Option<(&str, &str)> {
        match self {
            Self::Tombstone | Self::Upload(_) | Self::System(_) => None,
            Self::Payload(payload) => payload
                .object()
                .map(|object| (object.bucket.as_str(), object.key.as_str())),
            Self::DeleteMarker(marker) => Some((&marker.bucket, &marker.key)),
            Self::Bucket(settings) => Some((&settings.name, "")),
        }
    }

    /// Returns the S3 version id, if this content is an object or a delete marker.
    pub fn version_id(&self) -> Option<ObjectVersionId> {
        match self {
            Self::Payload(payload) => payload.object().map(Object::version_id),
            Self::DeleteMarker(marker) => Some(marker.version_id()),
            Self::Tombstone | Self::Bucket(_) | Self::Upload(_) | Self::System(_) => None,
        }
    }

    /// Returns whether this content is a delete marker.
    pub fn is_marker(&self) -> bool {
        matches!(self, Self::DeleteMarker(_))
    }

    /// Returns whether this content is an earlier version of a key, or a delete marker.
    pub fn is_archived(&self) -> bool {
        self.is_marker() || self.object().is_some_and(|object| object.is_archived)
    }

    /// Checks the size, the list of blocks, the media type and the file name of content from
    /// another node.
    pub fn validate(&self) -> Result<(), Malformed> {
        match self {
            Self::Payload(payload) => {
                if payload.size > MAX_SIZE {
                    return Err(Malformed::TooLarge);
                }
                let extent = payload.extent();
                let listed_size: u64 = extent.segments().map(|segment| segment.plain.size).sum();
                if listed_size != payload.size {
                    return Err(Malformed::BlocksDiffer);
                }
                check_texts(&[&payload.media_type, payload.file_name().unwrap_or_default()])
            }
            Self::Upload(upload) => check_texts(&[&upload.media_type]),
            Self::Tombstone | Self::DeleteMarker(_) | Self::Bucket(_) | Self::System(_) => Ok(()),
        }
    }

    /// Checks that this content may be stored under the GUID `blob`, and then the limits for its
    /// kind of content.
    pub fn fits(&self, blob: BlobId) -> Result<(), ObjectError> {
        if !self.belongs_to(blob) {
            return Err(ObjectError::Misplaced);
        }
        match self {
            Self::Tombstone => Ok(()),
            Self::Payload(payload) => {
                payload.validate_encryption(blob)?;
                payload.validate_kind()
            }
            Self::DeleteMarker(marker) => check_place(&marker.bucket, &marker.key),
            Self::Bucket(settings) => settings.validate(),
            Self::Upload(upload) => upload.object.validate(),
            Self::System(record) if record.is_well_formed() => Ok(()),
            Self::System(_) => Err(ObjectError::Inconsistent),
        }
    }

    /// Returns whether `blob` is a GUID under which this content may be stored.
    fn belongs_to(&self, blob: BlobId) -> bool {
        if self.is_tombstone() {
            return true;
        }
        // A blob outside buckets may have any GUID that is not reserved for other content.
        if self.payload().and_then(Payload::blob).is_some() {
            return !blob.is_of_key() && !blob.is_hidden();
        }
        // All other content has exactly one GUID for each owner.
        let Some(owner) = blob.owner() else {
            return false;
        };
        self.derived_guid(owner) == Some(blob)
    }

    /// Derives the GUID of this content for `owner`. Returns `None` for a tombstone, for a blob
    /// outside buckets, and for an object or delete marker with the empty key.
    fn derived_guid(&self, owner: OwnerId) -> Option<BlobId> {
        if let Some(record) = self.system() {
            return Some(record.blob(owner));
        }
        if let Some((upload, number)) = self.place_in_upload() {
            return Some(upload.part(owner, number));
        }

        let (bucket, key) = self.place()?;
        // The empty key is reserved for the settings of the bucket.
        if key.is_empty() && self.bucket().is_none() {
            return None;
        }
        if self.is_archived() {
            Some(BlobId::of_archived(owner, bucket, key, self.version_id()?))
        } else {
            Some(BlobId::of_key(owner, bucket, key))
        }
    }
}

/// Returns the `etag` of an S3 upload if the file has one, and otherwise `b3-` and the beginning of
/// its `hash`.
pub(crate) fn entity_tag_of(etag: Option<&str>, hash: ContentHash) -> String {
    match etag {
        Some(etag) => etag.to_owned(),
        None => format!("b3-{:032x}", u128::from_be_bytes(hash.tag())),
    }
}

/// Checks the length and the characters of media types and file names.
fn check_texts(texts: &[&str]) -> Result<(), Malformed> {
    if texts.iter().any(|text| text.len() > MAX_TEXT) {
        return Err(Malformed::TextTooLong);
    }
    if texts.iter().any(|text| text.contains(char::is_control)) {
        return Err(Malformed::ControlCharacter);
    }
    Ok(())
}

impl Payload {
    /// Creates the payload for the bytes of `extent`, without a SHA-256.
    pub fn new(extent: Extent, media_type: String, kind: PayloadKind) -> Self {
        Self {
            hash: extent.hash,
            sha256: None,
            size: extent.size,
            list: extent.list,
            media_type,
            kind,
            encryption: PayloadEncryption::None,
        }
    }

    /// Checks the fields that only an object or only a part has.
    pub fn validate_kind(&self) -> Result<(), ObjectError> {
        match &self.kind {
            PayloadKind::Blob(_) => Ok(()),
            PayloadKind::Part(part) => part.validate(),
            PayloadKind::Object(object) => {
                object.validate()?;
                if !object.parts.add_up_to(self.size) {
                    return Err(ObjectError::Inconsistent);
                }
                Ok(())
            }
        }
    }

    /// Returns the entity tag for both APIs, without the quotation marks. It is the tag from an S3
    /// client's upload, or else `b3-` and the beginning of the hash. The hyphen shows clients that
    /// this is not an MD5. For an encrypted file, returns a keyed hash of the tag instead.
    pub fn entity_tag(&self) -> String {
        if let Some(fields) = self.encrypted_fields() {
            return fields.keyed_tag();
        }
        let etag = self.object().and_then(|object| object.etag.as_deref());
        entity_tag_of(etag, self.hash)
    }

    /// Returns the hash, the size and the blocks of this payload, without its metadata.
    pub fn extent(&self) -> Extent {
        Extent {
            hash: self.hash,
            size: self.size,
            list: self.list.clone(),
        }
    }

    /// Returns the stored blocks of this payload, in their order. There is at least one.
    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = Block> + Clone {
        self.list
            .segments_of_file(self.hash, self.size)
            .map(|segment| segment.block)
    }

    /// Returns this payload's block, if it has only one.
    pub fn only_block(&self) -> Option<Block> {
        self.list
            .only(self.hash, self.size)
            .map(|segment| segment.block)
    }

    /// Returns the BLAKE3 hash of all bytes of this payload, if the uploader's node has computed
    /// it. Returns `None` while the digests are encrypted.
    pub fn blake3(&self) -> Option<ContentHash> {
        let is_of_bytes = self.only_block().is_some() || self.sha256.is_some();
        (is_of_bytes && self.encrypted_fields().is_none()).then_some(self.hash)
    }

    /// Returns a hash that determines the bytes which a read returns. Use it as the key of a cache.
    ///
    /// Reads verify each block, but not [`Self::hash`] of a file with a list of blocks, about which
    /// the writer may lie. For such a file, this is therefore the hash of the list.
    pub fn verified_hash(&self) -> ContentHash {
        if self.list.is_empty() {
            self.hash
        } else {
            self.list.hash()
        }
    }

    /// Returns the fields of a part, if this payload is one.
    pub fn part(&self) -> Option<&UploadPart> {
        if let PayloadKind::Part(part) = &self.kind {
            Some(part)
        } else {
            None
        }
    }

    /// Returns the fields of a blob outside buckets, if this payload is one.
    pub fn blob(&self) -> Option<&Blob> {
        if let PayloadKind::Blob(blob) = &self.kind {
            Some(blob)
        } else {
            None
        }
    }

    /// Returns the object, if this payload is one.
    pub fn object(&self) -> Option<&Object> {
        if let PayloadKind::Object(object) = &self.kind {
            Some(object)
        } else {
            None
        }
    }

    /// Returns the object for modification, if this payload is one. A shared object is copied
    /// first.
    pub fn object_mut(&mut self) -> Option<&mut Object> {
        if let PayloadKind::Object(object) = &mut self.kind {
            Some(Arc::make_mut(object))
        } else {
            None
        }
    }

    /// Returns the multipart upload from which this payload was made.
    pub fn upload(&self) -> Option<UploadId> {
        self.object()?.upload
    }

    /// Returns the file name of a blob. An object has its key instead.
    pub fn file_name(&self) -> Option<&str> {
        self.blob()?.file_name.as_deref()
    }

    /// Returns whether this payload is a public blob. An object follows its ACL and the settings of
    /// its bucket instead.
    pub fn is_public_blob(&self) -> bool {
        self.blob().is_some_and(|blob| blob.is_public)
    }
}

impl From<Object> for PayloadKind {
    fn from(object: Object) -> Self {
        Self::Object(Arc::new(object))
    }
}

impl Default for PayloadKind {
    /// Returns a private blob without a name.
    fn default() -> Self {
        Self::Blob(Blob::default())
    }
}

#[cfg(test)]
mod tests;
