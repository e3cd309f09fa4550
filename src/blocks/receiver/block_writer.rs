//! Writes one block of an upload to the store, compressed if its first frame shrinks enough.
//!
//! The stored bytes depend only on the plain ones, not on how they arrive. So equal uploads still
//! share their blocks.

use std::io;
use std::mem::{replace, take};

use bytes::Bytes;
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_store::{Observer, Stored, Upload};
use tokio::task::spawn_blocking;

use super::MayCompress;
use crate::compression::{self, FRAME, SeekTable};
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

    /// A writer for the next block of the same file.
    pub(super) fn successor(&self) -> Self {
        Self::new(self.blocks, self.observer.clone(), self.may_compress)
    }

    pub(super) fn plain_size(&self) -> u64 {
        self.plain_size
    }

    pub(super) async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Error> {
        self.upload
            .wait_for(next)
            .await
            .map_err(|error| self.blocks.disk_error(error, 0))
    }

    pub(super) async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.plain_size += bytes.len() as u64;
        while !bytes.is_empty() {
            if matches!(self.encoding, Encoding::Plain) {
                return self.append(bytes).await;
            }
            self.pending
                .extend_from_slice(&bytes.split_to(bytes.len().min(FRAME - self.pending.len())));
            if self.pending.len() == FRAME {
                Box::pin(self.end_frame()).await?;
            }
        }
        Ok(())
    }

    /// Stores the pending bytes. The first frame decides the encoding.
    async fn end_frame(&mut self) -> Result<(), Error> {
        let plain = take(&mut self.pending);
        let table = match replace(&mut self.encoding, Encoding::Plain) {
            Encoding::Compressed(table) => Some(table),
            Encoding::Undecided if plain.len() == FRAME && (self.may_compress)()? => None,
            Encoding::Undecided | Encoding::Plain => return self.append(plain.into()).await,
        };
        let observer = self.observer.clone();
        let encoded = spawn_blocking(move || encode(plain, table, observer))
            .await
            .map_err(|_| Error::Stopped)?;
        let (stored, encoding) = encoded.map_err(Error::Disk)?;
        if matches!(encoding, Encoding::Compressed(_)) && self.upload.size() == 0 {
            // The observer must not see compressed bytes.
            self.upload = self.blocks.store.upload();
        }
        self.encoding = encoding;
        self.append(stored.into()).await
    }

    async fn append(&mut self, bytes: Bytes) -> Result<(), Error> {
        let size = self.upload.size() + bytes.len() as u64;
        let mut room_wait = RoomWait::default();
        while let Err(error) = self.upload.book(bytes.len() as u64).await {
            if !Box::pin(room_wait.pause(self.blocks, size)).await? {
                return Err(self.blocks.disk_error(error, size));
            }
        }
        self.upload
            .write(bytes)
            .await
            .map_err(|error| self.blocks.disk_error(error, size))
    }

    pub(super) async fn finish(mut self) -> Result<(Segment, Stored), Error> {
        if !self.pending.is_empty() {
            self.end_frame().await?;
        }
        let mut plain = None;
        if let Encoding::Compressed(table) = &self.encoding {
            let (table, described) = table.finish().map_err(Error::Disk)?;
            self.append(table).await?;
            plain = Some(described);
        }
        let size = self.upload.size();
        let stored = self
            .upload
            .finish()
            .await
            .map_err(|error| self.blocks.disk_error(error, size))?;
        Ok((
            Segment {
                block: stored.block(),
                plain: plain.unwrap_or(stored.block()),
            },
            stored,
        ))
    }
}

/// Returns the bytes to store for a frame, and the encoding of its block. The first frame has no
/// `table` yet. Blocks.
fn encode(
    plain: Vec<u8>,
    table: Option<Box<SeekTable>>,
    observer: Option<Observer>,
) -> io::Result<(Vec<u8>, Encoding)> {
    let frame = compression::compress(&plain)?;
    let Some(mut table) = table.or_else(|| compression::is_worthwhile(&frame).then(Box::default))
    else {
        return Ok((plain, Encoding::Plain));
    };
    table.note(&plain, &frame)?;
    if let Some(observer) = observer {
        observer(&plain);
    }
    Ok((frame, Encoding::Compressed(table)))
}
