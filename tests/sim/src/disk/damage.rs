//! Damage to the blocks and records of a simulated disk, and what the store does when it notices.

use std::collections::BTreeMap;

use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{ContentHash, Record};

use super::{Disk, Platter, hashes};
use crate::plant::Plant;

impl Platter {
    /// Corrupts the bytes that are here of a block.
    fn rot(&mut self, hash: ContentHash) {
        if let Some(bytes) = self.files.get_mut(&hash) {
            bytes.seed ^= 1 << 61;
        }
    }

    /// The block turned out to be lost. Live versions that name it lack it now, and covered
    /// versions that have no other block are dropped.
    pub(super) fn lose(&mut self, hash: ContentHash) {
        if !self.cache.remove(&hash) {
            self.damaged.insert(hash);
        }
        self.files.remove(&hash);
        self.block_bytes -= self.rows.remove(&hash).unwrap_or(0);
        for retained in self
            .retained
            .values_mut()
            .filter(|_| !self.shards.contains_key(&hash))
        {
            retained.retain(|version| version.content.blocks().any(|block| block.hash != hash));
        }
        self.settle(hash);
    }

    /// Blocks that have a row and wrong bytes.
    fn rotten(&self) -> Vec<ContentHash> {
        let rotten = self
            .files
            .iter()
            .filter(|(hash, bytes)| self.has_row(**hash) && bytes.hash() != **hash);
        rotten.map(|(hash, _)| *hash).collect()
    }
}

impl Disk {
    /// Removes a damaged record, as the store does at a start. If it `is_noticed`, marks the
    /// records as incomplete.
    pub(crate) fn remove_damaged(&self, key: RecordKey, is_noticed: bool) {
        let mut platter = self.platter.borrow_mut();
        let Some((state, _)) = platter.records.get(&key).cloned() else {
            return;
        };
        platter.put_record(&RecordChange {
            key,
            state,
            record: Record::default(),
        });
        let retained = platter.retained.remove(&key).unwrap_or_default();
        hashes(&retained).for_each(|hash| platter.settle(hash));
        if self.plant != Some(Plant::DamageIgnored) && is_noticed {
            let decided = platter.log.decided();
            platter.log.apply(LogChange::Lack(decided));
        }
    }

    /// Corrupts the bytes that are here of a block, unless an upload guards them because it has
    /// just written them.
    pub(crate) fn rot(&mut self, hash: ContentHash) {
        let mut platter = self.platter.borrow_mut();
        if platter.is_sound(hash) && !platter.volatile.guards.contains(hash) {
            platter.rot(hash);
        }
        for file in platter
            .shards
            .get_mut(&hash)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            file.is_rotten = true;
        }
    }

    /// Blocks whose bytes have rotted.
    pub(crate) fn rotten(&self) -> Vec<ContentHash> {
        self.platter.borrow().rotten()
    }

    /// A reader found that a block is lost.
    pub(crate) fn lose(&mut self, hash: ContentHash) {
        if self.plant != Some(Plant::RotIgnored) {
            self.platter.borrow_mut().lose(hash);
        }
    }
}
