//! Flips a bit in each file of a block, at one node or at all.
//!
//! Each node's bits are in another stripe, so every place of a block stays intact in all its copies
//! or shards but one. A Merkle tree can be computed again, so it is damaged even at a single node.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use crate::actor::Actor;
use crate::body::TREELESS;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::network::Node;

/// No stripe takes more bytes than this in a copy or a shard.
const STRIPE: u64 = 128 << 10;

#[derive(Default)]
pub(crate) struct FlippedBits;

impl Feature for FlippedBits {
    fn step(&self, actor: &mut Actor) {
        let Some(window) = actor.open_window(Clients::Paused) else {
            return;
        };
        let mut nodes = actor.own_nodes();
        nodes.shuffle(&mut actor.random);
        if actor.chance(30) {
            nodes.truncate(1);
        }
        let hits_trees = window.may_lose == 0 || actor.chance(20);
        if hits_trees {
            nodes.truncate(1);
        }

        for (stripe, node) in (0..).zip(&nodes) {
            let mut count = 0;
            for path in block_files(node) {
                let file = File::options().read(true).write(true).open(path).unwrap();
                let length = file.metadata().unwrap().len();
                let offset = if hits_trees {
                    (length > TREELESS as u64).then(|| length - 1)
                } else {
                    let offset = stripe * STRIPE + actor.random.random_range(0..60_000);
                    (offset < length).then_some(offset)
                };
                if let Some(offset) = offset {
                    flip(&file, offset);
                    count += 1;
                }
            }
            let place = if hits_trees { "trees" } else { "files" };
            actor.begin_fault(format!("{node} has a flipped bit in {count} {place}"));
            node.needs_scrub.set(true);
        }
        drop(window);
        // Readers meet the damage before any scrub does.
        actor.download_some();
        actor.pause(10..=25);
    }
}

/// Returns the files that are named after a hash, in a fixed order.
fn block_files(node: &Node) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in node.block_folders() {
        let entries = walkdir::WalkDir::new(folder).sort_by_file_name();
        for entry in entries.into_iter().flatten() {
            if entry.file_name().len() == 64 {
                files.push(entry.into_path());
            }
        }
    }
    files
}

fn flip(file: &File, offset: u64) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}
