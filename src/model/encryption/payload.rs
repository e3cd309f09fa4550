//! Hides the digests and the headers of an encrypted file, since a digest gives a short file away.
//!
//! 1. In the stored payload, the hash and the entity tag are keyed hashes. So the leader judges
//!    preconditions and recognizes retries without a key.
//! 2. The real values are in two encrypted fields: a short one that lists and events copy, and one
//!    for the rest.
//! 3. All of these depend on the GUID of the file's key, which its earlier versions share.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{DataKey, Encrypted, KeyError, Keyring, SecretField};
use crate::blocks::Extent;
use crate::blocks::upload::{Digests, Upload};
use crate::condition::Tag;
use crate::ids::{BlobId, ContentHash, Sha256Digest};
use crate::is_default;
use crate::object::checksum::{Checksum, Digest};
use crate::object::parts::Parts;
use crate::object::{Object, ObjectError};
use crate::version::{Payload, PayloadKind, entity_tag_of};

/// The most bytes of [`Details`] as JSON: the longest list of parts, their MD5s, and all headers.
const MAX_DETAILS: usize = 720 << 10;
/// The most bytes of a [`FileSummary`] as JSON.
const MAX_SUMMARY: usize = 256;

/// Whether a file is encrypted, and in which form its payload has the digests and the headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PayloadEncryption {
    /// The file is not encrypted.
    #[default]
    None,
    /// They are in these fields, as in every record of an encrypted file.
    Encrypted(Arc<EncryptedFields>),
    /// They are in their usual places: before the payload is written, or after it was read. No
    /// record may have this form.
    Decrypted,
}

/// The digests and the headers of an encrypted file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EncryptedFields {
    /// A keyed hash of the entity tag.
    keyed_tag: ContentHash,
    /// What a list shows.
    pub summary: Encrypted<FileSummary>,
    /// The rest.
    pub details: Encrypted<Details>,
    /// The bytes of the names and values of the headers, which count towards quotas.
    pub headers_size: u64,
}

/// The digests of a file that lists and events show.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileSummary {
    /// See [`Payload::hash`].
    pub hash: ContentHash,
    /// Whether `hash` is the BLAKE3 hash of all bytes.
    pub has_blake3: bool,
    /// See [`Object::etag`].
    pub etag: Option<String>,
}

/// The other fields of a file, a part or an unfinished upload that tell something of its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Details {
    #[serde(skip_serializing_if = "is_default")]
    sha256: Option<Sha256Digest>,
    #[serde(skip_serializing_if = "is_default")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    etag: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    checksum: Option<Checksum>,
    #[serde(skip_serializing_if = "is_default")]
    parts: Parts,
    #[serde(skip_serializing_if = "is_default")]
    part_md5s: Digest,
    #[serde(skip_serializing_if = "is_default")]
    digests_of_part: Digests,
}

impl SecretField for FileSummary {
    const NAME: &str = "summary";
}

impl SecretField for Details {
    const NAME: &str = "details";
}

impl FileSummary {
    /// See [`Payload::entity_tag`].
    pub fn entity_tag(&self) -> String {
        entity_tag_of(self.etag.as_deref(), self.hash)
    }
}

impl EncryptedFields {
    /// Returns the keyed hash of the entity tag, as text. Code that does not decrypt the file uses
    /// it in place of the real entity tag.
    pub fn keyed_tag(&self) -> String {
        text_of_keyed_tag(self.keyed_tag)
    }
}

impl Details {
    /// Returns the headers of the object.
    pub(crate) fn into_headers(self) -> BTreeMap<String, String> {
        self.headers
    }

    /// Exchanges these fields with those of `object`.
    fn swap_with_object(&mut self, object: &mut Object) {
        // The pattern names every field, so that a new one cannot be forgotten.
        let Object {
            headers,
            etag,
            checksum,
            parts,
            part_md5s,
            bucket: _,
            key: _,
            upload: _,
            acl: _,
            tags: _,
            retention: _,
            legal_hold: _,
            written: _,
            has_id: _,
            is_archived: _,
            imported: _,
        } = object;
        std::mem::swap(&mut self.headers, headers);
        std::mem::swap(&mut self.etag, etag);
        std::mem::swap(&mut self.checksum, checksum);
        std::mem::swap(&mut self.parts, parts);
        std::mem::swap(&mut self.part_md5s, part_md5s);
    }

    /// Exchanges these fields with those of `payload`.
    fn swap_with(&mut self, payload: &mut Payload) {
        std::mem::swap(&mut self.sha256, &mut payload.sha256);
        match &mut payload.kind {
            PayloadKind::Blob(_) => {}
            PayloadKind::Object(object) => self.swap_with_object(Arc::make_mut(object)),
            PayloadKind::Part(part) => {
                // Only a part that a client has sent for a multipart upload has digests.
                if let Some(client_part) = &mut Arc::make_mut(part).multipart {
                    std::mem::swap(&mut self.digests_of_part, &mut client_part.digests);
                }
            }
        }
    }

    /// Returns the fields that `payload` has in plain form.
    fn of(payload: &Payload) -> Self {
        let mut details = Self::default();
        details.swap_with(&mut payload.clone());
        details
    }
}

impl Payload {
    /// Returns whether this payload belongs to an encrypted file, in either form.
    pub fn is_encrypted(&self) -> bool {
        self.encryption != PayloadEncryption::None
    }

    /// Returns the encrypted digests and headers. Returns `None` if the file is not encrypted, or
    /// if this payload has been decrypted.
    pub fn encrypted_fields(&self) -> Option<&EncryptedFields> {
        if let PayloadEncryption::Encrypted(fields) = &self.encryption {
            Some(fields)
        } else {
            None
        }
    }

    /// Checks that the record `blob` may store this payload, as far as encryption goes.
    ///
    /// - The payload of a plain file has no encrypted blocks.
    /// - The payload of an encrypted file belongs to an owner, and has only encrypted blocks. Its
    ///   digests and headers are only in the encrypted fields, whose sizes are limited.
    /// - The form [`PayloadEncryption::Decrypted`] is never stored.
    pub(crate) fn validate_encryption(&self, blob: BlobId) -> Result<(), ObjectError> {
        let segments = self.list.as_slice();
        let encrypted = segments.iter().filter(|one| one.encryption.is_some());
        let encrypted_size: u64 = encrypted.map(|segment| segment.plain.size).sum();
        let is_valid = match &self.encryption {
            PayloadEncryption::None => {
                // There is one exception. While a long upload arrives, the node keeps its blocks in
                // internal parts. Such a part has no digests to hide, so it has no encrypted fields
                // even if its blocks are encrypted.
                let is_internal_part = self.part().is_some_and(|part| part.multipart.is_none());
                encrypted_size == 0 || is_internal_part
            }
            PayloadEncryption::Encrypted(fields) => {
                let has_no_plain_details = || Details::of(self) == Details::default();
                blob.owner().is_some()
                    && encrypted_size == self.size
                    && has_no_plain_details()
                    && fields.summary.plain_size() <= MAX_SUMMARY
                    && fields.details.plain_size() <= MAX_DETAILS
                    && fields.headers_size <= MAX_DETAILS as u64
            }
            PayloadEncryption::Decrypted => false,
        };
        if !is_valid {
            return Err(ObjectError::Inconsistent);
        }
        Ok(())
    }

    /// Returns the GUID to which the encrypted fields of this payload are bound. For an object,
    /// that is the GUID of its key, so that they stay readable when the version is archived. For
    /// any other payload, it is `blob`.
    fn bound_id(&self, blob: BlobId) -> BlobId {
        match (self.object(), blob.owner()) {
            (Some(object), Some(owner)) => BlobId::of_key(owner, &object.bucket, &object.key),
            _ => blob,
        }
    }
}

impl DataKey {
    /// Returns a hash of `value`, which is the `field` of the file with the GUID `bound_id`.
    fn keyed(&self, bound_id: BlobId, field: &str, value: &[u8]) -> ContentHash {
        let inputs = [bound_id.0.as_bytes(), field.as_bytes(), value];
        ContentHash(self.keyed_hash("gossip-cdn 2027 keyed digest", &inputs))
    }

    /// Returns the stored form of a file's `hash`. Its first half depends only on the first half of
    /// `hash`, which is all that a client's precondition has.
    fn keyed_content_hash(&self, bound_id: BlobId, hash: ContentHash) -> ContentHash {
        let mut keyed = self.keyed(bound_id, "hash", &hash.0);
        keyed.0[..16].copy_from_slice(&self.keyed(bound_id, "hash", &hash.tag()).tag());
        keyed
    }
}

impl Keyring {
    /// Encrypts the digests and the headers of `payload`, so that the record `blob` can store it.
    ///
    /// The form [`PayloadEncryption::Decrypted`] marks an encrypted file in which these are still
    /// plain. A payload in any other form is returned unchanged.
    pub fn encrypt_payload(&self, blob: BlobId, mut payload: Payload) -> Result<Payload, KeyError> {
        if payload.encryption != PayloadEncryption::Decrypted {
            return Ok(payload);
        }
        let key = self.key_for(blob)?;
        let bound_id = payload.bound_id(blob);
        // If the payload has no SHA-256, its hash was computed from the hashes of its blocks. Those
        // are masked in an encrypted file. The summary needs the real hash, so compute it again
        // from the unmasked ones.
        if payload.sha256.is_none() && !payload.list.is_empty() {
            let segments = payload.list.as_slice().iter();
            let blocks = segments.map(|segment| self.plain_block(blob, segment));
            let plain = Extent::join(blocks.collect::<Result<Vec<_>, _>>()?);
            payload.hash = plain.map_err(|_| KeyError::Mismatch)?.hash;
        }

        let has_blake3 = payload.blake3().is_some();
        let headers_size = payload.object().map_or(0, Object::headers_size);
        // The swap moves the secret fields out of the payload, and leaves empty ones there.
        let mut details = Details::default();
        details.swap_with(&mut payload);
        let summary = FileSummary {
            hash: payload.hash,
            has_blake3,
            etag: details.etag.take(),
        };
        // Replace the hash by a keyed one. Only an empty file keeps its hash, which is no secret,
        // and names its only block.
        if !payload.list.is_empty() {
            payload.hash = key.keyed_content_hash(bound_id, payload.hash);
        }
        payload.encryption = PayloadEncryption::Encrypted(Arc::new(EncryptedFields {
            keyed_tag: key.keyed(bound_id, "entity tag", summary.entity_tag().as_bytes()),
            summary: key.encrypt(bound_id, &summary),
            details: key.encrypt(bound_id, &details),
            headers_size,
        }));
        Ok(payload)
    }

    /// Returns a payload of the record `blob` with its digests and headers in plain form. Fails
    /// unless the keys of all its blocks are here too.
    pub fn decrypt_payload(&self, blob: BlobId, stored: &Payload) -> Result<Payload, KeyError> {
        let mut payload = stored.clone();
        let Some(fields) = stored.encrypted_fields() else {
            return Ok(payload);
        };
        let bound_id = stored.bound_id(blob);
        let summary = self.decrypt(bound_id, &fields.summary)?;
        let mut details = self.decrypt(bound_id, &fields.details)?;
        // Fail now, rather than in the middle of a download, if the key of a block is missing.
        for segment in stored.list.as_slice() {
            if let Some(encryption) = segment.encryption {
                self.find(blob, encryption.key)?;
            }
        }
        // The entity tag is stored in the summary, but returns to the payload with the details.
        details.etag = summary.etag;
        details.swap_with(&mut payload);
        payload.hash = summary.hash;
        payload.encryption = PayloadEncryption::Decrypted;
        Ok(payload)
    }

    /// Moves the headers of a new multipart upload into `upload.encrypted`. That this field is set
    /// also marks the upload as encrypted.
    pub fn encrypt_upload(&self, upload: &mut Upload) -> Result<(), KeyError> {
        let blob = upload.id.record(self.owner());
        let key = self.key_for(blob)?;
        let mut details = Details::default();
        details.swap_with_object(&mut upload.object);
        upload.encrypted = Some(key.encrypt(blob, &details));
        Ok(())
    }

    /// Gives a stored multipart upload its headers back. It stays marked as encrypted.
    pub fn decrypt_upload(&self, upload: &mut Upload) -> Result<(), KeyError> {
        if let Some(encrypted) = &upload.encrypted {
            let mut details = self.decrypt(upload.id.record(self.owner()), encrypted)?;
            details.swap_with_object(&mut upload.object);
        }
        Ok(())
    }

    /// Extends the entity tags of a precondition on `blob`: for each tag and each data key, adds
    /// the keyed form that an encrypted file would have. The original tags stay, for plain files.
    pub fn add_keyed_tags(&self, blob: BlobId, tags: &mut Vec<Tag>) {
        for tag in take(tags) {
            for key in self.keys() {
                tags.push(match &tag {
                    Tag::Content(hash_prefix) => {
                        Tag::Content(key.keyed(blob, "hash", hash_prefix).tag())
                    }
                    Tag::S3(text) => {
                        let keyed = key.keyed(blob, "entity tag", text.as_bytes());
                        Tag::S3(text_of_keyed_tag(keyed))
                    }
                });
            }
            tags.push(tag);
        }
    }
}

/// Formats a keyed hash as an entity tag. The hyphen shows clients that this is not an MD5.
fn text_of_keyed_tag(keyed: ContentHash) -> String {
    format!("keyed-{:032x}", u128::from_be_bytes(keyed.tag()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::block::tests::encrypt;
    use super::super::keys::tests::keyring;
    use super::*;
    use crate::blocks::Segment;
    use crate::object::checksum::Algorithm;
    use crate::object::parts::{MAX_PARTS, MAX_PARTS_BYTES};
    use crate::object::{MAX_HEADERS, MAX_THUMBNAIL_HEADER, THUMBNAIL_HEADERS};
    use crate::owner::OwnerId;
    use crate::record::json;
    use crate::version::Content;

    const MD5: &str = "0123456789abcdef0123456789abcdef";

    fn guid(key: &str) -> BlobId {
        BlobId::of_key(OwnerId::FOUNDER, "docs", key)
    }

    /// An object as it is before its write, whose block has that salt.
    fn object(key: &str, salt: u8) -> Payload {
        let object = Object {
            headers: [("x-amz-meta-note".into(), "hidden".into())].into(),
            etag: Some(MD5.into()),
            ..Object::new("docs", key)
        };
        let extent = Extent::join([encrypt(b"short", 9, salt).1]).unwrap();
        Payload {
            encryption: PayloadEncryption::Decrypted,
            ..Payload::new(extent, "text/plain".into(), object.into())
        }
    }

    fn stored(key: &str, salt: u8) -> Payload {
        let encrypted = keyring(&[1]).encrypt_payload(guid(key), object(key, salt));
        encrypted.unwrap()
    }

    #[test]
    fn a_stored_payload_shows_no_digest_and_no_header_until_it_is_decrypted() {
        let hash = ContentHash::of(b"short");
        let payload = stored("a", 1);
        let text = String::from_utf8(json::to_bytes(&payload)).unwrap();
        for secret in ["hidden", "note", MD5, &hash.to_string()] {
            assert!(!text.contains(secret), "{secret}");
        }
        assert_eq!(payload.blake3(), None);

        let decrypted = keyring(&[2, 1]).decrypt_payload(guid("a"), &payload);
        let expected = Payload {
            hash,
            ..object("a", 1)
        };
        assert_eq!(decrypted, Ok(expected));
        let outdated = keyring(&[3]).decrypt_payload(guid("a"), &payload);
        assert_matches!(outdated, Err(KeyError::Missing(_)));
    }

    #[test]
    fn equal_uploads_look_equal_only_under_one_name() {
        let [first, retry, elsewhere] = [stored("a", 1), stored("a", 2), stored("b", 1)];
        assert_eq!(first.hash, retry.hash);
        assert_eq!(first.encryption, retry.encryption);
        assert_ne!(first.hash.tag(), elsewhere.hash.tag());
        assert_ne!(first.entity_tag(), elsewhere.entity_tag());
    }

    #[test]
    fn a_precondition_finds_the_plain_tags_under_every_key() {
        let right = [
            Tag::S3(MD5.into()),
            Tag::Content(ContentHash::of(b"short").tag()),
        ];
        let wrong = [Tag::S3("other".into()), Tag::Content([0; 16])];
        let matches = |tag: &Tag| {
            let mut tags = vec![tag.clone()];
            keyring(&[2, 1]).add_keyed_tags(guid("a"), &mut tags);
            tags.iter().any(|tag| tag.names(&stored("a", 1)))
        };
        assert!(right.iter().all(matches));
        assert!(!wrong.iter().any(matches));
    }

    #[test]
    fn no_record_may_have_a_file_that_is_encrypted_only_in_part() {
        let fits = |payload: Payload, blob| Content::Payload(payload).fits(blob).is_ok();
        assert!(fits(stored("a", 1), guid("a")));
        assert!(!fits(object("a", 1), guid("a")));

        let changes: [fn(&mut Payload); 4] = [
            |payload| payload.encryption = PayloadEncryption::None,
            |payload| payload.sha256 = Some(Sha256Digest([1; 32])),
            |payload| payload.object_mut().unwrap().etag = Some(MD5.into()),
            |payload| {
                let encrypted = payload.list.as_slice()[0];
                let mixed = Extent::join([encrypted, Segment::from(encrypted.plain)]).unwrap();
                payload.size = mixed.size;
                payload.list = mixed.list;
            },
        ];
        for change in changes {
            let mut payload = stored("a", 1);
            change(&mut payload);
            assert!(!fits(payload, guid("a")));
        }

        let blob = Payload {
            kind: PayloadKind::default(),
            ..stored("a", 1)
        };
        let common = BlobId(uuid::Builder::from_random_bytes([1; 16]).into_uuid());
        assert!(fits(blob.clone(), BlobId::random(OwnerId(4), [1; 16])));
        assert!(!fits(blob, common));
    }

    #[test]
    fn the_fields_of_one_file_do_not_open_as_those_of_another() {
        let mut moved = stored("a", 1);
        moved.object_mut().unwrap().key = "b".into();
        let keyring = keyring(&[1]);
        let of_guest = BlobId::of_key(OwnerId(4), "docs", "a");
        let results = [
            keyring.decrypt_payload(guid("b"), &moved),
            keyring.decrypt_payload(of_guest, &stored("a", 1)),
        ];
        assert_eq!(
            results,
            [Err(KeyError::Mismatch), Err(KeyError::OtherOwner)]
        );
    }

    #[test]
    fn the_largest_valid_object_is_within_the_limits() {
        let mut headers = BTreeMap::new();
        // Short names and escaped values make the most JSON of the allowed bytes.
        headers.insert("x-amz-meta-a".to_owned(), "\"".repeat(MAX_HEADERS));
        for name in THUMBNAIL_HEADERS {
            headers.insert(name.to_owned(), "\"".repeat(MAX_THUMBNAIL_HEADER));
        }
        let digest = Digest(vec![0; Algorithm::Sha512.digest_size()]);
        let details = Details {
            sha256: Some(Sha256Digest([0; 32])),
            headers,
            checksum: Some(Checksum::new(Algorithm::Sha512, digest)),
            part_md5s: Digest(vec![0; 16 * usize::from(MAX_PARTS)]),
            ..Details::default()
        };
        assert!(json::size(&details) + MAX_PARTS_BYTES + 100 <= MAX_DETAILS);
        let summary = FileSummary {
            hash: ContentHash([0; 32]),
            has_blake3: false,
            etag: Some("\"".repeat(64)),
        };
        assert!(json::size(&summary) <= MAX_SUMMARY);
    }
}
