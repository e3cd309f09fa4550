//! Indexes the records of unfinished uploads and of their parts
//! ([`gossip_cdn_protocol::model::blocks::upload`]).
//!
//! ```text
//! key    owner (4), the GUID of the upload (16), its node (16), the number of the part or zero (2)
//! ```

use std::ops::Bound;

use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, NodeId, Record, StoreError, Version};
use redb::Error;
use uuid::Uuid;

use crate::view::View;
use crate::{Store, reading, tables};

type Key = [u8; 38];

/// Returns the key of a record in the index of unfinished uploads, or `None` unless one of its
/// versions is an upload or a part. All versions count, because after a recovery a tombstone may be
/// the winner and hide a part.
pub(crate) fn index_key(blob: BlobId, record: &Record) -> Option<Key> {
    let (upload, number) = record
        .versions()
        .iter()
        .find_map(|version| version.content.place_in_upload())?;
    Some(key(blob.owner()?, upload, number))
}

/// Returns the first version of a record that is not a tombstone.
fn live_version(record: &Record) -> Option<Version> {
    record
        .versions()
        .iter()
        .find(|version| !version.content.is_tombstone())
        .cloned()
}

/// Returns the key of an upload's part. The `number` 0 stands for the upload's own record.
fn key(owner: OwnerId, upload: UploadId, number: u16) -> Key {
    let owner = owner.0.to_be_bytes();
    let prefix = [&owner[..], upload.uuid.as_bytes(), upload.node.0.as_bytes()].concat();
    tables::join(&prefix, &number.to_be_bytes())
}

/// Returns the upload and the part number in a key of the index.
fn decode_key(key: &Key) -> (UploadId, u16) {
    let (_owner, after_owner) = tables::halves::<4, 34>(key);
    let (uuid, after_uuid) = tables::halves::<16, 18>(&after_owner);
    let (node, number) = tables::halves::<16, 2>(&after_uuid);
    let upload = UploadId {
        uuid: Uuid::from_bytes(uuid),
        node: NodeId(Uuid::from_bytes(node)),
    };
    (upload, u16::from_be_bytes(number))
}

impl Store {
    /// Returns the uploads of an owner that have a live record or part, the oldest first. Costs one
    /// seek for each.
    pub fn unfinished_uploads(&self, owner: OwnerId) -> Result<Vec<UploadId>, StoreError> {
        let first: Key = tables::join(&owner.0.to_be_bytes(), &[0; 34]);
        let last: Key = tables::join(&owner.0.to_be_bytes(), &[u8::MAX; 34]);
        reading(|| {
            let view = self.shared.view()?;
            let mut uploads = Vec::new();
            let mut start = Bound::Included(first);
            while let Some(row) = view
                .range(tables::UNFINISHED, (start.as_ref(), Bound::Included(&last)))?
                .next()
            {
                let (row_key, _) = row?;
                let (upload, _) = decode_key(row_key.value());
                uploads.push(upload);
                // Skip the remaining parts of this upload.
                start = Bound::Excluded(key(owner, upload, u16::MAX));
            }
            Ok(uploads)
        })
    }

    /// Returns at most `limit` live parts of an upload, in order, whose part numbers are above
    /// `after`.
    pub fn parts(
        &self,
        owner: OwnerId,
        upload: UploadId,
        after: u16,
        limit: usize,
    ) -> Result<Vec<(BlobId, Version)>, StoreError> {
        reading(|| self.parts_in(&self.shared.view()?, owner, upload, after, limit))
    }

    /// Reads from `view` at most `limit` live parts of an upload, in order, whose part numbers are
    /// above `after`.
    pub(crate) fn parts_in(
        &self,
        view: &View,
        owner: OwnerId,
        upload: UploadId,
        after: u16,
        limit: usize,
    ) -> Result<Vec<(BlobId, Version)>, Error> {
        let start = key(owner, upload, after);
        let end = key(owner, upload, u16::MAX);
        let mut parts = Vec::new();
        for row in view.range(tables::UNFINISHED, &start..=&end)? {
            let (row_key, _) = row?;
            if parts.len() == limit {
                break;
            }
            let (_, number) = decode_key(row_key.value());
            // The range includes `after` itself.
            if number == after {
                continue;
            }
            let blob = upload.part(owner, number);
            if let Some(record) = view.record(self.key(blob))?
                && let Some(version) = live_version(&record)
            {
                parts.push((blob, version));
            }
        }
        Ok(parts)
    }
}
