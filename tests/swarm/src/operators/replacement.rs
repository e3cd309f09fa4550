//! Destroys a node while clients use it, and starts an empty one at its address.

use crate::actor::Actor;
use crate::features::Feature;
use crate::maintenance::{Clients, Window};
use crate::network::Node;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct Replacement;

impl Feature for Replacement {
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes >= 3
    }

    fn step(&self, actor: &mut Actor) {
        if let Some(window) = actor.open_window(Clients::Working)
            && window.may_lose > 0
        {
            let node = actor.node();
            replace(actor, &node, window);
        }
    }
}

/// Replaces a node. Faults may hit the others while they rebuild its copies.
pub(super) fn replace(actor: &mut Actor, node: &Node, window: Window) {
    actor.destroy(node);
    drop(window);
    actor.pause(0..=5);
    start_successor(actor, node);
}

/// Starts an empty node at the address of a destroyed one, and watches it for a while.
pub(super) fn start_successor(actor: &mut Actor, destroyed: &Node) {
    let successor = actor.new_node(&destroyed.address, false);
    let disks = actor.draw_disks(&successor);
    actor.add_node(&successor, &disks, &[]);
    watch(actor, &successor);
    // Only in a closed network does a node retire the member whose address it has.
    if !actor.swarm.shape.is_closed {
        let line = format!("member forget --yes {}", destroyed.last_id.get());
        actor.insist(&line, |actor| {
            let node = actor.node();
            let ended = actor.command(&node, &line);
            ended.is_success.then_some(()).ok_or(ended.output)
        });
    }
}

/// Asks a new node a few times whether it is ready.
pub(super) fn watch(actor: &mut Actor, node: &Node) {
    for _ in 0..3 {
        actor.pause(1..=4);
        if actor.command(node, "ready").is_success {
            return;
        }
    }
}
