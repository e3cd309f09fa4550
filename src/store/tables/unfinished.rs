//! Indexes the records of unfinished uploads and of their parts
//! ([`gossip_cdn_protocol::model::blocks::upload`]).
//!
//! ```text
//! key    owner (4), the GUID of the upload (16), its node (16), the number of the part or zero (2)
//! ```

use std::ops::Bound;

use gossip_cdn_protocol::model::blocks::upload::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, NodeId, Record, StoreError, Version};
use redb::Error;
use uuid::Uuid;

use crate::view::View;
use crate::{Store, reading, tables};

type Key = [u8; 38];

/// The row of a hidden record; `None` if it has only tombstones. After a recovery, one may be the
/// winner and hide a part.
pub(crate) fn index_key(blob: BlobId, record: &Record) -> Option<Key> {
    let (upload, number) = record
        .versions()
        .iter()
        .find_map(|version| version.content.place_in_upload())?;
    Some(key(blob.owner()?, upload, number))
}

/// The first version that is no tombstone.
fn live_version(record: &Record) -> Option<Version> {
    record
        .versions()
        .iter()
        .find(|version| !version.content.is_tombstone())
        .cloned()
}

fn key(owner: OwnerId, upload: UploadId, number: u16) -> Key {
    tables::join(
        &[
            &owner.0.to_be_bytes()[..],
            upload.uuid.as_bytes(),
            upload.node.0.as_bytes(),
        ]
        .concat(),
        &number.to_be_bytes(),
    )
}

fn place_of(key: &Key) -> (UploadId, u16) {
    let (upload, number) = tables::halves::<36, 2>(key);
    let (uuid, node) = tables::halves::<16, 16>(&tables::halves::<4, 32>(&upload).1);
    (
        UploadId {
            uuid: Uuid::from_bytes(uuid),
            node: NodeId(Uuid::from_bytes(node)),
        },
        u16::from_be_bytes(number),
    )
}

impl Store {
    /// The uploads of an owner that have a live record or part, the oldest first. Costs one seek
    /// for each.
    pub fn unfinished_uploads(&self, owner: OwnerId) -> Result<Vec<UploadId>, StoreError> {
        let [first, last]: [Key; 2] =
            [0, u8::MAX].map(|byte| tables::join(&owner.0.to_be_bytes(), &[byte; 34]));
        reading(|| {
            let view = self.shared.view()?;
            let mut uploads = Vec::new();
            let mut start = Bound::Included(first);
            while let Some(row) = view
                .range(tables::UNFINISHED, (start.as_ref(), Bound::Included(&last)))?
                .next()
            {
                let (upload, _) = place_of(row?.0.value());
                uploads.push(upload);
                start = Bound::Excluded(key(owner, upload, u16::MAX));
            }
            Ok(uploads)
        })
    }

    /// At most `limit` live parts of an upload after the number `after`, in their order.
    pub fn parts(
        &self,
        owner: OwnerId,
        upload: UploadId,
        after: u16,
        limit: usize,
    ) -> Result<Vec<(BlobId, Version)>, StoreError> {
        reading(|| self.parts_in(&self.shared.view()?, (owner, upload), after, limit))
    }

    pub(crate) fn parts_in(
        &self,
        view: &View,
        (owner, upload): (OwnerId, UploadId),
        after: u16,
        limit: usize,
    ) -> Result<Vec<(BlobId, Version)>, Error> {
        let start = key(owner, upload, after);
        let end = key(owner, upload, u16::MAX);
        let mut parts = Vec::new();
        for row in view.range(tables::UNFINISHED, &start..=&end)? {
            let (_, number) = place_of(row?.0.value());
            if parts.len() == limit {
                break;
            } else if number > after {
                let blob = upload.part(owner, number);
                parts.extend(
                    view.record(self.key(blob))?
                        .and_then(|record| Some((blob, live_version(&record)?))),
                );
            }
        }
        Ok(parts)
    }
}
