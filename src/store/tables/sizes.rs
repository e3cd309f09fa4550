//! Indexes by size those files whose blocks do not lead to them: encrypted files, which share no
//! block with an equal upload, and the private entries of the trash. With these, a restore finds
//! out whether the content of a public file has become private since.
//!
//! ```text
//! key    owner (4), size (8), stamp of the upload (8), then the GUID (16) or the entry's key (14)
//! ```

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::TrashEntry;
use gossip_cdn_protocol::{BlobId, Record, Stamp, StoreError, Version};
use uuid::Uuid;

use crate::trash::rows::EntryRow;
use crate::{Store, reading, tables};

type Prefix = [u8; 20];

/// Returns the beginning of a key: the owner, the size and the stamp of the upload.
fn prefix(owner: OwnerId, size: u64, written: Stamp) -> Prefix {
    let rest: [u8; 16] = tables::join(&size.to_be_bytes(), &written.0.to_be_bytes());
    tables::join(&owner.0.to_be_bytes(), &rest)
}

/// Returns the beginning of the key for a `version` of `blob`, or `None` if that version has no
/// content. A common blob counts as the founder's.
fn prefix_of(blob: BlobId, version: &Version) -> Option<Prefix> {
    let owner = blob.owner().unwrap_or(OwnerId::FOUNDER);
    Some(prefix(
        owner,
        version.content.payload()?.size,
        version.written(),
    ))
}

/// Returns the keys that a record has in [`tables::ENCRYPTED_SIZES`]: one for each encrypted
/// version, except for the objects of a site's releases.
pub(crate) fn encrypted_keys(blob: BlobId, record: &Record) -> Vec<[u8; 36]> {
    let mut keys = Vec::new();
    for version in record.versions() {
        if let Some(payload) = version.content.payload()
            && payload.is_encrypted()
            && !payload.object().is_some_and(|one| one.is_of_release())
            && let Some(prefix) = prefix_of(blob, version)
        {
            keys.push(tables::join(&prefix, blob.0.as_bytes()));
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns the key of an entry in [`tables::TRASH_SIZES`]. Returns `None` unless the entry is
/// listed, and its file was private.
pub(crate) fn trash_key(row: &EntryRow) -> Option<[u8; 34]> {
    let prefix = prefix_of(row.entry.blob, &row.entry.version)?;
    (row.is_listed && !row.entry.was_public).then(|| tables::join(&prefix, &row.key()))
}

impl Store {
    /// Returns whether `owner` has an encrypted file.
    pub fn has_encrypted_files(&self, owner: OwnerId) -> Result<bool, StoreError> {
        let first: [u8; 36] = tables::join(&owner.0.to_be_bytes(), &[0; 32]);
        let last: [u8; 36] = tables::join(&owner.0.to_be_bytes(), &[u8::MAX; 32]);
        reading(|| {
            let view = self.shared.view()?;
            let mut rows = view.range(tables::ENCRYPTED_SIZES, &first..=&last)?;
            Ok(rows.next().transpose()?.is_some())
        })
    }

    /// Returns the GUIDs of at most `limit` encrypted files of `owner` that have `size` bytes, and
    /// were uploaded after `stamp`.
    pub fn encrypted_files_of_size(
        &self,
        owner: OwnerId,
        size: u64,
        stamp: Stamp,
        limit: usize,
    ) -> Result<Vec<BlobId>, StoreError> {
        // The greatest suffix makes the range begin after the files that have `stamp` itself.
        let first: [u8; 36] = tables::join(&prefix(owner, size, stamp), &[u8::MAX; 16]);
        let last: [u8; 36] = tables::join(&prefix(owner, size, Stamp(u64::MAX)), &[u8::MAX; 16]);
        reading(|| {
            let view = self.shared.view()?;
            let mut blobs = Vec::new();
            for row in view
                .range(tables::ENCRYPTED_SIZES, &first..=&last)?
                .take(limit)
            {
                let (index_key, _) = row?;
                let (_prefix, guid) = tables::halves::<20, 16>(index_key.value());
                blobs.push(BlobId(Uuid::from_bytes(guid)));
            }
            Ok(blobs)
        })
    }

    /// Returns at most `limit` entries of `owner` in this node's trash that were private, have
    /// `size` bytes, and were uploaded after `stamp`.
    pub fn private_entries_of_size(
        &self,
        owner: OwnerId,
        size: u64,
        stamp: Stamp,
        limit: usize,
    ) -> Result<Vec<TrashEntry>, StoreError> {
        // The greatest suffix makes the range begin after the entries that have `stamp` itself.
        let first: [u8; 34] = tables::join(&prefix(owner, size, stamp), &[u8::MAX; 14]);
        let last: [u8; 34] = tables::join(&prefix(owner, size, Stamp(u64::MAX)), &[u8::MAX; 14]);
        reading(|| {
            let view = self.shared.view()?;
            let mut entries = Vec::new();
            for row in view.range(tables::TRASH_SIZES, &first..=&last)?.take(limit) {
                let (index_key, _) = row?;
                let (_prefix, entry_key) = tables::halves::<20, 14>(index_key.value());
                if let Some(entry_row) = view.entry(&entry_key)? {
                    entries.push(entry_row.entry);
                }
            }
            Ok(entries)
        })
    }
}
