//! Receives the pieces that other nodes push to this one.
//!
//! A piece gets its name on the disk only if it has the right hash. Wrong or missing bytes leave
//! nothing behind, and neither does a piece to which no pin or record refers in time.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::model::blocks::BLOCK_SIZE;
use gossip_cdn_protocol::model::layout::code::{Piece, Shard};
use gossip_cdn_protocol::wire::PushedPiece;
use gossip_cdn_protocol::{ContentHash, NodeId};
use parking_lot::Mutex;

use super::{Staging, Stored, Upload};
use crate::blocks::guards::BlockGuard;
use crate::blocks::writer::run_to_end;
use crate::{INLINE_MAX, ReceiveError, Shared, Store, Striping};

/// The length of a hash in bytes.
const HASH: usize = 32;

/// The blocks of which trusted peers are pushing a piece, each with the number of those pushes.
#[derive(Default)]
pub(crate) struct ExpectedPushes(Mutex<BTreeMap<ContentHash, usize>>);

/// Keeps this node from fetching a block, until it is dropped.
pub struct ExpectedPush {
    shared: Arc<Shared>,
    hash: ContentHash,
}

/// A piece that a peer has pushed. It stays at least until this is dropped.
pub struct Pushed {
    _file: Stored,
    /// A shard stays only while something protects its block.
    _block: Option<BlockGuard>,
}

impl ExpectedPushes {
    pub(crate) fn contains(&self, hash: ContentHash) -> bool {
        self.0.lock().contains_key(&hash)
    }
}

impl Drop for ExpectedPush {
    fn drop(&mut self) {
        let mut counts = self.shared.expected_pushes.0.lock();
        if let Some(count) = counts.get_mut(&self.hash) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.hash);
            }
        }
    }
}

/// Returns how many bytes travel for a piece (see [`super::PushedBytes`]), or `None` if its block
/// has no such piece.
pub fn pushed_length(pushed: PushedPiece) -> Option<u64> {
    let Piece::Shard(shard) = pushed.piece else {
        return Some(pushed.size);
    };
    let striping = Striping {
        block: pushed.block(),
        code: shard.code(),
    };
    let units = striping.shard_size()? - striping.label(shard).len() as u64;
    Some((HASH * shard.code().width()) as u64 + units)
}

impl Store {
    /// Notes that a trusted peer is about to push a piece of a block.
    pub fn expect_push(&self, hash: ContentHash) -> ExpectedPush {
        let mut counts = self.shared.expected_pushes.0.lock();
        *counts.entry(hash).or_default() += 1;
        ExpectedPush {
            shared: Arc::clone(&self.shared),
            hash,
        }
    }

    /// Verifies and stores a piece that the node `from` pushes. `chunks` must not have more than
    /// its [`pushed_length`]. The piece is durable with the next commit that refers to its block.
    pub async fn receive_push(
        &self,
        from: NodeId,
        pushed: PushedPiece,
        chunks: impl Stream<Item = Bytes>,
    ) -> Result<Pushed, ReceiveError> {
        let length = pushed_length(pushed).ok_or(ReceiveError::WrongBytes)?;
        // A shard is preceded by the hashes of all shards. Those go to `head`, and the rest to
        // `upload`.
        let hash_count = pushed.piece.shard().map_or(0, |shard| shard.code().width());
        let mut head = Vec::new();
        let mut upload = self.upload_piece(pushed.hash, Staging::InFile);
        let body_length = length - (hash_count * HASH) as u64;
        // Refuse a piece that cannot fit now. Otherwise it would use up the remaining room before
        // it fails.
        let needs_file = body_length > INLINE_MAX as u64;
        if needs_file && !self.room_for(body_length).map_err(ReceiveError::Local)? {
            return Err(ReceiveError::Local(io::ErrorKind::StorageFull.into()));
        }
        // The length is only a claim of the sender, so reserve at most a usual block in advance.
        let booking = upload.book(body_length.min(BLOCK_SIZE));
        booking.await.map_err(ReceiveError::Local)?;

        let mut chunks = pin!(chunks);
        while let Some(mut chunk) = upload
            .wait_for(chunks.next())
            .await
            .map_err(ReceiveError::Local)?
        {
            self.received(chunk.len());
            // Fill `head` first. `split_to` removes those bytes from the chunk.
            let lacking_in_head = hash_count * HASH - head.len();
            head.extend_from_slice(&chunk.split_to(lacking_in_head.min(chunk.len())));
            upload.write(chunk).await.map_err(ReceiveError::Local)?;
        }
        if upload.size() != body_length {
            return Err(ReceiveError::Ended);
        }

        let Piece::Shard(shard) = pushed.piece else {
            let file = self.store_verified(upload, pushed.hash).await?;
            return Ok(Pushed {
                _file: file,
                _block: None,
            });
        };
        let (hashes, _remainder) = head.as_chunks::<HASH>();
        let hashes = hashes.iter().copied().map(ContentHash);
        self.store_shard(from, pushed, shard, hashes.collect(), upload)
            .await
    }

    /// Appends the label to the units of a shard in `upload`, verifies and stores that file, and
    /// lists it as the shard. `hashes` are those of all shards, as the node `from` has sent them.
    async fn store_shard(
        &self,
        from: NodeId,
        pushed: PushedPiece,
        shard: Shard,
        hashes: Vec<ContentHash>,
        mut upload: Upload,
    ) -> Result<Pushed, ReceiveError> {
        let striping = Striping {
            block: pushed.block(),
            code: shard.code(),
        };
        let label = striping.label(shard).into();
        upload.write(label).await.map_err(ReceiveError::Local)?;
        let file = self.store_verified(upload, hashes[shard.index()]).await?;

        let store = self.clone();
        let pushed_shard = Pushed {
            _file: file,
            _block: Some(BlockGuard::new(&self.shared, pushed.hash)),
        };
        // The task owns the guards, so they last until the shard is listed, even if the caller
        // gives up.
        let listing = run_to_end(async move {
            let listing = store.list_pushed_shard(pushed.hash, shard, hashes, from);
            listing.await.map_err(io::Error::other)?;
            Ok(pushed_shard)
        });
        listing.await.flatten().map_err(ReceiveError::Local)
    }

    /// Stores the bytes of `upload`, or fails unless they have that `hash`. Counts them in the
    /// traffic as kept or as wrong.
    async fn store_verified(
        &self,
        upload: Upload,
        hash: ContentHash,
    ) -> Result<Stored, ReceiveError> {
        let complete = upload.complete().await.map_err(ReceiveError::Local)?;
        let size = complete.block.size;
        if complete.block.hash != hash {
            self.shared.traffic.lock().wrong += size;
            return Err(ReceiveError::WrongBytes);
        }
        let stored = complete.store().await.map_err(ReceiveError::Local)?;
        self.shared.traffic.lock().kept += size;
        Ok(stored)
    }
}
