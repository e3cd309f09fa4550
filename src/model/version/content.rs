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
use crate::blocks::upload::{Upload, UploadId, UploadPart};
use crate::blocks::{Block, BlockList, Extent};
use crate::bucket::BucketSettings;
use crate::ids::{BlobId, ContentHash, Sha256Digest};
use crate::object::archive::{DeleteMarker, ObjectVersionId};
use crate::object::{Object, ObjectError, check_place};
use crate::owner::system::SystemRecord;
use crate::record::json::is_default;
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
    /// Whether it is a blob or an object, with the fields that only that kind has.
    pub kind: PayloadKind,
}

/// The kinds of content that have bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PayloadKind {
    /// It is addressed by its GUID alone.
    Blob(Blob),
    /// It is addressed by bucket and key. The value is shared, because a write copies its payload
    /// many times.
    Object(Arc<Object>),
    /// It is hidden, and belongs to an unfinished upload.
    Part(Arc<UploadPart>),
}

/// The fields of a blob outside buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Blob {
    /// File name, at most [`MAX_TEXT`] bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub file_name: Option<String>,
    /// Whether a locked node serves it without a key.
    #[serde(skip_serializing_if = "is_default")]
    pub is_public: bool,
    /// When it is to be deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub expires: Option<WallTime>,
}

impl Content {
    /// Whether it marks a delete.
    pub fn is_tombstone(&self) -> bool {
        matches!(self, Self::Tombstone)
    }

    /// The payload, if it is a blob or an object.
    pub fn payload(&self) -> Option<&Payload> {
        if let Self::Payload(payload) = self {
            Some(payload)
        } else {
            None
        }
    }

    /// The blocks of its payload, if it has one.
    pub fn blocks(&self) -> impl Iterator<Item = Block> + Clone {
        self.payload().into_iter().flat_map(Payload::blocks)
    }

    /// The multipart upload, if it is one.
    pub fn upload(&self) -> Option<&Upload> {
        if let Self::Upload(upload) = self {
            Some(upload)
        } else {
            None
        }
    }

    /// The system record, if it is one.
    pub fn system(&self) -> Option<&SystemRecord> {
        if let Self::System(record) = self {
            Some(record)
        } else {
            None
        }
    }

    /// The upload that it belongs to, and its number there, if it is hidden. An [`Upload`] has the
    /// number 0.
    pub fn place_in_upload(&self) -> Option<(UploadId, u16)> {
        let part = self
            .payload()
            .and_then(Payload::part)
            .map(|part| (part.upload, part.number));
        part.or(self.upload().map(|upload| (upload.id, 0)))
    }

    /// The object, if it is one.
    pub fn object(&self) -> Option<&Object> {
        self.payload()?.object()
    }

    /// The settings, if it is a bucket.
    pub fn bucket(&self) -> Option<&BucketSettings> {
        if let Self::Bucket(settings) = self {
            Some(settings)
        } else {
            None
        }
    }

    /// The name of its bucket, and its key. The settings of a bucket have the empty key.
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

    /// Its id among the versions of its key, if it is an object or a delete marker.
    pub fn version_id(&self) -> Option<ObjectVersionId> {
        match self {
            Self::Payload(payload) => payload.object().map(Object::version_id),
            Self::DeleteMarker(marker) => Some(marker.version_id()),
            Self::Tombstone | Self::Bucket(_) | Self::Upload(_) | Self::System(_) => None,
        }
    }

    /// Whether it is a delete marker.
    pub fn is_marker(&self) -> bool {
        matches!(self, Self::DeleteMarker(_))
    }

    /// Whether it is an earlier version of a key, or a delete marker.
    pub fn is_archived(&self) -> bool {
        self.is_marker() || self.object().is_some_and(|object| object.is_archived)
    }

    /// Checks the size and the texts of a payload that another node describes.
    pub fn validate(&self) -> Result<(), Malformed> {
        let payload = self.payload();
        let media_type = payload
            .map(|payload| &payload.media_type)
            .or(self.upload().map(|upload| &upload.media_type));
        let texts = [
            media_type.map(String::as_str),
            payload.and_then(Payload::file_name),
        ]
        .map(Option::unwrap_or_default);
        if payload.is_some_and(|payload| payload.size > MAX_SIZE) {
            Err(Malformed::TooLarge)
        } else if payload.is_some_and(|payload| {
            payload
                .extent()
                .segments()
                .map(|segment| segment.plain.size)
                .sum::<u64>()
                != payload.size
        }) {
            Err(Malformed::BlocksDiffer)
        } else if texts.iter().any(|text| text.len() > MAX_TEXT) {
            Err(Malformed::TextTooLong)
        } else if texts.iter().any(|text| text.contains(char::is_control)) {
            Err(Malformed::ControlCharacter)
        } else {
            Ok(())
        }
    }

    /// Checks that a version of that GUID may have this content, and the limits of everything in a
    /// bucket.
    pub fn fits(&self, blob: BlobId) -> Result<(), ObjectError> {
        if let Some(record) = self.system() {
            blob.owner()
                .filter(|owner| record.blob(*owner) == blob)
                .ok_or(ObjectError::Misplaced)?;
            return if record.is_well_formed() {
                Ok(())
            } else {
                Err(ObjectError::Inconsistent)
            };
        }
        if let Some((upload, number)) = self.place_in_upload() {
            blob.owner()
                .filter(|owner| upload.part(*owner, number) == blob)
                .ok_or(ObjectError::Misplaced)?;
            self.payload()
                .and_then(Payload::part)
                .map_or(Ok(()), UploadPart::validate)?;
            return self
                .upload()
                .map_or(Ok(()), |upload| upload.object.validate());
        }
        let Some((bucket, key)) = self.place() else {
            return if self.is_tombstone() || !blob.is_of_key() && !blob.is_hidden() {
                Ok(())
            } else {
                Err(ObjectError::Misplaced)
            };
        };
        let owner = blob.owner().ok_or(ObjectError::Misplaced)?;
        let expected = match self.version_id().filter(|_| self.is_archived()) {
            Some(id) => BlobId::of_archived(owner, bucket, key, id),
            None => BlobId::of_key(owner, bucket, key),
        };
        if blob != expected || key.is_empty() != self.bucket().is_some() {
            return Err(ObjectError::Misplaced);
        }
        match self {
            Self::Payload(Payload {
                kind: PayloadKind::Object(object),
                size,
                ..
            }) => {
                object.validate()?;
                if object.parts.add_up_to(*size) {
                    Ok(())
                } else {
                    Err(ObjectError::Inconsistent)
                }
            }
            Self::Bucket(settings) => settings.validate(),
            Self::Tombstone
            | Self::Payload(_)
            | Self::DeleteMarker(_)
            | Self::Upload(_)
            | Self::System(_) => check_place(bucket, key),
        }
    }
}

impl Payload {
    /// The description of those bytes, without a SHA-256.
    pub fn new(Extent { hash, size, list }: Extent, media_type: String, kind: PayloadKind) -> Self {
        Self {
            hash,
            sha256: None,
            size,
            list,
            media_type,
            kind,
        }
    }

    /// Its bytes.
    pub fn extent(&self) -> Extent {
        Extent {
            hash: self.hash,
            size: self.size,
            list: self.list.clone(),
        }
    }

    /// Its blocks as they are stored, in their order: at least one.
    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = Block> + Clone {
        self.list
            .or_whole(self.hash, self.size)
            .map(|segment| segment.block)
    }

    /// Its block, if it has only one.
    pub fn only_block(&self) -> Option<Block> {
        self.list
            .only(self.hash, self.size)
            .map(|segment| segment.block)
    }

    /// BLAKE3 of all its bytes, if its uploader's node has computed that.
    pub fn blake3(&self) -> Option<ContentHash> {
        (self.only_block().is_some() || self.sha256.is_some()).then_some(self.hash)
    }

    /// A hash that determines the bytes which a read returns, even if the writer lies. Use it as
    /// the key of a cache.
    pub fn verified_hash(&self) -> ContentHash {
        if self.list.is_empty() {
            self.hash
        } else {
            self.list.hash()
        }
    }

    /// The fields of a part, if it is one.
    pub fn part(&self) -> Option<&UploadPart> {
        if let PayloadKind::Part(part) = &self.kind {
            Some(part)
        } else {
            None
        }
    }

    /// The fields of a blob, if it is one.
    pub fn blob(&self) -> Option<&Blob> {
        if let PayloadKind::Blob(blob) = &self.kind {
            Some(blob)
        } else {
            None
        }
    }

    /// The object, if it is one.
    pub fn object(&self) -> Option<&Object> {
        if let PayloadKind::Object(object) = &self.kind {
            Some(object)
        } else {
            None
        }
    }

    /// The same, to change it.
    pub fn object_mut(&mut self) -> Option<&mut Object> {
        if let PayloadKind::Object(object) = &mut self.kind {
            Some(Arc::make_mut(object))
        } else {
            None
        }
    }

    /// The multipart upload from which it was made.
    pub fn upload(&self) -> Option<UploadId> {
        self.object()?.upload
    }

    /// The file name of a blob. An object has its key instead.
    pub fn file_name(&self) -> Option<&str> {
        self.blob()?.file_name.as_deref()
    }

    /// Whether it is a public blob. An object follows its ACL and the settings of its bucket
    /// instead.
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
    /// A private blob without a name.
    fn default() -> Self {
        Self::Blob(Blob::default())
    }
}

#[cfg(test)]
mod tests;
