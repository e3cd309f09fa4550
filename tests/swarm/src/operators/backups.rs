//! Makes backups while clients write, and restores nodes from them.
//!
//! A node that is restored beside a majority must catch up: nothing that was deleted or revoked
//! after its backup may come back. A single node has nobody to catch up with, so its clients wait
//! from its backup to its restore, and then nothing may be missing.
//!
//! All nodes add their generations to one folder. For as long as a generation is kept, it must give
//! what a linearizable read could have got during its run.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

use super::replacement::watch;
use crate::actor::Actor;
use crate::body::{Body, id_in};
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::model::{Freshness, Span};
use crate::network::Node;
use crate::objects::Bucket;

/// How many of the latest complete generations the default rule keeps.
const KEEP_LAST: usize = 3;

/// A complete generation.
struct Generation {
    folder: PathBuf,
    number: u64,
    node: Arc<Node>,
    /// The paths of objects, each with the contents that it may have in this generation.
    contents: Vec<(String, Vec<Option<Body>>)>,
}

#[derive(Default)]
pub(crate) struct Backups {
    folder: Exclusive<PathBuf>,
    /// All complete generations, even those that have expired.
    generations: Exclusive<Vec<Arc<Generation>>>,
    /// The generation that the next step restores.
    last: Exclusive<Option<Arc<Generation>>>,
}

impl Feature for Backups {
    fn set_up(&self, actor: &mut Actor) {
        self.folder.set(actor.swarm.new_folder("backup"));
    }

    fn step(&self, actor: &mut Actor) {
        let nodes = actor.swarm.nodes.get();
        let last = self.last.lock().take();
        match last {
            Some(last) if nodes.len() == 1 => self.restore_alone(actor, &last.node),
            Some(last)
                if actor.swarm.shape.nodes >= 3
                    && nodes.iter().any(|own| own.id == last.node.id) =>
            {
                if let Some(window) = actor.open_window(Clients::Working)
                    && window.may_lose > 0
                {
                    let successor = restore(actor, &last);
                    drop(window);
                    watch(actor, &successor);
                }
            }
            Some(_) | None => {
                // Two runs in a step make generations expire within one seed.
                for _ in 0..2 {
                    actor.pause(1..=5);
                    let node = actor.node();
                    if let Some(generation) = self.back_up(actor, &node) {
                        self.last.set(Some(generation));
                    }
                }
            }
        }
    }

    fn check(&self, actor: &mut Actor) {
        let node = actor.node();
        self.back_up(actor, &node);
        let generations = self.generations.get();
        let line = format!("backup ls {} --json", self.folder.get().display());
        let listing = actor.run_command(&node, &line, &[]).output;
        let kept: Vec<u64> = listing.lines().filter_map(number_in).collect();
        if kept.len() < generations.len().min(KEEP_LAST) {
            actor.fail("backup", format!("too few generations are kept: {listing}"));
        }
        for generation in generations {
            if kept.contains(&generation.number) {
                generation.check_files(actor);
            }
        }
    }
}

impl Backups {
    /// Makes a backup at `node`, and returns its generation if that is complete.
    fn back_up(&self, actor: &Actor, node: &Arc<Node>) -> Option<Arc<Generation>> {
        let folder = self.folder.get();
        let began = actor.swarm.now();
        let ended = actor.command(node, &format!("backup {} --json", folder.display()));
        if !ended.is_success {
            return None;
        }
        let span = Span {
            node: node.id,
            began,
            ended: actor.swarm.now(),
        };

        let mut contents = Vec::new();
        for bucket in actor.buckets(Bucket::takes_rules) {
            for object in &bucket.objects {
                let mut possible = actor.possible(&object.content, span, Freshness::Linearizable);
                if object.lifetime.get().is_some() {
                    possible.push(None);
                }
                contents.push((object.path().to_owned(), possible));
            }
        }
        let generation = Arc::new(Generation {
            folder,
            number: number_in(&ended.output).unwrap(),
            node: Arc::clone(node),
            contents,
        });
        self.generations.lock().push(Arc::clone(&generation));
        Some(generation)
    }

    /// Brings the backup of a single node up to date, and restores it.
    fn restore_alone(&self, actor: &mut Actor, node: &Arc<Node>) {
        if let Some(_window) = actor.open_window(Clients::Paused)
            && let Some(generation) = self.back_up(actor, node)
        {
            let successor = restore(actor, &generation);
            actor.demand_command(&successor, "ready --strong");
            *actor.swarm.message_era.lock() += 1;
        }
    }
}

impl Generation {
    /// The arguments that name this generation.
    fn arguments(&self) -> String {
        format!("{} --at {}", self.folder.display(), self.number)
    }

    /// Writes all files to disk, and judges those that have a model.
    fn check_files(&self, actor: &Actor) {
        let output = actor.swarm.new_folder("files");
        let line = format!("backup get {} / -o {}", self.arguments(), output.display());
        let ended = actor.run_command(&self.node, &line, &[]);
        if !ended.is_success {
            return actor.fail("backup", ended.output);
        }
        for (path, possible) in &self.contents {
            let found = fs::read(output.join(path.trim_start_matches('/'))).ok();
            if !possible
                .iter()
                .any(|body| body.map(|body| body.bytes()) == found)
            {
                let id = found.as_deref().and_then(id_in);
                let number = self.number;
                actor.fail(
                    path,
                    format!("generation {number} has {id:?}, not one of {possible:?}"),
                );
            }
        }
    }
}

/// Returns the number of the generation that a line of JSON describes.
fn number_in(line: &str) -> Option<u64> {
    serde_json::from_str::<Value>(line).ok()?["generation"].as_u64()
}

/// Destroys the node that has made a generation, and starts its successor from that.
fn restore(actor: &mut Actor, generation: &Generation) -> Arc<Node> {
    let node = &generation.node;
    actor.destroy(node);
    let successor = actor.new_node(&node.address, false);
    let disks = actor.draw_disks(&successor);
    let data = successor.data();
    let line = format!(
        "restore {} --data {}",
        generation.arguments(),
        data.display()
    );
    let ended = actor.run_command(&successor, &(line + &disks), &[]);
    if !ended.is_success {
        actor.fail("restore", ended.output);
    }
    actor.add_node(&successor, &disks, &[]);
    successor
}
