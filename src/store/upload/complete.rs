//! A block of which all bytes have arrived and are hashed, but which is not stored yet.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt as _;
use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::Block;

use super::Stored;
use super::buffers::BUFFER;
use crate::blocks::guards::BlockGuard;
use crate::blocks::writer::{Hashed, run_to_end};
use crate::disks::file::DiskFile;
use crate::writer::queue::{BlockRow, Request};
use crate::{Booking, Generation, Shared};

/// A complete block. If it is dropped, it leaves nothing behind.
pub(super) struct Complete {
    pub(super) shared: Arc<Shared>,
    pub(super) block: Block,
    /// If the store is reopened from now on, the block's file may be swept away.
    pub(super) generation: Generation,
    pub(super) booking: Booking,
    pub(super) content: Content,
    /// The tree and the unsynced file, if any. `None` for a block that is stored in the database.
    pub(super) hashed: Option<Hashed>,
}

/// Where the bytes of a complete block can be read. They are not verified again.
#[derive(Clone)]
pub(super) enum Content {
    /// Each buffer but the last has [`BUFFER`] bytes.
    Memory(Arc<[Bytes]>),
    File(DiskFile),
}

impl Content {
    /// Reads a range of the block, without a copy if one buffer has it. Blocks the thread if the
    /// bytes are in a file.
    pub(super) fn read_blocking(&self, range: Range<u64>) -> io::Result<Bytes> {
        let start = usize::try_from(range.start).map_err(io::Error::other)?;
        let end = usize::try_from(range.end).map_err(io::Error::other)?;
        let buffers = match self {
            Self::Memory(buffers) => buffers,
            Self::File(file) => {
                let mut bytes = vec![0; end - start];
                file.read_exact_at(range.start, &mut bytes)?;
                return Ok(bytes.into());
            }
        };

        let mut slices = Vec::new();
        let mut position = start;
        while position < end {
            let offset = position % BUFFER;
            let length = (BUFFER - offset).min(end - position);
            let buffer = buffers
                .get(position / BUFFER)
                .filter(|buffer| offset + length <= buffer.len())
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            slices.push(buffer.slice(offset..offset + length));
            position += length;
        }
        Ok(match &slices[..] {
            [slice] => slice.clone(),
            slices => slices.concat().into(),
        })
    }

    /// Reads a range of the block.
    pub(super) async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        if matches!(self, Self::Memory(_)) {
            return self.read_blocking(range);
        }
        let content = self.clone();
        spawn_blocking(move || content.read_blocking(range)).await?
    }
}

impl Complete {
    /// Stores the block. A large block's file becomes durable and its row is queued. A small block
    /// waits for its record or its pin.
    pub(super) async fn store(mut self) -> io::Result<Stored> {
        match self.hashed.take() {
            Some(hashed) => run_to_end(self.store_file(hashed)).await?,
            None => self.store_small().await,
        }
    }

    /// Makes the file of a large block durable, queues its row, and guards the block.
    async fn store_file(self, hashed: Hashed) -> io::Result<Stored> {
        let Block { hash, size } = self.block;
        let shared = &self.shared;
        // `place` needs the bytes only if the block has no file yet.
        let buffers = match self.content {
            Content::Memory(buffers) => buffers.to_vec(),
            Content::File(_) => Vec::new(),
        };
        let row = hashed.place(shared, buffers).await?.with(self.booking);
        let stored = Stored {
            hash,
            size,
            generation: self.generation,
            guard: BlockGuard::new(shared, hash),
        };
        // No reply is needed, because the block's record is queued later, and so cannot commit
        // earlier.
        let queueing = shared.queue.send(Request::Block(row, None));
        queueing.await.map_err(io::Error::other)?;
        Ok(stored)
    }

    /// Guards a small block, and lets it wait in memory for the commit that refers to it.
    async fn store_small(self) -> io::Result<Stored> {
        let Block { hash, size } = self.block;
        let shared = &self.shared;
        let bytes = self.content.read(0..size).await?;
        let guard = BlockGuard::new(shared, hash).with(self.booking);
        // If too many small blocks are waiting already, the bytes come back as the error, and are
        // queued at once.
        if let Err(bytes) = shared.guards.keep_for_record(hash, bytes) {
            let row = BlockRow::small(shared, hash, bytes);
            let queueing = shared.queue.send(Request::Block(row, None));
            queueing.await.map_err(io::Error::other)?;
        }
        Ok(Stored {
            hash,
            size,
            generation: self.generation,
            guard,
        })
    }
}
