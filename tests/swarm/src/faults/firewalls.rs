//! Lets a node open no connection, neither to peers nor to origins or the receiver of events. It
//! still answers probes, so it looks healthy.

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outage;

#[derive(Default)]
pub(crate) struct Firewalls;

impl Feature for Firewalls {
    fn step(&self, actor: &mut Actor) {
        let node = actor.any_node();
        actor.begin_fault(format!("{node} can open no connection"));
        let _outage = actor.outage(&node, Outage::Away);
        node.machine.set_outgoing_connections(false);
        actor.pause(5..=30);
        node.machine.set_outgoing_connections(true);
    }
}
