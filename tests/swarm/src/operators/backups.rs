//! Makes backups while clients write, and restores nodes from them.
//!
//! A node that is restored beside a majority must catch up: nothing that was deleted or revoked
//! after its backup may come back. A single node has nobody to catch up with, so its clients wait
//! from its backup to its restore, and then nothing may be missing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::replacement::watch;
use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::network::Node;

#[derive(Default)]
pub(crate) struct Backups {
    /// The last complete backup, and its node.
    last: Exclusive<Option<(Arc<Node>, PathBuf)>>,
}

impl Feature for Backups {
    fn step(&self, actor: &mut Actor) {
        let nodes = actor.swarm.nodes.get();
        let last = self.last.lock().take();
        match last {
            Some((node, folder)) if nodes.len() == 1 => restore_alone(actor, &node, &folder),
            Some((node, folder))
                if actor.swarm.shape.nodes >= 3 && nodes.iter().any(|own| own.id == node.id) =>
            {
                if let Some(window) = actor.open_window(Clients::Working)
                    && window.may_lose > 0
                {
                    let successor = restore(actor, &node, &folder);
                    drop(window);
                    watch(actor, &successor);
                }
            }
            Some(_) | None => {
                let node = actor.node();
                let folder = actor.swarm.new_folder("backup");
                if back_up(actor, &node, &folder) {
                    self.last.set(Some((node, folder)));
                }
            }
        }
    }
}

fn back_up(actor: &Actor, node: &Node, folder: &Path) -> bool {
    let line = format!("backup {}", folder.display());
    actor.command(node, &line).is_success
}

/// Brings the backup of a single node up to date, and restores it.
fn restore_alone(actor: &mut Actor, node: &Node, folder: &Path) {
    if let Some(_window) = actor.open_window(Clients::Paused)
        && back_up(actor, node, folder)
    {
        let successor = restore(actor, node, folder);
        actor.demand_command(&successor, "ready --strong");
        *actor.swarm.message_era.lock() += 1;
    }
}

/// Destroys a node, and starts its successor from the backup in `folder`.
fn restore(actor: &mut Actor, node: &Node, folder: &Path) -> Arc<Node> {
    actor.destroy(node);
    let successor = actor.new_node(&node.address, false);
    let disks = actor.draw_disks(&successor);
    let data = successor.data();
    let line = format!("restore {} --data {}", folder.display(), data.display());
    let ended = actor.run_command(&successor, &(line + &disks), &[]);
    if !ended.is_success {
        actor.fail("restore", ended.output);
    }
    actor.add_node(&successor, &disks, &[]);
    successor
}
