//! Questions about blobs that read none of their bytes: which blobs exist, and where their copies
//! are.

use gossip_cdn_protocol::io::Counting;
use gossip_cdn_protocol::{BlobId, Payload, Record, StoreError};
use gossip_cdn_schema::blobs::{Holder, HoldersResponse};
use gossip_cdn_store::{ListPage, ListQuery};

use super::Blobs;
use crate::{Error, Service};

impl Blobs {
    /// Returns the payload of a blob's current version in the local store; `None` if the blob is
    /// unknown here or deleted. Does not wait for other nodes.
    pub fn current_payload(&self, blob: BlobId) -> Result<Option<Payload>, StoreError> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        Ok(winning_payload(&record).cloned())
    }

    /// Returns the record of a blob, if this node has one. Does not wait for other nodes.
    pub fn local_record(&self, blob: BlobId) -> Result<Option<Record>, StoreError> {
        self.store.blob(blob)
    }

    /// Returns whether this node can serve a payload without fetching blocks from another node.
    pub fn is_stored_here(&self, payload: &Payload) -> Result<bool, StoreError> {
        self.blocks.has_all(payload.blocks())
    }
}

impl Service {
    /// Returns a page of blobs. The objects of other owners are left out, so a page may be short
    /// although more follow.
    pub fn list_blobs(&self, query: &ListQuery) -> Result<ListPage, Error> {
        let mut page = self.store.list(query)?;
        page.entries
            .retain(|(blob, _)| !self.is_foreign_object(*blob));
        for (blob, record) in &mut page.entries {
            *record = self.encryption.for_display(*blob, std::mem::take(record));
        }
        Ok(page)
    }

    /// Asks the other nodes how many copies the blobs of a page have. Returns the counts in the
    /// order of the page, but skips entries without content, such as deleted blobs.
    pub async fn count_copies(&self, page: &ListPage) -> Result<Vec<usize>, Error> {
        let mut files = Vec::new();
        for (blob, record) in &page.entries {
            if let Some(payload) = winning_payload(record) {
                files.push((*blob, payload.extent()));
            }
        }
        let counts = self.blobs.blocks.count(&files, Counting::All).await?;
        Ok(counts.files.iter().map(|file| file.copies).collect())
    }

    /// Asks the members which of them store the content of a blob's current version. Fails with
    /// [`Error::UnknownBlob`] if the blob has no content.
    pub async fn holders(&self, blob: BlobId) -> Result<HoldersResponse, Error> {
        let answer = self.driver.holders(blob).await?.ok_or(Error::UnknownBlob)?;
        let wanted_copies = match self.replication_factor().await? {
            Some(copies) => copies.min(answer.members),
            None => answer.members, // Every node keeps a copy.
        };
        Ok(HoldersResponse {
            id: blob.to_string(),
            version: answer.version.to_string(),
            holders: answer
                .holders
                .into_iter()
                .map(|holder| Holder {
                    id: holder.id.to_string(),
                    address: holder.address,
                })
                .collect(),
            asked: answer.asked,
            members: answer.members,
            wanted: wanted_copies,
        })
    }
}

fn winning_payload(record: &Record) -> Option<&Payload> {
    record.winner()?.content.payload()
}
