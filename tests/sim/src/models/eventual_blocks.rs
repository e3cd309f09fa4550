//! Simulates files as lists of blocks in an eventual bucket, which has no log (proposal 0061).
//!
//! Clients upload files whole and in parts, repeat parts, and copy, overwrite and delete files, at any node. Nodes hear
//! of records one at a time and in any order, fetch blocks and hand them off. No node's code runs here: the rules are
//! those of `node`, and these:
//!
//! 1. New bytes, and the blocks of a copy, are kept together with their record on two nodes.
//! 2. Each attempt to upload a part has a key of its own. So only a tombstone ever covers a part.
//! 3. Only the node that began an upload ends it, and removes its parts, including those that arrive late.
//! 4. A completion moves no bytes. The tombstones of the parts that it has joined name the new version as their heir.
//!
//! Two nodes must keep each block of each version that no other one covers. When the clients have stopped, the nodes
//! must keep only the blocks of such files.

mod node;

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::node::{Block, Content, Heir, Key, Node, Upload, Version};

const STEPS: usize = 500;
const FILES: u8 = 3;
const PARTS: u8 = 2;
const BLOCKS: Block = 40;
/// Parts are sent to so many of the latest uploads, whether these are still open or not.
const RECENT: usize = 2;
/// On how many nodes a block must be kept.
const COPIES: usize = 2;

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A part that is uploaded again overwrites the earlier one.
    PartOverwritten,
    /// The tombstone of a part names no heir.
    NoHeir,
    /// Any version of the heir's key ends the wait for the heir.
    AnyVersionIsHeir,
    /// Only the heir itself ends the wait, and not a version that covers it.
    CoveredHeirAwaited,
    /// A copy writes only a record.
    CopyWithoutBlocks,
    /// Parts are removed only at the moment when their upload ends.
    LatePartStays,
}

/// The bugs that this simulation reveals.
pub const BUGS: [Bug; 6] =
    [Bug::PartOverwritten, Bug::NoHeir, Bug::AnyVersionIsHeir, Bug::CoveredHeirAwaited, Bug::CopyWithoutBlocks, Bug::LatePartStays];

struct Run {
    bug: Option<Bug>,
    rng: ChaCha8Rng,
    nodes: Vec<Node>,
    /// Has every version as soon as it is written.
    observer: Node,
    uploads: Vec<Upload>,
    /// Only its owner reads whether an upload is open.
    open: BTreeSet<Upload>,
    /// Numbers versions, uploads and attempts.
    next: u32,
    completions: usize,
}

/// Runs one seed, perhaps with a bug. Returns how many uploads were completed, or how an invariant was broken.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let nodes = (0..rng.random_range(2..=5)).map(|_| Node::new(bug)).collect();
    let (uploads, open, next, completions) = Default::default();
    let run = Run { bug, rng, nodes, observer: Node::new(None), uploads, open, next, completions };
    run.run().map_err(|why| format!("seed {seed}: {why}"))
}

impl Run {
    fn run(mut self) -> Result<usize, String> {
        // In some seeds the nodes hear of most writes before the next one, and in others they are far behind.
        let node_steps = [2, 5, 15][self.rng.random_range(0..3)];
        for _ in 0..STEPS {
            let at = self.rng.random_range(0..self.nodes.len());
            if self.rng.random_ratio(1, node_steps) {
                self.serve_client(at);
            } else {
                self.step_of_node(at);
            }
            self.check_copies()?;
        }
        self.calm_down()?;
        Ok(self.completions)
    }

    fn number(&mut self) -> u32 {
        self.next += 1;
        self.next
    }

    /// A node writes a version that covers those which it has.
    fn write(&mut self, at: usize, key: Key, content: Content) -> Version {
        let id = self.number();
        let version = self.nodes[at].successor(key, id, content);
        self.nodes[at].merge(key, &version);
        self.observer.merge(key, &version);
        version
    }

    fn store(&mut self, at: usize, key: Key, blocks: Vec<Block>) {
        let version = self.write(at, key, Content::Blocks(blocks));
        for node in self.nodes.iter_mut().sample(&mut self.rng, COPIES) {
            node.kept.extend(version.blocks());
            node.merge(key, &version);
        }
    }

    fn serve_client(&mut self, at: usize) {
        let (id, rng) = (self.number(), &mut self.rng);
        let (file, blocks) = (Key::File(rng.random_range(0..FILES)), Vec::from_iter((0..2).map(|_| rng.random_range(0..BLOCKS))));
        let source = self.nodes[at].live().filter(|(key, _)| matches!(key, Key::File(_))).map(|(_, version)| version.clone()).choose(rng);
        match (rng.random_range(0..16), self.uploads.iter().rev().take(RECENT).copied().choose(rng), source) {
            (0..=6, Some(upload), _) => {
                let (number, attempt) = (rng.random_range(0..PARTS), if self.bug == Some(Bug::PartOverwritten) { 0 } else { id });
                self.store(at, Key::Part { upload, number, attempt }, blocks);
            }
            (7..=8, Some(upload), _) => self.complete(upload, file),
            (9, Some(upload), _) => self.abort(upload),
            (10, _, Some(source)) => self.copy(at, file, source.blocks().to_vec()),
            (11, ..) => _ = self.write(at, file, Content::Tombstone(None)),
            (12, ..) => self.store(at, file, blocks),
            _ => {
                self.uploads.push(Upload { id, owner: at });
                self.open.insert(Upload { id, owner: at });
            }
        }
    }

    /// It fails if the source was deleted meanwhile, and its blocks are gone.
    fn copy(&mut self, at: usize, file: Key, blocks: Vec<Block>) {
        if self.bug == Some(Bug::CopyWithoutBlocks) {
            self.write(at, file, Content::Blocks(blocks));
        } else if blocks.iter().all(|block| self.copies(*block) > 0) {
            self.store(at, file, blocks);
        }
    }

    /// The owner joins one of the attempts that it knows of each part.
    fn complete(&mut self, upload: Upload, file: Key) {
        let attempts = self.nodes[upload.owner].live().filter_map(|(key, version)| match key {
            Key::Part { upload: of, number, .. } if of == upload => Some((number, (key, version.clone()))),
            Key::Part { .. } | Key::File(_) => None,
        });
        let parts = BTreeMap::from_iter(attempts);
        if parts.is_empty() || !self.open.contains(&upload) {
            return;
        }
        let blocks = parts.values().flat_map(|(_, version)| version.blocks()).copied().collect();
        let heir = Heir { key: file, id: self.write(upload.owner, file, Content::Blocks(blocks)).id };
        for (key, _) in parts.into_values() {
            self.write(upload.owner, key, Content::Tombstone(Some(heir).filter(|_| self.bug != Some(Bug::NoHeir))));
        }
        self.completions += 1;
        self.abort(upload);
    }

    fn abort(&mut self, upload: Upload) {
        if self.open.remove(&upload) {
            self.remove_parts(upload.owner, |of| of == upload);
        }
    }

    fn remove_parts(&mut self, at: usize, has_ended: impl Fn(Upload) -> bool) {
        let is_left = |key: &Key| matches!(key, Key::Part { upload, .. } if upload.owner == at && has_ended(*upload));
        for key in Vec::from_iter(self.nodes[at].live().map(|(key, _)| key).filter(is_left)) {
            self.write(at, key, Content::Tombstone(None));
        }
    }

    fn remove_late_parts(&mut self, at: usize) {
        if self.bug != Some(Bug::LatePartStays) {
            let open = self.open.clone();
            self.remove_parts(at, |upload| !open.contains(&upload));
        }
    }

    fn step_of_node(&mut self, at: usize) {
        let peer = self.rng.random_range(0..self.nodes.len());
        let Ok([node, peer]) = self.nodes.get_disjoint_mut([at, peer]) else { return };
        match self.rng.random_range(0..10) {
            0..=5 => node.news_of(peer).choose(&mut self.rng).into_iter().for_each(|key| node.hear(key, peer)),
            6 => node.fetch(peer, &mut self.rng),
            7 => self.hand_off(at),
            8 => self.remove_late_parts(at),
            _ => node.collect(),
        }
    }

    /// A node gives up a block if enough others keep it for the very same versions.
    fn hand_off(&mut self, at: usize) {
        let Some(block) = self.nodes[at].kept.iter().copied().choose(&mut self.rng) else { return };
        let names = self.nodes[at].names(block);
        if self.nodes.iter().filter(|node| node.kept.contains(&block) && node.names(block) == names).count() > COPIES {
            self.nodes[at].kept.remove(&block);
        }
    }

    fn copies(&self, block: Block) -> usize {
        self.nodes.iter().filter(|node| node.kept.contains(&block)).count()
    }

    fn check_copies(&self) -> Result<(), String> {
        for (key, version) in self.observer.live() {
            if let Some(block) = version.blocks().iter().find(|block| self.copies(**block) < COPIES) {
                return Err(format!("block {block} of {key:?} has {} copies", self.copies(*block)));
            }
        }
        Ok(())
    }

    /// All open uploads expire, the owners hear of the late parts, and then all nodes hear that those were removed.
    fn calm_down(&mut self) -> Result<(), String> {
        self.open.clone().into_iter().for_each(|upload| self.abort(upload));
        for at in (0..self.nodes.len()).chain(0..self.nodes.len()) {
            let node = &mut self.nodes[at];
            Vec::from_iter(node.news_of(&self.observer)).into_iter().for_each(|key| node.hear(key, &self.observer));
            node.collect();
            self.remove_late_parts(at);
            self.check_copies()?;
        }
        let files = self.observer.live().filter(|(key, _)| matches!(key, Key::File(_)));
        let live = BTreeSet::from_iter(files.flat_map(|(_, version)| version.blocks()).copied());
        match self.nodes.iter().flat_map(|node| node.kept.difference(&live)).next() {
            Some(block) => Err(format!("block {block} is still kept, although no file has it")),
            None => Ok(()),
        }
    }
}
