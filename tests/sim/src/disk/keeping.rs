//! Tracks which blocks on a simulated disk are replicas and which are cache, following the rules
//! in [`gossip_cdn_protocol::model::layout::retention`].

use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::{self, KeepingChange, LocalCopy, Names, Space};
use gossip_cdn_protocol::{ContentHash, Persist, Version};

use super::{Disk, HandedOff, Platter, Queued};
use crate::plant::Plant;

/// The space of a disk that never fills.
const PLENTY: u64 = 3 << 30;

impl Platter {
    /// Begins the deferrals of a persist. This disk collects a block at once, so they come before
    /// its other changes.
    pub(super) fn defer(&mut self, persist: &Persist) {
        let deferred = persist
            .keeping
            .iter()
            .filter(|(hash, change)| *change == KeepingChange::Defer && self.has_piece(*hash));
        self.deferred
            .extend(Vec::from_iter(deferred.map(|(hash, _)| *hash)));
    }

    /// Applies what a persist says about placement.
    pub(super) fn change_keeping(&mut self, persist: &Persist) -> Vec<HandedOff> {
        if let Some(layout) = &persist.layout {
            self.layout.clone_from(layout);
        }
        let mut handed_off = Vec::new();
        for &(hash, change) in &persist.keeping {
            match change {
                KeepingChange::Keep => _ = self.cache.remove(&hash),
                KeepingChange::HandOff(piece, names) => {
                    let mut references = self.references(hash);
                    references.is_pinned &= self.plant != Some(Plant::PinLetGo);
                    if references.allow_handoff(piece, names, self.names(hash))
                        && self.let_go(hash, piece)
                    {
                        handed_off.push(HandedOff {
                            hash,
                            piece,
                            naming: self.naming(hash),
                        });
                        self.released.push(hash);
                    }
                }
                KeepingChange::Waive => self.waive(hash),
                KeepingChange::Defer => {}
                KeepingChange::Collect => {
                    self.deferred.remove(&hash);
                    self.settle(hash);
                }
            }
        }
        handed_off
    }

    /// Returns whether the piece was kept here.
    fn let_go(&mut self, hash: ContentHash, piece: Piece) -> bool {
        match piece {
            Piece::Whole => self.has_row(hash) && self.cache.insert(hash),
            Piece::Shard(shard) => self.remove_shard(hash, shard),
        }
    }

    fn waive(&mut self, hash: ContentHash) {
        self.damaged.remove(&hash);
        for (key, successor) in self.naming(hash) {
            let Some(retained) = self.retained.get_mut(&key) else {
                continue;
            };
            let released: Vec<Version> = retained
                .extract_if(.., |covered| waits_for(covered, &successor, hash))
                .collect();
            super::hashes(&released).for_each(|hash| self.settle(hash));
        }
    }

    fn keys_naming(&self, hash: ContentHash) -> impl Iterator<Item = RecordKey> {
        self.owners
            .get(&hash)
            .into_iter()
            .flat_map(|(_, keys)| keys)
            .copied()
    }

    /// The live versions that name a block.
    pub(super) fn naming(&self, hash: ContentHash) -> Vec<(RecordKey, Version)> {
        let versions = self.keys_naming(hash).flat_map(|key| {
            self.records[&key]
                .1
                .versions()
                .iter()
                .map(move |version| (key, version))
        });
        let naming = versions
            .filter(|(_, version)| version.content.blocks().any(|block| block.hash == hash));
        naming
            .map(|(key, version)| (key, version.clone()))
            .collect()
    }

    pub(super) fn copy(&self, hash: ContentHash) -> Option<LocalCopy> {
        self.rows.get(&hash).map(|size| LocalCopy {
            size: *size,
            is_kept: !self.cache.contains(&hash),
        })
    }

    pub(super) fn names(&self, hash: ContentHash) -> Option<Names> {
        self.keys_naming(hash).fold(None, |names, key| {
            Some(Names::and(names, key, self.records[&key].0))
        })
    }

    pub(super) fn awaits(&self, hash: ContentHash) -> bool {
        let retained = |key| self.retained.get(key).into_iter().flatten();
        let naming = self.naming(hash);
        self.damaged.contains(&hash)
            || naming
                .iter()
                .any(|(key, successor)| retained(key).any(|old| waits_for(old, successor, hash)))
    }

    pub(super) fn space(&self) -> Space {
        let given = self.space.unwrap_or(PLENTY);
        let cached = self.cache.iter().map(|hash| self.rows[hash]).sum::<u64>();
        let room = if self.is_short {
            0
        } else {
            given.saturating_sub(self.block_bytes - cached + self.shard_bytes())
        };
        Space {
            given,
            room,
            has_kept: self.rows.len() > self.cache.len() || !self.shards.is_empty(),
            has_cache: !self.cache.is_empty(),
            has_shards: !self.shards.is_empty(),
            ..Space::default()
        }
    }

    /// Whether a block is here with the right bytes, and is not cache.
    pub(crate) fn keeps(&self, hash: ContentHash) -> bool {
        !self.cache.contains(&hash) && self.is_sound(hash)
    }
}

/// Whether `covered` is retained until that block of `successor` arrives.
fn waits_for(covered: &Version, successor: &Version, hash: ContentHash) -> bool {
    successor.dominates(covered)
        && retention::awaited_block(successor, covered).is_some_and(|block| block.hash == hash)
}

impl Disk {
    /// Sets the bytes for blocks; `None` for plenty.
    pub(crate) fn give(&self, space: Option<u64>) {
        self.platter.borrow_mut().space = space;
    }

    /// Whether a block of that size fits into the space.
    pub(crate) fn fits(&self, size: u64) -> bool {
        let platter = self.platter.borrow();
        platter.space.is_none() || platter.space().room >= size
    }

    /// Removes all cache that neither a write nor a transfer needs.
    pub(crate) fn evict(&self) {
        let mut platter = self.platter.borrow_mut();
        for hash in platter.cache.clone() {
            let is_coming = self
                .queue
                .iter()
                .any(|queued| matches!(queued, Queued::Row { name, .. } if *name == hash));
            if !is_coming && !platter.volatile.guards.contains(hash) {
                platter.lose(hash);
            }
        }
    }
}
