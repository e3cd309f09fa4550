//! Unfinished uploads, as hidden records (proposal 0061).
//!
//! A write brings at most one block. A longer upload is written as **parts**: records that no
//! client sees, and that keep its blocks on several disks while the rest arrives. Its last write
//! takes these blocks over, and the parts are removed. A multipart upload of S3 also has a record
//! of its own, the [`Upload`].
//!
//! 1. The parts of an **ordered** upload are written and removed through the log, by any node.
//! 2. Those of a **plain** upload are written and removed only by the node where it began, unless
//!    that node is forgotten. The tombstone of such a part names an [`Heir`]. The log writes no
//!    record of a plain upload, except the tombstone of an [`Upload`] that it completes.
//! 3. The GUID of a hidden record tells that it is one, and whether it is ordered. So its tombstone
//!    is hidden too.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::bucket::Incarnation;
use crate::encryption::{Details, Encrypted};
use crate::ids::BlobId;
use crate::is_default;
use crate::object::checksum::{Algorithm, Checksum, ChecksumType};
use crate::object::upload_id::UploadId;
use crate::object::{Object, ObjectError, is_bucket_name};
use crate::owner::OwnerId;
use crate::version::Payload;
use crate::version::vector_clock::VectorClock;

/// The bits of a GUID's ninth byte that mark a hidden record. No GUID of RFC 9562 has both.
const HIDDEN: u8 = 0b1100_0000;

/// An unfinished multipart upload.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upload {
    /// The upload's name.
    pub id: UploadId,
    /// The bucket, the key and the headers of the object that it will become.
    pub object: Object,
    /// The media type of that object.
    pub media_type: String,
    /// The checksum that the object is to get.
    pub checksum: Option<(Algorithm, ChecksumType)>,
    /// Distinguishes its bucket from later buckets of the same name.
    pub incarnation: Incarnation,
    /// The key whose limit on unfinished uploads this upload counts against; `None` at an open
    /// node.
    pub charged_to: Option<ChargedKey>,
    /// Present if the object will be encrypted. The record then has its headers only here.
    #[serde(default, skip_serializing_if = "is_default")]
    pub encrypted: Option<Encrypted<Details>>,
}

/// The access key that began a multipart upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChargedKey {
    /// The number of the key.
    pub key: u64,
    /// Whether the client had only a presigned URL.
    pub is_presigned: bool,
}

/// The fields of a part.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UploadPart {
    /// The part's upload.
    pub upload: UploadId,
    /// The part's number, which starts at 1.
    pub number: u16,
    /// The record that is to take its blocks over.
    pub target: BlobId,
    /// Present if a client has sent it as a part of a multipart upload.
    #[serde(default, skip_serializing_if = "is_default")]
    pub multipart: Option<ClientPart>,
}

/// What only a part of a multipart upload has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientPart {
    /// The bucket towards whose quota it counts.
    pub bucket: String,
    /// The part's digests.
    pub digests: Digests,
}

/// What an S3 client compares with the bytes that it has sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Digests {
    /// The MD5 of the bytes, which is also their entity tag.
    pub md5: [u8; 16],
    /// The checksum that the client asked for.
    pub checksum: Option<Checksum>,
}

/// The record that may have taken over the blocks of a plain part. A node merges the part's
/// tombstone only when it has that record, or else it would delete these blocks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Heir {
    /// The GUID of the record.
    pub blob: BlobId,
    /// The record's clock at the node that has removed the part.
    pub clock: VectorClock,
}

impl UploadId {
    /// Returns the GUID of this upload's own record, the [`Upload`].
    pub fn record(self, owner: OwnerId) -> BlobId {
        self.part(owner, 0)
    }

    /// Returns the GUID of this upload's part `number`. The GUID of an ordered part counts as the
    /// GUID of a key ([`BlobId::is_of_key`]), because the same rules release its blocks.
    pub fn part(self, owner: OwnerId, number: u16) -> BlobId {
        BlobId::hidden(owner, &format!("{self} {number}"), self.is_ordered())
    }
}

impl Payload {
    /// Returns the GUID of the multipart upload that is completed by writing this payload to `blob`
    /// with these `sources`, if any. A restored or annotated object names its upload too, but does
    /// not have it among its sources.
    pub fn completed_upload(&self, blob: BlobId, sources: &[BlobId]) -> Option<BlobId> {
        let record = self.upload()?.record(blob.owner()?);
        sources.contains(&record).then_some(record)
    }
}

impl UploadPart {
    /// Checks the part's number and, in a multipart upload, its bucket name and checksum.
    pub fn validate(&self) -> Result<(), ObjectError> {
        if self.number == 0 {
            return Err(ObjectError::Inconsistent);
        }
        if let Some(ClientPart { bucket, digests }) = &self.multipart {
            let is_checksum_valid = digests.checksum.as_ref().is_none_or(Checksum::is_whole);
            if !is_bucket_name(bucket) || !is_checksum_valid {
                return Err(ObjectError::Inconsistent);
            }
        }
        Ok(())
    }
}

impl BlobId {
    /// Returns the GUID of the hidden record called `name`: an upload, a part of one, or a system
    /// record. `is_ordered` says whether the log decides the record's writes. Only then does the
    /// result count as the GUID of an object key ([`Self::is_of_key`]).
    pub(crate) fn hidden(owner: OwnerId, name: &str, is_ordered: bool) -> Self {
        // No bucket has the empty name, so this is not the GUID of any object.
        let mut bytes = Self::of_key(owner, "", name).0.into_bytes();
        if !is_ordered {
            // `random` draws nothing. It only formats the bytes, and clears the bit that marks the
            // GUID of a key.
            bytes = Self::random(owner, bytes).0.into_bytes();
        }
        bytes[8] |= HIDDEN;
        Self(Uuid::from_bytes(bytes))
    }

    /// Returns whether this GUID belongs to an upload, to a part, or to a [system
    /// record](crate::owner::system).
    pub fn is_hidden(self) -> bool {
        self.owner().is_some() && self.0.as_bytes()[8] & HIDDEN == HIDDEN
    }

    /// Returns whether this is the GUID of a hidden record whose upload is plain, not ordered.
    pub fn is_of_plain_upload(self) -> bool {
        self.is_hidden() && !self.is_of_key()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::node;
    use crate::time::WallTime;

    #[test]
    fn only_the_guids_of_uploads_are_hidden_and_they_tell_the_kind_of_their_upload() {
        let owner = OwnerId(7);
        for (is_ordered, random) in [(true, 0), (true, 0xff), (false, 0), (false, 0xff)] {
            let upload = UploadId::new(node(1), is_ordered, WallTime(5), [random; 10]);
            assert_eq!(
                (upload.is_ordered(), upload.to_string().parse()),
                (is_ordered, Ok(upload))
            );
            for blob in [upload.record(owner), upload.part(owner, 1)] {
                assert_eq!(
                    (blob.is_hidden(), blob.is_of_plain_upload(), blob.owner()),
                    (true, !is_ordered, Some(owner))
                );
            }
            assert!(
                !BlobId::random(owner, [random; 16]).is_hidden()
                    && !BlobId::of_key(owner, "abc", &random.to_string()).is_hidden()
            );
        }
    }
}
