//! Encrypts the digests and headers of files before they are written, and decrypts them for
//! clients.
//!
//! 1. The core refuses a payload that was not encrypted here, so none can be forgotten.
//! 2. A download fails without the key. A list does not: it shows the keyed entity tag instead,
//!    with which the file can still be deleted.

use std::sync::Arc;

use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::bucket::events::{BucketEvent, EventHeaders};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::encryption::Confidential;
use gossip_cdn_protocol::model::encryption::{KeyError, Keyring, PayloadEncryption};
use gossip_cdn_protocol::{BlobId, Content, ContentHash, Payload, Record};
use gossip_cdn_store::ListedObject;

use super::Encryption;
use crate::Error;

impl Encryption {
    /// If `change` puts an encrypted file into the record `blob`, encrypts its digests and headers.
    /// Such a payload arrives as `Decrypted`: its blocks are encrypted, but these fields not yet.
    pub(crate) fn encrypt_change(&self, blob: BlobId, change: &mut Change) -> Result<(), Error> {
        if let Change::Put(payload) = change
            && payload.encryption == PayloadEncryption::Decrypted
        {
            // Validate first, because other nodes cannot check the fields once they are encrypted.
            payload.validate_kind().map_err(Error::Object)?;
            *payload = self.keyring()?.encrypt_payload(blob, payload.clone())?;
        }
        Ok(())
    }

    /// Adds the keyed form of each entity tag to a `condition` on `blob`. The core knows only that
    /// form of an encrypted version's tag, so the client's plain tag would not match it.
    pub(crate) fn add_keyed_tags(
        &self,
        blob: BlobId,
        condition: &mut Condition,
    ) -> Result<(), Error> {
        for precondition in &mut condition.0 {
            if let Precondition::HasTag(tags) | Precondition::LacksTag(tags) = precondition
                && self.is_available()
            {
                self.keyring()?.add_keyed_tags(blob, tags);
            }
        }
        Ok(())
    }

    /// Returns a payload of the record `blob` with its digests and headers in plain form. Fails if
    /// this node lacks the key.
    pub(crate) fn decrypt(&self, blob: BlobId, payload: &Payload) -> Result<Payload, Error> {
        if payload.encrypted_fields().is_none() {
            return Ok(payload.clone());
        }
        let result = self.keyring()?.decrypt_payload(blob, payload);
        Ok(result.inspect_err(|error| self.note_missing_key(error))?)
    }

    /// Returns a payload of the record `blob` in plain form, or as it is stored if this node cannot
    /// read the file.
    pub fn decrypt_if_possible(&self, blob: BlobId, payload: &Payload) -> Payload {
        self.decrypt(blob, payload)
            .unwrap_or_else(|_| payload.clone())
    }

    /// Returns the record `blob` with the digests of its files and their blocks in plain form, as
    /// far as this node has the keys. The result is only good for showing.
    pub fn for_display(&self, blob: BlobId, record: Record) -> Record {
        if !record.payloads().any(Payload::is_encrypted) {
            return record;
        }
        let mut versions = record.versions().to_vec();
        for version in &mut versions {
            if let Content::Payload(payload) = &mut version.content
                && let Ok(shown) = self.with_plain_hashes(blob, payload)
            {
                *payload = shown;
            }
        }
        versions.into()
    }

    /// Decrypts a payload, and gives its list the hashes and sizes of the plain blocks.
    fn with_plain_hashes(&self, blob: BlobId, stored: &Payload) -> Result<Payload, Error> {
        let keyring = self.keyring()?;
        let mut payload = keyring.decrypt_payload(blob, stored)?;
        let mut segments = Vec::from_iter(payload.extent().segments());
        for segment in &mut segments {
            segment.plain = keyring.plain_block(blob, segment)?;
        }
        payload.list = Extent::join(segments).map_err(Error::internal)?.list;
        Ok(payload)
    }

    /// Gives the encrypted ones among these `objects` of a bucket their real digests. An object
    /// that cannot be decrypted stays as it is.
    pub(crate) fn decrypt_listed<'a>(
        &self,
        guid_of: impl Fn(&str) -> BlobId,
        objects: impl Iterator<Item = &'a mut ListedObject>,
    ) -> Result<(), Error> {
        for object in objects {
            let Some(encrypted) = &object.encrypted else {
                continue;
            };
            let decrypted = self.keyring()?.decrypt(guid_of(&object.key), encrypted);
            match decrypted {
                Ok(summary) => {
                    object.hash = summary.hash;
                    object.has_blake3 = summary.has_blake3;
                    object.tag = summary.etag;
                }
                Err(error) => self.note_missing_key(&error),
            }
        }
        Ok(())
    }

    /// Returns `event` with its writer, entity tag and headers decrypted. A field whose key is
    /// missing stays as it is, because an error would hold up the event's queue for good.
    pub(crate) fn decrypt_event(&self, event: &BucketEvent) -> BucketEvent {
        let mut event = event.clone();
        let blob = BlobId::of_key(self.0.owner, &event.bucket, &event.key);
        if let Some(encrypted) = &event.encrypted
            && let Some((_, entity_tag, _)) = &mut event.content
            && let Ok(keyring) = self.keyring()
            && let Ok(summary) = keyring.decrypt(blob, encrypted)
        {
            *entity_tag = summary.entity_tag();
        }
        if let Some(EventHeaders::Encrypted(encrypted)) = &event.headers
            && let Ok(keyring) = self.keyring()
            && let Ok(details) = keyring.decrypt(blob, encrypted)
        {
            event.headers = Some(EventHeaders::of_details(details));
        }
        if let Some(stored) = &event.writer
            && let Ok(writer) = self.open_writer(stored)
        {
            event.writer = Some(Confidential::Plain(writer));
        }
        event
    }

    /// Returns a stored multipart upload with its headers decrypted, if they are encrypted.
    pub(crate) fn decrypt_upload(&self, mut upload: Upload) -> Result<Upload, Error> {
        if upload.encrypted.is_some() {
            self.keyring()?.decrypt_upload(&mut upload)?;
        }
        Ok(upload)
    }

    /// Replaces the keyed hash in a failed precondition on `blob` with the hash that clients know.
    pub(crate) fn decrypt_error(&self, blob: BlobId, error: Error) -> Error {
        if let Error::Precondition(Some(hash)) = error
            && let Some(plain) = self.plain_hash(blob, hash)
        {
            return Error::Precondition(Some(plain));
        }
        error
    }

    fn plain_hash(&self, blob: BlobId, stored: ContentHash) -> Option<ContentHash> {
        let record = self.0.store.blob(blob).ok()??;
        let payload = record.payloads().find(|payload| payload.hash == stored)?;
        Some(self.decrypt(blob, payload).ok()?.hash)
    }

    /// Returns the keys with which the blocks of `extent` in the record `blob` are read, or `None`
    /// if they are not encrypted. Fails for an encrypted file of another owner.
    pub(crate) fn keyring_for(
        &self,
        blob: BlobId,
        extent: &Extent,
    ) -> Result<Option<Arc<Keyring>>, Error> {
        if !extent.is_encrypted() {
            return Ok(None);
        }
        if blob.owner() != Some(self.0.owner) {
            return Err(KeyError::OtherOwner.into());
        }
        Ok(Some(self.keyring()?))
    }
}
