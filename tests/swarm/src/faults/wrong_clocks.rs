//! Sets the clock of one node wrong. Nothing may expire, and no lock may end, because of that.

use rand::RngExt as _;

use crate::actor::Actor;
use crate::features::Feature;
use crate::network::DAY;

#[derive(Default)]
pub(crate) struct WrongClocks;

impl Feature for WrongClocks {
    fn step(&self, actor: &mut Actor) {
        let node = actor.any_node();
        // Two wrong clocks must never agree, not even one after the other: a node that is cut off
        // remembers the first.
        let distance = actor.random.random_range(400 * DAY..800 * DAY);
        let error = match actor.random.random_range(0..10) {
            0..6 => distance,
            6..9 => -distance,
            _ => distance / 50_000,
        };

        actor.begin_fault(format!("the clock of {node} is {} s ahead", error / 1000));
        let now = actor.swarm.now();
        actor.swarm.timeline.lock().begin_wrong_clock(node.id, now);
        node.clock_error.set(error);
        actor.set_clocks();
        actor.pause(10..=40);
        node.clock_error.set(0);
        actor.set_clocks();
        let now = actor.swarm.now();
        actor.swarm.timeline.lock().end_wrong_clock(node.id, now);
    }
}
