//! Bytes that a write may name, because something keeps them until it has succeeded or failed.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Block, Payload, Sha256Digest, Store as _};
use gossip_cdn_store::{Generation, Stored};
use tokio::task::spawn_blocking;

use crate::parts::Parts;
use crate::{Blocks, Error, Target};

/// The bytes of a file that has no record yet. Hold this until its write has ended.
pub struct Kept {
    /// Their hash, their size and their blocks.
    pub extent: Extent,
    /// Their SHA-256, if it is known.
    pub sha256: Option<Sha256Digest>,
    /// The write of these bytes cannot have more copies than this.
    pub most_copies: usize,
    guard: Guard,
}

enum Guard {
    /// They are one block at this node.
    Here(Stored),
    /// Each block has a part, which goes with this value.
    Parts(Arc<Parts>),
    /// These records have them.
    Records(Vec<BlobId>),
}

impl Kept {
    pub(crate) fn here(extent: Extent, stored: Stored) -> Self {
        Self {
            extent,
            sha256: None,
            most_copies: usize::MAX,
            guard: Guard::Here(stored),
        }
    }

    pub(crate) fn in_parts(extent: Extent, parts: Arc<Parts>, most_copies: usize) -> Self {
        Self {
            extent,
            sha256: None,
            most_copies,
            guard: Guard::Parts(parts),
        }
    }

    /// Bytes that those records have. The write fails with `SourceGone` if they no longer do.
    pub fn by_records(extent: Extent, records: Vec<BlobId>) -> Self {
        Self {
            extent,
            sha256: None,
            most_copies: usize::MAX,
            guard: Guard::Records(records),
        }
    }

    /// The description of a file with these bytes.
    pub fn describe(&self, media_type: String, kind: PayloadKind) -> Payload {
        Payload {
            sha256: self.sha256,
            ..Payload::new(self.extent.clone(), media_type, kind)
        }
    }

    /// The [`gossip_cdn_protocol::io::Write::sources`] of its write.
    pub fn sources(&self) -> Vec<BlobId> {
        match &self.guard {
            Guard::Here(_) => Vec::new(),
            Guard::Parts(parts) => (1..=u16::MAX)
                .zip(self.extent.blocks())
                .map(|(number, _)| parts.id.part(parts.owner, number))
                .collect(),
            Guard::Records(records) => records.clone(),
        }
    }

    /// The generation of the store in which its write must happen, if it matters.
    pub fn generation(&self) -> Option<Generation> {
        if let Guard::Here(stored) = &self.guard {
            Some(stored.generation)
        } else {
            None
        }
    }

    /// The GUID that its write must have, if its parts name one.
    pub fn target(&self) -> Option<BlobId> {
        if let Guard::Parts(parts) = &self.guard {
            Some(parts.target)
        } else {
            None
        }
    }
}

impl Blocks {
    /// Keeps the bytes of an existing file for another write, whatever happens to that file. They
    /// pass through this node block by block, like an upload, but blocks that are here are not
    /// read.
    pub fn keep<'a>(
        &'a self,
        extent: &'a Extent,
        target: Target,
    ) -> BoxFuture<'a, Result<Kept, Error>> {
        Box::pin(async move {
            if let Some(segment) = extent.only_segment() {
                return Ok(Kept::here(extent.clone(), self.fetch(segment.block).await?));
            }
            self.keep_in_parts(extent, target).await
        })
    }

    /// The same, but even a single block gets a part. So the write has sources, and can name
    /// further ones.
    pub async fn keep_in_parts(&self, extent: &Extent, target: Target) -> Result<Kept, Error> {
        let mut parts = self.part_writer(target)?;
        for segment in extent.segments() {
            parts.add(segment, self.fetch(segment.block).await?).await?;
        }
        Ok(Kept {
            extent: extent.clone(),
            ..parts.finish().await?
        })
    }

    /// Pins a block, and fetches it if it is not here.
    async fn fetch(&self, block: Block) -> Result<Stored, Error> {
        let _pin = self.store.pin_for_reader(block.hash);
        if let Some(stored) = self.reuse(block).await? {
            return Ok(stored);
        }
        self.await_room(block.size).await?;
        let key = self
            .store
            .claimants(block.hash, KeyHash(0), 1)?
            .pop()
            .ok_or(Error::NoHolder)?;
        self.driver.want(Missing::new(block, key)).await.await?;
        self.reuse(block).await?.ok_or(Error::NoHolder)
    }

    async fn reuse(&self, block: Block) -> Result<Option<Stored>, Error> {
        let store = self.store.clone();
        Ok(spawn_blocking(move || store.reuse(block))
            .await
            .map_err(|_| Error::Stopped)??)
    }
}
