//! Stops DNS for the founder's nodes. That excuses none of them from hearing of changes, even if
//! another fault restarts it meanwhile.

use crate::actor::Actor;
use crate::features::Feature;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct DnsOutages;

impl Feature for DnsOutages {
    fn fits(&self, shape: &Shape) -> bool {
        shape.has_names
    }

    fn step(&self, actor: &mut Actor) {
        let nodes = actor.own_nodes();
        actor.begin_fault("no name resolves");
        for node in &nodes {
            node.machine.set_dns(false);
        }
        actor.pause(10..=60);
        for node in &nodes {
            node.machine.set_dns(true);
        }
    }
}
