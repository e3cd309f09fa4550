//! Lists the stored links.

use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, StoreError};
use uuid::Uuid;

use crate::{Store, reading, tables};

impl Store {
    /// Returns the links of an owner that are not revoked, in no useful order. Costs one read for
    /// each link.
    pub fn links(&self, owner: OwnerId) -> Result<Vec<StoredLink>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let mut links = Vec::new();
            for row in view.range(tables::LINKS, ..)? {
                let (id, _) = row?;
                let blob = BlobId(Uuid::from_bytes(*id.value()));
                if blob.owner() != Some(owner) {
                    continue;
                }
                let record = view.record(self.key(blob))?.unwrap_or_default();
                if let Ok(link) = StoredLink::of(&record) {
                    links.push(link.clone());
                }
            }
            Ok(links)
        })
    }
}
