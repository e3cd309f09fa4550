//! A node's records and blocks, and the rule for releasing blocks without a log.
//!
//! If the tombstone of a part names an heir, the part's blocks stay kept until the node has that version, or one that
//! covers it. Every other block is released as soon as no version here claims it.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom as _;

use super::Bug;

pub(super) type Block = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Upload {
    pub(super) id: u32,
    /// The node that began it.
    pub(super) owner: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    File(u8),
    Part { upload: Upload, number: u8, attempt: u32 },
}

/// The version that has taken over the blocks of a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Heir {
    pub(super) key: Key,
    pub(super) id: u32,
}

#[derive(Clone)]
pub(super) enum Content {
    Blocks(Vec<Block>),
    Tombstone(Option<Heir>),
}

#[derive(Clone)]
pub(super) struct Version {
    pub(super) id: u32,
    /// Its id, and those of all versions that it covers. This stands for its vector clock.
    history: BTreeSet<u32>,
    content: Content,
}

/// All of it is durable.
pub(super) struct Node {
    bug: Option<Bug>,
    /// For each key, the versions that no other one here covers.
    records: BTreeMap<Key, Vec<Version>>,
    pub(super) kept: BTreeSet<Block>,
    /// The blocks of removed parts whose heirs have not arrived.
    awaiting: BTreeMap<Heir, Vec<Block>>,
}

impl Version {
    pub(super) fn blocks(&self) -> &[Block] {
        if let Content::Blocks(blocks) = &self.content { blocks } else { &[] }
    }
}

impl Node {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        let (records, kept, awaiting) = Default::default();
        Self { bug, records, kept, awaiting }
    }

    /// The versions here that have blocks.
    pub(super) fn live(&self) -> impl Iterator<Item = (Key, &Version)> {
        let all = self.records.iter().flat_map(|(key, siblings)| siblings.iter().map(move |version| (*key, version)));
        all.filter(|(_, version)| !version.blocks().is_empty())
    }

    fn siblings(&self, key: Key) -> &[Version] {
        self.records.get(&key).map_or(&[], Vec::as_slice)
    }

    /// Whether it has that version, or one that covers it.
    fn covers(&self, key: Key, id: u32) -> bool {
        self.siblings(key).iter().any(|version| version.history.contains(&id))
    }

    pub(super) fn successor(&self, key: Key, id: u32, content: Content) -> Version {
        Version { id, history: self.siblings(key).iter().flat_map(|version| &version.history).copied().chain([id]).collect(), content }
    }

    pub(super) fn merge(&mut self, key: Key, version: &Version) {
        if self.covers(key, version.id) {
            return;
        }
        let siblings = self.records.entry(key).or_default();
        let covered = Vec::from_iter(siblings.extract_if(.., |held| version.history.contains(&held.id)));
        siblings.push(version.clone());
        if let Content::Tombstone(Some(heir)) = version.content {
            self.awaiting.entry(heir).or_default().extend(covered.iter().flat_map(Version::blocks));
        }
    }

    /// The keys of which the peer has a version that is new here.
    pub(super) fn news_of<'a>(&'a self, peer: &'a Self) -> impl Iterator<Item = Key> + 'a {
        peer.records.iter().filter(|(key, siblings)| siblings.iter().any(|version| !self.covers(**key, version.id))).map(|(key, _)| *key)
    }

    pub(super) fn hear(&mut self, key: Key, peer: &Self) {
        peer.siblings(key).iter().for_each(|version| self.merge(key, version));
    }

    fn has_arrived(&self, Heir { key, id }: Heir) -> bool {
        if self.bug == Some(Bug::AnyVersionIsHeir) {
            !self.siblings(key).is_empty()
        } else if self.bug == Some(Bug::CoveredHeirAwaited) {
            self.siblings(key).iter().any(|version| version.id == id)
        } else {
            self.covers(key, id)
        }
    }

    /// The blocks that it has to keep, each with the version for which it does.
    fn claims(&self) -> impl Iterator<Item = (Block, u32)> {
        let awaited = self.awaiting.iter().filter(|(heir, _)| !self.has_arrived(**heir)).map(|(heir, blocks)| (heir.id, blocks.as_slice()));
        let versions = self.live().map(|(_, version)| (version.id, version.blocks())).chain(awaited);
        versions.flat_map(|(id, blocks)| blocks.iter().map(move |block| (*block, id)))
    }

    /// The versions for which it keeps a block.
    pub(super) fn names(&self, block: Block) -> BTreeSet<u32> {
        self.claims().filter(|(claimed, _)| *claimed == block).map(|(_, id)| id).collect()
    }

    /// Fetches a block that it has a claim on.
    pub(super) fn fetch(&mut self, peer: &Self, rng: &mut ChaCha8Rng) {
        let offered = self.claims().map(|(block, _)| block).filter(|block| peer.kept.contains(block)).choose(rng);
        self.kept.extend(offered);
    }

    /// Deletes the blocks without a claim.
    pub(super) fn collect(&mut self) {
        self.kept = &self.kept & &self.claims().map(|(block, _)| block).collect();
    }
}
