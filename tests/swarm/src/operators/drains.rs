//! Drains a node, and then either replaces it or lets it take copies again.

use super::replacement::replace;
use crate::actor::Actor;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct Drains;

impl Feature for Drains {
    fn fits(&self, shape: &Shape) -> bool {
        shape.copies.is_some_and(|copies| copies < shape.nodes)
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let is_drained = actor.command(&node, "member drain --force").is_success;
        if is_drained
            && actor.chance(50)
            && let Some(window) = actor.open_window(Clients::Working)
        {
            // The command has said that the node can be shut down, whatever else may be lost.
            replace(actor, &node, window);
        } else {
            actor.demand_command(&node, "member drain --undo");
        }
    }
}
