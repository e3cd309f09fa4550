//! Computes, stores and reads the shards of erasure-coded blocks (proposal 0063).
//!
//! A shard is a block of its own, named by the hash of its file. So disks, the scrub, backups and
//! the remote tier treat it like any other. Two tables tie it to its block, whose references keep
//! it (`writer/commit/shards.rs`).
//!
//! 1. A shard is computed only from verified bytes of its block.
//! 2. The rows of a shard outlast the loss of its file, so that it counts again if its disk
//!    returns.
//! 3. A new database finds the shards of its predecessor by their labels.

pub(crate) mod striping;
#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;
use bytes::Bytes;
use gossip_cdn_protocol::model::layout::code::Shard;
use gossip_cdn_protocol::model::layout::retention::LocalShard;
use gossip_cdn_protocol::wire::Inventory;
use gossip_cdn_protocol::{Block, ContentHash, Store as _, StoreError};
use quick_cache::sync::Cache;
use redb::Error;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use self::striping::{LABEL, Stripe, Striping};
use crate::view::View;
use crate::writer::queue::Request;
use crate::{BlockReader, Shared, Store, Stored, reading, tables};

/// Says that a block is a shard.
pub(crate) struct ShardRow {
    pub(crate) block: ContentHash,
    pub(crate) shard: Shard,
    pub(crate) file: ContentHash,
    /// The hashes of all shards of its code, if they are known.
    pub(crate) hashes: Vec<ContentHash>,
}

/// The hashes of shards that this node has computed lately.
pub(crate) struct RecentHashes(Cache<Striping, Vec<ContentHash>>);

impl Default for RecentHashes {
    fn default() -> Self {
        Self(Cache::new(256))
    }
}

/// The key of a shard in [`tables::SHARDS`].
pub(crate) fn key_of(block: ContentHash, shard: Shard) -> [u8; 35] {
    tables::join(&block.0, &shard.to_bytes())
}

impl View {
    /// The shards of a block with the hashes of their files, whether those are here or not.
    pub(crate) fn listed_shards(
        &self,
        block: ContentHash,
    ) -> Result<Vec<(Shard, ContentHash)>, Error> {
        let [first, last] = [0, u8::MAX].map(|byte| tables::join::<35>(&block.0, &[byte; 3]));
        let mut shards = Vec::new();
        for row in self.range(tables::SHARDS, &first..=&last)? {
            let (key, file) = row?;
            shards.extend(
                Shard::from_bytes(tables::halves::<32, 3>(key.value()).1)
                    .map(|shard| (shard, ContentHash(*file.value()))),
            );
        }
        Ok(shards)
    }

    /// The shards of a block that are here.
    pub(crate) fn shards(&self, block: ContentHash) -> Result<Vec<LocalShard>, Error> {
        let mut shards = Vec::new();
        for (shard, hash) in self.listed_shards(block)? {
            shards.extend(self.get(tables::BLOCKS, &hash.0)?.map(|size| LocalShard {
                shard,
                file: Block {
                    hash,
                    size: size.value(),
                },
            }));
        }
        Ok(shards)
    }

    /// Whether a file with that hash would be a missing block, a lost shard or a suspect.
    pub(crate) fn lacks(&self, hash: ContentHash) -> Result<bool, Error> {
        let is_lost_shard =
            self.has(tables::SHARD_FILES, &hash.0)? && !self.has(tables::BLOCKS, &hash.0)?;
        Ok(is_lost_shard
            || self.has(tables::MISSING, &hash.0)?
            || self.has(tables::SUSPECTS, &hash.0)?)
    }
}

impl Store {
    /// What this node can send of a block.
    pub fn inventory(&self, block: ContentHash) -> Result<Inventory, StoreError> {
        let suspects = self.suspects(block)?.into_keys().collect();
        let mut inventory = Inventory {
            is_whole: self.holds(block)?,
            suspects,
            ..Inventory::default()
        };
        for LocalShard { shard, file } in self.shards(block)? {
            let hashes = reading(|| {
                Ok(self
                    .shared
                    .view()?
                    .get(tables::SHARD_FILES, &file.hash.0)?
                    .map(|row| row.value().1.to_vec()))
            })?;
            inventory.shards.insert(
                shard,
                hashes
                    .unwrap_or_default()
                    .as_chunks()
                    .0
                    .iter()
                    .copied()
                    .map(ContentHash)
                    .collect(),
            );
        }
        Ok(inventory)
    }

    /// What a shard has of some stripes: read from its file, or else computed from a whole copy.
    /// Fails with [`io::ErrorKind::NotFound`] if neither is here. Blocks.
    pub fn read_shard(&self, block: Block, shard: Shard, stripes: Range<u64>) -> io::Result<Bytes> {
        let striping = Striping {
            block,
            code: shard.code(),
        };
        let (offset, length) = striping.span(&stripes).ok_or(io::ErrorKind::InvalidInput)?;
        if let Some(local) = self
            .shards(block.hash)
            .map_err(io::Error::other)?
            .into_iter()
            .find(|local| local.shard == shard)
            && let Some(BlockReader::File(file)) =
                self.block(local.file.hash).map_err(io::Error::other)?
        {
            return file.read(offset, length).map_err(io::Error::other);
        }
        let mut span = Vec::with_capacity(length);
        for stripe in self.stripes(striping, stripes)? {
            span.extend_from_slice(&striping.unit(shard, stripe?)?);
        }
        Ok(span.into())
    }

    /// The hashes of all shards, computed from a whole copy. All replicas ask for them, so they are
    /// remembered.
    pub async fn shard_hashes(&self, striping: Striping) -> io::Result<Vec<ContentHash>> {
        let store = self.clone();
        let compute = async move { spawn_blocking(move || store.compute_hashes(striping)).await? };
        self.shared
            .shard_hashes
            .0
            .get_or_insert_async(&striping, compute)
            .await
    }

    fn compute_hashes(&self, striping: Striping) -> io::Result<Vec<ContentHash>> {
        // BLAKE3 is fastest on long, aligned pieces, which units are not.
        let mut hashers = Vec::from_iter(
            striping
                .code
                .shards()
                .map(|_| io::BufWriter::with_capacity(256 << 10, blake3::Hasher::new())),
        );
        for stripe in self.stripes(striping, 0..striping.count())? {
            for (hasher, unit) in hashers.iter_mut().zip(striping.split(stripe?, true)?) {
                io::Write::write_all(hasher, &unit)?;
            }
        }
        let finish = |(hasher, shard): (io::BufWriter<blake3::Hasher>, Shard)| {
            Ok(ContentHash(
                hasher
                    .into_inner()?
                    .update(&striping.label(shard))
                    .finalize()
                    .into(),
            ))
        };
        hashers
            .into_iter()
            .zip(striping.code.shards())
            .map(finish)
            .collect()
    }

    /// Reads stripes from a whole copy, and verifies them.
    fn stripes(
        &self,
        striping: Striping,
        stripes: Range<u64>,
    ) -> io::Result<impl Iterator<Item = io::Result<Stripe>>> {
        let encoder = self
            .encoder(striping.block.hash)?
            .filter(|encoder| encoder.size() == striping.block.size);
        let encoder = encoder.ok_or(io::ErrorKind::NotFound)?;
        Ok(stripes.map(move |number| {
            let mut stripe = striping.empty(number);
            encoder
                .encode(stripe.range.clone(), &mut stripe.encoded)
                .map(|()| stripe)
        }))
    }

    /// Keeps an uploaded block as a shard, durably. `hashes` are those of all shards of its code.
    /// Returns false, and keeps nothing, if the block has another hash.
    pub async fn keep_shard(
        &self,
        block: ContentHash,
        shard: Shard,
        file: Stored,
        hashes: Vec<ContentHash>,
    ) -> Result<bool, StoreError> {
        if hashes.get(shard.index()) != Some(&file.hash) {
            self.shared.traffic.lock().wrong += file.size;
            return Ok(false);
        }
        self.shared
            .queue
            .ask(|reply| {
                Request::Shard(
                    ShardRow {
                        block,
                        shard,
                        file: file.hash,
                        hashes,
                    },
                    reply,
                )
            })
            .await?;
        self.shared.traffic.lock().kept += file.size;
        Ok(true)
    }

    /// Counts a shard that was computed for this node, instead of being copied from another one.
    pub fn count_computed_shard(&self) {
        self.shared.traffic.lock().computed_shards += 1;
    }
}

/// Lists a file of an earlier database as a lost shard, if its label names a block that a record
/// needs. Returns whether it has. The file counts once it has matched its hash. Blocks.
pub(crate) fn list_by_label(
    shared: &Arc<Shared>,
    hash: ContentHash,
    file: &dyn ReadAt,
    length: u64,
) -> io::Result<bool> {
    let mut label = [0; LABEL];
    let Some(offset) = length.checked_sub(LABEL as u64) else {
        return Ok(false);
    };
    file.read_exact_at(offset, &mut label)?;
    let Some((block, shard)) = striping::read_label(&label) else {
        return Ok(false);
    };
    let is_needed = reading(|| {
        let view = shared.view()?;
        Ok(view.names(block)?.is_some()
            && view.names(hash)?.is_none()
            && !view.has(tables::SHARDS, &key_of(block, shard))?)
    });
    if !is_needed.map_err(io::Error::other)? {
        return Ok(false);
    }
    let row = ShardRow {
        block,
        shard,
        file: hash,
        hashes: Vec::new(),
    };
    Handle::current()
        .block_on(shared.queue.ask(|reply| Request::Shard(row, reply)))
        .map(|()| true)
        .map_err(io::Error::other)
}
