//! Simulates files as lists of blocks in a strong bucket, and the rule for releasing their bytes (proposal 0061).
//!
//! Clients upload files whole and in parts, repeat and abort them, and copy, overwrite and delete files. They act on
//! what some node has shown them, which may be outdated, and their requests are delayed. There are few keys and few
//! distinct blocks, so the same ones meet often. Nodes apply the log late, hear of versions early by gossip, skip slots
//! and catch up, restart, fetch blocks and hand them off. No node's code runs here: the rules are those of `log` and
//! `node`.
//!
//! 1. Two nodes keep each block of each live version.
//! 2. An upload ends once. A completion that is repeated, or that follows an abort, writes nothing.
//! 3. When the clients have stopped, no upload or part is left, and the nodes keep only the blocks of live files.

mod log;
mod node;

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::log::{Block, Change, Key, Log, Request};
use self::node::Node;

const STEPS: usize = 800;
/// Most requests on their way. With more, nearly all would be outdated when they arrive.
const MAX_SENT: usize = 4;
const FILES: u8 = 3;
const PARTS: u8 = 3;
const BLOCKS: Block = 40;
/// On how many nodes a block must be kept.
const COPIES: usize = 2;

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A block is collected although the node has a version from a slot that it has not applied.
    CollectedAhead,
    /// A block is collected while the node catches up.
    CollectedIncomplete,
    /// The slot of a tombstone does not count.
    TombstoneWithoutSlot,
    /// A block whose pin ends is collected at once, unless a record claims it.
    PinEndsAtOnce,
    /// A restart collects the blocks that wait.
    CollectedAtStart,
    /// A copy succeeds if its source has any live version.
    CopyOfAnyVersion,
    /// A completion does not check the versions of its parts.
    CompletionOfAnyParts,
    /// A part is accepted after its upload was closed.
    LatePart,
    /// A completion is judged again although its upload is closed.
    CompletedTwice,
}

/// The bugs that this simulation reveals.
pub const BUGS: [Bug; 9] = [
    Bug::CollectedAhead,
    Bug::CollectedIncomplete,
    Bug::TombstoneWithoutSlot,
    Bug::PinEndsAtOnce,
    Bug::CollectedAtStart,
    Bug::CopyOfAnyVersion,
    Bug::CompletionOfAnyParts,
    Bug::LatePart,
    Bug::CompletedTwice,
];

struct Run {
    rng: ChaCha8Rng,
    log: Log,
    nodes: Vec<Node>,
    /// The requests on their way to the coordinator.
    sent: Vec<Request>,
    requests: u32,
    /// For each upload that has ended, the slot that closed it.
    closed: BTreeMap<Key, usize>,
}

/// Runs one seed, perhaps with a bug. Returns how many versions took over blocks, or how an invariant was broken.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let nodes = (0..rng.random_range(2..=5)).map(|_| Node::new(bug)).collect();
    let run = Run { rng, log: Log::new(bug), nodes, sent: Vec::new(), requests: 0, closed: BTreeMap::new() };
    run.run().map_err(|why| format!("seed {seed}: {why}"))
}

impl Run {
    fn run(mut self) -> Result<usize, String> {
        // In some seeds the nodes keep up with the log, and in others they are far behind.
        let node_steps = [2, 5, 10][self.rng.random_range(0..3)];
        for _ in 0..STEPS {
            match self.rng.random_range(0..3 + node_steps) {
                0 if self.sent.len() < MAX_SENT => self.send_request(),
                0 | 1 => self.decide_any()?,
                2 => _ = self.log.remove_something_closed(&mut self.rng),
                _ => self.step_of_node(),
            }
            self.check_copies()?;
        }
        self.calm_down()?;
        Ok(self.log.takeovers)
    }

    fn any_node(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    /// A client reads the latest state or that of some node, and sends a request. New bytes are pinned at two nodes
    /// first.
    fn send_request(&mut self) {
        let (seen, rng) = (self.any_node(), &mut self.rng);
        let records = if rng.random_bool(0.8) { &self.log.records } else { &self.nodes[seen].records };
        let live = || records.iter().filter(|(_, version)| version.is_live());
        let upload = live().map(|(key, _)| *key).filter(|key| matches!(key, Key::Upload(_))).choose(rng);
        let (file, blocks) = (Key::File(rng.random_range(0..FILES)), Vec::from_iter((0..2).map(|_| rng.random_range(0..BLOCKS))));
        let source = live().filter(|(key, _)| matches!(key, Key::File(_))).map(|(key, version)| (*key, version.clone())).choose(rng);
        let part = upload.map(|upload| upload.part(rng.random_range(0..PARTS)));
        let change = match (rng.random_range(0..16), upload, part, source) {
            (0..=3, _, Some(part), _) => Change::Put(part, blocks),
            (4, _, Some(part), Some(source)) => Change::Join(part, vec![source], None),
            (5..=6, Some(upload), ..) => {
                let parts = live().filter(|(key, _)| key.upload() == Some(upload));
                Change::Join(file, parts.map(|(key, version)| (*key, version.clone())).collect(), Some(upload))
            }
            (7, Some(upload), ..) => Change::Abort(upload),
            (8..=10, .., Some(source)) => Change::Join(file, vec![source], None),
            (11..=12, ..) => Change::Delete(file),
            (13, ..) | (0..=7, None, ..) => Change::Begin,
            _ => Change::Put(file, blocks),
        };
        self.requests += 1;
        let request = Request { id: self.requests, change };
        if let Change::Put(_, blocks) = &request.change {
            for node in self.nodes.iter_mut().sample(&mut self.rng, COPIES) {
                node.pin(request.id, blocks);
            }
        }
        self.sent.push(request);
    }

    /// The coordinator judges a request. The answer to a completion may be lost, and the client then repeats it.
    fn decide_any(&mut self) -> Result<(), String> {
        let Some(at) = (0..self.sent.len()).choose(&mut self.rng) else { return Ok(()) };
        let request = self.sent.swap_remove(at);
        let slot = self.log.decide(&request);
        for (key, _) in self.log.slot(slot).versions.iter().filter(|(_, version)| version.is_closed()) {
            if let Some(first) = self.closed.insert(*key, slot) {
                return Err(format!("{key:?} has ended in slot {first}, and again in slot {slot}"));
            }
        }
        if matches!(request.change, Change::Join(_, _, Some(_))) && self.rng.random_bool(0.3) {
            self.sent.push(request);
        }
        Ok(())
    }

    fn step_of_node(&mut self) {
        let (number, peer) = (self.any_node(), self.any_node());
        let Ok([node, peer]) = self.nodes.get_disjoint_mut([number, peer]) else { return };
        match self.rng.random_range(0..40) {
            0..=13 => node.apply_next(&self.log),
            14..=21 => node.hear(&self.log, &mut self.rng),
            22..=27 => node.compare_next(peer),
            28 => node.skip_to(peer),
            29 => node.restart(),
            30..=31 => node.fetch(peer, &mut self.rng),
            32..=33 => self.hand_off(number),
            _ => node.collect(&self.log),
        }
    }

    /// A node gives up a block if enough others keep it for the very same records.
    fn hand_off(&mut self, number: usize) {
        let Some(block) = self.nodes[number].kept.iter().copied().choose(&mut self.rng) else { return };
        let names = self.nodes[number].names(block);
        let keepers = self.nodes.iter().filter(|node| node.kept.contains(&block) && node.names(block) == names).count();
        if keepers > COPIES && !names.is_empty() && !self.nodes[number].is_pinned(block) {
            self.nodes[number].kept.remove(&block);
        }
    }

    fn check_copies(&self) -> Result<(), String> {
        for (key, version) in &self.log.records {
            let copies = |block: &&Block| self.nodes.iter().filter(|node| node.kept.contains(block)).count();
            if let Some(block) = version.blocks().iter().find(|block| copies(block) < COPIES) {
                return Err(format!("block {block} of {key:?} from slot {} has {} copies", version.slot, copies(&block)));
            }
        }
        Ok(())
    }

    /// The last requests are decided, all open uploads expire, and every node does what it still has to.
    fn calm_down(&mut self) -> Result<(), String> {
        while !self.sent.is_empty() {
            self.decide_any()?;
        }
        for upload in Vec::from_iter(self.log.records.keys().copied().filter(|key| matches!(key, Key::Upload(_)))) {
            self.log.decide(&Request { id: 0, change: Change::Abort(upload) });
        }
        while self.log.remove_something_closed(&mut self.rng) {}
        if let Some((key, _)) = self.log.records.iter().find(|(key, version)| version.is_live() && !matches!(key, Key::File(_))) {
            return Err(format!("{key:?} is left"));
        }
        while !self.nodes.iter().all(|node| node.is_up_to_date(&self.log)) {
            self.step_of_node();
            self.check_copies()?;
        }
        self.nodes.iter_mut().for_each(|node| node.collect(&self.log));
        let live = BTreeSet::from_iter(self.log.records.values().flat_map(|version| version.blocks()).copied());
        match self.nodes.iter().flat_map(|node| node.kept.difference(&live)).next() {
            Some(block) => Err(format!("block {block} is still kept, although no file has it")),
            None => self.check_copies(),
        }
    }
}
