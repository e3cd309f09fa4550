//! The shards on a simulated disk. A shard and its row become durable in one step.

use gossip_cdn_protocol::model::layout::code::{Code, Piece, Shard};
use gossip_cdn_protocol::model::layout::retention::LocalShard;
use gossip_cdn_protocol::wire::{Inventory, ShardHashes};
use gossip_cdn_protocol::{Block, ContentHash};

use super::{Bytes, Disk, Platter};

/// A stand-in for the file of a shard.
#[derive(Debug, Clone)]
pub(crate) struct ShardFile {
    /// The block from which it was computed. A faulty encoder has seen other bytes than the real
    /// ones.
    pub(crate) source: Bytes,
    /// The hashes of all shards of its code.
    pub(crate) hashes: ShardHashes,
    /// Unlike a wrong computation, this shows when the file is read.
    pub(crate) is_rotten: bool,
}

impl Bytes {
    /// The hash and the size of a shard of these bytes.
    pub(crate) fn shard(self, shard: Shard) -> Block {
        Block {
            hash: ContentHash::of(&[&self.hash().0[..], &shard.to_bytes()].concat()),
            size: shard.code().shard_size(self.size),
        }
    }

    /// The hashes of all shards of these bytes.
    pub(crate) fn shard_hashes(self, code: Code) -> Vec<ContentHash> {
        code.shards().map(|shard| self.shard(shard).hash).collect()
    }
}

impl Platter {
    pub(crate) fn shard_files(
        &self,
        block: ContentHash,
    ) -> impl Iterator<Item = (Shard, &ShardFile)> {
        self.shards
            .get(&block)
            .into_iter()
            .flatten()
            .map(|(shard, file)| (*shard, file))
    }

    pub(crate) fn local_shards(&self, block: ContentHash) -> impl Iterator<Item = LocalShard> {
        self.shard_files(block).map(|(shard, file)| LocalShard {
            shard,
            file: file.source.shard(shard),
        })
    }

    /// The blocks of which a shard is here.
    pub(crate) fn coded_blocks(&self) -> impl Iterator<Item = ContentHash> {
        self.shards.keys().copied()
    }

    pub(super) fn shard_bytes(&self) -> u64 {
        self.shards
            .values()
            .flatten()
            .map(|(shard, file)| shard.code().shard_size(file.source.size))
            .sum()
    }

    pub(crate) fn has_piece(&self, block: ContentHash) -> bool {
        self.has_row(block) || self.shards.contains_key(&block)
    }

    /// The shards of a block that have the right bytes.
    pub(crate) fn sound_shards(&self, block: ContentHash) -> impl Iterator<Item = Shard> {
        self.shard_files(block)
            .filter(move |(_, file)| !file.is_rotten && file.source.hash() == block)
            .map(|(shard, _)| shard)
    }

    /// The intact pieces of a block: its shards, and a whole copy unless that is cache.
    pub(crate) fn kept_pieces(&self, block: ContentHash) -> Vec<Piece> {
        self.keeps(block)
            .then_some(Piece::Whole)
            .into_iter()
            .chain(self.sound_shards(block).map(Piece::Shard))
            .collect()
    }

    pub(crate) fn inventory(&self, block: ContentHash) -> Inventory {
        Inventory {
            is_whole: self.has_row(block),
            shards: self
                .shard_files(block)
                .map(|(shard, file)| (shard, file.hashes.clone()))
                .collect(),
            ..Inventory::default()
        }
    }

    pub(super) fn lists_shard(&self, block: ContentHash, shard: Shard) -> bool {
        self.shard_files(block).any(|(listed, _)| listed == shard)
    }

    pub(super) fn add_shard(&mut self, block: ContentHash, shard: Shard, file: ShardFile) {
        self.shards.entry(block).or_default().insert(shard, file);
        self.damaged.remove(&block);
        self.settle(block);
    }

    /// Returns whether the shard was here.
    pub(super) fn remove_shard(&mut self, block: ContentHash, shard: Shard) -> bool {
        let was_here = self
            .shards
            .get_mut(&block)
            .is_some_and(|shards| shards.remove(&shard).is_some());
        self.shards.retain(|_, shards| !shards.is_empty());
        was_here
    }
}

impl Disk {
    /// Reads the shards of a block, and removes those that have rotted.
    pub(crate) fn check_shards(&self, block: ContentHash) {
        let mut platter = self.platter.borrow_mut();
        for shard in Vec::from_iter(
            platter
                .shard_files(block)
                .filter(|(_, file)| file.is_rotten)
                .map(|(shard, _)| shard),
        ) {
            platter.remove_shard(block, shard);
            platter.damaged.insert(block);
            platter.settle(block);
        }
    }
}

/// Whether a block can be read from these pieces. This is the definition, and shares no code with
/// the nodes' rule.
pub(crate) fn is_readable(pieces: &[Piece]) -> bool {
    pieces.iter().any(|piece| {
        piece.shard().map(Shard::code).is_none_or(|code| {
            code.shards()
                .filter(|shard| pieces.contains(&Piece::Shard(*shard)))
                .count()
                >= code.data()
        })
    })
}

/// The fewest of these disks whose loss leaves a block unreadable, by trying all sets.
pub(crate) fn fatal_losses(disks: impl Iterator<Item = Vec<Piece>>) -> usize {
    let (wholes, others): (Vec<_>, Vec<_>) = disks
        .filter(|disk| !disk.is_empty())
        .partition(|disk| disk.contains(&Piece::Whole));
    let left = |lost: u32| {
        Vec::from_iter(
            others
                .iter()
                .enumerate()
                .filter(|(at, _)| lost & 1 << at == 0)
                .flat_map(|(_, disk)| disk)
                .copied(),
        )
    };
    let fewest = (0..1 << others.len())
        .filter(|lost| !is_readable(&left(*lost)))
        .map(u32::count_ones)
        .min();
    wholes.len() + fewest.unwrap_or(0) as usize
}
