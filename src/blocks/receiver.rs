//! Cuts an upload into blocks while it arrives.
//!
//! 1. An upload of one block stays at this node until its write, which brings the block along.
//! 2. Of a longer one, each block is sent on as a part as soon as it is complete. So this node
//!    needs room for only a few blocks, and the client is slowed down if the other nodes lag.
//! 3. The digests of the whole file are computed only if the caller asks for them. That happens
//!    while its blocks are being stored.
//! 4. Each block takes its places in the node's write queue before it is stored, and keeps them
//!    until its write is decided.

mod block_writer;

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::sha256::Sha256;
use gossip_cdn_platform::stage::{Stage, Stages};
use gossip_cdn_protocol::model::blocks::{Cutting, Extent};
use gossip_cdn_protocol::model::encryption::Keyring;
use gossip_cdn_protocol::{ContentHash, Sha256Digest, StoreError};
use gossip_cdn_server::write_queue::Ticket;

use self::block_writer::BlockWriter;
use crate::parts::PartWriter;
use crate::{Blocks, Error, Kept, Target};

/// Decides whether a file may be compressed. It is not called for small files, which never are.
type MayCompress<'a> = &'a (dyn Fn() -> Result<bool, StoreError> + Sync);

/// What is done to the bytes of an upload before they are stored.
#[derive(Clone)]
pub struct Processing<'a> {
    /// Called for each block that is large enough to compress.
    pub may_compress: MayCompress<'a>,
    /// Present if the blocks are to be encrypted, with its current key.
    pub keyring: Option<Arc<Keyring>>,
}

/// An upload that is arriving. It leaves nothing behind if it is dropped.
pub struct Receiver<'a> {
    blocks: &'a Blocks,
    ticket: &'a Ticket,
    target: Target,
    cutting: Cutting,
    /// The block that is arriving now.
    current: BlockWriter<'a>,
    /// Writes the earlier blocks as parts; `None` while there are none.
    parts: Option<Box<PartWriter>>,
    hashers: Option<Stage<Hashers>>,
}

/// Computes the digests of a whole file.
#[derive(Default)]
struct Hashers {
    blake3: blake3::Hasher,
    sha256: Sha256,
}

impl Hashers {
    fn update(&mut self, bytes: &[u8]) {
        self.blake3.update(bytes);
        self.sha256.update(bytes);
    }
}

impl Blocks {
    /// Returns the stages in which this node computes the digests of uploads.
    pub fn stages(&self) -> &Stages {
        &self.stages
    }

    /// Begins an upload. With `needs_digests`, the BLAKE3 and the SHA-256 of the whole file are
    /// computed.
    pub fn receiver<'a>(
        &'a self,
        ticket: &'a Ticket,
        target: Target,
        cutting: Cutting,
        needs_digests: bool,
        processing: Processing<'a>,
    ) -> Result<Receiver<'a>, Error> {
        let hashers = needs_digests.then(|| self.stages.begin(Hashers::default(), Hashers::update));
        let current = BlockWriter::new(self, target, processing)?;
        Ok(Receiver {
            blocks: self,
            ticket,
            target,
            cutting,
            current,
            parts: None,
            hashers,
        })
    }
}

impl<'a> Receiver<'a> {
    /// Waits for `next`, the client's next bytes. Frees most of the upload's memory if they come
    /// late.
    pub async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Error> {
        self.current.wait_for(next).await
    }

    /// Appends `bytes` to the upload. After an error, the upload can only be dropped.
    pub fn write(&mut self, bytes: Bytes) -> LocalBoxFuture<'_, Result<(), Error>> {
        Box::pin(self.write_unboxed(bytes))
    }

    /// Appends `bytes` to the current block, and begins a new block whenever that one is full.
    async fn write_unboxed(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.ticket.on_bytes(bytes.len());
        if let Some(hashers) = &mut self.hashers {
            poll_fn(|context| hashers.poll_ready(context))
                .await
                .map_err(|_| Error::Stopped)?;
            hashers.push(&bytes);
        }
        while !bytes.is_empty() {
            let room = self.room_in_block();
            if room == 0 {
                Box::pin(self.begin_next_block()).await?;
            } else {
                let chunk = bytes.split_to(room.min(bytes.len()));
                self.current.write(chunk).await?;
            }
        }
        Ok(())
    }

    /// Returns how many more plain bytes belong to the current block.
    fn room_in_block(&self) -> usize {
        let index = self.parts.as_ref().map_or(0, |parts| parts.count());
        let room = self.cutting.block_size(index) - self.current.plain_size();
        usize::try_from(room).unwrap_or(usize::MAX)
    }

    /// Finishes the current block, starts to write it as a part, and begins the next block.
    async fn begin_next_block(&mut self) -> Result<(), Error> {
        self.wait_for_admission().await?;
        let next = self.current.successor()?;
        let full_block = std::mem::replace(&mut self.current, next);
        let (segment, block) = full_block.finish().await?;

        let parts = match &mut self.parts {
            Some(parts) => parts,
            None => {
                let parts = self.blocks.part_writer(self.target)?;
                self.parts.insert(Box::new(parts))
            }
        };
        parts.add(segment, block, self.ticket.take_place()).await
    }

    /// Waits until the node's write queue admits the current block, which is complete. Fails if the
    /// queue refuses it.
    async fn wait_for_admission(&mut self) -> Result<(), Error> {
        let places = self.ticket.on_block(self.current.plain_size());
        self.current.wait_for(places).await?.map_err(Error::Shed)
    }

    /// Ends the upload, and waits until its parts have their copies.
    pub fn finish(self) -> LocalBoxFuture<'a, Result<Kept, Error>> {
        Box::pin(self.finish_unboxed())
    }

    /// Finishes the last block, and returns the whole file. A file of one block needs no parts.
    async fn finish_unboxed(mut self) -> Result<Kept, Error> {
        if let Some(hashers) = &mut self.hashers {
            hashers.flush();
        }
        self.wait_for_admission().await?;
        let is_encrypted = self.current.is_encrypted();
        let (segment, block) = self.current.finish().await?;
        let mut kept = match self.parts {
            None => Kept::here(Extent::join([segment])?, block),
            Some(mut parts) => {
                Box::pin(parts.add(segment, block, self.ticket.take_place())).await?;
                Box::pin(parts.finish()).await?
            }
        };
        kept.ticket = self.ticket.clone();
        kept.is_encrypted = is_encrypted;

        // There are hashers only if the caller has asked for the digests of the whole file.
        if let Some(mut hashers) = self.hashers {
            let Hashers { blake3, sha256 } = poll_fn(|context| hashers.poll_finish(context))
                .await
                .map_err(|_| Error::Stopped)?;
            kept.extent.hash = ContentHash(blake3.finalize().into());
            kept.sha256 = Some(Sha256Digest(sha256.finish()));
        }
        Ok(kept)
    }
}
