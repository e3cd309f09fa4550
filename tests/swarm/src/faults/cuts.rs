//! Splits the network in two, or cuts a single link. Clients still reach all nodes.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outage;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct Cuts;

impl Feature for Cuts {
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes > 1
    }

    fn step(&self, actor: &mut Actor) {
        let mut nodes = actor.swarm.nodes.get();
        nodes.shuffle(&mut actor.random);
        if actor.chance(25) {
            nodes.truncate(2);
        }
        let (minority, others) = nodes.split_at(actor.random.random_range(1..=nodes.len() / 2));

        let mut outages = Vec::new();
        for node in minority {
            let names = Vec::from_iter(others.iter().map(ToString::to_string));
            actor.begin_fault(format!("{node} is cut off from {}", names.join(", ")));
            outages.push(actor.outage(node, Outage::Away));
            for other in others {
                node.machine.cut_from(&other.machine);
            }
        }
        actor.pause(1..=20);
        for node in minority {
            for other in others {
                node.machine.reconnect_to(&other.machine);
            }
        }
    }
}
