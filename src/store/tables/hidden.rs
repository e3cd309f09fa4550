//! Lists the hidden records that have an index of GUIDs: stored links, and the batches of the audit
//! trail.

use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::audit::AuditBatch;
use gossip_cdn_protocol::{BlobId, Record, StoreError};
use uuid::Uuid;

use super::StoreTable;
use crate::{Store, reading, tables};

impl Store {
    /// Returns the links of an owner that are not revoked, in no useful order. Costs one read for
    /// each link.
    pub fn links(&self, owner: OwnerId) -> Result<Vec<StoredLink>, StoreError> {
        self.read_indexed(tables::LINKS, owner, |record| StoredLink::of(record).ok())
    }

    /// Returns the batches of an owner's audit trail, in no useful order. Costs one read for each.
    pub fn audit_batches(&self, owner: OwnerId) -> Result<Vec<AuditBatch>, StoreError> {
        self.read_indexed(tables::AUDIT, owner, AuditBatch::of)
    }

    /// Reads each record of `owner` whose GUID is in `index`, and returns what `content_of` finds
    /// in it. Skips the records in which it finds nothing.
    fn read_indexed<T: Clone>(
        &self,
        index: StoreTable<&'static [u8; 16], ()>,
        owner: OwnerId,
        content_of: impl Fn(&Record) -> Option<&T>,
    ) -> Result<Vec<T>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let mut contents = Vec::new();
            for row in view.range(index, ..)? {
                let (id, _) = row?;
                let blob = BlobId(Uuid::from_bytes(*id.value()));
                if blob.owner() != Some(owner) {
                    continue;
                }
                let record = view.record(self.key(blob))?.unwrap_or_default();
                contents.extend(content_of(&record).cloned());
            }
            Ok(contents)
        })
    }
}
