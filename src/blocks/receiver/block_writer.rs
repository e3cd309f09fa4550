//! Writes one block of an upload to the store, compressed if its first frame shrinks enough.
//!
//! The stored bytes depend only on the plain ones, not on how they arrive. So equal uploads still
//! share their blocks, unless they are encrypted. Encryption comes last, just before the store.
//!
//! A frame is compressed on the blocking pool while the next one arrives.

use std::io;
use std::mem::replace;
use std::pin::pin;

use bytes::Bytes;
use gossip_cdn_platform::stage::Chunks;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::model::encryption::BlockEncryptor;
use gossip_cdn_protocol::{Block, ContentHash};
use gossip_cdn_store::Upload;
use tokio::task::{JoinError, JoinHandle};

use super::Processing;
use crate::compression::{self, FRAME, SeekTable};
use crate::local::LocalBlock;
use crate::parts::random;
use crate::room::RoomWait;
use crate::{Blocks, Error, Target};

/// A block that is arriving.
pub(super) struct BlockWriter<'a> {
    blocks: &'a Blocks,
    target: Target,
    processing: Processing<'a>,
    encryption: Option<Box<Encryption>>,
    upload: Upload,
    encoding: Encoding,
    /// The plain bytes of the next frame: less than [`FRAME`].
    pending: Chunks,
    plain_size: u64,
}

/// The encryption of a block that is arriving.
struct Encryption {
    encryptor: BlockEncryptor,
    /// Hashes the plain bytes of a block that is not compressed.
    plain_hasher: blake3::Hasher,
}

enum Encoding {
    /// The first frame is not full yet.
    Undecided,
    Plain,
    Compressed(Box<SeekTable>),
    /// [`encode`] is compressing the latest frame, or its result has not been stored yet.
    Compressing(JoinHandle<io::Result<Encoded>>),
}

/// The bytes to store for a frame, and the encoding of its block from now on.
type Encoded = (Vec<u8>, Encoding);

impl<'a> BlockWriter<'a> {
    /// Begins an empty block.
    pub(super) fn new(
        blocks: &'a Blocks,
        target: Target,
        processing: Processing<'a>,
    ) -> Result<Self, Error> {
        let mut encryption = None;
        if let Some(keyring) = &processing.keyring {
            encryption = Some(Box::new(Encryption {
                encryptor: keyring.block_encryptor(random()?).map_err(Error::Key)?,
                plain_hasher: blake3::Hasher::new(),
            }));
        }
        let upload = blocks.store.upload_with(blocks.staging_for(target));
        Ok(Self {
            blocks,
            target,
            processing,
            encryption,
            upload,
            encoding: Encoding::Undecided,
            pending: Chunks::default(),
            plain_size: 0,
        })
    }

    /// Returns a writer for the next block of the same file.
    pub(super) fn successor(&self) -> Result<Self, Error> {
        Self::new(self.blocks, self.target, self.processing.clone())
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    pub(super) fn plain_size(&self) -> u64 {
        self.plain_size
    }

    /// Waits for `next`, the client's next bytes. Meanwhile stores the frame that is being
    /// compressed, if that is ready first. Frees the block's buffers if the bytes come late.
    pub(super) async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Error> {
        let mut next = pin!(next);
        if let Encoding::Compressing(job) = &mut self.encoding {
            let outcome = tokio::select! {
                biased;
                arrived = &mut next => return Ok(arrived),
                outcome = job => outcome,
            };
            Box::pin(self.store_encoded(outcome)).await?;
        }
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
            let room_in_frame = FRAME - self.pending.size();
            let length = room_in_frame.min(bytes.len());
            self.pending.push(bytes.split_to(length));
            if self.pending.size() == FRAME {
                Box::pin(self.end_frame()).await?;
            }
        }
        Ok(())
    }

    /// Starts to compress the pending bytes, or stores them as they are. The first frame decides
    /// the encoding of the whole block.
    async fn end_frame(&mut self) -> Result<(), Error> {
        self.finish_compression().await?;
        let size = self.pending.size();
        if size == 0 {
            return Ok(());
        }

        // Take the seek table out of the encoding, and leave `Plain` behind. That stays the
        // encoding of a block which is not compressed.
        let table = match replace(&mut self.encoding, Encoding::Plain) {
            Encoding::Compressed(table) => Some(table),
            // Try to compress the first frame, if it is full. There is no seek table yet.
            Encoding::Undecided if size == FRAME && (self.processing.may_compress)()? => None,
            Encoding::Undecided | Encoding::Plain => return self.append_pending().await,
            Encoding::Compressing(_) => unreachable!("the previous frame has just been stored"),
        };
        let chunks = self.pending.take();
        self.encoding = Encoding::Compressing(spawn_blocking(move || encode(chunks, table)));
        Ok(())
    }

    /// Waits for the frame that is being compressed, if there is one, and stores it.
    async fn finish_compression(&mut self) -> Result<(), Error> {
        if let Encoding::Compressing(job) = &mut self.encoding {
            let outcome = job.await;
            Box::pin(self.store_encoded(outcome)).await?;
        }
        Ok(())
    }

    /// Stores the frame that [`encode`] has returned, and adopts the encoding that it has chosen.
    /// If that is `Plain`, also stores the bytes that have arrived meanwhile, because they need not
    /// wait for a full frame.
    async fn store_encoded(
        &mut self,
        outcome: Result<io::Result<Encoded>, JoinError>,
    ) -> Result<(), Error> {
        let (stored_bytes, encoding) = outcome.map_err(|_| Error::Stopped)?.map_err(Error::Disk)?;
        self.encoding = encoding;
        self.append(stored_bytes.into()).await?;
        if matches!(self.encoding, Encoding::Plain) {
            self.append_pending().await?;
        }
        Ok(())
    }

    /// Appends the pending bytes without compressing them.
    async fn append_pending(&mut self) -> Result<(), Error> {
        for chunk in self.pending.take() {
            self.append(chunk).await?;
        }
        Ok(())
    }

    /// Encrypts `bytes` if the block is encrypted, and stores them.
    async fn append(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        if let Some(encryption) = &mut self.encryption {
            // The `bytes` of a compressed block are not its plain ones. The seek table computes the
            // plain hash of such a block.
            if matches!(self.encoding, Encoding::Plain) {
                encryption.plain_hasher.update(&bytes);
            }
            bytes = encryption.encryptor.update(&bytes).into();
        }
        self.store(bytes).await
    }

    /// Reserves disk space for `bytes`, and writes them to the store. If the disk is full, waits a
    /// limited time for room that is expected soon.
    async fn store(&mut self, bytes: Bytes) -> Result<(), Error> {
        if bytes.is_empty() {
            return Ok(());
        }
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
    /// that describes the block, and the block itself.
    pub(super) async fn finish(mut self) -> Result<(Segment, LocalBlock), Error> {
        self.end_frame().await?;
        self.finish_compression().await?;
        let mut decompressed = None;
        if let Encoding::Compressed(table) = &self.encoding {
            let (table_bytes, plain) = table.finish().map_err(Error::Disk)?;
            self.append(table_bytes).await?;
            decompressed = Some(plain);
        }
        if let Some(encryption) = &mut self.encryption {
            let last_chunk = encryption.encryptor.last_chunk();
            self.store(last_chunk.into()).await?;
        }

        let size = self.upload.size();
        let disk_error = |error| self.blocks.disk_error(error, size);
        let staged = self.upload.stage().await.map_err(disk_error)?;
        let segment = match &self.encryption {
            Some(encryption) => encryption.segment(staged.block(), decompressed),
            None => Segment {
                plain: decompressed.unwrap_or(staged.block()),
                ..staged.block().into()
            },
        };
        let block = LocalBlock::uploaded(self.blocks, staged, self.target).await;
        Ok((segment, block.map_err(disk_error)?))
    }
}

impl Encryption {
    /// Returns the segment that describes the finished, encrypted `block`. `decompressed` has the
    /// hash and the size of its plain bytes if it is compressed, and is `None` otherwise.
    fn segment(&self, block: Block, decompressed: Option<Block>) -> Segment {
        let plain = decompressed.unwrap_or_else(|| Block {
            hash: ContentHash(self.plain_hasher.finalize().into()),
            size: self.plain_hasher.count(),
        });
        self.encryptor.segment(block, plain, decompressed.is_some())
    }
}

/// Compresses the frame that consists of `chunks`. This function blocks.
///
/// `table` is `None` for the first frame of a block. If that frame does not shrink enough, the
/// whole block stays plain.
fn encode(chunks: Vec<Bytes>, table: Option<Box<SeekTable>>) -> io::Result<Encoded> {
    let plain = chunks.concat();
    drop(chunks);
    let frame = compression::compress(&plain)?;
    let mut table = match table {
        Some(table) => table,
        None if compression::is_worthwhile(&frame) => Box::default(),
        None => return Ok((plain, Encoding::Plain)),
    };
    table.add_frame(&plain, &frame)?;
    Ok((frame, Encoding::Compressed(table)))
}
