//! A node's records and blocks, and the rule for releasing blocks.
//!
//! 1. A block that loses a claim or a pin stays kept, also across a restart.
//! 2. It is collected only while the node is complete, and has no version from a slot that it has not applied. The
//!    records are then exactly those of that slot, so every version that has taken over the block is among them.
//! 3. While such a block waits, the node takes versions only from the log, so that this state comes.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom as _;

use super::Bug;
use super::log::{Block, Key, Log, Version};

/// All of it is durable, except [`Self::uncompared`].
pub(super) struct Node {
    bug: Option<Bug>,
    pub(super) records: BTreeMap<Key, Version>,
    pub(super) kept: BTreeSet<Block>,
    /// The blocks of requests whose outcome this node has not seen.
    pins: BTreeMap<u32, Vec<Block>>,
    /// The last slot that it has applied or skipped.
    applied: usize,
    /// The last slot that it has skipped, until it has caught up.
    lacks: Option<usize>,
    /// The keys that the running catch-up has yet to compare.
    uncompared: Option<Vec<Key>>,
}

impl Node {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        let (records, kept, pins) = Default::default();
        Self { bug, records, kept, pins, applied: 0, lacks: None, uncompared: None }
    }

    pub(super) fn is_up_to_date(&self, log: &Log) -> bool {
        self.applied == log.end() && self.lacks.is_none()
    }

    pub(super) fn pin(&mut self, request: u32, blocks: &[Block]) {
        self.kept.extend(blocks);
        self.pins.insert(request, blocks.to_vec());
    }

    pub(super) fn is_pinned(&self, block: Block) -> bool {
        self.pins.values().any(|blocks| blocks.contains(&block))
    }

    /// The versions here that claim a block.
    pub(super) fn names(&self, block: Block) -> Vec<(Key, usize)> {
        self.records.iter().filter(|(_, version)| version.blocks().contains(&block)).map(|(key, version)| (*key, version.slot)).collect()
    }

    /// The kept blocks that have neither a claim nor a pin.
    fn released(&self) -> BTreeSet<Block> {
        let used = self.records.values().flat_map(Version::blocks).chain(self.pins.values().flatten()).copied().collect();
        &self.kept - &used
    }

    fn merge(&mut self, key: Key, version: &Version) {
        if self.records.get(&key).is_none_or(|held| held.slot < version.slot) {
            self.records.insert(key, version.clone());
        }
    }

    pub(super) fn apply_next(&mut self, log: &Log) {
        if self.applied == log.end() {
            return;
        }
        self.applied += 1;
        let slot = log.slot(self.applied);
        slot.versions.iter().for_each(|(key, version)| self.merge(*key, version));
        if let Some(blocks) = self.pins.remove(&slot.request).filter(|_| self.bug == Some(Bug::PinEndsAtOnce)) {
            let released = self.released();
            self.kept.retain(|block| !blocks.contains(block) || !released.contains(block));
        }
    }

    /// Takes a version by gossip, before its slot.
    pub(super) fn hear(&mut self, log: &Log, rng: &mut ChaCha8Rng) {
        let news = log.records.iter().filter(|(_, version)| version.slot > self.applied).choose(rng);
        if let Some((key, version)) = news.filter(|_| self.released().is_empty()) {
            self.merge(*key, version);
        }
    }

    /// The slots that it lacks were deleted from the log, so it goes on from where a complete peer is.
    pub(super) fn skip_to(&mut self, peer: &Self) {
        if peer.lacks.is_none() && peer.applied > self.applied {
            (self.applied, self.lacks, self.uncompared) = (peer.applied, Some(peer.applied), None);
        }
    }

    /// Copies one record from a complete peer that has the skipped slots. After the last one, this node is complete.
    pub(super) fn compare_next(&mut self, peer: &Self) {
        if peer.lacks.is_some() || self.lacks.is_none_or(|lacks| peer.applied < lacks) {
            return;
        }
        let differs = |(key, theirs): &(&Key, &Version)| self.records.get(key) != Some(theirs);
        let mut keys = self.uncompared.take().unwrap_or_else(|| peer.records.iter().filter(differs).map(|(key, _)| *key).collect());
        match keys.pop() {
            Some(key) => {
                peer.records.get(&key).into_iter().for_each(|version| self.merge(key, version));
                self.uncompared = Some(keys);
            }
            None => self.lacks = None,
        }
    }

    pub(super) fn restart(&mut self) {
        self.uncompared = None;
        if self.bug == Some(Bug::CollectedAtStart) {
            self.kept = &self.kept - &self.released();
        }
    }

    /// Fetches a block that one of its records names.
    pub(super) fn fetch(&mut self, peer: &Self, rng: &mut ChaCha8Rng) {
        let offered = self.records.values().flat_map(Version::blocks).filter(|block| peer.kept.contains(block));
        self.kept.extend(offered.choose(rng));
    }

    /// Ends the pins whose outcomes it has skipped, and deletes the released blocks if the rule allows it.
    pub(super) fn collect(&mut self, log: &Log) {
        if self.lacks.is_none() && !self.pins.is_empty() {
            (1..=self.applied).for_each(|slot| _ = self.pins.remove(&log.slot(slot).request));
        }
        let counts = |version: &&Version| version.is_live() || self.bug != Some(Bug::TombstoneWithoutSlot);
        let is_ahead = self.records.values().filter(counts).any(|version| version.slot > self.applied);
        let is_incomplete = self.lacks.is_some() && self.bug != Some(Bug::CollectedIncomplete);
        if !is_incomplete && (!is_ahead || self.bug == Some(Bug::CollectedAhead)) {
            self.kept = &self.kept - &self.released();
        }
    }
}
