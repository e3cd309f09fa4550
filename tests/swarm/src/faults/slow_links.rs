//! Delays everything between one node and the others.

use std::time::Duration;

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outage;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct SlowLinks;

impl Feature for SlowLinks {
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes > 1
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.any_node();
        let mut others = actor.swarm.nodes.get();
        others.retain(|other| other.id != node.id);
        // The longest delay is beyond the timeout of a probe.
        let delay = Duration::from_millis(actor.pick(&[40, 150, 700]).unwrap());

        actor.begin_fault(format!("the links of {node} take {delay:?}"));
        let _outage = actor.outage(&node, Outage::Away);
        for other in &others {
            node.machine.delay_link_to(&other.machine, delay);
        }
        actor.pause(3..=20);
        for other in &others {
            node.machine.delay_link_to(&other.machine, Duration::ZERO);
        }
    }
}
