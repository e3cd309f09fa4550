//! Writes one block of an upload to the store, compressed if its first frame shrinks enough.
//!
//! The stored bytes depend only on the plain ones, not on how they arrive. So equal uploads still
//! share their blocks.

use std::io;
use std::mem::{replace, take};

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_store::{Observer, Upload};

use super::MayCompress;
use crate::compression::{self, FRAME, SeekTable};
use crate::local::LocalBlock;
use crate::room::RoomWait;
use crate::{Blocks, Error};

/// A block that is arriving.
pub(super) struct BlockWriter<'a> {
    blocks: &'a Blocks,
    /// Sees the plain bytes.
    observer: Option<Observer>,
    may_compress: MayCompress<'a>,
    upload: Upload,
    encoding: Encoding,
    /// The plain bytes of the next frame: less than [`FRAME`].
    pending: Vec<u8>,
    plain_size: u64,
}

enum Encoding {
    /// The first frame is not full yet.
    Undecided,
    Plain,
    Compressed(Box<SeekTable>),
}

impl<'a> BlockWriter<'a> {
    /// Begins an empty block. `observer` will see its plain bytes.
    pub(super) fn new(
        blocks: &'a Blocks,
        observer: Option<Observer>,
        may_compress: MayCompress<'a>,
    ) -> Self {
        let upload = blocks.store.upload().observed_by(observer.clone());
        Self {
            blocks,
            observer,
            may_compress,
            upload,
            encoding: Encoding::Undecided,
            pending: Vec::new(),
            plain_size: 0,
        }
    }

    /// Returns a writer for the next block of the same file.
    pub(super) fn successor(&self) -> Self {
        Self::new(self.blocks, self.observer.clone(), self.may_compress)
    }

    pub(super) fn plain_size(&self) -> u64 {
        self.plain_size
    }

    /// Waits for `next`, the client's next bytes. Frees the block's buffers if they come late.
    pub(super) async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Error> {
        self.upload
            .wait_for(next)
            .await
            .map_err(|error| self.blocks.disk_error(error, 0))
    }

    /// Appends plain bytes to the block. They are gathered into frames, unless the block has turned
    /// out not to be compressed.
    pub(super) async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.plain_size += bytes.len() as u64;
        while !bytes.is_empty() {
            if matches!(self.encoding, Encoding::Plain) {
                return self.append(bytes).await;
            }
            let room_in_frame = FRAME - self.pending.len();
            let length = room_in_frame.min(bytes.len());
            self.pending.extend_from_slice(&bytes.split_to(length));
            if self.pending.len() == FRAME {
                Box::pin(self.end_frame()).await?;
            }
        }
        Ok(())
    }

    /// Stores the pending bytes, as a compressed frame or as they are. The first frame decides the
    /// encoding of the whole block.
    async fn end_frame(&mut self) -> Result<(), Error> {
        let plain = take(&mut self.pending);
        // Take the seek table out of the encoding. `Plain` is left behind, and stays in force if
        // the last arm returns early.
        let table = match replace(&mut self.encoding, Encoding::Plain) {
            Encoding::Compressed(table) => Some(table),
            // Try to compress the first frame, if it is full. There is no seek table yet.
            Encoding::Undecided if plain.len() == FRAME && (self.may_compress)()? => None,
            Encoding::Undecided | Encoding::Plain => return self.append(plain.into()).await,
        };

        let observer = self.observer.clone();
        let (stored_bytes, encoding) = spawn_blocking(move || encode(plain, table, observer))
            .await
            .map_err(|_| Error::Stopped)?
            .map_err(Error::Disk)?;

        let is_first_frame = self.upload.size() == 0;
        if is_first_frame && matches!(encoding, Encoding::Compressed(_)) {
            // The observer hashes the uncompressed bytes, and `encode` now feeds it. So replace the
            // upload, which is still empty, with one that does not call the observer.
            self.upload = self.blocks.store.upload();
        }
        self.encoding = encoding;
        self.append(stored_bytes.into()).await
    }

    /// Reserves disk space for `bytes`, and writes them to the store. Waits if the disk is full
    /// only for the moment.
    async fn append(&mut self, bytes: Bytes) -> Result<(), Error> {
        let new_size = self.upload.size() + bytes.len() as u64;
        let mut room_wait = RoomWait::default();
        while let Err(error) = self.upload.book(bytes.len() as u64).await {
            let should_retry = Box::pin(room_wait.pause(self.blocks, new_size)).await?;
            if !should_retry {
                return Err(self.blocks.disk_error(error, new_size));
            }
        }
        self.upload
            .write(bytes)
            .await
            .map_err(|error| self.blocks.disk_error(error, new_size))
    }

    /// Writes the last frame and, if the block is compressed, its seek table. Returns the segment
    /// that describes the block, and the stored block.
    pub(super) async fn finish(mut self) -> Result<(Segment, LocalBlock), Error> {
        if !self.pending.is_empty() {
            self.end_frame().await?;
        }
        let mut decompressed = None;
        if let Encoding::Compressed(table) = &self.encoding {
            let (table_bytes, plain) = table.finish().map_err(Error::Disk)?;
            self.append(table_bytes).await?;
            decompressed = Some(plain);
        }

        let size = self.upload.size();
        let stored = self
            .upload
            .finish()
            .await
            .map_err(|error| self.blocks.disk_error(error, size))?;
        let segment = Segment {
            block: stored.block(),
            plain: decompressed.unwrap_or(stored.block()),
        };
        Ok((segment, LocalBlock::uploaded(self.blocks, stored)))
    }
}

/// Compresses one frame. Returns the bytes to store, and the encoding of the block from now on.
/// This function blocks.
///
/// `table` is `None` for the first frame of a block. If that frame does not shrink enough, the
/// whole block stays plain.
fn encode(
    plain: Vec<u8>,
    table: Option<Box<SeekTable>>,
    observer: Option<Observer>,
) -> io::Result<(Vec<u8>, Encoding)> {
    let frame = compression::compress(&plain)?;
    let mut table = match table {
        Some(table) => table,
        None if compression::is_worthwhile(&frame) => Box::default(),
        None => return Ok((plain, Encoding::Plain)),
    };
    table.add_frame(&plain, &frame)?;
    // The store sees only the compressed bytes, so it cannot call the observer.
    if let Some(observer) = observer {
        observer(&plain);
    }
    Ok((frame, Encoding::Compressed(table)))
}
