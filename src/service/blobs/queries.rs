//! Questions about blobs that read none of their bytes: which blobs exist, and where their copies
//! are.

use gossip_cdn_protocol::io::Counting;
use gossip_cdn_protocol::{BlobId, Payload, Record, StoreError};
use gossip_cdn_schema::blobs::{Holder, HoldersResponse};
use gossip_cdn_store::{ListPage, ListQuery};

use super::Blobs;
use crate::{Error, Service};

impl Blobs {
    /// The payload of a blob's winner; `None` if the blob is unknown here or deleted. This waits
    /// for nothing.
    pub fn current_payload(&self, blob: BlobId) -> Result<Option<Payload>, StoreError> {
        Ok(self
            .store
            .blob(blob)?
            .and_then(|record| record.winner()?.content.payload().cloned()))
    }

    /// The record of a blob, if this node has one. This waits for nothing.
    pub fn local_record(&self, blob: BlobId) -> Result<Option<Record>, StoreError> {
        self.store.blob(blob)
    }

    /// Whether this node can serve a payload without fetching it from another node.
    pub fn is_stored_here(&self, payload: &Payload) -> Result<bool, StoreError> {
        self.blocks.has_all(payload.blocks())
    }
}

impl Service {
    /// A page of blobs. The objects of other owners are left out, so a page may be short although
    /// more follow.
    pub fn list_blobs(&self, query: &ListQuery) -> Result<ListPage, Error> {
        let mut page = self.store.list(query)?;
        page.entries
            .retain(|(blob, _)| !self.is_foreign_object(*blob));
        Ok(page)
    }

    /// Asks the other nodes for their copies. Returns a count for each entry whose winner has a
    /// payload, in their order.
    pub async fn count_copies(&self, page: &ListPage) -> Result<Vec<usize>, Error> {
        let file_of = |(blob, record): &(BlobId, Record)| {
            Some((*blob, record.winner()?.content.payload()?.extent()))
        };
        let counts = self
            .blobs
            .blocks
            .count(
                &Vec::from_iter(page.entries.iter().filter_map(file_of)),
                Counting::All,
            )
            .await?;
        Ok(counts.files.iter().map(|file| file.copies).collect())
    }

    /// Asks which nodes store the payload of a blob's winner. Fails with [`Error::UnknownBlob`] if
    /// there is none.
    pub async fn holders(&self, blob: BlobId) -> Result<HoldersResponse, Error> {
        let found = self.driver.holders(blob).await?.ok_or(Error::UnknownBlob)?;
        let copies = self.replication_factor().await?;
        Ok(HoldersResponse {
            id: blob.to_string(),
            version: found.version.to_string(),
            holders: found
                .holders
                .into_iter()
                .map(|holder| Holder {
                    id: holder.id.to_string(),
                    address: holder.address,
                })
                .collect(),
            asked: found.asked,
            members: found.members,
            wanted: found.members.min(copies.unwrap_or(usize::MAX)),
        })
    }
}
