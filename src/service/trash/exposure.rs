//! Decides whether a restore would show strangers something that the owner has hidden from them.
//!
//! A file may become public unasked only if all of this holds:
//!
//! 1. It returns to its own place, and was public there when it was removed.
//! 2. All its later versions are public, and its link has not expired.
//! 3. Its content has not been copied or moved to a private file since its upload, even if that
//!    file is encrypted, or is in the trash by now.
//!
//! Likewise, a file may come under a stored link unasked only if that link opened it when it was
//! removed. Signed links are not stored, so they cannot be checked.

use gossip_cdn_protocol::model::grant::policy::Truth;
use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::model::trash::{TrashEntry, is_clients_file};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Block, Payload, Store as _, Version};

use super::payload_of;
use crate::buckets::BucketConfig;
use crate::{Error, Service};

/// Most possible copies of one kind that are examined. With more, one of them may be private.
const MAX_CANDIDATES: usize = 1000;

impl Service {
    /// Returns whether `entry` may be restored to its own place as a public file: it was public and
    /// has not expired, `current` is not private, and it has no private copy. `current` is the file
    /// that is in that place now, if any.
    pub(super) fn is_still_public(
        &self,
        entry: &TrashEntry,
        current: Option<&Payload>,
    ) -> Result<bool, Error> {
        // An expiry withdraws a link on purpose.
        let has_expired = matches!(&payload_of(entry)?.kind, PayloadKind::Blob(blob)
            if blob.expires.is_some_and(|expiry| expiry <= self.now()));
        if !entry.was_public || has_expired {
            return Ok(false);
        }
        if let Some(current) = current
            && !is_public(current, &self.bucket_config_of(current)?)
        {
            return Ok(false);
        }
        Ok(!self.may_have_private_copy(entry)?)
    }

    /// Returns one of `links` that would open `entry` once it is restored as `payload` of `blob`,
    /// but did not open it when it was removed.
    pub(super) fn link_that_gains<'a>(
        &self,
        links: &'a [StoredLink],
        entry: &TrashEntry,
        blob: BlobId,
        payload: &Payload,
    ) -> Result<Option<&'a StoredLink>, Error> {
        if links.is_empty() {
            return Ok(None);
        }
        let targets_of = |blob, payload: &Payload| match payload.object() {
            Some(object) => self.link_targets_of(&object.bucket, &object.key),
            None => Ok(vec![blob]),
        };
        let old_targets = targets_of(entry.blob, payload_of(entry)?)?;
        let new_targets = targets_of(blob, payload)?;
        Ok(links.iter().find(|link| {
            let had_file = link.created < entry.time() && old_targets.contains(&link.target);
            !had_file && new_targets.contains(&link.target)
        }))
    }

    /// Returns whether the content of `entry` may have been copied to a private file after its
    /// upload. A private file from before the upload does not count, because the owner has
    /// published the content since.
    fn may_have_private_copy(&self, entry: &TrashEntry) -> Result<bool, Error> {
        let payload = payload_of(entry)?;
        // All empty files share their block, and they have nothing to hide.
        let Some(block) = payload.blocks().find(|block| block.size > 0) else {
            return Ok(false);
        };
        let store = &self.store;
        let owner = self.buckets.owner;
        let written = entry.version.written();
        // A plain live copy shares the block. Encrypted copies and private ones in the trash are
        // looked up by their size instead.
        let from_start = KeyHash(0);
        let sharers = store.referrers(block.hash, from_start, MAX_CANDIDATES)?;
        let encrypted =
            store.encrypted_files_of_size(owner, payload.size, written, MAX_CANDIDATES)?;
        let removed =
            store.private_entries_of_size(owner, payload.size, written, MAX_CANDIDATES)?;
        // A list that was cut off may have left out a private copy.
        if [sharers.len(), encrypted.len(), removed.len()].contains(&MAX_CANDIDATES) {
            return Ok(true);
        }

        // These entries are known to be private. For the live files, that is still to be checked.
        for other in &removed {
            if self.may_be_later_copy(other.blob, &other.version, entry)? {
                return Ok(true);
            }
        }
        for blob in sharers.iter().map(|key| key.blob).chain(encrypted) {
            for version in store.blob(blob)?.unwrap_or_default().versions() {
                if self.may_be_later_copy(blob, version, entry)? && self.is_private(version)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns whether this `version` of `blob` is a later file of this owner that may have the
    /// content of `entry`. Only the sizes and the first blocks are compared.
    fn may_be_later_copy(
        &self,
        blob: BlobId,
        version: &Version,
        entry: &TrashEntry,
    ) -> Result<bool, Error> {
        let original = payload_of(entry)?;
        let Some(payload) = version.content.payload() else {
            return Ok(false);
        };
        let is_own = blob.owner().is_none_or(|owner| owner == self.buckets.owner);
        let is_later = version.written() > entry.version.written();
        if !is_own || !is_later || blob.is_hidden() || payload.size != original.size {
            return Ok(false);
        }
        let one = self.first_plain_block(blob, payload);
        let other = self.first_plain_block(entry.blob, original);
        match (one, other) {
            (Some(one), Some(other)) if one.size == other.size => Ok(one.hash == other.hash),
            // Without a key, or if the two were cut into blocks differently, they cannot be
            // compared. So a copy cannot be ruled out.
            _ => Ok(true),
        }
    }

    /// Returns the hash and the size of the plain bytes in the first block of a payload.
    fn first_plain_block(&self, blob: BlobId, payload: &Payload) -> Option<Block> {
        let segment = payload.extent().segments().next()?;
        let keyring = self.encryption.keyring().ok()?;
        keyring.plain_block(blob, &segment).ok()
    }

    /// Returns whether a live `version` is a client's file that strangers cannot read.
    fn is_private(&self, version: &Version) -> Result<bool, Error> {
        let Some(payload) = version.content.payload() else {
            return Ok(false);
        };
        let config = self.bucket_config_of(payload)?;
        let settings = self.owner_settings()?;
        // Access logs and the files of releases are not clients' files. The latter must not count
        // as private: their site shows them to everybody, although their bucket is private.
        let is_of_client = payload
            .object()
            .is_none_or(|object| is_clients_file(&settings, &config, &object.bucket, &object.key));
        Ok(is_of_client && !is_public(payload, &config))
    }

    /// Returns the settings of the bucket of `payload`, or the defaults if it has none.
    fn bucket_config_of(&self, payload: &Payload) -> Result<BucketConfig, Error> {
        let Some(object) = payload.object() else {
            return Ok(BucketConfig::default());
        };
        let bucket = self.buckets.bucket(&object.bucket)?;
        Ok(bucket.map(|bucket| bucket.config).unwrap_or_default())
    }
}

/// Returns whether strangers might be able to read `payload` as the current version in its place.
/// `config` has the settings of its bucket. An uncertain answer counts as public.
pub(super) fn is_public(payload: &Payload, config: &BucketConfig) -> bool {
    match payload.object() {
        Some(object) => config.publishes(object) != Truth::No,
        None => payload.is_public_blob(),
    }
}
