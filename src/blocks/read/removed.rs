//! Reads the blocks of a version that has left its record, and uploads them again.
//!
//! The core fetches only what a record names, so such blocks are read from this node's disk or
//! passed on from any member.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::Block;
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_runtime::peers::RemoteReader;
use gossip_cdn_server::write_queue::Ticket;

use super::decrypted::Chunks;
use super::sequence::read_error;
use super::{File, Opened, Reader, plain};
use crate::local::LocalBlock;
use crate::{Error, Kept, Target};

impl Reader {
    /// Streams a file even if no record names it any more, such as one in the trash. The stream
    /// yields all its bytes, or ends with an error.
    pub fn read_removed(&self, file: &File) -> LocalBoxStream<'static, io::Result<Bytes>> {
        let reader = self.clone();
        let file = Rc::new(file.clone());
        let blocks = stream::iter(Vec::from_iter(file.extent.segments())).then(move |segment| {
            let reader = reader.clone();
            let file = Rc::clone(&file);
            async move {
                reader
                    .open_removed(&file, segment)
                    .await
                    .map_err(read_error)
            }
        });
        blocks.try_flatten().boxed_local()
    }

    /// Uploads the stored blocks of a file that no record names any more, for a write to `target`.
    /// The blocks keep their hashes, so the nodes that still have them need no more space
    /// afterwards.
    pub async fn upload_removed(
        &self,
        ticket: &Ticket,
        file: &File,
        target: Target,
    ) -> Result<Kept, Error> {
        let mut kept = if let Some(segment) = file.extent.only_segment() {
            let block = self.stage(ticket, file, segment.block, target).await?;
            Kept::here(file.extent.clone(), block)
        } else {
            let mut parts = self.blocks().part_writer(target)?;
            for segment in file.extent.segments() {
                let block = self.stage(ticket, file, segment.block, target).await?;
                parts.add(segment, block, ticket.take_place()).await?;
            }
            parts.finish().await?
        };
        // The blocks are unchanged, so the original extent applies, with the hash of the whole
        // file.
        kept.extent = file.extent.clone();
        kept.ticket = ticket.clone();
        Ok(kept)
    }

    /// Reads a block, and receives its bytes as if a client had sent them.
    async fn stage(
        &self,
        ticket: &Ticket,
        file: &File,
        block: Block,
        target: Target,
    ) -> Result<LocalBlock, Error> {
        let blocks = self.blocks();
        let disk_error = |error| blocks.disk_error(error, block.size);
        let mut upload = blocks
            .store
            .upload_piece(block.hash, blocks.staging_for(target));
        blocks.book_for_restore(&mut upload, block.size).await?;

        // The upload needs the stored bytes. So describe the block as a segment without encryption
        // or compression, which the reader leaves as it is.
        let as_stored: Segment = block.into();
        let mut chunks = Box::pin(self.open_removed(file, as_stored)).await?;
        while let Some(chunk) = upload.wait_for(chunks.next()).await.map_err(disk_error)? {
            let chunk = chunk.map_err(|_| Error::NoHolder)?;
            ticket.on_bytes(chunk.len());
            upload.write(chunk).await.map_err(disk_error)?;
        }
        ticket.on_block(block.size).await.map_err(Error::Shed)?;

        let staged = upload.stage().await.map_err(disk_error)?;
        // Bytes with another hash or size mean that no node has provided an intact copy.
        if staged.block() != block {
            return Err(Error::NoHolder);
        }
        LocalBlock::uploaded(blocks, staged, target)
            .await
            .map_err(disk_error)
    }

    /// Opens the plain bytes of one block of `file`. Tries this node's copy, then any member, and
    /// last a combination of the damaged pieces.
    async fn open_removed(&self, file: &File, segment: Segment) -> Result<Chunks, Error> {
        let block = segment.block;
        if block.size == 0 {
            return Ok(stream::empty().boxed_local());
        }
        let range = 0..segment.plain.size;
        let stored_range = plain::first_stored_range(segment, &range);
        let offset = 0;
        let source = if let Some(copy) = self.blocks().store.block(block.hash)?
            && let Ok(opened) = self
                .open_stored(Missing::new(block, file.key), Some(copy), offset)
                .await
        {
            opened.source
        } else if let Ok(reader) =
            RemoteReader::open(self.at_any_member(block).await?, &stored_range).await
        {
            Opened::elsewhere(reader).source
        } else {
            self.open_combined(block, stored_range).await?
        };
        let decrypted = file.decrypted_block(source, segment, &self.blocks().budgets.chunks);
        Ok(plain::read(decrypted.map_err(Error::Disk)?, range))
    }
}
