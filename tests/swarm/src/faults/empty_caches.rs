//! Leaves the nodes room for their copies and shards, but none for a cache. A well-used disk is
//! like that, and a cached copy would hide the loss of a shard.

use super::full_disks::{SIZE, USUALLY_FREE};
use crate::actor::Actor;
use crate::features::Feature;

/// The reserve and the room for metadata, and less than the margin that a cache leaves free.
const FREE: u64 = (2 << 30) + (100 << 20);

#[derive(Default)]
pub(crate) struct EmptyCaches;

impl Feature for EmptyCaches {
    fn step(&self, actor: &mut Actor) {
        actor.begin_fault("no node has room for a cache");
        set_free_space(actor, FREE);
        actor.pause(20..=60);
        set_free_space(actor, USUALLY_FREE);
    }
}

/// Sets the free space of each node whose disk is not full.
fn set_free_space(actor: &Actor, free: u64) {
    for node in actor.swarm.nodes.get() {
        if !actor.swarm.timeline.lock().is_full(node.id) {
            node.machine.set_space(SIZE, free);
        }
    }
}
