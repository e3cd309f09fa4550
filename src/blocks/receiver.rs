//! Cuts an upload into blocks while it arrives.
//!
//! 1. An upload of one block stays at this node until its write, which brings the block along.
//! 2. Of a longer one, each block is sent on as a part as soon as it is complete. So this node
//!    needs room for only a few blocks, and the client is slowed down if the other nodes lag.
//! 3. The digests of the whole file are computed only if the caller asks for them.

mod block_writer;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::model::blocks::{Cutting, Extent};
use gossip_cdn_protocol::{ContentHash, Sha256Digest, StoreError};
use gossip_cdn_store::Observer;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use self::block_writer::BlockWriter;
use crate::parts::PartWriter;
use crate::{Blocks, Error, Kept, Target};

/// Whether a file may be compressed. It is not asked for small files, which never are.
type MayCompress<'a> = &'a (dyn Fn() -> Result<bool, StoreError> + Sync);

/// An upload that is arriving. It leaves nothing behind if it is dropped.
pub struct Receiver<'a> {
    blocks: &'a Blocks,
    target: Target,
    cutting: Cutting,
    /// The last block, as far as it has arrived.
    last: BlockWriter<'a>,
    /// The blocks before it, if there are any.
    parts: Option<Box<PartWriter>>,
    hashers: Option<Arc<Mutex<Hashers>>>,
}

/// Computes the digests of a whole file.
#[derive(Default)]
struct Hashers {
    blake3: blake3::Hasher,
    sha256: Sha256,
}

impl Blocks {
    /// Begins an upload. If it `needs_digests`, it gets the BLAKE3 and the SHA-256 of all its
    /// bytes. `may_compress` is asked for each block that is large enough.
    pub fn receiver<'a>(
        &'a self,
        target: Target,
        cutting: Cutting,
        needs_digests: bool,
        may_compress: MayCompress<'a>,
    ) -> Receiver<'a> {
        let hashers = needs_digests.then(Arc::default);
        let last = BlockWriter::new(self, hashers.clone().map(observer), may_compress);
        Receiver {
            blocks: self,
            target,
            cutting,
            last,
            parts: None,
            hashers,
        }
    }
}

fn observer(hashers: Arc<Mutex<Hashers>>) -> Observer {
    Arc::new(move |bytes| {
        let Hashers { blake3, sha256 } = &mut *hashers.lock();
        blake3.update(bytes);
        sha256.update(bytes);
    })
}

impl<'a> Receiver<'a> {
    /// Waits for the client's next bytes. Frees most memory of the upload if they come late.
    pub async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Error> {
        self.last.wait_for(next).await
    }

    /// Takes the next bytes. After an error the upload can only be dropped.
    pub fn write(&mut self, bytes: Bytes) -> LocalBoxFuture<'_, Result<(), Error>> {
        Box::pin(self.write_unboxed(bytes))
    }

    async fn write_unboxed(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        while !bytes.is_empty() {
            let index = self.parts.as_ref().map_or(0, |parts| parts.count());
            match usize::try_from(self.cutting.block_size(index) - self.last.plain_size())
                .unwrap_or(usize::MAX)
            {
                0 => Box::pin(self.send_on()).await?,
                rest => {
                    self.last
                        .write(bytes.split_to(rest.min(bytes.len())))
                        .await?
                }
            }
        }
        Ok(())
    }

    /// Ends the present block, and begins the next one.
    async fn send_on(&mut self) -> Result<(), Error> {
        let next = self.last.successor();
        let (segment, stored) = std::mem::replace(&mut self.last, next).finish().await?;
        let parts = match &mut self.parts {
            Some(parts) => parts,
            None => self
                .parts
                .insert(Box::new(self.blocks.part_writer(self.target)?)),
        };
        parts.add(segment, stored).await
    }

    /// Ends the upload, and waits until its parts have their copies.
    pub fn finish(self) -> LocalBoxFuture<'a, Result<Kept, Error>> {
        Box::pin(self.finish_unboxed())
    }

    async fn finish_unboxed(self) -> Result<Kept, Error> {
        let (segment, stored) = self.last.finish().await?;
        let mut kept = match self.parts {
            None => Kept::here(Extent::join([segment])?, stored),
            Some(mut parts) => {
                Box::pin(parts.add(segment, stored)).await?;
                Box::pin(parts.finish()).await?
            }
        };
        if let Some(hashers) = self.hashers {
            let Hashers { blake3, sha256 } = &mut *hashers.lock();
            kept.extent.hash = ContentHash(blake3.finalize().into());
            kept.sha256 = Some(Sha256Digest(sha256.finalize_reset().into()));
        }
        Ok(kept)
    }
}
