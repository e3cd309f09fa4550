//! Sends a backup of this node to a client, as the frames of [`gossip_cdn_schema::backup`].
//!
//! 1. The backup shows one moment, which follows a read barrier if a majority answers.
//! 2. A block that the client has already is not sent.
//! 3. A block that this node lacks is passed on from another node, without being stored here.
//!    Those come before the node's own files, because only the latter are protected from an
//!    overwrite.
//! 4. A node sends one backup at a time, and buffers only a few frames for it.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_protocol::io::Barrier;
use gossip_cdn_protocol::{Block, ContentHash};
use gossip_cdn_runtime::peers::{Combiner, RemoteBlock};
use gossip_cdn_schema::backup::{Frame, MAX_DATA, MAX_KEPT, Manifest};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::{BlockReader, Needed, Snapshot};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::spawn_blocking;

use crate::{Error, Service};

/// Most frames that wait for the client.
const QUEUE: usize = 16;

/// The right to send the node's one backup.
pub struct BackupTurn(
    #[expect(dead_code, reason = "it is held until the backup ends")] OwnedSemaphorePermit,
);

/// What a client asks for.
#[derive(Debug)]
pub struct BackupRequest {
    /// The pieces that the client has.
    pub saved: Vec<ContentHash>,
    /// Whether to leave out the blocks that only other nodes have.
    pub is_local: bool,
}

/// Where the bytes of a block come from.
enum Source {
    Local(BlockReader),
    Peers(RemoteBlock),
    Combined(Combiner),
}

impl Service {
    /// Fails while another backup of this node is under way.
    pub fn backup_turn(&self) -> Result<BackupTurn, Error> {
        let busy = |_| {
            Error::Busy(
                1,
                "Another backup of this node is under way; try again when it has ended.".to_owned(),
            )
        };
        Arc::clone(&self.backups)
            .try_acquire_owned()
            .map(BackupTurn)
            .map_err(busy)
    }

    /// The frames of a backup. Dropping the stream ends the backup.
    pub fn backup(
        self: Arc<Self>,
        turn: BackupTurn,
        request: BackupRequest,
    ) -> impl Stream<Item = Frame> {
        let (frames, mut queue) = mpsc::channel(QUEUE);
        let produce = async move {
            let last = self
                .send_pieces(request, &frames)
                .await
                .map_or_else(failed, |manifest| Frame::End(Box::new(manifest)));
            drop(turn);
            // The receiver belongs to the same stream, so it is still there.
            frames.send(last).await.ok();
        };
        stream::select(
            stream::poll_fn(move |context| queue.poll_recv(context)),
            stream::once(produce).filter_map(|()| async { None }),
        )
    }

    fn send_pieces<'a>(
        &'a self,
        request: BackupRequest,
        frames: &'a mpsc::Sender<Frame>,
    ) -> LocalBoxFuture<'a, Result<Manifest, Error>> {
        Box::pin(self.send_pieces_unboxed(request, frames))
    }

    async fn send_pieces_unboxed(
        &self,
        request: BackupRequest,
        frames: &mpsc::Sender<Frame>,
    ) -> Result<Manifest, Error> {
        let is_local = request.is_local;
        let (mut manifest, mut rest) = self.send_database(request.saved, frames.clone()).await?;
        rest.sort_by_key(|block| block.is_here);
        for block in rest {
            if is_local && !block.is_here {
                manifest.skipped += 1;
            } else if !self.send_block(&block, frames).await? {
                manifest.unreadable += 1;
            }
        }
        Ok(manifest)
    }

    /// Takes a snapshot, and sends all that it reads from the database. Returns the blocks that
    /// remain to be sent.
    async fn send_database(
        &self,
        mut saved: Vec<ContentHash>,
        frames: mpsc::Sender<Frame>,
    ) -> Result<(Manifest, Vec<Needed>), Error> {
        // A barrier would make a node without a history found one.
        let is_current = self.driver.status().await?.log.founding.is_none()
            || self.driver.barrier(Barrier::Read).await.is_ok();
        let store = self.store.clone();
        let settings = Arc::clone(&self.settings);
        let owner = self.buckets.owner;
        let driver = self.driver.clone();
        let send = move || {
            saved.sort_unstable();
            let is_saved = |hash| saved.binary_search(&hash).is_ok();
            let time = rfc3339(driver.now());
            let (snapshot, blocks) = store.snapshot(owner, is_saved)?;
            let (kept, new): (Vec<_>, Vec<_>) =
                blocks.into_iter().partition(|block| is_saved(block.hash));
            let manifest = Manifest {
                format: Snapshot::FORMAT,
                release: env!("CARGO_PKG_VERSION").to_owned(),
                node: snapshot.node(),
                name: settings.name.clone(),
                cluster: settings.cluster.clone(),
                time,
                is_current,
                database: send_dump(&snapshot, &frames)?,
                files: snapshot.live_blobs(),
                skipped: 0,
                unreadable: 0,
                link_aliases: settings.link_aliases.stored.clone(),
            };
            for kept in kept.chunks(MAX_KEPT) {
                frames
                    .blocking_send(Frame::Keep(kept.iter().map(|block| block.hash).collect()))
                    .map_err(client_gone)?;
            }
            Ok((manifest, send_small(&snapshot, new, &frames)?))
        };
        spawn_blocking(send).await.map_err(Error::internal)?
    }

    /// Sends a block from this node's store, from another node, or from suspect pieces. Returns
    /// false if none works.
    async fn send_block(
        &self,
        &Needed { hash, size, .. }: &Needed,
        frames: &mpsc::Sender<Frame>,
    ) -> Result<bool, Error> {
        let store = self.store.clone();
        if let Ok(Some(reader)) = spawn_blocking(move || store.block(hash))
            .await
            .map_err(Error::internal)?
            && send_from(hash, reader.size(), Source::Local(reader), frames).await?
        {
            return Ok(true);
        }
        let remote = self.reader.at_any_member(Block { hash, size }).await?;
        let combiner = remote.combiner();
        Ok(send_from(hash, size, Source::Peers(remote), frames).await?
            || send_from(hash, size, Source::Combined(combiner), frames).await?)
    }
}

/// Sends the dump as a piece, and returns its hash. Blocks.
fn send_dump(snapshot: &Snapshot, frames: &mpsc::Sender<Frame>) -> Result<ContentHash, Error> {
    let mut sink = BufWriter::with_capacity(
        MAX_DATA,
        DataFrames {
            frames,
            hasher: blake3::Hasher::new(),
        },
    );
    snapshot.dump(&mut sink)?;
    let hash = ContentHash(sink.get_ref().hasher.finalize().into());
    frames
        .blocking_send(Frame::Piece(hash))
        .map_err(client_gone)?;
    Ok(hash)
}

/// Sends the blocks that the snapshot has in its database, and returns the others. Blocks.
fn send_small(
    snapshot: &Snapshot,
    blocks: Vec<Needed>,
    frames: &mpsc::Sender<Frame>,
) -> Result<Vec<Needed>, Error> {
    let mut rest = Vec::new();
    for block in blocks {
        match snapshot.small_block(block.hash)? {
            Some(bytes) => {
                [Frame::Data(bytes), Frame::Piece(block.hash)]
                    .into_iter()
                    .try_for_each(|frame| frames.blocking_send(frame).map_err(client_gone))?;
            }
            None => rest.push(block),
        }
    }
    Ok(rest)
}

/// Sends a block as a piece. Returns false if it cannot be read to its end.
async fn send_from(
    hash: ContentHash,
    size: u64,
    source: Source,
    frames: &mpsc::Sender<Frame>,
) -> Result<bool, Error> {
    let mut offset = 0;
    let mut last = Frame::Piece(hash);
    while offset < size {
        let length = usize::try_from(size - offset).map_or(MAX_DATA, |left| left.min(MAX_DATA));
        match source.read(offset, length).await {
            Ok(bytes) => frames.send(Frame::Data(bytes)).await.map_err(client_gone)?,
            Err(error) => {
                tracing::debug!(%hash, %error, "cannot read a block for a backup");
                last = Frame::Discard;
                break;
            }
        }
        offset += length as u64;
    }
    frames.send(last).await.map_err(client_gone)?;
    Ok(offset == size)
}

impl Source {
    async fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let reader = match self {
            Self::Peers(remote) => return remote.read(offset..offset + length as u64).await,
            Self::Combined(combiner) => return combiner.read(offset..offset + length as u64).await,
            Self::Local(reader) => reader.clone(),
        };
        let read = move || match reader {
            // A small block fits into one frame.
            BlockReader::Inline(bytes) => Ok(bytes),
            BlockReader::File(file) => file.read(offset, length).map_err(io::Error::other),
        };
        spawn_blocking(read).await?
    }
}

/// Turns what is written into data frames, and hashes it.
struct DataFrames<'a> {
    frames: &'a mpsc::Sender<Frame>,
    hasher: blake3::Hasher,
}

impl Write for DataFrames<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(MAX_DATA)];
        self.frames
            .blocking_send(Frame::Data(Bytes::copy_from_slice(bytes)))
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        self.hasher.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client_gone<T>(_: mpsc::error::SendError<T>) -> Error {
    Error::BodyCut("the client of a backup has disconnected".to_owned())
}

fn failed(error: Error) -> Frame {
    tracing::error!("a backup has failed: {error:?}");
    Frame::Failed(error.describe().2)
}
