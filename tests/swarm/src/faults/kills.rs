//! Kills a node, and starts it again.

use crate::actor::Actor;
use crate::features::Feature;

#[derive(Default)]
pub(crate) struct Kills;

impl Feature for Kills {
    fn step(&self, actor: &mut Actor) {
        actor.interrupt_node("is killed", |_, node| node.kill());
    }
}
