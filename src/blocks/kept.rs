//! Protects the blocks of a new file from garbage collection until the write of its record has
//! succeeded or failed.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::encryption::PayloadEncryption;
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Block, Payload, Sha256Digest, Store as _};
use gossip_cdn_server::write_queue::Ticket;
use gossip_cdn_store::Generation;

use crate::local::LocalBlock;
use crate::parts::Parts;
use crate::{Blocks, Error, Target};

/// The bytes of a file that has no record yet. Hold this until its write has ended.
pub struct Kept {
    /// The hash, the size and the blocks of the file.
    pub extent: Extent,
    /// The SHA-256 of the file, if it is known.
    pub sha256: Option<Sha256Digest>,
    /// Whether the file is encrypted. The blocks show that too, but an empty file has none.
    pub(crate) is_encrypted: bool,
    /// The write of these bytes cannot have more copies than this.
    pub most_copies: usize,
    guard: Guard,
    /// Keeps the upload's places in the write queue, because a write outlives a client that leaves.
    pub(crate) ticket: Ticket,
}

/// What protects the blocks of a [`Kept`] from garbage collection.
enum Guard {
    /// The file is one block, which is staged or stored at this node.
    Here(LocalBlock),
    /// Each block has a part. The parts are removed when this value is dropped.
    Parts(Arc<Parts>),
    /// These existing records name the blocks.
    Records(Vec<BlobId>),
}

impl Kept {
    /// Describes a file of one block, which is at this node.
    pub(crate) fn here(extent: Extent, block: LocalBlock) -> Self {
        Self {
            extent,
            sha256: None,
            is_encrypted: false,
            most_copies: usize::MAX,
            guard: Guard::Here(block),
            ticket: Ticket::default(),
        }
    }

    /// Describes a file whose blocks were written as `parts`, each with at least `most_copies`
    /// copies.
    pub(crate) fn in_parts(extent: Extent, parts: Arc<Parts>, most_copies: usize) -> Self {
        Self {
            extent,
            sha256: None,
            is_encrypted: false,
            most_copies,
            guard: Guard::Parts(parts),
            ticket: Ticket::default(),
        }
    }

    /// Describes a file whose blocks are named by existing `records`. Its write fails with
    /// `SourceGone` if those records no longer name them.
    pub fn by_records(extent: Extent, records: Vec<BlobId>) -> Self {
        Self {
            extent,
            sha256: None,
            is_encrypted: false,
            most_copies: usize::MAX,
            guard: Guard::Records(records),
            ticket: Ticket::default(),
        }
    }

    /// Notes that this file has the same content as `source`. It takes over the SHA-256 of
    /// `source`, and counts as encrypted if `source` is.
    #[must_use]
    pub fn as_copy_of(mut self, source: &Payload) -> Self {
        self.sha256 = source.sha256;
        self.encrypted_if(source.is_encrypted())
    }

    /// Marks the file as encrypted, even if it has no block that shows it.
    #[must_use]
    pub fn encrypted_if(mut self, is_encrypted: bool) -> Self {
        self.is_encrypted |= is_encrypted;
        self
    }

    /// Returns the payload for a version that has these bytes. For an encrypted file, the payload
    /// is still in plain form, and the caller must encrypt it before the write.
    pub fn describe(&self, media_type: String, kind: PayloadKind) -> Payload {
        // `Decrypted` marks the payload of an encrypted file while it is in plain form.
        let encryption = if self.is_encrypted || self.extent.is_encrypted() {
            PayloadEncryption::Decrypted
        } else {
            PayloadEncryption::None
        };
        Payload {
            sha256: self.sha256,
            encryption,
            ..Payload::new(self.extent.clone(), media_type, kind)
        }
    }

    /// Returns the GUIDs of the records that protect the file's blocks until its own record is
    /// written, for [`gossip_cdn_protocol::io::Write::sources`].
    pub fn sources(&self) -> Vec<BlobId> {
        match &self.guard {
            Guard::Here(_) => Vec::new(),
            // There is one part for each block, and their numbers begin at 1.
            Guard::Parts(parts) => (1..=u16::MAX)
                .take(self.extent.blocks().count())
                .map(|number| parts.id.part(parts.owner, number))
                .collect(),
            Guard::Records(records) => records.clone(),
        }
    }

    /// Returns the generation of the store that has the pinned block, or `None` if records protect
    /// the blocks. The write must happen in that generation, because a reopened store may have lost
    /// the block.
    pub fn generation(&self) -> Option<Generation> {
        if let Guard::Here(block) = &self.guard {
            Some(block.generation())
        } else {
            None
        }
    }

    /// Notes that the write of these bytes has succeeded. If this value is dropped without this
    /// call, placement checks whether the upload has left a surplus copy.
    pub async fn on_written(&mut self, written: &Written) {
        if let Guard::Here(block) = &mut self.guard {
            block.on_written(written).await;
        }
    }

    /// Returns the GUID that the file's write must use, or `None` if any will do. The GUID is fixed
    /// if the blocks are protected by parts, temporary records that each name their target.
    pub fn target(&self) -> Option<BlobId> {
        if let Guard::Parts(parts) = &self.guard {
            Some(parts.target)
        } else {
            None
        }
    }
}

impl Blocks {
    /// Protects the blocks of an existing file for another write, even if that file is deleted
    /// meanwhile. The blocks pass through this node one by one, like an upload, but those that are
    /// already here are not read.
    pub fn keep<'a>(
        &'a self,
        extent: &'a Extent,
        target: Target,
    ) -> BoxFuture<'a, Result<Kept, Error>> {
        Box::pin(async move {
            if let Some(segment) = extent.only_segment() {
                let block = self.pin_or_fetch(segment.block).await?;
                return Ok(Kept::here(extent.clone(), block));
            }
            self.keep_in_parts(extent, target).await
        })
    }

    /// Protects the blocks of an existing file by writing a part, a temporary record, for each.
    ///
    /// Unlike [`Self::keep`], this does so even for a file of one block. So the file's write always
    /// lists source records, and the caller can add further ones to that list.
    pub async fn keep_in_parts(&self, extent: &Extent, target: Target) -> Result<Kept, Error> {
        let mut parts = self.part_writer(target)?;
        for segment in extent.segments() {
            let block = self.pin_or_fetch(segment.block).await?;
            parts.add(segment, block, None).await?;
        }
        let mut kept = parts.finish().await?;
        kept.extent = extent.clone();
        Ok(kept)
    }

    /// Pins a block at this node. Fetches it from another node first if it is not here.
    async fn pin_or_fetch(&self, block: Block) -> Result<LocalBlock, Error> {
        // This keeps a fetched block from being deleted before `reuse` has pinned it.
        let _guard = self.store.guard_for_reader(block.hash);
        if let Some(stored) = self.store.reuse(block).await? {
            return Ok(LocalBlock::Existing(stored));
        }

        self.await_room(block.size).await?;
        // A fetch needs the key of any one record that names the block.
        let mut record_keys = self.store.referrers(block.hash, KeyHash(0), 1)?;
        let key = record_keys.pop().ok_or(Error::NoHolder)?;
        // The first wait queues the request, and the second is for the block.
        let arrival = self.driver.want(Missing::new(block, key)).await;
        arrival.await?;
        let stored = self.store.reuse(block).await?.ok_or(Error::NoHolder)?;
        Ok(LocalBlock::Existing(stored))
    }
}
