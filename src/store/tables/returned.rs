//! The objects that were deleted, and have **returned** through a recovery (proposal 0070).
//!
//! A recovery continues from the survivors' records, which may lack a delete. If a node that has
//! the tombstone comes back, the object is deleted again. But if that node has already removed the
//! tombstone, it accepts the object like all other nodes. Only its floor still shows that the
//! object was deleted, and it gives up that floor for those of the new log.
//!
//! 1. A complete node that leaves its log keeps its floors as *former floors*. They decide nothing.
//! 2. An object has returned if the node lacked it, and the former floors vouch for its deletion.
//! 3. A node that loses records to damage forgets its former floors, because it then lacks objects
//!    that nobody has deleted.
//! 4. An object counts as returned until its key is written or deleted, or the operator keeps it.

use std::ops::Bound;

use gossip_cdn_protocol::{BlobId, StoreError};

use crate::tables::{self, KeyBytes};
use crate::writer::queue::Request;
use crate::{Store, reading};

/// The most objects in one page.
const PAGE: usize = 1000;

impl Store {
    /// Returns the next page of the GUIDs of deleted objects that a recovery has brought back.
    /// `after` is the last GUID of the previous page. The result is empty after the last page.
    pub fn returned_page(&self, after: Option<BlobId>) -> Result<Vec<BlobId>, StoreError> {
        let after = after.map(|blob| tables::key_bytes(self.key(blob)));
        let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        reading(|| {
            let view = self.shared.view()?;
            let mut page = Vec::new();
            for row in view
                .range(tables::RETURNED, (start, Bound::Unbounded))?
                .take(PAGE)
            {
                let (key, _) = row?;
                page.push(tables::key_of(key.value()).blob);
            }
            Ok(page)
        })
    }

    /// Forgets which deleted objects a recovery has brought back. The objects themselves stay.
    pub async fn forget_returned(&self) -> Result<(), StoreError> {
        let mut page = self.returned_page(None)?;
        while let Some(&last) = page.last() {
            let keys: Vec<KeyBytes> = page
                .into_iter()
                .map(|blob| tables::key_bytes(self.key(blob)))
                .collect();
            self.shared
                .queue
                .ask(|reply| Request::ForgetReturned(keys, reply))
                .await?;
            page = self.returned_page(Some(last))?;
        }
        Ok(())
    }
}
