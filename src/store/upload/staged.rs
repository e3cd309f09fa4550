//! Staged blocks: complete uploads that this node can push to other nodes, and store if it is to
//! keep them (proposal 0078).
//!
//! 1. A staged block is in memory, or in a file that is not synced. It does not count as stored.
//! 2. It is found by its hash for as long as its upload lasts. Uploads of the same bytes share it.
//! 3. Whatever is stored of it stays guarded until the upload and all its pushes have ended.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use gossip_cdn_protocol::model::layout::code::{Code, Piece};
use gossip_cdn_protocol::{Block, ContentHash};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, watch};

use super::Stored;
use super::complete::{Complete, Content};
use super::encoding::{Shards, encode};
use crate::blocks::writer::run_to_end;
use crate::{Generation, INLINE_MAX, Shared, Store};

/// The staged blocks of a store, each with the number of its uploads.
#[derive(Default)]
pub(crate) struct StagedBlocks(Mutex<BTreeMap<ContentHash, (Arc<StagedBlock>, usize)>>);

/// The block of an upload, which can be pushed and stored until this is dropped.
pub struct Staged(Arc<StagedBlock>);

/// A block or a shard that is complete, and may or may not be stored.
pub(super) struct StagedBlock {
    pub(super) shared: Arc<Shared>,
    pub(super) block: Block,
    pub(super) content: Content,
    /// The nodes of its Merkle tree; none if it is small.
    pub(super) nodes: Bytes,
    generation: Generation,
    /// Is taken by the attempt to store the block.
    complete: AsyncMutex<Option<Complete>>,
    /// The result of that attempt.
    stored: OnceLock<io::Result<Stored>>,
    /// Its shards for each code that was asked for; `None` if they could not be computed.
    shards: AsyncMutex<BTreeMap<Code, Option<Arc<Shards>>>>,
    /// Whether its uploads have ended.
    pub(super) has_ended: watch::Sender<bool>,
}

impl StagedBlocks {
    /// Returns the staged block with that hash.
    pub(super) fn get(&self, hash: ContentHash) -> Option<Arc<StagedBlock>> {
        let blocks = self.0.lock();
        blocks.get(&hash).map(|(block, _)| Arc::clone(block))
    }

    /// Returns the bytes of a staged block, if it is small enough for the database. Such a block is
    /// in memory, so this does not block.
    pub(crate) fn read_small(&self, hash: ContentHash) -> Option<Bytes> {
        let staged = self.get(hash)?;
        let size = staged.block.size;
        if size > INLINE_MAX as u64 {
            return None;
        }
        staged.content.read_blocking(0..size).ok()
    }
}

impl Staged {
    /// Stages a complete block, or joins the upload that has staged the same bytes.
    pub(super) fn new(complete: Complete) -> Self {
        let new = Arc::new(StagedBlock::new(complete));
        let mut blocks = new.shared.staged.0.lock();
        let (current, uploads) = blocks
            .entry(new.block.hash)
            .or_insert_with(|| (Arc::clone(&new), 0));
        *uploads += 1;
        // An earlier upload may have staged the same bytes. The new block replaces that upload's
        // block if the store was reopened since, or has failed to store it.
        let is_outdated = current.generation != new.generation;
        let has_failed = matches!(current.stored.get(), Some(Err(_)));
        if is_outdated || has_failed {
            current.has_ended.send_replace(true);
            *current = Arc::clone(&new);
        }
        Self(Arc::clone(current))
    }

    /// Its hash and its size.
    pub fn block(&self) -> Block {
        self.0.block
    }

    /// The generation in which it was staged. A record may name it only in this generation.
    pub fn generation(&self) -> Generation {
        self.0.generation
    }

    /// Stores the whole block, like [`super::Upload::finish`].
    pub async fn store(&self) -> io::Result<()> {
        self.0.store().await
    }
}

impl Drop for Staged {
    /// Ends one upload of the block. After the last one, the block is no longer staged.
    fn drop(&mut self) {
        let hash = self.0.block.hash;
        let mut blocks = self.0.shared.staged.0.lock();
        let Some((current, uploads)) = blocks.get_mut(&hash) else {
            return;
        };
        *uploads -= 1;
        if *uploads == 0 {
            current.has_ended.send_replace(true);
            let removed = blocks.remove(&hash);
            // Release the lock first, because dropping the block may remove its file.
            drop(blocks);
            drop(removed);
        }
    }
}

impl StagedBlock {
    pub(super) fn new(complete: Complete) -> Self {
        let nodes = complete.hashed.as_ref().map(|hashed| hashed.nodes.clone());
        Self {
            shared: Arc::clone(&complete.shared),
            block: complete.block,
            content: complete.content.clone(),
            nodes: nodes.unwrap_or_default(),
            generation: complete.generation,
            complete: AsyncMutex::new(Some(complete)),
            stored: OnceLock::new(),
            shards: AsyncMutex::default(),
            has_ended: watch::Sender::new(false),
        }
    }

    /// Stores the block. Only the first call tries that, and all calls return its result. Other
    /// uploads may rely on it, so a large block is stored even if the caller gives up.
    async fn store(self: &Arc<Self>) -> io::Result<()> {
        let this = Arc::clone(self);
        let storing = async move {
            // The lock is held during the attempt, so later calls wait for its result.
            let mut complete = this.complete.lock().await;
            if let Some(complete) = complete.take() {
                let result = complete.store().await;
                this.stored.get_or_init(|| result);
            }
        };
        if self.block.size > INLINE_MAX as u64 {
            run_to_end(storing).await?;
        } else {
            storing.await;
        }
        match self.stored.get() {
            Some(Ok(_)) => Ok(()),
            // An `io::Error` cannot be cloned.
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            // The first call was for a small block, and was dropped halfway.
            None => Err(io::Error::other(
                "an earlier write of this block was cancelled",
            )),
        }
    }

    /// Returns the block's shards for `code`. The first caller computes and checks them, and later
    /// ones get the same result, even if that is a failure.
    pub(super) async fn shards(self: &Arc<Self>, code: Code) -> io::Result<Arc<Shards>> {
        let mut by_code = self.shards.lock().await;
        let shards = match by_code.get(&code) {
            Some(shards) => shards.clone(),
            None => encode(self, code).await.map(Arc::new),
        };
        by_code.insert(code, shards.clone());
        shards.ok_or_else(|| io::Error::other("the shards of the block could not be computed"))
    }
}

impl Store {
    /// Returns whether a block is staged, and that staged block has not been stored successfully.
    pub fn is_only_staged(&self, hash: ContentHash) -> bool {
        let Some(staged) = self.shared.staged.get(hash) else {
            return false;
        };
        !matches!(staged.stored.get(), Some(Ok(_)))
    }

    /// Stores a piece of a staged block, so that it is durable with the next commit that refers to
    /// it. Does nothing if the block is not staged at the time of this call. The returned future
    /// keeps the block, so it still works after the upload has ended.
    pub fn store_staged(
        &self,
        hash: ContentHash,
        piece: Piece,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let store = self.clone();
        let staged = self.shared.staged.get(hash);
        async move {
            let Some(staged) = staged else {
                return Ok(());
            };
            let Piece::Shard(shard) = piece else {
                return staged.store().await;
            };
            let shards = staged.shards(shard.code()).await?;
            shards.guard(&staged.shared, hash);
            shards.files[shard.index()].store().await?;
            // This node has computed the shards itself.
            let witness = store.identity().id;
            let listing = store.list_pushed_shard(hash, shard, shards.hashes(), witness);
            listing.await.map_err(io::Error::other)
        }
    }
}
