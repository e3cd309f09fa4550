//! Empties the folder of the bootstrap node, while clients and faults go on.
//!
//! This is an operator and not a fault, so that no node is replaced meanwhile. Its successor could
//! found a second network, which `newcomers.rs` does on purpose.

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outcome;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct EmptiedBootstrap;

impl Feature for EmptiedBootstrap {
    fn fits(&self, shape: &Shape) -> bool {
        !shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        actor.empty_bootstrap();
        actor.await_registrations();
        actor.count(Outcome::Done, false);
    }
}
