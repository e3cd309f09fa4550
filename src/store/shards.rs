//! Computes, stores and reads the shards of erasure-coded blocks (proposal 0063).
//!
//! A shard is stored like a block, under the hash of its file. So disks, the scrub, backups and the
//! remote tier treat it like any other block. Two tables tie it to the block that it encodes, whose
//! references keep it (`writer/commit/shards.rs`).
//!
//! 1. A shard is computed only from verified bytes of its block. An upload instead verifies its
//!    shards after it has computed them (`upload/encoding.rs`).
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
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::layout::code::Shard;
use gossip_cdn_protocol::model::layout::retention::LocalShard;
use gossip_cdn_protocol::wire::{Inventory, ShardHashes};
use gossip_cdn_protocol::{Block, ContentHash, NodeId, Store as _, StoreError};
use redb::Error;
use uuid::Uuid;

use self::striping::{LABEL, Striping};
use crate::blocks::tree;
use crate::disks::file::DiskFile;
use crate::view::View;
use crate::writer::queue::Request;
use crate::{BlockReader, Encoder, Shared, Store, Stored, reading, tables};

/// How many stripes one job reads while the hashes of shards are computed.
const STRIPES_AT_ONCE: u64 = 8;

/// Says that the stored `file` is one shard of `block`.
pub(crate) struct ShardRow {
    pub(crate) block: ContentHash,
    pub(crate) shard: Shard,
    pub(crate) file: ContentHash,
    /// The hashes of all shards of its code, if they are known.
    pub(crate) hashes: ShardHashes,
    /// Whether it takes the place of a file that is listed as that shard already.
    pub(crate) replaces: bool,
}

/// The hashes of shards that this node has computed lately.
pub(crate) struct RecentHashes(Cache<Striping, Vec<ContentHash>>);

impl Default for RecentHashes {
    fn default() -> Self {
        Self(memory_cache::new(256))
    }
}

/// Returns the key of a shard in [`tables::SHARDS`].
pub(crate) fn key_of(block: ContentHash, shard: Shard) -> [u8; 35] {
    tables::join(&block.0, &shard.to_bytes())
}

impl View {
    /// Lists the shards that the database knows of a block, with the hashes of their files. Those
    /// files may be lost.
    pub(crate) fn listed_shards(
        &self,
        block: ContentHash,
    ) -> Result<Vec<(Shard, ContentHash)>, Error> {
        // A key is the hash of the block, followed by three bytes that identify the shard.
        let first = tables::join::<35>(&block.0, &[0; 3]);
        let last = tables::join::<35>(&block.0, &[u8::MAX; 3]);
        let mut shards = Vec::new();
        for row in self.range(tables::SHARDS, &first..=&last)? {
            let (key, file) = row?;
            let (_block, shard_bytes) = tables::halves::<32, 3>(key.value());
            if let Some(shard) = Shard::from_bytes(shard_bytes) {
                shards.push((shard, ContentHash(*file.value())));
            }
        }
        Ok(shards)
    }

    /// Lists the shards of a block whose files this node stores.
    pub(crate) fn shards(&self, block: ContentHash) -> Result<Vec<LocalShard>, Error> {
        let mut shards = Vec::new();
        for (shard, hash) in self.listed_shards(block)? {
            if let Some(size) = self.get(tables::BLOCKS, &hash.0)? {
                let file = Block {
                    hash,
                    size: size.value(),
                };
                shards.push(LocalShard { shard, file });
            }
        }
        Ok(shards)
    }

    /// Looks up which shard the stored block `file` is. Returns that shard, with the block and the
    /// code to which it belongs. Returns `None` if `file` is no shard, or if the size of the
    /// encoded block is unknown.
    ///
    /// Unless this node has a whole copy, that size is only what a record claims.
    pub(crate) fn shard_in_file(
        &self,
        file: ContentHash,
    ) -> Result<Option<(Striping, Shard)>, Error> {
        let Some(row) = self.get(tables::SHARD_FILES, &file.0)? else {
            return Ok(None);
        };
        let (block_hash, _sibling_hashes) = row.value();
        let hash = ContentHash(*block_hash);
        let stored_size = self.copy(hash)?.map(|copy| copy.size);
        let Some(size) = stored_size.or(self.size_of_missing(hash)?) else {
            return Ok(None);
        };
        let shards = self.listed_shards(hash)?;
        let Some(&(shard, _)) = shards.iter().find(|(_, listed)| *listed == file) else {
            return Ok(None);
        };
        let striping = Striping {
            block: Block { hash, size },
            code: shard.code(),
        };
        Ok(Some((striping, shard)))
    }

    /// Returns the hashes of all shards of the code to which the shard `file` belongs. The list is
    /// empty if they are not known.
    fn sibling_hashes(&self, file: ContentHash) -> Result<ShardHashes, Error> {
        let Some(row) = self.get(tables::SHARD_FILES, &file.0)? else {
            return Ok(ShardHashes::default());
        };
        // The row has the hashes, followed by the 16 bytes of a node id if only one node has
        // computed them.
        let (_block, concatenated) = row.value();
        let (hashes, witness) = concatenated.as_chunks::<32>();
        Ok(ShardHashes {
            hashes: hashes.iter().copied().map(ContentHash).collect(),
            only_witness: Uuid::from_slice(witness).ok().map(NodeId),
        })
    }

    /// Returns whether this node needs a good file with that hash: that of a missing block, of a
    /// listed shard whose file is lost, or of a suspect (a copy that has failed a read or a check).
    pub(crate) fn lacks(&self, hash: ContentHash) -> Result<bool, Error> {
        let is_lost_shard =
            self.has(tables::SHARD_FILES, &hash.0)? && !self.has(tables::BLOCKS, &hash.0)?;
        Ok(is_lost_shard
            || self.has(tables::MISSING, &hash.0)?
            || self.has(tables::SUSPECTS, &hash.0)?)
    }
}

impl Store {
    /// Returns what this node can send of a block: a whole copy, shards, or suspect pieces.
    pub fn inventory(&self, block: ContentHash) -> Result<Inventory, StoreError> {
        let suspects = self.suspects(block)?.into_keys().collect();
        let mut inventory = Inventory {
            is_whole: self.holds(block)?,
            suspects,
            ..Inventory::default()
        };
        for LocalShard { shard, file } in self.shards(block)? {
            let hashes = reading(|| self.shared.view()?.sibling_hashes(file.hash))?;
            inventory.shards.insert(shard, hashes);
        }
        Ok(inventory)
    }

    /// Returns the bytes that a shard has for some stripes of `block`. Reads them from the shard's
    /// file, or else computes them from a whole copy. Fails with [`io::ErrorKind::NotFound`] if
    /// this node has neither.
    pub fn read_shard(
        &self,
        block: Block,
        shard: Shard,
        stripes: Range<u64>,
    ) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.read_shard_unboxed(block, shard, stripes))
    }

    async fn read_shard_unboxed(
        &self,
        block: Block,
        shard: Shard,
        stripes: Range<u64>,
    ) -> io::Result<Bytes> {
        let striping = Striping {
            block,
            code: shard.code(),
        };
        let (offset, length) = striping.span(&stripes).ok_or(io::ErrorKind::InvalidInput)?;

        let local_shards = self.shards(block.hash).map_err(io::Error::other)?;
        if let Some(local) = local_shards.iter().find(|local| local.shard == shard) {
            let reader = self.block(local.file.hash).map_err(io::Error::other)?;
            if let Some(BlockReader::File(file)) = reader {
                return file.read(offset, length).await.map_err(io::Error::other);
            }
        }

        let stripes = self.whole_copy(block)?.stripes(striping, stripes).await?;
        spawn_blocking(move || {
            let mut units = Vec::with_capacity(length);
            for stripe in stripes {
                units.extend_from_slice(&striping.unit(shard, stripe)?);
            }
            Ok(units.into())
        })
        .await?
    }

    /// Returns the hashes of all shards of a block, computed from a whole copy. All replicas ask
    /// for them, so they are cached.
    pub async fn shard_hashes(&self, striping: Striping) -> io::Result<Vec<ContentHash>> {
        let compute = self.compute_hashes(striping).boxed();
        let RecentHashes(cache) = &self.shared.shard_hashes;
        cache.get_or_insert_async(&striping, compute).await
    }

    /// Computes the hash of each shard of a block from a whole copy. A shard's file consists of its
    /// share (unit) of every stripe, followed by a label that identifies it.
    async fn compute_hashes(&self, striping: Striping) -> io::Result<Vec<ContentHash>> {
        // The hashers are buffered, because BLAKE3 is fastest on long, aligned inputs, which units
        // are not.
        let mut hashers = Vec::new();
        for _ in striping.code.shards() {
            hashers.push(io::BufWriter::with_capacity(
                256 << 10,
                blake3::Hasher::new(),
            ));
        }

        let encoder = self.whole_copy(striping.block)?;
        let mut first = 0;
        while first < striping.count() {
            let end = striping.count().min(first + STRIPES_AT_ONCE);
            let stripes = encoder.stripes(striping, first..end).await?;
            let hashing = spawn_blocking(move || {
                for stripe in stripes {
                    let needs_parity = true;
                    let units = striping.split(stripe, needs_parity)?;
                    for (hasher, unit) in hashers.iter_mut().zip(units) {
                        io::Write::write_all(hasher, &unit)?;
                    }
                }
                io::Result::Ok(hashers)
            });
            hashers = hashing.await??;
            first = end;
        }

        let mut hashes = Vec::new();
        for (buffered, shard) in hashers.into_iter().zip(striping.code.shards()) {
            let mut hasher = buffered.into_inner()?;
            hasher.update(&striping.label(shard));
            hashes.push(ContentHash(hasher.finalize().into()));
        }
        Ok(hashes)
    }

    /// Opens the whole copy of a block. Fails with [`io::ErrorKind::NotFound`] if this node has no
    /// copy of the stated size.
    fn whole_copy(&self, block: Block) -> io::Result<Encoder> {
        match self.encoder(block.hash)? {
            Some(encoder) if encoder.size() == block.size => Ok(encoder),
            Some(_) | None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Durably keeps the uploaded `file` as one shard of `block`. `hashes` are those of all shards
    /// of its code. Returns false, and keeps nothing, if the file does not have the shard's hash.
    pub async fn keep_shard(
        &self,
        block: ContentHash,
        shard: Shard,
        file: Stored,
        hashes: ShardHashes,
    ) -> Result<bool, StoreError> {
        if hashes.hashes.get(shard.index()) != Some(&file.hash) {
            self.shared.traffic.lock().wrong += file.size;
            return Ok(false);
        }

        let row = ShardRow {
            block,
            shard,
            file: file.hash,
            hashes,
            replaces: true,
        };
        self.shared
            .queue
            .ask(|reply| Request::Shard(row, reply))
            .await?;
        self.shared.traffic.lock().kept += file.size;
        Ok(true)
    }

    /// Durably lists a stored file as that `shard` of `block`. `hashes` are those of the files of
    /// all shards, which only the node `witness` has computed, during an upload.
    ///
    /// Fails if another file is listed as that shard already. That file is not replaced, because
    /// several nodes may have confirmed it.
    pub(crate) async fn list_pushed_shard(
        &self,
        block: ContentHash,
        shard: Shard,
        hashes: Vec<ContentHash>,
        witness: NodeId,
    ) -> Result<(), StoreError> {
        let file = hashes[shard.index()];
        let row = ShardRow {
            block,
            shard,
            file,
            hashes: ShardHashes {
                hashes,
                only_witness: Some(witness),
            },
            replaces: false,
        };
        let commit = self.shared.queue.ask(|reply| Request::Shard(row, reply));
        commit.await?;

        // The commit succeeds even if it has kept another file, so look at the result.
        let listed = reading(|| self.shared.view()?.listed_shards(block))?;
        if !listed.contains(&(shard, file)) {
            return Err(StoreError(format!(
                "this node has a different shard {shard}"
            )));
        }
        Ok(())
    }

    /// Counts a shard that was computed for this node, instead of being copied from another one.
    pub fn count_computed_shard(&self) {
        self.shared.traffic.lock().computed_shards += 1;
    }
}

/// Examines the file that `open` returns, which an earlier database has stored under `hash`. If it
/// ends in the label of a shard that is needed, lists it in the database as a lost shard, and
/// returns true. The file counts as stored only once it has matched its hash.
pub(crate) async fn list_by_label(
    shared: &Arc<Shared>,
    hash: ContentHash,
    open: impl FnOnce() -> io::Result<Option<DiskFile>> + Send + 'static,
) -> io::Result<bool> {
    let examination = shared.run_blocking(move |shared| match open()? {
        Some(file) => row_from_label(shared, hash, &file),
        None => Ok(None),
    });
    let Some(row) = examination.await? else {
        return Ok(false);
    };
    let commit = shared.queue.ask(|reply| Request::Shard(row, reply));
    commit.await.map_err(io::Error::other)?;
    Ok(true)
}

/// Returns the row for `file`, whose name is `hash`, if it ends in the label of a shard that is
/// needed. Blocks the thread.
fn row_from_label(
    shared: &Shared,
    hash: ContentHash,
    file: &DiskFile,
) -> io::Result<Option<ShardRow>> {
    let Some((block, shard)) = find_label(file)? else {
        return Ok(None);
    };

    let is_needed = reading(|| {
        let view = shared.view()?;
        let is_block_in_use = view.names(block)?.is_some();
        // If a record refers to the file itself, it is a block that only looks like a shard.
        if !is_block_in_use || view.names(hash)?.is_some() {
            return Ok(false);
        }
        let is_listed = view.has(tables::SHARDS, &key_of(block, shard))?;
        Ok(!is_listed)
    })
    .map_err(io::Error::other)?;
    if !is_needed {
        return Ok(None);
    }

    Ok(Some(ShardRow {
        block,
        shard,
        file: hash,
        hashes: ShardHashes::default(),
        replaces: true,
    }))
}

/// Returns the block and the shard that the label in `file` names, or `None` if it has no label.
/// Blocks the thread.
fn find_label(file: &DiskFile) -> io::Result<Option<(ContentHash, Shard)>> {
    // The label is at the end of the shard's bytes, before the Merkle tree. If the file is whole,
    // its length gives that place.
    let length = file.length()?;
    if let Some(size) = tree::size_in_file(length)
        && let Some(label) = search_label(file, size.saturating_sub(LABEL as u64)..size)?
    {
        return Ok(Some(label));
    }

    // Otherwise the file may be cut off within its tree, so search all places at which the tree may
    // begin. The shard is no longer than the file, which limits the length of its tree.
    let longest_tree = tree::file_length(length) - length;
    let start = length.saturating_sub(longest_tree + LABEL as u64);
    search_label(file, start..length)
}

/// Searches a `range` of `file` for a label, and returns the block and the shard that it names. A
/// label counts only if it ends at the offset at which that shard must end.
fn search_label(file: &DiskFile, range: Range<u64>) -> io::Result<Option<(ContentHash, Shard)>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    file.read_exact_at(range.start, &mut bytes)?;
    for (index, window) in bytes.windows(LABEL).enumerate() {
        let end = range.start + (index + LABEL) as u64;
        let Some((block, shard)) = striping::read_label(window) else {
            continue;
        };
        let code = shard.code();
        let striping = Striping { block, code };
        if striping.shard_size() == Some(end) {
            return Ok(Some((block.hash, shard)));
        }
    }
    Ok(None)
}
