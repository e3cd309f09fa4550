//! Stops a node cleanly, so that it may give up its vote, and starts it again.

use crate::actor::Actor;
use crate::features::Feature;

#[derive(Default)]
pub(crate) struct Restarts;

impl Feature for Restarts {
    fn step(&self, actor: &mut Actor) {
        actor.interrupt_node("is asked to stop", Actor::stop);
    }
}
